//! Messages that a node saves when it is crowded, or leads many shards.
//!
//! What would go wrong: writes that gather for ever or hold up a reader, and followers that are left out
//! for good.

use std::collections::BTreeSet;
use std::slice;
use std::time::Duration;

use kv_core::id::{NodeId, ShardId};
use kv_core::node::{Input, LinkState};
use kv_core::op::Key;
use kv_core::wire::{ClientReply, ClientRequest, PeerFrame, PeerMessage, RaftMessage};

use crate::support::{Cluster, SHARD, put_of_shard, write_of_shard, written};
use crate::transactions::{lead, write};

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Sender and receiver of each append with entries, or of each without.
fn appends(frames: &[PeerFrame], has_entries: bool) -> Vec<(NodeId, NodeId)> {
    let is_wanted = |message: &&PeerMessage| {
        matches!(message, PeerMessage::Raft { shard, message: RaftMessage::Append { entries, .. } }
            if *shard != ShardId::META && entries.is_empty() != has_entries)
    };
    let of = |frame: &PeerFrame| {
        vec![(frame.from, frame.to); frame.messages.iter().filter(is_wanted).count()]
    };
    frames.iter().flat_map(of).collect()
}

/// Writes so many keys without any time passing.
fn write_at_once(cluster: &mut Cluster, count: usize) {
    for number in 0..count {
        let call = write(&Key::new(format!("k{number}")), "v");
        let id = cluster.router.call(cluster.now, call, cluster.now + Duration::from_secs(10));
        cluster.run(Duration::ZERO);
        assert!(matches!(cluster.done.remove(&id), Some(Ok(_))), "k{number}");
    }
}

/// A leader whose oracle has been slow, and that has just had `count` writes.
fn after_writes(is_crowded: bool, count: u64) -> (Cluster, NodeId) {
    let (mut cluster, ..) = written();
    let leader = (1..=3)
        .map(NodeId)
        .find(|id| cluster.leader(ShardId::META) != Some(*id))
        .expect("there are three");
    lead(&mut cluster, SHARD, leader);
    cluster.set_crowded(leader, is_crowded);
    let slow = cluster.ask(leader, write_of_shard(1));
    cluster.now = cluster.now + millis(2);
    cluster.run(Duration::ZERO);
    assert!(cluster.replies.contains_key(&slow));
    cluster.ask_all(leader, (2..2 + count).map(write_of_shard).collect());
    cluster.run(Duration::ZERO);
    (cluster, leader)
}

/// The milliseconds until another write is answered.
fn delay(cluster: &mut Cluster, leader: NodeId) -> Option<u64> {
    let handle = cluster.ask(leader, write_of_shard(100));
    (0..100).find(|at| {
        cluster.run(millis(u64::from(*at > 0)));
        matches!(cluster.replies.get(&handle), Some(ClientReply::Written(_)))
    })
}

#[test]
fn writes_gather_only_at_a_crowded_node_that_has_several_writers() {
    for (is_crowded, count, expected) in [(true, 2, 16), (true, 1, 0), (false, 2, 0)] {
        let (mut cluster, leader) = after_writes(is_crowded, count);
        assert_eq!(delay(&mut cluster, leader), Some(expected), "{is_crowded}, {count}");
    }
}

#[test]
fn a_reader_ends_the_gathering() {
    let (mut cluster, leader) = after_writes(true, 2);
    let write = cluster.ask(leader, write_of_shard(100));
    cluster.run(millis(1));
    assert!(!cluster.replies.contains_key(&write));
    let reader = cluster.ask(leader, ClientRequest::Timestamp);
    cluster.run(Duration::ZERO);
    assert!(cluster.replies.contains_key(&write) && cluster.replies.contains_key(&reader));
}

#[test]
fn a_reader_whose_request_is_lost_ends_the_gathering() {
    let (mut cluster, leader) = after_writes(true, 0);
    cluster.cut = (1..=3).map(|to| (leader, NodeId(to))).collect();
    let reader = cluster.ask(leader, ClientRequest::Timestamp);
    cluster.run(Duration::ZERO);
    cluster.cut.clear();
    assert!(!cluster.replies.contains_key(&reader));
    // The answer for these overtakes the lost one.
    cluster.ask_all(leader, (2..4).map(write_of_shard).collect());
    cluster.run(Duration::ZERO);
    assert!(cluster.replies.contains_key(&reader));
}

/// The leader of a quiet cluster has just had two writes, and its spare follower lacks the second. Returns also
/// the number of frames before them.
fn with_spare_behind(is_crowded: bool) -> (Cluster, NodeId, usize) {
    let (mut cluster, leader, _) = written();
    cluster.run(Duration::from_secs(1));
    cluster.set_crowded(leader, is_crowded);
    let skipped = cluster.sent.len();
    assert!(["2", "3"].iter().all(|text| cluster.call(put_of_shard(text)).is_ok()));
    assert_eq!(appends(&cluster.sent[skipped..], true).len(), 3);
    (cluster, leader, skipped)
}

/// The time until the spare follower gets the second write, and the frame with it.
fn batch(cluster: &mut Cluster, skipped: usize) -> (Duration, PeerFrame) {
    let began = cluster.now;
    for _ in 0..1_000 {
        let has_entries = |frame: &&PeerFrame| !appends(slice::from_ref(frame), true).is_empty();
        if let Some(frame) = cluster.sent[skipped..].iter().filter(has_entries).nth(3) {
            return (cluster.now.saturating_since(began), frame.clone());
        }
        cluster.run(millis(1));
    }
    panic!("the follower is left out");
}

#[test]
fn the_spare_follower_of_a_crowded_node_waits_for_the_heartbeat() {
    let (mut cluster, _, skipped) = with_spare_behind(false);
    assert_eq!(batch(&mut cluster, skipped).0, millis(6), "8 ms after the first write");
    let (mut cluster, _, skipped) = with_spare_behind(true);
    let (waited, frame) = batch(&mut cluster, skipped);
    assert!(waited <= millis(100), "{waited:?}");
    assert!(frame.messages.iter().any(|it| matches!(it, PeerMessage::Confirm { .. })), "{frame:?}");
}

#[test]
fn a_broken_connection_or_the_end_of_crowding_ends_that_wait() {
    let (mut cluster, leader, skipped) = with_spare_behind(true);
    let (_, peer) = *appends(&cluster.sent[skipped..], true).last().unwrap();
    cluster.input(leader, Input::Link { peer, state: LinkState::Down });
    cluster.run(Duration::ZERO);
    assert_eq!(batch(&mut cluster, skipped).0, Duration::ZERO);
    let (mut cluster, leader, skipped) = with_spare_behind(true);
    cluster.set_crowded(leader, false);
    assert_eq!(batch(&mut cluster, skipped).0, millis(7), "8 ms after the leader's last step");
}

#[test]
fn the_shards_of_a_crowded_node_share_their_followers() {
    let [usual, crowded] = [false, true].map(|is_crowded| {
        let mut cluster = Cluster::with_shape(7, 32, Some(3));
        cluster.run(Duration::from_secs(5));
        cluster.call(put_of_shard("warm")).unwrap();
        (1..=7).for_each(|id| cluster.set_crowded(NodeId(id), is_crowded));
        write_at_once(&mut cluster, 200);
        let skipped = cluster.sent.len();
        write_at_once(&mut cluster, 200);
        BTreeSet::from_iter(appends(&cluster.sent[skipped..], true)).len()
    });
    assert!(crowded < usual, "{crowded} pairs of nodes, and usually {usual}");
}

#[test]
fn many_shards_take_turns_to_tell_what_is_committed() {
    let mut cluster = Cluster::with_shape(3, 512, None);
    cluster.run(Duration::from_secs(5));
    cluster.call(put_of_shard("warm")).unwrap();
    write_at_once(&mut cluster, 2_000);
    cluster.run(millis(10));
    let skipped = cluster.sent.len();
    cluster.run(millis(100));
    // Two followers for each of 32 shards of three nodes, and as many again by chance.
    let count = appends(&cluster.sent[skipped..], false).len();
    assert!((1..2 * 32 * 3 * 2).contains(&count), "{count}");
    cluster.run(millis(900));
    for shard in (1..=512).map(ShardId) {
        let applied = BTreeSet::from_iter((1..=3).map(|id| cluster.applied(NodeId(id), shard)));
        assert_eq!(applied.len(), 1, "{shard}");
    }
}
