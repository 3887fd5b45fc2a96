//! Handing leaderships to the nodes that should have them.
//!
//! A node with a full disk is a bad leader: it refuses every write that takes space, although the
//! others have room. So it hands over all its leaderships, that of the meta group too, as soon as
//! it notices. A node with a slow disk does the same after a moment, and a node that finds its data
//! damaged does it in the step in which it falls silent. Leaderships are handed over by Raft's
//! transfer, so the successor must have caught up.
//!
//! - A node with a full disk chooses no successor with a full disk, and a node with a slow disk
//!   none with a slow one. If all disks are equally bad, the leader goes on; with full disks it
//!   serves reads and deletes.
//! - If the chosen node does not take over, another one is asked next.
//! - A node with a bad disk campaigns later than others
//!   ([`Group::set_reluctant`](crate::raft::Group::set_reluctant)). If it is elected all the same,
//!   because only it has all committed entries, it hands over once another node has them.
//!
//! A healthy node hands its leaderships to the voters that the map prefers: one shard at a time,
//! and only while no leader is silent.

use alloc::vec::Vec;
use core::time::Duration;

use crate::id::{NodeId, ShardId};
use crate::node::shared::Core;
use crate::node::shared::leadership::Given;
use crate::node::shared::replica::Replica;
use crate::wire::{PeerMessage, RaftMessage};

/// The age from which a leadership is handed to the preferred voter. Elections settle first, and a
/// node that fails again and again, or is half cut off, does not get its leaderships back at once.
const PREFERENCE_PAUSE: Duration = Duration::from_secs(300);
/// The age from which a slow disk ends a leadership: there may be no better successor.
const SLOW_PAUSE: Duration = Duration::from_secs(2);
/// The number of heartbeats for which a disk must have been slow. Meanwhile the others report
/// whether their disks are slow, too.
const COMPARE_HEARTBEATS: u32 = 3;

/// Once per heartbeat, and when the disk becomes full: hands leaderships to the nodes that
/// should have them.
pub(crate) fn balance_leaders(core: &mut Core) {
    if core.disk.lacks_room() {
        hand_over(core, Duration::ZERO);
    } else if core.disk.is_slow(core.now) {
        let patience = core.config.timings.heartbeat * COMPARE_HEARTBEATS;
        if core.disk.was_slow_for(core.now, patience) {
            hand_over(core, SLOW_PAUSE);
        }
    } else if !core.is_unfit() {
        follow_preference(core);
    }
}

/// Hands over the leaderships that are at least so old.
fn hand_over(core: &mut Core, at_least: Duration) {
    let mut given = Given::new();
    for shard in led_since(core, at_least) {
        core.sync_contact(shard);
        let Some(to) = core.successor(shard, &given) else { continue };
        let replica = core.replicas.get_mut(&shard).expect("the shard was just listed");
        if replica.group.transfer(core.now, to).is_ok() {
            replica.asked = Some((to, core.now));
            *given.entry(to).or_default() += 1;
            core.touched.insert(shard);
        }
    }
}

/// Hands a leadership to the voter that the map prefers, unless that voter has it already.
fn follow_preference(core: &mut Core) {
    let preferred = |shard: &ShardId| Some((*shard, core.map.as_ref()?.entry(*shard)?.leader?));
    let shards = led_since(core, PREFERENCE_PAUSE);
    let wish = shards.iter().filter_map(preferred).find(|(_, to)| *to != core.config.id);
    let Some((shard, to)) = wish else { return };
    core.sync_contact(shard);
    if !core.links.get(&to).is_some_and(|link| link.is_unfit || link.is_full)
        && let Some(replica) = core.replicas.get_mut(&shard)
        && !replica.group.configuration().is_joint()
        && replica.group.holds_committed(to)
    {
        // A voter that cannot lead now may be able to at the next heartbeat.
        let _ = replica.group.transfer(core.now, to);
        core.touched.insert(shard);
    }
}

/// The last messages of a leader whose data are damaged: they tell the best voter of each shard
/// to campaign at once. They promise nothing and depend on no stored data, because the receiver
/// must be elected as usual.
pub(crate) fn last_wishes(core: &mut Core) -> Vec<(NodeId, PeerMessage)> {
    let mut given = Given::new();
    let mut wishes = Vec::new();
    for shard in led_since(core, Duration::ZERO) {
        core.sync_contact(shard);
        let term = core.replicas.get(&shard).map(|replica| replica.group.term());
        if let (Some(to), Some(term)) = (core.successor(shard, &given), term) {
            *given.entry(to).or_default() += 1;
            let message = RaftMessage::Transfer { term };
            wishes.push((to, PeerMessage::Raft { shard, message }));
        }
    }
    wishes
}

/// The shards that this node has led for at least so long.
fn led_since(core: &Core, at_least: Duration) -> Vec<ShardId> {
    let is_settled =
        |replica: &Replica| replica.is_leader() && core.now >= replica.role_since + at_least;
    let led = core.replicas.iter().filter(|(_, replica)| is_settled(replica));
    led.map(|(shard, _)| *shard).collect()
}
