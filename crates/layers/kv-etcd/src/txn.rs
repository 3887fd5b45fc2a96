//! The `KV` service. Every request is a transaction. One without writes reads a single revision, and any other one is
//! an entry in the shard's log.
//!
//! That entry has only comparisons and writes. Ranges and previous values are read *afterwards*, at the revision just
//! before it, and combined with the transaction's own writes. So a large response never holds up the shard.

use kv_task::Store;
use kv_types::access::Right;
use kv_types::etcd::{self, Applied};
use kv_types::planted;

use crate::messages::{
    DeleteRangeRequest, DeleteRangeResponse, KeyValue, LeaseTimeToLiveRequest, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest,
    TxnResponse,
};
use crate::mutants::Mutant;
use crate::plan::{Step, check_revisions};
use crate::range::{Overlay, Source};
use crate::session::Session;
use crate::span::{self, Span};
use crate::status::{Result, Status};
use crate::validate::{Use, validate};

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
            let request = LeaseTimeToLiveRequest { id: lease, keys: false };
            if Box::pin(self.lease_time_to_live(request)).await?.ttl < 0 {
                return Err(Status::LEASE_NOT_FOUND);
            }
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

        if let (
            [],
            [RequestOp { request_range: Some(range @ RangeRequest { revision: 0, .. }), .. }],
        ) = (&request.compare[..], &request.success[..])
        {
            // Its first page tells the revision, which saves a round trip.
            let response: RangeResponse =
                self.list(range, Source::Current, &Overlay::default()).await?;
            let header: Option<ResponseHeader> = response.header.clone();
            let responses =
                vec![ResponseOp { response_range: Some(response), ..ResponseOp::default() }];
            return Ok(TxnResponse { header, succeeded: true, responses });
        }
        // The rarer path is boxed, which keeps the future of a plain get or put small.
        let (steps, revision): (Vec<Step<'_>>, i64) =
            if uses.iter().all(|(kind, _)| kind.right() == Right::Read) {
                Box::pin(self.read_only(&request)).await?
            } else {
                let mut steps: Vec<etcd::Step> = Vec::new();
                request.flatten(&mut steps);
                let applied: Applied = self.run_steps(steps).await?;
                (request.steps(&applied), applied.revision)
            };
        // Any other error would tell the client that nothing was changed.
        let has_written: bool = steps.iter().any(Step::writes);
        self.respond(&steps, revision)
            .await
            .map_err(|status| if has_written { Status::TIMED_OUT } else { status })
    }

    /// Stores keys of another etcd server with their create revisions, versions and leases, in one transaction.
    pub async fn import(&self, kvs: &[KeyValue]) -> Result {
        self.etcd
            .raise_revision(kvs.iter().map(|kv| kv.create_revision).max().unwrap_or(0))
            .await?;
        let put = |kv: &KeyValue| {
            etcd::Step::Put(etcd::Put {
                key: span::stored(&kv.key),
                value: Some(kv.value.clone()),
                lease: Some(kv.lease),
                imported: Some((kv.create_revision, kv.version)),
            })
        };
        self.run_steps(kvs.iter().map(put).collect()).await.map(drop)
    }

    async fn read_only<'a>(&self, txn: &'a TxnRequest) -> Result<(Vec<Step<'a>>, i64)> {
        let revisions @ (current, _) = self.etcd.revisions().await?;
        let steps: Vec<Step<'a>> = self.plan(Source::Revision(current), txn).await?;
        check_revisions(&steps, revisions).map(|()| (steps, current))
    }

    async fn run_steps(&self, steps: Vec<etcd::Step>) -> Result<Applied> {
        // The shard does not know that a native lease has ended until somebody looks.
        for step in &steps {
            if let etcd::Step::Put(etcd::Put { lease: Some(id), .. }) = step
                && self.etcd.linked.contains(id)
            {
                Box::pin(self.on_lease(*id, etcd::Op::TimeToLive)).await?;
            }
        }
        let op = etcd::Op::Txn { steps, previous_bytes_max: self.etcd.memory.total as u64 / 2 };
        self.submit(op).await?.map_err(Status::of_failure)
    }

    async fn respond(&self, steps: &[Step<'_>], revision: i64) -> Result<TxnResponse> {
        let before: i64 = revision - i64::from(steps.iter().any(Step::writes));
        let last_range: Option<usize> =
            steps.iter().rposition(|step| matches!(step, Step::Range(_)));
        let (mut overlay, mut header): (Overlay, Option<ResponseHeader>) =
            (Overlay::default(), self.etcd.header(before));
        let mut responses: Vec<(ResponseOp, usize)> = Vec::with_capacity(steps.len());
        for (index, step) in steps.iter().enumerate() {
            if step.writes() {
                header = self.etcd.header(revision);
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
                    planted!(Mutant::EtcdOverlayMissing, overlay = Overlay::default());
                    let (at, overlay): (i64, &Overlay) = match range.revision {
                        1.. => (range.revision, &Overlay::default()),
                        _ => (before, &overlay),
                    };
                    response.response_range = Some(RangeResponse {
                        header,
                        ..Box::pin(self.list(range, Source::Revision(at), overlay)).await?
                    });
                }
                Step::Put(put) => {
                    let mut previous: Option<KeyValue> = None;
                    if put.prev_kv || Some(index) < last_range {
                        previous = Box::pin(self.get(Source::Revision(before), &put.key)).await?;
                        self.reserved.add(previous.as_ref().map_or(0, KeyValue::size))?;
                        let mut kv = KeyValue {
                            mod_revision: revision,
                            ..put.applied_to(previous.as_ref())?
                        };
                        kv.create_revision =
                            previous.as_ref().map_or(kv.mod_revision, |it| it.create_revision);
                        overlay.puts.insert(put.key.clone(), kv);
                    }
                    response.response_put =
                        Some(PutResponse { header, prev_kv: previous.filter(|_| put.prev_kv) });
                }
                Step::Delete(DeleteRangeRequest { key, range_end, prev_kv }, count) => {
                    let mut prev_kvs: Vec<KeyValue> = Vec::new();
                    if *prev_kv && step.writes() {
                        let all = RangeRequest {
                            key: key.clone(),
                            range_end: range_end.clone(),
                            ..RangeRequest::default()
                        };
                        prev_kvs = Box::pin(self.list(&all, Source::Revision(before), &overlay))
                            .await?
                            .kvs;
                    }
                    overlay.deletes.extend(step.writes().then(|| Span::new(key, range_end)));
                    response.response_delete_range = Some(DeleteRangeResponse {
                        header,
                        deleted: count.cast_signed(),
                        prev_kvs,
                    });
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
