//! The placement after nodes were added or removed, and the moves that lead to it.
//!
//! [`place`](super::place) could place the shards on the new set of nodes from scratch. But the
//! bound makes the places of shards depend on each other, so one more node would also shift shards
//! that need not move. So each change starts from the present placement, in this order:
//!
//! 1. replicas on nodes that stay are kept;
//! 2. replicas of nodes that left are placed anew, on the walk of each shard;
//! 3. a node that is new, or far too small, gets its share, from the most loaded;
//! 4. a node that is still above the bound gives replicas to the least loaded ones.
//!
//! A node that holds nothing gets its whole fair share, rounded down. Any other node stays as it is
//! if its load is between half the fair share and the bound. To even out such loads would move
//! replicas for little gain, and the first placement on many nodes leaves some at three quarters.
//! Step 2 serves nodes that want more first, so a node that replaces another takes its replicas and
//! nothing else moves. Steps 3 and 4 move the shards whose walk meets the taker soonest, which are
//! those that the ring alone would give it.
//!
//! The result is stable. Step 3 takes only from nodes above the fair share, so none of them becomes
//! too small, and step 4 only from nodes above the bound. Afterwards no node needs either step, so
//! a second call with the same nodes changes nothing.
//!
//! **What this leaves out:** the moves of the data. The result is the final place of the replicas.
//! If the nodes change before it is reached, the next change starts from this result, not from the
//! actual places of the replicas. Otherwise a new node that had got only half of its share would
//! keep no more than that.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::layout::Layout;
use crate::id::{NodeId, ShardId};
use crate::tables::SortedMap;

/// The placement on `nodes` that moves little of `current`, which was on other nodes: a pure
/// function, for which the order of neither nodes nor shards matters.
///
/// - Each shard has `min(replica_count, nodes)` distinct voters: those that it keeps, in their
///   order, then the new ones.
/// - No node holds more than `ceil(1.25 * shard_count * replica_count / nodes)` replicas, and none
///   less than half of the fair share, rounded down.
/// - With the same nodes again, nothing changes.
/// - The meta group keeps its voters as long as they are members.
pub fn rebalance(
    current: &[(ShardId, Vec<NodeId>)],
    nodes: &[NodeId],
    shard_count: u32,
    replica_count: u32,
) -> Vec<(ShardId, Vec<NodeId>)> {
    let nodes: BTreeSet<_> = nodes.iter().copied().collect();
    let mut layout = Layout::new(&nodes, shard_count, replica_count);
    let mut meta: &[NodeId] = &[];
    for (shard, voters) in current {
        match shard.0 {
            0 => meta = voters,
            number if number <= shard_count => layout.keep(*shard, voters),
            _ => {}
        }
    }
    let wanted = wanted(&layout);
    layout.fill(&wanted);
    layout.pull(&wanted);
    layout.shed();
    layout.into_placement(meta)
}

/// The least that each node shall hold, at most its fair share.
fn wanted(layout: &Layout) -> SortedMap<NodeId, usize> {
    let share = layout.fair_share();
    let least = |load: usize| if load == 0 { share } else { share / 2 };
    layout.load().iter().map(|(node, load)| (*node, least(*load))).collect()
}

/// The change of one shard's voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The shard.
    pub shard: ShardId,
    /// The nodes that get a replica, in the order in which the target names them. Each costs a copy
    /// of the shard.
    pub added: Vec<NodeId>,
    /// The nodes that give their replica up, in the order in which the current placement names
    /// them.
    pub removed: Vec<NodeId>,
}

/// The changes that lead from `current` to `target`: the groups whose voters differ, in order. A
/// group that is missing in one of the two has no voters there. The order of voters does not
/// matter.
pub fn moves(current: &[(ShardId, Vec<NodeId>)], target: &[(ShardId, Vec<NodeId>)]) -> Vec<Move> {
    let voters_of = |placement: &[(ShardId, Vec<NodeId>)]| -> SortedMap<_, _> {
        placement.iter().cloned().collect()
    };
    let (current, target) = (voters_of(current), voters_of(target));
    let none = Vec::new();
    let shards: BTreeSet<_> = current.keys().chain(target.keys()).copied().collect();
    let changes = shards.into_iter().map(|shard| {
        let (old, new) =
            (current.get(&shard).unwrap_or(&none), target.get(&shard).unwrap_or(&none));
        Move { shard, added: missing_in(old, new), removed: missing_in(new, old) }
    });
    changes.filter(|change| !(change.added.is_empty() && change.removed.is_empty())).collect()
}

fn missing_in(here: &[NodeId], nodes: &[NodeId]) -> Vec<NodeId> {
    nodes.iter().copied().filter(|node| !here.contains(node)).collect()
}
