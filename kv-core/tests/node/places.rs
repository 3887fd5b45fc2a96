//! Nodes that start where or as what the others do not expect them.
//!
//! What would go wrong: a node that nobody speaks to has nothing to conclude from, and waits for ever.

use std::time::Duration;

use kv_core::node::{Arrival, Event, NodeConfig};
use kv_types::id::{Address, NodeId};
use kv_types::wire::AdminRequest;

use super::cluster::put;
use super::membership::{admin, join};
use super::support::{Cluster, address};

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// The configuration of a node that goes by its data directory, and is itself at `own`.
pub(crate) fn stored_config(cluster: &Cluster, id: NodeId, own: &str) -> NodeConfig {
    let identity = cluster.stored_identity(id);
    let record = identity.cluster.expect("it is a member").members;
    let members = identity.map.map_or(record, |map| map.members);
    let others = members.into_iter().filter(|member| member.id != id);
    let others = others.map(|member| (member.id, member.address));
    let peers = others.chain([(id, Address(own.into()))]).collect();
    NodeConfig { peers, ..cluster.config(id) }
}

pub(crate) fn moved(id: NodeId) -> String {
    format!("{id}'")
}

#[test]
fn nodes_that_have_moved_one_by_one_find_each_other_after_all_were_down() {
    let mut cluster = Cluster::formed(3);
    let all = [1, 2, 3].map(NodeId);
    cluster.run(seconds(5));
    for id in all {
        cluster.stop(id);
        let config = stored_config(&cluster, id, &moved(id));
        cluster.start_with(id, config);
        cluster.run(seconds(2));
    }
    all.into_iter().for_each(|id| cluster.stop(id));
    for id in all {
        let config = stored_config(&cluster, id, &moved(id));
        for (peer, address) in &config.peers {
            assert_eq!(address.0, moved(*peer), "{id} remembers where {peer} is");
        }
        cluster.start_with(id, config);
    }
    assert!(cluster.call(put("a", "1")).is_ok());
    // A newer map brings no old address back, and who joins is told the new ones.
    let four = join(&mut cluster, 4);
    cluster.run(seconds(5));
    for id in [NodeId(1), four] {
        let map = cluster.node(id).map().unwrap();
        let moved: Vec<_> = all.iter().map(|id| Address(moved(*id))).collect();
        let known: Vec<_> = map.members[..3].iter().map(|member| member.address.clone()).collect();
        assert_eq!(known, moved, "{id}");
    }
}

/// Founders 2 and 3 have been replaced when the disk of the first one is lost.
#[test]
fn founder_with_an_empty_disk_is_told_by_members_that_it_does_not_know() {
    let mut cluster = Cluster::formed(3);
    let one = NodeId(1);
    let founders = cluster.config(one);
    for (old, new) in [(2, 4), (3, 5)] {
        let new = join(&mut cluster, new);
        cluster.run(seconds(30));
        let request = AdminRequest::ReplaceNode { old: NodeId(old), new, force: false };
        assert!(admin(&mut cluster, request).is_ok());
        cluster.run(seconds(60));
        cluster.stop(NodeId(old));
    }
    cluster.stop(one);
    cluster.wipe(one);
    cluster.start_with(one, founders);
    cluster.run(seconds(20));
    assert!(cluster.events(one).contains(&Event::WipedNode));
}

#[test]
fn removed_node_knows_it_when_it_starts_again() {
    let mut cluster = Cluster::formed(3);
    let three = NodeId(3);
    assert!(admin(&mut cluster, AdminRequest::RemoveNode { id: three, force: false }).is_ok());
    cluster.run(seconds(60));
    let told = |cluster: &Cluster| {
        cluster.events(three).iter().filter(|event| **event == Event::Removed).count()
    };
    assert_eq!(told(&cluster), 1);
    (1..=3).map(NodeId).for_each(|id| cluster.stop(id));
    cluster.start(three);
    assert_eq!(told(&cluster), 2, "nobody is there to ask");
}

#[test]
fn map_that_the_driver_finds_says_where_others_are_and_who_has_no_place() {
    let mut cluster = Cluster::formed(3);
    let [one, two, three] = [1, 2, 3].map(NodeId);
    let mut map = cluster.map_of(one);
    map.members[1].address = Address("2'".into());
    // Who hears the others knows better.
    cluster.input(three, Arrival::Found(map.clone()));
    assert_eq!(cluster.connect(three, two), None);
    (1..=3).map(NodeId).for_each(|id| cluster.stop(id));
    cluster.start(three);
    cluster.input(three, Arrival::Found(map.clone()));
    assert_eq!(cluster.connect(three, two), Some(&Address("2'".into())));
    assert_eq!(cluster.connect(three, one), None, "it is at {}", address(one));

    // In a founder that waits, the record may still be on its way; one with another disk is out.
    let mut other = Cluster::new(3);
    other.stop(one);
    other.stop(two);
    other.wipe(three);
    other.start(three);
    map.members[2].incarnation = other.node(three).identity().incarnation;
    other.input(three, Arrival::Found(map.clone()));
    assert!(!other.events(three).contains(&Event::WipedNode));
    map.members.truncate(2);
    other.input(three, Arrival::Found(map));
    assert!(other.events(three).contains(&Event::WipedNode));
}
