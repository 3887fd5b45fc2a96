//! Faults that a [mark](crate::System::MARKS) sets off.
//!
//! They strike the process that has reached the mark, whatever its role and however many others are down. Each mark
//! rests on its own after a strike, so frequent ones cannot take the turn of one that is reached once.

use super::link::both_ways;
use super::{Action, FaultKind, Links, Strike};
use crate::process::ProcessId;
use crate::rng::{Draw as _, Rng};

/// Intervals without a strike after which the seed's choice of marks is given up: this run does not reach them.
const IDLE_INTERVALS_MAX: u64 = 4;

/// What happens to a server at a mark. A client is always cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It dies, and is restarted later.
    Crash,
    /// It stands still.
    Pause,
    /// It loses all its links.
    Cut,
    /// All servers die with it.
    PowerLoss,
}

/// The parameters of [`FaultKind::Triggered`]. Times are in nanoseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Triggered {
    /// Names of the marks; none: the seed chooses a quarter of all.
    pub marks: Vec<String>,
    /// Possible effects. At least one.
    pub effects: Vec<Effect>,
    /// Mean time between two strikes, if the marks are reached so often.
    pub interval: u64,
    /// Duration of an effect.
    pub duration: u64,
    /// Longest time from the mark to the effect, in which writes and messages of its step may get through.
    pub delay_max: u64,
}

/// The fault at work.
#[derive(Debug)]
pub(crate) struct Trigger {
    plan: Triggered,
    rng: Rng,
    names: &'static [&'static str],
    /// For each mark, true if it sets the fault off.
    chosen: Vec<bool>,
    /// For each mark that has struck, the end of its rest.
    rests: Vec<Option<u64>>,
    struck_at: u64,
}

impl Trigger {
    pub(crate) fn new(seed: u64, plan: &Triggered, names: &'static [&'static str]) -> Self {
        let mut rng = Rng::fork(seed, FaultKind::Triggered.name(), 0);
        let is_chosen = |name: &&str| match plan.marks.is_empty() {
            true => rng.chance(250_000),
            false => plan.marks.iter().any(|it| it == name),
        };
        let chosen: Vec<bool> = names.iter().map(is_chosen).collect();
        Self {
            plan: plan.clone(),
            rng,
            names,
            chosen,
            rests: vec![None; names.len()],
            struck_at: 0,
        }
    }

    /// The strike, if any, for a process that has reached mark number `mark`, among so many servers and clients.
    pub(crate) fn on_mark(
        &mut self,
        now: u64,
        process: ProcessId,
        mark: usize,
        world: (u16, u16),
    ) -> Option<Strike> {
        let is_idle: bool = self.plan.marks.is_empty()
            && now > self.struck_at + IDLE_INTERVALS_MAX * self.plan.interval;
        let is_ready: bool =
            (*self.chosen.get(mark)? || is_idle) && self.rests[mark].is_none_or(|end| end <= now);
        // Without the coin it would always be the first of several processes that reach a mark together.
        if !is_ready || self.rng.chance(500_000) {
            return None;
        }
        self.rests[mark] = Some(now);
        let sharing: u64 = self.rests.iter().flatten().count() as u64;
        self.rests[mark] = Some(now + self.rng.around(self.plan.interval) * sharing);
        self.struck_at = now;

        let effect: Effect = self.plan.effects[self.rng.index(self.plan.effects.len())];
        let (words, begin, end) = actions(effect, process, world);
        let delay: u64 =
            if self.rng.chance(500_000) { 0 } else { self.rng.between(0, self.plan.delay_max) };
        let later = vec![(delay, begin), (delay + self.rng.around(self.plan.duration), end)];
        let detail = format!("{process} {words} at {}", self.names[mark]);
        Some(Strike { detail, begin: Vec::new(), later }.ending(FaultKind::Triggered))
    }
}

/// An effect in words, its beginning, and its end.
pub(super) fn actions(
    effect: Effect,
    process: ProcessId,
    (servers, clients): (u16, u16),
) -> (&'static str, Vec<Action>, Vec<Action>) {
    match (effect, process) {
        (Effect::Crash, ProcessId::Server(it)) => {
            ("crashes", vec![Action::Crash(it)], vec![Action::Restart(it)])
        }
        (Effect::Pause, ProcessId::Server(it)) => {
            ("pauses", vec![Action::Pause(it)], vec![Action::Resume(it)])
        }
        (Effect::PowerLoss, ProcessId::Server(_)) => (
            "and all others crash",
            (0..servers).map(Action::Crash).collect(),
            (0..servers).map(Action::Restart).collect(),
        ),
        (Effect::Cut, _) | (_, ProcessId::Client(_)) => {
            let clients: u16 = if matches!(process, ProcessId::Server(_)) { clients } else { 0 };
            let others =
                (0..servers).map(ProcessId::Server).chain((0..clients).map(ProcessId::Client));
            let mut links = Links::new();
            others
                .filter(|other| *other != process)
                .for_each(|other| both_ways(&mut links, process, other));
            ("is cut off", vec![Action::Cut(links.clone())], vec![Action::Mend(links)])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn a_frequent_mark_keeps_its_interval_and_leaves_a_rare_one_its_turn() {
        let marks: Vec<String> = vec!["often".into(), "seldom".into()];
        let plan = Triggered {
            marks,
            effects: vec![Effect::Crash],
            interval: 5 * SECOND,
            duration: SECOND,
            delay_max: 0,
        };
        let mut trigger = Trigger::new(1, &plan, &["often", "seldom", "other"]);
        let mut counts: [u32; 3] = [0; 3];
        for tick in 0..100_000 {
            for mark in [0, 1, 2].into_iter().filter(|mark| *mark != 1 || tick % 2_000 == 0) {
                let strike =
                    trigger.on_mark(tick * SECOND / 100, ProcessId::Server(1), mark, (3, 1));
                assert!(
                    strike.as_ref().is_none_or(|it| it.later[0] == (0, vec![Action::Crash(1)]))
                );
                counts[mark] += u32::from(strike.is_some());
            }
        }
        // Two marks share 200 intervals; the rare one is reached 50 times, and the coin takes half.
        assert!(matches!(counts, [80..=120, 15..=35, 0]), "{counts:?}");
    }
}
