//! One attempt of a transaction: chooses the next step by the results of earlier reads.

use kv_router::TxnOp;
use kv_types::op::{Found, Key, Page, Value};
use kv_types::txn::VERSION_BUFFERED;

use super::scan::LockingScan;
use super::transaction::{Op, Transaction, TxnEnd};
use super::values::{self, BALANCE_FIRST, LENGTH_MAX};

/// An attempt under way.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(crate) transaction: Transaction,
    /// The scan with which it begins, until that is done.
    scan: Option<LockingScan>,
    /// True until it has asked for all its exclusive locks at once, if it does so.
    pub(super) prefetches: bool,
    /// The next operation.
    next: usize,
    /// Results of its reads, in order.
    pub(crate) found: Vec<Option<Found>>,
}

/// The next step towards an operation.
enum Step {
    Ask(TxnOp),
    /// Nothing.
    Skip,
    /// The transaction must end: it cannot do its work.
    GiveUp,
}

impl Attempt {
    pub(crate) fn new(transaction: Transaction) -> Self {
        let scan = LockingScan::new(&transaction);
        Self { transaction, scan, prefetches: false, next: 0, found: Vec::new() }
    }

    /// Takes a page of the scan.
    pub(crate) fn take_page(&mut self, page: Page) {
        let scan = self.scan.as_mut().expect("a page was asked for");
        if let Some(found) = scan.take(page, &self.transaction.ops) {
            (self.next, self.found, self.scan) = (found.len(), found, None);
        }
    }

    /// The next request; at the end, a commit or a rollback.
    pub(crate) fn next_op(&mut self) -> TxnOp {
        if let Some(scan) = &self.scan {
            return scan.op();
        }
        if std::mem::take(&mut self.prefetches) {
            let locks = self.transaction.ops.iter().filter(|op| matches!(op, Op::Lock { .. }));
            return TxnOp::Prefetch { keys: locks.map(|op| op.key().clone()).collect() };
        }
        while let Some(op) = self.transaction.ops.get(self.next) {
            self.next += 1;
            match self.step(op) {
                Step::Ask(op) => return op,
                Step::Skip => {}
                Step::GiveUp => return TxnOp::Rollback,
            }
        }
        if self.transaction.rolls_back { TxnOp::Discard } else { TxnOp::Commit }
    }

    /// The end of an attempt that was discarded, as the history has it: see [`Transaction::stored_reads`].
    pub(crate) fn discarded(&mut self) -> TxnEnd {
        let mut found = std::mem::take(&mut self.found);
        found.retain(|found| found.as_ref().is_none_or(|found| found.version != VERSION_BUFFERED));
        TxnEnd::Committed { found, commit_ts: None, at: None }
    }

    fn step(&self, op: &Op) -> Step {
        let put = |key: &Key, value: String| {
            Step::Ask(TxnOp::Put { key: key.clone(), value: Value::string(value.into_bytes()) })
        };
        match op {
            Op::Read { key } => Step::Ask(TxnOp::Get { key: key.clone() }),
            Op::Lock { key } => Step::Ask(TxnOp::GetForUpdate { key: key.clone() }),
            Op::Append { key, element } => {
                let list = self.found.last().map(|found| values::elements(found.as_ref()));
                match list {
                    Some(Ok(list)) if list.len() < LENGTH_MAX => {
                        put(key, values::appended(&list, *element))
                    }
                    Some(_) | None => Step::GiveUp,
                }
            }
            Op::Write { key, value } => put(key, value.to_string()),
            Op::Insert { key, value, rows_max } => match self.found.iter().flatten().count() {
                count if count < *rows_max => put(key, value.to_string()),
                _ => Step::GiveUp,
            },
            Op::Open { key, read } => match self.found.get(*read) {
                Some(Some(_)) => Step::Skip,
                Some(None) | None => put(key, BALANCE_FIRST.to_string()),
            },
            Op::Debit { key, amount } => match self.transfer(*amount) {
                Some((from, _)) => put(key, from.to_string()),
                None => Step::GiveUp,
            },
            Op::Credit { key, amount } => match self.transfer(*amount) {
                Some((_, to)) => put(key, to.to_string()),
                None => Step::GiveUp,
            },
        }
    }

    /// The balances of both accounts after a transfer of `amount`, or of the whole balance if that
    /// is smaller.
    fn transfer(&self, amount: i64) -> Option<(i64, i64)> {
        let balance = |read: usize| values::balance(self.found.get(read)?.as_ref()?);
        let (from, to) = (balance(0)?, balance(1)?);
        let amount = amount.min(from);
        Some((from - amount, to + amount))
    }
}
