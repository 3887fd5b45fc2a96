//! The applied state of a node that [goes on alone](crate::recovery).

use kv_types::cluster::ClusterMap;
use kv_types::id::ShardId;
use kv_types::machine::Machine;

use super::Engine;
use crate::lsm::TreeError;

impl Engine {
    /// Makes each shard the sole replica that `map` says, in one durable step. Like an installed snapshot, that makes
    /// the next opening reset the logs.
    ///
    /// # Errors
    /// Those of [`Engine::flush`].
    pub(crate) fn continue_alone(&mut self, map: &ClusterMap) -> Result<(), TreeError> {
        let others = self.state.shards.iter().filter(|(shard, _)| **shard != ShardId::META);
        let others: Vec<Machine> = others.map(|(_, state)| state.machine.clone()).collect();
        for entry in &map.shards {
            let state = self.state.shard_or_new(entry.shard);
            state.machine.continue_alone(entry);
            if entry.shard == ShardId::META {
                state.machine.govern_alone(map.clone(), &others);
            }
            state.installed = state.machine.applied();
        }
        self.flush().map(drop)
    }
}
