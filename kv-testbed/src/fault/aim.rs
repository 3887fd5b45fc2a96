//! Faults aimed at the failpoints that a run really reaches.
//!
//! The plain [trigger](super::trigger) chooses its failpoints before the run, when most of them will never be reached,
//! and always hits the process that reaches one. This one gives all reached failpoints the same share of its faults,
//! however often each occurs, and rare ones a larger share. It takes the victims in turn and varies the duration.

use super::trigger::{Effect, Triggered, actions};
use super::{Action, FaultKind, Links, Strike, View};
use crate::process::ProcessId;
use crate::rng::{Draw as _, Rng};

/// A failpoint counts as rare for its first occurrences, and then has this many shares.
const RARE_COUNT_MAX: u64 = 8;
const RARE_SHARES: u64 = 3;
/// A second fault can hit the recovery from the first. More would mostly keep the cluster down.
const OVERLAPPING_MAX: usize = 2;

/// Who is hit when a process reaches a failpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Victim {
    /// That process.
    Itself,
    /// Another server that leads a group, or else a peer.
    Leader,
    /// A server to which the step sends a message, or else any other.
    Peer,
    /// The clients to which the step replies, or else half of all.
    Client,
}

/// How a [`Triggered`] fault aims.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Aim {
    /// The victims, which each failpoint takes in turn.
    pub victims: Vec<Victim>,
    /// A fault lasts [`Triggered::duration`], doubled a random number of times up to this many nanoseconds. So it ends
    /// before some timeouts and after others.
    pub duration_max: u64,
}

impl Aim {
    /// An aim at these victims.
    ///
    /// # Panics
    /// If there is none.
    pub fn new(victims: Vec<Victim>, duration_max: u64) -> Self {
        assert!(!victims.is_empty(), "a fault needs a victim");
        Self { victims, duration_max }
    }
}

#[derive(Clone, Debug, Default)]
struct Failpoint {
    is_eligible: bool,
    count: u64,
    reached_at: u64,
    /// True if one of its next occurrences sets off a fault.
    is_armed: bool,
    /// Selects the next victim.
    turn: usize,
}

#[derive(Debug)]
pub(crate) struct AimedTrigger {
    plan: Triggered,
    aim: Aim,
    rng: Rng,
    names: &'static [&'static str],
    failpoints: Vec<Failpoint>,
    /// How many of the eligible failpoints have been reached.
    reached_count: u64,
    /// The ends of the faults in progress.
    ends: Vec<u64>,
}

impl AimedTrigger {
    pub(crate) fn new(
        seed: u64,
        plan: &Triggered,
        aim: &Aim,
        names: &'static [&'static str],
    ) -> Self {
        let failpoint = |name: &&str| Failpoint {
            is_eligible: plan.marks.is_empty() || plan.marks.iter().any(|mark| mark == name),
            // Many failpoints are hit once in a run, so consecutive seeds take turns too.
            turn: (seed % aim.victims.len() as u64) as usize,
            ..Failpoint::default()
        };
        Self {
            plan: plan.clone(),
            aim: aim.clone(),
            rng: Rng::fork(seed, FaultKind::Triggered.name(), 1),
            names,
            failpoints: names.iter().map(failpoint).collect(),
            reached_count: 0,
            ends: Vec::new(),
        }
    }

    /// Notes that a failpoint was reached, and returns whether that sets off a fault.
    pub(crate) fn is_due(&mut self, now: u64, mark: usize) -> bool {
        let failpoint: &mut Failpoint = &mut self.failpoints[mark];
        if !failpoint.is_eligible {
            return false;
        }
        self.reached_count += u64::from(failpoint.count == 0);
        failpoint.count += 1;
        // The chance grows with the time since the last occurrence, so its sum over a run is the same for all.
        let gap: u64 = now - std::mem::replace(&mut failpoint.reached_at, now);
        let shares: u64 = if failpoint.count <= RARE_COUNT_MAX { RARE_SHARES } else { 1 };
        failpoint.is_armed |=
            self.rng.below(self.plan.interval * self.reached_count) < gap * shares;
        self.ends.retain(|end| *end > now);
        if self.ends.len() >= OVERLAPPING_MAX {
            failpoint.is_armed = false;
        }
        // Without the coin it would always be the first of several processes that reach a failpoint together.
        failpoint.is_armed && self.rng.chance(500_000)
    }

    /// The fault for a failpoint that is due. `receivers` get messages from the step that has reached it.
    pub(crate) fn strike(
        &mut self,
        now: u64,
        (process, mark): (ProcessId, usize),
        receivers: &[ProcessId],
        view: &View,
    ) -> Strike {
        let failpoint: &mut Failpoint = &mut self.failpoints[mark];
        let victim: Victim = self.aim.victims[failpoint.turn % self.aim.victims.len()];
        (failpoint.is_armed, failpoint.turn) = (false, failpoint.turn + 1);
        let (words, begin, end) = match (victim, process) {
            (Victim::Client, ProcessId::Server(_)) => self.cut_clients(receivers, view),
            (Victim::Itself | Victim::Client, _) => self.hit(process, view),
            (Victim::Leader | Victim::Peer, _) => {
                let other: Option<ProcessId> = self.other_server(victim, process, receivers, view);
                self.hit(other.unwrap_or(process), view)
            }
        };
        let delay: u64 =
            if self.rng.chance(500_000) { 0 } else { self.rng.between(0, self.plan.delay_max) };
        let shortest: u64 = self.plan.duration.max(1);
        let doublings_max: u32 = (self.aim.duration_max / shortest).max(1).ilog2();
        let duration: u64 = shortest << self.rng.between(0, doublings_max.into());
        let over: u64 = delay + self.rng.around(duration);
        self.ends.push(now + over);
        let detail = format!("{words} when {process} reaches {}", self.names[mark]);
        Strike { detail, begin: Vec::new(), later: vec![(delay, begin), (over, end)] }
            .ending(FaultKind::Triggered)
    }

    fn other_server(
        &mut self,
        victim: Victim,
        process: ProcessId,
        receivers: &[ProcessId],
        view: &View,
    ) -> Option<ProcessId> {
        let leaders: Vec<ProcessId> = view.leaders.iter().copied().map(ProcessId::Server).collect();
        let all: Vec<ProcessId> = (0..view.running.len() as u16).map(ProcessId::Server).collect();
        let is_candidate = |other: &ProcessId| {
            let index: Option<usize> = other.server().map(usize::from);
            *other != process
                && index.is_some_and(|index| view.running[index] && view.members[index])
        };
        let preferences: [&[ProcessId]; 3] = [&leaders, receivers, &all];
        let candidates: Vec<ProcessId> = preferences[usize::from(victim != Victim::Leader)..]
            .iter()
            .map(|servers| servers.iter().copied().filter(is_candidate).collect())
            .find(|servers: &Vec<ProcessId>| !servers.is_empty())?;
        Some(candidates[self.rng.index(candidates.len())])
    }

    /// An effect on one process: in words, its beginning and its end.
    fn hit(&mut self, victim: ProcessId, view: &View) -> (String, Vec<Action>, Vec<Action>) {
        let effect: Effect = self.plan.effects[self.rng.index(self.plan.effects.len())];
        let servers: u16 = view.running.len() as u16;
        // A deposed leader can do the most harm while its clients still reach it.
        let keeps_clients: bool = effect == Effect::Cut && self.rng.chance(500_000);
        let clients: u16 = if keeps_clients { 0 } else { view.clients };
        let (words, begin, end) = actions(effect, victim, (servers, clients));
        let from: &str = if keeps_clients { " from the servers" } else { "" };
        (format!("{victim} {words}{from}"), begin, end)
    }

    fn cut_clients(
        &mut self,
        receivers: &[ProcessId],
        view: &View,
    ) -> (String, Vec<Action>, Vec<Action>) {
        let all = || (0..view.clients).map(ProcessId::Client);
        let mut clients: Vec<ProcessId> =
            all().filter(|client| receivers.contains(client)).collect();
        if clients.is_empty() {
            clients = all().skip(self.rng.index(2)).step_by(2).collect();
        }
        let mut links = Links::new();
        for server in (0..view.running.len() as u16).map(ProcessId::Server) {
            clients.iter().for_each(|client| super::link::both_ways(&mut links, *client, server));
        }
        let names: Vec<String> = clients.iter().map(ToString::to_string).collect();
        let words = format!("clients [{}] are cut off", names.join(" "));
        (words, vec![Action::Cut(links.clone())], vec![Action::Mend(links)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn trigger(seed: u64) -> AimedTrigger {
        let plan = Triggered {
            marks: Vec::new(),
            effects: vec![Effect::Crash],
            interval: 5 * SECOND,
            duration: SECOND / 100,
            delay_max: 0,
        };
        let victims = vec![Victim::Itself, Victim::Leader, Victim::Peer, Victim::Client];
        AimedTrigger::new(seed, &plan, &Aim::new(victims, SECOND), &["often", "seldom", "never"])
    }

    fn view() -> View {
        let all: Vec<bool> = vec![true; 4];
        let (running, members, writing) = (all.clone(), all.clone(), all);
        View { running, members, writing, leaders: vec![0, 2], clients: 2, leader_crashed: false }
    }

    #[test]
    fn a_failpoint_that_is_200_times_rarer_gets_more_faults() {
        let mut counts: [u32; 2] = [0; 2];
        for mut trigger in (0..100).map(trigger) {
            for tick in 1..2_000 {
                let now: u64 = tick * SECOND / 100;
                for mark in [0, 1].into_iter().filter(|mark| *mark == 0 || tick % 200 == 0) {
                    if trigger.is_due(now, mark) {
                        trigger.strike(now, (ProcessId::Server(0), mark), &[], &view());
                        counts[mark] += 1;
                    }
                }
            }
        }
        assert!(counts[0] > 150 && counts[1] > counts[0], "{counts:?}");
    }

    #[test]
    fn victims_take_turns_and_durations_span_their_range() {
        let (mut trigger, receivers) = (trigger(0), [ProcessId::Server(3), ProcessId::Client(1)]);
        let strikes: Vec<Strike> = (0..100)
            .map(|_| trigger.strike(0, (ProcessId::Server(0), 1), &receivers, &view()))
            .collect();
        let expected = ["n1 crashes", "n3 crashes", "n4 crashes", "clients [c2] are cut off"];
        for (strike, words) in strikes.iter().zip(expected.iter().cycle()) {
            assert_eq!(strike.detail, format!("{words} when n1 reaches seldom"));
        }
        assert!(strikes.iter().any(|strike| strike.length() < SECOND / 50));
        assert!(strikes.iter().any(|strike| strike.length() > SECOND / 2));
    }
}
