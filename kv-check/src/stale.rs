//! Stale reads, which need no search: every write that a read could have seen was overwritten before it began.
//!
//! This is the condition for a regular register (Lamport, "On interprocess communication", 1986), except that a read
//! of another value also proves an overwrite. It takes O(n log n), however hard the rest of the history is.

use rustc_hash::FxHashMap;

use crate::history::{Expect, MicroOp, Observed};
use crate::operation::{Operation, Outcome};

/// The value of an empty register.
pub(crate) const ABSENT: i64 = i64::MIN;
/// The end of an operation whose outcome is unknown.
pub(crate) const OPEN: usize = usize::MAX;

/// What an operation does to one register.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Touch {
    /// The operation's place in the caller's list.
    pub(crate) place: usize,
    pub(crate) invoked: usize,
    pub(crate) completed: usize,
    /// True if its completion revealed that it had no effect. Until then it may explain a read.
    pub(crate) has_failed: bool,
    /// The value that it certainly found.
    pub(crate) found: Option<i64>,
    /// The value that it may have written.
    pub(crate) written: Option<i64>,
    /// The value that the register certainly had after it.
    pub(crate) left: Option<i64>,
}

/// A read and the proof that it is stale, as places of operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stale {
    pub(crate) read: usize,
    pub(crate) value: i64,
    /// An operation with another value, after all sources and before the read; none if the read has no source at all.
    pub(crate) overwrite: Option<usize>,
    /// The last source to complete; none for the initial state.
    pub(crate) source: Option<usize>,
}

/// The writes of one value that have been invoked.
#[derive(Default)]
struct Sources<'t> {
    last: Option<&'t Touch>,
    failing_count: usize,
}

/// The stale read that completes first.
pub(crate) fn find(touches: &[Touch]) -> Option<Stale> {
    let mut events: Vec<(usize, usize)> = Vec::with_capacity(2 * touches.len());
    for (number, touch) in touches.iter().enumerate() {
        events.push((touch.invoked, number));
        events.extend((touch.completed != OPEN).then_some((touch.completed, number)));
    }
    events.sort_unstable();
    let mut sources: FxHashMap<i64, Sources<'_>> = FxHashMap::default();
    // Of the completed operations, the last to be invoked, and the last that has left another value than that one.
    let mut latest: [Option<&Touch>; 2] = [None; 2];
    let mut overwrites: Vec<Option<&Touch>> = vec![None; touches.len()];
    for (time, number) in events {
        let touch = &touches[number];
        let own = touch.written.map(|value| sources.entry(value).or_default());
        if time == touch.invoked {
            overwrites[number] =
                latest.into_iter().flatten().find(|other| other.left != touch.found);
            match own {
                Some(own) if touch.has_failed => own.failing_count += 1,
                Some(own) if own.last.is_none_or(|last| last.completed < touch.completed) => {
                    own.last = Some(touch)
                }
                _ => {}
            }
            continue;
        }
        if let Some(own) = own.filter(|_| touch.has_failed) {
            own.failing_count -= 1;
        }
        if let Some(value) = touch.found {
            let Sources { last, failing_count } = *sources.entry(value).or_default();
            let overwrite = overwrites[number];
            let is_possible = match (last, overwrite) {
                (Some(source), Some(overwrite)) => source.completed > overwrite.invoked,
                (Some(_), None) => true,
                (None, overwrite) => value == ABSENT && overwrite.is_none(),
            };
            if !is_possible && failing_count == 0 {
                let overwrite = overwrite.filter(|_| last.is_some() || value == ABSENT);
                let [overwrite, source] =
                    [overwrite, last].map(|other| other.map(|other| other.place));
                return Some(Stale { read: touch.place, value, overwrite, source });
            }
        }
        if touch.left.is_some() {
            remember(&mut latest, touch);
        }
    }
    None
}

fn remember<'t>([first, second]: &mut [Option<&'t Touch>; 2], touch: &'t Touch) {
    let is_newer = |other: &Option<&Touch>| other.is_none_or(|other| other.invoked < touch.invoked);
    let is_same = first.is_some_and(|first| first.left == touch.left);
    if is_newer(first) {
        let previous = first.replace(touch);
        if !is_same {
            *second = previous;
        }
    } else if !is_same && is_newer(second) {
        *second = Some(touch);
    }
}

/// The operations of a key that were invoked before the event at `cut`.
pub(crate) fn touches(operations: &[Operation<'_>], cut: usize) -> Vec<Touch> {
    let visible =
        operations.iter().enumerate().take_while(|(_, operation)| operation.invoked() < cut);
    visible.map(|(place, operation)| touch(place, operation, cut)).collect()
}

fn touch(place: usize, operation: &Operation<'_>, cut: usize) -> Touch {
    let completed = operation.completed().filter(|event| *event < cut);
    let outcome = if completed.is_some() { operation.outcome() } else { Outcome::Unknown };
    let seen = i64::from(operation.sees);
    let written = match operation.request {
        MicroOp::Get { .. } => None,
        MicroOp::Delete { .. } => Some(ABSENT),
        MicroOp::Put { .. } | MicroOp::Cas { .. } => Some(i64::from(operation.writes)),
    };
    let (found, left) = match outcome {
        Outcome::Ok(MicroOp::Get { value: Observed::Value(_), .. }) => (Some(seen), Some(seen)),
        Outcome::Ok(
            MicroOp::Get { value: Observed::Absent, .. }
            | MicroOp::Delete { existed: Some(false), .. },
        ) => (Some(ABSENT), Some(ABSENT)),
        Outcome::Ok(MicroOp::Put { .. } | MicroOp::Delete { .. }) => (None, written),
        Outcome::Ok(MicroOp::Cas { applied: Some(true), expect, .. }) => match expect {
            Expect::Value(_) => (Some(seen), written),
            Expect::Absent => (Some(ABSENT), written),
            Expect::Version(_) => (None, written),
        },
        _ => (None, None),
    };
    let has_failed = matches!(
        outcome,
        Outcome::Failed
            | Outcome::Ok(
                MicroOp::Cas { applied: Some(false), .. }
                    | MicroOp::Delete { existed: Some(false), .. }
            )
    );
    let completed = completed.filter(|_| !matches!(outcome, Outcome::Unknown)).unwrap_or(OPEN);
    Touch { place, invoked: operation.invoked(), completed, has_failed, found, written, left }
}

impl Stale {
    /// The read, the overwrite and all writes of the value. No other write can give these an order.
    pub(crate) fn conflict(&self, touches: &[Touch]) -> Vec<usize> {
        let writes = touches.iter().filter(|touch| touch.written == Some(self.value));
        let mut places: Vec<usize> =
            writes.map(|touch| touch.place).chain(self.overwrite).collect();
        places.push(self.read);
        places.sort_unstable();
        places.dedup();
        places
    }
}
