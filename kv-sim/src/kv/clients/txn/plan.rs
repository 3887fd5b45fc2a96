//! Choice of a client's transactions.

use std::fmt::Debug;

use kv_types::op::{Found, Key};

use super::transaction::{Op, Transaction};
use crate::engine::{Boot, Rng};
use crate::kv::clients::client::Share;
use crate::kv::clients::keys::placed_key;
use crate::scenario::Scenario;

/// Keys that one transaction reads at the end.
const FINAL_READS_PER_TXN: usize = 5;

/// The transactions of a workload as one client sees them.
pub(crate) trait Plan: Debug + Send {
    /// The next transaction.
    fn next(&mut self, source: &mut Source) -> Transaction;

    /// A transaction has read a key.
    fn see(&mut self, _key: &Key, _found: Option<&Found>) {}

    /// Returns true if it relies on the order of its locks, which a prefetch would change.
    fn orders_locks(&self) -> bool {
        false
    }

    /// The operations that write to a key of each shard at the end.
    fn final_write(&self, key: Key, value: u64) -> Vec<Op> {
        vec![Op::Write { key, value }]
    }

    /// The reads of the client at the end.
    fn final_reads(&self, share: &Share) -> Vec<Transaction>;
}

/// Transactions that read some keys, a few each.
pub(crate) fn reads(keys: &[Key]) -> Vec<Transaction> {
    let reads = |keys: &[Key]| keys.iter().map(|key| Op::Read { key: key.clone() }).collect();
    keys.chunks(FINAL_READS_PER_TXN).map(|keys| Transaction::new(reads(keys))).collect()
}

/// Source of a client's random choices and unique values.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) rng: Rng,
    pub(crate) share: Share,
}

impl Source {
    /// A value that is written once in a run.
    pub(crate) fn value(&mut self) -> u64 {
        self.share.value()
    }
}

/// The transactions of one client.
#[derive(Debug)]
pub(crate) struct Planned {
    source: Source,
    shard_count: u32,
    plan: Box<dyn Plan>,
}

impl Planned {
    pub(crate) fn new(scenario: &Scenario, boot: &Boot, plan: Box<dyn Plan>) -> Self {
        let rng = Rng::fork(boot.seed, "transactions", 0);
        let source = Source { rng, share: Share::new(scenario, boot) };
        Self { source, shard_count: scenario.cluster.shards, plan }
    }

    /// The next transaction.
    pub(crate) fn next(&mut self) -> Transaction {
        self.plan.next(&mut self.source)
    }

    /// The stream from which they are drawn.
    pub(crate) fn stream(&mut self) -> &mut Rng {
        &mut self.source.rng
    }

    /// The same transaction, for another attempt.
    pub(crate) fn again(&mut self, transaction: &Transaction) -> Transaction {
        let mut transaction = transaction.clone();
        transaction.renew(|| self.source.value());
        transaction
    }

    /// A transaction has read a key.
    pub(crate) fn see(&mut self, key: &Key, found: Option<&Found>) {
        self.plan.see(key, found);
    }

    /// The transactions of the client after all faults are healed: one for each of its shards, and
    /// reads.
    pub(crate) fn final_transactions(&mut self) -> Vec<Transaction> {
        let shards: Vec<_> = self.source.share.shards(self.shard_count).collect();
        let mut all: Vec<_> = shards.into_iter().map(|shard| self.final_write(shard)).collect();
        all.extend(self.plan.final_reads(&self.source.share));
        all
    }

    /// A transaction over a shard and the next one, the lower first, so that the last ones of all
    /// clients wait for each other and nothing else.
    fn final_write(&mut self, shard: u32) -> Transaction {
        let mut shards = vec![shard, shard % self.shard_count + 1];
        shards.sort_unstable();
        shards.dedup();
        let ops = shards.into_iter().flat_map(|shard| {
            let key = placed_key("final", u64::from(shard - 1), self.shard_count);
            self.plan.final_write(key, self.source.value())
        });
        Transaction::new(ops.collect())
    }
}
