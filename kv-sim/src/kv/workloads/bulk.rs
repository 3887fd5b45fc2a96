//! A client that fills a keyspace with thousands of rows, and removes them in one of all the ways.
//!
//! Other workloads have so few rows that one step of a sweep or a build takes them all, and that nobody misses their
//! space. At the end nothing is left, and the tables on the disks must show that.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Answer, Call, CallError};
use kv_task::{Store as _, StoreError as _, join_all};
use kv_types::eventual::{Action, Subject};
use kv_types::id::KeyspaceId;
use kv_types::index::{Build, INDEXES_MAX, SchemaChange, Shape, Source};
use kv_types::keyspace::{KeyspaceChange, Setting};
use kv_types::op::{Key, Value};
use kv_types::txn::{Age, TxnWrite};
use kv_types::values::{
    End, ErrorKind, Expiry, HashOp, KeyOp, Lifetime, ListOp, Only, Op, StringOp, When,
};

use super::tasks::{self, Proof, Recorder, Store};
use crate::engine::{Boot, Draw as _, FaultKind, FaultSpec, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};

const NAME: &str = "bulk";
/// The time in which the cluster is through with a sweep or a build of all keys, and has reported that.
const WORK_MAX: Duration = Duration::from_secs(3);
const LIFETIME: Duration = Duration::from_secs(4);
/// The numbers of the ways to remove eventual keys; those of strict keys are below.
const EVENTUAL_WAYS: Range<u64> = 7..10;
/// The keys or elements of one call.
const BATCH: usize = 250;

type Result<T = ()> = std::result::Result<T, CallError>;

/// The workloads `bulk` and `eventual-bulk`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Bulk {
    Strict,
    Eventual,
}

impl Workload for Bulk {
    fn kind(&self) -> WorkloadKind {
        match self {
            Self::Strict => WorkloadKind::new(NAME, 3_000),
            Self::Eventual => WorkloadKind::new("eventual-bulk", 750),
        }
    }

    fn check(&self, scenario: &Scenario) -> std::result::Result<(), String> {
        let bears = |fault: &FaultSpec| {
            matches!((self, fault.kind()), (Self::Eventual, FaultKind::Partition))
        };
        match scenario.client_count() == 1 && scenario.faults.iter().all(bears) {
            true => Ok(()),
            false => Err(format!(
                "\"{}\" needs to be the only client, and no faults but partitions of eventual keyspaces",
                self.kind().name
            )),
        }
    }

    fn leaves_nothing(&self) -> bool {
        true
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (mut rng, share) = (Rng::fork(boot.seed, "operations", 0), Share::new(scenario, &boot));
        let (own, kind): (Scenario, Self) = (scenario.clone(), *self);
        tasks::client(scenario, &boot, |store| async move {
            store.sleep(Duration::from_secs(6)).await;
            // Only the last way shows whether its space returns: its compaction frees that of the others too.
            let mut ways: Vec<u64> = match kind {
                Self::Strict => (0..EVENTUAL_WAYS.start).collect(),
                Self::Eventual => EVENTUAL_WAYS.collect(),
            };
            while !ways.is_empty() && store.next_operation(0, &mut rng).await {
                let way: u64 = ways.swap_remove(rng.index(ways.len()));
                let count: usize = own.workload.keys as usize;
                let mistake: Option<CallError> = match kind {
                    Self::Strict => work(&store, (way, count), &mut rng).await.err(),
                    // Each value expires, whatever becomes of the calls.
                    Self::Eventual => work_eventually(&store, (way, count))
                        .await
                        .err()
                        .filter(|it| it.kind().is_some()),
                };
                tasks::judge(
                    &store,
                    NAME,
                    Some(Proof::Episode),
                    mistake.map(|error| format!("way {way}: {error}")),
                );
                // The run counts calls, not keys.
                join_all((0..250).map(|_| tasks::timestamp(&store)).collect()).await;
            }
            tasks::finish(&store, &own, share).await;
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[(NAME, &[Proof::Episode])])
    }
}

async fn work(store: &Store, (way, count): (u64, usize), rng: &mut Rng) -> Result {
    let name: String = format!("{NAME}{way}");
    let settings: Vec<Setting> = match way {
        0 => vec![Setting::DefaultTtlMs(Some(LIFETIME.as_millis() as u64))],
        _ => Vec::from_iter(rng.chance(500_000).then_some(Setting::RetentionMs(Some(3_000)))),
    };
    change(store, KeyspaceChange::Create(name.clone(), settings)).await?;
    let keyspace: KeyspaceId = kv_task::catalog::keyspaces(store).await?.catalog.named(&name)?.id;
    let it = Filler { store, keyspace, count };
    let (soon, whole) = (Expiry::After(LIFETIME.as_millis() as u64), it.key(0));
    match way {
        0 => {
            it.write_strings(true).await?;
            // The sweep has a shorter way for strings without an index.
            if rng.chance(500_000) {
                it.index().await?;
            }
            store.sleep(LIFETIME).await;
        }
        1 | 2 => {
            it.write_strings(true).await?;
            it.index().await?;
            if way == 1 {
                kv_index::drop(store, keyspace, NAME).await?;
            }
            it.write_strings(false).await?;
        }
        3 => {
            it.write_strings(true).await?;
            it.count_indexes().await?;
            change(store, KeyspaceChange::Purge(name)).await?;
        }
        4 | 5 => {
            // A string is split into chunks, and then replaced by one that expires.
            let (end, lifetime): (u64, Lifetime) = (100 * count as u64, Lifetime::Until(soon));
            for op in [
                StringOp::SetRange(end, "x".into()),
                StringOp::Append("x".into()),
                StringOp::Set("y".into(), Only::Always, lifetime),
            ] {
                it.run(it.key(1), Op::String(op)).await?;
            }
            for names in it.names().chunks(BATCH) {
                let fields = names.iter().map(|name| (name.clone(), value(name)));
                let op: Op = match way {
                    4 => Op::Hash(HashOp::Set(fields.collect(), Only::Always)),
                    _ => {
                        Op::List(ListOp::Push(End::Back, fields.map(|(_, value)| value).collect()))
                    }
                };
                it.run(whole.clone(), op).await?;
            }
            it.run(
                whole,
                Op::Key([KeyOp::Delete, KeyOp::Expire(soon, When::Always)][rng.index(2)].clone()),
            )
            .await?;
            store.sleep(LIFETIME).await;
        }
        _ => {
            let ends: Vec<Bytes> = it.names().split_off(count / 2);
            let fields = ends.iter().map(|name| (name.clone(), value(name).repeat(2).into()));
            it.run(whole.clone(), Op::Hash(HashOp::Set(fields.collect(), Only::Always))).await?;
            for names in ends.chunks(BATCH) {
                let expire = |name: &Bytes| {
                    it.run(
                        whole.clone(),
                        Op::Hash(HashOp::Expire(name.clone(), soon, When::Always)),
                    )
                };
                join_all(names.iter().map(expire).collect())
                    .await
                    .into_iter()
                    .collect::<Result>()?;
            }
            store.sleep(LIFETIME).await;
        }
    }
    store.sleep(WORK_MAX).await;
    let left: Option<u64> = kv_task::catalog::keyspaces(store).await?.usage.get(&keyspace).copied();
    it.require(left.unwrap_or(0) == 0, || format!("{left:?} bytes are left of way {way}"));
    Ok(())
}

async fn work_eventually(store: &Store, (way, count): (u64, usize)) -> Result {
    let name: String = format!("{NAME}{way}");
    change(store, KeyspaceChange::Create(name.clone(), vec![Setting::Replicas(Some(3))])).await?;
    let keyspace: KeyspaceId = kv_task::catalog::keyspaces(store).await?.catalog.named(&name)?.id;
    let (it, lifetime) = (
        Filler { store, keyspace, count },
        Lifetime::Until(Expiry::After(3 * LIFETIME.as_millis() as u64)),
    );
    it.run_eventually(|name| {
        Op::String(StringOp::Set(value(name).repeat(4).into(), Only::Always, lifetime))
    })
    .await?;
    store.sleep(2 * LIFETIME).await;
    match way - EVENTUAL_WAYS.start {
        0 => it.run_eventually(|_| Op::Key(KeyOp::Delete)).await?,
        1 => change(store, KeyspaceChange::Purge(name)).await?,
        _ => {}
    }
    store.sleep(2 * LIFETIME).await;
    Ok(())
}

async fn change(store: &Store, change: KeyspaceChange) -> Result {
    done(store.call(Call::ChangeKeyspace(change)).await?)
}

fn done(answer: Answer) -> Result {
    if let Answer::Done(done) = answer { Ok(done.result.map(drop)?) } else { Ok(()) }
}

/// A document of about 150 bytes.
fn value(name: &Bytes) -> Bytes {
    format!("{{\"name\":\"{}\"}}", name.escape_ascii().to_string().repeat(24)).into()
}

struct Filler<'a> {
    store: &'a Store,
    keyspace: KeyspaceId,
    count: usize,
}

impl Filler<'_> {
    fn require(&self, holds: bool, mistake: impl FnOnce() -> String) {
        tasks::judge(self.store, NAME, None, (!holds).then(mistake));
    }

    fn key(&self, number: usize) -> Key {
        Key { keyspace: self.keyspace, bytes: format!("{number:06}").into() }
    }

    fn names(&self) -> Vec<Bytes> {
        (0..self.count).map(|number| self.key(number).bytes).collect()
    }

    async fn run(&self, key: Key, op: Op) -> Result {
        done(self.store.call(Call::Run { key, op: op.into(), at: None }).await?)
    }

    /// Puts all keys, or deletes them.
    async fn write_strings(&self, puts: bool) -> Result {
        for names in self.names().chunks(BATCH) {
            let write = |name: &Bytes| TxnWrite {
                key: Key { keyspace: self.keyspace, bytes: name.clone() },
                value: puts.then(|| Value::String(value(name))),
            };
            self.store
                .call(Call::WriteBatch { age: Age(0), writes: names.iter().map(write).collect() })
                .await?;
        }
        Ok(())
    }

    async fn run_eventually(&self, op: impl Fn(&Bytes) -> Op) -> Result {
        for names in self.names().chunks(BATCH / 5) {
            let run = |name: &Bytes| {
                let (key, action) =
                    (Key { keyspace: self.keyspace, bytes: name.clone() }, Action::Run(op(name)));
                self.store
                    .call(Call::Eventual(Subject::Key { key, action, quorum: None }.into(), None))
            };
            join_all(names.iter().map(run).collect())
                .await
                .into_iter()
                .try_for_each(|it| it.map(drop))?;
        }
        Ok(())
    }

    fn shape(&self, prefix: &'static str) -> Arc<Shape> {
        let columns = vec!["$.name:text".parse().expect("this is a column")];
        Shape {
            prefix: Key { keyspace: self.keyspace, bytes: prefix.into() },
            source: Source::Paths,
            columns,
        }
        .into()
    }

    /// Builds an index in time. Each report of the build has the count of all keys once it has passed some.
    async fn index(&self) -> Result {
        let (began, mut reports): (_, Vec<Build>) = (self.store.now(), Vec::new());
        kv_index::create(self.store, (NAME, self.shape(""), false), |build| reports.push(*build))
            .await?;
        let (time, count): (Duration, u64) =
            (self.store.now().saturating_since(began), self.count as u64);
        let is_counted = |build: &Build| build.keys_done == 0 || build.key_count == count;
        let is_over = |build: &Build| (build.keys_done, build.left_ms) == (count, None);
        let holds: bool = time < WORK_MAX
            && reports.iter().all(is_counted)
            && reports.last().is_some_and(is_over);
        self.require(holds, || format!("a build takes {time:?}, and reports {reports:?}"));
        Ok(())
    }

    /// Makes indexes without rows, until there are too many.
    async fn count_indexes(&self) -> Result {
        for number in kv_index::schema(self.store).await?.schema.indexes().count()..=INDEXES_MAX {
            let create = SchemaChange::Create {
                name: format!("i{number}"),
                shape: self.shape("-"),
                is_unique: false,
            };
            let kind: Option<ErrorKind> = change(self.store, KeyspaceChange::Schema(create))
                .await
                .err()
                .and_then(|it| it.kind());
            self.require(kind == (number == INDEXES_MAX).then_some(ErrorKind::TooMany), || {
                format!("index {number} gets {kind:?}")
            });
        }
        Ok(())
    }
}
