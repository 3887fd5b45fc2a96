//! Nodes whose disks are full, slow or damaged lead nothing that another one can lead.

use std::time::Duration;

use kv_core::node::{Arrival, LinkState};
use kv_router::{Answer, Call, CallError};
use kv_types::id::{NodeId, ShardId, Term};
use kv_types::op::{WriteOp, WriteResult};
use kv_types::storage::{StorageDamage, StorageReply};
use kv_types::wire::{AdminRequest, ClientReply, ClientRequest, PeerMessage, RaftMessage, Refusal};

use super::support::{Cluster, SHARD, check_value, key_of_shard, put_of_shard, write_of_shard};

const SHARDS: [ShardId; 5] = [ShardId::META, ShardId(1), ShardId(2), ShardId(3), ShardId(4)];
const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
const THREE: NodeId = NodeId(3);

/// A cluster of three that holds something, all shards of which are led by `leader`.
fn led_by(leader: NodeId) -> Cluster {
    let mut cluster = Cluster::formed(3);
    assert!(cluster.call(put_of_shard("1")).is_ok());
    for shard in SHARDS {
        let old = cluster.leader(shard).expect("the shard is led");
        if old != leader {
            let request = AdminRequest::TransferLeader { shard, to: leader };
            cluster.ask(old, ClientRequest::Admin(request));
        }
    }
    // Nobody hands over by himself what he has just got.
    cluster.run(Duration::from_millis(2_500));
    check_leaders(&cluster, &[leader]);
    cluster
}

fn set_full(cluster: &mut Cluster, node: NodeId, is_full: bool) {
    cluster.input(node, Arrival::Stored(StorageReply::Space { is_full }));
}

fn set_scarce(cluster: &mut Cluster, node: NodeId, is_scarce: bool) {
    cluster.input(node, Arrival::Stored(StorageReply::Scarce { is_scarce }));
}

fn leaders(cluster: &Cluster) -> Vec<Option<NodeId>> {
    SHARDS.iter().map(|shard| cluster.leader(*shard)).collect()
}

/// Every shard is led by one of these, and each of them leads something.
#[track_caller]
fn check_leaders(cluster: &Cluster, expected: &[NodeId]) {
    let leaders = leaders(cluster);
    let is_expected = |leader: &Option<NodeId>| leader.is_some_and(|it| expected.contains(&it));
    assert!(leaders.iter().all(is_expected), "{leaders:?}");
    assert!(expected.iter().all(|node| leaders.contains(&Some(*node))), "{leaders:?}");
}

fn terms(cluster: &Cluster, node: NodeId) -> Vec<Term> {
    SHARDS.iter().map(|shard| cluster.term(node, *shard)).collect()
}

fn delete() -> Call {
    Call::Write(WriteOp::Delete { key: key_of_shard() })
}

/// Ends a process; the others hear that its connections broke off.
fn kill(cluster: &mut Cluster, node: NodeId) {
    cluster.stop(node);
    for other in [ONE, TWO, THREE].into_iter().filter(|it| *it != node) {
        cluster.input(other, Arrival::Link { peer: node, state: LinkState::Down });
    }
}

#[test]
fn full_node_hands_all_that_it_leads_to_the_others_at_once() {
    let mut cluster = led_by(ONE);
    set_full(&mut cluster, ONE, true);
    let begun = cluster.now;
    assert!(cluster.call(put_of_shard("2")).is_ok());
    assert!(cluster.now < begun + Duration::from_millis(200));
    check_leaders(&cluster, &[TWO, THREE]);
}

#[test]
fn nobody_hands_over_to_a_full_disk_and_if_all_are_full_somebody_leads_on() {
    let mut cluster = led_by(ONE);
    set_full(&mut cluster, TWO, true);
    cluster.run(Duration::from_millis(200));
    set_full(&mut cluster, ONE, true);
    cluster.run(Duration::from_millis(200));
    check_leaders(&cluster, &[THREE]);
    set_full(&mut cluster, THREE, true);
    let before = terms(&cluster, THREE);
    cluster.run(Duration::from_secs(10));
    assert_eq!((terms(&cluster, THREE), leaders(&cluster)), (before, vec![Some(THREE); 5]));
    let refused = cluster.request(THREE, write_of_shard(1));
    assert_eq!(refused, ClientReply::Refused(Refusal::NoSpace { node: THREE }));
    check_value(&mut cluster, "1");
    let deleted = cluster.call(delete());
    assert_eq!(deleted, Ok(Answer::Written(WriteResult::Delete { existed: true })));
    set_full(&mut cluster, TWO, false);
    cluster.run(Duration::from_millis(300));
    check_leaders(&cluster, &[TWO]);
}

#[test]
fn full_node_is_elected_only_where_nobody_else_is() {
    for is_heard in [true, false] {
        let mut cluster = led_by(TWO);
        set_full(&mut cluster, ONE, true);
        cluster.run(Duration::from_millis(200));
        if is_heard {
            kill(&mut cluster, TWO);
            cluster.run(Duration::from_secs(1));
        } else {
            cluster.stop(TWO);
            cluster.run(Duration::from_secs(5));
        }
        check_leaders(&cluster, &[THREE]);
        assert!(cluster.events(ONE).iter().all(|event| !is_election(event, &cluster)));
    }
}

/// Whether the event is that of a leadership that began in the last term of its shard.
fn is_election(event: &kv_core::node::Event, cluster: &Cluster) -> bool {
    let kv_core::node::Event::RoleChanged { shard, term, role } = event else { return false };
    *role == kv_core::raft::Role::Leader && *term == cluster.term(ONE, *shard)
}

/// Two was away when one and three committed something. When one dies, three has a full disk and is
/// the only one that can lead; it does, brings two up to date, and hands over.
#[test]
fn full_node_that_alone_has_all_that_is_committed_leads_until_another_has_it() {
    let mut cluster = led_by(ONE);
    set_full(&mut cluster, THREE, true);
    cluster.run(Duration::from_millis(200));
    cluster.cut = vec![(ONE, TWO), (TWO, ONE), (TWO, THREE), (THREE, TWO)];
    assert!(cluster.call(put_of_shard("2")).is_ok());
    cluster.cut.clear();
    kill(&mut cluster, ONE);
    let begun = cluster.now;
    let mut written = cluster.call(put_of_shard("3"));
    while matches!(written, Err(CallError::Refused(Refusal::NoSpace { node: THREE }))) {
        cluster.run(Duration::from_millis(10));
        written = cluster.call(put_of_shard("3"));
    }
    assert!(written.is_ok(), "{written:?}");
    assert!(cluster.now < begun + Duration::from_secs(2), "{begun} {}", cluster.now);
    cluster.run(Duration::from_millis(500));
    check_leaders(&cluster, &[TWO]);
    check_value(&mut cluster, "3");
}

#[test]
fn whoever_does_not_take_over_is_not_asked_again_before_another_one() {
    let mut cluster = led_by(ONE);
    let is_wish = |message: &PeerMessage| {
        matches!(message, PeerMessage::Raft { message: RaftMessage::Transfer { .. }, .. })
    };
    cluster.loses = Box::new(move |to, message| to == TWO && is_wish(message));
    set_full(&mut cluster, ONE, true);
    cluster.run(Duration::from_millis(1_500));
    check_leaders(&cluster, &[THREE]);
}

/// The disk of the preferred leader fills up again and again, each time for a moment. It gets its
/// shards back once, when it has had room for long.
#[test]
fn preferred_leader_gets_its_shards_back_when_it_has_had_room_for_long() {
    // Leaders go to their preferred nodes only under load.
    let run_busy = |cluster: &mut Cluster, seconds: u32| {
        for _ in 0..seconds {
            let load = kv_types::wire::Load { executor_percent: 100, has_spare_processor: true };
            (1..=3).for_each(|id| cluster.load(NodeId(id), load));
            cluster.run(Duration::from_secs(1));
        }
    };
    let mut cluster = Cluster::formed(3);
    let map = cluster.node(ONE).map().expect("it runs").clone();
    let preferred = map.entry(SHARD).and_then(|entry| entry.leader).expect("there is one");
    set_full(&mut cluster, preferred, true);
    run_busy(&mut cluster, 200);
    for _ in 0..2 {
        set_full(&mut cluster, preferred, false);
        run_busy(&mut cluster, 100);
        assert_ne!(cluster.leader(SHARD), Some(preferred));
        set_full(&mut cluster, preferred, true);
        run_busy(&mut cluster, 1);
    }
    set_full(&mut cluster, preferred, false);
    run_busy(&mut cluster, 305);
    assert_eq!(cluster.leader(SHARD), Some(preferred));
}

#[test]
fn scarce_follower_leaves_what_the_others_hold_and_catches_up_when_it_has_room() {
    let mut cluster = led_by(ONE);
    set_full(&mut cluster, THREE, true);
    set_scarce(&mut cluster, THREE, true);
    let before = cluster.stored_log(THREE, SHARD);
    let sent_before = cluster.sent.len();
    for at in 0..20 {
        assert!(cluster.call(put_of_shard(&at.to_string())).is_ok());
        cluster.run(Duration::from_millis(100));
    }
    assert_eq!(cluster.stored_log(THREE, SHARD), before);
    let told = cluster.sent[sent_before..].iter().filter(|frame| frame.from == THREE);
    for message in told.flat_map(|frame| &frame.messages) {
        if let PeerMessage::Raft { shard: SHARD, message } = message
            && let RaftMessage::AppendAccepted { matched, .. } = message
        {
            assert!(*matched <= before.1.index, "it acknowledges what it does not have");
        }
    }
    set_scarce(&mut cluster, THREE, false);
    cluster.run(Duration::from_millis(1_500));
    assert_eq!(cluster.stored_log(THREE, SHARD).1, cluster.stored_log(ONE, SHARD).1);
    assert_eq!(cluster.state_hash(THREE, SHARD), cluster.state_hash(ONE, SHARD));
}

/// While the third node restarts, the one without room is needed. If the third stays away, the last
/// room is not spent on what takes space.
#[test]
fn scarce_follower_takes_what_a_majority_needs_it_for() {
    let mut cluster = led_by(ONE);
    set_full(&mut cluster, THREE, true);
    set_scarce(&mut cluster, THREE, true);
    cluster.run(Duration::from_millis(200));
    kill(&mut cluster, TWO);
    let begun = cluster.now;
    assert!(cluster.call(put_of_shard("2")).is_ok());
    assert!(cluster.now < begun + Duration::from_secs(1), "{begun} {}", cluster.now);
    cluster.run(Duration::from_secs(4));
    let refused = cluster.call(put_of_shard("3"));
    assert_eq!(refused, Err(CallError::Refused(Refusal::NoSpace { node: THREE })));
    assert!(cluster.call(delete()).is_ok());
    cluster.start(TWO);
    cluster.run(Duration::from_millis(500));
    assert!(cluster.call(put_of_shard("4")).is_ok());
}

/// The first entries that it lacks are committed, so they do not show that it is needed.
#[test]
fn scarce_follower_that_is_behind_catches_up_when_a_majority_needs_it() {
    // The larger backlog takes several appends.
    for value_bytes in [1, 100_000] {
        for (lost, survivor) in [(TWO, ONE), (ONE, TWO)] {
            let mut cluster = led_by(ONE);
            set_full(&mut cluster, THREE, true);
            set_scarce(&mut cluster, THREE, true);
            cluster.run(Duration::from_millis(200));
            for _ in 0..6 {
                assert!(cluster.call(put_of_shard(&"v".repeat(value_bytes))).is_ok());
            }
            cluster.run(Duration::from_secs(2));
            assert!(cluster.stored_log(THREE, SHARD).1 < cluster.stored_log(ONE, SHARD).1);
            kill(&mut cluster, lost);
            cluster.run(Duration::from_secs(4));
            let deleted = cluster.call(delete());
            assert!(deleted.is_ok(), "{value_bytes} bytes without {lost}: {deleted:?}");
            assert_eq!(cluster.stored_log(THREE, SHARD).1, cluster.stored_log(survivor, SHARD).1);
        }
    }
}

#[test]
fn damaged_node_has_others_lead_at_once() {
    let mut cluster = led_by(ONE);
    let (file, what) = ("wal-1.log".into(), "a wrong checksum".into());
    let damage = StorageDamage { file, offset: 1, what };
    cluster.input(ONE, Arrival::Stored(StorageReply::Damaged(damage)));
    cluster.run(Duration::from_millis(20));
    check_leaders(&cluster, &[TWO, THREE]);
    assert!(cluster.call(put_of_shard("2")).is_ok());
}

/// A node whose disk is slow asks only who is better; if nobody is, leaderships stay.
#[test]
fn nothing_is_handed_over_while_all_disks_are_slow() {
    let mut cluster = led_by(ONE);
    let before = terms(&cluster, ONE);
    for round in 0..5 {
        cluster.ask(ONE, write_of_shard(round + 1));
        cluster.stalled.extend([ONE, TWO, THREE]);
        cluster.run(Duration::from_millis(600));
        [TWO, THREE, ONE].into_iter().for_each(|node| cluster.resume(node));
        cluster.run(Duration::from_millis(200));
    }
    assert_eq!((terms(&cluster, ONE), leaders(&cluster)), (before, vec![Some(ONE); 5]));
}

/// Each write takes a tenth of a second, which is not slow as such, but the others need none.
#[test]
fn node_whose_disk_is_much_slower_than_those_of_others_hands_over() {
    let mut cluster = led_by(ONE);
    for sequence in 1..=40 {
        if cluster.leader(SHARD) == Some(ONE) && !cluster.node(ONE).pauses_requests() {
            cluster.ask(ONE, write_of_shard(sequence));
        }
        cluster.stalled.insert(ONE);
        cluster.run(Duration::from_millis(100));
        cluster.resume(ONE);
        cluster.run(Duration::from_millis(10));
    }
    // All shards go to the fastest peer, so that they need not gather afterwards.
    check_leaders(&cluster, &[TWO]);
    let is_slow =
        |cluster: &Cluster| cluster.node(ONE).report().demotion.map(|demotion| demotion.is_slow);
    assert_eq!(is_slow(&cluster), Some(true));
    cluster.run(Duration::from_secs(10));
    assert_eq!(is_slow(&cluster), Some(false), "an idle node notices its recovery too");
}
