//! Raising the cluster to another level: when it may begin, in which order it goes, and what it
//! allows.

use std::time::Duration;

use kv_core::node::{ConfigError, Event, Node, NodeConfig, Start};
use kv_router::{Answer, Call, CallError};
use kv_types::id::{Incarnation, NodeId, ShardId};
use kv_types::level::FormatLevel;
use kv_types::op::{Value, WriteOp};
use kv_types::wire::{AdminReply, AdminRequest, ClientRequest, Context, Levels, Priority, Refusal};

use super::cluster::put;
use super::membership::{admin, join};
use super::places::{moved, stored_config};
use super::support::{Cluster, address, write_of_shard, written};

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn levels(cluster: &mut Cluster) -> Levels {
    match cluster.call(Call::Levels) {
        Ok(Answer::Levels(levels)) => levels,
        other => panic!("{other:?}"),
    }
}

/// The number with which a request of an operator is refused.
#[track_caller]
fn refusal(cluster: &mut Cluster, request: AdminRequest) -> (u16, String) {
    match admin(cluster, request) {
        Err(CallError::Refused(Refusal::Other { code, text, .. })) => (code, text),
        other => panic!("{other:?}"),
    }
}

/// A cluster of three nodes, each of which was first started with its default configuration and this change.
fn formed_with(change: impl Fn(NodeConfig) -> NodeConfig) -> Cluster {
    let mut cluster = Cluster::new(3);
    for id in NODES {
        cluster.stop(id);
        let config = change(cluster.config(id));
        cluster.start_with(id, config);
    }
    cluster.run(Duration::from_secs(5));
    cluster
}

/// A cluster whose upgrade has not been finalized.
fn unfinalized() -> Cluster {
    formed_with(|config| NodeConfig { first_level: FormatLevel::OLDEST, ..config })
}

/// Raises the cluster and waits until that is done everywhere.
fn upgrade(cluster: &mut Cluster) {
    levels(cluster);
    cluster.run(Duration::from_secs(1));
    assert_eq!(admin(cluster, AdminRequest::Upgrade), Ok(AdminReply::Done));
    cluster.run(Duration::from_secs(4));
}

fn restart(cluster: &mut Cluster, id: NodeId, newest: FormatLevel) {
    cluster.stop(id);
    let config = NodeConfig { newest, ..cluster.config(id) };
    cluster.start_with(id, config);
    cluster.run(Duration::from_secs(5));
}

#[test]
fn new_cluster_starts_at_the_highest_level_that_all_founders_know() {
    // The first node forms the cluster, and the others only answer it.
    for old in [None, Some(NODES[0]), Some(NODES[2])] {
        let newest = |id| if Some(id) == old { FormatLevel::OLDEST } else { FormatLevel::NEWEST };
        let mut cluster = formed_with(|config| NodeConfig { newest: newest(config.id), ..config });
        let expected = NODES.map(newest).into_iter().min().unwrap();
        assert_eq!(levels(&mut cluster).level, expected, "{old:?}");
        for id in NODES {
            assert_eq!(cluster.stored_identity(id).lock, expected, "{old:?}");
        }
    }
}

#[test]
fn unsupported_first_level_is_rejected_only_when_a_cluster_forms() {
    let start = |cluster: &Cluster| {
        let config = NodeConfig { first_level: FormatLevel(3), ..cluster.config(NODES[0]) };
        let identity = cluster.stored_identity(NODES[0]);
        let recovered = super::store::Store::new(identity).open();
        let start = Start { seed: 1, now: cluster.now, unix_time: Duration::ZERO };
        Node::new(config, recovered, start).map(drop)
    };
    let errors = start(&Cluster::new(3)).unwrap_err();
    assert_eq!(errors.0, [ConfigError::OldLevel { level: FormatLevel(3) }]);
    assert_eq!(start(&Cluster::formed(3)), Ok(()));
}

#[test]
fn all_members_lock_their_data_before_anything_new_is_written() {
    let mut cluster = unfinalized();
    assert!(cluster.call(put("a", "1")).is_ok());
    let before = levels(&mut cluster);
    assert_eq!(
        (before.level, before.newest, before.is_rising),
        (FormatLevel::OLDEST, FormatLevel::NEWEST, false)
    );
    cluster.run(Duration::from_secs(1));
    let known = levels(&mut cluster).members;
    assert_eq!(known.iter().map(|(node, _)| *node).collect::<Vec<_>>(), NODES);
    assert!(
        known.iter().all(|(_, it)| it.as_ref().is_some_and(|it| it.lock == FormatLevel::OLDEST))
    );

    upgrade(&mut cluster);
    let after = levels(&mut cluster);
    assert_eq!((after.level, after.is_rising), (FormatLevel::NEWEST, false));
    let behind = after.members.iter().filter_map(|(_, it)| it.as_ref()).map(|it| it.behind_count);
    assert_eq!(behind.sum::<u32>(), 0, "{after:?}");
    for id in NODES {
        assert_eq!(cluster.stored_identity(id).lock, FormatLevel::NEWEST);
        assert!(cluster.events(id).contains(&Event::LevelRaised { level: FormatLevel::NEWEST }));
    }
    assert!(cluster.call(put("a", "2")).is_ok());
    // Another request has nothing to do, and a restart forgets nothing.
    assert_eq!(admin(&mut cluster, AdminRequest::Upgrade), Ok(AdminReply::Done));
    restart(&mut cluster, NodeId(2), FormatLevel::NEWEST);
    assert_eq!(levels(&mut cluster).level, FormatLevel::NEWEST);
}

#[test]
fn member_of_an_earlier_release_holds_the_raise_up() {
    let mut cluster = unfinalized();
    let last = cluster.leader(ShardId::META).expect("the meta group has a leader");
    let old = NODES.into_iter().find(|id| *id != last).expect("there are others");
    restart(&mut cluster, old, FormatLevel::OLDEST);
    levels(&mut cluster);
    cluster.run(Duration::from_secs(1));
    let (code, text) = refusal(&mut cluster, AdminRequest::Upgrade);
    assert_eq!(code, Refusal::UNKNOWN_LEVEL);
    assert!(
        text.contains(&old.to_string()) && text.contains(&FormatLevel::NEWEST.to_string()),
        "{text}"
    );
    cluster.run(Duration::from_secs(3));
    assert!(
        NODES.iter().all(|id| cluster.stored_identity(*id).lock == FormatLevel::OLDEST),
        "it can go back"
    );
    restart(&mut cluster, old, FormatLevel::NEWEST);
    upgrade(&mut cluster);
    assert_eq!(levels(&mut cluster).level, FormatLevel::NEWEST);
}

#[test]
fn raise_goes_on_under_another_leader() {
    let mut cluster = unfinalized();
    levels(&mut cluster);
    cluster.run(Duration::from_secs(1));
    assert_eq!(admin(&mut cluster, AdminRequest::Upgrade), Ok(AdminReply::Done));
    // The leader ends before it can have heard of the others' locks.
    let leader = cluster.leader(ShardId::META).expect("it has just answered");
    cluster.stop(leader);
    cluster.run(Duration::from_secs(5));
    cluster.start(leader);
    cluster.run(Duration::from_secs(5));
    // Any node whose data are locked goes on when it leads.
    let begun = NODES.iter().any(|id| cluster.stored_identity(*id).lock == FormatLevel::NEWEST);
    assert!(begun, "the leader's own lock was durable before it answered");
    for _ in 0..10 {
        if levels(&mut cluster).level == FormatLevel::NEWEST {
            return;
        }
        let leader = cluster.leader(ShardId::META).expect("nothing is broken");
        restart(&mut cluster, leader, FormatLevel::NEWEST);
    }
    panic!("nobody went on");
}

#[test]
fn node_of_an_earlier_release_cannot_join_after_the_raise() {
    let mut cluster = unfinalized();
    upgrade(&mut cluster);
    let (incarnation, address) = (Incarnation(900), address(NodeId(4)));
    let old =
        Call::AddMember { incarnation, address: address.clone(), newest: FormatLevel::OLDEST };
    let Err(CallError::Refused(Refusal::Other { code, text, .. })) = cluster.call(old) else {
        panic!("it must be rejected")
    };
    assert_eq!(code, Refusal::UNKNOWN_LEVEL);
    assert!(text.contains("release"), "{text}");
    let call = Call::AddMember { incarnation, address, newest: FormatLevel::NEWEST };
    let Ok(Answer::MemberAdded(added)) = cluster.call(call) else { panic!("it knows the level") };
    assert_eq!(added.level, FormatLevel::NEWEST);
}

#[test]
fn number_of_replicas_changes_while_the_cluster_serves() {
    let mut cluster = Cluster::with_shape(3, 4, Some(1));
    cluster.run(Duration::from_secs(5));
    let request = |count| AdminRequest::SetReplicas { count };

    assert_eq!(refusal(&mut cluster, request(2)).0, Refusal::WRONG_REPLICAS);
    for count in [3, 1] {
        assert_eq!(admin(&mut cluster, request(count)), Ok(AdminReply::Done));
        for at in 0..20 {
            assert!(cluster.call(put(&format!("k{at}"), "v")).is_ok());
            cluster.run(Duration::from_secs(1));
        }
        let map = cluster.map_of(NodeId(1));
        assert!(!map.is_moving(), "{map:?}");
        let voters = map.shards.iter().map(|entry| entry.voters.len());
        assert!(voters.eq(map.shards.iter().map(|_| count as usize)), "{map:?}");
    }
}

#[test]
fn cluster_that_grows_from_one_node_keeps_copies() {
    let mut cluster = Cluster::formed(1);
    assert_eq!(cluster.map_of(NodeId(1)).replica_count, 1);
    for number in [2, 3] {
        join(&mut cluster, number);
    }
    cluster.run(Duration::from_secs(20));
    let map = cluster.map_of(NodeId(1));
    assert!(map.shards.iter().all(|entry| entry.voters.len() == 3), "{map:?}");
}

#[test]
fn log_follows_members_that_come_back_elsewhere() {
    let mut cluster = Cluster::formed(3);
    for id in NODES {
        cluster.stop(id);
        let config = stored_config(&cluster, id, &moved(id));
        cluster.start_with(id, config);
        cluster.run(Duration::from_secs(3));
    }
    cluster.run(Duration::from_secs(5));
    let expected: Vec<_> = NODES.iter().map(|id| moved(*id)).collect();
    for id in NODES {
        let logged = &cluster.logged_map(id).expect("all have the meta group").members;
        let logged: Vec<_> = logged.iter().map(|member| member.address.0.clone()).collect();
        assert_eq!(logged, expected, "{id}");
    }
    // All find each other after they were down together.
    NODES.into_iter().for_each(|id| cluster.stop(id));
    for id in NODES {
        let config = stored_config(&cluster, id, &moved(id));
        assert!(config.peers.iter().all(|(peer, address)| address.0 == moved(*peer)), "{id}");
        cluster.start_with(id, config);
    }
    assert!(cluster.call(put("a", "1")).is_ok());
}

#[test]
fn background_calls_leave_half_of_the_room_to_others() {
    let (mut cluster, leader, followers) = written();
    let mut background = Context::default();
    background.priority = Priority::Background;
    let is_refused = |cluster: &mut Cluster, context: Context| {
        let (handle, body) = (kv_types::id::RequestHandle(u64::MAX), ClientRequest::Status);
        let reply = cluster.answer_at_once(
            leader,
            kv_core::node::Arrival::Request { handle, body, context, waited: Duration::ZERO },
        );
        reply == kv_types::wire::ClientReply::Refused(Refusal::Overloaded)
    };
    assert!(!is_refused(&mut cluster, background.clone()));
    followers.into_iter().for_each(|follower| cluster.stop(follower));
    for sequence in 1..=5 {
        let mut write = write_of_shard(sequence);
        if let ClientRequest::Write { op: WriteOp::Put { value, .. }, .. } = &mut write {
            *value = Value::string(vec![0; 7 << 20]);
        }
        cluster.ask(leader, write);
    }
    assert!(is_refused(&mut cluster, background));
    assert!(!is_refused(&mut cluster, Context::default()));
}
