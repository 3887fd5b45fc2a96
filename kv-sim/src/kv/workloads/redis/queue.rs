//! Clients at many gates that wait in `BLPOP` for one list, to which another pushes rising numbers, more slowly
//! than they could take them. So the numbers show the order in which the clients were served.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};

use kv_gate::ClientId;
use kv_types::op::Key;

use super::{Miss, Port, Program, checked, spawn, words};
use crate::engine::{Boot, Check, Draw, Operations, Outbox, Rng};
use crate::kv::checks::timeline::Timeline;
use crate::kv::checks::verdicts::dated;
use crate::kv::clients::caller::Caller;
use crate::kv::clients::workload::{History, Workload};
use crate::kv::note::Note;
use crate::scenario::{Scenario, WorkloadKind};

const KEY: &str = "queue";
/// The mean pause between two pushes, and that between two pops of a client.
const PAUSE: u64 = 50_000_000;

/// A frontend loses its places after 4 s of silence, and the first second of that may be its usual pause.
const SILENCE_MAX: u64 = 3_000_000_000;
/// A new leader waits this long for the frontends.
const GRACE: u64 = 2_000_000_000;
/// The time after which a frontend repeats a request that was lost.
const ATTEMPT_TIME: u64 = 1_000_000_000;

/// The workload `redis-queue`.
#[derive(Debug)]
pub(in crate::kv::workloads) struct Queue;

impl Workload for Queue {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind::new("redis-queue", 1)
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        spawn(scenario, &boot, |port, share| Worker {
            process: share.client,
            rng: Rng::fork(boot.seed, "operations", 0),
            connections: [port.open(), port.open()],
            state: State::Pausing(0),
            last_pushed: 0,
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Box::<Served>::default()
    }
}

#[derive(Debug)]
enum Event {
    Pushing,
    Pushed(u64, Result<(), Miss>),
    Popping,
    /// The gate lists the client as blocked: it has its place.
    Blocked,
    Popped(Result<u64, Miss>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Pausing(u64),
    Pushing,
    Arriving,
    /// The other connection asks whether it is blocked.
    Asking,
    Blocked,
}

/// The process 0 pushes, the others pop.
#[derive(Debug)]
struct Worker {
    process: u64,
    rng: Rng,
    connections: [ClientId; 2],
    state: State,
    last_pushed: u64,
}

impl Program for Worker {
    fn step(&mut self, now: u64, port: &mut Port, goes_on: bool, out: &mut Outbox<Note>) {
        let ([own, other], process) = (self.connections, self.process);
        let begins: bool = match &mut self.state {
            State::Pausing(until) => goes_on && port.begin_operation(0, until, &mut self.rng, out),
            _ => false,
        };
        let mut tell = |event: Event| out.note(Note::Client(Box::new((process, event))));
        self.state = match self.state {
            State::Pausing(_) if !begins => return,
            State::Pausing(_) if process == 0 => {
                self.last_pushed += 1;
                port.send(own, &[vec!["RPUSH", KEY, &self.last_pushed.to_string()]]);
                tell(Event::Pushing);
                State::Pushing
            }
            State::Pausing(_) => {
                port.send(own, &[vec!["BLPOP", KEY, "0"]]);
                tell(Event::Popping);
                State::Arriving
            }
            State::Asking => match port.take(other, 1) {
                Some(list) if words(&list[0]).concat().contains("flags=b") => {
                    (tell(Event::Blocked), State::Blocked).1
                }
                // The next input, not this one, is the occasion to ask again.
                Some(_) => (port.has_moved = false, State::Arriving).1,
                None => return,
            },
            state @ (State::Pushing | State::Arriving | State::Blocked) => {
                match port.take(own, 1) {
                    Some(replies) => {
                        let result = checked(&replies[0]).map(words);
                        tell(match state {
                            State::Pushing => Event::Pushed(self.last_pushed, result.map(drop)),
                            _ => Event::Popped(
                                result.map(|words| words[1].parse().expect("numbers are pushed")),
                            ),
                        });
                        State::Pausing(now + 1 + self.rng.around(PAUSE))
                    }
                    None if state == State::Pushing => return,
                    None if !goes_on => {
                        port.gate.on_closed(own);
                        port.has_moved = true;
                        State::Pausing(now)
                    }
                    None if state == State::Arriving => {
                        (port.send(other, &[vec!["CLIENT", "LIST"]]), State::Asking).1
                    }
                    None => return,
                }
            }
        };
    }

    fn due_at(&self) -> Option<u64> {
        if let State::Pausing(until) = self.state { Some(until) } else { None }
    }

    fn is_idle(&self) -> bool {
        matches!(self.state, State::Pausing(_))
    }
}

/// A pop: when it began, and when it had its place.
#[derive(Clone, Copy, Debug)]
struct Pop {
    process: u64,
    began_at: u64,
    blocked_at: Option<u64>,
    ended_at: u64,
}

impl Pop {
    /// Returns false if its frontend may have been silent for so long that it has lost its place by design.
    fn keeps_place(&self, timeline: &Timeline) -> bool {
        let (begin, end, allowances) = (self.began_at, self.ended_at, &timeline.allowances);
        let silence: u64 =
            allowances.cut_off(Some(self.process), begin, end) + allowances.outage(begin, end);
        let retry_count: u64 = if end - begin < GRACE { 0 } else { allowances.retry_count(2) };
        silence + retry_count * ATTEMPT_TIME + allowances.for_round_trips(4) < SILENCE_MAX
    }
}

#[derive(Debug, Default)]
struct Served {
    operations: Operations,
    pushes: BTreeMap<u64, Result<(), Miss>>,
    open: BTreeMap<u64, Pop>,
    /// The pops, by their elements.
    pops: BTreeMap<u64, Pop>,
    twice: BTreeSet<u64>,
    unknown_pop_count: usize,
}

impl Served {
    fn mistake(&self, timeline: &Timeline) -> Option<String> {
        let at_pop = |element: &u64, mistake: String| {
            Some(dated(self.pops[element].ended_at, format!("{mistake}, in {KEY:?}")))
        };
        if let Some(element) = self.twice.first() {
            return at_pop(element, format!("{element} was popped twice"));
        }
        if let Some(element) =
            self.pops.keys().find(|it| matches!(self.pushes.get(it), Some(Err(Miss::Failed(_)))))
        {
            return at_pop(element, format!("{element} was popped, and its push has failed"));
        }
        // A push of unknown outcome may arrive behind later ones.
        let is_sure = |element: &u64| self.pushes.get(element) == Some(&Ok(()));
        let last = self.pops.keys().copied().rfind(is_sure).unwrap_or(0);
        let lost = (1..last).filter(|it| is_sure(it) && !self.pops.contains_key(it));
        if let Some(element) = lost.clone().nth(self.unknown_pop_count + self.open.len()) {
            return at_pop(
                &last,
                format!("{} elements were never popped, such as {element}", lost.count()),
            );
        }
        let mut latest: Option<(u64, Pop)> = None;
        for (element, pop) in self.pops.iter().filter(|(element, _)| is_sure(element)) {
            match latest {
                Some((earlier, other))
                    if pop.blocked_at.is_some_and(|at| at < other.began_at)
                        && pop.keeps_place(timeline) =>
                {
                    let [first, second] = [pop, &other].map(|it| {
                        format!("c{} from {:.3} s", it.process + 1, it.began_at as f64 / 1e9)
                    });
                    let order = format!(
                        "{first} was overtaken by {second}, which got {earlier} before {element}"
                    );
                    return at_pop(element, order);
                }
                Some((_, other)) if other.began_at > pop.began_at => {}
                _ => latest = Some((*element, *pop)),
            }
        }
        None
    }
}

impl History for Served {
    fn on_event(&mut self, now: u64, event: &dyn Any, timeline: &mut Timeline) {
        let (process, event): &(u64, Event) = event.downcast_ref().expect("clients of a queue");
        let result = match event {
            Event::Pushing => {
                return timeline.on_operation(
                    now,
                    *process,
                    [&Key::new(KEY)],
                    None::<Result<(), &str>>,
                );
            }
            Event::Popping => {
                self.open.insert(
                    *process,
                    Pop { process: *process, began_at: now, blocked_at: None, ended_at: now },
                );
                return;
            }
            Event::Blocked => {
                return self
                    .open
                    .get_mut(process)
                    .into_iter()
                    .for_each(|pop| pop.blocked_at = Some(now));
            }
            Event::Pushed(element, result) => {
                self.pushes.insert(*element, result.clone());
                let told = result.clone().map_err(|miss| format!("{miss:?}"));
                timeline.on_operation(now, *process, [&Key::new(KEY)], Some(told));
                result.clone()
            }
            Event::Popped(result) => {
                let pop = self.open.remove(process).expect("a pop begins before it ends");
                let pop = Pop { ended_at: now, ..pop };
                self.twice.extend(
                    result.iter().filter(|element| self.pops.insert(**element, pop).is_some()),
                );
                self.unknown_pop_count += usize::from(*result == Err(Miss::Unknown));
                result.clone().map(drop)
            }
        };
        match result {
            Ok(()) => self.operations.ok += 1,
            Err(Miss::Failed(_)) => self.operations.failed += 1,
            Err(Miss::Unknown) => self.operations.unknown += 1,
        }
    }

    fn operations(&self) -> Operations {
        self.operations
    }

    fn judge(&self, _scenario: &Scenario, timeline: &Timeline, is_complete: bool) -> Vec<Check> {
        let (name, waited) =
            ("queue-order", self.pops.values().filter(|pop| pop.blocked_at.is_some()).count());
        let words = format!("{waited} of {} pops have waited", self.pops.len());
        vec![match self.mistake(timeline) {
            Some(mistake) => Check::fail(name, mistake),
            None if is_complete && waited * 2 <= self.pops.len() => Check::invalid(name, words),
            None => Check::pass(name, words),
        }]
    }
}
