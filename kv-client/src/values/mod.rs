//! Lists, sets, sorted sets, hashes, counters, strings, and keys that expire.
//!
//! A *handle* names a key and its type, and asks no node until one of its methods is called. The same
//! handles come from clients, transactions and snapshots, async or blocking; their [`Runner`] decides
//! what a method returns. The handles of [`Plan`] only describe a [`Request`], for a batch.
//!
//! ```no_run
//! # async fn demo(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
//! client.list("jobs").push_back(["mail", "bill"]).await?;
//! client.hash("user:1").set("name", "Ann").await?;
//! client.key("user:1").expire(std::time::Duration::from_secs(60)).await?;
//! # Ok(())
//! # }
//! ```
//!
//! A missing key counts as empty, and a collection that becomes empty is removed. Indexes count from
//! 0, negative ones from the end, and a range of them includes both ends.
//!
//! # Errors
//!
//! Every method fails like a get or put. An operation that does not fit its value changes nothing,
//! leaves a transaction open, and has a [`ClientError::kind`](crate::ClientError::kind).

mod answers;
mod collections;
mod runner;
mod strings;

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use kv_types::values::Expiry;
pub use kv_types::values::{
    Algebra, BitLogic, End, ErrorKind, Kind, Lifetime, Only, Output, Span, When,
};

pub use answers::{FieldPage, Ttl};
pub use collections::{Hash, List, Set, SortedSet, Stream};
pub use runner::{Async, Blocking, Plan, Request, Runner};
pub(crate) use runner::{Handle, Task};
pub use strings::{AnyKey, Counter, Text};

use crate::{Client, Snapshot, Transaction};

/// The end of a value: after a [`Duration`], or at a [`SystemTime`]. Both are rounded up to
/// milliseconds.
pub trait IntoExpiry {
    /// The end as nodes take it.
    fn into_expiry(self) -> Expiry;
}

impl IntoExpiry for Duration {
    fn into_expiry(self) -> Expiry {
        Expiry::After(millis(self))
    }
}

impl IntoExpiry for SystemTime {
    fn into_expiry(self) -> Expiry {
        Expiry::At(millis(self.duration_since(Self::UNIX_EPOCH).unwrap_or_default()))
    }
}

impl IntoExpiry for Expiry {
    fn into_expiry(self) -> Expiry {
        self
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// Gives a type with a method `runner` the methods that make handles.
macro_rules! handles {
    ($owner:ty, $receiver:ty, $runner:ty) => {
        impl $owner {
            /// A key of any type: its type and its expiry.
            pub fn key(self: $receiver, key: impl Into<Bytes>) -> AnyKey<$runner> {
                AnyKey(Handle::new(self.runner(), key))
            }

            /// The string under a key.
            pub fn string(self: $receiver, key: impl Into<Bytes>) -> Text<$runner> {
                Text(Handle::new(self.runner(), key))
            }

            /// The counter under a key.
            pub fn counter(self: $receiver, key: impl Into<Bytes>) -> Counter<$runner> {
                Counter(Handle::new(self.runner(), key))
            }

            /// The list under a key.
            pub fn list(self: $receiver, key: impl Into<Bytes>) -> List<$runner> {
                List(Handle::new(self.runner(), key))
            }

            /// The set under a key.
            pub fn set(self: $receiver, key: impl Into<Bytes>) -> Set<$runner> {
                Set(Handle::new(self.runner(), key))
            }

            /// The sorted set under a key.
            pub fn sorted_set(self: $receiver, key: impl Into<Bytes>) -> SortedSet<$runner> {
                SortedSet(Handle::new(self.runner(), key))
            }

            /// The hash under a key.
            pub fn hash(self: $receiver, key: impl Into<Bytes>) -> Hash<$runner> {
                Hash(Handle::new(self.runner(), key))
            }

            /// The stream under a key.
            pub fn stream(self: $receiver, key: impl Into<Bytes>) -> Stream<$runner> {
                Stream(Handle::new(self.runner(), key))
            }

            /// Carries out a request of `Plan`, for programs that choose operations at run time.
            pub fn run(self: $receiver, request: Request) -> <$runner as Runner>::Reply<Output> {
                self.runner().start(request, |output| output)
            }
        }
    };
}

pub(crate) use handles;

handles!(Client, &Self, Async<'static>);
handles!(Snapshot, &Self, Async<'static>);
handles!(Transaction, &mut Self, Async<'_>);
handles!(Plan, &Self, Self);
