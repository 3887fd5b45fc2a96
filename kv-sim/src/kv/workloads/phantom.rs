//! Transactions that scan a group of keys under locks and add one that depends on the result: kind
//! `phantom`.
//!
//! A client that adds a key to a group has scanned the group, and does so only if there is room. If
//! two such clients do not see each other, no order explains both, and the group may get too full.
//! Other transactions read one key of a group and write another one, or write one without a
//! transaction; and some only read.
//!
//! After a while each group is replaced by a new one.

use kv_types::op::Key;

use crate::engine::Draw;
use crate::kv::clients::client::Share;
use crate::kv::clients::keys::placed_key;
use crate::kv::clients::txn::{Op, Plan, Source, Style, Transaction, TxnWorkload, reads, searched};
use crate::scenario::{Scenario, WorkloadKind};

/// Keys of a group, on as many shards.
const GROUP_SIZE: u64 = 6;
/// Keys that a group is to have, at most.
const ROWS_MAX: usize = 4;
/// Groups that are used at a time.
const GROUPS_AT_A_TIME: u64 = 5;
/// Transactions of one client after which it goes on to the next groups. Clients are not in step,
/// but close enough to meet.
const GROUP_TRANSACTIONS: u64 = 10;

/// The workload `phantom`.
#[derive(Debug)]
pub(super) struct Phantom;

impl TxnWorkload for Phantom {
    fn kind(&self) -> WorkloadKind {
        searched("phantom")
    }

    fn plan(&self, scenario: &Scenario) -> Box<dyn Plan> {
        Box::new(Phantoms { shard_count: scenario.cluster.shards, count: 0 })
    }
}

/// The groups as one client sees them.
#[derive(Debug)]
struct Phantoms {
    shard_count: u32,
    /// Transactions so far.
    count: u64,
}

impl Plan for Phantoms {
    fn next(&mut self, source: &mut Source) -> Transaction {
        let round = self.count / GROUP_TRANSACTIONS;
        self.count += 1;
        let group = round * GROUPS_AT_A_TIME + source.rng.below(GROUPS_AT_A_TIME);
        let key = self.key(group, source.rng.below(GROUP_SIZE));
        match source.rng.below(10) {
            0..4 => {
                let insert = Op::Insert { key, value: source.value(), rows_max: ROWS_MAX };
                let ops = self.reads(group).into_iter().chain([insert]);
                Transaction::new(ops.collect()).in_style(Style::LockingScan)
            }
            4..6 => {
                let read = Op::Read { key: self.key(group, source.rng.below(GROUP_SIZE)) };
                Transaction::new(vec![read, Op::Write { key, value: source.value() }])
            }
            6 => {
                let write = Op::Write { key, value: source.value() };
                Transaction::new(vec![write]).in_style(Style::Plain)
            }
            7 => Transaction::new(self.reads(group)).in_style(Style::LockingScan),
            _ => Transaction::drawn_reads(self.reads(group), &mut source.rng),
        }
    }

    /// Reads of the last groups that the client came to.
    fn final_reads(&self, _share: &Share) -> Vec<Transaction> {
        let first = self.count.saturating_sub(1) / GROUP_TRANSACTIONS * GROUPS_AT_A_TIME;
        let groups = first..first + GROUPS_AT_A_TIME;
        reads(&groups.flat_map(|group| self.keys(group)).collect::<Vec<_>>())
    }
}

impl Phantoms {
    fn reads(&self, group: u64) -> Vec<Op> {
        self.keys(group).map(|key| Op::Read { key }).collect()
    }

    fn keys(&self, group: u64) -> impl Iterator<Item = Key> {
        (0..GROUP_SIZE).map(move |member| self.key(group, member))
    }

    /// The keys of a group are on shards of their own, and begin with the same text.
    fn key(&self, group: u64, member: u64) -> Key {
        placed_key(&format!("p{group}-"), group + member, self.shard_count)
    }
}
