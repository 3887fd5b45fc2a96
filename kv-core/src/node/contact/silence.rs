//! Silence of leaders and followers, as the links notice it.
//!
//! A follower campaigns when its leader is silent, and a leader steps down when it reaches no
//! quorum. With a timer per group, a node with a thousand idle groups would do little else. But
//! heartbeats pass between nodes, so silence is noticed per node, too. A group is *watched* while a
//! link would notice the silence that matters to it:
//!
//! - a follower, while its leader's node asks for confirmations of a list with this leadership on
//!   it;
//! - a leader, while a quorum of its voters confirms a list with this leadership on it. CheckQuorum
//!   (thesis 6.2) remains a matter of each group: a group that is an exception, or has other
//!   members, is not watched even if the link is healthy.
//!
//! A watched group has no timer, and costs nothing while nothing happens to it. Whatever ends the
//! watch also touches the group in the same step, and then the group's own timer counts again:
//!
//! - a message, a request or a durable write for the group;
//! - silence of the leader's node for `election_min`: the follower then waits for the rest of its
//!   own random election timeout;
//! - silence of a follower's node for `election_max`: a leader without a quorum steps down;
//! - a list without the shard, or an answer in which it is an exception.
//!
//! A group must know about the last contact before it decides anything by it. So
//! `Core::sync_contact` tells the group before it handles its timer, answers a request for a
//! vote, or hands its leadership over. With [leases](crate::node::shared::leadership) it does so before
//! every message, because any of them may end what the group knows about its leader.

use alloc::vec::Vec;
use core::time::Duration;

use kv_types::id::{NodeId, ShardId};
use kv_types::time::Instant;

use crate::node::TimerReason;
use crate::node::shared::Core;
use crate::node::shared::link::Link;
use crate::raft::Role;

/// The silence of a leader's node after which its followers look for themselves.
pub(super) fn signs_patience(core: &Core) -> Duration {
    core.config.timings.election_min
}

/// The silence of a follower's node after which it does not count for a quorum: just longer
/// than CheckQuorum allows.
pub(super) fn answers_patience(core: &Core) -> Duration {
    core.config.timings.election_max + Duration::from_nanos(1)
}

/// The time of the next check for silence.
pub(crate) fn deadline(core: &Core) -> Option<(Instant, TimerReason)> {
    let due =
        core.links.iter().filter_map(|(peer, link)| match (link.signs.due, link.answers.due) {
            (Some(signs), Some(answers)) => Some((signs.min(answers), *peer)),
            (signs, answers) => Some((signs.or(answers)?, *peer)),
        });
    due.min().map(|(at, peer)| (at, TimerReason::Contact(peer)))
}

/// Touches all groups for which a peer has become silent.
pub(crate) fn on_timeout(core: &mut Core) {
    let (signs, answers) = (signs_patience(core), answers_patience(core));
    for (peer, link) in core.links.iter_mut() {
        if link.signs.has_fallen_silent(core.now, signs) {
            let follows =
                |shard: &ShardId| core.replicas.get(shard)?.group.leader().map(|it| it == *peer);
            let followers = link.their_shards().filter(|shard| follows(shard) == Some(true));
            let followers: Vec<ShardId> = followers.collect();
            if !followers.is_empty() {
                link.failures.note(core.now);
            }
            core.touched.extend(followers);
        }
        link.drop_ended_leads(|shard, term| {
            core.replicas.get(&shard).is_none_or(|replica| replica.group.term() > term)
        });
        if link.answers.has_fallen_silent(core.now, answers) && !link.leads().is_empty() {
            link.failures.note(core.now);
            core.touched.extend(link.leads().iter().map(|lead| lead.shard));
        }
    }
}

/// Touches the groups whose deadlines have come.
pub(crate) fn on_deadlines(core: &mut Core) {
    let is_due = |(at, _): &&(Instant, ShardId)| *at <= core.now;
    let due = core.deadlines.iter().take_while(is_due).map(|(_, shard)| *shard);
    let due: Vec<_> = due.collect();
    core.touched.extend(due);
}

/// Returns whether a link would notice the silence that matters to the group of `shard`.
pub(crate) fn is_watched(core: &Core, shard: ShardId) -> bool {
    let Some(replica) = core.replicas.get(&shard) else { return false };
    let (group, term) = (&replica.group, replica.group.term());
    match group.role() {
        Role::Leader => group.is_quorum(|voter: NodeId| {
            let is_answering = |link: &Link| link.is_answering(shard, term);
            voter == core.config.id || core.links.get(&voter).is_some_and(is_answering)
        }),
        Role::Follower => {
            let link = group.leader().and_then(|leader| core.links.get(&leader));
            link.is_some_and(|link| link.is_leading(shard, term))
        }
        Role::PreCandidate | Role::Candidate => false,
    }
}

/// Files the deadline of a touched group, unless the group is watched. If the deadline has
/// come, handles it.
pub(crate) fn file_deadline(core: &mut Core, shard: ShardId) {
    let is_watched = is_watched(core, shard);
    // A replica may have been removed in this step.
    let Some(replica) = core.replicas.get_mut(&shard) else { return };
    let mut deadline = (!is_watched).then(|| replica.group.deadline());
    if deadline.is_some_and(|at| at <= core.now) {
        core.sync_contact(shard);
        let replica = core.replicas.get_mut(&shard).expect("it was just there");
        replica.group.on_timeout(core.now);
        // The step goes on with the effects, and files the next deadline.
        core.touched.insert(shard);
        deadline = None;
    }
    set_deadline(core, shard, deadline);
}

fn set_deadline(core: &mut Core, shard: ShardId, deadline: Option<Instant>) {
    let Some(replica) = core.replicas.get_mut(&shard) else { return };
    let before = core::mem::replace(&mut replica.filed_deadline, deadline);
    if deadline != before {
        before.map(|at| core.deadlines.remove(&(at, shard)));
        deadline.map(|at| core.deadlines.insert((at, shard)));
    }
}
