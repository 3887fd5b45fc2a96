//! Many seeds over several scenarios.
//!
//! A count of seeds is for the whole list: seed `s` runs scenario number `s mod count` of the
//! command line. So the seeds are spread evenly, and a range that is split over several machines
//! runs the same pairs.

mod combinations;
mod junit;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::time::Duration;

use crate::Exit;
use crate::engine::{Check, System as _, in_order};
use crate::measured::{FirstWrites, deadlocks_in_words};
use crate::protocol::Protocol;
use crate::report::{Report, Verdict, shortened};
use crate::runner::{Job, Loaded, Program, RunError, create, wall_now};
use combinations::Combinations;

/// Causes shown at most.
const CAUSES_MAX: usize = 12;
/// Time from one line of progress to the next, on a terminal and elsewhere.
const PROGRESS_INTERVALS: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(60)];
/// Scenarios shown one by one at most.
const SCENARIOS_MAX: usize = 10;
/// Fewer runs of a scenario may miss a failpoint of its `run.reach` by chance.
const REACH_RUNS_MIN: u64 = 20;

pub(crate) struct Sweep<'a> {
    pub(crate) program: &'a Program,
    pub(crate) scenarios: &'a [Loaded],
    pub(crate) mutant: Option<&'a str>,
    pub(crate) seeds: Range<u64>,
    pub(crate) slots: usize,
    pub(crate) json: bool,
    /// True if the first write after a heal may take no longer than promised, at the 99th
    /// percentile over all seeds of a scenario.
    pub(crate) check_heals: bool,
    /// True if some run must reach each mark.
    pub(crate) check_marks: bool,
    /// True if the summary lists all pairs of a failpoint and a fault or mode that never met.
    pub(crate) lists_combinations: bool,
    /// Time after which no further run begins.
    pub(crate) limit: Option<Duration>,
    pub(crate) junit: Option<&'a Path>,
    /// True if each line of progress can replace the one before.
    pub(crate) is_on_terminal: bool,
}

/// Part number `part`, from 1, of so many equal parts of the seeds.
pub(crate) fn part_of(seeds: &Range<u64>, (part, count): (u64, u64)) -> Range<u64> {
    let border = |part: u64| {
        seeds.start
            + (u128::from(seeds.end - seeds.start) * u128::from(part) / u128::from(count)) as u64
    };
    border(part - 1)..border(part)
}

/// The cause of a finding: the check, and the plain words with which its detail begins. Those leave out what differs
/// from run to run.
fn cause(check: &Check) -> (String, Vec<&str>) {
    let dated = check.detail.strip_prefix("at ").and_then(|rest| rest.split_once(" s: "));
    let detail: &str = dated.map_or(&check.detail, |(_, rest)| rest);
    let opening: &str = detail.split(['\n', '[', '{', '"', ';']).next().unwrap_or_default();
    let is_plain = |word: &&str| !word.contains(|char: char| char.is_ascii_digit());
    (check.cause(), opening.split_whitespace().filter(is_plain).take(8).collect())
}

#[derive(Default)]
struct Tally {
    pass: u64,
    fail: u64,
    invalid: u64,
    sim_seconds: f64,
    cpu_seconds: f64,
    /// Times of all seeds; see [`Measures`](crate::engine::Measures).
    first_writes_ms: Vec<f64>,
    first_write_bound_ms: Option<f64>,
    deadlocks_ms: Vec<f64>,
    deadlocks_calm_ms: Vec<f64>,
    /// The failpoints of `run.reach` that no run has reached.
    missed: Vec<String>,
}

impl Tally {
    fn add(&mut self, report: &Report) {
        match report.verdict {
            Verdict::Pass => self.pass += 1,
            Verdict::Fail => self.fail += 1,
            Verdict::Invalid => self.invalid += 1,
        }
        self.missed.retain(|mark| !report.measures.marks.contains_key(mark.as_str()));
        self.sim_seconds += report.sim_seconds;
        self.cpu_seconds += report.cpu_seconds;
        self.first_writes_ms.extend(&report.measures.first_writes_ms);
        self.first_write_bound_ms = report.measures.first_write_bound_ms;
        self.deadlocks_ms.extend(&report.measures.deadlocks_ms);
        self.deadlocks_calm_ms.extend(&report.measures.deadlocks_calm_ms);
    }

    /// Returns true if the first writes after heals took longer than promised.
    fn is_slow(&self) -> bool {
        let first_writes = FirstWrites::of(&self.first_writes_ms);
        first_writes.is_some_and(|times| times.exceeds(self.first_write_bound_ms))
    }

    fn misses_its_failpoints(&self) -> bool {
        !self.missed.is_empty() && self.pass + self.fail + self.invalid >= REACH_RUNS_MIN
    }

    fn sum<'a>(tallies: impl Iterator<Item = &'a Self>) -> Self {
        tallies.fold(Self::default(), |mut sum, tally| {
            sum.pass += tally.pass;
            sum.fail += tally.fail;
            sum.invalid += tally.invalid;
            sum.sim_seconds += tally.sim_seconds;
            sum.cpu_seconds += tally.cpu_seconds;
            sum
        })
    }
}

impl Sweep<'_> {
    fn job(&self, seed: u64) -> Job<'_> {
        Job::new(
            self.program,
            &self.scenarios[(seed % self.scenarios.len() as u64) as usize],
            seed,
            self.mutant,
        )
    }

    /// Runs the seeds, and tells `err` of its progress. The first run that cannot be done ends the sweep.
    pub(crate) fn run<P: Protocol>(
        mut self,
        protocol: &P,
        out: &mut dyn Write,
        err: &mut dyn Write,
    ) -> io::Result<Result<Exit, RunError>> {
        let junit = match self.junit.map(create).transpose() {
            Ok(file) => file,
            Err(error) => return Ok(Err(error)),
        };
        let Range { start, end } = self.seeds;
        let mut tallies: BTreeMap<usize, Tally> = BTreeMap::new();
        let mut findings: Vec<Report> = Vec::new();
        let mut unreached: Vec<&str> = P::System::MARKS.to_vec();
        let mut combinations = Combinations::default();
        let mut broken = Ok(());
        let (began, mut told_at, mut done) = (wall_now(), Duration::ZERO, 0);
        // JSON on the same terminal would run into the line.
        let is_redrawn: bool = self.is_on_terminal && !self.json;
        in_order(
            (end - start) as usize,
            self.slots,
            |index| self.job(start + index as u64).run_whole(protocol).map(|(full, _)| full),
            |_, result| {
                match result {
                    Ok(full) => {
                        let report: &Report = &full.report;
                        let scenario = (report.seed % self.scenarios.len() as u64) as usize;
                        let first = || Tally {
                            missed: self.scenarios[scenario].plan(protocol, None).reach,
                            ..Tally::default()
                        };
                        tallies.entry(scenario).or_insert_with(first).add(report);
                        unreached.retain(|mark| !report.measures.marks.contains_key(mark));
                        combinations.add(&full);
                        if self.json {
                            broken = writeln!(out, "{}", full.to_json()).map_err(Err);
                        }
                        if report.verdict != Verdict::Pass {
                            findings.push(full.report);
                        }
                    }
                    Err(error) => broken = Err(Ok(error)),
                }
                done += 1;
                let spent: Duration = wall_now() - began;
                if start + done < end
                    && spent >= told_at + PROGRESS_INTERVALS[usize::from(!is_redrawn)]
                {
                    let line: String = self.progress(done, &findings, spent);
                    _ = if is_redrawn {
                        write!(err, "\r{line}\x1b[K")
                    } else {
                        writeln!(err, "{line}")
                    };
                    told_at = spent;
                }
                let goes_on: bool = broken.is_ok() && self.limit.is_none_or(|limit| spent < limit);
                if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            },
        );
        if is_redrawn && !told_at.is_zero() {
            _ = write!(err, "\r\x1b[K");
        }
        match broken {
            Err(Ok(error)) => return Ok(Err(error)),
            Err(Err(error)) => return Err(error),
            Ok(()) => self.seeds.end = start + done,
        }
        let unkept: Option<&str> = self.unkept(&tallies, &unreached);
        if let Some((path, mut file)) = self.junit.zip(junit) {
            let name = |index: usize| self.scenarios[index].scenario.name.as_str();
            let passed = tallies.iter().filter(|(_, tally)| tally.pass > 0);
            let passed: Vec<(&str, u64, f64)> =
                passed.map(|(index, it)| (name(*index), it.pass, it.cpu_seconds)).collect();
            let written = file.write_all(junit::to_xml(&passed, &findings, unkept).as_bytes());
            if let Err(source) = written.and_then(|()| file.flush()) {
                return Ok(Err(RunError::Unwritable { path: path.into(), source }));
            }
        }
        let sum = Tally::sum(tallies.values());
        let written = match self.json {
            // The objects of the runs cannot say why the sweep as a whole fails.
            true => unkept.map_or(Ok(()), |reason| {
                writeln!(err, "error: {reason}; run without --json for details")
            }),
            false => self.write_summary(out, &tallies, &findings, (&unreached, &combinations)),
        };
        let exit = match (sum.fail, sum.invalid) {
            _ if unkept.is_some() => Exit::Violated,
            (1.., _) => Exit::Violated,
            (0, 1..) => Exit::NoVerdict,
            (0, 0) => Exit::Holds,
        };
        exit.after(written).map(Ok)
    }

    /// What is wrong with the sweep as a whole.
    fn unkept(&self, tallies: &BTreeMap<usize, Tally>, unreached: &[&str]) -> Option<&'static str> {
        if self.check_heals && tallies.values().any(Tally::is_slow) {
            return Some("the first write after a heal takes too long");
        }
        if tallies.values().any(Tally::misses_its_failpoints) {
            return Some("a scenario never reached a failpoint of its `run.reach`");
        }
        (self.check_marks && !unreached.is_empty()).then_some("some failpoints were never reached")
    }

    fn progress(&self, done: u64, findings: &[Report], spent: Duration) -> String {
        let by_seeds: f64 =
            spent.as_secs_f64() * (self.seeds.end - self.seeds.start - done) as f64 / done as f64;
        let by_limit: f64 =
            self.limit.map_or(f64::MAX, |limit| limit.saturating_sub(spent).as_secs_f64());
        let left: u64 = by_seeds.min(by_limit) as u64;
        let failed: usize =
            findings.iter().filter(|report| report.verdict == Verdict::Fail).count();
        format!("progress    {done} seeds, {failed} failed, {} min {} s left", left / 60, left % 60)
    }

    fn write_summary(
        &self,
        out: &mut dyn Write,
        tallies: &BTreeMap<usize, Tally>,
        findings: &[Report],
        (unreached, combinations): (&[&str], &Combinations),
    ) -> io::Result<()> {
        let sum = Tally::sum(tallies.values());
        let Range { start, end } = self.seeds;
        let scenarios = self.scenarios.len();
        writeln!(
            out,
            "swept       seeds {start}..{end} over {scenarios} scenarios, {} at a time",
            self.slots
        )?;
        if let Some(left_out) = scenarios.checked_sub(tallies.len()).filter(|count| *count > 0) {
            writeln!(out, "not run     {left_out} scenarios, for which there are too few seeds")?;
        }
        for (index, tally) in tallies.iter().take(SCENARIOS_MAX) {
            let name = &self.scenarios[*index].scenario.name;
            let Tally { pass, fail, invalid, .. } = tally;
            writeln!(out, "  {name:<20} {pass:>6} pass {fail:>6} fail {invalid:>6} invalid")?;
        }
        if scenarios > 1 {
            let Tally { pass, fail, invalid, .. } = sum;
            writeln!(out, "  {:<20} {pass:>6} pass {fail:>6} fail {invalid:>6} invalid", "all")?;
        }
        writeln!(
            out,
            "time        {:.0} simulated seconds in {:.1} s of CPU time",
            sum.sim_seconds, sum.cpu_seconds
        )?;
        if !unreached.is_empty() {
            writeln!(out, "unreached   {}", unreached.join(", "))?;
        }
        for (index, tally) in tallies.iter().filter(|(_, tally)| !tally.missed.is_empty()) {
            let name = &self.scenarios[*index].scenario.name;
            writeln!(out, "  {name:<20} never reached {}", tally.missed.join(", "))?;
        }
        combinations.write(out, self.lists_combinations)?;
        self.write_heals(out, tallies)?;
        self.write_deadlocks(out, tallies)?;
        let mut causes: BTreeMap<(String, Vec<&str>), (usize, &Report, &Check)> = BTreeMap::new();
        for (report, check) in findings.iter().filter_map(|it| Some((it, it.first_finding()?))) {
            causes.entry(cause(check)).or_insert((0, report, check)).0 += 1;
        }
        let mut worst: Vec<(usize, &Report, &Check)> = causes.into_values().collect();
        worst.sort_by_key(|(count, report, _)| {
            (report.verdict != Verdict::Fail, Reverse(*count), report.seed)
        });
        for (count, Report { seed, scenario, .. }, check) in worst.iter().take(CAUSES_MAX) {
            writeln!(
                out,
                "  {count} like seed {seed} {scenario}: {}: {}",
                check.name,
                shortened(&check.detail)
            )?;
        }
        if worst.len() > CAUSES_MAX {
            writeln!(out, "  and {} more causes", worst.len() - CAUSES_MAX)?;
        }
        if let Some((_, first, _)) = worst.first() {
            let verdict = if first.verdict == Verdict::Fail {
                "FAIL"
            } else {
                "invalid: some runs prove nothing"
            };
            writeln!(out, "verdict     {verdict}")?;
            writeln!(out, "seed        {}\nscenario    {}", first.seed, first.scenario)?;
            if first.verdict == Verdict::Fail {
                writeln!(out, "next        {}", self.job(first.seed).shrink_command())?;
            }
            writeln!(out, "rerun       {}", first.reproduce)
        } else if let Some(unkept) = self.unkept(tallies, unreached) {
            writeln!(out, "verdict     FAIL: {unkept}")
        } else {
            writeln!(out, "verdict     pass")?;
            writeln!(out, "next        the same with --seeds {end}..{}", end + (end - start))
        }
    }

    fn write_heals(&self, out: &mut dyn Write, tallies: &BTreeMap<usize, Tally>) -> io::Result<()> {
        let with_heals = tallies.iter().filter_map(|(index, tally)| {
            Some((index, tally, FirstWrites::of(&tally.first_writes_ms)?))
        });
        for (index, tally, times) in with_heals.take(SCENARIOS_MAX) {
            let name = &self.scenarios[*index].scenario.name;
            writeln!(out, "  {name:<20} {}", times.in_words(tally.first_write_bound_ms))?;
        }
        Ok(())
    }

    fn write_deadlocks(
        &self,
        out: &mut dyn Write,
        tallies: &BTreeMap<usize, Tally>,
    ) -> io::Result<()> {
        let words = |(index, tally): (&usize, &Tally)| {
            Some((*index, deadlocks_in_words(&tally.deadlocks_ms, &tally.deadlocks_calm_ms)?))
        };
        for (index, words) in tallies.iter().filter_map(words).take(SCENARIOS_MAX) {
            let name = &self.scenarios[index].scenario.name;
            writeln!(out, "  {name:<20} {words}")?;
        }
        Ok(())
    }
}
