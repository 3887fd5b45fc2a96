//! Executes the [timeline](crate::Conditions::timeline): resolves roles, injects faults and undoes them.

use super::*;
use crate::conditions::{Selector, TimelineFault, TimelineStep};
use crate::fault::{Direction, FaultEdge, FaultEvent, Links};

/// How often a step looks for a target that is missing, such as a leader during an election.
const RETRY_INTERVAL: u64 = 50_000_000;
/// How long it keeps looking. A much later fault would miss the period that the scenario measures.
const LATENESS_MAX: u64 = 5_000_000_000;

pub(super) enum TimelineEvent {
    Fire(Firing),
    End(Injection),
    /// The grace period of this life of a server is over.
    Kill {
        server: u16,
        life: u32,
    },
}

pub(super) struct Firing {
    step: usize,
    due: u64,
    /// The target whose turn it is, in a staggered step.
    turn: Option<ProcessId>,
}

/// An active fault with its resolved targets, so that it ends where it began even if roles have changed.
pub(super) struct Injection {
    step: usize,
    server: Option<u16>,
    links: Links,
    detail: String,
}

fn names(processes: &[ProcessId]) -> String {
    processes.iter().map(ToString::to_string).collect::<Vec<String>>().join(" ")
}

impl<S: System> Driver<'_, S> {
    pub(super) fn schedule_timeline(&mut self) {
        for (step, TimelineStep { starts, .. }) in self.conditions.timeline.iter().enumerate() {
            starts.iter().for_each(|&due| self.schedule_firing(Firing { step, due, turn: None }));
        }
    }

    fn schedule_firing(&mut self, firing: Firing) {
        self.unfired[firing.step] += 1;
        self.schedule(firing.due, TimelineEvent::Fire(firing));
    }

    fn schedule(&mut self, at: u64, event: TimelineEvent) {
        self.queue.push(at, Event::Timeline(event.into()));
    }

    pub(super) fn on_timeline(&mut self, event: TimelineEvent) {
        match event {
            TimelineEvent::Fire(firing) => {
                if self.fire(&firing).is_some() {
                    self.unfired[firing.step] -= 1;
                } else if self.now < firing.due + LATENESS_MAX {
                    self.schedule(self.now + RETRY_INTERVAL, TimelineEvent::Fire(firing));
                }
            }
            TimelineEvent::End(injection) => self.apply(&injection, false),
            TimelineEvent::Kill { server, life } => {
                if self.servers[usize::from(server)].life_count == life {
                    self.pending.push_back(Action::Crash(server));
                }
            }
        }
    }

    fn is_running(&self, process: ProcessId) -> bool {
        let state: Option<&ServerState> =
            process.server().and_then(|index| self.servers.get(usize::from(index)));
        state.is_some_and(|state| {
            state.up && !state.paused && !state.is_foreign && state.stopping.is_none()
        })
    }

    /// The selected processes in order, or `None` if a selector matches nothing at the moment.
    fn resolve(&self, selectors: &[Selector]) -> Option<Vec<ProcessId>> {
        let system: &S = self.system.as_ref()?;
        let followers = |group: u32| {
            let leader: ProcessId = system.leader_of(group)?;
            Some(
                self.others(leader)
                    .filter(move |other| self.is_running(*other) && system.is_voter(*other, group)),
            )
        };
        let mut all: Vec<ProcessId> = Vec::new();
        for selector in selectors {
            let mut selected: Vec<ProcessId> = match selector {
                Selector::Fixed(processes) => processes.clone(),
                Selector::Leader(group) => vec![system.leader_of(*group)?],
                Selector::Follower(group) => followers(*group)?.take(1).collect(),
                Selector::Followers(group) => followers(*group)?.collect(),
            };
            if selected.is_empty() || !selected.iter().all(|process| self.config.has(*process)) {
                return None;
            }
            selected.retain(|process| !all.contains(process));
            all.extend(selected);
        }
        Some(all)
    }

    /// Returns `None` if the step would have no effect now.
    fn fire(&mut self, firing: &Firing) -> Option<()> {
        let step: &TimelineStep = &self.conditions.timeline[firing.step];
        let mut targets: Vec<ProcessId> = match firing.turn {
            Some(target) => vec![target],
            None => self.resolve(&step.targets)?,
        };
        targets.retain(|target| step.fault.affects_links() || target.server().is_some());
        if let (Some(stagger), None) = (step.stagger, firing.turn) {
            for (index, target) in (0..).zip(&targets) {
                self.schedule_firing(Firing {
                    step: firing.step,
                    due: self.now + index * stagger,
                    turn: Some(*target),
                });
            }
        } else if step.fault.affects_links() {
            let peers: Vec<ProcessId> = match step.peers.is_empty() {
                true => self.config.processes().collect(),
                false => self.resolve(&step.peers)?,
            };
            let links: Links = step.links(&targets, &peers, self.config.servers);
            if links.is_empty() {
                return None;
            }
            let arrow: char = match step.direction {
                Direction::Any => '↔',
                Direction::Inbound => '←',
                Direction::Outbound => '→',
            };
            let others: Vec<ProcessId> =
                peers.into_iter().filter(|peer| !targets.contains(peer)).collect();
            let peer_names: String = match (step.peers.is_empty(), others.is_empty()) {
                (true, _) => "all others".into(),
                (false, true) => "each other".into(),
                (false, false) => names(&others),
            };
            let detail: String =
                format!("{} {arrow} {peer_names} ({})", names(&targets), step.fault);
            self.inject(Injection { step: firing.step, server: None, links, detail });
        } else {
            targets.retain(|target| match step.fault {
                TimelineFault::Crash => self.is_up(*target),
                TimelineFault::Stop(_) | TimelineFault::Pause => self.is_running(*target),
                _ => true,
            });
            for target in &targets {
                let detail: String = format!("{target} ({})", step.fault);
                self.inject(Injection {
                    step: firing.step,
                    server: target.server(),
                    links: Links::new(),
                    detail,
                });
            }
        }
        (!targets.is_empty()).then_some(())
    }

    fn inject(&mut self, injection: Injection) {
        let fault: TimelineFault = self.conditions.timeline[injection.step].fault;
        *self.injected.entry(fault.name()).or_default() += 1;
        self.lasting += 1;
        self.apply(&injection, true);
        match (fault, injection.server) {
            (TimelineFault::Stop(grace), Some(server)) => {
                let state: &mut ServerState = &mut self.servers[usize::from(server)];
                let life: u32 = state.life_count;
                // The downtime starts when the process has ended.
                state.stopping = Some(injection);
                self.schedule(self.now + grace, TimelineEvent::Kill { server, life });
                self.call_server(server, Machine::stop);
            }
            _ => self.schedule_end(injection),
        }
    }

    pub(super) fn schedule_end(&mut self, injection: Injection) {
        if let Some(duration) = self.conditions.timeline[injection.step].duration {
            self.schedule(self.now + duration, TimelineEvent::End(injection));
        }
    }

    /// Begins or ends a fault.
    fn apply(&mut self, Injection { step, server, links, detail }: &Injection, begins: bool) {
        let fault: TimelineFault = self.conditions.timeline[*step].fault;
        let edge: FaultEdge = if begins { FaultEdge::Begins } else { FaultEdge::Ends };
        self.tell_fault_as(
            fault.name(),
            &FaultEvent { kind: fault.kind(), edge, detail: detail.clone() },
            true,
        );
        let action: Action = match (fault, *server) {
            (TimelineFault::Partition, _) => Action::Cut(links.clone()),
            (TimelineFault::Delay(extra), _) => Action::Delay(links.clone(), extra),
            (TimelineFault::Loss(rate), _) => return self.network.set_lossy(links, rate, begins),
            (TimelineFault::Bandwidth(rate), _) => {
                return links.iter().for_each(|link| self.limit_bandwidth(*link, rate, begins));
            }
            (_, None) => return,
            (TimelineFault::Stop(_), _) if begins => return,
            (TimelineFault::Crash | TimelineFault::Stop(_), Some(server)) => Action::Crash(server),
            (TimelineFault::Pause, Some(server)) => Action::Pause(server),
            (TimelineFault::DiskFull, Some(server)) => Action::Fill(server),
            (TimelineFault::SlowDisk(extra), Some(server)) => {
                self.slow(server, extra, begins);
                return self.finish_slow_syncs(server, self.now);
            }
            (TimelineFault::SlowCpu(extra), Some(server)) => {
                let before: u64 = self.servers[usize::from(server)].cpu.event_time;
                return self
                    .set_event_time(server, if begins { before + extra } else { before - extra });
            }
        };
        self.pending.extend(if begins { Some(action) } else { action.inverse() });
    }
}
