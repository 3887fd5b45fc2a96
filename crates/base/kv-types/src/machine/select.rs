//! Reads of indexes, and of ranges for queries.

use alloc::vec::Vec;

use bytes::Bytes;

use super::derived::{Derived, Span, states};
use super::examine::{examine, shown};
use super::view::{ReadView, StoredPage, joined, with_rows};
use crate::id::{KeyspaceId, Timestamp};
use crate::index::{Select, Selection, Shape, key_of, row_of, rows_with};
use crate::op::{Direction, Key, KeyRange, Page, PageLimit, Row};
use crate::read::Answer;

/// Answers a question at a timestamp.
pub(super) fn answer<V: ReadView>(
    view: &V,
    derived: &Derived,
    select: &Select,
    at: Timestamp,
) -> Result<Answer, V::Error> {
    let (shape, home): (&Shape, KeyspaceId) = (&select.shape, select.shape.prefix.keyspace);
    match (&select.what, derived.readable(shape, at)) {
        (Selection::Keys { range, limit, direction }, _) => {
            let page: StoredPage = page(view, range, at, *limit, *direction)?;
            let page: StoredPage =
                page.joined(view, (at, limit.clamped(), *direction), u32::MAX)?;
            let Some(program) = &select.program else { return derive(view, shape, page, at) };
            let rows = page.rows.into_iter().map(|(key, _, datum)| Ok((key.clone(), key, datum)));
            examine(view, (program, *direction), rows, page.next, (at, None))
        }
        (_, Err(error)) => Ok(Answer::Refused(error)),
        (Selection::Rows { range, limit, direction }, Ok(keyspace)) => {
            let moved = |key: &Key| Key { keyspace, bytes: key.bytes.clone() };
            let range = KeyRange { start: moved(&range.start), end: range.end.as_ref().map(moved) };
            let StoredPage { rows, next } = page(view, &range, at, *limit, *direction)?;
            let mut page =
                Page { rows: Vec::new(), next: next.map(|next| Key { keyspace: home, ..next }) };
            let mut until: Option<u64> = None;
            for (row, version, content) in rows {
                let span: Span = Span::decode(content);
                until = until.into_iter().chain(span.next_change(at)).min();
                if span.has(at) || planted!(IndexShowsExpired) {
                    page.rows.push(shown(Key { keyspace: home, ..row }, version, Bytes::new()));
                }
            }
            let Some(program) = &select.program else { return Ok(Answer::Page(page).until(until)) };
            let rows = page.rows.into_iter().filter_map(|Row { key: row, .. }| {
                let key = Key { keyspace: home, bytes: key_of(&row.bytes) };
                let datum = view.newest(&key, at).map(|newest| newest?.1).transpose()?;
                let datum = datum.and_then(|datum| joined(view, &key, datum, at));
                Some(datum.map(|datum| (row, key, datum)))
            });
            examine(view, (program, *direction), rows, page.next, (at, until))
        }
        (Selection::Holders { values, .. }, Ok(keyspace)) => {
            let mut page = Page::default();
            for values in values {
                let found = holder(view, rows_with(values).within(keyspace), at)?;
                page.rows.extend(found.map(|(row, version)| {
                    shown(Key { keyspace: home, ..row }, version, Bytes::new())
                }));
            }
            Ok(Answer::Page(page))
        }
    }
}

fn page<V: ReadView>(
    view: &V,
    range: &KeyRange,
    at: Timestamp,
    limit: PageLimit,
    direction: Direction,
) -> Result<StoredPage, V::Error> {
    match direction {
        Direction::Forward => view.page(range, at, limit.clamped()),
        Direction::Backward => view.last_page(range, at, limit.clamped()),
    }
}

/// The first row of a range that has not expired at a timestamp. It may be newer than that: the read has waited for
/// prepared transactions, which hold no claim if they are older than the index, and may commit at any later time.
fn holder<V: ReadView>(
    view: &V,
    mut range: KeyRange,
    at: Timestamp,
) -> Result<Option<(Key, Timestamp)>, V::Error> {
    loop {
        let StoredPage { rows, next } =
            view.page(&range, Timestamp::MAX, PageLimit { rows: 8, ..PageLimit::MAX })?;
        let found = rows.into_iter().find(|(.., content)| Span::decode(content.clone()).has(at));
        match (found, next) {
            (None, Some(next)) => range.start = next,
            (found, _) => return Ok(found.map(|(row, version, _)| (row, version))),
        }
    }
}

/// The keys of a page, each with the row that it should have.
fn derive<V: ReadView>(
    view: &V,
    shape: &Shape,
    page: StoredPage,
    at: Timestamp,
) -> Result<Answer, V::Error> {
    let StoredPage { rows, next } = page;
    with_rows(view, at, |nodes| {
        let rows = rows.into_iter().filter_map(|(key, version, datum)| {
            let (values, _) =
                states(shape, Some(&datum), nodes).into_iter().find(|(_, span)| span.has(at))?;
            let row: Bytes = row_of(&values, &key.bytes);
            Some(shown(key, version, row))
        });
        Answer::Page(Page { rows: rows.collect(), next })
    })
}
