//! Transactions that write. A write of one key without a lease, guarded at most by that key's revision, is a single
//! [`WriteOp::Revise`]. Any other one locks what it compares and writes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Answer, Call, TxnOp};
use kv_task::{Attempts, MayAbort, Store, Transaction, answer, mismatch, transact};
use kv_types::access::Right;
use kv_types::etcd::{Applied, Detail, Entry};
use kv_types::op::{Key, Value, WriteOp, WriteResult};
use kv_types::revision;
use kv_types::txn::OPERATIONS_MAX;
use kv_types::values::{Done, Output};

use crate::messages::{
    Compare, DeleteRangeRequest, KeyValue, PutRequest, RequestOp, TxnRequest, compare_result,
    compare_target,
};
use crate::plan::{Step, check_revisions};
use crate::range::Source;
use crate::session::Session;
use crate::span::{self, Span};
use crate::status::{Code, Result, Status};
use crate::validate::{Op, Use};

/// For how long an aborted transaction is retried.
const RETRY_TIME: Duration = Duration::from_secs(7);

/// What a transaction has done, and its revision.
type Outcome<'a> = (Vec<Step<'a>>, i64);

/// What a transaction is going to do.
struct Plan<'a> {
    steps: Vec<Step<'a>>,
    puts: Vec<KeyValue>,
    /// The stored keys.
    deleted: BTreeSet<Bytes>,
}

impl MayAbort for Status {
    fn is_aborted(&self) -> bool {
        *self == Self::ABORTED
    }
}

impl TxnRequest {
    pub(crate) fn names_leases(&self) -> bool {
        self.success.iter().chain(&self.failure).flat_map(Op::of).any(|op| match op {
            Op::Put(put) => put.lease != 0 || put.ignore_lease,
            Op::Txn(nested) => nested.names_leases(),
            Op::Range(_) | Op::Delete(_) => false,
        })
    }
}

impl<S: Store + 'static> Session<S> {
    pub(crate) async fn legacy_txn<'a>(
        &self,
        txn: &'a TxnRequest,
        uses: &[(Use, Span)],
    ) -> Result<Outcome<'a>> {
        match self.as_one_write(txn) {
            Some(write) => self.revise(txn, write).await,
            None => Box::pin(self.retrying(|open| self.attempt(open, txn, uses))).await,
        }
    }

    pub(crate) async fn legacy_import(&self, kvs: &[KeyValue]) -> Result {
        let deleted = BTreeSet::new();
        self.retrying(|open| self.commit(open, kvs, &deleted)).await.map(drop)
    }

    fn key(&self, key: &[u8]) -> Key {
        self.etcd.stored_key(span::stored(key))
    }

    fn as_one_write(&self, txn: &TxnRequest) -> Option<WriteOp> {
        let is_plain_read =
            |op: &RequestOp| op.request_range.as_ref().is_some_and(|range| range.revision == 0);
        let mut writes = txn.success.iter().filter(|op| !is_plain_read(op));
        let (key, value): (&Bytes, Option<Value>) = match Op::of(writes.next()?).ok()? {
            Op::Put(PutRequest {
                key,
                value,
                lease: 0,
                ignore_value: false,
                ignore_lease: false,
                ..
            }) => (key, Some(Value::String(value.clone()))),
            Op::Delete(DeleteRangeRequest { key, range_end, .. }) if range_end.is_empty() => {
                (key, None)
            }
            _ => return None,
        };
        let expect: Option<i64> = match &txn.compare[..] {
            [] => None,
            [it] if it.key != key
                || !it.range_end.is_empty()
                || it.result != compare_result::EQUAL =>
            {
                return None;
            }
            [Compare { target: compare_target::MOD, mod_revision, .. }] => Some(*mod_revision),
            [Compare { target: compare_target::CREATE, create_revision: 0, .. }]
            | [Compare { target: compare_target::VERSION, version: 0, .. }] => Some(0),
            _ => return None,
        };
        (writes.next().is_none() && txn.failure.iter().all(is_plain_read))
            .then(|| WriteOp::Revise { key: self.key(key), expect, value })
    }

    async fn revise<'a>(&self, txn: &'a TxnRequest, write: WriteOp) -> Result<Outcome<'a>> {
        let Answer::Written(WriteResult::Done(done)) = self.store.call(Call::Write(write)).await?
        else {
            mismatch()
        };
        let Done { moment: Some(moment), result: Ok(Output::Ints(facts)) } = *done else {
            mismatch()
        };
        let (succeeded, existed): (bool, bool) = (facts[0] == 1, facts[1] == 1);
        let applied = Applied {
            branches: vec![succeeded],
            deleted_counts: vec![existed.into()],
            ..Applied::default()
        };
        Ok((txn.steps(&applied), revision::of(moment.at)))
    }

    async fn retrying<T, F: Future<Output = Result<T>>>(
        &self,
        attempt: impl Fn(Transaction<S>) -> F,
    ) -> Result<T> {
        let body = |open| async {
            let result = attempt(open).await;
            self.reserved.set(0);
            result
        };
        let (result, _) =
            transact(&self.store, Attempts::new(&self.store, RETRY_TIME), body).await?;
        Ok(result)
    }

    async fn attempt<'a>(
        &self,
        open: Transaction<S>,
        txn: &'a TxnRequest,
        uses: &[(Use, Span)],
    ) -> Result<Outcome<'a>> {
        // Locking in key order, and in the final mode, avoids deadlocks between transactions without ranges.
        let mut locks: BTreeMap<&Bytes, bool> = BTreeMap::new();
        for (kind, span) in uses {
            if *kind != Use::Read && span.is_single() {
                *locks.entry(&span.key).or_default() |= kind.right() == Right::Write;
            }
        }
        for (key, is_written) in locks {
            let key: Key = self.key(key);
            let found =
                if is_written { open.get_for_update(key).await? } else { open.get(key).await? };
            self.reserved.add(found.map_or(0, |found| found.value.size()))?;
        }
        match self.plan_writes(Source::Locked(open.handle()), txn).await {
            Ok(Plan { steps, puts, deleted }) if steps.iter().any(Step::writes) => {
                return Ok((steps, self.commit(open, &puts, &deleted).await?));
            }
            Err(status) if status != Status::KEY_NOT_FOUND && status != Status::LEASE_NOT_FOUND => {
                return Err(status);
            }
            Ok(_) | Err(_) => {}
        }
        // Without a commit there is neither a revision nor proof that the locks have held, so a snapshot decides.
        let revision: i64 = self.etcd.clock_revision().await?;
        open.roll_back();
        let Plan { steps, .. } = self.plan_writes(Source::Revision(revision), txn).await?;
        if steps.iter().any(Step::writes) { Err(Status::ABORTED) } else { Ok((steps, revision)) }
    }

    /// *Nothing is changed.*
    async fn plan_writes<'a>(&self, source: Source, txn: &'a TxnRequest) -> Result<Plan<'a>> {
        let mut plan = Plan {
            steps: self.plan(source, txn).await?,
            puts: Vec::new(),
            deleted: BTreeSet::new(),
        };
        for step in &mut plan.steps {
            match step {
                Step::Put(put) => {
                    let kv: KeyValue =
                        put.applied_to(self.get(source, &put.key).await?.as_ref())?;
                    if kv.lease != 0 {
                        self.check_lease(source, kv.lease).await?;
                    }
                    self.reserved.add(kv.size())?;
                    plan.puts.push(kv);
                }
                Step::Delete(delete, count) => {
                    *count = self.find_deleted(source, delete, &mut plan.deleted).await?
                }
                Step::Txn { .. } | Step::Range(_) => {}
            }
        }
        for step in &plan.steps {
            if let Step::Range(range) = step
                && range.revision != 0
            {
                check_revisions(std::slice::from_ref(step), self.etcd.revisions().await?)?;
                // The shard knows whether it still has the revision. After the commit it would be too late to ask.
                self.get(Source::Revision(range.revision), &range.key).await?;
            }
        }
        Ok(plan)
    }

    async fn check_lease(&self, source: Source, id: i64) -> Result {
        let key: Key = self.etcd.system_key(self.own_lease(id).key());
        let call: Call = match source {
            Source::Locked(txn) => Call::Txn { txn, op: TxnOp::Get { key } },
            Source::Revision(revision) => Call::GetAt { key, at: revision::timestamp(revision) },
            Source::Current => Call::Get { key },
        };
        answer::found(self.store.call(call).await?).map(drop).ok_or(Status::LEASE_NOT_FOUND)
    }

    /// Adds the keys of a delete to `deleted`, and returns the number of new ones.
    async fn find_deleted(
        &self,
        mut source: Source,
        delete: &DeleteRangeRequest,
        deleted: &mut BTreeSet<Bytes>,
    ) -> Result<u64> {
        let before: usize = deleted.len();
        let mut visit = |page: Vec<Entry>| {
            for Entry { key, value, .. } in
                page.into_iter().filter(|entry| deleted.insert(entry.key.clone()))
            {
                // A response that is too large must fail before the commit.
                self.reserved.add(
                    key.len()
                        + if delete.prev_kv { size_of::<KeyValue>() + value.len() } else { 0 },
                )?;
            }
            if deleted.len() > OPERATIONS_MAX {
                let text: String =
                    format!("cannot delete over {OPERATIONS_MAX} keys at once; use smaller ranges");
                return Err(Status::new(Code::EXHAUSTED, text));
            }
            Ok(())
        };
        let keys = Span::new(&delete.key, &delete.range_end).stored();
        self.scan(&mut source, keys, (usize::MAX, Detail::Values), &mut visit).await?;
        Ok((deleted.len() - before) as u64)
    }

    async fn commit(
        &self,
        open: Transaction<S>,
        puts: &[KeyValue],
        deleted: &BTreeSet<Bytes>,
    ) -> Result<i64> {
        let mut leased: BTreeMap<i64, Vec<Key>> = BTreeMap::new();
        for kv in puts {
            let key: Key = self.key(&kv.key);
            if kv.lease != 0 {
                leased.entry(kv.lease).or_default().push(key.clone());
            }
            open.put(key, Value::String(kv.header().encode(&kv.value))).await?;
        }
        for key in deleted {
            open.delete(self.etcd.stored_key(key.clone())).await?;
        }
        let leases = self.etcd.native_leases(&self.store);
        for (lease, keys) in leased {
            if !leases.attach_all(open.handle(), self.own_lease(lease), &keys).await? {
                open.roll_back();
                leases.recount(self.own_lease(lease), &keys).await?;
                return Err(Status::ABORTED);
            }
        }
        Ok(revision::of(open.commit().await?.unwrap_or_default()))
    }
}
