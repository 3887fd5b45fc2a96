//! The rows of a plan: ranges are filtered by the shards, single keys here.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use kv_router::{Answer, Call, TxnHandle, TxnOp};
use kv_task::{Store, answer, join_all, mismatch};
use kv_types::id::{ShardId, Timestamp};
use kv_types::index::{Select, Source};
use kv_types::op::{Page, PageLimit};
use kv_types::program::{Content, Evaluator, Found, Groups, Program};
use kv_types::values::{ErrorKind, HashOp, Head, KeyOp, Kind, Op, Output, StringOp};

use super::Row;
use crate::binder::Query;
use crate::link::{Link, Outcome};
use crate::planner::Plan;

/// The keys that are read side by side, or the shards that make groups. A node's other reads wait behind these.
const CALLS_MAX: usize = 8;
/// The keys of which one such shard makes groups at a time. With twice as many, gets wait over 20 ms on slow cores.
const GROUPED_ROWS_MAX: u32 = 600;

/// The state that a query sees.
#[derive(Clone, Copy, Debug)]
pub(super) enum View {
    /// The newest one. One read needs no timestamp; before a second one this becomes `At`.
    Now,
    At(Timestamp),
    In {
        txn: TxnHandle,
        will_write: bool,
    },
}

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
    written: BTreeSet<Bytes>,
    /// True until the one row of a query without a table is read.
    has_bare_row: bool,
}

impl<S: Store> Reader<S> {
    pub(super) fn new(
        link: Link<S>,
        view: View,
        query: &Query,
        plan: Plan,
        written: Option<&BTreeSet<Bytes>>,
    ) -> Self {
        let Plan { mut keys, ranges, is_ordered, description } = plan;
        let prefix: &[u8] = query.table.as_ref().map_or(&[], |table| table.prefix.as_bytes());
        let written = written
            .filter(|_| !ranges.is_empty() && !planted!(QueryIgnoresOwnWrites))
            .into_iter()
            .flatten();
        let written: BTreeSet<Bytes> =
            written.filter(|key| key.starts_with(prefix)).cloned().collect();
        keys.extend(written.iter().cloned());
        let program = Program {
            source: query.table.as_ref().and_then(|table| table.source),
            inputs: query.inputs.clone(),
            sent_count: query.sent_count,
            filter: query.filter.clone(),
            grouping: query
                .grouping
                .clone()
                .filter(|_| matches!(view, View::Now) && !ranges.is_empty()),
        };
        Self {
            link,
            view,
            program: program.into(),
            is_ordered: is_ordered && written.is_empty(),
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
            || matches!(self.view, View::At(_) if planted!(TimestampPerPage))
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
        for (key, content) in keys.iter().zip(join_all(reads).await) {
            evaluator.work.begin_row();
            if let Some(content) = content? {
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
                let key = || {
                    if is_of_index {
                        kv_types::index::key_of(&row.key.bytes)
                    } else {
                        row.key.bytes.clone()
                    }
                };
                batch.examined_count += u64::from(examined_count);
                batch.rows.extend(
                    values.filter(|_| self.written.is_empty() || !self.written.contains(&key())),
                );
                batch.groups.extend(is_grouped.then_some(groups));
            }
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

    /// The result of a read; [`Output::None`] if the key has another type.
    async fn ask(&self, view: View, key: &Bytes, op: Op) -> Outcome<Output, S> {
        let key = self.link.key(key);
        let call: Call = match view {
            View::Now => Call::Run { key, op: op.into(), at: None },
            View::At(at) => Call::Run { key, op: op.into(), at: Some(at) },
            View::In { txn, will_write } => {
                // Two updates that both began with a shared lock would deadlock.
                let ops: Vec<Op> =
                    will_write.then_some(Op::Key(KeyOp::Claim)).into_iter().chain([op]).collect();
                Call::Txn { txn, op: TxnOp::Run { key, ops } }
            }
        };
        match self.link.done(call).await? {
            Err(error) if error.kind == ErrorKind::WrongType => Ok(Output::None),
            result => Ok(result?),
        }
    }

    /// The content of a key, if it is a row of the table.
    async fn content(&self, key: &Bytes) -> Outcome<Option<Content>, S> {
        let string = || async {
            let output: Output = self.ask(self.view, key, Op::String(StringOp::Get)).await?;
            Outcome::<_, S>::Ok(if let Output::Bytes(string) = output {
                Some(string)
            } else {
                None
            })
        };
        match self.program.source {
            Some(Source::Paths) => Ok(string().await?.map(Content::Document)),
            Some(_) => Ok(self.fields(key).await?.map(Content::Fields)),
            None => {
                let ask = |op: KeyOp| self.ask(self.view, key, Op::Key(op));
                let Output::Kind(kind) = ask(KeyOp::Kind).await? else { return Ok(None) };
                let (Output::Ints(facts), Output::Int(end)) =
                    (ask(KeyOp::Describe).await?, ask(KeyOp::ExpiresAt).await?)
                else {
                    mismatch()
                };
                let string: Option<Bytes> =
                    if kind == Kind::String { string().await? } else { None };
                let (expires, bytes) =
                    (end.try_into().ok(), facts.get(2).map_or(0, |size| size.unsigned_abs()));
                Ok(Some(Content::Head(Head {
                    kind,
                    expires,
                    has_expiring_fields: false,
                    bytes,
                    string,
                })))
            }
        }
    }

    /// The fields of a hash. One read tells them, unless all are missing: the hash may have others, or not exist.
    async fn fields(&self, key: &Bytes) -> Outcome<Option<Vec<Option<Bytes>>>, S> {
        let mut view: View = self.view;
        loop {
            let Output::Values(fields) =
                self.ask(view, key, Op::Hash(HashOp::Get(self.program.fields()))).await?
            else {
                return Ok(None);
            };
            if fields.iter().any(Option::is_some) {
                return Ok(Some(fields));
            }
            match (self.ask(view, key, Op::Hash(HashOp::Len)).await?, view) {
                (Output::Int(1..), View::Now) if !fields.is_empty() => {
                    view = View::At(self.link.timestamp().await?)
                }
                (Output::Int(1..), _) => return Ok(Some(fields)),
                _ => return Ok(None),
            }
        }
    }
}
