//! Slow processors: a server handles one input at a time, and the others wait.
//!
//! They wait in the same queue as the inputs of a paused server, which keeps them in order when both faults overlap.

use super::*;

pub(super) struct Cpu {
    /// The time that each input takes.
    pub(super) event_time: u64,
    /// True if new inputs must queue: the processor is slow, or still has a backlog from when it was.
    pub(super) is_queueing: bool,
    /// When the first waiting input will be handled.
    pub(super) done_at: Option<u64>,
}

impl Cpu {
    pub(super) fn new(event_time: u64) -> Self {
        Self { event_time, is_queueing: event_time > 0, done_at: None }
    }
}

impl<S: System> Driver<'_, S> {
    pub(super) fn waits_for_cpu(&self, process: ProcessId) -> bool {
        process.server().is_some_and(|index| self.servers[usize::from(index)].cpu.is_queueing)
    }

    pub(super) fn set_event_time(&mut self, server: u16, event_time: u64) {
        let cpu: &mut Cpu = &mut self.servers[usize::from(server)].cpu;
        cpu.event_time = event_time;
        cpu.is_queueing |= event_time > 0;
        cpu.done_at.take_if(|at| *at > self.now + event_time);
        self.schedule_cpu(server);
    }

    /// Starts work on the next waiting input, if the processor is free.
    pub(super) fn schedule_cpu(&mut self, server: u16) {
        let ServerState { cpu, deferred, paused, .. } = &mut self.servers[usize::from(server)];
        if deferred.is_empty() {
            cpu.is_queueing = cpu.event_time > 0;
        } else if cpu.is_queueing && cpu.done_at.is_none() && !*paused {
            self.queue.push(*cpu.done_at.insert(self.now + cpu.event_time), Event::CpuDone(server));
        }
    }

    pub(super) fn on_cpu_done(&mut self, server: u16) {
        let state: &mut ServerState = &mut self.servers[usize::from(server)];
        if state.cpu.done_at.take_if(|at| *at == self.now).is_none() || state.paused {
            return;
        }
        let Some(event) = state.deferred.pop_front() else { return };
        if matches!(event, Event::Timer(_)) {
            state.process.timer_at = self.now;
        }
        // This input has had its wait, and must not queue again.
        state.cpu.is_queueing = false;
        self.outbox.is_unread = false;
        self.dispatch(event);
        let ServerState { cpu, deferred, .. } = &mut self.servers[usize::from(server)];
        cpu.is_queueing = true;
        // The time that has just passed goes to the next input instead.
        if self.outbox.is_unread && !deferred.is_empty() {
            self.queue.push(*cpu.done_at.insert(self.now), Event::CpuDone(server));
        }
        self.schedule_cpu(server);
    }
}
