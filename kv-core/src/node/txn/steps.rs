//! Steps of transactions, at the leader of a shard.
//!
//! A step takes its locks, waiting for them if need be. Then it reads, is proposed, or is
//! registered for a timestamp. [`finish`] handles transactions that span shards, and
//! [`deadlocks`](crate::node::deadlocks) chooses the transactions that give way. A scan first has to find
//! out how much to lock ([`scans`](super::scans)).
//!
//! # Repetitions
//!
//! A coordinator repeats a step until it is answered, by this leader or the next one:
//!
//! - A lock that the transaction holds is granted again. After the transaction has ended here, the
//!   step is a late copy and gets nothing.
//! - A preparation is answered again, and takes effect once because of its request id.
//! - A commit whose locks are gone may have been decided before that. The same holds for a commit
//!   that waits for locks at the next leader and has to give way. So both are answered by an entry
//!   that decides to abort. If the commit came first, this entry tells its outcome; if not, no copy
//!   of the commit will ever count.

use alloc::vec::Vec;
use core::time::Duration;

use kv_types::id::{RequestHandle, ShardId};
use kv_types::machine::{Command, Query};
use kv_types::op::{Key, KeyRange, VALUE_BYTES_MAX, Value};
use kv_types::read::Fetch;
use kv_types::txn;
use kv_types::txn::{AbortReason, Age, Grant, Part, RANGES_PER_SHARD_MAX, TxnId, TxnWrite};
use kv_types::wire::{ClientReply, Refusal, TxnReply, TxnRequest};

use super::{Transactions, finish};
use crate::locks::{Acquire, LockMode, Target};
use crate::node::shared::Core;
use crate::node::shared::checks::check_size;
use crate::node::shared::locking::{ActiveTxn, Owner};
use crate::node::shared::replies::aborted;
use crate::node::shared::waiting::{
    AwaitingTimestamp, Confirmation, Hold, LeaderQuery, Step, TxnPlace, WaitingStep, Work,
};

/// Limit on the steps of a transaction on one shard, repetitions included.
const STEPS_MAX: usize = 4 * txn::OPERATIONS_MAX;
/// Limit on the range locks of a transaction on one shard: those that its coordinator knows, and as
/// many left by repetitions.
const RANGES_LOCKED_MAX: usize = 2 * RANGES_PER_SHARD_MAX;
/// Limit on the bytes of prepared transactions on one shard, without those on their way to the log.
const PREPARED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Limit on the active transactions on one shard.
const ACTIVE_MAX: usize = 10_000;
/// The most time for which a transaction gets credit in a wait queue. A stream of long transactions can hold up a
/// newcomer for that long, so it must stay well below the lock timeout.
const ELAPSED_MAX: Duration = Duration::from_secs(5);

/// The first result of a step: it is answered at once, needs locks, must find out which, or waits for a majority.
enum StepOutcome {
    Answered(TxnReply),
    Needs(Step),
    Probes,
    Confirms(Grant),
}

impl Transactions {
    /// Takes a step of a coordinator.
    pub(crate) fn on_step(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        place: TxnPlace,
        step: TxnRequest,
    ) {
        if let Err(refusal) = check_txn(core, place, &step) {
            return core.reply(handle, ClientReply::Refused(refusal));
        }
        if let Some(step) = self.check_quotas(core, handle, place, step) {
            self.on_checked_step(core, handle, place, step);
        }
    }

    /// Takes a step that has passed all checks.
    pub(super) fn on_checked_step(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        place: TxnPlace,
        step: TxnRequest,
    ) {
        match self.take_step(core, handle, place, closed(step)) {
            StepOutcome::Answered(reply) => core.reply(handle, ClientReply::Txn(reply)),
            StepOutcome::Needs(step) => self.lock_for(core, handle, place, step),
            StepOutcome::Probes => {}
            StepOutcome::Confirms(grant) => confirm_leadership(core, handle, place.shard, grant),
        }
    }

    /// Begins a checked step that needs locks.
    pub(super) fn lock_for(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        place: TxnPlace,
        step: Step,
    ) {
        let result = match is_lost(core, place, &step) {
            true => answer_lost(core, handle, place, step),
            false => self.begin_step(core, handle, place, step),
        };
        if let Err(refusal) = result {
            core.reply(handle, ClientReply::Refused(refusal));
        }
    }

    /// Answers steps that need no locks.
    fn take_step(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        place: TxnPlace,
        step: TxnRequest,
    ) -> StepOutcome {
        let TxnPlace { shard, txn, grant, until, checked, .. } = place;
        let now = core.now;
        let lost = reason_of_loss(core, place);
        let replica = core.replicas.get_mut(&shard).expect("it was checked");
        // Any step shows that the coordinator is alive. So its locks stay, and the anchor is not
        // asked.
        if let Some(active) = replica.locking.active.get_mut(&txn) {
            active.heard_at = now;
            active.is_rolled_back |= active.is_ending && step == TxnRequest::Rollback;
        }
        if let Some(doubt) = replica.locking.doubts.get_mut(&txn) {
            doubt.quiet_since = now;
        }
        let prepared = replica.locking.transactions.prepared.get(&txn);
        match step {
            TxnRequest::Beat => {
                let active = replica.locking.active.get(&txn);
                // The coordinator does not rely on locks of another grant.
                let is_here = active.is_some_and(|active| grant == Some(active.grant));
                let reply = match is_here || prepared.is_some() {
                    true => TxnReply::Alive,
                    false => TxnReply::Aborted(lost),
                };
                StepOutcome::Answered(reply)
            }
            TxnRequest::Confirm => {
                // The grant is checked before the round begins, so the locks were held while this node still led.
                let in_force = replica.locking.active.get(&txn).map(|active| active.grant);
                let mut valid = grant.filter(|_| grant == in_force);
                planted!(ConfirmationIgnoresGrant, valid = grant);
                valid.map_or(StepOutcome::Answered(TxnReply::Aborted(lost)), StepOutcome::Confirms)
            }
            TxnRequest::Rollback => {
                // A prepared part may be committed already. Only the anchor knows.
                if prepared.is_some() {
                    finish::resolve(core, shard, txn);
                }
                // A scan that the store still probes must not bring the transaction back.
                self.end_probes(core, shard, txn);
                planted!(RollbackKeepsLocks, return StepOutcome::Answered(TxnReply::RolledBack));
                finish::roll_back(core, shard, txn);
                StepOutcome::Answered(TxnReply::RolledBack)
            }
            TxnRequest::Prepare { request, anchor, part } => match prepared {
                // This is a repetition. The applied state has the answer, whichever leader prepared
                // the part.
                Some(prepared) if prepared.request == request => {
                    StepOutcome::Answered(TxnReply::Prepared { min_commit: prepared.min_commit })
                }
                Some(_) | None => {
                    StepOutcome::Needs(Step::Prepare { request, anchor, part, checked })
                }
            },
            TxnRequest::Commit { request, part, participants, min_commit } => {
                StepOutcome::Needs(Step::Commit {
                    request,
                    part,
                    participants,
                    min_commit,
                    until,
                    checked,
                })
            }
            TxnRequest::Lock { key, mode } => {
                StepOutcome::Needs(Step::Lock { query: Query::Get { key }, mode })
            }
            TxnRequest::Run(run) => {
                let mode = if run.is_update() { LockMode::Exclusive } else { LockMode::Shared };
                StepOutcome::Needs(Step::Lock { query: Query::Run(run), mode })
            }
            TxnRequest::Fetch(fetch) => {
                if !fetch.waits
                    && fetch.keys.iter().any(|key| replica.locking.is_contested(key, txn))
                {
                    return StepOutcome::Answered(TxnReply::Busy);
                }
                StepOutcome::Needs(Step::Lock {
                    query: Query::Fetch(fetch),
                    mode: LockMode::Exclusive,
                })
            }
            TxnRequest::Select(mut select) => {
                // The locks protect only the newest versions.
                select.at = None;
                StepOutcome::Needs(Step::Lock { query: select.into(), mode: LockMode::Shared })
            }
            TxnRequest::Scan { range, limit } => {
                match self.begin_scan(core, handle, place, range, limit.clamped()) {
                    Some(step) => StepOutcome::Needs(Step::Scan(step)),
                    None => StepOutcome::Probes,
                }
            }
        }
    }

    /// Takes the locks of a step, and runs the step once it has them.
    fn begin_step(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        place: TxnPlace,
        step: Step,
    ) -> Result<(), Refusal> {
        let TxnPlace { shard, txn, until, mut confirmation, .. } = place;
        if matches!(step, Step::Lock { query: Query::Fetch(_), .. }) {
            confirmation = Confirmation::Deferred;
        }
        let bytes = step.size() + size_of::<WaitingStep>();
        let grant = self.admit_step(core, place, &step, bytes)?;
        let before = lock_step(core, place, &step)?;
        core.pending_bytes.take(bytes);
        // A repetition continues the same wait. Otherwise a coordinator that repeats its step would
        // never have waited for too long.
        let repeated = before.as_ref().filter(|before| before.step == step);
        let (since, number) =
            repeated.map_or((core.now, self.last_wait + 1), |before| (before.since, before.number));
        self.last_wait = self.last_wait.max(number);
        let is_confirmed =
            place.grant == Some(grant) || repeated.is_some_and(|before| before.is_confirmed);
        let reply_to = Some(handle);
        let waiting =
            WaitingStep { reply_to, is_confirmed, step, bytes, since, number, until, confirmation };
        let locking = &mut core.replicas.get_mut(&shard).expect("it was checked").locking;
        locking.changed.push(txn);
        let is_waiting = locking.table.is_waiting(Owner::Txn(txn));
        if let Some(active) = locking.active.get_mut(&txn).filter(|_| is_waiting) {
            active.waiting = Some(waiting);
            core.recorder.block(core.now, handle, locking.obstacle(Owner::Txn(txn)));
        } else {
            run_step(core, shard, txn, handle, waiting);
        }
        give_up_step(core, before);
        Ok(())
    }

    /// Refuses a step that may not begin. Returns the grant of its transaction on this shard.
    fn admit_step(
        &mut self,
        core: &mut Core,
        place: TxnPlace,
        step: &Step,
        bytes: usize,
    ) -> Result<Grant, Refusal> {
        let TxnPlace { shard, txn, age, .. } = place;
        core.pending_bytes.check(bytes)?;
        let now = core.now;
        let replica = core.replicas.get_mut(&shard).expect("it was checked");
        let locking = &mut replica.locking;
        let has_room = match step {
            Step::Prepare { part, .. } => {
                locking.prepared_bytes + part.size() <= PREPARED_BYTES_MAX
            }
            Step::Scan(_) | Step::Lock { query: Query::Select(..), .. } => {
                let count = locking.table.ranges_of(Owner::Txn(txn)).count();
                check_count("scanned ranges", count + 1, RANGES_LOCKED_MAX)?;
                true
            }
            Step::Lock { .. } | Step::Commit { .. } => true,
        };
        let is_known = locking.active.contains_key(&txn);
        if !has_room || (locking.active.len() >= ACTIVE_MAX && !is_known) {
            return Err(Refusal::Overloaded);
        }
        // No other process leads in the same term.
        self.last_grant += 1;
        let grant = Grant::new(replica.group.term(), self.last_grant);
        let active = locking.active.entry(txn).or_insert(ActiveTxn {
            age,
            grant,
            step_count: 0,
            begun_at: now,
            heard_at: now,
            waiting: None,
            is_ending: false,
            is_rolled_back: false,
            asked_by: Vec::new(),
        });
        if active.is_ending {
            // This is a copy of a step that was proposed, which is answered once the entry is
            // applied.
            return Err(Refusal::Overloaded);
        }
        active.step_count += 1;
        check_count("steps", active.step_count, STEPS_MAX)?;
        Ok(active.grant)
    }
}

/// Replies once a majority has confirmed the leadership. It is a read of no keys, so that leader leases and the end of
/// a leadership treat it like any other read.
fn confirm_leadership(core: &mut Core, handle: RequestHandle, shard: ShardId, grant: Grant) {
    let nothing = Query::Fetch(Fetch { keys: Vec::new(), need: None, waits: true }.into());
    let query = LeaderQuery::newest(handle, nothing, Some(grant));
    core.restart_read(shard, LeaderQuery { confirmation: Confirmation::Only, ..query });
}

/// Answers a step of a transaction whose locks are gone.
fn answer_lost(
    core: &mut Core,
    handle: RequestHandle,
    place: TxnPlace,
    step: Step,
) -> Result<(), Refusal> {
    let TxnPlace { shard, txn, .. } = place;
    match step {
        Step::Commit { request, .. } => {
            let reason = reason_of_loss(core, place);
            core.decide_to_abort(shard, txn, request, handle, reason)
        }
        Step::Lock { .. } | Step::Scan(_) | Step::Prepare { .. } => {
            core.reply(handle, aborted(reason_of_loss(core, place)));
            Ok(())
        }
    }
}

/// The reason for which a transaction has no locks here: another leader gave them, or this one
/// took them back.
fn reason_of_loss(core: &Core, place: TxnPlace) -> AbortReason {
    let TxnPlace { shard, grant, .. } = place;
    let term = core.replicas.get(&shard).map(|replica| replica.group.term());
    match (grant, term) {
        (Some(grant), Some(term)) if !grant.is_of(term) => AbortReason::LeaderChanged { shard },
        (Some(_) | None, _) => AbortReason::LocksLost { shard },
    }
}

/// Checks that this node may take steps on the shard, and that the step belongs there.
pub(super) fn check_txn(core: &Core, place: TxnPlace, step: &TxnRequest) -> Result<(), Refusal> {
    let TxnPlace { shard, epoch, txn, .. } = place;
    for key in keys_of(step) {
        core.check_placement(shard, epoch, &key)?;
    }
    for range in ranges_of(step) {
        core.check_range(shard, epoch, range)?;
    }
    if let TxnRequest::Select(select) = step {
        core.check_select(shard, epoch, select)?;
    }
    if let TxnRequest::Fetch(fetch) = step {
        check_count("keys of a transaction", fetch.keys.len(), txn::OPERATIONS_MAX)?;
    }
    if let TxnRequest::Prepare { part, .. } | TxnRequest::Commit { part, .. } = step {
        part.writes.iter().try_for_each(check_txn_write)?;
        check_count("keys of a transaction", part.key_count(), txn::OPERATIONS_MAX)?;
        check_count("ranges of a transaction", part.ranges.len(), RANGES_PER_SHARD_MAX)?;
        check_size("a transaction", part.size(), 2 * txn::WRITE_BYTES_MAX)?;
        core.check_txn_space(shard, part)?;
        if !core.corruption.ranges.is_empty() {
            part.writes.iter().try_for_each(|write| core.check_intact(shard, &write.target()))?;
        }
        core.check_unsealed(shard, part, txn.session)?;
    }
    core.check_session(txn.session)?;
    check_shards(core, shard, txn, step)?;
    core.check_states(shard)?;
    match core.replicas.get(&shard).filter(|replica| replica.is_leader()) {
        Some(replica) if replica.knows_its_past() => Ok(()),
        Some(_) => Err(Refusal::Overloaded),
        None => Err(core.refusal(shard)),
    }
}

fn check_txn_write(write: &TxnWrite) -> Result<(), Refusal> {
    if write.key.keyspace.scripted().is_none() {
        return check_size("value", write.value.as_ref().map_or(0, Value::size), VALUE_BYTES_MAX);
    }
    // Apply would take the script of a later release for no change at all.
    let unknown = || Refusal::InvalidStep { reason: "it contains an unsupported operation".into() };
    write.script().map(drop).ok_or_else(unknown)
}

/// Refuses shards that could never answer, and requests of other sessions: their preparations
/// and decisions would stay for ever.
fn check_shards(core: &Core, shard: ShardId, txn: TxnId, step: &TxnRequest) -> Result<(), Refusal> {
    let (request, others) = match step {
        TxnRequest::Prepare { request, anchor, .. } => (request, core::slice::from_ref(anchor)),
        TxnRequest::Commit { request, participants, .. } => (request, &participants[..]),
        TxnRequest::Lock { .. }
        | TxnRequest::Run(_)
        | TxnRequest::Fetch(_)
        | TxnRequest::Select(_)
        | TxnRequest::Scan { .. }
        | TxnRequest::Beat
        | TxnRequest::Confirm
        | TxnRequest::Rollback => return Ok(()),
    };
    let count = core.map.as_ref().ok_or(Refusal::NotReady)?.shard_count();
    let is_other = |other: &ShardId| *other != shard && *other != ShardId::META && other.0 <= count;
    if request.session == txn.session
        && others.len() <= count as usize
        && others.iter().all(is_other)
    {
        return Ok(());
    }
    let reason = "it names an invalid participant shard or session";
    Err(Refusal::InvalidStep { reason: reason.into() })
}

/// Returns whether the transaction has lost locks here that the step needs.
fn is_lost(core: &Core, place: TxnPlace, step: &Step) -> bool {
    let TxnPlace { shard, txn, grant, .. } = place;
    let replica = &core.replicas[&shard];
    let (reads, ranges) =
        step.part().map_or((&[][..], &[][..]), |part| (&part.reads[..], &part.ranges[..]));
    let is_prepared = replica.locking.transactions.prepared.contains_key(&txn);
    let in_force = replica.locking.active.get(&txn).map(|active| active.grant);
    let is_over = grant.is_some() && grant != in_force;
    let holds =
        |target: Target| replica.locking.table.holds(Owner::Txn(txn), &target, LockMode::Shared);
    let has_locked = |key: &Key| holds(Target::Key(key.clone()));
    let has_locked_range = |range: &KeyRange| holds(Target::Range(range.clone()));
    let is_late = step.part().is_none() && in_force.is_none() && replica.locking.has_ended(txn);
    if is_prepared || is_late {
        return true;
    }
    // Two-phase locking: a read is valid at the commit only if its lock was held all the time.
    let holds_keys: bool = !is_over && reads.iter().all(has_locked);
    let mut holds_all: bool = holds_keys && ranges.iter().all(has_locked_range);
    planted!(ScanLocksRowsOnly, holds_all = holds_keys);
    planted!(CommitWithoutReadLocks, holds_all |= step.part().is_some());
    !holds_all
}

/// Takes the locks of a step, or queues for them. Returns the step that waited before.
fn lock_step(
    core: &mut Core,
    place: TxnPlace,
    step: &Step,
) -> Result<Option<WaitingStep>, Refusal> {
    let TxnPlace { shard, txn, mut age, elapsed, .. } = place;
    // This fetch holds locks out of order, so it may wait only for those who are about to end. Nobody may overtake it.
    if matches!(step, Step::Lock { query: Query::Fetch(fetch), .. } if !fetch.waits) {
        age = Age(0);
    }
    let since = core.now - elapsed.min(ELAPSED_MAX);
    let locking = &mut core.replicas.get_mut(&shard).expect("it was checked").locking;
    let before = locking.active.get_mut(&txn).and_then(|active| active.waiting.take());
    if before.as_ref().is_some_and(|before| before.step != *step) {
        // The coordinator has given up the earlier step.
        locking.table.cancel_waiting(Owner::Txn(txn));
    }
    core.touched.insert(shard);
    for (target, mode) in step.targets() {
        if locking.table.acquire_since(Owner::Txn(txn), target, mode, (since, age)) == Acquire::Full
        {
            locking.table.cancel_waiting(Owner::Txn(txn));
            give_up_step(core, before);
            return Err(Refusal::Overloaded);
        }
    }
    Ok(before)
}

/// Ends the wait of a step that a repetition has replaced.
fn give_up_step(core: &mut Core, step: Option<WaitingStep>) {
    if let Some(WaitingStep { reply_to, bytes, .. }) = step {
        core.pending_bytes.give_back(bytes);
        if let Some(reply_to) = reply_to {
            core.reply(reply_to, ClientReply::Refused(Refusal::Overloaded));
        }
    }
}

/// Runs a step that has its locks.
fn run_step(
    core: &mut Core,
    shard: ShardId,
    txn: TxnId,
    reply_to: RequestHandle,
    step: WaitingStep,
) {
    let WaitingStep { step, bytes, until, confirmation, .. } = step;
    let expiry: Option<(TxnId, u64)> = until.map(|until| (txn, until));
    if let Step::Prepare { part, checked, .. } = &step
        && let Some(refusal) = core.refuse_unchecked(shard, &part.writes, *checked)
    {
        core.pending_bytes.give_back(bytes);
        return core.reply(reply_to, refusal);
    }
    let replica = core.replicas.get_mut(&shard).expect("steps are taken at a replica");
    if let Some(active) = replica.locking.active.get_mut(&txn) {
        active.is_ending = step.part().is_some();
    }
    let result = match step {
        Step::Lock { query, .. } => {
            core.pending_bytes.give_back(bytes);
            let grant = replica.locking.active.get(&txn).map(|active| active.grant);
            core.start_read(
                shard,
                LeaderQuery { expiry, confirmation, ..LeaderQuery::newest(reply_to, query, grant) },
            )
        }
        Step::Scan(scan) => {
            core.pending_bytes.give_back(bytes);
            let grant = replica.locking.active.get(&txn).map(|active| active.grant);
            core.start_read(
                shard,
                LeaderQuery { expiry, confirmation, ..LeaderQuery::of_scan(reply_to, scan, grant) },
            )
        }
        Step::Prepare { request, anchor, mut part, .. } => {
            core.pending_bytes.give_back(bytes);
            part.ranges = replica.locking.table.ranges_of(Owner::Txn(txn)).cloned().collect();
            let mut written: &[TxnWrite] = &part.writes;
            planted!(PrepareWakesNobody, written = &[]);
            core.wake_all(written);
            // The decision gets a later timestamp than all that this node has seen.
            let floor = core.stamps.used().after(1);
            let command = Command::Prepare { request, txn, anchor, part, floor };
            let result =
                core.propose_holding(shard, Some(reply_to.into()), &command, Hold::Txn(txn));
            mark!(PrepareProposed);
            planted!(PreparedBeforeApplied, core.tell_prepared(shard, reply_to));
            result
        }
        Step::Commit { request, part, participants, min_commit, until, checked } => {
            let Part { writes, .. } = part;
            let work =
                Work::Commit { request, txn, writes, participants, min_commit, until, checked };
            let (reply_to, hold) = (reply_to.into(), Hold::Txn(txn));
            core.register_work(shard, AwaitingTimestamp { reply_to, work, bytes, hold });
            Ok(())
        }
    };
    if let Err(refusal) = result {
        if let Some(replica) = core.replicas.get_mut(&shard)
            && let Some(active) = replica.locking.active.get_mut(&txn)
        {
            active.is_ending = false;
        }
        core.reply(reply_to, ClientReply::Refused(refusal));
    }
}

/// Runs the steps and writes whose locks were granted.
pub(crate) fn serve_locks(core: &mut Core, shard: ShardId) {
    loop {
        let Some(replica) = core.replicas.get_mut(&shard) else { return };
        let granted = replica.locking.table.take_granted();
        if granted.is_empty() {
            return;
        }
        for (owner, _) in granted {
            on_granted(core, shard, owner);
        }
    }
}

fn on_granted(core: &mut Core, shard: ShardId, owner: Owner) {
    let Some(replica) = core.replicas.get_mut(&shard) else { return };
    let locking = &mut replica.locking;
    if let Owner::Txn(txn) = owner {
        locking.changed.push(txn);
    }
    match owner {
        Owner::Write(number) => {
            for write in locking.take_granted_writes(number) {
                core.register_work(shard, write);
            }
        }
        Owner::Txn(_) if locking.table.is_waiting(owner) => {}
        Owner::Txn(txn) => {
            let active = locking.active.get_mut(&txn);
            let Some(waiting) = active.and_then(|active| active.waiting.take()) else { return };
            match waiting.reply_to {
                Some(reply_to) => run_step(core, shard, txn, reply_to, waiting),
                // The coordinator was asked to repeat the step, and will find its locks then.
                None => core.pending_bytes.give_back(waiting.bytes),
            }
        }
    }
}

/// Refuses a count above its limit.
fn check_count(what: &str, count: usize, count_max: usize) -> Result<(), Refusal> {
    if count <= count_max {
        return Ok(());
    }
    Err(Refusal::InvalidStep {
        reason: alloc::format!("{count} {what} exceed the limit of {count_max}"),
    })
}

/// The step with ranges that end at the end of their keyspace.
fn closed(mut step: TxnRequest) -> TxnRequest {
    let ranges = match &mut step {
        TxnRequest::Scan { range, .. } => core::slice::from_mut(range),
        TxnRequest::Prepare { part, .. } | TxnRequest::Commit { part, .. } => &mut part.ranges,
        TxnRequest::Lock { .. }
        | TxnRequest::Run(_)
        | TxnRequest::Fetch(_)
        | TxnRequest::Select(_)
        | TxnRequest::Beat
        | TxnRequest::Confirm
        | TxnRequest::Rollback => &mut [],
    };
    for range in ranges {
        *range = range.clone().closed();
    }
    step
}

fn keys_of(step: &TxnRequest) -> Vec<Key> {
    match step {
        TxnRequest::Lock { key, .. } => alloc::vec![key.clone()],
        TxnRequest::Run(run) => alloc::vec![run.key.clone()],
        TxnRequest::Fetch(fetch) => fetch.keys.clone(),
        TxnRequest::Prepare { part, .. } | TxnRequest::Commit { part, .. } => {
            part.reads.iter().cloned().chain(part.writes.iter().map(TxnWrite::target)).collect()
        }
        TxnRequest::Scan { .. }
        | TxnRequest::Select(_)
        | TxnRequest::Beat
        | TxnRequest::Confirm
        | TxnRequest::Rollback => Vec::new(),
    }
}

fn ranges_of(step: &TxnRequest) -> &[KeyRange] {
    match step {
        TxnRequest::Scan { range, .. } => core::slice::from_ref(range),
        TxnRequest::Prepare { part, .. } | TxnRequest::Commit { part, .. } => &part.ranges,
        TxnRequest::Lock { .. }
        | TxnRequest::Run(_)
        | TxnRequest::Fetch(_)
        | TxnRequest::Select(_)
        | TxnRequest::Beat
        | TxnRequest::Confirm
        | TxnRequest::Rollback => &[],
    }
}
