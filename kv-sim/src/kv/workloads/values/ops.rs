//! Random operations.
//!
//! Elements are short names that are filled up with spaces, so that a few dozen of them make a tree of
//! three levels. The model sees the names alone, which have the same order.

use bytes::Bytes;
use kv_types::values::{
    End, Expiry, HashOp, KeyOp, Kind, Lifetime, ListOp, Number, Only, Op, SetOp, SortedOp, Span,
    StringOp, When,
};

use crate::engine::{Draw, Rng};

/// The number of different elements.
const NAMES: u64 = 120;

/// The operations of a workload.
#[derive(Clone, Copy, Debug)]
pub(super) struct Choice {
    /// The types, which keys have in turn.
    pub(super) kinds: &'static [Kind],
    pub(super) expires: bool,
}

/// A source of operations.
#[derive(Debug)]
pub(super) struct Ops {
    pub(super) rng: Rng,
    pub(super) choice: Choice,
}

/// The operation that reads all of a value.
pub(super) fn read_all(kind: Kind) -> Op {
    match kind {
        Kind::List => Op::List(ListOp::Range(0, -1)),
        Kind::Set => Op::Set(SetOp::Members(None, u64::MAX)),
        Kind::SortedSet => range(Span::ALL),
        Kind::Hash => Op::Hash(HashOp::Fields(Bytes::new(), u64::MAX)),
        _ => Op::String(StringOp::Get),
    }
}

fn range(span: Span) -> Op {
    Op::Sorted(SortedOp::Range { span, from: End::Front, skip: 0, limit: u64::MAX })
}

impl Ops {
    pub(super) fn kind_of(&self, key: u64) -> Kind {
        self.choice.kinds[key as usize % self.choice.kinds.len()]
    }

    /// An operation for the key with this number; now and then one for another type.
    pub(super) fn next(&mut self, key: u64) -> Op {
        let shift = if self.rng.chance(20_000) { self.rng.below(5) } else { 0 };
        let kind = self.kind_of(key + shift);
        match (self.rng.below(100), kind) {
            (0..3, _) => Op::Key(KeyOp::Delete),
            (3..5, _) => Op::Key(KeyOp::Kind),
            (5..12, _) => read_all(kind),
            (12..50, _) if self.choice.expires => self.expiry(kind),
            (_, Kind::List) => Op::List(self.list()),
            (_, Kind::Set) => Op::Set(self.set()),
            (_, Kind::SortedSet) => self.sorted(),
            (_, Kind::Hash) => Op::Hash(self.hash()),
            (..60, _) => Op::String(StringOp::Add(self.index())),
            (..70, _) => Op::String(StringOp::Set(self.digits(), Only::Always, Lifetime::Default)),
            (..75, _) => Op::String(StringOp::Append(self.digits())),
            (_, _) => Op::String(StringOp::Get),
        }
    }

    fn element(&mut self) -> Bytes {
        let names = if self.choice.expires && self.rng.chance(900_000) { 4 } else { NAMES };
        let name = self.rng.below(names) as usize;
        let mut element: Vec<u8> = format!("e{name}").into_bytes();
        element.resize([6, 520, 200, 600][name % 4], b' ');
        element.into()
    }

    fn several<T>(&mut self, mut one: impl FnMut(&mut Self) -> T) -> Vec<T> {
        let most = if self.rng.chance(120_000) { 60 } else { 2 };
        (0..self.rng.between(1, most)).map(|_| one(self)).collect()
    }

    fn index(&mut self) -> i64 {
        self.rng.below(60).cast_signed() - 30
    }

    fn score(&mut self) -> Number {
        Number(self.index() as f64)
    }

    fn digits(&mut self) -> Bytes {
        self.rng.below(1_000).to_string().into()
    }

    fn end(&mut self) -> End {
        if self.rng.chance(500_000) { End::Front } else { End::Back }
    }

    fn expiry(&mut self, kind: Kind) -> Op {
        let longest = if self.rng.chance(600_000) { 300 } else { 4_000 };
        let expiry = Expiry::After(self.rng.below(longest));
        let whens = [When::Absent, When::Present, When::Greater, When::Less];
        let when = whens.get(self.rng.below(10) as usize).copied().unwrap_or_default();
        match (self.rng.below(10), kind) {
            (0..5, Kind::Hash) => Op::Hash(HashOp::Expire(self.element(), expiry, when)),
            (5, Kind::Hash) => Op::Hash(HashOp::Persist(self.element())),
            (0..2, Kind::String) => {
                Op::String(StringOp::Set(self.digits(), Only::Absent, Lifetime::Until(expiry)))
            }
            (2, Kind::String) => {
                Op::String(StringOp::Set(self.digits(), Only::Present, Lifetime::Keep))
            }
            (..7, _) => Op::Key(KeyOp::Expire(expiry, when)),
            (7, _) => Op::Key(KeyOp::Persist),
            (_, _) => Op::Key(KeyOp::ExpiresAt),
        }
    }

    fn list(&mut self) -> ListOp {
        match self.rng.below(20) {
            0..8 => ListOp::Push(self.end(), self.several(Self::element)),
            8..13 => ListOp::Pop(self.end(), self.rng.between(1, 3)),
            13 => ListOp::Trim(self.index().abs() / 4, 2 * self.index()),
            14 => ListOp::Set(self.index(), self.element()),
            15 => ListOp::Remove(self.index() / 15, self.element()),
            16 => ListOp::Insert { side: self.end(), pivot: self.element(), value: self.element() },
            17 => ListOp::Len,
            _ => ListOp::Range(self.index(), self.index()),
        }
    }

    fn set(&mut self) -> SetOp {
        match self.rng.below(10) {
            0..4 => SetOp::Add(self.several(Self::element)),
            4 | 5 => SetOp::Remove(self.several(Self::element)),
            6 => SetOp::Pop(self.rng.between(1, 3)),
            7 => SetOp::Len,
            _ => SetOp::Contains(vec![self.element()]),
        }
    }

    fn sorted(&mut self) -> Op {
        Op::Sorted(match self.rng.below(12) {
            0..4 => SortedOp::Add(self.several(|ops| (ops.element(), ops.score())), When::Always),
            4 => SortedOp::Increment(self.element(), self.score()),
            5 => SortedOp::Remove(self.several(Self::element)),
            6 => SortedOp::Pop(End::Front, self.rng.between(1, 3)),
            7 => SortedOp::Score(self.element()),
            8 => SortedOp::Rank(self.element(), End::Front),
            9 => SortedOp::Count(Span::ALL),
            10 => return range(Span::Ranks(self.index(), self.index())),
            _ => return range(Span::scores(self.score().0..=self.score().0)),
        })
    }

    fn hash(&mut self) -> HashOp {
        match self.rng.below(10) {
            0..3 => HashOp::Set(self.several(|ops| (ops.element(), ops.digits())), Only::Always),
            3 | 4 => HashOp::Add(self.element(), self.index()),
            5 => HashOp::Remove(self.several(Self::element)),
            6 | 7 => HashOp::Len,
            _ => HashOp::Get(vec![self.element()]),
        }
    }
}
