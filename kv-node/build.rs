//! Finds the commit that `--version` of a release build names. Any build can pass it in `KV_COMMIT`.

use std::process::Command;

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?.trim().to_owned();
    (output.status.success() && !text.is_empty()).then_some(text)
}

fn commit() -> Option<String> {
    // To stay true, the name causes a build after every commit. That is too dear during development.
    if std::env::var("PROFILE").ok()? != "release" {
        return None;
    }
    // An unpacked crate may lie within the repository of another project.
    git(&["ls-files", "--", "../kv-core/Cargo.toml"])?;
    let moves = git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    if std::path::Path::new(&moves).exists() {
        println!("cargo::rerun-if-changed={moves}");
    }
    git(&["rev-parse", "--short", "HEAD"])
}

fn main() {
    println!("cargo::rerun-if-env-changed=KV_COMMIT");
    let commit = std::env::var("KV_COMMIT").ok().or_else(commit);
    let commit = commit.map(|commit| format!(" ({commit})")).unwrap_or_default();
    println!("cargo::rustc-env=KV_VERSION={}{commit}", env!("CARGO_PKG_VERSION"));
}
