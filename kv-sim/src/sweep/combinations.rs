//! The pairs of a failpoint and a circumstance that a sweep has reached. Most missed bugs need two things to meet.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use crate::report::FullReport;

/// The most circumstances that the summary lists, and the most failpoints for each, unless all are asked for.
const SHOWN_MAX: usize = 5;

/// For each fault and each mode, the failpoints that were reached with it.
#[derive(Default)]
pub(super) struct Combinations {
    reached: BTreeSet<&'static str>,
    with: BTreeMap<String, BTreeSet<&'static str>>,
}

impl Combinations {
    pub(super) fn add(&mut self, full: &FullReport) {
        let marks = || full.report.measures.marks.keys().copied();
        self.reached.extend(marks());
        for (mark, fault) in &full.combinations {
            self.with.entry(format!("during {fault}")).or_default().insert(mark);
        }
        for mode in &full.modes {
            self.with.entry(format!("with {mode}")).or_default().extend(marks());
        }
    }

    /// Lists the pairs whose halves both occurred, but never together.
    pub(super) fn write(&self, out: &mut dyn Write, shows_all: bool) -> io::Result<()> {
        let missed = |(name, marks): (&String, &BTreeSet<&'static str>)| {
            (name.clone(), Vec::from_iter(self.reached.difference(marks).copied()))
        };
        let mut missed: Vec<(String, Vec<&str>)> = self.with.iter().map(missed).collect();
        missed.retain(|(_, marks)| !marks.is_empty());
        missed.sort_by_key(|(_, marks)| std::cmp::Reverse(marks.len()));
        let count: usize = missed.iter().map(|(_, marks)| marks.len()).sum();
        if count == 0 {
            return Ok(());
        }
        let total: usize = self.reached.len() * self.with.len();
        let hint: &str = if shows_all { "" } else { " (--combinations lists all)" };
        writeln!(
            out,
            "never met   {count} of {total} pairs of a failpoint and a fault or mode{hint}"
        )?;
        let most: usize = if shows_all { usize::MAX } else { SHOWN_MAX };
        for (name, marks) in missed.iter().take(most) {
            let more: &str = if marks.len() > most { ", …" } else { "" };
            writeln!(out, "  {name}: {}{more}", marks[..marks.len().min(most)].join(", "))?;
        }
        Ok(())
    }
}
