//! Followers that lag: how a follower knows that it does, and which entries the other replicas keep for it.
//!
//! Safety does not depend on this module. A follower that was away, or has just installed a snapshot, lacks what was
//! written meanwhile. If the leader released those entries, the follower would need another snapshot, and under a
//! steady load it would never catch up. The other followers keep them too, because one of them is the next leader.

use core::time::Duration;

use kv_types::id::LogIndex;
use kv_types::time::Instant;

use super::progress::Mode;
use super::{Group, State};

const NEVER: Instant = Instant::from_nanos(u64::MAX);

/// How far a follower is behind. It is measured in time, because under load some entries are always on their way.
#[derive(Debug, Default)]
pub(super) struct Lag {
    /// A commit index of the leader that this log has not reached, and the time by which it should.
    target: Option<(LogIndex, Instant)>,
    /// The follower lags at least until then, unless it reaches a target in time.
    lags_until: Instant,
}

impl Lag {
    /// A follower that has just started, or needs a snapshot: it lags until an append shows otherwise.
    pub(super) const UNKNOWN: Self = Self { target: None, lags_until: NEVER };

    /// A follower that has installed a snapshot. If no append follows by `deadline`, the shard is idle.
    pub(super) fn after_snapshot(deadline: Instant) -> Self {
        Self { target: None, lags_until: deadline }
    }

    fn is_lagging(&self, now: Instant) -> bool {
        now < self.lags_until || self.target.is_some_and(|(_, due)| now >= due)
    }

    /// After an append: the log matches the leader's up to `held`, and the leader has committed up to `commit`.
    pub(super) fn on_append(
        &mut self,
        now: Instant,
        held: LogIndex,
        commit: LogIndex,
        patience: Duration,
    ) {
        let is_lagging: bool = match self.target {
            Some((index, _)) if held < index => return,
            _ if held >= commit => return *self = Self::default(),
            Some((_, due)) => now >= due,
            None => self.is_lagging(now),
        };
        self.lags_until = if is_lagging { NEVER } else { Instant::ZERO };
        self.target = Some((commit, now + patience));
    }
}

/// What a follower knows of the slowest voter: whether `held_by_all` keeps rising.
#[derive(Debug, Default)]
pub(super) struct SlowestVoter {
    /// The first of the latest appends that have shown no progress.
    stalled_since: Option<Instant>,
    /// Only appends change this, because nobody can make progress during an election.
    is_responsive: bool,
}

impl SlowestVoter {
    pub(super) fn on_append(&mut self, now: Instant, has_progressed: bool, patience: Duration) {
        self.stalled_since = if has_progressed { None } else { self.stalled_since.or(Some(now)) };
        self.is_responsive = self.stalled_since.is_none_or(|since| now < since + patience);
    }
}

impl Group {
    /// Returns whether this replica is a voter that is too far behind its leader to help commit new entries.
    pub(crate) fn is_catching_up(&self, now: Instant) -> bool {
        self.leader.is_some()
            && self.lag.is_lagging(now)
            && self.configuration().is_voter(self.config.me)
    }

    /// The index after which responsive replicas still need all entries.
    pub(crate) fn needed_after(&self, now: Instant) -> Option<LogIndex> {
        planted!(CatchUpLogReleased, return None);
        let mut by_slowest: Option<LogIndex> =
            self.slowest.is_responsive.then_some(self.held_by_all);
        planted!(NextLeaderReleasesLog, by_slowest = None);
        let State::Leader(leadership) = &self.state else { return by_slowest };
        let oldest: Instant = now - self.config.timings.election_max;
        // A new leader does not know yet how far its followers are.
        let inherited: Option<LogIndex> = by_slowest.filter(|_| leadership.elected_at >= oldest);
        let served = leadership.followers.iter().filter(|(peer, progress)| {
            let is_in_log: bool =
                progress.mode != Mode::Snapshot && progress.matched >= self.log.floor().index;
            // A follower with a full disk may ignore entries for as long as that lasts.
            is_in_log && progress.contact >= oldest && !self.disks.is_full(**peer)
        });
        served.map(|(_, progress)| progress.matched).chain(inherited).min()
    }

    /// The memory that the entries up to `flushed` take. Only other replicas can still need them.
    pub(crate) fn retained_bytes(&self, flushed: LogIndex) -> usize {
        let entries = self.log.slice(self.log.floor().index.next(), flushed, usize::MAX);
        entries.map(|entry| entry.payload.len() + size_of_val(entry)).sum()
    }

    /// The payload bytes of the whole log.
    pub(crate) fn log_bytes(&self) -> usize {
        self.log.bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    /// Whether the follower lags after each append, given as the second, its own index and the leader's.
    fn after<const N: usize>(mut lag: Lag, appends: [(u64, u64, u64); N]) -> [bool; N] {
        appends.map(|(second, held, commit)| {
            lag.on_append(at(second), LogIndex(held), LogIndex(commit), Duration::from_secs(2));
            lag.is_lagging(at(second))
        })
    }

    #[test]
    fn a_follower_that_is_always_a_moment_behind_does_not_lag() {
        assert_eq!(
            after(Lag::default(), [(0, 0, 9), (1, 9, 19), (2, 19, 29), (3, 29, 39)]),
            [false; 4]
        );
    }

    #[test]
    fn a_follower_lags_until_it_reaches_a_recent_commit_index() {
        let appends = [(0, 0, 50), (2, 20, 60), (5, 50, 70), (6, 60, 72), (6, 70, 73)];
        assert_eq!(after(Lag::default(), appends), [false, true, true, true, false]);
        assert_eq!(after(Lag::UNKNOWN, appends), [true, true, true, true, false]);
        assert_eq!(after(Lag::after_snapshot(at(1)), appends), [true, true, true, true, false]);
    }

    #[test]
    fn the_slowest_voter_is_absent_once_appends_have_shown_no_progress_for_long() {
        let mut slowest = SlowestVoter::default();
        let appends = [(0, true), (9, false), (10, false), (11, false), (12, true)];
        let verdicts = appends.map(|(second, has_progressed)| {
            slowest.on_append(at(second), has_progressed, Duration::from_secs(2));
            slowest.is_responsive
        });
        assert_eq!(verdicts, [true, true, true, false, true]);
    }

    #[test]
    fn a_follower_of_an_idle_shard_has_caught_up() {
        assert_eq!(after(Lag::UNKNOWN, [(0, 7, 7)]), [false]);
        assert!(!Lag::after_snapshot(at(1)).is_lagging(at(1)));
    }
}
