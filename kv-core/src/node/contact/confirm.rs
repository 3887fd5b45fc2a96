//! Confirming liveness and leadership, once per pair of nodes.
//!
//! A node that leads any shard asks its peers to confirm that, in numbered *rounds*: one at each
//! heartbeat, and one whenever reads wait. A read may be served once a majority of its shard's
//! voters has confirmed a round that began after the read arrived (ReadIndex, Raft thesis 6.4).
//! Reads that arrive during a round share the next one.
//!
//! A round for reads asks only as many peers as make the majorities, those that have answered best. If that
//! takes long, the next round asks all.

use alloc::vec::Vec;
use core::cmp::Reverse;
use core::mem;
use core::time::Duration;

use kv_types::id::{NodeId, Round, ShardId};
use kv_types::wire::{Confirmation, Lead, PeerMessage};
use smallvec::SmallVec;

use super::silence;
use crate::node::LinkState;
use crate::node::shared::Core;
use crate::node::shared::replica::Replica;

/// The part of a heartbeat after which a round is given up if reads wait for it, so that one dead
/// peer or lost message does not delay the reads of other shards for long.
const ROUNDS_PER_HEARTBEAT_MAX: u32 = 8;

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

/// Begins a round that asks all peers, if a heartbeat is due. Returns for how long it has been.
pub(crate) fn begin_heartbeat(core: &mut Core) -> Option<Duration> {
    let due_at = core.rounds.heartbeat_at.filter(|at| *at <= core.now)?;
    core.rounds.heartbeat_at = Some(core.now + core.config.timings.heartbeat);
    begin_round(core, |_| true);
    Some(core.now.saturating_since(due_at))
}

/// Begins a round if reads or requests for timestamps wait for one, and none is under way or
/// the present one takes too long. `oracle_round` is the first round for which such a request waits.
pub(crate) fn begin_round_for_waiting(
    core: &mut Core,
    is_oracle_busy: bool,
    oracle_round: Option<Round>,
) {
    let widen_at = core.rounds.widen_at.take();
    if core.reading.is_empty() && core.batches.is_empty() && !is_oracle_busy {
        return;
    }
    let begun = core.rounds.begun;
    let waited_for = core.reading.iter().filter_map(|shard| {
        let confirmed = core.confirmed_round(*shard);
        let replica = core.replicas.get(shard)?;
        let mut reads = replica.reads.iter().map(|read| read.round);
        let questions = replica.questions.iter().map(|question| question.round);
        let is_open = |round: &Round| *round > confirmed;
        reads.find(is_open).into_iter().chain(questions.filter(is_open)).min()
    });
    let of_batches: Option<Round> = core.unconfirmed_for_batches().next().map(|(_, round)| round);
    let rounds = waited_for.chain(oracle_round).chain(of_batches);
    let (mut is_needed, mut is_out) = (false, false);
    for round in rounds {
        (is_needed, is_out) = (true, is_out || round <= begun);
    }
    // If even the fastest peer takes longer than a heartbeat, rounds are queueing up, and more would only add to that.
    let followers = core.links.values().filter(|link| !link.leads().is_empty());
    let delay: Duration = followers.map(|link| link.echo.delay(core.now)).min().unwrap_or_default();
    let patience: Duration = delay.max(core.config.timings.heartbeat) / ROUNDS_PER_HEARTBEAT_MAX;
    if is_out && core.now < widen_at.unwrap_or(core.rounds.begun_at + patience) {
        core.rounds.widen_at = widen_at;
    } else if is_out || is_needed && core.config.spare_pause.is_zero() {
        begin_round(core, |_| true);
    } else if is_needed {
        let needed = needed_peers(core, is_oracle_busy);
        begin_round(core, |peer| needed.contains(peer));
        core.rounds.widen_at = Some(core.now + core.config.spare_pause);
    }
}

/// The connection to `peer` broke or was restored.
///
/// If it broke, replicas that follow the peer need not wait for a whole election timeout. If it
/// was restored, this node asks the peer at once to confirm its leaderships, so that the peer
/// does not campaign for nothing.
pub(crate) fn on_link(core: &mut Core, peer: NodeId, state: LinkState) {
    match state {
        LinkState::Down => {
            core.links.get_mut(&peer).into_iter().for_each(|link| link.failures.note(core.now));
            let is_reluctant = core.is_reluctant();
            for (shard, replica) in core.replicas.iter_mut() {
                replica.group.set_reluctant(is_reluctant);
                if replica.group.on_leader_lost(core.now, peer) {
                    core.touched.insert(*shard);
                }
            }
        }
        LinkState::Up => {
            // A reluctant node gives the others a head start.
            if !core.is_reluctant() {
                campaign_again(core);
            }
            let (boot, round) = (core.rounds.boot, core.rounds.begun);
            let confirm = core.links.get(&peer).and_then(|link| link.confirm(boot, round));
            if let Some(confirm) = confirm {
                core.outbox.send(peer, confirm);
            }
        }
    }
}

/// Lets replicas that asked for votes in vain ask again soon.
fn campaign_again(core: &mut Core) {
    for (shard, replica) in core.replicas.iter_mut() {
        if replica.group.on_peer_reached(core.now) {
            core.touched.insert(*shard);
        }
    }
}

/// The fewest peers that can confirm all that waits, if the best are taken first.
fn needed_peers(core: &Core, is_oracle_busy: bool) -> SmallVec<NodeId, 8> {
    let mut needed: SmallVec<NodeId, 8> = SmallVec::from([core.config.id]);
    let of_batches = core.unconfirmed_for_batches().map(|(shard, _)| shard);
    let of_reads = core.reading.iter().copied().chain(of_batches);
    for shard in of_reads.chain(is_oracle_busy.then_some(ShardId::META)) {
        let Some(replica) = core.replicas.get(&shard) else { continue };
        let configuration = replica.group.configuration();
        let merit = |peer: &NodeId| {
            core.links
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

fn begin_round(core: &mut Core, is_asked: impl Fn(&NodeId) -> bool) {
    core.rounds.begin(core.next_round(), core.now);
    for (peer, link) in core.links.iter_mut().filter(|(peer, _)| is_asked(peer)) {
        if let Some(confirm) = link.confirm(core.rounds.boot, core.rounds.begun) {
            link.echo.on_asked(core.now, core.rounds.begun);
            core.outbox.send(*peer, confirm);
        }
    }
}

/// A peer shows that it is alive, and asks this node to confirm its leaderships.
pub(crate) fn on_confirm(
    core: &mut Core,
    from: NodeId,
    boot: u64,
    round: Round,
    version: u64,
    leads: Option<Vec<Lead>>,
) {
    // The message may bring the very list that it asks to confirm.
    if let Some(leads) = leads {
        on_leads(core, from, boot, version, &leads);
    }
    let patience = silence::signs_patience(core);
    let Some(link) = core.links.get_mut(&from) else { return };
    let Some(looked_at) = link.on_confirm(core.now, boot, version, &core.touched) else {
        // This answer makes the peer send its list again.
        let unknown = Confirmation::unknown_list(boot, round);
        return send_confirmation(core, from, unknown);
    };
    // Only a list that this node holds is a sign of life for the groups that follow the peer.
    link.signs.on_sign(core.now, patience);
    let states = mem::take(&mut link.untold).into_iter().collect();
    let mut confirmation =
        Confirmation { version, states, ..Confirmation::unknown_list(boot, round) };
    let Confirmation { except, unheard, suspect, .. } = &mut confirmation;
    // All other shards of the list are settled. The answer confirms them by not naming them.
    for lead in looked_at {
        let answer = answer_lead(core, from, lead);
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
        if let Some(link) = core.links.get_mut(&from) {
            match answer {
                LeadAnswer::Settled => link.settle(lead.shard),
                LeadAnswer::Unheard | LeadAnswer::Excepted | LeadAnswer::Suspect(_) => {
                    link.unsettle(lead.shard);
                }
            }
        }
    }
    send_confirmation(core, from, confirmation);
}

/// Takes a peer's list of its leaderships. Replicas that followed the peer in a shard that is
/// not on the list must look for a leader themselves.
fn on_leads(core: &mut Core, from: NodeId, boot: u64, version: u64, leads: &[Lead]) {
    let Some(link) = core.links.get_mut(&from) else { return };
    for (shard, term, at) in link.on_leads(core.now, boot, version, leads) {
        if let Some(replica) = core.replicas.get_mut(&shard) {
            replica.group.heard_leader(at, from, term);
            core.touched.insert(shard);
        }
    }
}

/// The answer of this node to one leadership of `from`.
fn answer_lead(core: &mut Core, from: NodeId, lead: Lead) -> LeadAnswer {
    let Some(replica) = core.replicas.get_mut(&lead.shard) else {
        let hard_state = core.removed.get(&lead.shard).copied().unwrap_or_default();
        let first = core.identity.replica_life();
        return match hard_state.is_suspect(first) {
            true => LeadAnswer::Suspect(hard_state.present_life(first)),
            false => LeadAnswer::Excepted,
        };
    };
    core.touched.insert(lead.shard);
    if replica.group.on_leader_alive(core.now, from, lead.term) {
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

fn send_confirmation(core: &mut Core, to: NodeId, confirmation: Confirmation) {
    let (is_full, is_unfit) = (core.disk.is_full, core.is_unfit());
    let confirmation = Confirmation { is_full, is_unfit, ..confirmation };
    core.outbox.send(to, PeerMessage::Confirmed(confirmation));
}

/// A peer answers which leaderships of this node it confirms. Returns false if the answer does not count.
pub(crate) fn on_confirmed(core: &mut Core, from: NodeId, confirmation: Confirmation) -> bool {
    let Confirmation { boot, round, version, is_full, is_unfit, .. } = confirmation;
    let Confirmation { except, unheard, suspect, .. } = confirmation;
    let patience = silence::answers_patience(core);
    let Some(link) = core.links.get_mut(&from) else { return false };
    link.is_unfit = is_unfit;
    if mem::replace(&mut link.is_full, is_full) != is_full {
        let full = core.full_disks();
        core.replicas.values_mut().for_each(|it| it.group.set_full_disks(full.clone()));
    }
    let Some(link) = core.links.get_mut(&from) else { return false };
    // Rounds of an earlier process confirm nothing, and a round that has not begun is forged.
    if boot != core.rounds.boot || round > core.rounds.begun {
        return false;
    }
    link.echo.on_answer(core.now, round);
    let Some(exceptions) = link.on_confirmed(core.now, round, version, except) else {
        return false;
    };
    link.answers.on_sign(core.now, patience);
    // The link cannot tell the last contact of an exception from now on, so the group notes it.
    for shard in &exceptions.begun {
        if let Some(replica) = core.replicas.get_mut(shard)
            && let Some(at) = exceptions.confirmed_until
        {
            replica.group.on_follower_alive(at, from);
        }
    }
    core.touched.extend(exceptions.begun);
    core.touched.extend(exceptions.ended);
    // A restarted follower has forgotten which entries are committed, and must hear it again.
    for shard in unheard {
        if let Some(replica) = core.replicas.get_mut(&shard) {
            replica.group.on_follower_forgot(from);
            core.commit_notices.set_fresh(shard, false);
            core.touched.insert(shard);
        }
    }
    for (shard, life) in suspect {
        if let Some(replica) = core.replicas.get_mut(&shard) {
            replica.group.on_follower_suspect(core.now, from, life);
            core.touched.insert(shard);
        }
    }
    true
}

/// Tells the links what this node leads. Elections often come in groups, so all shards share one list.
pub(crate) fn update_leads(core: &mut Core) {
    for (peer, link) in core.links.iter_mut() {
        let leads = core.replicas.iter().filter(|(_, replica)| {
            replica.is_leader() && replica.group.configuration().is_member(*peer)
        });
        let leads =
            leads.map(|(shard, replica)| Lead { shard: *shard, term: replica.group.term() });
        for (shard, at) in link.set_leads(leads.collect()) {
            if let Some(replica) = core.replicas.get_mut(&shard) {
                replica.group.on_follower_alive(at, *peer);
            }
        }
    }
    let leads_any = core.replicas.values().any(Replica::is_leader);
    if !leads_any {
        core.rounds.heartbeat_at = None;
    } else if core.rounds.heartbeat_at.is_none() {
        core.rounds.heartbeat_at = Some(core.now);
    }
}
