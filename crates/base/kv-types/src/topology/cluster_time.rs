//! The replicated record of how cluster time relates to wall time.
//!
//! Cluster time is the physical part of timestamps, and TTLs expire by it. It stands still during an outage. A *step*
//! skips that time before the first timestamp after it is issued, so that users see wall time.
//!
//! A step cannot be undone, because keys expire. Three rules keep it safe:
//!
//! 1. It follows the *agreed time*, which a majority of the meta group's voters show. One right clock among them bounds
//!    the step by the time that has really passed.
//! 2. It covers only the growth of the lag since the last raise of the bound. Data that was written under an older lag
//!    is dated in the past, and skipping that lag would shorten its TTLs.
//! 3. It has a limit, because the clocks of all nodes can be wrong together, as on a single host.
//!
//! Apply decides on the step, not the proposer. A new leader may not know the state yet, and two leaders in a row would
//! otherwise both skip the same outage.
//!
//! **What this leaves out:** how the agreed time is found, and when a leader waits for it. See `kv_core::oracle`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::{NodeId, Timestamp};
use crate::oracle::{AHEAD, Raise, UNIX_MS_MAX};

const AHEAD_MS: u64 = AHEAD.as_millis() as u64;
/// The most gains that are listed. Every flush writes them.
const GAINS_MAX: usize = 32;
/// Less than this in one raise is rounding, or the drift between a wall clock and a monotonic one.
const GAIN_MS_MIN: u64 = 100;
/// The distance between cluster time and the wall clocks from which an operator is warned.
pub const LAG_WARNING: Duration = Duration::from_secs(10);
/// A smaller lag is the margin of the bound or ordinary clock skew, and no time is converted for it.
pub const LAG_MS_MIN: u64 = 5_000;

/// A raise of the timestamp bound, with what its proposer knows about wall time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimedRaise {
    /// The raise without any step.
    pub raise: Raise,
    /// The time since the last raise, as far as the proposer has seen it pass on its monotonic clock.
    pub elapsed_ms: u64,
    /// The agreed time in milliseconds since 1970; none if no majority agrees.
    pub agreed_ms: Option<u64>,
    /// The longest automatic step.
    pub step_max_ms: u64,
    /// The time to which an operator wants to step regardless of the rules; zero if none does.
    pub advance_to_ms: u64,
}

/// A period of cluster time that was longer than the time that the nodes saw pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gain {
    /// Its start, in milliseconds since 1970.
    pub from_ms: u64,
    /// Its end.
    pub to_ms: u64,
    /// The excess.
    pub gained_ms: u64,
    /// The lag that remained at its end, as far as that was known.
    pub lag_ms: u64,
    /// True if cluster time may have jumped. Otherwise it caught up gradually, at up to 1.5 times real speed.
    pub is_step: bool,
}

/// The state of the meta group about cluster time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeRecord {
    /// The lag behind the agreed time at the last raise; none if there was no agreement then.
    pub lag_ms: Option<u64>,
    /// The gains in order. The first may stand for several older ones.
    pub gains: Vec<Gain>,
    /// The last bound that was far ahead of the agreed time; zero if none was.
    pub ahead_until_ms: u64,
}

impl TimedRaise {
    /// The lag that a bound has if it is raised now.
    fn lag_of(&self, bound: Timestamp) -> Option<u64> {
        let wanted_ms = self.agreed_ms?.min(UNIX_MS_MAX) + AHEAD_MS;
        Some(wanted_ms.saturating_sub(bound.millis()))
    }
}

impl TimeRecord {
    /// The time to which this raise steps by itself, if it does.
    pub fn step_target(&self, command: &TimedRaise, before: Timestamp) -> Option<u64> {
        let paced = command.raise.apply(before);
        // A lag within the margin of a failover is skipped too, or those of several short outages would add up.
        let mut known_lag_ms = self.lag_ms.map(|lag_ms| if lag_ms > AHEAD_MS { lag_ms } else { 0 });
        planted!(InheritedLagSkipped, known_lag_ms = Some(0));
        let missed_ms = command.lag_of(paced)?.saturating_sub(known_lag_ms?);
        let mut step_max_ms = command.step_max_ms;
        planted!(StepLimitIgnored, step_max_ms = u64::MAX);
        // The bound is ahead of cluster time, so a smaller loss has not even used up that margin.
        let is_step = missed_ms > AHEAD_MS && missed_ms <= step_max_ms;
        is_step.then(|| paced.millis() + missed_ms - AHEAD_MS)
    }

    /// Applies a raise to the bound `before`. Returns the interval from which its proposer may issue timestamps.
    pub(crate) fn apply(
        &mut self,
        command: &TimedRaise,
        before: Timestamp,
    ) -> (Timestamp, Timestamp) {
        let paced = command.raise.apply(before);
        let lead_max_ms = AHEAD_MS + LAG_WARNING.as_millis() as u64;
        if command
            .agreed_ms
            .is_some_and(|agreed| paced.millis().saturating_sub(agreed) > lead_max_ms)
        {
            self.ahead_until_ms = paced.millis();
        }
        let automatic_ms = self.step_target(command, before).unwrap_or(0);
        let target_ms = automatic_ms.max(command.advance_to_ms.min(UNIX_MS_MAX));
        let from_ms = before.millis();
        if target_ms <= from_ms {
            self.lag_ms = command.lag_of(paced);
            let gained_ms = (paced.millis() - from_ms).saturating_sub(command.elapsed_ms);
            if from_ms > 0 && gained_ms >= GAIN_MS_MIN {
                let from_ms = from_ms.saturating_sub(AHEAD_MS);
                let lag_ms = self.lag_ms.unwrap_or(0);
                self.add(Gain {
                    from_ms,
                    to_ms: paced.millis(),
                    gained_ms,
                    lag_ms,
                    is_step: false,
                });
            }
            return (before, paced);
        }
        let bound = paced.max(Timestamp::at_millis(target_ms + AHEAD_MS));
        self.lag_ms = command.lag_of(bound);
        let (gained_ms, lag_ms) = (target_ms - from_ms, self.lag_ms.unwrap_or(0));
        self.add(Gain { from_ms, to_ms: target_ms, gained_ms, lag_ms, is_step: true });
        (Timestamp::at_millis(target_ms), bound)
    }

    /// The step that has ended at the start of an interval, if there was one.
    pub fn step_to(&self, start: Timestamp) -> Option<&Gain> {
        self.gains.iter().rfind(|gain| gain.is_step && gain.to_ms == start.millis())
    }

    fn add(&mut self, gain: Gain) {
        // The lag grows only in another outage, which wall times must not be converted across.
        let continues =
            |last: &Gain| last.to_ms >= gain.from_ms && gain.lag_ms < last.lag_ms + LAG_MS_MIN;
        match self.gains.last_mut() {
            Some(last) if !last.is_step && !gain.is_step && continues(last) => {
                last.to_ms = gain.to_ms;
                last.lag_ms = gain.lag_ms;
                last.gained_ms += gain.gained_ms;
            }
            _ => self.gains.push(gain),
        }
        if self.gains.len() > GAINS_MAX {
            // The merged period may have gained anywhere, so ages come out too low and leases end late, never early.
            let oldest = self.gains.remove(0);
            let merged = &mut self.gains[0];
            merged.from_ms = merged.from_ms.min(oldest.from_ms);
            merged.gained_ms += oldest.gained_ms;
            merged.is_step = true;
        }
    }
}

/// Cluster time and the wall clocks, as the leader of the meta group sees them. Times are milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterTime {
    /// Cluster time, by which TTLs expire.
    pub cluster_ms: u64,
    /// The time that cluster time follows: the agreed time, or else the leader's clock.
    pub wall_ms: u64,
    /// True if a majority of the meta group's voters agree on `wall_ms`.
    pub is_agreed: bool,
    /// The longest outage that is skipped automatically; none until the cluster has format version 4.
    pub step_max_ms: Option<u64>,
    /// The wall clocks of the leader and of the members that it has heard from recently.
    pub clocks: Vec<(NodeId, u64)>,
    /// The periods in which cluster time has gained.
    pub gains: Vec<Gain>,
    /// Cluster time was ahead of the clocks at some time up to this one, so earlier wall times cannot be converted.
    pub ahead_until_ms: u64,
}

impl ClusterTime {
    /// The time of a salvaged copy, which has no clocks.
    pub fn of_timestamp(now: Timestamp) -> Self {
        Self { cluster_ms: now.millis(), wall_ms: now.millis(), ..Self::default() }
    }

    /// The milliseconds by which cluster time is behind the wall clocks; negative if it is ahead.
    pub fn lag_ms(&self) -> i64 {
        self.wall_ms.wrapping_sub(self.cluster_ms).cast_signed()
    }

    /// The time between two timestamps without the gains: at most what has passed while the cluster was running.
    pub fn elapsed(&self, from: Timestamp, to: Timestamp) -> Duration {
        let gained = |gain: &Gain| {
            let overlap_ms =
                gain.to_ms.min(to.millis()).saturating_sub(gain.from_ms.max(from.millis()));
            let most_ms = if gain.is_step { overlap_ms } else { overlap_ms.div_ceil(3) };
            most_ms.min(gain.gained_ms)
        };
        let mut gained_ms = self.gains.iter().map(gained).fold(0, u64::saturating_add);
        planted!(LeaseAgeCountsGain, gained_ms = 0);
        Duration::from_millis(to.millis().saturating_sub(from.millis()).saturating_sub(gained_ms))
    }

    /// The lag for which times have to be converted; zero if it is small. If the clocks disagree, it is as much as all
    /// of them show.
    pub fn known_lag_ms(&self) -> u64 {
        let earliest =
            self.clocks.iter().map(|(_, ms)| *ms).min().filter(|_| self.clocks.len() > 1);
        let wall_ms = if self.is_agreed { self.wall_ms } else { earliest.unwrap_or(0) };
        let lag_ms = wall_ms.saturating_sub(self.cluster_ms);
        if lag_ms >= LAG_MS_MIN { lag_ms } else { 0 }
    }

    /// The periods in which cluster time has lagged, in order. Each begins [`AHEAD`] before its first timestamp.
    fn lagging_periods(&self) -> Vec<Gain> {
        let mut periods = self.gains.clone();
        let present = Gain {
            from_ms: 0,
            to_ms: self.cluster_ms,
            gained_ms: 0,
            lag_ms: self.known_lag_ms(),
            is_step: false,
        };
        if self.step_max_ms.is_none() {
            // Before format version 4 nobody has recorded when the present lag began.
            periods.push(present);
        } else if let Some(last) = periods.last_mut().filter(|last| last.to_ms >= present.to_ms) {
            // No lag is recorded while the clocks disagree.
            last.lag_ms = last.lag_ms.max(present.lag_ms);
        }
        // A step that leaves a lag begins such a period.
        for step in periods.iter_mut().filter(|gain| gain.is_step) {
            step.from_ms = step.from_ms.saturating_sub(AHEAD_MS);
            step.to_ms += AHEAD_MS;
            step.gained_ms = 0;
        }
        periods.retain(|gain| gain.lag_ms + gain.gained_ms >= LAG_MS_MIN);
        periods
    }

    /// The lag that cluster time had at one of its past moments, to within a few seconds.
    pub fn lag_at(&self, at: Timestamp) -> u64 {
        match self.lagging_periods().iter().find(|period| at.millis() <= period.to_ms) {
            Some(period) if at.millis() <= period.from_ms + AHEAD_MS => 0,
            Some(period)
                if at.millis() + AHEAD_MS < self.cluster_ms || period.to_ms < self.cluster_ms =>
            {
                period.lag_ms + period.gained_ms.min((period.to_ms - at.millis()) / 3)
            }
            Some(_) | None => self.known_lag_ms(),
        }
    }

    /// Converts a past wall time to cluster time, so that no commit up to the result was later than it.
    pub fn of_wall_time(&self, wall_ms: u64) -> u64 {
        let latest = |gain: &Gain| {
            let before_end_ms = gain.to_ms.saturating_add(gain.lag_ms).checked_sub(wall_ms)?;
            // The bound before the period was still issued under the lag before it.
            let start_ms = gain.from_ms + AHEAD_MS;
            Some(gain.to_ms.saturating_sub(before_end_ms + before_end_ms / 2).max(start_ms))
        };
        self.lagging_periods().iter().filter_map(latest).fold(wall_ms, u64::min)
    }

    /// The part that monitoring needs.
    pub fn health(&self) -> TimeHealth {
        let can_step = self.step_max_ms.is_some();
        TimeHealth { lag_ms: self.lag_ms(), is_agreed: self.is_agreed, can_step }
    }
}

/// How far cluster time can be trusted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TimeHealth {
    /// See [`ClusterTime::lag_ms`].
    pub lag_ms: i64,
    /// See [`ClusterTime::is_agreed`].
    pub is_agreed: bool,
    /// False for a salvaged copy, which has no clocks.
    pub can_step: bool,
}

/// A state of cluster time that needs an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TimeProblem {
    /// No majority of the clocks agrees, so nobody knows the right time.
    ClocksDisagree,
    /// Cluster time is behind the clocks by more than it may skip by itself.
    Behind {
        /// The lag.
        lag_ms: u64,
    },
    /// Cluster time is ahead of the clocks.
    Ahead {
        /// The lead.
        lead_ms: u64,
    },
}

impl TimeHealth {
    /// What is wrong, if anything is.
    pub fn problem(&self) -> Option<TimeProblem> {
        let distance_ms = self.lag_ms.unsigned_abs();
        if !self.is_agreed {
            return self.can_step.then_some(TimeProblem::ClocksDisagree);
        }
        if Duration::from_millis(distance_ms) < LAG_WARNING {
            return None;
        }
        Some(if self.lag_ms > 0 {
            TimeProblem::Behind { lag_ms: distance_ms }
        } else {
            TimeProblem::Ahead { lead_ms: distance_ms }
        })
    }
}

impl TimeProblem {
    /// What an operator should do.
    pub fn advice(&self) -> &'static str {
        match self {
            Self::ClocksDisagree => {
                "Compare the clocks with 'kv cluster time', and fix clock synchronization (NTP)."
            }
            Self::Behind { .. } => {
                "Check the clocks with 'kv cluster time'. If they are right, run 'kv cluster time --step'; \
                 otherwise fix them (NTP)."
            }
            Self::Ahead { .. } => {
                "Check the clocks with 'kv cluster time', and fix them if they are wrong (NTP). Cluster time never \
                 goes back: it runs at half speed until they have caught up."
            }
        }
    }
}

impl fmt::Display for TimeProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::ClocksDisagree => f.write_str(
                "no majority of the nodes' clocks agree, so cluster time may be wrong and an outage is not skipped",
            ),
            Self::Behind { lag_ms, .. } => write!(
                f,
                "cluster time is {} behind the nodes' clocks: keys expire late, and new data is dated in the past",
                period(lag_ms)
            ),
            Self::Ahead { lead_ms } => write!(
                f,
                "cluster time is {} ahead of the nodes' clocks: absolute expiry times are reached early, and TTLs \
                 last up to twice as long",
                period(lead_ms)
            ),
        }
    }
}

/// A length of time in its two largest units, such as `2 d 5 h`.
pub fn period(ms: u64) -> String {
    let seconds = ms / 1_000;
    match seconds {
        0..60 => format!("{:.1} s", ms as f64 / 1e3),
        60..3_600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3_600..86_400 => format!("{} h {} min", seconds / 3_600, seconds / 60 % 60),
        _ => format!("{} d {} h", seconds / 86_400, seconds / 3_600 % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1_000_000_000;
    const HOUR: u64 = 3_600_000;

    /// The first raise of a process that has just started, whose voters agree on `agreed_ms`.
    fn after_restart(agreed_ms: Option<u64>) -> TimedRaise {
        let raise = Raise { unix_ms: agreed_ms.unwrap_or(START) + AHEAD_MS, advance_max_ms: 0 };
        TimedRaise { raise, elapsed_ms: 0, agreed_ms, step_max_ms: 24 * HOUR, advance_to_ms: 0 }
    }

    /// The start of the new interval relative to `START`, and the lag that is stored afterwards.
    fn outcome(lag_ms: Option<u64>, command: TimedRaise) -> (u64, Option<u64>) {
        let mut record = TimeRecord { lag_ms, ..TimeRecord::default() };
        let (start, bound) = record.apply(&command, Timestamp::at_millis(START));
        assert!(bound > start);
        (start.millis() - START, record.lag_ms)
    }

    #[test]
    fn only_an_outage_that_a_majority_vouches_for_is_skipped() {
        let later = |ms: u64| after_restart(Some(START + ms));
        assert_eq!(outcome(Some(0), later(HOUR)), (HOUR, Some(0)));
        assert_eq!(outcome(Some(HOUR), later(3 * HOUR)), (2 * HOUR, Some(HOUR)), "an older lag");
        let unskipped = |ms: u64| (0, Some(ms + AHEAD_MS - 1));
        assert_eq!(outcome(None, later(HOUR)), unskipped(HOUR), "the lag was unknown");
        assert_eq!(outcome(Some(0), later(25 * HOUR)), unskipped(25 * HOUR), "the limit");
        assert_eq!(outcome(Some(0), after_restart(None)), (0, None), "no agreement");
        assert_eq!(outcome(Some(0), after_restart(Some(START - HOUR))), (0, Some(0)), "set back");
        let ordered = TimedRaise { advance_to_ms: START + 25 * HOUR, ..later(25 * HOUR) };
        assert_eq!(outcome(None, ordered), (25 * HOUR, Some(0)), "an operator's step");
    }

    #[test]
    fn two_leaders_that_propose_the_same_step_skip_the_outage_once() {
        let mut record = TimeRecord { lag_ms: Some(0), ..TimeRecord::default() };
        let command = after_restart(Some(START + HOUR));
        let (_, first) = record.apply(&command, Timestamp::at_millis(START));
        let (start, second) = record.apply(&command, first);
        assert_eq!((start, second.millis() - first.millis()), (first, 1));
    }

    #[test]
    fn ages_leave_out_only_the_gains_that_they_span() {
        let step =
            Gain { from_ms: HOUR, to_ms: 3 * HOUR, gained_ms: 2 * HOUR, lag_ms: 0, is_step: true };
        let catching_up =
            Gain { from_ms: 4 * HOUR, to_ms: 7 * HOUR, gained_ms: HOUR, lag_ms: 0, is_step: false };
        let time = ClusterTime { gains: [step, catching_up].into(), ..ClusterTime::default() };
        let elapsed = |from: u64, to: u64| {
            time.elapsed(Timestamp::at_millis(from), Timestamp::at_millis(to)).as_millis() as u64
        };
        assert_eq!(elapsed(0, 4 * HOUR), 2 * HOUR);
        assert_eq!(elapsed(3 * HOUR, 3 * HOUR + 5), 5, "begun right after the step");
        assert_eq!(elapsed(5 * HOUR, 5 * HOUR + 300), 200);
        assert_eq!(elapsed(0, 8 * HOUR), 5 * HOUR);
    }

    #[test]
    fn wall_times_during_and_before_a_lag_map_to_the_commits_of_then() {
        // Off from hour 10 to 14, and catching up until hour 16, when an operator has skipped the rest.
        let (from_ms, to_ms) = (10 * HOUR, 13 * HOUR);
        let lagging = Gain { from_ms, to_ms, gained_ms: HOUR, lag_ms: 3 * HOUR, is_step: false };
        let step = Gain {
            from_ms: to_ms,
            to_ms: 16 * HOUR,
            gained_ms: 3 * HOUR,
            lag_ms: 0,
            is_step: true,
        };
        let gains = [lagging, step].into();
        let time = ClusterTime { gains, step_max_ms: Some(0), ..ClusterTime::default() };
        let converted = [9, 12, 15, 17].map(|hour| time.of_wall_time(hour * HOUR));
        assert_eq!(converted, [9 * HOUR, 10 * HOUR + AHEAD_MS, 11 * HOUR + HOUR / 2, 17 * HOUR]);
    }

    #[test]
    fn a_time_in_a_second_outage_maps_to_the_last_commit_before_it() {
        // The second outage is skipped if it is within the limit, and adds to the lag otherwise.
        for outage_ms in [10 * HOUR, 100 * HOUR] {
            let mut record = TimeRecord { lag_ms: Some(0), ..TimeRecord::default() };
            let mut bound = Timestamp::at_millis(START);
            let mut run_a_minute = |wall_ms: u64| {
                for passed_ms in (0..60_000).step_by(2_000) {
                    let mut command = after_restart(Some(wall_ms + passed_ms));
                    command.elapsed_ms = passed_ms.min(2_000);
                    command.raise.advance_max_ms = command.elapsed_ms * 3 / 2;
                    bound = record.apply(&command, bound).1;
                }
                bound.millis()
            };
            let last_ms = run_a_minute(START + 100 * HOUR);
            let cluster_ms = run_a_minute(START + 100 * HOUR + outage_ms);
            let time = ClusterTime {
                cluster_ms,
                gains: record.gains,
                step_max_ms: Some(0),
                ..ClusterTime::default()
            };
            // No commit has a timestamp in the period that a step has skipped. Any raise adds a millisecond.
            let skipped_ms = if outage_ms < 24 * HOUR { 5 * HOUR } else { 1 };
            let converted_ms = time.of_wall_time(START + 105 * HOUR);
            assert!((last_ms - 1..=last_ms + skipped_ms).contains(&converted_ms), "{outage_ms}");
            let lags = [START, last_ms]
                .map(|ms| (time.lag_at(Timestamp::at_millis(ms)) + HOUR / 2) / HOUR);
            assert_eq!(lags, [0, 100]);
        }
    }

    #[test]
    fn clocks_that_disagree_still_vouch_for_the_lag_that_all_of_them_show() {
        let lag_with = |clocks: &[u64]| {
            let clocks = clocks.iter().map(|ms| (NodeId(1), START + ms)).collect();
            ClusterTime { cluster_ms: START, clocks, ..ClusterTime::default() }.known_lag_ms()
        };
        assert_eq!(
            [lag_with(&[2 * HOUR, HOUR]), lag_with(&[0, HOUR]), lag_with(&[HOUR])],
            [HOUR, 0, 0]
        );
    }

    #[test]
    fn merging_old_gains_never_makes_an_age_longer() {
        let mut record = TimeRecord::default();
        for index in 0..100 {
            let from_ms = index * 3 * HOUR;
            record.add(Gain {
                from_ms,
                to_ms: from_ms + HOUR,
                gained_ms: HOUR,
                lag_ms: 0,
                is_step: true,
            });
        }
        assert_eq!(record.gains.len(), GAINS_MAX);
        let time = ClusterTime { gains: record.gains, ..ClusterTime::default() };
        for index in 0..100 {
            let age = time
                .elapsed(Timestamp::at_millis(index * 3 * HOUR), Timestamp::at_millis(300 * HOUR));
            let real = Duration::from_millis((100 - index) * 2 * HOUR);
            assert!(age <= real && (index < 70 || age == real), "{index}: {age:?}");
        }
    }
}
