//! Work that a node saves by batches: for lazy followers, and when it has many shards.
//!
//! What would go wrong: followers that are left out, or stay behind for good.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use kv_types::id::{Epoch, NodeId, ShardId};
use kv_types::op::Key;
use kv_types::wire::{
    AdminRequest, ClientReply, ClientRequest, PeerFrame, PeerMessage, RaftMessage, ReadLevel,
};

use super::membership::admin;
use super::support::{Cluster, key_of_shard, put_of_shard, written};
use super::transactions::write;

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

#[test]
fn a_lazy_follower_gets_its_batch_8_ms_after_the_first_write() {
    let (mut cluster, ..) = written();
    cluster.run(Duration::from_secs(1));
    let skipped = cluster.sent.len();
    assert!(["2", "3"].iter().all(|text| cluster.call(put_of_shard(text)).is_ok()));
    cluster.run(millis(5));
    assert_eq!(appends(&cluster.sent[skipped..], true).len(), 3, "it lacks the second write");
    cluster.run(millis(2));
    assert_eq!(appends(&cluster.sent[skipped..], true).len(), 4);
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

/// The shard of the tests' key among 128.
fn shard() -> ShardId {
    kv_types::ring::shard_of(&key_of_shard(), 128)
}

/// The leader of a shard that has just had two writes of `text`, and a follower with many replicas that knows of both
/// commits.
fn with_busy_follower(text: &str) -> (Cluster, NodeId, NodeId) {
    let mut cluster = Cluster::with_shape(3, 128, None);
    cluster.run(Duration::from_secs(5));
    assert!(cluster.call(put_of_shard("warm")).is_ok());
    cluster.run(Duration::from_secs(1));
    let leader = cluster.leader(shard()).expect("the shard has a leader");
    let follower = NodeId(leader.0 % 3 + 1);
    assert!((0..2).all(|_| cluster.call(put_of_shard(text)).is_ok()));
    cluster.run(millis(250));
    let status = cluster.node(follower).status();
    let replica = status.shards.iter().find(|it| it.shard == shard()).expect("all have all shards");
    assert_eq!(replica.commit_index, cluster.applied(leader, shard()));
    (cluster, leader, follower)
}

fn lag(cluster: &Cluster, leader: NodeId, follower: NodeId) -> u64 {
    cluster.applied(leader, shard()).0 - cluster.applied(follower, shard()).0
}

#[test]
fn a_follower_with_many_replicas_applies_small_entries_within_half_a_second() {
    let (mut cluster, leader, follower) = with_busy_follower("2");
    assert_eq!(lag(&cluster, leader, follower), 2);
    cluster.run(millis(260));
    assert_eq!(lag(&cluster, leader, follower), 0);
    let (cluster, leader, follower) = with_busy_follower(&"x".repeat(5_000));
    assert_eq!(lag(&cluster, leader, follower), 0, "large ones do not wait");
}

#[test]
fn a_read_or_a_leadership_ends_the_wait_of_entries() {
    let (mut cluster, leader, follower) = with_busy_follower("2");
    let level = ReadLevel::Stale { max_age_ms: 1 };
    let read =
        ClientRequest::ReadReplica { shard: shard(), epoch: Epoch(1), key: key_of_shard(), level };
    let handle = cluster.ask(follower, read);
    cluster.run(millis(1));
    assert_matches!(cluster.replies.get(&handle), Some(ClientReply::ReplicaRead { .. }));
    assert_eq!(lag(&cluster, leader, follower), 0);
    let (mut cluster, _, follower) = with_busy_follower("2");
    let before = cluster.applied(follower, shard());
    let transfer = AdminRequest::TransferLeader { shard: shard(), to: follower };
    admin(&mut cluster, transfer).unwrap();
    cluster.run(millis(20));
    assert_eq!(cluster.applied(follower, shard()).0, before.0 + 3, "the writes and the no-op");
}
