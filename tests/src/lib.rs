//! What tests that cross crates share: the programs under test, processes, and waiting.
//!
//! The tests themselves are in `tests/tests/`. They run the real programs, which they build first:
//! a test run of the workspace does not build another package's binaries.
//!
//! Nothing here sleeps to let something happen: everything that takes time is polled until it is
//! so, or a deadline passes and the test fails with what it waited for.

pub mod build;
pub mod cluster;
pub mod disks;
pub mod hosts;
pub mod http;
pub mod ports;
pub mod process;
pub mod proxy;
pub mod raw;
pub mod recorder;
pub mod redis;
pub mod release;
pub mod run;
pub mod s3;
pub mod wait;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

pub use kv_features::scaled;

/// The root of the workspace.
///
/// # Panics
/// If the package was moved.
pub fn workspace_root() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent();
    root.expect("the package is a folder of the workspace").to_owned()
}

/// Fails the test unless `program` is installed. For a test that would otherwise report a missing tool obscurely, or
/// only after a timeout.
#[track_caller]
pub fn require(program: &str) {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = std::env::split_paths(&path).any(|folder| folder.join(program).exists());
    assert!(is_installed, "this test needs {program}; CONTRIBUTING.md says how to install it");
}

/// A program of a package that `.ci/servers` installs. Fails the test if it is missing.
#[track_caller]
pub fn server(package: &str, program: &str) -> PathBuf {
    let path = workspace_root().join("target/servers").join(package).join("bin").join(program);
    assert!(path.exists(), "this test needs {}; run .ci/servers", path.display());
    path
}

/// Every file below a folder with its content.
///
/// # Panics
/// If something there cannot be read.
pub fn content(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(folder).expect("the folder can be read") {
        let path = entry.expect("the folder can be read").path();
        if path.is_dir() {
            all.extend(content(&path));
        } else {
            let bytes = fs::read(&path).expect("the file can be read");
            all.insert(path, bytes);
        }
    }
    all
}
