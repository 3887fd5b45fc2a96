//! The meaning of a cell, by the stored format alone. A judge that used the store's merge would share its mistakes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_types::codec;
use kv_types::eventual::{RETRY_ROUNDS, Token};
use kv_types::id::Timestamp;
use kv_types::values::Kind;
use serde::Deserialize;

use crate::kv::checks::plain::{Plain, integer};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) enum Part {
    Whole,
    Expiry,
    Member(Bytes),
    Field(Bytes),
    Scored(Bytes),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) enum Content {
    Bytes(Bytes),
    Number(u64),
    Gone(u64),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) enum Sibling {
    Live(Bytes, Option<u64>),
    Gone(u64),
}

/// The amounts of increments, by client and sequence.
pub(super) type Increments = BTreeMap<(u64, u64), i64>;

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
struct Run {
    version: Timestamp,
    settled: i64,
    listed: Increments,
}

/// A write that shows in a value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Shown {
    Part(Part, (Timestamp, Content)),
    Sibling((u64, u64)),
}

/// A [`Cell`](kv_types::eventual::Cell), with its fields in the order of the format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(super) struct State {
    pub(super) parts: BTreeMap<Part, (Timestamp, Content)>,
    /// The last round, the version and the sum of the old runs.
    folded: Option<(u64, Timestamp, i64)>,
    runs: BTreeMap<(u64, u64), Run>,
    pub(super) siblings: BTreeMap<(u64, u64), Sibling>,
    /// For each actor the number up to which its siblings are replaced, and the round of that.
    pub(super) replaced: BTreeMap<u64, (u64, u64)>,
}

/// The number up to which a token has seen the writes of each actor.
pub(super) fn seen_by(token: &Token) -> BTreeMap<u64, u64> {
    codec::decode::<(BTreeMap<u64, u64>, u32)>(&codec::encode(token))
        .expect("a token keeps its format")
        .0
}

fn raise<K: Ord + Clone, V: Clone>(
    own: &mut BTreeMap<K, V>,
    other: &BTreeMap<K, V>,
    is_less: fn(&V, &V) -> bool,
) {
    for (key, new) in other {
        if own.get(key).is_none_or(|old| is_less(old, new)) {
            own.insert(key.clone(), new.clone());
        }
    }
}

impl State {
    pub(super) fn decode(bytes: &[u8]) -> Self {
        if bytes.is_empty() {
            Self::default()
        } else {
            codec::decode(bytes).expect("a cell keeps its format")
        }
    }

    /// The state without the tombstones and runs that a horizon has passed.
    pub(super) fn behind(&self, horizon: u64) -> Self {
        let mut next: Self = self.clone();
        next.parts.retain(|_, part| !matches!(part.1, Content::Gone(round) if round < horizon));
        next.siblings
            .retain(|_, sibling| !matches!(*sibling, Sibling::Gone(round) if round < horizon));
        next.replaced.retain(|_, (_, round)| *round >= horizon);
        for (id, run) in self.runs.iter().filter(|((round, _), _)| round + RETRY_ROUNDS < horizon) {
            let (_, version, _) = next.folded.take().unwrap_or_default();
            next.runs.remove(id);
            next.folded = Some((id.0, version.max(run.version), self.sum() - next.sum()));
        }
        next
    }

    /// The knowledge of both states.
    pub(super) fn join(&self, other: &Self, horizon: u64) -> Self {
        let (mut all, other): (Self, Self) = (self.behind(horizon), other.behind(horizon));
        raise(&mut all.parts, &other.parts, PartialOrd::lt);
        raise(&mut all.siblings, &other.siblings, PartialOrd::lt);
        raise(&mut all.replaced, &other.replaced, PartialOrd::lt);
        raise(&mut all.runs, &other.runs, |old, new| {
            let [old, new] =
                [old, new].map(|run| (run.version, Reverse(run.listed.len()), &run.listed));
            old < new
        });
        all.folded = all.folded.max(other.folded);
        all.siblings.retain(|(actor, number), _| {
            all.replaced.get(actor).is_none_or(|(last, _)| last < number)
        });
        if let Some((whole, content)) = all.parts.get(&Part::Whole).cloned() {
            let stays = |version: Timestamp| {
                version > whole || (version == whole && !matches!(content, Content::Gone(_)))
            };
            all.parts.retain(|part, (version, _)| *part == Part::Whole || stays(*version));
            all.runs.retain(|_, run| stays(run.version));
            all.folded = all.folded.filter(|(_, version, _)| stays(*version));
        }
        all
    }

    /// Returns whether each write of the other state is here, or has lost to one that is.
    pub(super) fn covers(&self, other: &Self, horizon: u64) -> bool {
        self == other || self.join(other, horizon) == self.behind(horizon)
    }

    /// The state with tombstones of a round for all that has expired.
    pub(super) fn expired(mut self, now_ms: u64, round: u64) -> Self {
        for sibling in self.siblings.values_mut() {
            if matches!(*sibling, Sibling::Live(_, Some(end)) if end <= now_ms) {
                *sibling = Sibling::Gone(round);
            }
        }
        if self.ends().flatten().all(|end| end > now_ms) {
            return self;
        }
        Self {
            parts: [(Part::Whole, (self.newest(), Content::Gone(round)))].into(),
            ..Self::default()
        }
    }

    /// The expiry of the value, or that of each sibling.
    pub(super) fn ends(&self) -> impl Iterator<Item = Option<u64>> {
        let own: Option<Option<u64>> = match self.parts.get(&Part::Expiry) {
            Some((_, Content::Number(end))) => Some(Some(*end)),
            _ => None,
        };
        self.live_siblings().map(|(_, end)| end).chain(own)
    }

    fn live_siblings(&self) -> impl Iterator<Item = (&Bytes, Option<u64>)> {
        self.siblings.values().filter_map(|sibling| match sibling {
            Sibling::Live(value, end) => Some((value, *end)),
            Sibling::Gone(_) => None,
        })
    }

    pub(super) fn sibling_values(&self) -> BTreeSet<Bytes> {
        self.live_siblings().map(|(value, _)| value.clone()).collect()
    }

    pub(super) fn token(&self) -> BTreeMap<u64, u64> {
        let replaced = self.replaced.iter().map(|(actor, (number, _))| (*actor, *number));
        replaced.chain(self.siblings.keys().copied()).collect()
    }

    pub(super) fn shown(&self) -> BTreeSet<Shown> {
        let parts = self.parts.iter().filter(|(_, write)| !matches!(write.1, Content::Gone(_)));
        let siblings =
            self.siblings.iter().filter(|(_, sibling)| matches!(sibling, Sibling::Live(..)));
        let parts = parts.map(|(part, write)| Shown::Part(part.clone(), write.clone()));
        parts.chain(siblings.map(|(name, _)| Shown::Sibling(*name))).collect()
    }

    /// The increments whose repetition would be recognized.
    pub(super) fn listed(&self) -> Increments {
        self.runs.values().flat_map(|run| run.listed.clone()).collect()
    }

    pub(super) fn sum(&self) -> i64 {
        let settled =
            self.runs.values().map(|run| run.settled).chain(self.folded.map(|(.., sum)| sum));
        settled.chain(self.listed().into_values()).sum()
    }

    fn counted_at(&self) -> Option<Timestamp> {
        self.runs
            .values()
            .map(|run| run.version)
            .chain(self.folded.map(|(_, version, _)| version))
            .max()
    }

    pub(super) fn newest(&self) -> Timestamp {
        self.parts
            .values()
            .map(|(version, _)| *version)
            .chain(self.counted_at())
            .max()
            .unwrap_or_default()
    }

    /// The version, type, name and content of each element. Nodes may have written several types side by side.
    pub(super) fn elements(&self) -> Vec<(Timestamp, Kind, Bytes, Bytes)> {
        let mut all: Vec<(Timestamp, Kind, Bytes, Bytes)> = Vec::new();
        let mut start: i64 = 0;
        for (part, (version, content)) in self.parts.clone() {
            all.push(match (part, content) {
                (Part::Whole, Content::Bytes(value)) => {
                    start = integer(&value).unwrap_or(0);
                    (version, Kind::String, Bytes::new(), value)
                }
                (Part::Member(name), Content::Number(_)) => {
                    (version, Kind::Set, name, Bytes::new())
                }
                (Part::Field(name), Content::Bytes(value)) => (version, Kind::Hash, name, value),
                (Part::Scored(name), Content::Number(bits)) => {
                    (version, Kind::SortedSet, name, bits.to_be_bytes().to_vec().into())
                }
                _ => continue,
            });
        }
        let sum = self
            .counted_at()
            .map(|version| (version, Bytes::from((start + self.sum()).to_string())));
        let string = sum.or_else(|| Some((Timestamp(0), self.sibling_values().pop_first()?)));
        all.extend(string.map(|(version, value)| (version, Kind::String, Bytes::new(), value)));
        all
    }

    /// The value, of the type that was written last.
    pub(super) fn value(&self) -> Plain {
        let all = self.elements();
        let kind: Option<Kind> =
            all.iter().max_by_key(|element| element.0).map(|element| element.1);
        let own = all.into_iter().filter(|element| Some(element.1) == kind);
        let end: Option<u64> = self.ends().max_by_key(|end| end.unwrap_or(u64::MAX)).flatten();
        Plain {
            kind,
            elements: own.map(|(.., name, content)| (name, content)).collect(),
            end: kind.and(end),
        }
    }
}
