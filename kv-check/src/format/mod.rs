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
mod json_lines;
mod order;
mod porcupine;
mod reading;
mod recorded;
mod register_txns;
mod remarks;
mod rows;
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

use crate::parse::ParseError;
use reading::Kind;
pub(crate) use recorded::{BankRecord, QueueRecord, Recorded, RegisterRecord, SetRecord};
use remarks::Remarks;

pub(crate) use rows::canonical;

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

impl Format {
    /// The format of a text, recognised by its first meaningful lines.
    #[must_use]
    pub fn detect(text: &str) -> Self {
        match Kind::of(text) {
            Kind::Known(format) => format,
            Kind::Plume | Kind::Awdit | Kind::Operations => Self::JsonLines,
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
