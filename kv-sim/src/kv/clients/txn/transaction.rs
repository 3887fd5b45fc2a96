//! The parts of a transaction.

use kv_types::id::Timestamp;
use kv_types::op::{Found, Key};

use crate::engine::{Draw, Rng};

/// One operation of a transaction. Written values may depend on earlier reads of the transaction,
/// which are numbered from 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    /// A read that locks against writers.
    Read { key: Key },
    /// A read that locks the key exclusively.
    Lock { key: Key },
    /// Adds an element to the list that the operation before this one has read.
    Append { key: Key, element: u64 },
    /// Overwrites a value.
    Write { key: Key, value: u64 },
    /// Writes a value, unless so many keys or more were found by the reads.
    Insert { key: Key, value: u64, rows_max: usize },
    /// Gives an account its first balance, unless read number `read` has found one.
    Open { key: Key, read: usize },
    /// Takes this amount, or the whole balance if it is smaller, from the account of read 0.
    Debit { key: Key, amount: i64 },
    /// Adds the amount taken to the account of read 1.
    Credit { key: Key, amount: i64 },
}

impl Op {
    pub(crate) fn key(&self) -> &Key {
        match self {
            Self::Read { key }
            | Self::Lock { key }
            | Self::Append { key, .. }
            | Self::Write { key, .. }
            | Self::Insert { key, .. }
            | Self::Open { key, .. }
            | Self::Debit { key, .. }
            | Self::Credit { key, .. } => key,
        }
    }

    /// The value that makes this write unlike all others.
    pub(crate) fn unique(&self) -> Option<u64> {
        match self {
            Self::Append { element: value, .. }
            | Self::Write { value, .. }
            | Self::Insert { value, .. } => Some(*value),
            Self::Read { .. }
            | Self::Lock { .. }
            | Self::Open { .. }
            | Self::Debit { .. }
            | Self::Credit { .. } => None,
        }
    }

    /// Returns true if it reads and does nothing else.
    pub(crate) fn is_read(&self) -> bool {
        matches!(self, Self::Read { .. } | Self::Lock { .. })
    }
}

/// One attempt of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Transaction {
    pub(crate) ops: Vec<Op>,
    /// True if the attempt ends with a rollback, so that no transaction may ever see any effect of
    /// it.
    pub(crate) rolls_back: bool,
    /// The way in which it is carried out.
    pub(crate) style: Style,
}

/// Ways in which a transaction is carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Style {
    /// With locks.
    Locking,
    /// Like `Locking`, but the first reads are done by scanning the range of their keys.
    LockingScan,
    /// Its only operation, a read or a write, is asked for without a transaction.
    Plain,
    /// Its reads are done at one timestamp, key by key.
    Snapshot,
    /// Like `Snapshot`, by scanning the range of the keys.
    Scan,
}

/// Transactions that end with a rollback, in a million.
const ROLLBACK_RATE: u32 = 20_000;
/// Rate of plain calls among the transactions with a single read or write, in a million.
const PLAIN_RATE: u32 = 500_000;
/// Rate of read-only transactions that read at a timestamp, in a million; every other one of them
/// scans.
const SNAPSHOT_RATE: u32 = 600_000;

impl Transaction {
    pub(crate) fn new(ops: Vec<Op>) -> Self {
        Self { ops, rolls_back: false, style: Style::Locking }
    }

    /// The same transaction, carried out in another way.
    pub(crate) fn in_style(self, style: Style) -> Self {
        Self { style, ..self }
    }

    /// A read-only transaction in a random style.
    pub(crate) fn drawn_reads(ops: Vec<Op>, rng: &mut Rng) -> Self {
        let style = match rng.chance(SNAPSHOT_RATE) {
            false => Style::Locking,
            true if rng.chance(500_000) => Style::Scan,
            true => Style::Snapshot,
        };
        Self::new(ops).in_style(style)
    }

    /// A drawn one: some end with a rollback, some that are short enough are plain calls, and some
    /// that only read do so at a timestamp.
    pub(crate) fn drawn(ops: Vec<Op>, rng: &mut Rng) -> Self {
        let rolls_back = rng.chance(ROLLBACK_RATE);
        let is_short = matches!(&ops[..], [Op::Read { .. } | Op::Write { .. }]);
        if rolls_back {
            return Self { rolls_back, ..Self::new(ops) };
        }
        if is_short && rng.chance(PLAIN_RATE) {
            return Self::new(ops).in_style(Style::Plain);
        }
        match ops.iter().all(|op| matches!(op, Op::Read { .. })) {
            true => Self::drawn_reads(ops, rng),
            false => Self::new(ops),
        }
    }

    /// Replaces the written values by new ones.
    pub(super) fn renew(&mut self, mut next_value: impl FnMut() -> u64) {
        for op in &mut self.ops {
            if let Op::Append { element: value, .. }
            | Op::Write { value, .. }
            | Op::Insert { value, .. } = op
            {
                *value = next_value();
            }
        }
    }

    /// A transaction of those of its reads that do not see its own writes.
    pub(super) fn stored_reads(&self) -> Self {
        let is_stored_read = |(at, op): &(usize, &Op)| {
            op.is_read()
                && self.ops[..*at]
                    .iter()
                    .all(|earlier| earlier.is_read() || earlier.key() != op.key())
        };
        Self::new(
            self.ops.iter().enumerate().filter(is_stored_read).map(|(_, op)| op.clone()).collect(),
        )
    }

    /// The keys that it writes to.
    pub(super) fn written(&self) -> impl Iterator<Item = &Key> {
        self.ops.iter().filter(|op| !op.is_read()).map(Op::key)
    }
}

/// Results of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TxnEnd {
    /// The transaction took effect.
    Committed {
        /// Results of its reads.
        found: Vec<Option<Found>>,
        /// Version of its writes.
        commit_ts: Option<Timestamp>,
        /// Timestamp of its reads, if they had one.
        at: Option<Timestamp>,
    },
    /// The transaction did not take effect, and never will.
    Failed {
        /// The reason.
        reason: String,
        /// True if it gave way in a deadlock.
        is_deadlock: bool,
    },
    /// The effect is unknown.
    Unknown,
}

impl TxnEnd {
    /// The transaction did not take effect, for another reason than a deadlock.
    pub(crate) fn failed(reason: impl Into<String>) -> Self {
        Self::Failed { reason: reason.into(), is_deadlock: false }
    }
}

/// One end of an attempt of a transaction.
#[derive(Debug)]
pub(crate) struct TxnEvent {
    /// The process of the history: a client goes on under another number after an unknown outcome.
    pub(crate) process: u64,
    /// The transaction.
    pub(crate) transaction: Transaction,
    /// Its result; none when it begins.
    pub(crate) end: Option<TxnEnd>,
}

impl TxnEvent {
    /// The result, if the attempt has ended; the error is the reason why it may not have taken
    /// effect.
    pub(super) fn outcome(&self) -> Option<Result<(), &str>> {
        self.end.as_ref().map(|end| match end {
            TxnEnd::Committed { .. } => Ok(()),
            TxnEnd::Failed { reason, .. } => Err(reason.as_str()),
            TxnEnd::Unknown => Err("outcome unknown"),
        })
    }
}
