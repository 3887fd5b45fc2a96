//! The command `shrink`. The search is the [engine's](crate::engine::Failure::shrink); here a setup is the table of a
//! scenario file, so that every step is checked like a file, and the result is one.

use std::fmt::Write as _;
use std::io::Write;
use std::ops::ControlFlow;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use toml::{Table, Value};

use crate::Exit;
use crate::engine::{
    Check, CheckVerdict, Failure, ProcessId, Progress, RunConfig, Script, Selector, Setup, Size,
    Source, TimelineStep, Trial,
};
use crate::protocol::Protocol;
use crate::report::shortened;
use crate::runner::{Job, Loaded, RunError, quoted};
use crate::scenario::{self, Goals, Scenario, timeline};

/// Checks of how much gets done, beside those of availability. They would fail for lack of work alone.
const OF_AMOUNTS: [&str; 6] =
    ["followers-serve", "fairness", "overload", "overload-ends", "diagnosis", "admission"];

/// A scenario without choices and script.
struct Variant<'a, P> {
    protocol: &'a P,
    /// The run with which the search has begun.
    origin: &'a Job<'a>,
    needs_all_operations: bool,
    /// True if the failed check is that of the goals. They were set for this cluster, load and time, and a smaller run
    /// could miss them for other reasons, so only faults are removed.
    keeps_size: bool,
    table: Table,
    loaded: Loaded,
}

impl<P> Clone for Variant<'_, P> {
    fn clone(&self) -> Self {
        Self { table: self.table.clone(), loaded: self.loaded.clone(), ..*self }
    }
}

/// The table at a path of keys, which is made if it is not there.
fn at<'t>(table: &'t mut Table, path: &[&str]) -> &'t mut Table {
    path.iter().fold(table, |table, key| {
        table
            .entry(*key)
            .or_insert_with(|| Table::new().into())
            .as_table_mut()
            .expect("it was read as a table")
    })
}

fn keys_of(table: &Table, key: &str) -> Vec<String> {
    table.get(key).and_then(Value::as_table).iter().flat_map(|it| it.keys().cloned()).collect()
}

/// Sets how often a timeline step fires; 0 removes it.
fn set_step_count(table: &mut Table, index: usize, count: i64) {
    let Some(steps) = table.get_mut("timeline").and_then(Value::as_array_mut) else { return };
    if count == 0 {
        steps.remove(index);
    } else if let Some(step) = steps[index].as_table_mut() {
        step.insert("count".into(), count.into());
    }
}

/// Smaller counts, the smallest first.
fn fewer(count: u64) -> Vec<i64> {
    let mut counts: Vec<i64> =
        [1, 2, count / 4, count / 2, count * 3 / 4].map(u64::cast_signed).into();
    counts.sort_unstable();
    counts.dedup();
    counts.retain(|it| (1..count.cast_signed()).contains(it));
    counts
}

impl<P: Protocol> Variant<'_, P> {
    /// None if the change makes no scenario, or the same one.
    fn with(&self, change: impl FnOnce(&mut Table)) -> Option<Self> {
        let mut table: Table = self.table.clone();
        change(&mut table);
        let text: String = table.to_string();
        let scenario = Scenario::parse(&text, "shrunk", &self.protocol.workloads()).ok()?;
        let loaded = Loaded::new(self.protocol, &self.loaded.path, scenario, text);
        let is_other: bool = loaded.scenario != self.loaded.scenario
            || loaded.plan(self.protocol, None) != self.loaded.plan(self.protocol, None);
        is_other.then_some(Self { table, loaded, ..*self })
    }

    /// Variants without one timeline step, or with fewer repetitions of it.
    fn with_shorter_timeline(&self) -> Vec<Option<Self>> {
        let mut all: Vec<Option<Self>> = Vec::new();
        for (index, step) in
            self.loaded.plan(self.protocol, None).conditions.timeline.iter().enumerate()
        {
            for count in [0].into_iter().chain(fewer(step.starts.len() as u64)) {
                all.push(self.with(|table| set_step_count(table, index, count)));
            }
        }
        all
    }

    fn setting(&self, path: &[&str], key: &str, value: impl Into<Value>) -> Option<Self> {
        self.with(|table| drop(at(table, path).insert(key.into(), value.into())))
    }

    fn trial(&self, seed: u64, source: Source<'_>, mutant: Option<&str>) -> Trial {
        let job = Job { source, ..Job::new(self.origin.program, &self.loaded, seed, mutant) };
        // A scenario that does not suit the protocol fails no check.
        job.run_whole(self.protocol).map(|(_, trial)| trial).unwrap_or_default()
    }

    fn with_less_work(&self) -> Vec<Option<Self>> {
        let mut all: Vec<Option<Self>> = Vec::new();
        for kind in keys_of(&self.table, "beside") {
            all.push(self.with(|table| drop(at(table, &["beside"]).remove(&kind))));
            all.push(self.with(|table| {
                let mut workload: Table = at(table, &["beside", &kind]).clone();
                workload.insert("kind".into(), kind.as_str().into());
                at(table, &["beside"]).remove(&kind);
                table.insert("workload".into(), workload.into());
            }));
        }
        for (number, workload) in self.loaded.scenario.workloads().enumerate() {
            let path: &[&str] =
                if number == 0 { &["workload"] } else { &["beside", workload.kind] };
            let counts: [(&str, u64); 3] = [
                ("keys", workload.keys),
                ("clients", workload.clients.into()),
                ("operations_max", workload.operations_max.into()),
            ];
            for (key, count) in counts {
                all.extend(fewer(count).into_iter().map(|count| self.setting(path, key, count)));
            }
            let slower: f64 = workload.rate_per_client.map_or(32.0, |rate| rate / 2.0);
            all.extend((slower >= 2.0).then(|| self.setting(path, "rate_per_client", slower)));
        }
        all
    }
}

impl<P: Protocol> Setup for Variant<'_, P> {
    fn config(&self, seed: u64) -> RunConfig {
        self.loaded.scenario.run_config(seed)
    }

    fn run(&self, seed: u64, source: Source<'_>) -> Trial {
        self.trial(seed, source, self.origin.mutant)
    }

    fn smaller(&self) -> Vec<Self> {
        let cluster = &self.loaded.scenario.cluster;
        let without = |kind: &String| self.with(|table| drop(at(table, &["faults"]).remove(kind)));
        let mut all: Vec<Option<Self>> =
            keys_of(&self.table, "faults").iter().map(without).collect();
        all.extend(self.with_shorter_timeline());
        if self.keeps_size {
            return all.into_iter().flatten().collect();
        }
        all.push(self.with(|table| drop(table.remove("region"))));
        for nodes in [1, 3, 5].into_iter().filter(|nodes| *nodes < cluster.nodes) {
            all.push(self.with(|table| {
                let own: &mut Table = at(table, &["cluster"]);
                own.insert("nodes".into(), i64::from(nodes).into());
                own.retain(|key, _| key != "replicas" || cluster.voters() < nodes.into());
            }));
        }
        all.push(self.with(|table| drop(at(table, &["cluster"]).remove("spares"))));
        let shards = fewer(cluster.shards.into()).into_iter();
        all.extend(shards.map(|count| self.setting(&["cluster"], "shards", count)));
        if keys_of(&self.table, "faults").iter().any(|kind| kind == "crash") {
            all.push(self.setting(&["faults", "crash"], "storm_rate", 0));
        }
        if !self.needs_all_operations {
            all.extend(self.with_less_work());
        }
        all.into_iter().flatten().collect()
    }

    fn shortened(&self, safety: u64) -> Option<Self> {
        if self.keeps_size {
            return None;
        }
        let seconds: f64 = (safety as f64 / 1e8).round().max(10.0) / 10.0;
        let timeline = self.loaded.plan(self.protocol, None).conditions.timeline;
        self.with(|table| {
            at(table, &["run"]).insert("safety_seconds".into(), seconds.into());
            // A step after the end would be an error.
            for (index, step) in timeline.iter().enumerate().rev() {
                let count: usize =
                    step.starts.partition_point(|start| (*start as f64) < seconds * 1e9);
                if count < step.starts.len() {
                    set_step_count(table, index, count as i64);
                }
            }
        })
    }

    fn needs_all_operations(&self) -> bool {
        self.needs_all_operations
    }

    fn depends_on_luck(&self) -> bool {
        !self.keeps_size
    }

    fn confirms(&self, seed: u64, source: Source<'_>) -> bool {
        let holds = |check: &Check| check.verdict != CheckVerdict::Fail;
        self.origin.mutant.is_none() || self.trial(seed, source, None).checks.iter().all(holds)
    }
}

/// A search that is to be made.
pub(crate) struct Shrink<'a> {
    /// The run that fails.
    pub(crate) job: &'a Job<'a>,
    /// The check that must go on failing; none: the first that fails.
    pub(crate) check: Option<&'a str>,
    pub(crate) out: &'a Path,
    pub(crate) limit: Duration,
    pub(crate) slots: usize,
}

impl Shrink<'_> {
    /// Each better result is written at once, so an interruption loses nothing.
    pub(crate) fn run<P: Protocol>(
        &self,
        protocol: &P,
        out: &mut dyn Write,
    ) -> io::Result<Result<Exit, RunError>> {
        let (report, trial) = match self.job.run_whole(protocol) {
            Ok((full, trial)) => (full.report, trial),
            Err(error) => return Ok(Err(error)),
        };
        let failed: Vec<&Check> =
            report.checks.iter().filter(|it| it.verdict == CheckVerdict::Fail).collect();
        let Some(first) = self.failure(protocol, &failed, &trial) else {
            let names: Vec<&str> = failed.iter().map(|check| check.name.as_str()).collect();
            let what: String = match self.check.filter(|_| !names.is_empty()) {
                Some(check) => format!("does not fail {check}, but {}", names.join(", ")),
                None => "fails no check".into(),
            };
            writeln!(
                out,
                "not shrunk  the run {what}; nothing was written\nrerun       {}",
                report.reproduce
            )?;
            return Ok(Ok(Exit::NoVerdict));
        };
        writeln!(out, "fails       {}: {}", first.check.name, shortened(&first.check.detail))?;
        writeln!(out, "from        {}", in_words(&first))?;
        writeln!(
            out,
            "writing     {} after each improvement; Ctrl-C keeps the best so far",
            self.out.display()
        )?;
        let (mut stored, mut told) = (self.store(&first), Ok(()));
        let limit: Duration = if stored.is_ok() { self.limit } else { Duration::ZERO };
        let mut shown: Size = first.size;
        let best = first.shrink((limit, self.slots), |best, Progress { runs, spent, is_gain }| {
            if is_gain {
                stored = self.store(best);
            }
            // Not every single operation is worth a line.
            if !is_gain
                || best.size.faults * 4 < shown.faults * 3
                || best.size.operations * 4 < shown.operations * 3
            {
                (shown, told) = (
                    best.size,
                    writeln!(out, "{:>6} s    {}; {runs} runs", spent.as_secs(), in_words(best)),
                );
            }
            if stored.is_ok() && told.is_ok() {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        let best = with_timeline(&best).unwrap_or(best);
        if let Err(source) = stored.and_then(|()| self.store(&best)) {
            return Ok(Err(RunError::Unwritable { path: self.out.into(), source }));
        }
        told?;
        writeln!(out, "shrunk to   {}", in_words(&best))?;
        writeln!(out, "fails       {}: {}", best.check.name, shortened(&best.check.detail))?;
        writeln!(out, "next        {} --report run.html", self.command(&best))?;
        Ok(Ok(Exit::Holds))
    }

    /// The failure with which the search begins.
    fn failure<'v, P: Protocol>(
        &'v self,
        protocol: &'v P,
        failed: &[&Check],
        trial: &Trial,
    ) -> Option<Failure<Variant<'v, P>>> {
        let Job { loaded, seed, mutant, .. } = *self.job;
        let replay = loaded.scenario.script.as_ref();
        let planted: Option<&str> =
            protocol.mutants().iter().find(|it| Some(it.id) == mutant).map(|it| it.check);
        let liked: Option<&str> = replay.and_then(|it| it.check.as_deref()).or(planted);
        let named =
            |name: Option<&str>| failed.iter().find(|check| Some(check.name.as_str()) == name);
        let check: &Check = if self.check.is_some() {
            named(self.check)
        } else {
            named(liked).or_else(|| failed.first())
        }?;

        let drawn: Scenario = loaded.scenario.drawn(seed);
        let is_of_availability: bool =
            drawn.checks.iter().any(|it| it.fault().name() == check.name);
        let keeps_size: bool = check.name == Goals::NAME;
        let mut table: Table = scenario::settled(&loaded.text, &loaded.scenario, seed);
        table.retain(|key, _| keeps_size || key != Goals::NAME);
        let text: String = table.to_string();
        let scenario = Scenario::parse(&text, "shrunk", &protocol.workloads());
        let setup = Variant {
            protocol,
            origin: self.job,
            keeps_size,
            needs_all_operations: is_of_availability
                || keeps_size
                || OF_AMOUNTS.contains(&check.name.as_str()),
            table,
            loaded: Loaded::new(
                protocol,
                &loaded.path,
                scenario.expect("the seed has drawn it"),
                text,
            ),
        };
        let script = replay.and_then(|it| it.script.clone());
        Some(Failure {
            setup,
            seed,
            script,
            check: check.clone(),
            size: trial.size,
            simulated: trial.simulated,
        })
    }

    fn command<P>(&self, failure: &Failure<Variant<'_, P>>) -> String {
        let mutant: String =
            self.job.mutant.map(|id| format!(" --mutant {id}")).unwrap_or_default();
        let path: String = quoted(&self.out.display().to_string());
        format!("{} --seed {} {path}{mutant}", self.job.program, failure.seed)
    }

    /// Replaces the file in one step.
    fn store<P: Protocol>(&self, failure: &Failure<Variant<'_, P>>) -> io::Result<()> {
        let Job { loaded, seed, mutant, .. } = self.job;
        let bug: String = mutant.map(|id| format!(" with the mutant {id}")).unwrap_or_default();
        let description = format!(
            "seed {seed} of {}{bug}, shrunk to {}",
            loaded.scenario.name,
            in_words(failure)
        );
        let mut table: Table = failure.setup.table.clone();
        table.insert("description".into(), description.into());
        table.retain(|_, value| value.as_table().is_none_or(|section| !section.is_empty()));
        let check = Value::from(failure.check.name.as_str());
        let steps: Option<Value> = table.remove(timeline::KEY);
        let steps = steps.as_ref().and_then(Value::as_array).filter(|steps| !steps.is_empty());
        let steps: String = steps.map(|steps| timeline::to_text(steps)).unwrap_or_default();
        let mut text: String =
            format!("{steps}{table}\n[script]\nseed = {}\ncheck = {check}\n", failure.seed);
        if let Some(script) = &failure.script {
            text += &list("faults", &script.faults);
            text.extend(script.operations.iter().map(|operations| list("operations", operations)));
        }
        // Renaming would put a file in the place of a device or a link.
        if fs::symlink_metadata(self.out).is_ok_and(|it| !it.is_file()) {
            return fs::write(self.out, text);
        }
        let draft = self.out.with_extension(format!("{}.part", std::process::id()));
        fs::write(&draft, text).and_then(|()| fs::rename(&draft, self.out))
    }
}

/// The same failure with its faults as timeline steps, in the most readable form that still fails.
fn with_timeline<'a, P: Protocol>(
    failure: &Failure<Variant<'a, P>>,
) -> Option<Failure<Variant<'a, P>>> {
    let (Failure { setup, seed, .. }, script) = (failure, failure.script.as_ref()?);
    let config: RunConfig = setup.config(*seed);
    let mut rest = Script { faults: Vec::new(), ..script.clone() };
    let mut steps: Vec<TimelineStep> = Vec::new();
    for fault in &script.faults {
        match fault.to_steps() {
            Some(more) => steps.extend(more.into_iter().filter_map(|step| fitted(step, &config))),
            None => rest.faults.push(fault.clone()),
        }
    }
    steps.sort_by_key(|step| step.starts[0]);
    // Declared faults only keep the random streams and the clients as they were, since the script replaces them.
    for (is_rounded, drops_faults) in [(true, true), (false, true), (true, false), (false, false)] {
        let variant = setup.with(|table| {
            let tables = steps.iter().map(|it| if is_rounded { rounded(it) } else { it.clone() });
            let own = table.entry(timeline::KEY).or_insert_with(|| Vec::<Value>::new().into());
            own.as_array_mut().into_iter().for_each(|own| {
                own.extend(tables.clone().map(|step| Value::from(timeline::to_table(&step))));
            });
            let is_needed = |kind: &str| {
                ["membership", "exchange", "wrong-clock"].contains(&kind)
                    || rest.faults.iter().any(|fault| fault.kind.name() == kind)
            };
            at(table, &["faults"]).retain(|kind, _| !drops_faults || is_needed(kind));
        });
        let (Some(setup), source) = (variant, Source::Script(&rest)) else { continue };
        let is_same =
            |it: &Check| it.name == failure.check.name && it.verdict == CheckVerdict::Fail;
        if let Some(check) = setup.run(*seed, source).checks.into_iter().find(is_same)
            && setup.confirms(*seed, source)
        {
            return Some(Failure { setup, script: Some(rest), check, ..*failure });
        }
    }
    None
}

/// The step without the processes that shrinking has removed; none if nothing is left of it.
fn fitted(mut step: TimelineStep, config: &RunConfig) -> Option<TimelineStep> {
    let exists = |process: &ProcessId| config.processes().any(|other| other == *process);
    for selector in step.targets.iter_mut().chain(&mut step.peers) {
        if let Selector::Fixed(processes) = selector {
            processes.retain(exists);
            processes.first()?;
        }
    }
    step.duration = step.duration.filter(|time| step.starts[0] + time <= config.safety);
    (step.starts[0] < config.safety).then_some(step)
}

/// The step in whole milliseconds, and with random details.
fn rounded(step: &TimelineStep) -> TimelineStep {
    const MILLISECOND: u64 = 1_000_000;
    let mut step: TimelineStep = step.clone();
    step.starts[0] -= step.starts[0] % MILLISECOND;
    (step.duration, step.draws) = (step.duration.map(|it| it.next_multiple_of(MILLISECOND)), None);
    step
}

fn list(key: &str, lines: &[impl ToString]) -> String {
    let mut text: String = format!("{key} = [\n");
    lines.iter().for_each(|line| _ = writeln!(text, "  {},", Value::from(line.to_string())));
    text + "]\n"
}

fn in_words<T: Setup>(failure: &Failure<T>) -> String {
    let (config, Size { faults, operations }) = (failure.setup.config(failure.seed), failure.size);
    let count =
        |count: u64, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    format!(
        "{}, {}, {}, {}, {:.1} s",
        count(faults, "fault"),
        count(operations, "operation"),
        count(config.servers.into(), "server"),
        count(config.clients.into(), "client"),
        config.safety.min(failure.simulated) as f64 / 1e9
    )
}
