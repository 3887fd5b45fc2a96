//! The decision about one key or one object, and its method.
//!
//! Every method returns the same three things: true if the operations have an order, the order if
//! one was found, and the name of the method. A found order can then be replayed, whatever method
//! found it.

use serde::Serialize;

use crate::budget::{Options, share};
use crate::report::Verdict;

/// Methods of deciding about a key or an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Method {
    /// By a search for an order.
    Search,
    /// By the times between which a register certainly held each of its values.
    Zones,
    /// By the versions of a key, which grow with every write.
    Versions,
    /// By the rules that forbid an order of the operations of a queue.
    QueueRules,
    /// By the rules by which a history of a stack is made smaller.
    StackRules,
    /// By the order of writes that strings show.
    ObservedOrder,
    /// By the last read alone.
    LastRead,
    /// By what each read could find at least and at most.
    Bounds,
}

/// Verdict on the operations of a key or an object: an order exists, or `V` gives the reason why
/// not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Decision<V = ()> {
    /// An order exists: this one, unless the method finds none.
    ///
    /// Its elements are places in the list of operations. Each operation that was answered is in it
    /// once, and those of unknown outcome that took effect.
    Holds(Option<Vec<usize>>),
    /// No order exists.
    Violated(V),
    /// The step budget was spent first.
    Unknown,
}

/// A decision and how it was made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Decided<V = ()> {
    /// The method.
    pub(crate) method: Method,
    /// The decision.
    pub(crate) decision: Decision<V>,
}

impl Method {
    /// The method in the words of a report, to follow "by".
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Search => "a search for an order",
            Self::Zones => "zones of unique values",
            Self::Versions => "the order of versions",
            Self::QueueRules => "the rules of queues",
            Self::StackRules => "the rules of stacks",
            Self::ObservedOrder => "the order of writes that is observed",
            Self::LastRead => "the last read",
            Self::Bounds => "the bounds of each read",
        }
    }
}

impl<V> Decision<V> {
    pub(crate) fn verdict(&self) -> Verdict {
        match self {
            Self::Holds(_) => Verdict::Holds,
            Self::Violated(_) => Verdict::Violated,
            Self::Unknown => Verdict::Unknown,
        }
    }

    /// The decision, made by `method`.
    pub(crate) fn by(self, method: Method) -> Decided<V> {
        Decided { method, decision: self }
    }
}

/// Decides all of `items`, none of which takes the time of the others.
pub(crate) fn decide_all<T, V>(
    items: &[T],
    options: &Options,
    decide: impl Fn(&T, &Options) -> Decided<V>,
) -> Vec<Decided<V>> {
    share(items.len(), options, |number, options| {
        let decided = decide(&items[number], options);
        let verdict = decided.decision.verdict();
        (decided, verdict)
    })
}
