//! The locks with which a write finds its rows without deadlocking with other writers.
//!
//! A scan or an index lookup takes a shared lock on its whole prefix. Two statements that did so and then wrote a row
//! would wait for each other. There are two ways around that.
//!
//! **Queue.** Before its first range lock, a write exclusively locks a claim that stands for the prefix. So such
//! statements run one at a time. An additional lock cannot weaken isolation.
//!
//! **Unique values.** Equality on all columns of a unique index needs no range lock. While a locked row has the value,
//! no other row can get it. While the value's [claim](Shape::claim) is locked, no row can get it at all: transactions
//! must lock the claim to commit, and shards reject single writes of a new value. This ends when the index is dropped,
//! so it is used only by statements that commit at once, and that can be retried if the index turns out to be gone.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Call, TxnOp};
use kv_task::{Store, answer, race};
use kv_types::index::{Index, Select, Shape, Source, has_null, key_of};
use kv_types::op::{Key, Page};
use kv_types::program::Content;
use kv_types::values::ErrorKind;

use super::Executor;
use super::fetcher::{Fetcher, Projection, View};
use crate::link::{Outcome, Transaction};
use crate::mutants::Mutant;
use crate::planner::Plan;
use crate::table::Table;

/// The most unique values that a statement looks up. Each takes several round trips, so more are faster in the queue.
const LOOKUPS_MAX: usize = 4;
/// The timeout of a lookup. It waits for prepared transactions, which may be waiting for this one's locks, and deadlock
/// detection does not see that. The statement then starts over with range locks, which it does see.
const LOOKUP_TIME_MAX: Duration = Duration::from_millis(1_500);

/// The locks of one statement that writes.
pub(super) struct Locks<'a, S: Store> {
    executor: &'a Executor<'a, S>,
    txn: &'a Transaction<S>,
    table: &'a Table,
    /// True once the statement has had its turn in the queue, and so may lock ranges.
    has_queued: bool,
    /// The ids of the unique indexes that stand in for range locks.
    relied_on: BTreeSet<u32>,
}

impl<'a, S: Store> Locks<'a, S> {
    pub(super) fn new(
        executor: &'a Executor<'a, S>,
        txn: &'a Transaction<S>,
        table: &'a Table,
    ) -> Self {
        Self { executor, txn, table, has_queued: false, relied_on: BTreeSet::new() }
    }

    /// Waits in the queue if any of the statement's plans will lock a range. This must precede all its other locks,
    /// because the statement at the head of the queue may need them.
    pub(super) async fn begin(&mut self, plans: &[Plan]) -> Outcome<(), S> {
        let ranges: Vec<&Select> = plans.iter().flat_map(|plan| &plan.ranges).collect();
        let needs_no_range =
            |plan: &Plan| plan.ranges.is_empty() || self.unique_index(plan).is_some();
        if ranges.len() <= LOOKUPS_MAX && plans.iter().all(needs_no_range) {
            return Ok(());
        }
        self.queue(&ranges).await
    }

    /// Replaces the ranges of a plan by the keys of their rows, unless the statement locks ranges.
    pub(super) async fn narrow(&mut self, plan: Plan) -> Outcome<Plan, S> {
        let Some(index) = self.unique_index(&plan).filter(|_| !self.has_queued) else {
            return Ok(plan);
        };
        let mut keys: Vec<Bytes> = Vec::new();
        for range in &plan.ranges {
            keys.extend(self.lock_value(range).await?);
            // An earlier row of the same upsert may have got the value.
            keys.extend(self.txn.written.keys_in(self.executor.link, self.view(), range).await?);
        }
        self.relied_on.insert(index.id);
        Ok(Plan { keys, may_repeat: true, description: plan.description, ..Plan::default() })
    }

    /// Checks, after the last row is locked, that the unique indexes still exist. Ids are never reused, so writers have
    /// had to respect them all along.
    pub(super) async fn confirm(&self) -> Outcome<(), S> {
        planted!(Mutant::DroppedIndexTrusted, return Ok(()));
        if !self.relied_on.is_empty() {
            let schema = kv_index::schema(self.executor.link).await?.schema;
            self.relied_on.iter().try_for_each(|id| schema.get(*id).map(drop))?;
        }
        Ok(())
    }

    /// The index that lets a plan do without range locks. Any number of rows may have a NULL.
    fn unique_index(&self, plan: &Plan) -> Option<&'a Index> {
        let may_look_up: bool =
            self.executor.is_autocommit && !self.executor.has_timed_out.load(Relaxed);
        let id: u32 = plan.unique_index.filter(|_| may_look_up)?;
        let index: &Index = self.executor.indexes.iter().find(|index| index.id == id)?;
        let has_nulls: bool = plan.ranges.iter().any(|range| has_null(values_of(range)));
        (index.enforced_at.is_some() && !has_nulls).then_some(index)
    }

    /// Waits for the other writers that lock these ranges. Those of a part of the table wait for each other and for
    /// those of the whole table, but not for those of other parts.
    async fn queue(&mut self, ranges: &[&Select]) -> Outcome<(), S> {
        self.has_queued = true;
        planted!(Mutant::WritersNotQueued, return Ok(()));
        let prefixes = ranges.iter().map(|range| &range.shape.prefix.bytes[..]);
        let Some(prefix) = prefixes.reduce(common_prefix) else { return Ok(()) };
        let whole: &[u8] = self.table.prefix.as_bytes();
        if prefix != whole {
            self.txn.step(TxnOp::Get { key: self.claim_of(whole) }).await?;
        }
        self.txn.step(TxnOp::GetForUpdate { key: self.claim_of(prefix) }).await?;
        Ok(())
    }

    /// The claim of a prefix. No index has a shape without columns, so it is not that of any unique value.
    fn claim_of(&self, prefix: &[u8]) -> Key {
        let prefix: Key = self.executor.link.key(&Bytes::copy_from_slice(prefix));
        Shape { prefix, source: Source::Fields, columns: Vec::new() }.claim(&[])
    }

    /// Finds the stored row with a unique value, and keeps all other rows from getting that value.
    async fn lock_value(&self, range: &Select) -> Outcome<Option<Bytes>, S> {
        let first: Option<Bytes> = self.look_up(range).await?;
        // The row comes before the claim, as in a commit.
        if let Some(key) = &first
            && self.lock_and_recheck(key, range).await?
        {
            return Ok(first);
        }
        planted!(Mutant::AbsenceNotClaimed, return self.look_up(range).await);
        self.txn.step(TxnOp::GetForUpdate { key: range.shape.claim(values_of(range)) }).await?;
        planted!(Mutant::LookupOlderThanClaim, return Ok(first));
        // Whoever held the claim before has committed below a new timestamp.
        self.look_up(range).await
    }

    /// Locks a row, and returns whether its stored state has the value.
    async fn lock_and_recheck(&self, key: &Bytes, range: &Select) -> Outcome<bool, S> {
        planted!(Mutant::HolderNotRechecked, return Ok(true));
        // A read would show the statement's own write, of which other writers know nothing.
        if self.txn.written.contains(key) {
            return Ok(false);
        }
        let shape: &Shape = &range.shape;
        let projection = Projection::of_index(shape);
        let fetcher =
            Fetcher { link: self.executor.link, view: self.view(), projection: &projection };
        let values: Bytes = match fetcher.content(key).await? {
            Some(Content::Document(document)) => shape.values_of_string(&document),
            Some(Content::Fields(fields)) => shape.values_of_fields(fields),
            _ => return Ok(false),
        };
        Ok(values == values_of(range))
    }

    /// Reads the index at a new timestamp, without locks.
    async fn look_up(&self, range: &Select) -> Outcome<Option<Bytes>, S> {
        let link = self.executor.link;
        let read = async {
            let mut select = Select { at: Some(link.timestamp().await?), ..range.clone() };
            loop {
                let Page { rows, next } =
                    answer::page(link.call(Call::Select(select.clone().into())).await?);
                if let Some(row) = rows.first() {
                    return Ok(Some(key_of(&row.key.bytes)));
                }
                // A page may hold only expired rows.
                let (Some(cut), Some((rest, limit, direction))) = (next, select.paging()) else {
                    return Ok(None);
                };
                select = select.within(direction.rest(rest, cut), limit);
            }
        };
        let timeout = async {
            link.sleep(LOOKUP_TIME_MAX).await;
            // To join the queue now, with rows locked, could deadlock with the statement at its head.
            self.executor.has_timed_out.store(true, Relaxed);
            Err(ErrorKind::NoIndex.because("a lookup in a unique index timed out").into())
        };
        race(read, timeout).await
    }

    fn view(&self) -> View {
        View::In { txn: self.txn.attempt.handle(), will_write: true }
    }
}

/// The encoded values in a range that has one value for each column of its index.
fn values_of(range: &Select) -> &[u8] {
    let (rows, ..) = range.paging().expect("a plan has ranges");
    &rows.start.bytes
}

fn common_prefix<'a>(one: &'a [u8], other: &'a [u8]) -> &'a [u8] {
    let length: usize = one.iter().zip(other).take_while(|(one, other)| one == other).count();
    &one[..length]
}
