//! Remarks about a history, beside its verdict.
//!
//! A reader understands every event, or reports the ones that it does not. Those are counted, and
//! the history is refused, unless the reader was told to leave them out. An event with two possible
//! meanings is a doubt: the rest may hold without it, but the verdict is then unknown.

use super::order::Observer;
use crate::parse::ParseError;
use crate::timeline::Timeline;

/// Limit of the lines that are named as not understood.
const LINES_MAX: usize = 5;

/// Remarks about a history, beside its verdict.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Remarks {
    /// Parts that were not checked: the rest holds, but the whole may not.
    pub(crate) doubts: Vec<String>,
    /// Assumptions, and parts that were left out.
    pub(crate) notes: Vec<String>,
    /// True if the times of the transactions are unknown, except for the order within each session.
    pub(crate) is_timeless: bool,
    /// True if there was any event, be it one of the nemesis.
    pub(crate) has_events: bool,
    pub(crate) timeline: Timeline,
}

/// The remarks of a reader in the making.
#[derive(Debug, Default)]
pub(super) struct Account {
    /// True to leave out text that is not understood, and read the rest.
    skips: bool,
    /// The first expectation that was not met.
    first: Option<ParseError>,
    /// The first lines of those that are not understood.
    lines: Vec<usize>,
    /// Number of events that are not understood.
    count: usize,
    pub(super) remarks: Remarks,
    pub(super) order: Observer,
    /// If several files are read as one text: the name of each, and the number of lines before it.
    pub(super) files: Vec<(String, usize)>,
}

impl Account {
    pub(super) fn new(skips: bool) -> Self {
        Self { skips, ..Self::default() }
    }

    /// An event is not understood.
    pub(super) fn miss(&mut self, error: ParseError) {
        self.count += 1;
        if self.lines.len() < LINES_MAX && self.lines.last() != Some(&error.line) {
            self.lines.push(error.line);
        }
        self.first.get_or_insert(error);
    }

    /// Records the error of a line that is not understood.
    pub(super) fn take(&mut self, read: Result<(), ParseError>) {
        if let Err(error) = read {
            self.miss(error);
        }
    }

    /// Something was not checked, although it was understood.
    pub(super) fn doubt(&mut self, doubt: String) {
        match self.skips {
            true => self.remarks.notes.push(doubt),
            false => self.remarks.doubts.push(doubt),
        }
    }

    /// Something was taken for granted.
    pub(super) fn note(&mut self, note: String) {
        self.remarks.notes.push(note);
    }

    /// A line of the whole text as a line of its file, with that file's name if there are several.
    pub(super) fn locate(&self, line: usize) -> (usize, String) {
        match self.files.iter().rfind(|(_, before)| *before < line) {
            Some((name, before)) => (line - before, format!("{} of {name}", line - before)),
            None => (line, line.to_string()),
        }
    }

    /// The remarks, or the place of the first text that is not understood, with the number of
    /// further ones.
    pub(super) fn finish(mut self) -> Result<Remarks, ParseError> {
        let Some(ParseError { line, column, expected }) = self.first.take() else {
            return Ok(self.remarks);
        };
        let (events, are) = if self.count == 1 { ("event", "is") } else { ("events", "are") };
        let more = if self.lines.len() == LINES_MAX { ", .." } else { "" };
        let lines: Vec<_> = self.lines.iter().map(|line| self.locate(*line).1).collect();
        let (count, lines) = (self.count, format!("{}{more}", lines.join(", ")));
        if self.skips {
            let what =
                format!("{count} {events} left out that {are} not understood (line {lines})");
            self.remarks.notes.push(format!("{what}: {expected}"));
            return Ok(self.remarks);
        }
        let what = format!("not checked, as {count} {events} {are} not understood (line {lines})");
        let line = self.locate(line).0;
        Err(ParseError { line, column, expected: format!("{expected}; {what}") })
    }
}
