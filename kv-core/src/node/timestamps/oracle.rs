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
//! ([`confirm`](crate::node::contact::confirm)). A [lease](crate::node::contact::lease) spares it that:
//! the time of a step is read after its requests have arrived, so no other node has led since they did.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::id::{LogIndex, NodeId, Round, ShardId, Term, Timestamp};
use crate::machine::Command;
use crate::node::Node;
use crate::oracle::{AHEAD, COUNT_MAX, Issuer};
use crate::time::Instant;
use crate::wire::{Elsewhere, Issued, OracleMessage, PeerMessage, Receipt};

/// Limit on the requests that wait. Each node has one under way at a time, or a few if it abandoned
/// some.
const QUEUE_MAX: usize = 1_024;
/// The least time between two raises of the bound, unless no timestamps are left.
const RAISE_PAUSE: Duration = Duration::from_millis(250);

/// The receiver of timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Customer {
    /// This node.
    Own { number: u64 },
    /// The node `asker`, whose request came through `via`.
    Peer { via: NodeId, asker: NodeId, boot: u64, number: u64 },
}

/// A request that waits for a confirmation or for a higher bound.
#[derive(Debug)]
struct Wanted {
    customer: Customer,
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
pub(in crate::node) struct Oracle {
    issuer: Option<Issuer>,
    queue: VecDeque<Wanted>,
    /// The number of requests received in this term.
    count: u64,
    raising: Option<Raising>,
    /// The time at which the last applied raise was proposed if this node proposed it, or else
    /// applied; at first the start of the process.
    raised_at: Instant,
}

impl Oracle {
    pub(in crate::node) fn new(now: Instant) -> Self {
        Self { raised_at: now, ..Self::default() }
    }

    /// Returns whether requests wait.
    pub(in crate::node) fn is_busy(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Panics if a promise of the type is broken.
    pub(in crate::node) fn check_invariants(&self, is_meta_leader: bool) {
        assert!(is_meta_leader || self.issuer.is_none(), "only the meta leader issues");
        assert!(is_meta_leader || self.queue.is_empty(), "only the meta leader has requests");
        assert!(is_meta_leader || self.raising.is_none(), "only the meta leader raises the bound");
        assert!(self.queue.len() <= QUEUE_MAX, "the requests that wait are bounded");
    }
}

impl Node {
    /// Takes a request of this node, which leads the meta group.
    pub(super) fn on_own_stamps_wanted(&mut self, number: u64, count: u32) {
        self.want(Customer::Own { number }, count);
    }

    /// Takes a request of another node, or an answer.
    pub(in crate::node) fn on_oracle_message(&mut self, from: NodeId, message: OracleMessage) {
        match message {
            OracleMessage::Request { count, .. } if count == 0 || count > COUNT_MAX => {}
            OracleMessage::Request { asker, boot, number, count, follows, is_relayed } => {
                let customer = Customer::Peer { via: from, asker, boot, number };
                if self.is_meta_leader() {
                    let meta = &self.replicas[&ShardId::META].group;
                    let term = meta.term();
                    self.want(customer, count);
                    if let Some(receipt) = follows.filter(|it| from == asker && it.term == term) {
                        self.on_followed(from, customer, receipt.count);
                    }
                    return;
                }
                let leader = self.meta_leader().filter(|leader| ![from, asker].contains(leader));
                // A request is passed on once, so none goes round in circles while leaders change.
                match leader.filter(|_| !is_relayed) {
                    None => self.answer(customer, Err(Elsewhere { leader })),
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
                        self.outbox.send(leader, PeerMessage::Oracle(request));
                    }
                }
            }
            OracleMessage::Reply { asker, boot, number, result } => {
                // This node may only have passed the request on.
                if asker != self.config.id && self.links.contains_key(&asker) {
                    let reply = OracleMessage::Reply { asker, boot, number, result };
                    self.outbox.send(asker, PeerMessage::Oracle(reply));
                } else if boot == self.rounds.boot {
                    self.on_stamps(Some(from), number, result);
                }
            }
        }
    }

    fn want(&mut self, customer: Customer, count: u32) {
        self.touched.insert(ShardId::META);
        let is_copy = self.oracle.queue.iter().any(|wanted| wanted.customer == customer);
        if is_copy || self.oracle.queue.len() >= QUEUE_MAX {
            return;
        }
        self.oracle.count += 1;
        let (number_here, round) = (self.oracle.count, self.next_round());
        let confirmed_by = Vec::new();
        self.oracle.queue.push_back(Wanted { customer, count, number_here, round, confirmed_by });
    }

    /// A follower has asked in this term. This confirms the leadership for its own request, and for
    /// the first `heard` requests that came in this term.
    fn on_followed(&mut self, follower: NodeId, customer: Customer, heard: u64) {
        for wanted in &mut self.oracle.queue {
            let is_covered = wanted.customer == customer || wanted.number_here <= heard;
            if is_covered && !wanted.confirmed_by.contains(&follower) {
                wanted.confirmed_by.push(follower);
            }
        }
        self.touched.insert(ShardId::META);
    }

    fn answer(&mut self, customer: Customer, result: Result<Issued, Elsewhere>) {
        match customer {
            Customer::Own { number } => self.on_stamps(None, number, result),
            Customer::Peer { via, asker, boot, number } => {
                let reply = OracleMessage::Reply { asker, boot, number, result };
                self.outbox.send(via, PeerMessage::Oracle(reply));
            }
        }
    }

    /// Issues timestamps to the requests that are confirmed, and raises the bound if it is near.
    pub(in crate::node) fn serve_oracle(&mut self) {
        let clocks = self.clocks();
        let Some(meta) = self.replicas.get(&ShardId::META).filter(|meta| meta.knows_its_past())
        else {
            return;
        };
        let term = meta.group.term();
        // The bound is part of the state that differs.
        if self.oracle.queue.is_empty() || self.check_states(ShardId::META).is_err() {
            return;
        }
        let mut waiting = VecDeque::new();
        let mut is_exhausted = false;
        for wanted in mem::take(&mut self.oracle.queue) {
            let is_confirmed = !self.waits_for_round(&wanted);
            let issuer = self.oracle.issuer.as_mut().filter(|issuer| issuer.term() == term);
            let first = match issuer {
                Some(issuer) if is_confirmed => issuer.issue(clocks, wanted.count),
                Some(_) | None => None,
            };
            is_exhausted |= is_confirmed && first.is_none();
            match first {
                Some(first) => {
                    let receipt = Receipt { term, count: self.oracle.count };
                    self.answer(wanted.customer, Ok(Issued { first, receipt }));
                }
                None => waiting.push_back(wanted),
            }
        }
        self.oracle.queue = waiting;
        let issuer = self.oracle.issuer.as_mut();
        let is_low = issuer.is_none_or(|issuer| issuer.is_low(clocks));
        let pause = if is_exhausted { Duration::ZERO } else { RAISE_PAUSE };
        if is_exhausted || (is_low && self.now >= self.oracle.raised_at + pause) {
            self.raise_bound(term);
        }
    }

    fn waits_for_round(&self, wanted: &Wanted) -> bool {
        let by_asking = self.replicas.get(&ShardId::META).is_some_and(|meta| {
            let confirms = |voter| voter == self.config.id || wanted.confirmed_by.contains(&voter);
            meta.group.is_quorum(confirms)
        });
        let is_confirmed = by_asking
            || self.confirmed_round(ShardId::META) >= wanted.round
            || self.has_lease(ShardId::META);
        !is_confirmed && !planted!(OracleUnconfirmed)
    }

    /// The rounds for which requests wait.
    pub(in crate::node) fn rounds_of_oracle(&self) -> impl Iterator<Item = Round> {
        let waits = |wanted: &&Wanted| self.waits_for_round(wanted);
        self.oracle.queue.iter().filter(waits).map(|wanted| wanted.round)
    }

    /// This node has become the leader of the meta group: raises the bound together with the no-op
    /// of the term, so that no request waits for it later.
    pub(in crate::node) fn open_oracle(&mut self) {
        let Some(meta) = self.replicas.get(&ShardId::META) else { return };
        if meta.group.last().index > meta.store_applied.next() {
            // The entries of earlier leaders that are not applied here yet may hold a raise.
            self.oracle.raised_at = self.now;
        }
        self.raise_bound(meta.group.term());
    }

    /// A restarted follower of the meta group does not know which entries are committed, and so not
    /// when the bound was last raised. Another raise tells it, because it may lead next.
    pub(in crate::node) fn show_raise(&mut self) {
        let meta = self.replicas.get(&ShardId::META).filter(|meta| meta.knows_its_past());
        if let Some(meta) = meta
            && self.now >= self.oracle.raised_at + AHEAD
        {
            self.raise_bound(meta.group.term());
        }
    }

    fn raise_bound(&mut self, term: Term) {
        if self.oracle.raising.as_ref().is_some_and(|raising| raising.term == term) {
            return;
        }
        let (at, clocks) = (self.now, self.clocks());
        let elapsed = at.saturating_since(self.oracle.raised_at);
        let raise = match self.oracle.issuer.as_mut().filter(|issuer| issuer.term() == term) {
            Some(issuer) => issuer.raise(clocks, elapsed),
            None => clocks.first_raise(elapsed),
        };
        let payload = Command::RaiseBound(raise).encode();
        let meta = self.replicas.get_mut(&ShardId::META).expect("a leader has a replica");
        if let Ok(id) = meta.group.propose(self.now, payload.into()) {
            self.oracle.raising = Some(Raising { term, index: id.index, at });
            self.touched.insert(ShardId::META);
        }
    }

    /// An entry that raises the bound was applied.
    pub(in crate::node) fn on_bound_raised(
        &mut self,
        index: LogIndex,
        before: Timestamp,
        bound: Timestamp,
    ) {
        let since = mem::replace(&mut self.oracle.raised_at, self.now);
        let is_it = |raising: &mut Raising| raising.index == index;
        let Some(Raising { term, at, .. }) = self.oracle.raising.take_if(is_it) else { return };
        let meta = self.replicas.get(&ShardId::META);
        if !meta.is_some_and(|meta| meta.is_leader() && meta.group.term() == term) {
            return;
        }
        self.oracle.raised_at = at;
        let clocks = self.clocks();
        match self.oracle.issuer.as_mut().filter(|issuer| issuer.term() == term) {
            Some(issuer) => issuer.on_raised(bound),
            None => self.oracle.issuer = Some(Issuer::new(term, (before, bound), since, clocks)),
        }
    }

    /// A snapshot has replaced the state of the meta group, and does not tell when the bound was
    /// raised.
    pub(in crate::node) fn forget_raises(&mut self) {
        self.oracle.raised_at = self.now;
    }

    /// The last timestamp that this node issued as leader of the meta group, with its term.
    pub fn last_issued(&self) -> Option<(Term, Timestamp)> {
        let issuer = self.oracle.issuer.as_ref()?;
        Some((issuer.term(), issuer.last_issued()?))
    }

    /// Ends the work of the oracle, because this node does not lead the meta group any longer.
    pub(in crate::node) fn close_oracle(&mut self) {
        (self.oracle.issuer, self.oracle.raising) = (None, None);
        self.oracle.count = 0;
        let leader = self.meta_leader();
        for wanted in mem::take(&mut self.oracle.queue) {
            self.answer(wanted.customer, Err(Elsewhere { leader }));
        }
    }
}
