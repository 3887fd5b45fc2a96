//! The `KV` service. Every request is a transaction, and runs in the cheapest of three ways:
//!
//! 1. Without writes, it reads one snapshot.
//! 2. A write of one key without a lease, guarded at most by that key's revision, is a single [`WriteOp::Revise`].
//! 3. Any other one locks what it compares and writes.
//!
//! Ranges and previous values are read *after* the commit, at the timestamp just before it, and combined with the
//! transaction's own writes. They therefore need no locks. etcd's mutex writes a key and lists its prefix in one
//! transaction, so its contenders would otherwise deadlock.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Answer, Call};
use kv_task::{Attempts, MayAbort, Store, Transaction, answer, catalog, mismatch, transact};
use kv_types::access::Right;
use kv_types::id::Timestamp;
use kv_types::op::{Key, Value, WriteOp, WriteResult};
use kv_types::read::{Lookup, Lookups};
use kv_types::values::{Done, Output};
use kv_types::{planted, revision};

use crate::messages::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, KeyValue, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
    compare_result, compare_target,
};
use crate::plan::Step;
use crate::range::{Listing, Overlay, Source};
use crate::session::Session;
use crate::span::Span;
use crate::status::{Result, Status};
use crate::validate::{Op, Use, validate};

/// For how long an aborted transaction is retried.
const RETRY_TIME: Duration = Duration::from_secs(7);

/// What a transaction has done, and its timestamp.
type Outcome<'a> = (Vec<Step<'a>>, Timestamp);

impl MayAbort for Status {
    fn is_aborted(&self) -> bool {
        *self == Self::ABORTED
    }
}

impl<S: Store + 'static> Session<S> {
    /// `KV.Range`.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse> {
        // In etcd a negative revision means the newest one here, but is compacted in a transaction.
        let request = RangeRequest { revision: request.revision.max(0), ..request };
        Ok(self.alone(request.into()).await?.response_range.unwrap_or_default())
    }

    /// `KV.Put`.
    pub async fn put(&self, request: PutRequest) -> Result<PutResponse> {
        let lease: i64 = request.lease;
        let result: Result<ResponseOp> = self.alone(request.into()).await;
        if lease != 0 && result == Err(Status::KEY_NOT_FOUND) {
            // Outside a transaction, etcd reports a missing lease before a missing key.
            answer::found(self.store.call(Call::Get { key: self.lease_key(lease) }).await?)
                .ok_or(Status::LEASE_NOT_FOUND)?;
        }
        Ok(result?.response_put.unwrap_or_default())
    }

    /// `KV.DeleteRange`.
    pub async fn delete_range(&self, request: DeleteRangeRequest) -> Result<DeleteRangeResponse> {
        Ok(self.alone(request.into()).await?.response_delete_range.unwrap_or_default())
    }

    async fn alone(&self, op: RequestOp) -> Result<ResponseOp> {
        Ok(self
            .txn(TxnRequest { success: vec![op], ..TxnRequest::default() })
            .await?
            .responses
            .remove(0))
    }

    /// `KV.Txn`.
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse> {
        let uses: Vec<(Use, Span)> = validate(&request, self.etcd.limits)?;
        uses.iter().try_for_each(|(kind, span)| self.authorize(kind.right(), span))?;
        // The rarer paths are boxed, which keeps the future of a plain get or put small.
        let (steps, at): Outcome<'_> =
            if let Some(response) = self.get_in_one_round(&request).await? {
                return Ok(response);
            } else if uses.iter().all(|(kind, _)| kind.right() == Right::Read) {
                let at: Timestamp = catalog::timestamp(&self.store).await?;
                (Box::pin(self.plan(Source::Snapshot(at), &request)).await?.0, at)
            } else if let Some(write) = self.as_one_write(&request) {
                self.revise(&request, write).await?
            } else {
                Box::pin(self.retrying(|open| self.attempt(open, &request, &uses))).await?
            };
        // Any other error would tell the client that nothing was changed.
        let has_written: bool = steps.iter().any(Step::writes);
        self.respond(&steps, at)
            .await
            .map_err(|status| if has_written { Status::TIMED_OUT } else { status })
    }

    /// Stores keys of another etcd server with their create revisions, versions and leases, in one transaction.
    pub async fn import(&self, kvs: &[KeyValue]) -> Result {
        self.retrying(|open| self.commit(open, kvs, &[])).await.map(drop)
    }

    /// Lets the shard take the timestamp if the request only reads one key.
    async fn get_in_one_round(&self, txn: &TxnRequest) -> Result<Option<TxnResponse>> {
        let ([], [RequestOp { request_range: Some(request), .. }]) =
            (&txn.compare[..], &txn.success[..])
        else {
            return Ok(None);
        };
        if !request.range_end.is_empty() || request.revision != 0 {
            return Ok(None);
        }
        let (key, mut listing): (Key, Listing<'_>) =
            (self.etcd.key(&request.key), Listing::new(request));
        let Lookups { at, mut results } =
            answer::lookups(self.store.call(Call::GetMany(vec![key.clone()])).await?);
        match results.pop() {
            Some(Lookup::Found(found)) => {
                self.reserved.add(found.value.size())?;
                listing.push(KeyValue::of(&key.bytes, found));
            }
            Some(Lookup::Missing) => {}
            Some(Lookup::Skipped) | None => return Ok(None),
        }
        let response_range =
            Some(RangeResponse { header: self.etcd.header(at), ..listing.finish() });
        let responses: Vec<ResponseOp> =
            vec![ResponseOp { response_range, ..ResponseOp::default() }];
        Ok(Some(TxnResponse { header: self.etcd.header(at), succeeded: true, responses }))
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
            .then(|| WriteOp::Revise { key: self.etcd.key(key), expect, value })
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
        let branch: &[RequestOp] = if succeeded { &txn.success } else { &txn.failure };
        let steps =
            [Op::Txn(txn)].into_iter().chain(branch.iter().flat_map(Op::of)).map(|op| match op {
                Op::Txn(_) => Step::Txn { succeeded, length: branch.len() },
                Op::Range(range) => Step::Range(range),
                Op::Put(put) => Step::Put(put),
                Op::Delete(delete) => {
                    Step::Delete(delete, Vec::from_iter(existed.then(|| delete.key.clone())))
                }
            });
        Ok((steps.collect(), moment.at))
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
            let key: Key = self.etcd.key(key);
            let found =
                if is_written { open.get_for_update(key).await? } else { open.get(key).await? };
            self.reserved.add(found.map_or(0, |found| found.value.size()))?;
        }
        match self.plan(Source::Locked(open.handle()), txn).await {
            Ok((steps, puts)) if steps.iter().any(Step::writes) => {
                let at: Timestamp = self.commit(open, &puts, &steps).await?;
                return Ok((steps, at));
            }
            Err(status) if status != Status::KEY_NOT_FOUND && status != Status::LEASE_NOT_FOUND => {
                return Err(status);
            }
            Ok(_) | Err(_) => {}
        }
        // Without a commit there is neither a revision nor proof that the locks have held, so a snapshot decides.
        let at: Timestamp = catalog::timestamp(&self.store).await?;
        open.roll_back();
        let (steps, _) = self.plan(Source::Snapshot(at), txn).await?;
        if steps.iter().any(Step::writes) { Err(Status::ABORTED) } else { Ok((steps, at)) }
    }

    async fn commit(
        &self,
        open: Transaction<S>,
        puts: &[KeyValue],
        steps: &[Step<'_>],
    ) -> Result<Timestamp> {
        let mut leased: BTreeMap<i64, Vec<Key>> = BTreeMap::new();
        for kv in puts {
            let key: Key = self.etcd.key(&kv.key);
            if kv.lease != 0 {
                leased.entry(kv.lease).or_default().push(key.clone());
            }
            open.put(key, Value::String(kv.header().encode(&kv.value))).await?;
        }
        for step in steps {
            let Step::Delete(_, keys) = step else { continue };
            for key in keys {
                open.delete(self.etcd.key(key)).await?;
            }
        }
        for (lease, keys) in leased {
            if !self.leases().attach_all(open.handle(), self.lease_id(lease), &keys).await? {
                open.roll_back();
                self.leases().recount(self.lease_id(lease), &keys).await?;
                return Err(Status::ABORTED);
            }
        }
        Ok(open.commit().await?.unwrap_or_default())
    }

    async fn respond(&self, steps: &[Step<'_>], at: Timestamp) -> Result<TxnResponse> {
        let before = Timestamp(at.0 - u64::from(steps.iter().any(Step::writes)));
        let last_range: Option<usize> =
            steps.iter().rposition(|step| matches!(step, Step::Range(_)));
        let (mut overlay, mut header): (Overlay, Option<ResponseHeader>) =
            (Overlay::new(), self.etcd.header(before));
        let mut responses: Vec<(ResponseOp, usize)> = Vec::with_capacity(steps.len());
        for (index, step) in steps.iter().enumerate() {
            if step.writes() {
                header = self.etcd.header(at);
            }
            let (mut response, mut nested_count, header) =
                (ResponseOp::default(), 0, header.clone());
            match step {
                &Step::Txn { succeeded, length } => {
                    let header: Option<ResponseHeader> = Some(ResponseHeader::default());
                    response.response_txn =
                        Some(TxnResponse { header, succeeded, responses: Vec::new() });
                    nested_count = length;
                }
                Step::Range(range) => {
                    planted!(EtcdOverlayMissing, overlay.clear());
                    let (at, overlay): (Timestamp, &Overlay) = match range.revision {
                        1.. => (revision::timestamp(range.revision), const { &Overlay::new() }),
                        _ => (before, &overlay),
                    };
                    response.response_range = Some(RangeResponse {
                        header,
                        ..Box::pin(self.list(range, at, overlay)).await?
                    });
                }
                Step::Put(put) => {
                    let mut previous: Option<KeyValue> = None;
                    if put.prev_kv || Some(index) < last_range {
                        previous = self.get(Source::Snapshot(before), &put.key).await?;
                        self.reserved.add(previous.as_ref().map_or(0, KeyValue::size))?;
                        let mut kv = KeyValue {
                            mod_revision: revision::of(at),
                            ..put.applied_to(previous.as_ref())?
                        };
                        kv.create_revision =
                            previous.as_ref().map_or(kv.mod_revision, |it| it.create_revision);
                        overlay.insert(put.key.clone(), Some(kv));
                    }
                    response.response_put =
                        Some(PutResponse { header, prev_kv: previous.filter(|_| put.prev_kv) });
                }
                Step::Delete(DeleteRangeRequest { key, range_end, prev_kv }, keys) => {
                    let mut prev_kvs: Vec<KeyValue> = Vec::new();
                    if *prev_kv && step.writes() {
                        let all = RangeRequest {
                            key: key.clone(),
                            range_end: range_end.clone(),
                            ..RangeRequest::default()
                        };
                        prev_kvs = Box::pin(self.list(&all, before, &overlay)).await?.kvs;
                    }
                    overlay.extend(keys.iter().map(|key| (key.clone(), None)));
                    response.response_delete_range =
                        Some(DeleteRangeResponse { header, deleted: keys.len() as i64, prev_kvs });
                }
            }
            responses.push((response, nested_count));
        }
        Ok(TxnResponse {
            header,
            ..nest(&mut responses.into_iter()).response_txn.unwrap_or_default()
        })
    }
}

/// Takes the next response, and moves those of its branch into it.
fn nest(responses: &mut std::vec::IntoIter<(ResponseOp, usize)>) -> ResponseOp {
    let (mut response, nested_count) = responses.next().expect("each step has a response");
    if let Some(txn) = &mut response.response_txn {
        txn.responses = (0..nested_count).map(|_| nest(responses)).collect();
    }
    response
}
