//! A finding in the terms of its history: with the names of clients, the times of the file, and the faults.

use crate::format::{Recorded, Recording};
use crate::history::History;
use crate::recording::{Finding, Objects};
use crate::report::{Report, Verdict, printable, shortened};
use crate::timeline::Timeline;
use crate::transactions::{NEVER, TxnHistory, TxnReport, name};
use crate::{operation, reason};

/// The most operations that a sentence names beside the culprit.
const NAMED_MAX: usize = 4;

impl Recording {
    /// The report of a check of this recording, which explains a violation in its last line.
    #[must_use]
    pub fn report(&self, finding: &Finding) -> String {
        let mut text = self.details(finding);
        text.extend(self.explain(finding).map(|sentence| format!("in short    {sentence}\n")));
        text
    }

    pub(crate) fn details(&self, finding: &Finding) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        match finding {
            Finding::Keys(report) => _ = report.write(&mut text, &self.1.timeline),
            Finding::Objects(objects) => _ = objects.write(&mut text, &self.1.timeline),
            finding => text = finding.to_string(),
        }
        text
    }

    /// One sentence about a violation, with the operations, their times and the preceding fault.
    #[must_use]
    pub fn explain(&self, finding: &Finding) -> Option<String> {
        let timeline = &self.1.timeline;
        let (sentence, end) = match (&self.0, finding) {
            _ if finding.verdict() != Verdict::Violated => return None,
            (Recorded::Keys(history), Finding::Keys(report)) => of_keys(history, report, timeline)?,
            (Recorded::Transactions(history), Finding::Transactions(report)) => {
                of_transactions(history, report, timeline)?
            }
            (_, Finding::Objects(objects)) => of_objects(objects, timeline)?,
            _ => return None,
        };
        Some(printable(&format!(
            "{}{}.",
            sentence.trim_end_matches('.'),
            timeline.fault_before(end)
        )))
    }

    /// The name of the client of each process number; empty if the history has only numbers.
    #[must_use]
    pub fn clients(&self) -> &[String] {
        &self.1.timeline.clients
    }
}

fn of_keys(history: &History, report: &Report, timeline: &Timeline) -> Option<(String, u64)> {
    let violation = report.violations.first()?;
    let keys = operation::pair(history).ok()?.keys;
    let (_, operations) = keys.iter().find(|(key, _)| *key == violation.key)?;
    let (sentence, end) = reason::explain(history, operations, violation, timeline)?;
    Some((format!("Key {}: {sentence}", shortened(&format!("{:?}", violation.key))), end))
}

fn of_objects(objects: &Objects, timeline: &Timeline) -> Option<(String, u64)> {
    let window = objects.windows.first()?;
    let culprit = window.calls.iter().find(|call| Some(call.index) == window.culprit)?;
    let others: Vec<_> = window.calls.iter().filter(|call| call.index != culprit.index).collect();
    let skipped = others.len().saturating_sub(NAMED_MAX);
    let mut named: Vec<String> =
        others[skipped..].iter().map(|call| window.line(call, timeline)).collect();
    named.extend((skipped > 0).then(|| format!("{skipped} earlier operations")));
    let last = window.line(culprit, timeline);
    let conflict = match named.is_empty() {
        true => format!("no order of the other operations explains {last}"),
        false => format!("{last} contradicts {}", named.join(" and ")),
    };
    let sentence = match window.special_reason() {
        Some(reason) => format!("{} ({conflict})", reason.trim_end_matches('.')),
        None => conflict,
    };
    Some((
        format!("In {}: {sentence}", shortened(&window.name)),
        culprit.completed.unwrap_or(culprit.index),
    ))
}

fn of_transactions(
    history: &TxnHistory,
    report: &TxnReport,
    timeline: &Timeline,
) -> Option<(String, u64)> {
    let anomaly = report.anomalies.iter().find(|anomaly| report.level.forbids(anomaly.kind))?;
    let mut sentence = anomaly.sentences[..anomaly.sentences.len().min(NAMED_MAX)].join("; ");
    if anomaly.sentences.len() > NAMED_MAX {
        sentence += "; and so on";
    }
    let mut places = anomaly.transactions.clone();
    places.sort_unstable();
    places.dedup();
    let mut times: Vec<String> = Vec::new();
    let mut end = 0;
    for place in places {
        let txn = history.transactions()[place];
        let (start, completed) =
            (u64::from(txn.invoked), (txn.completed != NEVER).then_some(txn.completed.into()));
        end = end.max(completed.unwrap_or(start));
        let period = timeline.period_at(start, completed).filter(|_| times.len() <= NAMED_MAX);
        times.extend(period.map(|period| format!("{} ran {period}", name(place as u32))));
    }
    if !times.is_empty() {
        sentence += &format!(" ({})", times.join(", "));
    }
    Some((format!("{}: {sentence}", anomaly.kind), end))
}
