//! Runs seeds: each on a fresh thread, several at a time, watched.
//!
//! A thread that has run one simulation never runs another: the earlier work of a thread can show
//! in the order of a library's hash maps. The thread that starts a run waits for it and watches its
//! progress. A run that stands still has met a defect that simulated time cannot see (a deadlock,
//! an endless loop): the process names the run, and ends.
//!
//! The real clock is read here, and only outside of runs.

use std::ffi::OsStr;
use std::fmt;
use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use crate::Exit;
use crate::engine::{
    self, Check, CheckVerdict, Finished, Observed, Options, Service, Source, System, TraceLog,
    Tracer, Trial, catch,
};
use crate::protocol::Protocol;
use crate::report::{FullReport, Report, Subject, Took};
use crate::scenario::{Plan, Replay, Scenario, Validity};

/// The variables with which a command replays the failure of a test.
pub(crate) const SEED_VARIABLE: &str = "KV_SIM_SEED";
pub(crate) const SCENARIO_VARIABLE: &str = "KV_SIM_SCENARIO";
/// Without a sign of life for this long a run is given up.
const STALL_MAX: Duration = Duration::from_secs(180);
const STACK_BYTES: usize = 16 << 20;

/// This program as it was started, for commands that are to be typed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Program {
    command: String,
    /// True for a test with a [`Sim`](crate::Sim), which takes its seed and scenario from the environment.
    is_test: bool,
}

impl Program {
    /// The program as typed: the first word of the command line.
    pub(crate) fn new(word: Option<&OsStr>) -> Self {
        let command: String =
            word.map_or_else(|| "kv-sim".into(), |word| quoted(&word.to_string_lossy()));
        Self { command, is_test: false }
    }

    pub(crate) fn of_test(command: String) -> Self {
        Self { command, is_test: true }
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.command)
    }
}

/// A scenario and where it came from.
#[derive(Clone, Debug)]
pub(crate) struct Loaded {
    pub(crate) path: PathBuf,
    pub(crate) scenario: Scenario,
    /// The text of the scenario, with all that it includes.
    pub(crate) text: String,
    /// The options of the command line that have changed the text.
    pub(crate) flags: String,
}

impl Loaded {
    pub(crate) fn new(
        protocol: &impl Protocol,
        path: &Path,
        mut scenario: Scenario,
        text: String,
    ) -> Self {
        scenario.screen_choices(protocol.screen());
        Self { path: path.into(), scenario, text, flags: String::new() }
    }

    /// The system for a drawn scenario, or why it cannot be run.
    pub(crate) fn system<P: Protocol>(
        &self,
        protocol: &P,
        (scenario, plan): (&Scenario, &Plan),
        (seed, mutant): (u64, Option<&str>),
    ) -> Result<P::System, RunError> {
        let judged: Scenario = plan.for_checks(scenario);
        let other = self.scenario.fixed_workload().filter(|kind| *kind != scenario.workload.kind);
        other
            .map_or(Ok(()), |kind| {
                Err(format!("\"{kind}\" conflicts with the earlier choices of seed {seed}"))
            })
            .and_then(|()| scenario.check_marks(plan, P::System::MARKS))
            .and_then(|()| {
                if plan.validity == Validity::Control { Ok(()) } else { protocol.screen()(&judged) }
            })
            .and_then(|()| protocol.system(&judged, seed, mutant))
            .map_err(|message| RunError::Unsuitable { path: self.path.clone(), message })
    }

    pub(crate) fn plan(&self, protocol: &impl Protocol, seed: Option<u64>) -> Plan {
        Plan::of(&self.text, &self.scenario, &protocol.workloads(), seed)
    }

    /// The path as it is to be typed, with the option that fixes its workload.
    pub(crate) fn quoted_path(&self) -> String {
        let workload = self.scenario.fixed_workload().map(|kind| format!(" --workload {kind}"));
        quoted(&self.path.display().to_string()) + &workload.unwrap_or_default() + &self.flags
    }
}

/// One run to be done.
#[derive(Clone, Debug)]
pub(crate) struct Job<'a> {
    pub(crate) program: &'a Program,
    pub(crate) loaded: &'a Loaded,
    pub(crate) seed: u64,
    pub(crate) mutant: Option<&'a str>,
    pub(crate) trace: Option<&'a Path>,
    /// Takes the trace instead of a file.
    pub(crate) trace_log: Option<&'a TraceLog>,
    pub(crate) history: Option<&'a Path>,
    /// The file for the picture.
    pub(crate) page: Option<&'a Path>,
    pub(crate) source: Source<'a>,
}

type Done = Result<(FullReport, Trial), RunError>;

/// Reason why a run could not be done.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
    #[error("{}: {message}", path.display())]
    Unsuitable { path: PathBuf, message: String },
    #[error("{}: cannot be written: {source}", path.display())]
    Unwritable { path: PathBuf, source: io::Error },
    #[error("{}: cannot be read: {source}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
}

impl RunError {
    pub(crate) fn exit(&self) -> Exit {
        match self {
            Self::Unsuitable { .. } => Exit::Usage,
            Self::Unwritable { .. } | Self::Unreadable { .. } => Exit::Io,
        }
    }
}

impl<'a> Job<'a> {
    pub(crate) fn new(
        program: &'a Program,
        loaded: &'a Loaded,
        seed: u64,
        mutant: Option<&'a str>,
    ) -> Self {
        let script = loaded.scenario.script.as_ref().and_then(|replay| replay.script.as_ref());
        let source: Source<'a> = script.map_or(Source::Seed, Source::Script);
        Self {
            program,
            loaded,
            seed,
            mutant,
            trace: None,
            trace_log: None,
            history: None,
            page: None,
            source,
        }
    }

    /// The command that does this run.
    pub(crate) fn command(&self) -> String {
        let Self { program, seed, .. } = self;
        if program.is_test {
            return match self.loaded.scenario.script.as_ref().and_then(|replay| replay.seed) {
                Some(_) => format!("{SCENARIO_VARIABLE}={} {program}", self.loaded.quoted_path()),
                None => format!("{SEED_VARIABLE}={seed} {program}"),
            };
        }
        let mutant = self.mutant.map(|id| format!(" --mutant {id}")).unwrap_or_default();
        format!("{program} --seed {seed} {}{mutant}", self.loaded.quoted_path())
    }

    fn subject(&self) -> Subject {
        let scenario = self.loaded.scenario.name.clone();
        Subject { scenario, seed: self.seed, reproduce: self.command() }
    }

    /// The command that shrinks this run.
    pub(crate) fn shrink_command(&self) -> String {
        self.command().replacen(
            &format!("{} --seed", self.program),
            &format!("{} shrink", self.program),
            1,
        )
    }

    /// Does the run that has ended with `report` again. The error says where two runs differ.
    pub(crate) fn check_determinism(
        &self,
        protocol: &impl Protocol,
        report: &Report,
    ) -> Result<(), String> {
        engine::check_determinism(&report.trace_hash, |trace_log| {
            let again =
                Job { trace_log, ..Job::new(self.program, self.loaded, self.seed, self.mutant) };
            again.run(protocol).map(|report| report.trace_hash).unwrap_or_default()
        })
    }

    fn broken(&self, message: String) -> Done {
        let report = Report::broken(self.subject(), message);
        let trial = Trial { checks: report.checks.clone(), ..Trial::default() };
        let (service, combinations, modes) = Default::default();
        Ok((FullReport { report, service, combinations, modes }, trial))
    }

    /// Does the run on a fresh thread, and watches it.
    pub(crate) fn run<P: Protocol>(&self, protocol: &P) -> Result<Report, RunError> {
        self.run_whole(protocol).map(|(full, _)| full.report)
    }

    /// The same, with the service metrics and what shrinking needs.
    pub(crate) fn run_whole<P: Protocol>(&self, protocol: &P) -> Done {
        let progress = AtomicU64::new(0);
        let (done, result) = mpsc::channel();
        thread::scope(|scope| {
            let body = || {
                let report = catch(|| self.run_here(protocol, &progress))
                    .unwrap_or_else(|panic| self.broken(panic));
                // The watching thread lives until it has received this.
                let _ = done.send(report);
            };
            let thread =
                thread::Builder::new().name(format!("seed-{}", self.seed)).stack_size(STACK_BYTES);
            let Err(error) = thread.spawn_scoped(scope, body) else {
                return self.watch(&result, &progress);
            };
            self.broken(format!("cannot start a thread for the run: {error}"))
        })
    }

    fn watch(&self, result: &mpsc::Receiver<Done>, progress: &AtomicU64) -> Done {
        let mut seen = 0;
        loop {
            match result.recv_timeout(STALL_MAX) {
                Ok(report) => return report,
                Err(RecvTimeoutError::Timeout) => {
                    let before = std::mem::replace(&mut seen, progress.load(Ordering::Relaxed));
                    if before == seen {
                        self.give_up();
                    }
                }
                Err(RecvTimeoutError::Disconnected) => {
                    return self.broken("the run ended without a result".into());
                }
            }
        }
    }

    /// A thread cannot be stopped from outside, so the process ends.
    fn give_up(&self) -> ! {
        let seconds = STALL_MAX.as_secs();
        let (seed, name, command) = (self.seed, &self.loaded.scenario.name, self.command());
        // Not `eprintln!`: the test harness captures that, and the exit would discard it.
        let _ = writeln!(
            io::stderr(),
            "no progress for {seconds} seconds: a deadlock, or an endless loop that never sleeps\n\
             seed        {seed}\nscenario    {name}\nrerun       {command}"
        );
        std::process::exit(Exit::Violated as i32);
    }

    fn run_here<P: Protocol>(&self, protocol: &P, progress: &AtomicU64) -> Done {
        let (wall, cpu) = (wall_now(), cpu_seconds());
        let plan: Plan = self.loaded.plan(protocol, Some(self.seed));
        let mut scenario: Scenario = self.loaded.scenario.drawn(self.seed);
        plan.regions.apply(&mut scenario.network);
        let mut system =
            self.loaded.system(protocol, (&scenario, &plan), (self.seed, self.mutant))?;
        self.history.into_iter().for_each(|file| system.record_history(file));
        let text = self.trace.map(create).transpose()?;
        let log = || self.trace_log.map(|log| Box::new(log.clone()) as _);
        let tracer = Tracer::new(text.map(|file| Box::new(file) as _).or_else(log));
        let page: Option<BufWriter<File>> = self.page.map(create).transpose()?;
        let options =
            Options { source: self.source, is_filmed: page.is_some(), ..Options::default() };
        let (Finished { mut outcome, system, trace_written }, observed) = engine::run_under(
            &plan.conditions,
            options,
            &plan.run_config(&scenario, self.seed),
            system,
            tracer,
            progress,
        );
        let Observed { recording, service, injected, combinations, .. } = observed;
        let is_exempt = |check: &&mut Check| {
            scenario.script.as_ref().is_some_and(Replay::is_shrunk)
                && check.verdict == CheckVerdict::Invalid
        };
        for check in outcome.checks.iter_mut().filter(is_exempt) {
            *check = Check::skipped(&check.name, "a shrunk run shows one case, and proves nothing");
        }
        outcome.checks.iter_mut().for_each(|check| plan.validity.excuse(check, &scenario.checks));
        outcome.checks.extend(plan.goals.judge(&service, outcome.simulated >= scenario.safety));
        if let (Some(path), Some(mut file), Some(film)) = (self.page, page, recording.film) {
            let mut checks = outcome.checks.clone();
            let first: Option<&String> =
                scenario.script.as_ref().and_then(|replay| replay.check.as_ref());
            checks.sort_by_key(|check| Some(&check.name) != first);
            let title: String = format!("{}, seed {}", scenario.name, self.seed);
            let written = film
                .write_page(&mut file, (&title, &self.command()), &checks)
                .and_then(|()| file.flush());
            written.map_err(|source| RunError::Unwritable { path: path.into(), source })?;
        }
        if let Some(path) = self.trace {
            trace_written.map_err(|source| RunError::Unwritable { path: path.into(), source })?;
        }
        if let Some(path) = self.history {
            let mut file = create(path)?;
            let written = system.write_history(&mut file).and_then(|()| file.flush());
            written.map_err(|source| RunError::Unwritable { path: path.into(), source })?;
        }
        let took =
            Took { wall_seconds: wall.elapsed().as_secs_f64(), cpu_seconds: cpu_seconds() - cpu };
        let mut report = Report::new(self.subject(), outcome.clone(), took);
        let mut trial = Trial::of(outcome, recording.script);
        for (name, count) in injected {
            *report.faults.entry(name.into()).or_default() += count;
            trial.size.faults += count;
        }
        let service: Service = service.during(&service.whole_run());
        let modes = plan.for_checks(&scenario).modes();
        Ok((FullReport { report, service, combinations, modes }, trial))
    }
}

pub(crate) fn processors() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

pub(crate) fn create(path: &Path) -> Result<BufWriter<File>, RunError> {
    let file =
        File::create(path).map_err(|source| RunError::Unwritable { path: path.into(), source })?;
    Ok(BufWriter::new(file))
}

pub(crate) fn quoted(path: &str) -> String {
    let plain = |char: char| char.is_ascii_alphanumeric() || "-_./".contains(char);
    if path.chars().all(plain) { path.into() } else { format!("'{}'", path.replace('\'', r"'\''")) }
}

#[expect(
    clippy::disallowed_methods,
    reason = "how long a run takes on the wall is reported, not simulated"
)]
pub(crate) fn wall_now() -> Instant {
    Instant::now()
}

/// Processor time of this thread, asked from the kernel: the C library's function is madsim's
/// inside a simulation.
fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}
