//! Registers that hold unique values, used in several ways.
//!
//! A value identifies the transaction that wrote it, so the history shows all dependencies. The
//! order of writes to one register does not show by itself; transactions that read a register
//! before they overwrite it show the order.

use kv_types::op::Key;

use super::plan::{Plan, Source, reads};
use super::transaction::{Op, Transaction};
use crate::engine::Draw;
use crate::kv::clients::client::Share;
use crate::kv::clients::keys::placed_key;
use crate::scenario::Scenario;

/// Registers with the way in which they are used.
#[derive(Debug)]
pub(crate) struct Registers {
    pub(crate) keys: Vec<Key>,
    pub(crate) operations_max: u64,
    next: fn(&Self, &mut Source) -> Transaction,
}

impl Registers {
    pub(crate) fn new(scenario: &Scenario, next: fn(&Self, &mut Source) -> Transaction) -> Self {
        let key = |number| placed_key("r", number, scenario.cluster.shards);
        let keys = (0..scenario.workload.keys).map(key).collect();
        Self { keys, operations_max: scenario.workload.operations_max.into(), next }
    }

    /// One of the registers.
    pub(crate) fn draw(&self, source: &mut Source) -> Key {
        self.keys[source.rng.index(self.keys.len())].clone()
    }
}

impl Plan for Registers {
    fn next(&mut self, source: &mut Source) -> Transaction {
        (self.next)(self, source)
    }

    fn final_reads(&self, share: &Share) -> Vec<Transaction> {
        let keys = (0..).zip(&self.keys).filter(|(number, _)| share.has(*number));
        reads(&keys.map(|(_, key)| key.clone()).collect::<Vec<_>>())
    }
}

/// Locks a register and overwrites it.
pub(crate) fn overwrite(key: Key, value: u64) -> [Op; 2] {
    [Op::Lock { key: key.clone() }, Op::Write { key, value }]
}
