//! The finding as one page for a browser.
//!
//! One file with everything in it: no other file, no network, and a policy in its head that forbids
//! both. The operations are bars along a line for each process; pointing at one colours those that
//! completed before it began, those that began after it completed, and those that ran beside it.
//! A violation's operations are marked, and listed below.
//!
//! # Limits of the drawing
//!
//! A picture of a million operations shows nothing, and no browser draws it. Of each key or object
//! at most [`BARS_MAX`] operations are drawn: those around what is marked, or else the first ones.
//! Keys are listed with the violated ones first, and no more of them than [`GROUPS_MAX`]. The page
//! says what it leaves out.
//!
//! # Foreign text
//!
//! Keys and values are anything. They are carried as JSON inside of a script element, with each `<`
//! as an escape so that no text can end that element, and the script puts them into the page as
//! text only.

mod bars;
mod keys;
mod objects;
mod transactions;

use std::collections::BTreeMap;
use std::io::{self, Write};

use serde::Serialize;

use crate::format::{Recorded, Recording};
use crate::recording::Finding;
use crate::report::Verdict;
use crate::timeline::Timeline;
use bars::Bar;

/// Limit of the operations that are drawn for a key or an object.
const BARS_MAX: usize = 400;

/// Limit of the keys or objects that are listed.
const GROUPS_MAX: usize = 40;

const TEMPLATE: &str = include_str!("template.html");
const SCRIPT: &str = include_str!("page.js");

/// All that the page shows.
#[derive(Debug, Serialize)]
struct Page {
    /// The verdict in one line.
    headline: String,
    /// `holds`, `violated` or `unknown`.
    verdict: Verdict,
    /// The violation in one sentence.
    explanation: Option<String>,
    /// The input, and the methods of deciding.
    summary: Vec<String>,
    /// True if events have times, beside their order.
    timed: bool,
    /// The times of some positions, if the history has its own notation for them.
    labels: BTreeMap<u64, String>,
    /// Unit of the positions: an `event`, or a `line` of the file.
    unit: &'static str,
    faults: Vec<Fault>,
    groups: Vec<Group>,
}

/// A fault, from one event to another.
#[derive(Debug, Serialize)]
struct Fault {
    kind: String,
    begin: u64,
    /// The event that ended it, if one did.
    end: Option<u64>,
}

/// One key or object.
#[derive(Debug, Serialize)]
struct Group {
    name: String,
    /// Mark before the name in the list.
    mark: &'static str,
    /// The reason why the marked operations exclude each other.
    why: Option<String>,
    /// The result, and a note about operations that are not drawn.
    sentences: Vec<String>,
    /// Caption of the marked operations.
    caption: &'static str,
    /// The names of the processes.
    lanes: Vec<String>,
    bars: Vec<Bar>,
    cycles: Vec<Cycle>,
}

/// Transactions of which each must come before the next one, and the last before the first.
#[derive(Debug, Serialize)]
struct Cycle {
    title: String,
    sentences: Vec<String>,
    nodes: Vec<String>,
}

impl Recording {
    /// Writes the page for a check of this recording.
    ///
    /// # Errors
    /// The error of `out`; what was written before it stays written.
    pub fn write_page(&self, finding: &Finding, mut out: impl Write) -> io::Result<()> {
        let (text, timeline) = (self.details(finding), &self.1.timeline);
        let mut page = match (&self.0, finding) {
            (Recorded::Keys(history), Finding::Keys(report)) => {
                keys::page(history, report, &text, timeline)
            }
            (Recorded::Transactions(history), Finding::Transactions(report)) => {
                transactions::page(history, report)
            }
            (recorded, finding) => objects::page(recorded, finding, &text),
        };
        page.add(timeline);
        page.explanation = self.explain(finding);
        page.summary.extend(self.remarks());
        // Outside of texts JSON has no `<`.
        let data = serde_json::to_string(&page)?.replace('<', "\\u003c");
        let (before, rest) =
            TEMPLATE.split_once("@DATA@").expect("the template has a place for it");
        let (between, after) = rest.split_once("@SCRIPT@").expect("and for the script");
        for part in [before, &data, between, SCRIPT, after] {
            out.write_all(part.as_bytes())?;
        }
        out.flush()
    }
}

impl Default for Page {
    fn default() -> Self {
        let (headline, explanation, summary, timed, labels, faults, groups) = Default::default();
        let (verdict, unit) = (Verdict::Unknown, "event");
        Self { headline, verdict, explanation, summary, timed, labels, unit, faults, groups }
    }
}

impl Page {
    /// Adds the times, the faults and the names of clients.
    fn add(&mut self, timeline: &Timeline) {
        self.timed = timeline.is_timed();
        for fault in &timeline.faults {
            self.faults.push(Fault {
                kind: fault.name.clone(),
                begin: fault.begin,
                end: fault.end,
            });
        }
        for group in &mut self.groups {
            for lane in &mut group.lanes {
                if let Some(process) =
                    lane.strip_prefix("process ").and_then(|number| number.parse().ok())
                {
                    *lane = timeline.client(process);
                }
            }
            for bar in group.bars.iter_mut().filter(|_| timeline.is_timed()) {
                bar.begin_time = timeline.time(bar.begin).unwrap_or(0);
                bar.end_time = bar.end.and_then(|end| timeline.time(end));
                let moments =
                    [(bar.begin, bar.begin_time)].into_iter().chain(bar.end.zip(bar.end_time));
                let labels = moments.map(|(position, time)| (position, timeline.show(time)));
                self.labels.extend(labels.filter(|_| timeline.has_own_notation()));
            }
        }
    }
}

/// Why a key or an object has no verdict of its own.
fn undecided(verdict: Verdict, what: &str) -> String {
    match verdict {
        Verdict::Violated => format!("This {what} was skipped, because the verdict is known."),
        Verdict::Holds | Verdict::Unknown => format!("The search budget ran out on this {what}."),
    }
}

/// The verdict in one line.
fn headline(verdict: Verdict, what: &str) -> String {
    match verdict {
        Verdict::Holds => format!("{what} holds"),
        Verdict::Violated => format!("{what} is VIOLATED"),
        Verdict::Unknown => format!("{what}: unknown"),
    }
}
