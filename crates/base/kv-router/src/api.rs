//! Configuration of a router, its inputs and outputs, and the errors of calls.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use kv_types::id::{Address, RequestId};
use kv_types::index::Select;
use kv_types::op::{Key, KeyRange, PageLimit, Value};
use kv_types::txn::{AbortReason, Age, OutcomeId, TxnWrite};
use kv_types::values::Op;
use kv_types::wire::{Refusal, ReplyFrame, RequestFrame};

use super::Answer;

/// Configuration of a router.
#[derive(Clone, Debug)]
pub struct RouterConfig {
    /// Addresses of nodes, at least one. The router learns the other nodes from them.
    pub endpoints: Vec<Address>,
    /// Time to wait for the answer to one attempt before the next one. Default 1 s. A large request
    /// gets [more](kv_types::connection::extra_time).
    pub attempt_timeout: Duration,
    /// Shortest pause before a retry; doubled with each further one and jittered. Default 20 ms.
    pub backoff_min: Duration,
    /// Longest pause before a retry. Default 250 ms, about a quarter of an election.
    pub backoff_max: Duration,
}

impl RouterConfig {
    /// A configuration with defaults for everything else.
    pub fn new(endpoints: Vec<Address>) -> Self {
        Self {
            endpoints,
            attempt_timeout: Duration::from_secs(1),
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_millis(250),
        }
    }
}

/// One call of the user, numbered by the router.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(pub u64);

impl kv_types::tables::Serial for CallId {
    fn number(self) -> u64 {
        self.0
    }
}

/// A transaction of one router, numbered by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TxnHandle(pub u64);

/// How an attempt of a transaction is ranked against others, and how it reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TxnOptions {
    /// The youngest transaction of a deadlock is aborted. All attempts have the age of the first one.
    pub age: Age,
    /// The time since the first attempt began. Of those who wait for a lock, the one that began first gets it.
    pub elapsed: Duration,
    /// Saves a round trip per read: leaders confirm their leadership once, when the transaction ends.
    ///
    /// NB: a read may then come from a deposed leader. It is valid only after [`TxnOp::Commit`] or [`TxnOp::Discard`]
    /// has succeeded. The router itself confirms all reads before a step fails with a refusal.
    pub defers_confirmation: bool,
}

impl TxnOptions {
    /// A first attempt that confirms each read.
    pub fn new(age: Age) -> Self {
        Self { age, elapsed: Duration::ZERO, defers_confirmation: false }
    }
}

/// A step of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnOp {
    /// Reads a key and locks it against writers. Sees the transaction's own writes.
    Get {
        /// The key.
        key: Key,
    },
    /// Reads a key and locks it against readers and writers, because it is going to be written.
    GetForUpdate {
        /// The key.
        key: Key,
    },
    /// Sets a key at the commit.
    Put {
        /// The key.
        key: Key,
        /// Its new value.
        value: Value,
    },
    /// Removes a key at the commit.
    Delete {
        /// The key.
        key: Key,
    },
    /// Reads a page of a range, over all shards in the order of the keys, and locks it against
    /// writers: all keys up to the start of the next page, existing or not. Sees the transaction's
    /// own writes. A page may be empty and yet not be the last one.
    Scan {
        /// The range.
        range: KeyRange,
        /// Limits of the page: at most [`PAGE_ROWS_MAX`](super::PAGE_ROWS_MAX) and
        /// [`PAGE_BYTES_MAX`](super::PAGE_BYTES_MAX), at least one row.
        limit: PageLimit,
    },
    /// Makes all writes take effect, on all shards at once.
    Commit,
    /// Drops all writes and locks.
    Rollback,
    /// Locks a key and runs typed operations on it, whose changes take effect at the commit. Answered by
    /// [`Answer::Done`] with the last result. If one fails, none of them counts, and the transaction goes
    /// on.
    Run {
        /// The key.
        key: Key,
        /// The operations.
        ops: Vec<Op>,
    },
    /// Reads a page of an index, and locks all keys that it covers against writers. Sees the transaction's own writes,
    /// unless it has a program.
    Select(Box<Select>),
    /// Locks keys exclusively, and lets all further [`TxnOp::Run`]s lock likewise and run at the router. As the first
    /// step it deadlocks with no other such step. Answered by [`Answer::Buffered`].
    ///
    /// NB: from then on results may be those of a deposed leader. They count only once the transaction has committed.
    Lock {
        /// The keys.
        keys: Vec<Key>,
        /// The present time since 1970, by which lifetimes are stretched while the cluster's clock lags.
        wall: Duration,
    },
    /// Locks keys exclusively and reads them, with one request per shard, so that later gets need none. As the first
    /// step it deadlocks with no other such step, nor with [`TxnOp::Lock`]. Answered by [`Answer::Buffered`].
    ///
    /// It only saves time. A key that it cannot read, such as one with a TTL, is left to its get.
    Prefetch {
        /// The keys.
        keys: Vec<Key>,
    },
    /// Like [`TxnOp::Rollback`], for a caller that acts on what it has read: it succeeds only if all reads were valid
    /// together. Answered by [`Answer::RolledBack`].
    Discard,
    /// While this is on, the transaction can commit after values that it reads have expired. Locks keep such values
    /// from changing in any other way, so this suits work whose effect is the same whether they expire before or after
    /// it, such as deleting them. Answered by [`Answer::Expiry`] with the earliest expiry that was ignored.
    ///
    /// NB: gets are cached, so do not use [`TxnOp::Get`] or [`TxnOp::GetForUpdate`] on such values meanwhile.
    IgnoreExpiry(bool),
    /// Locks and deletes a key, whose expiry does not abort the transaction. Answered by [`Answer::Expiry`] with the
    /// time until which the key would have existed, so the caller knows only after the commit whether it has deleted
    /// anything. If the result is already certain, the answer may instead be the [`Answer::Done`] of a typed delete.
    /// Like the results of [`TxnOp::Lock`], it may be that of a deposed leader.
    Remove {
        /// The key.
        key: Key,
    },
    /// Many [`TxnOp::Put`]s and [`TxnOp::Delete`]s in one step.
    WriteAll(Arc<[TxnWrite]>),
}

/// The reason why a request failed. Each variant says whether the request may have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The deadline passed after the write was sent. *It may have taken effect, or may still take effect later.*
    #[error(
        "outcome unknown: request {request} was sent but timed out; it may or may not take effect"
    )]
    UnknownOutcome {
        /// The ID of the request.
        request: RequestId,
        /// The ID with which to [look up the outcome](super::Call::Outcome). Only transactions and batches have one.
        id: Option<OutcomeId>,
    },
    /// The cluster no longer knows the transaction's outcome. *It may have taken effect, but cannot do so anymore.*
    #[error("the outcome of {id} is no longer recorded; the transaction may have taken effect")]
    OutcomeForgotten {
        /// The ID that was looked up.
        id: OutcomeId,
    },
    /// The outcome ID is mistyped or belongs to another cluster. *No request was sent.*
    #[error("the outcome id {id} belongs to another cluster or was mistyped")]
    WrongOutcomeId {
        /// The ID that was looked up.
        id: OutcomeId,
    },
    /// The deadline passed after an administrative request was sent. *It may have taken effect.* It is safe to retry.
    #[error("the request was sent but not confirmed; it is safe to retry")]
    AdminUnknown,
    /// The deadline passed before the request took effect, or no replica of an eventual key is reachable. *Nothing was
    /// changed.*
    #[error("{}", unavailable(last.as_ref()))]
    Unavailable {
        /// The last rejection received from a node, if any.
        last: Option<Refusal>,
    },
    /// The transaction was aborted. *None of it took effect.* It is safe to retry it from the beginning.
    #[error("the transaction was aborted: {0}")]
    Aborted(AbortReason),
    /// The transaction has already ended, or never existed. *This request changed nothing.*
    #[error("the transaction has ended")]
    NoTransaction,
    /// The transaction exceeded a limit and was aborted. *Nothing was changed.*
    #[error("{size} {what} exceed the transaction limit of {size_max}")]
    TxnTooLarge {
        /// What was counted: "operations", "bytes" or "scanned ranges of one shard".
        what: String,
        /// The size that the transaction would have.
        size: u64,
        /// The limit.
        size_max: u64,
    },
    /// A node rejected the request for a reason that a retry cannot fix. *Nothing was changed.*
    #[error(transparent)]
    Refused(Refusal),
}

/// An input of a router.
#[derive(Clone, Debug)]
pub enum RouterInput {
    /// The time of [`Router::poll_timeout`](super::Router::poll_timeout) has come.
    Timeout,
    /// A reply from the process at `from`.
    Receive {
        /// The sender.
        from: Address,
        /// The reply.
        reply: ReplyFrame,
    },
    /// The driver could not send to `to`, or lost the connection: attempts waiting for it are
    /// retried at once.
    Unreachable {
        /// The address that cannot be reached.
        to: Address,
    },
}

/// An output of a router, for its driver to carry out. To be drained with
/// [`Router::poll_output`](super::Router::poll_output) after each call and input.
#[derive(Clone, Debug)]
pub enum RouterOutput {
    /// Send the request. May be lost.
    Send {
        /// The receiver.
        to: Address,
        /// The request.
        request: RequestFrame,
    },
    /// The call has ended. Comes exactly once per call, at the latest at its deadline.
    Done {
        /// The call.
        call: CallId,
        /// The result.
        result: Result<Answer, CallError>,
    },
}

fn unavailable(last: Option<&Refusal>) -> String {
    const TIMED_OUT: &str = "no node could serve the request in time";
    match last {
        Some(Refusal::Other { code: Refusal::NO_REPLICA | Refusal::CORRUPT, text, .. }) => {
            text.clone()
        }
        Some(last) => format!("{TIMED_OUT} (last response: {last})"),
        None => TIMED_OUT.into(),
    }
}
