//! TTLs, counters, lists, hashes, sets and sorted sets.
//!
//! Methods such as [`Client::list`] return a *handle* to a key. Creating a handle sends no request; each of its
//! operations is atomic. Clients, transactions and snapshots, async or blocking, all provide the same handles.
//! To find the equivalent of a Redis command, search this documentation for its name, such as `RPUSH`.
//!
//! A missing key behaves as an empty collection, and removing the last element deletes the key. Indexes start at 0,
//! negative indexes count from the end, and index ranges include both ends.
//!
//! # TTLs and counters
//!
//! Set a time to live (TTL) when you write a string, or later on a key of any type. `put` clears a key's TTL.
//!
//! ```no_run
//! # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
//! use std::time::Duration;
//!
//! client.string("session/7").set_expiring("ann", Duration::from_secs(1800)).await?;
//!
//! let visits = client.counter("visits").add(1).await?;
//! client.key("visits").expire(Duration::from_secs(60)).await?;
//! println!("{visits} visits, TTL {:?}", client.key("visits").ttl().await?);
//! # Ok(())
//! # }
//! ```
//!
//! # Lists and queues
//!
//! ```no_run
//! # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
//! let jobs = client.list("jobs");
//! jobs.push_back(["mail", "bill"]).await?;
//! while let Some(job) = jobs.pop_front().await? {
//!     println!("running {job:?}");
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Hashes, sets and sorted sets
//!
//! ```no_run
//! # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
//! use kv_client::values::{End, Span};
//!
//! client.hash("user:1").set("name", "Ann").await?;
//! let name = client.hash("user:1").get("name").await?;
//!
//! client.set("tags").add(["red", "green"]).await?;
//! assert!(client.set("tags").contains("red").await?);
//!
//! let board = client.sorted_set("board");
//! board.add([("ann", 12.0), ("bob", 7.5)]).await?;
//! let top_ten = board.range(Span::Ranks(0, 9), End::Back).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Batches and transactions
//!
//! Use [`Plan`] to add updates to an atomic batch. Use a transaction if an update depends on a read.
//!
//! ```no_run
//! # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
//! use kv_client::{Transaction, WriteBatch, values::Plan};
//!
//! let mut batch = WriteBatch::new();
//! batch.put("order/7", "tea").update(Plan.list("jobs").push_back(["7"]));
//! client.write_batch(batch).await?;
//!
//! let finish = async |txn: &mut Transaction| {
//!     let Some(job) = txn.list("jobs").pop_front().await? else { return Ok(0) };
//!     txn.set("done").add([job]).await?;
//!     txn.counter("finished").add(1).await
//! };
//! let finished = client.transact(finish).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Errors
//!
//! Operations can fail for the same reasons as `get` and `put`. An invalid operation, such as one on the wrong type,
//! changes nothing and leaves a transaction open. [`ClientError::kind`](crate::ClientError::kind) gives the reason.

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

/// An expiry time: a TTL as a [`Duration`], or a deadline as a [`SystemTime`]. Both are rounded up to milliseconds.
pub trait IntoExpiry {
    /// Converts the value to the form that is sent to the cluster.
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
        /// # Data types and TTLs
        impl $owner {
            /// Returns a handle for reading the type or managing the TTL of any key.
            pub fn key(self: $receiver, key: impl Into<Bytes>) -> AnyKey<$runner> {
                AnyKey(Handle::new(self.runner(), key))
            }

            /// Returns a handle to the string at `key`.
            pub fn string(self: $receiver, key: impl Into<Bytes>) -> Text<$runner> {
                Text(Handle::new(self.runner(), key))
            }

            /// Returns a handle to the counter at `key`.
            pub fn counter(self: $receiver, key: impl Into<Bytes>) -> Counter<$runner> {
                Counter(Handle::new(self.runner(), key))
            }

            /// Returns a handle to the list at `key`.
            pub fn list(self: $receiver, key: impl Into<Bytes>) -> List<$runner> {
                List(Handle::new(self.runner(), key))
            }

            /// Returns a handle to the set at `key`. This writes nothing: to write a value, use `put`.
            pub fn set(self: $receiver, key: impl Into<Bytes>) -> Set<$runner> {
                Set(Handle::new(self.runner(), key))
            }

            /// Returns a handle to the sorted set at `key`.
            pub fn sorted_set(self: $receiver, key: impl Into<Bytes>) -> SortedSet<$runner> {
                SortedSet(Handle::new(self.runner(), key))
            }

            /// Returns a handle to the hash at `key`.
            pub fn hash(self: $receiver, key: impl Into<Bytes>) -> Hash<$runner> {
                Hash(Handle::new(self.runner(), key))
            }

            /// Returns a low-level handle to the Redis stream at `key`.
            pub fn stream(self: $receiver, key: impl Into<Bytes>) -> Stream<$runner> {
                Stream(Handle::new(self.runner(), key))
            }

            /// Executes a request built with `Plan`. Use it to choose an operation at run time.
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
