//! Calls over a range at a timestamp: the question to each shard, and the answer that is made of
//! theirs.
//!
//! Rows beyond the end of a page are kept for the scan that continues there at the same timestamp,
//! as of which nothing changes. If the deadline passes before the page is complete, its rows are
//! kept for the next try.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::ControlFlow;
use core::time::Duration;

use kv_types::access::Caller;
use kv_types::eventual::Subject;
use kv_types::id::{ShardId, Timestamp};
use kv_types::index::{Select, Selection};
use kv_types::op::{Direction, KeyRange, Page, PageLimit};
use kv_types::tables::SortedMap;
use kv_types::time::Instant;

use super::scan::{AHEAD_BYTES_MAX, Merge, Turn};
use super::{Answer, Call, CallError, CallId};

/// The number of scans of which rows are kept for the next page.
const AHEAD_SCANS_MAX: usize = 16;
/// The time after which kept rows are dropped, at the next call of the router.
const AHEAD_TIME_MAX: Duration = Duration::from_secs(60);

/// The rows that a call sees. Kept rows serve only calls with the same view.
#[derive(Clone, Debug, PartialEq, Eq)]
enum View {
    Strings {
        at: Timestamp,
    },
    Heads {
        at: Timestamp,
        string_bytes_max: u32,
        direction: Direction,
    },
    /// The question, without its range and limit.
    Select(Select),
}

impl View {
    fn of(call: &Call) -> Option<(Self, &KeyRange, PageLimit)> {
        if let Call::ScanAt { ref range, at, limit } = *call {
            return Some((Self::Strings { at }, range, limit));
        }
        if let Call::Select(select) = call {
            let (range, limit, _) = select.paging()?;
            return Some((
                Self::Select(select.within(KeyRange::from(..), PageLimit::MAX)),
                range,
                limit,
            ));
        }
        let Call::ListAt { ref range, at, limit, string_bytes_max, direction } = *call else {
            return None;
        };
        Some((Self::Heads { at, string_bytes_max, direction }, range, limit))
    }

    fn direction(&self) -> Direction {
        match self {
            Self::Strings { .. } => Direction::Forward,
            Self::Heads { direction, .. } => *direction,
            Self::Select(select) => {
                select.paging().map_or(Direction::Forward, |(.., direction)| direction)
            }
        }
    }

    fn call(&self, range: KeyRange, limit: PageLimit) -> Call {
        match *self {
            Self::Select(ref select) => Call::Select(select.within(range, limit).into()),
            Self::Strings { at } => Call::ScanAt { range, at, limit },
            Self::Heads { at, string_bytes_max, direction } => {
                Call::ListAt { range, at, limit, string_bytes_max, direction }
            }
        }
    }
}

/// A scan that is under way.
#[derive(Debug)]
pub(super) struct Scan {
    caller: Caller,
    view: View,
    range: KeyRange,
    merge: Merge,
    /// The jobs of the shards that have not answered.
    pub(super) parts: SortedMap<ShardId, CallId>,
}

impl Scan {
    /// Begins a call; none if it is not over a range.
    pub(super) fn new(
        (call, caller): (&Call, Caller),
        shard_count: u32,
        ahead: &mut Ahead,
    ) -> Option<Self> {
        let (view, range, limit) = View::of(call)?;
        let mut merge = match ahead.take((&view, caller), range) {
            Some(merge) => merge.next_page(limit),
            None => Merge::new(range.clone(), limit, shard_count, view.direction()),
        };
        merge.has_index_rows =
            matches!(view, View::Select(Select { what: Selection::Rows { .. }, .. }));
        if !matches!(view, View::Select(_)) {
            merge = merge.narrowed();
        }
        merge.ends_early = matches!(view, View::Heads { .. });
        Some(Self { caller, view, range: range.clone(), merge, parts: SortedMap::new() })
    }

    /// The next questions, or the answer to the call.
    pub(super) fn turn(&mut self) -> ControlFlow<Answer, Vec<(ShardId, Call)>> {
        match self.merge.turn() {
            Turn::Wait => ControlFlow::Continue(Vec::new()),
            Turn::Page(page) => ControlFlow::Break(Answer::Page(page)),
            Turn::Ask(asked) => {
                let question = |(shard, range, limit)| (shard, self.view.call(range, limit));
                ControlFlow::Continue(asked.into_iter().map(question).collect())
            }
        }
    }

    /// Takes the answer of a shard. Returns false, and ignores the answer, if it does not fit the
    /// question.
    pub(super) fn take(&mut self, shard: ShardId, answer: Answer) -> bool {
        let Answer::Page(page) = answer else { return false };
        self.merge.take(shard, page)
    }

    /// Keeps rows that the result leaves over.
    pub(super) fn end(
        mut self,
        now: Instant,
        result: &Result<Answer, CallError>,
        ahead: &mut Ahead,
    ) {
        match result {
            Ok(Answer::Page(Page { next: Some(next), .. })) => {
                let rest = self.view.direction().rest(&self.range, next.clone());
                ahead.keep(now, (self.view, self.caller), rest, self.merge);
            }
            Err(CallError::Unavailable { .. }) => {
                self.merge.take_back_page();
                ahead.keep(now, (self.view, self.caller), self.range, self.merge);
            }
            Ok(_) | Err(_) => {}
        }
    }
}

/// Rows that are kept for the next page of a scan.
#[derive(Debug)]
struct Kept {
    /// No node judges the call that gets them, so it must be that of the same user with the same rights.
    caller: Caller,
    view: View,
    /// The rest of the range.
    rest: KeyRange,
    merge: Merge,
    bytes: usize,
    since: Instant,
}

/// Rows that are kept for the next pages of scans, the oldest first.
///
/// - At most [`AHEAD_SCANS_MAX`] scans, and [`AHEAD_BYTES_MAX`] bytes.
#[derive(Debug, Default)]
pub(super) struct Ahead(VecDeque<Kept>);

impl Ahead {
    /// Keeps the rows of a merge for a scan of `rest`.
    fn keep(
        &mut self,
        now: Instant,
        (view, caller): (View, Caller),
        rest: KeyRange,
        mut merge: Merge,
    ) {
        let bytes = merge.trim(AHEAD_BYTES_MAX);
        self.0.push_back(Kept { caller, view, rest, merge, bytes, since: now });
        while self.0.len() > AHEAD_SCANS_MAX
            || self.0.iter().map(|kept| kept.bytes).sum::<usize>() > AHEAD_BYTES_MAX
        {
            self.0.pop_front();
        }
    }

    /// Takes the rows that are kept for a scan of `range`.
    fn take(&mut self, (view, caller): (&View, Caller), range: &KeyRange) -> Option<Merge> {
        let is_own = |kept: &Kept| {
            planted!(KeptRowsShared, return true);
            kept.caller == caller
        };
        let place = self
            .0
            .iter()
            .position(|kept| kept.view == *view && kept.rest == *range && is_own(kept))?;
        self.0.remove(place).map(|kept| kept.merge)
    }

    /// Drops rows that were not asked for in [`AHEAD_TIME_MAX`].
    pub(super) fn forget_old(&mut self, now: Instant) {
        while self.0.front().is_some_and(|kept| now >= kept.since + AHEAD_TIME_MAX) {
            self.0.pop_front();
        }
    }

    /// Drops all rows, because another cluster answers.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

impl Call {
    /// The question of a scan to one shard, if the keyspace is eventual. It has no timestamp.
    pub(super) fn eventual_page(&self, shard: ShardId) -> Option<Subject> {
        let (view, range, limit) = View::of(self)
            .filter(|it| it.1.start.keyspace.is_eventual() && !matches!(it.0, View::Select(_)))?;
        let heads = if let View::Heads { string_bytes_max, .. } = view {
            Some(string_bytes_max)
        } else {
            None
        };
        Some(Subject::Page {
            shard,
            range: range.clone(),
            limit,
            direction: view.direction(),
            heads,
        })
    }
}
