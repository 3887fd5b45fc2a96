//! Feeds: the changes of a keyspace, in the order of their commits. The guide has examples.

use futures_util::{Stream, stream};
use kv_task::StoreError as _;

pub use kv_types::feed::{Change, Feed, Operation};
#[doc(hidden)]
pub use kv_watch::deferred_value;
pub use kv_watch::{Commit, Cursor, Event, ScopedCursor, Start, Subject};

use crate::{Client, ClientError};

/// The pause after an error before a stream goes on.
const PAUSE: std::time::Duration = std::time::Duration::from_millis(100);

/// A reader of a feed. It asks the nodes only while it is being read, so a slow one harms nobody.
#[derive(Debug)]
pub struct Watch(kv_watch::Watch<Client>);

impl Client {
    /// Turns the feed of this client's keyspace on, changes it, or with none turns it off. Returns like
    /// [`Client::create_keyspace`].
    ///
    /// # Errors
    /// [`ClientError`]. The call can be repeated.
    pub async fn set_feed(&self, feed: Option<Feed>) -> Result<bool, ClientError> {
        kv_watch::set_feed(self, self.keyspace, feed).await
    }

    /// The feed of this client's keyspace.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn feed(&self) -> Result<Option<Feed>, ClientError> {
        Ok(self.schema().await?.schema.feed(self.keyspace))
    }

    /// Begins to follow keys of this client's keyspace.
    ///
    /// # Errors
    /// [`ClientError`], also if the keyspace has no feed or the cursor does not fit. *Nothing was changed.*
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

    /// The next event. The future may be dropped, which loses nothing.
    ///
    /// # Errors
    /// [`ClientError`]. After one that [is retryable](ClientError::is_retryable), a further call goes on without a gap.
    pub async fn next(&mut self) -> Result<Event, ClientError> {
        self.0.next().await
    }

    /// Ties a cursor of this watch to its cluster and subject. Store the result, and pass it to [`Start::Resume`].
    pub fn scoped(&self, cursor: Cursor) -> ScopedCursor {
        self.0.scoped(cursor)
    }

    /// Returns whether [`Watch::next`] has a commit without waiting.
    pub fn has_ready(&self) -> bool {
        self.0.has_ready()
    }

    /// The same watch without the values of strings.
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

    /// The events as a stream, which sits out every outage, and ends behind any other error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Event, ClientError>> + Send + Unpin {
        Box::pin(stream::unfold(Some(self), |watch: Option<Self>| async move {
            let mut watch: Self = watch?;
            loop {
                match watch.next().await {
                    Ok(event) => return Some((Ok(event), Some(watch))),
                    Err(error) if error.may_pass() => crate::runtime::sleep(PAUSE).await,
                    Err(error) => return Some((Err(error), None)),
                }
            }
        }))
    }
}

/// Compiles the examples of the guide.
#[cfg(doctest)]
#[doc = include_str!("../../docs/guide/feeds.md")]
#[doc = include_str!("../../docs/guide/locks.md")]
struct Guide;
