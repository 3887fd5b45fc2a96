//! Options for reading a history: its format, its model, and the handling of unknown text.

use std::fmt;
use std::str::FromStr;

use super::edn_events::keys_of_json;
use super::jepsen::Meaning;
use super::remarks::{Account, Remarks};
use super::source::Source;
use super::txn_events::Keys;
use super::workload::Subject;
use super::{
    BankRecord, FORMAT_NAMES, Format, HistoryModel, Recorded, Recording, Workload, cases,
    event_lines, jepsen, jepsen_objects, jepsen_queues, json_lines, porcupine, register_txns,
    rule_events, sessions, txn_events, violin,
};
use crate::parse::ParseError;

/// The format of a text, including formats that came later than [`Format`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// One of the older formats.
    Known(Format),
    /// Sessions of transactions, as PolySI, Plume and AWDIT write them.
    Plume,
    /// Sessions of transactions, as in AWDIT's tests.
    Awdit,
}

/// The format of a text, by name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryFormat(Kind);

const LATER: [(&str, Kind); 2] = [("plume", Kind::Plume), ("awdit", Kind::Awdit)];

impl From<Format> for HistoryFormat {
    fn from(format: Format) -> Self {
        Self(Kind::Known(format))
    }
}

impl FromStr for HistoryFormat {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let later = LATER.iter().find(|(known, _)| *known == name);
        match (later, Format::from_str(name)) {
            (Some((_, kind)), _) => Ok(Self(*kind)),
            (None, Ok(format)) => Ok(format.into()),
            (None, Err(names)) => {
                Err(format!("{names}, {}", LATER.map(|(name, _)| name).join(", ")))
            }
        }
    }
}

impl fmt::Display for HistoryFormat {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let known = FORMAT_NAMES.map(|(name, format)| (name, Kind::Known(format)));
        let found = known.iter().chain(&LATER).find(|(_, kind)| *kind == self.0);
        out.write_str(found.map_or("", |(name, _)| name))
    }
}

/// Options for reading a history. The history itself decides about everything that is left open.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reading {
    /// The format.
    pub format: Option<HistoryFormat>,
    /// Model of Jepsen's events.
    pub model: Option<HistoryModel>,
    /// True to leave out text that is not understood, and check the rest. Otherwise nothing is
    /// checked.
    pub skips_unknown: bool,
    /// First value of registers and keys; none if they start empty.
    pub initial: Option<String>,
    /// The sum of all balances of a bank; that of the first read if this is none.
    pub total: Option<i64>,
}

impl Kind {
    /// The format of a text, recognised by its first meaningful lines.
    pub(super) fn of(text: &str) -> Self {
        if let Some(keys) = keys_of_json(text) {
            let is_array = text.trim_start().starts_with('[');
            return Self::Known(match keys.contains(&"type") && !keys.contains(&"ops") {
                true => Format::JepsenEdn,
                false if is_array => Format::UnitJson,
                false => Format::JsonLines,
            });
        }
        if event_lines::is_log(text) {
            return Self::Known(Format::JepsenLog);
        }
        text.lines()
            .map(str::trim)
            .find_map(Self::of_line)
            .unwrap_or(Self::Known(Format::JsonLines))
    }

    /// The format of a line, if the line shows it.
    fn of_line(line: &str) -> Option<Self> {
        let is_violin =
            line.starts_with("# @object") || (line.starts_with('[') && line.contains("] call "));
        Some(match line {
            _ if is_violin => Self::Known(Format::Violin),
            _ if line.starts_with("{\"") => Self::Known(Format::JsonLines),
            _ if line.starts_with("{:") && line.contains(":key ") => {
                Self::Known(Format::PorcupineKv)
            }
            _ if line.starts_with(['{', '[', '(']) || line.starts_with("#jepsen") => {
                Self::Known(Format::JepsenEdn)
            }
            _ if event_lines::is_bare_event(line) => Self::Known(Format::JepsenEdn),
            _ if sessions::is_plume(line) => Self::Plume,
            _ if sessions::is_awdit(line) => Self::Awdit,
            _ => return None,
        })
    }
}

impl Reading {
    /// Reads a text.
    ///
    /// # Errors
    /// The position of the first text that is not understood, and the number of further ones; also
    /// if the history is empty.
    pub fn text(&self, text: &str) -> Result<Recording, ParseError> {
        let kind = self.format.map_or_else(|| Kind::of(text), |format| format.0);
        let mut recording = self.read(text, kind, self.model)?;
        let Recording(recorded, remarks) = &mut recording;
        if !remarks.has_events {
            let expected = "expected an event; there is none".to_owned();
            return Err(ParseError { line: 1, column: 1, expected });
        }
        if recorded.says_nothing() {
            remarks.doubts.push("no read returned a result".to_owned());
        }
        Ok(recording)
    }

    /// Reads a text that is in this format, and of this if that is known.
    pub(super) fn read(
        &self,
        text: &str,
        kind: Kind,
        model: Option<HistoryModel>,
    ) -> Result<Recording, ParseError> {
        let wrong = |expected: String| ParseError { line: 1, column: 1, expected };
        let is_of_jepsen = matches!(kind, Kind::Known(Format::JepsenEdn | Format::JepsenLog));
        if let Some(model) = model.filter(|_| !is_of_jepsen) {
            let what = "expected events in EDN, as required by --model";
            return Err(wrong(format!("{what} {model}")));
        }
        if is_of_jepsen {
            return self.events(text, kind, model);
        }
        if self.total.is_some() || self.initial.is_some() && kind != Kind::Known(Format::JsonLines)
        {
            let what = "expected Jepsen events, which --initial and --total require";
            return Err(wrong(what.to_owned()));
        }
        let mut account = Account::new(self.skips_unknown);
        let recorded = match kind {
            Kind::Known(Format::PorcupineKv) => {
                Recorded::Strings(porcupine::read(text, &mut account))
            }
            Kind::Known(Format::Violin) => violin::read(text, &mut account),
            Kind::Known(Format::UnitJson) => Recorded::Cases(cases::read(text)?),
            Kind::Known(_) => {
                Recorded::Keys(json_lines::read(text, self.initial.as_deref(), &mut account)?)
            }
            Kind::Plume => {
                Recorded::Transactions(Box::new(sessions::read_plume(text, &mut account)?))
            }
            Kind::Awdit => {
                Recorded::Transactions(Box::new(sessions::read_awdit(text, &mut account)?))
            }
        };
        let is_timeless = matches!(kind, Kind::Plume | Kind::Awdit);
        Ok(Recording(recorded, Remarks { is_timeless, has_events: true, ..account.finish()? }))
    }

    /// Reads Jepsen's events.
    fn events(
        &self,
        text: &str,
        kind: Kind,
        model: Option<HistoryModel>,
    ) -> Result<Recording, ParseError> {
        let is_log = kind == Kind::Known(Format::JepsenLog);
        if is_log && !event_lines::is_log(text) {
            let expected =
                "expected a line like 'INFO jepsen.util - 0 :invoke :read nil'".to_owned();
            return Err(ParseError { line: 1, column: 1, expected });
        }
        let (source, mut account) = (Source::new(text), Account::new(self.skips_unknown));
        let recorded = match model.map_or_else(|| Subject::of(&source), |model| model.0) {
            Subject::Values => super::jepsen_values::read(&source, &mut account)?,
            Subject::Queue => jepsen_queues::read_fifo(&source, &mut account)?,
            Subject::UnorderedQueue => jepsen_queues::read_unordered(&source, &mut account)?,
            Subject::Known(workload) => {
                let is_old_log = is_log && event_lines::is_old_log(text);
                self.workload(&source, workload, is_old_log, &mut account)?
            }
        };
        let expects = |is_told: bool, is_of: bool, what: &str| match is_told && !is_of {
            true => Err(ParseError { line: 1, column: 1, expected: format!("expected {what}") }),
            false => Ok(()),
        };
        let (is_register, is_bank) =
            (matches!(recorded, Recorded::Keys(_)), matches!(recorded, Recorded::Bank(_)));
        expects(self.initial.is_some(), is_register, "a register, which --initial requires")?;
        expects(self.total.is_some(), is_bank, "a bank, which --total requires")?;
        Ok(Recording(recorded, account.finish()?))
    }

    fn workload(
        &self,
        source: &Source<'_>,
        workload: Workload,
        is_old_log: bool,
        account: &mut Account,
    ) -> Result<Recorded, ParseError> {
        let txns =
            |keys, account: &mut Account| txn_events::read(source, keys, account).map(Box::new);
        Ok(match workload {
            Workload::Register | Workload::CasRegister => {
                let has_cas = workload == Workload::CasRegister;
                let meaning = Meaning { is_old_log, has_cas, initial: self.initial.as_deref() };
                Recorded::Keys(jepsen::read(source, meaning, account)?)
            }
            Workload::Mutex => jepsen_objects::read_mutex(source, account)?,
            Workload::MultiRegister => register_txns::read_registers(source, account)?,
            Workload::Set => jepsen_objects::read_set(source, account, false)?,
            Workload::SetFull => jepsen_objects::read_set(source, account, true)?,
            Workload::Counter => jepsen_objects::read_counter(source, account)?,
            Workload::ListAppend => Recorded::Transactions(txns(Keys::Lists, account)?),
            Workload::RwRegister => Recorded::Transactions(txns(Keys::Registers, account)?),
            Workload::SessionGuarantees => Recorded::Sessions(txns(Keys::Registers, account)?),
            Workload::Bank | Workload::BankNegative => {
                let reads = rule_events::read_bank(source, account);
                if let (None, Some(first)) = (self.total, reads.first()) {
                    let sum: i128 = first.accounts.iter().map(|(_, it)| i128::from(*it)).sum();
                    account.note(format!(
                        "the total of all accounts is assumed to be {sum}, as in the first read"
                    ));
                }
                let allows_negative = workload == Workload::BankNegative;
                Recorded::Bank(BankRecord { reads, allows_negative, total: self.total })
            }
            Workload::LongFork => Recorded::LongFork(rule_events::read_forks(source, account)),
        })
    }
}
