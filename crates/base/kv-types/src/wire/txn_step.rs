//! A step of a transaction with all of its options, and the older requests that carry some of them.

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
    /// As in [`ClientRequest::TxnUntil`].
    pub until: Option<u64>,
    /// As in [`ClientRequest::TxnChecked`]; zero if nothing was checked.
    pub checked: u64,
    /// The time since the first attempt of the transaction began, which decides its place in a wait queue. It is a
    /// duration, so that a client gains nothing from a clock that is wrong.
    pub elapsed_micros: u64,
    /// True if the leader need not confirm its leadership for a read. The client then uses the result only after a
    /// commit or a [`TxnRequest::Confirm`] has succeeded under the same grant.
    pub defers_confirmation: bool,
}

impl TxnStep {
    /// The request for a node of protocol 11 or older, which queues by arrival and confirms every read.
    pub(super) fn without_hints(self) -> ClientRequest {
        Self { elapsed_micros: 0, defers_confirmation: false, ..self }.into()
    }
}

impl From<TxnStep> for ClientRequest {
    /// The oldest request that can express the step, so that as many releases as possible understand it.
    fn from(step: TxnStep) -> Self {
        if step.elapsed_micros > 0 || step.defers_confirmation {
            return Self::TxnWith(step.into());
        }
        let TxnStep { shard, epoch, txn, age, grant, step, until, checked, .. } = step;
        if checked > 0 {
            let step = step.into();
            return Self::TxnChecked { shard, epoch, txn, age, grant, step, until, checked };
        }
        match until {
            Some(until) => {
                Self::TxnUntil { shard, epoch, txn, age, grant, step: step.into(), until }
            }
            None => Self::Txn { shard, epoch, txn, age, grant, step },
        }
    }
}
