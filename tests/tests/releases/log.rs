//! Logs with the hash of the state after each entry, as their release computed it. Some also have a hash of the encoded
//! state machine, because the state hash does not cover all of it.
//!
//! What would go wrong: an apply rule changes without a new format version. Replicas that stopped at different
//! positions of one log would then reach different states, and the minority would be quarantined.

use std::sync::Arc;

use kv_storage::OpenOptions;
use kv_storage::vfs::SimDisk;
use kv_tests::workspace_root;
use kv_types::id::{Incarnation, LogId, NodeId, ShardId};
use kv_types::machine::{Command, Machine};
use kv_types::storage::Entry;
use xxhash_rust::xxh3::xxh3_64;

#[test]
fn logs_of_all_releases_lead_to_the_same_states() {
    for release in ["r0", "r1", "r2", "r3", "r4"] {
        check(&format!("{release}/log.txt"));
    }
}

#[test]
fn a_log_that_passes_through_all_format_versions_leads_to_the_same_states() {
    check("r4/versions-log.txt");
}

#[test]
fn a_log_with_a_lag_and_a_long_pause_leads_to_the_same_states() {
    check("r3/lagged/log.txt");
}

#[test]
fn membership_and_zone_changes_place_replicas_as_they_did() {
    check("r2/placement.txt");
    check("r3/placement.txt");
}

#[track_caller]
fn check(name: &str) {
    let options = OpenOptions::new("kv", NodeId(1), Incarnation(1));
    let mut engine = kv_storage::open(Arc::new(SimDisk::new()), options).unwrap().engine;
    let log = std::fs::read_to_string(workspace_root().join("tests/fixtures").join(name)).unwrap();
    assert!(log.lines().count() > 100, "{name} is complete");
    for line in log.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        let [shard, term, index, state_hash, payload, ..] = words[..] else { panic!("{line}") };
        let shard = ShardId(shard.parse().unwrap());
        let id = LogId::new(term.parse().unwrap(), index.parse().unwrap());
        let entry = Entry { id, payload: super::bytes(payload).into() };
        engine.apply(shard, std::slice::from_ref(&entry));

        let machine = engine.machine(shard).unwrap();
        let place = || format!("{name}: {shard} at {id}: {:?}", Command::decode(&entry.payload));
        assert_eq!(format!("{:016x}", machine.state_hash()), state_hash, "{}", place());
        let stored = machine.encode();
        assert_eq!(Machine::decode(&stored).unwrap().encode(), stored, "{}", place());
        if let Some(machine_hash) = words.get(5) {
            assert_eq!(format!("{:016x}", xxh3_64(&stored)), *machine_hash, "{}", place());
        }
    }
}
