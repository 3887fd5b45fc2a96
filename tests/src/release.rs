//! Programs of an earlier release, built from the history of the repository.
//!
//! Their source is taken to `target/releases`, and built in the target directory of this tree, so
//! that what others wrote is not built again. The programs get names of their own there, because
//! what this tree builds has the old ones.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{build, workspace_root};

/// The commit of the first release.
pub const FIRST: &str = "a52805802c4d2df9be096fd82fe848228f6b145a";

/// The example in which the kept program is compiled.
const PROGRAM: &str = "program";

/// The programs of a release.
#[derive(Debug)]
pub struct Release {
    kv_node: PathBuf,
    kv: PathBuf,
    program: PathBuf,
}

impl Release {
    /// Builds the release of a commit. None if the repository does not have it, which is said on
    /// standard error.
    ///
    /// # Panics
    /// If it does not build, or if a whole clone misses it where `CI` is set: only a shallow one,
    /// which continuous integration tries to deepen, is excused there.
    pub fn build(commit: &str) -> Option<Self> {
        let is_there = git(&["cat-file", "-e", &format!("{commit}^{{commit}}")]);
        if !is_there.is_ok_and(|status| status.success()) {
            let missing = format!(
                "the history does not reach back to release {commit}: this needs git and a whole \
                 clone ('git fetch --unshallow')"
            );
            let is_whole = !workspace_root().join(".git").join("shallow").exists();
            assert!(std::env::var_os("CI").is_none() || !is_whole, "{missing}");
            eprintln!("skipped: {missing}");
            return None;
        }
        let name = &commit[..7];
        let releases = workspace_root().join("target").join("releases");
        fs::create_dir_all(&releases).expect("a folder can be made");
        // Tests run side by side, as threads or as processes, and all of them want the same folder.
        let turn = fs::File::create(releases.join("LOCK")).expect("a file can be made");
        turn.lock().expect("the file can be locked");
        let source = releases.join(name);
        if !source.exists() {
            extract(commit, name, &source);
        }
        let mut programs = build::executables(build_command(&source, name));
        let mut program = |program| programs.remove(&renamed(program, name)).expect("it is built");
        let (kv_node, kv) = (program("kv-node"), program("kv"));
        let program = programs.remove(PROGRAM).expect("it is built");
        Some(Self { kv_node, kv, program })
    }

    /// What starts a node of the release as `command` starts one of this tree.
    pub fn kv_node(&self, command: &Command) -> Command {
        let mut old = Command::new(&self.kv_node);
        old.args(command.get_args());
        old
    }

    /// The release's `kv`, without endpoints from the environment of the test.
    pub fn kv(&self) -> Command {
        let mut command = Command::new(&self.kv);
        command.env_remove("KV_ENDPOINTS");
        command
    }

    /// The program that somebody wrote against the release's client library, compiled with it. It does
    /// everything with the cluster at these addresses, which a node that waits is to join.
    pub fn program(&self, endpoints: &str, newcomer: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args([endpoints, newcomer]);
        command
    }
}

fn git(args: &[&str]) -> std::io::Result<std::process::ExitStatus> {
    Command::new("git").current_dir(workspace_root()).args(args).status()
}

fn renamed(program: &str, release: &str) -> String {
    format!("{program}-{release}")
}

/// Runs the kept program.
const MAIN: &str = r#"mod client;
fn main() {
    let args: Vec<String> = std::env::args().collect();
    let endpoints: Vec<String> = args[1].split(',').map(str::to_owned).collect();
    client::run(&endpoints, &args[2]).unwrap();
}
"#;

/// Takes the source of a commit to a folder, which is there only when it is complete.
fn extract(commit: &str, name: &str, folder: &Path) {
    let part = folder.with_extension("part");
    let _ = fs::remove_dir_all(&part);
    fs::create_dir_all(&part).expect("a folder can be made");
    let index = part.join("index");
    let prefix = format!("--prefix={}/", part.display());
    for args in [vec!["read-tree", commit], vec!["checkout-index", "--all", &prefix]] {
        let mut command = Command::new("git");
        command.current_dir(workspace_root()).env("GIT_INDEX_FILE", &index).args(args);
        assert!(command.status().is_ok_and(|status| status.success()), "git gives the source");
    }
    // What this tree sets for cargo holds below it, and would hold twice.
    fs::remove_dir_all(part.join(".cargo")).expect("the release has settings for cargo");
    let edit = |file: &str, change: &dyn Fn(String) -> String| {
        let path = part.join(file);
        let text = fs::read_to_string(&path).expect("the release has the package");
        fs::write(path, change(text)).expect("the source can be changed");
    };
    edit("kv-cli/Cargo.toml", &|text| {
        text.replace("name = \"kv\"\n", &format!("name = \"{}\"\n", renamed("kv", name)))
    });
    edit("kv-node/Cargo.toml", &|text| {
        let program = renamed("kv-node", name);
        format!("{text}\n[[bin]]\nname = \"{program}\"\npath = \"src/main.rs\"\n")
    });
    let example = part.join("tests/examples").join(PROGRAM);
    fs::create_dir_all(&example).expect("a folder can be made");
    let kept = workspace_root().join("tests/fixtures/r0/client.rs");
    fs::copy(kept, example.join("client.rs")).expect("the program is kept");
    fs::write(example.join("main.rs"), MAIN).expect("the source can be changed");
    fs::rename(&part, folder).expect("the folder can be renamed");
}

fn build_command(source: &Path, name: &str) -> Command {
    let mut command = build::cargo();
    command.current_dir(source).args(["build", "--locked", "--workspace", "--message-format=json"]);
    // With a test, as what this tree builds: dependencies have the same features then.
    command.args(["--bin", &renamed("kv-node", name), "--bin", &renamed("kv", name)]);
    command.args(["--test", "tidy", "--example", PROGRAM]);
    if !cfg!(debug_assertions) {
        command.arg("--release");
    }
    let target = std::env::var_os("CARGO_TARGET_DIR").map(PathBuf::from);
    command.env("CARGO_TARGET_DIR", target.unwrap_or_else(|| workspace_root().join("target")));
    // It has to run, not to be fast.
    command.env("CARGO_PROFILE_DEV_OPT_LEVEL", "0");
    command
}
