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

/// A handle to a key of any type, for reading its type and managing its TTL. See the [examples](crate::values).
#[derive(Clone, Debug)]
pub struct AnyKey<R>(pub(crate) Handle<R>);

impl<R: Runner> AnyKey<R> {
    /// Returns the type of the value, or `None` if the key does not exist.
    #[doc(alias = "TYPE")]
    pub fn kind(&self) -> R::Reply<Option<Kind>> {
        self.0.one(Op::Key(KeyOp::Kind))
    }

    /// Deletes the key, which is fast even for a large collection. Returns `true` if the key existed.
    #[doc(alias("DEL", "UNLINK"))]
    pub fn delete(&self) -> R::Reply<bool> {
        self.0.one(Op::Key(KeyOp::Delete))
    }

    /// Sets the TTL or expiry time; a time in the past deletes the key. Returns `false` if the key does not exist.
    #[doc(alias("PEXPIRE", "EXPIREAT"))]
    pub fn expire(&self, end: impl IntoExpiry) -> R::Reply<bool> {
        self.expire_when(end, When::Always)
    }

    /// Sets the TTL or expiry time if `when` holds. Returns whether it was set.
    pub fn expire_when(&self, end: impl IntoExpiry, when: When) -> R::Reply<bool> {
        self.0.one(Op::Key(KeyOp::Expire(end.into_expiry(), when)))
    }

    /// Removes the TTL. Returns `true` if the key had one.
    pub fn persist(&self) -> R::Reply<bool> {
        self.0.one(Op::Key(KeyOp::Persist))
    }

    /// Returns the expiry time, or `None` if the key has no TTL or does not exist.
    #[doc(alias("EXPIRETIME", "PEXPIRETIME"))]
    pub fn expires_at(&self) -> R::Reply<Option<SystemTime>> {
        self.0.one(Op::Key(KeyOp::ExpiresAt))
    }

    /// Returns the remaining TTL of the key.
    #[doc(alias = "PTTL")]
    pub fn ttl(&self) -> R::Reply<Ttl> {
        self.0.one(Op::Key(KeyOp::Ttl))
    }
}

/// A handle to a byte string, the type that `get` and `put` read and write. It need not be UTF-8.
#[derive(Clone, Debug)]
pub struct Text<R>(pub(crate) Handle<R>);

impl<R: Runner> Text<R> {
    /// Returns the string, or `None` if the key does not exist.
    pub fn get(&self) -> R::Reply<Option<Bytes>> {
        self.0.one(Op::String(StringOp::Get))
    }

    /// Writes a string with a TTL or expiry time, replacing a value of any type. Always returns `true`.
    #[doc(alias("SETEX", "PSETEX"))]
    pub fn set_expiring(&self, value: impl Into<Bytes>, end: impl IntoExpiry) -> R::Reply<bool> {
        self.set_with(value, Only::Always, Lifetime::Until(end.into_expiry()))
    }

    /// Writes a string if `only` holds, replacing a value of any type. Returns whether it was written.
    #[doc(alias("SET", "SETNX"))]
    pub fn set_with(
        &self,
        value: impl Into<Bytes>,
        only: Only,
        lifetime: Lifetime,
    ) -> R::Reply<bool> {
        self.0.one(Op::String(StringOp::Set(value.into(), only, lifetime)))
    }

    /// Writes a string and returns the previous one. The TTL is cleared, or reset to the keyspace's default TTL.
    #[doc(alias = "GETSET")]
    pub fn swap(&self, value: impl Into<Bytes>) -> R::Reply<Option<Bytes>> {
        self.0.one(Op::String(StringOp::Swap(value.into(), Only::Always, Lifetime::Default)))
    }

    /// Deletes the key and returns its string, or `None` if it did not exist.
    #[doc(alias = "GETDEL")]
    pub fn take(&self) -> R::Reply<Option<Bytes>> {
        self.0.one(Op::String(StringOp::Take))
    }

    /// Returns the string and sets a new TTL or expiry time.
    #[doc(alias = "GETEX")]
    pub fn renew(&self, end: impl IntoExpiry) -> R::Reply<Option<Bytes>> {
        self.0.one(Op::String(StringOp::Renew(end.into_expiry())))
    }

    /// Returns the length of the string in bytes.
    #[doc(alias = "STRLEN")]
    pub fn len(&self) -> R::Reply<u64> {
        self.0.one(Op::String(StringOp::Len))
    }

    /// Appends bytes to the string and returns its new length.
    pub fn append(&self, more: impl Into<Bytes>) -> R::Reply<u64> {
        self.0.one(Op::String(StringOp::Append(more.into())))
    }

    /// Returns the bytes from index `first` to `last`, inclusive.
    #[doc(alias = "GETRANGE")]
    pub fn range(&self, first: i64, last: i64) -> R::Reply<Bytes> {
        self.0.one(Op::String(StringOp::Range(first, last)))
    }

    /// Overwrites bytes starting at `offset`, padding any gap with zeros, and returns the new length.
    #[doc(alias = "SETRANGE")]
    pub fn set_range(&self, offset: u64, part: impl Into<Bytes>) -> R::Reply<u64> {
        self.0.one(Op::String(StringOp::SetRange(offset, part.into())))
    }

    /// Returns the bit at `offset`. Bit 0 is the most significant bit of the first byte.
    #[doc(alias = "GETBIT")]
    pub fn bit(&self, offset: u64) -> R::Reply<bool> {
        self.0.one(Op::String(StringOp::Bit(offset)))
    }

    /// Sets the bit at `offset` and returns its previous value.
    #[doc(alias = "SETBIT")]
    pub fn set_bit(&self, offset: u64, bit: bool) -> R::Reply<bool> {
        self.0.one(Op::String(StringOp::SetBit(offset, bit)))
    }

    /// Counts the set bits in the bytes from index `first` to `last`, inclusive.
    #[doc(alias = "BITCOUNT")]
    pub fn count_bits(&self, first: i64, last: i64) -> R::Reply<u64> {
        self.0.one(Op::String(StringOp::CountBits(first, last)))
    }

    /// Returns the offset of the first bit that equals `bit` in the bytes from index `first` to `last`. If `last` is
    /// `None`, the string is treated as if it were followed by zeros.
    #[doc(alias = "BITPOS")]
    pub fn find_bit(&self, bit: bool, first: i64, last: Option<i64>) -> R::Reply<Option<u64>> {
        self.0.one(Op::String(StringOp::FindBit(bit, first, last)))
    }

    /// Overwrites this key with a bitwise combination of the strings at `sources`, and returns its length.
    #[doc(alias = "BITOP")]
    pub fn store(
        &self,
        logic: BitLogic,
        sources: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> R::Reply<u64> {
        self.0
            .several(|key| Compound::bits(logic, sources.into_iter().map(Key::new).collect(), key))
    }
}

/// A handle to an atomic counter, stored as a decimal string. A missing key counts as zero.
#[derive(Clone, Debug)]
pub struct Counter<R>(pub(crate) Handle<R>);

impl<R: Runner> Counter<R> {
    /// Adds `step`, which may be negative, and returns the new value. Automatic retries never apply it twice.
    #[doc(alias("INCR", "INCRBY", "DECR", "DECRBY"))]
    pub fn add(&self, step: i64) -> R::Reply<i64> {
        self.0.one(Op::String(StringOp::Add(step)))
    }

    /// Adds a floating-point `step` and returns the new value. Automatic retries never apply it twice.
    #[doc(alias = "INCRBYFLOAT")]
    pub fn add_float(&self, step: f64) -> R::Reply<f64> {
        self.0.one(Op::String(StringOp::AddFloat(Number(step))))
    }
}
