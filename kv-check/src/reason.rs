//! Reasons why the few operations of a [conflict](crate::linearizability::conflict()) exclude each
//! other, in one sentence.
//!
//! Most conflicts are of few kinds, and each kind has a rule here: a value that no operation had
//! written, versions that do not grow, a value that was there before and after another one, two
//! values at the same time. A rule applies only if its sentence is true of the whole history and
//! describes something impossible. Where none applies, the last sentence is true of every conflict.

use crate::explain::{index, is_initial};
use crate::history::{Expect, History, MicroOp, Observed, Process};
use crate::operation::{Operation, Outcome};
use crate::report::{KeyViolation, shortened};
use crate::stale::{self, Stale};
use crate::timeline::Timeline;

/// No more operations of a conflict than this are looked at.
const FACTS_MAX: usize = 40;

/// Content of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Held<'h> {
    Nothing,
    /// A value, as far as its text and its version are known.
    Something {
        value: Option<&'h str>,
        version: Option<u64>,
    },
}

/// Facts from one operation. Times are positions of events.
#[derive(Debug)]
struct Fact<'h> {
    /// A clause such as `process 1 read "a"`.
    text: String,
    begun: usize,
    /// `usize::MAX` if it was still open.
    ended: usize,
    /// Content before it.
    saw: Option<Held<'h>>,
    /// Content after it.
    left: Option<Held<'h>>,
    /// Content that was certainly not there.
    missed: Option<Held<'h>>,
}

/// The sentence about the operations of a violation's window, and the position at which its culprit completed.
pub(crate) fn explain(
    history: &History,
    operations: &[Operation<'_>],
    violation: &KeyViolation,
    timeline: &Timeline,
) -> Option<(String, u64)> {
    // Both are in the order of invocation.
    let mut places = Vec::new();
    let mut window = violation.window.iter().map(|view| view.index).peekable();
    let mut culprit = None;
    for (place, operation) in operations.iter().enumerate() {
        let index = index(history, operation);
        if is_initial(history, operation) || window.next_if_eq(&index).is_some() {
            places.push(place);
        }
        if index == violation.culprit.index {
            culprit = Some(place);
        }
    }
    let end = operations[culprit?].completed()? as u64 - history.invented();
    Some((reason(history, operations, &places, culprit?, timeline), end))
}

/// The sentence about the operations at `places`, of which the culprit completed last.
fn reason(
    history: &History,
    operations: &[Operation<'_>],
    places: &[usize],
    culprit: usize,
    timeline: &Timeline,
) -> String {
    let last = &operations[culprit];
    let end = last.completed().unwrap_or(usize::MAX);
    if matches!(last.outcome(), Outcome::Failed) {
        let Fact { text, .. } = Fact::new(history, last, end, timeline);
        return format!("The request failed, but its effect was observed: {text}.");
    }
    let fact = |place: &usize| Fact::new(history, &operations[*place], end, timeline);
    let facts = places.iter().take(FACTS_MAX).map(fact).collect();
    let story = Story { operations, end, facts };
    let told = story.unwritten().or_else(|| story.shrinking()).or_else(|| story.no_room());
    let told = told.or_else(|| story.replaced_twice()).or_else(|| story.undeleted());
    let told = told.or_else(|| story.lasting()).or_else(|| story.two_at_once());
    let stale = stale::find(&stale::touches(operations, end.saturating_add(1)))
        .filter(|it| it.read == culprit);
    let told = told.or_else(|| {
        let Stale { read, overwrite, source, .. } = stale?;
        let [first, then, last] = [source?, overwrite?, read].map(|place| fact(&place).text);
        Some(format!(
            "First, {first}, then {then}, and later {last}; but nobody had written that again."
        ))
    });
    told.unwrap_or_else(|| {
        let Fact { text, .. } = Fact::new(history, last, end, timeline);
        format!("In whichever order the others took effect, it cannot be that {text}.")
    })
}

/// Returns true if both are known and not the same.
fn clash<T: PartialEq>(one: Option<T>, other: Option<T>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}

impl<'h> Held<'h> {
    fn value(value: &'h str) -> Self {
        Self::Something { value: Some(value), version: None }
    }

    fn version(self) -> Option<u64> {
        match self {
            Self::Something { version, .. } => version,
            Self::Nothing => None,
        }
    }

    /// Returns true if the two cannot be the same.
    fn differs(self, other: Self) -> bool {
        match (self, other) {
            (Self::Nothing, Self::Nothing) => false,
            (
                Self::Something { value, version },
                Self::Something { value: text, version: number },
            ) => clash(value, text) || clash(version, number),
            _ => true,
        }
    }

    fn of(expect: &'h Expect) -> Self {
        match expect {
            Expect::Value(value) => Self::value(value),
            Expect::Version(version) => Self::Something { value: None, version: Some(*version) },
            Expect::Absent => Self::Nothing,
        }
    }

    fn with(self, version: Option<u64>) -> Self {
        match self {
            Self::Nothing => Self::Nothing,
            Self::Something { value, .. } => Self::Something { value, version },
        }
    }
}

impl<'h> Fact<'h> {
    /// The facts from an operation, as if events from `end` on were not known yet.
    fn new(history: &History, operation: &Operation<'h>, end: usize, timeline: &Timeline) -> Self {
        let ended = operation.completed().filter(|event| *event <= end);
        let begun = operation.invoked();
        let who = match history.events[begun].process {
            Process::Client(number) => timeline.client(number),
            Process::Nemesis => "the nemesis".to_owned(),
        };
        let position = |event: usize| (event as u64).checked_sub(history.invented());
        let period =
            position(begun).and_then(|begun| timeline.period_at(begun, ended.and_then(position)));
        let when = period.map(|period| format!(" {period}")).unwrap_or_default();
        let mut fact = Self {
            text: String::new(),
            begun,
            ended: usize::MAX,
            saw: None,
            left: None,
            missed: None,
        };
        let (Outcome::Ok(answer), Some(ended)) = (operation.outcome(), ended) else {
            fact.text = format!("{who} asked to {}{when}", asked(operation.request));
            return fact;
        };
        fact.ended = ended;
        let did = fact.learn(answer);
        fact.text = match answer {
            MicroOp::Put { value, .. } if is_initial(history, operation) => {
                format!("it held {} at first", quoted(value))
            }
            _ => format!("{who} {did}{when}"),
        };
        fact
    }

    /// Takes over the facts from an answer, and returns them as text.
    fn learn(&mut self, answer: &'h MicroOp) -> String {
        match answer {
            MicroOp::Get { value, version, .. } => {
                let (held, what) = match value {
                    Observed::Absent => (Held::Nothing, "nothing".to_owned()),
                    Observed::Value(value) => (Held::value(value), quoted(value)),
                    Observed::NotReported => {
                        (Held::Something { value: None, version: None }, "something".to_owned())
                    }
                };
                let is_known = *value != Observed::NotReported || version.is_some();
                self.saw = is_known.then(|| held.with(*version));
                format!("read {what}{}", numbered(*version))
            }
            MicroOp::Put { value, version, .. } => {
                self.left = Some(Held::value(value).with(*version));
                format!("wrote {}{}", quoted(value), numbered(*version))
            }
            MicroOp::Delete { existed: Some(false), .. } => {
                self.saw = Some(Held::Nothing);
                "found nothing to delete".to_owned()
            }
            MicroOp::Delete { existed, .. } => {
                self.left = Some(Held::Nothing);
                self.missed = existed.map(|_| Held::Nothing);
                "deleted the key".to_owned()
            }
            MicroOp::Cas { expect, applied: Some(false), .. } => {
                self.missed = Some(Held::of(expect));
                format!("did not find {}", expected(expect))
            }
            MicroOp::Cas { expect, value, applied, version, .. } => {
                if applied.is_some() || version.is_some() {
                    self.saw = Some(Held::of(expect));
                    self.left = Some(Held::value(value).with(*version));
                }
                format!(
                    "put {}{} in the place of {}",
                    quoted(value),
                    numbered(*version),
                    expected(expect)
                )
            }
        }
    }

    /// All that was there before or after it.
    fn held(&self) -> impl Iterator<Item = Held<'h>> {
        self.saw.into_iter().chain(self.left)
    }

    fn versions(&self) -> impl Iterator<Item = u64> {
        self.held().filter_map(Held::version)
    }

    fn is_before(&self, other: &Self) -> bool {
        self.ended < other.begun
    }
}

/// The facts, and all operations on the key.
struct Story<'s, 'h> {
    operations: &'s [Operation<'h>],
    /// The completion of the culprit.
    end: usize,
    facts: Vec<Fact<'h>>,
}

impl<'h> Story<'_, 'h> {
    /// All pairs of which the first one ended before the second one began.
    fn successions(&self) -> impl Iterator<Item = (&Fact<'h>, &Fact<'h>)> {
        let facts = &self.facts;
        let pairs = facts.iter().flat_map(move |one| facts.iter().map(move |other| (one, other)));
        pairs.filter(|(one, other)| one.is_before(other))
    }

    /// Number of operations that may have written a value, or have deleted the key, before an
    /// event.
    fn writers(&self, value: Option<&str>, before: usize) -> usize {
        let writes = |operation: &&Operation<'_>| {
            let is_undone = matches!(operation.outcome(), Outcome::Failed)
                && operation.completed().is_some_and(|completed| completed <= self.end);
            let is_asked = match operation.request {
                MicroOp::Put { value: written, .. } | MicroOp::Cas { value: written, .. } => {
                    Some(written.as_str()) == value
                }
                MicroOp::Delete { .. } => value.is_none(),
                MicroOp::Get { .. } => false,
            };
            operation.invoked() < before && is_asked && !is_undone
        };
        self.operations.iter().filter(writes).count()
    }

    /// A value that no operation had asked to write.
    fn unwritten(&self) -> Option<String> {
        self.facts.iter().find_map(|fact| match fact.saw? {
            Held::Something { value: Some(value), .. }
                if self.writers(Some(value), fact.ended) == 0 =>
            {
                let Fact { text, .. } = fact;
                let value = quoted(value);
                Some(format!("By the time that {text}, nobody had asked to write {value}."))
            }
            _ => None,
        })
    }

    /// Versions that do not grow, or that are of two writes.
    fn shrinking(&self) -> Option<String> {
        let wrote = |fact: &Fact<'_>| fact.left.and_then(Held::version);
        for (one, other) in self.successions() {
            let (Some(before), Some(after)) = (one.versions().max(), other.versions().min()) else {
                continue;
            };
            if after < before || (after == before && wrote(other) == Some(after)) {
                let (one, other) = (&one.text, &other.text);
                return Some(format!("First, {one}, and later {other}; but versions only grow."));
            }
        }
        for (place, one) in self.facts.iter().enumerate() {
            for other in &self.facts[place + 1..] {
                let is_of_both = wrote(one).is_some() && wrote(one) == wrote(other);
                let pairs =
                    one.held().flat_map(|held| other.held().map(move |known| (held, known)));
                let mut same = pairs.filter(|(held, known)| {
                    held.version().is_some() && held.version() == known.version()
                });
                if is_of_both || same.any(|(held, known)| held.differs(known)) {
                    let (one, other) = (&one.text, &other.text);
                    return Some(format!(
                        "It cannot be both that {one} and that {other}: each version belongs to one write."
                    ));
                }
            }
        }
        None
    }

    /// Changes between two versions that leave no number for them.
    fn no_room(&self) -> Option<String> {
        for (one, other) in self.successions() {
            let (Some(before), Some(after)) = (one.versions().max(), other.versions().min()) else {
                continue;
            };
            let is_between = |fact: &&Fact<'_>| {
                let is_silent = fact.left.is_some_and(|left| left.version().is_none());
                let has_changed = fact.left != Some(Held::Nothing) || fact.missed.is_some();
                is_silent && has_changed && one.is_before(fact) && fact.is_before(other)
            };
            let between: Vec<_> = self.facts.iter().filter(is_between).collect();
            if let Some(last) = between.last()
                && after <= before + between.len() as u64
            {
                let (one, other, last) = (&one.text, &other.text, &last.text);
                return Some(format!(
                    "First, {one}, then {last}, and later {other}; but each change takes a version of \
                     its own, and none is left between."
                ));
            }
        }
        None
    }

    /// Returns true if the two were left by the same write, and why.
    fn same(&self, one: Held<'_>, other: Held<'_>) -> Option<&'static str> {
        match one {
            _ if one == Held::Nothing || one.differs(other) => None,
            _ if one.version().is_some() && one.version() == other.version() => {
                Some("as the same version")
            }
            Held::Something { value: Some(value), .. }
                if other != Held::Nothing && self.writers(Some(value), self.end) == 1 =>
            {
                Some("written only once")
            }
            _ => None,
        }
    }

    /// Two operations that put something else in the place of the same thing.
    fn replaced_twice(&self) -> Option<String> {
        for (place, one) in self.facts.iter().enumerate() {
            for other in &self.facts[place + 1..] {
                let (Some(first), Some(second)) = (one.saw, other.saw) else { continue };
                let has_replaced = one.left.is_some() && other.left.is_some();
                if has_replaced && let Some(why) = self.same(first, second) {
                    let (one, other) = (&one.text, &other.text);
                    return Some(format!(
                        "It cannot be both that {one} and that {other}: {why}, it can be replaced only \
                         once."
                    ));
                }
            }
        }
        None
    }

    /// An absent key that was there before and that no operation deleted.
    fn undeleted(&self) -> Option<String> {
        let is_something = |held: Held<'_>| held != Held::Nothing;
        let was_there = |fact: &Fact<'_>| fact.left.or(fact.saw).is_some_and(is_something);
        if self.writers(None, self.end) > 0 {
            return None;
        }
        let mut successions = self.successions();
        let (one, other) =
            successions.find(|(one, other)| was_there(one) && other.saw == Some(Held::Nothing))?;
        let (one, other) = (&one.text, &other.text);
        Some(format!("First, {one}, and later {other}; but nobody had asked for a delete."))
    }

    /// Times during which the key held one thing all along: from the end of the first operation to
    /// the beginning of the second one.
    fn times(&self) -> Vec<Time<'_, 'h>> {
        let mut times = Vec::new();
        for (from, to) in self.successions() {
            for held in from.held() {
                if let Some(why) = to.saw.and_then(|last| self.same(held, last)) {
                    times.push(Time { from, to, held, why });
                }
            }
        }
        times
    }

    /// Something else while one thing was there all along.
    fn lasting(&self) -> Option<String> {
        for Time { from, to, held, why } in self.times() {
            let (first, last) = (&from.text, &to.text);
            if from.left.is_some_and(|left| left.differs(held)) {
                return Some(format!(
                    "First, {first}, and later {last}; but {why}, it cannot have come back."
                ));
            }
            let is_wrong = |fact: &&Fact<'_>| {
                let is_missed = fact.missed.is_some_and(|missed| self.same(held, missed).is_some());
                let is_other = fact.held().any(|known| known.differs(held));
                from.is_before(fact) && fact.is_before(to) && (is_missed || is_other)
            };
            if let Some(Fact { text, .. }) = self.facts.iter().find(is_wrong) {
                return Some(format!(
                    "First, {first}, and later {last}: {why}, it was there all the time between; yet \
                     in that time {text}."
                ));
            }
        }
        None
    }

    /// Two things that were both there at some moment.
    fn two_at_once(&self) -> Option<String> {
        let times = self.times();
        for (place, one) in times.iter().enumerate() {
            for other in &times[place + 1..] {
                let overlap = one.from.is_before(other.to) && other.from.is_before(one.to);
                if overlap && one.held.differs(other.held) {
                    let told = |time: &Time<'_, '_>| {
                        format!("from when {} to when {}", time.from.text, time.to.text)
                    };
                    return Some(format!(
                        "One value was there {}, and another one {}; but these times overlap.",
                        told(one),
                        told(other)
                    ));
                }
            }
        }
        None
    }
}

/// A time during which the key held one thing.
struct Time<'s, 'h> {
    from: &'s Fact<'h>,
    to: &'s Fact<'h>,
    held: Held<'h>,
    /// The evidence for that.
    why: &'static str,
}

fn quoted(value: &str) -> String {
    shortened(&format!("{value:?}"))
}

fn numbered(version: Option<u64>) -> String {
    version.map_or_else(String::new, |version| format!(" as version {version}"))
}

fn expected(expect: &Expect) -> String {
    match expect {
        Expect::Value(value) => quoted(value),
        Expect::Version(version) => format!("version {version}"),
        Expect::Absent => "nothing".to_owned(),
    }
}

fn asked(request: &MicroOp) -> String {
    match request {
        MicroOp::Get { .. } => "read".to_owned(),
        MicroOp::Put { value, .. } => format!("write {}", quoted(value)),
        MicroOp::Delete { .. } => "delete the key".to_owned(),
        MicroOp::Cas { expect, value, .. } => {
            format!("put {} in the place of {}", quoted(value), expected(expect))
        }
    }
}
