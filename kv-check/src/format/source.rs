//! Jepsen's events for a reader: with their beginnings, and separated from the keys of objects.
//!
//! # Several objects
//!
//! A test of many keys, each an object of its own (`jepsen.independent`), has values `[KEY VALUE]`,
//! as in `{:f :read, :value [3 nil]}`. A pair can have other meanings as well, so the whole history
//! decides: a register to which a pair is written, or a read that asks for one, has keys. Only
//! elements of sets and queues may be pairs themselves; there the results of reads decide.
//!
//! # Beginnings
//!
//! Where only the ends of operations were recorded, each is assumed to begin when the previous one
//! of the same process ended. A history that holds then holds for the order of each process, and
//! for real time as far as it is known.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::edn::Edn;
use super::edn_events::{EdnEvent, EdnEvents, Missed};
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

/// A text with events.
#[derive(Debug, Clone)]
pub(super) struct Source<'t> {
    text: &'t str,
    keys: Keys<'t>,
    /// True if no event tells the beginning of an operation.
    has_ends_only: bool,
}

/// Meaning of a history's values with regard to keys.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Keys<'t> {
    /// There is one object.
    None,
    /// Values have keys. Reads that have none are of this one, if there is one.
    Some(Option<Edn<'t>>),
}

impl<'t> Source<'t> {
    /// The same events, each of which must name a key.
    pub(super) fn with_keys(&self) -> Self {
        Self { keys: Keys::Some(None), ..self.clone() }
    }

    pub(super) fn new(text: &'t str) -> Self {
        Self { text, keys: Keys::of(text), has_ends_only: !text.contains("invoke") }
    }

    /// Returns true if there are several objects, each with a key.
    pub(super) fn has_keys(&self) -> bool {
        self.keys != Keys::None
    }

    /// The events that are understood, without their keys.
    pub(super) fn plain_events(&self) -> impl Iterator<Item = EdnEvent<'t>> {
        let has_keys = self.has_keys();
        EdnEvents::new(self.text).filter_map(Result::ok).map(move |mut event| {
            if let (true, Some((_, value))) = (has_keys, pair(&event.value)) {
                event.value = value.clone();
            }
            event
        })
    }

    /// Gives all events to a reader, and records those that the reader does not understand.
    ///
    /// If an operation is understood only in part, its other events are left out.
    pub(super) fn give(&self, taker: &mut impl Taker<'t>, account: &mut Account) {
        let mut events = EdnEvents::new(self.text);
        let (muted, open) = (BTreeSet::new(), HashMap::new());
        let mut giving = Giving { source: self, taker, account, muted, open };
        if self.has_ends_only {
            let ends: Vec<_> = events.by_ref().collect();
            if !ends.is_empty() {
                let note = "the history has no invocations: each operation is assumed to begin when the \
                 previous one of its process ended";
                giving.account.note(note.to_owned());
            }
            with_beginnings(ends).into_iter().for_each(|event| giving.give(event));
        } else {
            events.by_ref().for_each(|event| giving.give(event));
        }
        account.remarks.has_events |= events.seen() > 0;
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
}

impl<'t, T: Taker<'t>> Giving<'_, 't, T> {
    fn give(&mut self, event: Result<EdnEvent<'t>, Missed>) {
        let mut event = match event {
            Ok(event) => event,
            Err(Missed { error, process }) => return self.miss(error, process),
        };
        let is_muted = !self.muted.is_empty() && self.muted.remove(&event.process);
        if is_muted && event.kind != EventKind::Invoke {
            return;
        }
        let taken = self.find_key(&mut event).and_then(|()| self.taker.take(&event));
        if let Err(error) = taken {
            self.miss(error, event.process);
        }
    }

    fn miss(&mut self, error: ParseError, process: Option<u64>) {
        self.account.miss(error);
        self.taker.forget(process);
        self.muted.insert(process);
    }

    /// Takes the key out of the value. An end is about the key that it began with.
    fn find_key(&mut self, event: &mut EdnEvent<'t>) -> Result<(), ParseError> {
        let Keys::Some(default) = &self.source.keys else { return Ok(()) };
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
    fn of(text: &'t str) -> Self {
        let is_list = |value: &Edn<'_>| matches!(value, Edn::Sequence(_));
        // The key of the first addition, if that is of a pair.
        let mut added = None;
        for event in EdnEvents::new(text).filter_map(Result::ok) {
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
    let begin = |event: &EdnEvent<'t>| EdnEvent { kind: EventKind::Invoke, ..event.clone() };
    // For each event, the next one of the same process.
    let (mut next, mut last) = (vec![None; ends.len()], BTreeMap::new());
    let mut all = Vec::with_capacity(2 * ends.len());
    for (place, event) in ends.iter().enumerate() {
        let Ok(event) = event else { continue };
        match last.insert(event.process, place) {
            Some(before) => next[before] = Some(begin(event)),
            None => all.push(Ok(begin(event))),
        }
    }
    for (event, next) in ends.into_iter().zip(next) {
        all.push(event);
        all.extend(next.map(Ok));
    }
    for (index, event) in all.iter_mut().enumerate() {
        if let Ok(event) = event {
            event.index = index;
        }
    }
    all
}
