//! Objects other than registers as Jepsen records them in EDN.
//!
//! A failed operation did not happen; the outcome of an `:info` is unknown for ever.

use std::collections::HashMap;

use super::edn::Edn;
use super::edn_events::EdnEvent;
use super::events::Pairing;
use super::remarks::Account;
use super::source::{Source, Taker};
use super::txn_events::name_of;
use super::{Recorded, SetRecord};
use crate::history::EventKind;
use crate::names::Names;
use crate::object::{Call, CounterAction, MutexAction, SetAction};
use crate::parse::ParseError;

/// Missing part of a completion without a result. An unknown result is nil.
const NO_VALUE: &str = "a :value that was read, or nil";

/// Meaning of the events of a workload.
pub(super) trait Meaning<'t> {
    type Action;

    /// The request of an invocation.
    fn asks(&mut self, event: &EdnEvent<'t>) -> Result<Self::Action, ParseError>;

    /// Adds the result.
    fn found(&mut self, action: &mut Self::Action, event: &EdnEvent<'t>) -> Result<(), ParseError>;
}

/// The calls of one object in the making.
struct Object<'t, M: Meaning<'t>> {
    meaning: M,
    /// Each action with its name, and true if its argument is `false`.
    pairing: Pairing<u64, ((&'t str, bool), M::Action)>,
}

/// All objects, each with its key; one that has none, if there are no keys.
struct Objects<'t, M: Meaning<'t>> {
    make: fn() -> M,
    objects: Vec<(String, Object<'t, M>)>,
    numbers: HashMap<Edn<'t>, usize>,
}

impl<'t, M: Meaning<'t>> Objects<'t, M> {
    fn add(&mut self, name: String) -> usize {
        let object = Object { meaning: (self.make)(), pairing: Pairing::new() };
        self.objects.push((name, object));
        self.objects.len() - 1
    }

    fn number(&mut self, event: &EdnEvent<'t>) -> Result<usize, ParseError> {
        let Some(key) = &event.key else { return Ok(0) };
        if let Some(number) = self.numbers.get(key) {
            return Ok(*number);
        }
        let number = self.add(name_of(event, key)?);
        self.numbers.insert(key.clone(), number);
        Ok(number)
    }
}

impl<'t, M: Meaning<'t>> Taker<'t> for Objects<'t, M> {
    fn take(&mut self, event: &EdnEvent<'t>) -> Result<(), ParseError> {
        let (line, process, number) = (event.line, event.client()?, self.number(event)?);
        let Object { meaning, pairing } = &mut self.objects[number].1;
        match event.kind {
            EventKind::Invoke => {
                let action = meaning.asks(event)?;
                let has_false = event.value == Edn::Symbol("false");
                pairing.invoke(event.at(), process, ((event.f, has_false), action))
            }
            EventKind::Ok => {
                let ((asked, has_false), action) = pairing.complete(event.at(), process)?;
                if *asked != event.f {
                    return Err(event.expected(&format!("the end of a :{asked}")));
                }
                // These operations have no result, so a recorder can only mean that they failed.
                let is_write = matches!(event.f, "acquire" | "release" | "add" | "enqueue");
                if is_write && event.value == Edn::Symbol("false") && !*has_false {
                    return Err(event.expected("the :type :fail for an operation without effect"));
                }
                meaning.found(action, event)
            }
            EventKind::Fail => pairing.fail(line, process),
            EventKind::Info => pairing.lose(line, process),
        }
    }

    fn forget(&mut self, process: Option<u64>) {
        let Some(process) = process else { return };
        self.objects.iter_mut().for_each(|(_, object)| object.pairing.forget(process));
    }
}

/// Reads the events of one object, or of several that have keys.
///
/// `record` makes the recording of one object, which may consist of several parts.
pub(super) fn read<'t, M: Meaning<'t>>(
    source: &Source<'t>,
    account: &mut Account,
    make: fn() -> M,
    mut record: impl FnMut(M, Vec<Call<M::Action>>, &mut Account) -> Result<Recorded, ParseError>,
) -> Result<Recorded, ParseError> {
    let mut objects = Objects { make, objects: Vec::new(), numbers: HashMap::new() };
    if !source.has_keys() {
        objects.add(String::new());
    }
    source.give(&mut objects, account);
    let mut parts = Vec::new();
    for (name, Object { meaning, pairing }) in objects.objects {
        let bare = |call: Call<(_, M::Action)>| call.split(|(f, action)| (action, f)).0;
        let calls = pairing.finish().into_iter().map(bare).collect();
        let recorded = record(meaning, calls, account)?;
        if !source.has_keys() {
            return Ok(recorded);
        }
        match recorded {
            Recorded::Apart(inner) => {
                let named = |(part, it): (String, Recorded)| (format!("{name}: {part}"), it);
                parts.extend(inner.into_iter().map(named));
            }
            recorded => parts.push((name, recorded)),
        }
    }
    Ok(Recorded::Apart(parts))
}

/// `:acquire` and `:release` of one lock.
pub(super) fn read_mutex(
    source: &Source<'_>,
    account: &mut Account,
) -> Result<Recorded, ParseError> {
    read(source, account, Locks::default, |locks, calls, account| {
        if locks.has_values {
            account.note(
                "the values of :acquire and :release were ignored; name a lock in :key".to_owned(),
            );
        }
        Ok(Recorded::Mutex(calls))
    })
}

#[derive(Default)]
struct Locks {
    has_values: bool,
}

impl<'t> Meaning<'t> for Locks {
    type Action = MutexAction;

    fn asks(&mut self, event: &EdnEvent<'t>) -> Result<MutexAction, ParseError> {
        self.has_values |= event.value != Edn::Nil;
        match event.f {
            "acquire" => Ok(MutexAction::Acquire),
            "release" => Ok(MutexAction::Release),
            _ => Err(event.expected("an :f of :acquire or :release")),
        }
    }

    fn found(&mut self, _: &mut MutexAction, _: &EdnEvent<'t>) -> Result<(), ParseError> {
        Ok(())
    }
}

/// `:add` of elements to a set, and `:read` of all.
pub(super) fn read_set(
    source: &Source<'_>,
    account: &mut Account,
    is_full: bool,
) -> Result<Recorded, ParseError> {
    read(source, account, Sets::default, |sets, calls, _| {
        Ok(Recorded::Set(SetRecord { calls, elements: sets.0.texts(), is_full }))
    })
}

/// Values by number, in the order in which they came.
#[derive(Default)]
pub(super) struct Numbers<'t> {
    numbers: HashMap<Edn<'t>, u32>,
    values: Vec<Edn<'t>>,
}

impl<'t> Numbers<'t> {
    pub(super) fn number(&mut self, value: &Edn<'t>) -> u32 {
        if let Some(number) = self.numbers.get(value) {
            return *number;
        }
        let next = u32::try_from(self.values.len()).expect("fewer than bytes of a history");
        self.numbers.insert(value.clone(), next);
        self.values.push(value.clone());
        next
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.values.iter().map(Edn::to_string).collect()
    }

    /// The same names, for lookups by number.
    pub(super) fn texts(&self) -> Names {
        self.names().iter().map(String::as_str).collect()
    }
}

/// The elements.
#[derive(Default)]
struct Sets<'t>(Numbers<'t>);

impl<'t> Meaning<'t> for Sets<'t> {
    type Action = SetAction;

    fn asks(&mut self, event: &EdnEvent<'t>) -> Result<SetAction, ParseError> {
        match (event.f, &event.value) {
            ("add", Edn::Nil) => Err(event.expected("a :value that is added")),
            ("add", element) => Ok(SetAction::Add(self.0.number(element))),
            ("read", _) => Ok(SetAction::Read(None)),
            _ => Err(event.expected("an :f of :add or :read")),
        }
    }

    fn found(&mut self, action: &mut SetAction, event: &EdnEvent<'t>) -> Result<(), ParseError> {
        let SetAction::Read(found) = action else { return Ok(()) };
        *found = match &event.value {
            _ if !event.has_value => return Err(event.expected(NO_VALUE)),
            Edn::Nil => None,
            Edn::Sequence(elements) => {
                let mut numbers: Vec<_> =
                    elements.iter().map(|element| self.0.number(element)).collect();
                numbers.sort_unstable();
                Some(numbers)
            }
            _ => return Err(event.expected("a :value with all elements or nil")),
        };
        Ok(())
    }
}

/// `:add` of amounts to a counter, and `:read` of the sum.
pub(super) fn read_counter(
    source: &Source<'_>,
    account: &mut Account,
) -> Result<Recorded, ParseError> {
    read(source, account, || Counters, |_, calls, _| Ok(Recorded::Counter(calls)))
}

struct Counters;

impl<'t> Meaning<'t> for Counters {
    type Action = CounterAction;

    fn asks(&mut self, event: &EdnEvent<'t>) -> Result<CounterAction, ParseError> {
        match (event.f, &event.value) {
            ("add", Edn::Number(amount)) => Ok(CounterAction::Add(*amount)),
            ("add", _) => Err(event.expected("a :value with a number that is added")),
            ("read", _) => Ok(CounterAction::Read(None)),
            _ => Err(event.expected("an :f of :add or :read")),
        }
    }

    fn found(
        &mut self,
        action: &mut CounterAction,
        event: &EdnEvent<'t>,
    ) -> Result<(), ParseError> {
        let CounterAction::Read(found) = action else { return Ok(()) };
        *found = match &event.value {
            _ if !event.has_value => return Err(event.expected(NO_VALUE)),
            Edn::Number(sum) => Some(*sum),
            Edn::Nil => None,
            _ => return Err(event.expected("a :value with a number or nil that was read")),
        };
        Ok(())
    }
}
