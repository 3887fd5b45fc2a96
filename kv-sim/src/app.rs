//! Tests of an application against the simulated store. See [`Sim`].

use std::fmt::{self, Write as _};
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, io, thread};

use kv_client::Client;
use toml::{Table, Value};

use crate::engine::{CheckVerdict, in_order, tasks};
use crate::kv::{Application, ApplicationProtocol, Program, Tally};
use crate::protocol::Protocol as _;
use crate::report::{Report, Verdict};
use crate::runner::{self, Job, Loaded, SCENARIO_VARIABLE, SEED_VARIABLE, quoted};
use crate::scenario::{self, Goals, SEED_LIMIT, Scenario, load_with_text};
use crate::shrink::Shrink;

/// The least time for the cluster to recover, the application to stop and the final check to run.
const LIVENESS_SECONDS_MIN: f64 = 120.0;
/// These keys of `[run]` are expectations about the scenario's own workload.
const OF_WORKLOAD: [&str; 7] =
    ["expect", "checks", "never", "answer_ms", "messages_max", "leaders", "reach"];

/// Runs your application with the real client library against a simulated cluster, under the faults of a scenario.
///
/// ```no_run
/// use kv_sim::{Client, Sim};
///
/// Sim::scenario("smoke/partition")
///     .seeds(0..50)
///     .app(3, |kv: Client| async move { kv.counter("visits").add(1).await })
///     .finally(|kv| async move { assert!(kv.get("visits").await.unwrap().is_some()) })
///     .run();
/// ```
///
/// The functions run as tasks of madsim, so the test must be built with `--cfg madsim`. They need not return `Send`
/// futures. Each seed runs on a fresh thread, several at a time, so keep the state of a run in a `thread_local!`.
/// The guide `docs/guide/testing.md` has a complete example.
#[derive(Clone, Debug)]
#[must_use = "nothing is simulated until `run` or `check` is called"]
pub struct Sim {
    scenario: PathBuf,
    seeds: Range<u64>,
    application: Application,
    /// For each program of the application, the number of processes that run it.
    counts: Vec<u16>,
    rate: f64,
    shrink_time: Duration,
    directory: Option<PathBuf>,
}

/// What a function of an application may return: `()` or a `Result`.
pub trait AppResult {
    /// The text of the error, if there is one.
    fn error(self) -> Option<String>;
}

impl AppResult for () {
    fn error(self) -> Option<String> {
        None
    }
}

/// For a function that loops forever. Stable Rust can name its type `!` only as the result of a function.
impl AppResult for <fn() -> ! as Returns>::Output {
    fn error(self) -> Option<String> {
        self
    }
}

#[doc(hidden)]
#[expect(unnameable_types, reason = "it exists only to name `!`")]
pub trait Returns {
    type Output;
}

impl<T> Returns for fn() -> T {
    type Output = T;
}

impl<T, E: fmt::Display> AppResult for Result<T, E> {
    fn error(self) -> Option<String> {
        self.err().map(|error| error.to_string())
    }
}

/// Why a [`Sim`] has not passed. Its text is the complete report.
#[derive(Clone, thiserror::Error)]
#[error("{text}")]
#[non_exhaustive]
pub struct SimFailure {
    /// The first seed that failed; none if nothing could be run, or the runs were inconclusive.
    pub seed: Option<u64>,
    /// The shrunk scenario, which [`Sim::scenario`] can replay.
    pub shrunk: Option<PathBuf>,
    text: String,
}

/// `unwrap` and `?` in a test print this, so it must be readable too.
impl fmt::Debug for SimFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn unrun(reason: impl fmt::Display) -> SimFailure {
    SimFailure { seed: None, shrunk: None, text: reason.to_string() }
}

fn program<F: Future<Output: AppResult> + 'static>(
    function: impl Fn(Client) -> F + Send + Sync + 'static,
) -> Program {
    Arc::new(move |client| {
        let future: F = function(client);
        Box::pin(async { future.await.error().map_or(Ok(()), Err) })
    })
}

impl Sim {
    /// Takes the cluster and the faults from a scenario file, or from a built-in scenario such as `smoke/partition`.
    /// The application replaces the scenario's workloads. A shrunk scenario replays its one run, whatever the seeds
    /// are.
    pub fn scenario(name: impl Into<PathBuf>) -> Self {
        let (application, counts, directory) = Default::default();
        let shrink_time = Duration::from_secs(30);
        Self {
            scenario: name.into(),
            seeds: 0..20,
            application,
            counts,
            rate: 10.0,
            shrink_time,
            directory,
        }
    }

    /// The seeds to run. The default is `0..20`. The variable `KV_SIM_SEED` replaces them with one seed.
    pub fn seeds(self, seeds: Range<u64>) -> Self {
        Self { seeds, ..self }
    }

    /// Runs once before the application starts. Its calls outlast all faults, and an error fails the test.
    pub fn setup<F>(mut self, function: impl Fn(Client) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output: AppResult> + 'static,
    {
        self.application.setup = Some(program(function));
        self
    }

    /// Adds `count` processes, which call the function again whenever it has returned, and after each crash. It may
    /// also loop forever. A panic fails the test; an error does not, because faults cause errors, unless the function
    /// returns nothing but errors.
    pub fn app<F>(
        mut self,
        count: u16,
        function: impl Fn(Client) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output: AppResult> + 'static,
    {
        self.application.programs.push(program(function));
        self.counts.push(count);
        self
    }

    /// Runs once after the faults have ended and all processes have stopped. A panic or an error fails the test.
    pub fn finally<F>(mut self, function: impl Fn(Client) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output: AppResult> + 'static,
    {
        self.application.finally = Some(program(function));
        self
    }

    /// About how often per second a process calls its function, if that returns at once. The default is 10.
    pub fn rate(self, per_second: f64) -> Self {
        Self { rate: per_second, ..self }
    }

    /// The mean time between two crashes of a process; none turns them off. The default is 15 s.
    pub fn crash_every(mut self, interval: impl Into<Option<Duration>>) -> Self {
        self.application.crash_interval = interval.into();
        self
    }

    /// The same for pauses, which last up to 18 s, like a long garbage collection or a frozen virtual machine.
    pub fn pause_every(mut self, interval: impl Into<Option<Duration>>) -> Self {
        self.application.pause_interval = interval.into();
        self
    }

    /// Fails the test if a call of a function is still running 15 s after the last fault, as in a deadlock. This is
    /// not the default, because a function may loop forever or wait for work.
    pub fn must_return(mut self) -> Self {
        self.application.must_return = true;
        self
    }

    /// The real time that may be spent on shrinking a failure; zero turns it off. The default is 30 s.
    pub fn shrink_for(self, shrink_time: Duration) -> Self {
        Self { shrink_time, ..self }
    }

    /// Where to write the report and the shrunk scenario of a failure. The default is `kv-sim` in Cargo's target
    /// directory.
    pub fn output_directory(self, directory: impl Into<PathBuf>) -> Self {
        Self { directory: Some(directory.into()), ..self }
    }

    /// Runs all seeds.
    ///
    /// # Panics
    /// With the report, if [`Sim::check`] returns an error.
    #[track_caller]
    pub fn run(self) {
        if let Err(failure) = self.check() {
            panic!("{failure}");
        }
    }

    /// Runs the seeds until one fails. That one is run again to detect nondeterminism, shrunk, and drawn as an HTML
    /// page.
    ///
    /// # Errors
    /// If a seed fails, if more than half of the runs did too little to prove anything, or if the test cannot run.
    pub fn check(mut self) -> Result<(), SimFailure> {
        if !tasks::IS_AVAILABLE {
            return Err(unrun(tasks::MISSING_FLAG));
        }
        self.read_variables()?;
        let tallies: Vec<Tally> = self.counts.iter().map(|_| Tally::default()).collect();
        for (program, tally) in self.application.programs.iter_mut().zip(&tallies) {
            *program = tally.around(Arc::clone(program));
        }
        let protocol: ApplicationProtocol = self.protocol()?;
        let given: Loaded = load(&self.scenario, &protocol)?;
        if let Some(seed) = given.scenario.script.as_ref().and_then(|replay| replay.seed) {
            (self.seeds, self.shrink_time) = (seed..seed + 1, Duration::ZERO);
        }
        if self.seeds.is_empty() || self.seeds.end > SEED_LIMIT {
            return Err(unrun(format!(
                "the seeds {:?} are empty or exceed 2^53, so nothing was run",
                self.seeds
            )));
        }
        let command = runner::Program::of_test(test_command());
        let run = |index: usize| {
            let seed: u64 = self.seeds.start + index as u64;
            let loaded: Loaded = self.with_application(&given, seed, &protocol)?;
            let report: Report =
                Job::new(&command, &loaded, seed, None).run(&protocol).map_err(unrun)?;
            Ok((report, loaded))
        };
        let count = (self.seeds.end - self.seeds.start) as usize;
        let (mut failed, mut invalid): (Option<Result<_, SimFailure>>, Vec<Report>) =
            (None, Vec::new());
        in_order(count, runner::processors(), run, |_, result| {
            match result {
                Ok((report, _)) if report.verdict == Verdict::Pass => {}
                Ok((report, _)) if report.verdict == Verdict::Invalid => invalid.push(report),
                result => failed = Some(result),
            }
            if failed.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        if let Some((report, loaded)) = failed.transpose()? {
            return Err(self.explain(
                &Job::new(&command, &loaded, report.seed, None),
                &report,
                &protocol,
            ));
        }
        for (number, tally) in (1_u32..).zip(&tallies) {
            if let Some(error) = tally.constant_error() {
                return Err(unrun(format!(
                    "the function of `app` number {number} never succeeded, so the test proves nothing about it. Its \
                     last error was: {error}"
                )));
            }
        }
        match invalid.first().filter(|_| invalid.len() * 2 > count) {
            None => Ok(()),
            Some(first) => Err(unrun(format!(
                "{} of {count} runs were inconclusive, because too few requests of the application succeeded or no \
                 fault was injected. Seed {} had {} successful requests and {} failed ones.\nreplay      {}",
                invalid.len(),
                first.seed,
                first.operations.ok,
                first.operations.failed + first.operations.unknown,
                first.reproduce
            ))),
        }
    }

    fn read_variables(&mut self) -> Result<(), SimFailure> {
        let variable = |name: &str| env::var_os(name).filter(|value| !value.is_empty());
        self.scenario =
            variable(SCENARIO_VARIABLE).map_or_else(|| self.scenario.clone(), PathBuf::from);
        let Some(text) = variable(SEED_VARIABLE) else { return Ok(()) };
        let seed: Option<u64> =
            text.to_str().and_then(|text| text.parse().ok()).filter(|seed| *seed < SEED_LIMIT);
        let seed: u64 = seed.ok_or_else(|| {
            unrun(format!("{SEED_VARIABLE} must be a seed such as 7, not {text:?}"))
        })?;
        // Whoever replays a seed wants to see its output once, and at once.
        (self.seeds, self.shrink_time) = (seed..seed + 1, Duration::ZERO);
        Ok(())
    }

    /// Processes take turns among the programs, so that a shrunk run with fewer of them still has each program.
    fn protocol(&self) -> Result<ApplicationProtocol, SimFailure> {
        let rounds = 0..self.counts.iter().copied().max().unwrap_or(0);
        let programs = || self.application.programs.iter().zip(&self.counts);
        let turns = rounds.flat_map(|round| programs().filter(move |(_, count)| round < **count));
        let programs: Vec<Program> = turns.map(|(program, _)| Arc::clone(program)).collect();
        if programs.is_empty() {
            return Err(unrun(
                "there is no application to run: add at least one process with `Sim::app`",
            ));
        }
        Ok(ApplicationProtocol(Application { programs, ..self.application.clone() }))
    }

    /// The scenario as a seed draws it, with the application in the place of its workloads.
    fn with_application(
        &self,
        given: &Loaded,
        seed: u64,
        protocol: &ApplicationProtocol,
    ) -> Result<Loaded, SimFailure> {
        if given.scenario.workload.kind == Scenario::APPLICATION {
            return Ok(given.clone());
        }
        let mut table: Table = scenario::settled(&given.text, &given.scenario, seed);
        table.extend(
            given.text.parse::<Table>().ok().and_then(|mut whole| whole.remove_entry("script")),
        );
        table.retain(|key, _| key != "beside" && key != Goals::NAME);
        let mut run: Table =
            table.get("run").and_then(Value::as_table).cloned().unwrap_or_default();
        run.retain(|key, _| !OF_WORKLOAD.contains(&key));
        let liveness: f64 = (given.scenario.liveness as f64 / 1e9).max(LIVENESS_SECONDS_MIN);
        run.extend([
            ("validity".into(), "sample".into()),
            ("liveness_seconds".into(), liveness.into()),
        ]);
        let workload = Table::from_iter([
            ("kind".into(), Scenario::APPLICATION.into()),
            ("clients".into(), (protocol.0.programs.len() as i64 + 1).into()),
            ("rate_per_client".into(), self.rate.into()),
        ]);
        table.extend([("run".into(), run.into()), ("workload".into(), workload.into())]);
        let text: String = table.to_string();
        let scenario = Scenario::parse(&text, &given.scenario.name, &protocol.workloads())
            .map_err(|problems| {
                let problems: Vec<&str> =
                    problems.iter().map(|problem| problem.message.as_str()).collect();
                unrun(format!(
                    "{} does not suit this application: {}",
                    given.path.display(),
                    problems.join("; ")
                ))
            })?;
        Ok(Loaded::new(protocol, &given.path, scenario, text))
    }

    fn explain(
        &self,
        job: &Job<'_>,
        report: &Report,
        protocol: &ApplicationProtocol,
    ) -> SimFailure {
        let Report { seed, scenario, .. } = report;
        let mut text: String = format!("seed {seed} of {scenario} fails\n{}", finding(report));
        _ = writeln!(text, "replay      {}", job.command());
        let repeats: Result<(), String> = job.check_determinism(protocol, report);
        if let Err(why) = &repeats {
            _ = writeln!(text, "warning     {why}");
        }
        let is_shrunk: bool = repeats.is_ok() && !self.shrink_time.is_zero();
        let shrunk: Option<PathBuf> =
            self.write_files(job, protocol, is_shrunk, &mut text).unwrap_or_else(|error| {
                _ = writeln!(text, "warning     the report could not be written: {error}");
                None
            });
        SimFailure { seed: Some(*seed), shrunk, text }
    }

    /// Writes the HTML page, of the shrunk run if there is to be one. Returns the file of that run.
    fn write_files(
        &self,
        job: &Job<'_>,
        protocol: &ApplicationProtocol,
        is_shrunk: bool,
        text: &mut String,
    ) -> Result<Option<PathBuf>, Box<dyn std::error::Error>> {
        let directory: PathBuf =
            std::path::absolute(self.directory.clone().unwrap_or_else(default_directory))?;
        fs::create_dir_all(&directory)?;
        let name: String = test_name()
            .unwrap_or_else(|| "application".into())
            .replace(|it: char| !it.is_alphanumeric(), "_");
        // A replay of the whole seed must not overwrite the page of the shrunk run.
        let is_small: bool = is_shrunk || job.loaded.scenario.script.is_some();
        let [file, page]: [PathBuf; 2] = [".toml", if is_small { ".html" } else { "-full.html" }]
            .map(|end| directory.join(format!("{name}-{}{end}", job.seed)));
        if is_shrunk {
            let shrink = Shrink {
                job,
                check: None,
                out: &file,
                limit: self.shrink_time,
                slots: runner::processors(),
            };
            shrink.run(protocol, &mut io::sink())??;
            let loaded: Loaded = load(&file, protocol)?;
            let seed: u64 =
                loaded.scenario.script.as_ref().and_then(|replay| replay.seed).unwrap_or(job.seed);
            let small = Job { page: Some(&page), ..Job::new(job.program, &loaded, seed, None) };
            let size: &str =
                loaded.scenario.description.rsplit_once("shrunk to ").map_or("", |(_, size)| size);
            write!(text, "shrunk to   {size}\n{}", finding(&small.run(protocol)?))?;
            writeln!(text, "replay      {}", small.command())?;
        } else {
            Job { page: Some(&page), ..job.clone() }.run(protocol)?;
        }
        writeln!(text, "report      {}", page.display())?;
        Ok(is_shrunk.then_some(file))
    }
}

fn load(path: &Path, protocol: &ApplicationProtocol) -> Result<Loaded, SimFailure> {
    let (scenario, text) = load_with_text(path, &protocol.workloads()).map_err(unrun)?;
    Ok(Loaded::new(protocol, path, scenario, text))
}

/// The failed checks of a run, in full, since they hold the messages of assertions.
fn finding(report: &Report) -> String {
    let failed = report.checks.iter().filter(|check| check.verdict == CheckVerdict::Fail);
    failed
        .map(|check| {
            format!("{:11} {}\n", check.name, check.detail.replace('\n', "\n            "))
        })
        .collect()
}

/// The test harness names each thread after its test.
fn test_name() -> Option<String> {
    thread::current().name().filter(|name| *name != "main").map(str::to_owned)
}

/// The command that runs the current test again.
fn test_command() -> String {
    let flags: Option<String> =
        env::var("RUSTFLAGS").ok().map(|flags| format!("RUSTFLAGS={} ", quoted(&flags)));
    let package: Option<String> =
        env::var("CARGO_PKG_NAME").ok().map(|name| format!(" -p {}", quoted(&name)));
    let filter: Option<String> =
        test_name().map(|name| format!(" -- --exact {} --include-ignored", quoted(&name)));
    let [flags, package, filter]: [String; 3] =
        [flags, package, filter].map(Option::unwrap_or_default);
    format!("{flags}cargo test{package}{filter}")
}

/// Cargo marks its target directory as a cache, and tests are built somewhere below it.
fn default_directory() -> PathBuf {
    let program: PathBuf = env::current_exe().unwrap_or_default();
    let target: Option<&Path> =
        program.ancestors().find(|directory| directory.join("CACHEDIR.TAG").exists());
    target.map_or_else(|| PathBuf::from("target"), Path::to_path_buf).join("kv-sim")
}
