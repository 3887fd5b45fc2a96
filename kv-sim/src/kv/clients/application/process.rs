//! A process of an application. It calls its program again and again, and now and then crashes or pauses.
//!
//! A fault that is due waits for the next few messages of the process, and strikes at one of them. So it falls between
//! the steps of an operation, where applications have their bugs, and not into idle time. To the shrinker, calls of the
//! program, crashes and pauses are all operations, each kind on a lane of its own.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::host::{Host, Progress, fail, nanos};
use super::{Deployment, Program};
use crate::engine::{Boot, Draw as _, Input, Machine, Outbox, Phase, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::note::Note;
use crate::scenario::Scenario;

const MILLISECOND: u64 = 1_000_000;
/// How often a process looks whether the setup is complete.
const SETUP_POLL: u64 = 50 * MILLISECOND;
/// A fault lets at most this many messages pass: enough to reach the commit of a small transaction.
const FUSE_MAX: u64 = 12;
const DOWNTIME: u64 = 500 * MILLISECOND;
/// Pauses end before some timeouts and after others: those of requests, locks, leases and calls.
const PAUSES: [u64; 4] =
    [100 * MILLISECOND, 1_000 * MILLISECOND, 5_000 * MILLISECOND, 12_000 * MILLISECOND];
/// The time that a call of the program gets to return after the faults have ended.
const GRACE: u64 = 15_000 * MILLISECOND;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Lane {
    Call,
    Crash,
    Pause,
}

/// The times of one kind of operation.
struct Schedule {
    lane: Lane,
    rng: Rng,
    interval: Option<u64>,
    due: Option<u64>,
}

impl Schedule {
    fn plan(&mut self, now: u64, out: &Outbox<Note>) {
        self.due = match out.next_operation_on(self.lane as u16) {
            Some(at) => (at < u64::MAX).then_some(at),
            None => self.interval.map(|mean| now.saturating_add(self.rng.exponential(mean.max(1)))),
        };
    }

    /// Begins the next operation if it is due.
    fn begin(&mut self, now: u64, out: &mut Outbox<Note>) -> bool {
        let is_due: bool = self.due.take_if(|due| *due <= now).is_some();
        if is_due {
            out.begin_operation_on(self.lane as u16, &mut self.rng);
        }
        is_due
    }
}

/// A crash or a pause that waits for its message.
struct Fault {
    lane: Lane,
    messages_left: u64,
    duration: u64,
}

pub(super) struct Process {
    deployment: Arc<Deployment>,
    program: Program,
    host: Host,
    calls: Schedule,
    faults: [Schedule; 2],
    armed: Option<Fault>,
    /// The end of the wait for the setup, of a pause, or of the downtime after a crash.
    asleep_until: Option<u64>,
    is_running: bool,
    /// In the liveness phase, the time at which it is killed.
    ends_at: Option<u64>,
    is_done: bool,
}

impl Process {
    pub(super) fn new(
        deployment: Arc<Deployment>,
        scenario: &Scenario,
        boot: &Boot,
        index: u16,
    ) -> Self {
        deployment.running_count.fetch_add(1, Relaxed);
        let application = &deployment.application;
        let schedule = |lane: Lane, interval: Option<u64>| Schedule {
            lane,
            rng: Rng::fork(boot.seed, "schedule", lane as u64),
            interval,
            due: None,
        };
        let pause: u64 = scenario.workload.rate_per_client.map_or(0, |rate| (1e9 / rate) as u64);
        Self {
            program: Arc::clone(
                &application.programs[usize::from(index) % application.programs.len()],
            ),
            host: Host::new(scenario, true),
            calls: schedule(Lane::Call, Some(pause)),
            faults: [
                schedule(Lane::Crash, application.crash_interval.map(nanos)),
                schedule(Lane::Pause, application.pause_interval.map(nanos)),
            ],
            armed: None,
            asleep_until: Some(boot.now),
            is_running: false,
            ends_at: None,
            is_done: false,
            deployment,
        }
    }

    /// Counts a message. Returns true if a fault strikes before it.
    fn strikes(&mut self, now: u64, out: &mut Outbox<Note>) -> bool {
        let Some(Fault { lane, duration, .. }) =
            self.armed.take_if(|fault| fault.messages_left == 0)
        else {
            self.armed.iter_mut().for_each(|fault| fault.messages_left -= 1);
            return false;
        };
        let seconds: f64 = duration as f64 / 1e9;
        if lane == Lane::Crash {
            out.show_deed(|| format!("crashes, and restarts after {seconds:.1} s"));
            self.host.kill(out);
            self.is_running = false;
        } else {
            out.show_deed(|| format!("is paused for {seconds:.1} s"));
            self.host.tasks.set_paused(true);
        }
        self.asleep_until = Some(now + duration);
        true
    }

    fn arm(&mut self, now: u64, out: &mut Outbox<Note>) {
        for schedule in &mut self.faults {
            if self.armed.is_none() && schedule.begin(now, out) {
                let Schedule { lane, rng, .. } = schedule;
                let mean: u64 =
                    if *lane == Lane::Crash { DOWNTIME } else { PAUSES[rng.index(PAUSES.len())] };
                self.armed = Some(Fault {
                    lane: *lane,
                    messages_left: rng.below(FUSE_MAX),
                    duration: rng.around(mean),
                });
            }
            if schedule.due.is_none() {
                schedule.plan(now, out);
            }
        }
    }

    fn work(&mut self, now: u64, out: &mut Outbox<Note>) {
        while !(self.host.is_about_to_send() && self.strikes(now, out)) {
            match self.host.next(&self.deployment, out) {
                Some(Progress::Returned(result)) => {
                    self.is_running = false;
                    result.unwrap_or_else(|error| {
                        out.show_deed(|| format!("returns an error: {error}"))
                    });
                }
                Some(Progress::Other) => {}
                None => return self.start_or_end(now, out),
            }
        }
    }

    fn start_or_end(&mut self, now: u64, out: &mut Outbox<Note>) {
        if let Some(end) = self.ends_at {
            if !self.is_running || now >= end {
                if self.is_running && self.deployment.application.must_return {
                    let seconds: u64 = GRACE / MILLISECOND / 1_000;
                    fail(
                        out,
                        "application",
                        format!("its call has not returned {seconds} s after the last fault"),
                    );
                }
                self.host.kill(out);
                self.is_done = true;
                self.deployment.running_count.fetch_sub(1, Relaxed);
            }
            return;
        }
        self.arm(now, out);
        if self.is_running {
            return;
        }
        if self.calls.due.is_none() {
            self.calls.plan(now, out);
        }
        if self.calls.begin(now, out) {
            self.is_running = true;
            let program: Program = Arc::clone(&self.program);
            self.host.start(out, move |port| program(port.client()));
        }
    }
}

impl Machine for Process {
    type Note = Note;

    fn handle(&mut self, now: u64, input: Input, out: &mut Outbox<Note>) {
        if self.is_done {
            return;
        }
        if let Input::Phase(Phase::Liveness) = input {
            (self.ends_at, self.armed, self.asleep_until) = (Some(now + GRACE), None, Some(now));
        } else if !self.deployment.is_set_up.load(Relaxed) {
            self.asleep_until = Some(now + SETUP_POLL);
        }
        if self.asleep_until.take_if(|until| *until <= now).is_some() {
            self.host.tasks.set_paused(false);
        }
        if self.asleep_until.is_none() && matches!(input, Input::Deliver { .. }) {
            self.strikes(now, out);
        }
        // A paused process finds the reply in its socket later.
        self.host.receive(&input);
        if self.asleep_until.is_none() {
            self.work(now, out);
        }
    }

    fn deadline(&self) -> Option<u64> {
        let call: Option<u64> = self.calls.due.filter(|_| !self.is_running);
        let faults =
            self.faults.iter().filter_map(|schedule| schedule.due.filter(|_| self.armed.is_none()));
        self.asleep_until
            .or(self.ends_at)
            .or_else(|| faults.chain(call).min())
            .filter(|_| !self.is_done)
    }
}

impl Caller for Process {
    fn is_done(&self) -> bool {
        self.is_done
    }

    fn enable_journal(&mut self) {
        self.host.log.is_journaled = true;
    }
}
