//! Operations on one key, as clients send them and logs hold them.
//!
//! A missing key counts as an empty value of the type that an operation expects, and a collection
//! that becomes empty is removed. Indexes count from 0, negative ones from the end, and a range of
//! them includes both ends. The word in parentheses is the variant of [`Output`](super::Output).

use alloc::format;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::ops::{Bound, Range};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::output::{ErrorKind, Number, ValueError};
use super::stream_op::StreamOp;
use super::time::{Expiry, Moment};
use crate::codec;

/// The most elements in an operation, and in its result.
pub const ELEMENTS_MAX: usize = 100_000;
/// The most bytes in an operation, and in its result, which must fit into a row.
pub const OP_BYTES_MAX: usize = 12 * 1024 * 1024;
/// The largest member of a set or sorted set, and the largest name of a field.
pub const NAME_BYTES_MAX: usize = 64 * 1024;

/// An operation on one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// On a key of any type.
    Key(KeyOp),
    /// On a string.
    String(StringOp),
    /// On a list.
    List(ListOp),
    /// On a set.
    Set(SetOp),
    /// On a sorted set.
    Sorted(SortedOp),
    /// On a hash.
    Hash(HashOp),
    /// On a stream.
    Stream(StreamOp),
}

/// The updates of one key in a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Script {
    /// The updates in order, each with the moment at which it was tried.
    pub steps: Vec<(Moment, Op)>,
}

/// An operation on a key of any type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyOp {
    /// The type (`Kind` or `None`).
    Kind,
    /// Removes the key, and tells whether it existed (`Int`).
    Delete,
    /// Sets the expiry, and tells whether it did (`Int`). One in the past removes the key.
    Expire(Expiry, When),
    /// Removes the expiry, and tells whether there was one (`Int`).
    Persist,
    /// The milliseconds left; -1 without an expiry, -2 without a key (`Int`).
    Ttl,
    /// The expiry in milliseconds since 1970, or -1 or -2 as above (`Int`).
    ExpiresAt,
    /// Four numbers (`Ints`): 1 if the key exists; the timestamp of its last change, or 0 if a removal is
    /// forgotten; its size; and 1 if a field has an expiry.
    Describe,
    /// Changes nothing, but counts as an update: in a transaction it locks the key against all others
    /// (`None`).
    Claim,
    /// Marks the key as attached to a lease by this commit, and tells whether it exists (`Int`). This counts as a
    /// change.
    Attach {
        /// True if the mark lasts wherever a TTL does, and through changes of the TTL. Such a value gets no default
        /// TTL. Otherwise the next write removes the mark.
        is_sticky: bool,
    },
    /// [`KeyOp::Describe`] with two more numbers: the timestamp of the key's attachment, or 0; and 1 if that is sticky.
    /// A draft cannot tell.
    DescribeAttachment,
    /// The default TTL of the keyspace in milliseconds (`Int`, or `None` if it has none). A draft cannot tell.
    DefaultTtl,
    /// Sets a TTL of so many milliseconds if the value would get the default at its commit (`None`).
    ApplyDefaultTtl(u64),
}

/// An operation on a string.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StringOp {
    /// The string (`Bytes` or `None`).
    Get,
    /// Replaces a value of any type, and tells whether it did (`Int`).
    Set(Bytes, Only, Lifetime),
    /// Replaces a string, and returns the old one (`Bytes` or `None`).
    Swap(Bytes, Only, Lifetime),
    /// Removes and returns the string (`Bytes` or `None`).
    Take,
    /// Returns the string, and sets its expiry (`Bytes` or `None`).
    Renew(Expiry),
    /// The length (`Int`).
    Len,
    /// Appends, and returns the length (`Int`).
    Append(Bytes),
    /// The bytes from one index to another (`Bytes`).
    Range(i64, i64),
    /// Overwrites from an offset on, fills a gap with zeros, and returns the length (`Int`).
    SetRange(u64, Bytes),
    /// Adds to an integer, and returns the sum (`Int`).
    Add(i64),
    /// Adds to a number, and returns the sum (`Float`).
    AddFloat(Number),
    /// The bit at an offset; bit 0 is the highest one of the first byte (`Int`).
    Bit(u64),
    /// Sets the bit at an offset, and returns the old one (`Int`).
    SetBit(u64, bool),
    /// The number of ones from one byte to another (`Int`).
    CountBits(i64, i64),
    /// The offset of the first such bit from one byte to another (`Int` or `None`). Without a last
    /// byte, zeros follow the string.
    FindBit(bool, i64, Option<i64>),
}

/// An operation on a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListOp {
    /// The length (`Int`).
    Len,
    /// Adds elements one after the other, and returns the length (`Int`).
    Push(End, Vec<Bytes>),
    /// Removes and returns up to so many elements, the outermost first (`Items`).
    Pop(End, u64),
    /// The elements from one index to another (`Items`).
    Range(i64, i64),
    /// The element at an index (`Bytes` or `None`).
    Get(i64),
    /// Replaces the element at an index (`None`).
    Set(i64, Bytes),
    /// Keeps only the elements from one index to another (`None`).
    Trim(i64, i64),
    /// Inserts beside an element, and returns the length (`Int`; `None` without the element).
    Insert {
        /// The side of that element.
        side: End,
        /// The element; its first occurrence counts.
        pivot: Bytes,
        /// The new element.
        value: Bytes,
    },
    /// Removes so many occurrences from the front, or from the back if negative, or all if zero, and
    /// returns their number (`Int`).
    Remove(i64, Bytes),
    /// The index of the first occurrence (`Int` or `None`).
    Find(Bytes),
}

/// An operation on a set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetOp {
    /// The number of members (`Int`).
    Len,
    /// Adds members, and returns the number of new ones (`Int`).
    Add(Vec<Bytes>),
    /// Removes members, and returns their number (`Int`).
    Remove(Vec<Bytes>),
    /// Tells of each whether it is a member (`Ints`).
    Contains(Vec<Bytes>),
    /// Up to so many members behind one, in the order of their bytes (`Items`).
    Members(Option<Bytes>, u64),
    /// Up to so many distinct random members; if negative, so many that may repeat (`Items`).
    Random(i64),
    /// Removes and returns up to so many random members (`Items`).
    Pop(u64),
}

/// An operation on a sorted set. Members with equal scores are in the order of their bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortedOp {
    /// Sets scores, and returns the numbers of new members and of changed ones (`Ints`).
    Add(Vec<(Bytes, Number)>, When),
    /// Adds to a score, and returns the sum (`Float`).
    Increment(Bytes, Number),
    /// Removes members, and returns their number (`Int`).
    Remove(Vec<Bytes>),
    /// The score (`Float` or `None`).
    Score(Bytes),
    /// The number of members between this one and an end (`Int` or `None`).
    Rank(Bytes, End),
    /// The number of members in a span (`Int`).
    Count(Span),
    /// Members of a span (`Scored`).
    Range {
        /// The span. Its ranks count from the same end as the result.
        span: Span,
        /// The end at which the result begins.
        from: End,
        /// The number of members that are left out there.
        skip: u64,
        /// The most members.
        limit: u64,
    },
    /// Removes the members of a span, and returns their number (`Int`).
    RemoveRange(Span),
    /// Removes and returns up to so many members, the outermost first (`Scored`).
    Pop(End, u64),
}

/// An operation on a hash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HashOp {
    /// The number of fields (`Int`).
    Len,
    /// Sets fields, which lose their expiries, and returns the number of new ones (`Int`).
    Set(Vec<(Bytes, Bytes)>, Only),
    /// The values of fields (`Values`).
    Get(Vec<Bytes>),
    /// Removes fields, and returns their number (`Int`).
    Remove(Vec<Bytes>),
    /// Up to so many fields from one on, in the order of their names (`Fields`).
    Fields(Bytes, u64),
    /// Adds to an integer, and returns the sum (`Int`).
    Add(Bytes, i64),
    /// Adds to a number, and returns the sum (`Float`).
    AddFloat(Bytes, Number),
    /// Like [`KeyOp::Expire`], for a field.
    Expire(Bytes, Expiry, When),
    /// Like [`KeyOp::Persist`], for a field.
    Persist(Bytes),
    /// Like [`KeyOp::Ttl`], for a field.
    Ttl(Bytes),
}

/// An end of a list or sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// Index 0, or the lowest score.
    Front,
    /// Index -1, or the highest score.
    Back,
}

/// The condition under which a string or hash field is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Only {
    /// Write unconditionally.
    #[default]
    Always,
    /// Write only if no value exists (Redis `NX`).
    Absent,
    /// Write only if a value exists (Redis `XX`).
    Present,
}

/// The condition under which a TTL or score is set.
///
/// A missing TTL counts as infinite. A new member gets its score under any condition except `Present`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum When {
    /// Set unconditionally.
    #[default]
    Always,
    /// Set only if there is no TTL or score yet (Redis `NX`).
    Absent,
    /// Set only if there already is a TTL or score (Redis `XX`).
    Present,
    /// Set only if the new value is greater than the current one (Redis `GT`).
    Greater,
    /// Set only if the new value is less than the current one (Redis `LT`).
    Less,
}

/// The TTL to give a value when writing it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lifetime {
    /// Use the keyspace's default TTL, or no TTL if it has none.
    #[default]
    Default,
    /// Keep the TTL of the previous value (Redis `KEEPTTL`).
    Keep,
    /// Use this TTL or expiry time.
    Until(Expiry),
}

/// A range of members in a sorted set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Span {
    /// The members from one rank to another, inclusive. Ranks start at 0, and negative ranks count from the end.
    Ranks(i64, i64),
    /// The members with scores between a lower and an upper bound.
    Scores(Bound<Number>, Bound<Number>),
    /// The members between a lower and an upper bound in byte order, regardless of their scores.
    Names(Bound<Bytes>, Bound<Bytes>),
}

impl Span {
    /// All members.
    pub const ALL: Self = Self::Ranks(0, -1);

    /// Selects the members whose scores are in `range`, such as `1.0..=2.0`.
    pub fn scores(range: impl core::ops::RangeBounds<f64>) -> Self {
        Self::Scores(
            range.start_bound().cloned().map(Number),
            range.end_bound().cloned().map(Number),
        )
    }

    /// Selects the members whose names are in `range`, such as `"a".."n"`.
    pub fn names<N: Into<Bytes> + Clone>(range: impl core::ops::RangeBounds<N>) -> Self {
        Self::Names(
            range.start_bound().cloned().map(N::into),
            range.end_bound().cloned().map(N::into),
        )
    }
}

impl Only {
    pub(super) fn allows(self, exists: bool) -> bool {
        self != if exists { Self::Absent } else { Self::Present }
    }
}

impl When {
    /// Returns whether the old number is replaced by a new one that compares to it like this.
    pub(super) fn replaces(self, order: Ordering) -> bool {
        match self {
            Self::Always | Self::Present => true,
            Self::Absent => false,
            Self::Greater => order.is_gt(),
            Self::Less => order.is_lt(),
        }
    }

    pub(super) fn allows_expiry(self, old: Option<u64>, new: u64) -> bool {
        match old {
            Some(old) => self.replaces(new.cmp(&old)),
            None => !matches!(self, Self::Present | Self::Greater),
        }
    }
}

impl End {
    /// The ranks of up to `count` elements at this end of `all`.
    pub(super) fn outermost(self, count: u64, all: Range<u64>) -> Range<u64> {
        let count = count.min(all.end - all.start);
        match self {
            Self::Front => all.start..all.start + count,
            Self::Back => all.end - count..all.end,
        }
    }
}

/// The effect that an operation may have.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Reads,
    Removes,
    Writes,
}

impl Script {
    /// Returns whether it adds nothing to a stream but the state of consumer groups.
    pub(crate) fn only_tracks_consumers(&self) -> bool {
        planted!(StreamEntriesExempt, return true);
        self.steps.iter().all(|(_, op)| {
            let Op::Stream(StreamOp::Edit(cells)) = op else { return op.needs_no_room() };
            cells.iter().all(|(name, cell)| cell.is_none() || !name.starts_with(StreamOp::ENTRY))
        })
    }

    /// Returns whether it may change a stored string without writing all of it.
    #[doc(hidden)]
    pub fn may_keep_string(&self) -> bool {
        use {KeyOp as K, StringOp as T};
        let keeps = |op: &Op| {
            matches!(op, Op::Key(K::Expire(..) | K::Persist | K::Attach { .. }))
                || matches!(
                    op,
                    Op::String(T::Append(_) | T::SetRange(..) | T::SetBit(..) | T::Renew(_))
                )
        };
        self.steps
            .iter()
            .map(|(_, op)| op)
            .find(|op| op.is_update() && **op != Op::Key(K::Claim))
            .is_some_and(keeps)
    }

    /// The zeros with which it may pad a string, which its own size does not show.
    pub(crate) fn padding_max(&self) -> u64 {
        let offset = |(_, op): &(Moment, Op)| {
            if let Op::String(StringOp::SetRange(offset, _)) = op {
                *offset
            } else if let Op::String(StringOp::SetBit(offset, _)) = op {
                offset / 8
            } else {
                0
            }
        };
        planted!(OffsetNotCharged, return 0);
        self.steps.iter().map(offset).max().unwrap_or(0)
    }
}

impl Op {
    fn effect(&self) -> Effect {
        use StreamOp as X;
        use {HashOp as H, KeyOp as K, ListOp as L, SetOp as S, SortedOp as Z, StringOp as T};
        match self {
            Self::Key(K::Kind | K::Ttl | K::ExpiresAt | K::Describe)
            | Self::Key(K::DescribeAttachment | K::DefaultTtl)
            | Self::Stream(X::Get(_) | X::Cells(..) | X::Count(_))
            | Self::String(T::Get | T::Len | T::Range(..))
            | Self::String(T::Bit(_) | T::CountBits(..) | T::FindBit(..))
            | Self::List(L::Len | L::Range(..) | L::Get(_) | L::Find(_))
            | Self::Set(S::Len | S::Contains(_) | S::Members(..) | S::Random(_))
            | Self::Sorted(Z::Score(_) | Z::Rank(..) | Z::Count(_) | Z::Range { .. })
            | Self::Hash(H::Len | H::Get(_) | H::Fields(..) | H::Ttl(_)) => Effect::Reads,
            Self::Key(K::Delete | K::Claim)
            | Self::Stream(X::Trim(..) | X::Clear(_))
            | Self::String(T::Take)
            | Self::List(L::Pop(..) | L::Trim(..) | L::Remove(..))
            | Self::Set(S::Remove(_) | S::Pop(_))
            | Self::Sorted(Z::Remove(_) | Z::RemoveRange(_) | Z::Pop(..))
            | Self::Hash(H::Remove(_)) => Effect::Removes,
            Self::Key(K::Expire(..) | K::Persist | K::Attach { .. } | K::ApplyDefaultTtl(_))
            | Self::Stream(X::Add(..) | X::Edit(_))
            | Self::String(T::Set(..) | T::Swap(..) | T::Renew(_) | T::Append(_))
            | Self::String(T::SetRange(..) | T::Add(_) | T::AddFloat(_) | T::SetBit(..))
            | Self::List(L::Push(..) | L::Set(..) | L::Insert { .. })
            | Self::Set(S::Add(_))
            | Self::Sorted(Z::Add(..) | Z::Increment(..))
            | Self::Hash(H::Set(..) | H::Add(..) | H::AddFloat(..))
            | Self::Hash(H::Expire(..) | H::Persist(_)) => Effect::Writes,
        }
    }

    /// Returns whether the operation may create its key, or replace the value.
    #[doc(hidden)]
    pub fn may_create(&self) -> bool {
        self.effect() == Effect::Writes && !matches!(self, Self::Key(_))
    }

    /// Returns whether the operation may change its key.
    pub fn is_update(&self) -> bool {
        self.effect() != Effect::Reads
    }

    /// Returns whether a full disk or keyspace takes the operation.
    #[doc(hidden)]
    pub fn needs_no_room(&self) -> bool {
        self.effect() != Effect::Writes
    }

    /// Returns whether the operation needs a moment even if nothing of its key expires.
    pub(crate) fn needs_moment(&self) -> bool {
        self.is_update() || matches!(self, Self::Set(SetOp::Random(_)))
    }

    /// Checks the limits that depend on no state.
    ///
    /// # Errors
    /// If the operation has too many elements or bytes.
    pub fn check(&self) -> Result<(), ValueError> {
        let count = match self {
            Self::List(ListOp::Push(_, items))
            | Self::Set(SetOp::Add(items) | SetOp::Remove(items) | SetOp::Contains(items))
            | Self::Sorted(SortedOp::Remove(items))
            | Self::Stream(StreamOp::Get(items))
            | Self::Hash(HashOp::Get(items) | HashOp::Remove(items)) => items.len(),
            Self::Sorted(SortedOp::Add(members, _)) => members.len(),
            Self::Hash(HashOp::Set(fields, _)) => fields.len(),
            Self::Stream(StreamOp::Edit(cells)) => cells.len(),
            Self::Key(_)
            | Self::Stream(_)
            | Self::String(_)
            | Self::List(_)
            | Self::Set(_)
            | Self::Sorted(_)
            | Self::Hash(_) => 1,
        };
        check_count(count as u64)?;
        check_bytes("the operation", codec::encoded_bytes(self), OP_BYTES_MAX)
    }
}

pub(super) fn check_count(count: u64) -> Result<(), ValueError> {
    if count <= ELEMENTS_MAX as u64 {
        return Ok(());
    }
    let text = format!(
        "there are more than {ELEMENTS_MAX} elements at a time; send them in smaller batches"
    );
    Err(ErrorKind::TooMany.because(text))
}

pub(crate) fn check_bytes(what: &str, bytes: usize, bytes_max: usize) -> Result<(), ValueError> {
    if bytes <= bytes_max {
        return Ok(());
    }
    Err(ErrorKind::TooLarge.because(format!("{what} would exceed the limit of {bytes_max} bytes")))
}

/// The ranks from one index to another, as far as they exist among `len` elements.
pub(super) fn ranks(first: i64, last: i64, len: u64) -> Range<u64> {
    let len = len.cast_signed();
    let place = |index: i64| if index < 0 { index + len } else { index };
    let start = place(first).clamp(0, len);
    start.cast_unsigned()..place(last).saturating_add(1).clamp(start, len).cast_unsigned()
}
