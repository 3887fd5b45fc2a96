//! Check of the clock part of timestamps against true time.
//!
//! Every server has a wall clock of its own, up to an hour from the others, and after a crash of
//! all nodes its duration is unknown. In any case the clock part may neither stand still nor leap,
//! because values are forgotten and locks expire by it.

use std::time::Duration;

use kv_core::oracle::AHEAD;
use kv_types::id::{Term, Timestamp};

use crate::engine::{
    Check, FaultKind, FaultSpec, ProcessId, Selector, TimelineFault, TimelineStep, Violation,
};
use crate::kv::cluster::wall_clocks::true_time;
use crate::scenario::Scenario;

/// Tolerance for requests that wait, and for rounding to whole milliseconds.
const SLACK_MS: u64 = 100;
/// Tolerance for a jump that is too short to be noticed, and for the changes of leaders that it causes.
const JUMP_SLACK_MS: u64 = 30_000;
/// The shortest pause, in nanoseconds, after which a leader may start over.
const PAUSE_MIN: u64 = 5_000_000_000;
const NAME: &str = "clock-part";

/// A timestamp's clock part, and when it was issued; both in milliseconds.
#[derive(Clone, Copy, Debug)]
struct Issued {
    now: u64,
    shown: u64,
}

/// The timestamps of a run.
#[derive(Debug, Default)]
pub(in crate::kv) struct ClockPart {
    /// True if clocks are made to run wrong: then no server can know the elapsed time.
    is_excused: bool,
    /// True if the excuse is one jump of one clock among several, which the others must expose.
    has_single_jump: bool,
    /// True if most wall clocks are right, so that the clock part must be.
    is_true: bool,
    /// True if members change, and with them the median wall clock that a leader may follow.
    has_changing_median: bool,
    last: Timestamp,
    /// The leader that issues, and its first timestamp.
    leader: Option<(ProcessId, Term, Issued)>,
    /// The last step in which that leader was ready to issue.
    stepped_at: u64,
    /// The timestamp from which on the clock part has advanced furthest beyond its limit.
    slowest: Option<Issued>,
    count: u64,
}

impl ClockPart {
    pub(in crate::kv) fn of(scenario: &Scenario) -> Self {
        // The faults of a timeline are declared with the length of the run as their interval.
        let has_random_faults = scenario.faults.iter().any(|fault| match *fault {
            FaultSpec::ClockJump { interval, .. } => interval != scenario.safety,
            FaultSpec::ClockDrift { .. } | FaultSpec::ClockFreeze { .. } => true,
            _ => false,
        });
        let kinds = scenario.faults.iter().map(FaultSpec::kind);
        Self {
            has_single_jump: scenario.cluster.nodes >= 3 && !has_random_faults,
            ..Self::new(kinds)
        }
    }

    pub(in crate::kv) fn add_timeline(&mut self, timeline: &[TimelineStep]) {
        self.has_single_jump &= moves_one_clock_once(timeline);
    }

    fn new(faults: impl IntoIterator<Item = FaultKind>) -> Self {
        let bends_clocks = |kind| {
            matches!(kind, FaultKind::ClockDrift | FaultKind::ClockFreeze | FaultKind::ClockJump)
        };
        let kinds: Vec<FaultKind> = faults.into_iter().collect();
        let is_true: bool = kinds.contains(&FaultKind::WrongClock);
        let has_changing_median: bool = kinds.contains(&FaultKind::Membership);
        let is_excused: bool = kinds.into_iter().any(bends_clocks);
        Self { is_excused, is_true, has_changing_median, ..Self::default() }
    }

    /// A server has taken a step at a true time in nanoseconds, and has issued up to `last`.
    pub(in crate::kv) fn on_step(
        &mut self,
        server: ProcessId,
        now: u64,
        (term, last): (Term, Timestamp),
    ) -> Result<(), Violation> {
        if self.leader.is_none_or(|(leader, ..)| leader == server) {
            // After a long pause a leader distrusts its monotonic clock, and starts over like a new one.
            self.leader.take_if(|_| now >= self.stepped_at + PAUSE_MIN);
            self.stepped_at = now;
        }
        if last <= self.last || (self.is_excused && !self.has_single_jump) {
            return Ok(());
        }
        (self.last, self.count) = (last, self.count + 1);
        let issued = Issued { now: now / 1_000_000, shown: last.millis() };
        if self.is_excused {
            return check_most(*self.slowest.get_or_insert(issued), issued, JUMP_SLACK_MS);
        }
        let error_ms: u64 = issued.shown.abs_diff(true_time(now).millis());
        if self.is_true && error_ms > AHEAD.as_millis() as u64 {
            return Err(Violation {
                check: NAME,
                detail: format!("the physical part of timestamps is off by {error_ms} ms"),
            });
        }
        let first = match self.leader {
            Some((leader, of, first)) if (leader, of) == (server, term) => first,
            Some(_) | None => issued,
        };
        self.leader = Some((server, term, first));
        // A single leader knows the elapsed time: the clock part moves at half to twice the true
        // speed.
        check_least(first, issued)?;
        check_most(first, issued, SLACK_MS)?;
        // All together may take it ahead by as much as a bound is ahead.
        let slowest = self.slowest.unwrap_or(issued);
        let room = |from: Issued| i128::from(from.shown) - 2 * i128::from(from.now);
        self.slowest = Some(if room(issued) < room(slowest) { issued } else { slowest });
        // The oracle promises that only while no wall clock is set back, and a lower median acts like one. The leader
        // then takes up to twice as long to reach its bound, and its successor may catch up with all of that time.
        let lead: Duration = if self.has_changing_median { AHEAD * 5 / 2 } else { AHEAD };
        check_most(slowest, issued, lead.as_millis() as u64 + 10 * SLACK_MS)
    }

    pub(in crate::kv) fn judge(&self) -> Check {
        match self.is_excused && !self.has_single_jump {
            true => Check::skipped(NAME, "clock faults were injected"),
            false => {
                Check::pass(NAME, format!("timestamps tracked real time over {} steps", self.count))
            }
        }
    }
}

fn moves_one_clock_once(timeline: &[TimelineStep]) -> bool {
    let sets_clock = |fault: TimelineFault| {
        matches!(fault, TimelineFault::ClockJump(_) | TimelineFault::WrongClock(_))
    };
    let jumps: Vec<_> = timeline.iter().filter(|step| sets_clock(step.fault)).collect();
    let [jump] = jumps[..] else { return false };
    let has_one_target = match &jump.targets[..] {
        [Selector::Leader(_) | Selector::Follower(_)] => true,
        [Selector::Fixed(processes)] => processes.len() == 1,
        _ => false,
    };
    has_one_target && jump.starts.len() == 1
}

fn check_least(from: Issued, to: Issued) -> Result<(), Violation> {
    let (moved, passed) = (to.shown - from.shown, to.now - from.now);
    if moved + SLACK_MS >= passed / 2 { Ok(()) } else { violation("stood still", moved, passed) }
}

fn check_most(from: Issued, to: Issued, slack: u64) -> Result<(), Violation> {
    let (moved, passed) = (to.shown - from.shown, to.now - from.now);
    if moved <= 2 * passed + slack { Ok(()) } else { violation("leapt", moved, passed) }
}

fn violation(what: &str, moved: u64, passed: u64) -> Result<(), Violation> {
    let detail = format!("the physical part of timestamps {what}: {moved} ms in {passed} ms");
    Err(Violation { check: NAME, detail })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Timestamps of one leader, or of a new one each time: true times and clock parts in seconds.
    fn run(changes: bool, issued: &[(u64, u64)]) -> Result<(), String> {
        let mut clock_part = ClockPart::new([]);
        for (term, (now, shown)) in (1..).zip(issued) {
            let term = Term(if changes { term } else { 1 });
            let issued = (term, Timestamp::at_millis(shown * 1_000));
            clock_part.stepped_at = now * 1_000_000_000; // The leader has not paused.
            let step = clock_part.on_step(ProcessId::Server(0), now * 1_000_000_000, issued);
            step.map_err(|violation| violation.detail)?;
        }
        Ok(())
    }

    #[test]
    fn a_leader_may_stand_still_during_its_own_pause() {
        let mut clock_part = ClockPart::new([]);
        for (now, shown) in [(0, 50_000), (10, 51_000)] {
            let issued = (Term(1), Timestamp::at_millis(shown));
            assert!(clock_part.on_step(ProcessId::Server(0), now * 1_000_000_000, issued).is_ok());
        }
    }

    #[test]
    fn standing_still_and_leaping_are_found() {
        assert_eq!(run(false, &[(0, 50), (10, 60), (20, 65), (30, 85)]), Ok(()));
        assert!(run(false, &[(0, 50), (10, 51)]).is_err_and(|it| it.contains("stood still")));
        assert!(run(false, &[(0, 50), (10, 71)]).is_err_and(|it| it.contains("leapt")));
        assert_eq!(run(true, &[(0, 50), (100, 51), (101, 56)]), Ok(()), "an outage");
        let pushed = run(true, &[(0, 50), (100, 51), (101, 55), (102, 60)]);
        assert!(pushed.is_err_and(|it| it.contains("leapt")));
    }
}
