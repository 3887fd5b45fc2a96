//! The branches of a transaction: its form for the shard, and the operations that run.
//!
//! As in etcd, all comparisons see the state before the transaction, including those of nested transactions.

use kv_task::Store;
use kv_types::etcd::{self, Applied, Entry, Operand};
use kv_types::revision::Header;

use crate::messages::{
    Compare, DeleteRangeRequest, KeyValue, PutRequest, RangeRequest, RequestOp, TxnRequest,
    compare_result, compare_target,
};
use crate::range::Source;
use crate::session::Session;
use crate::span::{self, Span};
use crate::status::{Result, Status};
use crate::validate::Op;

/// An operation that runs. A plan lists them in order, with each transaction before the operations of its branch.
pub(crate) enum Step<'a> {
    Txn {
        succeeded: bool,
        length: usize,
    },
    Range(&'a RangeRequest),
    Put(&'a PutRequest),
    /// With the number of keys that it removes.
    Delete(&'a DeleteRangeRequest, u64),
}

impl Step<'_> {
    pub(crate) fn writes(&self) -> bool {
        matches!(self, Self::Put(_) | Self::Delete(_, 1..))
    }
}

/// Walks through the operations that run.
struct Walk<'a> {
    steps: Vec<Step<'a>>,
    pending: Vec<Op<'a>>,
}

impl<'a> Walk<'a> {
    fn new(txn: &'a TxnRequest) -> Self {
        Self { steps: Vec::new(), pending: vec![Op::Txn(txn)] }
    }

    /// Goes on to the next transaction, whose branch the caller must [`enter`](Self::enter).
    fn next_txn(&mut self) -> Option<&'a TxnRequest> {
        loop {
            self.steps.push(match self.pending.pop()? {
                Op::Txn(txn) => return Some(txn),
                Op::Range(range) => Step::Range(range),
                Op::Put(put) => Step::Put(put),
                Op::Delete(delete) => Step::Delete(delete, 0),
            });
        }
    }

    fn enter(&mut self, txn: &'a TxnRequest, succeeded: bool) {
        let branch: &[RequestOp] = if succeeded { &txn.success } else { &txn.failure };
        self.pending.extend(branch.iter().rev().flat_map(Op::of));
        self.steps.push(Step::Txn { succeeded, length: branch.len() });
    }
}

impl TxnRequest {
    /// Appends its form for the shard. Validation has bounded the depth.
    pub(crate) fn flatten(&self, steps: &mut Vec<etcd::Step>) {
        let place: usize = steps.len();
        // The lengths of the branches are not known yet.
        steps.push(etcd::Step::Read(0));
        let [success, failure] = [&self.success, &self.failure].map(|branch| {
            let before: usize = steps.len();
            branch.iter().flat_map(Op::of).for_each(|op| flatten(op, steps));
            (steps.len() - before) as u32
        });
        steps[place] = etcd::Step::If {
            compares: self.compare.iter().map(Compare::stored).collect(),
            success,
            failure,
        };
    }

    /// The steps that the shard has run.
    pub(crate) fn steps(&self, applied: &Applied) -> Vec<Step<'_>> {
        let (mut walk, mut branches) = (Walk::new(self), applied.branches.iter());
        while let Some(txn) = walk.next_txn() {
            walk.enter(txn, branches.next() == Some(&true));
        }
        let mut deleted_counts = applied.deleted_counts.iter().copied();
        for step in &mut walk.steps {
            if let Step::Delete(_, count) = step {
                *count = deleted_counts.next().unwrap_or(0);
            }
        }
        walk.steps
    }
}

fn flatten(op: Op<'_>, steps: &mut Vec<etcd::Step>) {
    match op {
        Op::Txn(txn) => txn.flatten(steps),
        Op::Range(range) => {
            steps.extend((range.revision != 0).then_some(etcd::Step::Read(range.revision)))
        }
        Op::Put(put) => steps.push(etcd::Step::Put(etcd::Put {
            key: span::stored(&put.key),
            value: (!put.ignore_value).then(|| put.value.clone()),
            lease: (!put.ignore_lease).then_some(put.lease),
            imported: None,
        })),
        Op::Delete(DeleteRangeRequest { key, range_end, prev_kv }) => {
            steps.push(etcd::Step::Delete {
                keys: Span::new(key, range_end).stored(),
                returns_previous: *prev_kv,
            });
        }
    }
}

impl PutRequest {
    /// The key after this put. Its revisions are 0 where they are that of the put.
    pub(crate) fn applied_to(&self, previous: Option<&KeyValue>) -> Result<KeyValue> {
        let kept = || previous.ok_or(Status::KEY_NOT_FOUND);
        let value = if self.ignore_value { kept()?.value.clone() } else { self.value.clone() };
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
    fn stored(&self) -> etcd::Compare {
        let operand: Operand = match self.target {
            compare_target::VERSION => Operand::Version(self.version),
            compare_target::CREATE => Operand::CreateRevision(self.create_revision),
            compare_target::MOD => Operand::ModRevision(self.mod_revision),
            compare_target::VALUE => Operand::Value(self.value.clone()),
            _ => Operand::Lease(self.lease),
        };
        let accepts: [bool; 3] = match self.result {
            compare_result::LESS => [true, false, false],
            compare_result::EQUAL => [false, true, false],
            compare_result::GREATER => [false, false, true],
            _ => [true, false, true],
        };
        etcd::Compare { keys: Span::new(&self.key, &self.range_end).stored(), operand, accepts }
    }
}

/// Checks that the revisions which the steps name can be read.
pub(crate) fn check_revisions(steps: &[Step<'_>], (current, compacted): (i64, i64)) -> Result {
    steps.iter().try_for_each(|step| match step {
        Step::Range(range) if range.revision > current => Err(Status::FUTURE),
        Step::Range(range) if range.revision != 0 && range.revision < compacted => {
            Err(Status::COMPACTED)
        }
        Step::Range(_) | Step::Txn { .. } | Step::Put(_) | Step::Delete(..) => Ok(()),
    })
}

impl<S: Store + 'static> Session<S> {
    /// Evaluates the comparisons here rather than in the shard. Deletes get a count of 0.
    pub(crate) async fn plan<'a>(
        &self,
        source: Source,
        txn: &'a TxnRequest,
    ) -> Result<Vec<Step<'a>>> {
        let mut walk = Walk::new(txn);
        while let Some(txn) = walk.next_txn() {
            walk.enter(txn, self.all_hold(source, &txn.compare).await?);
        }
        Ok(walk.steps)
    }

    async fn all_hold(&self, mut source: Source, compares: &[Compare]) -> Result<bool> {
        for compare in compares.iter().map(Compare::stored) {
            let mut holds: Option<bool> = None;
            let mut visit = |page: Vec<Entry>| {
                holds = page.iter().map(|entry| compare.holds_for(entry)).chain(holds).min();
                Ok(())
            };
            self.scan(
                &mut source,
                compare.keys.clone(),
                (usize::MAX, compare.detail()),
                &mut visit,
            )
            .await?;
            if !holds.unwrap_or_else(|| compare.holds_without_keys()) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
