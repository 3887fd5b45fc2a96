//! Writes of the keys of a group one after the other, without transactions, and reads of all of
//! them at a timestamp: who sees a later one sees the earlier ones. Kind `causal-reverse`.

use crate::engine::Draw;
use crate::kv::clients::txn::{
    GROUP_SIZE, Groups, Op, Plan, Source, Style, Transaction, TxnWorkload, Visit, searched,
};
use crate::scenario::{Scenario, WorkloadKind};

/// The workload `causal-reverse`.
#[derive(Debug)]
pub(super) struct CausalReverse;

impl TxnWorkload for CausalReverse {
    fn kind(&self) -> WorkloadKind {
        searched("causal-reverse")
    }

    fn plan(&self, scenario: &Scenario) -> Box<dyn Plan> {
        Box::new(Groups::new(scenario, next))
    }
}

/// The client whose turn it is writes the keys of a group one after the other, each by a call of
/// its own; all others read all of them at a timestamp, the last first. The writer stands for
/// clients that communicate outside of the store: it begins a write when another one has ended.
fn next(visit: Visit<'_>, source: &mut Source) -> Transaction {
    if source.share.has(visit.group) && visit.number < GROUP_SIZE {
        let write = Op::Write { key: visit.key(visit.number), value: source.value() };
        return Transaction::new(vec![write]).in_style(Style::Plain);
    }
    let style = if source.rng.chance(500_000) { Style::Snapshot } else { Style::Scan };
    Transaction::new(visit.reads((0..GROUP_SIZE).rev())).in_style(style)
}
