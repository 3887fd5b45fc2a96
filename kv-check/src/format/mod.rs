//! Histories of other programs.
//!
//! Each module reads one format into operations; [`Reading`] tells them apart by content, and
//! handles text that a reader does not understand. Readers trust nothing: any text gives a
//! recording or a [`ParseError`] with a position.

mod cases;
mod edn;
mod edn_events;
mod event_lines;
mod events;
mod jepsen;
mod jepsen_objects;
mod jepsen_queues;
mod jepsen_values;
mod porcupine;
mod reading;
mod register_txns;
mod remarks;
mod rule_events;
mod session_bytes;
mod sessions;
mod source;
#[cfg(test)]
mod tests;
mod txn_events;
mod violin;
mod workload;

use std::str::FromStr;

use crate::history::History;
use crate::names::Names;
use crate::object::{
    Access, Call, CounterAction, MutexAction, PresenceAction, QueueAction, SetAction, Side,
    StringAction, TypedAction,
};
use crate::parse::ParseError;
use crate::transactions::{Balances, Case, Group, TxnHistory};
use reading::Kind;
use remarks::Remarks;

pub use reading::{HistoryFormat, Reading};
pub use session_bytes::{is_cobra, is_dbcop, read_cobra, read_dbcop};
pub use workload::{HistoryModel, Workload};

/// A format that can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// JSON lines, see [`crate::history`].
    JsonLines,
    /// Events of strings per key, as in the tests of Porcupine: `{:process 0, :type :invoke, :f
    /// :get, :key "0", :value nil}`.
    PorcupineKv,
    /// The log of a Jepsen test: `INFO jepsen.util - 0 :invoke :read nil`, or the lines of later
    /// versions.
    JepsenLog,
    /// Jepsen's events, in EDN, in JSON or as the lines of `history.txt`, of any [`Workload`].
    JepsenEdn,
    /// Calls and returns of a queue or a stack, as Violin records them: `[1] call add(2)`.
    Violin,
    /// Small histories of transactions with known verdicts, as one JSON array.
    UnitJson,
}

/// The names of all formats, for people.
pub const FORMAT_NAMES: [(&str, Format); 6] = [
    ("json-lines", Format::JsonLines),
    ("porcupine-kv", Format::PorcupineKv),
    ("jepsen-log", Format::JepsenLog),
    ("jepsen-edn", Format::JepsenEdn),
    ("violin", Format::Violin),
    ("unit-json", Format::UnitJson),
];

/// A recorded history, with remarks beside the verdict.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recording(pub(crate) Recorded, pub(crate) Remarks);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Recorded {
    /// Keys with values and versions.
    Keys(History),
    /// A key with a typed value.
    Typed(Vec<Call<TypedAction>>),
    /// Strings by key.
    Strings(Vec<(String, Vec<Call<StringAction>>)>),
    /// One queue or stack.
    Queue(QueueRecord),
    /// The elements of a set, by name.
    Elements(Vec<(String, Vec<Call<PresenceAction>>)>),
    /// One lock.
    Mutex(Vec<Call<MutexAction>>),
    /// One set.
    Set(SetRecord),
    /// One counter.
    Counter(Vec<Call<CounterAction>>),
    /// Several registers, those apart that no transactions connect.
    Registers(Vec<RegisterRecord>),
    /// Transactions.
    Transactions(Box<TxnHistory>),
    /// Transactions of which only the guarantees of sessions count.
    Sessions(Box<TxnHistory>),
    /// Balances.
    Bank(BankRecord),
    /// Reads of groups of keys.
    LongFork(Vec<Group>),
    /// Small histories with known verdicts.
    Cases(Vec<Case>),
    /// Objects that have nothing to do with each other, by name: one in each, of any kind.
    Apart(Vec<(String, Self)>),
}

impl Recorded {
    /// Returns true if a rule looks at reads, and there are none.
    fn says_nothing(&self) -> bool {
        match self {
            Self::Bank(record) => record.reads.is_empty(),
            Self::LongFork(reads) => reads.is_empty(),
            _ => false,
        }
    }
}

/// The balances of a bank.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BankRecord {
    pub(crate) reads: Vec<Balances>,
    /// True if balances may be negative.
    pub(crate) allows_negative: bool,
    /// The sum of all balances, if it is known: else that of the first read.
    pub(crate) total: Option<i64>,
}

/// The history of registers that transactions connect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RegisterRecord {
    pub(crate) names: Vec<String>,
    pub(crate) calls: Vec<Call<Vec<Access>>>,
}

/// The history of a queue or a stack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct QueueRecord {
    pub(crate) side: Side,
    pub(crate) calls: Vec<Call<QueueAction>>,
    /// Each value's text, by its number.
    pub(crate) values: Names,
}

impl QueueRecord {
    /// Name of the object.
    pub(crate) fn name(&self) -> &'static str {
        match self.side {
            Side::Oldest => "queue",
            Side::Newest => "stack",
        }
    }
}

/// The history of a set that grows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SetRecord {
    pub(crate) calls: Vec<Call<SetAction>>,
    /// Each element's text, by its number.
    pub(crate) elements: Names,
    /// True if all reads count, not the last alone.
    pub(crate) is_full: bool,
}

impl Format {
    /// The format of a text, recognised by its first meaningful lines.
    #[must_use]
    pub fn detect(text: &str) -> Self {
        match Kind::of(text) {
            Kind::Known(format) => format,
            Kind::Plume | Kind::Awdit => Self::JsonLines,
        }
    }

    /// Reads a text of this format.
    ///
    /// # Errors
    /// The position of the first thing that does not belong there.
    pub fn read(self, text: &str) -> Result<Recording, ParseError> {
        Reading::default().read(text, Kind::Known(self), None)
    }

    /// Reads a text of this format as a history of this workload. Only Jepsen's events have
    /// several.
    ///
    /// # Errors
    /// The position of the first thing that does not belong there.
    pub fn read_as(self, text: &str, workload: Workload) -> Result<Recording, ParseError> {
        Reading::default().read(text, Kind::Known(self), Some(workload.into()))
    }
}

impl FromStr for Format {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = FORMAT_NAMES.iter().find(|(known, _)| *known == name);
        let names = FORMAT_NAMES.map(|(name, _)| name).join(", ");
        found.map(|(_, format)| *format).ok_or_else(|| format!("expected one of {names}"))
    }
}
