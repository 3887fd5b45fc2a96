//! One log and tree of a salvaged directory, brought as far as their corruption allows.

use std::collections::BTreeMap;
use std::slice;
use std::sync::Arc;

use kv_types::id::{Incarnation, LogIndex, ShardId};
use kv_types::storage::{Entry, StorageDamage, StorageReply};

use super::Loss;
use crate::causes::chain;
use crate::engine::{ClosedEngine, Engine, damage_of};
use crate::log;
use crate::lsm::{TreeError, TreeOptions};
use crate::mutants::Mutants;
use crate::store::recovered;
use crate::vfs::Vfs;

/// The applied state of a copy.
#[derive(Debug)]
pub(super) struct Store {
    pub(super) engine: Engine,
    pub(super) vfs: Arc<dyn Vfs>,
    pub(super) options: TreeOptions,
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
        let mut store = Self { engine: open_engine(&vfs, options)?, vfs, options, losses };
        let held = store.engine.held();
        for (shard, group) in log.groups {
            let own = held.get(&shard).map(|held| (shard, *held)).into_iter().collect();
            match recovered::join(BTreeMap::from([(shard, group)]), &own, Mutants::NONE) {
                Ok(mut joined) => {
                    let group = joined.groups.remove(&shard).filter(|group| !group.is_removed);
                    store.replay(shard, &group.unwrap_or_default().entries)?;
                }
                Err(damage) => store.losses.push(Loss::Writes(shard, damage)),
            }
        }
        Ok(store)
    }

    /// Applies the entries of a shard up to the first one that needs a corrupt block. To go on without that block would
    /// compute wrong values.
    fn replay(&mut self, shard: ShardId, entries: &[Entry]) -> Result<(), StorageDamage> {
        if let Err((index, damage)) = self.apply(shard, entries) {
            // The entry may be half applied, and the engine has given up.
            self.engine = open_engine(&self.vfs, self.options)?;
            let before: usize = entries.partition_point(|entry| entry.id.index < index);
            self.apply(shard, &entries[..before]).map_err(|(_, damage)| damage)?;
            self.losses.push(Loss::Writes(shard, damage));
        }
        // So that a failure in another shard does not take this one back.
        self.engine.flush().map(drop).map_err(damage_of)
    }

    fn apply(
        &mut self,
        shard: ShardId,
        entries: &[Entry],
    ) -> Result<(), (LogIndex, StorageDamage)> {
        let applied: LogIndex = self.engine.applied(shard).index;
        for entry in entries.iter().filter(|entry| entry.id.index > applied) {
            match self.engine.apply(shard, slice::from_ref(entry)) {
                StorageReply::Damaged(damage) | StorageReply::Interrupted(damage) => {
                    return Err((entry.id.index, damage));
                }
                _ => self.engine.check_not_stalled(shard).map_err(|it| (entry.id.index, it))?,
            }
        }
        Ok(())
    }
}

fn open_engine(vfs: &Arc<dyn Vfs>, options: TreeOptions) -> Result<Engine, StorageDamage> {
    ClosedEngine::read(Arc::clone(vfs), options).and_then(Engine::open_closed).map_err(damage_of)
}
