//! Queries, and their answers from plain reads. It shares no code with kv-sql.

use std::collections::BTreeMap;

use kv_router::{Answer, Call, CallError};
use kv_task::{Store as _, join_all};
use kv_types::id::Timestamp;
use kv_types::index::Scalar;
use kv_types::op::Key;
use kv_types::values::{HashOp, Op, Output, StringOp};
use serde_json::Value;

use super::Store;
use crate::engine::{Draw as _, Rng};

#[derive(Clone, Copy, Debug)]
pub(super) struct Table {
    pub(super) name: &'static str,
    pub(super) source: &'static str,
    pub(super) prefix: &'static str,
}

pub(super) const TABLES: [Table; 2] = [
    Table { name: "hashes", source: "HASH", prefix: "h/" },
    Table { name: "documents", source: "JSON", prefix: "j/" },
];

impl Table {
    pub(super) fn key(self, number: u64) -> String {
        format!("{}{number:03}", self.prefix)
    }
}

#[derive(Debug)]
pub(super) struct Record {
    pub(super) key: String,
    pub(super) n: Option<i64>,
    pub(super) g: Option<i64>,
}

/// The rows among the first `count` keys of a table.
pub(super) async fn records(
    store: &Store,
    table: Table,
    count: u64,
    at: Timestamp,
) -> Result<Vec<Record>, CallError> {
    let op: Op = if table.source == "JSON" {
        Op::String(StringOp::Get)
    } else {
        Op::Hash(HashOp::Get(vec!["n".into(), "g".into()]))
    };
    let read = |number: u64| {
        store.call(Call::Run {
            key: Key::new(table.key(number)),
            op: op.clone().into(),
            at: Some(at),
        })
    };
    let mut records: Vec<Record> = Vec::new();
    let reads: Vec<_> = (0..count).map(read).collect();
    for (number, answer) in (0..).zip(join_all(reads).await) {
        let Answer::Done(done) = answer? else { unreachable!("it was asked for") };
        let json = |bytes: &[u8]| {
            serde_json::from_slice::<Value>(bytes).expect("SQL writes JSON, and a number is JSON")
        };
        let [n, g]: [Option<i64>; 2] = match done.result? {
            Output::Bytes(document) => ["n", "g"].map(|name| json(&document)[name].as_i64()),
            Output::Values(fields) => [0, 1].map(|place| json(fields[place].as_ref()?).as_i64()),
            _ => [None, None],
        };
        // Every row has an amount.
        records.extend(n.map(|_| Record { key: table.key(number), n, g }));
    }
    Ok(records)
}

#[derive(Debug)]
pub(super) enum Condition {
    Between(i64, i64),
    In(i64, i64),
    IsNull,
    Richer(i64),
    /// The last digit of the key is at most this.
    Glob(i64),
    Or(Box<[Self; 2]>),
    Not(Box<Self>),
    And(Box<[Self; 2]>),
}

impl Condition {
    pub(super) fn draw(rng: &mut Rng, depth: u32) -> Self {
        let [one, other] = [rng.below(4) as i64, rng.below(4) as i64];
        match rng.below(if depth == 0 { 7 } else { 13 }) {
            0..2 => Self::Between(one.min(other), one.max(other)),
            2..4 => Self::In(one, other),
            4 => Self::IsNull,
            5 => Self::Richer(90 + 5 * one),
            6 => Self::Glob(one + other),
            7..9 => Self::Or([Self::draw(rng, depth - 1), Self::draw(rng, depth - 1)].into()),
            9..11 => Self::Not(Self::draw(rng, depth - 1).into()),
            _ => Self::And([Self::draw(rng, depth - 1), Self::draw(rng, depth - 1)].into()),
        }
    }

    pub(super) fn text(&self) -> String {
        match self {
            Self::Between(low, high) => format!("g BETWEEN {low} AND {high}"),
            Self::In(one, other) => format!("g IN ({one}, {other})"),
            Self::IsNull => "g IS NULL".to_owned(),
            Self::Richer(amount) => format!("n > {amount}"),
            Self::Glob(digit) => format!("key GLOB '?/*[0-{digit}]'"),
            Self::Or(both) => format!("({} OR {})", both[0].text(), both[1].text()),
            Self::Not(inner) => format!("NOT ({})", inner.text()),
            Self::And(both) => format!("{} AND {}", both[0].text(), both[1].text()),
        }
    }

    pub(super) fn truth(&self, record: &Record) -> Option<bool> {
        match self {
            Self::Between(low, high) => record.g.map(|g| (*low..=*high).contains(&g)),
            Self::In(one, other) => record.g.map(|g| g == *one || g == *other),
            Self::IsNull => Some(record.g.is_none()),
            Self::Richer(amount) => record.n.map(|n| n > *amount),
            Self::Glob(digit) => {
                Some((0..=*digit).any(|last| record.key.ends_with(&last.to_string())))
            }
            Self::Or(both) => match both.each_ref().map(|branch| branch.truth(record)) {
                [Some(true), _] | [_, Some(true)] => Some(true),
                [one, other] => one.and(other),
            },
            Self::Not(inner) => inner.truth(record).map(|truth| !truth),
            Self::And(both) => match both.each_ref().map(|it| it.truth(record)) {
                [Some(false), _] | [_, Some(false)] => Some(false),
                [one, other] => one.and(other),
            },
        }
    }
}

#[derive(Debug)]
pub(super) struct Question {
    condition: Condition,
    /// True for `min` and `max` over all rows.
    wants_extremes: bool,
    is_grouped: bool,
    is_descending: bool,
    limit: usize,
}

impl Question {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let (is_grouped, is_descending) = (rng.chance(250_000), rng.chance(500_000));
        Self {
            condition: Condition::draw(rng, 2),
            wants_extremes: rng.chance(150_000),
            is_grouped,
            is_descending,
            limit: [2, 5, 1_000][rng.index(3)],
        }
    }

    pub(super) fn text(&self, Table { name, .. }: Table) -> String {
        let (condition, way, limit) =
            (self.condition.text(), if self.is_descending { "DESC" } else { "ASC" }, self.limit);
        match self.is_grouped {
            _ if self.wants_extremes => {
                format!("SELECT min(g), max(g) FROM {name} WHERE {condition}")
            }
            true => format!(
                "SELECT g, count(*), sum(n) FROM {name} WHERE {condition} GROUP BY g ORDER BY g {way} LIMIT {limit}"
            ),
            false => format!(
                "SELECT g, key, n FROM {name} WHERE {condition} ORDER BY g {way}, key {way} LIMIT {limit}"
            ),
        }
    }

    /// `records` come in the order of their keys.
    pub(super) fn answer(&self, records: Vec<Record>) -> Vec<Vec<Scalar>> {
        let mut groups: BTreeMap<Option<i64>, Vec<Record>> = BTreeMap::new();
        for record in
            records.into_iter().filter(|record| self.condition.truth(record) == Some(true))
        {
            groups.entry(record.g).or_default().push(record);
        }
        if self.wants_extremes {
            let values = groups.keys().flatten().copied();
            return vec![vec![values.clone().min().into(), values.max().into()]];
        }
        let mut rows: Vec<Vec<Scalar>> = Vec::new();
        for (g, members) in groups {
            if self.is_grouped {
                rows.push(vec![
                    g.into(),
                    (members.len() as i64).into(),
                    members.iter().filter_map(|it| it.n).sum::<i64>().into(),
                ]);
            } else {
                rows.extend(
                    members
                        .into_iter()
                        .map(|Record { key, n, g }| vec![g.into(), key.into(), n.into()]),
                );
            }
        }
        if self.is_descending {
            rows.reverse();
        }
        rows.truncate(self.limit);
        rows
    }
}
