//! The work of a client. The last one manages the indexes; the others write and look up.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kv_index::{Hits, Reader};
use kv_router::{Answer, Call, CallError, TxnHandle, TxnOp};
use kv_task::{Store as _, StoreError as _};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::index::{Lookup, SchemaView};
use kv_types::op::{Expect, Key, Value, WriteOp, WriteResult};
use kv_types::txn::{Age, TxnWrite};
use kv_types::values::{ErrorKind, Expiry, HashOp, KeyOp, Only, Op, When};

use super::model::{self, COLD_PER_KEY, Design, Question, Record};
use super::tasks::Store;
use super::{Event, Proof, tasks};
use crate::engine::{Boot, Draw as _, Rng};
use crate::kv::clients::client::Share;
use crate::scenario::Scenario;

/// An error that is no mistake ends only the operation: faults cause them all the time.
type Result<T = ()> = std::result::Result<T, CallError>;

pub(super) struct Program {
    store: Store,
    rng: Rng,
    share: Share,
    scenario: Scenario,
    /// The indexes as this client has seen them last.
    view: SchemaView,
}

/// The id of an index, if it is finished.
fn finished(view: &SchemaView, design: Design) -> Option<u32> {
    let index = view.schema.named(KeyspaceId::DEFAULT, &design.name()).ok()?;
    index.is_finished.then_some(index.id)
}

impl Program {
    pub(super) fn new(store: Store, scenario: &Scenario, boot: &Boot) -> Self {
        let (rng, share) = (Rng::fork(boot.seed, "operations", 0), Share::new(scenario, boot));
        Self { store, rng, share, scenario: scenario.clone(), view: SchemaView::default() }
    }

    pub(super) async fn run(mut self) {
        let pause: u64 = (1e9 / self.scenario.workload.rate_per_client.unwrap_or(100.0)) as u64;
        let is_manager: bool = self.share.client + 1 == self.share.client_count;
        let is_renamer = self.share.client % 4 == 3;
        let mut is_loaded: bool = !is_manager;
        let store: Store = self.store.clone();
        while store.next_operation(self.rng.exponential(pause), &mut self.rng).await {
            let is_json: bool = self.rng.chance(500_000);
            let design =
                Design { is_json, is_unique: self.rng.chance(500_000), has_boolean: false }
                    .as_in(&self.view);
            let operation = async {
                match self.rng.below(20) {
                    _ if !is_loaded => self.load().await.map(|()| is_loaded = true),
                    _ if is_manager => self.manage(design).await,
                    0..3 => self.look_up(design).await,
                    3 => self.transact(design, true).await,
                    4..7 => self.transact(design, false).await,
                    7..11 => self.batch().await,
                    11 | 12 if is_renamer => self.rename_many().await,
                    _ if is_json => self.write_string().await,
                    _ => self.write_hash().await,
                }
            };
            store.until_crash(operation).await;
        }
        // No later build hides what the sweep leaves of this key.
        let expire = Op::Key(KeyOp::Expire(Expiry::After(100), When::Always));
        let key: Key = model::key(true, self.share.client);
        _ = self.store.call(Call::Run { key, op: expire.into(), at: None }).await;
        tasks::finish(&self.store, &self.scenario, self.share).await;
    }

    fn note(&self, event: Event) {
        tasks::note(&self.store, event);
    }

    fn judge(&self, check: &'static str, proof: Option<Proof>, mistake: Option<String>) {
        tasks::judge(&self.store, check, proof, mistake);
    }

    fn age(&self) -> Age {
        Age(self.store.now().as_nanos())
    }

    async fn records(&self, design: Design, at: Timestamp) -> Result<BTreeMap<Bytes, Record>> {
        model::records(&self.store, (design.is_json, self.scenario.workload.keys), at).await
    }

    async fn load(&self) -> Result {
        let cold = |number: u64| {
            let key = Key::new(format!("j/{:03}-{number}", number / COLD_PER_KEY));
            TxnWrite { key, value: Some(Record { n: Some(100), u: None }.document(0)) }
        };
        let writes: Vec<TxnWrite> =
            (0..self.scenario.workload.keys * COLD_PER_KEY).map(cold).collect();
        self.store.call(Call::WriteBatch { age: self.age(), writes }).await.map(drop)
    }

    /// Makes the first index that is missing, or else rebuilds or drops this one.
    async fn manage(&mut self, design: Design) -> Result {
        let view: SchemaView = kv_index::schema(&self.store).await?;
        let missing: Option<Design> =
            Design::all().into_iter().find(|design| finished(&view, *design).is_none());
        let name: String = missing.unwrap_or(design).name();
        if let Some(design) = missing {
            let design = Design { has_boolean: self.rng.chance(500_000), ..design }.as_in(&view);
            let records = self.records(design, tasks::timestamp(&self.store).await?).await?;
            // Sometimes the build is to meet them.
            if design.is_unique && self.rng.chance(800_000) {
                for key in model::duplicates(&records) {
                    self.store.call(Call::Write(WriteOp::Delete { key: Key::new(key) })).await?;
                }
            }
            kv_index::create(&self.store, (&name, design.shape(), design.is_unique), |_| {})
                .await?;
        } else {
            self.store.sleep(Duration::from_millis(self.rng.below(1_500))).await;
            if self.rng.chance(300_000) {
                return kv_index::drop(&self.store, KeyspaceId::DEFAULT, &name).await;
            }
            let rebuilt =
                kv_index::rebuild(&self.store, (KeyspaceId::DEFAULT, &name), |_| {}).await;
            let mistake =
                rebuilt.as_ref().err().filter(|error| error.kind() == Some(ErrorKind::Duplicate));
            self.judge(
                "unique",
                None,
                mistake.map(|error| format!("a rebuild has found: {error}")),
            );
            rebuilt?;
        }
        self.note(Event::Held(Proof::Build));
        Ok(())
    }

    /// All pages of a lookup.
    async fn find(&self, reader: Reader, design: Design, mut lookup: Lookup) -> Result<Vec<Bytes>> {
        let mut all: Vec<Bytes> = Vec::new();
        loop {
            let Hits { keys, cursor, .. } =
                kv_index::find(&self.store, reader, &design.shape(), &lookup).await?;
            all.extend(keys);
            if cursor.is_none() {
                return Ok(all);
            }
            // The cold keys would take too many pages.
            lookup = Lookup::clone(&lookup).after(cursor).limit(lookup.limit * 8);
        }
    }

    fn compare(
        &self,
        question: &Question,
        found: &[Bytes],
        records: &BTreeMap<Bytes, Record>,
        proof: Proof,
    ) {
        let expected: Vec<Bytes> = question.expected(records);
        let place = (0..=found.len()).find(|place| found.get(*place) != expected.get(*place));
        let mistake = place.map(|at| {
            format!(
                "{proof:?} {question:?} has {:?} in place {at}, and a scan {:?}",
                found.get(at),
                expected.get(at)
            )
        });
        self.judge("indexes", Some(proof), mistake);
    }

    /// A lookup at a timestamp must equal a scan, and an index that is finished around it must serve and be unique.
    async fn look_up(&mut self, design: Design) -> Result {
        self.view = kv_index::schema(&self.store).await?;
        let design: Design = design.as_in(&self.view);
        let (at, question) =
            (tasks::timestamp(&self.store).await?, Question::draw(design, &mut self.rng));
        let limit: u32 = 1 + self.rng.below(40) as u32;
        let found = self.find(Reader::At(at), design, question.lookup().limit(limit)).await;
        let records = self.records(design, at).await?;
        found.iter().for_each(|found| self.compare(&question, found, &records, Proof::Lookup));
        let id: Option<u32> = finished(&self.view, design);
        if id.is_none() || id != finished(&kv_index::schema(&self.store).await?, design) {
            return Ok(());
        }
        let refusal = found.err().filter(|error| error.kind() == Some(ErrorKind::NoIndex));
        self.judge(
            "indexes",
            None,
            refusal.map(|error| format!("a fully built index rejects a lookup: {error}")),
        );
        if design.is_unique {
            let mistake = model::duplicates(&records)
                .pop()
                .map(|key| format!("at {at}, {key:?} duplicates another key's unique value"));
            self.judge("unique", Some(Proof::UniqueSnapshot), mistake);
        }
        if self.rng.chance(100_000) {
            let mut wrong: Vec<Bytes> =
                kv_index::compare(&self.store, at, &design.shape()).await?.wrong;
            self.judge(
                "indexes",
                None,
                wrong.pop().map(|key| format!("at {at}, the row of {key:?} is wrong")),
            );
        }
        Ok(())
    }

    /// A key and a record for it. Its name is the key's own, one that all want, or none.
    fn draw(&mut self, is_json: bool) -> (Key, Record) {
        let number: u64 = self.rng.below(self.scenario.workload.keys);
        // Without the index, shared names would keep it from ever being built.
        let is_guarded: bool =
            finished(&self.view, Design { is_json, is_unique: true, has_boolean: false }).is_some();
        let u: Option<String> = match self.rng.chance(if is_guarded { 500_000 } else { 40_000 }) {
            true => Some(format!("s{}", self.rng.below(3))),
            false => self.rng.chance(900_000).then(|| format!("p{number}")),
        };
        let n: Option<i64> = self.rng.chance(900_000).then(|| self.rng.below(7) as i64 - 3);
        (model::key(is_json, number), Record { n, u })
    }

    /// Makes a write. Only a shared name can be a duplicate.
    async fn write(&self, call: Call, records: &[(Key, Record)]) -> Result<Answer> {
        let result: Result<Answer> = self.store.call(call).await;
        match &result {
            Ok(_) => records.iter().for_each(|(key, _)| self.note(Event::Written(key.clone()))),
            Err(error) if error.kind() == Some(ErrorKind::Duplicate) => {
                let is_shared = records
                    .iter()
                    .any(|(_, record)| record.u.as_ref().is_none_or(|u| u.starts_with('s')));
                let mistake = (!is_shared).then(|| format!("{records:?} are refused: {error}"));
                self.judge("unique", Some(Proof::RefusedDuplicate), mistake);
            }
            Err(_) => {}
        }
        result
    }

    /// A removal, an expiry, or a value of another kind.
    fn disturbance(&mut self, key: Key) -> Call {
        let (soon, field) =
            (Expiry::After(1 + self.rng.below(1_500)), Bytes::from(["n", "u"][self.rng.index(2)]));
        let op: Op = match self.rng.below(10) {
            0 => return Call::Write(WriteOp::Delete { key }),
            1 => {
                return Call::Write(WriteOp::Put {
                    key,
                    value: Value::string(r#"{"n": 1, "u": "s0""#),
                });
            }
            2..5 => Op::Key(KeyOp::Expire(soon, When::Always)),
            5 => Op::Key(KeyOp::Persist),
            6 => Op::Hash(HashOp::Remove(vec![field])),
            _ => Op::Hash(HashOp::Expire(field, soon, When::Always)),
        };
        Call::Run { key, op: op.into(), at: None }
    }

    /// A put or a compare-and-set, which is read back: it may have run again as a transaction.
    async fn write_string(&mut self) -> Result {
        let (key, record) = self.draw(true);
        let value: Value = record.document(self.share.value());
        let op: WriteOp = match self.rng.below(10) {
            0..3 => return self.disturb(key).await,
            3..5 => {
                let Answer::Got(found) = self.store.call(Call::Get { key: key.clone() }).await?
                else {
                    unreachable!("it was asked for")
                };
                let expect: Expect =
                    found.map_or(Expect::Absent, |found| Expect::Version(found.version));
                WriteOp::Cas { key: key.clone(), expect, value: value.clone() }
            }
            _ => WriteOp::Put { key: key.clone(), value: value.clone() },
        };
        self.write_and_read_back((key, record), value, op).await
    }

    /// A streak of puts with new names, after which the router predicts that the next put has one too.
    async fn rename_many(&mut self) -> Result {
        const RENAME_COUNT: u32 = 6;
        for number in 0..=RENAME_COUNT {
            let (key, mut record) = self.draw(true);
            let stamp = self.share.value();
            if number < RENAME_COUNT {
                record.u = Some(format!("r{stamp}"));
            }
            let value = record.document(stamp);
            let op = WriteOp::Put { key: key.clone(), value: value.clone() };
            self.write_and_read_back((key, record), value, op).await?;
        }
        Ok(())
    }

    /// Makes a write of a string, which must be stored exactly if it reports success.
    async fn write_and_read_back(
        &self,
        (key, record): (Key, Record),
        value: Value,
        op: WriteOp,
    ) -> Result {
        let result: Result<Answer> = self.write(Call::Write(op), &[(key.clone(), record)]).await;
        let (version, read) = match &result {
            Ok(Answer::Written(
                WriteResult::Put { version: at }
                | WriteResult::Cas { applied: true, version: Some(at) },
            )) => (Some(*at), Call::GetAt { key, at: *at }),
            Ok(_) | Err(CallError::Refused(_) | CallError::Aborted(_)) => (None, Call::Get { key }),
            Err(_) => return Ok(()),
        };
        let Answer::Got(found) = self.store.call(read).await? else {
            unreachable!("it was asked for")
        };
        let stored: Option<Timestamp> =
            found.filter(|found| found.value == value).map(|found| found.version);
        self.judge(
            "unique",
            None,
            (stored != version)
                .then(|| format!("a write with {result:?} has the version {stored:?}")),
        );
        Ok(())
    }

    async fn disturb(&mut self, key: Key) -> Result {
        let call: Call = self.disturbance(key);
        self.store.call(call).await.map(drop)
    }

    async fn write_hash(&mut self) -> Result {
        let (key, record) = self.draw(false);
        if self.rng.chance(400_000) {
            return self.disturb(key).await;
        }
        let set = Op::Hash(HashOp::Set(record.fields(), Only::Always));
        self.write(Call::Run { key: key.clone(), op: set.into(), at: None }, &[(key, record)])
            .await
            .map(drop)
    }

    async fn batch(&mut self) -> Result {
        let records: Vec<(Key, Record)> = (0..3).map(|_| self.draw(true)).collect();
        let mut put = |(key, record): &(Key, Record)| TxnWrite {
            key: key.clone(),
            value: Some(record.document(self.share.value())),
        };
        let writes: Vec<TxnWrite> = records.iter().map(&mut put).collect();
        self.write(Call::WriteBatch { age: self.age(), writes }, &records).await.map(drop)
    }

    /// Writes two keys in a transaction, and perhaps looks something up. If it commits, it has held the locks of all
    /// keys since the lookup, so any snapshot in between shows what it must have seen beside its own writes.
    async fn transact(&mut self, design: Design, looks_up: bool) -> Result {
        let txn: TxnHandle = self.store.begin(self.age()).await?;
        let result: Result = self.steps(txn, design, looks_up).await;
        if result.is_err() {
            _ = self.store.call(Call::Txn { txn, op: TxnOp::Rollback }).await;
        }
        result
    }

    async fn steps(&mut self, txn: TxnHandle, design: Design, looks_up: bool) -> Result {
        let mut own: Vec<(Key, Record)> = Vec::new();
        for _ in 0..2 {
            let (key, record) = self.draw(design.is_json);
            let op: TxnOp = match design.is_json {
                true => TxnOp::Put { key: key.clone(), value: record.document(self.share.value()) },
                false => TxnOp::Run {
                    key: key.clone(),
                    ops: vec![
                        Op::Key(KeyOp::Delete),
                        Op::Hash(HashOp::Set(record.fields(), Only::Always)),
                    ],
                },
            };
            self.store.call(Call::Txn { txn, op }).await?;
            own.push((key, record));
        }
        let commit = Call::Txn { txn, op: TxnOp::Commit };
        if !looks_up {
            return self.write(commit, &own).await.map(drop);
        }
        let question = Question::draw(design, &mut self.rng);
        let limit: u32 = 1 + self.rng.below(200) as u32;
        let found: Vec<Bytes> =
            self.find(Reader::In(txn), design, question.lookup().limit(limit)).await?;
        let mut records = self.records(design, tasks::timestamp(&self.store).await?).await?;
        self.write(commit, &own).await?;
        records.extend(own.into_iter().map(|(key, record)| (key.bytes, record)));
        self.compare(&question, &found, &records, Proof::LookupInTransaction);
        Ok(())
    }
}
