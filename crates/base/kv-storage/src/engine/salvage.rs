//! Giving up the corrupt blocks of a copy, so that all other keys can be read.
//!
//! A key whose newest version was in such a block must not show an older one, and a collection must not show a part of
//! itself. The corrupt tree tells which keys those are: reading them fails.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use kv_types::id::{ShardId, Timestamp};
use kv_types::machine::{LocalShardId, StoredKey, decode_value, encode_value};
use kv_types::op::Key;

use super::reading::decode_prefix;
use super::{ClosedEngine, Engine, TREE_FOLDER};
use crate::lsm::salvage::{KeySpan, drop_corrupt_blocks};
use crate::lsm::{ReadView, Scan, TreeError, TreeOptions};
use crate::vfs::Vfs;

/// The keys that corrupt blocks have cost.
#[derive(Debug, Default)]
pub(crate) struct LostKeys {
    /// Each shard with rows in such a block, and the keys between which they were; none is the end of the shard.
    pub(crate) ranges: Vec<(ShardId, Option<Key>, Option<Key>)>,
    /// The lost keys whose names are known from other blocks.
    pub(crate) keys: Vec<(ShardId, Key)>,
}

impl Engine {
    /// Opens the engine again without its corrupt blocks, and deletes the keys that depend on them.
    ///
    /// # Errors
    /// [`TreeError`]. *The directory is of no further use.*
    pub(crate) fn drop_corrupt_blocks(
        &mut self,
        vfs: &Arc<dyn Vfs>,
        options: TreeOptions,
    ) -> Result<LostKeys, TreeError> {
        self.flush()?;
        // It keeps the old files open.
        let corrupt: ReadView = self.tree.as_ref().ok_or(TreeError::Poisoned)?.view();
        let spans: Vec<KeySpan> = drop_corrupt_blocks(vfs, TREE_FOLDER, options)?;
        *self = Self::open_closed(ClosedEngine::read(Arc::clone(vfs), options)?)?;
        let tree = self.tree.as_mut().ok_or(TreeError::Poisoned)?;
        let mut lost = LostKeys::default();
        for (shard, state) in self.state.shards.iter() {
            let (from, to) = (state.local_id.0.to_be_bytes(), (state.local_id.0 + 1).to_be_bytes());
            let own: Vec<&KeySpan> = spans
                .iter()
                .filter(|(first, last)| **first < to[..] && **last >= from[..])
                .collect();
            if own.is_empty() {
                continue;
            }
            let key_within =
                |prefix: &[u8]| decode_prefix(prefix).ok().filter(|_| prefix.starts_with(&from));
            lost.ranges.extend(
                own.iter().map(|(first, last)| (*shard, key_within(first), key_within(last))),
            );
            let check = LossCheck { corrupt: &corrupt, spans: own, local_id: state.local_id };
            let mut deleted: Vec<Vec<u8>> = Vec::new();
            tree.view().scan_with(
                Scan { from: &from, to: Some(&to), at: Timestamp::MAX },
                |stored, value| {
                    if let Ok((_, key, _)) = StoredKey(stored.into()).decode()
                        && check.is_lost(&key, value)
                    {
                        deleted.push(stored.into());
                        lost.keys.push((*shard, key));
                    }
                    ControlFlow::Continue(())
                },
            )?;
            // With the version that has come to light, because a later one might be beyond the time of the reads.
            for stored in deleted {
                tree.write(&[(stored, encode_value(None))]);
            }
        }
        Ok(lost)
    }
}

struct LossCheck<'a> {
    corrupt: &'a ReadView,
    spans: Vec<&'a KeySpan>,
    local_id: LocalShardId,
}

impl LossCheck<'_> {
    /// Returns whether a key with this stored value is outdated or incomplete.
    fn is_lost(&self, key: &Key, stored_value: &[u8]) -> bool {
        let prefix = |key: &Key| StoredKey::prefix(self.local_id, key);
        if self.is_unreadable(&prefix(key)) {
            return true;
        }
        let Ok(Some(datum)) = decode_value(&Bytes::copy_from_slice(stored_value)) else {
            return false;
        };
        let nodes = || datum.node_keys(key.keyspace).map(|node| prefix(&node));
        let (Some(first), Some(last)) = (nodes().next(), nodes().next_back()) else { return false };
        self.overlaps(&first, &last) && nodes().any(|node| self.is_unreadable(&node))
    }

    fn is_unreadable(&self, prefix: &[u8]) -> bool {
        self.overlaps(prefix, prefix) && self.corrupt.get(prefix, Timestamp::MAX).is_err()
    }

    fn overlaps(&self, first: &[u8], last: &[u8]) -> bool {
        self.spans.iter().any(|span| *span.0 <= *last && *first <= *span.1)
    }
}
