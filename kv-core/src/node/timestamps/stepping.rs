//! Steps of cluster time, as leader of the meta group: when to wait for one, and the requests of operators.
//!
//! [`cluster_time`](kv_types::cluster_time) has the rules by which apply steps. A step shortens the TTL of everything
//! that was written after the outage and before the step, so the leader issues no timestamp in between.

use alloc::format;
use alloc::vec::Vec;
use core::mem::{self, Discriminant};
use core::time::Duration;

use kv_types::cluster_time::{ClusterTime, TimeProblem, TimeRecord, TimedRaise, period};
use kv_types::id::{ShardId, Timestamp};
use kv_types::machine::Command;
use kv_types::oracle::millis;
use kv_types::time::Instant;
use kv_types::wire::{AdminReply, ClientReply, Refusal};

use crate::node::shared::Core;
use crate::node::shared::waiting::ReplyTo;
use crate::node::{Event, Output};
use crate::oracle::{AHEAD, Issuer, Raise};

/// The longest wait for the clocks of a majority. The voters that have elected a leader have told it theirs, so this
/// passes only if one of them is wrong and the others are down.
const AGREEMENT_WAIT: Duration = Duration::from_secs(2);
/// The distance ahead of the clocks up to which a restore may take cluster time without force.
const LEAD_MAX: Duration = Duration::from_secs(30);
/// The most operators that wait for a step.
const ORDERS_MAX: usize = 16;
/// A lag shrinks by less than this between two raises, unless the clocks are set back.
const CORRECTION_MIN: Duration = Duration::from_secs(60);

/// The state of a leader about steps.
#[derive(Debug, Default)]
pub(super) struct Stepping {
    /// The start of this leadership.
    opened_at: Instant,
    /// The operators that wait, each for all timestamps to be above one.
    orders: Vec<(ReplyTo, Timestamp)>,
    /// The kind of problem that the log has last been told.
    reported: Option<Discriminant<TimeProblem>>,
}

fn record(core: &Core) -> Option<&TimeRecord> {
    core.summary(ShardId::META)?.time.as_deref()
}

fn known_lag(core: &Core) -> Option<Duration> {
    record(core)?.lag_ms.map(Duration::from_millis)
}

/// The step that has ended at the start of an interval of timestamps: the last timestamp before it, and its length.
pub(super) fn step_to(core: &Core, start: Timestamp) -> Option<(Timestamp, Duration)> {
    let step = record(core)?.step_to(start)?;
    Some((Timestamp::at_millis(step.from_ms), Duration::from_millis(step.gained_ms)))
}

/// Returns whether the clocks confirm that the last gap of the monotonic clock was real time. None while new readings
/// may still arrive: the old ones would confirm a jump.
pub(super) fn is_gap_confirmed(core: &Core) -> Option<bool> {
    if core.agreed_time().is_none() {
        return (core.now >= core.other_clocks.jumped_at + AGREEMENT_WAIT).then_some(false);
    }
    // Catching up with the clocks would also close a lag from before the gap. A step keeps that.
    Some(known_lag(core).is_some_and(|lag| lag <= AHEAD))
}

impl Stepping {
    pub(super) fn open(&mut self, core: &mut Core) {
        self.opened_at = core.now;
        core.seek_agreement();
    }

    /// Tells the operators that wait to ask the next leader.
    pub(super) fn close(&mut self, core: &mut Core) {
        self.reported = None;
        for (reply_to, _) in mem::take(&mut self.orders) {
            core.reply(reply_to, ClientReply::Refused(core.refusal(ShardId::META)));
        }
    }

    /// The entry for a raise, `elapsed` after the last one. None if it must wait: a raise without the agreed time makes
    /// the lag unknown, and the outage before it is then never skipped.
    pub(super) fn command(&self, core: &Core, raise: Raise, elapsed: Duration) -> Option<Command> {
        let meta = core.replicas.get(&ShardId::META)?;
        let is_agreed = core.agreed_time().is_some();
        // After a crash the lag may be in the part of the log that is not applied again yet.
        if !is_agreed && !meta.knows_its_past() {
            return None;
        }
        let is_early = core.now < self.opened_at.max(core.other_clocks.jumped_at) + AGREEMENT_WAIT;
        if !is_agreed && is_early && known_lag(core).is_some() {
            return None;
        }
        Some(Command::RaiseTime(self.timed(core, raise, elapsed)))
    }

    fn timed(&self, core: &Core, raise: Raise, elapsed: Duration) -> TimedRaise {
        // One more, because all timestamps of that millisecond may be in use elsewhere.
        let targets = self.orders.iter().map(|(_, past)| past.millis() + 1);
        let mut advance_to_ms = targets.max().unwrap_or(0);
        planted!(
            StepsTwice,
            if let Some(step) = record(core).and_then(|record| record.gains.last()) {
                let is_new_leader = core.now < self.opened_at + AHEAD;
                advance_to_ms = u64::from(is_new_leader) * (step.to_ms + step.gained_ms);
            }
        );
        TimedRaise {
            raise,
            elapsed_ms: millis(elapsed),
            agreed_ms: core.agreed_time().map(millis),
            step_max_ms: millis(core.config.time_step_max),
            advance_to_ms,
        }
    }

    /// Returns whether a leader that is already issuing must raise the bound first, because its clocks have jumped
    /// ahead, as they do when its machine resumes.
    pub(super) fn is_step_due(&self, core: &Core, issuer: &mut Issuer, elapsed: Duration) -> bool {
        planted!(IssuesBeforeStep, return false);
        let Some(lag) = known_lag(core) else { return false };
        let Some(agreed) = core.agreed_time() else { return true };
        let clocks = core.clocks();
        if agreed <= issuer.shown(clocks) + lag + AHEAD {
            return false;
        }
        // Apply must come to the same result, or timestamps would wait for a step that never comes.
        let command = self.timed(core, issuer.raise(clocks, elapsed), elapsed);
        record(core).is_some_and(|record| record.step_target(&command, issuer.bound()).is_some())
    }

    /// Returns whether a raise is needed although no timestamp is: an operator waits, or the lag has just become known
    /// or came from clocks that are now fixed. The next outage is skipped only once the log has the right lag.
    pub(super) fn wants_raise(&self, core: &Core, issuer: Option<&Issuer>) -> bool {
        let is_news = match (known_lag(core), core.agreed_time(), issuer) {
            (None, Some(_), _) => true,
            (Some(lag), Some(agreed), Some(issuer)) => {
                lag > agreed.saturating_sub(issuer.shown(core.clocks())) + CORRECTION_MIN
            }
            _ => false,
        };
        is_news || !self.orders.is_empty()
    }

    /// Takes the request of an operator: to step to the agreed time, or to get past a timestamp of another cluster.
    pub(super) fn order(
        &mut self,
        core: &Core,
        reply_to: ReplyTo,
        foreign: Option<(Timestamp, bool)>,
    ) -> Result<(), Refusal> {
        core.check_leader(ShardId::META)?;
        if self.orders.len() >= ORDERS_MAX {
            return Err(Refusal::Overloaded);
        }
        let target = match foreign {
            Some((past, force)) => target_past(core, past, force)?,
            None => core.agreed_time().ok_or_else(|| {
                let problem = TimeProblem::ClocksDisagree;
                let text = format!("{problem}; nothing was changed. {}", problem.advice());
                Refusal::last(Refusal::DOUBTFUL_TIME, text)
            })?,
        };
        self.orders.push((reply_to, Timestamp::at_millis(millis(target))));
        Ok(())
    }

    /// Answers the operators whose time is within the bound. Every later leader starts above that.
    pub(super) fn answer_orders(&mut self, core: &mut Core, issuer: &mut Issuer) {
        for (reply_to, past) in mem::take(&mut self.orders) {
            let start = Timestamp::at_millis(past.millis() + 1);
            if start < issuer.bound() {
                issuer.skip_to(start, core.clocks());
                core.reply(reply_to, ClientReply::Admin(AdminReply::Done));
            } else {
                self.orders.push((reply_to, past));
            }
        }
    }

    /// Tells the log when a problem begins or ends.
    pub(super) fn report(&mut self, core: &mut Core, time: &ClusterTime) {
        let problem = time.health().problem();
        let kind = problem.as_ref().map(mem::discriminant);
        if mem::replace(&mut self.reported, kind) != kind {
            core.outbox.push(Output::Event(Event::TimeJudged { problem }));
        }
    }
}

/// The time after which no timestamp of a cluster can lie whose last known one is `past`. If that cluster was lost, it
/// has gone on issuing until at most now, from a bound that was ahead of its clocks.
fn target_past(core: &Core, past: Timestamp, force: bool) -> Result<Duration, Refusal> {
    let wall = core.agreed_time().unwrap_or_else(|| core.clocks().wall);
    let past = Duration::from_millis(past.millis());
    // The log would cut a later time short, and the operator would wait forever.
    let is_possible = millis(past) < kv_types::oracle::UNIX_MS_MAX;
    if past > wall + LEAD_MAX && !(force && is_possible) {
        let text = format!(
            "the source's last version is {} ahead of this cluster's clocks, and cluster time can never go back; \
             nothing was changed. Fix the clocks (NTP), or use --force if the source's were wrong",
            period(millis(past - wall))
        );
        return Err(Refusal::last(Refusal::DOUBTFUL_TIME, text));
    }
    Ok(past.max(wall + AHEAD))
}

/// The state of cluster time, which shows `shown`.
pub(super) fn view(core: &Core, shown: Duration) -> ClusterTime {
    let mut time = ClusterTime::default();
    time.cluster_ms = millis(shown);
    time.wall_ms = millis(core.agreed_time().unwrap_or_else(|| core.clocks().wall));
    time.is_agreed = core.agreed_time().is_some();
    time.step_max_ms = Some(millis(core.config.time_step_max));
    time.clocks = core.fresh_clocks();
    time.clocks.sort_unstable();
    time.gains = record(core).map(|record| record.gains.clone()).unwrap_or_default();
    time.ahead_until_ms = record(core).map_or(0, |record| record.ahead_until_ms);
    time
}
