//! Builds the programs under test, once per test process.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use crate::workspace_root;

/// A command without the `KV_` variables of whoever runs the tests. They could point it at a real cluster, or make a
/// test cluster write into real backups.
pub fn isolated(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"KV_") {
            command.env_remove(name);
        }
    }
    command
}

/// The program `kv-node`.
pub fn kv_node() -> Command {
    let mut command = program("kv-node");
    // Ports are not reused, so no former peer can call.
    command.env("KV_NODE_BOOTSTRAP_WAIT_MS", "0");
    command
}

/// The program `kv`, without endpoints or a profile from the environment of the test.
pub fn kv() -> Command {
    let mut command = program("kv");
    command.env("XDG_CONFIG_HOME", "/nonexistent");
    command
}

/// A Bash script that stops at its first error, with the programs under test on its `PATH`.
pub fn shell(script: &str) -> Command {
    let path = format!("{}:{}", directory().display(), std::env::var("PATH").unwrap_or_default());
    let mut command = isolated("bash");
    command.args(["-ec", script]).env("PATH", path);
    command
}

/// The cargo that runs this test.
pub fn cargo() -> Command {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.current_dir(workspace_root());
    // Cargo gives these to a test. The build script of `ring` watches them, so all above it would be built again.
    let is_of_test =
        |name: &str| name.starts_with("CARGO_MANIFEST_") || name.starts_with("CARGO_PKG_");
    let names = std::env::vars_os()
        .map(|(name, _)| name)
        .filter(|name| is_of_test(&name.to_string_lossy()));
    names.for_each(|name| _ = command.env_remove(name));
    command
}

/// The folder with all programs, for the `PATH` of a shell. `KV_TEST_PROGRAMS` selects other
/// binaries, for example to see a new test fail on the last release.
///
/// # Panics
/// If they cannot be built.
pub fn directory() -> &'static Path {
    static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();
    DIRECTORY.get_or_init(|| {
        if let Some(directory) = std::env::var_os("KV_TEST_PROGRAMS") {
            return directory.into();
        }
        let mut command = cargo_build();
        command.arg("--bins");
        executables(command)["kv"].parent().expect("a program lies in a folder").to_owned()
    })
}

/// An example of the workspace. After `cargo test --workspace`, Cargo finds it built.
pub fn example(name: &str) -> Command {
    let mut command = cargo_build();
    command.args(["--example", name]);
    isolated(&executables(command)[name])
}

fn program(name: &str) -> Command {
    isolated(directory().join(name))
}

/// A build in the profile of the test itself, whose messages are JSON; the target directory is
/// inherited.
pub(crate) fn cargo_build() -> Command {
    // A test is somewhere below `PROFILE/build`, and an example is in `PROFILE/examples`.
    let test = std::env::current_exe().expect("the test knows its file");
    let kind = test.ancestors().find(|path| path.ends_with("build") || path.ends_with("examples"));
    let folder = kind.and_then(Path::parent).and_then(Path::file_name).expect("cargo has made it");
    let mut command = cargo();
    command.args(["build", "--workspace", "--message-format=json", "--profile"]);
    command.arg(if folder == "debug" { "dev".as_ref() } else { folder });
    command
}

/// Runs a build whose messages are JSON. Returns the programs that it made, by name.
pub(crate) fn executables(mut command: Command) -> BTreeMap<String, PathBuf> {
    let output = command.stderr(Stdio::inherit()).output().expect("cargo runs");
    assert!(output.status.success(), "cargo builds the programs under test");
    String::from_utf8_lossy(&output.stdout).lines().filter_map(executable).collect()
}

fn executable(message: &str) -> Option<(String, PathBuf)> {
    let message: serde_json::Value = serde_json::from_str(message).ok()?;
    let path = message.get("executable")?.as_str()?;
    let name = message.get("target")?.get("name")?.as_str()?;
    Some((name.to_owned(), path.into()))
}
