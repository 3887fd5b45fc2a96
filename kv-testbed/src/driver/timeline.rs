//! Executes the [timeline](crate::Conditions::timeline): resolves roles, and turns each step into the same
//! [actions](Action) that random faults and scripts use.

use super::*;
use crate::conditions::{Operation, Selector, TimelineFault, TimelineStep};
use crate::fault::{Direction, FaultEdge, FaultEvent, Hit, Links};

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
    /// The process that has reached the failpoint of the step.
    reached: Option<ProcessId>,
}

/// An active fault with its resolved targets, so that it ends where it began even if roles have changed.
pub(super) struct Injection {
    step: usize,
    process: Option<ProcessId>,
    links: Links,
    detail: String,
}

/// The number of steps that keep a process down or paused. Overlapping faults end with the last of them.
#[derive(Default)]
pub(super) struct Holds {
    pub(super) down: u32,
    pub(super) paused: u32,
}

fn names(processes: &[ProcessId]) -> String {
    processes.iter().map(ToString::to_string).collect::<Vec<String>>().join(" ")
}

impl<S: System> Driver<'_, S> {
    pub(super) fn schedule_timeline(&mut self) {
        for (step, TimelineStep { starts, .. }) in self.conditions.timeline.iter().enumerate() {
            for &due in starts {
                self.schedule_firing(Firing { step, due, turn: None, reached: None });
            }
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
                let has_failpoint: bool = self.conditions.timeline[firing.step].failpoint.is_some()
                    && firing.turn.is_none();
                if (!has_failpoint || firing.reached.is_some()) && self.fire(&firing).is_some() {
                    self.unfired[firing.step] -= 1;
                    let lateness: u64 = if has_failpoint { 0 } else { self.now - firing.due };
                    self.lateness[firing.step] = self.lateness[firing.step].max(lateness);
                } else if has_failpoint {
                    self.armed.push(firing);
                } else if self.conditions.waits_for_targets || self.now < firing.due + LATENESS_MAX
                {
                    // A sync takes far less time than an election.
                    let needs_sync =
                        self.conditions.timeline[firing.step].fault == TimelineFault::FailedSync;
                    let pause: u64 = if needs_sync { RETRY_INTERVAL / 100 } else { RETRY_INTERVAL };
                    self.schedule(self.now + pause, TimelineEvent::Fire(firing));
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

    /// Fires a step that waits for this failpoint, once the current step of the process is complete.
    pub(super) fn fire_at_failpoint(&mut self, process: ProcessId, name: &str) {
        let timeline: &[TimelineStep] = &self.conditions.timeline;
        let waits = |firing: &mut Firing| timeline[firing.step].failpoint.as_deref() == Some(name);
        for firing in self.armed.extract_if(.., waits) {
            let event = TimelineEvent::Fire(Firing { reached: Some(process), ..firing });
            self.queue.push(self.now, Event::Timeline(event.into()));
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
    fn resolve(&self, selectors: &[Selector], firing: &Firing) -> Option<Vec<ProcessId>> {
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
                Selector::Previous => self.targets[firing.step.checked_sub(1)?].clone(),
                Selector::Reached => vec![firing.reached?],
            };
            if selected.is_empty() || !selected.iter().all(|process| self.config.has(*process)) {
                return None;
            }
            selected.retain(|process| !all.contains(process));
            all.extend(selected);
        }
        Some(all)
    }

    /// Returns `None` if the step cannot fire now.
    fn fire(&mut self, firing: &Firing) -> Option<()> {
        let step: &TimelineStep = &self.conditions.timeline[firing.step];
        let mut targets: Vec<ProcessId> = match firing.turn {
            Some(target) => vec![target],
            None => self.resolve(&step.targets, firing)?,
        };
        targets.retain(|target| step.fault.affects_clients() || target.server().is_some());
        if step.fault == TimelineFault::Wipe && targets.len() > 1 && step.stagger.is_none() {
            return None;
        }
        // Servers rarely sync at the same moment, so each one waits for its own next sync.
        let has_several_syncs = step.fault == TimelineFault::FailedSync && targets.len() > 1;
        let stagger: Option<u64> = step.stagger.or_else(|| has_several_syncs.then_some(0));
        if let (Some(stagger), None) = (stagger, firing.turn) {
            for (index, target) in (0..).zip(&targets) {
                let due: u64 = self.now + index * stagger;
                self.schedule_firing(Firing { due, turn: Some(*target), ..*firing });
            }
        } else if step.fault.affects_links() {
            self.fire_at_links(firing, &targets)?;
        } else {
            targets.retain(|target| self.prepare(step.fault, *target));
            self.pending.extend(step.draws.map(Action::Draws));
            for target in &targets {
                let detail: String = format!("{target} ({})", step.fault);
                let (process, links) = (Some(*target), Links::new());
                self.inject(Injection { step: firing.step, process, links, detail });
            }
        }
        (!targets.is_empty()).then(|| self.targets[firing.step] = targets)
    }

    /// Returns true if a fault can hit a process now. The system has then accepted an operation.
    fn prepare(&mut self, fault: TimelineFault, target: ProcessId) -> bool {
        let Some(server) = target.server() else { return true };
        match fault {
            TimelineFault::Stop(_) => self.is_running(target) || !self.is_up(target),
            TimelineFault::FailedSync => {
                self.is_up(target) && self.servers[usize::from(server)].disk.is_busy()
            }
            TimelineFault::Pause | TimelineFault::Operate(Operation::TransferLeader(_))
                if !self.is_up(target) =>
            {
                false
            }
            TimelineFault::Operate(operation) => {
                self.system.as_mut().is_some_and(|system| system.operate(operation, target))
            }
            TimelineFault::Wipe => self.system.as_ref().is_some_and(|it| it.may_wipe(target)),
            _ => true,
        }
    }

    fn fire_at_links(&mut self, firing: &Firing, targets: &[ProcessId]) -> Option<()> {
        let step: &TimelineStep = &self.conditions.timeline[firing.step];
        let peers: Vec<ProcessId> = match step.peers.is_empty() {
            true => self.config.processes().collect(),
            false => self.resolve(&step.peers, firing)?,
        };
        let links: Links = step.links(targets, &peers, self.config.servers);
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
        let detail: String = format!("{} {arrow} {peer_names} ({})", names(targets), step.effect());
        self.inject(Injection { step: firing.step, process: None, links, detail });
        Some(())
    }

    fn inject(&mut self, injection: Injection) {
        let step: &TimelineStep = &self.conditions.timeline[injection.step];
        *self.injected.entry(step.fault.name()).or_default() += 1;
        self.lasting += u32::from(step.lasts());
        self.apply(&injection, true);
        match (step.fault, injection.process) {
            (TimelineFault::Stop(grace), Some(process @ ProcessId::Server(server)))
                if self.is_up(process) =>
            {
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
    fn apply(&mut self, Injection { step, process, links, detail }: &Injection, begins: bool) {
        let step: &TimelineStep = &self.conditions.timeline[*step];
        let edge: FaultEdge = if begins { FaultEdge::Begins } else { FaultEdge::Ends };
        let event = FaultEvent { kind: step.fault.kind(), edge, detail: detail.clone() };
        self.tell_fault_as(step.fault.name(), &event, step.lasts());
        match *process {
            Some(process) => self.apply_to_process(step.fault, process, begins),
            None => self.apply_to_links(step, links, begins),
        }
    }

    fn apply_to_links(&mut self, step: &TimelineStep, links: &Links, begins: bool) {
        let kind: FaultKind = step.fault.kind();
        let (rate, delay): (u32, u64) = match step.fault {
            TimelineFault::Loss(rate) => (rate, 0),
            TimelineFault::Duplicate(rate, delay) | TimelineFault::Reorder(rate, delay) => {
                (rate, delay)
            }
            TimelineFault::Bandwidth(rate) => {
                return links.iter().for_each(|link| self.limit_bandwidth(*link, rate, begins));
            }
            TimelineFault::Delay(extra) => {
                return self.begin_or_end(Action::Delay(links.clone(), extra), begins);
            }
            _ => return self.begin_or_end(Action::Cut(links.clone()), begins),
        };
        match step.nth_message {
            Some(nth) => {
                links.iter().for_each(|&link| self.network.hit_once(Hit { kind, link, nth, delay }))
            }
            None => self.network.impair(links, (kind, rate, delay), begins),
        }
    }

    fn begin_or_end(&mut self, action: Action, begins: bool) {
        self.pending.extend(if begins { Some(action) } else { action.inverse() });
    }

    fn apply_to_process(&mut self, fault: TimelineFault, process: ProcessId, begins: bool) {
        use TimelineFault as Fault;
        let holds: &mut Holds = &mut self.process(process).holds;
        let count: Option<&mut u32> = match fault {
            Fault::Crash | Fault::Stop(_) | Fault::FailedSync | Fault::Wipe => {
                Some(&mut holds.down)
            }
            Fault::Pause => Some(&mut holds.paused),
            _ => None,
        };
        count.into_iter().for_each(|count| *count = if begins { *count + 1 } else { *count - 1 });
        let server: u16 = match process {
            ProcessId::Server(server) => server,
            ProcessId::Client(_) if begins => return,
            ProcessId::Client(client) => return self.release_client(client, fault == Fault::Crash),
        };
        let (crash, restart) = (Action::Crash(server), Action::Restart(server));
        let (begin, end): (Vec<Action>, Vec<Action>) = match fault {
            Fault::Crash => (vec![crash], vec![restart]),
            Fault::Stop(_) => (Vec::new(), vec![restart]),
            Fault::FailedSync => (vec![Action::FailSync(server)], vec![restart]),
            Fault::Wipe => (vec![crash, Action::Wipe(server)], vec![restart]),
            Fault::Copy => {
                (vec![Action::Copy(server)], vec![crash, Action::Restore(server), restart])
            }
            Fault::ForeignCluster => {
                (vec![crash.clone(), Action::StartForeign(server)], vec![crash, restart])
            }
            Fault::BitRot => (vec![Action::Rot(server)], Vec::new()),
            Fault::Misapply => (vec![Action::Misapply(server)], Vec::new()),
            Fault::ClockJump(ahead) => (vec![Action::Leap(server, ahead)], Vec::new()),
            Fault::ClockDrift(ppm) => {
                (vec![Action::Drift(server, ppm)], vec![Action::Drift(server, 0)])
            }
            Fault::ClockFreeze { catches_up } => {
                (vec![Action::Freeze(server)], vec![Action::Thaw(server, catches_up)])
            }
            Fault::Pause => return self.begin_or_end(Action::Pause(server), begins),
            Fault::DiskFull => return self.begin_or_end(Action::Fill(server), begins),
            Fault::WrongClock(by) => {
                return self.shift_wall_clock(server, if begins { by } else { -by });
            }
            Fault::SlowDisk(extra) => {
                self.slow(server, extra, begins);
                return self.finish_slow_syncs(server, self.now);
            }
            Fault::SlowCpu(extra) => {
                let before: u64 = self.servers[usize::from(server)].cpu.event_time;
                return self
                    .set_event_time(server, if begins { before + extra } else { before - extra });
            }
            // The system has taken an operation already, and the other faults concern links.
            _ => return,
        };
        self.pending.extend(if begins { begin } else { end });
    }

    pub(super) fn shift_wall_clock(&mut self, server: u16, by: i64) {
        let error: &mut i64 = &mut self.servers[usize::from(server)].wall_clock_error;
        *error += by;
        if let Some(system) = self.system.as_mut().filter(|_| by != 0) {
            system.set_wall_clock_error(ProcessId::Server(server), *error);
        }
    }

    /// Lets a client continue after a crash or a pause, as far as no other step holds it.
    pub(super) fn release_client(&mut self, client: u16, has_crashed: bool) {
        let process = ProcessId::Client(client);
        let state: &mut ProcessState = self.process(process);
        state.must_restart |= has_crashed;
        if state.holds.down + state.holds.paused > 0 {
            return;
        }
        let kept: Vec<Event> = std::mem::take(&mut state.kept);
        if std::mem::take(&mut state.must_restart) && self.is_up(process) {
            self.step(process, Input::Start);
        } else {
            kept.into_iter().for_each(|event| self.queue.push(self.now, event));
            self.arm(process, self.deadline(process));
        }
    }
}
