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
        let peers = self.links.iter().map(|(node, link)| {
            let mut contact = PeerContact::default();
            contact.node = *node;
            contact.silent_micros = link.heard_at.map(age);
            contact.unanswered_micros = link.echo.unanswered_since().map_or(0, age);
            contact.round_trip_micros = micros(link.echo.round_trip());
            contact
        });
        let shards = self.replicas.keys().copied();
        let (hint_count, stray_count) = self.eventual.backlog();
        let mut report = Report::default();
        report.twins = self.witness.as_ref().map(|it| it.twins(self.now)).unwrap_or_default();
        report.hint_count = hint_count;
        report.stray_count = stray_count;
        report.unix_ms = Some(self.own_wall().as_millis() as u64);
        report.uptime_seconds = self.now.saturating_since(self.started_at).as_secs();
        report.host = self.host.clone();
        report.history = self.recorder.history.iter().cloned().collect();
        report.unsynced_micros = self.disk.unsynced_since().map_or(0, age);
        report.peers = peers.collect();
        report.slow = waiting.chain(self.recorder.slow.iter().cloned()).collect();
        report.locks = self.recorder.hot_locks(self.now);
        report.request_count = requests().len() as u64;
        report.lock_waiter_count =
            requests().filter(|watch| watch.stage == Stage::Lock).count() as u64;
        report.in_doubt_count = led().map(|it| it.locking.transactions.prepared.len() as u64).sum();
        report.in_doubt_micros =
            led().filter_map(|it| it.locking.in_doubt_since()).min().map_or(0, age);
        report.diverged = shards.filter(|shard| self.check_states(*shard).is_err()).collect();
        report
    }

    pub(in crate::node) fn report_reply(&self) -> ClientReply {
        ClientReply::Report(Box::new(self.status()), Box::new(self.report()))
    }
}
