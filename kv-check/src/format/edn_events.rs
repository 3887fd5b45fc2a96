//! Jepsen's events in any notation: the first step of the reader of every workload.
//!
//! A text holds one vector or list of maps, or one map after the other, tagged or not, in EDN or in
//! JSON; or an event in each [line](super::event_lines):
//!
//! ```text
//! {:process 0, :type :invoke, :f :read, :value nil}
//! #jepsen.history.Op{:process 0, :type :ok, :f :read, :value 3, :time 17, :index 1}
//! {"process": 0, "type": "invoke", "f": "txn", "value": [["append", 1, 2]]}
//! ```
//!
//! Real time is the order of the text, unless the events [contradict](super::order) it.

use super::edn::{Edn, Reader};
use super::event_lines::Lines;
use super::events::{At, KINDS, kind_of};
use crate::history::EventKind;
use crate::parse::ParseError;
use crate::timeline::Time;

/// An event of a client or of the nemesis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct EdnEvent<'t> {
    /// Line where it begins, from 1.
    pub(super) line: usize,
    /// Column where it begins, in bytes from 1.
    pub(super) column: usize,
    /// Number of events before this one, including those of the nemesis.
    pub(super) index: usize,
    /// The process; none if the event names none.
    pub(super) process: Option<u64>,
    /// Part of an operation.
    pub(super) kind: EventKind,
    /// Name of the operation; empty if the event has none.
    pub(super) f: &'t str,
    /// The object of the event, if there are [several](super::source).
    pub(super) key: Option<Edn<'t>>,
    /// The requested value, or the result; `nil` if the event has none.
    pub(super) value: Edn<'t>,
    /// True if the event has a value, even `nil`.
    pub(super) has_value: bool,
    /// True for an event of the nemesis.
    pub(super) is_fault: bool,
    pub(super) time: Option<Time>,
    /// The `:index`.
    pub(super) recorded_index: Option<i64>,
    /// The names of the fields that were not used.
    pub(super) other_fields: Vec<&'t str>,
}

/// Fields in which Jepsen and its tests describe errors and servers.
const COMMENT_FIELDS: [&str; 4] = ["error", "exception", "node", "debug"];

/// An event without content.
pub(super) const NOTHING: EdnEvent<'_> = EdnEvent {
    line: 1,
    column: 1,
    index: 0,
    process: None,
    kind: EventKind::Info,
    f: "",
    key: None,
    value: Edn::Nil,
    has_value: false,
    is_fault: false,
    time: None,
    recorded_index: None,
    other_fields: Vec::new(),
};

/// An event that is not understood.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Missed {
    /// The expected text.
    pub(super) error: ParseError,
    /// The process, if known.
    pub(super) process: Option<u64>,
}

impl<'t> EdnEvent<'t> {
    /// Takes over the entries of a map, except those that the user has named.
    fn fill(
        &mut self,
        entries: Vec<(Edn<'t>, Edn<'t>)>,
        ignored: &[String],
    ) -> Result<(), ParseError> {
        let (mut kind, mut seen) = (None, [false; 5]);
        for (name, found) in entries {
            let (Edn::Keyword(name) | Edn::Text(name)) = name else { continue };
            let place = ["process", "type", "f", "key", "value"].iter().position(|it| *it == name);
            if place.is_some_and(|place| std::mem::replace(&mut seen[place], true)) {
                return Err(self.expected(&format!("only one :{name} in an event")));
            }
            match (name, found) {
                _ if ignored.iter().any(|ignored| ignored == name) => {}
                ("process", Edn::Keyword("nemesis") | Edn::Text("nemesis")) => self.is_fault = true,
                ("process", Edn::Number(process)) => {
                    let process = u64::try_from(process);
                    let expected = |_| self.expected("a :process that is not negative");
                    self.process = Some(process.map_err(expected)?);
                }
                ("value", found) => (self.value, self.has_value) = (found, true),
                (_, Edn::Nil) => {}
                ("process", _) => {
                    return Err(self.expected("a :process with a number, or :nemesis"));
                }
                ("type", Edn::Keyword(found) | Edn::Text(found)) => kind = Some(found),
                ("f", Edn::Keyword(found) | Edn::Text(found)) => self.f = found,
                ("key", found) => self.key = Some(found),
                ("index", Edn::Number(index)) => self.recorded_index = Some(index),
                ("time" | "time_ns" | "timestamp", found) if self.time.is_none() => {
                    self.time = match found {
                        Edn::Number(number) => Some(Time::of_integer(number)),
                        Edn::Text(text) | Edn::Symbol(text) => Time::parse(text),
                        _ => None,
                    };
                    self.other_fields.extend(self.time.is_none().then_some(name));
                }
                _ if COMMENT_FIELDS.contains(&name) => {}
                _ => self.other_fields.push(name),
            }
        }
        if self.is_fault {
            return Ok(());
        }
        let Some(kind) = kind else {
            return Err(self.expected("a :type with a keyword"));
        };
        let other = || self.expected(&format!("a :type of {KINDS}; found :{kind}"));
        self.kind = kind_of(kind).ok_or_else(other)?;
        Ok(())
    }

    /// An error at the beginning of the event.
    pub(super) fn expected(&self, what: &str) -> ParseError {
        let (line, column) = (self.line, self.column);
        ParseError { line, column, expected: format!("expected {what}") }
    }

    /// Place of the event, for calls.
    pub(super) fn at(&self) -> At {
        At { line: self.line, position: self.index }
    }

    /// The process, for workloads that need it.
    pub(super) fn client(&self) -> Result<u64, ParseError> {
        self.process.ok_or_else(|| self.expected("an event with a :process"))
    }
}

/// The events of a text, one after the other, and those that are not understood.
#[derive(Debug)]
pub(super) enum EdnEvents<'t> {
    Maps(Maps<'t>),
    Lines(Lines<'t>),
}

impl<'t> EdnEvents<'t> {
    pub(super) fn new(text: &'t str, ignored_fields: &'t [String]) -> Self {
        match Lines::of(text) {
            Some(lines) => Self::Lines(lines),
            None => Self::Maps(Maps::new(text, ignored_fields)),
        }
    }
}

impl<'t> Iterator for EdnEvents<'t> {
    type Item = Result<EdnEvent<'t>, Missed>;

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Maps(maps) => maps.next(),
            Self::Lines(lines) => lines.next(),
        }
    }
}

/// The names of the keys of the first map of a text in JSON; none if that is no such text.
pub(super) fn keys_of_json(text: &str) -> Option<Vec<&str>> {
    let rest = text.trim_start();
    let rest = rest.strip_prefix('[').unwrap_or(rest).trim_start();
    if !rest.strip_prefix('{')?.trim_start().starts_with('"') {
        return None;
    }
    let Ok(Edn::Map(entries)) = Reader::json(rest).value() else { return None };
    let name = |(key, _)| match key {
        Edn::Text(key) => Some(key),
        _ => None,
    };
    Some(entries.into_iter().filter_map(name).collect())
}

/// Events that are maps, in EDN or in JSON.
#[derive(Debug)]
pub(super) struct Maps<'t> {
    text: &'t str,
    ignored_fields: &'t [String],
    reader: Reader<'t>,
    is_json: bool,
    /// True if the events are in a vector or a list that is still to be left.
    is_inside: bool,
    is_done: bool,
    /// Number of events that were read.
    count: usize,
    /// A place in the text, its line, and where that begins.
    line: (usize, usize, usize),
}

impl<'t> Maps<'t> {
    fn new(text: &'t str, ignored_fields: &'t [String]) -> Self {
        let is_json = keys_of_json(text).is_some();
        let mut reader = if is_json { Reader::json(text) } else { Reader::new(text) };
        let is_inside = reader.enter();
        Self {
            text,
            ignored_fields,
            reader,
            is_json,
            is_inside,
            is_done: false,
            count: 0,
            line: (0, 1, 0),
        }
    }

    /// Line and column of a place that is not before the last one that was asked for.
    fn position(&mut self, at: usize) -> (usize, usize) {
        let (from, line, begin) = self.line;
        let between = &self.text.as_bytes()[from..at];
        let count = memchr::memchr_iter(b'\n', between).count();
        let last = between.iter().rposition(|byte| *byte == b'\n');
        let begin = last.map_or(begin, |last| from + last + 1);
        self.line = (at, line + count, begin);
        (line + count, at - begin + 1)
    }

    /// Returns true if no event is left.
    fn is_at_end(&mut self) -> Result<bool, ParseError> {
        if self.is_done {
            return Ok(true);
        }
        if self.is_inside {
            self.is_done = self.reader.leave();
            if self.is_done && !self.reader.is_at_end() {
                let end = self.reader.skip_space();
                return Err(self.reader.error(end, "nothing after the events"));
            }
        } else {
            self.is_done = self.reader.is_at_end();
        }
        Ok(self.is_done)
    }

    /// An error behind which nothing can be read.
    fn end(&mut self, error: ParseError) -> Missed {
        self.is_done = true;
        Missed { error, process: None }
    }

    /// The next event; none at the end.
    fn read(&mut self) -> Result<Option<EdnEvent<'t>>, Missed> {
        if !self.is_at_end().map_err(|error| self.end(error))? {
            let begin = self.reader.skip_space();
            let (line, column) = self.position(begin);
            let mut event = EdnEvent { line, column, index: self.count, ..NOTHING };
            self.count += 1;
            let Edn::Map(entries) = self.reader.value().map_err(|error| self.end(error))? else {
                return Err(Missed { error: event.expected("an event"), process: None });
            };
            if let Err(error) = event.fill(entries, self.ignored_fields) {
                return Err(Missed { error, process: event.process });
            }
            if self.is_json {
                name_operations(&mut event.value, false);
            }
            return Ok(Some(event));
        }
        Ok(None)
    }
}

/// Makes keywords of the names of operations, which are texts in JSON: `["append", 1, 2]`.
pub(super) fn name_operations(value: &mut Edn<'_>, is_inside: bool) {
    let Edn::Sequence(parts) = value else { return };
    match parts.first_mut() {
        Some(name @ Edn::Text("r" | "w" | "append" | "read" | "write")) if is_inside => {
            let Edn::Text(word) = *name else { return };
            *name = Edn::Keyword(word);
        }
        _ => parts.iter_mut().for_each(|part| name_operations(part, true)),
    }
}

impl<'t> Iterator for Maps<'t> {
    type Item = Result<EdnEvent<'t>, Missed>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}
