//! The releases, and their programs, built from the history of the repository.
//!
//! Their source is taken to `target/releases`, and built in the target directory of this tree with
//! its profile and features, so that dependencies are not built again. The programs get names of
//! their own there, because what this tree builds has the old ones.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kv_core::level::Level;

use crate::{Scale, build, workspace_root};

/// A release whose data and programs must keep working.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pinned {
    /// Its number.
    pub version: &'static str,
    /// The highest level that it knows.
    pub level: Level,
    commit: &'static str,
    folder: &'static str,
}

/// The first release.
pub const FIRST: Pinned = Pinned {
    version: "0.1.0",
    level: Level(0),
    commit: "a52805802c4d2df9be096fd82fe848228f6b145a",
    folder: "r0",
};

/// The second release.
pub const SECOND: Pinned = Pinned {
    version: "0.2.0",
    level: Level(1),
    commit: "e67ada70b9aec929d59c42de24f5d309ad74b761",
    folder: "r1",
};

/// The third release.
pub const THIRD: Pinned = Pinned {
    version: "0.3.0",
    level: Level(2),
    commit: "edd096813335a86038e7213bbf9dab5b7949c12f",
    folder: "r2",
};

/// The only release that every CI run builds, so that CI does not get slower with each one.
const LAST: Pinned = THIRD;

impl Pinned {
    /// The folder with the data, programs and scripts that are kept of it.
    pub fn fixtures(self) -> PathBuf {
        workspace_root().join("tests/fixtures").join(self.folder)
    }
}

/// The example in which the kept program is compiled.
const PROGRAM: &str = "program";

/// The programs of a release.
#[derive(Debug)]
pub struct Release {
    /// The release.
    pub pinned: Pinned,
    kv_node: PathBuf,
    kv: PathBuf,
    program: PathBuf,
}

impl Release {
    /// Builds a release. That takes minutes, so the last one needs `KV_TEST_SCALE` and older ones need
    /// `KV_TEST_SCALE=full`. Otherwise, or if the repository lacks the commit, this returns `None` and
    /// says why on standard error.
    ///
    /// # Panics
    /// If it does not build, or if a whole clone misses it where `CI` is set: only a shallow one,
    /// which continuous integration tries to deepen, is excused there.
    pub fn build(pinned: Pinned) -> Option<Self> {
        if pinned != LAST && Scale::from_env() != Scale::Full {
            eprintln!("skipped: release {} is built only with KV_TEST_SCALE=full", pinned.version);
            return None;
        }
        if ["KV_TEST_SCALE", "CI"].iter().all(|name| std::env::var_os(name).is_none()) {
            eprintln!("skipped: release {} is built only with KV_TEST_SCALE=ci", pinned.version);
            return None;
        }
        let commit = pinned.commit;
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
        // Cargo builds one thing at a time here, and all other tests wait for these programs.
        build::directory();
        // Tests run side by side, as threads or as processes, and all of them want the same folder.
        let turn = fs::File::create(releases.join("LOCK")).expect("a file can be made");
        turn.lock().expect("the file can be locked");
        let source = releases.join(name);
        if !source.exists() {
            extract(pinned, name, &source);
        }
        follow_this_tree(&source);
        let mut programs = build::executables(build_command(&source, name));
        let mut program = |program| programs.remove(&renamed(program, name)).expect("it is built");
        let (kv_node, kv) = (program("kv-node"), program("kv"));
        Some(Self { pinned, kv_node, kv, program: program(PROGRAM) })
    }

    /// What starts a node of the release as `command` starts one of this tree.
    pub fn kv_node(&self, command: &Command) -> Command {
        let mut old = Command::new(&self.kv_node);
        old.args(command.get_args());
        old
    }

    /// The release's `kv`, without endpoints or a profile from the environment of the test.
    pub fn kv(&self) -> Command {
        let mut command = Command::new(&self.kv);
        command.env_remove("KV_ENDPOINTS").env("XDG_CONFIG_HOME", "/nonexistent");
        command
    }

    /// The program that somebody wrote against the release's client library, compiled with it. Its
    /// arguments are in `main.rs` of the fixtures.
    pub fn program(&self) -> Command {
        Command::new(&self.program)
    }
}

fn git(args: &[&str]) -> std::io::Result<std::process::ExitStatus> {
    Command::new("git").current_dir(workspace_root()).args(args).status()
}

fn renamed(program: &str, release: &str) -> String {
    format!("{program}-{release}")
}

/// Takes the source of a commit to a folder, which is there only when it is complete.
fn extract(pinned: Pinned, name: &str, folder: &Path) {
    let part = folder.with_extension("part");
    let _ = fs::remove_dir_all(&part);
    fs::create_dir_all(&part).expect("a folder can be made");
    let index = part.join("index");
    let prefix = format!("--prefix={}/", part.display());
    for args in [vec!["read-tree", pinned.commit], vec!["checkout-index", "--all", &prefix]] {
        let mut command = Command::new("git");
        command.current_dir(workspace_root()).env("GIT_INDEX_FILE", &index).args(args);
        assert!(command.status().is_ok_and(|status| status.success()), "git gives the source");
    }
    // What this tree sets for cargo holds below it, and would hold twice.
    fs::remove_dir_all(part.join(".cargo")).expect("the release has settings for cargo");
    edit(&part.join("kv-cli/Cargo.toml"), |text| {
        text.replace("name = \"kv\"\n", &format!("name = \"{}\"\n", renamed("kv", name)))
    });
    edit(&part.join("kv-node/Cargo.toml"), |text| {
        let program = renamed("kv-node", name);
        format!("{text}\n[[bin]]\nname = \"{program}\"\npath = \"src/main.rs\"\n")
    });
    edit(&part.join("tests/Cargo.toml"), |text| {
        let (program, main) = (renamed(PROGRAM, name), pinned.fixtures().join("main.rs"));
        format!("{text}\n[[example]]\nname = \"{program}\"\npath = {main:?}\n")
    });
    if !part.join("kv-features").exists() {
        edit(&part.join("Cargo.toml"), |text| {
            text.replace("members = [", "members = [\"kv-features\", ")
        });
    }
    fs::rename(&part, folder).expect("the folder can be renamed");
}

/// Gives a source the profiles and the features of this tree, which may have changed since it was taken.
fn follow_this_tree(source: &Path) {
    let ours =
        fs::read_to_string(workspace_root().join("Cargo.toml")).expect("there is a manifest");
    let profiles_at = |text: &str| text.find("\n[profile.").expect("profiles end the manifest");
    edit(&source.join("Cargo.toml"), |text| {
        [&text[..profiles_at(&text)], &ours[profiles_at(&ours)..]].concat()
    });
    fs::create_dir_all(source.join("kv-features/src")).expect("a folder can be made");
    for file in ["kv-features/Cargo.toml", "kv-features/src/lib.rs"] {
        let ours: Vec<u8> = fs::read(workspace_root().join("crates/base").join(file))
            .expect("the file can be read");
        // Since 0.3.0 the binaries depend on this crate, so a new modification time would rebuild them.
        if fs::read(source.join(file)).ok().as_ref() != Some(&ours) {
            fs::write(source.join(file), ours).expect("the file can be written");
        }
    }
}

fn edit(path: &Path, change: impl FnOnce(String) -> String) {
    let text = fs::read_to_string(path).expect("the release has the file");
    fs::write(path, change(text)).expect("the source can be changed");
}

fn build_command(source: &Path, name: &str) -> Command {
    let mut command = build::cargo_build();
    command.current_dir(source).args(["--example", &renamed(PROGRAM, name)]);
    command.args(["--bin", &renamed("kv-node", name), "--bin", &renamed("kv", name)]);
    let target = std::env::var_os("CARGO_TARGET_DIR").map(PathBuf::from);
    command.env("CARGO_TARGET_DIR", target.unwrap_or_else(|| workspace_root().join("target")));
    // It has to run, not to be fast, and nobody edits it.
    command.env("CARGO_PROFILE_DEV_OPT_LEVEL", "0").env("CARGO_PROFILE_DEV_INCREMENTAL", "false");
    command
}
