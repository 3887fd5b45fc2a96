//! The node's account of its work.

use alloc::boxed::Box;
use alloc::string::ToString as _;
use alloc::sync::Arc;
use core::time::Duration;

use kv_types::id::{NodeId, ShardId, Term, Timestamp};
use kv_types::keyspace::Catalog;
use kv_types::lease;
use kv_types::machine::LocalSummary;
use kv_types::status::{ShardStatus, Status};
use kv_types::time::Instant;
use kv_types::wire::{ClientReply, Refusal};

use crate::node::Node;
use crate::node::members::gossip;
use crate::node::shared::Core;
use crate::node::shared::replica::Replica;
use crate::observe::{
    Demotion, Holdup, IndexReport, PeerContact, Ports, Report, SlowOperation, Span, Stage, Totals,
};

/// The most requests that a report shows while they still wait.
const WAITING_MAX: usize = 8;
/// The most corrupt ranges that it shows.
const CORRUPT_RANGES_MAX: usize = 100;

impl Node {
    /// The counts since the node started.
    pub fn totals(&self) -> Totals {
        self.core.recorder.totals()
    }

    /// The recent work of the node, as of its last step.
    pub fn report(&self) -> Report {
        let micros = |time: Duration| time.as_micros() as u64;
        let age = |since: Instant| micros(self.core.now.saturating_since(since));
        let requests = || self.core.recorder.requests.values();
        let waiting = requests()
            .filter(|watch| self.core.now >= watch.begun_at + self.core.config.slow_after);
        let waiting = waiting.take(WAITING_MAX).map(|watch| self.core.describe_slow(watch, None));
        let led = || self.core.replicas.values().filter(|replica| replica.is_leader());
        let peers = self.core.links.iter().map(|(node, link)| {
            let mut contact = PeerContact::default();
            contact.node = *node;
            contact.silent_micros = link.heard_at.map(age);
            contact.unanswered_micros = link.echo.unanswered_since().map_or(0, age);
            contact.round_trip_micros = micros(link.echo.round_trip());
            contact
        });
        let shards = self.core.replicas.keys().copied();
        let (hint_count, stray_count) = self.eventual.backlog();
        let mut report = Report::default();
        report.twins = self.copies.twins(&self.core);
        if self.core.is_meta_leader() {
            report.indexes = IndexReport::all(&self.schemas.view(&self.core));
        }
        // A cluster on one machine without users is somebody's own.
        let is_shared = |version: u64| version > 0 || self.core.host.ports != Ports::default();
        report.is_open = self.access().is_some_and(|it| it.is_open() && is_shared(it.version));
        report.hint_count = hint_count;
        report.stray_count = stray_count;
        report.unix_ms = Some(self.core.own_wall().as_millis() as u64);
        report.uptime_seconds = self.core.now.saturating_since(self.core.started_at).as_secs();
        report.host = self.core.host.clone();
        report.history = self.core.recorder.history.iter().cloned().collect();
        report.unsynced_micros = self.core.disk.unsynced_since().map_or(0, age);
        report.peers = peers.collect();
        report.slow = waiting.chain(self.core.recorder.slow.iter().cloned()).collect();
        report.locks = self.core.recorder.hot_locks(self.core.now);
        report.request_count = requests().len() as u64;
        report.lock_waiter_count =
            requests().filter(|watch| watch.stage == Stage::Lock).count() as u64;
        report.in_doubt_count = led().map(|it| it.locking.transactions.prepared.len() as u64).sum();
        report.in_doubt_micros =
            led().filter_map(|it| it.locking.in_doubt_since()).min().map_or(0, age);
        let summaries = self.core.replicas.values().filter_map(|replica| replica.summary.as_ref());
        report.expired_count = summaries.map(|summary| summary.expired.0).sum();
        report.watch_count = self.blocking.feeds.count() as u64;
        report.feed_holdup = feed_holdup(&self.core);
        report.catching_up = self.catching_up().collect();
        report.catch_up_restart_count = self.snapshots.retention.overrun_count;
        report.zones = Some(self.zones()).filter(|zones| zones.version.0 > 0).cloned();
        report.demotion = self.demotion();
        report.time = self.oracle.time(&self.core).map(|time| time.health());
        let has_diverged = |shard: &ShardId| {
            matches!(self.core.check_states(*shard), Err(Refusal::Diverged { .. }))
        };
        report.diverged = shards.filter(has_diverged).collect();
        let unfilled = self.eventual.summary().losses.unfilled.iter().map(|it| &it.range);
        let corrupt = self.core.corruption.ranges.iter().chain(unfilled).take(CORRUPT_RANGES_MAX);
        report.corrupt = corrupt.map(|range| self.core.describe(range)).collect();
        let lost = self.core.corruption.lost.iter().take(CORRUPT_RANGES_MAX);
        report.lost = lost.map(|range| self.core.describe(range)).collect();
        report.compaction = self.core.compaction;
        report.stalled = self.core.corruption.stalled.clone();
        report.corruption_count = self.core.corruption_count;
        report
    }

    /// The shards in which this node is a voter, but too far behind to help commit new writes.
    pub fn catching_up(&self) -> impl Iterator<Item = ShardId> {
        let lagging = self
            .core
            .replicas
            .iter()
            .filter(|(_, replica)| replica.group.is_catching_up(self.core.now));
        lagging.map(|(shard, _)| *shard)
    }

    /// The leaderships that this node is transferring, each with its target and the time at which it began.
    pub fn transfers(&self) -> impl Iterator<Item = (ShardId, NodeId, Instant)> {
        self.core.replicas.iter().filter_map(|(shard, Replica { group, .. })| {
            Some((*shard, group.heir()?, group.transfer_begun_at()?))
        })
    }

    /// The last time that this node gave up leadership because it was slow, if it still is or that was recently.
    pub fn demotion(&self) -> Option<Demotion> {
        self.moves.slowness.demotion(&self.core)
    }

    pub(super) fn report_reply(&self) -> ClientReply {
        ClientReply::Report(Box::new(self.status()), Box::new(self.report()))
    }

    /// The node's view of itself.
    pub fn status(&self) -> Status {
        let shards =
            self.core.replicas.iter().map(|(shard, Replica { group, store_applied, .. })| {
                ShardStatus {
                    shard: *shard,
                    role: group.role(),
                    term: group.term(),
                    leader: group.leader(),
                    configuration: group.configuration().clone(),
                    last: group.last(),
                    commit_index: group.commit_index(),
                    applied_index: *store_applied,
                    is_suspect: group.is_suspect(),
                }
            });
        Status {
            node: self.core.config.id,
            incarnation: self.core.identity.incarnation,
            cluster_name: self.core.identity.cluster_name.clone(),
            cluster: self.core.identity.cluster.as_ref().map(|cluster| cluster.id),
            damage: self.core.damage().cloned().map(Box::new),
            is_full: self.core.disk.is_full,
            shards: shards.collect(),
            peers: gossip::peer_statuses(&self.core),
            log: Box::new(self.core.log_counters),
            ignored_frame_count: self.core.ignored_frame_count,
            pending_bytes: self.core.pending_bytes.taken(),
        }
    }

    /// The last timestamp that this node issued as leader of the meta group, with its term.
    pub fn last_issued(&self) -> Option<(Term, Timestamp)> {
        self.oracle.last_issued()
    }

    /// Returns whether the driver is to end leases: some were made, and this node leads the meta group.
    pub fn reaps_leases(&self) -> bool {
        let summary = self.core.summary(ShardId::META).filter(|_| self.core.is_meta_leader());
        summary.zip(self.core.applied_schema(ShardId::META)).is_some_and(|(summary, schema)| {
            summary
                .catalog
                .keyspaces
                .iter()
                .any(|it| it.name == lease::KEYSPACE && schema.feed(it.id).is_some())
        })
    }

    /// The newest catalog that this node has heard of, including dropped keyspaces that are not purged yet.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.catalogs.newest()
    }

    /// The state of the node's own cells.
    pub fn local_summary(&self) -> &LocalSummary {
        self.eventual.summary()
    }

    /// The next entry of the log of slow requests, for the driver's own log.
    pub fn poll_slow(&mut self) -> Option<&SlowOperation> {
        self.core.recorder.poll_slow()
    }

    /// The next span that has ended. There are none unless the configuration asks for them.
    pub fn poll_span(&mut self) -> Option<Span> {
        self.core.recorder.spans.pop_front()
    }
}

/// The oldest prepared transaction of the node's leaders that writes in a keyspace with a feed.
fn feed_holdup(core: &Core) -> Option<Holdup> {
    let led = core.replicas.iter().filter(|(_, replica)| replica.is_leader());
    let doubts = led.flat_map(|(shard, replica)| {
        replica.locking.doubts.iter().filter_map(move |(txn, doubt)| {
            let (prepared, schema) =
                (replica.locking.transactions.prepared.get(txn)?, core.applied_schema(*shard)?);
            let has_feed = prepared
                .part
                .writes
                .iter()
                .any(|write| schema.records_changes(write.target().keyspace));
            has_feed.then_some((doubt.since, *txn, *shard, prepared.anchor))
        })
    });
    let (since, txn, shard, anchor) = doubts.min()?;
    let mut holdup = Holdup::default();
    (holdup.txn, holdup.shard, holdup.anchor) = (txn.to_string(), shard, anchor);
    holdup.micros = core.now.saturating_since(since).as_micros() as u64;
    Some(holdup)
}
