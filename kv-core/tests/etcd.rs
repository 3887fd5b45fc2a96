//! The etcd API in the machine: its limits, malformed requests, and the rows that it leaves.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_types::codec;
use kv_types::etcd::{self, Applied, Failure, Op, Put, Retention, Step, Write};
use kv_types::id::{KeyspaceId, LogId, RequestId, SessionId, Timestamp};
use kv_types::keyspace::KeyspaceChange;
use kv_types::level::FormatLevel;
use kv_types::machine::{Command, Machine, ReadView, StoredPage};
use kv_types::op::{Key, KeyRange, PageLimit, WriteOp, WriteResult};
use kv_types::read::Newest;
use kv_types::storage::Outcome;
use kv_types::values::{Datum, Output};

const HOUR_MS: u64 = 3_600_000;

#[derive(Default)]
struct View(BTreeMap<Key, (Timestamp, Datum)>);

impl ReadView for View {
    type Error = !;

    fn newest(&self, key: &Key, _: Timestamp) -> Result<Option<Newest>, !> {
        Ok(self.0.get(key).map(|(version, datum)| (*version, Some(datum.clone()))))
    }

    fn page(&self, range: &KeyRange, _: Timestamp, limit: PageLimit) -> Result<StoredPage, !> {
        let mut rest =
            self.0.range(range.start.clone()..).take_while(|(key, _)| range.contains(key));
        let rows = rest
            .by_ref()
            .take(limit.rows as usize)
            .map(|(key, (at, it))| (key.clone(), *at, it.clone()));
        Ok(StoredPage { rows: rows.collect(), next: rest.next().map(|(key, _)| key.clone()) })
    }
}

#[derive(Default)]
struct Shard {
    machine: Machine,
    view: View,
    keyspace: KeyspaceId,
    now_ms: u64,
}

impl Shard {
    fn new(retention: Retention) -> Self {
        let mut shard = Self { now_ms: 10 * HOUR_MS, ..Self::default() };
        shard.apply(|_| Command::Level(FormatLevel::NEWEST));
        shard.change(KeyspaceChange::Create("etcd".into(), Vec::new()));
        shard.keyspace = shard.machine.summary().unwrap().catalog.named("etcd").unwrap().id;
        shard.run(Op::Activate { is_counted: true, first: 0, retention }).unwrap();
        shard
    }

    fn apply(&mut self, command: impl FnOnce(Timestamp) -> Command) -> Outcome {
        let id = LogId { index: self.machine.applied().index.next(), ..LogId::default() };
        self.now_ms += 1;
        let Ok((batch, outcome)) =
            self.machine.apply_command(&self.view, id, command(Timestamp::at_millis(self.now_ms)));
        for write in batch.writes {
            match write.value {
                Some(datum) => self.view.0.insert(write.key, (write.version, datum)),
                None => self.view.0.remove(&write.key),
            };
        }
        self.machine = Machine::decode(&self.machine.encode()).unwrap();
        outcome
    }

    fn change(&mut self, change: KeyspaceChange) {
        // Only the meta group changes the catalog, and shards follow it.
        let mut meta = Self::default();
        meta.apply(|_| Command::Level(FormatLevel::NEWEST));
        meta.apply(|_| Command::Catalog(self.machine.summary().unwrap().catalog));
        let request: RequestId = self.next_request();
        meta.apply(|_| Command::ChangeKeyspace { request, change });
        self.apply(|_| Command::Catalog(meta.machine.summary().unwrap().catalog));
    }

    fn next_request(&self) -> RequestId {
        let (session, sequence) = (SessionId { opened_ts: Timestamp(1), nonce: 0 }, self.now_ms);
        RequestId { session, sequence, acked_below: sequence }
    }

    fn run(&mut self, op: Op) -> Result<Applied, Failure> {
        let request: RequestId = self.next_request();
        let key = Key { keyspace: self.keyspace, bytes: etcd::ALL.start };
        let op = WriteOp::Etcd {
            key,
            write: Write { actor: Default::default(), elapsed_ms: 0, op }.into(),
        };
        let outcome: Outcome = self.apply(|at| Command::Update { request, op, moment: at.into() });
        let Outcome::Written(WriteResult::Done(done)) = outcome else { panic!("{outcome:?}") };
        let Ok(Output::Bytes(encoded)) = done.result else { panic!("{done:?}") };
        codec::decode(&encoded).unwrap()
    }

    fn txn(&mut self, steps: Vec<Step>) -> Result<Applied, Failure> {
        self.run(Op::Txn { steps, previous_bytes_max: 0 })
    }

    /// Lets time pass without a pause that would count as an outage, and sweeps whenever the shard asks for it.
    fn wait(&mut self, ms: u64) {
        let end_ms: u64 = self.now_ms + ms;
        while self.now_ms < end_ms || self.machine.summary().unwrap().is_behind {
            self.now_ms += 5_000;
            self.apply(|commit_ts| Command::Sweep { commit_ts });
        }
    }

    fn history_bytes(&self) -> usize {
        let rows = self.view.0.iter().filter(|(key, _)| key.keyspace != self.keyspace);
        rows.map(|(key, (_, datum))| key.bytes.len() + datum.size()).sum()
    }
}

fn put(name: impl std::fmt::Display, bytes: usize, lease: i64) -> Step {
    let (key, value) = (format!("{{e}}{name}").into(), Bytes::from(vec![0; bytes]));
    Step::Put(Put { key, value: Some(value), lease: Some(lease), imported: None })
}

fn delete_all() -> Step {
    Step::Delete { keys: etcd::ALL, returns_previous: false }
}

#[test]
fn malformed_transactions_change_nothing() {
    let mut shard = Shard::new(Retention::default());
    let branch = |success: u32, failure: u32| Step::If { compares: Vec::new(), success, failure };
    let named = |key: Bytes| {
        Step::Put(Put { key, value: Some(Bytes::new()), lease: Some(0), imported: None })
    };
    for (last, failure) in [
        (vec![branch(u32::MAX, u32::MAX)], Failure::Invalid),
        (vec![branch(1, 1), branch(1, 0), put("b", 0, 0)], Failure::Invalid),
        (vec![named("outside".into())], Failure::Invalid),
        (vec![put("k".repeat(9_000), 0, 0)], Failure::Invalid),
        (vec![put("a", 0, 0)], Failure::DuplicateKey),
        (vec![delete_all()], Failure::DuplicateKey),
        (vec![put("b", 8 << 20, 0)], Failure::TooMuchWork),
        (vec![put("b", 0, 7)], Failure::NoLease(7)),
        (vec![Step::Read(i64::MAX)], Failure::Future),
        (vec![Step::Read(i64::MIN)], Failure::Compacted),
    ] {
        assert_eq!(shard.txn([vec![put("a", 1, 0)], last].concat()), Err(failure));
        assert!(shard.view.0.is_empty());
    }
    let inverted = Step::Delete { keys: etcd::ALL.end..etcd::ALL.start, returns_previous: true };
    assert_eq!(shard.txn(vec![put("a", 1, 0), inverted]).unwrap().revision, 2);
}

#[test]
fn a_lease_takes_only_as_many_keys_as_its_revocation_can_delete() {
    let mut shard = Shard::new(Retention::default());
    shard.run(Op::Grant { id: 1, ttl_ms: 1_000, replaces: false }).unwrap();
    let name = |number: usize| format!("{number:08189}");
    let count: usize = etcd::DELETED_KEY_BYTES_MAX / 8_192;
    shard.txn((0..count).map(|number| put(name(number), 0, 1)).collect()).unwrap();
    assert_eq!(shard.txn(vec![put("more", 0, 1)]), Err(Failure::LeaseFull));
    shard.txn(vec![put(name(0), 1, 1), put("more", 0, 0)]).unwrap();
    assert_eq!(shard.txn(vec![delete_all()]), Err(Failure::TooMuchWork));
    assert_eq!(shard.run(Op::Revoke(1)).unwrap().revision, 4);
    assert_eq!(shard.txn(vec![delete_all()]).unwrap().deleted_counts, [1]);
}

#[test]
fn a_late_conversion_never_brings_back_a_lease() {
    let mut shard = Shard::new(Retention::default());
    let convert = |id: i64| Op::Convert { id, ttl_ms: 9_000 };
    shard.run(Op::Link(1)).unwrap();
    shard.run(Op::Unlink(1)).unwrap();
    assert_eq!(shard.run(convert(1)), Err(Failure::NoLease(1)));

    shard.run(Op::Link(2)).unwrap();
    shard.txn(vec![put("a", 1, 2)]).unwrap();
    shard.run(convert(2)).unwrap();
    assert_eq!(shard.run(Op::Renew(2)).unwrap().ttl_ms, 9_000);
    assert_eq!(shard.run(Op::Revoke(2)).unwrap().revision, 3, "the lease has kept its key");
    assert_eq!(shard.run(Op::Link(2)), Err(Failure::LeaseExists));
    assert_eq!(shard.run(convert(2)), Err(Failure::NoLease(2)));
    assert_eq!(shard.run(Op::Renew(2)), Err(Failure::NoLease(2)));
}

#[test]
fn history_is_compacted_only_if_it_is_both_large_and_old() {
    let mut shard = Shard::new(Retention { bytes_max: 100_000, ..Retention::default() });
    let write = |shard: &mut Shard, count: usize| {
        (0..count).for_each(|_| _ = shard.txn(vec![put("a", 1_000, 0)]))
    };
    let is_readable =
        |shard: &mut Shard, revision: i64| shard.txn(vec![Step::Read(revision)]).is_ok();
    write(&mut shard, 50);
    shard.wait(2 * HOUR_MS);
    assert!(is_readable(&mut shard, 1));
    write(&mut shard, 2_000);
    shard.wait(HOUR_MS / 2);
    assert!(!is_readable(&mut shard, 51) && is_readable(&mut shard, 52));
    shard.wait(HOUR_MS);
    assert!((50_000..110_000).contains(&shard.history_bytes()), "{}", shard.history_bytes());
}

#[test]
fn the_last_write_outlasts_any_retention() {
    let mut shard = Shard::new(Retention { bytes_max: 0, ..Retention::default() });
    shard.txn(vec![put("a", 1, 0)]).unwrap();
    shard.txn(vec![put("a", 1, 0)]).unwrap();
    shard.wait(2 * HOUR_MS);
    assert_eq!(shard.txn(vec![Step::Read(2)]), Err(Failure::Compacted));
    assert_eq!(shard.txn(vec![Step::Read(3)]).unwrap().revision, 3);
}

#[test]
fn deleted_keys_and_dropped_keyspaces_leave_no_rows() {
    let mut shard = Shard::new(Retention::default());
    let fill = |shard: &mut Shard| {
        shard.run(Op::Grant { id: -1, ttl_ms: 1_000, replaces: false }).unwrap();
        shard.txn((0..1_500).map(|number| put(number, 10, -(number % 2))).collect()).unwrap();
    };
    fill(&mut shard);
    shard.run(Op::Revoke(-1)).unwrap();
    shard.txn(vec![delete_all()]).unwrap();
    let revision: i64 = shard.txn(vec![put("last", 0, 0)]).unwrap().revision;
    shard.run(Op::Compact(revision)).unwrap();
    shard.wait(50_000);
    assert!(shard.view.0.len() > 1_500, "running watches may still need it");
    shard.wait(20_000);
    assert_eq!(shard.view.0.len(), 4, "the last key, its head, its version and its event");

    fill(&mut shard);
    shard.change(KeyspaceChange::Purge("etcd".into()));
    shard.wait(0);
    assert_eq!(shard.view.0.len(), 0);
}
