//! The command line.

use std::ffi::OsString;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, IsTerminal as _, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use crate::engine::tasks;
use crate::protocol::{Mutant, Protocol};
use crate::report::Verdict;
use crate::runner::{Job, Loaded, Program, RunError, processors};
use crate::scenario::nearest::nearest;
use crate::scenario::{LoadError, SEED_LIMIT, Scenario, include_warnings, load_with_text, swarm};
use crate::shrink::Shrink;
use crate::sweep::{Sweep, part_of};
use crate::zoo::{self, Ground};
use crate::{Exit, diff};

/// Seeds in which a mutant must be found.
const ZOO_SEEDS: Range<u64> = 0..200;

/// Only a build with madsim can run the real client library.
const VERSION: &str = match tasks::IS_AVAILABLE {
    true => concat!(env!("CARGO_PKG_VERSION"), " (with madsim)"),
    false => concat!(env!("CARGO_PKG_VERSION"), " (without madsim)"),
};

/// Deterministic simulator: run a cluster under injected faults and check its guarantees.
///
/// The same scenario and seed always produce the same run. To get started, try 'kv-sim --seed 1 demo'.
#[derive(Debug, Parser)]
#[command(
    name = "kv-sim",
    version = VERSION,
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true
)]
#[command(
    after_help = "Exit codes: 0 all checks passed, 1 a check failed, 2 bad arguments or scenario, 3 I/O \
     error, 4 inconclusive run"
)]
struct Cli {
    #[command(flatten)]
    run: RunArgs,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Args)]
struct RunArgs {
    /// The scenario to run: a file, or a name from 'kv-sim scenarios'.
    #[arg(value_name = "SCENARIO.toml", required = true)]
    scenario: Option<PathBuf>,
    /// Random seed, 0 to 2^53-1. Default: the seed stored in a shrunk scenario, or a random one, printed first.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(..SEED_LIMIT))]
    seed: Option<u64>,
    #[command(flatten)]
    variation: Variation,
    /// Print the full report as one JSON object.
    #[arg(long)]
    json: bool,
    /// Write a trace with one line per event.
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Write the history of the clients' operations.
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Write an interactive timeline of the run as an HTML page.
    #[arg(long, value_name = "FILE.html")]
    report: Option<PathBuf>,
    /// Enable a mutant, which is a deliberate bug (needs the feature `mutants`).
    #[arg(long, value_name = "ID")]
    mutant: Option<String>,
}

#[derive(Debug, Args)]
struct Variation {
    /// Of the scenario's choices, always take this kind of workload, and let the seed draw the rest.
    #[arg(long, value_name = "KIND")]
    workload: Option<String>,
    /// Keep the scenario's workload, settings and faults, drop its goals, and let the seed draw the cluster, further
    /// modes and further faults.
    #[arg(long, conflicts_with = "strict")]
    swarm: bool,
    /// Treat a run as invalid if it is short or any check has seen too little, unless the scenario sets run.validity.
    #[arg(long)]
    strict: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run many seeds, spread evenly over the scenarios: seed s runs scenario s mod count.
    Sweep(SweepArgs),
    /// Minimize a failing run and save it as a scenario.
    Shrink(ShrinkArgs),
    /// Show where two traces diverge; exits with 1 if they differ.
    Diff {
        /// Two files written by --trace.
        #[arg(value_name = "TRACE", num_args = 2, required = true, action = clap::ArgAction::Set)]
        traces: Vec<PathBuf>,
    },
    /// Describe what a scenario will do.
    Explain {
        /// A scenario file or the name of a built-in scenario.
        #[arg(value_name = "SCENARIO.toml")]
        scenario: PathBuf,
        /// Apply the random choices that this seed makes.
        #[arg(long, value_name = "N")]
        seed: Option<u64>,
        #[command(flatten)]
        variation: Variation,
    },
    /// Print the JSON schema of scenario files, for editors.
    Schema,
    /// List the built-in scenarios, or print one.
    Scenarios {
        /// The scenario to print, such as smoke/happy.
        name: Option<PathBuf>,
    },
    /// Mutation testing: verify that the checks detect every mutant (needs the feature `mutants`).
    Zoo {
        /// List each mutant's id, scenario, check and description without running anything.
        #[arg(long, conflicts_with_all = ["only", "seeds", "record", "alone"])]
        list: bool,
        /// Test only these mutants.
        #[arg(long, value_name = "ID,...", value_delimiter = ',')]
        only: Vec<String>,
        /// Seed range, end excluded. Default: 0..200.
        #[arg(long, value_name = "A..B", value_parser = parse_seeds)]
        seeds: Option<Range<u64>>,
        /// Replace stale seeds in this source file, which lists the mutants.
        #[arg(long, value_name = "FILE")]
        record: Option<PathBuf>,
        /// For these mutants, accept only a seed in which no other check fails.
        #[arg(long, value_name = "ID,...", value_delimiter = ',')]
        alone: Vec<String>,
    },
}

#[derive(Debug, Args)]
struct SweepArgs {
    /// Seed range, end excluded, such as 0..100. Optional with --minutes.
    #[arg(long, value_name = "A..B", value_parser = parse_seeds, required_unless_present = "minutes")]
    seeds: Option<Range<u64>>,
    /// Stop starting new runs after this many minutes.
    #[arg(long, value_name = "N", value_parser = parse_minutes)]
    minutes: Option<Duration>,
    /// Split the seeds across N machines and run part I, such as 2/4.
    #[arg(long, value_name = "I/N", value_parser = parse_part)]
    part: Option<(u64, u64)>,
    /// Write the results as JUnit XML.
    #[arg(long, value_name = "FILE.xml")]
    junit: Option<PathBuf>,
    /// Scenario files or names of built-in scenarios.
    #[arg(value_name = "SCENARIO.toml", required = true)]
    scenarios: Vec<PathBuf>,
    #[command(flatten)]
    variation: Variation,
    /// Number of parallel runs. Default: the number of CPUs.
    #[arg(long, value_name = "J", value_parser = clap::value_parser!(u16).range(1..=1024))]
    jobs: Option<u16>,
    /// Print one JSON object for each run.
    #[arg(long)]
    json: bool,
    /// Fail if a scenario's p99 time from a healed partition to the first write exceeds twice the maximum
    /// election timeout.
    #[arg(long)]
    check_heals: bool,
    /// Fail if any failpoint was never reached.
    #[arg(long)]
    check_marks: bool,
    /// List every pair of a failpoint and a fault or mode that never occurred together.
    #[arg(long, conflicts_with = "json")]
    combinations: bool,
    /// Enable a mutant in every run (needs the feature `mutants`).
    #[arg(long, value_name = "ID")]
    mutant: Option<String>,
}

#[derive(Debug, Args)]
struct ShrinkArgs {
    /// The seed of the failing run.
    #[arg(value_parser = clap::value_parser!(u64).range(..SEED_LIMIT))]
    seed: u64,
    /// The scenario of the failing run.
    #[arg(value_name = "SCENARIO.toml")]
    scenario: PathBuf,
    #[command(flatten)]
    variation: Variation,
    /// Output file. Default: NAME-SEED.toml.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// The check that must keep failing, if several fail.
    #[arg(long, value_name = "NAME")]
    check: Option<String>,
    /// Time limit for the search, in minutes.
    #[arg(long, value_name = "N", value_parser = parse_minutes, default_value = "4")]
    minutes: Duration,
    /// Number of parallel runs. Default: the number of CPUs.
    #[arg(long, value_name = "J", value_parser = clap::value_parser!(u16).range(1..=1024))]
    jobs: Option<u16>,
    /// Enable a mutant. The minimized run will fail only with that mutant enabled.
    #[arg(long, value_name = "ID")]
    mutant: Option<String>,
}

fn parse_minutes(text: &str) -> Result<Duration, String> {
    let minutes: Option<f64> =
        text.parse().ok().filter(|minutes| *minutes > 0.0 && *minutes <= 1e6);
    minutes
        .map(|it| Duration::from_secs_f64(it * 60.0))
        .ok_or_else(|| "expected minutes, such as 10 or 0.5".into())
}

fn parse_part(text: &str) -> Result<(u64, u64), String> {
    let part =
        text.split_once('/').and_then(|(part, count)| part.parse().ok().zip(count.parse().ok()));
    part.filter(|(part, count)| (1..=*count).contains(part))
        .ok_or_else(|| "expected I/N with I from 1 to N".into())
}

fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let seed = |text: &str| text.parse::<u64>().ok().filter(|seed| *seed <= SEED_LIMIT);
    let range = text.split_once("..").and_then(|(start, end)| Some(seed(start)?..seed(end)?));
    range
        .filter(|range| !range.is_empty())
        .ok_or_else(|| "expected A..B with A below B, B not included".into())
}

/// Why a command could not be carried out.
#[derive(Debug, thiserror::Error)]
enum CliError {
    #[error("{0}")]
    Usage(String),
    #[error("{0}")]
    Scenario(#[from] LoadError),
    #[error("{}", lines(.0))]
    Scenarios(Vec<LoadError>),
    #[error("{0}")]
    Run(#[from] RunError),
    #[error("cannot write the report: {0}")]
    Output(#[from] io::Error),
}

impl CliError {
    /// Returns true if the reader of the output has gone away, which ends the command.
    fn is_of_reader(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }

    fn exit(&self) -> Exit {
        match self {
            Self::Usage(_)
            | Self::Scenario(LoadError::Missing { .. } | LoadError::Wrong { .. }) => Exit::Usage,
            Self::Output(_) if self.is_of_reader() => Exit::NoVerdict,
            Self::Scenario(LoadError::Unreadable { .. }) | Self::Output(_) => Exit::Io,
            Self::Scenarios(errors)
                if errors.iter().all(|error| matches!(error, LoadError::Unreadable { .. })) =>
            {
                Exit::Io
            }
            Self::Scenarios(_) => Exit::Usage,
            Self::Run(error) => error.exit(),
        }
    }
}

fn lines(errors: &[LoadError]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

/// Carries out a command line, its first word being the program's name, and says how to exit.
pub fn run<P: Protocol>(
    protocol: &P,
    arguments: impl IntoIterator<Item = OsString>,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> Exit {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let program = &Program::new(arguments.first().map(OsString::as_os_str));
    let cli = match Cli::try_parse_from(arguments) {
        Ok(cli) => cli,
        Err(error) => {
            // Help and version are answers, not errors.
            let stream: &mut dyn Write = if error.use_stderr() { err } else { out };
            let _ = write!(stream, "{error}");
            return if error.use_stderr() { Exit::Usage } else { Exit::Holds };
        }
    };
    let result = match cli.command {
        None => run_one(protocol, program, cli.run, out, err),
        Some(Command::Sweep(arguments)) => run_sweep(protocol, program, &arguments, out, err),
        Some(Command::Shrink(arguments)) => run_shrink(protocol, program, &arguments, out),
        Some(Command::Diff { traces }) => {
            diff::run([&traces[0], &traces[1]], out).map_err(Into::into).and_then(|it| Ok(it?))
        }
        Some(Command::Explain {
            seed: None,
            variation: Variation { workload: Some(_), .. },
            ..
        }) => Err(CliError::Usage("--workload needs --seed N".into())),
        Some(Command::Explain { scenario, seed, variation }) => {
            load_varied(protocol, &scenario, &variation)
                .inspect(|loaded| warn_of_ignored_settings(loaded, err))
                .and_then(|loaded| explain(protocol, &loaded, seed, out))
        }
        Some(Command::Schema) => {
            print(&format!("{:#}\n", Scenario::schema(&protocol.workloads())), out)
        }
        Some(Command::Scenarios { name }) => print_scenarios(name.as_deref(), out),
        Some(Command::Zoo { list: true, .. }) => list_zoo(protocol, out),
        Some(Command::Zoo { list: false, only, seeds, record, alone }) => {
            let seeds = seeds.unwrap_or(ZOO_SEEDS);
            let ground = Ground {
                program,
                seeds,
                slots: processors(),
                record: record.as_deref(),
                alone: &alone,
            };
            run_zoo(protocol, &only, &ground, out)
        }
    };
    result.unwrap_or_else(|error| {
        if !error.is_of_reader() {
            let _ = writeln!(err, "error: {error}");
        }
        error.exit()
    })
}

fn run_one<P: Protocol>(
    protocol: &P,
    program: &Program,
    arguments: RunArgs,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> Result<Exit, CliError> {
    let Some(path) = arguments.scenario else {
        return Err(CliError::Usage("no scenario given".into()));
    };
    let loaded = load_varied(protocol, &path, &arguments.variation)?;
    let outputs = [
        ("--trace", &arguments.trace),
        ("--history", &arguments.history),
        ("--report", &arguments.report),
    ];
    let outputs: Vec<(&str, &Path)> =
        outputs.iter().filter_map(|(flag, file)| Some((*flag, file.as_deref()?))).collect();
    refuse_overwriting(&path, &outputs)?;
    outputs.iter().try_for_each(|(flag, file)| refuse_scenario_file(flag, file))?;
    warn_of_ignored_settings(&loaded, err);
    if let Some(id) = &arguments.mutant {
        let rest =
            format!("--seed {} {} --mutant {id}", arguments.seed.unwrap_or(0), path.display());
        find_mutant(protocol, id, &rest)?;
    }
    let seed = match arguments.seed.or_else(|| loaded.scenario.script.as_ref()?.seed) {
        Some(seed) => seed,
        None => {
            let seed = RandomState::new().hash_one(std::process::id()) % SEED_LIMIT;
            // The seed must be known even if the run never ends; with --json it must not mix with
            // the object.
            let stream: &mut dyn Write = if arguments.json { err } else { out };
            writeln!(stream, "seed        {seed}")?;
            stream.flush()?;
            seed
        }
    };
    let job = Job {
        trace: arguments.trace.as_deref(),
        history: arguments.history.as_deref(),
        page: arguments.report.as_deref(),
        ..Job::new(program, &loaded, seed, arguments.mutant.as_deref())
    };
    let (full, _) = job.run_whole(protocol)?;
    let written = if arguments.json {
        writeln!(out, "{}", full.to_json())
    } else {
        let next: String = match (full.report.verdict, &arguments.report) {
            (_, Some(page)) => format!("open {} in a browser", page.display()),
            (Verdict::Fail, _) if loaded.scenario.script.is_some() => {
                format!("{} --report run.html", job.command())
            }
            (Verdict::Fail, _) => job.shrink_command(),
            _ => {
                let mutant: Option<String> = job.mutant.map(|id| format!(" --mutant {id}"));
                format!(
                    "{program} sweep --seeds 0..100 {}{}",
                    loaded.quoted_path(),
                    mutant.unwrap_or_default()
                )
            }
        };
        let drawn: Scenario = loaded.scenario.drawn(seed);
        let chosen: String = drawn.chosen.iter().map(|it| format!("chosen      {it}\n")).collect();
        write!(out, "{chosen}{}", full.to_text(&world(&drawn), &next))
    };
    if full.report.verdict == Verdict::Fail
        && let Err(why) = job.check_determinism(protocol, &full.report)
    {
        _ = writeln!(err, "warning: {why}");
    }
    Ok(full.report.verdict.exit().after(written)?)
}

/// Rejects an output file that is the scenario or another output. Devices such as `/dev/stdout` can be shared.
fn refuse_overwriting(scenario: &Path, outputs: &[(&str, &Path)]) -> Result<(), CliError> {
    let resolved = |path: &Path| path.canonicalize().or_else(|_| std::path::absolute(path)).ok();
    let mut taken: Vec<(&str, Option<PathBuf>)> =
        vec![("the scenario itself", scenario.canonicalize().ok())];
    for (flag, file) in outputs.iter().filter(|(_, file)| file.is_file() || !file.exists()) {
        let file: Option<PathBuf> = resolved(file);
        if let Some((other, _)) = taken.iter().find(|(_, path)| path.is_some() && *path == file) {
            return Err(CliError::Usage(format!(
                "{flag} would overwrite {other}; name another file"
            )));
        }
        taken.push(("another output", file));
    }
    Ok(())
}

/// In `--junit *.toml`, the shell makes the first scenario the name of the output.
fn refuse_scenario_file(flag: &str, file: &Path) -> Result<(), CliError> {
    const SCENARIO_BYTES_MAX: u64 = 1 << 20;
    let Some(metadata) = file.metadata().ok().filter(std::fs::Metadata::is_file) else {
        return Ok(());
    };
    // No output is valid TOML, and an included file may have any name.
    let has_settings = || {
        let text: String = std::fs::read_to_string(file).unwrap_or_default();
        text.parse::<toml::Table>().is_ok_and(|table| !table.is_empty())
    };
    let has_extension = file.extension().is_some_and(|extension| extension == "toml");
    if has_extension || (metadata.len() <= SCENARIO_BYTES_MAX && has_settings()) {
        return Err(CliError::Usage(format!(
            "{flag} would overwrite the scenario {}; name another file",
            file.display()
        )));
    }
    Ok(())
}

fn warn_of_ignored_settings(loaded: &Loaded, err: &mut dyn Write) {
    let mut warnings: Vec<String> = include_warnings(&loaded.path);
    warnings.extend(undrawn_faults(loaded).iter().map(|name| {
        format!(
            "`faults.{name}` in {} starts no fault, because `[script]` lists all faults of the run; add a step to \
             `timeline` instead",
            loaded.path.display()
        )
    }));
    warnings.iter().for_each(|warning| _ = writeln!(err, "warning: {warning}"));
}

/// The tables of random faults that a script leaves without effect.
fn undrawn_faults(loaded: &Loaded) -> Vec<String> {
    let Some(script) = loaded.scenario.script.as_ref().and_then(|replay| replay.script.as_ref())
    else {
        return Vec::new();
    };
    let file: toml::Table = loaded.text.parse().unwrap_or_default();
    let tables = file.get("faults").and_then(toml::Value::as_table).into_iter().flatten();
    let steps = file.get("timeline").and_then(toml::Value::as_array).into_iter().flatten();
    let in_timeline: Vec<&str> = steps.filter_map(|step| step.get("fault")?.as_str()).collect();
    // Without an interval, a table may only give the steps of the timeline their defaults.
    let random = tables.filter(|(name, table)| {
        table.get("interval_seconds").is_some() || !in_timeline.contains(&name.as_str())
    });
    let is_scripted =
        |name: &String| script.faults.iter().any(|fault| fault.kind.to_string() == *name);
    // The operator who changes the members is a client, and works under a script too.
    random
        .map(|(name, _)| name.clone())
        .filter(|name| name != "membership" && !is_scripted(name))
        .collect()
}

/// Copies a file that may have been written by hand to the first free `FILE.N`.
fn back_up(file: &Path, out: &mut dyn Write) -> io::Result<()> {
    let mut candidates =
        (1_u64..).map(|number| PathBuf::from(format!("{}.{number}", file.display())));
    let copy: PathBuf = candidates.find(|path| !path.exists()).expect("the candidates never end");
    std::fs::copy(file, &copy)?;
    writeln!(out, "copied      the existing {} to {}", file.display(), copy.display())
}

fn world(scenario: &Scenario) -> String {
    let servers = scenario.cluster.nodes + scenario.cluster.spares;
    let sizes = format!("{servers} servers, {} clients", scenario.client_count());
    let kinds: Vec<&str> = scenario.workloads().map(|it| it.kind).collect();
    if kinds.len() > 1 { format!("{sizes} ({})", kinds.join(", ")) } else { sizes }
}

fn load_one<P: Protocol>(protocol: &P, path: &Path) -> Result<Loaded, LoadError> {
    let (scenario, text) = load_with_text(path, &protocol.workloads())?;
    Ok(Loaded::new(protocol, path, scenario, text))
}

fn load_varied<P: Protocol>(
    protocol: &P,
    path: &Path,
    variation: &Variation,
) -> Result<Loaded, CliError> {
    vary(protocol, load_one(protocol, path)?, variation)
}

fn vary<P: Protocol>(
    protocol: &P,
    mut loaded: Loaded,
    variation: &Variation,
) -> Result<Loaded, CliError> {
    let path: PathBuf = loaded.path.clone();
    let unsuitable = |message: String| RunError::Unsuitable { path: path.clone(), message };
    if variation.swarm || variation.strict {
        let table: toml::Table = loaded.text.parse().unwrap_or_default();
        let (flag, table) = match variation.swarm {
            true => ("--swarm", swarm::around(table, &protocol.workloads())),
            false => ("--strict", swarm::strict(table)),
        };
        let text: String = table.to_string();
        let scenario = Scenario::parse(&text, &loaded.scenario.name, &protocol.workloads())
            .map_err(|problems| unsuitable(format!("with {flag}, {}", problems[0].message)))?;
        loaded =
            Loaded { flags: format!(" {flag}"), ..Loaded::new(protocol, &path, scenario, text) };
    }
    if let Some(kind) = &variation.workload {
        loaded.scenario.fix_workload(kind).map_err(unsuitable)?;
    }
    Ok(loaded)
}

/// Does a sweep over the scenarios in these files.
fn run_sweep<P: Protocol>(
    protocol: &P,
    program: &Program,
    arguments: &SweepArgs,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> Result<Exit, CliError> {
    arguments.junit.iter().try_for_each(|file| refuse_scenario_file("--junit", file))?;
    let all: Range<u64> = arguments.seeds.clone().unwrap_or(0..SEED_LIMIT);
    let seeds: Range<u64> = part_of(&all, arguments.part.unwrap_or((1, 1)));
    if seeds.is_empty() {
        return Err(CliError::Usage(format!(
            "this part of the seeds {all:?} is empty: there are too many parts"
        )));
    }
    let (scenarios, errors): (Vec<_>, Vec<_>) =
        arguments.scenarios.iter().map(|path| load_one(protocol, path)).partition(Result::is_ok);
    if !errors.is_empty() {
        return Err(CliError::Scenarios(errors.into_iter().filter_map(Result::err).collect()));
    }
    let fix = |loaded: Loaded| vary(protocol, loaded, &arguments.variation);
    let scenarios: Vec<Loaded> =
        scenarios.into_iter().flatten().map(fix).collect::<Result<_, _>>()?;
    scenarios.iter().for_each(|loaded| warn_of_ignored_settings(loaded, err));
    if let Some(id) = &arguments.mutant {
        find_mutant(protocol, id, &format!("sweep --mutant {id}"))?;
    }
    let sweep = Sweep {
        program,
        mutant: arguments.mutant.as_deref(),
        scenarios: &scenarios,
        seeds,
        slots: arguments.jobs.map_or_else(processors, usize::from),
        json: arguments.json,
        check_heals: arguments.check_heals,
        check_marks: arguments.check_marks,
        lists_combinations: arguments.combinations,
        limit: arguments.minutes,
        junit: arguments.junit.as_deref(),
        is_on_terminal: io::stderr().is_terminal(),
    };
    Ok(sweep.run(protocol, out, err)??)
}

fn run_shrink<P: Protocol>(
    protocol: &P,
    program: &Program,
    arguments: &ShrinkArgs,
    out: &mut dyn Write,
) -> Result<Exit, CliError> {
    let ShrinkArgs { seed, scenario: path, .. } = arguments;
    let loaded: Loaded = load_varied(protocol, path, &arguments.variation)?;
    let mutant: Option<&str> = arguments.mutant.as_deref();
    if let Some(id) = mutant {
        find_mutant(protocol, id, &format!("shrink {seed} {} --mutant {id}", path.display()))?;
    }
    let named = || format!("{}-{seed}.toml", path.file_stem().unwrap_or_default().display()).into();
    let file: PathBuf = arguments.out.clone().unwrap_or_else(named);
    refuse_overwriting(path, &[("--out", &file)])?;
    if file.metadata().is_ok_and(|it| it.is_file() && it.len() > 0) {
        back_up(&file, out)?;
    }
    let shrink = Shrink {
        job: &Job::new(program, &loaded, *seed, mutant),
        check: arguments.check.as_deref(),
        out: &file,
        limit: arguments.minutes,
        slots: arguments.jobs.map_or_else(processors, usize::from),
    };
    Ok(shrink.run(protocol, out)??)
}

fn explain<P: Protocol>(
    protocol: &P,
    loaded: &Loaded,
    seed: Option<u64>,
    out: &mut dyn Write,
) -> Result<Exit, CliError> {
    let plan = loaded.plan(protocol, seed);
    let scenario: Scenario =
        seed.map_or_else(|| loaded.scenario.clone(), |seed| loaded.scenario.drawn(seed));
    let mut placed: Scenario = scenario.clone();
    plan.regions.apply(&mut placed.network);
    loaded.system(protocol, (&placed, &plan), (seed.unwrap_or(0), None))?;
    print(&scenario.explain(&plan), out)
}

fn print(text: &str, out: &mut dyn Write) -> Result<Exit, CliError> {
    Ok(Exit::Holds.after(out.write_all(text.as_bytes()))?)
}

fn print_scenarios(name: Option<&Path>, out: &mut dyn Write) -> Result<Exit, CliError> {
    let unknown = |name: &Path| {
        CliError::Usage(format!(
            "{} is not built in; run 'kv-sim scenarios' for a list",
            name.display()
        ))
    };
    let text: String = match name {
        Some(name) => crate::scenario::built_in(name).ok_or_else(|| unknown(name))?.to_owned(),
        None => crate::scenario::BUILT_IN.iter().map(|(name, _)| format!("{name}\n")).collect(),
    };
    print(&text, out)
}

fn list_zoo<P: Protocol>(protocol: &P, out: &mut dyn Write) -> Result<Exit, CliError> {
    need_mutants(protocol, "zoo --list")?;
    Ok(Exit::Holds.after(zoo::list(protocol.mutants(), out))?)
}

fn run_zoo<P: Protocol>(
    protocol: &P,
    only: &[String],
    ground: &Ground<'_>,
    out: &mut dyn Write,
) -> Result<Exit, CliError> {
    for id in ground.alone {
        find_mutant(protocol, id, "zoo")?;
    }
    let mutants = match only {
        [] => {
            need_mutants(protocol, "zoo")?;
            protocol.mutants().to_vec()
        }
        ids => {
            let find = |id: &String| find_mutant(protocol, id, &format!("zoo --only {id}"));
            ids.iter().map(find).collect::<Result<_, _>>()?
        }
    };
    let mutants = mutants
        .into_iter()
        .map(|mutant| Ok((mutant, load_one(protocol, &in_repository(mutant.scenario))?)));
    let mutants = mutants.collect::<Result<Vec<_>, LoadError>>()?;
    Ok(zoo::run(protocol, &mutants, ground, out)??)
}

/// The path itself from the top of the repository, else that below the repository that this was built from, else the
/// name under which the scenario is built in.
fn in_repository(path: &str) -> PathBuf {
    let built_from = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(path);
    let name = || Path::new(path.trim_start_matches("sim-scenarios/")).with_extension("");
    [path.into(), built_from].into_iter().find(|it| it.exists()).unwrap_or_else(name)
}

fn need_mutants<P: Protocol>(protocol: &P, rest: &str) -> Result<(), CliError> {
    if protocol.mutants().is_empty() {
        let command = format!("cargo run -p kv-sim --features mutants -- {rest}");
        return Err(CliError::Usage(format!(
            "this binary was built without mutants; in a source checkout, run\n    {command}"
        )));
    }
    Ok(())
}

fn find_mutant<P: Protocol>(protocol: &P, id: &str, rest: &str) -> Result<Mutant, CliError> {
    need_mutants(protocol, rest)?;
    let known = protocol.mutants();
    known.iter().find(|mutant| mutant.id == id).copied().ok_or_else(|| {
        let near: Vec<&str> = nearest(id, known.iter().map(|mutant| mutant.id));
        let hint: String =
            near.first().map(|it| format!("did you mean {it}? ")).unwrap_or_default();
        CliError::Usage(format!(
            "there is no mutant {id}: {hint}`kv-sim zoo --list` lists them all"
        ))
    })
}
