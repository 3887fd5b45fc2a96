//! Logs with the hash of the state after each entry, as their release computed it.
//!
//! What would go wrong: a rule of apply changes without a new level. Replicas of two releases would
//! then make different states of one log, and the minority would be given up as diverged.

use std::sync::Arc;

use kv_core::id::{Incarnation, LogId, NodeId, ShardId};
use kv_core::storage::Entry;
use kv_storage::OpenOptions;
use kv_storage::vfs::SimDisk;
use kv_tests::release::{FOURTH, Pinned, SECOND, THIRD};

#[test]
fn entries_of_the_second_release_lead_to_the_same_states() {
    check(SECOND, "log.txt", 1_000);
}

#[test]
fn entries_of_the_third_release_lead_to_the_same_states() {
    check(THIRD, "log.txt", 500);
}

#[test]
fn membership_changes_place_replicas_as_in_the_third_release() {
    check(THIRD, "placement.txt", 500);
}

#[test]
fn entries_of_the_fourth_release_lead_to_the_same_states() {
    check(FOURTH, "log.txt", 500);
}

#[test]
fn entries_with_a_lag_and_a_long_pause_lead_to_the_same_states_as_in_the_fourth_release() {
    check(FOURTH, "lagged/log.txt", 100);
}

#[test]
fn zones_place_replicas_as_in_the_fourth_release() {
    check(FOURTH, "placement.txt", 500);
}

#[track_caller]
fn check(release: Pinned, name: &str, entries_min: usize) {
    let options = OpenOptions::new("kv", NodeId(1), Incarnation(1));
    let mut engine = kv_storage::open(Arc::new(SimDisk::new()), options).unwrap().engine;
    let log = std::fs::read_to_string(release.fixtures().join(name)).unwrap();
    assert!(log.lines().count() > entries_min, "the log is found");
    for line in log.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        let [shard, term, index, hash, payload] = words[..] else { panic!("five words: {line}") };
        let shard = ShardId(shard.parse().unwrap());
        let id = LogId::new(term.parse().unwrap(), index.parse().unwrap());
        let entry = Entry { id, payload: super::bytes(payload).into() };
        engine.apply(shard, std::slice::from_ref(&entry));
        let command = kv_core::machine::Command::decode(&entry.payload);
        assert_eq!(
            format!("{:016x}", engine.state_hash(shard)),
            hash,
            "{shard} at {id}: {command:?}"
        );
    }
}
