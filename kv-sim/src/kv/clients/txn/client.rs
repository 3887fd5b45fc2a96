//! A client that runs transactions, one at a time.
//!
//! An aborted transaction is begun again with the same age, up to a limit. After any other failure
//! it is rolled back and given up; only a commit without an answer leaves its effect open. Half of
//! the time the client then asks for the outcome, and the history treats the answer like that of
//! the commit: a wrong one shows. The last transactions have as many attempts as necessary.

use std::collections::VecDeque;
use std::time::Duration;

use kv_core::client::{Answer, Call, CallError, TxnHandle, TxnOp};
use kv_core::op::{Found, WriteOp, WriteResult};
use kv_core::time::Instant;
use kv_core::txn::{AbortReason, Age, TxnOutcome};

use super::attempt::Attempt;
use super::plan::{Plan, Planned};
use super::snapshot::{Snapshot, Then};
use super::transaction::{Style, Transaction, TxnEnd, TxnEvent};
use crate::engine::{Boot, Draw, Phase, Rng};
use crate::kv::clients::client::{Behaviour, Turn};
use crate::scenario::Scenario;

/// Attempts of one transaction before the client goes on to another one.
const ATTEMPTS_MAX: u32 = 5;

/// Pause before an attempt, about, for each attempt before it: long enough for others to end.
const BACKOFF: Duration = Duration::from_millis(20);

/// Rate of commits without an answer whose outcome is asked for, in a million.
const ASK_RATE: u32 = 500_000;

/// The transactions of a client.
#[derive(Debug)]
pub(crate) struct Transactions {
    planned: Planned,
    /// Aborted work that must begin again.
    aborted: Option<Task>,
    /// Remaining transactions of the liveness phase.
    final_work: VecDeque<Transaction>,
}

/// A transaction that may take some attempts.
#[derive(Clone, Debug)]
struct Task {
    transaction: Transaction,
    age: Age,
    /// Attempts that were aborted.
    attempt_count: u32,
}

/// The attempt that is out.
#[derive(Debug)]
pub(crate) struct Current {
    attempt: Attempt,
    age: Age,
    attempt_count: u32,
    /// None for a call without a transaction.
    txn: Option<TxnHandle>,
    /// If it reads at a timestamp.
    snapshot: Option<Snapshot>,
    /// The open operation.
    op: TxnOp,
    deadline: Instant,
    /// True if it writes anything.
    has_written: bool,
    /// True if the commit was not answered, and it asks for the outcome.
    is_asking: bool,
}

/// Consequence of an answer.
#[derive(Debug)]
pub(crate) enum Next {
    Continue,
    Rollback,
    End(TxnEnd),
    /// The end of the attempt, but the transaction may be begun again.
    Retry(TxnEnd),
}

impl Transactions {
    pub(super) fn new(scenario: &Scenario, boot: &Boot, plan: Box<dyn Plan>) -> Self {
        let planned = Planned::new(scenario, boot, plan);
        Self { planned, aborted: None, final_work: VecDeque::new() }
    }

    fn follow(&mut self, turn: &mut Turn<'_, Current>, mut current: Current, next: Next) {
        match next {
            Next::Continue => {
                current.op = current.attempt.next_op();
                ask(turn, current);
            }
            Next::Rollback => {
                current.op = TxnOp::Rollback;
                current.deadline = turn.deadline();
                ask(turn, current);
            }
            Next::End(end) => self.end(turn, current, end, false),
            Next::Retry(end) => self.end(turn, current, end, true),
        }
    }

    fn end(
        &mut self,
        turn: &mut Turn<'_, Current>,
        current: Current,
        end: TxnEnd,
        is_aborted: bool,
    ) {
        let Current { attempt: Attempt { transaction, .. }, age, attempt_count, .. } = current;
        let process = turn.process();
        let is_committed = matches!(end, TxnEnd::Committed { .. });
        match &end {
            TxnEnd::Committed { .. } if turn.is_final() => drop(self.final_work.pop_front()),
            TxnEnd::Committed { .. } => {}
            TxnEnd::Failed { .. } => turn.fail(),
            TxnEnd::Unknown => {
                turn.fail();
                turn.lose_track();
            }
        }
        let attempt_count = attempt_count + 1;
        let in_safety = turn.pace.phase == Phase::Safety;
        let is_again = is_aborted && attempt_count < ATTEMPTS_MAX && in_safety;
        if is_again {
            let transaction = transaction.clone();
            self.aborted = Some(Task { transaction, age, attempt_count });
        }
        turn.note(TxnEvent { process, transaction, end: Some(end) });
        if is_committed || (!is_again && in_safety && turn.pace.interval.is_some()) {
            turn.pause();
        } else {
            let backoff = BACKOFF.as_nanos() as u64 * u64::from(attempt_count);
            let pause = turn.pace.rng.around(backoff);
            turn.pause_for(pause);
        }
    }
}

/// Makes the call of the open operation.
fn ask(turn: &mut Turn<'_, Current>, current: Current) {
    let Current { txn, op, deadline, .. } = &current;
    let words = format!("{txn:?} {op:?}");
    let call = match (*txn, op.clone()) {
        (Some(txn), op) => Call::Txn { txn, op },
        (None, TxnOp::Put { key, value }) => Call::Write(WriteOp::Put { key, value }),
        (None, TxnOp::Get { key }) => Call::Get { key },
        (None, op) => unreachable!("{op:?} takes a transaction"),
    };
    turn.call_as(&words, call, *deadline, current);
}

/// Makes a call that is no operation of a transaction.
fn ask_for(turn: &mut Turn<'_, Current>, call: Call, deadline: Instant, current: Current) {
    turn.call_as(&format!("{call:?}"), call, deadline, current);
}

impl Behaviour for Transactions {
    type Open = Current;

    fn begin(&mut self, turn: &mut Turn<'_, Current>) {
        let planned = &mut self.planned;
        let new =
            |transaction| Task { transaction, age: Age(turn.now.as_nanos()), attempt_count: 0 };
        let task = match (self.aborted.take(), self.final_work.front()) {
            (Some(task), _) => Task { transaction: planned.again(&task.transaction), ..task },
            (None, Some(transaction)) => new(planned.again(transaction)),
            (None, None) => new(planned.next()),
        };
        let Task { transaction, age, attempt_count } = task;
        let (process, begun) = (turn.process(), transaction.clone());
        turn.note(TxnEvent { process, transaction: begun, end: None });
        let is_locking = matches!(transaction.style, Style::Locking | Style::LockingScan);
        let txn = is_locking.then(|| turn.begin(age));
        let snapshot = Snapshot::new(transaction.style, &transaction.ops);
        let is_snapshot = snapshot.is_some();
        let mut attempt = Attempt::new(transaction);
        let (op, deadline) = (attempt.next_op(), turn.deadline());
        let current = Current {
            attempt,
            age,
            attempt_count,
            txn,
            snapshot,
            op,
            deadline,
            has_written: false,
            is_asking: false,
        };
        match is_snapshot {
            true => ask_for(turn, Call::Timestamp, deadline, current),
            false => ask(turn, current),
        }
    }

    fn stream(&mut self) -> Option<&mut Rng> {
        Some(self.planned.stream())
    }

    fn on_done(
        &mut self,
        turn: &mut Turn<'_, Current>,
        mut current: Current,
        result: Result<Answer, CallError>,
    ) {
        if let (TxnOp::Get { key } | TxnOp::GetForUpdate { key }, Ok(Answer::Got(found))) =
            (&current.op, &result)
        {
            self.planned.see(key, found.as_ref());
        }
        if let Ok(Answer::Timestamp(at)) = &result {
            turn.note(*at);
        }
        current.has_written |= matches!(result, Ok(Answer::Buffered));
        if let Err(CallError::UnknownOutcome { id: Some(id), .. }) = result
            && turn.pace.rng.chance(ASK_RATE)
        {
            current.is_asking = true;
            return ask_for(turn, Call::Outcome { id }, turn.deadline(), current);
        }
        if current.is_asking {
            let next = end_of_question(&result, current.has_written, &mut current.attempt.found);
            return self.follow(turn, current, next);
        }
        let Current { attempt, op, snapshot, txn, .. } = &mut current;
        let next = match (snapshot, *txn) {
            (Some(snapshot), _) => match snapshot.take(result, attempt, op) {
                Then::Ask(call) => {
                    return ask_for(turn, call, current.deadline, current);
                }
                Then::End(end) => Next::End(end),
                Then::Retry(end) => Next::Retry(end),
            },
            (None, Some(_)) => match (&*op, result) {
                (TxnOp::Scan { .. }, Ok(Answer::Page(page))) => {
                    attempt.take_page(page);
                    Next::Continue
                }
                (op, result) => next(op, result, &mut attempt.found),
            },
            (None, None) => end_of_plain(result),
        };
        self.follow(turn, current, next);
    }

    fn on_death(&mut self, turn: &mut Turn<'_, Current>, current: Current) {
        let is_open = match &current.op {
            TxnOp::Commit => true,
            TxnOp::Put { .. } => current.txn.is_none(),
            _ => false,
        };
        let end = if is_open { TxnEnd::Unknown } else { TxnEnd::failed("abandoned") };
        self.end(turn, current, end, false);
    }

    fn on_healed(&mut self) {
        self.aborted = None;
        self.final_work = self.planned.final_transactions().into();
    }

    fn is_over(&self) -> bool {
        self.final_work.is_empty()
    }
}

/// The consequence of the answer to a step.
pub(crate) fn next(
    op: &TxnOp,
    result: Result<Answer, CallError>,
    found: &mut Vec<Option<Found>>,
) -> Next {
    match (op, result) {
        (TxnOp::Get { .. } | TxnOp::GetForUpdate { .. }, Ok(Answer::Got(value))) => {
            found.push(value);
            Next::Continue
        }
        (TxnOp::Put { .. } | TxnOp::Delete { .. }, Ok(Answer::Buffered)) => Next::Continue,
        (TxnOp::Commit, Ok(Answer::Committed { commit_ts })) => {
            let found = std::mem::take(found);
            Next::End(TxnEnd::Committed { found, commit_ts, at: None })
        }
        (TxnOp::Commit, Err(CallError::UnknownOutcome { .. })) => Next::End(TxnEnd::Unknown),
        (TxnOp::Rollback, Ok(Answer::RolledBack)) => Next::End(TxnEnd::failed("rolled back")),
        (op, Ok(answer)) => panic!("{op:?} was answered with {answer:?}"),
        (_, Err(error @ CallError::Aborted(_))) => {
            let is_deadlock = matches!(error, CallError::Aborted(AbortReason::Deadlock { .. }));
            Next::Retry(TxnEnd::Failed { reason: error.to_string(), is_deadlock })
        }
        (TxnOp::Commit | TxnOp::Rollback, Err(error)) => {
            Next::End(TxnEnd::failed(error.to_string()))
        }
        // No commit was asked for, so it will never take effect; its locks are not needed.
        (_, Err(_)) => Next::Rollback,
    }
}

/// The end of a transaction whose outcome was asked for.
fn end_of_question(
    result: &Result<Answer, CallError>,
    has_written: bool,
    found: &mut Vec<Option<Found>>,
) -> Next {
    match result {
        Ok(Answer::Outcome(TxnOutcome::Committed { commit_ts })) => {
            let (found, commit_ts) = (std::mem::take(found), has_written.then_some(*commit_ts));
            Next::End(TxnEnd::Committed { found, commit_ts, at: None })
        }
        Ok(Answer::Outcome(TxnOutcome::Aborted)) => {
            Next::Retry(TxnEnd::failed("it is told that it was aborted"))
        }
        Ok(answer) => panic!("a question for an outcome was answered with {answer:?}"),
        Err(_) => Next::End(TxnEnd::Unknown),
    }
}

/// The end of a call without a transaction.
fn end_of_plain(result: Result<Answer, CallError>) -> Next {
    Next::End(match result {
        Ok(Answer::Got(value)) => {
            TxnEnd::Committed { found: vec![value], commit_ts: None, at: None }
        }
        Ok(Answer::Written(WriteResult::Put { version })) => {
            TxnEnd::Committed { found: Vec::new(), commit_ts: Some(version), at: None }
        }
        Ok(answer) => panic!("a plain call was answered with {answer:?}"),
        Err(CallError::UnknownOutcome { .. }) => TxnEnd::Unknown,
        Err(error) => TxnEnd::failed(error.to_string()),
    })
}
