//! Transactions, at the leaders of their shards.
//!
//! [`steps`] carries out the requests of coordinators, and [`scans`] the scans among them. [`finish`] ends a
//! transaction on all its shards, and [`outcome`] answers later questions about its outcome. [`upkeep`] releases the
//! locks of silent coordinators.
//!
//! **May touch:** the locks and logs of replicas that lead; the budget; reads of the store; the wait queues, to wake
//! them.

pub(super) mod finish;
pub(super) mod outcome;
pub(super) mod planted;
pub(super) mod quotas;
mod scans;
pub(super) mod steps;
pub(super) mod upkeep;

use alloc::collections::BTreeMap;

use kv_types::id::RequestHandle;
use kv_types::time::Instant;

use quotas::QuotaCheck;
use scans::Probe;

/// The state of transactions that belongs to no shard; the rest is in the locks of each replica.
#[derive(Debug, Default)]
pub(super) struct Transactions {
    /// Scans of transactions for which the store is looking for the end of the page.
    pub(super) probes: BTreeMap<RequestHandle, Probe>,
    /// Steps whose writes the store is trying against size limits.
    pub(super) quota_checks: BTreeMap<RequestHandle, QuotaCheck>,
    /// The time of the next look at the transactions; none if there were none at the last one.
    pub(super) tick_at: Option<Instant>,
    /// The number of the last wait for a lock.
    last_wait: u64,
    /// The last grant of this process.
    last_grant: u64,
}
