//! Watches for the blocking client.

use std::time::Duration;

use tokio::runtime::Handle;

use super::{Client, within};
use crate::ClientError;
use crate::feeds::{Cursor, Event, Feed, Start, Subject};

/// Blocking version of [`feeds::Watch`](crate::feeds::Watch): an iterator over the changes of some keys.
///
/// The iterator waits through outages without missing a commit. It ends only after a permanent error, such as
/// [`ErrorKind::CursorTooOld`](crate::ErrorKind::CursorTooOld).
///
/// ```no_run
/// use kv_client::feeds::{Event, Start, Subject};
///
/// # fn example(client: kv_client::blocking::Client) -> Result<(), kv_client::ClientError> {
/// for event in client.watch(Subject::prefix("config/"), Start::Now)? {
///     if let Event::Commit(commit, _cursor) = event? {
///         println!("{} keys changed", commit.changes.len());
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Watch {
    watch: crate::feeds::Watch,
    runtime: Handle,
    has_failed: bool,
}

/// # Change feeds
impl Client {
    /// Blocking version of [`crate::Client::watch`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn watch(&self, subject: Subject, start: Start) -> Result<Watch, ClientError> {
        let watch = self.runtime.block_on(self.client.watch(subject, start))?;
        Ok(Watch { watch, runtime: self.runtime.clone(), has_failed: false })
    }

    forward! {
        to client: "crate::Client";
        fn set_feed(self: &Self, feed: Option<Feed>) -> Result<bool, ClientError>;
        fn feed(self: &Self) -> Result<Option<Feed>, ClientError>;
    }
}

impl Watch {
    /// Returns the next event, or `None` if none arrives within `timeout`. A timeout loses no event.
    ///
    /// # Errors
    /// Fails if the watch cannot continue. An outage is not an error.
    pub fn next_timeout(&mut self, timeout: Duration) -> Result<Option<Event>, ClientError> {
        within(&self.runtime, timeout, self.watch.next_through_outages()).transpose()
    }

    /// See [`feeds::Watch::scoped`](crate::feeds::Watch::scoped).
    pub fn scoped(&self, cursor: Cursor) -> Cursor {
        self.watch.scoped(cursor)
    }

    /// See [`feeds::Watch::without_values`](crate::feeds::Watch::without_values).
    #[must_use]
    pub fn without_values(self) -> Self {
        Self { watch: self.watch.without_values(), ..self }
    }
}

impl Iterator for Watch {
    type Item = Result<Event, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_failed {
            return None;
        }
        let result = self.runtime.block_on(self.watch.next_through_outages());
        self.has_failed = result.is_err();
        Some(result)
    }
}
