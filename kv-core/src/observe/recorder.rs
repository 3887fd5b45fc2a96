//! The measurements that a node keeps, all of them within fixed limits.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::ToString as _;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::mem;
use core::time::Duration;

use kv_types::id::{LogIndex, RequestHandle, ShardId};
use kv_types::time::Instant;

use super::stopwatch::{Obstacle, Stopwatch};
use super::{
    Ending, HotLock, RECENT_SECONDS, Second, SlowOperation, Span, Stage, Totals, shown_key,
};
use crate::tables::SerialMap;

const SECOND: Duration = Duration::from_secs(1);
/// The length of the history.
const HISTORY_SECONDS: usize = 120;
/// The length of the log of slow requests.
const SLOW_MAX: usize = 128;
/// The most slow requests of one second in that log. A stall makes thousands with the same cause.
const SLOW_PER_SECOND_MAX: u64 = 8;
/// The most keys whose waits are summed up within a second.
const LOCKS_MAX: usize = 16;
/// Limit on the spans that wait for the driver, and on those of entries that are not applied.
const SPANS_MAX: usize = 4_096;
/// The time after which a follower stops waiting for a traced entry.
const ENTRY_PATIENCE: Duration = Duration::from_secs(60);

/// The waits for one key.
#[derive(Clone, Debug)]
struct Waits {
    shard: ShardId,
    last: Obstacle,
    count: u64,
    nanos: u64,
}

/// The keys with the longest waits. Another key takes the place of the one with the shortest.
#[derive(Debug, Default)]
struct Contention(Vec<Waits>);

impl Contention {
    /// Adds the present stage of a request, if that is a wait for a lock.
    fn note(&mut self, now: Instant, watch: &Stopwatch) {
        if let (Stage::Lock, Some(obstacle)) = (watch.stage, &watch.obstacle) {
            self.add_one(watch.shard, obstacle, watch.lap_nanos(now));
        }
    }

    #[cold]
    fn add_one(&mut self, shard: ShardId, obstacle: &Obstacle, nanos: u64) {
        self.add(Waits { shard, last: obstacle.clone(), count: 1, nanos });
    }

    fn add(&mut self, more: Waits) {
        if let Some(known) = self.0.iter_mut().find(|known| known.last.key == more.last.key) {
            known.last.holder = more.last.holder.or(known.last.holder);
            known.count += more.count;
            known.nanos += more.nanos;
            return;
        }
        if self.0.len() == LOCKS_MAX {
            self.0.sort_unstable_by_key(|waits| Reverse(waits.nanos));
            self.0.pop();
        }
        self.0.push(more);
    }
}

/// The measurements of a node.
///
/// - A request has a stopwatch from its arrival to its answer, and no longer.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    pub(crate) requests: SerialMap<RequestHandle, Box<Stopwatch>>,
    /// As follower: the entries of traced requests.
    pub(crate) entries: BTreeMap<(ShardId, LogIndex), Stopwatch>,
    /// The counts of the present second.
    pub(crate) current: Totals,
    /// The end of the present second.
    pub(crate) second_ends_at: Instant,
    earlier: Totals,
    /// The last whole seconds, the newest first.
    pub(crate) history: VecDeque<Second>,
    /// The waits that have ended in the present second.
    contention: Contention,
    /// The same of the seconds before, the newest first.
    contentions: VecDeque<Contention>,
    /// The log of slow requests, the newest first.
    pub(crate) slow: VecDeque<SlowOperation>,
    /// The number of them that the driver has not taken.
    untold_count: usize,
    pub(crate) spans: VecDeque<Span>,
    /// The number of spans so far.
    pub(crate) span_count: u64,
}

impl Recorder {
    pub(crate) fn new(now: Instant) -> Self {
        Self { second_ends_at: now + SECOND, ..Self::default() }
    }

    /// Moves the seconds that are over into the history.
    pub(crate) fn turn(&mut self, now: Instant) {
        self.second_ends_at = self.second_ends_at.max(now - SECOND * HISTORY_SECONDS as u32);
        while now >= self.second_ends_at {
            self.second_ends_at = self.second_ends_at + SECOND;
            let second = mem::take(&mut self.current);
            self.earlier.add(&second);
            self.history.truncate(HISTORY_SECONDS - 1);
            self.history.push_front(second.summary());
            self.contentions.truncate(RECENT_SECONDS - 1);
            self.contentions.push_front(mem::take(&mut self.contention));
        }
        self.entries.retain(|_, watch| now < watch.begun_at + ENTRY_PATIENCE);
    }

    /// The counts since the start.
    pub(crate) fn totals(&self) -> Totals {
        let mut totals = self.earlier.clone();
        totals.add(&self.current);
        totals
    }

    /// Lets a request begin a stage. Returns its stopwatch, if it has one.
    pub(crate) fn enter(
        &mut self,
        now: Instant,
        request: impl Into<Option<RequestHandle>>,
        stage: Stage,
    ) -> Option<&mut Stopwatch> {
        let watch = self.requests.get_mut(&request.into()?)?;
        self.contention.note(now, watch);
        watch.enter(now, stage);
        Some(watch)
    }

    /// Lets a request begin to wait for a lock.
    pub(crate) fn block(
        &mut self,
        now: Instant,
        request: impl Into<Option<RequestHandle>>,
        obstacle: Option<Obstacle>,
    ) {
        if let Some(watch) = self.enter(now, request, Stage::Lock) {
            watch.obstacle = obstacle.map(Into::into);
        }
    }

    /// Counts a request that is answered. Returns its time.
    pub(crate) fn count(
        &mut self,
        now: Instant,
        watch: &mut Stopwatch,
        ending: Ending,
    ) -> Duration {
        self.contention.note(now, watch);
        watch.enter(now, Stage::Reply);
        let whole = watch.since.as_nanos() - watch.begun_at.as_nanos();
        assert_eq!(watch.nanos.iter().sum::<u64>(), whole, "the stages add up to the whole");
        if let Some(operation) = watch.operation.filter(|_| watch.weight > 0) {
            self.current.durations[operation as usize].record(whole, watch.weight);
            self.current.endings[operation as usize][ending as usize] += watch.weight;
            for (stage, nanos) in self.current.stages.iter_mut().zip(&watch.nanos) {
                if *nanos > 0 {
                    stage.record(*nanos, watch.weight);
                }
            }
        }
        Duration::from_nanos(whole)
    }

    /// Counts a slow request. Returns whether the log takes it.
    pub(crate) fn count_slow(&mut self) -> bool {
        self.current.slow_count += 1;
        self.current.slow_count <= SLOW_PER_SECOND_MAX
    }

    pub(crate) fn log_slow(&mut self, slow: SlowOperation) {
        self.slow.truncate(SLOW_MAX - 1);
        self.slow.push_front(slow);
        self.untold_count = (self.untold_count + 1).min(SLOW_MAX);
    }

    /// The oldest entry of the log that the driver has not taken.
    pub(crate) fn poll_slow(&mut self) -> Option<&SlowOperation> {
        self.untold_count = self.untold_count.checked_sub(1)?;
        self.slow.get(self.untold_count)
    }

    pub(crate) fn has_room_for_span(&self) -> bool {
        self.spans.len() + self.entries.len() < SPANS_MAX
    }

    /// The keys with the longest waits of the last seconds, those that go on included.
    pub(crate) fn hot_locks(&self, now: Instant) -> Vec<HotLock> {
        let mut all = Contention::default();
        let seconds = self.contentions.iter().rev().chain([&self.contention]);
        seconds.flat_map(|second| &second.0).for_each(|waits| all.add(waits.clone()));
        self.requests.values().for_each(|watch| all.note(now, watch));
        let shown = |Waits { shard, last, count, nanos }| {
            let mut lock = HotLock::default();
            lock.shard = shard;
            lock.key = Some(shown_key(&last.key.bytes));
            lock.holder = last.holder.map(|holder| holder.to_string());
            lock.wait_count = count;
            lock.waited_micros = nanos / 1_000;
            lock
        };
        all.0.into_iter().map(shown).collect()
    }
}
