//! Jepsen's events as lines: those of `history.txt` and those in its logs.
//!
//! ```text
//! 0   :invoke :read   nil
//! INFO  jepsen.util - 0 :invoke :read nil
//! INFO [2021-02-08 11:17:57,842] jepsen worker 0 - jepsen.util 0  :invoke :read  nil
//! 2025-01-20 12:08:03,850{GMT} INFO [jepsen worker 0] jepsen.util: 0 :fail :cas [1 2] :conn-closed
//! ```
//!
//! Behind the value there may be an error. Other lines of a log are skipped, unless they look like
//! events.

use std::iter::Enumerate;
use std::str;

use super::edn::{Edn, Reader};
use super::edn_events::{EdnEvent, Missed, NOTHING};
use super::events::{KINDS, at_line, kind_of};
use crate::parse::ParseError;

/// The part of Jepsen that logs events.
const LOGGER: &str = "jepsen.util";

/// The events of a text that has them in lines.
#[derive(Debug)]
pub(super) struct Lines<'t> {
    lines: Enumerate<str::Lines<'t>>,
    is_log: bool,
    /// Number of events that were read.
    count: usize,
}

/// The words of an event: the process, the type, the name of the operation, and the rest.
#[derive(Debug, Clone, Copy)]
struct Words<'t> {
    process: &'t str,
    kind: &'t str,
    f: &'t str,
    rest: &'t str,
}

impl<'t> Words<'t> {
    fn of(line: &'t str) -> Self {
        let word = |text: &'t str| match text.trim_start().split_once(char::is_whitespace) {
            Some((word, rest)) => (word, rest),
            None => (text.trim_start(), ""),
        };
        let (process, rest) = word(line);
        let (kind, rest) = word(rest);
        let (f, rest) = word(rest);
        Self { process, kind, f, rest: rest.trim() }
    }

    fn is_of_nemesis(&self) -> bool {
        matches!(self.process, ":nemesis" | "nemesis")
    }

    fn has_process(&self) -> bool {
        self.is_of_nemesis() || self.process.parse::<u64>().is_ok()
    }

    fn has_kind(&self) -> bool {
        self.kind.strip_prefix(':').is_some_and(|kind| kind_of(kind).is_some())
    }

    /// Returns true if this is meant to be an event, if maybe misspelt.
    fn is_event(&self) -> bool {
        (self.has_process() && self.kind.starts_with(':')) || self.has_kind()
    }
}

/// The event part of a line from the logger of events.
fn logged(line: &str) -> Option<&str> {
    // A search for a byte starts much faster than one for a text.
    let mut starts = memchr::memchr_iter(b'j', line.as_bytes());
    let rest = starts.find_map(|start| line[start..].strip_prefix(LOGGER))?.trim_start();
    Some(rest.strip_prefix([':', '-']).unwrap_or(rest))
}

/// Returns true if a line has an event anywhere, from any logger.
fn tells_of_event(line: &str) -> bool {
    let words: Vec<_> = line.split_whitespace().collect();
    let is_event = |words: &[&str]| {
        let (process, kind, f) = (words[0], words[1], words[2]);
        let words = Words { process, kind, f, rest: "" };
        words.has_process() && words.has_kind() && f.starts_with(':')
    };
    words.windows(3).any(is_event)
}

/// Returns true if a line is an event by itself, as in `history.txt`.
pub(super) fn is_bare_event(line: &str) -> bool {
    let words = Words::of(line);
    words.has_process() && words.has_kind() && words.f.starts_with(':')
}

/// Returns true if a text is a log with events.
pub(super) fn is_log(text: &str) -> bool {
    let first = text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default();
    // Texts in other formats begin otherwise, and are not read to the end for this.
    let is_prose = first.trim_start().starts_with(char::is_alphanumeric);
    let is_event = |line: &str| line.contains(LOGGER) && tells_of_event(line);
    is_prose && !is_bare_event(first) && text.lines().any(is_event)
}

/// Returns true if events are logged as by the first versions of Jepsen, without a time and a
/// thread.
pub(super) fn is_old_log(text: &str) -> bool {
    let first = text.lines().find(|line| line.contains(LOGGER) && tells_of_event(line));
    first.is_some_and(|line| {
        let rest = line.trim_start().trim_start_matches(char::is_uppercase);
        rest.trim_start()
            .strip_prefix(LOGGER)
            .is_some_and(|rest| rest.trim_start().starts_with('-'))
    })
}

impl<'t> Lines<'t> {
    /// The events of a text, if it has them in lines.
    pub(super) fn of(text: &'t str) -> Option<Self> {
        let first = text.lines().find(|line| !line.trim().is_empty())?;
        let is_log = !is_bare_event(first);
        let is_it = !is_log || self::is_log(text);
        is_it.then(|| Self { lines: text.lines().enumerate(), is_log, count: 0 })
    }

    /// The event in a line, if it has one.
    fn event(&mut self, number: usize, line: &'t str) -> Result<Option<EdnEvent<'t>>, Missed> {
        let missed = |process: Option<u64>| move |error: ParseError| Missed { error, process };
        let words = match (self.is_log, logged(line).map(Words::of)) {
            _ if line.trim().is_empty() => return Ok(None),
            (false, _) => Words::of(line),
            (true, Some(words)) if words.is_event() => words,
            (true, _) if !tells_of_event(line) => return Ok(None),
            (true, _) => {
                let what = "expected a line like 'INFO jepsen.util - 0 :invoke :read nil'";
                return Err(missed(None)(at_line(number, what.to_owned())));
            }
        };
        let index = self.count;
        self.count += 1;
        if words.is_of_nemesis() {
            let f = words.f.trim_start_matches(':');
            return Ok(Some(EdnEvent { line: number, index, f, is_fault: true, ..NOTHING }));
        }
        let process = words.process.parse().map_err(|_| {
            let what = format!("expected the number of a process; found {}", words.process);
            missed(None)(at_line(number, what))
        })?;
        let event = words.event(number, index, process).map_err(missed(Some(process)))?;
        Ok(Some(event))
    }
}

impl<'t> Words<'t> {
    fn event(self, line: usize, index: usize, process: u64) -> Result<EdnEvent<'t>, ParseError> {
        let kind = self.kind.strip_prefix(':').and_then(kind_of);
        let other = || at_line(line, format!("expected {KINDS}; found {}", self.kind));
        let kind = kind.ok_or_else(other)?;
        let f = self.f.strip_prefix(':');
        let f = f.ok_or_else(|| at_line(line, format!("expected an :f; found {:?}", self.f)))?;
        let has_value = !self.rest.is_empty();
        let value = match has_value {
            true => Reader::new(self.rest).value(),
            false => Ok(Edn::Nil),
        };
        let value = value.map_err(|error| ParseError { line, ..error })?;
        let process = Some(process);
        Ok(EdnEvent { line, index, process, kind, f, value, has_value, ..NOTHING })
    }
}

impl<'t> Iterator for Lines<'t> {
    type Item = Result<EdnEvent<'t>, Missed>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (number, line) = self.lines.next()?;
            if let Some(event) = self.event(number + 1, line).transpose() {
                return Some(event);
            }
        }
    }
}
