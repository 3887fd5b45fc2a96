//! Issuing timestamps, as leader of the meta group.
//!
//! The [`Issuer`] decides which timestamps may be issued, and this module decides when. A request
//! waits until a majority of the meta group's voters has confirmed this leadership after the
//! request was made. Otherwise another leader might have issued higher timestamps that are in use
//! already.
//!
//! A node that asks and follows this leader confirms it by asking, because its request names the
//! term in which its replica of the meta group follows. Together with the leader that is a majority
//! of three, so an answer usually takes one round trip. Such a request also confirms earlier ones:
//! the leader's last answer to that node names the number of requests that it had received by then
//! ([`Receipt`]), and the node followed the leader after that. It confirms no others, because it
//! may be old, and the node may have voted for another leader since.
//!
//! If this is not enough, the request waits for the next round of confirmation like a read
//! ([`confirm`](crate::node::contact::confirm)). A [lease](crate::node::shared::leadership) spares it that:
//! the time of a step is read after its requests have arrived, so no other node has led since they did.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use kv_types::cluster_time::ClusterTime;
use kv_types::id::{LogIndex, NodeId, Round, ShardId, Term, Timestamp};
use kv_types::time::Instant;
use kv_types::wire::{Elsewhere, Issued, OracleMessage, PeerMessage, Receipt, Refusal};

use super::asking;
use super::stepping::{self, Stepping};
use crate::node::shared::Core;
use crate::node::shared::waiting::ReplyTo;
use crate::node::{Event, Output};
use crate::oracle::{AHEAD, COUNT_MAX, Issuer};

/// Limit on the requests that wait. Each node has one under way at a time, or a few if it abandoned
/// some.
const QUEUE_MAX: usize = 1_024;
/// The least time between two raises of the bound, unless no timestamps are left.
const RAISE_PAUSE: Duration = Duration::from_millis(250);
/// The longest time between two raises. A restart cannot tell the time since the last one from an outage.
const IDLE_PAUSE: Duration = Duration::from_secs(60);

/// The receiver of timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Requester {
    /// This node.
    Own { number: u64 },
    /// The node `asker`, whose request came through `via`.
    Peer { via: NodeId, asker: NodeId, boot: u64, number: u64 },
}

/// A request that waits for a confirmation or for a higher bound.
#[derive(Debug)]
struct Wanted {
    requester: Requester,
    count: u32,
    /// The number of requests that this leader had received, this one included.
    number_here: u64,
    /// The first round that began after the request came.
    round: Round,
    /// The nodes that confirmed the leadership by asking in this term, with this request or later.
    confirmed_by: Vec<NodeId>,
}

/// A raise of the bound that was proposed and is not applied yet.
#[derive(Debug)]
struct Raising {
    term: Term,
    index: LogIndex,
    at: Instant,
}

/// The oracle of this node.
///
/// - `queue`, `issuer` and `raising` are empty unless the node leads the meta group.
#[derive(Debug, Default)]
pub(crate) struct Oracle {
    issuer: Option<Issuer>,
    queue: VecDeque<Wanted>,
    /// The number of requests received in this term.
    count: u64,
    raising: Option<Raising>,
    /// The time at which the last applied raise was proposed if this node proposed it, or else
    /// applied; at first the start of the process.
    raised_at: Instant,
    /// The part of the time since then in which the monotonic clock may have jumped.
    gap: Duration,
    stepping: Stepping,
}

impl Oracle {
    pub(crate) fn new(now: Instant) -> Self {
        Self { raised_at: now, ..Self::default() }
    }

    /// Returns whether requests wait.
    pub(crate) fn is_busy(&self) -> bool {
        !self.queue.is_empty()
    }

    /// The last timestamp that was issued here, with its term.
    pub(crate) fn last_issued(&self) -> Option<(Term, Timestamp)> {
        let issuer: &Issuer = self.issuer.as_ref()?;
        Some((issuer.term(), issuer.last_issued()?))
    }

    /// Panics if a promise of the type is broken.
    pub(crate) fn check_invariants(&self, is_meta_leader: bool) {
        assert!(is_meta_leader || self.issuer.is_none(), "only the meta leader issues");
        assert!(is_meta_leader || self.queue.is_empty(), "only the meta leader has requests");
        assert!(is_meta_leader || self.raising.is_none(), "only the meta leader raises the bound");
        assert!(self.queue.len() <= QUEUE_MAX, "the requests that wait are bounded");
    }
}

impl Oracle {
    /// Takes a request of this node, which leads the meta group.
    pub(super) fn on_own_request(&mut self, core: &mut Core, number: u64, count: u32) {
        self.want(core, Requester::Own { number }, count);
    }

    /// Takes a request of another node, or an answer. Returns timestamps for this node, with the number of their
    /// request.
    pub(crate) fn on_message(
        &mut self,
        core: &mut Core,
        from: NodeId,
        message: OracleMessage,
    ) -> Option<(u64, Issued)> {
        match message {
            OracleMessage::Request { count, .. } if count == 0 || count > COUNT_MAX => {}
            OracleMessage::Request { asker, boot, number, count, follows, is_relayed } => {
                let requester = Requester::Peer { via: from, asker, boot, number };
                if core.is_meta_leader() {
                    let meta = &core.replicas[&ShardId::META].group;
                    let term = meta.term();
                    self.want(core, requester, count);
                    if let Some(receipt) = follows.filter(|it| from == asker && it.term == term) {
                        self.on_followed(core, from, requester, receipt.count);
                    }
                    return None;
                }
                let leader = core.meta_leader().filter(|leader| ![from, asker].contains(leader));
                // A request is passed on once, so none goes round in circles while leaders change.
                match leader.filter(|_| !is_relayed) {
                    None => self.redirect(core, requester, leader),
                    Some(leader) => {
                        let (follows, is_relayed) = (None, true);
                        let request = OracleMessage::Request {
                            asker,
                            boot,
                            number,
                            count,
                            follows,
                            is_relayed,
                        };
                        core.outbox.send(leader, PeerMessage::Oracle(request));
                    }
                }
            }
            OracleMessage::Reply { asker, boot, number, result } => {
                // This node may only have passed the request on.
                if asker != core.config.id && core.links.contains_key(&asker) {
                    let reply = OracleMessage::Reply { asker, boot, number, result };
                    core.outbox.send(asker, PeerMessage::Oracle(reply));
                } else if boot == core.rounds.boot {
                    match result {
                        Ok(issued) => return Some((number, issued)),
                        Err(elsewhere) => asking::on_elsewhere(core, self, number, elsewhere),
                    }
                }
            }
        }
        None
    }

    fn want(&mut self, core: &mut Core, requester: Requester, count: u32) {
        core.touched.insert(ShardId::META);
        let is_copy = self.queue.iter().any(|wanted| wanted.requester == requester);
        if is_copy || self.queue.len() >= QUEUE_MAX {
            return;
        }
        self.count += 1;
        let (number_here, round) = (self.count, core.next_round());
        let confirmed_by = Vec::new();
        self.queue.push_back(Wanted { requester, count, number_here, round, confirmed_by });
    }

    /// A follower has asked in this term. This confirms the leadership for its own request, and for
    /// the first `heard` requests that came in this term.
    fn on_followed(&mut self, core: &mut Core, follower: NodeId, requester: Requester, heard: u64) {
        for wanted in &mut self.queue {
            let is_covered = wanted.requester == requester || wanted.number_here <= heard;
            if is_covered && !wanted.confirmed_by.contains(&follower) {
                wanted.confirmed_by.push(follower);
            }
        }
        core.touched.insert(ShardId::META);
    }

    /// Tells a requester to ask another node.
    fn redirect(&mut self, core: &mut Core, requester: Requester, leader: Option<NodeId>) {
        if let Some(number) = answer(core, requester, Err(Elsewhere { leader })) {
            asking::on_elsewhere(core, self, number, Elsewhere { leader });
        }
    }

    /// Issues timestamps to the requests that are confirmed, and raises the bound if it is near. Those for this node
    /// go to `use_own`, with the number of their request.
    pub(crate) fn serve(
        &mut self,
        core: &mut Core,
        mut use_own: impl FnMut(&mut Core, u64, Issued),
    ) {
        let clocks = core.clocks();
        let Some(meta) = core.replicas.get(&ShardId::META).filter(|meta| meta.knows_its_past())
        else {
            return;
        };
        let term = meta.group.term();
        // The bound is part of the state that differs.
        if self.queue.is_empty() || core.check_states(ShardId::META).is_err() {
            return;
        }
        if self.is_step_due(core) {
            return self.raise_bound(core, term);
        }
        let mut waiting = VecDeque::new();
        let mut is_exhausted = false;
        for wanted in mem::take(&mut self.queue) {
            let is_confirmed = !waits_for_round(core, &wanted);
            let issuer = self.issuer.as_mut().filter(|issuer| issuer.term() == term);
            let first = match issuer {
                Some(issuer) if is_confirmed => issuer.issue(clocks, wanted.count),
                Some(_) | None => None,
            };
            is_exhausted |= is_confirmed && first.is_none();
            match first {
                Some(first) => {
                    let receipt = Receipt { term, count: self.count };
                    let issued = Issued { first, receipt };
                    if let Some(number) = answer(core, wanted.requester, Ok(issued)) {
                        use_own(core, number, issued);
                    }
                }
                None => waiting.push_back(wanted),
            }
        }
        self.queue = waiting;
        let issuer = self.issuer.as_mut();
        let is_low = issuer.is_none_or(|issuer| issuer.is_low(clocks));
        let pause = if is_exhausted { Duration::ZERO } else { RAISE_PAUSE };
        if is_exhausted || (is_low && core.now >= self.raised_at + pause) {
            self.raise_bound(core, term);
        }
    }

    fn is_step_due(&mut self, core: &Core) -> bool {
        let elapsed = core.now.saturating_since(self.raised_at);
        self.issuer.as_mut().is_some_and(|issuer| self.stepping.is_step_due(core, issuer, elapsed))
    }

    /// Raises the bound if no request for timestamps does, and tells the log about problems with the time.
    pub(crate) fn on_heartbeat(&mut self, core: &mut Core) {
        let meta = core.replicas.get(&ShardId::META).filter(|meta| meta.knows_its_past());
        let Some(term) = meta.map(|meta| meta.group.term()) else { return };
        if core.check_states(ShardId::META).is_err() {
            return;
        }
        // A single voter gets no readings that would make it look.
        if core.links.is_empty() {
            core.seek_agreement();
        }
        let elapsed = core.now.saturating_since(self.raised_at);
        let mut is_idle = elapsed >= IDLE_PAUSE;
        planted!(NoIdleRaise, is_idle = false);
        let is_wanted =
            elapsed >= RAISE_PAUSE && self.stepping.wants_raise(core, self.issuer.as_ref());
        if self.issuer.is_none() || is_idle || is_wanted || self.is_step_due(core) {
            self.raise_bound(core, term);
        } else if let Some(time) = self.time(core) {
            self.stepping.report(core, &time);
        }
    }

    /// The state of cluster time; none unless this node issues timestamps.
    pub(crate) fn time(&self, core: &Core) -> Option<ClusterTime> {
        let shown = self.issuer.as_ref()?.shown(core.clocks());
        Some(stepping::view(core, shown))
    }

    /// Takes an operator's request to step: to the agreed time, or past a timestamp of another cluster, perhaps by
    /// force. It is answered once all later timestamps are beyond that.
    pub(crate) fn order_step(
        &mut self,
        core: &mut Core,
        reply_to: ReplyTo,
        foreign: Option<(Timestamp, bool)>,
    ) -> Result<(), Refusal> {
        self.stepping.order(core, reply_to, foreign)?;
        if let Some(issuer) = &mut self.issuer {
            self.stepping.answer_orders(core, issuer);
        }
        Ok(())
    }

    /// The first round for which a request waits.
    pub(crate) fn first_round(&self, core: &Core) -> Option<Round> {
        let waits = |wanted: &&Wanted| waits_for_round(core, wanted);
        self.queue.iter().filter(waits).map(|wanted| wanted.round).min()
    }

    /// This node has become the leader of the meta group: raises the bound together with the no-op
    /// of the term, so that no request waits for it later.
    pub(crate) fn open(&mut self, core: &mut Core) {
        let Some(meta) = core.replicas.get(&ShardId::META) else { return };
        if meta.group.last().index > meta.store_applied.next() {
            // The entries of earlier leaders that are not applied here yet may hold a raise.
            self.raised_at = core.now;
        }
        let term = meta.group.term();
        self.stepping.open(core);
        self.raise_bound(core, term);
    }

    /// A restarted follower of the meta group does not know which entries are committed, and so not
    /// when the bound was last raised. Another raise tells it, because it may lead next.
    pub(crate) fn show_raise(&mut self, core: &mut Core) {
        let meta = core.replicas.get(&ShardId::META).filter(|meta| meta.knows_its_past());
        if let Some(meta) = meta
            && core.now >= self.raised_at + AHEAD
        {
            self.raise_bound(core, meta.group.term());
        }
    }

    fn raise_bound(&mut self, core: &mut Core, term: Term) {
        if self.raising.as_ref().is_some_and(|raising| raising.term == term) {
            return;
        }
        if !self.gap.is_zero() {
            let Some(is_confirmed) = stepping::is_gap_confirmed(core) else { return };
            let gap = mem::take(&mut self.gap);
            if !is_confirmed && !planted!(GapCountsUnconfirmed) {
                self.raised_at = (self.raised_at + gap).min(core.now);
            }
        }
        let (at, clocks) = (core.now, core.clocks());
        let elapsed = at.saturating_since(self.raised_at);
        let raise = match self.issuer.as_mut().filter(|issuer| issuer.term() == term) {
            Some(issuer) => issuer.raise(clocks, elapsed),
            None => clocks.first_raise(elapsed),
        };
        let Some(command) = self.stepping.command(core, raise, elapsed) else { return };
        let payload = command.encode();
        let meta = core.replicas.get_mut(&ShardId::META).expect("a leader has a replica");
        if let Ok(id) = meta.group.propose(core.now, payload.into()) {
            self.raising = Some(Raising { term, index: id.index, at });
            mark!(BoundProposed);
            core.touched.insert(ShardId::META);
        }
    }

    /// An entry that raises the bound was applied. `before` is the old bound, or the end of a step.
    pub(crate) fn on_bound_raised(
        &mut self,
        core: &mut Core,
        index: LogIndex,
        before: Timestamp,
        bound: Timestamp,
    ) {
        core.note_cluster_time(bound);
        let since = mem::replace(&mut self.raised_at, core.now);
        self.gap = Duration::ZERO;
        let is_it = |raising: &mut Raising| raising.index == index;
        let Some(Raising { term, at, .. }) = self.raising.take_if(is_it) else { return };
        let meta = core.replicas.get(&ShardId::META);
        if !meta.is_some_and(|meta| meta.is_leader() && meta.group.term() == term) {
            return;
        }
        self.raised_at = at;
        let clocks = core.clocks();
        let step = stepping::step_to(core, before);
        // The step has used up the time since the last raise, so the clock part must not catch up with it again.
        let since = if step.is_some() { at } else { since };
        let mut issuer = match self.issuer.take().filter(|issuer| issuer.term() == term) {
            Some(mut issuer) => {
                issuer.on_raised(bound);
                issuer
            }
            None => Issuer::new(term, (before, bound), (since, at), clocks),
        };
        if let Some((from, length)) = step {
            issuer.skip_to(before, clocks);
            core.outbox.push(Output::Event(Event::TimeStepped { from, length }));
        }
        self.stepping.answer_orders(core, &mut issuer);
        self.issuer = Some(issuer);
    }

    /// A snapshot has replaced the state of the meta group, and does not tell when the bound was
    /// raised.
    pub(crate) fn forget_raises(&mut self, core: &mut Core) {
        self.raised_at = core.now;
    }

    /// The monotonic clock may have jumped, and the issuer would follow it. A new issuer starts from the bound, once
    /// the other clocks are known again.
    pub(crate) fn on_gap(&mut self, length: Duration) {
        self.gap += length;
        (self.issuer, self.raising) = (None, None);
    }

    /// Ends the work of the oracle, because this node does not lead the meta group any longer.
    pub(crate) fn close(&mut self, core: &mut Core) {
        (self.issuer, self.raising) = (None, None);
        self.count = 0;
        self.stepping.close(core);
        let leader = core.meta_leader();
        for wanted in mem::take(&mut self.queue) {
            self.redirect(core, wanted.requester, leader);
        }
    }
}

/// Sends an answer to another node. Returns the number of the request if it is this node's own.
fn answer(core: &mut Core, requester: Requester, result: Result<Issued, Elsewhere>) -> Option<u64> {
    match requester {
        Requester::Own { number } => Some(number),
        Requester::Peer { via, asker, boot, number } => {
            let reply = OracleMessage::Reply { asker, boot, number, result };
            core.outbox.send(via, PeerMessage::Oracle(reply));
            None
        }
    }
}

fn waits_for_round(core: &Core, wanted: &Wanted) -> bool {
    let by_asking = core.replicas.get(&ShardId::META).is_some_and(|meta| {
        let confirms = |voter| voter == core.config.id || wanted.confirmed_by.contains(&voter);
        meta.group.is_quorum(confirms)
    });
    let is_confirmed = by_asking
        || core.confirmed_round(ShardId::META) >= wanted.round
        || core.has_lease(ShardId::META);
    !is_confirmed && !planted!(OracleUnconfirmed)
}
