//! The time of one request.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use kv_types::id::ShardId;
use kv_types::op::Key;
use kv_types::time::Instant;
use kv_types::txn::TxnId;

use super::{Operation, Stage, TraceParent};

/// A lock for which a request waits.
#[derive(Clone, Debug)]
pub(crate) struct Obstacle {
    /// The key, or the first key of a range.
    pub(crate) key: Key,
    /// The transaction that was first in the way; none if only plain writes were.
    pub(crate) holder: Option<TxnId>,
}

/// The span of a traced request.
#[derive(Debug)]
pub(crate) struct Traced {
    pub(crate) parent: TraceParent,
    pub(crate) id: u64,
    /// The stages that are over, in order.
    pub(crate) laps: Vec<(Stage, Duration)>,
}

/// The time of one request.
///
/// - `nanos` add up to the time from `begun_at` to `since`.
#[derive(Debug)]
pub(crate) struct Stopwatch {
    /// The request; none for a traced entry at a follower.
    pub(crate) operation: Option<Operation>,
    /// The number of operations that it stands for.
    pub(crate) weight: u64,
    pub(crate) shard: ShardId,
    pub(crate) key: Option<Key>,
    pub(crate) begun_at: Instant,
    /// The present stage.
    pub(crate) stage: Stage,
    /// The beginning of the present stage.
    pub(crate) since: Instant,
    /// The time in each stage before the present one.
    pub(crate) nanos: [u64; Stage::COUNT],
    pub(crate) obstacle: Option<Box<Obstacle>>,
    pub(crate) trace: Option<Box<Traced>>,
}

impl Stopwatch {
    pub(crate) fn start(now: Instant, operation: Option<Operation>, shard: ShardId) -> Self {
        Self {
            operation,
            weight: 1,
            shard,
            key: None,
            begun_at: now,
            stage: Stage::Waiting,
            since: now,
            nanos: [0; Stage::COUNT],
            obstacle: None,
            trace: None,
        }
    }

    /// Makes the request the span `id` of a trace.
    pub(crate) fn trace(&mut self, parent: TraceParent, id: u64) {
        self.trace = Some(Box::new(Traced { parent, id, laps: Vec::new() }));
    }

    /// Ends the present stage, and begins the next one.
    pub(crate) fn enter(&mut self, now: Instant, stage: Stage) {
        let nanos = self.lap_nanos(now);
        if !(self.stage == Stage::Timestamp && planted!(StageLeftOut)) {
            self.nanos[self.stage as usize] += nanos;
        }
        if let Some(trace) = self.trace.as_mut().filter(|_| nanos > 0) {
            trace.laps.push((self.stage, Duration::from_nanos(nanos)));
        }
        (self.stage, self.since) = (stage, self.since.max(now));
    }

    /// The time in the present stage.
    pub(crate) fn lap_nanos(&self, now: Instant) -> u64 {
        now.as_nanos().saturating_sub(self.since.as_nanos())
    }

    /// The time in each stage so far.
    pub(crate) fn stages(&self, now: Instant) -> [(Stage, u64); Stage::COUNT] {
        let mut stages = Stage::ALL.map(|stage| (stage, self.nanos[stage as usize]));
        stages[self.stage as usize].1 += self.lap_nanos(now);
        stages
    }

    /// The stage that has taken longest so far.
    pub(crate) fn longest(&self, now: Instant) -> Stage {
        self.stages(now).into_iter().max_by_key(|(_, nanos)| *nanos).map_or(self.stage, |it| it.0)
    }

    /// The key for people: the locked one if the request had to wait.
    pub(crate) fn shown_key(&self) -> Option<alloc::string::String> {
        let key = self.obstacle.as_ref().map(|obstacle| &obstacle.key).or(self.key.as_ref())?;
        Some(super::shown_key(&key.bytes))
    }
}
