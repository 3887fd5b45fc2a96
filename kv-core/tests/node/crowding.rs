//! Work that a node saves when it is crowded, or has many shards.
//!
//! What would go wrong: writes that gather for ever or hold up a reader, and followers that are left out
//! or stay behind for good.

use std::collections::BTreeSet;
use std::slice;
use std::time::Duration;

use kv_core::id::{Epoch, NodeId, ShardId};
use kv_core::node::{Input, LinkState};
use kv_core::op::Key;
use kv_core::time::Instant;
use kv_core::wire::{
    AdminRequest, ClientReply, ClientRequest, PeerFrame, PeerMessage, RaftMessage, ReadLevel,
};

use super::membership::admin;
use super::support::{
    Cluster, SHARD, UNIX_TIME, key_of_shard, put_of_shard, write_of_shard, written,
};
use super::transactions::{lead, write};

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

/// A leader that has just had `count` writes, for which the oracle took 2 ms.
fn after_writes(is_crowded: bool, count: u64) -> (Cluster, NodeId) {
    let (mut cluster, ..) = written();
    let leader = (1..=3)
        .map(NodeId)
        .find(|id| cluster.leader(ShardId::META) != Some(*id))
        .expect("there are three");
    lead(&mut cluster, SHARD, leader);
    cluster.set_crowded(leader, is_crowded);
    cluster.ask_all(leader, (2..2 + count).map(write_of_shard).collect());
    cluster.now = cluster.now + millis(2);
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
    let cases =
        [(true, 2, 0, true), (true, 1, 0, false), (false, 2, 0, false), (true, 2, 40, false)];
    for (is_crowded, count, pause, gathers) in cases {
        let (mut cluster, leader) = after_writes(is_crowded, count);
        cluster.run(millis(pause));
        let delay = delay(&mut cluster, leader).unwrap();
        assert_eq!(delay > 0, gathers, "{is_crowded}, {count}, {pause}");
    }
}

#[test]
fn gatherings_end_on_the_beat_of_the_wall_clock() {
    for pause in 0..20 {
        let (mut cluster, leader) = after_writes(true, 2);
        cluster.run(millis(pause));
        let delay = delay(&mut cluster, leader).unwrap();
        let wall = UNIX_TIME + cluster.now.saturating_since(Instant::ZERO);
        assert_eq!(wall.as_millis() % 8, 0, "{pause}");
        // The least time after the last request is two round trips, of which one has passed.
        assert!((2..=8 + pause.max(2)).contains(&(pause + delay)), "{pause}, {delay}");
    }
}

#[test]
fn a_reader_ends_the_gathering() {
    let (mut cluster, leader) = after_writes(true, 2);
    let write = cluster.ask(leader, write_of_shard(100));
    cluster.run(millis(1));
    assert!(!cluster.replies.contains_key(&write) && cluster.node(leader).is_gathering());
    let reader = cluster.ask(leader, ClientRequest::Timestamp);
    cluster.run(Duration::ZERO);
    assert!(cluster.replies.contains_key(&write) && cluster.replies.contains_key(&reader));
    assert!(!cluster.node(leader).is_gathering());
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
    cluster.now = cluster.now + millis(2);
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
fn a_heartbeat_that_is_nearly_due_leaves_with_the_writes_of_a_crowded_node() {
    // The number of moments within a heartbeat at which a write takes the heartbeat along.
    let [usual, crowded] = [false, true].map(|is_crowded| {
        let takes_it = |pause: &u64| {
            let (mut cluster, leader) = after_writes(is_crowded, 1);
            cluster.run(millis(1_000 + pause));
            let skipped = cluster.sent.len();
            assert_eq!(delay(&mut cluster, leader), Some(0));
            let frames = cluster.sent[skipped..].iter().filter(|frame| frame.from == leader);
            frames
                .flat_map(|frame| &frame.messages)
                .any(|it| matches!(it, PeerMessage::Confirm { .. }))
        };
        (0..100).filter(takes_it).count()
    });
    assert_eq!((usual, crowded), (0, 8));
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

fn with_many_shards() -> Cluster {
    let mut cluster = Cluster::with_shape(3, 512, None);
    cluster.run(Duration::from_secs(5));
    assert!(cluster.call(put_of_shard("warm")).is_ok());
    cluster
}

#[test]
fn many_shards_take_turns_to_tell_what_is_committed() {
    let mut cluster = with_many_shards();
    write_at_once(&mut cluster, 2_000);
    cluster.run(millis(10));
    let counts: [usize; 8] = std::array::from_fn(|_| {
        let skipped = cluster.sent.len();
        cluster.run(millis(100));
        appends(&cluster.sent[skipped..], false).len()
    });
    assert_eq!(counts[..3], [0; 3], "the next entry may bring the news");
    assert!(counts[4] > 0 && counts.iter().all(|count| *count < 512), "{counts:?}");
    cluster.run(millis(500));
    for shard in (1..=512).map(ShardId) {
        let applied = BTreeSet::from_iter((1..=3).map(|id| cluster.applied(NodeId(id), shard)));
        assert_eq!(applied.len(), 1, "{shard}");
    }
}

/// The leader of a shard that has just had two writes of `text`, and a crowded follower that knows of both
/// commits.
fn with_crowded_follower(text: &str) -> (Cluster, NodeId, NodeId) {
    let (mut cluster, leader, [follower, _]) = written();
    cluster.run(Duration::from_secs(1));
    cluster.set_crowded(follower, true);
    assert!((0..2).all(|_| cluster.call(put_of_shard(text)).is_ok()));
    cluster.run(millis(250));
    let status = cluster.node(follower).status();
    let replica = status.shards.iter().find(|it| it.shard == SHARD).expect("all have all shards");
    assert_eq!(replica.commit_index, cluster.applied(leader, SHARD));
    (cluster, leader, follower)
}

fn lag(cluster: &Cluster, leader: NodeId, follower: NodeId) -> u64 {
    cluster.applied(leader, SHARD).0 - cluster.applied(follower, SHARD).0
}

#[test]
fn a_crowded_follower_applies_small_entries_within_half_a_second() {
    let (mut cluster, leader, follower) = with_crowded_follower("2");
    assert_eq!(lag(&cluster, leader, follower), 2);
    cluster.run(millis(260));
    assert_eq!(lag(&cluster, leader, follower), 0);
    let (cluster, leader, follower) = with_crowded_follower(&"x".repeat(5_000));
    assert_eq!(lag(&cluster, leader, follower), 0, "large ones do not wait");
}

#[test]
fn a_read_or_a_leadership_ends_the_wait_of_entries() {
    let (mut cluster, leader, follower) = with_crowded_follower("2");
    let level = ReadLevel::Stale { max_age_ms: 1 };
    let read =
        ClientRequest::ReadReplica { shard: SHARD, epoch: Epoch(1), key: key_of_shard(), level };
    let handle = cluster.ask(follower, read);
    cluster.run(millis(1));
    assert!(matches!(cluster.replies.get(&handle), Some(ClientReply::ReplicaRead { .. })));
    assert_eq!(lag(&cluster, leader, follower), 0);
    let (mut cluster, _, follower) = with_crowded_follower("2");
    let before = cluster.applied(follower, SHARD);
    let transfer = AdminRequest::TransferLeader { shard: SHARD, to: follower };
    admin(&mut cluster, transfer).unwrap();
    cluster.run(millis(20));
    assert_eq!(cluster.applied(follower, SHARD).0, before.0 + 3, "the writes and the no-op");
}
