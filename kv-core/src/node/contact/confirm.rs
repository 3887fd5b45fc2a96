//! Confirming liveness and leadership, once per pair of nodes.
//!
//! A node that leads any shard asks its peers to confirm that, in numbered *rounds*: one at each
//! heartbeat, and one whenever reads wait. A read may be served once a majority of its shard's
//! voters has confirmed a round that began after the read arrived (ReadIndex, Raft thesis 6.4).
//! Reads that arrive during a round share the next one.
//!
//! A round for reads asks only as many peers as make the majorities, those that have answered best. If that
//! takes long, the next round asks all.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::mem;

use smallvec::{SmallVec, smallvec};

use crate::id::{NodeId, Round, ShardId};
use crate::node::{LinkState, Node};
use crate::time::Instant;
use crate::wire::{Confirmation, Lead, PeerMessage};

/// The part of a heartbeat after which a round is given up if reads wait for it, so that one dead
/// peer or lost message does not delay the reads of other shards for long.
const ROUNDS_PER_HEARTBEAT_MAX: u32 = 8;

/// The number of rounds whose start is remembered: as many as can be under way at a time. The
/// confirmation of an older round gives no lease.
const HISTORY_MAX: usize = 64;

/// The answer of a node to one leadership that a peer claims.
#[derive(Clone, Copy, Debug)]
enum LeadAnswer {
    /// The node follows the peer, and goes on doing so until something about its replica changes.
    Settled,
    /// The node follows the peer, but may have forgotten in a restart which entries are committed.
    Unheard,
    /// The node knows a newer term, or has no replica.
    Excepted,
    /// The node follows the peer, or would if it had a replica, but lost its stored data before
    /// this life.
    Suspect(u64),
}

/// The rounds of this process.
#[derive(Debug)]
pub(in crate::node) struct Rounds {
    /// A random number that distinguishes the rounds of this process from those of earlier
    /// processes of the node.
    pub(in crate::node) boot: u64,
    /// The last round that was begun.
    pub(in crate::node) begun: Round,
    begun_at: Instant,
    /// The last rounds with the times at which they began, the oldest first; needed for leases.
    history: VecDeque<(Round, Instant)>,
    /// The time of the next heartbeat; none while the node leads nothing.
    pub(in crate::node) heartbeat_at: Option<Instant>,
    /// The time at which to ask all peers, while reads wait for a round that has asked only some.
    widen_at: Option<Instant>,
}

impl Rounds {
    pub(in crate::node) fn new(boot: u64) -> Self {
        Self {
            boot,
            begun: Round(0),
            begun_at: Instant::ZERO,
            history: VecDeque::new(),
            heartbeat_at: None,
            widen_at: None,
        }
    }

    pub(in crate::node) fn deadline(&self) -> Option<Instant> {
        self.heartbeat_at.into_iter().chain(self.widen_at).min()
    }

    fn begin(&mut self, round: Round, now: Instant) {
        self.widen_at = None;
        (self.begun, self.begun_at) = (round, now);
        self.history.push_back((round, now));
        if self.history.len() > HISTORY_MAX {
            self.history.pop_front();
        }
    }

    /// The time at which `round` began, if that is not long ago.
    pub(in crate::node) fn begun_at(&self, round: Round) -> Option<Instant> {
        let at = self.history.binary_search_by_key(&round, |(round, _)| *round).ok()?;
        Some(self.history[at].1)
    }
}

impl Node {
    /// The next round, which has not begun yet.
    pub(in crate::node) fn next_round(&self) -> Round {
        Round(self.rounds.begun.0 + 1)
    }

    /// The highest round in which a majority of the shard's voters confirmed this node's
    /// leadership.
    pub(in crate::node) fn confirmed_round(&self, shard: ShardId) -> Round {
        let always = Round(u64::MAX);
        planted!(UnconfirmedRead, return always);
        let Some(replica) = self.replicas.get(&shard) else { return Round(0) };
        let confirmed = |voter: NodeId| match self.links.get(&voter) {
            _ if voter == self.config.id => always,
            Some(link) => link.confirmed(shard),
            None => Round(0),
        };
        replica.group.reached(confirmed).unwrap_or_default()
    }

    /// Once per heartbeat: asks all peers for a confirmation, and repeats messages that may have
    /// been lost.
    pub(in crate::node) fn on_heartbeat_timeout(&mut self) {
        if self.rounds.heartbeat_at.is_none_or(|at| self.now < at) {
            return;
        }
        self.rounds.heartbeat_at = Some(self.now + self.config.timings.heartbeat);
        self.begin_round(|_| true);
        self.call_spares();
        self.resend_chunks();
        self.tell_map_version();
        self.tell_levels();
        self.tell_catalog();
        self.propose_addresses();
        self.advance_moves();
        self.balance_leaders();
        self.tell_news();
    }

    /// Begins a round if reads or requests for timestamps wait for one, and none is under way or
    /// the present one takes too long.
    pub(in crate::node) fn begin_round_for_waiting(&mut self) {
        let widen_at = self.rounds.widen_at.take();
        if self.reading.is_empty() && !self.oracle.is_busy() {
            return;
        }
        let begun = self.rounds.begun;
        let waited_for = self.reading.iter().filter_map(|shard| {
            let confirmed = self.confirmed_round(*shard);
            let replica = self.replicas.get(shard)?;
            let mut reads = replica.reads.iter().map(|read| read.round);
            let questions = replica.questions.iter().map(|question| question.round);
            let is_open = |round: &Round| *round > confirmed;
            reads.find(is_open).into_iter().chain(questions.filter(is_open)).min()
        });
        let rounds = waited_for.chain(self.rounds_of_oracle());
        let (mut is_needed, mut is_out) = (false, false);
        for round in rounds {
            (is_needed, is_out) = (true, is_out || round <= begun);
        }
        let patience = self.config.timings.heartbeat / ROUNDS_PER_HEARTBEAT_MAX;
        if is_out && self.now < widen_at.unwrap_or(self.rounds.begun_at + patience) {
            self.rounds.widen_at = widen_at;
        } else if is_out || is_needed && self.config.spare_pause.is_zero() {
            self.begin_round(|_| true);
        } else if is_needed {
            let needed = self.needed_peers();
            self.begin_round(|peer| needed.contains(peer));
            self.rounds.widen_at = Some(self.now + self.narrow_pause());
        }
    }

    /// The connection to `peer` broke or was restored.
    ///
    /// If it broke, replicas that follow the peer need not wait for a whole election timeout. If it
    /// was restored, this node asks the peer at once to confirm its leaderships, so that the peer
    /// does not campaign for nothing.
    pub(in crate::node) fn on_link(&mut self, peer: NodeId, state: LinkState) {
        match state {
            LinkState::Down => {
                self.call_spares();
                let is_reluctant = self.is_reluctant();
                for (shard, replica) in self.replicas.iter_mut() {
                    replica.group.set_reluctant(is_reluctant);
                    if replica.group.on_leader_lost(self.now, peer) {
                        self.touched.insert(*shard);
                    }
                }
            }
            LinkState::Up => {
                // A reluctant node gives the others a head start.
                if !self.is_reluctant() {
                    self.campaign_again();
                }
                let (boot, round) = (self.rounds.boot, self.rounds.begun);
                let confirm = self.links.get(&peer).and_then(|link| link.confirm(boot, round));
                if let Some(confirm) = confirm {
                    self.outbox.send(peer, confirm);
                }
            }
        }
    }

    /// Lets replicas that asked for votes in vain ask again soon.
    fn campaign_again(&mut self) {
        for (shard, replica) in self.replicas.iter_mut() {
            if replica.group.on_peer_reached(self.now) {
                self.touched.insert(*shard);
            }
        }
    }

    /// The fewest peers that can confirm all that waits, if the best are taken first.
    fn needed_peers(&self) -> SmallVec<[NodeId; 8]> {
        let mut needed: SmallVec<[NodeId; 8]> = smallvec![self.config.id];
        for shard in
            self.reading.iter().copied().chain(self.oracle.is_busy().then_some(ShardId::META))
        {
            let Some(replica) = self.replicas.get(&shard) else { continue };
            let configuration = replica.group.configuration();
            let merit = |peer: &NodeId| {
                self.links
                    .get(peer)
                    .map(|link| (link.confirmed(shard), Reverse(link.echo.round_trip())))
            };
            while !configuration.is_quorum(|voter| needed.contains(&voter))
                && let Some(best) =
                    configuration.all_voters().filter(|it| !needed.contains(it)).max_by_key(merit)
            {
                needed.push(best);
            }
        }
        needed
    }

    fn begin_round(&mut self, is_asked: impl Fn(&NodeId) -> bool) {
        self.rounds.begin(self.next_round(), self.now);
        for (peer, link) in self.links.iter_mut().filter(|(peer, _)| is_asked(peer)) {
            if let Some(confirm) = link.confirm(self.rounds.boot, self.rounds.begun) {
                link.echo.on_asked(self.now, self.rounds.begun);
                self.outbox.send(*peer, confirm);
            }
        }
    }

    /// A peer shows that it is alive, and asks this node to confirm its leaderships.
    pub(in crate::node) fn on_confirm(
        &mut self,
        from: NodeId,
        boot: u64,
        round: Round,
        version: u64,
        leads: Option<Vec<Lead>>,
    ) {
        // The message may bring the very list that it asks to confirm.
        if let Some(leads) = leads {
            self.on_leads(from, boot, version, &leads);
        }
        let patience = self.signs_patience();
        let Some(link) = self.links.get_mut(&from) else { return };
        let Some(looked_at) = link.on_confirm(self.now, boot, version, &self.touched) else {
            // This answer makes the peer send its list again.
            let unknown = Confirmation::unknown_list(boot, round);
            return self.send_confirmation(from, unknown);
        };
        // Only a list that this node holds is a sign of life for the groups that follow the peer.
        link.signs.on_sign(self.now, patience);
        let states = mem::take(&mut link.untold).into_iter().collect();
        let mut confirmation =
            Confirmation { version, states, ..Confirmation::unknown_list(boot, round) };
        let Confirmation { except, unheard, suspect, .. } = &mut confirmation;
        // All other shards of the list are settled. The answer confirms them by not naming them.
        for lead in looked_at {
            let answer = self.answer_lead(from, lead);
            match answer {
                LeadAnswer::Settled => {}
                LeadAnswer::Unheard => unheard.push(lead.shard),
                LeadAnswer::Excepted => except.push(lead.shard),
                LeadAnswer::Suspect(life) => {
                    except.push(lead.shard);
                    suspect.push((lead.shard, life));
                }
            }
            // A shard that is not settled is checked again with the next message.
            if let Some(link) = self.links.get_mut(&from) {
                match answer {
                    LeadAnswer::Settled => link.settle(lead.shard),
                    LeadAnswer::Unheard | LeadAnswer::Excepted | LeadAnswer::Suspect(_) => {
                        link.unsettle(lead.shard);
                    }
                }
            }
        }
        self.send_confirmation(from, confirmation);
    }

    /// Takes a peer's list of its leaderships. Replicas that followed the peer in a shard that is
    /// not on the list must look for a leader themselves.
    fn on_leads(&mut self, from: NodeId, boot: u64, version: u64, leads: &[Lead]) {
        let Some(link) = self.links.get_mut(&from) else { return };
        for (shard, term, at) in link.on_leads(self.now, boot, version, leads) {
            if let Some(replica) = self.replicas.get_mut(&shard) {
                replica.group.heard_leader(at, from, term);
                self.touched.insert(shard);
            }
        }
    }

    /// The answer of this node to one leadership of `from`.
    fn answer_lead(&mut self, from: NodeId, lead: Lead) -> LeadAnswer {
        let Some(replica) = self.replicas.get_mut(&lead.shard) else {
            let hard_state = self.removed.get(&lead.shard).copied().unwrap_or_default();
            let first = self.identity.replica_life();
            return match hard_state.is_suspect(first) {
                true => LeadAnswer::Suspect(hard_state.present_life(first)),
                false => LeadAnswer::Excepted,
            };
        };
        self.touched.insert(lead.shard);
        if replica.group.on_leader_alive(self.now, from, lead.term) {
            if replica.group.is_suspect() {
                return LeadAnswer::Suspect(replica.group.life());
            }
            let is_heard = replica.group.has_heard_append();
            return if is_heard { LeadAnswer::Settled } else { LeadAnswer::Unheard };
        }
        if replica.group.term() > lead.term {
            // Otherwise an idle leader would never learn of the newer term.
            replica.group.tell_term(from);
        }
        LeadAnswer::Excepted
    }

    fn send_confirmation(&mut self, to: NodeId, confirmation: Confirmation) {
        let (is_full, is_unfit) = (self.disk.is_full, self.is_unfit());
        let confirmation = Confirmation { is_full, is_unfit, ..confirmation };
        self.outbox.send(to, PeerMessage::Confirmed(confirmation));
    }

    /// The peers that last reported a full disk.
    pub(in crate::node) fn full_disks(&self) -> BTreeSet<NodeId> {
        self.links.iter().filter(|(_, link)| link.is_full).map(|(peer, _)| *peer).collect()
    }

    /// A peer answers which leaderships of this node it confirms.
    pub(in crate::node) fn on_confirmed(&mut self, from: NodeId, confirmation: Confirmation) {
        let Confirmation { boot, round, version, is_full, is_unfit, .. } = confirmation;
        let Confirmation { except, unheard, suspect, states, .. } = confirmation;
        let patience = self.answers_patience();
        let Some(link) = self.links.get_mut(&from) else { return };
        link.is_unfit = is_unfit;
        if mem::replace(&mut link.is_full, is_full) != is_full {
            let full = self.full_disks();
            self.replicas.values_mut().for_each(|it| it.group.set_full_disks(full.clone()));
        }
        let Some(link) = self.links.get_mut(&from) else { return };
        // Rounds of an earlier process confirm nothing, and a round that has not begun is forged.
        if boot != self.rounds.boot || round > self.rounds.begun {
            return;
        }
        link.echo.on_answer(self.now, round);
        let Some(exceptions) = link.on_confirmed(self.now, round, version, except) else { return };
        link.answers.on_sign(self.now, patience);
        // The link cannot tell the last contact of an exception from now on, so the group notes it.
        for shard in &exceptions.begun {
            if let Some(replica) = self.replicas.get_mut(shard)
                && let Some(at) = exceptions.confirmed_until
            {
                replica.group.on_follower_alive(at, from);
            }
        }
        self.touched.extend(exceptions.begun);
        self.touched.extend(exceptions.ended);
        // A restarted follower has forgotten which entries are committed, and must hear it again.
        for shard in unheard {
            if let Some(replica) = self.replicas.get_mut(&shard) {
                replica.group.on_follower_forgot(from);
                self.news.set_fresh(shard, false);
                self.touched.insert(shard);
            }
            if shard == ShardId::META {
                self.show_raise();
            }
        }
        for (shard, life) in suspect {
            if let Some(replica) = self.replicas.get_mut(&shard) {
                replica.group.on_follower_suspect(self.now, from, life);
                self.touched.insert(shard);
            }
        }
        for (shard, state) in states {
            self.on_peer_state(from, shard, state);
        }
        // The confirmation may be the one for which reads and requests for timestamps wait.
        self.touched.extend(self.reading.iter().copied());
        if self.oracle.is_busy() {
            self.touched.insert(ShardId::META);
        }
    }

    /// Tells the links what this node leads, if that changed in this step. Elections often come in
    /// groups, so all shards share one list.
    pub(in crate::node) fn update_leads(&mut self) {
        if !mem::take(&mut self.is_leads_stale) {
            return;
        }
        for (peer, link) in &mut self.links {
            let leads = self.replicas.iter().filter(|(_, replica)| {
                replica.is_leader() && replica.group.configuration().is_member(*peer)
            });
            let leads =
                leads.map(|(shard, replica)| Lead { shard: *shard, term: replica.group.term() });
            for (shard, at) in link.set_leads(leads.collect()) {
                if let Some(replica) = self.replicas.get_mut(&shard) {
                    replica.group.on_follower_alive(at, *peer);
                }
            }
        }
        self.choose_followers();
        let leads_any = self.replicas.values().any(crate::node::Replica::is_leader);
        if !leads_any {
            self.rounds.heartbeat_at = None;
        } else if self.rounds.heartbeat_at.is_none() {
            self.rounds.heartbeat_at = Some(self.now);
        }
        self.on_heartbeat_timeout();
    }
}
