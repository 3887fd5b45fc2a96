//! Reads of a shard, and their answers.
//!
//! Node, driver and store pass a [`Query`] on without a look at its kind, and the store has it
//! answered by [`answer`]. So a new kind of read is a variant of `Query`, one of [`Answer`], and the
//! code between them.
//!
//! A store looks at a bounded number of entries for each page of a range. An answer that is made
//! from a page must therefore say where the page ends, and its reader goes on from there.
//!
//! A read of the newest versions has no time. If it meets something that expires, it is answered by
//! [`Answer::NeedsTime`], and the node repeats it at a new timestamp.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Bound;

use super::fetch;
use super::local::work::LocalQuery;
use super::view::{ReadView, StoredPage, joined, with_rows};
use crate::feed::Question;
use crate::id::{KeyspaceId, LogIndex, ShardId, Timestamp};
use crate::index::Select;
use crate::op::{Direction, Found, Key, KeyRange, Page, PageLimit, Row, Value};
use crate::read::{Answer, Fetch, Inspection, Lookup, Run};
use crate::txn::TxnWrite;
use crate::values::{Datum, Head, Kind, Op, Slot, Trial, ValueError};

/// A question about the keys of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// The value of a key.
    Get {
        /// The key.
        key: Key,
    },
    /// The first keys of a range that exist.
    Scan {
        /// The range.
        range: KeyRange,
        /// Limits of the page.
        limit: PageLimit,
    },
    /// The result of operations on a key. Their changes are not stored.
    Run(Box<Run>),
    /// The first keys of a range, of all types, each with its [`Head`]. Needs a timestamp.
    List {
        /// The range.
        range: KeyRange,
        /// Limits of the rows that are read.
        limit: PageLimit,
        /// The largest string that a head includes.
        string_bytes_max: u32,
        /// The order of the keys.
        direction: Direction,
    },
    /// A read of the node's own cells, for [`Machine::answer`](super::Machine::answer).
    Local(Box<LocalQuery>),
    /// A read of an index, also for the machine, with the keys that the index covers.
    Select(Box<Select>, Box<KeyRange>),
    /// A read of a feed, also for the machine. It does not depend on old versions.
    Changes(Box<Question>),
    /// The newest rows of keys that are locked.
    Fetch(Box<Fetch>),
    /// A question for the machine, with the keys that it concerns. Needs a timestamp.
    Inspect(Box<Inspection>, Box<KeyRange>),
    /// The values of keys of several shards, each with the entry that its shard must have applied. The store answers it
    /// by [`look_up`], and skips a missing key.
    Gets(Vec<Option<(ShardId, LogIndex, Key)>>),
    /// The same index read on several shards, each with the entry that it must have applied. The store answers with
    /// [`Answer::Pages`], and skips a missing shard.
    Selects(Box<Select>, Vec<Option<(ShardId, LogIndex)>>),
    /// Whether the size limits of their keyspaces have room for the writes of a transaction, for the machine. The
    /// answer is [`Answer::Refused`] if not.
    Quotas(Vec<TxnWrite>),
}

impl From<Box<Select>> for Query {
    fn from(select: Box<Select>) -> Self {
        let mut keys: KeyRange = select.shape.keys();
        if planted!(IndexReadPassesPrepared) && select.at.is_some() {
            keys.end = Some(keys.start.clone());
        }
        Self::Select(select, keys.into())
    }
}

impl Query {
    /// Returns whether the answer is going to be [`Answer::NeedsTime`], whatever is stored.
    #[doc(hidden)]
    pub fn needs_time(&self) -> bool {
        let Self::Run(run) = self else {
            return matches!(self, Self::Select(select, _) if select.at.is_none());
        };
        run.moment.is_none()
            && (!run.earlier.steps.is_empty() || run.ops.iter().any(Op::needs_moment))
    }

    /// The oldest timestamp that is read for an answer at `at`.
    #[doc(hidden)]
    pub fn oldest_read(&self, at: Timestamp) -> Timestamp {
        if let Self::Inspect(inspection, _) = self
            && let Inspection::Patch { since, .. } = **inspection
        {
            return since.min(at);
        }
        at
    }

    /// The first key that the answer depends on, and the bound behind the last one.
    pub fn bounds(&self) -> (&Key, Bound<&Key>) {
        static FIRST: Key = Key { keyspace: KeyspaceId::DEFAULT, bytes: bytes::Bytes::new() };
        fn of_range(range: &KeyRange) -> (&Key, Bound<&Key>) {
            (&range.start, range.end.as_ref().map_or(Bound::Unbounded, Bound::Excluded))
        }
        match self {
            Self::Local(_)
            | Self::Fetch(_)
            | Self::Gets(_)
            | Self::Selects(..)
            | Self::Quotas(_) => (&FIRST, Bound::Unbounded),
            Self::Get { key } => (key, Bound::Included(key)),
            Self::Run(run) => (&run.key, Bound::Included(&run.key)),
            Self::Scan { range, .. } | Self::List { range, .. } => of_range(range),
            Self::Select(_, keys) | Self::Inspect(_, keys) => of_range(keys),
            Self::Changes(question) => of_range(&question.range),
        }
    }
}

/// Answers a query with the newest versions at or below `at`.
///
/// # Errors
/// Those of the view.
pub fn answer<V: ReadView>(view: &V, query: &Query, at: Timestamp) -> Result<Answer, V::Error> {
    match query {
        Query::Get { key } => Ok(match view.newest(key, at)? {
            Some((version, Some(datum))) => get(view, (key, version, datum), at)?,
            Some((_, None)) | None => Answer::Found(None),
        }),
        Query::Scan { range, limit } => {
            let page: StoredPage = view.page(range, at, *limit)?;
            Ok(scan(page.joined(view, (at, *limit, Direction::Forward), u32::MAX)?, at))
        }
        Query::Local(_)
        | Query::Select(..)
        | Query::Changes(_)
        | Query::Inspect(..)
        | Query::Selects(..)
        | Query::Quotas(_)
        | Query::Gets(_) => Ok(Answer::Refused(ValueError::broken())),
        Query::Run(run) => try_out(view, run, at, None),
        Query::Fetch(fetch) => Ok(Answer::Fetched(fetch::answer(view, fetch)?.into())),
        Query::List { range, limit, string_bytes_max, direction } => {
            let page = match direction {
                Direction::Forward => view.short_page(range, at, *limit)?,
                Direction::Backward => view.last_page(range, at, *limit)?,
            };
            let page = page.joined(view, (at, *limit, *direction), *string_bytes_max)?;
            Ok(list(page, at, *string_bytes_max))
        }
    }
}

/// One key of [`Query::Gets`]; none if the answer depends on the time. A value is taken from `bytes_left`. One that
/// does not fit uses them up, so that no further large values are read in vain.
///
/// # Errors
/// Those of the view.
pub fn look_up<V: ReadView>(
    view: &V,
    key: &Key,
    at: Timestamp,
    bytes_left: &mut usize,
) -> Result<Option<Lookup>, V::Error> {
    if *bytes_left == 0 {
        return Ok(Some(Lookup::Skipped));
    }
    let Some((version, Some(datum))) = view.newest(key, at)? else {
        return Ok(Some(Lookup::Missing));
    };
    *bytes_left = bytes_left.saturating_sub(datum.joined_size());
    if *bytes_left == 0 {
        return Ok(Some(Lookup::Skipped));
    }
    let (answer, _) = get(view, (key, version, datum), at)?.split();
    if let Answer::Found(found) = answer {
        return Ok(Some(found.map_or(Lookup::Missing, Lookup::Found)));
    }
    Ok((!matches!(answer, Answer::NeedsTime { .. })).then_some(Lookup::Skipped))
}

fn get<V: ReadView>(
    view: &V,
    (key, version, datum): (&Key, Timestamp, Datum),
    at: Timestamp,
) -> Result<Answer, V::Error> {
    let end = datum.end();
    if end.is_some() && at == Timestamp::MAX {
        return Ok(Answer::NeedsTime { next: None });
    }
    if !datum.lives_at(at) {
        return Ok(Answer::Found(None));
    }
    let found = |string| Answer::Found(Some(Found { version, value: Value::String(string) }));
    let string: Result<bytes::Bytes, ValueError> = joined(view, key, datum, at)?.into_string();
    Ok(string.map_or_else(Answer::Refused, found).until(end))
}

/// The strings of a page. A row of a scan has no room for any other type.
fn scan(StoredPage { mut rows, next }: StoredPage, at: Timestamp) -> Answer {
    rows.retain(|(.., datum)| datum.kind() == Kind::String);
    if at == Timestamp::MAX && rows.iter().any(|(.., datum)| datum.end().is_some()) {
        return Answer::NeedsTime { next };
    }
    rows.retain(|(.., datum)| datum.lives_at(at));
    let end = rows.iter().filter_map(|(.., datum)| datum.end()).min();
    let rows = rows.into_iter().map(|(key, version, datum)| {
        Ok(Row { key, found: Found { version, value: Value::String(datum.into_string()?) } })
    });
    let rows: Result<Vec<Row>, ValueError> = rows.collect();
    rows.map_or_else(Answer::Refused, |rows| Answer::Page(Page { rows, next }).until(end))
}

fn list(StoredPage { mut rows, next }: StoredPage, at: Timestamp, string_bytes_max: u32) -> Answer {
    rows.retain(|(.., datum)| datum.lives_at(at) || planted!(ListingShowsExpired));
    let rows = rows.into_iter().map(|(key, version, datum)| {
        let value = Head::of(datum, string_bytes_max)?.to_value();
        Ok(Row { key, found: Found { version, value } })
    });
    let rows: Result<Vec<Row>, ValueError> = rows.collect();
    rows.map_or_else(Answer::Refused, |rows| Answer::Page(Page { rows, next }))
}

pub(super) fn try_out<V: ReadView>(
    view: &V,
    run: &Run,
    at: Timestamp,
    default_ttl_ms: Option<u64>,
) -> Result<Answer, V::Error> {
    let Run { key, earlier, ops, moment } = run;
    let (version, head) = view.newest(key, at)?.unwrap_or_default();
    if moment.is_none() && head.as_ref().is_some_and(|head| head.due().is_some()) {
        return Ok(Answer::NeedsTime { next: None });
    }
    with_rows(view, at, |fetch| {
        match Slot::behind(earlier, (key.keyspace, head), fetch, moment.unwrap_or_default()) {
            Ok(mut slot) => {
                slot.version = version;
                slot.default_ttl_ms = default_ttl_ms;
                let mut trial: Trial = slot.try_out(ops, *moment);
                let tried = slot.fill_in(&mut trial).map(|()| Answer::Tried(trial.into()));
                tried.map_or_else(Answer::Refused, |tried| tried.until(slot.until()))
            }
            Err(error) => Answer::Refused(error),
        }
    })
}
