//! Forming a cluster from empty nodes.
//!
//! A cluster is formed once, by the node with the lowest id, after *all* listed nodes have reported
//! that they belong to none. That node draws the id of the cluster, records the incarnations of all
//! members, and makes the record durable before it tells the others. They ask until they get the
//! record; a node that finds its own incarnation there makes the record durable, too, and starts.
//!
//! Each answer comes with a level: the highest that an empty node offers, or that of the formed cluster. So the cluster
//! starts at the highest level that all founders know, and has all of its features from the first entry on.
//!
//! An answer counts only for the process that asked, because an older answer may date from before
//! its sender joined. So a majority of wiped nodes can never form a second cluster beside the
//! first. A node whose disk was wiped finds another incarnation in the record, and stays out.
//!
//! All listed nodes may have been replaced since. Their successors still take a wiped node for a
//! member and send it messages, so it can ask them instead. Or its driver finds the cluster, which
//! shows that there is nothing to form.

use alloc::vec::Vec;

use kv_types::cluster::{ClusterMap, ClusterRecord, Identity, Member, MemberState};
use kv_types::id::{ClusterId, Incarnation, NodeId};
use kv_types::level::FormatLevel;
use kv_types::storage::StorageRequest;
use kv_types::time::Instant;
use kv_types::wire::{FormationMessage, LevelMessage, MemberLevel, PeerFrame, PeerMessage};

use crate::gossip::GossipMessage;
use crate::node::shared::Core;
use crate::node::shared::phase::{Formation, Phase};
use crate::node::{Event, Output};

/// The level of a cluster, and the lock for the data directory of a member.
#[derive(Clone, Copy)]
struct Levels {
    level: FormatLevel,
    lock: FormatLevel,
}

impl Levels {
    fn both(level: FormatLevel) -> Self {
        Self { level, lock: level }
    }

    /// The levels that come with an answer. A node of protocol 12 sends none, and knows only the oldest.
    fn in_frame(frame: &PeerFrame) -> Self {
        let stated = frame.messages.iter().find_map(|message| {
            let PeerMessage::Level(message) = message else { return None };
            Some(match *message {
                LevelMessage::Cluster { level, lock } => Self { level, lock },
                LevelMessage::Member(MemberLevel { newest, .. }) => Self::both(newest),
            })
        });
        stated.unwrap_or_else(|| Self::both(FormatLevel::OLDEST))
    }
}

/// The highest level at which this node would start a cluster.
fn offered_level(core: &Core) -> FormatLevel {
    core.config.first_level.min(core.config.newest)
}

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
    let levels = Levels::in_frame(&frame);
    for message in frame.messages {
        let PeerMessage::Formation(message) = message else { continue };
        match message {
            FormationMessage::Query { nonce } => answer_query(core, from, nonce),
            FormationMessage::Status { nonce, .. } if nonce != core.rounds.boot => {}
            FormationMessage::Status { cluster: None, .. } => {
                on_empty(core, from, (incarnation, levels.level))
            }
            FormationMessage::Status { cluster: Some(cluster), .. } => {
                on_formed(core, from, cluster, levels);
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
    let levels = Levels::in_frame(&frame);
    for message in frame.messages {
        if let PeerMessage::Gossip(GossipMessage::Digest { address, .. }) = message {
            core.outbox.push(Output::Connect { peer: from, address });
            let query = FormationMessage::Query { nonce: core.rounds.boot };
            core.outbox.send(from, PeerMessage::Formation(query));
        } else if let PeerMessage::Formation(message) = message
            && let FormationMessage::Status { nonce, cluster: Some(cluster) } = message
            && nonce == core.rounds.boot
        {
            on_formed(core, from, cluster, levels);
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

fn on_empty(core: &mut Core, from: NodeId, offer: (Incarnation, FormatLevel)) {
    if let Phase::Forming(formation) = &mut core.phase {
        formation.empty.insert(from, offer);
    }
    form_if_all_are_empty(core);
}

fn form_if_all_are_empty(core: &mut Core) {
    let is_lowest = core.config.peers.iter().all(|(peer, _)| core.config.id <= *peer);
    let own = (core.identity.incarnation, offered_level(core));
    let Phase::Forming(formation) = &mut core.phase else { return };
    if !is_lowest || formation.storing.is_some() {
        return;
    }
    formation.empty.insert(core.config.id, own);
    let members: Option<Vec<Member>> = core
        .config
        .peers
        .iter()
        .map(|(id, address)| {
            let (incarnation, _) = *formation.empty.get(id)?;
            let (address, state) = (address.clone(), MemberState::Active);
            Some(Member { id: *id, incarnation, address, state })
        })
        .collect();
    let Some(mut members) = members else { return };
    let mut level = formation.empty.values().map(|(_, level)| *level).fold(own.1, Ord::min);
    planted!(NewClusterStartsOld, level = FormatLevel::OLDEST);
    members.sort_unstable_by_key(|member| member.id);
    let id = ClusterId(u128::from(core.rng.next_u64()) << 64 | u128::from(core.rng.next_u64()));
    let (shard_count, replica_count) =
        (core.config.shard_count, core.config.effective_replica_count(level));
    store_cluster(
        core,
        ClusterRecord { id, members, shard_count, replica_count },
        Levels::both(level),
    );
}

fn on_formed(core: &mut Core, from: NodeId, cluster: ClusterRecord, levels: Levels) {
    if !cluster.is_valid() {
        return core.outbox.push(Output::Event(Event::InvalidCluster { from }));
    }
    let me = cluster.members.iter().find(|member| member.id == core.config.id);
    let is_me = me.is_some_and(|member| member.incarnation == core.identity.incarnation);
    let Phase::Forming(formation) = &core.phase else { return };
    if !is_me {
        stay_out(core);
    } else if formation.storing.is_none() && levels.lock <= core.config.newest {
        // A founder that was downgraded since its offer cannot read the log, so it waits for its upgrade.
        store_cluster(core, cluster, levels);
    }
}

fn store_cluster(core: &mut Core, cluster: ClusterRecord, Levels { level, lock }: Levels) {
    if let Phase::Forming(formation) = &mut core.phase {
        formation.storing = Some(cluster.clone());
        mark!(ClusterFormed);
    }
    core.level = core.level.max(level);
    core.identity.lock = lock;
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
    let levels = match cluster {
        Some(_) => {
            LevelMessage::Cluster { level: core.level, lock: core.identity.lock.max(core.level) }
        }
        None => LevelMessage::Member(MemberLevel {
            software: env!("CARGO_PKG_VERSION").into(),
            newest: offered_level(core),
            lock: core.identity.lock,
            behind_count: 0,
        }),
    };
    core.outbox.send(to, PeerMessage::Level(levels));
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
