//! Jepsen's events for a reader: with their beginnings, and separated from the keys of objects.
//!
//! # Several objects
//!
//! A test of many keys, each an object of its own (`jepsen.independent`), has values `[KEY VALUE]`,
//! as in `{:f :read, :value [3 nil]}`. A pair can have other meanings as well, so the whole history
//! decides: a register to which a pair is written, or a read that asks for one, has keys. Only
//! elements of sets and queues may be pairs themselves; there the results of reads decide.
//! Otherwise a `:key` field names the object.
//!
//! # Beginnings
//!
//! Where only the ends of operations were recorded, each is assumed to begin when the previous one
//! of the same process ended. A history that holds then holds for the order of each process, and
//! for real time as far as it is known.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;

use super::edn::Edn;
use super::edn_events::{EdnEvent, EdnEvents, Missed, keys_of_json};
use super::order::renumbered;
use super::remarks::Account;
use crate::history::EventKind;
use crate::parse::ParseError;

/// Takes events, one after the other.
pub(super) trait Taker<'t> {
    /// Takes an event. An error names the expected text, and the event counts as not understood.
    fn take(&mut self, event: &EdnEvent<'t>) -> Result<(), ParseError>;

    /// Nothing more will be heard of the open operation of a process, if it has one. The process
    /// goes on.
    fn forget(&mut self, process: Option<u64>);
}

/// Fields whose names suggest that they tell the object or the result, so that ignoring them could change the verdict.
const MEANINGFUL_FIELDS: [&str; 26] = [
    "account",
    "document",
    "entity",
    "lock",
    "path",
    "queue",
    "resource",
    "row",
    "topic",
    "variable",
    "applied",
    "expect",
    "expected",
    "input",
    "k",
    "keys",
    "keyspace",
    "object",
    "ok",
    "output",
    "register",
    "result",
    "succeeded",
    "success",
    "table",
    "values",
];

/// The events of a history.
#[derive(Debug, Clone)]
pub(super) struct Source<'t> {
    origin: Origin<'t>,
    keys: Keys<'t>,
    /// True if no event tells the beginning of an operation.
    has_ends_only: bool,
    /// True if the positions of events are their lines.
    counts_lines: bool,
    is_json: bool,
}

#[derive(Debug, Clone)]
enum Origin<'t> {
    /// A text, and the fields to ignore in it.
    Text(&'t str, &'t [String]),
    Events(Rc<[Result<EdnEvent<'t>, Missed>]>),
}

/// How the events name their objects.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Keys<'t> {
    /// There is one object.
    None,
    /// Values have keys. Reads that have none are of this one, if there is one.
    Some(Option<Edn<'t>>),
    /// Invocations have a `:key`.
    Field,
}

impl<'t> Source<'t> {
    /// The same events, each of which must name a key.
    pub(super) fn with_keys(&self) -> Self {
        let keys = if self.keys == Keys::Field { Keys::Field } else { Keys::Some(None) };
        Self { keys, ..self.clone() }
    }

    pub(super) fn new(text: &'t str, ignored_fields: &'t [String]) -> Self {
        let mut source = Self {
            origin: Origin::Text(text, ignored_fields),
            keys: Keys::None,
            has_ends_only: !text.contains("invoke"),
            counts_lines: false,
            is_json: keys_of_json(text).is_some(),
        };
        source.keys = Keys::of(source.client_events());
        let has_field = source.client_events().next().is_some_and(|first| first.key.is_some());
        if has_field && source.keys == Keys::None {
            source.keys = Keys::Field;
        }
        source
    }

    /// Events that were made from another format.
    pub(super) fn of_events(events: Vec<EdnEvent<'t>>) -> Self {
        let has_keys = events.iter().any(|event| event.key.is_some());
        Self {
            origin: Origin::Events(events.into_iter().map(Ok).collect()),
            keys: if has_keys { Keys::Field } else { Keys::None },
            has_ends_only: false,
            counts_lines: false,
            is_json: true,
        }
    }

    /// The same events in another order.
    pub(super) fn sorted(&self, events: Vec<Result<EdnEvent<'t>, Missed>>) -> Self {
        Self { origin: Origin::Events(events.into()), ..self.clone() }
    }

    /// The same events as Porcupine has them: with keys and invocations, and numbered by their lines.
    pub(super) fn of_porcupine(&self) -> Self {
        let counts_lines = matches!(self.origin, Origin::Text(..));
        Self { keys: Keys::Field, has_ends_only: false, counts_lines, ..self.clone() }
    }

    /// Returns true if there are several objects, each with a key.
    pub(super) fn has_keys(&self) -> bool {
        self.keys != Keys::None
    }

    /// All events, including those of the nemesis.
    pub(super) fn events(&self) -> Box<dyn Iterator<Item = Result<EdnEvent<'t>, Missed>> + '_> {
        match &self.origin {
            Origin::Text(text, ignored_fields) => Box::new(EdnEvents::new(text, ignored_fields)),
            Origin::Events(events) => Box::new(events.iter().cloned()),
        }
    }

    fn client_events(&self) -> impl Iterator<Item = EdnEvent<'t>> {
        self.events().flatten().filter(|event| !event.is_fault)
    }

    /// The events of clients that are understood, without their keys.
    pub(super) fn plain_events(&self) -> impl Iterator<Item = EdnEvent<'t>> {
        let has_pairs = matches!(self.keys, Keys::Some(_));
        self.client_events().map(move |mut event| {
            if let (true, Some((_, value))) = (has_pairs, pair(&event.value)) {
                event.value = value.clone();
            }
            event
        })
    }

    /// Gives all events to a reader, and records those that the reader does not understand.
    ///
    /// If an operation is understood only in part, its other events are left out.
    pub(super) fn give(&self, taker: &mut impl Taker<'t>, account: &mut Account) {
        let (muted, open, unused) = Default::default();
        let mut giving = Giving { source: self, taker, account, muted, open, unused, position: 0 };
        if self.has_ends_only {
            let ends: Vec<_> = self.events().collect();
            if self.client_events().next().is_some() {
                let note = "the history has no invocations: each operation is assumed to begin when the \
                            previous one of its process ended";
                giving.account.note(note.to_owned());
            }
            with_beginnings(ends).into_iter().for_each(|event| giving.give(event));
        } else {
            self.events().for_each(|event| giving.give(event));
        }
        let unused: Vec<&str> = giving.unused.into_iter().take(10).collect();
        if !unused.is_empty() {
            account.note(format!("these fields were ignored: {}", unused.join(", ")));
        }
        if !account.remarks.timeline.is_timed() {
            account.remarks.timeline = account.order.timeline(!self.is_json);
        }
    }
}

/// Events on their way to a reader.
struct Giving<'s, 't, T> {
    source: &'s Source<'t>,
    taker: &'s mut T,
    account: &'s mut Account,
    /// Processes with an operation whose end would not be understood.
    muted: BTreeSet<Option<u64>>,
    /// The key of each process's open operation, and true if its value had one.
    open: HashMap<Option<u64>, (Option<Edn<'t>>, bool)>,
    /// The fields that no reader knows.
    unused: BTreeSet<&'t str>,
    position: usize,
}

impl<'t, T: Taker<'t>> Giving<'_, 't, T> {
    fn give(&mut self, event: Result<EdnEvent<'t>, Missed>) {
        self.account.remarks.has_events = true;
        let mut event = match event {
            Ok(event) => event,
            Err(Missed { error, process }) => return self.miss(error, process),
        };
        if self.source.counts_lines {
            self.position = event.line.max(self.position + 1);
            event.index = self.position;
        }
        self.account.order.see(&event);
        if event.is_fault {
            return;
        }
        let is_muted = !self.muted.is_empty() && self.muted.remove(&event.process);
        if is_muted && event.kind != EventKind::Invoke {
            return;
        }
        let understood = self.check_fields(&event).and_then(|()| self.find_key(&mut event));
        let taken = understood.and_then(|()| self.taker.take(&event));
        if let Err(error) = taken {
            self.miss(error, event.process);
        }
    }

    fn miss(&mut self, error: ParseError, process: Option<u64>) {
        self.account.miss(error);
        self.taker.forget(process);
        self.muted.insert(process);
    }

    fn check_fields(&mut self, event: &EdnEvent<'t>) -> Result<(), ParseError> {
        for name in &event.other_fields {
            if MEANINGFUL_FIELDS.contains(name) {
                return Err(event.expected(&format!(
                    "the object in :key, and arguments and results in :value; found :{name}. If that does not \
                     matter, pass --ignore-field {name}"
                )));
            }
            self.unused.insert(name);
        }
        Ok(())
    }

    /// Leaves the object of the event in its `key`. An end is about the key that it began with.
    fn find_key(&mut self, event: &mut EdnEvent<'t>) -> Result<(), ParseError> {
        let field = event.key.take();
        let is_understood = match &self.source.keys {
            Keys::None => field.is_none(),
            // The steps of a transaction name their own keys.
            Keys::Field if event.f == "txn" && field.is_some() => false,
            Keys::Field if event.kind == EventKind::Invoke => {
                self.open.insert(event.process, (field.clone(), true));
                event.key = field;
                event.key.is_some()
            }
            Keys::Field => {
                let asked = self.open.remove(&event.process).and_then(|(key, _)| key);
                if asked.is_some() && field.is_some() && asked != field {
                    return Err(event.expected("the same :key as in the invocation"));
                }
                event.key = asked.or(field);
                event.key.is_some()
            }
            Keys::Some(default) => {
                self.split_pair(event, default)?;
                field.is_none() || field == event.key
            }
        };
        let what = "one way to name objects: a :key in every invocation, values like [KEY VALUE], or the steps of \
                    a transaction. If :key does not matter, pass --ignore-field key";
        is_understood.then_some(()).ok_or_else(|| event.expected(what))
    }

    /// Takes the key out of the value.
    fn split_pair(
        &mut self,
        event: &mut EdnEvent<'t>,
        default: &Option<Edn<'t>>,
    ) -> Result<(), ParseError> {
        let found = pair(&event.value).map(|(key, value)| (key.clone(), value.clone()));
        let (key, had_one) = match (event.kind, &found) {
            (EventKind::Invoke, Some((key, _))) => (Some(key.clone()), true),
            (EventKind::Invoke, None) => (default.clone(), false),
            _ => self.open.remove(&event.process).unwrap_or((None, true)),
        };
        if event.kind == EventKind::Invoke {
            self.open.insert(event.process, (key.clone(), had_one));
        }
        if let Some((found, value)) =
            found.filter(|(found, _)| had_one && Some(found) == key.as_ref())
        {
            (event.key, event.value) = (Some(found), value);
            return Ok(());
        }
        event.key = key;
        let is_told = event.key.is_some()
            && (!had_one || event.value == Edn::Nil || event.kind != EventKind::Ok);
        match is_told {
            true => Ok(()),
            false => Err(event.expected("a :value of [KEY VALUE], as others have")),
        }
    }
}

/// The parts of a pair of which the first can be a key.
fn pair<'e, 't>(value: &'e Edn<'t>) -> Option<(&'e Edn<'t>, &'e Edn<'t>)> {
    let Edn::Sequence(parts) = value else { return None };
    let [key, value] = &parts[..] else { return None };
    (!matches!(key, Edn::Sequence(_) | Edn::Map(_) | Edn::Nil)).then_some((key, value))
}

impl<'t> Keys<'t> {
    fn of(events: impl Iterator<Item = EdnEvent<'t>>) -> Self {
        let is_list = |value: &Edn<'_>| matches!(value, Edn::Sequence(_));
        // The key of the first addition, if that is of a pair.
        let mut added = None;
        for event in events {
            let is_begin = event.kind == EventKind::Invoke;
            match (event.f, pair(&event.value)) {
                ("add" | "enqueue", Some((key, _))) => {
                    added.get_or_insert_with(|| key.clone());
                }
                ("write", Some(_)) => return Self::Some(None),
                ("cas" | "txn", Some((_, value))) if is_list(value) => return Self::Some(None),
                ("add" | "enqueue" | "write" | "cas" | "txn" | "transfer", _) => return Self::None,
                // A value is unknown before a read, so the first part of the pair is a key.
                (_, Some((_, Edn::Nil))) if is_begin => return Self::Some(None),
                // The results show whether the elements are pairs.
                ("dequeue", Some(_)) => return Self::None,
                ("read" | "dequeue" | "drain", _) if added.is_some() => {
                    let first = match &event.value {
                        Edn::Sequence(found) => found.first(),
                        found => Some(found).filter(|found| **found != Edn::Nil),
                    };
                    match first {
                        Some(first) if is_list(first) => return Self::None,
                        Some(_) => return Self::Some(added),
                        None => {}
                    }
                }
                _ if is_begin => return Self::None,
                _ => {}
            }
        }
        Self::None
    }
}

/// The events, each preceded by one for the beginning of its operation.
fn with_beginnings<'t>(
    ends: Vec<Result<EdnEvent<'t>, Missed>>,
) -> Vec<Result<EdnEvent<'t>, Missed>> {
    // A beginning has the time of the event that it follows, so that it contradicts no order.
    let begin = |event: &EdnEvent<'t>, previous: &EdnEvent<'t>| EdnEvent {
        kind: EventKind::Invoke,
        time: previous.time,
        recorded_index: previous.recorded_index,
        ..event.clone()
    };
    let first = ends.iter().flatten().find(|event| !event.is_fault);
    // For each event, the next one of the same process.
    let (mut next, mut last) = (vec![None; ends.len()], BTreeMap::new());
    let mut all = Vec::with_capacity(2 * ends.len());
    for (place, event) in ends.iter().enumerate() {
        let Some(event) = event.as_ref().ok().filter(|event| !event.is_fault) else { continue };
        match last.insert(event.process, (place, event)) {
            Some((before, previous)) => next[before] = Some(begin(event, previous)),
            None => all.push(Ok(begin(event, first.unwrap_or(event)))),
        }
    }
    for (event, next) in ends.into_iter().zip(next) {
        all.push(event);
        all.extend(next.map(Ok));
    }
    renumbered(all)
}
