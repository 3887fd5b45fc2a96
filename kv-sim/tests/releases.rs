//! The scenario files of the last release still load. Running them takes too long without optimization, so CI sweeps
//! them separately.
//!
//! What would go wrong: a user's scenarios are rejected, because a key was renamed or a value is no longer allowed.

use std::path::{Path, PathBuf};

use kv_sim::kv::KvProtocol;
use kv_sim::protocol::Protocol as _;
use kv_sim::scenario::load;

/// Enough for a swarm to draw most of its choices.
const SEEDS: u64 = 50;

fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures/r4/scenarios")
}

fn files_below(path: &Path) -> Vec<PathBuf> {
    if !path.is_dir() {
        return vec![path.to_owned()];
    }
    path.read_dir().unwrap().flat_map(|entry| files_below(&entry.unwrap().path())).collect()
}

#[test]
fn scenarios_of_the_last_release_load() {
    let paths = files_below(&fixtures());
    assert!(paths.len() > 15, "the files are found");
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
