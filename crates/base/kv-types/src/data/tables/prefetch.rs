//! Hints for the processor's caches, which programs of an earlier release may give. They do nothing.

use super::ShardMap;
use crate::id::ShardId;

/// State of a shard with parts behind pointers.
pub trait Prefetch {
    /// Calls [`prefetch`] for these parts.
    fn prefetch_parts(&self) {}
}

/// Does nothing.
pub fn prefetch<V>(_value: &V) {}

impl<V> ShardMap<V> {
    /// Does nothing.
    pub fn prefetch(&self, _shards: impl IntoIterator<Item = ShardId>) {}

    /// Does nothing.
    pub fn prefetch_whole(&self, _shards: impl Iterator<Item = ShardId> + Clone) {}
}
