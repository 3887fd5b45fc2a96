//! A log of level 1 with the hash of the state after each entry, as release 0.2.0 computed it.
//!
//! What would go wrong: a rule of apply changes without a new level. Replicas of two releases would
//! then make different states of one log, and the minority would be given up as diverged.

use std::sync::Arc;

use kv_core::id::{Incarnation, LogId, NodeId, ShardId};
use kv_core::storage::Entry;
use kv_storage::OpenOptions;
use kv_storage::vfs::SimDisk;
use kv_tests::release::SECOND;

#[test]
fn entries_of_the_second_release_lead_to_the_same_states() {
    let options = OpenOptions::new("kv", NodeId(1), Incarnation(1));
    let mut engine = kv_storage::open(Arc::new(SimDisk::new()), options).unwrap().engine;
    let log = std::fs::read_to_string(SECOND.fixtures().join("log.txt")).unwrap();
    assert!(log.lines().count() > 1_000, "the log is found");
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
