//! The keys that a transaction has written.
//!
//! Shards do not know their new values, so a query ignores their stored rows and reads them one by one. Reading all of
//! them for each statement would make a transaction quadratic. So their contents are cached until their next write,
//! and each index that a query uses gets a small counterpart here, which tells the keys in a range.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kv_task::Store;
use kv_types::index::{Select, Shape, key_of, row_of};
use kv_types::op::Key;
use kv_types::program::Content;

use super::fetcher::{Fetcher, Projection, View};
use super::memory::{Lease, Memory};
use crate::link::{Link, Outcome};

/// An allowance for what a cached content takes beside its values.
const ENTRY_BYTES: usize = 128;

/// A handle that a transaction shares with its readers.
#[derive(Clone, Debug)]
pub(crate) struct WriteSet(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    keys: BTreeMap<Bytes, Cache>,
    deleted: BTreeSet<Bytes>,
    indexes: Vec<LocalIndex>,
    lease: Lease,
    cached_bytes: usize,
}

/// What has been read of a key since its last write.
#[derive(Debug, Default)]
struct Cache {
    contents: Vec<(Arc<Projection>, Option<Arc<Content>>)>,
    bytes: usize,
}

/// The rows that the written keys will have in an index.
#[derive(Debug)]
struct LocalIndex {
    shape: Arc<Shape>,
    rows: BTreeSet<Bytes>,
    row_by_key: BTreeMap<Bytes, Bytes>,
    /// The keys that were written since the last lookup, and have no row yet.
    pending: BTreeSet<Bytes>,
}

impl State {
    fn index(&mut self, shape: &Arc<Shape>) -> &mut LocalIndex {
        let place: usize =
            self.indexes.iter().position(|index| index.shape == *shape).unwrap_or_else(|| {
                let (pending, (rows, row_by_key)) =
                    (self.keys.keys().cloned().collect(), Default::default());
                self.indexes.push(LocalIndex {
                    shape: Arc::clone(shape),
                    rows,
                    row_by_key,
                    pending,
                });
                self.indexes.len() - 1
            });
        &mut self.indexes[place]
    }
}

impl WriteSet {
    pub(crate) fn new(memory: &Memory) -> Self {
        let (keys, deleted, indexes) = Default::default();
        Self(
            Mutex::new(State { keys, deleted, indexes, lease: memory.lease(), cached_bytes: 0 })
                .into(),
        )
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn contains(&self, key: &Bytes) -> bool {
        let state = self.state();
        state.keys.contains_key(key) || state.deleted.contains(key)
    }

    pub(super) fn record_write(&self, key: &Bytes) {
        let mut state = self.forget(key);
        state.keys.insert(key.clone(), Cache::default());
        state.indexes.iter_mut().for_each(|index| _ = index.pending.insert(key.clone()));
    }

    pub(super) fn record_delete(&self, key: &Bytes) {
        self.forget(key).deleted.insert(key.clone());
    }

    fn forget(&self, key: &Bytes) -> MutexGuard<'_, State> {
        let mut state = self.state();
        state.cached_bytes -= state.keys.remove(key).map_or(0, |cache| cache.bytes);
        state.deleted.remove(key);
        for index in &mut state.indexes {
            index.pending.remove(key);
            if let Some(row) = index.row_by_key.remove(key) {
                index.rows.remove(&row);
            }
        }
        state
    }

    /// Reads any key, through the cache if the transaction has written it.
    pub(super) async fn content<S: Store>(
        &self,
        fetcher: &Fetcher<'_, S>,
        key: &Bytes,
    ) -> Outcome<Option<Arc<Content>>, S> {
        if let Some(cache) = self.state().keys.get(key)
            && let Some((_, content)) =
                cache.contents.iter().find(|(projection, _)| projection == fetcher.projection)
        {
            return Ok(content.clone());
        }
        let content: Option<Arc<Content>> = fetcher.content(key).await?.map(Arc::new);
        let bytes: usize = ENTRY_BYTES + content.as_deref().map_or(0, content_bytes);
        let state: &mut State = &mut self.state();
        if let Some(cache) = state.keys.get_mut(key) {
            state.lease.cover(state.cached_bytes + bytes)?;
            state.cached_bytes += bytes;
            cache.bytes += bytes;
            cache.contents.push((Arc::clone(fetcher.projection), content.clone()));
        }
        Ok(content)
    }

    /// The written keys that now lie in a range of keys or of an index.
    pub(super) async fn keys_in<S: Store>(
        &self,
        link: &Link<S>,
        view: View,
        select: &Select,
    ) -> Outcome<Vec<Bytes>, S> {
        let (range, ..) = select.paging().expect("a plan has ranges");
        let is_within =
            |bytes: &&Bytes| range.contains(&Key { bytes: Bytes::clone(bytes), ..range.start });
        let (shape, from) = (&select.shape, range.start.bytes.clone()..);
        if shape.columns.is_empty() {
            return Ok(self
                .state()
                .keys
                .range(from)
                .map(|(key, _)| key)
                .take_while(is_within)
                .cloned()
                .collect());
        }
        let fetcher = Fetcher { link, view, projection: &Projection::of_index(shape) };
        let mut pending: BTreeSet<Bytes> = std::mem::take(&mut self.state().index(shape).pending);
        pending.retain(|key| key.starts_with(&shape.prefix.bytes));
        for key in pending {
            let values: Bytes = match self.content(&fetcher, &key).await?.as_deref() {
                Some(Content::Document(document)) => shape.values_of_string(document),
                Some(Content::Fields(fields)) => shape.values_of_fields(fields.iter().cloned()),
                _ => continue,
            };
            let (row, mut state) = (row_of(&values, &key), self.state());
            let index: &mut LocalIndex = state.index(shape);
            index.rows.insert(row.clone());
            index.row_by_key.insert(key, row);
        }
        Ok(self.state().index(shape).rows.range(from).take_while(is_within).map(key_of).collect())
    }
}

fn content_bytes(content: &Content) -> usize {
    match content {
        Content::Document(document) => document.len(),
        Content::Fields(fields) => {
            size_of_val(&fields[..]) + fields.iter().flatten().map(Bytes::len).sum::<usize>()
        }
        Content::Head(head) => head.string.as_ref().map_or(0, Bytes::len),
    }
}
