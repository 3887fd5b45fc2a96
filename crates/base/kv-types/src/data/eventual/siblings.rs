//! Values that were written without knowledge of each other, kept side by side.
//!
//! A write is named by its actor and a number that grows there. Cells travel whole, so a reader of one
//! write has also seen the earlier ones of that actor, and one number per actor says all that it has seen
//! (dotted version vectors, Preguiça et al. 2010). No clock takes part.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::codec;
use crate::op::Key;

/// Identifies the siblings that a read returned. A write with this token replaces exactly those siblings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    seen: BTreeMap<u64, u64>,
    /// A hash of that and of the key. The token of another key would remove values that nobody has seen.
    check: u32,
}

/// Text that is no token. *Nothing was changed.*
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid sibling token; copy the whole token from a read of the siblings")]
pub struct TokenError;

impl Token {
    fn new(key: &Key, seen: BTreeMap<u64, u64>) -> Self {
        Self { check: xxh3_64(&codec::encode(&(key, &seen))) as u32, seen }
    }

    pub(super) fn is_of(&self, key: &Key) -> bool {
        *self == Self::new(key, self.seen.clone())
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        codec::encode(self).iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for Token {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok();
        let bytes: Option<Vec<u8>> = text.trim().as_bytes().chunks(2).map(byte).collect();
        codec::decode(&bytes.ok_or(TokenError)?).map_err(|_| TokenError)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Sibling {
    /// A value, and the millisecond of its expiry.
    Live(Bytes, Option<u64>),
    /// The tombstone of one that has expired, with its round.
    Gone(u64),
}

/// The siblings of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Siblings {
    /// The writes, by actor and number.
    writes: BTreeMap<(u64, u64), Sibling>,
    /// For each actor the number up to which its writes are replaced, and the round of that.
    replaced: BTreeMap<u64, (u64, u64)>,
}

impl Siblings {
    fn live(&self) -> impl Iterator<Item = (&Bytes, Option<u64>)> {
        self.writes.values().filter_map(|sibling| match sibling {
            Sibling::Live(value, end) => Some((value, *end)),
            Sibling::Gone(_) => None,
        })
    }

    /// The distinct values: a write that was repeated through another node is there twice.
    pub(super) fn values(&self) -> BTreeSet<&Bytes> {
        self.live().map(|(value, _)| value).collect()
    }

    pub(super) fn first_end(&self) -> Option<u64> {
        self.live().filter_map(|(_, end)| end).min()
    }

    /// The expiry of the value that lives longest.
    pub(super) fn last_end(&self) -> Option<u64> {
        self.live().map(|(_, end)| end).max_by_key(|end| end.unwrap_or(u64::MAX))?
    }

    pub(super) fn token(&self, key: &Key) -> Token {
        // The writes lie above what is replaced, and in order, so the highest number of an actor stays.
        let mut seen = BTreeMap::new();
        seen.extend(self.replaced.iter().map(|(actor, it)| (*actor, it.0)));
        seen.extend(self.writes.keys().copied());
        Token::new(key, seen)
    }

    pub(super) fn add(&mut self, name: (u64, u64), value: Bytes, end: Option<u64>) {
        self.writes.insert(name, Sibling::Live(value, end));
    }

    pub(super) fn replace(&mut self, token: &Token, round: u64) {
        let is_news = |(actor, number): &(&u64, &u64)| {
            self.replaced.get(actor).is_none_or(|it| it.0 < **number)
        };
        let replaced =
            token.seen.iter().filter(is_news).map(|(actor, number)| (*actor, (*number, round)));
        let mut news = Self::default();
        news.replaced.extend(replaced);
        self.merge(news);
    }

    pub(super) fn merge(&mut self, other: Self) {
        keep_greater(&mut self.writes, other.writes);
        keep_greater(&mut self.replaced, other.replaced);
        self.writes
            .retain(|(actor, number), _| self.replaced.get(actor).is_none_or(|it| it.0 < *number));
    }

    pub(super) fn expire(&mut self, now_ms: u64, round: u64) {
        let has_ended =
            |it: &&mut Sibling| matches!(it, Sibling::Live(_, Some(end)) if *end <= now_ms);
        self.writes.values_mut().filter(has_ended).for_each(|it| *it = Sibling::Gone(round));
    }

    /// The round of the oldest tombstone.
    pub(super) fn due_round(&self) -> Option<u64> {
        let gone = self
            .writes
            .values()
            .filter_map(|it| if let Sibling::Gone(round) = it { Some(*round) } else { None });
        gone.chain(self.replaced.values().map(|(_, round)| *round)).min()
    }

    pub(super) fn forget(&mut self, horizon: u64) {
        self.writes
            .retain(|_, sibling| !matches!(sibling, Sibling::Gone(round) if *round < horizon));
        self.replaced.retain(|_, (_, round)| *round >= horizon);
    }
}

/// Merges two maps, with the greater value of each key.
pub(super) fn keep_greater<K: Ord, V: Ord>(own: &mut BTreeMap<K, V>, other: BTreeMap<K, V>) {
    for (key, value) in other {
        if own.get(&key).is_none_or(|own| *own < value) {
            own.insert(key, value);
        }
    }
}
