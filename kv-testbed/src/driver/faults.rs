//! Beginning and end of faults.

use super::super::fault::{
    FaultEdge, FaultEvent, FaultKind, FaultSpec, Nemesis, Strike, Triggered, View,
};
use super::*;
use crate::network::Hits;

/// Share of crashes that end the connections of the process, in a million.
const CONNECTIONS_END_RATE: u32 = 750_000;
/// How long slow syncs and delayed messages may outlast the safety phase. Any longer, and the fault rather than the
/// system would use up the time for convergence.
const AFTEREFFECT_MAX: u64 = 3_000_000_000;

/// Reason of a server's death.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// Its power goes.
    Power,
    /// The process ends itself, because a sync has failed.
    Sync,
    /// The process has shut down gracefully.
    Exit,
}

impl<S: System> Driver<'_, S> {
    pub(super) fn declare_faults(&mut self, source: Source<'_>) {
        for spec in &self.config.faults {
            self.fault_counts.insert(spec.kind(), 0);
            let mut rng = Rng::fork(self.config.seed, "rates", spec.kind() as u64);
            let mut strike_at = |rate: u32, delay_max| MessageFault {
                rate: rng.between(u64::from(rate / 2), u64::from(rate)).max(1) as u32,
                delay_max,
                count: 0,
            };
            match *spec {
                FaultSpec::Loss { rate } => self.network.loss = strike_at(rate, 0),
                FaultSpec::Duplicate { rate, delay_max } => {
                    self.network.duplication = strike_at(rate, delay_max)
                }
                FaultSpec::Reorder { rate, delay_max } => {
                    self.network.reordering = strike_at(rate, delay_max)
                }
                _ if matches!(source, Source::Script(_)) => {}
                FaultSpec::Triggered(ref plan) => self.declare_trigger(plan),
                _ => self.nemeses.extend(Nemesis::new(self.config.seed, spec)),
            }
        }
        for (index, nemesis) in self.nemeses.iter_mut().enumerate() {
            self.queue.push(self.now + nemesis.first(), Event::Wake(index));
        }
    }

    pub(super) fn wake_nemesis(&mut self, index: usize) {
        if self.healed {
            return;
        }
        let view = self.view();
        let nemesis = &mut self.nemeses[index];
        let kind = nemesis.kind();
        let (strike, pause) = nemesis.wake(&view);
        self.queue.push(self.now + pause, Event::Wake(index));
        let Some(strike) = strike else { return };
        self.strikes += 1;
        if self.config.probes.skip_strike != Some(self.strikes) {
            self.strike(kind, strike);
        }
    }

    fn declare_trigger(&mut self, plan: &Triggered) {
        let seed: u64 = self.config.seed;
        if let Some(aim) = &self.conditions.aim {
            self.aimed_trigger = Some(AimedTrigger::new(seed, plan, aim, S::MARKS));
        } else {
            let count: usize =
                if plan.marks.is_empty() { S::DEFAULT_MARK_COUNT } else { S::MARKS.len() };
            self.trigger = Some(Trigger::new(seed, plan, &S::MARKS[..count]));
        }
    }

    pub(super) fn on_mark(&mut self, process: ProcessId, mark: usize) {
        let Some(name) = S::MARKS.get(mark) else { return };
        self.mark_counts[mark] += 1;
        self.combinations.extend(self.active.iter().map(|fault| (mark, *fault)));
        self.fire_at_failpoint(process, name);
        if let Some(strike) = self.strike_at_mark(process, mark) {
            self.strike(FaultKind::Triggered, strike);
        }
    }

    fn strike_at_mark(&mut self, process: ProcessId, mark: usize) -> Option<Strike> {
        if self.healed {
            return None;
        }
        if let Some(trigger) = &mut self.trigger {
            let world: (u16, u16) = (self.config.servers, self.config.clients);
            return trigger.on_mark(self.now, process, mark, world);
        }
        if !self.aimed_trigger.as_mut()?.is_due(self.now, mark) {
            return None;
        }
        let view: View = self.view();
        let receivers: Vec<ProcessId> = self.outbox.sends.iter().map(|(to, _)| *to).collect();
        Some(self.aimed_trigger.as_mut()?.strike(self.now, (process, mark), &receivers, &view))
    }

    pub(super) fn strike(&mut self, kind: FaultKind, mut strike: Strike) {
        self.record(kind, &mut strike);
        *self.fault_counts.entry(kind).or_default() += 1;
        self.lasting += u32::from(strike.lasts());
        let lasts: bool = strike.lasts();
        // A handwritten script need not say `end`. The picture then shows the fault until it is undone.
        let tells_end: bool =
            strike.groups().flatten().any(|action| matches!(action, Action::Tell(_)));
        self.tell_fault(
            &FaultEvent { kind, edge: FaultEdge::Begins, detail: strike.detail },
            lasts,
        );
        if let Some(film) = self.outbox.tracer.film.as_mut().filter(|_| !tells_end) {
            film.extend_last_fault(strike.begin.iter().filter_map(Action::inverse).collect());
        }
        self.pending.extend(strike.begin);
        for (delay, actions) in strike.later {
            self.queue.push(self.now + delay, Event::Act(actions));
        }
    }

    fn view(&self) -> View {
        let running: Vec<bool> = self
            .servers
            .iter()
            .map(|server| server.up && !server.paused && !server.is_foreign)
            .collect();
        let leaders = self.system.as_ref().map(System::leaders).unwrap_or_default();
        let leaders = leaders.into_iter().filter_map(|leader| match leader {
            ProcessId::Server(index) if running[usize::from(index)] => Some(index),
            _ => None,
        });
        let leaders = leaders.collect();
        let is_member = |index| {
            let system = self.system.as_ref();
            system.is_none_or(|system| system.is_member(ProcessId::Server(index)))
        };
        let members = (0..self.config.servers).map(is_member).collect();
        let leader_crashed = self.fault_counts.contains_key(&FaultKind::LeaderCrash);
        let writing = self.servers.iter().map(|server| server.disk.is_busy()).collect();
        View { running, members, writing, leaders, clients: self.config.clients, leader_crashed }
    }

    fn tell_fault(&mut self, event: &FaultEvent, lasts: bool) {
        self.tell_fault_as(event.kind.name(), event, lasts);
    }

    pub(super) fn tell_fault_as(&mut self, name: &'static str, event: &FaultEvent, lasts: bool) {
        if event.kind != FaultKind::ClockDrift {
            self.unsettle(0);
        }
        // A script that was written by hand may end what has not begun.
        self.lasting = self.lasting.saturating_sub(u32::from(event.edge == FaultEdge::Ends));
        match (event.edge, self.active.iter().position(|other| *other == name)) {
            (FaultEdge::Begins, _) if lasts => self.active.push(name),
            (FaultEdge::Ends, Some(index)) => _ = self.active.remove(index),
            _ => {}
        }
        if let Some(film) = &mut self.outbox.tracer.film {
            film.on_fault(self.now, name, event, lasts);
        }
        let text = format!("{name} {}: {}", event.edge, event.detail);
        self.outbox
            .tracer
            .event(self.now, Who::WORLD, Kind::Fault, text.as_bytes(), || text.clone());
        if let Some(system) = &mut self.system {
            system.on_fault(self.now, event, self.lasting);
        }
    }

    pub(super) async fn act(&mut self, action: Action) {
        if let Some(film) = &mut self.outbox.tracer.film {
            film.on_action(self.now, &action);
        }
        self.note_change(&action);
        match action {
            Action::Exit(server) => self.crash(server, Cause::Exit).await,
            Action::Crash(server) => self.crash(server, Cause::Power).await,
            Action::FailSync(server) => self.crash(server, Cause::Sync).await,
            Action::Restart(server) | Action::StartForeign(server)
                if self.servers[usize::from(server)].process.holds.down > 0 => {}
            Action::Resume(server)
                if self.servers[usize::from(server)].process.holds.paused > 0 => {}
            Action::Restart(server) => self.start(server).await,
            Action::Wipe(server) => {
                self.system.iter_mut().for_each(|it| it.wipe(ProcessId::Server(server)))
            }
            Action::StartForeign(server) => self.start_foreign(server).await,
            Action::Pause(server) => self.pause(server),
            Action::Resume(server) => self.resume(server),
            Action::Cut(links) => self.network.cut(&links),
            Action::Mend(links) => self.network.mend(&links),
            Action::Delay(links, extra) => self.network.delay(&links, extra),
            Action::Hasten(links, extra) => self.network.hasten(&links, extra),
            Action::Rot(server) => self.rot(server),
            Action::Fill(server) => self.set_full(server, true),
            Action::MakeRoom(server) => self.set_full(server, false),
            Action::Copy(server) => {
                self.system.iter_mut().for_each(|it| it.copy_disk(ProcessId::Server(server)))
            }
            Action::Restore(server) => {
                self.system.iter_mut().for_each(|it| it.restore_disk(ProcessId::Server(server)))
            }
            Action::Misapply(server) => self.misapply(server),
            Action::Slow(server, extra) => self.slow(server, extra, true),
            Action::Quicken(server, extra) => self.slow(server, extra, false),
            Action::Drift(server, ppm) => self.set_clock(server, |clock, now| {
                clock.set_drift(now, i64::from(ppm) * 1_000);
            }),
            Action::Freeze(server) => self.set_clock(server, Clock::freeze),
            Action::Thaw(server, catches_up) => {
                self.set_clock(server, |clock, now| clock.thaw(now, catches_up));
            }
            Action::Leap(server, ahead) => {
                self.set_clock(server, |clock, now| clock.leap(now, ahead));
            }
            Action::Tell(event) => self.tell_fault(&event, true),
            Action::Hit(hit) => {
                if let Hits::Scripted(waiting) = &mut self.network.hits {
                    waiting.push(hit);
                }
            }
            Action::Draws([disks, links]) => {
                self.crash_rng.set_place(disks);
                self.link_rng.set_place(links);
            }
            Action::RecordDraws { fault, group } => self.record_draws(fault, group),
        }
    }

    /// Completes by `limit` the disk operations that are still held up by a fault that has ended.
    pub(super) fn finish_slow_syncs(&mut self, index: u16, limit: u64) {
        if self.servers[usize::from(index)].disk.recover_by(limit) {
            self.queue.bring_forward(
                limit,
                &|event| matches!(event, Event::IoDone { server, .. } if *server == index),
            );
        }
    }

    /// Does the same for messages and handshakes, at the end of the safety phase.
    fn finish_long_delays(&mut self) {
        let limit: u64 = self.now + AFTEREFFECT_MAX;
        for link in self.network.recover_within(self.now, AFTEREFFECT_MAX) {
            self.queue.bring_forward(limit, &|event| match event {
                Event::Deliver { from, to, .. } | Event::Link { peer: from, to, .. } => {
                    (*from, *to) == link
                }
                _ => false,
            });
            let at: Option<u64> = self
                .network
                .connection(link.0, link.1)
                .and_then(|connection| connection.open_by(limit));
            self.look_at(at, link.0, link.1);
        }
    }

    pub(super) fn slow(&mut self, server: u16, extra: u64, is_slow: bool) {
        let disk = &mut self.servers[usize::from(server)].disk;
        if is_slow {
            disk.slow(extra)
        } else {
            disk.quicken(extra)
        }
        if let Some(system) = &mut self.system {
            system.set_slow(self.now, ProcessId::Server(server), is_slow);
        }
    }

    /// Changes a clock, and wakes its process according to the changed clock.
    fn set_clock(&mut self, server: u16, change: impl FnOnce(&mut Clock, u64)) {
        let state = &mut self.servers[usize::from(server)];
        change(&mut state.process.clock, self.now);
        let process = ProcessId::Server(server);
        if state.up && !state.paused {
            self.arm(process, self.deadline(process));
        }
    }

    fn rot(&mut self, server: u16) {
        let process = ProcessId::Server(server);
        let Some(system) = &mut self.system else { return };
        let what = system.rot(process, &mut self.crash_rng).unwrap_or_else(|| "nothing".into());
        let text = format!("rotten: {what}");
        self.outbox
            .tracer
            .event(self.now, process.into(), Kind::Fault, text.as_bytes(), || text.clone());
    }

    fn misapply(&mut self, server: u16) {
        let mut slot = self.lifecycle.slot(server);
        if let (Some(system), Some(machine)) = (&mut self.system, slot.as_mut()) {
            system.misapply(machine);
        }
    }

    fn set_full(&mut self, server: u16, is_full: bool) {
        if let Some(system) = &mut self.system {
            system.set_full(ProcessId::Server(server), is_full, &mut self.crash_rng);
        }
    }

    async fn crash(&mut self, server: u16, cause: Cause) {
        let process = ProcessId::Server(server);
        let state = &mut self.servers[usize::from(server)];
        if !state.up {
            return;
        }
        state.up = false;
        state.is_foreign = false;
        state.paused = false;
        state.deferred.clear();
        state.cpu.done_at = None;
        state.process.timer_at = u64::MAX;
        let in_flight = state.disk.crash(self.now);
        if let Some(injection) = state.stopping.take() {
            self.schedule_end(injection);
        }
        let is_clean: bool = cause == Cause::Exit;
        self.close_send_queues(process, is_clean);
        if let Some(film) = &mut self.outbox.tracer.film {
            film.on_crash(self.now, process);
        }
        let Some(mut system) = self.system.take() else { return };
        if !is_clean && system.leaders().contains(&process) {
            *self.fault_counts.entry(FaultKind::LeaderCrash).or_default() += 1;
        }
        let rng = &mut self.crash_rng;
        let result = catch(|| {
            let mut slot = self.lifecycle.slot(server);
            match (slot.as_mut(), cause) {
                (Some(machine), Cause::Power | Cause::Exit) => {
                    system.crash(process, machine, &in_flight, rng)
                }
                (Some(machine), Cause::Sync) => system.fail_sync(process, machine, &in_flight, rng),
                (None, _) => {}
            }
        });
        self.system = Some(system);
        if let Err(panic) = result {
            let detail = format!("{process} at its crash: {panic}");
            self.violation.get_or_insert(Violation { check: "panic", detail });
        }
        self.lifecycle.kill(server).await;
        // The operating system ends the connections of a process that dies, but not of one that
        // loses its power.
        let has_power = is_clean || self.link_rng.chance(CONNECTIONS_END_RATE);
        self.servers[usize::from(server)].has_power = has_power;
        if self.network.has_connections {
            self.end_connections(process, is_clean);
        } else if has_power {
            self.tell_link(process, false);
        }
    }

    /// Tells all others that their connections to `peer` broke off or stand again, after a latency.
    fn tell_link(&mut self, peer: ProcessId, is_up: bool) {
        for to in self.others(peer) {
            if let Fate::Arrives { at, .. } = self.network.send(self.now, peer, to) {
                self.queue.push(at, Event::Link { to, peer, is_up });
            }
        }
    }

    /// Starts a life of a server that is down.
    pub(super) async fn start(&mut self, server: u16) {
        let process = ProcessId::Server(server);
        let now = self.now;
        let state = &mut self.servers[usize::from(server)];
        let Some(system) = (!state.up).then(|| self.system.take()).flatten() else { return };
        let restart_count = state.life_count;
        let life = u64::from(server) << 32 | u64::from(restart_count);
        let seed = fork_seed(self.config.seed, "server", life);
        let boot = Boot { process, restart_count, seed, now: state.process.clock.local(now) };
        let (system, result) = self.lifecycle.start(self.host, server, system, boot).await;
        self.system = Some(system);
        if let Err(violation) = result {
            self.violation.get_or_insert(violation);
            return;
        }
        let state = &mut self.servers[usize::from(server)];
        state.up = true;
        state.life_count += 1;
        let life = restart_count.to_le_bytes();
        self.outbox.tracer.event(now, process.into(), Kind::Start, &life, || {
            format!("life {}", restart_count + 1)
        });
        self.step_server(server, Input::Start);
        if restart_count > 0 {
            self.clients_in(server).into_iter().for_each(|client| self.step(client, Input::Start));
        }
        if self.network.has_connections {
            self.connect(process);
        } else if restart_count > 0 {
            self.tell_link(process, true);
        }
    }

    async fn start_foreign(&mut self, server: u16) {
        let state: &mut ServerState = &mut self.servers[usize::from(server)];
        if !state.up
            && let Some(system) = &mut self.system
        {
            state.is_foreign = true;
            system.prepare_foreign(ProcessId::Server(server));
            self.start(server).await;
        }
    }

    fn pause(&mut self, server: u16) {
        let state = &mut self.servers[usize::from(server)];
        if state.up && !state.paused {
            state.paused = true;
        }
    }

    fn resume(&mut self, server: u16) {
        let state = &mut self.servers[usize::from(server)];
        if !state.paused {
            return;
        }
        state.paused = false;
        if state.cpu.is_queueing {
            self.schedule_cpu(server);
        } else {
            for event in state.deferred.drain(..) {
                self.queue.push(self.now, event);
            }
        }
        for process in self.clients_in(server).into_iter().chain([ProcessId::Server(server)]) {
            self.arm(process, self.deadline(process));
        }
    }

    /// Ends all faults: links work, disks are fast, clocks are right, servers run.
    pub(super) async fn heal(&mut self) {
        self.healed = true;
        self.unsettle(AFTEREFFECT_MAX);
        self.pending.clear();
        self.active.clear();
        self.close_agenda();
        if let Some(film) = &mut self.outbox.tracer.film {
            film.on_healed(self.now);
        }
        self.network.heal();
        self.finish_long_delays();
        self.heal_bandwidth();
        for server in 0..self.config.servers {
            let state: &ServerState = &self.servers[usize::from(server)];
            let is_outdated =
                self.system.as_ref().is_some_and(|it| it.must_restart(ProcessId::Server(server)));
            if state.is_foreign || state.stopping.is_some() || (is_outdated && state.up) {
                self.crash(server, Cause::Power).await;
            }
            self.set_full(server, false);
            self.servers[usize::from(server)].disk.heal();
            self.finish_slow_syncs(server, self.now + AFTEREFFECT_MAX);
            self.set_event_time(server, self.conditions.event_time);
            self.set_clock(server, Clock::heal);
            self.shift_wall_clock(server, -self.servers[usize::from(server)].wall_clock_error);
            self.resume(server);
            self.start(server).await;
        }
        for client in 0..self.config.clients {
            let holds = std::mem::take(&mut self.clients[usize::from(client)].0.holds);
            if holds.down + holds.paused > 0 {
                self.release_client(client, holds.down > 0);
            }
        }
        self.outbox.tracer.event(self.now, Who::WORLD, Kind::Phase, &[], || {
            "liveness: all faults are healed".into()
        });
        for client in 0..self.config.clients {
            if self.violation.is_none() {
                self.step_client(client, Input::Phase(Phase::Liveness));
            }
        }
    }
}
