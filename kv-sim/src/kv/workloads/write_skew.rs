//! Transactions that read both keys of a pair and write one of them: kind `write-skew`.
//!
//! If two of these do not see each other, no order explains both.

use crate::engine::Draw;
use crate::kv::clients::txn::{Op, Plan, Registers, Source, Transaction, TxnWorkload};
use crate::scenario::{Scenario, WorkloadKind};

/// The workload `write-skew`.
#[derive(Debug)]
pub(super) struct WriteSkew;

impl TxnWorkload for WriteSkew {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind {
            uses: &["keys", "abandon_rate"],
            wrong_keys: |keys| {
                (keys % 2 == 1).then_some("must be even, because keys are used in pairs")
            },
            ..WorkloadKind::new("write-skew", 16)
        }
    }

    fn plan(&self, scenario: &Scenario) -> Box<dyn Plan> {
        Box::new(Registers::new(scenario, next))
    }
}

fn next(registers: &Registers, source: &mut Source) -> Transaction {
    let pair = 2 * source.rng.index(registers.keys.len() / 2);
    let (one, other) = (registers.keys[pair].clone(), registers.keys[pair + 1].clone());
    let written = if source.rng.chance(500_000) { one.clone() } else { other.clone() };
    let write = Op::Write { key: written, value: source.value() };
    Transaction::new(vec![Op::Read { key: one }, Op::Read { key: other }, write])
}
