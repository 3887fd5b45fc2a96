//! The decision of a meta leader to accept the removal or replacement of a member, which must leave every quorum.

use std::time::Duration;

use kv_core::node::{Node, ShardStatus};
use kv_core::raft::Role;
use kv_types::id::{NodeId, ShardId};
use kv_types::plan::{self, Change, Move};
use kv_types::time::Instant;
use kv_types::wire::AdminRequest;

use super::peers::Peers;
use super::rule::Verdict;

/// The silence after which a node counts as unreachable.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The change that a request asks for, unless it is forced.
pub(super) fn unforced_change(request: &AdminRequest) -> Option<Change> {
    match *request {
        AdminRequest::RemoveNode { id, force: false } => Some(Change::Remove { id }),
        AdminRequest::ReplaceNode { old, new, force: false } => Some(Change::Replace { old, new }),
        _ => None,
    }
}

/// Judges a change that the node has proposed in the last step.
pub(super) fn on_proposed((now, node): (Instant, &Node), change: Change, peers: &Peers) -> Verdict {
    let leads = |it: &ShardStatus| (it.shard, it.role) == (ShardId::META, Role::Leader);
    let Some(map) = node.map().filter(|_| node.status().shards.iter().any(leads)) else {
        return Ok(());
    };
    let is_reachable = |voter: &&NodeId| {
        **voter == node.identity().node
            || peers.get(**voter).heard_at.is_some_and(|at| now <= at + SILENCE_MAX)
    };
    for Move { shard, from, to } in
        plan::plan_with_zones(map, node.zones(), change).unwrap_or_default()
    {
        for voters in [from, to] {
            require!(
                Membership,
                2 * voters.iter().filter(is_reachable).count() > voters.len(),
                "accepts {change:?}, although it reaches no majority of {voters:?} in {shard}"
            );
        }
    }
    Ok(())
}
