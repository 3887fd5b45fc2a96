//! Forming a cluster from empty nodes.
//!
//! A cluster is formed once, by the node with the lowest id, after *all* listed nodes have reported
//! that they belong to none. That node draws the id of the cluster, records the incarnations of all
//! members, and makes the record durable before it tells the others. They ask until they get the
//! record; a node that finds its own incarnation there makes the record durable, too, and starts.
//!
//! An answer counts only for the process that asked, because an older answer may date from before
//! its sender joined. So a majority of wiped nodes can never form a second cluster beside the
//! first. A node whose disk was wiped finds another incarnation in the record, and stays out.
//!
//! All listed nodes may have been replaced since. Their successors still take a wiped node for a
//! member and send it messages, so it can ask them instead. Or its driver finds the cluster, which
//! shows that there is nothing to form.

use alloc::vec::Vec;

use crate::cluster::{ClusterMap, ClusterRecord, Identity, Member, MemberState};
use crate::gossip::GossipMessage;
use crate::id::{ClusterId, Incarnation, NodeId};
use crate::node::shared::Core;
use crate::node::shared::phase::{Formation, Phase};
use crate::node::{Event, Output};
use crate::storage::StorageRequest;
use crate::time::Instant;
use crate::wire::{FormationMessage, PeerFrame, PeerMessage};

/// Asks all others for their incarnations and clusters.
pub(crate) fn on_timeout(core: &mut Core) {
    let now: Instant = core.now;
    let Phase::Forming(formation) = &mut core.phase else { return };
    if now < formation.query_at {
        return;
    }
    formation.query_at = now + core.config.timings.heartbeat;
    let query = FormationMessage::Query { nonce: core.rounds.boot };
    for (peer, _) in core.config.peers.iter().filter(|(peer, _)| *peer != core.config.id) {
        core.outbox.send(*peer, PeerMessage::Formation(query.clone()));
    }
    form_if_all_are_empty(core);
}

/// Takes a frame while this node belongs to no cluster.
pub(crate) fn on_frame(core: &mut Core, frame: PeerFrame) {
    let (from, incarnation) = (frame.from, frame.from_incarnation);
    for message in frame.messages {
        let PeerMessage::Formation(message) = message else { continue };
        match message {
            FormationMessage::Query { nonce } => answer_query(core, from, nonce),
            FormationMessage::Status { nonce, .. } if nonce != core.rounds.boot => {}
            FormationMessage::Status { cluster: None, .. } => on_empty(core, from, incarnation),
            FormationMessage::Status { cluster: Some(cluster), .. } => {
                on_formed(core, from, cluster);
            }
        }
    }
}

/// Takes a frame from a node that is not listed. If the sender belongs to a cluster, it takes
/// this node for a member, and knows the cluster's record.
pub(crate) fn on_frame_of_unlisted(core: &mut Core, frame: PeerFrame) {
    let (me, from) = (core.config.id, frame.from);
    if frame.to != me || from == me || frame.cluster.is_none() {
        return;
    }
    for message in frame.messages {
        if let PeerMessage::Gossip(GossipMessage::Digest { address, .. }) = message {
            core.outbox.push(Output::Connect { peer: from, address });
            let query = FormationMessage::Query { nonce: core.rounds.boot };
            core.outbox.send(from, PeerMessage::Formation(query));
        } else if let PeerMessage::Formation(message) = message
            && let FormationMessage::Status { nonce, cluster: Some(cluster) } = message
            && nonce == core.rounds.boot
        {
            on_formed(core, from, cluster);
        }
    }
}

/// The driver has found a cluster with this map. If this node is a member, another member will
/// send it the record; if not, there is no place for it.
pub(crate) fn on_cluster_found(core: &mut Core, map: &ClusterMap) {
    let me = map.member(core.config.id);
    if me.is_none_or(|member| member.incarnation != core.identity.incarnation) {
        stay_out(core);
    }
}

fn stay_out(core: &mut Core) {
    core.phase = Phase::Wiped;
    core.outbox.push(Output::Event(Event::WipedNode));
}

fn on_empty(core: &mut Core, from: NodeId, incarnation: Incarnation) {
    if let Phase::Forming(formation) = &mut core.phase {
        formation.empty.insert(from, incarnation);
    }
    form_if_all_are_empty(core);
}

fn form_if_all_are_empty(core: &mut Core) {
    let is_lowest = core.config.peers.iter().all(|(peer, _)| core.config.id <= *peer);
    let Phase::Forming(formation) = &mut core.phase else { return };
    if !is_lowest || formation.storing.is_some() {
        return;
    }
    formation.empty.insert(core.config.id, core.identity.incarnation);
    let members: Option<Vec<Member>> = core
        .config
        .peers
        .iter()
        .map(|(id, address)| {
            let incarnation = *formation.empty.get(id)?;
            let (address, state) = (address.clone(), MemberState::Active);
            Some(Member { id: *id, incarnation, address, state })
        })
        .collect();
    let Some(mut members) = members else { return };
    members.sort_unstable_by_key(|member| member.id);
    let id = ClusterId(u128::from(core.rng.next_u64()) << 64 | u128::from(core.rng.next_u64()));
    store_cluster(
        core,
        ClusterRecord {
            id,
            members,
            shard_count: core.config.shard_count,
            replica_count: core.config.effective_replica_count(),
        },
    );
}

fn on_formed(core: &mut Core, from: NodeId, cluster: ClusterRecord) {
    if !cluster.is_valid() {
        return core.outbox.push(Output::Event(Event::InvalidCluster { from }));
    }
    let me = cluster.members.iter().find(|member| member.id == core.config.id);
    let is_me = me.is_some_and(|member| member.incarnation == core.identity.incarnation);
    let Phase::Forming(formation) = &core.phase else { return };
    if !is_me {
        stay_out(core);
    } else if formation.storing.is_none() {
        store_cluster(core, cluster);
    }
}

fn store_cluster(core: &mut Core, cluster: ClusterRecord) {
    if let Phase::Forming(formation) = &mut core.phase {
        formation.storing = Some(cluster.clone());
        mark!(ClusterFormed);
    }
    let identity = Identity { cluster: Some(cluster), ..core.identity.clone() };
    core.outbox.push(Output::Store(StorageRequest::StoreIdentity(identity)));
}

/// The identity is durable. Returns true if that makes the node a member.
pub(crate) fn on_identity_stored(core: &mut Core) -> bool {
    let Phase::Forming(Formation { storing: Some(cluster), .. }) = &mut core.phase else {
        return false;
    };
    core.identity.cluster = Some(cluster.clone());
    true
}

/// Tells a node without a cluster which cluster this node belongs to. A node that is just
/// joining one does not answer.
fn answer_query(core: &mut Core, to: NodeId, nonce: u64) {
    if matches!(&core.phase, Phase::Forming(Formation { storing: Some(_), .. })) {
        return;
    }
    let cluster = core.identity.cluster.clone();
    let status = FormationMessage::Status { nonce, cluster };
    core.outbox.send(to, PeerMessage::Formation(status));
}

/// As a member: takes a frame of a node that belongs to no cluster.
pub(crate) fn on_frame_of_outsider(core: &mut Core, frame: PeerFrame) {
    for message in frame.messages {
        if let PeerMessage::Formation(FormationMessage::Query { nonce }) = message {
            answer_query(core, frame.from, nonce);
        }
    }
}
