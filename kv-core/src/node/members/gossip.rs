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

use crate::gossip::{
    self, Gossip, GossipMessage, Introduction, Load, Release, ShardLead, detector::PHI_MAX,
};
use crate::id::{Address, Generation, LogIndex, NodeId, ShardId};
use crate::node::PeerStatus;
use crate::node::{Event, Node, Output};
use crate::time::Instant;
use crate::wire::{MapMessage, PeerMessage, VERSION_NEWEST};

/// The time to wait for a newer map before another member is asked for it.
const MAP_PATIENCE: Duration = Duration::from_millis(500);

/// The least average time between two writes of changed addresses. Each write is a sync, and a node
/// whose address goes back and forth must not cost more.
const ADDRESSES_PAUSE: Duration = Duration::from_secs(5);

/// The number of these writes that may follow each other at once. In a rolling restart members move
/// one after the other, and a node that restarts a moment later must not have forgotten the first
/// ones.
const ADDRESSES_BURST: u32 = 16;

/// The gossip of a member, and the use that the node makes of it.
#[derive(Debug)]
pub(in crate::node) struct Hints {
    pub(in crate::node) gossip: Gossip,
    /// The timeout of `gossip`. Drivers ask for it after every step, and few steps change it.
    due_at: Option<Instant>,
    /// The time from which the node may ask for a newer map.
    ask_at: Instant,
    /// True if a member has moved and its new address is not durable.
    has_moved: bool,
    /// The time up to which the writes of addresses so far have used up their share
    /// ([`ADDRESSES_PAUSE`] each).
    stored_until: Instant,
}

impl Node {
    /// Begins to gossip as a member of the cluster.
    pub(in crate::node) fn start_gossip(&mut self) {
        let address = self.default_address(self.config.id).unwrap_or_default();
        self.remember_address(self.config.id, address.clone());
        let own = Introduction {
            node: self.config.id,
            generation: Generation(1),
            incarnation: self.identity.incarnation,
            address,
            release: Release {
                protocol: VERSION_NEWEST.into(),
                software: env!("CARGO_PKG_VERSION").to_string(),
            },
        };
        let config = self.config.gossip.clone();
        let gossip = Gossip::new(config, own, Vec::new(), self.start.seed, self.now);
        let gossip = gossip.expect("the configuration was checked with the node's");
        let (ask_at, stored_until) = (self.now, self.now);
        self.hints = Some(Hints { gossip, due_at: None, ask_at, has_moved: false, stored_until });
        self.follow_members_by_gossip();
    }

    /// Makes gossip follow the members in the map.
    pub(super) fn follow_members_by_gossip(&mut self) {
        let seeds: Vec<_> = self.links.keys().filter_map(|node| self.address(*node)).collect();
        if let Some(hints) = &mut self.hints {
            let members: Vec<_> = self.links.keys().copied().collect();
            hints.gossip.retain_members(self.now, &members);
            hints.gossip.set_seeds(seeds);
            hints.due_at = hints.gossip.poll_timeout();
        }
    }

    /// The time at which gossip has something to do.
    pub(in crate::node) fn gossip_timeout(&self) -> Option<Instant> {
        self.hints.as_ref()?.due_at
    }

    pub(in crate::node) fn on_gossip_timeout(&mut self) {
        if self.gossip_timeout().is_none_or(|at| self.now < at) {
            return;
        }
        self.tell_of_itself();
        if let Some(hints) = &mut self.hints {
            hints.gossip.on_timeout(self.now);
        }
        self.take_hints();
    }

    /// Takes a gossip message from a member.
    pub(in crate::node) fn on_gossip(&mut self, from: NodeId, message: GossipMessage) {
        if let GossipMessage::Digest { address, .. } = &message {
            // The sender's own word arrives earlier than its record.
            self.on_moved(from, address.clone());
        }
        if let Some(hints) = &mut self.hints {
            hints.gossip.handle(self.now, from, message);
        }
        self.take_hints();
        self.ask_for_newer_map();
    }

    /// Updates what gossip tells the others about this node.
    fn tell_of_itself(&mut self) {
        let leads = self.replicas.iter().filter(|(_, replica)| replica.is_leader());
        let leads: Vec<_> = leads
            .map(|(shard, replica)| ShardLead {
                shard: *shard,
                epoch: replica.group.configuration().epoch,
            })
            .collect();
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let load = Load {
            replica_count: count(self.replicas.len()),
            leader_count: count(leads.len()),
            pending_bytes: self.pending_bytes.taken(),
            is_full: self.disk.is_full,
        };
        let version = self.map_version();
        if let Some(hints) = &mut self.hints {
            hints.gossip.set_load(load);
            hints.gossip.set_leads(leads);
            hints.gossip.set_map_version(version.0);
        }
    }

    fn take_hints(&mut self) {
        if let Some(hints) = &mut self.hints {
            hints.due_at = hints.gossip.poll_timeout();
        }
        while let Some(output) = self.hints.as_mut().and_then(|hints| hints.gossip.poll_output()) {
            match output {
                gossip::Output::Send { to, message } => {
                    let node = to.node.or_else(|| self.member_at(&to.address));
                    if let Some(node) = node.filter(|node| self.links.contains_key(node)) {
                        self.outbox.send(node, PeerMessage::Gossip(message));
                    }
                }
                gossip::Output::Changed { node, state } => {
                    planted!(GossipDecidesPlacement, self.leave_out_if_down(node, state));
                    self.outbox.push(Output::Event(Event::PeerChanged { node, state }));
                }
                gossip::Output::Moved { node, address } => self.on_moved(node, address),
            }
        }
        self.store_addresses();
    }

    /// The member at `address`: gossip knows its seeds by address only.
    fn member_at(&self, address: &Address) -> Option<NodeId> {
        let is_at = |node: &NodeId| self.address(*node).as_ref() == Some(address);
        self.links.keys().copied().find(is_at)
    }

    /// Notes that a member can be reached at `address`, according to itself or to others.
    pub(super) fn on_moved(&mut self, node: NodeId, address: Address) {
        let is_known = self.address(node).as_ref() == Some(&address);
        let Some(link) = self.links.get_mut(&node) else { return };
        if address.0.len() > gossip::ADDRESS_BYTES_MAX {
            return;
        }
        if !is_known {
            link.address = Some(address.clone());
            self.outbox.push(Output::Connect { peer: node, address: address.clone() });
        }
        if self.remember_address(node, address) {
            self.hints.iter_mut().for_each(|hints| hints.has_moved = true);
        }
        if !is_known {
            // The address may have belonged to another member, which must not be sought there any
            // longer.
            self.follow_members_by_gossip();
        }
    }

    /// Notes the address of a member in the map. Returns whether it has changed.
    fn remember_address(&mut self, node: NodeId, address: Address) -> bool {
        let mut members = self.map.iter_mut().flat_map(|map| &mut map.members);
        let member = members.find(|member| member.id == node && member.address != address);
        member.map(|member| member.address = address).is_some()
    }

    /// Makes changed addresses durable, unless that has happened too often lately.
    fn store_addresses(&mut self) {
        let now = self.now;
        let allowed = now + ADDRESSES_PAUSE * (ADDRESSES_BURST - 1);
        let is_due = |hints: &&mut Hints| hints.has_moved && hints.stored_until <= allowed;
        if let Some(hints) = self.hints.as_mut().filter(is_due)
            && let Some(map) = self.map.clone()
        {
            hints.has_moved = false;
            hints.stored_until = hints.stored_until.max(now) + ADDRESSES_PAUSE;
            self.store_map(map);
        }
    }

    /// The address of a node: the one that gossip has named, or else the configured one, or else
    /// the one in the map.
    pub(in crate::node) fn address(&self, node: NodeId) -> Option<Address> {
        let heard = self.links.get(&node).and_then(|link| link.address.clone());
        heard.or_else(|| self.default_address(node))
    }

    /// The address of a node unless gossip has named another one in this process. The configuration
    /// may be newer than the map, which keeps what earlier processes heard.
    fn default_address(&self, node: NodeId) -> Option<Address> {
        let configured = self.config.peers.iter().find(|(peer, _)| *peer == node);
        let member = || self.map.as_ref()?.member(node);
        configured
            .map(|(_, address)| address.clone())
            .or_else(|| member().map(|member| member.address.clone()))
    }

    /// Asks for the map if a member has a newer one: the member from which this node heard last.
    fn ask_for_newer_map(&mut self) {
        let version = self.map_version();
        let Some(hints) = self.hints.as_mut().filter(|hints| self.now >= hints.ask_at) else {
            return;
        };
        let newer = hints.gossip.members_with_newer_map(version.0);
        let heard_at = |node: &NodeId| self.links.get(node).and_then(|link| link.heard_at);
        if let Some(node) = newer.filter(|node| heard_at(node).is_some()).max_by_key(heard_at) {
            hints.ask_at = self.now + MAP_PATIENCE;
            self.outbox.send(node, PeerMessage::Map(MapMessage::Have { version }));
        }
    }

    /// The version of the newest map that the node knows.
    pub(in crate::node) fn map_version(&self) -> LogIndex {
        self.map.as_ref().map(|map| map.version).unwrap_or_default()
    }

    /// The member that claims to lead `shard`; the claim may be outdated.
    pub(in crate::node) fn hinted_leader(&self, shard: ShardId) -> Option<NodeId> {
        let node = self.hints.as_ref()?.gossip.leader_of(shard)?;
        self.links.contains_key(&node).then_some(node)
    }

    /// The state of the other members as this node believes it to be.
    pub(in crate::node) fn peer_statuses(&self) -> Vec<PeerStatus> {
        let of = |node: NodeId| {
            let known = self.hints.as_ref().and_then(|hints| hints.gossip.member(self.now, node));
            let phi = known.as_ref().map_or(0.0, |known| known.phi);
            PeerStatus {
                node,
                address: self.address(node).unwrap_or_default(),
                state: known.as_ref().map(|known| known.state),
                // In range: phi is from 0 to 1,000.
                phi_hundredths: (phi.clamp(0.0, PHI_MAX) * 100.0) as u32,
                release: known.as_ref().map(|known| known.release.clone()).unwrap_or_default(),
                map_version: LogIndex(known.map_or(0, |known| known.map_version)),
            }
        };
        self.links.keys().map(|node| of(*node)).collect()
    }
}
