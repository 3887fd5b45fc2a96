//! Queues as Jepsen records them.
//!
//! ```text
//! {:process 0, :type :invoke, :f :enqueue, :value 3}
//! {:process 1, :type :ok,     :f :dequeue, :value 3}
//! {:process 2, :type :ok,     :f :drain,   :value [4 5]}
//! ```
//!
//! A `:dequeue` of `nil` found nothing; one that failed did not happen. A `:drain` takes all
//! remaining elements: an element that was surely added before and never taken is lost.
//!
//! # Without an order
//!
//! If the order does not count, the elements of a queue are independent, and each is decided by
//! itself: it is there from its addition until it is taken.

use std::collections::{BTreeMap, BTreeSet};

use super::edn::Edn;
use super::edn_events::EdnEvent;
use super::jepsen_objects::{Meaning, Numbers, read};
use super::remarks::Account;
use super::source::Source;
use super::{QueueRecord, Recorded};
use crate::object::{Call, PresenceAction, QueueAction, Removal, Side, Touch};
use crate::parse::ParseError;

/// The name of a queue that has no key.
const NAME: &str = "queue";

/// Reads a queue whose elements leave in the order in which they came.
pub(super) fn read_fifo(
    source: &Source<'_>,
    account: &mut Account,
) -> Result<Recorded, ParseError> {
    let recorded = read(source, account, Fifo::default, |queue, calls, _| {
        let values = queue.0.texts();
        Ok(Recorded::Queue(QueueRecord { side: Side::Oldest, calls, values }))
    });
    // Its positions are events, not lines as in other formats.
    recorded.map(|recorded| match recorded {
        queue @ Recorded::Queue(_) => Recorded::Apart(vec![(NAME.to_owned(), queue)]),
        several => several,
    })
}

/// The elements.
#[derive(Default)]
struct Fifo<'t>(Numbers<'t>);

impl<'t> Meaning<'t> for Fifo<'t> {
    type Action = QueueAction;

    fn asks(&mut self, event: &EdnEvent<'t>) -> Result<QueueAction, ParseError> {
        match (event.f, &event.value) {
            ("enqueue", Edn::Nil) => Err(event.expected("a :value that is added")),
            ("enqueue", element) => Ok(QueueAction::Add(self.0.number(element))),
            ("dequeue", _) => Ok(QueueAction::Remove(Removal::Unknown)),
            ("drain", _) => {
                let what = "an :f of :enqueue or :dequeue: a :drain needs --model unordered-queue";
                Err(event.expected(what))
            }
            (other, _) => {
                Err(event.expected(&format!("an :f of :enqueue or :dequeue; found :{other}")))
            }
        }
    }

    fn found(&mut self, action: &mut QueueAction, event: &EdnEvent<'t>) -> Result<(), ParseError> {
        let QueueAction::Remove(removal) = action else { return Ok(()) };
        *removal = match &event.value {
            _ if !event.has_value => return Err(event.expected("a :value that was taken, or nil")),
            Edn::Nil => Removal::Empty,
            element => Removal::Value(self.0.number(element)),
        };
        Ok(())
    }
}

/// Reads a queue whose elements leave in any order.
pub(super) fn read_unordered(
    source: &Source<'_>,
    account: &mut Account,
) -> Result<Recorded, ParseError> {
    account.note("only the contents of this queue are checked, not the order".to_owned());
    read(source, account, Bag::default, |bag, calls, account| {
        Ok(Recorded::Apart(elements(&bag.0.names(), calls, account)))
    })
}

/// Operations on a queue without an order.
#[derive(Debug, Clone)]
enum BagAction {
    Add(u32),
    /// Takes these elements, if they are known.
    Take(Option<Vec<u32>>),
    /// Takes these elements, if they are known, and leaves none.
    Drain(Option<Vec<u32>>),
}

/// The elements.
#[derive(Default)]
struct Bag<'t>(Numbers<'t>);

impl<'t> Meaning<'t> for Bag<'t> {
    type Action = BagAction;

    fn asks(&mut self, event: &EdnEvent<'t>) -> Result<BagAction, ParseError> {
        match (event.f, &event.value) {
            ("enqueue", Edn::Nil) => Err(event.expected("a :value that is added")),
            ("enqueue", element) => Ok(BagAction::Add(self.0.number(element))),
            ("dequeue", _) => Ok(BagAction::Take(None)),
            ("drain", _) => Ok(BagAction::Drain(None)),
            (other, _) => {
                let what = format!("an :f of :enqueue, :dequeue or :drain; found :{other}");
                Err(event.expected(&what))
            }
        }
    }

    fn found(&mut self, action: &mut BagAction, event: &EdnEvent<'t>) -> Result<(), ParseError> {
        match (action, &event.value) {
            (BagAction::Add(_), _) => {}
            (BagAction::Take(found), Edn::Nil) if event.has_value => *found = Some(Vec::new()),
            (BagAction::Take(found), element) if event.has_value => {
                *found = Some(vec![self.0.number(element)]);
            }
            (BagAction::Drain(found), Edn::Sequence(elements)) => {
                *found = Some(elements.iter().map(|element| self.0.number(element)).collect());
            }
            _ => return Err(event.expected("a :value with all that was taken")),
        }
        Ok(())
    }
}

/// An element with its operations.
type Element = (String, Recorded);

/// The operations on each element.
type Elements = BTreeMap<u32, Vec<Call<PresenceAction>>>;

/// The calls of each element.
fn elements(names: &[String], calls: Vec<Call<BagAction>>, account: &mut Account) -> Vec<Element> {
    let is_drain = |call: &&Call<BagAction>| matches!(call.action, BagAction::Drain(Some(_)));
    let last = calls.iter().filter(is_drain).map(|call| call.completed).max();
    // Removals that may have taken anything.
    let is_unknown =
        |call: &&Call<_>| matches!(call.action, BagAction::Take(None) | BagAction::Drain(None));
    let unknown = calls.iter().filter(is_unknown).count();
    let mut empty = 0;
    let mut elements = Elements::new();
    for Call { caller, invoked, completed, action } in calls {
        let touch = |touch, found| {
            let action = PresenceAction { touch, found };
            Call { caller, invoked, completed, action }
        };
        let taken = match action {
            BagAction::Add(element) => {
                elements.entry(element).or_default().push(touch(Touch::Add, None));
                continue;
            }
            BagAction::Take(taken) => {
                empty += usize::from(taken.as_ref().is_some_and(Vec::is_empty));
                taken
            }
            BagAction::Drain(taken) => taken,
        };
        let taken = taken.unwrap_or_default();
        for element in &taken {
            elements.entry(*element).or_default().push(touch(Touch::Remove, Some(true)));
        }
        if Some(completed) == last && unknown == 0 {
            let taken = BTreeSet::from_iter(taken);
            let others = elements.iter_mut().filter(|(element, _)| !taken.contains(element));
            others.for_each(|(_, calls)| calls.push(touch(Touch::Contains, Some(false))));
        }
    }
    doubt(&mut elements, unknown, empty, account);
    let named = |(element, calls): (u32, Vec<_>)| {
        let name = names[element as usize].clone();
        (name.clone(), Recorded::Elements(vec![(name, calls)]))
    };
    elements.into_iter().map(named).collect()
}

/// Notes the doubts that the calls of single elements do not show, and leaves out misleading calls.
fn doubt(elements: &mut Elements, unknown: usize, empty: usize, account: &mut Account) {
    let count = |calls: &[Call<PresenceAction>], touch| {
        calls.iter().filter(|call| call.action.touch == touch).count()
    };
    let all = elements.len();
    elements.retain(|_, calls| count(calls, Touch::Add) <= 1);
    let (twice, is_left) = (all - elements.len(), |calls: &&Vec<_>| {
        count(calls, Touch::Add) > count(calls, Touch::Remove)
    });
    let left = elements.values().filter(is_left).count();
    if twice > 0 {
        account.doubt(format!("{twice} elements were added more than once, and are not checked"));
    }
    if empty > 0 {
        account.doubt(format!("{empty} removals found nothing, which is not checked"));
    }
    if unknown > 0 && left > 0 {
        account.doubt(format!(
            "{left} elements were never taken: {unknown} removals of unknown outcome may have done that"
        ));
    }
}
