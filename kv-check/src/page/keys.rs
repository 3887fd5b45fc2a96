//! The page of a history of keys.

use std::collections::{BTreeMap, BTreeSet};

use super::bars::{Bar, Run};
use super::{GROUPS_MAX, Group, Page, headline};
use crate::explain::{is_initial, view};
use crate::history::History;
use crate::operation::{self, Operation, Outcome};
use crate::reason;
use crate::report::{KeyViolation, Report};
use crate::timeline::Timeline;

/// The page for a check of the history.
pub(super) fn page(history: &History, report: &Report, text: &str, timeline: &Timeline) -> Page {
    // A history that is not well-formed has no operations; the report explains that.
    let keys = operation::pair(history).unwrap_or_default().keys;
    let by_key: BTreeMap<&str, Vec<Operation<'_>>> = keys.into_iter().collect();
    let violated = report.violations.iter().map(|violation| violation.key.as_str());
    let others = report.undecided.iter().map(String::as_str).chain(by_key.keys().copied());
    let mut listed = BTreeSet::new();
    let names: Vec<&str> = violated.chain(others).filter(|key| listed.insert(*key)).collect();
    let groups = names.iter().take(GROUPS_MAX);
    let groups: Vec<_> = groups.map(|key| group(history, report, key, &by_key, timeline)).collect();

    let mut summary: Vec<String> =
        text.lines().take_while(|line| !line.is_empty()).map(str::to_owned).collect();
    summary.retain(|line| !line.starts_with("verdict:"));
    if names.len() > groups.len() {
        summary.push(format!("Of {} keys, {} are listed here.", names.len(), groups.len()));
    }
    Page {
        headline: headline(report.verdict, "Linearizability"),
        verdict: report.verdict,
        summary,

        unit: "event",

        groups,
        ..Page::default()
    }
}

fn group(
    history: &History,
    report: &Report,
    key: &str,
    by_key: &BTreeMap<&str, Vec<Operation<'_>>>,
    timeline: &Timeline,
) -> Group {
    let violation = report.violations.iter().find(|violation| violation.key == key);
    let is_undecided = report.undecided.iter().any(|undecided| undecided == key);
    let window: BTreeSet<u64> = violation
        .map(|violation| violation.window.iter().map(|view| view.index).collect())
        .unwrap_or_default();
    let order = report.witness.get(key).map(Vec::as_slice).unwrap_or_default();
    let index = |operation: &Operation<'_>| history.events[operation.invoked()].index;
    let invented = history.invented();
    let is_invented = |at: &u64| *at < invented;
    let real = order.iter().copied().filter(|at| !is_invented(at));
    let mut positions: BTreeMap<u64, usize> = BTreeMap::new();
    positions.extend(real.zip(0..));
    let shown = by_key[key].iter().filter(|operation| !is_initial(history, operation));
    let runs = shown.map(|operation| {
        let view = view(history, operation);
        let is_known = !matches!(operation.outcome(), Outcome::Unknown);
        Run {
            process: Some(view.process),
            bar: Bar {
                lane: 0,
                begin: operation.invoked() as u64 - invented,
                end: operation
                    .completed()
                    .filter(|_| is_known)
                    .map(|event| event as u64 - invented),
                begin_time: view.invoked_ns,
                end_time: view.completed_ns,
                text: view.operation,
                result: view.result,
                outcome: outcome(operation.outcome()),
                window: window.contains(&view.index),
                culprit: violation.is_some_and(|violation| violation.culprit.index == view.index),
                position: positions.get(&index(operation)).copied(),
            },
        }
    });
    let (mark, sentences) = match violation {
        Some(violation) => ("\u{2717} ", sentences(violation)),
        None if is_undecided => ("? ", vec![super::undecided(report.verdict, "key")]),
        None if order.is_empty() => ("\u{2713} ", Vec::new()),
        None => {
            ("\u{2713} ", vec!["An order of all its operations was found and replayed.".to_owned()])
        }
    };
    let group = Group::new(format!("key {key:?}"), mark, sentences, runs.collect());
    let why = violation
        .and_then(|violation| Some(reason::explain(history, &by_key[key], violation, timeline)?.0));
    Group { why, ..group }
}

fn sentences(violation: &KeyViolation) -> Vec<String> {
    let KeyViolation { prefix, window, .. } = violation;
    let next =
        if violation.is_first { "the next one to complete" } else { "all up to the culprit" };
    let less = match violation.is_minimal {
        true => " Removing any one of them resolves the conflict.",
        false => " This set may not be minimal.",
    };
    let mut sentences = vec![
        format!(
            "The first {prefix} completed operations have a legal order, but none that includes {next}, \
             the culprit."
        ),
        match window.len() {
            1 => {
                "The marked operation cannot be linearized, regardless of other writes.".to_owned()
            }
            count => {
                format!(
                    "The {count} marked operations cannot be linearized, regardless of other writes.{less}"
                )
            }
        },
    ];
    sentences.split_off(usize::from(!violation.has_ordered_prefix()))
}

fn outcome(outcome: Outcome<'_>) -> &'static str {
    match outcome {
        Outcome::Ok(_) => "ok",
        Outcome::Failed => "failed",
        Outcome::Unknown => "unknown",
    }
}
