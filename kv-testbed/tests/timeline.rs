//! The exact timing of timeline faults and capacity limits, with servers that sync each request and then reply.

use std::sync::atomic::AtomicU64;

use kv_testbed::{
    Boot, Completion, Conditions, Direction, Input, Io, IoToken, Latency, Machine, Observed,
    Operations, Options, Outbox, Outcome, ProcessId, RunConfig, Selector, Step, System,
    TimelineFault, TimelineStep, Tracer, Transport, Violation, World, run_under,
};

pub(crate) const MS: u64 = 1_000_000;
const N1: ProcessId = ProcessId::Server(0);
type Note = &'static str;

#[derive(Default)]
struct Server {
    received: u64,
    replied: u64,
}

impl Machine for Server {
    type Note = Note;

    fn handle(&mut self, _now: u64, input: Input, out: &mut Outbox<Note>) {
        match input {
            Input::Start if out.true_time() > 0 => out.note("restart"),
            Input::Deliver { .. } => {
                self.received += 1;
                out.start_io(Io { token: IoToken(self.received), bytes: 0, sync: true });
            }
            Input::IoDone(_) => {
                self.replied += 1;
                out.send(ProcessId::Client(0), Vec::new().into());
            }
            _ => {}
        }
    }

    fn deadline(&self) -> Option<u64> {
        None
    }

    fn stop(&mut self, _now: u64, out: &mut Outbox<Note>) {
        out.note("stop");
    }

    fn has_exited(&self) -> bool {
        self.replied == self.received
    }
}

/// Sends `n1` requests of 1,000 and 3,000 bytes at time zero.
struct Client;

impl Machine for Client {
    type Note = Note;

    fn handle(&mut self, _now: u64, input: Input, out: &mut Outbox<Note>) {
        match input {
            Input::Start => {
                [1_000, 3_000].into_iter().for_each(|size| out.send(N1, vec![0; size].into()))
            }
            Input::Deliver { .. } => {
                out.note("reply");
                out.measure_operation(0, Completion::Ok);
            }
            _ => {}
        }
    }

    fn deadline(&self) -> Option<u64> {
        None
    }
}

/// Logs all notes. `n1` leads until the first crash, and `n2` afterwards.
#[derive(Default)]
struct Log {
    lines: Vec<String>,
    has_crashed: bool,
}

impl Log {
    fn add(&mut self, step: Step, notes: &[Note]) -> Result<(), Violation> {
        self.lines
            .extend(notes.iter().map(|note| format!("{} {} {note}", step.now / MS, step.process)));
        Ok(())
    }
}

impl System for Log {
    type Note = Note;
    type Server = Server;
    type Client = Client;

    fn boot(&mut self, _: Boot) -> Result<Server, String> {
        Ok(Server::default())
    }

    fn client(&mut self, _: Boot) -> Client {
        Client
    }

    fn crash(&mut self, _: ProcessId, _: &mut Server, _: &[IoToken], _: &mut kv_testbed::Rng) {
        self.has_crashed = true;
    }

    fn after_server_step(
        &mut self,
        step: Step,
        _: &Server,
        notes: &mut Vec<Note>,
    ) -> Result<(), Violation> {
        self.add(step, notes)
    }

    fn after_client_step(
        &mut self,
        step: Step,
        _: &Client,
        notes: &mut Vec<Note>,
    ) -> Result<(), Violation> {
        self.add(step, notes)
    }

    fn leaders(&self) -> Vec<ProcessId> {
        vec![ProcessId::Server(self.has_crashed.into())]
    }

    fn converged(&self, world: &World<'_, Self>) -> Result<(), String> {
        if world.now() < 10_000 * MS { Err("still listening".into()) } else { Ok(()) }
    }

    fn operations(&self) -> Operations {
        Operations::default()
    }
}

/// A step that hits the leader. Times are in milliseconds.
pub(crate) fn step(start: u64, duration: u64, fault: TimelineFault) -> TimelineStep {
    let mut step = TimelineStep::new(start * MS, fault, vec![Selector::Leader(0)]);
    step.duration = Some(duration * MS);
    step
}

/// Runs a safety phase of one second, in which a message takes 1 ms and a sync 10 ms.
pub(crate) fn run(
    bandwidth: Option<u64>,
    timeline: &[TimelineStep],
) -> (String, Outcome, Observed) {
    let fixed = |time: u64| Latency { min: time, mean: None, max: time };
    let mut config = RunConfig { safety: 1_000 * MS, ..RunConfig::new(3, 1) };
    (config.network.latency, config.disk.sync) = (fixed(MS), fixed(10 * MS));
    config.network.transport = Transport::Datagrams;
    let mut conditions = Conditions::default();
    (conditions.bandwidth, conditions.timeline) = (bandwidth, timeline.into());
    let options = Options { is_filmed: true, ..Options::default() };
    let body = || {
        run_under(
            &conditions,
            options,
            &config,
            Log::default(),
            Tracer::new(None),
            &AtomicU64::new(0),
        )
    };
    let (finished, observed) = std::thread::scope(|scope| scope.spawn(body).join().unwrap());
    (finished.system.lines.join(", "), finished.outcome, observed)
}

fn log(timeline: &[TimelineStep]) -> String {
    run(None, timeline).0
}

#[test]
fn messages_queue_by_size_and_a_new_limit_applies_to_the_backlog() {
    assert_eq!(log(&[]), "12 c1 reply, 22 c1 reply");
    assert_eq!(run(Some(10_000), &[]).0, "112 c1 reply, 412 c1 reply");
    let halved: TimelineStep = step(50, 200, TimelineFault::Bandwidth(5_000));
    assert_eq!(run(Some(10_000), &[halved]).0, "162 c1 reply, 512 c1 reply");
}

#[test]
fn a_slow_cpu_handles_one_input_at_a_time() {
    let slow = |duration: u64| step(0, duration, TimelineFault::SlowCpu(100 * MS));
    assert_eq!(log(&[slow(900)]), "302 c1 reply, 402 c1 reply");
    assert_eq!(log(&[slow(150)]), "151 c1 reply, 161 c1 reply");
    assert_eq!(
        log(&[slow(900), step(250, 250, TimelineFault::Pause)]),
        "601 c1 reply, 701 c1 reply"
    );
}

#[test]
fn a_stopped_server_finishes_its_work_unless_the_grace_period_ends() {
    let stop = |grace: u64| log(&[step(5, 100, TimelineFault::Stop(grace * MS))]);
    assert_eq!(stop(500), "5 n1 stop, 12 c1 reply, 22 c1 reply, 121 n1 restart");
    assert_eq!(stop(10), "5 n1 stop, 12 c1 reply, 115 n1 restart");
}

#[test]
fn roles_are_resolved_at_each_firing_and_a_fault_ends_where_it_began() {
    let mut crash: TimelineStep = step(5, 100, TimelineFault::Crash);
    crash.starts.push(200 * MS);
    assert_eq!(log(&[crash]), "105 n1 restart, 300 n2 restart");
    let mut rolling: TimelineStep = step(50, 100, TimelineFault::Crash);
    (rolling.targets, rolling.stagger) = (vec![Selector::Followers(0)], Some(300 * MS));
    assert_eq!(log(&[rolling]), "12 c1 reply, 22 c1 reply, 150 n2 restart, 450 n3 restart");
}

#[test]
fn a_link_fault_affects_only_its_peers_and_direction() {
    for fault in [TimelineFault::Partition, TimelineFault::Loss(1_000_000)] {
        let [both, mut inbound, mut internal] = [(); 3].map(|()| step(5, 10, fault));
        (inbound.direction, internal.peers) = (Direction::Inbound, vec![Selector::Followers(0)]);
        assert_eq!(log(&[both]), "22 c1 reply");
        assert_eq!(log(&[inbound, internal]), log(&[]));
    }
}

#[test]
fn long_syncs_and_delays_do_not_outlast_the_healing() {
    let slow = |duration: u64| log(&[step(0, duration, TimelineFault::SlowDisk(40_000 * MS))]);
    assert_eq!(slow(500), "501 c1 reply, 501 c1 reply");
    assert_eq!(slow(2_000), "4001 c1 reply, 4001 c1 reply");
    assert_eq!(
        log(&[step(5, 2_000, TimelineFault::Delay(40_000 * MS))]),
        "4000 c1 reply, 4000 c1 reply"
    );
}

#[test]
fn a_step_that_finds_no_target_makes_the_run_invalid() {
    let step =
        |start: u64, fault| TimelineStep::new(start * MS, fault, vec![Selector::Fixed(vec![N1])]);
    let (_, outcome, observed) =
        run(None, &[step(100, TimelineFault::Crash), step(200, TimelineFault::Pause)]);
    let validity: &str = &outcome.checks.last().unwrap().detail;
    assert!(
        validity.contains("step 2 found no target") && !validity.contains("step 1"),
        "{validity}"
    );
    assert_eq!(observed.injected["crash"], 1);
}
