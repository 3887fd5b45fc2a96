//! Transactions that all lock the same few keys, in one order, so that nobody is ever in a
//! deadlock: kind `ordered`.

use std::any::Any;
use std::collections::BTreeSet;

use kv_types::op::Key;

use crate::engine::{Check, Draw};
use crate::kv::checks::timeline::Timeline;
use crate::kv::clients::client::Share;
use crate::kv::clients::txn::{
    Further, Op, Plan, Registers, Source, Transaction, TxnEnd, TxnEvent, TxnWorkload, overwrite,
};
use crate::scenario::{Scenario, WorkloadKind};

/// Rate of registers that a transaction only reads, in a million.
const READ_RATE: u32 = 300_000;

/// The workload `ordered`.
#[derive(Debug)]
pub(super) struct Ordered;

impl TxnWorkload for Ordered {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind {
            uses: &["keys", "operations_max", "abandon_rate"],
            wrong_keys: |keys| (keys < 2).then_some("must be at least 2, to be locked in an order"),
            ..WorkloadKind::new("ordered", 8)
        }
    }

    fn plan(&self, scenario: &Scenario) -> Box<dyn Plan> {
        Box::new(InOrder(Registers::new(scenario, next)))
    }

    fn further(&self, _scenario: &Scenario) -> Box<dyn Further> {
        Box::new(DeadlockCount(0))
    }
}

/// Reads and overwrites some registers. Each written register is locked first; otherwise the commit
/// would lock them in no order.
fn next(registers: &Registers, source: &mut Source) -> Transaction {
    let mut drawn = BTreeSet::new();
    for _ in 0..source.rng.between(2, registers.operations_max.max(2)) {
        drawn.insert(source.rng.index(registers.keys.len()));
    }
    let mut ops = Vec::new();
    for at in drawn {
        let key = registers.keys[at].clone();
        match source.rng.chance(READ_RATE) {
            true => ops.push(Op::Read { key }),
            false => ops.extend(overwrite(key, source.value())),
        }
    }
    Transaction::new(ops)
}

/// Registers that are locked before they are written, at the end as well.
#[derive(Debug)]
struct InOrder(Registers);

impl Plan for InOrder {
    fn next(&mut self, source: &mut Source) -> Transaction {
        self.0.next(source)
    }

    fn orders_locks(&self) -> bool {
        true
    }

    fn final_write(&self, key: Key, value: u64) -> Vec<Op> {
        overwrite(key, value).into()
    }

    fn final_reads(&self, share: &Share) -> Vec<Transaction> {
        self.0.final_reads(share)
    }
}

/// Number of transactions that gave way in a deadlock.
#[derive(Debug)]
struct DeadlockCount(u64);

impl Further for DeadlockCount {
    fn on_event(&mut self, _now: u64, event: &dyn Any) {
        let end = event.downcast_ref::<TxnEvent>().and_then(|event| event.end.as_ref());
        self.0 += u64::from(matches!(end, Some(TxnEnd::Failed { is_deadlock: true, .. })));
    }

    fn judge(&self, _scenario: &Scenario, _timeline: &Timeline, committed: u64) -> Vec<Check> {
        let name = "no-deadlock";
        vec![match self.0 {
            0 => Check::pass(name, format!("{committed} transactions")),
            count => Check::fail(
                name,
                format!("{count} transactions were aborted for an impossible deadlock"),
            ),
        }]
    }
}
