//! Hints from gossip, and their effects on the node.
//!
//! Every member runs [`Gossip`], whose messages travel in the frames between the nodes. Raft
//! decides about the members, and gossip follows the map. The node gets hints from it, each of
//! which is checked elsewhere or does no harm if it is wrong:
//!
//! - *A member has a newer map*: this node asks for it. So a node that the meta leader cannot reach
//!   learns the map from any other node. The version proves that a map is newer.
//! - *A member has moved*: the driver learns the new address ([`Output::Connect`]), and the node
//!   keeps the address in its durable map. Otherwise nodes that moved one after the other could not
//!   find each other after all of them were down. The node at the address proves its identity by
//!   its id, cluster and incarnation.
//! - *A member leads a shard*: clients and reports are sent to that member, which sends them on if
//!   the hint is outdated.
//! - *A member is silent*: operators see it in the node's [`Status`](crate::node::Status).
//!
//! **What this leaves out:** decisions. Silence never changes placement, quorums or members.

use alloc::string::ToString as _;
use alloc::vec::Vec;
use core::time::Duration;

use kv_types::id::{Address, Generation, LogIndex, NodeId};
use kv_types::time::Instant;
use kv_types::wire::{MapMessage, PeerMessage, VERSION_NEWEST};

use super::runs;
use crate::gossip;
use crate::gossip::detector::PHI_MAX;
use crate::gossip::{Gossip, GossipMessage, Introduction, Load, Release, ShardLead};
use crate::node::shared::Core;
use crate::node::shared::gossip::Gossiping;
use crate::node::{Event, Output, PeerStatus};

/// The time to wait for a newer map before another member is asked for it.
const MAP_PATIENCE: Duration = Duration::from_millis(500);
/// The least average time between two writes of changed addresses. Each write is a sync, and a node
/// whose address goes back and forth must not cost more.
const ADDRESSES_PAUSE: Duration = Duration::from_secs(5);
/// The number of these writes that may follow each other at once. In a rolling restart members move
/// one after the other, and a node that restarts a moment later must not have forgotten the first
/// ones.
const ADDRESSES_BURST: u32 = 16;

/// Begins to gossip as a member of the cluster.
pub(crate) fn start(core: &mut Core) {
    let address = core.default_address(core.config.id).unwrap_or_default();
    remember_address(core, core.config.id, address.clone());
    let own = Introduction {
        node: core.config.id,
        generation: Generation(1),
        incarnation: core.identity.incarnation,
        address,
        release: Release {
            protocol: VERSION_NEWEST.into(),
            software: env!("CARGO_PKG_VERSION").to_string(),
        },
    };
    let config = core.config.gossip.clone();
    let gossip = Gossip::new(config, own, Vec::new(), core.start.seed, core.now);
    let gossip = gossip.expect("the configuration was checked with the node's");
    let (ask_at, stored_until) = (core.now, core.now);
    core.gossip = Some(Gossiping { gossip, due_at: None, ask_at, has_moved: false, stored_until });
    follow_members(core);
}

/// Makes gossip follow the members in the map.
pub(super) fn follow_members(core: &mut Core) {
    let seeds: Vec<_> = core.links.keys().filter_map(|node| core.address(*node)).collect();
    if let Some(state) = &mut core.gossip {
        let members: Vec<_> = core.links.keys().copied().collect();
        state.gossip.retain_members(core.now, &members);
        state.gossip.set_seeds(seeds);
        state.due_at = state.gossip.poll_timeout();
    }
}

/// The time at which gossip has something to do.
pub(crate) fn deadline(core: &Core) -> Option<Instant> {
    core.gossip.as_ref()?.due_at
}

pub(crate) fn on_timeout(core: &mut Core) {
    if deadline(core).is_none_or(|at| core.now < at) {
        return;
    }
    tell_of_itself(core);
    if let Some(state) = &mut core.gossip {
        state.gossip.on_timeout(core.now);
    }
    take_hints(core);
}

/// Takes a gossip message from a member.
pub(crate) fn on_message(core: &mut Core, from: NodeId, message: GossipMessage) {
    if let GossipMessage::Digest { address, .. } = &message {
        // The sender's own word arrives earlier than its record.
        on_moved(core, from, address.clone());
    }
    if let Some(state) = &mut core.gossip {
        state.gossip.handle(core.now, from, message);
    }
    take_hints(core);
    ask_for_newer_map(core);
}

/// Updates what gossip tells the others about this node.
fn tell_of_itself(core: &mut Core) {
    let leads = core.replicas.iter().filter(|(_, replica)| replica.is_leader());
    let leads: Vec<_> = leads
        .map(|(shard, replica)| ShardLead {
            shard: *shard,
            epoch: replica.group.configuration().epoch,
        })
        .collect();
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let load = Load {
        replica_count: count(core.replicas.len()),
        leader_count: count(leads.len()),
        pending_bytes: core.pending_bytes.taken(),
        is_full: core.disk.is_full,
    };
    let version = core.map_version();
    if let Some(state) = &mut core.gossip {
        state.gossip.set_load(load);
        state.gossip.set_leads(leads);
        state.gossip.set_map_version(version.0);
    }
}

fn take_hints(core: &mut Core) {
    if let Some(state) = &mut core.gossip {
        state.due_at = state.gossip.poll_timeout();
    }
    while let Some(output) = core.gossip.as_mut().and_then(|state| state.gossip.poll_output()) {
        match output {
            gossip::Output::Send { to, message } => {
                let node = to.node.or_else(|| member_at(core, &to.address));
                if let Some(node) = node.filter(|node| core.links.contains_key(node)) {
                    core.outbox.send(node, PeerMessage::Gossip(message));
                }
            }
            gossip::Output::Changed { node, state } => {
                planted!(GossipDecidesPlacement, core.leave_out_if_down(node, state));
                core.outbox.push(Output::Event(Event::PeerChanged { node, state }));
            }
            gossip::Output::Moved { node, address } => on_moved(core, node, address),
        }
    }
    store_addresses(core);
}

/// The member at `address`: gossip knows its seeds by address only.
fn member_at(core: &Core, address: &Address) -> Option<NodeId> {
    let is_at = |node: &NodeId| core.address(*node).as_ref() == Some(address);
    core.links.keys().copied().find(is_at)
}

/// Notes that a member can be reached at `address`, according to itself or to others.
pub(crate) fn on_moved(core: &mut Core, node: NodeId, address: Address) {
    // An older map may have sent the driver elsewhere, although the configuration has this address.
    let mapped: Option<&Address> = core.map.as_ref().and_then(|map| map.address(node));
    let is_known = core.address(node).as_ref() == Some(&address)
        && (mapped == Some(&address) || planted!(OldAddressDialled));
    let Some(link) = core.links.get_mut(&node) else { return };
    if address.0.len() > gossip::ADDRESS_BYTES_MAX {
        return;
    }
    if !is_known {
        link.address = Some(address.clone());
        core.outbox.push(Output::Connect { peer: node, address: address.clone() });
    }
    if remember_address(core, node, address) {
        core.gossip.iter_mut().for_each(|state| state.has_moved = true);
    }
    if !is_known {
        // The address may have belonged to another member, which must not be sought there any
        // longer.
        follow_members(core);
    }
}

/// Notes the address of a member in the map. Returns whether it has changed.
fn remember_address(core: &mut Core, node: NodeId, address: Address) -> bool {
    let mut members = core.map.iter_mut().flat_map(|map| &mut map.members);
    let member = members.find(|member| member.id == node && member.address != address);
    member.map(|member| member.address = address).is_some()
}

/// Makes changed addresses durable, unless that has happened too often lately.
fn store_addresses(core: &mut Core) {
    let now = core.now;
    let allowed = now + ADDRESSES_PAUSE * (ADDRESSES_BURST - 1);
    let is_due = |state: &&mut Gossiping| state.has_moved && state.stored_until <= allowed;
    if let Some(state) = core.gossip.as_mut().filter(is_due)
        && let Some(map) = core.map.clone()
    {
        state.has_moved = false;
        state.stored_until = state.stored_until.max(now) + ADDRESSES_PAUSE;
        planted!(AddressNotStored, return);
        core.store_map(map);
    }
}

/// Asks for the map if a member has a newer one: the member from which this node heard last.
fn ask_for_newer_map(core: &mut Core) {
    let version = core.map_version();
    let Some(state) = core.gossip.as_mut().filter(|state| core.now >= state.ask_at) else {
        return;
    };
    let newer = state.gossip.members_with_newer_map(version.0);
    let heard_at = |node: &NodeId| core.links.get(node).and_then(|link| link.heard_at);
    if let Some(node) = newer.filter(|node| heard_at(node).is_some()).max_by_key(heard_at) {
        state.ask_at = core.now + MAP_PATIENCE;
        core.outbox.send(node, PeerMessage::Map(MapMessage::Have { version }));
    }
}

/// Asks for the map where an unknown node of the cluster gossips from, because that node has joined after the own
/// map. All members that this node knows may have been replaced while it was cut off, and then nobody else can tell it.
pub(crate) fn ask_stranger(core: &mut Core, from: NodeId, address: Address) {
    planted!(StrangerNotAsked, return);
    if let Some(state) = core.gossip.as_mut().filter(|state| core.now >= state.ask_at)
        && address.0.len() <= gossip::ADDRESS_BYTES_MAX
    {
        state.ask_at = core.now + MAP_PATIENCE;
        let have = PeerMessage::Map(MapMessage::Have { version: core.map_version() });
        core.outbox.push(Output::SendTo(address, runs::frame_to(core, from, alloc::vec![have])));
    }
}

/// The state of the other members as this node believes it to be.
pub(crate) fn peer_statuses(core: &Core) -> Vec<PeerStatus> {
    let of = |node: NodeId| {
        let known = core.gossip.as_ref().and_then(|state| state.gossip.member(core.now, node));
        let phi = known.as_ref().map_or(0.0, |known| known.phi);
        PeerStatus {
            node,
            address: core.address(node).unwrap_or_default(),
            state: known.as_ref().map(|known| known.state),
            // In range: phi is from 0 to 1,000.
            phi_hundredths: (phi.clamp(0.0, PHI_MAX) * 100.0) as u32,
            release: known.as_ref().map(|known| known.release.clone()).unwrap_or_default(),
            map_version: LogIndex(known.map_or(0, |known| known.map_version)),
        }
    };
    core.links.keys().map(|node| of(*node)).collect()
}
