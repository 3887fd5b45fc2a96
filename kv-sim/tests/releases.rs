//! The scenario files of the releases still load. Running them takes too long without optimization, so CI sweeps
//! them separately.
//!
//! What would go wrong: a user's scenarios are rejected, because a key was renamed or a value is no longer allowed.

use std::path::{Path, PathBuf};
use std::process::Command;

use kv_sim::kv::KvProtocol;
use kv_sim::protocol::Protocol as _;
use kv_sim::scenario::load;

/// Enough for a swarm to draw most of its choices.
const SEEDS: u64 = 50;

fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures")
}

fn files_below(path: &Path) -> Vec<PathBuf> {
    if !path.is_dir() {
        return vec![path.to_owned()];
    }
    path.read_dir().unwrap().flat_map(|entry| files_below(&entry.unwrap().path())).collect()
}

#[test]
fn scenarios_of_all_releases_load() {
    for (release, count) in [("r0", 3), ("r1", 4), ("r2", 4), ("r3", 19)] {
        let paths = files_below(&fixtures().join(release).join("scenarios"));
        assert_eq!(paths.len(), count, "{release}");
        for path in paths {
            let scenario =
                load(&path, &KvProtocol.workloads()).unwrap_or_else(|error| panic!("{error}"));
            for seed in 0..SEEDS {
                if let Err(error) = KvProtocol.system(&scenario.drawn(seed), seed, None) {
                    panic!("{} with seed {seed}: {error}", path.display());
                }
            }
        }
    }
}

/// The shortest pinned scenario.
#[test]
fn commit_scenario_of_the_third_release_holds() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kv-sim"));
    command.arg(fixtures().join("r2/scenarios/commit.toml")).args(["--seed", "7"]);
    let output = command.output().expect("it runs");
    let printed = [output.stdout, output.stderr].concat();
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&printed));
}
