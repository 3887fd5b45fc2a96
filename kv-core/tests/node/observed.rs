//! The explanations of nodes, for causes that real processes cannot be given at will.

use std::time::Duration;

use kv_core::node::Status;
use kv_core::observe::{Overview, Report, Sighting, Sightings};
use kv_router::Call;
use kv_types::cluster::Member;
use kv_types::feed::Feed;
use kv_types::id::{KeyspaceId, NodeId, ShardId};
use kv_types::index::SchemaChange;
use kv_types::keyspace::KeyspaceChange;
use kv_types::wire::{self, ClientRequest, Frame, ReplyFrame};

use super::support::{Cluster, SHARD, UNIX_TIME, write_of_shard, written};

/// The findings from reports that went over the wire, within 100 ms, and were changed on the way.
fn findings(
    cluster: &mut Cluster,
    change: impl Fn(NodeId, &mut Status, &mut Report),
) -> Vec<String> {
    let map = cluster.map_of(NodeId(1));
    let sight = |member: &Member| {
        let body = cluster.request(member.id, ClientRequest::Report);
        let bytes = wire::encode(&Frame::Reply(ReplyFrame { correlation: 1, body }));
        let Ok(Frame::Reply(reply)) = wire::decode(&bytes) else { panic!("it is a reply") };
        let (mut status, mut report) = reply.body.into_report().expect("it is a report");
        change(member.id, &mut status, &mut report);
        Sighting::new(
            (map.cluster, member),
            Ok((status, report)),
            UNIX_TIME..UNIX_TIME + Duration::from_millis(100),
        )
    };
    let members: Vec<Sighting> = map.members.iter().map(sight).collect();
    Overview::new(&Sightings::new(map, members)).findings.into_iter().map(|it| it.text).collect()
}

#[test]
fn a_wrong_clock_a_lag_and_a_doubt_are_found_and_a_quiet_cluster_has_nothing() {
    let (mut cluster, ..) = written();
    cluster.run(Duration::from_secs(20));
    // The clock of the observer is far behind all of them.
    assert_eq!(findings(&mut cluster, |_, _, _| {}), [""; 0]);
    let found = findings(&mut cluster, |node, status, report| {
        let replica = &mut status.shards[1];
        if node == NodeId(2) {
            report.unix_ms = report.unix_ms.map(|ms| ms - 3_100);
            report.in_doubt_micros = 7_000_000;
        } else {
            replica.commit_index.0 += 6_000;
            replica.applied_index.0 += 6_000;
        }
    });
    let doubt = "a prepared transaction on n2 has waited 7.0 s for its commit decision";
    assert_eq!(
        found,
        [doubt, "n2 is 6000 entries behind on s1", "the clock of n2 is 3.0 s behind the others"]
    );
}

#[test]
fn a_voter_that_answers_without_its_replica_is_no_reserve() {
    let (mut cluster, ..) = written();
    cluster.run(Duration::from_secs(20));
    let status: Status = cluster.node(NodeId(1)).status();
    let leader: Option<NodeId> = status.shards[1].leader;
    let follower: NodeId = (1..=3).map(NodeId).find(|id| Some(*id) != leader).unwrap();
    let found: Vec<String> = findings(&mut cluster, |node, status, _| {
        status.shards.retain(|replica| (node, replica.shard) != (follower, ShardId(1)));
    });
    assert_eq!(found, ["one more failure stops s1"]);
}

#[test]
fn a_lagging_node_with_a_full_disk_is_named_when_the_quorum_needs_it() {
    let (mut cluster, ..) = written();
    cluster.run(Duration::from_secs(20));
    let stalled = "a lagging node with a full disk is needed for the quorum of s1";
    for is_needed in [false, true] {
        let found: Vec<String> = findings(&mut cluster, |node, status, report| {
            status.shards[1].is_suspect = is_needed && node == NodeId(2);
            status.is_full = node == NodeId(3);
            report.catching_up.extend(status.is_full.then_some(ShardId(1)));
        });
        assert_eq!(found.iter().any(|text| text == stalled), is_needed, "{found:?}");
    }
}

#[test]
fn transaction_that_holds_up_a_feed_is_named_with_its_shards() {
    for feed in [None, Some(Feed::default())] {
        let mut cluster = Cluster::formed(3);
        let change = KeyspaceChange::Schema(SchemaChange::Feed(KeyspaceId::DEFAULT, feed));
        cluster.call(Call::ChangeKeyspace(change)).expect("the feed is valid");
        cluster.run(Duration::from_secs(5));
        let mut cluster: Cluster = super::levels::in_doubt_in(cluster).0;
        cluster.run(Duration::from_secs(7));
        let found: Vec<String> = findings(&mut cluster, |_, _, _| {});
        let is_named = |text: &String| text.contains("has blocked a change feed on s2 for 6.9 s");
        assert_eq!(found.iter().any(is_named), feed.is_some(), "{found:?}");
    }
}

#[test]
fn a_slow_write_names_its_cause_while_it_waits_and_afterwards() {
    let (mut cluster, ..) = written();
    cluster.run(Duration::from_secs(20));
    let leader = cluster.leader(SHARD).expect("it is led");
    let oracle = cluster.leader(ShardId::META).expect("it is led");
    assert_ne!(leader, oracle);
    let others: Vec<NodeId> = (1..=3).map(NodeId).filter(|node| *node != leader).collect();
    let newest = |cluster: &Cluster| cluster.node(leader).report().slow.remove(0);
    // The first timestamp after a pause needs an entry of the meta group.
    cluster.ask(leader, write_of_shard(1));
    cluster.run(Duration::from_millis(10));
    for (sequence, stalled, cause) in [
        (2, vec![leader], format!("the disk of {leader}")),
        (3, others.clone(), format!("the replicas on {}, {}", others[0], others[1])),
    ] {
        cluster.stalled.extend(&stalled);
        cluster.ask(leader, write_of_shard(sequence));
        cluster.run(Duration::from_millis(250));
        assert_eq!((newest(&cluster).waited_for, newest(&cluster).result), (cause.clone(), None));
        stalled.iter().for_each(|node| cluster.resume(*node));
        cluster.run(Duration::from_millis(10));
        let slow = newest(&cluster);
        assert!(slow.result.is_some() && (250_000..255_000).contains(&slow.micros), "{slow:?}");
        assert_eq!(slow.waited_for, cause);
    }
    cluster.stop(oracle);
    cluster.ask(leader, write_of_shard(4));
    cluster.run(Duration::from_secs(5));
    assert_eq!(newest(&cluster).waited_for, "an election in s0");
    assert_eq!(cluster.node(leader).report().request_count, 0);
}
