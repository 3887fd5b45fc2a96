//! Search for one order of the operations that explains all results.
//!
//! A history of a key is linearizable if its operations can be put into one sequence such that
//!
//! - each operation that completed before another was invoked comes before that one,
//! - each result is what the sequential [model](crate::model) gives at that place,
//! - each operation that completed with `ok` is in it, none that failed is, and an operation of
//!   unknown outcome may be, anywhere after its invocation (Herlihy & Wing 1990).
//!
//! Linearizability is local: a history of many keys is linearizable if each key's part is, so keys
//! are checked one by one (Herlihy & Wing 1990; as a partition of the search: Horn & Kroening
//! 2015).
//!
//! # Zones
//!
//! If all values are unique and there are no versions, [`zones`] decide in O(n log n), except for
//! a few entangled cases. The rest is for the search.
//!
//! # Versions
//!
//! If versions are reported, they order the writes, and [`versions`] finds an order in O(n log n)
//! where no result must be guessed. Only the search can prove that there is none.
//!
//! # Stale reads
//!
//! Before any search, [`stale`] looks for a read whose possible sources were all overwritten.
//!
//! # The search
//!
//! The problem is NP-complete in general, yet easy for what databases really do.
//! [`mod@search`] looks through the possible sequences (Wing & Gong 1993) and remembers the
//! configurations that it has seen, since two sequences of the same operations that end in the same
//! state have the same future (Lowe 2017).
//! What keeps it small is spread over the files:
//!
//! - [`window`]: the set of linearized operations as a frontier and a few exceptions, so that a
//!   configuration is as large as the concurrency, not as the history.
//! - [`memo`]: a configuration is also skipped if one that is at least as good was seen.
//! - [`twins`]: of operations that do the same one is tried.
//! - [`moves`]: reads are taken at once, and an operation of unknown outcome is only tried where
//!   the next operation needs it.
//! - [`counters`]: a value that is still demanded must not be overwritten for good, and all values
//!   that no remaining operation asks for are equal.
//! - [`depth`] and [`breadth`]: one is quick to find an order, the other to prove that there is
//!   none.
//! - [`sources`]: where values are written repeatedly and versions are unknown, a solver chooses
//!   the write that each operation saw, without any search.
//! - [`problem`]: the preparation.
//!
//! Nothing here depends on time, unless the search is stopped from outside, or on the order of a
//! hash map: equal histories take equal steps, so a step budget gives the same verdict on every
//! machine.
//!
//! # Explaining a violation
//!
//! That a search failed explains nothing.
//! But prefixes of a linearizable history are linearizable, hence each violation has one completion
//! at which it becomes one: the *culprit*.
//! All operations completed before it have an order, and with it there is none.
//! It is found by searching prefixes: first where the method that found no order points to, then in
//! growing steps from where the search certainly got to, then by halving.
//! That is done once all keys are decided, so that no key waits for the explanation of another one.
//!
//! # What this leaves out
//!
//! Transactions over several keys, which are not local in this sense, and a proof for a violation
//! beyond the culprit.

mod breadth;
mod conflict;
mod counters;
mod depth;
mod memo;
mod moves;
mod problem;
mod search;
mod sources;
mod twins;
mod versions;
mod window;
mod zones;

#[cfg(test)]
mod tests;

use crate::budget::{BUDGET_STEPS_DEFAULT, Options};
use crate::decision::{Decided, Decision, Method};
use crate::operation::{Operation, Outcome};
use crate::stale;
pub(crate) use conflict::conflict;
use problem::Problem;
use search::{Answer, search};
pub(crate) use window::{Ops, Window};

/// Limit of the prefix searches that may use up their budget before a violation is reported without
/// further narrowing.
const EXHAUSTED_PROBES_MAX: u32 = 3;

/// The steps for finding an earlier culprit than a stale read. That read explains the verdict well enough.
const STALE_STEPS: u64 = 2_000;

/// The place at which a history stops having an order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Violation {
    /// Place of the culprit among the operations of the key.
    pub(crate) culprit: usize,
    /// Number of operations that completed with `ok` or `fail` before the culprit did; they have an
    /// order.
    pub(crate) prefix: usize,
    /// Such an order, as places among the operations of the key.
    pub(crate) order: Vec<usize>,
    /// True if the culprit is the first one. If not, the budget was spent on the way: the history
    /// has no order up to the culprit, and `prefix` is only the longest one for which an order was
    /// found.
    pub(crate) is_first: bool,
}

/// A key without an order, and the place at which that shows, if known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Disorder {
    /// The operations that completed before this event have an order.
    good: usize,
    /// The event that most likely shows that there is none; `usize::MAX` if unknown.
    shown: usize,
    /// True if that event completes a stale read, so that it certainly shows it.
    is_stale: bool,
}

/// Decides whether the operations of one key, in the order of their invocations, have an order.
///
/// The search may use the budget of `options`.
pub(crate) fn decide_key(operations: &[Operation<'_>], options: &Options) -> Decided<Disorder> {
    match zones::decide(operations, usize::MAX) {
        Some(Decision::Holds(order)) => Decision::Holds(order).by(Method::Zones),
        Some(Decision::Violated(shown)) => {
            Decision::Violated(Disorder { good: 0, shown, is_stale: false }).by(Method::Zones)
        }
        Some(Decision::Unknown) | None => by_order(operations, options),
    }
}

/// Finds the operation at which a key without an order ceases to have one.
///
/// Each search may use the budget of `options`.
pub(crate) fn locate(
    operations: &[Operation<'_>],
    disorder: &Disorder,
    options: &Options,
) -> Violation {
    // Without a limit one search would take the time that is left to explain all keys.
    let steps = options.budget_steps.unwrap_or(BUDGET_STEPS_DEFAULT);
    let steps = if disorder.is_stale { steps.min(STALE_STEPS) } else { steps };
    let options = Options { budget_steps: Some(steps), ..options.clone() };
    Key::new(operations, &options).narrow(disorder)
}

fn by_order(operations: &[Operation<'_>], options: &Options) -> Decided<Disorder> {
    let whole = Problem::new(operations, usize::MAX);
    if let Some(order) = versions::order(&whole) {
        return Decision::Holds(Some(places(&whole, &order))).by(Method::Versions);
    }
    if let Some(stale) = stale::find(&stale::touches(operations, usize::MAX)) {
        let shown = operations[stale.read].completed().unwrap_or(usize::MAX);
        return Decision::Violated(Disorder { good: 0, shown, is_stale: true }).by(Method::Search);
    }
    by_search(&whole, options).by(Method::Search)
}

fn by_search(whole: &Problem, options: &Options) -> Decision<Disorder> {
    if let Some(shown) = whole.impossible_demand() {
        // Most likely the demand is the culprit, and all before it is fine.
        return Decision::Violated(Disorder { good: 0, shown, is_stale: false });
    }
    match search(whole, options) {
        Answer::Order(order) => Decision::Holds(Some(places(whole, &order))),
        Answer::Exhausted => Decision::Unknown,
        Answer::Impossible { reached, shown } => {
            Decision::Violated(Disorder { good: reached, shown, is_stale: false })
        }
    }
}

/// The places of the operations in the list that the problem was made from.
fn places(problem: &Problem, order: &[u32]) -> Vec<usize> {
    order.iter().map(|op| problem.op(*op).source).collect()
}

/// Knowledge about a prefix.
enum Probe {
    Order(Vec<usize>),
    /// There is none; the event most likely shows that.
    Impossible(usize),
    Exhausted,
}

/// The operations of one key and their prefixes.
struct Key<'k> {
    operations: &'k [Operation<'k>],
    /// Events that complete an operation with a known outcome, and the operation's place; in order.
    /// A failure belongs here: it takes away a write that something may have read.
    completions: Vec<(usize, usize)>,
    options: &'k Options,
}

impl<'k> Key<'k> {
    fn new(operations: &'k [Operation<'k>], options: &'k Options) -> Self {
        let completion = |(place, operation): (usize, &Operation<'_>)| match operation.outcome() {
            Outcome::Ok(_) | Outcome::Failed => operation.completed().map(|event| (event, place)),
            Outcome::Unknown => None,
        };
        let mut completions: Vec<_> =
            operations.iter().enumerate().filter_map(completion).collect();
        completions.sort_unstable();
        Self { operations, completions, options }
    }

    fn completed_before(&self, event: usize) -> usize {
        self.completions.partition_point(|(completion, _)| *completion < event)
    }

    /// The prefix that ends with the completion at an event, and the one before.
    fn hints(&self, shown: usize) -> [usize; 2] {
        let before = self.completed_before(shown);
        [before, before + 1]
    }

    /// Finds the culprit, given that all operations together have no order.
    fn narrow(&self, disorder: &Disorder) -> Violation {
        let (mut good, mut bad) = (self.completed_before(disorder.good), self.completions.len());
        let mut exhausted_max = EXHAUSTED_PROBES_MAX;
        if disorder.is_stale {
            bad = self.completed_before(disorder.shown) + 1;
            exhausted_max = 1;
        }
        // Probes stay below this: at it the answer is not an order, proven or not.
        let mut ceiling = bad;
        // The last one is tried next.
        let mut hints = self.hints(disorder.shown).to_vec();
        let mut order = None;
        let mut stride = 1;
        let mut exhausted = 0;
        while good + 1 < ceiling && exhausted < exhausted_max {
            // Far from the culprit the steps grow; past half of the rest they halve it.
            let planned = (good + stride).min(good.midpoint(ceiling));
            hints.retain(|hint| (good + 1..ceiling).contains(hint));
            let probe = hints.pop().unwrap_or(planned);
            match self.probe(probe) {
                Probe::Order(found) => {
                    (good, order) = (probe, Some(found));
                    stride *= 2;
                }
                Probe::Impossible(shown) => {
                    (bad, ceiling) = (probe, probe);
                    hints.extend(self.hints(shown));
                }
                Probe::Exhausted => {
                    ceiling = probe;
                    exhausted += 1;
                }
            }
        }
        let is_first = good + 1 == bad;
        let order = order.unwrap_or_else(|| match self.probe(good) {
            Probe::Order(found) => found,
            // Certainly the budget: `good` is known to have an order.
            Probe::Impossible(_) | Probe::Exhausted => Vec::new(),
        });
        Violation { culprit: self.completions[bad - 1].1, prefix: good, order, is_first }
    }

    /// Searches the prefix that ends with the given number of completions.
    ///
    /// The order is one of places among the operations of the key.
    fn probe(&self, count: usize) -> Probe {
        // The cut is right after the last completion, so that later invocations do not take part.
        let cut = count.checked_sub(1).map_or(0, |last| self.completions[last].0 + 1);
        match zones::decide(self.operations, cut) {
            Some(Decision::Holds(Some(order))) => return Probe::Order(order),
            Some(Decision::Violated(shown)) => return Probe::Impossible(shown),
            _ => {}
        }
        let problem = Problem::new(self.operations, cut);
        if let Some(order) = versions::order(&problem) {
            return Probe::Order(places(&problem, &order));
        }
        let stale = stale::find(&stale::touches(self.operations, cut));
        let stale = stale.and_then(|stale| self.operations[stale.read].completed());
        if let Some(shown) = stale.or_else(|| problem.impossible_demand()) {
            return Probe::Impossible(shown);
        }
        match search(&problem, self.options) {
            Answer::Order(order) => Probe::Order(places(&problem, &order)),
            Answer::Impossible { shown, .. } => Probe::Impossible(shown),
            Answer::Exhausted => Probe::Exhausted,
        }
    }
}
