//! Transactions that read registers and write unique values, of keys in no order: kind
//! `rw-register`.

use crate::engine::Draw;
use crate::kv::clients::txn::{Op, Plan, Registers, Source, Transaction, TxnWorkload, overwrite};
use crate::scenario::{Scenario, WorkloadKind};

/// The workload `rw-register`.
#[derive(Debug)]
pub(super) struct RwRegister;

impl TxnWorkload for RwRegister {
    fn kind(&self) -> WorkloadKind {
        // With fewer keys transactions mostly wait for each other, and too few commit to prove much.
        let kind = WorkloadKind::new("rw-register", 64);
        WorkloadKind { uses: &["keys", "operations_max", "abandon_rate"], ..kind }
    }

    fn plan(&self, scenario: &Scenario) -> Box<dyn Plan> {
        Box::new(Registers::new(scenario, next))
    }
}

fn next(registers: &Registers, source: &mut Source) -> Transaction {
    let mut ops = Vec::new();
    for _ in 0..source.rng.between(1, registers.operations_max) {
        let key = registers.draw(source);
        match source.rng.below(4) {
            0 | 1 => ops.push(Op::Read { key }),
            2 => ops.push(Op::Write { key, value: source.value() }),
            _ => ops.extend(overwrite(key, source.value())),
        }
    }
    Transaction::drawn(ops, &mut source.rng)
}
