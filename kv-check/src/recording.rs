//! Checks of histories that other programs have recorded.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::budget::{Options, share};
use crate::check::check_with;
use crate::decision::{Decided, Decision, Method};
use crate::format::{BankRecord, QueueRecord, Recorded, Recording, RegisterRecord};
use crate::judge;
use crate::object::{
    Call, Counter, GrowSet, Mutex, Object, PENDING, Presence, Queue, Registers, Side, StringAction,
    Text, Typed, fifo, joined, lifo, observed, prefixes, search, stale_read,
};
use crate::report::{ADVICE, Report, Verdict, as_count, printable};
use crate::timeline::Timeline;
use crate::transactions::{
    Cases, Level, Rules, SPLIT_SESSION, TxnReport, Variant, bank, check_cases, check_transactions,
    long_fork, session_guarantees,
};
use crate::window::{self, ObjectWindow};
use crate::witness;

/// Limit of the windows that are searched for.
const WINDOWS_MAX: usize = 5;

/// Result of a check of a [`Recording`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Finding {
    /// Result for keys with values and versions.
    Keys(Box<Report>),
    /// Result for objects of another type.
    Objects(Objects),
    /// Result for transactions.
    Transactions(Box<TxnReport>),
    /// Result for rules of transactions that need no order.
    Rules(Rules),
    /// Result for small histories with known verdicts.
    Cases(Cases),
}

/// Result of a check of objects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Objects {
    /// The answer: the worst of all objects.
    pub verdict: Verdict,
    /// Type of the objects.
    pub kind: &'static str,
    /// Number of objects.
    pub count: usize,
    /// Number of their operations.
    pub operations: usize,
    /// Number of those without a completion.
    pub pending: usize,
    /// Method of deciding.
    pub method: Method,
    /// For each one whose operations have an order that was found and replayed: that order, as the
    /// positions of the events that invoked them.
    #[serde(serialize_with = "as_count", rename = "replayed")]
    pub witness: BTreeMap<String, Vec<u64>>,
    /// The names of those whose operations have no order.
    pub violated: Vec<String>,
    /// For some of them, the calls that exclude each other.
    pub windows: Vec<ObjectWindow>,
    /// The names of those whose search was given up.
    pub undecided: Vec<String>,
    /// Mistakes in words, where they are known.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// Orders that did not pass their replay. Each is a defect of this checker, so the verdict is
    /// unknown at best.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub flaws: Vec<String>,
}

impl Recording {
    /// Checks it.
    #[must_use]
    pub fn check(&self, options: &Options) -> Finding {
        let mut finding = self.find(options);
        if let (true, Finding::Transactions(report)) = (self.1.is_timeless, &mut finding) {
            report.forget_time();
        }
        if let (Recorded::Transactions(history), Finding::Transactions(report)) =
            (&self.0, &mut finding)
            && history.has_split_session()
        {
            report.forget_sessions();
        }
        self.with_doubts(finding)
    }

    pub(crate) fn with_doubts(&self, mut finding: Finding) -> Finding {
        if !self.1.doubts.is_empty() && finding.verdict() == Verdict::Holds {
            finding.doubt();
        }
        finding
    }

    /// The number of operations or transactions that succeeded; none for the test cases of `unit-json`.
    #[must_use]
    pub fn success_count(&self) -> Option<usize> {
        self.0.success_count()
    }

    /// Turns a verdict of "holds" into "unknown" if fewer operations have succeeded. A violation stays one.
    pub fn require_successes(&mut self, least: usize) {
        if let Some(count) = self.success_count().filter(|count| *count < least) {
            self.add_doubt(format!(
                "only {count} operations succeeded, and at least {least} are required; check that the \
                 clients reached the servers"
            ));
        }
    }

    /// Turns a verdict of "holds" into "unknown", for a reason that the history does not show.
    pub fn add_doubt(&mut self, reason: String) {
        self.1.doubts.push(reason);
    }

    /// The strongest level of isolation that transactions can be held to, given the known times.
    #[must_use]
    pub fn strongest_level(&self) -> Level {
        match self.1.is_timeless {
            true => Level::StrongSessionSerializable,
            false => Level::StrictSerializable,
        }
    }

    /// Parts that were understood but not checked, in sentences. With any of them no history holds.
    #[must_use]
    pub fn doubts(&self) -> &[String] {
        &self.1.doubts
    }

    /// Assumptions, and parts that were left out, in sentences.
    #[must_use]
    pub fn notes(&self) -> &[String] {
        &self.1.notes
    }

    /// All remarks beside the verdict, a line for each.
    pub(crate) fn remarks(&self) -> impl Iterator<Item = String> {
        let doubts = self.1.doubts.iter().map(|doubt| format!("not checked {doubt}"));
        doubts.chain(self.1.notes.iter().map(|note| format!("note        {note}")))
    }

    fn find(&self, options: &Options) -> Finding {
        match &self.0 {
            Recorded::Keys(history) => Finding::Keys(Box::new(check_with(history, options))),
            Recorded::Sessions(history) => Finding::Rules(session_guarantees(history)),
            Recorded::Bank(BankRecord { reads, allows_negative, total }) => {
                Finding::Rules(bank(reads, *total, *allows_negative))
            }
            Recorded::LongFork(reads) => Finding::Rules(long_fork(reads)),
            Recorded::Cases(cases) => Finding::Cases(check_cases(cases, options)),
            Recorded::Transactions(history) => {
                Finding::Transactions(Box::new(check_transactions(history, options)))
            }
            Recorded::Custom(_) => {
                let notes = vec!["this history needs a custom model; call check_model".to_owned()];
                Finding::Objects(Objects {
                    verdict: Verdict::Unknown,
                    notes,
                    ..Objects::new("objects")
                })
            }
            Recorded::Apart(parts) => {
                let kind = match parts.first() {
                    None => "objects",
                    Some((_, Recorded::Elements(_))) => "elements of a queue",
                    Some((_, part)) => kind(part),
                };
                let tasks = parts.iter().flat_map(|(name, part)| tasks(part, Some(name), options));
                let mut objects = Objects::of(kind, &tasks.collect::<Vec<_>>(), options);
                // Whatever it is of, a position is that of an event.
                objects.windows.iter_mut().for_each(|window| window.positions = "events");
                Finding::Objects(objects)
            }
            recorded => {
                let tasks = tasks(recorded, None, options);
                Finding::Objects(Objects::of(kind(recorded), &tasks, options))
            }
        }
    }
}

/// Name of the objects' type.
fn kind(recorded: &Recorded) -> &'static str {
    match recorded {
        Recorded::Strings(_) => "strings",
        Recorded::Queue(record) => record.name(),
        Recorded::Typed(_) => "typed values",
        Recorded::Mutex(_) => "mutex",
        Recorded::Elements(_) => "elements of a set",
        Recorded::Set(_) => "set",
        Recorded::Counter(_) => "counter",
        Recorded::Registers(_) => "groups of registers",
        _ => "objects",
    }
}

/// Decision about an object, with its mistakes in words, where known.
type Found = (Decided, Vec<String>);

/// Adds the result of one object to that of the others.
type Add<'r> = dyn Fn(&mut Objects, Decided, Vec<String>) + 'r;

/// One object to be checked.
struct Task<'r> {
    decide: Box<dyn Fn(&Options) -> Found + 'r>,
    add: Box<Add<'r>>,
}

impl<'r> Task<'r> {
    /// A task without a description in words.
    fn new(
        decide: impl Fn(&Options) -> Decided + 'r,
        add: impl Fn(&mut Objects, Decided) + 'r,
    ) -> Self {
        Self {
            decide: Box::new(move |options| (decide(options), Vec::new())),
            add: Box::new(move |objects, decided, _| add(objects, decided)),
        }
    }
}

/// All objects of a recording without parts, by their own names or by another one.
fn tasks<'r>(
    recorded: &'r Recorded,
    other: Option<&'r str>,
    options: &'r Options,
) -> Vec<Task<'r>> {
    match recorded {
        Recorded::Strings(keys) => {
            keys.iter().map(|(key, calls)| string_task(key, calls, options)).collect()
        }
        Recorded::Queue(record) => vec![queue_task(record, other, options)],
        Recorded::Typed(calls) => {
            let name = other.unwrap_or("value");
            let decide = move |options: &Options| decided(&Typed, calls, options);
            vec![Task::new(decide, move |objects, decided| {
                objects.add(&Typed, name, calls, decided);
                objects.explain(name, || window::of_typed(name, calls, options));
            })]
        }
        Recorded::Mutex(calls) => {
            let name = other.unwrap_or("mutex");
            let decide = move |options: &Options| decided(&Mutex, calls, options);
            vec![Task::new(decide, move |objects, decided| {
                objects.add(&Mutex, name, calls, decided);
                objects.explain(name, || window::of_mutex(calls, options));
            })]
        }
        Recorded::Elements(elements) => {
            let task = |(element, calls): &'r (String, Vec<_>)| {
                let name = other.unwrap_or(element);
                let decide = move |options: &Options| decided(&Presence, calls, options);
                Task::new(decide, move |objects, decided| {
                    objects.add(&Presence, name, calls, decided);
                    objects.explain(name, || window::of_element(name, calls, options));
                })
            };
            elements.iter().map(task).collect()
        }
        Recorded::Set(record) => {
            let name = other.unwrap_or("set");
            let add = move |objects: &mut Objects, decided, notes| {
                objects.add(&GrowSet, name, &record.calls, decided);
                let find = || window::of_set(&window::calls_of_set(record), record, options);
                objects.explain(name, find);
                objects.note(other, notes);
            };
            let decide = move |options: &Options| judge::set(record, options);
            vec![Task { decide: Box::new(decide), add: Box::new(add) }]
        }
        Recorded::Counter(calls) => {
            let name = other.unwrap_or("counter");
            let add = move |objects: &mut Objects, decided, notes| {
                objects.add(&Counter, name, calls, decided);
                if let Some(window) = window::of_counter(calls) {
                    objects.explain(name, || window);
                }
                objects.note(other, notes);
            };
            let decide = move |options: &Options| judge::counter(calls, options);
            vec![Task { decide: Box::new(decide), add: Box::new(add) }]
        }
        Recorded::Registers(groups) => {
            let task = |record: &'r RegisterRecord| {
                let RegisterRecord { names, calls } = record;
                let (count, name) = (names.len(), joined(other, names));
                let decide = move |options: &Options| match stale_read(count, calls) {
                    Some(_) => Decision::Violated(()).by(Method::Search),
                    None => decided(&Registers(count), calls, options),
                };
                Task::new(decide, move |objects, decided| {
                    objects.add(&Registers(count), &name, calls, decided);
                    objects.explain(&name, || window::of_registers(record, options));
                })
            };
            groups.iter().map(task).collect()
        }
        Recorded::Keys(_)
        | Recorded::Sessions(_)
        | Recorded::Bank(_)
        | Recorded::LongFork(_)
        | Recorded::Cases(_)
        | Recorded::Custom(_)
        | Recorded::Transactions(_)
        | Recorded::Apart(_) => Vec::new(),
    }
}

fn string_task<'r>(
    key: &'r str,
    calls: &'r [Call<StringAction>],
    options: &'r Options,
) -> Task<'r> {
    let decide = move |options: &Options| match observed::decide(calls) {
        Some(decision) => decision.by(Method::ObservedOrder),
        None => prefixes::decide(calls, options).by(Method::Search),
    };
    Task::new(decide, move |objects, decided| {
        objects.add(&Text, key, calls, decided);
        objects.explain(key, || window::of_text(key, calls, options));
    })
}

fn queue_task<'r>(
    record: &'r QueueRecord,
    other: Option<&'r str>,
    options: &'r Options,
) -> Task<'r> {
    let QueueRecord { side, calls, .. } = record;
    let name = other.unwrap_or_else(|| record.name());
    let decide = move |options: &Options| {
        let (rules, method) = match side {
            Side::Oldest => (fifo::decide(calls), Method::QueueRules),
            Side::Newest => (lifo::decide(calls, options.steps(calls.len())), Method::StackRules),
        };
        let by_search = || decided(&Queue(*side), calls, options);
        rules.map_or_else(by_search, |rules| rules.by(method))
    };
    Task::new(decide, move |objects, decided| {
        objects.add(&Queue(*side), name, calls, decided);
        objects.explain(name, || window::of_queue(record, options));
    })
}

impl Objects {
    /// Decides all, none of which takes the time of the others, and then explains some.
    fn of(kind: &'static str, tasks: &[Task<'_>], options: &Options) -> Self {
        let found = share(tasks.len(), options, |number, options| {
            let found = (tasks[number].decide)(options);
            let verdict = found.0.decision.verdict();
            (found, verdict)
        });
        let mut objects = Self::new(kind);
        for (task, (decided, notes)) in tasks.iter().zip(found) {
            (task.add)(&mut objects, decided, notes);
        }
        objects
    }

    /// Adds the mistakes of one of the objects.
    fn note(&mut self, other: Option<&str>, notes: Vec<String>) {
        let named = |note: String| match other {
            Some(name) => format!("{name}: {note}"),
            None => note,
        };
        self.notes.extend(notes.into_iter().map(named));
    }
}

impl TxnReport {
    /// The order within sessions is incomplete, so a level that keeps it holds only as part of a real-time level.
    fn forget_sessions(&mut self) {
        let holding = self.levels.iter().filter(|known| known.verdict == Verdict::Holds);
        let timed: Vec<Level> =
            holding.map(|it| it.level).filter(|it| it.cycles().1 == Variant::RealTime).collect();
        for known in
            self.levels.iter_mut().filter(|known| known.level.cycles().1 == Variant::Process)
        {
            if known.verdict == Verdict::Holds
                && !timed.iter().any(|level| level.implies(known.level))
            {
                known.verdict = Verdict::Unknown;
            }
        }
        if self.verdict != self.verdict_of(self.level) {
            self.verdict = Verdict::Unknown;
            self.reason = Some(SPLIT_SESSION.to_owned());
        }
    }

    /// Nothing is known of real time, so no level that keeps it is known to hold.
    fn forget_time(&mut self) {
        let keeps_time = |level: Level| level.cycles().1 == Variant::RealTime;
        let known = self.levels.iter_mut().filter(|known| keeps_time(known.level));
        for known in known.filter(|known| known.verdict == Verdict::Holds) {
            known.verdict = Verdict::Unknown;
        }
        for execution in &mut self.executions {
            execution.level = match execution.level {
                Level::StrictSerializable => Level::StrongSessionSerializable,
                Level::StrongSnapshotIsolation => Level::StrongSessionSnapshotIsolation,
                level => level,
            };
        }
        if self.verdict == Verdict::Holds && keeps_time(self.level) {
            self.verdict = Verdict::Unknown;
            self.reason = Some("the history does not say when transactions ran".to_owned());
        }
    }
}

/// Searches for an order of `calls`.
fn decided<O: Object>(object: &O, calls: &[Call<O::Action>], options: &Options) -> Decided {
    search(object, calls, options).by(Method::Search)
}

impl Finding {
    /// Turns a verdict that the history holds into an unknown one.
    fn doubt(&mut self) {
        *match self {
            Self::Keys(report) => &mut report.verdict,
            Self::Objects(objects) => &mut objects.verdict,
            Self::Transactions(report) => &mut report.verdict,
            Self::Rules(rules) => &mut rules.verdict,
            Self::Cases(cases) => &mut cases.verdict,
        } = Verdict::Unknown;
    }

    /// Mistakes of this checker; empty unless it has a defect.
    #[must_use]
    pub fn flaws(&self) -> &[String] {
        match self {
            Self::Keys(report) => &report.flaws,
            Self::Objects(objects) => &objects.flaws,
            Self::Transactions(report) => &report.flaws,
            Self::Rules(_) | Self::Cases(_) => &[],
        }
    }

    /// The answer.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        match self {
            Self::Keys(report) => report.verdict,
            Self::Objects(objects) => objects.verdict,
            Self::Transactions(report) => report.verdict,
            Self::Rules(rules) => rules.verdict,
            Self::Cases(cases) => cases.verdict,
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Keys(report) => report.fmt(out),
            Self::Objects(objects) => objects.fmt(out),
            Self::Transactions(report) => report.fmt(out),
            Self::Rules(rules) => rules.fmt(out),
            Self::Cases(cases) => cases.fmt(out),
        }
    }
}

impl Objects {
    pub(crate) fn new(kind: &'static str) -> Self {
        let (verdict, count, operations, pending) = (Verdict::Holds, 0, 0, 0);
        let (violated, undecided) = (Vec::new(), Vec::new());
        let (notes, flaws) = (Vec::new(), Vec::new());
        let (method, witness) = (Method::Search, BTreeMap::new());
        Self {
            verdict,
            kind,
            count,
            operations,
            pending,
            method,
            witness,
            violated,
            windows: Vec::new(),
            undecided,
            notes,
            flaws,
        }
    }

    /// Looks for the calls that exclude each other, if the object that was added last is violated.
    pub(crate) fn explain(&mut self, name: &str, find: impl FnOnce() -> ObjectWindow) {
        let is_violated = self.violated.last().is_some_and(|last| last == name);
        if is_violated && self.windows.len() < WINDOWS_MAX {
            let mut window = find();
            name.clone_into(&mut window.name);
            self.windows.push(window);
        }
    }

    pub(crate) fn add<O: Object>(
        &mut self,
        object: &O,
        name: &str,
        calls: &[Call<O::Action>],
        decided: Decided,
    ) {
        self.count += 1;
        self.operations += calls.len();
        self.pending += calls.iter().filter(|call| call.completed == PENDING).count();
        self.method = decided.method;
        match decided.decision {
            Decision::Holds(None) => {}
            Decision::Holds(Some(order)) => match witness::replay_calls(object, calls, &order) {
                Ok(()) => {
                    let index = |place: &usize| u64::from(calls[*place].invoked);
                    self.witness.insert(name.to_owned(), order.iter().map(index).collect());
                }
                Err(flaw) => self.flaws.push(format!("the order of {name:?}: {flaw}")),
            },
            Decision::Violated(()) => self.violated.push(name.to_owned()),
            Decision::Unknown => self.undecided.push(name.to_owned()),
        }
        let is_decided = self.undecided.is_empty() && self.flaws.is_empty();
        self.verdict = match (self.violated.is_empty(), is_decided) {
            (true, true) => Verdict::Holds,
            (true, false) => Verdict::Unknown,
            (false, _) => Verdict::Violated,
        };
    }
}

impl fmt::Display for Objects {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(out, &Timeline::default())
    }
}

impl Objects {
    pub(crate) fn write(&self, out: &mut dyn fmt::Write, timeline: &Timeline) -> fmt::Result {
        let Self { count, kind, operations, pending, .. } = self;
        writeln!(out, "history     {count} {kind}, {operations} operations, {pending} pending")?;
        writeln!(out, "method      {}", self.method.name())?;
        writeln!(out, "verdict     {}", self.verdict)?;
        if self.verdict == Verdict::Holds && self.witness.len() == *count {
            writeln!(out, "proof       an order of all operations, replayed")?;
        }
        if let Some(first) = self.flaws.first() {
            writeln!(out, "INTERNAL ERROR of the checker, please report it: {first}")?;
        }
        let undecided = if self.violated.is_empty() { "undecided" } else { "skipped" };
        for (what, names) in [("violated", &self.violated), (undecided, &self.undecided)] {
            for name in names.iter().take(10) {
                writeln!(out, "{what:11} {}", printable(name))?;
            }
            if names.len() > 10 {
                writeln!(out, "            and {} more", names.len() - 10)?;
            }
        }
        if let Some(window) = self.windows.first() {
            window.write(out, timeline)?;
        }
        if self.verdict == Verdict::Unknown && !self.undecided.is_empty() {
            writeln!(out, "next        {ADVICE}")?;
        }
        for note in &self.notes {
            writeln!(out, "            {}", printable(note))?;
        }
        Ok(())
    }
}
