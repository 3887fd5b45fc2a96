//! Faults that strike the contents of disks, or the state derived from them.

use super::{Action, FaultKind, Nemesis, Strike, Target, Victims, View, names};
use crate::rng::Draw as _;

/// The least age of a copy. Members hear of a write only with the next frame.
const COPY_AGE_MIN: u64 = 500_000_000;

impl Nemesis {
    /// The copy is of a running server or of a stopped one. Half of the time another member is down until it is
    /// started, and so has missed all that the copy lacks.
    pub(super) fn copy(&mut self, view: &View) -> Option<Strike> {
        let servers = 0..view.running.len() as u16;
        let (mut members, spares): (Vec<u16>, Vec<u16>) =
            servers.partition(|it| view.members[usize::from(*it)]);
        if view.running.contains(&false) || view.leaders.is_empty() || members.len() < 3 {
            return None;
        }
        self.rng.shuffle_front(&mut members, 2);
        let (original, other) = (members[0], self.rng.chance(500_000).then_some(members[1]));
        let place: u16 =
            spares.first().copied().filter(|_| self.rng.chance(400_000)).unwrap_or(original);
        let mut begin: Vec<Action> = match self.rng.chance(500_000) {
            true => {
                vec![Action::Crash(original), Action::Copy(original), Action::Restart(original)]
            }
            false => vec![Action::Copy(original)],
        };
        begin.extend(other.map(Action::Crash));
        let mut start: Vec<Action> =
            vec![Action::Crash(place), Action::Restore(place), Action::Restart(place)];
        start.extend(other.map(Action::Restart));
        let later = vec![(self.rng.between(COPY_AGE_MIN, 12 * COPY_AGE_MIN), start)];
        let detail = format!("{} on {}", names(&[original]), names(&[place]));
        Some(Strike { detail, begin, later }.ending(FaultKind::Copy))
    }

    /// Rot strikes a running server or, half of the time, a server that is down meanwhile. Damage
    /// to data that are read at a start is found at the start, other damage when the data are read.
    pub(super) fn bit_rot(&mut self, view: &View, downtime: u64, victims: Victims) -> Strike {
        let victim = self.one_of_chosen(view, victims);
        let detail = names(&[victim]);
        if self.rng.chance(500_000) {
            return Strike { detail, begin: vec![Action::Rot(victim)], later: Vec::new() };
        }
        let later = vec![(self.rng.around(downtime), vec![Action::Restart(victim)])];
        let begin = vec![Action::Crash(victim), Action::Rot(victim)];
        Strike { detail, begin, later }.ending(FaultKind::BitRot)
    }

    /// A minority of the servers comes to other states than the others.
    pub(super) fn misapply(&mut self, view: &View) -> Strike {
        let victim = self.one_of_chosen(view, Victims::Minority);
        let begin = vec![Action::Misapply(victim)];
        Strike { detail: names(&[victim]), begin, later: Vec::new() }
    }

    /// A server among those that are struck in this run.
    fn one_of_chosen(&mut self, view: &View, victims: Victims) -> u16 {
        let count = view.running.len();
        if self.chosen.is_empty() {
            self.chosen = (0..count as u16).collect();
            self.rng.shuffle_front(&mut self.chosen, count);
            self.chosen.truncate(match victims {
                Victims::One => 1,
                Victims::Minority => (count.saturating_sub(1) / 2).max(1),
                Victims::Majority => count / 2 + 1,
                Victims::All => count,
            });
        }
        self.chosen[self.rng.index(self.chosen.len())]
    }

    /// The sync fails that a server waits for: one whose loss leaves a majority running.
    pub(super) fn failed_sync(&mut self, view: &View, downtime: u64) -> Option<Strike> {
        let victim = self.victim(view, Target::Any)?;
        if !view.writing[usize::from(victim)] {
            return None;
        }
        let later = vec![(self.rng.around(downtime), vec![Action::Restart(victim)])];
        let begin = vec![Action::FailSync(victim)];
        let strike = Strike { detail: names(&[victim]), begin, later };
        Some(strike.ending(FaultKind::FailedSync))
    }

    /// Fills one disk, or, where all disks may be struck, every disk half of the time.
    pub(super) fn disk_full(&mut self, view: &View, duration: u64, victims: Victims) -> Strike {
        let struck = match victims {
            Victims::One | Victims::Minority | Victims::Majority => {
                vec![self.one_of_chosen(view, victims)]
            }
            Victims::All => {
                let count = view.running.len();
                let one = self.rng.index(count) as u16;
                if self.rng.chance(500_000) { vec![one] } else { (0..count as u16).collect() }
            }
        };
        let begin = struck.iter().copied().map(Action::Fill).collect();
        let end = struck.iter().copied().map(Action::MakeRoom).collect();
        let later = vec![(self.rng.around(duration), end)];
        Strike { detail: names(&struck), begin, later }.ending(FaultKind::DiskFull)
    }

    pub(super) fn slow_disk(
        &mut self,
        view: &View,
        duration: u64,
        delay: u64,
        target: Target,
    ) -> Option<Strike> {
        let victim = self.one_of(view, target)?;
        let extra = self.rng.around(delay);
        let later = vec![(self.rng.around(duration), vec![Action::Quicken(victim, extra)])];
        let detail = format!("{} by {} ms", names(&[victim]), extra / 1_000_000);
        let strike = Strike { detail, begin: vec![Action::Slow(victim, extra)], later };
        Some(strike.ending(FaultKind::SlowDisk))
    }
}
