//! A node: its shards, its links to other nodes, and the clients that wait.
//!
//! [`Node`] is a pure state machine. A driver calls [`Node::step`] with the time and all that has arrived, then drains
//! [`Node::poll_output`], and then sets one timer for [`Node::poll_timeout`]. A step never fails or blocks, and neither
//! peers nor clients can make it panic: foreign and stale input is ignored and counted before the node asserts anything
//! about its own state.
//!
//! # Layers
//!
//! 1. [`shared`] has the [`Core`]: the replicas, links, map and outbox, and what any part may ask of them.
//! 2. The *parts* are the other files and folders here, such as [`writes`], [`reads`], [`txn`] and [`members`]. A part
//!    is given the core, owns the rest of its state, and names no other part.
//! 3. [`dispatch`] has the methods of `Node`. They hand each arrival to its part, and carry results from one part to
//!    the next.
//!
//! # Node and groups
//!
//! A [`Group`](crate::raft::Group) is the Raft replica of one shard. It knows no links, other shards or files. The node
//! owns the groups and everything that all of them share: one frame per peer and step, one append to the store per
//! step, liveness and leadership once per pair of nodes ([`contact`]), and one set of deadlines. An arrival *touches*
//! only the shards that it concerns. At the end of the step, [`Node::settle`] goes through these.

mod blocking;
mod config;
mod contact;
mod deadlocks;
mod dispatch;
mod eventual;
mod invariants;
mod io;
mod keyspaces;
mod members;
mod reads;
mod repair;
mod replication;
mod rights;
mod schemas;
mod shared;
mod snapshots;
mod sweeps;
mod timestamps;
mod txn;
mod writes;

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use kv_types::access::{Access, Act, Caller};
use kv_types::cluster::{ClusterMap, Identity};
use kv_types::level::FormatLevel;
use kv_types::runs::Runs;
use kv_types::storage::Recovered;
use kv_types::time::Instant;
use kv_types::wire::ClientRequest;

use crate::observe::Stage;
use blocking::Blocking;
use contact::{confirm, silence};
use deadlocks::Deadlocks;
use eventual::Eventual;
use keyspaces::Catalogs;
use members::forward::Forwards;
use members::map::Maps;
use members::moves::Moves;
use members::runs::Copies;
use members::upgrade::Upgrade;
use members::{gossip, handover, map};
use reads::at_leader::LeaderReads;
use reads::at_replica::ReplicaReads;
use repair::latent::LatentDamage;
use repair::ranges::RangeRepair;
use repair::thawing::Thawing;
use replication::Replication;
use rights::Rights;
use schemas::Schemas;
use shared::Core;
use shared::phase::Phase;
use snapshots::Snapshots;
use sweeps::Sweeps;
use timestamps::oracle::Oracle;
use txn::Transactions;

pub use crate::raft::{LeaseConfig, Limits, Timings};
pub use config::{ConfigError, ConfigErrors, LEADER_PAUSE, NodeConfig};
pub use io::{Arrival, Budget, Event, IgnoreReason, LinkState, Output, Start, TimerReason};
pub use kv_types::availability::REACHABLE_WITHIN;
pub use kv_types::status::{PeerStatus, ShardStatus, Status};

/// One node: the state that all parts share, and the state of each part that has any.
#[derive(Debug)]
pub struct Node {
    core: Core,
    replication: Replication,
    oracle: Oracle,
    leader_reads: LeaderReads,
    replica_reads: ReplicaReads,
    transactions: Transactions,
    deadlocks: Deadlocks,
    blocking: Blocking,
    eventual: Eventual,
    catalogs: Catalogs,
    schemas: Schemas,
    rights: Rights,
    sweeps: Sweeps,
    snapshots: Snapshots,
    latent_damage: LatentDamage,
    range_repair: RangeRepair,
    thawing: Thawing,
    maps: Maps,
    moves: Moves,
    forwards: Forwards,
    copies: Copies,
    upgrade: Upgrade,
}

impl Node {
    /// Creates a node from the state that its store recovered. The caller must drain its outputs.
    ///
    /// # Errors
    /// If the configuration cannot work, or the data directory belongs to another one. *Nothing was
    /// changed.*
    pub fn new(
        config: NodeConfig,
        recovered: Recovered,
        start: Start,
    ) -> Result<Self, ConfigErrors> {
        config.validate()?;
        check_identity(&config, &recovered.identity)?;
        let mut node = Self {
            replication: Replication::default(),
            oracle: Oracle::new(start.now),
            leader_reads: LeaderReads::default(),
            replica_reads: ReplicaReads::default(),
            transactions: Transactions::default(),
            deadlocks: Deadlocks::default(),
            blocking: Blocking::default(),
            eventual: Eventual::default(),
            catalogs: Catalogs::default(),
            schemas: Schemas::default(),
            rights: Rights::new(),
            sweeps: Sweeps::default(),
            snapshots: Snapshots::default(),
            latent_damage: LatentDamage::default(),
            range_repair: RangeRepair::default(),
            thawing: Thawing::default(),
            maps: Maps::default(),
            moves: Moves::default(),
            forwards: Forwards::default(),
            copies: Copies::default(),
            upgrade: Upgrade::new(recovered.identity.lock),
            core: Core::new(config, recovered.identity, start),
        };
        node.core.level =
            recovered.groups.values().map(|group| group.level).fold(node.core.level, Ord::max);
        let is_set_aside =
            node.core.identity.repair.as_ref().is_some_and(|repair| repair.is_set_aside);
        let is_removed =
            node.core.identity.map.as_ref().is_some_and(|map| map.is_removed(node.core.config.id));
        match recovered.damage {
            Some(damage) if !is_set_aside => node.become_suspect(damage),
            // It would never learn of its removal a second time, and has nothing to repair.
            _ if is_removed => map::stay_removed(&mut node.core),
            Some(damage) => {
                node.core.outbox.push(Output::Event(Event::Damaged(damage)));
                node.start_replicas(recovered.groups);
            }
            None if node.core.identity.cluster.is_some() => node.start_replicas(recovered.groups),
            None => {}
        }
        node.step(start.now, [Arrival::Timeout]);
        mark!(Started);
        Ok(node)
    }

    /// Takes all that has arrived, in order, as one step with one append and one frame per peer. Never fails or
    /// blocks. The caller must then drain [`Node::poll_output`], and must read `now` after the last arrival: the
    /// promises of a voter must not begin earlier.
    pub fn step(&mut self, now: Instant, arrivals: impl IntoIterator<Item = Arrival>) {
        self.advance(now);
        arrivals.into_iter().for_each(|arrival| self.on_arrival(arrival));
        self.settle();
        self.rights.expire_tokens(&self.core);
    }

    fn advance(&mut self, now: Instant) {
        let before = self.core.now;
        self.core.advance(now);
        if self.core.notice_gap(before) {
            let length = self.core.now.saturating_since(before);
            self.oracle.on_gap(length);
            self.catalogs.on_gap(length);
        }
    }

    fn on_arrival(&mut self, arrival: Arrival) {
        match arrival {
            Arrival::Request { handle, body, context, waited } => {
                let body: ClientRequest = body.normalized();
                if self.core.admit((handle, &body), &context, waited) {
                    self.on_request((handle, context.caller.unwrap_or(Caller::ANONYMOUS)), body);
                }
            }
            Arrival::WallClock(unix_time) => self.core.set_wall_clock(self.core.now, unix_time),
            Arrival::Runs(runs, began) => self.copies.begin(&mut self.core, *runs, began),
            Arrival::Access(access) => self.rights.on_stored(access),
            Arrival::Load(load) => self.moves.spreading.on_load(&mut self.core, load),
            Arrival::Stopping => {
                planted!(StopsWithoutHandover, return);
                self.core.is_stopping = true;
                handover::balance_leaders(&mut self.core, &self.moves.spreading);
            }
            Arrival::Zone(zone) => self.core.own_zone = Some(zone),
            Arrival::Host(host) => self.core.host = *host,
            Arrival::ReplyTimes(times) => {
                self.core.recorder.current.stages[Stage::Reply as usize].add(&times)
            }
            arrival if matches!(self.core.phase, Phase::Suspect(_)) => {
                self.on_arrival_while_suspect(arrival)
            }
            Arrival::Timeout => self.on_timeout(),
            Arrival::Receive(frame) => self.on_frame(frame),
            Arrival::Stored(reply) => self.on_stored(reply),
            Arrival::Found(map) => self.on_found(map),
            Arrival::Link { peer, state } => confirm::on_link(&mut self.core, peer, state),
        }
    }

    /// The next output; none once all are drained.
    pub fn poll_output(&mut self) -> Option<Output> {
        if !matches!(self.core.outbox.outputs.front()?, Output::Reply { .. } | Output::Send(_)) {
            return self.core.outbox.outputs.pop_front();
        }
        // Outputs are large, so the next one is completed where it lies.
        let mut outputs: VecDeque<Output> = mem::take(&mut self.core.outbox.outputs);
        while outputs.front_mut().is_some_and(|output| !self.complete(output)) {
            outputs.pop_front();
        }
        self.core.outbox.outputs = outputs;
        self.core.outbox.outputs.pop_front()
    }

    /// Adds what depends on the moment at which an output leaves. Returns false if it must not leave.
    fn complete(&mut self, output: &mut Output) -> bool {
        if let Output::Reply { handle, body } = output {
            self.rights.on_reply(*handle, body);
            body.add_access_extras();
        }
        let Output::Send(frame) = output else { return true };
        if !self.copies.keeps_out() {
            self.core.tell_clock(frame);
        }
        self.copies.stamp(&self.core, frame)
    }

    /// The time of the next call with [`Arrival::Timeout`]. After a drain it is later than the last
    /// `now`.
    pub fn poll_timeout(&self) -> Option<(Instant, TimerReason)> {
        // Drivers ask after every step, so the timers are compared as they come, without a list.
        let mut first: Option<(Instant, TimerReason)> = silence::deadline(&self.core);
        let mut offer = |at: Instant, reason: TimerReason| {
            if first.is_none_or(|first| (at, reason) < first) {
                first = Some((at, reason));
            }
        };
        if let Phase::Forming(formation) = &self.core.phase {
            offer(formation.query_at, TimerReason::Formation);
        }
        let groups = [
            self.core.deadlines.first().copied(),
            self.core.lazy_followers.deadline(),
            self.replication.deferrals.deadline(),
        ];
        for (at, shard) in groups.iter().flatten() {
            offer(*at, TimerReason::Raft(*shard));
        }
        if let Some((at, shard)) = self.sweeps.next() {
            offer(at, TimerReason::Sweep(shard));
        }
        let mut offer = |at: Option<Instant>, reason: TimerReason| {
            if let Some(at) = at {
                offer(at, reason);
            }
        };
        offer(self.core.rounds.deadline(), TimerReason::Heartbeat);
        offer(self.moves.slowness.deadline(), TimerReason::Heartbeat);
        offer(self.forwards.deadline(), TimerReason::Forward);
        offer(gossip::deadline(&self.core), TimerReason::Gossip);
        offer(self.core.stamps.deadline(), TimerReason::Oracle);
        offer(self.transactions.tick_at, TimerReason::Transactions);
        offer(self.deadlocks.deadline(), TimerReason::Transactions);
        offer(self.replica_reads.deadline(), TimerReason::SafeTime);
        offer(self.eventual.tick_at, TimerReason::Eventual);
        offer(self.blocking.tick_at, TimerReason::Meetings);
        offer(self.copies.deadline(), TimerReason::Verdicts);
        first
    }

    /// The input that a driver may still feed.
    pub fn budget(&self) -> Budget {
        Budget {
            request_bytes: if self.pauses_requests() { 0 } else { self.core.pending_bytes.left() },
        }
    }

    /// Returns whether the budget is zero for a moment, because the node measures its response time without load.
    pub fn pauses_requests(&self) -> bool {
        self.moves.slowness.pauses_requests(&self.core)
    }

    /// After [`Arrival::Stopping`]: returns whether the node can exit without causing an election.
    pub fn has_handed_over(&self) -> bool {
        handover::has_handed_over(&self.core)
    }

    /// The identity of the node.
    pub fn identity(&self) -> &Identity {
        &self.core.identity
    }

    /// The newest map that the node knows; none before the cluster is formed.
    pub fn map(&self) -> Option<&ClusterMap> {
        self.core.map.as_ref()
    }

    /// The milliseconds by which this machine's clock is ahead of those of the members; zero unless it is wrong.
    pub fn clock_error_ms(&self) -> i64 {
        self.core.certain_clock_error().unwrap_or(0)
    }

    /// The newest zones that the node knows.
    pub fn zones(&self) -> &kv_types::zones::Zones {
        self.core.zones()
    }

    /// The users and roles by which the node judges requests; none while it has no copy.
    pub fn access(&self) -> Option<&Arc<Access>> {
        self.rights.access()
    }

    /// The same, if they are to be stored. The driver reports that by [`Arrival::Access`].
    pub fn unstored_access(&self) -> Option<&Arc<Access>> {
        self.rights.unstored()
    }

    /// The line of the audit for the reply that [`Node::poll_output`] has just returned.
    pub fn poll_act(&mut self) -> Option<Act> {
        self.rights.act.take()
    }

    /// The runs, if they are to be stored: a driver asks after each timeout, and with `is_last` before it ends. Nothing
    /// waits for that write.
    pub fn take_runs(&mut self, is_last: bool) -> Option<Runs> {
        self.copies.runs_to_store(&mut self.core, is_last)
    }
}

fn check_identity(config: &NodeConfig, identity: &Identity) -> Result<(), ConfigErrors> {
    let mut errors = Vec::new();
    if identity.node != config.id || identity.cluster_name != config.cluster_name {
        errors.push(ConfigError::OtherDirectory {
            node: identity.node,
            cluster_name: identity.cluster_name.clone(),
        });
    }
    // The option stays in the configuration of a member, for which it no longer matters.
    if identity.cluster.is_none() && config.first_level < FormatLevel::OLDEST {
        errors.push(ConfigError::OldLevel { level: config.first_level });
    }
    if errors.is_empty() { Ok(()) } else { Err(ConfigErrors(errors)) }
}
