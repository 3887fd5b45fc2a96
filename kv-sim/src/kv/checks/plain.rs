//! The model of one value, for the operations that strict and eventual keyspaces share.

use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes};
use kv_types::values::{
    End, ErrorKind, Expiry, HashOp, KeyOp, Kind, Lifetime, Moment, Number, Only, Op, Output, SetOp,
    SortedOp, Span, StringOp, When,
};

use crate::engine::{Draw as _, Rng};

/// The types of the model.
pub(in crate::kv) const KINDS: [Kind; 4] = [Kind::String, Kind::Set, Kind::Hash, Kind::SortedSet];

/// A value. The default is that of a missing key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::kv) struct Plain {
    pub(in crate::kv) kind: Option<Kind>,
    /// The contents by name. A string has the empty name, and a score is its bits.
    pub(in crate::kv) elements: BTreeMap<Bytes, Bytes>,
    /// The first millisecond in which the value is gone.
    pub(in crate::kv) end: Option<u64>,
}

/// The type of a collection, and the elements that an update sets or removes.
type Edits = (Kind, Vec<(Bytes, Option<Bytes>)>);

/// The edits of an operation, if it updates a collection.
pub(in crate::kv) fn edits(op: &Op) -> Option<Edits> {
    let all = |names: &[Bytes], content: Option<Bytes>| {
        names.iter().map(|name| (name.clone(), content.clone())).collect()
    };
    Some(match op {
        Op::Set(SetOp::Add(names)) => (Kind::Set, all(names, Some(Bytes::new()))),
        Op::Set(SetOp::Remove(names)) => (Kind::Set, all(names, None)),
        Op::Hash(HashOp::Remove(names)) => (Kind::Hash, all(names, None)),
        Op::Sorted(SortedOp::Remove(names)) => (Kind::SortedSet, all(names, None)),
        Op::Hash(HashOp::Set(fields, Only::Always)) => {
            (Kind::Hash, fields.iter().cloned().map(|(name, value)| (name, Some(value))).collect())
        }
        Op::Sorted(SortedOp::Add(members, When::Always)) => {
            let edit = |(name, score): &(Bytes, Number)| {
                (name.clone(), Some(score.0.to_be_bytes().to_vec().into()))
            };
            (Kind::SortedSet, members.iter().map(edit).collect())
        }
        _ => return None,
    })
}

impl Plain {
    /// The value in a millisecond.
    pub(in crate::kv) fn at(&self, now_ms: u64) -> Self {
        let is_gone: bool = self.elements.is_empty() || self.end.is_some_and(|end| end <= now_ms);
        if is_gone { Self::default() } else { self.clone() }
    }

    pub(in crate::kv) fn string(&self) -> Option<&Bytes> {
        self.elements.values().next().filter(|_| self.kind == Some(Kind::String))
    }

    /// The result of an operation under a default lifetime, and the value afterwards. An operation that the model
    /// lacks is invalid, as in an eventual keyspace.
    pub(in crate::kv) fn run(
        &self,
        op: &Op,
        now: Moment,
        ttl_ms: Option<u64>,
    ) -> (Result<Output, ErrorKind>, Self) {
        let mut next: Self = self.at(now.at.millis());
        let result: Result<Output, ErrorKind> =
            if op.is_update() { next.update(op, now, ttl_ms) } else { next.read(op) };
        (result, next.at(now.at.millis()))
    }

    fn expect(&self, kind: Kind) -> Result<(), ErrorKind> {
        if self.kind.is_none_or(|own| own == kind) { Ok(()) } else { Err(ErrorKind::WrongType) }
    }

    fn read(&self, op: &Op) -> Result<Output, ErrorKind> {
        let elements = self.elements.clone().into_iter();
        match op {
            Op::Key(KeyOp::Kind) => Ok(self.kind.map_or(Output::None, Output::Kind)),
            Op::Key(KeyOp::ExpiresAt) if self.kind.is_none() => Ok(Output::Int(-2)),
            Op::Key(KeyOp::ExpiresAt) => Ok(self.end.map_or(Output::Int(-1), Output::from)),
            Op::String(StringOp::Get) => {
                self.expect(Kind::String).map(|()| self.string().cloned().into())
            }
            Op::Set(SetOp::Members(..)) => self
                .expect(Kind::Set)
                .map(|()| Output::Items(elements.map(|(name, _)| name).collect())),
            Op::Hash(HashOp::Fields(..)) => {
                self.expect(Kind::Hash).map(|()| Output::Fields(elements.collect(), None))
            }
            Op::Sorted(SortedOp::Range { .. }) => {
                self.expect(Kind::SortedSet)?;
                let mut members: Vec<(Bytes, Number)> =
                    elements.map(|(name, mut bits)| (name, Number(bits.get_f64()))).collect();
                members.sort_by(|one, other| one.1.0.total_cmp(&other.1.0));
                Ok(Output::Scored(members))
            }
            _ => Err(ErrorKind::Invalid),
        }
    }

    fn update(&mut self, op: &Op, now: Moment, ttl_ms: Option<u64>) -> Result<Output, ErrorKind> {
        let end = |expiry: Expiry| match expiry {
            Expiry::After(ms) => now.at.millis() + ms + now.lag_ms.min(ms / 2),
            Expiry::At(end) => end,
        };
        let (existed, default): (bool, Option<u64>) =
            (self.kind.is_some(), ttl_ms.map(Expiry::After).map(end));
        if !existed {
            self.end = default;
        }
        let (string, output): (Bytes, Output) = match op {
            Op::Key(KeyOp::Delete) => {
                self.elements.clear();
                return Ok(existed.into());
            }
            Op::Key(KeyOp::Expire(expiry, When::Always)) => {
                self.end = Some(end(*expiry));
                return Ok(existed.into());
            }
            Op::Key(KeyOp::Persist) => return Ok((existed && self.end.take().is_some()).into()),
            Op::String(StringOp::Set(value, Only::Always, lifetime)) => {
                self.end = match lifetime {
                    Lifetime::Default => default,
                    Lifetime::Keep => self.end,
                    Lifetime::Until(expiry) => Some(end(*expiry)),
                };
                (value.clone(), true.into())
            }
            Op::String(StringOp::Add(amount)) => {
                self.expect(Kind::String)?;
                let old: Option<i64> = self.string().map_or(Some(0), |text| integer(text));
                let sum: i64 = old
                    .ok_or(ErrorKind::NotAnInteger)?
                    .checked_add(*amount)
                    .ok_or(ErrorKind::Overflow)?;
                (sum.to_string().into(), Output::Int(sum))
            }
            _ => return self.edit(op),
        };
        (self.kind, self.elements) = (Some(Kind::String), [(Bytes::new(), string)].into());
        Ok(output)
    }

    fn edit(&mut self, op: &Op) -> Result<Output, ErrorKind> {
        let (kind, edits) = edits(op).ok_or(ErrorKind::Invalid)?;
        self.expect(kind)?;
        self.kind = Some(kind);
        let (mut count, mut changed_count): (i64, i64) = (0, 0);
        for (name, new) in edits {
            let old: Option<Bytes> = self.elements.remove(&name);
            count += i64::from(old.is_some() != new.is_some());
            changed_count += i64::from(old.is_some() && old != new);
            self.elements.extend(new.map(|new| (name, new)));
        }
        Ok(match op {
            Op::Sorted(SortedOp::Add(..)) => Output::Ints(vec![count, changed_count]),
            _ => Output::Int(count),
        })
    }
}

pub(in crate::kv) fn integer(text: &[u8]) -> Option<i64> {
    str::from_utf8(text).ok()?.parse().ok()
}

pub(in crate::kv) fn put(value: impl Into<Bytes>, lifetime: Lifetime) -> Op {
    Op::String(StringOp::Set(value.into(), Only::Always, lifetime))
}

/// A read, mostly of all elements.
pub(in crate::kv) fn draw_read(rng: &mut Rng, kind: Kind) -> Op {
    match (rng.below(8), kind) {
        (0, _) => Op::Key(KeyOp::Kind),
        (1 | 2, _) => Op::Key(KeyOp::ExpiresAt),
        (_, Kind::Set) => Op::Set(SetOp::Members(None, 100)),
        (_, Kind::Hash) => Op::Hash(HashOp::Fields(Bytes::new(), 100)),
        (_, Kind::SortedSet) => {
            Op::Sorted(SortedOp::Range { span: Span::ALL, from: End::Front, skip: 0, limit: 100 })
        }
        _ => Op::String(StringOp::Get),
    }
}

/// An update that fits a type.
pub(in crate::kv) fn draw_update(rng: &mut Rng, kind: Kind) -> Op {
    let (soon, first): (Expiry, u64) = (Expiry::After(rng.between(1, 3_000)), rng.below(3));
    let value: Bytes =
        format!("{}{}", rng.below(1 << 30), if rng.chance(200_000) { " words" } else { "" }).into();
    let names = (first..=first + rng.below(2)).map(|number| Bytes::from(format!("e{number}")));
    match (rng.below(16), kind) {
        (0, _) => Op::Key(KeyOp::Delete),
        (1, _) => Op::Key(KeyOp::Expire(soon, When::Always)),
        (2, _) => Op::Key(KeyOp::Persist),
        (3..8, Kind::Set) => Op::Set(SetOp::Remove(names.collect())),
        (3..8, Kind::Hash) => Op::Hash(HashOp::Remove(names.collect())),
        (3..8, Kind::SortedSet) => Op::Sorted(SortedOp::Remove(names.collect())),
        (_, Kind::Set) => Op::Set(SetOp::Add(names.collect())),
        (_, Kind::Hash) => {
            Op::Hash(HashOp::Set(names.map(|name| (name, value.clone())).collect(), Only::Always))
        }
        (_, Kind::SortedSet) => {
            let members = names.map(|name| (name, Number(rng.below(9) as f64 - 3.5)));
            Op::Sorted(SortedOp::Add(members.collect(), When::Always))
        }
        (3..8, _) => put(value, Lifetime::Default),
        (8, _) => put(value, Lifetime::Keep),
        (9..11, _) => put(value, Lifetime::Until(soon)),
        _ => Op::String(StringOp::Add(rng.below(20).cast_signed() - 5)),
    }
}
