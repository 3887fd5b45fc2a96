//! The content of a feed's row.

use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::Timestamp;
use crate::values::{
    End, HashOp, KeyOp, Kind, Lifetime, ListOp, Op, SetOp, SortedOp, Span, StreamOp, StringOp,
};

/// The effect of one commit on one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Change {
    /// The key that changed. A stored feed row holds it in the row's name instead.
    pub key: Bytes,
    /// The operations that changed the key, in order. There is at least one.
    pub operations: Vec<Operation>,
    /// The key's previous version, even if that had expired, or `None` if the key is new.
    pub previous: Option<Timestamp>,
    /// The key's type after the commit, or `None` if it was deleted.
    pub kind: Option<Kind>,
    /// The new value, if it is a string and the change feed includes values.
    pub value: Option<Bytes>,
    /// The expiry time as Unix time in milliseconds. The key disappears at this time; its expiry event follows later.
    pub expires: Option<u64>,
}

impl Change {
    /// Creates the change that represents an existing key in a snapshot.
    #[doc(hidden)]
    pub fn existing(key: Bytes, kind: Kind, value: Option<Bytes>, expires: Option<u64>) -> Self {
        Self { key, operations: Vec::new(), previous: None, kind: Some(kind), value, expires }
    }

    /// Summarizes the change as `put`, `delete` or `expire`.
    pub fn effect(&self) -> &'static str {
        match self.kind {
            Some(_) => "put",
            None if self.operations.last() == Some(&Operation::Expired) => "expire",
            None => "delete",
        }
    }

    /// Returns a serializable view, as `kv` and the HTTP API show it, using `bytes` to format byte strings. Versions
    /// are strings because many JSON parsers would round them.
    #[doc(hidden)]
    pub fn shown<'a, B: Serialize>(
        &'a self,
        version: Timestamp,
        bytes: impl Fn(&'a [u8]) -> B,
    ) -> impl Serialize {
        #[derive(Serialize)]
        struct Shown<B> {
            key: B,
            change: &'static str,
            version: String,
            previous: Option<String>,
            operations: Vec<&'static str>,
            r#type: Option<String>,
            value: Option<B>,
            expires_ms: Option<u64>,
        }
        Shown {
            key: bytes(&self.key),
            change: self.effect(),
            version: version.to_string(),
            previous: self.previous.map(|version| version.to_string()),
            operations: self.operations.iter().map(|operation| operation.name()).collect(),
            r#type: self.kind.map(|kind| kind.to_string()),
            value: self.value.as_deref().map(bytes),
            expires_ms: self.expires,
        }
    }
}

/// Declares [`Operation`] with the name and the class that Redis' notifications have for each.
macro_rules! operations {
    ($($class:literal: $($variant:ident $name:literal),*;)*) => {
        /// An operation that changed a key. The order of the variants is part of the stored format.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[non_exhaustive]
        pub enum Operation {
            $($(#[doc = concat!("`", $name, "`.")] $variant,)*)*
        }

        impl Operation {
            /// Returns the name of the corresponding Redis keyspace event, such as `rpush`.
            pub fn name(self) -> &'static str {
                match self {
                    $($(Self::$variant => $name,)*)*
                }
            }

            /// The letter that selects it in Redis' `notify-keyspace-events`; a space if Redis has no such event.
            #[doc(hidden)]
            pub fn class(self) -> u8 {
                match self {
                    $($(Self::$variant => $class,)*)*
                }
            }
        }
    };
}

operations! {
    b'g': Delete "del", Expire "expire", Persist "persist";
    b'x': Expired "expired";
    b'$': Set "set", Append "append", SetRange "setrange", Add "incrby", AddFloat "incrbyfloat", SetBit "setbit";
    b'l': PushFront "lpush", PushBack "rpush", PopFront "lpop", PopBack "rpop", ListSet "lset", ListTrim "ltrim",
        ListInsert "linsert", ListRemove "lrem";
    b's': SetAdd "sadd", SetRemove "srem", SetPop "spop";
    b'z': SortedAdd "zadd", SortedIncrement "zincr", SortedRemove "zrem", RemoveRanks "zremrangebyrank",
        RemoveScores "zremrangebyscore", RemoveNames "zremrangebylex", PopMin "zpopmin", PopMax "zpopmax";
    b'h': HashSet "hset", HashRemove "hdel", HashAdd "hincrby", HashAddFloat "hincrbyfloat", HashExpire "hexpire",
        HashPersist "hpersist", HashExpired "hexpired";
    b't': StreamAdd "xadd", StreamTrim "xtrim", StreamRemove "xdel";
    b' ': StreamGroup "xgroup";
}

impl Operation {
    /// Returns whether the operation deletes the key.
    pub fn removes_key(self) -> bool {
        matches!(self, Self::Delete | Self::Expired)
    }

    /// The names for an operation that has changed its key, which `exists` afterwards or not.
    pub(crate) fn of(op: &Op, exists: bool) -> impl Iterator<Item = Self> {
        let sets_expiry = matches!(
            op,
            Op::String(
                StringOp::Set(.., Lifetime::Until(_)) | StringOp::Swap(.., Lifetime::Until(_))
            )
        );
        // An expiry in the past is a removal, and so is the loss of the last element.
        let own: Option<Self> = Self::own(op).filter(|own| exists || *own != Self::Expire);
        let last: Option<Self> =
            if exists { sets_expiry.then_some(Self::Expire) } else { Some(Self::Delete) };
        own.into_iter().chain(last)
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the others only read, or only remove their key"
    )]
    fn own(op: &Op) -> Option<Self> {
        use {HashOp as H, ListOp as L, SetOp as S, SortedOp as Z, StreamOp as X, StringOp as T};
        Some(match op {
            Op::Key(KeyOp::Expire(..)) | Op::String(T::Renew(_)) => Self::Expire,
            Op::Key(KeyOp::Persist) => Self::Persist,
            Op::String(T::Set(..) | T::Swap(..)) => Self::Set,
            Op::String(T::Append(_)) => Self::Append,
            Op::String(T::SetRange(..)) => Self::SetRange,
            Op::String(T::Add(_)) => Self::Add,
            Op::String(T::AddFloat(_)) => Self::AddFloat,
            Op::String(T::SetBit(..)) => Self::SetBit,
            Op::List(L::Push(End::Front, _)) => Self::PushFront,
            Op::List(L::Push(End::Back, _)) => Self::PushBack,
            Op::List(L::Pop(End::Front, _)) => Self::PopFront,
            Op::List(L::Pop(End::Back, _)) => Self::PopBack,
            Op::List(L::Set(..)) => Self::ListSet,
            Op::List(L::Trim(..)) => Self::ListTrim,
            Op::List(L::Insert { .. }) => Self::ListInsert,
            Op::List(L::Remove(..)) => Self::ListRemove,
            Op::Set(S::Add(_)) => Self::SetAdd,
            Op::Set(S::Remove(_)) => Self::SetRemove,
            Op::Set(S::Pop(_)) => Self::SetPop,
            Op::Sorted(Z::Add(..)) => Self::SortedAdd,
            Op::Sorted(Z::Increment(..)) => Self::SortedIncrement,
            Op::Sorted(Z::Remove(_)) => Self::SortedRemove,
            Op::Sorted(Z::RemoveRange(Span::Ranks(..))) => Self::RemoveRanks,
            Op::Sorted(Z::RemoveRange(Span::Scores(..))) => Self::RemoveScores,
            Op::Sorted(Z::RemoveRange(Span::Names(..))) => Self::RemoveNames,
            Op::Sorted(Z::Pop(End::Front, _)) => Self::PopMin,
            Op::Sorted(Z::Pop(End::Back, _)) => Self::PopMax,
            Op::Hash(H::Set(..)) => Self::HashSet,
            Op::Hash(H::Remove(_)) => Self::HashRemove,
            Op::Hash(H::Add(..)) => Self::HashAdd,
            Op::Hash(H::AddFloat(..)) => Self::HashAddFloat,
            Op::Hash(H::Expire(..)) => Self::HashExpire,
            Op::Hash(H::Persist(_)) => Self::HashPersist,
            Op::Stream(X::Add(..)) => Self::StreamAdd,
            Op::Stream(X::Trim(..)) => Self::StreamTrim,
            Op::Stream(X::Edit(cells)) => {
                match cells.iter().find(|(name, _)| name.starts_with(X::ENTRY)) {
                    Some((_, Some(_))) => Self::StreamAdd,
                    Some((_, None)) => Self::StreamRemove,
                    None => Self::StreamGroup,
                }
            }
            Op::Stream(X::Clear(_)) => Self::StreamGroup,
            _ => return None,
        })
    }
}
