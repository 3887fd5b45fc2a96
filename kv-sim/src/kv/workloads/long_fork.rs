//! Writes of single keys, and reads of all keys of a group: kind `long-fork`.

use crate::engine::Draw;
use crate::kv::clients::txn::{
    GROUP_SIZE, GROUP_TRANSACTIONS, Groups, Op, Plan, Source, Style, Transaction, TxnWorkload,
    Visit, searched,
};
use crate::scenario::{Scenario, WorkloadKind};

/// Rate of transactions that read a single key of a group, of those that do not write to it, in a
/// million.
const PLAIN_READ_RATE: u32 = 250_000;

/// The workload `long-fork`.
#[derive(Debug)]
pub(super) struct LongFork;

impl TxnWorkload for LongFork {
    fn kind(&self) -> WorkloadKind {
        searched("long-fork")
    }

    fn plan(&self, scenario: &Scenario) -> Box<dyn Plan> {
        Box::new(Groups::new(scenario, next))
    }
}

/// The client whose turn it is writes one key of a group, once; all others read all of them, each
/// from another one on, or a single one.
fn next(visit: Visit<'_>, source: &mut Source) -> Transaction {
    let writer_of = |member: u64| (visit.group * GROUP_SIZE + member) % source.share.client_count;
    let mine = (0..GROUP_SIZE).find(|member| writer_of(*member) == source.share.client);
    match mine.filter(|_| visit.number == GROUP_TRANSACTIONS / 2) {
        Some(member) => {
            let write = Op::Write { key: visit.key(member), value: source.value() };
            let style = if source.rng.chance(500_000) { Style::Plain } else { Style::Locking };
            Transaction::new(vec![write]).in_style(style)
        }
        None if source.rng.chance(PLAIN_READ_RATE) => {
            let key = visit.key(source.rng.below(GROUP_SIZE));
            Transaction::new(vec![Op::Read { key }]).in_style(Style::Plain)
        }
        None => {
            let first = source.rng.below(GROUP_SIZE);
            let members = (first..first + GROUP_SIZE).map(|member| member % GROUP_SIZE);
            Transaction::drawn_reads(visit.reads(members), &mut source.rng)
        }
    }
}
