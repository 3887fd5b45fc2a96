//! What all workloads of transactions have in common.
//!
//! A client ([`client`]) runs one transaction after the other, step by step: it reads and locks,
//! writes values that follow from its reads, and commits. Its workload chooses the operations
//! ([`TxnWorkload`]).
//!
//! Every attempt of a transaction is one of its own in the history, with values of its own, so any
//! visible effect of an aborted one shows.
//!
//! # Checks
//!
//! The histories are judged by kv-check as strictly serializable, real time included; of a bank it
//! checks the sums. Reads are also compared with the commit times of writes ([`seen`]). Every
//! replica must hold the writes of committed transactions at the end, and commit timestamps must
//! agree with real time. A workload can have further checks.
//!
//! Clients may die in the middle of a transaction, between two steps or two messages of one step
//! (`abandon_rate`): the transaction gets no more heartbeats, and is never rolled back. Some reads
//! and writes of a single key are no transactions, so that both kinds meet. Many read-only
//! transactions read at a timestamp without locks ([`snapshot`]), key by key or by a scan. A scan
//! that locks counts as a read of each key of its transaction, including those that do not exist
//! ([`scan`]).
//!
//! **What this leaves out:** keys that are deleted.

mod attempt;
mod client;
mod groups;
mod history;
mod plan;
mod registers;
mod scan;
mod seen;
mod snapshot;
mod transaction;
mod values;
mod workload;

pub(in crate::kv) use attempt::Attempt;
pub(in crate::kv) use client::{Next, next};
pub(in crate::kv) use groups::{GROUP_SIZE, GROUP_TRANSACTIONS, Groups, Visit};
pub(in crate::kv) use history::{Further, TxnHistory, isolation};
#[cfg(test)]
pub(in crate::kv) use plan::Planned;
pub(in crate::kv) use plan::{Plan, Source, reads};
pub(in crate::kv) use registers::{Registers, overwrite};
pub(in crate::kv) use transaction::{Op, Style, Transaction, TxnEnd, TxnEvent};
pub(in crate::kv) use values::{BALANCE_FIRST, LENGTH_MAX, balance, elements};
pub(in crate::kv) use workload::{TxnWorkload, searched};
