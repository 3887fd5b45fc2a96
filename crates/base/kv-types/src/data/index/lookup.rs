//! Questions to an index: as a user puts them, and as a shard gets them.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::{Bound, RangeBounds};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::column::{Column, ColumnType};
use super::row::{END, NUMBER, Scalar, TEXT_BYTES_MAX, begin_text};
use super::shape::{Shape, invalid};
use crate::id::Timestamp;
use crate::op::{Direction, Key, KeyRange, PageLimit};
use crate::program::Program;
use crate::values::ValueError;

/// An index query: exact values for the leading columns, and optionally a prefix or range for the next one.
///
/// Results are sorted by the indexed values, then by key. A prefix or range bound never matches NULL.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Lookup {
    /// The exact values of the leading columns.
    pub equal: Vec<Scalar>,
    /// The prefix that the text in the next column must have.
    pub prefix: Option<Bytes>,
    /// The lower and the upper bound of the next column.
    pub bounds: (Bound<Scalar>, Bound<Scalar>),
    /// The sort order. Ascending by default.
    pub direction: Direction,
    /// The maximum number of keys per page. Defaults to 1,000, and is capped at 10,000.
    pub limit: u32,
    /// The cursor from the previous page of the same lookup, or `None` for the first page.
    pub cursor: Option<Bytes>,
}

impl Lookup {
    /// Matches every key in the index.
    pub fn all() -> Self {
        let (bounds, direction) = ((Bound::Unbounded, Bound::Unbounded), Direction::Forward);
        Self { equal: Vec::new(), prefix: None, bounds, direction, limit: 1_000, cursor: None }
    }

    /// Matches the keys whose first column equals `value`.
    pub fn equal(value: impl Into<Scalar>) -> Self {
        Self::all().and(value)
    }

    /// Also requires the next column to equal `value`.
    #[must_use]
    pub fn and(mut self, value: impl Into<Scalar>) -> Self {
        self.equal.push(value.into());
        self
    }

    /// Also requires the next column to start with `prefix`.
    #[must_use]
    pub fn prefix(self, prefix: impl Into<Bytes>) -> Self {
        Self { prefix: Some(prefix.into()), ..self }
    }

    /// Also requires the next column to be within `range`.
    #[must_use]
    pub fn range<T: Into<Scalar> + Clone>(self, range: impl RangeBounds<T>) -> Self {
        let bound = |bound: Bound<&T>| bound.cloned().map(T::into);
        Self { bounds: (bound(range.start_bound()), bound(range.end_bound())), ..self }
    }

    /// Returns results in descending order.
    #[must_use]
    pub fn reverse(self) -> Self {
        Self { direction: Direction::Backward, ..self }
    }

    /// Sets the maximum number of keys per page.
    #[must_use]
    pub fn limit(self, limit: u32) -> Self {
        Self { limit, ..self }
    }

    /// Continues after the page that returned `cursor`. `None` starts again from the first page.
    #[must_use]
    pub fn after(self, cursor: Option<Bytes>) -> Self {
        Self { cursor, ..self }
    }

    /// Builds the request for the shards, without a timestamp.
    ///
    /// # Errors
    /// Fails if the lookup does not match the index's columns. *No request was sent.*
    pub fn select(&self, shape: &Arc<Shape>) -> Result<Select, ValueError> {
        let (mut start, mut end) = self.span(&shape.columns)?;
        // A cursor only narrows the range, wherever it comes from.
        match (&self.cursor, self.direction) {
            (Some(cursor), Direction::Forward) => start = start.max(cursor.clone()),
            (Some(cursor), Direction::Backward) => end = end.min(cursor.clone()),
            (None, _) => {}
        }
        let [start, end] = [start, end].map(|bytes| Key { bytes, ..shape.prefix });
        let limit = PageLimit { rows: self.limit, ..PageLimit::MAX }.clamped();
        let (range, direction) = (KeyRange { start, end: Some(end) }, self.direction);
        Ok(Select {
            shape: Arc::clone(shape),
            at: None,
            program: None,
            what: Selection::Rows { range, limit, direction },
        })
    }

    /// The first row that may match, and one behind the last.
    fn span(&self, columns: &[Column]) -> Result<(Bytes, Bytes), ValueError> {
        let has_bound: bool = self.bounds != (Bound::Unbounded, Bound::Unbounded);
        let count: usize = self.equal.len() + usize::from(has_bound || self.prefix.is_some());
        if count > columns.len() {
            let text =
                format!("the lookup names {count} columns, and the index has {}", columns.len());
            return Err(invalid(text));
        }
        let mut stem: Vec<u8> = Vec::new();
        for (column, value) in columns.iter().zip(&self.equal) {
            fitted(column, value)?.encode(&mut stem);
        }
        let with = |tail: &[u8]| Bytes::from([&stem[..], tail].concat());
        let Some(next) = columns[..count].get(self.equal.len()) else {
            return Ok((with(&[]), with(&[END])));
        };
        if let Some(prefix) = &self.prefix {
            if has_bound || next.kind != ColumnType::Text {
                return Err(invalid(
                    "a prefix requires a text column and cannot be combined with bounds",
                ));
            }
            check_ordered(&Scalar::Text(prefix.clone()))?;
            let mut text: Vec<u8> = Vec::new();
            begin_text(prefix, &mut text);
            let KeyRange { start, end } = KeyRange::prefix(with(&text));
            return Ok((start.bytes, end.expect("a tag is below 255").bytes));
        }
        let bound = |value: &Scalar, is_behind: bool| -> Result<Bytes, ValueError> {
            let (value, mut bytes) = (fitted(next, value)?, Vec::new());
            check_ordered(&value)?;
            value.encode(&mut bytes);
            bytes.extend(is_behind.then_some(END));
            Ok(with(&bytes))
        };
        let start: Bytes = match &self.bounds.0 {
            Bound::Included(value) => bound(value, false)?,
            Bound::Excluded(value) => bound(value, !planted!(ExcludedBoundIncluded))?,
            Bound::Unbounded => with(&[NUMBER]),
        };
        let end: Bytes = match &self.bounds.1 {
            Bound::Included(value) => bound(value, true)?,
            Bound::Excluded(value) => bound(value, false)?,
            Bound::Unbounded => with(&[END]),
        };
        Ok((start, end))
    }
}

/// A value of a lookup in the type of its column.
fn fitted(column: &Column, value: &Scalar) -> Result<Scalar, ValueError> {
    let fitted: Scalar = match (value, column.kind.base()) {
        (Scalar::Null, _) => return Ok(Scalar::Null),
        (Scalar::Text(text), _) => column.kind.read(text.clone()),
        (Scalar::Integer(_), ColumnType::Integer) => value.clone(),
        (Scalar::Integer(number), ColumnType::Float) => Scalar::Float(*number as f64),
        (Scalar::Float(number), ColumnType::Float) if number.is_finite() => value.clone(),
        _ => Scalar::Null,
    };
    let (place, kind) = (column.place.escape_debug(), column.kind.name());
    if fitted.is_null() {
        Err(invalid(format!("the value for column '{place}' is not of type {kind}")))
    } else {
        Ok(fitted)
    }
}

/// Refuses a value that an index cannot place among the others.
fn check_ordered(value: &Scalar) -> Result<(), ValueError> {
    match value {
        Scalar::Text(text) if text.len() > TEXT_BYTES_MAX => {
            Err(invalid(format!("a prefix or bound must not exceed {TEXT_BYTES_MAX} bytes")))
        }
        Scalar::Null => Err(invalid("NULL cannot be used as a bound")),
        Scalar::Integer(_) | Scalar::Float(_) | Scalar::Text(_) => Ok(()),
    }
}

/// A question to a shard, which answers with a page. Index rows stand in it as keys of the keyspace of their index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Select {
    /// The index.
    pub shape: Arc<Shape>,
    /// The timestamp; none lets the leader take a new one.
    pub at: Option<Timestamp>,
    /// The rows that are wanted.
    pub what: Selection,
    /// The treatment of the keys of a range or of an index's rows. Each row of the page is then a
    /// [`Found`](crate::program::Found).
    pub program: Option<Arc<Program>>,
}

/// The kinds of [`Select`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Selection {
    /// The rows of the index in a range.
    Rows {
        /// The range.
        range: KeyRange,
        /// Limits of the rows that are read.
        limit: PageLimit,
        /// The order.
        direction: Direction,
    },
    /// The keys in a range, each with the row that it should have as its value. This reads no index, so
    /// with a program the shape needs no columns.
    Keys {
        /// The range.
        range: KeyRange,
        /// Limits of the keys that are read.
        limit: PageLimit,
        /// The order.
        direction: Direction,
    },
    /// The first row with each of some values, among the newest versions.
    Holders {
        /// The encoded values; at most [`Selection::HOLDERS_MAX`].
        values: Vec<Bytes>,
        /// The version of the schema, which the shard must follow: before that it takes unchecked writes.
        version: u64,
    },
}

impl Selection {
    /// The most values of one question for holders.
    pub const HOLDERS_MAX: usize = 256;
}

impl Select {
    /// The range, limit and order of the page; none if the question has no pages.
    pub fn paging(&self) -> Option<(&KeyRange, PageLimit, Direction)> {
        match &self.what {
            Selection::Rows { range, limit, direction }
            | Selection::Keys { range, limit, direction } => Some((range, *limit, *direction)),
            Selection::Holders { .. } => None,
        }
    }

    /// The most shards that answer this query in one request, at least one. Together they read no more rows than fit
    /// in a page, so a batch occupies the store no longer than a single read can.
    #[doc(hidden)]
    pub fn batch_shards_max(&self) -> usize {
        let row_count = match &self.what {
            Selection::Rows { limit, .. } => limit.rows as usize,
            Selection::Holders { values, .. } => values.len(),
            // A scan fills its pages, so most shards would be skipped for lack of space in the reply.
            Selection::Keys { .. } => return 1,
        };
        (PageLimit::MAX.rows as usize / row_count.max(1)).clamp(1, crate::read::BATCH_KEYS_MAX)
    }

    /// The same question about another range.
    #[must_use]
    pub fn within(&self, other: KeyRange, other_limit: PageLimit) -> Self {
        let mut select: Self = self.clone();
        if let Selection::Rows { range, limit, .. } | Selection::Keys { range, limit, .. } =
            &mut select.what
        {
            (*range, *limit) = (other, other_limit);
        }
        select
    }

    /// Checks a question from outside.
    ///
    /// # Errors
    /// If no client would put it.
    pub fn check(&self) -> Result<(), ValueError> {
        // Only a question that reads an index needs the shape of one.
        let is_scan: bool = matches!(self.what, Selection::Keys { .. }) && self.program.is_some();
        if is_scan { self.shape.check_keyspace() } else { self.shape.check() }?;
        let keys: KeyRange = self.shape.keys();
        let is_sound: bool = match &self.what {
            Selection::Rows { range, .. } => !range.is_empty() && range.end.is_some(),
            Selection::Keys { range, .. } => {
                keys.contains(&range.start)
                    && (Some(&range.start)..=keys.end.as_ref()).contains(&range.end.as_ref())
            }
            Selection::Holders { values, .. } => values.len() <= Selection::HOLDERS_MAX,
        };
        if is_sound { Ok(()) } else { Err(invalid("the range does not belong to the index")) }
    }
}
