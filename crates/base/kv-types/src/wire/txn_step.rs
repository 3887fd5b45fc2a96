//! A step of a transaction with all of its options.

use serde::{Deserialize, Serialize};

use super::{ClientRequest, TxnRequest};
use crate::id::{Epoch, ShardId};
use crate::txn::{Age, Grant, TxnId};

/// A step of a transaction on one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnStep {
    /// The shard.
    pub shard: ShardId,
    /// The client's version of the shard's placement.
    pub epoch: Epoch,
    /// The transaction.
    pub txn: TxnId,
    /// Its age, which decides who is aborted in a deadlock.
    pub age: Age,
    /// The grant that came with its first lock on the shard.
    pub grant: Option<Grant>,
    /// The step.
    pub step: TxnRequest,
    /// The first millisecond in which the transaction must not commit, if it has seen a value with an expiry.
    pub until: Option<u64>,
    /// The [check mark](crate::index::Schema::check_mark) of the schema against whose unique indexes it has checked its
    /// writes; zero if nothing was checked.
    pub checked: u64,
    /// The time since the first attempt of the transaction began, which decides its place in a wait queue. It is a
    /// duration, so that a client gains nothing from a clock that is wrong.
    pub elapsed_micros: u64,
    /// True if the leader need not confirm its leadership for a read. The client then uses the result only after a
    /// commit or a [`TxnRequest::Confirm`] has succeeded under the same grant.
    pub defers_confirmation: bool,
}

impl TxnStep {
    /// A step without options.
    pub fn new(
        shard: ShardId,
        epoch: Epoch,
        txn: TxnId,
        age: Age,
        grant: Option<Grant>,
        step: TxnRequest,
    ) -> Self {
        Self {
            shard,
            epoch,
            txn,
            age,
            grant,
            step,
            until: None,
            checked: 0,
            elapsed_micros: 0,
            defers_confirmation: false,
        }
    }
}

impl From<TxnStep> for ClientRequest {
    fn from(step: TxnStep) -> Self {
        Self::TxnWith(step.into())
    }
}

impl ClientRequest {
    /// Converts the shorter forms of a step, which clients of protocol 12 send, into [`Self::TxnWith`]. A node does
    /// this on arrival, so that no other code meets them.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other requests have one form")]
    pub fn normalized(self) -> Self {
        match self {
            Self::Txn { shard, epoch, txn, age, grant, step } => {
                TxnStep::new(shard, epoch, txn, age, grant, step).into()
            }
            Self::TxnUntil { shard, epoch, txn, age, grant, step, until } => {
                let step = TxnStep::new(shard, epoch, txn, age, grant, *step);
                TxnStep { until: Some(until), ..step }.into()
            }
            Self::TxnChecked { shard, epoch, txn, age, grant, step, until, checked } => {
                let step = TxnStep::new(shard, epoch, txn, age, grant, *step);
                TxnStep { until, checked, ..step }.into()
            }
            other => other,
        }
    }
}
