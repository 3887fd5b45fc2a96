//! The pinned releases, and their binaries, which are built from the Git history.
//!
//! Each release is built once, and then kept in `target/releases/COMMIT/bin`. The build uses the target directory, the
//! profile and the features of this tree, so that dependencies are not built again. The binaries have other names
//! there, because those of this tree have the usual ones.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{build, workspace_root};

/// A release whose binaries the tests run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pinned {
    /// Its number.
    pub version: &'static str,
    commit: &'static str,
}

/// The last release. Its programs keep working, and its nodes can be upgraded one at a time.
pub const LAST: Pinned =
    Pinned { version: "0.5.0", commit: "cee25f52c4b47a4183ab9c339d2b6994461fd613" };

/// The release before it, whose nodes and clients are rejected. Only `.ci/release` builds it.
pub const UNSUPPORTED: Pinned =
    Pinned { version: "0.4.0", commit: "bb8693702da1f3db1f41967d79eb768bf7c3bd22" };

/// A file or folder below `tests/fixtures`.
pub fn fixture(path: &str) -> PathBuf {
    workspace_root().join("tests/fixtures").join(path)
}

impl Pinned {
    /// Returns the directory with the release's binaries. Builds them if they are missing, which takes minutes.
    ///
    /// # Panics
    /// If the Git history lacks the release, or the build fails.
    pub fn binaries(self) -> PathBuf {
        let binaries = self.binaries_path();
        if binaries.exists() {
            return binaries;
        }
        let directory = self.build_directory();
        fs::create_dir_all(&directory).expect("a directory can be created");
        // Tests run in parallel, as threads or as processes, and only one of them should build.
        let lock = fs::File::create(directory.join("LOCK")).expect("a file can be created");
        lock.lock().expect("the file can be locked");
        if !binaries.exists() {
            self.build(&directory, &binaries);
        }
        binaries
    }

    fn short_commit(self) -> &'static str {
        &self.commit[..7]
    }

    fn build_directory(self) -> PathBuf {
        workspace_root().join("target/releases").join(self.short_commit())
    }

    fn binaries_path(self) -> PathBuf {
        self.build_directory().join("bin")
    }

    fn build(self, directory: &Path, binaries: &Path) {
        let found = git(&["cat-file", "-e", &format!("{}^{{commit}}", self.commit)]);
        assert!(
            found.is_ok_and(|status| status.success()),
            "release {} is built from commit {}, which needs git and the full history ('git fetch --unshallow')",
            self.version,
            self.commit
        );
        let name = self.short_commit();
        let source = directory.join("source");
        if !source.exists() {
            extract(self, name, &source);
        }
        follow_this_tree(&source);
        let built = build::executables(build_command(&source, name, self == LAST));

        // The directory gets its name last, so that an interrupted build is not mistaken for a finished one.
        let staging = binaries.with_extension("part");
        fs::create_dir_all(&staging).expect("a directory can be created");
        for program in ["kv-node", "kv"].into_iter().chain((self == LAST).then_some(PROGRAM)) {
            let (from, to) = (&built[&renamed(program, name)], staging.join(program));
            // The target directory may be on another file system.
            if fs::rename(from, &to).is_err() {
                fs::copy(from, &to).expect("the binary can be copied");
            }
        }
        fs::rename(&staging, binaries).expect("the directory can be renamed");
        fs::remove_dir_all(&source).expect("the source can be removed");
    }
}

/// The example in which the pinned application is compiled.
const PROGRAM: &str = "program";

/// The binaries of a release. Tests that use them are ignored by default, because the first build takes minutes.
#[derive(Debug)]
pub struct Release {
    /// The release.
    pub pinned: Pinned,
    /// The directory with its `kv` and `kv-node`.
    pub directory: PathBuf,
}

impl Release {
    /// Finds or builds the [binaries](Pinned::binaries) of a release.
    pub fn build(pinned: Pinned) -> Self {
        if !pinned.binaries_path().exists() {
            // Cargo runs one build at a time, and all other tests wait for the binaries of this tree.
            build::directory();
        }
        Self { pinned, directory: pinned.binaries() }
    }

    /// The release's `kv-node` with the arguments of `command`.
    pub fn kv_node(&self, command: &Command) -> Command {
        let mut old = build::isolated(self.directory.join("kv-node"));
        old.args(command.get_args()).env("KV_NODE_BOOTSTRAP_WAIT_MS", "0");
        old
    }

    /// The release's `kv`, without endpoints or a profile from the environment of the test.
    pub fn kv(&self) -> Command {
        let mut command = build::isolated(self.directory.join("kv"));
        command.env("XDG_CONFIG_HOME", "/nonexistent");
        command
    }

    /// The application that was written against the release's client library, compiled with it. `main.rs` of the
    /// fixtures describes its arguments.
    pub fn program(&self) -> Command {
        build::isolated(self.directory.join(PROGRAM))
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
        let (program, main) = (renamed(PROGRAM, name), fixture("r4/program/main.rs"));
        format!("{text}\n[[example]]\nname = \"{program}\"\npath = {main:?}\n")
    });
    fs::rename(&part, folder).expect("the folder can be renamed");
}

/// Gives a source the profiles and the features of this tree, which may have changed since it was extracted.
fn follow_this_tree(source: &Path) {
    let ours =
        fs::read_to_string(workspace_root().join("Cargo.toml")).expect("there is a manifest");
    let profiles_at = |text: &str| text.find("\n[profile.").expect("profiles end the manifest");
    // Without the overrides for our own crates, all of them are built without optimization.
    let profiles: String = ours[profiles_at(&ours)..]
        .split_inclusive('\n')
        .filter(|line| !line.starts_with("kv-"))
        .collect();
    edit(&source.join("Cargo.toml"), |text| [&text[..profiles_at(&text)], &profiles].concat());

    let [ours, theirs] =
        [&workspace_root(), source].map(|root| root.join("crates/base/kv-features"));
    for file in ["Cargo.toml", "src/lib.rs"] {
        let content = fs::read(ours.join(file)).expect("the file can be read");
        // The binaries depend on this crate, so a new modification time would restart an interrupted build.
        if fs::read(theirs.join(file)).ok().as_ref() != Some(&content) {
            fs::write(theirs.join(file), content).expect("the file can be written");
        }
    }
}

fn edit(path: &Path, change: impl FnOnce(String) -> String) {
    let text = fs::read_to_string(path).expect("the release has the file");
    fs::write(path, change(text)).expect("the source can be changed");
}

fn build_command(source: &Path, name: &str, with_program: bool) -> Command {
    let mut command = build::cargo_build();
    command.current_dir(source);
    if with_program {
        command.args(["--example", &renamed(PROGRAM, name)]);
    }
    command.args(["--bin", &renamed("kv-node", name), "--bin", &renamed("kv", name)]);
    let target = std::env::var_os("CARGO_TARGET_DIR").map(PathBuf::from);
    command.env("CARGO_TARGET_DIR", target.unwrap_or_else(|| workspace_root().join("target")));
    // It has to run, not to be fast, and nobody edits it.
    command.env("CARGO_PROFILE_DEV_OPT_LEVEL", "0").env("CARGO_PROFILE_DEV_INCREMENTAL", "false");
    command
}
