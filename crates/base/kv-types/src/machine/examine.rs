//! The run of a query's [`Program`] over the keys of a page.
//!
//! A page ends after an amount of work, whether anything has matched or not, so apply never waits long for a query.

use alloc::vec::Vec;

use bytes::Bytes;

use super::derived::Nodes;
use super::view::{ReadView, with_rows};
use crate::codec;
use crate::id::Timestamp;
use crate::index::{Scalar, Source};
use crate::op::{self, Direction, Key, Page, Row, Value};
use crate::program::{Content, Evaluator, Found, Groups, Program, bytes_of};
use crate::read::Answer;
use crate::values::op::check_bytes;
use crate::values::{
    Datum, HashOp, Head, Kind, OP_BYTES_MAX, Op, Output, Slot, ValueError, WORK_MAX,
};

/// The work after which a page ends: one or two milliseconds.
const PAGE_WORK_MAX: usize = 1024 * 1024;

/// The state of a page.
struct Examination<'a> {
    program: &'a Program,
    at: Timestamp,
    /// The operation that reads the program's fields.
    get: Op,
    evaluator: Evaluator,
    groups: Groups,
    /// The first millisecond in which the answer would be another.
    until: Option<u64>,
}

/// The answer to a program. Each of `rows` is its place in the page, a key, and what is stored of that.
pub(super) fn examine<V: ReadView>(
    view: &V,
    (program, direction): (&Program, Direction),
    rows: impl Iterator<Item = Result<(Key, Key, Datum), V::Error>>,
    mut next: Option<Key>,
    (at, until): (Timestamp, Option<u64>),
) -> Result<Answer, V::Error> {
    let (get, (evaluator, groups)) = (Op::Hash(HashOp::Get(program.fields())), Default::default());
    let mut state = Examination { program, at, get, evaluator, groups, until };
    let mut found: Vec<(Key, Option<Vec<Scalar>>)> = Vec::new();
    let mut examined_count: u32 = 0;
    for row in rows {
        let (place, key, datum) = row?;
        if state.evaluator.work.done() >= PAGE_WORK_MAX {
            next = Some(direction.cut_before(place));
            break;
        }
        examined_count += 1;
        let values = match with_rows(view, at, |nodes| state.take(&key, datum, nodes))? {
            Ok(values) => values,
            Err(error) => return Ok(Answer::Refused(error)),
        };
        // The first key stands in for a row until there is one. A merge is soon past it, and asks for more.
        if values.is_some() || found.is_empty() {
            found.pop_if(|(_, values)| values.is_none());
            found.push((place, values));
        }
    }
    let mut groups: Groups = state.groups;
    let rows = found.into_iter().map(|(place, values)| {
        let (examined_count, groups) =
            (core::mem::take(&mut examined_count), core::mem::take(&mut groups));
        shown(place, at, codec::encode(&Found { examined_count, values, groups }).into())
    });
    Ok(Answer::Page(Page { rows: rows.collect(), next }).until(state.until))
}

impl Examination<'_> {
    /// Returns the row of a key, if it has one that is to be sent.
    fn take(
        &mut self,
        key: &Key,
        datum: Datum,
        nodes: Nodes<'_>,
    ) -> Result<Option<Vec<Scalar>>, ValueError> {
        self.evaluator.work.begin_row();
        if !datum.lives_at(self.at) && !planted!(QueryShowsExpired) {
            return Ok(None);
        }
        let (mut until, has_expiring_fields) = (datum.end(), datum.due() != datum.end());
        let content: Content = match (self.program.source, datum.kind()) {
            (None, _) => Content::Head(Head::of(datum, u32::MAX)?),
            (Some(Source::Paths), Kind::String) => Content::Document(datum.into_string()?),
            (Some(Source::Fields), Kind::Hash) => {
                let mut slot =
                    Slot::open((key.keyspace, Some(datum)), nodes, self.at.into(), WORK_MAX)?;
                let Output::Values(fields) = slot.run(&self.get)? else {
                    return Err(ValueError::broken());
                };
                self.evaluator.work.spend((WORK_MAX - slot.work_left()) as usize)?;
                until = slot.until();
                Content::Fields(fields)
            }
            _ => return Ok(None),
        };
        let row: Option<Vec<Scalar>> =
            self.program.row(&key.bytes, &content, &mut self.evaluator)?;
        // A key that does not match changes nothing by going, and must not abort a transaction.
        if row.is_some() || has_expiring_fields {
            self.until = self.until.into_iter().chain(until).min();
        }
        let Some(row) = row else { return Ok(None) };
        let before: usize = self.groups.bytes();
        let (bytes, row) = match &self.program.grouping {
            Some(grouping) => {
                self.groups.add(grouping, &row, &mut self.evaluator)?;
                (self.groups.bytes() - before, None)
            }
            None => (bytes_of(&row), Some(row)),
        };
        check_bytes("a row", bytes, OP_BYTES_MAX)?;
        self.evaluator.work.spend(bytes).map(|()| row)
    }
}

pub(super) fn shown(key: Key, version: Timestamp, value: Bytes) -> Row {
    Row { key, found: op::Found { version, value: Value::String(value) } }
}
