//! Imports of drawn files over the keys that are there, resumed until they are complete.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use kv_router::Call;
use kv_task::Store as _;
use kv_transfer::record::{Item, Record};
use kv_transfer::{Cluster, Kinds, Sizes};
use kv_types::keyspace::Keyspace;
use kv_types::op::{Key, WriteOp};
use kv_types::values::Kind;

use super::model::{self, Content, KINDS, State, name, score, text, value};
use super::tasks::{self, Proof};
use super::{Failure, Program, Result};
use crate::engine::{Draw as _, Rng};

const CHECK: &str = "imports";
/// A moment long after the run.
const FAR_MS: u64 = 4_000_000_000_000;

impl Program {
    pub(super) async fn import(&mut self, name: &str) -> Result {
        let mut expected: State = self.insist(|| self.reader.present(name)).await?;
        let mut file: Vec<Record> = Vec::new();
        // The records up to the first one that does not fit its key.
        let mut wrong: Option<Vec<Record>> = None;
        let mut number: u64 = 0;
        for _ in 0..if expected.keyspace.id.is_eventual() { 3 } else { 12 } {
            if self.rng.chance(600_000) {
                number = self.rng.below(self.reader.key_count);
            }
            for record in records(&mut self.rng, &expected, number) {
                match apply(&mut expected, &record) {
                    true => file.push(record),
                    false => _ = wrong.get_or_insert_with(|| [&file[..], &[record]].concat()),
                }
            }
        }
        if let Some(wrong) = wrong {
            let fits: bool = self.fits(&wrong, &expected.keyspace).await?;
            self.expect(CHECK, !fits, "a record for a key of another type is accepted");
        }
        let fits: bool = self.fits(&file, &expected.keyspace).await?;
        self.expect(CHECK, fits, "a file was rejected although its types match");
        // The sizes are constants of the program, so all runs of one import cut the same rounds.
        let (mut bookmark, sizes): (u64, Sizes) = (0, self.tool(None).sizes);
        loop {
            self.check_time()?;
            let target = (&Cluster { sizes, ..self.tool(Some(20)) }, expected.keyspace.id);
            let records = file.clone().into_iter().map(Ok::<Record, Failure>);
            let numbers = bookmark..file.len() as u64;
            let result =
                kv_transfer::import(target, records, numbers, |done| bookmark = done).await;
            if self.has_succeeded(CHECK, result.map(drop)).await {
                break;
            }
        }
        let found: State = self.insist(|| self.reader.present(name)).await?;
        tasks::judge(&self.store, CHECK, Some(Proof::Import), expected.difference(&found));
        self.thin_out(&found).await
    }

    /// The verdict of the check before an import.
    async fn fits(&mut self, file: &[Record], keyspace: &Keyspace) -> Result<bool> {
        let tool = self.tool(None);
        let check = || async {
            let mut kinds = Kinds::default();
            file.iter().for_each(|record| kinds.note(record));
            kinds.fetch(&tool, keyspace.id).await?;
            Ok(file.iter().all(|record| kinds.follow(record, keyspace.id.is_eventual()).is_ok()))
        };
        self.insist(check).await
    }

    /// Removes some keys, which would otherwise all end as strings and lists.
    async fn thin_out(&mut self, state: &State) -> Result {
        for bytes in state.keys.keys() {
            if !state.keyspace.id.is_eventual() && self.rng.chance(400_000) {
                let key = Key { keyspace: state.keyspace.id, bytes: bytes.clone() };
                let call = Call::Write(WriteOp::Delete { key });
                self.insist(|| self.store.call(call.clone())).await?;
            }
        }
        Ok(())
    }
}

/// Some records of one key and type.
fn records(rng: &mut Rng, state: &State, number: u64) -> Vec<Record> {
    let key: Bytes = model::key(number);
    let (is_eventual, has_siblings) =
        (state.keyspace.id.is_eventual(), state.keyspace.has_siblings());
    let kind: Kind = match state.keys.get(&key) {
        _ if has_siblings => Kind::String,
        _ if is_eventual => KINDS[number as usize % 4],
        Some(content) if rng.chance(300_000) => content.kind,
        _ => KINDS[rng.index(KINDS.len())],
    };
    let far = |rng: &mut Rng, rate: u32| {
        rng.chance(rate).then(|| UNIX_EPOCH + Duration::from_millis(FAR_MS + rng.below(9_999)))
    };
    let count: u64 = rng.between(1, if kind == Kind::String { 2 } else { 12 });
    let record = |index: i64| {
        let name: Bytes = name(rng);
        // A late copy of an eventual write may win, so all records of an element are equal there.
        let fixed = &mut Rng::fork(number, "element", 0);
        let rng: &mut Rng = if is_eventual { fixed } else { rng };
        let expires: Option<SystemTime> = far(rng, 200_000).filter(|_| !has_siblings);
        let item = match kind {
            Kind::String if has_siblings => Item::String(name),
            Kind::String => Item::String(value(rng)),
            Kind::List => Item::Element { index, value: value(rng) },
            Kind::Set => Item::Member(name),
            Kind::SortedSet => Item::Scored { member: name, score: score(rng) },
            Kind::Hash => Item::Field {
                name,
                value: value(rng),
                expires: far(rng, 300_000).filter(|_| !is_eventual),
            },
            _ => Item::Cell { name, value: value(rng) },
        };
        Record { key: key.clone(), item, expires }
    };
    (0..count.cast_signed()).map(record).collect()
}

/// The effect of a record as the guide states it. Returns false, and changes nothing, if the key has another type.
fn apply(state: &mut State, record: &Record) -> bool {
    let millis =
        |end: Option<SystemTime>| Some(end?.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64);
    let (kind, name, value, end) = match record.item.clone() {
        Item::String(string) => (Kind::String, string, Bytes::new(), None),
        Item::Element { index, value } => (Kind::List, text(index), value, None),
        Item::Member(member) => (Kind::Set, member, Bytes::new(), None),
        Item::Scored { member, score } => (Kind::SortedSet, member, text(score), None),
        Item::Field { name, value, expires } => (Kind::Hash, name, value, millis(expires)),
        Item::Cell { name, value } => (Kind::Stream, name, value, None),
    };
    if (kind == Kind::String && !state.keyspace.has_siblings())
        || (kind == Kind::List && name == "0")
    {
        state.keys.remove(&record.key);
    }
    let empty = Content { kind, expires: None, elements: BTreeMap::new() };
    let content: &mut Content = state.keys.entry(record.key.clone()).or_insert(empty);
    if content.kind == kind {
        content.elements.insert(name, (value, end));
        content.expires = millis(record.expires).or(content.expires);
    }
    content.kind == kind
}
