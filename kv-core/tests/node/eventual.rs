//! Each way on which a cell reaches a home, while the others are shut.

use std::time::Duration;

use kv_core::node::Arrival;
use kv_router::{Answer, Call, CallError};
use kv_types::eventual::{Action, Body, Reply, Request, Served, Subject};
use kv_types::id::{NodeId, ShardId};
use kv_types::keyspace::{Catalog, KeyspaceChange, Setting};
use kv_types::op::{Direction, Key, KeyRange, PageLimit};
use kv_types::storage::StorageReply;
use kv_types::values::{Expiry, KeyOp, Lifetime, Only, Op, Output, StringOp, When};
use kv_types::wire::{AdminRequest, ClientReply, ClientRequest, PeerMessage, Refusal};

use super::membership::join;
use super::support::{Cluster, address};

const WHILE: Duration = Duration::from_secs(6);

/// A key of a keyspace with two replicas, its homes, and the third node.
fn start() -> (Cluster, Key, [NodeId; 3]) {
    let (cluster, key) = start_with(&[Setting::Replicas(Some(2))]);
    let homes = homes_of(&cluster, NodeId(1), &key);
    (cluster, key, [homes[0], homes[1], NodeId(6 - homes[0].0 - homes[1].0)])
}

fn homes_of(cluster: &Cluster, node: NodeId, key: &Key) -> Vec<NodeId> {
    cluster.node(node).local_summary().catalog.homes_of(key)
}

fn start_with(settings: &[Setting]) -> (Cluster, Key) {
    let mut cluster = Cluster::formed(3);
    assert!(
        cluster
            .call(Call::ChangeKeyspace(KeyspaceChange::Create("e".into(), settings.into())))
            .is_ok()
    );
    cluster.run(WHILE);
    let catalog = &cluster.node(NodeId(1)).local_summary().catalog;
    let key = Key { keyspace: catalog.keyspaces[0].id, ..Key::new("k") };
    (cluster, key)
}

fn run(
    cluster: &mut Cluster,
    key: &Key,
    (node, quorum): (NodeId, u32),
    op: StringOp,
) -> Result<Served, CallError> {
    run_op(cluster, key, (node, quorum), Op::String(op))
}

fn run_op(
    cluster: &mut Cluster,
    key: &Key,
    (node, quorum): (NodeId, u32),
    op: Op,
) -> Result<Served, CallError> {
    let subject = Subject::Key { key: key.clone(), action: Action::Run(op), quorum: Some(quorum) };
    let Answer::Eventual(reply) =
        cluster.call(Call::Eventual(subject.into(), Some(address(node))))?
    else {
        panic!()
    };
    let Reply::Served(served) = *reply else { panic!("{reply:?}") };
    Ok(served)
}

fn has_it(cluster: &mut Cluster, key: &Key, node: NodeId) -> bool {
    let served = run(cluster, key, (node, 1), StringOp::Get).expect("the node serves");
    assert_eq!(served.nodes, [node]);
    served.effect.output != Output::None
}

fn lose(cluster: &mut Cluster, is_lost: fn(&Body) -> bool) {
    cluster.loses = Box::new(
        move |_, message| matches!(message, PeerMessage::Eventual(it) if is_lost(&it.body)),
    );
}

#[test]
fn a_read_repairs_the_home_that_has_missed_a_write() {
    let (mut cluster, key, [first, second, _]) = start();
    lose(&mut cluster, |body| matches!(body, Body::Push(_)));
    run(&mut cluster, &key, (first, 1), StringOp::Add(1)).unwrap();
    assert!(!has_it(&mut cluster, &key, second));
    assert_eq!(
        run(&mut cluster, &key, (second, 2), StringOp::Get).unwrap().effect.output,
        Output::Bytes("1".into())
    );
    cluster.run(WHILE);
    assert!(has_it(&mut cluster, &key, second));
}

#[test]
fn a_hint_is_handed_over_without_a_pass() {
    let (mut cluster, key, [first, second, _]) = start();
    lose(&mut cluster, |_| true);
    run(&mut cluster, &key, (first, 1), StringOp::Add(1)).unwrap();
    cluster.run(WHILE);
    assert_eq!(
        (cluster.node(first).report().hint_count, has_it(&mut cluster, &key, second)),
        (1, false)
    );
    lose(&mut cluster, |body| matches!(body, Body::Compare(_)));
    cluster.run(WHILE);
    assert_eq!(
        (cluster.node(first).report().hint_count, has_it(&mut cluster, &key, second)),
        (0, true)
    );
}

#[test]
fn a_node_that_stands_in_keeps_the_write_over_a_restart_until_all_homes_have_it() {
    let (mut cluster, key, [first, second, other]) = start();
    cluster.stop(second);
    assert_eq!(
        run(&mut cluster, &key, (first, 2), StringOp::Add(1)).unwrap().nodes,
        [first, other]
    );
    cluster.run(WHILE);
    let removal = cluster.call(Call::Admin(AdminRequest::RemoveNode { id: second, force: false }));
    assert!(
        matches!(removal, Err(CallError::Refused(Refusal::Other { code: Refusal::MAY_LOSE, .. }))),
        "{removal:?}"
    );
    [first, other].into_iter().for_each(|node| cluster.stop(node));
    [second, other].into_iter().for_each(|node| cluster.start(node));
    cluster.run(WHILE);
    assert_eq!(
        (cluster.node(other).report().stray_count, has_it(&mut cluster, &key, second)),
        (1, true)
    );
    cluster.start(first);
    cluster.run(WHILE);
    assert_eq!(cluster.node(other).report().stray_count, 0);
}

#[track_caller]
fn lacks_replica(result: Result<Served, CallError>) {
    let Err(CallError::Unavailable { last: Some(refusal) }) = result else { panic!("{result:?}") };
    assert!(matches!(refusal, Refusal::Other { code: Refusal::NO_REPLICA, .. }), "{refusal}");
}

#[test]
fn a_key_is_unavailable_rather_than_missing_while_all_its_replicas_are_down() {
    let (mut cluster, key, [first, second, other]) = start();
    run(&mut cluster, &key, (first, 2), StringOp::Add(1)).unwrap();
    [first, second].into_iter().for_each(|node| cluster.stop(node));
    // At first the third node still takes the replicas for reachable.
    for _ in 0..2 {
        lacks_replica(run(&mut cluster, &key, (other, 1), StringOp::Get));
        cluster.run(WHILE);
    }

    // What is written during the outage can be read.
    run(&mut cluster, &key, (other, 1), StringOp::Add(1)).unwrap();
    assert!(has_it(&mut cluster, &key, other));
}

#[test]
fn a_delete_without_a_replica_does_not_report_the_key_as_missing() {
    let (mut cluster, key, [first, second, other]) = start();
    let delete = |cluster: &mut Cluster, node: NodeId| {
        run_op(cluster, &key, (node, 1), Op::Key(KeyOp::Delete)).unwrap().effect.output
    };
    run(&mut cluster, &key, (first, 2), StringOp::Add(1)).unwrap();
    [first, second].into_iter().for_each(|node| cluster.stop(node));
    cluster.run(WHILE);
    assert_eq!(delete(&mut cluster, other), true.into());
    [first, second].into_iter().for_each(|node| cluster.start(node));
    cluster.run(WHILE);
    assert_eq!(delete(&mut cluster, first), false.into());
}

#[test]
fn more_replicas_leave_other_keyspaces_alone_while_no_keys_wait() {
    let (mut cluster, _, [first, second, _]) = start();
    cluster.stop(first);
    cluster.run(WHILE);
    let change = KeyspaceChange::Alter("e".into(), vec![Setting::Replicas(Some(3))]);
    cluster.call(Call::ChangeKeyspace(change)).unwrap();
    cluster.run(WHILE);
    assert_eq!(cluster.node(second).local_summary().progress.shortfall(), 0);
}

/// Returns whether a node answers a scan of the shard of a key.
fn scans(cluster: &mut Cluster, key: &Key, node: NodeId) -> bool {
    let shard = kv_types::ring::shard_of(key, cluster.node(node).map().unwrap().shard_count());
    let (range, limit) = (KeyRange::from(..).within(key.keyspace), PageLimit::MAX);
    let subject = Subject::Page { shard, range, limit, direction: Direction::Forward, heads: None };
    let work = Request::Work { epoch: u64::MAX, subject, write: None };
    let handle = cluster.ask(node, ClientRequest::Eventual(work.into()));
    cluster.run(Duration::from_millis(100));
    !matches!(cluster.replies[&handle], ClientReply::Refused(_))
}

#[test]
fn a_node_that_joins_during_an_outage_cannot_tell_that_a_key_is_missing() {
    let (mut cluster, key) = start_with(&[Setting::Replicas(Some(1))]);
    let mut grown = Catalog::clone(&cluster.node(NodeId(1)).local_summary().catalog);
    grown.ring.active.push(NodeId(4));
    let mut keys = (0..100).map(|number| Key { bytes: number.to_string().into(), ..key });
    let key = keys.find(|key| grown.homes_of(key) == [NodeId(4)]).unwrap();
    let former = homes_of(&cluster, NodeId(1), &key)[0];
    run(&mut cluster, &key, (former, 1), StringOp::Add(1)).unwrap();
    cluster.stop(former);
    cluster.run(WHILE);
    let new = join(&mut cluster, 4);
    for _ in 0..2 {
        cluster.run(WHILE);
        for node in (1..=4).map(NodeId).filter(|node| *node != former) {
            lacks_replica(run(&mut cluster, &key, (node, 1), StringOp::Get));
        }
        assert!(!scans(&mut cluster, &key, new));
        cluster.stop(new);
        cluster.start(new);
    }
    cluster.start(former);
    cluster.run(5 * WHILE);
    assert!(has_it(&mut cluster, &key, new));

    // Once the keys have moved, the former replica does not matter, even after a restart.
    [former, new].into_iter().for_each(|node| cluster.stop(node));
    cluster.start(new);
    cluster.run(WHILE);
    assert!(scans(&mut cluster, &key, new));
}

#[test]
fn giving_up_one_of_two_dead_replicas_leaves_the_key_unavailable() {
    let (mut cluster, key) = start_with(&[Setting::Replicas(Some(2))]);
    [4, 5].into_iter().for_each(|number| _ = join(&mut cluster, number));
    cluster.run(5 * WHILE);
    // The first three nodes keep a majority of most groups.
    let mut keys = (0..100).map(|number| Key { bytes: number.to_string().into(), ..key });
    let is_apart = |key: &Key| homes_of(&cluster, NodeId(1), key).iter().any(|node| node.0 > 3);
    let key = keys.find(is_apart).unwrap();
    let [kept, removed] = homes_of(&cluster, NodeId(1), &key)[..] else { panic!() };
    let (kept, removed) = (kept.min(removed), kept.max(removed));
    run(&mut cluster, &key, (kept, 2), StringOp::Add(1)).unwrap();
    [kept, removed].into_iter().for_each(|node| cluster.stop(node));
    cluster.run(WHILE);
    cluster.call(Call::Admin(AdminRequest::RemoveNode { id: removed, force: true })).unwrap();
    cluster.run(WHILE);
    let witness = (1..=3).map(NodeId).find(|node| *node != kept).unwrap();
    let new = homes_of(&cluster, witness, &key)[1];
    assert!(cluster.node(new).local_summary().catalog.ring.hosts().all(|host| host != removed));
    is_unavailable(&mut cluster, &key, new);

    // Processes that have not seen the removal know of it as well.
    let live = (1..=5).map(NodeId).filter(|node| ![kept, removed].contains(node));
    restart(&mut cluster, live);
    is_unavailable(&mut cluster, &key, new);
    let joined = join(&mut cluster, 6);
    cluster.run(WHILE);
    is_unavailable(&mut cluster, &key, joined);

    cluster.start(kept);
    cluster.run(5 * WHILE);
    let home = *homes_of(&cluster, witness, &key).iter().find(|node| **node != kept).unwrap();
    assert!(has_it(&mut cluster, &key, home));
    cluster.stop(kept);
    restart(&mut cluster, [home]);
    assert!(scans(&mut cluster, &key, home));
}

#[track_caller]
fn is_unavailable(cluster: &mut Cluster, key: &Key, node: NodeId) {
    lacks_replica(run(cluster, key, (node, 1), StringOp::Get));
    assert!(!scans(cluster, key, node));
}

/// Restarts nodes at the same time, so that none can learn anything from the memory of another.
fn restart(cluster: &mut Cluster, nodes: impl IntoIterator<Item = NodeId> + Clone) {
    nodes.clone().into_iter().for_each(|node| cluster.stop(node));
    nodes.into_iter().for_each(|node| cluster.start(node));
    cluster.run(WHILE);
}

#[test]
fn the_third_replica_serves_after_one_of_two_dead_nodes_is_given_up() {
    let (mut cluster, key) = start_with(&[Setting::Replicas(Some(3))]);
    let dead = [4, 5].map(|number| join(&mut cluster, number));
    cluster.run(5 * WHILE);
    dead.into_iter().for_each(|node| cluster.stop(node));
    cluster.run(WHILE);
    cluster.call(Call::Admin(AdminRequest::RemoveNode { id: dead[0], force: true })).unwrap();
    cluster.run(WHILE);
    restart(&mut cluster, (1..=3).map(NodeId));
    assert_eq!(cluster.node(NodeId(1)).local_summary().progress.shortfall(), 1);
    for key in (0..30).map(|number| Key { bytes: number.to_string().into(), ..key }) {
        let homes = homes_of(&cluster, NodeId(1), &key);
        let home = *homes.iter().find(|node| !dead.contains(node)).unwrap();
        assert!(scans(&mut cluster, &key, home));
    }
}

#[test]
fn a_former_ring_does_not_count_for_a_keyspace_that_never_had_it() {
    let (mut cluster, _) = start_with(&[Setting::Replicas(Some(3))]);
    let new = join(&mut cluster, 4);
    cluster.run(5 * WHILE);
    let replicas = |count: u64| vec![Setting::Replicas(Some(count))];
    cluster.call(Call::ChangeKeyspace(KeyspaceChange::Create("late".into(), replicas(1)))).unwrap();
    cluster.run(WHILE);
    let catalog = &cluster.node(new).local_summary().catalog;
    let keyspace = catalog.named("late").unwrap().id;
    let mut keys = (0..100).map(|number| Key { keyspace, ..Key::new(number.to_string()) });
    let key = keys.find(|key| catalog.homes_of(key) == [new]).unwrap();
    // Without the fourth node, the key would have been on the one that now becomes its second replica.
    lose(&mut cluster, |body| matches!(body, Body::Compare(_) | Body::Beacon(_)));
    cluster.call(Call::ChangeKeyspace(KeyspaceChange::Alter("late".into(), replicas(2)))).unwrap();
    cluster.run(WHILE);
    cluster.stop(homes_of(&cluster, new, &key)[1]);
    lose(&mut cluster, |_| false);
    cluster.run(WHILE);
    assert!(!has_it(&mut cluster, &key, new));
    assert!(scans(&mut cluster, &key, new));
}

#[test]
fn fewer_replicas_are_refused_if_the_remaining_one_is_down() {
    let (mut cluster, ..) = start();
    let leader = cluster.leader(ShardId::META).unwrap();
    cluster.stop((1..=3).map(NodeId).find(|node| *node != leader).unwrap());
    // Too short for the node to count as unreachable.
    cluster.run(Duration::from_millis(500));
    let change = KeyspaceChange::Alter("e".into(), vec![Setting::Replicas(Some(1))]);
    let result = cluster.call(Call::ChangeKeyspace(change));
    assert!(
        matches!(result, Err(CallError::Refused(Refusal::Other { code: Refusal::NO_REPLICA, .. }))),
        "{result:?}"
    );
}

#[test]
fn more_replicas_do_not_hide_that_the_only_copy_is_down() {
    let (mut cluster, key) = start_with(&[Setting::Replicas(Some(1))]);
    let raise = |count: u64| {
        Call::ChangeKeyspace(KeyspaceChange::Alter(
            "e".into(),
            vec![Setting::Replicas(Some(count))],
        ))
    };
    let home = homes_of(&cluster, NodeId(1), &key)[0];
    let other = NodeId(home.0 % 3 + 1);
    run(&mut cluster, &key, (home, 1), StringOp::Add(1)).unwrap();
    cluster.stop(home);
    cluster.run(WHILE);
    let result = cluster.call(raise(3));
    assert!(
        matches!(result, Err(CallError::Refused(Refusal::Other { code: Refusal::NO_REPLICA, .. }))),
        "{result:?}"
    );

    // The node fails after the change, but before it has sent its keys.
    cluster.start(home);
    cluster.run(WHILE);
    lose(&mut cluster, |body| matches!(body, Body::Compare(_)));
    cluster.call(raise(3)).unwrap();
    cluster.stop(home);
    lose(&mut cluster, |_| false);
    cluster.run(WHILE);
    assert_eq!(homes_of(&cluster, other, &key).len(), 3);
    is_unavailable(&mut cluster, &key, other);
    restart(&mut cluster, (1..=3).map(NodeId).filter(|node| *node != home));
    is_unavailable(&mut cluster, &key, other);
}

#[test]
fn a_write_that_needs_the_value_is_left_to_a_replica() {
    let expire = KeyOp::Expire(Expiry::After(3_600_000), When::Always);
    for (siblings, op) in [(None, expire), (Some(Setting::Siblings), KeyOp::Delete)] {
        let settings = Vec::from_iter(siblings.into_iter().chain([Setting::Replicas(Some(1))]));
        let (mut cluster, key) = start_with(&settings);
        let home = homes_of(&cluster, NodeId(1), &key)[0];
        let other = (NodeId(home.0 % 3 + 1), 1);
        let put = StringOp::Set("v".into(), Only::Always, Lifetime::Default);
        run(&mut cluster, &key, (home, 1), put).unwrap();
        cluster.stop(home);
        cluster.run(WHILE);
        // After this read, the client no longer tries the silent node, which would leave a write in doubt.
        lacks_replica(run(&mut cluster, &key, other, StringOp::Get));
        lacks_replica(run_op(&mut cluster, &key, other, Op::Key(op.clone())));
        cluster.start(home);
        cluster.run(WHILE);
        let served = run_op(&mut cluster, &key, other, Op::Key(op)).unwrap();
        assert_eq!(served.effect.output, true.into());
    }
}

fn fill(cluster: &mut Cluster, node: NodeId) {
    cluster.input(node, Arrival::Stored(StorageReply::Space { is_full: true }));
    cluster.input(node, Arrival::Stored(StorageReply::Scarce { is_scarce: true }));
}

#[test]
fn a_full_node_leaves_scans_to_a_home_that_has_the_writes() {
    let (mut cluster, key, [first, second, _]) = start();
    let answers_scan = |cluster: &mut Cluster, node: NodeId| scans(cluster, &key, node);
    fill(&mut cluster, first);
    cluster.run(WHILE);
    assert!(answers_scan(&mut cluster, first));
    run(&mut cluster, &key, (second, 1), StringOp::Add(1)).unwrap();
    cluster.run(WHILE);
    assert_eq!([first, second].map(|node| answers_scan(&mut cluster, node)), [false, true]);
    cluster.input(first, Arrival::Stored(StorageReply::Space { is_full: false }));
    cluster.input(first, Arrival::Stored(StorageReply::Scarce { is_scarce: false }));
    cluster.run(3 * WHILE);
    assert!(answers_scan(&mut cluster, first));
    assert!(has_it(&mut cluster, &key, first));

    // Both homes are full, each lacks a write of the other, and one restarts.
    lose(&mut cluster, |body| matches!(body, Body::Push(_)));
    for node in [first, second] {
        run(&mut cluster, &key, (node, 1), StringOp::Add(1)).unwrap();
    }
    cluster.stop(first);
    cluster.start(first);
    [first, second].into_iter().for_each(|node| fill(&mut cluster, node));
    lose(&mut cluster, |_| false);
    cluster.run(3 * WHILE);
    assert!([first, second].map(|node| answers_scan(&mut cluster, node)).contains(&true));
}

#[test]
fn a_node_without_room_does_not_count_towards_a_write() {
    let (mut cluster, key, nodes @ [first, ..]) = start();
    nodes[1..].iter().for_each(|node| fill(&mut cluster, *node));
    assert!(run(&mut cluster, &key, (first, 2), StringOp::Add(1)).is_err());
    fill(&mut cluster, first);
    let result = run(&mut cluster, &key, (first, 1), StringOp::Add(1));
    assert!(matches!(result, Err(CallError::Refused(Refusal::NoSpace { .. }))), "{result:?}");
}

#[test]
fn a_page_of_no_shard_or_of_a_reversed_range_is_refused() {
    let (mut cluster, key, nodes) = start();
    for (shard, end) in
        [(ShardId::LOCAL, None), (ShardId(1), Some(Key { bytes: "a".into(), ..key }))]
    {
        let (range, limit) = (KeyRange { start: key.clone(), end }, PageLimit::MAX);
        let subject =
            Subject::Page { shard, range, limit, direction: Direction::Forward, heads: None };
        let request =
            ClientRequest::Eventual(Request::Work { epoch: u64::MAX, subject, write: None }.into());
        for reply in nodes.map(|node| cluster.request(node, request.clone())) {
            assert!(
                matches!(reply, ClientReply::Refused(Refusal::InvalidStep { .. })),
                "{reply:?}"
            );
        }
    }
}
