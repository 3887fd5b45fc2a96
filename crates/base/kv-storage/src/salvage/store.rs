//! One log and tree of a salvaged directory, brought as far as their corruption allows.

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_types::id::{Incarnation, ShardId};
use kv_types::op::Key;
use kv_types::storage::StorageDamage;

use super::Loss;
use crate::causes::chain;
use crate::engine::{Abandon, ClosedEngine, Engine, damage_of};
use crate::log;
use crate::lsm::{TreeError, TreeOptions};
use crate::mutants::Mutants;
use crate::store::recovered;
use crate::vfs::Vfs;

/// The applied state of a copy.
#[derive(Debug)]
pub(super) struct Store {
    pub(super) engine: Engine,
    /// The keys whose newest versions were in corrupt blocks, as far as their names are known.
    pub(super) lost_keys: Vec<(ShardId, Key)>,
    /// The entries that could not be read or applied.
    pub(super) losses: Vec<Loss>,
}

impl Store {
    /// Opens a copy, and applies all entries of its log.
    pub(super) fn open(vfs: Arc<dyn Vfs>, incarnation: Incarnation) -> Result<Self, StorageDamage> {
        let options = TreeOptions::new(incarnation.0);
        let unreadable = |source| damage_of(TreeError::Read { file: "wal-*.log".into(), source });
        let log = log::check(&*vfs, incarnation).map_err(unreadable)?;
        let losses: Vec<Loss> =
            log.errors.iter().take(1).map(|error| Loss::Log(chain(error))).collect();
        let engine = ClosedEngine::read(vfs, options).and_then(Engine::open_closed);
        let mut store = Self { engine: engine.map_err(damage_of)?, lost_keys: Vec::new(), losses };
        store.engine.abandon_all(Abandon::OnCopy, &mut store.lost_keys).map_err(damage_of)?;
        let held = store.engine.held();
        for (shard, group) in log.groups {
            if store.engine.is_evicted(shard) {
                continue;
            }
            let own = held.get(&shard).map(|held| (shard, *held)).into_iter().collect();
            match recovered::join(BTreeMap::from([(shard, group)]), &own, Mutants::NONE) {
                Ok(mut joined) => {
                    let group = joined.groups.remove(&shard).filter(|group| !group.is_removed);
                    let entries = (shard, &group.unwrap_or_default().entries[..]);
                    let result =
                        store.engine.replay(entries, Abandon::OnCopy, &mut store.lost_keys);
                    store.losses.extend(result.err().map(|damage| Loss::Writes(shard, damage)));
                }
                Err(damage) => store.losses.push(Loss::Writes(shard, damage)),
            }
        }
        Ok(store)
    }
}
