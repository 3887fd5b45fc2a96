//! Accounts between which clients transfer, and reads of all of them: kind `bank`. Their sum never
//! changes.
//!
//! The first client opens all accounts in one transaction, and the others look at one account until
//! it is open. Then they transfer, and now and then read all accounts in one transaction.

use std::any::Any;
use std::collections::BTreeMap;

use kv_check::Workload as Model;
use kv_types::op::{Found, Key};

use crate::engine::{Check, Draw};
use crate::kv::clients::client::Share;
use crate::kv::clients::keys::placed_key;
use crate::kv::clients::txn::{
    BALANCE_FIRST, Further, Op, Plan, Source, Style, Transaction, TxnEnd, TxnEvent, TxnHistory,
    TxnWorkload, balance,
};
use crate::scenario::{Scenario, WorkloadKind};

/// Largest amount of a transfer.
const AMOUNT_MAX: u64 = 20;

/// Number of transactions of which one reads all accounts.
const READ_ONE_IN: u64 = 20;

/// The workload `bank`.
#[derive(Debug)]
pub(super) struct Bank;

impl TxnWorkload for Bank {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind {
            uses: &["keys", "abandon_rate", "scan_rate"],
            wrong_keys: |keys| {
                let is_wrong = !(2..=1_000).contains(&keys);
                is_wrong.then_some("must be from 2 to 1000, the number of bank accounts")
            },
            ..WorkloadKind::new("bank", 64)
        }
    }

    fn plan(&self, scenario: &Scenario) -> Box<dyn Plan> {
        Box::new(Accounts::new(scenario))
    }

    fn model(&self) -> Model {
        Model::Bank
    }

    fn further(&self, scenario: &Scenario) -> Box<dyn Further> {
        Box::new(Accounts::new(scenario))
    }
}

/// The accounts as one client sees them, or as all do together.
#[derive(Debug)]
struct Accounts {
    keys: Vec<Key>,
    /// True if the client has seen that all accounts are open.
    is_open: bool,
    /// Rate of transactions that scan all accounts, in a million.
    scan_rate: u32,
}

impl Accounts {
    fn new(scenario: &Scenario) -> Self {
        let key = |number| placed_key("a", number, scenario.cluster.shards);
        let keys = (0..scenario.workload.keys).map(key).collect();
        Self { keys, is_open: false, scan_rate: scenario.workload.scan_rate }
    }

    fn look(&self) -> Transaction {
        Transaction::new(vec![Op::Read { key: self.keys[0].clone() }])
    }

    fn open(&self) -> Transaction {
        let locks = self.keys.iter().map(|key| Op::Lock { key: key.clone() });
        let opens = self.keys.iter().enumerate();
        let opens = opens.map(|(read, key)| Op::Open { key: key.clone(), read });
        Transaction::new(locks.chain(opens).collect())
    }

    fn balances(&self) -> Transaction {
        let reads = self.keys.iter().map(|key| Op::Read { key: key.clone() });
        Transaction::new(reads.collect())
    }
}

impl Plan for Accounts {
    fn next(&mut self, source: &mut Source) -> Transaction {
        if !self.is_open {
            return if source.share.client == 0 { self.open() } else { self.look() };
        }
        if self.scan_rate > 0 && source.rng.chance(self.scan_rate) {
            return self.balances().in_style(Style::Scan);
        }
        if source.rng.below(READ_ONE_IN) == 0 {
            let reads = Transaction::drawn_reads(self.balances().ops, &mut source.rng);
            let scans = reads.style == Style::Locking && source.rng.chance(500_000);
            return if scans { reads.in_style(Style::LockingScan) } else { reads };
        }
        let from = source.rng.index(self.keys.len());
        let to = (from + 1 + source.rng.index(self.keys.len() - 1)) % self.keys.len();
        let (from, to) = (self.keys[from].clone(), self.keys[to].clone());
        let amount = source.rng.between(1, AMOUNT_MAX) as i64;
        Transaction::new(vec![
            Op::Lock { key: from.clone() },
            Op::Lock { key: to.clone() },
            Op::Debit { key: from, amount },
            Op::Credit { key: to, amount },
        ])
    }

    /// If a read has found one account open, all are.
    fn see(&mut self, _key: &Key, found: Option<&Found>) {
        self.is_open |= found.is_some();
    }

    fn final_reads(&self, _share: &Share) -> Vec<Transaction> {
        vec![self.balances()]
    }
}

impl Further for Accounts {
    fn on_event(&mut self, _now: u64, event: &dyn Any) {
        if let Some(TxnEvent { transaction, end, .. }) = event.downcast_ref::<TxnEvent>()
            && let Some(TxnEnd::Committed { found, .. }) = end
        {
            let has_opened: bool = transaction.ops.iter().any(|op| matches!(op, Op::Open { .. }));
            self.is_open |= has_opened || found.iter().any(Option::is_some);
        }
    }

    fn isolation(&self, history: &TxnHistory) -> Check {
        history.isolation("constant-sum")
    }

    fn broken_state(&self, rows: &BTreeMap<Key, Found>) -> Option<String> {
        // Faults can defeat every attempt to open the accounts.
        if !self.is_open && !self.keys.iter().any(|key| rows.contains_key(key)) {
            return None;
        }
        let balances = self.keys.iter().map(|key| rows.get(key).and_then(balance));
        let sum = balances.map(Option::unwrap_or_default).sum::<i64>();
        let total = BALANCE_FIRST * self.keys.len() as i64;
        (sum != total).then(|| format!("accounts hold {sum} instead of {total}"))
    }
}
