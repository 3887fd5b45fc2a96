//! Ranges of keys, made from ranges of Rust.
//!
//! Ranges of Rust stand for ranges of the default keyspace: `..` is all of its keys, `"a".."b"`
//! those from `a` on and before `b`. Keys are ordered by their bytes; no encoding counts.

use alloc::vec::Vec;
use core::cmp::Ordering;
use core::ops::{Range, RangeFrom, RangeFull, RangeInclusive, RangeTo, RangeToInclusive};

use bytes::Bytes;

use super::{Direction, Key, KeyRange};
use crate::id::KeyspaceId;

impl KeyRange {
    /// Returns the range of all keys that start with `prefix`, in the default keyspace.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let start = Key::new(prefix);
        let end = end_of_prefix(&start.bytes).map_or_else(end_of_keyspace, Key::new);
        Self { start, end: Some(end) }
    }

    /// Returns this range moved to another keyspace.
    #[must_use]
    pub fn within(self, keyspace: KeyspaceId) -> Self {
        let is_open = |end: &Key| end.bytes.is_empty() && end.keyspace != KeyspaceId::DEFAULT;
        let end = self.end.filter(|end| !is_open(end)).map(|end| Key { keyspace, ..end });
        Self { start: Key { keyspace, ..self.start }, end }.closed()
    }

    /// Returns whether the range ends in the keyspace in which it begins.
    #[doc(hidden)]
    pub fn is_of_one_keyspace(&self) -> bool {
        self.end.as_ref().is_none_or(|end| *end <= end_of(self.start.keyspace))
    }

    /// Bounds an unbounded range at the end of its keyspace.
    #[must_use]
    pub fn closed(self) -> Self {
        Self { end: Some(self.end.unwrap_or_else(|| end_of(self.start.keyspace))), ..self }
    }
}

impl Direction {
    /// The part of a range that is left at a cut.
    pub fn rest(self, range: &KeyRange, cut: Key) -> KeyRange {
        match self {
            Self::Forward => KeyRange { start: cut, end: range.end.clone() },
            Self::Backward => KeyRange { start: range.start.clone(), end: Some(cut) },
        }
    }

    /// The cut at which a walk begins.
    #[doc(hidden)]
    pub fn first_cut(self, range: &KeyRange) -> Key {
        match self {
            Self::Forward => range.start.clone(),
            Self::Backward => range.end.clone().unwrap_or_else(|| end_of(range.start.keyspace)),
        }
    }

    /// The cut behind which `key` comes next.
    #[doc(hidden)]
    pub fn cut_before(self, key: Key) -> Key {
        match self {
            Self::Backward if !planted!(BackwardPageSkipsKey) => {
                Key { keyspace: key.keyspace, ..successor(key.bytes) }
            }
            Self::Forward | Self::Backward => key,
        }
    }

    /// Returns whether a walk that is at `cut` has passed `key`.
    #[doc(hidden)]
    pub fn has_passed(self, cut: &Key, key: &Key) -> bool {
        (key < cut) == (self == Self::Forward)
    }

    /// The order of two keys, or of two cuts, in a walk.
    #[doc(hidden)]
    pub fn order(self, one: &Key, other: &Key) -> Ordering {
        if self == Self::Forward { one.cmp(other) } else { other.cmp(one) }
    }

    /// The item that a walk meets first, of some in ascending order.
    #[doc(hidden)]
    pub fn first<T>(self, mut items: impl DoubleEndedIterator<Item = T>) -> Option<T> {
        if self == Self::Forward { items.next() } else { items.next_back() }
    }
}

/// The first key behind a keyspace.
fn end_of(keyspace: KeyspaceId) -> Key {
    Key { keyspace: KeyspaceId(keyspace.0.saturating_add(1)), bytes: Bytes::new() }
}

/// The first byte string behind all that begin with `prefix`; none if there is none.
fn end_of_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// The first key behind the default keyspace.
fn end_of_keyspace() -> Key {
    end_of(KeyspaceId::DEFAULT)
}

/// The first key behind this one.
fn successor(key: impl Into<Bytes>) -> Key {
    let key: Bytes = key.into();
    Key::new([&key[..], &[0]].concat())
}

impl From<RangeFull> for KeyRange {
    fn from(_: RangeFull) -> Self {
        Self { start: Key::new(Bytes::new()), end: Some(end_of_keyspace()) }
    }
}

impl<K: Into<Bytes>> From<RangeFrom<K>> for KeyRange {
    fn from(range: RangeFrom<K>) -> Self {
        Self { start: Key::new(range.start), end: Some(end_of_keyspace()) }
    }
}

impl<K: Into<Bytes>> From<RangeTo<K>> for KeyRange {
    fn from(range: RangeTo<K>) -> Self {
        Self { start: Key::new(Bytes::new()), end: Some(Key::new(range.end)) }
    }
}

impl<K: Into<Bytes>> From<Range<K>> for KeyRange {
    fn from(range: Range<K>) -> Self {
        Self { start: Key::new(range.start), end: Some(Key::new(range.end)) }
    }
}

impl<K: Into<Bytes>> From<RangeToInclusive<K>> for KeyRange {
    fn from(range: RangeToInclusive<K>) -> Self {
        Self { start: Key::new(Bytes::new()), end: Some(successor(range.end)) }
    }
}

impl<K: Into<Bytes>> From<RangeInclusive<K>> for KeyRange {
    fn from(range: RangeInclusive<K>) -> Self {
        let (start, end) = range.into_inner();
        Self { start: Key::new(start), end: Some(successor(end)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(range: &KeyRange, inside: &[&'static [u8]], outside: &[&'static [u8]]) {
        for key in inside {
            assert!(range.contains(&Key::new(*key)), "{key:?} is in {range:?}");
        }
        for key in outside {
            assert!(!range.contains(&Key::new(*key)), "{key:?} is not in {range:?}");
        }
        let other = Key { keyspace: KeyspaceId(1), bytes: Bytes::from_static(b"b") };
        assert!(!range.contains(&other), "{range:?} is of the default keyspace");
    }

    #[test]
    fn ranges_hold_what_those_of_rust_hold() {
        check(&KeyRange::from(..), &[b"", b"b", b"\xff\xff"], &[]);
        check(&KeyRange::from("b".."d"), &[b"b", b"b\0", b"c\xff"], &[b"", b"a\xff", b"d"]);
        check(&KeyRange::from("b"..), &[b"b", b"\xff\xff"], &[b"", b"a\xff"]);
        check(&KeyRange::from(.."b"), &[b"", b"a\xff"], &[b"b"]);
        check(&KeyRange::from("b"..="d"), &[b"b", b"d"], &[b"a", b"d\0"]);
        check(&KeyRange::from(..="b"), &[b"", b"b"], &[b"b\0", b"c"]);
        assert!(KeyRange::from("d".."b").is_empty());
    }

    #[test]
    fn prefix_ends_where_its_last_byte_that_can_be_raised_is() {
        check(&KeyRange::prefix("b"), &[b"b", b"b\xff\xff"], &[b"a\xff", b"c"]);
        check(&KeyRange::prefix(""), &[b"", b"\xff"], &[]);
        check(&KeyRange::prefix(&b"b\xff"[..]), &[b"b\xff", b"b\xff\xff"], &[b"b\xfe", b"c"]);
        check(&KeyRange::prefix(&b"\xff\xff"[..]), &[b"\xff\xff", b"\xff\xff\0"], &[b"\xff\xfe"]);
    }
}
