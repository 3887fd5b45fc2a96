//! The wall clock that a node goes by: its own, unless that is far from the median of all members.
//!
//! Nodes tell each other their clocks in frames that leave anyway. The last word of a member counts for as long as it
//! is one, moved on by the monotonic clock. Of two clocks that are far apart, the one nearer to cluster time counts.
//!
//! A step of cluster time cannot be undone, so it needs more than a median. The *agreed time* comes from recent
//! readings of a majority of the meta group's voters that lie close together. It is the lowest of them, so one right
//! clock among them keeps it from being ahead. The voters may be few, so they must also be a majority of all recent
//! readings, and no clock is enough by itself in a cluster of several. Once found, the agreed time moves on by the
//! monotonic clock, and so outlasts the loss of a voter.
//!
//! The monotonic clock can be wrong too, as when a virtual machine resumes on another host. All readings would jump
//! with it, and so confirm the jump. After a long gap between two steps, the node therefore waits for new readings.

use alloc::vec::Vec;
use core::time::Duration;

use kv_types::cluster_time::LAG_MS_MIN;
use kv_types::id::{NodeId, ShardId, Timestamp};
use kv_types::time::Instant;
use kv_types::values::Moment;
use kv_types::wire::{PeerFrame, PeerMessage};

use super::Core;
use super::phase::Phase;
use crate::node::{Event, Output};
use crate::oracle::Clocks;
use crate::tables::SortedMap;

/// The least time between two words to one member.
const TELL_PAUSE: Duration = Duration::from_millis(500);
/// The distance from the median up to which a node trusts its own clock.
const WRONG_MS: i64 = 1_000;
/// How long a clock must look wrong before that is reported. After a stall, such as a slow disk at the first start,
/// the queued readings of all peers are old, and the own clock seems to be ahead until fresh ones arrive.
const REPORT_AFTER: Duration = Duration::from_secs(5);
/// The distance up to which two clocks agree. A larger change of the own clock is a jump.
const AGREEMENT_MS: i64 = 2_000;
/// The distance from which a clock is wrong beyond doubt: no stall explains it.
const FAR_MS: u64 = 60_000;
/// The age up to which a reading counts for a new agreement.
const FRESH: Duration = Duration::from_secs(3);
/// A gap between two steps from which the monotonic clock is in doubt, unless heartbeats are that far apart.
const GAP_MIN: Duration = Duration::from_secs(5);

/// The clocks of the other members, each as its distance from the own monotonic one in milliseconds.
#[derive(Debug, Default)]
pub(crate) struct OtherClocks {
    offsets: SortedMap<NodeId, i64>,
    /// The range in which the own clock would be a median of all.
    middle: Option<[i64; 2]>,
    /// The arrival of each reading since the own clock last jumped.
    heard_at: SortedMap<NodeId, Instant>,
    /// The agreed time.
    agreed: Option<i64>,
    /// Cluster time, by the last timestamp that was noted.
    cluster: Option<i64>,
    /// The last jump of the own clock.
    pub(crate) jumped_at: Instant,
    /// True from a gap until the next reading. The old readings are still the best guess for that long.
    has_gap: bool,
    told_at: SortedMap<NodeId, Instant>,
    looks_wrong_since: Option<Instant>,
    is_wrong: bool,
}

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

impl Core {
    /// Sets the wall clock, as the time since 1970 (UTC) at `now`.
    pub(crate) fn set_wall_clock(&mut self, now: Instant, unix_time: Duration) {
        let expected: Duration = self.own_wall();
        (self.start.now, self.start.unix_time) = (now, unix_time);
        if unix_time.abs_diff(expected) > Duration::from_millis(AGREEMENT_MS.unsigned_abs()) {
            // The machine may have been suspended, which stops the monotonic clock that all readings rest on.
            self.forget_agreement(now);
        }
    }

    fn forget_agreement(&mut self, jumped_at: Instant) {
        self.other_clocks.heard_at.clear();
        self.other_clocks.agreed = None;
        self.other_clocks.jumped_at = jumped_at;
        self.seek_agreement();
    }

    /// Returns whether the time since the step at `before` is too long to trust, and if so, doubts all readings.
    pub(crate) fn notice_gap(&mut self, before: Instant) -> bool {
        planted!(MonotonicJumpTrusted, return false);
        if self.now < before + GAP_MIN.max(self.config.timings.heartbeat * 4) {
            return false;
        }
        self.other_clocks.has_gap = true;
        self.other_clocks.cluster = None;
        self.forget_agreement(self.now);
        true
    }

    /// The agreed time, if this process has seen an agreement since its clock last jumped.
    pub(crate) fn agreed_time(&self) -> Option<Duration> {
        planted!(StepsOnOwnClock, return Some(self.own_wall()));
        self.other_clocks.agreed.map(|offset| Duration::from_millis(self.reading_of(offset)))
    }

    /// The own clock and those of the members that were heard recently, in milliseconds since 1970.
    pub(crate) fn fresh_clocks(&self) -> Vec<(NodeId, u64)> {
        let OtherClocks { offsets, heard_at, .. } = &self.other_clocks;
        let is_fresh = |node: &NodeId| heard_at.get(node).is_some_and(|at| self.now <= *at + FRESH);
        let others = offsets.iter().filter(|(node, _)| is_fresh(node));
        let others = others.map(|(node, offset)| (*node, self.reading_of(*offset)));
        others.chain([(self.config.id, millis(self.own_wall()).cast_unsigned())]).collect()
    }

    /// Updates the agreed time, if the recent readings show one.
    pub(crate) fn seek_agreement(&mut self) {
        let Some(meta) = self.replicas.get(&ShardId::META) else { return };
        let clocks = self.fresh_clocks();
        let has_peers = self.links.keys().any(|node| *node != self.config.id);
        let has_majority = |lowest: &u64| {
            let near = *lowest..=lowest.saturating_add(AGREEMENT_MS.unsigned_abs());
            let count = clocks.iter().filter(|(_, unix_ms)| near.contains(unix_ms)).count();
            let is_confirmed = 2 * count > clocks.len() && (count > 1 || !has_peers);
            is_confirmed
                && meta.group.is_quorum(|voter| {
                    clocks.iter().any(|(node, unix_ms)| *node == voter && near.contains(unix_ms))
                })
        };
        if let Some(agreed) = clocks.iter().map(|(_, unix_ms)| *unix_ms).filter(has_majority).max()
        {
            self.other_clocks.agreed = Some(self.offset_of(Duration::from_millis(agreed)));
        }
    }

    /// The time that a clock with this offset shows now.
    fn reading_of(&self, offset: i64) -> u64 {
        (self.now.as_nanos() / 1_000_000).saturating_add_signed(offset)
    }

    /// The wall clock of this machine.
    pub(crate) fn own_wall(&self) -> Duration {
        self.start.unix_time.saturating_add(self.now.saturating_since(self.start.now))
    }

    /// The clocks for timestamps and lifetimes.
    pub(crate) fn clocks(&self) -> Clocks {
        let own: Duration = self.own_wall();
        let corrected = |error: i64| {
            Duration::from_millis(millis(own).saturating_sub(error).max(0).cast_unsigned())
        };
        Clocks { now: self.now, wall: self.clock_error().map_or(own, corrected) }
    }

    fn offset_of(&self, wall: Duration) -> i64 {
        millis(wall) - (self.now.as_nanos() / 1_000_000).cast_signed()
    }

    /// The milliseconds by which the own clock is ahead of the median, if it is wrong.
    fn clock_error(&self) -> Option<i64> {
        let own: i64 = self.offset_of(self.own_wall());
        let [low, high] = self.other_clocks.middle.or_else(|| self.break_tie(own))?;
        let error: i64 = own.saturating_sub(own.clamp(low, high));
        (error.saturating_abs() > WRONG_MS && !planted!(OwnClockFollowed)).then_some(error)
    }

    /// The only other clock, if it is far from the own one and cluster time is on its side. Otherwise the node with the
    /// wrong clock would see a lag, and stretch TTLs for it.
    fn break_tie(&self, own: i64) -> Option<[i64; 2]> {
        let OtherClocks { offsets, cluster, .. } = &self.other_clocks;
        let other: i64 =
            *offsets.values().next().filter(|other| other.abs_diff(own) > LAG_MS_MIN)?;
        // After a restart, the stored data tells roughly where cluster time was.
        let stored = || {
            let summaries = self.replicas.values().filter_map(|replica| replica.summary.as_ref());
            let newest =
                summaries.map(|summary| summary.newest.millis()).max().filter(|ms| *ms > 0)?;
            Some(self.offset_of(Duration::from_millis(newest)))
        };
        let cluster: i64 = cluster.or_else(stored)?;
        let is_right = other.abs_diff(cluster) < own.abs_diff(cluster);
        is_right.then_some([other; 2])
    }

    /// The error of the own clock, once it is certain.
    pub(crate) fn certain_clock_error(&self) -> Option<i64> {
        self.clock_error()
            .filter(|error| self.other_clocks.is_wrong || error.unsigned_abs() > FAR_MS)
    }

    /// Takes note of a recent timestamp.
    pub(crate) fn note_cluster_time(&mut self, at: Timestamp) {
        self.other_clocks.cluster = Some(self.offset_of(Duration::from_millis(at.millis())));
    }

    /// The moment of a timestamp that has just arrived.
    pub(crate) fn moment(&mut self, at: Timestamp) -> Moment {
        self.note_cluster_time(at);
        Moment::new(at, self.clocks().wall)
    }

    /// Adds the own clock to a frame that leaves, if that is due.
    pub(crate) fn tell_clock(&mut self, frame: &mut PeerFrame) {
        let told_at: Option<&Instant> = self.other_clocks.told_at.get(&frame.to);
        // The first timestamp of a cluster takes the clock as it is, and the first frames are often lost.
        if matches!(self.phase, Phase::Forming(_))
            || told_at.is_none_or(|at| *at + TELL_PAUSE <= self.now)
        {
            self.other_clocks.told_at.insert(frame.to, self.now);
            frame
                .messages
                .push(PeerMessage::Clock { unix_ms: millis(self.own_wall()).cast_unsigned() });
        }
    }

    pub(crate) fn on_clock(&mut self, from: NodeId, unix_ms: u64) {
        let offset: i64 = self.offset_of(Duration::from_millis(unix_ms));
        let OtherClocks { offsets, middle, has_gap, .. } = &mut self.other_clocks;
        if core::mem::take(has_gap) {
            offsets.clear();
        }
        offsets.insert(from, offset);
        offsets.retain(|node, _| self.links.is_empty() || self.links.contains_key(node));
        let mut sorted: Vec<i64> = offsets.values().copied().collect();
        sorted.sort_unstable();
        let count: usize = sorted.len();
        *middle = (count >= 2).then(|| [sorted[count / 2 - 1], sorted[count.div_ceil(2)]]);
        self.other_clocks.heard_at.insert(from, self.now);
        self.other_clocks.heard_at.retain(|_, at| self.now <= *at + FRESH);
        self.seek_agreement();
        let error_ms: Option<i64> = self.clock_error();
        let since: Instant = self.other_clocks.looks_wrong_since.unwrap_or(self.now);
        self.other_clocks.looks_wrong_since = error_ms.and(Some(since));
        let error_ms: Option<i64> = error_ms.filter(|_| since + REPORT_AFTER <= self.now);
        if core::mem::replace(&mut self.other_clocks.is_wrong, error_ms.is_some())
            != error_ms.is_some()
        {
            self.outbox.push(Output::Event(Event::ClockJudged { error_ms }));
        }
    }
}
