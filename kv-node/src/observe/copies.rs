//! Notices to operators about shards with too few copies.

use kv_types::availability::{Remedy, few_copies_with_zones};
use kv_types::cluster::ClusterMap;
use kv_types::id::NodeId;
use kv_types::zones::Zones;

/// The last notice, so that a change of the map repeats nothing.
#[derive(Debug, Default)]
pub(crate) struct CopiesNotice {
    told: Option<(usize, Remedy)>,
}

impl CopiesNotice {
    /// Logs whether the shards of a map have enough copies to survive the loss of a node, if that
    /// has changed.
    pub(crate) fn look(&mut self, me: NodeId, map: &ClusterMap, zones: &Zones) {
        let few = few_copies_with_zones(map, Some(zones));
        let found = few.as_ref().map(|few| (few.copies, few.remedy));
        if found == self.told {
            return;
        }
        self.told = found;
        match few {
            Some(few) => tracing::warn!("{me}: {few}"),
            None => {
                tracing::info!(
                    "{me}: every shard has enough replicas to survive the loss of a node"
                )
            }
        }
    }
}
