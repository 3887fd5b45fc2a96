//! Requests of a careless operator that are wrong, or come at a bad time.

use kv_types::cluster::ClusterMap;
use kv_types::id::NodeId;
use kv_types::wire::AdminRequest;

use crate::engine::{Draw as _, Rng, Violation};

/// An id that no run gives to a node.
const STRANGER: NodeId = NodeId(1_000_000);

/// A request that no change needs.
#[derive(Debug)]
pub(super) struct Blunder {
    pub(super) request: AdminRequest,
    /// True if the cluster must refuse it, however old the operator's map is.
    is_wrong: bool,
}

impl Blunder {
    pub(super) fn draw(map: &ClusterMap, rng: &mut Rng) -> Self {
        let member: NodeId = map.members[rng.index(map.members.len())].id;
        let gone: NodeId =
            map.removed.get(rng.index(map.removed.len() + 1)).map_or(STRANGER, |node| node.id);
        let leaving: NodeId =
            map.members.iter().map(|node| node.id).find(|id| !map.is_active(*id)).unwrap_or(gone);
        let (shard, force) = (map.shards[rng.index(map.shards.len())].shard, rng.chance(500_000));
        let (request, is_wrong): (AdminRequest, bool) = match rng.below(12) {
            0 => (AdminRequest::RemoveNode { id: STRANGER, force }, true),
            1 => (AdminRequest::ReplaceNode { old: member, new: member, force }, true),
            2 => (AdminRequest::ReplaceNode { old: member, new: leaving, force }, true),
            3 => (AdminRequest::SetReplicas { count: 2 * rng.below(3) as u32 }, true),
            4 => (AdminRequest::TransferLeader { shard, to: STRANGER }, true),
            5 => (AdminRequest::RemoveNode { id: leaving, force }, false),
            6 => (AdminRequest::SetReplicas { count: 3 + 2 * rng.below(2) as u32 }, false),
            7 => (AdminRequest::Upgrade, false),
            _ => (AdminRequest::TransferLeader { shard, to: member }, false),
        };
        Self { request, is_wrong }
    }

    /// The cluster says that it has carried the request out.
    pub(super) fn on_accepted(self) -> Result<(), Violation> {
        match self.is_wrong {
            true => Err(Violation {
                check: "changes",
                detail: format!("{:?} was not rejected", self.request),
            }),
            false => Ok(()),
        }
    }
}
