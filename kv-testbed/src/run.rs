//! One run: from a configuration to an outcome.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::AtomicU64;

use super::check::{Check, CheckVerdict};
use super::conditions::Conditions;
use super::config::{ACKNOWLEDGED_MIN, RunConfig, SAFETY_MIN};
use super::driver::Driver;
use super::fault::{FaultKind, FaultSpec};
use super::host::{Host, block_on};
use super::measures::Measures;
use super::panic::catch;
use super::picture::Film;
use super::script::{Script, Source};
use super::service::ServiceLog;
use super::system::{Operations, System, UNIMPLEMENTED, Violation};
use super::trace::Tracer;

/// Further choices for a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options<'a> {
    /// The host.
    pub host: Host,
    /// The source of faults and operations.
    pub source: Source<'a>,
    /// True if a picture is to be made. That changes nothing in the run.
    pub is_filmed: bool,
}

/// What the [`Options`] have asked for.
#[derive(Debug, Default)]
pub struct Recording {
    /// The script that repeats the run; empty unless it was recorded.
    pub script: Script,
    /// The film.
    pub film: Option<Box<Film>>,
}

/// What [`run_under`] observes in addition to the [`Outcome`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Observed {
    /// What the [`Options`] have asked for.
    pub recording: Recording,
    /// The operations that clients have [measured](crate::Outbox::measure_operation).
    pub service: ServiceLog,
    /// How often the timeline injected each fault, by name.
    pub injected: BTreeMap<&'static str, u64>,
    /// The marks that were reached while a fault was in progress, each with the name of that fault.
    pub combinations: Vec<(&'static str, &'static str)>,
}

/// Result of a run.
#[derive(Clone, Debug, PartialEq)]
pub struct Outcome {
    /// Simulated time, both phases, in nanoseconds.
    pub simulated: u64,
    /// Events taken from the queue.
    pub events: u64,
    /// Messages delivered.
    pub messages: u64,
    /// Counts of the clients' operations by result.
    pub operations: Operations,
    /// Number of strikes of each kind of fault: every declared kind, and those that follow from
    /// them.
    pub faults: BTreeMap<FaultKind, u64>,
    /// Measurements.
    pub measures: Measures,
    /// Checks.
    pub checks: Vec<Check>,
    /// The hash over all that happened.
    pub trace_hash: u64,
}

/// Remains of a run.
#[derive(Debug)]
pub struct Finished<S> {
    /// Result.
    pub outcome: Outcome,
    /// The system, with the history that it recorded.
    pub system: S,
    /// True if the text trace could be written.
    pub trace_written: io::Result<()>,
}

/// Runs a simulation from beginning to end. At most one on a thread, ever: the earlier work of a
/// thread can show in the order of a library's hash map. `progress` grows as long as the run
/// advances.
pub fn run<S: System>(
    config: &RunConfig,
    system: S,
    tracer: Tracer,
    progress: &AtomicU64,
) -> Finished<S> {
    run_on(Host::default(), config, system, tracer, progress)
}

/// Like [`run`], on a host of the caller's choice.
pub fn run_on<S: System>(
    host: Host,
    config: &RunConfig,
    system: S,
    tracer: Tracer,
    progress: &AtomicU64,
) -> Finished<S> {
    run_with(Options { host, ..Options::default() }, config, system, tracer, progress).0
}

/// Like [`run`], with all options.
pub fn run_with<S: System>(
    options: Options<'_>,
    config: &RunConfig,
    system: S,
    tracer: Tracer,
    progress: &AtomicU64,
) -> (Finished<S>, Recording) {
    let (finished, observed) =
        run_under(&Conditions::default(), options, config, system, tracer, progress);
    (finished, observed.recording)
}

/// Like [`run_with`], with capacity limits, a fault timeline and service metrics.
pub fn run_under<S: System>(
    conditions: &Conditions,
    Options { host, source, is_filmed }: Options<'_>,
    config: &RunConfig,
    system: S,
    tracer: Tracer,
    progress: &AtomicU64,
) -> (Finished<S>, Observed) {
    let tracer: Tracer =
        if is_filmed { tracer.with_film(Film::new(config.servers, S::caption)) } else { tracer };
    assert!(config.servers > 0, "a world without servers has nothing to simulate");
    let host = host.start(config.seed);
    UNIMPLEMENTED.take();
    let has_tasks: bool = system.task_epoch().is_some();
    let simulation = async {
        let mut driver = Driver::new(config, conditions, &*host, system, tracer, progress);
        driver.run(source).await;
        driver
    };
    let mut driver = match has_tasks {
        // Only within `catch` is the message of a task's panic kept for the driver.
        true => {
            catch(|| block_on(&*host, simulation)).unwrap_or_else(|message| panic!("{message}"))
        }
        false => block_on(&*host, simulation),
    };
    let mut checks = judge(config, source, &mut driver);
    // The message of a panic is for the author of the code.
    for check in checks
        .iter_mut()
        .filter(|check| check.verdict == CheckVerdict::Fail && check.name != "panic")
    {
        let legend = driver.system.as_ref().map(|system| system.legend(&check.detail));
        check.detail = crate::readable::readable(&check.detail) + &legend.unwrap_or_default();
    }
    let service =
        ServiceLog::new(std::mem::take(&mut driver.outbox.samples), driver.now.min(config.safety));
    if let Some(film) = &mut driver.outbox.tracer.film {
        film.service = service.clone();
    }
    let recording =
        Recording { script: driver.take_script(), film: driver.outbox.tracer.film.take() };
    block_on(&*host, driver.shut_down());
    let faults = fault_counts(&driver);
    let system = driver.system.take().expect("the system is lent out only while a server starts");
    let marks = S::MARKS.iter().copied().zip(driver.mark_counts.iter().copied());
    let outcome = Outcome {
        simulated: driver.now,
        events: driver.events,
        messages: driver.messages,
        operations: system.operations(),
        faults,
        measures: Measures {
            marks: marks.filter(|(_, count)| *count > 0).collect(),
            ..system.measures()
        },
        checks,
        trace_hash: driver.outbox.tracer.hash(),
    };
    let combinations = driver.combinations.iter().map(|&(mark, it)| (S::MARKS[mark], it)).collect();
    let injected = std::mem::take(&mut driver.injected);
    let observed = Observed { recording, service, injected, combinations };
    (Finished { outcome, system, trace_written: driver.outbox.tracer.close() }, observed)
}

fn fault_counts<S: System>(driver: &Driver<'_, S>) -> BTreeMap<FaultKind, u64> {
    let mut counts = driver.fault_counts.clone();
    for (kind, count) in &mut counts {
        let told = driver.system.as_ref().and_then(|system| system.fault_count(*kind));
        let has_effect: bool = UNIMPLEMENTED.with_borrow(|methods| !methods.contains_key(kind));
        *count = told.unwrap_or(if has_effect { *count } else { 0 });
    }
    let network = &driver.network;
    for (kind, fault) in [
        (FaultKind::Loss, network.loss),
        (FaultKind::Duplicate, network.duplication),
        (FaultKind::Reorder, network.reordering),
    ] {
        if let Some(count) = counts.get_mut(&kind) {
            *count = fault.count;
        }
    }
    counts
}

/// The engine's own checks and the system's.
fn judge<S: System>(
    config: &RunConfig,
    source: Source<'_>,
    driver: &mut Driver<'_, S>,
) -> Vec<Check> {
    let mut checks = vec![
        Check::pass("panic", "no process panicked"),
        Check::pass("recovery", "every server could start from its disk"),
        Check::pass("progress", "no process was stuck in a timer loop"),
        driver
            .convergence
            .clone()
            .unwrap_or_else(|| Check::skipped("convergence", "the run ended before this check")),
    ];
    let mut system =
        driver.system.take().expect("the system is lent out only while a server starts");
    let finished = {
        let world = driver.world();
        catch(|| system.finish(&world))
    };
    match finished {
        Ok(more) => checks.extend(more),
        Err(panic) => {
            driver.violation.get_or_insert(Violation { check: "panic", detail: panic });
        }
    }
    let late = (1..).zip(&driver.lateness).filter(|(_, time)| **time > 0);
    let late = Vec::from_iter(
        late.map(|(step, time)| format!("step {step} by {:.2} s", *time as f64 / 1e9)),
    );
    if !late.is_empty() {
        checks.push(Check::pass(
            "timeline",
            format!("delayed until they could fire: {}", late.join(", ")),
        ));
    }
    let operations = system.operations();
    driver.system = Some(system);
    match &driver.violation {
        Some(Violation { check, detail }) => {
            let mut failed = Check::fail(check, detail.clone());
            if failed.time().is_none() {
                failed.detail = format!("at {:.6} s: {detail}", driver.now as f64 / 1e9);
            }
            set(&mut checks, failed);
        }
        None if driver.conditions.is_sample => {
            let has_fault: bool = fault_counts(driver).values().any(|count| *count > 0)
                || !driver.injected.is_empty();
            checks.push(validity_of_sample(operations, has_fault || config.faults.is_empty()));
        }
        None => checks.push(validity(
            config,
            source,
            operations,
            &fault_counts(driver),
            (driver.conditions, &driver.unfired),
        )),
    }
    checks
}

/// Replaces the check of this name, or adds it.
fn set(checks: &mut Vec<Check>, check: Check) {
    match checks.iter_mut().find(|other| other.name == check.name) {
        Some(other) => *other = check,
        None => checks.push(check),
    }
}

/// Returns true if the run did enough to prove something.
fn validity(
    config: &RunConfig,
    source: Source<'_>,
    operations: Operations,
    faults: &BTreeMap<FaultKind, u64>,
    (conditions, unfired): (&Conditions, &[u64]),
) -> Check {
    let mut reasons = Vec::new();
    // Some things happen once in a run, and many short runs try them more often than a long one.
    let is_aimed =
        |fault: &FaultSpec| matches!(fault, FaultSpec::Triggered(it) if !it.marks.is_empty());
    let is_short: bool = config.safety < SAFETY_MIN && config.faults.iter().any(is_aimed);
    let is_strict: bool = !conditions.allows_short_runs;
    if operations.ok == 0 && !is_strict {
        reasons.push("no operation succeeded: raise `run.safety_seconds`".into());
    }
    if config.safety < SAFETY_MIN && !is_short && is_strict {
        let (seconds, least) = (config.safety / 1_000_000_000, SAFETY_MIN / 1_000_000_000);
        reasons.push(format!(
            "a safety phase of {seconds} s is below {least} s: raise `run.safety_seconds`"
        ));
    }
    if operations.ok < ACKNOWLEDGED_MIN && !is_short && is_strict {
        reasons.push(format!(
            "{} acknowledged operations are fewer than {ACKNOWLEDGED_MIN}: raise \
             `workload.clients`, `workload.rate_per_client` or `run.safety_seconds`, or \
             `workload.keys` if operations wait for each other",
            operations.ok
        ));
    }
    let silent = faults.iter().filter(|(_, count)| **count == 0);
    reasons.extend(silent.map(|(kind, _)| {
        format!("{kind} is declared but was never injected: {}", how_to_provoke(*kind))
    }));
    for (index, _) in unfired.iter().enumerate().filter(|(_, count)| **count > 0) {
        let problem: String = match &conditions.timeline[index].failpoint {
            Some(name) => format!(
                "did not fire at the failpoint {name}: start it earlier, or name one that its target reaches"
            ),
            None => "found no target that it can hit: change its time or its target".into(),
        };
        reasons.push(format!("timeline step {} {problem}", index + 1));
    }
    // A script chooses its own victims.
    if is_strict
        && !matches!(source, Source::Script(_))
        && faults.contains_key(&FaultKind::Crash)
        && !faults.contains_key(&FaultKind::LeaderCrash)
    {
        reasons.push("no leader crashed: set `faults.crash.target` to \"leader\"".into());
    }
    if reasons.is_empty() && !is_strict {
        Check::pass("validity", "operations succeeded, and every declared fault was injected")
    } else if reasons.is_empty() && is_short {
        Check::pass("validity", "short run, with a fault injected at one of its failpoints")
    } else if reasons.is_empty() {
        Check::pass("validity", "long enough, enough operations, every declared fault injected")
    } else {
        Check::invalid("validity", reasons.join("; "))
    }
}

/// A short run leaves it to the other runs of its sweep to inject the faults that it had no time for.
fn validity_of_sample(operations: Operations, has_fault: bool) -> Check {
    if operations.ok == 0 {
        Check::invalid("validity", "no operation succeeded: raise `run.safety_seconds`")
    } else if !has_fault {
        Check::invalid("validity", "no fault was injected: raise `run.safety_seconds`")
    } else {
        Check::pass("validity", "a short sample, with operations and faults")
    }
}

/// A change to the scenario that lets a kind of fault strike.
fn how_to_provoke(kind: FaultKind) -> String {
    if let Some(method) = UNIMPLEMENTED.with_borrow(|methods| methods.get(&kind).copied()) {
        return format!("implement `System::{method}`");
    }
    match kind {
        FaultKind::Loss | FaultKind::Duplicate | FaultKind::Reorder => {
            format!("raise `faults.{kind}.rate`")
        }
        FaultKind::Crash | FaultKind::Pause => format!(
            "raise `cluster.nodes` to 3 or more, lower `faults.{kind}.interval_seconds` or raise \
             `run.safety_seconds`"
        ),
        FaultKind::Triggered => {
            "name failpoints that this scenario reaches; `--json` counts them under `marks`".into()
        }
        FaultKind::TornWrite => "declare `faults.crash` or `faults.power-loss`, too".into(),
        _ => format!("lower `faults.{kind}.interval_seconds` or raise `run.safety_seconds`"),
    }
}
