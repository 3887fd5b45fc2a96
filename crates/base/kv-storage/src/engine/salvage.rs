//! Making a copy readable by giving up all of its corrupt blocks.
//!
//! Lost keys then read as absent. None shows an older value, and no collection shows a part of itself.

use std::ops::ControlFlow;

use bytes::Bytes;
use kv_types::id::{ShardId, Timestamp};
use kv_types::machine::{ReadView as _, StoredKey, decode_value, encode_value};
use kv_types::op::Key;
use kv_types::wire::repair::CorruptRange;

use super::Engine;
use super::abandon::Abandon;
use super::reading::ShardView;
use crate::lsm::{Scan, Tree, TreeError};

impl Engine {
    /// Gives up the corrupt blocks that [`Engine::abandon_all`] has left, and deletes the keys that depend on them.
    /// Returns all lost ranges. `keys` gets the
    /// lost keys whose names are known, and loses those that a put has brought back.
    ///
    /// # Errors
    /// [`TreeError`]. *The directory is of no further use.*
    pub(crate) fn accept_losses(
        &mut self,
        keys: &mut Vec<(ShardId, Key)>,
    ) -> Result<Vec<CorruptRange>, TreeError> {
        while self.abandon_now(Abandon::Finally, keys)? {}
        let tree: &mut Tree = self.tree.as_mut().ok_or(TreeError::Poisoned)?;
        let mut all: Vec<CorruptRange> = Vec::new();
        for (shard, state) in self.state.shards.iter_mut() {
            if state.machine.lost().is_empty() {
                continue;
            }
            let view = ShardView::new(tree, state.local_id);
            let exists =
                |key: &Key| matches!(view.newest(key, Timestamp::MAX), Ok(Some((_, Some(_)))));
            keys.retain(|(of, key)| of != shard || !exists(key));
            let (from, to) = (state.local_id.0.to_be_bytes(), (state.local_id.0 + 1).to_be_bytes());
            let mut incomplete: Vec<(Vec<u8>, Key)> = Vec::new();
            let scan = Scan { from: &from, to: Some(&to), at: Timestamp::MAX };
            tree.view().scan_with(scan, |stored, value| {
                if let Ok((_, key, _)) = StoredKey(stored.into()).decode()
                    && let Ok(Some(datum)) = decode_value(&Bytes::copy_from_slice(value))
                    && state.machine.lacks_node(&view, &key, datum).unwrap_or(true)
                {
                    incomplete.push((stored.into(), key));
                }
                ControlFlow::Continue(())
            })?;
            for (stored, key) in incomplete {
                // With its own version, because a later one might be beyond the time of the reads.
                tree.write(&[(stored, encode_value(None))]);
                keys.push((*shard, key));
            }
            all.extend(state.machine.forget_losses());
        }
        Ok(all)
    }
}
