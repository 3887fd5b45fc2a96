//! Replacing a leader that still sends heartbeats, but is too slow to notice that it should step down.
//!
//! 1. Followers time the leader's responses to pings, which travel in the frames of heartbeats.
//! 2. A follower that gets no prompt response for three election timeouts asks its peers whether they agree.
//! 3. If a quorum agrees promptly, which shows that the network is not to blame, the follower ignores that leader for
//!    a while. An ordinary election follows.
//!
//! Ignoring a message is the same as losing it, so this cannot affect safety, not even with leases.
//!
//! **May touch:** the failures of a link; the outbox.

use alloc::collections::BTreeSet;
use core::time::Duration;

use kv_types::id::NodeId;
use kv_types::time::Instant;
use kv_types::wire::{PeerMessage, RaftMessage, WatchdogMessage};

use super::Backoff;
use crate::node::shared::Core;
use crate::node::{Event, Output};
use crate::tables::SortedMap;

/// The pings, and if necessary the complaints, per election timeout.
const PINGS_PER_TIMEOUT: u32 = 4;
/// The election timeouts without a prompt response after which a follower complains.
const TIMEOUTS_MAX: u32 = 3;

/// What a follower knows about one process of a leader.
#[derive(Debug, Default)]
struct Watched {
    boot: u64,
    /// The last prompt response, or the start of the watch.
    prompt_at: Instant,
    ping_at: Instant,
    complain_at: Instant,
    /// The peers that have agreed with the last complaint.
    agreeing: BTreeSet<NodeId>,
    ignored_until: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct Watchdog {
    leaders: SortedMap<NodeId, Watched>,
    /// As leader: the last ping of each follower, for the next heartbeat.
    pings: SortedMap<NodeId, u64>,
    /// Overload would follow the leadership to the next node, so replacements become rarer each time.
    backoff: Backoff,
    next_at: Instant,
}

fn send(core: &mut Core, to: NodeId, message: WatchdogMessage) {
    core.outbox.send(to, PeerMessage::Watchdog(message));
}

fn age(core: &Core, stamp: u64) -> Duration {
    core.now.saturating_since(Instant::from_nanos(stamp))
}

impl Watchdog {
    /// As leader: responds to the pings.
    pub(crate) fn on_heartbeat(&mut self, core: &mut Core) {
        for (peer, stamp) in core::mem::take(&mut self.pings).iter() {
            if core.links.get(peer).is_some_and(|link| !link.leads().is_empty()) {
                send(core, *peer, WatchdogMessage::Pong { stamp: *stamp });
            }
        }
    }

    /// A process of a leader has asked for a confirmation.
    pub(crate) fn on_confirm(&mut self, core: &mut Core, from: NodeId, boot: u64) {
        if self.leaders.get(&from).is_none_or(|leader| leader.boot != boot) {
            self.leaders.retain(|peer, _| core.links.contains_key(peer));
            self.leaders.insert(from, Watched { boot, prompt_at: core.now, ..Watched::default() });
        }
        let Some(leader) = self.leaders.get_mut(&from).filter(|it| core.now >= it.ping_at) else {
            return;
        };
        leader.ping_at = core.now + core.config.timings.election_min / PINGS_PER_TIMEOUT;
        send(core, from, WatchdogMessage::Ping { stamp: core.now.as_nanos() });
    }

    /// Judges a peer at each of its frames, before the link has noted that frame.
    pub(crate) fn on_frame(&mut self, core: &mut Core, from: NodeId) {
        let Some(leader) = self.leaders.get_mut(&from) else { return };
        let (now, timings) = (core.now, core.config.timings);
        if now < leader.prompt_at + timings.election_min || now < leader.complain_at {
            return;
        }
        // Elections take care of silence.
        let heard_at = core.links.get(&from).and_then(|link| link.heard_at);
        let was_silent = heard_at.is_none_or(|at| now >= at + timings.election_max);
        if was_silent || !core.replicas.values().any(|it| it.group.leader() == Some(from)) {
            leader.prompt_at = now;
        } else if leader.is_late(core) && now >= self.next_at {
            leader.complain_at = now + timings.election_min / PINGS_PER_TIMEOUT;
            leader.agreeing.clear();
            let complaint = WatchdogMessage::Complain { leader: from, stamp: now.as_nanos() };
            for peer in core.links.keys().filter(|peer| **peer != from) {
                core.outbox.send(*peer, PeerMessage::Watchdog(complaint));
            }
        }
    }

    /// Returns true for a message by which a leader that is being replaced would stay in office or return to it.
    pub(crate) fn ignores(&self, core: &Core, from: NodeId, message: &PeerMessage) -> bool {
        core.now < self.next_at
            && self.leaders.get(&from).is_some_and(|leader| core.now < leader.ignored_until)
            && matches!(
                message,
                PeerMessage::Confirm { .. }
                    | PeerMessage::Raft {
                        message: RaftMessage::Append { .. } | RaftMessage::Vote { .. },
                        ..
                    }
            )
    }

    pub(crate) fn on_message(&mut self, core: &mut Core, from: NodeId, message: WatchdogMessage) {
        let timeout = core.config.timings.election_min;
        match message {
            WatchdogMessage::Ping { stamp } => _ = self.pings.insert(from, stamp),
            WatchdogMessage::Pong { stamp } => {
                let Some(leader) = self.leaders.get_mut(&from) else { return };
                if age(core, stamp) < timeout {
                    leader.prompt_at = core.now;
                }
            }
            WatchdogMessage::Complain { leader, stamp } => {
                let agrees = |it: &Watched| it.is_late(core) || core.now < it.ignored_until;
                if self.leaders.get(&leader).is_some_and(agrees) {
                    send(core, from, WatchdogMessage::Agree { leader, stamp });
                }
            }
            WatchdogMessage::Agree { leader, stamp } if age(core, stamp) < timeout / 3 => {
                self.on_agreed(core, from, leader);
            }
            WatchdogMessage::Agree { .. } => {}
        }
    }

    fn on_agreed(&mut self, core: &mut Core, from: NodeId, node: NodeId) {
        planted!(CrawlingLeaderFollowed, return);
        let is_due = |leader: &&mut Watched| leader.is_late(core) && core.now >= self.next_at;
        let Some(leader) = self.leaders.get_mut(&node).filter(is_due) else { return };
        leader.agreeing.insert(from);
        let agrees = |voter: NodeId| voter == core.config.id || leader.agreeing.contains(&voter);
        let mut groups = core.replicas.values().map(|replica| &replica.group);
        if groups.any(|group| group.leader() == Some(node) && group.is_quorum(agrees)) {
            let time = core.config.timings.election_max * TIMEOUTS_MAX;
            leader.ignored_until = core.now + time;
            mark!(LeaderIgnored);
            self.next_at = self.backoff.next_end(core.now, time);
            core.links.get_mut(&node).into_iter().for_each(|link| link.failures.note(core.now));
            core.outbox.push(Output::Event(Event::LeaderUnresponsive { node }));
        }
    }
}

impl Watched {
    fn is_late(&self, core: &Core) -> bool {
        let patience = core.config.timings.election_min * TIMEOUTS_MAX;
        core.now >= self.prompt_at + patience
    }
}
