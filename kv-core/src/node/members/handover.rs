//! Handing leaderships to the nodes that should have them.
//!
//! A node with a full disk is a bad leader: it refuses every write that takes space, although the
//! others have room. So it hands over all its leaderships, that of the meta group too, as soon as
//! it notices. So does a node that is shutting down or responds much more slowly than a peer, and after a moment
//! one with a stalled disk. A node that finds its data damaged does it
//! in the step in which it falls silent. Leaderships are handed over by Raft's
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
//! A healthy node hands each leadership to its *place*: the leader of the meta group if that is a voter of the shard
//! and the leaders are not [spread](super::spreading), else the voter that the map prefers. It does so a few shards at
//! a time, only while no leader is silent, and not to a node that has [failed](crate::node::shared::failures) lately.
//! The meta leadership itself moves into the preferred zone, if there is one.

use alloc::vec::Vec;
use core::time::Duration;

use kv_types::id::{NodeId, ShardId};
use kv_types::time::Instant;
use kv_types::wire::{PeerMessage, RaftMessage};

use super::spreading::Spreading;
use crate::node::shared::Core;
use crate::node::shared::leadership::Given;
use crate::node::shared::link::Link;
use crate::node::shared::replica::Replica;
use crate::raft::Role;

/// The time for which a leadership stays where an operator has put it.
const CHOICE_PAUSE: Duration = Duration::from_secs(300);
/// The age, in pauses of leaders, up to which a leadership waits for a moment at which it aborts no transaction.
const TRANSACTION_PAUSES: u32 = 6;
/// The number of heartbeats in which a node can hand all its shards over. Writes to a shard wait meanwhile.
const HANDOVER_HEARTBEATS: usize = 32;
/// The age from which a slow disk ends a leadership: there may be no better successor.
const SLOW_PAUSE: Duration = Duration::from_secs(2);
/// The number of heartbeats for which a disk must have been slow. Meanwhile the others report
/// whether their disks are slow, too.
const COMPARE_HEARTBEATS: u32 = 3;

/// Once per heartbeat, and when this node becomes a bad leader: hands leaderships to the nodes that
/// should have them.
pub(crate) fn balance_leaders(core: &mut Core, spreading: &Spreading) {
    if core.disk.lacks_room() || core.is_stopping {
        hand_over(core, led_since(core, Duration::ZERO));
    } else if core.disk.keeps_stalling(core.now) {
        let patience = core.config.timings.heartbeat * COMPARE_HEARTBEATS;
        if core.disk.was_slow_for(core.now, patience) {
            hand_over(core, led_since(core, SLOW_PAUSE));
        }
    } else if core.faster_peer.is_some() {
        // An operator may want a leader near its clients, however far that is from the other nodes.
        let mut shards: Vec<ShardId> = led_since(core, SLOW_PAUSE);
        shards.retain(|shard| {
            core.replicas.get(shard).is_some_and(|replica| core.now >= replica.kept_until)
        });
        hand_over(core, shards);
    } else if !core.is_unfit() && have_handovers_ended(core) {
        move_to_places(core, spreading.is_spread(core.now));
    }
}

/// Returns whether a stopping node leads nothing that a peer could take, and can name its successors to clients.
pub(crate) fn has_handed_over(core: &Core) -> bool {
    let recently: Instant = core.now - core.config.timings.election_min / 2;
    let could_lead = |voter: &NodeId| {
        let link: Option<&Link> = core.links.get(voter);
        link.is_some_and(|link| {
            !link.is_unfit && link.failures.is_back() && link.heard_at > Some(recently)
        })
    };
    core.replicas.iter().all(|(shard, Replica { group, .. })| match group.role() {
        Role::Leader => !group.configuration().voters.iter().any(could_lead),
        // The successor may need this node's vote.
        Role::Follower => !core.awaits_successor(*shard),
        Role::PreCandidate => true,
        Role::Candidate => false,
    })
}

fn hand_over(core: &mut Core, shards: Vec<ShardId>) {
    let mut given = Given::new();
    for shard in shards {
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

/// Returns whether no handover is under way. One that did not happen has held writes up, and so counts as a failure of
/// the node that was asked.
fn have_handovers_ended(core: &mut Core) -> bool {
    let mut have_ended: bool = true;
    for replica in core.replicas.values_mut().filter(|replica| replica.is_leader()) {
        let Some((to, at)) = replica.asked.filter(|(_, at)| *at >= replica.role_since) else {
            continue;
        };
        have_ended = false;
        if core.now >= at + core.config.timings.election_min * 2 {
            replica.asked = None;
            core.links.get_mut(&to).into_iter().for_each(|link| link.failures.note(core.now));
        }
    }
    have_ended
}

/// Hands some leaderships to their places.
fn move_to_places(core: &mut Core, is_spread: bool) {
    let (now, pause) = (core.now, core.config.leader_pause);
    let is_fit = |link: &Link| {
        planted!(MovedToFailedNode, return !link.is_unfit && !link.is_full);
        !link.is_unfit && !link.is_full && link.failures.are_past(now, pause)
    };
    let mut age_min: Duration = pause;
    planted!(MovedBeforePause, age_min = Duration::ZERO);
    let mut count_left: usize = core.replicas.len().div_ceil(HANDOVER_HEARTBEATS);
    for shard in led_since(core, age_min) {
        let to: Option<NodeId> = place_of(core, shard, is_spread);
        let Some(to) = to.filter(|to| core.links.get(to).is_some_and(is_fit)) else { continue };
        core.sync_contact(shard);
        let replica = core.replicas.get_mut(&shard).expect("the shard was just listed");
        // A voter that cannot lead now may be able to at the next heartbeat.
        if replica.group.transfer(now, to).is_ok() {
            replica.asked = Some((to, now));
            core.touched.insert(shard);
            count_left -= 1;
            if count_left == 0 {
                return;
            }
        }
    }
}

/// The node that should lead a shard of this one; none if the leadership should stay.
fn place_of(core: &Core, shard: ShardId, is_spread: bool) -> Option<NodeId> {
    let (replica, map) = (core.replicas.get(&shard)?, core.map.as_ref()?);
    let configuration = replica.group.configuration();
    let is_young: bool =
        core.now < replica.role_since + core.config.leader_pause * TRANSACTION_PAUSES;
    let would_abort: bool = is_young && !replica.locking.active.is_empty();
    // The next leader would start the snapshot over, which can cost gigabytes.
    let sends_snapshot: bool = !replica.group.needs_snapshot(core.now).is_empty();
    let mut is_operators_choice: bool = core.now < replica.kept_until;
    planted!(OperatorChoiceIgnored, is_operators_choice = false);
    if sends_snapshot || would_abort || is_operators_choice || configuration.is_joint() {
        return None;
    }
    let preferred: Option<NodeId> = map.entry(shard)?.leader;

    let center: NodeId = if core.is_meta_leader() { core.config.id } else { core.meta_leader()? };
    if shard == ShardId::META && !core.zones().is_preferred(center) {
        planted!(PreferredZoneIgnored, return None);
        // Any running voter there will do, in case the one that the map names is down.
        let mut voters = replica.group.successors(core.now);
        if let Some(voter) = voters.find(|it| core.zones().is_preferred(*it) && map.is_active(*it))
        {
            return Some(voter);
        }
    }
    // All others would follow the meta group, so it stays as long as its node does.
    let is_at_center: bool =
        shard == ShardId::META || (!is_spread && configuration.voters.contains(&center));
    if is_at_center && map.is_active(center) { Some(center) } else { preferred }
}

/// An operator has chosen this node as the leader of a shard.
pub(super) fn keep(core: &mut Core, shard: ShardId) {
    if let Some(replica) = core.replicas.get_mut(&shard) {
        replica.kept_until = core.now + CHOICE_PAUSE;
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
