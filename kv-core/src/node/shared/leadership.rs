//! Leaderships as the links know them: confirmed rounds, leases, and the nodes that are fit to lead.
//!
//! # Leases
//!
//! A leader that a majority confirmed a moment ago need not ask again.
//!
//! A lease belongs to one shard, because the shard's voters give it. It starts when the confirmed
//! round *began*, before any voter could confirm it, and lasts for
//! [`LeaseConfig::length`](crate::node::LeaseConfig::length). A read may be served if the lease
//! holds at some moment after the read arrived. The process may have been paused since the time of
//! the step was taken. So the lease is checked again when the store has answered; if it has expired
//! by then, the read starts again and waits for a round like any other.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use core::cmp::Reverse;
use core::time::Duration;

use kv_types::availability::REACHABLE_WITHIN;
use kv_types::id::{NodeId, Round, ShardId};
use kv_types::zones::Zones;

use super::Core;
use super::link::Link;
use super::replica::Replica;
use crate::raft::Role;
use crate::tables::SortedMap;

/// The silence after which a node is not expected to store anything soon: three times the usual
/// pause between two messages of members.
const REACH_MAX: Duration = Duration::from_secs(3);

/// The number of leaderships that each node was given in a step.
pub(crate) type Given = SortedMap<NodeId, usize>;

impl Core {
    /// The next round, which has not begun yet.
    pub(crate) fn next_round(&self) -> Round {
        Round(self.rounds.begun.0 + 1)
    }

    /// The highest round in which a majority of the shard's voters confirmed this node's
    /// leadership.
    pub(crate) fn confirmed_round(&self, shard: ShardId) -> Round {
        let always = Round(u64::MAX);
        planted!(UnconfirmedRead, return always);
        let Some(replica) = self.replicas.get(&shard) else { return Round(0) };
        let confirmed = |voter: NodeId| match self.links.get(&voter) {
            _ if voter == self.config.id => always,
            Some(link) => link.confirmed(shard),
            None => Round(0),
        };
        replica.group.reached(confirmed).unwrap_or_default()
    }

    /// The peers that last reported a full disk.
    pub(crate) fn full_disks(&self) -> BTreeSet<NodeId> {
        self.links.iter().filter(|(_, link)| link.is_full).map(|(peer, _)| *peer).collect()
    }

    /// Returns whether this node leads `shard` and no other node can.
    pub(crate) fn has_lease(&self, shard: ShardId) -> bool {
        let Some(lease) = self.config.lease else { return false };
        if !self.replicas.get(&shard).is_some_and(|replica| replica.group.may_hold_lease()) {
            return false;
        }
        let begun_at = match self.confirmed_round(shard) {
            Round(u64::MAX) => Some(self.now),
            round => self.rounds.begun_at(round),
        };
        let length = lease.length(self.config.timings.election_min);
        begun_at.is_some_and(|begun_at| self.now < begun_at + length)
    }

    /// Tells the group of `shard` about the last contact with its leader or its followers, and
    /// whether it should be reluctant to lead.
    pub(crate) fn sync_contact(&mut self, shard: ShardId) {
        let is_reluctant = self.is_reluctant();
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        let group = &mut replica.group;
        group.set_reluctant(is_reluctant);
        if group.role() == Role::Leader {
            for (peer, link) in &self.links {
                if let Some(at) = link.answered_at(shard) {
                    group.on_follower_alive(at, *peer);
                }
            }
        } else if let Some(leader) = group.leader()
            && let Some(link) = self.links.get(&leader)
            && let Some(at) = link.confirmed_at(shard, group.term())
        {
            group.heard_leader(at, leader, group.term());
        }
    }

    /// Returns whether another node has been silent for long.
    pub(super) fn is_out_of_reach(&self, node: NodeId) -> bool {
        let heard_at = self.links.get(&node).map(|link| link.heard_at.unwrap_or(self.started_at));
        node != self.config.id && heard_at.is_none_or(|at| self.now > at + REACH_MAX)
    }

    /// As follower: returns whether `leader` has a quorum without this node, and without others that have full disks
    /// and may be waiting for each other.
    pub(crate) fn has_quorum_elsewhere(&self, shard: ShardId, leader: NodeId) -> bool {
        // The links tell only leaders about full disks.
        let has_room = |voter: NodeId| {
            let member = self.gossip.as_ref().and_then(|it| it.gossip.member(self.now, voter));
            member.is_some_and(|member| !member.load.is_full)
        };
        let helps = |voter: NodeId| {
            voter == leader
                || (voter != self.config.id && has_room(voter) && !self.is_out_of_reach(voter))
        };
        self.replicas.get(&shard).is_some_and(|replica| {
            !replica.group.configuration().all_voters().any(|voter| voter == self.config.id)
                || replica.group.is_quorum(helps)
        })
    }

    /// Returns whether this node should rather not lead, because its disk is full or stalled, its
    /// data are being repaired, or it is slow or shutting down.
    pub(crate) fn is_reluctant(&self) -> bool {
        self.disk.lacks_room()
            || self.disk.is_slow(self.now)
            || self.identity.repair.is_some()
            || !self.corruption.stalled.is_empty()
            || self.faster_peer.is_some()
            || self.is_stopping
    }

    /// Returns whether this node should get no leadership. A node that cannot hear another leader
    /// may have lost more of its links, and a leadership is not worth the risk of another election.
    pub(crate) fn is_unfit(&self) -> bool {
        self.is_reluctant()
            || self.disk.may_lack_room(self.now)
            || self.misses_anybody()
            || self.now < self.probation_until
    }

    /// Returns whether a node that leads any shard is silent.
    fn misses_anybody(&self) -> bool {
        let oldest = self.now - self.config.timings.election_max;
        self.links.values().any(|link| link.is_missed(oldest))
    }

    /// The best successor of this node as leader of `shard`. It must be able to lead, have room,
    /// and not have been asked just now. The best one is fit, is where the other leaderships
    /// go, has all committed entries, is preferred by the map, and leads the fewest shards, in this order.
    pub(crate) fn successor(&self, shard: ShardId, given: &Given) -> Option<NodeId> {
        let replica = self.replicas.get(&shard)?;
        let preferred = self.map.as_ref().and_then(|map| map.entry(shard)?.leader);
        // A transfer is given up after one such time; then this node serves the shard for another
        // one.
        let pause = self.config.timings.election_min * 2;
        let was_asked =
            |node| replica.asked.is_some_and(|(asked, at)| asked == node && self.now < at + pause);
        // While no leader is silent, an unfit node is no better than a slow or stopping one, unless it has proved so.
        let can_serve: bool =
            self.disk.is_slow(self.now) || self.faster_peer.is_some() || self.is_stopping;
        let is_choosy: bool = can_serve && !self.disk.lacks_room() && !self.misses_anybody();
        let destination: Option<NodeId> = self.destination();
        let rank = |node: NodeId| {
            let link = self.links.get(&node)?;
            if link.is_full
                || (is_choosy && link.is_unfit && self.faster_peer != Some(node))
                || was_asked(node)
            {
                return None;
            }
            let load = link.their_shards().count() + given.get(&node).copied().unwrap_or_default();
            let holds_all = replica.group.holds_committed(node);
            let is_preferred = preferred == Some(node);
            Some((
                !link.is_unfit,
                destination == Some(node),
                holds_all,
                is_preferred,
                Reverse(load),
                Reverse(node),
            ))
        };
        let able = replica.group.successors(self.now);
        let best = able.filter_map(|node| Some((rank(node)?, node))).max();
        best.map(|(_, node)| node)
    }

    /// The node that should get all leaderships of a slow or stopping one. They would otherwise move a second time,
    /// to follow the meta group.
    fn destination(&self) -> Option<NodeId> {
        let meta_heir = || self.replicas.get(&ShardId::META)?.group.heir();
        let of_stopping =
            || meta_heir().or_else(|| self.meta_leader()).filter(|_| self.is_stopping);
        self.faster_peer.or_else(of_stopping)
    }

    /// The node that is about to lead `shard` because the disk of this one is full. Writes that
    /// take space can wait for it.
    pub(super) fn transfer_target(&self, shard: ShardId) -> Option<NodeId> {
        let replica = self.replicas.get(&shard).filter(|_| self.disk.lacks_room())?;
        replica.group.heir().or_else(|| self.successor(shard, &Given::new()))
    }

    /// The newest zones that this node has applied or heard of.
    pub(crate) fn zones(&self) -> &Arc<Zones> {
        let applied = self.summary(ShardId::META).and_then(|summary| summary.zones.as_ref());
        applied.filter(|zones| zones.version > self.zones.version).unwrap_or(&self.zones)
    }

    /// The nodes from which this one has heard lately, and this node itself.
    pub(crate) fn reachable(&self) -> BTreeSet<NodeId> {
        self.heard_within(REACHABLE_WITHIN)
    }

    /// The [reachable](Self::reachable) nodes without those that may have died a moment ago.
    pub(crate) fn just_heard(&self) -> BTreeSet<NodeId> {
        self.heard_within(self.config.timings.heartbeat * 3)
    }

    fn heard_within(&self, time: Duration) -> BTreeSet<NodeId> {
        let is_heard = |link: &Link| link.heard_at.is_some_and(|at| self.now <= at + time);
        let heard = self.links.iter().filter(|(_, link)| is_heard(link)).map(|(node, _)| *node);
        heard.chain([self.config.id]).collect()
    }

    /// Returns whether this node leads the meta group.
    pub(crate) fn is_meta_leader(&self) -> bool {
        self.replicas.get(&ShardId::META).is_some_and(Replica::is_leader)
    }

    /// The leader of the meta group as far as this node knows, if it is another node.
    pub(crate) fn meta_leader(&self) -> Option<NodeId> {
        let meta = self.replicas.get(&ShardId::META);
        let leader = meta.and_then(|meta| meta.group.leader());
        let hinted = || self.hinted_leader(ShardId::META);
        let leader = leader.or(self.meta_leader).or_else(hinted);
        leader.filter(|leader| self.links.contains_key(leader))
    }
}
