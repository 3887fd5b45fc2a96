//! The story of a failure: the chain of events that led to it, short enough for one screen.
//!
//! Following messages backwards explains little, because heartbeats make everything the cause of everything. So the
//! story has faults, changes of leaders, the deeds that the system names, and operations. Of these it keeps those that
//! share a *name* with the words of the failed checks: a word with a letter and a digit, such as `s2` or `k17`.
//! If the checks mention [keys](crate::Outbox::show_keys), the operations are those on these keys, writes first, and
//! the administrative calls.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use serde::Serialize;

use super::film::Film;
use crate::check::Check;
use crate::fault::FaultKind;
use crate::process::ProcessId;

/// Rows of text that fit on the first screen beside the violation, and the characters of one.
const ROWS_MAX: usize = 30;
const ROW_CHARS: usize = 64;
/// Lines that faults get in any case.
const FAULTS_MIN: usize = 8;
/// The last calls of a client that has found the violation, which are shown in any case.
const LAST_CALLS: usize = 2;

/// What a call does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CallKind {
    /// It changes nothing.
    Read,
    /// It may change its keys.
    Write,
    /// It changes settings, a schema or the cluster, and so may affect any key.
    Administrative,
}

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
    /// For a call, if its client has told them.
    #[serde(skip)]
    pub(super) kind: Option<CallKind>,
    #[serde(skip)]
    pub(super) keys: Vec<String>,
}

impl Line {
    pub(super) fn new(at: u64, sort: Sort, words: String) -> Self {
        Self { at, sort, words, kind: None, keys: Vec::new() }
    }

    /// Returns true for the fault of a single message. A run may have thousands, and few of them matter.
    fn is_message_fault(&self) -> bool {
        let kinds = [FaultKind::Loss, FaultKind::Duplicate, FaultKind::Reorder];
        self.sort == Sort::Fault && kinds.iter().any(|kind| self.words.starts_with(kind.name()))
    }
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

/// Returns true if `key` is in `text`, and not just as a part of a longer word.
fn mentions(text: &str, key: &str) -> bool {
    let continues = |char: char| char.is_alphanumeric() || char == '-' || char == '_';
    text.match_indices(key).any(|(at, _)| {
        !text[..at].ends_with(continues) && !text[at + key.len()..].starts_with(continues)
    })
}

/// The keys of calls that a check mentions.
fn keys_of(check: &Check, lines: &[Line]) -> BTreeSet<String> {
    let all: BTreeSet<&String> = lines.iter().flat_map(|line| &line.keys).collect();
    all.into_iter().filter(|key| !key.is_empty() && mentions(&check.detail, key)).cloned().collect()
}

pub(super) fn tell(film: &Film, failed: &[&Check]) -> Story {
    let stated: Option<u64> = failed.first().and_then(|check| check.time());
    let until: u64 = stated.unwrap_or(film.end);
    let open = film.calls.values().map(|(_, call)| Line {
        words: format!("{} → no response yet", call.words),
        ..call.clone()
    });
    let mut lines: Vec<Line> =
        film.lines.iter().cloned().chain(open).filter(|it| it.at <= until).collect();
    let named: BTreeSet<String> =
        failed.first().iter().flat_map(|it| names(&it.detail)).map(Into::into).collect();
    let keys: BTreeSet<String> = failed.first().map(|it| keys_of(it, &lines)).unwrap_or_default();
    let is_named = |line: &Line| match line.kind {
        Some(CallKind::Administrative) if !keys.is_empty() => true,
        Some(_) if !keys.is_empty() => line.keys.iter().any(|key| keys.contains(key)),
        _ => names(&line.words).any(|name| named.contains(name)),
    };
    // A client that checks its own responses has just received the wrong one.
    let culprit: Option<String> = film.culprit.map(|process| format!("{process} "));
    let is_culprits = |line: &&Line| {
        line.kind.is_some() && culprit.as_ref().is_some_and(|name| line.words.starts_with(name))
    };
    let last_calls: Vec<Line> =
        film.lines.iter().rev().filter(is_culprits).take(LAST_CALLS).cloned().collect();
    let is_of_work: bool = lines.iter().any(|line| line.sort == Sort::Operation && is_named(line));
    let has_named_lead: bool = lines.iter().any(|line| line.sort == Sort::Lead && is_named(line));
    lines.retain(|line| match line.sort {
        _ if last_calls.contains(line) => true,
        _ if line.kind.is_some() && !keys.is_empty() => is_named(line),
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
    let left_out: usize = shorten(&mut lines, &last_calls, is_named);
    for (number, check) in failed.iter().enumerate() {
        if let Some(at) =
            check.time().or_else(|| (number == 0).then_some(end)).filter(|it| *it <= end)
        {
            let words: &str = check.detail.lines().next().unwrap_or_default();
            lines.push(Line::new(at, Sort::Violation, format!("{}: {words}", check.name)));
        }
    }
    lines.sort_by_key(|line| line.at);
    Story { at, nodes: nodes(film, failed, &lines), names: named, lines, left_out }
}

/// Keeps the lines that matter most, and returns the number of the others.
fn shorten(lines: &mut Vec<Line>, last_calls: &[Line], is_named: impl Fn(&Line) -> bool) -> usize {
    let mut fault_count: usize = 0;
    let mut rank = |line: &Line| {
        fault_count += usize::from(line.sort == Sort::Fault && !line.is_message_fault());
        match line.sort {
            _ if line.is_message_fault() => 4,
            _ if last_calls.contains(line) => 0,
            Sort::Fault if fault_count <= FAULTS_MIN => 0,
            _ if is_named(line) => 1 + u8::from(line.kind == Some(CallKind::Read)),
            Sort::Fault | Sort::Lead => 3,
            _ => 5,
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::{FaultEdge, FaultEvent};
    use crate::picture::Caption;

    #[test]
    fn the_story_has_the_writes_to_the_keys_of_the_check_up_to_its_time() {
        let (mut film, client) = (Film::new(1, |_, _, _| Caption::default()), ProcessId::Client(0));
        let calls = [
            (CallKind::Write, "user/1"),
            (CallKind::Write, "user/12"),
            (CallKind::Administrative, "drop"),
            (CallKind::Write, "user/1"),
        ];
        for (second, (kind, key)) in (1..).zip(calls) {
            let at: u64 = second * 1_000_000_000;
            film.on_call(at, client, second, key);
            film.on_keys(client, second, kind, vec![key.into()]);
            film.on_answer(at, client, second, "ok");
            // More lost messages than the story has room for.
            let (kind, edge) = (FaultKind::Loss, FaultEdge::Begins);
            let loss = FaultEvent { kind, edge, detail: "n1>c1".into() };
            (0..ROWS_MAX).for_each(|_| film.on_fault(at, kind.name(), &loss, false));
        }
        let story: Story = tell(&film, &[&Check::fail("sums", "at 3.5 s: \"user/1\" is wrong")]);
        let calls = story.lines.iter().filter(|line| line.sort == Sort::Operation);
        assert_eq!(
            Vec::from_iter(calls.map(|line| &line.words)),
            ["c1 user/1 → ok", "c1 drop → ok"]
        );
        assert_eq!(story.at / 1_000_000, 3_500);
    }
}
