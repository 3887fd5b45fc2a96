//! A client that runs transactions, one at a time.
//!
//! Like `transact`, it has its reads confirmed at the end. Under faults every fourth client has each read confirmed
//! instead, as after a plain `begin`.
//!
//! An aborted transaction is begun again with the same age, up to a limit. After any other failure
//! it is rolled back and given up; only a commit without an answer leaves its effect open. Half of
//! the time the client then asks for the outcome, and the history treats the answer like that of
//! the commit: a wrong one shows. The last transactions have as many attempts as necessary.

use std::time::Duration;

use kv_router::{Answer, Call, CallError, TxnHandle, TxnOp, TxnOptions};
use kv_task::{Attempts, CallResult, Store as _};
use kv_types::op::{Found, WriteOp, WriteResult};
use kv_types::time::Instant;
use kv_types::txn::{AbortReason, TxnOutcome};
use kv_types::wire::Refusal;

use super::attempt::Attempt;
use super::plan::{Plan, Planned};
use super::snapshot;
use super::transaction::{Style, Transaction, TxnEnd, TxnEvent};
use crate::engine::{Boot, Completion, Draw};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::{Pace, Share};
use crate::kv::clients::process::Setup;
use crate::kv::clients::tasks::{self, Store};
use crate::scenario::Scenario;

/// Attempts of one transaction before the client goes on to another one.
const ATTEMPTS_MAX: u32 = 5;

/// Pause before an attempt, about, for each attempt before it: long enough for others to end.
const BACKOFF: Duration = Duration::from_millis(20);

/// Rate of commits without an answer whose outcome is asked for, in a million.
const ASK_RATE: u32 = 500_000;

/// Rate of attempts under faults that first prefetch the keys that they lock exclusively, in a million.
const PREFETCH_RATE: u32 = 200_000;

/// Consequence of an answer.
#[derive(Debug)]
pub(crate) enum Next {
    Continue,
    Rollback,
    End(TxnEnd),
    /// The end of the attempt, but the transaction may be begun again.
    Retry(TxnEnd),
}

pub(super) fn spawn(scenario: &Scenario, boot: &Boot, plan: Box<dyn Plan>) -> Box<dyn Caller> {
    let share = Share::new(scenario, boot);
    let setup = Setup { measures_calls: false, ..Setup::recorded(scenario, &share) };
    let may_prefetch = !scenario.faults.is_empty() && !plan.orders_locks();
    let (planned, pace) = (Planned::new(scenario, boot, plan), Pace::new(scenario, boot, "pace"));
    let defers_confirmation = scenario.faults.is_empty() || share.client % 4 != 3;
    setup.spawn(scenario, boot, |store| {
        Transactions {
            store,
            planned,
            pace,
            process: share.client,
            share,
            defers_confirmation,
            may_prefetch,
            is_in_doubt: false,
        }
        .run()
    })
}

/// The transactions of a client.
struct Transactions {
    store: Store,
    planned: Planned,
    pace: Pace,
    share: Share,
    /// Its number in the history, which changes after an unknown outcome.
    process: u64,
    defers_confirmation: bool,
    may_prefetch: bool,
    /// True once the current attempt has asked for its writes to take effect.
    is_in_doubt: bool,
}

impl Transactions {
    async fn run(mut self) {
        let mut pause: u64 = self.pace.pause();
        // The transaction to begin again, with its rank and the number of its attempts.
        let mut aborted: Option<(Transaction, Attempts, u32)> = None;
        while self.store.next_operation(pause, self.planned.stream()).await {
            let (transaction, rank, count): (Transaction, Attempts, u32) = match aborted.take() {
                Some((transaction, rank, count)) => {
                    (self.planned.again(&transaction), rank, count + 1)
                }
                None => (self.planned.next(), self.rank(), 1),
            };
            let (is_committed, may_retry) = self.attempt(&transaction, &rank).await;
            aborted = (may_retry && count < ATTEMPTS_MAX).then_some((transaction, rank, count));
            let is_paced: bool = aborted.is_none() && self.pace.interval.is_some();
            pause = if is_committed || is_paced { self.pace.pause() } else { self.backoff(count) };
        }
        let last_work: Vec<Transaction> = self.planned.final_transactions();
        self.store.until_last_work().await;
        for transaction in last_work {
            loop {
                let transaction: Transaction = self.planned.again(&transaction);
                if self.attempt(&transaction, &self.rank()).await.0 {
                    break;
                }
                let pause = Duration::from_nanos(self.backoff(1));
                self.store.sleep(pause).await;
            }
        }
    }

    /// The rank of a transaction that begins now. The client has its own rule for retries.
    fn rank(&self) -> Attempts {
        Attempts::new(&self.store, Duration::ZERO)
    }

    fn backoff(&mut self, attempt_count: u32) -> u64 {
        self.pace.rng.around(BACKOFF.as_nanos() as u64 * u64::from(attempt_count))
    }

    /// Makes and records one attempt. Returns whether it has committed, and whether it may be begun again.
    async fn attempt(&mut self, transaction: &Transaction, rank: &Attempts) -> (bool, bool) {
        let (store, process): (Store, u64) = (self.store.clone(), self.process);
        let mut options: TxnOptions = rank.options(&store);
        options.defers_confirmation = self.defers_confirmation;
        let record = |transaction: &Transaction, end: Option<TxnEnd>| {
            tasks::tell(&store, TxnEvent { process, transaction: transaction.clone(), end });
        };
        // Nobody may see the writes of a transaction that is discarded, but its reads count like any others.
        let reads: Option<Transaction> = transaction.rolls_back.then(|| transaction.stored_reads());
        if reads.is_some() {
            record(transaction, None);
            record(transaction, Some(TxnEnd::failed("rolled back")));
        }
        let tell = |end: Option<TxnEnd>| record(reads.as_ref().unwrap_or(transaction), end);
        let start: Duration = tasks::true_time(&store);
        self.is_in_doubt = false;
        tell(None);
        let (end, may_retry): (TxnEnd, bool) =
            match store.until_crash(self.execute(transaction, options)).await {
                Some(result) => result,
                None if self.is_in_doubt => (TxnEnd::Unknown, false),
                None => (TxnEnd::failed("abandoned"), false),
            };
        let completion: Completion = match end {
            TxnEnd::Committed { .. } => Completion::Ok,
            TxnEnd::Failed { .. } => Completion::Failed,
            TxnEnd::Unknown => Completion::Unknown,
        };
        self.process += u64::from(completion == Completion::Unknown) * self.share.client_count;
        store.measure(
            start,
            completion,
            transaction.ops.iter().any(|op| !op.is_read()) && !transaction.rolls_back,
        );
        tell(Some(end));
        (completion == Completion::Ok, may_retry)
    }

    /// Returns how the attempt has ended, and true if it may be begun again.
    async fn execute(&mut self, transaction: &Transaction, options: TxnOptions) -> (TxnEnd, bool) {
        let mut attempt = Attempt::new(transaction.clone());
        match transaction.style {
            Style::Locking | Style::LockingScan => self.execute_locking(attempt, options).await,
            Style::Plain => (self.execute_plain(attempt.next_op()).await, false),
            Style::Snapshot | Style::Scan => {
                match snapshot::read(&self.store, transaction, &mut self.planned).await {
                    Ok(end) => (end, false),
                    Err(error) => (
                        TxnEnd::failed(error.to_string()),
                        matches!(error, CallError::Refused(Refusal::SnapshotTooOld { .. })),
                    ),
                }
            }
        }
    }

    async fn execute_plain(&mut self, op: TxnOp) -> TxnEnd {
        let call: Call = match op.clone() {
            TxnOp::Put { key, value } => Call::Write(WriteOp::Put { key, value }),
            TxnOp::Get { key } => Call::Get { key },
            op => unreachable!("{op:?} takes a transaction"),
        };
        self.is_in_doubt = matches!(call, Call::Write(_));
        let result: CallResult = self.store.call(call).await;
        self.see(&op, &result);
        end_of_plain(result)
    }

    async fn execute_locking(
        &mut self,
        mut attempt: Attempt,
        options: TxnOptions,
    ) -> (TxnEnd, bool) {
        attempt.prefetches = self.may_prefetch && self.pace.rng.chance(PREFETCH_RATE);
        let txn: TxnHandle = self.store.begin_with(options).await.expect("no node is asked");
        let (mut op, mut deadline): (TxnOp, Instant) = (attempt.next_op(), self.store.deadline());
        let mut has_written: bool = false;
        loop {
            self.is_in_doubt = op == TxnOp::Commit;
            let result: CallResult =
                self.store.call_until(Call::Txn { txn, op: op.clone() }, deadline).await;
            self.see(&op, &result);
            has_written |= matches!(op, TxnOp::Put { .. } | TxnOp::Delete { .. });
            let then: Next = match result {
                Err(CallError::UnknownOutcome { id: Some(id), .. })
                    if self.pace.rng.chance(ASK_RATE) =>
                {
                    let outcome: CallResult = self.store.call(Call::Outcome { id }).await;
                    end_of_question(&outcome, has_written, &mut attempt.found)
                }
                Ok(Answer::Page(page)) => {
                    attempt.take_page(page);
                    Next::Continue
                }
                Ok(Answer::RolledBack) if op == TxnOp::Discard => Next::End(attempt.discarded()),
                result => next(&op, result, &mut attempt.found),
            };
            match then {
                Next::Continue => op = attempt.next_op(),
                Next::Rollback => (op, deadline) = (TxnOp::Rollback, self.store.deadline()),
                Next::End(end) => return (end, false),
                Next::Retry(end) => return (end, true),
            }
        }
    }

    fn see(&mut self, op: &TxnOp, result: &CallResult) {
        if let (TxnOp::Get { key } | TxnOp::GetForUpdate { key }, Ok(Answer::Got(found))) =
            (op, result)
        {
            self.planned.see(key, found.as_ref());
        }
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
        (TxnOp::Prefetch { .. }, Ok(Answer::Buffered)) => Next::Continue,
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
        (TxnOp::Commit | TxnOp::Rollback | TxnOp::Discard, Err(error)) => {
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
fn end_of_plain(result: CallResult) -> TxnEnd {
    match result {
        Ok(Answer::Got(value)) => {
            TxnEnd::Committed { found: vec![value], commit_ts: None, at: None }
        }
        Ok(Answer::Written(WriteResult::Put { version })) => {
            TxnEnd::Committed { found: Vec::new(), commit_ts: Some(version), at: None }
        }
        Ok(answer) => panic!("a plain call was answered with {answer:?}"),
        Err(CallError::UnknownOutcome { .. }) => TxnEnd::Unknown,
        Err(error) => TxnEnd::failed(error.to_string()),
    }
}
