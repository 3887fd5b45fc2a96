//! Handles of keys of any type, of strings and of counters.

use std::time::SystemTime;

use bytes::Bytes;
use kv_types::op::Key;
use kv_types::values::{
    BitLogic, Compound, KeyOp, Kind, Lifetime, Number, Only, Op, StringOp, When,
};

use super::IntoExpiry;
use super::answers::Ttl;
use super::runner::{Handle, Runner};

/// A key of any type.
#[derive(Clone, Debug)]
pub struct AnyKey<R>(pub(crate) Handle<R>);

impl<R: Runner> AnyKey<R> {
    /// The type; none if the key does not exist.
    pub fn kind(&self) -> R::Reply<Option<Kind>> {
        self.0.one(Op::Key(KeyOp::Kind))
    }

    /// Removes the key at once, however large it is. Returns true if it existed.
    pub fn delete(&self) -> R::Reply<bool> {
        self.0.one(Op::Key(KeyOp::Delete))
    }

    /// Lets the key expire; a time in the past removes it. Returns true if it existed.
    pub fn expire(&self, end: impl IntoExpiry) -> R::Reply<bool> {
        self.expire_when(end, When::Always)
    }

    /// Lets the key expire if its present expiry meets the condition. Returns true if so.
    pub fn expire_when(&self, end: impl IntoExpiry, when: When) -> R::Reply<bool> {
        self.0.one(Op::Key(KeyOp::Expire(end.into_expiry(), when)))
    }

    /// Removes the expiry. Returns true if there was one.
    pub fn persist(&self) -> R::Reply<bool> {
        self.0.one(Op::Key(KeyOp::Persist))
    }

    /// The expiry; none if the key has none, or does not exist.
    pub fn expires_at(&self) -> R::Reply<Option<SystemTime>> {
        self.0.one(Op::Key(KeyOp::ExpiresAt))
    }

    /// The time that the key has left.
    pub fn ttl(&self) -> R::Reply<Ttl> {
        self.0.one(Op::Key(KeyOp::Ttl))
    }
}

/// A byte string, which is also what `get` and `put` read and write.
#[derive(Clone, Debug)]
pub struct Text<R>(pub(crate) Handle<R>);

impl<R: Runner> Text<R> {
    /// The string; none if the key does not exist.
    pub fn get(&self) -> R::Reply<Option<Bytes>> {
        self.0.one(Op::String(StringOp::Get))
    }

    /// Replaces a value of any type by a string that expires. Returns true.
    pub fn set_expiring(&self, value: impl Into<Bytes>, end: impl IntoExpiry) -> R::Reply<bool> {
        self.set_with(value, Only::Always, Lifetime::Until(end.into_expiry()))
    }

    /// Replaces a value of any type if the condition is met. Returns true if so.
    pub fn set_with(
        &self,
        value: impl Into<Bytes>,
        only: Only,
        lifetime: Lifetime,
    ) -> R::Reply<bool> {
        self.0.one(Op::String(StringOp::Set(value.into(), only, lifetime)))
    }

    /// Replaces the string with its expiry, and returns the old one.
    pub fn swap(&self, value: impl Into<Bytes>) -> R::Reply<Option<Bytes>> {
        self.0.one(Op::String(StringOp::Swap(value.into(), Only::Always, Lifetime::Default)))
    }

    /// Removes and returns the string.
    pub fn take(&self) -> R::Reply<Option<Bytes>> {
        self.0.one(Op::String(StringOp::Take))
    }

    /// Returns the string, and gives it a new expiry.
    pub fn renew(&self, end: impl IntoExpiry) -> R::Reply<Option<Bytes>> {
        self.0.one(Op::String(StringOp::Renew(end.into_expiry())))
    }

    /// The number of bytes.
    pub fn len(&self) -> R::Reply<u64> {
        self.0.one(Op::String(StringOp::Len))
    }

    /// Appends bytes, and returns the length.
    pub fn append(&self, more: impl Into<Bytes>) -> R::Reply<u64> {
        self.0.one(Op::String(StringOp::Append(more.into())))
    }

    /// The bytes from one index to another.
    pub fn range(&self, first: i64, last: i64) -> R::Reply<Bytes> {
        self.0.one(Op::String(StringOp::Range(first, last)))
    }

    /// Overwrites from an offset on, fills a gap with zeros, and returns the length.
    pub fn set_range(&self, offset: u64, part: impl Into<Bytes>) -> R::Reply<u64> {
        self.0.one(Op::String(StringOp::SetRange(offset, part.into())))
    }

    /// The bit at an offset; bit 0 is the highest one of the first byte.
    pub fn bit(&self, offset: u64) -> R::Reply<bool> {
        self.0.one(Op::String(StringOp::Bit(offset)))
    }

    /// Sets a bit, and returns the old one.
    pub fn set_bit(&self, offset: u64, bit: bool) -> R::Reply<bool> {
        self.0.one(Op::String(StringOp::SetBit(offset, bit)))
    }

    /// The number of ones from one byte to another.
    pub fn count_bits(&self, first: i64, last: i64) -> R::Reply<u64> {
        self.0.one(Op::String(StringOp::CountBits(first, last)))
    }

    /// The offset of the first such bit from one byte to another. Without a last byte, zeros follow
    /// the string.
    pub fn find_bit(&self, bit: bool, first: i64, last: Option<i64>) -> R::Reply<Option<u64>> {
        self.0.one(Op::String(StringOp::FindBit(bit, first, last)))
    }

    /// Replaces this key by a combination of the bits of strings, and returns its length.
    pub fn store(
        &self,
        logic: BitLogic,
        sources: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> R::Reply<u64> {
        self.0
            .several(|key| Compound::bits(logic, sources.into_iter().map(Key::new).collect(), key))
    }
}

/// A number, stored as a string of digits. One that does not exist counts as zero.
#[derive(Clone, Debug)]
pub struct Counter<R>(pub(crate) Handle<R>);

impl<R: Runner> Counter<R> {
    /// Adds to an integer, exactly once, and returns the sum.
    pub fn add(&self, step: i64) -> R::Reply<i64> {
        self.0.one(Op::String(StringOp::Add(step)))
    }

    /// Adds to any number, exactly once, and returns the sum.
    pub fn add_float(&self, step: f64) -> R::Reply<f64> {
        self.0.one(Op::String(StringOp::AddFloat(Number(step))))
    }
}
