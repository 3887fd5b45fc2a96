//! Reads of a node's own cells. Each does a bounded amount of work, and says how far it has come.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::slice;

use super::rows::{Indexed, cell_row, indexed};
use super::state::Local;
use super::work::LocalQuery;
use crate::eventual::{Cell, Cells, Probe, Span, Subject, Sum};
use crate::id::{ShardId, Timestamp};
use crate::machine::view::ReadView;
use crate::op::{Direction, Found, Key, KeyRange, Page, Row, Value};
use crate::read::{Answer, LocalAnswer};

/// The size at which a message with cells is full.
const MESSAGE_BYTES: usize = 256 * 1024;
/// The rows of the index after which a read ends, and the rows that a search counts as.
const WORK_MAX: usize = 8_192;
const SEARCH_WORK: usize = 16;
/// The most cells of a span that are named one by one.
const LEAF_CELLS: usize = 4;

fn sum<'a>(rows: impl Iterator<Item = &'a Indexed>) -> Sum {
    rows.map(|row| Sum { count: 1, hash: row.mark.hash }).sum()
}

fn seconds(version: Timestamp) -> u64 {
    version.millis() / 1_000
}

fn probe(span: Span, sum: Sum) -> Option<(Probe, Option<Key>)> {
    (sum.count > 0).then_some((Probe { span, hash: sum.hash, second: None }, None))
}

impl Local {
    pub(in crate::machine) fn answer<V: ReadView>(
        &self,
        view: &V,
        query: &LocalQuery,
    ) -> Result<Answer, V::Error> {
        let answer = match query {
            LocalQuery::Page(subject, now_ms) => {
                return page(view, subject, *now_ms).map(Answer::Page);
            }
            LocalQuery::Cell(key) => LocalAnswer::Cells(self.cells(view, slice::from_ref(key))?),
            LocalQuery::Cells(keys) => LocalAnswer::Cells(self.cells(view, keys)?),
            LocalQuery::Roots(node) => {
                let its = self.ranges().filter(|(shard, span, _)| {
                    self.catalog.homes(span.keyspace, *shard).contains(node)
                });
                LocalAnswer::Probes(
                    its.filter_map(|(_, span, sum)| probe(span, sum)).collect(),
                    Vec::new(),
                )
            }
            LocalQuery::Expand(spans) => self.expand(view, spans.clone())?,
            // Under another ring this node may be about to drop what it would confirm.
            LocalQuery::Judge(epoch, _) if *epoch != self.catalog.ring.epoch => {
                LocalAnswer::Verdicts(Vec::new())
            }
            LocalQuery::Judge(_, probes) => LocalAnswer::Verdicts(self.judge(view, probes)?),
            LocalQuery::Buckets(id) => LocalAnswer::Buckets(
                *id,
                self.buckets(Span::of_shard(*id, ShardId(1), 1)).into_iter().flatten().collect(),
            ),
        };
        Ok(Answer::Local(answer.into()))
    }

    fn cells<V: ReadView>(&self, view: &V, keys: &[Key]) -> Result<Cells, V::Error> {
        let (mut cells, mut bytes) = (BTreeMap::new(), 0);
        for key in keys {
            let cell = self.load(view, key)?;
            bytes += key.bytes.len() + cell.len();
            cells.insert(key.clone(), cell);
            if bytes >= MESSAGE_BYTES {
                break;
            }
        }
        Ok(Cells { round: self.progress.round, cells })
    }

    fn expand<V: ReadView>(&self, view: &V, mut spans: Vec<Span>) -> Result<LocalAnswer, V::Error> {
        let (mut probes, mut work) = (Vec::new(), 0);
        while let Some(span) = spans.pop_if(|_| work < WORK_MAX) {
            let is_large = self.kept_sum(span).is_some_and(|sum| sum.count > LEAF_CELLS as u64);
            let is_kept =
                is_large && span.children().is_some_and(|[first, ..]| first.buckets().is_some());
            let rows = if is_kept { Vec::new() } else { indexed(view, span, 0, u32::MAX)? };
            work += SEARCH_WORK + rows.len();
            if let Some(children) = span.children().filter(|_| is_kept || rows.len() > LEAF_CELLS) {
                let read = |child: Span| {
                    sum(rows.iter().filter(|row| child.positions().contains(&row.position)))
                };
                let children = children.into_iter().skip(planted!(PassSkipsBranch).into());
                probes.extend(
                    children
                        .filter_map(|it| probe(it, self.kept_sum(it).unwrap_or_else(|| read(it)))),
                );
                continue;
            }
            for Indexed { position, key, mark, .. } in rows {
                let span = Span::at(span.keyspace, position);
                probes.push((
                    Probe { span, hash: mark.hash, second: Some(seconds(mark.newest)) },
                    Some(key),
                ));
            }
        }
        Ok(LocalAnswer::Probes(probes, spans))
    }

    fn judge<V: ReadView>(&self, view: &V, probes: &[Probe]) -> Result<Vec<bool>, V::Error> {
        let (mut verdicts, mut work) = (Vec::new(), 0);
        for &Probe { span, hash, second } in probes {
            let kept = self.kept_sum(span);
            let rows = if kept.is_some() { Vec::new() } else { indexed(view, span, 0, u32::MAX)? };
            let is_outdated = matches!((&rows[..], second), ([own], Some(it)) if it < seconds(own.mark.replaced_at));
            verdicts.push(!is_outdated && kept.unwrap_or_else(|| sum(rows.iter())).hash != hash);
            work += SEARCH_WORK + rows.len();
            // Twice the asker's work, so that probes are seldom sent again.
            if work >= 2 * WORK_MAX {
                break;
            }
        }
        Ok(verdicts)
    }
}

fn page<V: ReadView>(view: &V, subject: &Subject, now_ms: u64) -> Result<Page, V::Error> {
    let Subject::Page { shard, range, limit, direction, heads } = subject else {
        return Ok(Page::default());
    };
    let keyspace = range.start.keyspace;
    let end = match range.end.as_ref().filter(|end| end.keyspace == keyspace) {
        Some(end) => cell_row(*shard, end),
        None => cell_row(ShardId(shard.0 + 1), &Key { keyspace, ..Key::new("") }),
    };
    let rows = KeyRange { start: cell_row(*shard, &range.start), end: Some(end) };
    let stored = match direction {
        Direction::Forward => view.page(&rows, Timestamp::MAX, limit.clamped())?,
        Direction::Backward => view.last_page(&rows, Timestamp::MAX, limit.clamped())?,
    };
    let key = |row: Key| Key { keyspace, bytes: row.bytes.slice(size_of::<u16>()..) };
    let rows = stored.rows.into_iter().filter_map(|(row, _, datum)| {
        let cell = Cell::decode(&datum.into_string().ok()?, 0)?;
        let (version, head) = (cell.newest(), cell.head(now_ms, heads.unwrap_or(u32::MAX))?);
        let value = if heads.is_some() { head.to_value() } else { Value::String(head.string?) };
        Some(Row { key: key(row), found: Found { version, value } })
    });
    Ok(Page { rows: rows.collect(), next: stored.next.map(key) })
}
