//! The iterator over a blocking scan.

use std::fmt;
use std::iter::FusedIterator;

use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _};
use tokio::runtime::Handle;

use crate::ClientError;

/// An iterator over the rows or keys of a scan. It fetches pages as you read it, and ends after an error.
pub struct Items<'a, T> {
    stream: BoxStream<'a, Result<T, ClientError>>,
    runtime: Handle,
}

impl<'a, T> Items<'a, T> {
    pub(super) fn new(
        stream: impl Stream<Item = Result<T, ClientError>> + Send + 'a,
        runtime: Handle,
    ) -> Self {
        Self { stream: stream.boxed(), runtime }
    }
}

impl<T> Iterator for Items<'_, T> {
    type Item = Result<T, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.runtime.block_on(self.stream.next())
    }
}

impl<T> FusedIterator for Items<'_, T> {}

impl<T> fmt::Debug for Items<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Items").finish_non_exhaustive()
    }
}
