//! Turns the pages of a scan into a stream of their items.

use std::vec;

use futures_util::{Stream, stream};

use crate::ClientError;

/// A scan that is read page by page.
pub(crate) trait Paged: Send {
    type Item: Send;

    fn page(&mut self)
    -> impl Future<Output = Result<Option<Vec<Self::Item>>, ClientError>> + Send;
}

/// Fetches a page only when the previous one is used up. The stream ends after an error, and may be polled again after
/// its end.
pub(crate) fn items<P: Paged>(
    pages: P,
) -> impl Stream<Item = Result<P::Item, ClientError>> + Send + Unpin {
    let next = |(mut pages, mut page): (P, vec::IntoIter<P::Item>)| async move {
        // A page can be empty before the end.
        loop {
            if let Some(item) = page.next() {
                return Ok(Some((item, (pages, page))));
            }
            let Some(items) = pages.page().await? else { return Ok(None) };
            page = items.into_iter();
        }
    };
    Box::pin(stream::try_unfold((pages, vec::IntoIter::default()), next))
}
