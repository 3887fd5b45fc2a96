//! The rows of a plan: ranges are filtered by the shards, single keys here.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use kv_router::{Answer, Call, TxnOp};
use kv_task::{Store, answer, join_all};
use kv_types::id::ShardId;
use kv_types::index::{Scalar, Select, TEXT_BYTES_MAX, key_of};
use kv_types::op::{Page, PageLimit};
use kv_types::program::{Content, Evaluator, Found, Groups, Program};

use super::fetcher::{Fetcher, Projection, View};
use super::{Row, WriteSet};
use crate::binder::Query;
use crate::link::{Link, Outcome};
use crate::mutants::Mutant;
use crate::planner::Plan;

/// The keys that are read side by side, or the shards that make groups. A node's other reads wait behind these.
const CALLS_MAX: usize = 8;
/// The keys of which one such shard makes groups at a time. With twice as many, gets wait over 20 ms on slow cores.
const GROUPED_ROWS_MAX: u32 = 600;

/// The answers to one round of calls.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) rows: Vec<Row>,
    pub(super) groups: Vec<Groups>,
    pub(super) examined_count: u64,
}

#[derive(Debug)]
pub(super) struct Reader<S> {
    pub(super) link: Link<S>,
    pub(super) view: View,
    pub(super) program: Arc<Program>,
    pub(super) is_ordered: bool,
    pub(super) description: (&'static str, String),
    /// The rest of each range, with its shard once the range is split for groups.
    ranges: VecDeque<(Option<ShardId>, Select)>,
    /// The keys that are read behind the ranges.
    keys: VecDeque<Bytes>,
    /// Keys whose stored rows do not count.
    written: Option<WriteSet>,
    projection: Arc<Projection>,
    /// The keys so far, if the plan may repeat them.
    seen: Option<BTreeSet<Bytes>>,
    /// The memory of `seen`.
    pub(super) held_bytes: usize,
    pub(super) extreme_of: Option<usize>,
    /// True until the one row of a query without a table is read.
    has_bare_row: bool,
}

impl<S: Store> Reader<S> {
    pub(super) fn new(
        link: Link<S>,
        view: View,
        query: &Query,
        plan: Plan,
        written: Option<WriteSet>,
    ) -> Self {
        let Plan { keys, ranges, is_ordered, may_repeat, extreme_of, description, .. } = plan;
        let needs_rows: bool = ranges.is_empty() || may_repeat || extreme_of.is_some();
        let program = Program {
            source: query.table.as_ref().and_then(|table| table.source),
            inputs: query.inputs.clone(),
            sent_count: query.sent_count,
            filter: query.filter.clone(),
            grouping: query.grouping.clone().filter(|_| matches!(view, View::Now) && !needs_rows),
        };
        Self {
            link,
            view,
            projection: Projection::new(program.source, program.fields()),
            program: program.into(),
            is_ordered,
            seen: may_repeat.then(BTreeSet::new),
            held_bytes: 0,
            extreme_of,
            description,
            ranges: ranges.into_iter().map(|range| (None, range)).collect(),
            keys: keys.into(),
            written,
            has_bare_row: query.table.is_none(),
        }
    }

    pub(super) fn has_more(&self) -> bool {
        self.has_bare_row || !self.ranges.is_empty() || !self.keys.is_empty()
    }

    /// The next rows, perhaps none. `row_count` is the size of a page.
    pub(super) async fn next(
        &mut self,
        row_count: u32,
        evaluator: &mut Evaluator,
    ) -> Outcome<Batch, S> {
        let mut batch = Batch::default();
        if std::mem::take(&mut self.has_bare_row) {
            batch.rows.extend(evaluator.holds(self.program.filter.as_deref(), &[])?.then(Vec::new));
            return Ok(batch);
        }
        let is_one_read: bool =
            self.ranges.is_empty() && self.keys.len() == 1 && self.program.source.is_some();
        if matches!(self.view, View::Now if !is_one_read)
            || matches!(self.view, View::At(_) if planted!(Mutant::TimestampPerPage))
        {
            self.view = View::At(self.link.timestamp().await?);
        }
        if !self.ranges.is_empty() {
            return self.next_of_ranges(row_count).await;
        }
        let count: usize =
            if matches!(self.view, View::In { .. }) { 1 } else { CALLS_MAX.min(self.keys.len()) };
        let keys: Vec<Bytes> = self.keys.drain(..count).collect();
        let reads: Vec<_> = keys.iter().map(|key| self.content(key)).collect();
        let contents: Vec<Outcome<Option<Arc<Content>>, S>> = join_all(reads).await;
        for (key, content) in keys.iter().zip(contents) {
            evaluator.work.begin_row();
            if let Some(content) = content?.filter(|_| self.is_new(key)) {
                batch.examined_count += 1;
                batch.rows.extend(self.program.row(key, &content, evaluator)?);
            }
        }
        Ok(batch)
    }

    async fn next_of_ranges(&mut self, row_count: u32) -> Outcome<Batch, S> {
        let is_grouped: bool = self.program.grouping.is_some();
        if is_grouped && matches!(self.ranges.front(), Some((None, _))) {
            let view = answer::map(self.link.call(Call::Map).await?);
            let whole: VecDeque<(Option<ShardId>, Select)> = std::mem::take(&mut self.ranges);
            for (_, range) in whole {
                self.ranges.extend(
                    (1..=view.map.shard_count()).map(|shard| (Some(ShardId(shard)), range.clone())),
                );
            }
        }
        let count: usize = if is_grouped { CALLS_MAX.min(self.ranges.len()) } else { 1 };
        let asked: Vec<(Option<ShardId>, Select)> = self.ranges.drain(..count).collect();
        let limit = PageLimit {
            rows: if is_grouped { row_count.div_ceil(3).min(GROUPED_ROWS_MAX) } else { row_count },
            ..PageLimit::MAX
        };
        let calls: Vec<_> = asked
            .iter()
            .map(|(shard, range)| self.link.call(self.question(*shard, range, limit)))
            .collect();
        let (answers, mut batch): (Vec<Outcome<Answer, S>>, Batch) =
            (join_all(calls).await, Batch::default());
        for ((shard, select), answer) in asked.into_iter().zip(answers) {
            let Page { rows, next } = answer::page(answer?);
            let is_of_index: bool = !select.shape.columns.is_empty();
            for row in rows {
                let Found { examined_count, values, groups } = Found::from_value(&row.found.value)?;
                let key: Bytes = if is_of_index { key_of(&row.key.bytes) } else { row.key.bytes };
                let is_outdated: bool =
                    self.written.as_ref().is_some_and(|written| written.contains(&key));
                batch.examined_count += u64::from(examined_count);
                batch.rows.extend(values.filter(|_| !is_outdated && self.is_new(&key)));
                batch.groups.extend(is_grouped.then_some(groups));
            }
            let next = next.filter(|_| !batch.rows.iter().any(|row| self.is_extreme(row)));
            if let (Some(cut), Some((range, _, direction))) = (next, select.paging()) {
                let rest = (shard, select.within(direction.rest(range, cut), limit));
                // Groups have no order, so their shards take turns.
                if is_grouped { self.ranges.push_back(rest) } else { self.ranges.push_front(rest) }
            }
        }
        Ok(batch)
    }

    fn question(&self, shard: Option<ShardId>, select: &Select, limit: PageLimit) -> Call {
        let (range, ..) = select.paging().expect("a plan has ranges");
        let select = Select {
            program: Some(Arc::clone(&self.program)),
            ..select.within(range.clone(), limit)
        };
        match (self.view, shard) {
            (View::In { txn, .. }, _) => Call::Txn { txn, op: TxnOp::Select(select.into()) },
            (View::At(at), Some(shard)) => {
                Call::SelectOn(shard, Select { at: Some(at), ..select }.into())
            }
            (View::At(at), None) => Call::Select(Select { at: Some(at), ..select }.into()),
            (View::Now, _) => unreachable!("ranges are read at a timestamp"),
        }
    }

    /// The content of a key, if it is a row of the table.
    async fn content(&self, key: &Bytes) -> Outcome<Option<Arc<Content>>, S> {
        let fetcher = Fetcher { link: &self.link, view: self.view, projection: &self.projection };
        match &self.written {
            Some(written) => written.content(&fetcher, key).await,
            None => Ok(fetcher.content(key).await?.map(Arc::new)),
        }
    }

    /// Returns whether a key is found for the first time.
    fn is_new(&mut self, key: &Bytes) -> bool {
        let Some(seen) = &mut self.seen else { return true };
        self.held_bytes += 2 * size_of::<Bytes>() + key.len();
        // A slice would keep its whole page in memory.
        seen.insert(Bytes::copy_from_slice(key))
    }

    /// Returns whether the rest of a range cannot change its `min` or `max`. An index does not order long texts.
    fn is_extreme(&self, row: &Row) -> bool {
        self.extreme_of.is_some_and(|place| match &row[place] {
            Scalar::Text(text) => text.len() <= TEXT_BYTES_MAX,
            value => !value.is_null(),
        })
    }
}
