//! The story of a failure: the chain of events that led to it, short enough for one screen.
//!
//! Following messages backwards explains little, because heartbeats make everything the cause of everything. So the
//! story has faults, changes of leaders, the deeds that the system names, and operations. Of these it keeps those that
//! share a *name* with the words of the failed checks: a word with a letter and a digit, such as `s2` or `k17`.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use serde::Serialize;

use super::film::Film;
use crate::check::Check;
use crate::process::ProcessId;

/// Rows of text that fit on the first screen beside the violation, and the characters of one.
const ROWS_MAX: usize = 30;
const ROW_CHARS: usize = 64;
/// Lines that faults get in any case.
const FAULTS_MIN: usize = 8;

/// Sorts of lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Sort {
    Fault,
    Lead,
    Deed,
    Operation,
    /// An operation of the liveness phase.
    Last,
    Violation,
}

/// A line of the story.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Line {
    pub(super) at: u64,
    pub(super) sort: Sort,
    pub(super) words: String,
}

#[derive(Debug, Serialize)]
pub(super) struct Story {
    /// The time on which the page opens.
    at: u64,
    /// The processes concerned.
    nodes: Vec<String>,
    /// The names in the words of the checks.
    names: BTreeSet<String>,
    lines: Vec<Line>,
    /// The number of further lines that would belong to it.
    left_out: usize,
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|char: char| !char.is_alphanumeric() && char != '-')
}

fn names(text: &str) -> impl Iterator<Item = &str> {
    let is_name = |word: &&str| {
        word.starts_with(char::is_alphabetic) && word.contains(|it: char| it.is_ascii_digit())
    };
    words(text).filter(is_name).filter(|word| ProcessId::named(word).is_none())
}

/// The time in the words of a check that begin like "at 1.5 s", or the end of a period like "20 to 30 s".
fn time_of(check: &Check) -> Option<u64> {
    let (head, _) = check.detail.split_once(" s")?;
    let period = head.split_once(" to ").filter(|(from, _)| from.parse::<f64>().is_ok());
    let seconds: f64 = head.strip_prefix("at ").or_else(|| Some(period?.1))?.parse().ok()?;
    // The time was rounded, and the events of its step belong to it.
    Some((seconds * 1e9) as u64 + 1_000)
}

pub(super) fn tell(film: &Film, failed: &[&Check]) -> Story {
    let stated: Option<u64> = failed.first().and_then(|check| time_of(check));
    let until: u64 = stated.unwrap_or(film.end);
    let open = film.calls.iter().map(|((client, _), (_, at, call))| Line {
        at: *at,
        sort: Sort::Operation,
        words: format!("{client} {call} → no response yet"),
    });
    let mut lines: Vec<Line> =
        film.lines.iter().cloned().chain(open).filter(|it| it.at <= until).collect();
    let named: BTreeSet<String> =
        failed.first().iter().flat_map(|it| names(&it.detail)).map(Into::into).collect();
    let is_named = |line: &Line| names(&line.words).any(|name| named.contains(name));
    let is_of_work: bool = lines.iter().any(|line| line.sort == Sort::Operation && is_named(line));
    let has_named_lead: bool = lines.iter().any(|line| line.sort == Sort::Lead && is_named(line));
    lines.retain(|line| match line.sort {
        Sort::Deed => named.is_empty() || is_named(line),
        Sort::Lead => !has_named_lead || is_named(line),
        Sort::Last => !is_of_work || is_named(line),
        _ => true,
    });
    lines.sort_by_key(|line| line.at);
    // A check of the whole history knows no time. The end of the work that it names comes nearest.
    let is_timeless: bool = stated.is_none() && film.culprit.is_none() && is_of_work;
    let (mut at, mut end): (u64, u64) = (until, until);
    if let Some(last) =
        lines.iter().rfind(|line| line.sort == Sort::Operation).filter(|_| is_timeless)
    {
        at = last.at;
        end = lines.iter().filter(|line| is_named(line)).fold(at, |end, line| end.max(line.at));
        lines.retain(|line| line.at <= end);
    }
    let left_out: usize = shorten(&mut lines, is_named);
    for (number, check) in failed.iter().enumerate() {
        if let Some(at) =
            time_of(check).or_else(|| (number == 0).then_some(end)).filter(|it| *it <= end)
        {
            let words: &str = check.detail.lines().next().unwrap_or_default();
            lines.push(Line {
                at,
                sort: Sort::Violation,
                words: format!("{}: {words}", check.name),
            });
        }
    }
    lines.sort_by_key(|line| line.at);
    Story { at, nodes: nodes(film, failed, &lines), names: named, lines, left_out }
}

/// Keeps the lines that matter most, and returns the number of the others.
fn shorten(lines: &mut Vec<Line>, is_named: impl Fn(&Line) -> bool) -> usize {
    let mut fault_count: usize = 0;
    let mut rank = |line: &Line| {
        fault_count += usize::from(line.sort == Sort::Fault);
        match line.sort {
            Sort::Fault if fault_count <= FAULTS_MIN => 0,
            _ if is_named(line) => 1,
            Sort::Fault | Sort::Lead => 2,
            _ => 3,
        }
    };
    let mut ranked: Vec<(u8, Reverse<usize>)> =
        lines.iter().enumerate().rev().map(|(index, line)| (rank(line), Reverse(index))).collect();
    ranked.sort_unstable();
    let mut rows: usize = 0;
    let fits = |index: &usize| {
        rows += lines[*index].words.chars().count().div_ceil(ROW_CHARS);
        rows <= ROWS_MAX
    };
    let kept: BTreeSet<usize> = ranked.iter().map(|(_, index)| index.0).take_while(fits).collect();
    *lines = kept.into_iter().map(|index| lines[index].clone()).collect();
    ranked.len() - lines.len()
}

/// Those that the checks name or whose step failed; else all of the story.
fn nodes(film: &Film, failed: &[&Check], lines: &[Line]) -> Vec<String> {
    let told = failed.iter().flat_map(|check| words(&check.detail)).filter_map(ProcessId::named);
    let mut nodes: BTreeSet<ProcessId> = told.chain(film.culprit).collect();
    if nodes.is_empty() && !failed.is_empty() {
        nodes =
            lines.iter().flat_map(|line| words(&line.words)).filter_map(ProcessId::named).collect();
    }
    nodes.iter().map(ToString::to_string).collect()
}
