//! Each leadership transfer of one node, against the policy in `docs/operating/cluster.md`.
//!
//! Leaders that end up in the right places may still have moved too early, too often or to a failing node, and each
//! transfer aborts transactions. So a transfer is judged in the step that begins it.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_core::node::{Arrival, Event, Node, Output, ShardStatus, Status};
use kv_core::raft::Role;
use kv_core::tables::SortedMap;
use kv_types::cluster::ClusterMap;
use kv_types::id::{AppendId, NodeId, ShardId};
use kv_types::runs::RunMessage;
use kv_types::storage::{StorageReply, StorageRequest};
use kv_types::time::Instant;
use kv_types::wire::{AdminRequest, ClientRequest, LeadersMessage, PeerMessage};

use super::logs::Logs;
use super::peers::{Peer, Peers};
use super::rule::Verdict;
use super::spreading::Spreading;

/// A disk is stalled while a write takes this long, and for some time after it has happened twice.
const STALL: Duration = Duration::from_millis(500);
const STALL_MEMORY: Duration = Duration::from_secs(10);
/// How long a leadership stays where an operator has put it.
const CHOICE_PAUSE: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct Placement {
    /// How long a leader stays after its election.
    pause: Duration,
    spreading: Spreading,
    shards: SortedMap<ShardId, Leadership>,
    is_stopping: bool,
    appends: BTreeMap<AppendId, Instant>,
    /// The ends of the last two stalled writes, the later one first.
    stalls: [Option<Instant>; 2],
}

#[derive(Debug, Default)]
struct Leadership {
    elected_at: Instant,
    /// The last time that an operator asked this node to transfer it.
    requested_at: Option<Instant>,
    /// The last time that an operator chose this node for it.
    chosen_at: Option<Instant>,
}

impl Placement {
    pub(super) fn new(pause: Duration) -> Self {
        Self { pause, ..Self::default() }
    }

    pub(super) fn on_arrival(&mut self, now: Instant, arrival: &Arrival) {
        match arrival {
            Arrival::Stopping => self.is_stopping = true,
            Arrival::Load(load) => self.spreading.on_load(now, *load, self.pause),
            Arrival::Request {
                body: ClientRequest::Admin(AdminRequest::TransferLeader { shard, .. }),
                ..
            } => {
                self.shards.entry(*shard).or_default().requested_at = Some(now);
            }
            Arrival::Stored(StorageReply::Appended { id, .. }) => {
                let is_stall: bool = self.appends.remove(id).is_some_and(|at| now >= at + STALL);
                self.stalls = if is_stall { [Some(now), self.stalls[0]] } else { self.stalls };
            }
            _ => {}
        }
    }

    pub(super) fn on_received(&mut self, now: Instant, from: NodeId, message: &PeerMessage) {
        if let PeerMessage::Run(RunMessage::Stamp { mark, .. }) = message {
            self.spreading.on_stamp(from, mark.run.number);
        }
        if let PeerMessage::Leaders(message) = message {
            self.spreading.on_received(now, from, message);
            if let LeadersMessage::Chosen(shard) = message {
                self.shards.entry(*shard).or_default().chosen_at = Some(now);
            }
        }
    }

    pub(super) fn on_output(&mut self, now: Instant, output: &Output) -> Verdict {
        match output {
            Output::Send(frame) => {
                for message in &frame.messages {
                    if let PeerMessage::Leaders(message) = message {
                        self.spreading.on_sent(message, self.pause)?;
                    }
                }
            }
            Output::Event(Event::FrameIgnored { from, .. }) => self.spreading.on_ignored(*from),
            Output::Store(StorageRequest::Append(append)) => {
                _ = self.appends.insert(append.id, now)
            }
            Output::Event(Event::RoleChanged { shard, role: Role::Leader, .. }) => {
                self.shards.entry(*shard).or_default().elected_at = now;
            }
            Output::Event(Event::ReplicaRemoved { shard } | Event::Diverged { shard, .. }) => {
                self.shards.remove(shard);
            }
            _ => {}
        }
        Ok(())
    }

    /// Judges a transfer that has begun in the last step.
    pub(super) fn on_transfer(
        &mut self,
        (now, node): (Instant, &Node),
        (shard, to): (ShardId, NodeId),
        peers: &Peers,
        logs: &mut Logs,
    ) -> Verdict {
        let Leadership { elected_at, requested_at, chosen_at } =
            *self.shards.entry(shard).or_default();
        if requested_at == Some(now) {
            return Ok(());
        }
        let (status, target): (Status, Peer) = (node.status(), peers.get(to));
        let what = format!("transfers {shard} to {to}");
        require!(
            Placement,
            target.full_since.is_none_or(|at| at == now),
            "{what}, whose disk is full"
        );
        if self.is_stopping || status.is_full || self.is_stalled(now) {
            return Ok(());
        }
        if node.report().stalled.contains(&shard) {
            return Ok(());
        }
        let demotion = node.demotion();
        if let Some(demotion) = demotion.as_ref().filter(|demotion| demotion.is_slow) {
            let (own, peer): (u64, u64) = (demotion.own_micros, demotion.peer_micros);
            require!(
                Placement,
                own >= 3 * peer + 20_000,
                "{what}, as {own} µs were slow beside {peer} µs"
            );
            return Ok(());
        }
        let age: Duration = now.saturating_since(elected_at);
        require!(Placement, age >= self.pause, "{what} only {age:?} after its election");
        // A node that turns out to be slow forgets the operator's choice.
        let is_kept: bool =
            demotion.is_none() && chosen_at.is_some_and(|at| now < at + CHOICE_PAUSE);
        require!(Placement, !is_kept, "{what}, although an operator has put it here");
        require!(Placement, !target.is_unfit, "{what}, which has reported that it should not lead");
        if let Some((count, at)) = target.failures {
            let since: Duration = now.saturating_since(at);
            let is_over: bool = since >= self.pause * (1 << count);
            require!(
                Placement,
                is_over,
                "{what} only {since:?} after failure {count} of that node"
            );
        }
        let zones = node.zones();
        if shard == ShardId::META && zones.is_preferred(to) && !zones.is_preferred(status.node) {
            return Ok(());
        }
        let places = node.map().and_then(|map| self.places(now, shard, (&status, map), logs));
        let is_in_place: bool = places.is_none_or(|places| places.contains(&Some(to)));
        require!(
            Placement,
            is_in_place,
            "{what}, although its place is {:?}",
            places.unwrap_or_default()
        );
        Ok(())
    }

    fn is_stalled(&self, now: Instant) -> bool {
        self.appends.values().any(|at| now >= *at + STALL)
            || matches!(self.stalls, [Some(last), Some(_)] if now < last + STALL_MEMORY)
    }

    /// The nodes on which a leadership may belong; none if the node has only hints about the meta leader.
    fn places(
        &self,
        now: Instant,
        shard: ShardId,
        (status, map): (&Status, &ClusterMap),
        _logs: &mut Logs,
    ) -> Option<[Option<NodeId>; 2]> {
        let replica = |shard: ShardId| status.shards.iter().find(|it| it.shard == shard);
        let (own, center): (&ShardStatus, NodeId) =
            (replica(shard)?, replica(ShardId::META)?.leader?);
        let can_gather: bool = map.is_active(center) && own.configuration.voters.contains(&center);
        // The meta group never spreads: all others would follow it.
        let is_spread = |until: Instant| !can_gather || (now < until && shard != ShardId::META);
        let preferred: Option<NodeId> = map.entry(shard)?.leader;
        let place = |until: Instant| if is_spread(until) { preferred } else { Some(center) };
        Some([place(self.spreading.must_until), place(self.spreading.may_until)])
    }
}
