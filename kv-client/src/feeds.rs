//! Watch keys for changes, for example to refresh a cache or for change data capture (CDC).
//!
//! A watch reads the change feed of a keyspace. Turn that on once, with `kv feed on` or [`Client::set_feed`].
//! The watch delivers each commit once, as a unit, in version order across all shards.
//!
//! # Follow a prefix
//!
//! [`Start::Snapshot`] delivers the existing keys first, and then every later change without a gap:
//!
//! ```no_run
//! use futures_util::TryStreamExt;
//! use kv_client::feeds::{Event, Start, Subject};
//!
//! # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
//! let watch = client.watch(Subject::prefix("config/"), Start::Snapshot).await?;
//! let mut events = watch.into_stream();
//! while let Some(event) = events.try_next().await? {
//!     match event {
//!         Event::Snapshot(page) => {
//!             for (_version, existing) in page {
//!                 println!("{:?}: {:?}", existing.key, existing.value);
//!             }
//!         }
//!         Event::Commit(commit, _cursor) => {
//!             for change in commit.changes {
//!                 println!("{} {:?}: {:?}", change.effect(), change.key, change.value);
//!             }
//!         }
//!         Event::Progress(_cursor) => {}
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Resume after a restart
//!
//! Save the cursor of each event after you have processed it, including those of [`Event::Progress`], which keep it
//! fresh while nothing changes. If the feed no longer reaches back to a cursor, the watch fails with
//! [`ErrorKind::CursorTooOld`](crate::ErrorKind::CursorTooOld); start again from a snapshot.
//!
//! ```no_run
//! use kv_client::feeds::{Event, Start, Subject};
//!
//! # async fn example(client: kv_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let start = match client.get("cursor/orders").await? {
//!     Some(saved) => Start::Resume(saved.value.as_str().ok_or("not a cursor")?.parse()?),
//!     None => Start::Now,
//! };
//! let mut watch = client.watch(Subject::prefix("order/"), start).await?;
//! loop {
//!     let cursor = match watch.next().await? {
//!         Event::Commit(commit, cursor) => {
//!             println!("{} orders changed", commit.changes.len());
//!             cursor
//!         }
//!         Event::Progress(cursor) => cursor,
//!         Event::Snapshot(_) => continue,
//!     };
//!     client.put("cursor/orders", watch.scoped(cursor).to_string()).await?;
//! }
//! # }
//! ```

use futures_util::{Stream, stream};
use kv_task::StoreError as _;

pub use kv_types::feed::{Change, Feed, Operation};
#[doc(hidden)]
pub use kv_watch::deferred_value;
pub use kv_watch::{Commit, Cursor, Event, Start, Subject};

use crate::{Client, ClientError};

/// The pause after an error before a stream goes on.
const PAUSE: std::time::Duration = std::time::Duration::from_millis(100);

/// A subscription to the changes of some keys. Created by [`Client::watch`].
///
/// It fetches events only while you read it, so a slow consumer costs the nodes no memory.
#[derive(Debug)]
pub struct Watch(kv_watch::Watch<Client>);

/// # Change feeds
impl Client {
    /// Turns on or reconfigures the change feed of this client's keyspace, or turns it off with `None`.
    ///
    /// Returns whether all shards applied the change before the timeout. The others apply it as soon as they can.
    ///
    /// # Errors
    /// Nothing was changed unless [`ClientError::is_outcome_unknown`]. It is always safe to retry.
    pub async fn set_feed(&self, feed: Option<Feed>) -> Result<bool, ClientError> {
        kv_watch::set_feed(self, self.keyspace, feed).await
    }

    /// Returns the settings of this keyspace's change feed, or `None` if it is off.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable or the read is not permitted.
    pub async fn feed(&self) -> Result<Option<Feed>, ClientError> {
        Ok(self.schema().await?.schema.feed(self.keyspace))
    }

    /// Starts to watch a key or prefix; see [`feeds`](crate::feeds) for examples.
    ///
    /// # Errors
    /// [`ErrorKind::NoFeed`](crate::ErrorKind::NoFeed) if the keyspace's change feed is off.
    /// Also fails if a cursor belongs to another watch. A cursor that is too old may be reported only when you read.
    #[doc(alias = "subscribe")]
    pub async fn watch(&self, subject: Subject, start: Start) -> Result<Watch, ClientError> {
        kv_watch::Watch::begin(self.clone(), self.keyspace, subject, start).await.map(Watch)
    }
}

impl Watch {
    /// See [`kv_watch::Watch::with_value_budget`].
    #[doc(hidden)]
    #[must_use]
    pub fn with_value_budget(self, bytes_max: usize) -> Self {
        Self(self.0.with_value_budget(bytes_max))
    }

    /// See [`kv_watch::Watch::take_deferred`].
    #[doc(hidden)]
    pub fn take_deferred(
        &mut self,
        version: crate::Timestamp,
    ) -> std::collections::BTreeSet<crate::Bytes> {
        self.0.take_deferred(version)
    }

    /// Waits for the next event. This is cancel safe: dropping the future loses no event.
    ///
    /// # Errors
    /// If the error [is retryable](ClientError::is_retryable), as during an outage, call this again to continue without
    /// a gap. [`Watch::into_stream`] does that for you.
    pub async fn next(&mut self) -> Result<Event, ClientError> {
        self.0.next().await
    }

    /// Ties a cursor of this watch to its cluster and subject. Store the result, and pass it to [`Start::Resume`].
    pub fn scoped(&self, cursor: Cursor) -> Cursor {
        self.0.scoped(cursor)
    }

    /// Returns whether [`Watch::next`] can return a commit without waiting.
    pub fn has_ready(&self) -> bool {
        self.0.has_ready()
    }

    /// Leaves the values of strings out of the events.
    #[must_use]
    pub fn without_values(self) -> Self {
        Self(self.0.without_values())
    }

    /// The same watch with marks as often as it can have them.
    #[doc(hidden)]
    pub fn hurried(&mut self) -> &mut Self {
        self.0.hurry(std::time::Duration::ZERO);
        self
    }

    /// Converts the watch into a [`Stream`] of events, which waits through outages and ends after a permanent error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Event, ClientError>> + Send + Unpin {
        let next = |mut watch: Self| async move {
            let event = watch.next_through_outages().await?;
            Ok(Some((event, watch)))
        };
        Box::pin(stream::try_unfold(self, next))
    }

    /// Like [`Watch::next`], but retries until an event or a permanent error arrives.
    pub(crate) async fn next_through_outages(&mut self) -> Result<Event, ClientError> {
        loop {
            match self.next().await {
                Err(error) if error.may_pass() => crate::runtime::sleep(PAUSE).await,
                result => return result,
            }
        }
    }
}

/// Compiles the examples of the guide.
#[cfg(doctest)]
#[doc = include_str!("../../docs/guide/feeds.md")]
#[doc = include_str!("../../docs/guide/locks.md")]
struct Guide;
