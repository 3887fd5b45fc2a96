//! The meaning of a lookup: a filter over the keys, as plain reads show them. No code of the indexes takes part.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kv_router::{Answer, Call, CallError};
use kv_task::{Store as _, join_all};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::index::{Lookup, SchemaView, Shape, Source};
use kv_types::op::{Key, KeyRange, PageLimit, Value};
use kv_types::values::{HashOp, Op, Output};

use super::tasks::Store;
use crate::engine::{Draw as _, Rng};

/// The content of a key: a number `n`, and a name `u`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) n: Option<i64>,
    pub(super) u: Option<String>,
}

impl Record {
    /// The record as a JSON string that no other write has.
    pub(super) fn document(&self, serial: u64) -> Value {
        // Every name comes with one of three spellings of true, so `b` changes neither order nor uniqueness.
        let spellings: [serde_json::Value; 3] = [true.into(), 1.into(), 1.0.into()];
        let b = self.u.as_ref().map(|_| &spellings[(serial % 3) as usize]);
        Value::string(
            serde_json::json!({ "n": self.n, "u": self.u, "b": b, "serial": serial }).to_string(),
        )
    }

    /// The record as an update of a hash. A missing number is a word, which is NULL as well.
    pub(super) fn fields(&self) -> Vec<(Bytes, Bytes)> {
        let n: String = self.n.map_or_else(|| "none".into(), |n| n.to_string());
        [("n".into(), n.into())]
            .into_iter()
            .chain(self.u.clone().map(|u| ("u".into(), u.into())))
            .collect()
    }
}

/// One of the four indexes: over hashes or over JSON, and unique over `u` or plain over `n` and `u`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Design {
    pub(super) is_json: bool,
    pub(super) is_unique: bool,
    /// True if an index over JSON ends with the boolean column `b`.
    pub(super) has_boolean: bool,
}

impl Design {
    pub(super) fn all() -> [Self; 4] {
        [(false, true), (true, true), (false, false), (true, false)]
            .map(|(is_json, is_unique)| Self { is_json, is_unique, has_boolean: false })
    }

    /// The variant of this index that exists, if any does.
    pub(super) fn as_in(self, view: &SchemaView) -> Self {
        let with_boolean: Arc<Shape> = Self { has_boolean: true, ..self }.shape();
        let existing = view.schema.named(KeyspaceId::DEFAULT, &self.name());
        existing.map_or(self, |index| Self { has_boolean: index.shape == with_boolean, ..self })
    }

    pub(super) fn name(self) -> String {
        format!(
            "{}-{}",
            if self.is_json { "json" } else { "hash" },
            if self.is_unique { "unique" } else { "plain" }
        )
    }

    pub(super) fn shape(self) -> Arc<Shape> {
        let (prefix, source, root) =
            if self.is_json { ("j/", Source::Paths, "$.") } else { ("h/", Source::Fields, "") };
        let columns = ["n:integer", "u:text"].into_iter().skip(self.is_unique.into());
        let columns = columns.chain((self.is_json && self.has_boolean).then_some("b:boolean"));
        let columns =
            columns.map(|column| format!("{root}{column}").parse().expect("these are columns"));
        Shape { prefix: Key::new(prefix), source, columns: columns.collect() }.into()
    }
}

/// The keys that no client changes, for each one that they do. With them a build takes several steps.
pub(super) const COLD_PER_KEY: u64 = 100;

/// A key that clients write. The cold ones lie between them.
pub(super) fn key(is_json: bool, number: u64) -> Key {
    Key::new(format!("{}/{number:03}", if is_json { "j" } else { "h" }))
}

/// The records of the hashes or of the strings at a timestamp.
pub(super) async fn records(
    store: &Store,
    (is_json, key_count): (bool, u64),
    at: Timestamp,
) -> Result<BTreeMap<Bytes, Record>, CallError> {
    let mut records: BTreeMap<Bytes, Record> = BTreeMap::new();
    let mut rest: Option<KeyRange> = is_json.then(|| KeyRange::prefix("j/"));
    while let Some(range) = rest {
        let scan = Call::ScanAt { range: range.clone(), at, limit: PageLimit::MAX };
        let Answer::Page(page) = store.call(scan).await? else { unreachable!("a scan has pages") };
        for row in page.rows {
            let Value::String(document) = row.found.value;
            let json: serde_json::Value = serde_json::from_slice(&document).unwrap_or_default();
            records.insert(
                row.key.bytes,
                Record { n: json["n"].as_i64(), u: json["u"].as_str().map(String::from) },
            );
        }
        rest = page.next.map(|start| KeyRange { start, ..range });
    }
    let keys: Vec<Key> =
        (0..key_count).filter(|_| !is_json).map(|number| key(false, number)).collect();
    let read = |key: &Key| {
        store.call(Call::Run {
            key: key.clone(),
            op: Op::Hash(HashOp::Fields(Bytes::new(), 9)).into(),
            at: Some(at),
        })
    };
    for (key, answer) in keys.iter().zip(join_all(keys.iter().map(read).collect()).await) {
        let Answer::Done(done) = answer? else { unreachable!("an operation is done") };
        let Ok(Output::Fields(fields, _)) = done.result else { continue };
        let field = |name: &str| {
            fields
                .iter()
                .find(|(other, _)| other == name)
                .map(|(_, it)| String::from_utf8_lossy(it).into_owned())
        };
        let record = Record { n: field("n").and_then(|n| n.parse().ok()), u: field("u") };
        records.extend((!fields.is_empty()).then(|| (key.bytes.clone(), record)));
    }
    Ok(records)
}

/// A choice of records.
#[derive(Clone, Debug)]
enum Filter {
    All,
    Name(String),
    NameBegins(&'static str),
    Numbers(i64, i64),
    NumberAndNameBegins(i64, &'static str),
}

/// A lookup in one of the indexes.
#[derive(Clone, Debug)]
pub(super) struct Question {
    design: Design,
    filter: Filter,
    is_backward: bool,
}

impl Question {
    pub(super) fn draw(design: Design, rng: &mut Rng) -> Self {
        let (n, beginning) = (rng.below(7) as i64 - 3, ["s", "p", "p1", ""][rng.index(4)]);
        let filter: Filter = match (rng.below(4), design.is_unique) {
            (0 | 1, _) => Filter::All,
            (2, true) => Filter::Name(format!("s{}", rng.below(3))),
            (2, false) => Filter::Numbers(n, n + rng.below(4) as i64),
            (_, true) => Filter::NameBegins(beginning),
            (_, false) => Filter::NumberAndNameBegins(n, beginning),
        };
        Self { design, filter, is_backward: rng.chance(500_000) }
    }

    pub(super) fn lookup(&self) -> Lookup {
        let lookup: Lookup = match &self.filter {
            Filter::All => Lookup::all(),
            Filter::Name(name) => Lookup::equal(name.as_str()),
            Filter::NameBegins(beginning) => Lookup::all().prefix(*beginning),
            Filter::Numbers(from, to) => Lookup::all().range(*from..*to),
            Filter::NumberAndNameBegins(n, beginning) => Lookup::equal(*n).prefix(*beginning),
        };
        if self.is_backward { lookup.reverse() } else { lookup }
    }

    /// The keys that the lookup must find, in order.
    pub(super) fn expected(&self, records: &BTreeMap<Bytes, Record>) -> Vec<Bytes> {
        let begins = |record: &Record, beginning: &str| {
            record.u.as_ref().is_some_and(|u| u.starts_with(beginning))
        };
        let mut found: Vec<(&Bytes, &Record)> = records.iter().collect();
        found.retain(|(_, record)| match &self.filter {
            Filter::All => true,
            Filter::Name(name) => record.u.as_ref() == Some(name),
            Filter::NameBegins(beginning) => begins(record, beginning),
            Filter::Numbers(from, to) => record.n.is_some_and(|n| (*from..*to).contains(&n)),
            Filter::NumberAndNameBegins(n, beginning) => {
                record.n == Some(*n) && begins(record, beginning)
            }
        });
        found.sort_by_key(|(_, record)| (record.n.filter(|_| !self.design.is_unique), &record.u));
        if self.is_backward {
            found.reverse();
        }
        found.into_iter().map(|(key, _)| key.clone()).collect()
    }
}

/// The keys that have the name of an earlier one.
pub(super) fn duplicates(records: &BTreeMap<Bytes, Record>) -> Vec<Bytes> {
    let mut names = std::collections::BTreeSet::new();
    let repeats = |(_, record): &(&Bytes, &Record)| {
        record.u.as_ref().is_some_and(|u| !names.insert(u.clone()))
    };
    records.iter().filter(repeats).map(|(key, _)| key.clone()).collect()
}
