//! Workloads of histories in EDN.

use std::fmt;
use std::str::FromStr;

use super::edn::Edn;
use super::edn_events::EdnEvent;
use super::rule_events;
use super::source::Source;
use super::txn_events::{self, Keys};

/// Workload of Jepsen's events: the possible operations, and their promises.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Workload {
    /// One register, without a value at first: `:read` and `:write`.
    Register,
    /// Like `Register`, with `:cas`.
    CasRegister,
    /// One lock, free at first: `:acquire` and `:release`, by any process.
    Mutex,
    /// Several registers, without a value at first: `:txn` with `:read` and `:write`.
    MultiRegister,
    /// A set: `:add`, and `:read` of all. Only the last read counts.
    Set,
    /// Like `Set`, and every read counts.
    SetFull,
    /// A counter, 0 at first: `:add`, and `:read` of the sum. Each read counts for itself.
    Counter,
    /// Transactions over lists, empty at first: `:txn` with `:append` and `:r`.
    ListAppend,
    /// Transactions over registers, without a value at first: `:txn` with `:w` and `:r`.
    RwRegister,
    /// Like `RwRegister`, held to the guarantees of sessions only.
    SessionGuarantees,
    /// A bank whose accounts keep their sum, and are not negative: `:read` and `:transfer`.
    Bank,
    /// Like `Bank`, with negative balances.
    BankNegative,
    /// Groups of keys that are written once: `:read` and `:write`, with `:r` and `:w`. Only the
    /// agreement of reads about the order of the writes counts.
    LongFork,
}

/// The names of all workloads, for people.
pub(super) const WORKLOAD_NAMES: [(&str, Workload); 13] = [
    ("register", Workload::Register),
    ("cas-register", Workload::CasRegister),
    ("mutex", Workload::Mutex),
    ("multi-register", Workload::MultiRegister),
    ("set", Workload::Set),
    ("set-full", Workload::SetFull),
    ("counter", Workload::Counter),
    ("list-append", Workload::ListAppend),
    ("rw-register", Workload::RwRegister),
    ("session-guarantees", Workload::SessionGuarantees),
    ("bank", Workload::Bank),
    ("bank-negative", Workload::BankNegative),
    ("long-fork", Workload::LongFork),
];

/// Workload of Jepsen's events, including workloads that came later than [`Workload`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Subject {
    /// One of the older workloads.
    Known(Workload),
    /// A queue, first in, first out: `:enqueue` and `:dequeue`.
    Queue,
    /// A queue without an order: the same, and `:drain`, which finds all that is left.
    UnorderedQueue,
    /// Keys with lists, sets, sorted sets, hashes and strings.
    Values,
}

/// The workload of a history in EDN, by name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryModel(pub(super) Subject);

const OTHERS: [(&str, Subject); 3] = [
    ("queue", Subject::Queue),
    ("unordered-queue", Subject::UnorderedQueue),
    ("values", Subject::Values),
];

impl From<Workload> for HistoryModel {
    fn from(workload: Workload) -> Self {
        Self(Subject::Known(workload))
    }
}

impl FromStr for HistoryModel {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let queue = OTHERS.iter().find(|(known, _)| *known == name);
        let queues = OTHERS.map(|(name, _)| name).join(", ");
        match queue {
            Some((_, subject)) => Ok(Self(*subject)),
            None => match Workload::from_str(name) {
                Ok(workload) => Ok(workload.into()),
                Err(names) => Err(format!("{names}, {queues}")),
            },
        }
    }
}

impl fmt::Display for HistoryModel {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Subject::Known(workload) => workload.fmt(out),
            Subject::Queue => out.write_str(OTHERS[0].0),
            Subject::UnorderedQueue => out.write_str(OTHERS[1].0),
            Subject::Values => out.write_str(OTHERS[2].0),
        }
    }
}

impl Subject {
    /// The workload of the events, decided by the first event that shows it. A register if none
    /// does.
    pub(super) fn of(source: &Source<'_>) -> Self {
        let (mut adds, mut sums, mut queues) = (false, false, false);
        for event in source.plain_events() {
            if let Some(workload) = Workload::of(&event) {
                return Self::Known(workload);
            }
            if crate::values::is_of_collections(event.f) || event.f == "incrby" {
                return Self::Values;
            }
            if event.f == "drain" {
                return Self::UnorderedQueue;
            }
            queues |= matches!(event.f, "enqueue" | "dequeue");
            adds |= event.f == "add";
            sums |= event.f == "read" && matches!(event.value, Edn::Number(_));
            if adds && sums {
                return Self::Known(Workload::Counter);
            }
        }
        match (queues, adds) {
            (true, _) => Self::Queue,
            (false, true) => Self::Known(Workload::Set),
            (false, false) => Self::Known(Workload::CasRegister),
        }
    }
}

impl Workload {
    /// The workload of a text, recognised by the first event that shows it.
    ///
    /// A register if no event shows the workload, or the text cannot be read, and also for a queue.
    #[must_use]
    pub fn recognize(text: &str) -> Self {
        match Subject::of(&Source::new(text, &[])) {
            Subject::Known(workload) => workload,
            Subject::Queue | Subject::UnorderedQueue | Subject::Values => Self::CasRegister,
        }
    }

    /// The workload with an event like this, if there is only one.
    fn of(event: &EdnEvent<'_>) -> Option<Self> {
        if rule_events::is_of_bank(event) {
            return Some(Self::Bank);
        }
        if txn_events::is_of_operations(event) {
            return Some(Self::RwRegister);
        }
        match event.f {
            "write" | "cas" => Some(Self::CasRegister),
            "acquire" | "release" => Some(Self::Mutex),
            "read" if is_all_elements(&event.value) => Some(Self::Set),
            "txn" if is_of_registers(&event.value) => Some(Self::MultiRegister),
            _ => txn_events::keys_of(event).map(|keys| match keys {
                Keys::Lists => Self::ListAppend,
                Keys::Registers => Self::RwRegister,
            }),
        }
    }
}

/// Returns true if a read found the elements of a set, not parts of a transaction.
fn is_all_elements(value: &Edn<'_>) -> bool {
    let Edn::Sequence(elements) = value else { return false };
    !matches!(elements.first(), Some(Edn::Sequence(_)))
}

/// Returns true if a transaction reads and writes registers.
fn is_of_registers(value: &Edn<'_>) -> bool {
    let Edn::Sequence(accesses) = value else { return false };
    let Some(Edn::Sequence(access)) = accesses.first() else { return false };
    matches!(access.first(), Some(Edn::Keyword("read" | "write")))
}

impl FromStr for Workload {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = WORKLOAD_NAMES.iter().find(|(known, _)| *known == name);
        let names = WORKLOAD_NAMES.map(|(name, _)| name).join(", ");
        found.map(|(_, workload)| *workload).ok_or_else(|| format!("expected one of {names}"))
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = WORKLOAD_NAMES.iter().find(|(_, known)| known == self);
        out.write_str(found.map_or("", |(name, _)| name))
    }
}
