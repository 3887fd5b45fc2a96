//! The node's account of its work.

use alloc::boxed::Box;
use core::time::Duration;

use crate::node::Node;
use crate::observe::{Histogram, PeerContact, Report, Stage, Totals};
use crate::time::Instant;
use crate::wire::ClientReply;

/// The most requests that a report shows while they still wait.
const WAITING_MAX: usize = 8;

impl Node {
    /// Takes the times for which replies have waited for their sockets since the last call.
    pub(in crate::node) fn on_reply_times(&mut self, times: &Histogram) {
        self.recorder.current.stages[Stage::Reply as usize].add(times);
    }

    /// The counts since the node started.
    pub fn totals(&self) -> Totals {
        self.recorder.totals()
    }

    /// The recent work of the node, as of its last step.
    pub fn report(&self) -> Report {
        let micros = |time: Duration| time.as_micros() as u64;
        let age = |since: Instant| micros(self.now.saturating_since(since));
        let requests = || self.recorder.requests.values();
        let waiting =
            requests().filter(|watch| self.now >= watch.begun_at + self.config.slow_after);
        let waiting = waiting.take(WAITING_MAX).map(|watch| self.describe_slow(watch, None));
        let led = || self.replicas.values().filter(|replica| replica.is_leader());
        let peers = self.links.iter().map(|(node, link)| PeerContact {
            node: *node,
            silent_micros: link.heard_at.map(age),
            unanswered_micros: link.echo.unanswered_since().map_or(0, age),
            round_trip_micros: micros(link.echo.round_trip()),
        });
        let shards = self.replicas.keys().copied();
        let (hint_count, stray_count) = self.eventual.backlog();
        Report {
            twins: self.witness.as_ref().map(|it| it.twins(self.now)).unwrap_or_default(),
            hint_count,
            stray_count,
            unix_ms: Some(self.own_wall().as_millis() as u64),
            uptime_seconds: self.now.saturating_since(self.started_at).as_secs(),
            host: self.host.clone(),
            history: self.recorder.history.iter().cloned().collect(),
            unsynced_micros: self.disk.unsynced_since().map_or(0, age),
            peers: peers.collect(),
            slow: waiting.chain(self.recorder.slow.iter().cloned()).collect(),
            locks: self.recorder.hot_locks(self.now),
            request_count: requests().len() as u64,
            lock_waiter_count: requests().filter(|watch| watch.stage == Stage::Lock).count() as u64,
            in_doubt_count: led().map(|it| it.locking.transactions.prepared.len() as u64).sum(),
            in_doubt_micros: led()
                .filter_map(|it| it.locking.in_doubt_since())
                .min()
                .map_or(0, age),
            diverged: shards.filter(|shard| self.check_states(*shard).is_err()).collect(),
        }
    }

    pub(in crate::node) fn report_reply(&self) -> ClientReply {
        ClientReply::Report(Box::new(self.status()), Box::new(self.report()))
    }
}
