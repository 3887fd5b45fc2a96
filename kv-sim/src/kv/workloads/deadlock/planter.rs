//! A client that plants deadlocks.
//!
//! The client begins some transactions at a time, each of which locks a key of its own, on a shard
//! of its own. When all have their keys, each asks for the key of the next one, the last for that
//! of the first: now they form a *ring* of waits, which stands until one of them gives way. A
//! transaction that gets both keys writes both and commits.
//!
//! No other client wants these keys, so the right result is known: one transaction gives way and
//! breaks the ring, and the others commit.

use std::time::Duration;

use kv_core::client::{Answer, Call, CallError, TxnHandle, TxnOp};
use kv_core::id::ShardId;
use kv_core::op::Key;
use kv_core::ring;
use kv_core::txn::{AbortReason, Age};

use super::rings::RingEvent;
use crate::engine::{Boot, Draw};
use crate::kv::clients::client::{Behaviour, Share, Turn};
use crate::kv::clients::keys::placed_key;
use crate::kv::clients::txn::{Attempt, Next, Op, Transaction, TxnEnd, TxnEvent, next};
use crate::scenario::Scenario;

/// Transactions of the largest ring.
const MEMBERS_MAX: usize = 6;
/// Pause before the last ring is planted once more, if something came in between.
const BACKOFF: Duration = Duration::from_millis(100);

/// The rings of a client.
#[derive(Debug)]
pub(super) struct Planter {
    share: Share,
    /// A key for each shard that only this client uses.
    keys: Vec<Key>,
    shard_count: u32,
    /// Numbers of its transactions in the history, by their place in the ring.
    processes: [u64; MEMBERS_MAX],
    round: Option<Round>,
    /// True if nothing ever breaks.
    is_calm: bool,
    is_over: bool,
}

/// A ring that is being planted, or stands, or falls.
#[derive(Debug)]
struct Round {
    members: Vec<Member>,
    shards: Vec<ShardId>,
    is_calm: bool,
    /// True if a transaction did not get its own key.
    is_given_up: bool,
    is_closed: bool,
    is_broken: bool,
}

#[derive(Debug)]
struct Member {
    attempt: Attempt,
    txn: TxnHandle,
    /// The last request.
    op: TxnOp,
    /// True until the last request is answered.
    is_asking: bool,
    end: Option<TxnEnd>,
    /// Number of transactions in the deadlock, as reported to the one that gave way.
    cycle: Option<usize>,
}

impl Member {
    fn is_waiting_for_others(&self) -> bool {
        !self.is_asking && self.end.is_none()
    }

    /// Makes the next request. The member is the one at this place in the ring.
    fn ask(&mut self, turn: &mut Turn<'_, usize>, at: usize, op: TxnOp) {
        let txn = self.txn;
        let call = Call::Txn { txn, op: op.clone() };
        turn.call_as(&format!("{txn:?} {op:?}"), call, turn.deadline(), at);
        (self.op, self.is_asking) = (op, true);
    }
}

impl Planter {
    pub(super) fn new(scenario: &Scenario, boot: &Boot) -> Self {
        let (share, shard_count) = (Share::new(scenario, boot), scenario.cluster.shards);
        let client = share.client;
        let key_count = u64::from(shard_count).max(MEMBERS_MAX as u64);
        let keys = (0..key_count).map(|at| placed_key(&format!("d{client}-"), at, shard_count));
        let first_process = client * MEMBERS_MAX as u64;
        Self {
            share,
            keys: keys.collect(),
            shard_count,
            processes: std::array::from_fn(|at| first_process + at as u64),
            round: None,
            is_calm: scenario.faults.is_empty(),
            is_over: false,
        }
    }

    /// The keys of the next ring. The last ring has those of the client's shard and the next ones.
    fn draw_keys(&self, turn: &mut Turn<'_, usize>) -> Vec<Key> {
        let mut keys = self.keys.clone();
        if turn.is_final() {
            let first = self.share.client as usize % keys.len();
            keys.rotate_left(first);
            keys.truncate(MEMBERS_MAX);
            return keys;
        }
        let rng = &mut turn.pace.rng;
        let size = rng.between(2, MEMBERS_MAX as u64) as usize;
        let draw = |_| keys.remove(rng.index(keys.len()));
        (0..size).map(draw).collect()
    }

    fn note(
        &self,
        turn: &mut Turn<'_, usize>,
        at: usize,
        transaction: &Transaction,
        end: Option<TxnEnd>,
    ) {
        let (process, transaction) = (self.processes[at], transaction.clone());
        turn.note(TxnEvent { process, transaction, end });
    }

    fn note_ring(&self, turn: &mut Turn<'_, usize>, event: RingEvent) {
        turn.note((self.share.client, event));
    }

    /// Closes a ring whose members all have their keys, gives up a ring with a member that has not,
    /// and ends a ring whose members have ended.
    fn advance(&mut self, turn: &mut Turn<'_, usize>, mut round: Round) {
        let members = &mut round.members;
        if round.is_given_up {
            let waiting =
                members.iter_mut().enumerate().filter(|(_, it)| it.is_waiting_for_others());
            waiting.for_each(|(at, member)| member.ask(turn, at, TxnOp::Rollback));
        } else if !round.is_closed && members.iter().all(Member::is_waiting_for_others) {
            round.is_closed = true;
            let (shards, is_calm) = (round.shards.clone(), round.is_calm);
            self.note_ring(turn, RingEvent::Closed { shards, is_calm });
            for (at, member) in members.iter_mut().enumerate() {
                let op = member.attempt.next_op();
                member.ask(turn, at, op);
            }
        }
        if round.members.iter().all(|member| member.end.is_some()) {
            self.end(turn, &round);
        } else {
            self.round = Some(round);
        }
    }

    fn end(&mut self, turn: &mut Turn<'_, usize>, round: &Round) {
        let size = round.members.len();
        let count = |is_so: fn(&Member, usize) -> bool| {
            round.members.iter().filter(|member| is_so(member, size)).count()
        };
        let committed_count =
            count(|member, _| matches!(member.end, Some(TxnEnd::Committed { .. })));
        let victim_count = count(|member, size| member.cycle == Some(size));
        if round.is_closed {
            self.note_ring(turn, RingEvent::Ended { committed_count, victim_count });
        }
        let is_broken = round.is_closed && committed_count + victim_count == size;
        if !turn.is_final() {
            let pause = turn.pace.draw_pause();
            turn.pause_for(pause);
        } else if is_broken && committed_count > 0 {
            self.is_over = true;
        } else {
            turn.fail();
            let pause = turn.pace.rng.around(BACKOFF.as_nanos() as u64);
            turn.pause_for(pause);
        }
    }
}

impl Behaviour for Planter {
    /// The place of the member in the ring.
    type Open = usize;

    const SETTLES: bool = false;

    fn begin(&mut self, turn: &mut Turn<'_, usize>) {
        let keys = self.draw_keys(turn);
        let shards = keys.iter().map(|key| ring::shard_of(key, self.shard_count)).collect();
        let members = (0..keys.len()).map(|at| {
            let (own, next) = (keys[at].clone(), keys[(at + 1) % keys.len()].clone());
            // The one that is begun first is the oldest.
            let age = Age(turn.now.as_nanos() + at as u64);
            let transaction = Transaction::new(vec![
                Op::Lock { key: own.clone() },
                Op::Lock { key: next.clone() },
                Op::Write { key: own, value: self.share.value() },
                Op::Write { key: next, value: self.share.value() },
            ]);
            self.note(turn, at, &transaction, None);
            let txn = turn.begin(age);
            let mut attempt = Attempt::new(transaction);
            let op = attempt.next_op();
            let mut member =
                Member { attempt, txn, op: op.clone(), is_asking: true, end: None, cycle: None };
            member.ask(turn, at, op);
            member
        });
        let members = members.collect();
        self.round = Some(Round {
            members,
            shards,
            is_calm: self.is_calm || turn.is_final(),
            is_given_up: false,
            is_closed: false,
            is_broken: false,
        });
    }

    fn on_done(
        &mut self,
        turn: &mut Turn<'_, usize>,
        at: usize,
        result: Result<Answer, CallError>,
    ) {
        let mut round = self.round.take().expect("calls are of a ring");
        if round.is_closed && !round.is_broken {
            round.is_broken = true;
            self.note_ring(turn, RingEvent::Broken);
        }
        let member = &mut round.members[at];
        member.is_asking = false;
        if let Err(CallError::Aborted(AbortReason::Deadlock { cycle })) = &result {
            member.cycle = Some(cycle.len());
        }
        match next(&member.op, result, &mut member.attempt.found) {
            // It has its own key.
            Next::Continue if !round.is_closed => {}
            Next::Continue => {
                let op = member.attempt.next_op();
                member.ask(turn, at, op);
            }
            Next::Rollback => {
                round.is_given_up |= !round.is_closed;
                member.ask(turn, at, TxnOp::Rollback);
            }
            Next::End(end) | Next::Retry(end) => {
                round.is_given_up |= !round.is_closed;
                self.note(turn, at, &member.attempt.transaction, Some(end.clone()));
                if end == TxnEnd::Unknown {
                    self.processes[at] += self.share.client_count * MEMBERS_MAX as u64;
                }
                member.end = Some(end);
            }
        }
        self.advance(turn, round);
    }

    fn is_over(&self) -> bool {
        self.is_over
    }
}
