//! Decides which branches of a transaction run, and what they write.
//!
//! As in etcd, all comparisons see the state before the transaction, including those of nested transactions.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;
use kv_task::Store;
use kv_types::revision::{self, Header};
use kv_types::txn::OPERATIONS_MAX;

use crate::messages::{
    Compare, DeleteRangeRequest, KeyValue, PutRequest, RangeRequest, TxnRequest, compare_result,
    compare_target,
};
use crate::range::Source;
use crate::session::Session;
use crate::span::Span;
use crate::status::{Code, Result, Status};
use crate::validate::Op;

/// An operation that runs. A plan lists them in order, with each transaction before the operations of its branch.
pub(crate) enum Step<'a> {
    Txn {
        succeeded: bool,
        length: usize,
    },
    Range(&'a RangeRequest),
    Put(&'a PutRequest),
    /// With the keys that it removes.
    Delete(&'a DeleteRangeRequest, Vec<Bytes>),
}

impl Step<'_> {
    pub(crate) fn writes(&self) -> bool {
        match self {
            Self::Txn { .. } | Self::Range(_) => false,
            Self::Put(_) => true,
            Self::Delete(_, keys) => !keys.is_empty(),
        }
    }
}

impl PutRequest {
    /// The key after this put. Its revisions are 0 where they are that of the put.
    pub(crate) fn applied_to(&self, previous: Option<&KeyValue>) -> Result<KeyValue> {
        let kept = || previous.ok_or(Status::KEY_NOT_FOUND);
        let value: Bytes =
            if self.ignore_value { kept()?.value.clone() } else { self.value.clone() };
        let lease: i64 = if self.ignore_lease { kept()?.lease } else { self.lease };
        let Header { create_revision, write_count, .. } =
            Header::next(previous.map(KeyValue::header), lease);
        Ok(KeyValue {
            key: self.key.clone(),
            create_revision,
            mod_revision: 0,
            version: write_count,
            value,
            lease,
        })
    }
}

impl Compare {
    fn holds_for(&self, kv: &KeyValue) -> bool {
        let order: Ordering = match self.target {
            compare_target::VERSION => kv.version.cmp(&self.version),
            compare_target::CREATE => kv.create_revision.cmp(&self.create_revision),
            compare_target::MOD => kv.mod_revision.cmp(&self.mod_revision),
            compare_target::VALUE => kv.value.cmp(&self.value),
            _ => kv.lease.cmp(&self.lease),
        };
        match self.result {
            compare_result::EQUAL => order.is_eq(),
            compare_result::GREATER => order.is_gt(),
            compare_result::LESS => order.is_lt(),
            _ => order.is_ne(),
        }
    }
}

impl<S: Store + 'static> Session<S> {
    /// The steps of a transaction, and the keys that it puts. *Nothing is changed.*
    pub(crate) async fn plan<'a>(
        &self,
        source: Source,
        txn: &'a TxnRequest,
    ) -> Result<(Vec<Step<'a>>, Vec<KeyValue>)> {
        let (mut steps, mut puts, mut deleted): (Vec<Step<'a>>, Vec<KeyValue>, BTreeSet<Bytes>) =
            Default::default();
        let mut pending: Vec<Op<'a>> = vec![Op::Txn(txn)];
        while let Some(op) = pending.pop() {
            steps.push(match op {
                Op::Txn(txn) => {
                    let succeeded: bool = self.all_hold(source, &txn.compare).await?;
                    let branch = if succeeded { &txn.success } else { &txn.failure };
                    pending.extend(branch.iter().rev().flat_map(Op::of));
                    Step::Txn { succeeded, length: branch.len() }
                }
                Op::Range(range) => Step::Range(range),
                Op::Put(put) => {
                    let kv: KeyValue =
                        put.applied_to(self.get(source, &put.key).await?.as_ref())?;
                    if kv.lease != 0 {
                        self.read(source, self.lease_key(kv.lease))
                            .await?
                            .ok_or(Status::LEASE_NOT_FOUND)?;
                    }
                    self.reserved.add(kv.size())?;
                    puts.push(kv);
                    Step::Put(put)
                }
                Op::Delete(delete) => {
                    Step::Delete(delete, self.keys_to_delete(source, delete, &mut deleted).await?)
                }
            });
        }
        for step in &steps {
            if let Step::Range(range) = step
                && range.revision != 0
            {
                self.check_revision(source, range).await?;
            }
        }
        Ok((steps, puts))
    }

    async fn all_hold(&self, source: Source, compares: &[Compare]) -> Result<bool> {
        for compare in compares {
            let mut holds: Option<bool> = None;
            let mut visit = |page: Vec<KeyValue>| {
                holds = page.iter().map(|kv| compare.holds_for(kv)).chain(holds).min();
                Ok(())
            };
            self.scan(source, &Span::new(&compare.key, &compare.range_end), usize::MAX, &mut visit)
                .await?;
            // A missing key has zeros for its numbers, but no value.
            if !holds.unwrap_or_else(|| {
                compare.target != compare_target::VALUE && compare.holds_for(&KeyValue::default())
            }) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn keys_to_delete(
        &self,
        source: Source,
        delete: &DeleteRangeRequest,
        deleted: &mut BTreeSet<Bytes>,
    ) -> Result<Vec<Bytes>> {
        let mut keys: Vec<Bytes> = Vec::new();
        let mut visit = |page: Vec<KeyValue>| {
            for kv in page.into_iter().filter(|kv| deleted.insert(kv.key.clone())) {
                // A response that is too large must fail before the commit.
                self.reserved.add(if delete.prev_kv { kv.size() } else { kv.key.len() })?;
                keys.push(kv.key);
            }
            if deleted.len() > OPERATIONS_MAX {
                let text: String =
                    format!("cannot delete over {OPERATIONS_MAX} keys at once; use smaller ranges");
                return Err(Status::new(Code::EXHAUSTED, text));
            }
            Ok(())
        };
        self.scan(source, &Span::new(&delete.key, &delete.range_end), usize::MAX, &mut visit)
            .await?;
        Ok(keys)
    }

    async fn check_revision(&self, source: Source, range: &RangeRequest) -> Result {
        if range.revision < self.etcd.compacted().await?.0 {
            return Err(Status::COMPACTED);
        }
        match source {
            Source::Snapshot(now) if range.revision > revision::of(now) => Err(Status::FUTURE),
            Source::Snapshot(_) => Ok(()),
            // The shard knows whether it has the revision. After the commit it would be too late to ask.
            Source::Locked(_) => self
                .get(Source::Snapshot(revision::timestamp(range.revision)), &range.key)
                .await
                .map(drop),
        }
    }
}
