//! Each way on which a cell reaches a home, while the others are shut.

use std::time::Duration;

use kv_core::client::{Answer, Call, CallError};
use kv_core::eventual::{Action, Body, Reply, Request, Served, Subject};
use kv_core::id::{NodeId, ShardId};
use kv_core::keyspace::{KeyspaceChange, Setting};
use kv_core::node::Input;
use kv_core::op::{Direction, Key, KeyRange, PageLimit};
use kv_core::storage::StorageReply;
use kv_core::values::{Op, Output, StringOp};
use kv_core::wire::{AdminRequest, ClientReply, ClientRequest, PeerMessage, Refusal};

use super::support::{Cluster, address};
use super::upgrade::upgrade;

const WHILE: Duration = Duration::from_secs(6);

/// A key of a keyspace with two replicas, its homes, and the third node.
fn start() -> (Cluster, Key, [NodeId; 3]) {
    let mut cluster = Cluster::formed(3);
    upgrade(&mut cluster);
    assert!(
        cluster
            .call(Call::ChangeKeyspace(KeyspaceChange::Create(
                "e".into(),
                vec![Setting::Replicas(Some(2))]
            )))
            .is_ok()
    );
    cluster.run(WHILE);
    let catalog = &cluster.node(NodeId(1)).local_summary().catalog;
    let key = Key { keyspace: catalog.keyspaces[0].id, ..Key::new("k") };
    let homes = catalog.homes_of(&key);
    (cluster, key, [homes[0], homes[1], NodeId(6 - homes[0].0 - homes[1].0)])
}

fn run(
    cluster: &mut Cluster,
    key: &Key,
    (node, quorum): (NodeId, u32),
    op: StringOp,
) -> Result<Served, CallError> {
    let subject = Subject::Key {
        key: key.clone(),
        action: Action::Run(Op::String(op)),
        quorum: Some(quorum),
    };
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

#[test]
fn a_key_is_unavailable_rather_than_missing_while_all_its_replicas_are_down() {
    let (mut cluster, key, [first, second, other]) = start();
    run(&mut cluster, &key, (first, 2), StringOp::Add(1)).unwrap();
    [first, second].into_iter().for_each(|node| cluster.stop(node));
    // At first the third node still takes the replicas for reachable.
    for _ in 0..2 {
        let result = run(&mut cluster, &key, (other, 1), StringOp::Get);
        let Err(CallError::Unavailable { last: Some(refusal) }) = result else {
            panic!("{result:?}")
        };
        assert!(matches!(refusal, Refusal::Other { code: Refusal::NO_REPLICA, .. }), "{refusal}");
        cluster.run(WHILE);
    }

    // What is written during the outage can be read.
    run(&mut cluster, &key, (other, 1), StringOp::Add(1)).unwrap();
    assert!(has_it(&mut cluster, &key, other));
}

fn fill(cluster: &mut Cluster, node: NodeId) {
    cluster.input(node, Input::Stored(StorageReply::Space { is_full: true }));
    cluster.input(node, Input::Stored(StorageReply::Scarce { is_scarce: true }));
}

#[test]
fn a_full_node_leaves_scans_to_a_home_that_has_the_writes() {
    let (mut cluster, key, [first, second, _]) = start();
    let shard = kv_core::ring::shard_of(&key, cluster.node(first).map().unwrap().shard_count());
    let answers_scan = |cluster: &mut Cluster, node: NodeId| {
        let (range, limit) = (KeyRange::from(..).within(key.keyspace), PageLimit::MAX);
        let subject =
            Subject::Page { shard, range, limit, direction: Direction::Forward, heads: None };
        let work = Request::Work { epoch: u64::MAX, subject, write: None };
        let handle = cluster.ask(node, ClientRequest::Eventual(work.into()));
        cluster.run(Duration::from_millis(100));
        !matches!(cluster.replies[&handle], ClientReply::Refused(_))
    };
    fill(&mut cluster, first);
    cluster.run(WHILE);
    assert!(answers_scan(&mut cluster, first));
    run(&mut cluster, &key, (second, 1), StringOp::Add(1)).unwrap();
    cluster.run(WHILE);
    assert_eq!([first, second].map(|node| answers_scan(&mut cluster, node)), [false, true]);
    cluster.input(first, Input::Stored(StorageReply::Space { is_full: false }));
    cluster.input(first, Input::Stored(StorageReply::Scarce { is_scarce: false }));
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
