//! The keys that changed in past revisions. Watches that lag share one pass over them, and each reads only the pages
//! of the history that concern it.
//!
//! After a restart of a node, all its quiet watches resume far behind at once.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use kv_task::Store;
use kv_types::etcd::Detail;
use kv_types::time::Instant;

use crate::events::{ChangedKeys, Revisions};
use crate::locked;
use crate::session::Etcd;
use crate::span::Span;
use crate::status::Result;

/// The most bytes of keys that are kept.
const BYTES_MAX: usize = 8 << 20;
/// The bounds of the pause while another watch is loading a page.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(250);

struct Page {
    after: i64,
    mark: i64,
    keys: ChangedKeys,
    bytes: usize,
}

#[derive(Default)]
struct State {
    /// In the order in which they were loaded.
    pages: VecDeque<Page>,
    /// The time at which a load began. It has ended if nobody holds this.
    loading: Weak<Instant>,
}

#[derive(Default)]
pub(crate) struct Backlog(Mutex<State>);

impl State {
    /// Moves a position past the pages without events for a span. Returns the end of the page that has some.
    fn skip(&self, span: &Span, position: &mut i64, until: i64) -> Option<i64> {
        while *position < until {
            let page: &Page =
                self.pages.iter().find(|page| (page.after..page.mark).contains(position))?;
            if page.keys.concern(span) {
                return Some(page.mark.min(until));
            }
            *position = page.mark.min(until);
        }
        None
    }
}

impl Backlog {
    /// Moves a position towards `until`, as far as the span is known to have no events. Returns the revision up to
    /// which the caller should then read its own; none if it should just ask again.
    pub(crate) async fn skip<S: Store + 'static>(
        &self,
        etcd: &Etcd<S>,
        span: &Span,
        position: &mut i64,
        until: i64,
    ) -> Result<Option<i64>> {
        let (after, now): (i64, Instant) = (*position, etcd.store.now());
        let (began, is_own): (Arc<Instant>, bool) = {
            let mut state = locked(&self.0);
            let end: Option<i64> = state.skip(span, position, until);
            // Only the watch at the front loads. If each loaded a page, the first ones would find theirs evicted.
            if end.is_some() || *position > after {
                return Ok(end);
            }
            let running: Option<Arc<Instant>> = state.loading.upgrade();
            let is_own: bool = running.is_none();
            let began: Arc<Instant> = running.unwrap_or_else(|| now.into());
            state.loading = Arc::downgrade(&began);
            (began, is_own)
        };
        if !is_own {
            let pause: Duration = now.saturating_since(*began).clamp(PAUSE_MIN, PAUSE_MAX);
            drop(began);
            etcd.store.sleep(pause).await;
            return Ok(None);
        }
        let read: Revisions =
            match etcd.next_revisions(&Span::ALL, (after, Some(until)), Detail::Count).await {
                Ok(read) => read,
                Err(status) if status.is_temporary() => return Err(status),
                // The watch finds out by itself whether that concerns it.
                Err(_) => return Ok(Some(until)),
            };
        let keys: ChangedKeys = read.changed_keys();
        let bytes: usize = size_of::<Page>()
            + keys.0.iter().map(|key| 2 * size_of::<Bytes>() + key.len()).sum::<usize>();
        let mut state = locked(&self.0);
        state.pages.push_back(Page { after, mark: read.mark, keys, bytes });
        let end: Option<i64> = state.skip(span, position, until);
        let mut total: usize = state.pages.iter().map(|page| page.bytes).sum();
        while total > BYTES_MAX.min(etcd.memory.total / 16)
            && let Some(evicted) = state.pages.pop_front()
        {
            total -= evicted.bytes;
        }
        Ok(end)
    }
}
