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
//! [`Node::sync_contact`] tells the group before it handles its timer, answers a request for a
//! vote, or hands its leadership over. With leases ([`lease`](super::lease)) it does so before
//! every message, because any of them may end what the group knows about its leader.

use alloc::vec::Vec;
use core::time::Duration;

use crate::id::{NodeId, ShardId};
use crate::node::{Node, TimerReason};
use crate::raft::Role;
use crate::time::Instant;

/// The silence after which a node is not expected to store anything soon: three times the usual
/// pause between two messages of members.
const REACH_MAX: Duration = Duration::from_secs(3);

impl Node {
    /// Returns whether another node has been silent for long.
    pub(in crate::node) fn is_out_of_reach(&self, node: NodeId) -> bool {
        let heard_at = self.links.get(&node).map(|link| link.heard_at.unwrap_or(self.started_at));
        node != self.config.id && heard_at.is_none_or(|at| self.now > at + REACH_MAX)
    }

    /// The silence of a leader's node after which its followers look for themselves.
    pub(super) fn signs_patience(&self) -> Duration {
        self.config.timings.election_min
    }

    /// The silence of a follower's node after which it does not count for a quorum: just longer
    /// than CheckQuorum allows.
    pub(super) fn answers_patience(&self) -> Duration {
        self.config.timings.election_max + Duration::from_nanos(1)
    }

    /// The time of the next check for silence.
    pub(in crate::node) fn contact_timeout(&self) -> Option<(Instant, TimerReason)> {
        let due =
            self.links.iter().filter_map(|(peer, link)| match (link.signs.due, link.answers.due) {
                (Some(signs), Some(answers)) => Some((signs.min(answers), *peer)),
                (signs, answers) => Some((signs.or(answers)?, *peer)),
            });
        due.min().map(|(at, peer)| (at, TimerReason::Contact(peer)))
    }

    /// Touches all groups for which a peer has become silent.
    pub(in crate::node) fn on_contact_timeout(&mut self) {
        let (signs, answers) = (self.signs_patience(), self.answers_patience());
        for (peer, link) in &mut self.links {
            if link.signs.has_fallen_silent(self.now, signs) {
                let follows = |shard: &ShardId| {
                    self.replicas.get(shard)?.group.leader().map(|it| it == *peer)
                };
                let followers = link.their_shards().filter(|shard| follows(shard) == Some(true));
                self.touched.extend(followers);
            }
            if link.answers.has_fallen_silent(self.now, answers) {
                self.touched.extend(link.leads().iter().map(|lead| lead.shard));
            }
        }
    }

    /// Touches the groups whose deadlines have come.
    pub(in crate::node) fn on_deadlines(&mut self) {
        let is_due = |(at, _): &&(Instant, ShardId)| *at <= self.now;
        let due = self.deadlines.iter().take_while(is_due).map(|(_, shard)| *shard);
        let due: Vec<_> = due.collect();
        self.touched.extend(due);
    }

    /// Tells the group of `shard` about the last contact with its leader or its followers, and
    /// whether it should be reluctant to lead.
    pub(in crate::node) fn sync_contact(&mut self, shard: ShardId) {
        let is_reluctant = self.is_reluctant();
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        let group = &mut replica.group;
        group.set_reluctant(is_reluctant);
        if group.role() == Role::Leader {
            for (peer, link) in &self.links {
                if let Some(at) = link.answered_at(shard) {
                    group.on_follower_alive(at, *peer);
                }
            }
        } else if let Some(leader) = group.leader()
            && let Some(link) = self.links.get(&leader)
            && let Some(at) = link.confirmed_at(shard, group.term())
        {
            group.heard_leader(at, leader, group.term());
        }
    }

    /// Returns whether a link would notice the silence that matters to the group of `shard`.
    pub(in crate::node) fn is_watched(&self, shard: ShardId) -> bool {
        let Some(replica) = self.replicas.get(&shard) else { return false };
        let (group, term) = (&replica.group, replica.group.term());
        match group.role() {
            Role::Leader => group.is_quorum(|voter: NodeId| {
                let is_answering = |link: &crate::node::Link| link.is_answering(shard, term);
                voter == self.config.id || self.links.get(&voter).is_some_and(is_answering)
            }),
            Role::Follower => {
                let link = group.leader().and_then(|leader| self.links.get(&leader));
                link.is_some_and(|link| link.is_leading(shard, term))
            }
            Role::PreCandidate | Role::Candidate => false,
        }
    }

    /// Files the deadline of a touched group, unless the group is watched. If the deadline has
    /// come, handles it.
    pub(in crate::node) fn file_deadline(&mut self, shard: ShardId) {
        let is_watched = self.is_watched(shard);
        // A replica may have been removed in this step.
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        let mut deadline = (!is_watched).then(|| replica.group.deadline());
        if deadline.is_some_and(|at| at <= self.now) {
            self.sync_contact(shard);
            let replica = self.replicas.get_mut(&shard).expect("it was just there");
            replica.group.on_timeout(self.now);
            // The step goes on with the effects, and files the next deadline.
            self.touched.insert(shard);
            deadline = None;
        }
        self.set_deadline(shard, deadline);
    }

    fn set_deadline(&mut self, shard: ShardId, deadline: Option<Instant>) {
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        let before = core::mem::replace(&mut replica.filed_deadline, deadline);
        if deadline != before {
            before.map(|at| self.deadlines.remove(&(at, shard)));
            deadline.map(|at| self.deadlines.insert((at, shard)));
        }
    }
}
