//! Workloads of transactions without a store: what clients ask for, and what is said of wrong
//! answers.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

use kv_router::TxnOp;
use kv_types::id::Timestamp;
use kv_types::op::{Found, Key, Page, Row, Value};
use kv_types::ring;

use super::bank::Bank;
use super::hot_keys::HotKeys;
use super::list_append::ListAppend;
use super::long_fork::LongFork;
use super::ordered::Ordered;
use super::phantom::Phantom;
use super::rw_register::RwRegister;
use super::write_skew::WriteSkew;
use crate::engine::{Boot, CheckVerdict, ProcessId};
use crate::kv::checks::timeline::Timeline;
use crate::kv::clients::keys::placed_key;
use crate::kv::clients::txn::{
    Attempt, LENGTH_MAX, Op, Planned, TxnEnd, TxnEvent, TxnHistory, TxnWorkload, elements,
};
use crate::kv::clients::workload::History as _;
use crate::scenario::Scenario;

const WORKLOADS: [&dyn TxnWorkload; 7] =
    [&Bank, &ListAppend, &RwRegister, &WriteSkew, &LongFork, &Phantom, &Ordered];

fn scenario(workload: &dyn TxnWorkload) -> Scenario {
    let kind = workload.kind().name;
    // Few keys, so that each is written often.
    let keys = if matches!(kind, "bank" | "list-append") { "workload.keys = 8" } else { "" };
    let text = format!("workload.kind = \"{kind}\"\nworkload.clients = 3\n{keys}");
    crate::kv::tests::scenario(&text)
}

/// The transactions of a client.
fn planned(workload: &dyn TxnWorkload, client: u16, seed: u64) -> Planned {
    let scenario = scenario(workload);
    let boot = Boot { process: ProcessId::Client(client), restart_count: 0, seed, now: 0 };
    Planned::new(&scenario, &boot, workload.plan(&scenario))
}

/// A store that runs one transaction after the other.
struct Serial {
    held: BTreeMap<Key, Found>,
    clients: Vec<Planned>,
    scenario: Scenario,
    history: TxnHistory,
    timeline: Timeline,
    time: u64,
    /// Commits, by number, that are acknowledged and have no effect on some of their keys.
    loses: Option<fn(u64, &Key) -> bool>,
}

impl Serial {
    fn new(workload: &dyn TxnWorkload) -> Self {
        let scenario = scenario(workload);
        Self {
            held: BTreeMap::new(),
            clients: (0..3)
                .map(|client| planned(workload, client, 7 + u64::from(client)))
                .collect(),
            history: TxnHistory::new(workload.model(), workload.further(&scenario)),
            timeline: Timeline::new(&scenario),
            scenario,
            time: 0,
            loses: None,
        }
    }

    fn run(mut self, count: u64) -> Self {
        for number in 0..count {
            self.transact((number % 3) as usize);
        }
        self
    }

    fn record(&mut self, client: usize, attempt: &Attempt, end: Option<TxnEnd>) {
        self.time += 1;
        let (process, transaction) = (client as u64, attempt.transaction.clone());
        let event = TxnEvent { process, transaction, end };
        self.history.on_event(self.time, &event, &mut self.timeline);
    }

    fn transact(&mut self, client: usize) {
        let mut attempt = Attempt::new(self.clients[client].next());
        self.record(client, &attempt, None);
        let mut writes: BTreeMap<Key, Value> = BTreeMap::new();
        let end = loop {
            match attempt.next_op() {
                TxnOp::Run { .. }
                | TxnOp::Select(_)
                | TxnOp::Lock { .. }
                | TxnOp::Prefetch { .. }
                | TxnOp::WriteAll(_)
                | TxnOp::IgnoreExpiry(_)
                | TxnOp::Remove { .. } => {
                    unreachable!("these keys hold plain strings")
                }
                TxnOp::Get { key } | TxnOp::GetForUpdate { key } => {
                    let held = self.held.get(&key);
                    let own = writes.get(&key).map(|value| {
                        let version = held.map_or(Timestamp(0), |held| held.version);
                        Found { version, value: value.clone() }
                    });
                    let found = own.or_else(|| held.cloned());
                    self.clients[client].see(&key, found.as_ref());
                    attempt.found.push(found);
                }
                TxnOp::Scan { range, limit } => {
                    assert!(writes.is_empty(), "a scan comes first");
                    let rows = self.held.iter().filter(|(key, _)| range.contains(key));
                    let mut rows: Vec<Row> = rows
                        .map(|(key, found)| Row { key: key.clone(), found: found.clone() })
                        .collect();
                    let at = rows.len().min(limit.rows as usize);
                    let rest = rows.split_off(at);
                    attempt
                        .take_page(Page { rows, next: rest.into_iter().next().map(|row| row.key) });
                }
                TxnOp::Put { key, value } => drop(writes.insert(key, value)),
                TxnOp::Delete { key } => panic!("nobody deletes {key:?}"),
                TxnOp::Commit => break self.commit(&attempt, writes),
                TxnOp::Rollback | TxnOp::Discard => break TxnEnd::failed("rolled back"),
            }
        };
        self.record(client, &attempt, Some(end));
    }

    fn commit(&mut self, attempt: &Attempt, writes: BTreeMap<Key, Value>) -> TxnEnd {
        let version = Timestamp(self.time);
        let commit_ts = (!writes.is_empty()).then_some(version);
        for (key, value) in writes {
            if !self.loses.is_some_and(|loses| loses(version.0, &key)) {
                self.held.insert(key, Found { version, value });
            }
        }
        TxnEnd::Committed { found: attempt.found.clone(), commit_ts, at: None }
    }

    /// The verdict of a check.
    fn verdict(&self, name: &str) -> CheckVerdict {
        let checks = self.history.judge(&self.scenario, &self.timeline, true);
        checks.iter().find(|check| check.name == name).unwrap().verdict
    }

    /// The verdict on the order of the transactions.
    fn isolation(&self) -> CheckVerdict {
        self.history.isolation("isolation").verdict
    }
}

/// Has a client know that what it works on is there.
fn begin(planned: &mut Planned) {
    let value = Value::string("100".to_owned());
    planned.see(&Key::new("begun"), Some(&Found { version: Timestamp(1), value }));
}

#[test]
fn the_same_seed_gives_the_same_transactions_and_another_one_others() {
    for workload in WORKLOADS {
        let list = |seed| {
            let mut planned = planned(workload, 1, seed);
            begin(&mut planned);
            let mut all: Vec<_> = (0..50).map(|_| planned.next()).collect();
            all.extend(planned.final_transactions());
            all
        };
        assert_eq!(list(7), list(7), "{workload:?}");
        assert_ne!(list(7), list(8), "{workload:?}");
    }
}

#[test]
fn values_are_written_once_by_all_clients_and_attempts() {
    let mut values = BTreeSet::new();
    for client in 0..3 {
        let mut planned = planned(&RwRegister, client, 7);
        for _ in 0..100 {
            let first = planned.next();
            let second = planned.again(&first);
            let unique = first.ops.iter().chain(&second.ops).filter_map(|op| op.unique());
            unique.for_each(|value| assert!(values.insert(value), "{value} is written twice"));
        }
    }
    assert!(values.len() > 300);
}

#[test]
fn keys_lie_on_all_shards() {
    for workload in WORKLOADS {
        let mut planned = planned(workload, 0, 7);
        begin(&mut planned);
        let transactions: Vec<_> = (0..300).map(|_| planned.next()).collect();
        let keys = transactions.iter().flat_map(|transaction| &transaction.ops).map(|op| op.key());
        let shards: BTreeSet<_> = keys.map(|key| ring::shard_of(key, 8)).collect();
        assert_eq!(shards.len(), 8, "{workload:?}");
    }
}

#[test]
fn one_transaction_after_the_other_is_right_whatever_they_do() {
    for workload in WORKLOADS {
        let Serial { history, held, .. } = &Serial::new(workload).run(900);
        assert_eq!(history.isolation("order").verdict, CheckVerdict::Pass, "{workload:?}");
        assert!(history.operations().ok > 800, "{workload:?}: {:?}", history.operations());
        for key in history.promised_keys() {
            assert_eq!(history.broken_promise(key, held.get(key)), None, "{workload:?}");
        }
    }
}

#[test]
fn what_is_acknowledged_and_has_half_its_effect_is_found() {
    fn loses(version: u64, key: &Key) -> bool {
        let sum: u32 = key.bytes.iter().map(|byte| u32::from(*byte)).sum();
        version > 500 && version.is_multiple_of(5) && sum.is_multiple_of(2)
    }
    let workloads: [&dyn TxnWorkload; 3] = [&Bank, &ListAppend, &RwRegister];
    for workload in workloads {
        let serial = Serial { loses: Some(loses), ..Serial::new(workload) }.run(900);
        assert_eq!(serial.isolation(), CheckVerdict::Fail, "{workload:?}");
    }
}

#[test]
fn a_bank_may_be_empty_only_until_it_opens() {
    let (serial, empty) = (Serial::new(&Bank), BTreeMap::new());
    assert_eq!(serial.history.broken_state(&empty), None);
    assert!(serial.run(100).history.broken_state(&empty).is_some());
}

#[test]
fn a_bank_with_a_wrong_sum_fails() {
    let mut serial = Serial::new(&Bank).run(100);
    assert_eq!(serial.isolation(), CheckVerdict::Pass);
    assert_eq!(serial.history.broken_state(&serial.held), None);
    let more = Found { version: Timestamp(1), value: Value::string("1000") };
    assert!(serial.held.insert(placed_key("a", 3, 8), more).is_some(), "it is an account");
    assert!(serial.history.broken_state(&serial.held).is_some());
    assert_eq!(serial.run(100).isolation(), CheckVerdict::Fail);
}

#[test]
fn lists_are_full_at_their_length_and_others_take_their_place() {
    let serial = Serial::new(&ListAppend).run(1_500);
    let lengths: Vec<usize> =
        serial.held.values().map(|found| elements(Some(found)).unwrap().len()).collect();
    assert_eq!(lengths.iter().max(), Some(&LENGTH_MAX));
    assert!(lengths.iter().filter(|length| **length == LENGTH_MAX).count() > 8, "{lengths:?}");
    assert!(serial.held.len() > 16);
}

#[test]
fn ordered_transactions_lock_what_they_touch_in_one_order() {
    let mut planned = planned(&Ordered, 0, 7);
    let keys: Vec<Key> = (0..8).map(|at| placed_key("r", at, 8)).collect();
    let mut sizes = BTreeSet::new();
    for _ in 0..200 {
        let transaction = planned.next();
        let place = |key: &Key| keys.iter().position(|it| it == key).unwrap();
        let locks = transaction.ops.iter().filter(|op| op.is_read());
        let places: Vec<usize> = locks.map(|op| place(op.key())).collect();
        assert!(places.is_sorted_by(|one, other| one < other), "{places:?}");
        // What is written was locked right before.
        for ops in transaction.ops.windows(2).filter(|ops| matches!(ops[1], Op::Write { .. })) {
            assert_matches!(&ops[0], Op::Lock { key } if key == ops[1].key());
        }
        sizes.insert(places.len());
    }
    assert!(sizes.len() > 2, "{sizes:?}");
}

#[test]
fn who_is_told_of_a_deadlock_is_found() {
    let mut serial = Serial::new(&Ordered).run(30);
    assert_eq!(serial.verdict("no-deadlock"), CheckVerdict::Pass);
    let attempt = Attempt::new(serial.clients[0].next());
    let end = TxnEnd::Failed { reason: "deadlock".into(), is_deadlock: true };
    serial.record(0, &attempt, Some(end));
    assert_eq!(serial.verdict("no-deadlock"), CheckVerdict::Fail);
}

#[test]
fn two_that_overwrite_the_same_are_found() {
    let mut serial = Serial::new(&HotKeys).run(100);
    assert_eq!(serial.verdict("no-lost-update"), CheckVerdict::Pass);
    serial.loses = Some(|_, _| true);
    assert_eq!(serial.run(10).verdict("no-lost-update"), CheckVerdict::Fail);
}
