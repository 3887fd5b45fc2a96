//! Groups of registers that are written once.
//!
//! All clients work on one group for a while and then on the next. They are not in step, but close
//! enough to meet.

use kv_types::op::Key;

use super::plan::{Plan, Source, reads};
use super::transaction::{Op, Transaction};
use crate::kv::clients::client::Share;
use crate::kv::clients::keys::placed_key;
use crate::scenario::Scenario;

/// Keys of a group.
pub(crate) const GROUP_SIZE: u64 = 3;

/// Transactions of one client after which it goes on to the next group.
pub(crate) const GROUP_TRANSACTIONS: u64 = 4;

/// The groups as one client sees them, with the way in which they are used.
#[derive(Debug)]
pub(crate) struct Groups {
    shard_count: u32,
    /// Transactions so far.
    count: u64,
    next: fn(Visit<'_>, &mut Source) -> Transaction,
}

/// One transaction of a client on a group.
#[derive(Debug)]
pub(crate) struct Visit<'a> {
    groups: &'a Groups,
    pub(crate) group: u64,
    /// Its number within the group.
    pub(crate) number: u64,
}

impl Visit<'_> {
    /// A key of the group. Each is on a shard of its own.
    pub(crate) fn key(&self, member: u64) -> Key {
        let Self { groups, group, .. } = self;
        placed_key(&format!("g{group}-"), group + member, groups.shard_count)
    }

    /// Reads of some keys of the group.
    pub(crate) fn reads(&self, members: impl Iterator<Item = u64>) -> Vec<Op> {
        members.map(|member| Op::Read { key: self.key(member) }).collect()
    }
}

impl Groups {
    pub(crate) fn new(
        scenario: &Scenario,
        next: fn(Visit<'_>, &mut Source) -> Transaction,
    ) -> Self {
        Self { shard_count: scenario.cluster.shards, count: 0, next }
    }

    fn visit(&self, count: u64) -> Visit<'_> {
        let (group, number) = (count / GROUP_TRANSACTIONS, count % GROUP_TRANSACTIONS);
        Visit { groups: self, group, number }
    }
}

impl Plan for Groups {
    fn next(&mut self, source: &mut Source) -> Transaction {
        self.count += 1;
        (self.next)(self.visit(self.count - 1), source)
    }

    /// Reads of the last group that the client came to.
    fn final_reads(&self, _share: &Share) -> Vec<Transaction> {
        let visit = self.visit(self.count.saturating_sub(1));
        reads(&(0..GROUP_SIZE).map(|member| visit.key(member)).collect::<Vec<_>>())
    }
}
