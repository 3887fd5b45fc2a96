//! Options for reading a history: its format, its model, and the handling of unknown text.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use super::edn_events::keys_of_json;
use super::jepsen::Meaning;
use super::order::Remedy;
use super::remarks::{Account, Remarks};
use super::source::Source;
use super::txn_events::Keys;
use super::workload::Subject;
use super::{
    BankRecord, FORMAT_NAMES, Format, HistoryModel, Recorded, Recording, Workload, cases,
    event_lines, jepsen, jepsen_objects, jepsen_queues, json_lines, porcupine, register_txns, rows,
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
    /// A JSON object or a CSV row for each operation.
    Operations,
}

/// The format of a text, by name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryFormat(Kind);

const LATER: [(&str, Kind); 3] =
    [("operations", Kind::Operations), ("plume", Kind::Plume), ("awdit", Kind::Awdit)];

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
    /// Fields that do not matter for the verdict, in Jepsen's events or in the `operations` format.
    pub ignored_fields: Vec<String>,
    /// True if a Jepsen read of `nil` means that the register was empty, and not that its result is unknown.
    pub nil_is_absent: bool,
    /// True to read the `operations` format for [`Recording::check_model`] instead of a built-in model.
    pub has_custom_model: bool,
}

impl Kind {
    /// The format of a text, recognised by its first meaningful lines.
    pub(super) fn of(text: &str) -> Self {
        if rows::is_rows(text) {
            return Self::Operations;
        }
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
        match text.lines().map(str::trim).find_map(Self::of_line) {
            Some(Self::Known(Format::JepsenEdn))
                if porcupine::is_porcupine(&Source::new(text, &[])) =>
            {
                Self::Known(Format::PorcupineKv)
            }
            kind => kind.unwrap_or(Self::Known(Format::JsonLines)),
        }
    }

    /// The format of a line, if the line shows it.
    fn of_line(line: &str) -> Option<Self> {
        let is_violin =
            line.starts_with("# @object") || (line.starts_with('[') && line.contains("] call "));
        Some(match line {
            _ if is_violin => Self::Known(Format::Violin),
            _ if line.starts_with("{\"") => Self::Known(Format::JsonLines),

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
        self.read(text, self.kind_of(text), self.model).and_then(Self::conclude)
    }

    /// Returns true if a text is in the `operations` format, whose files [`Reading::operations`] can merge.
    #[must_use]
    pub fn is_operations(&self, text: &str) -> bool {
        self.kind_of(text) == Kind::Operations
    }

    /// Reads files in the `operations` format as one history. Each has a name for messages, and a text.
    ///
    /// # Errors
    /// As for [`Reading::text`].
    pub fn operations(&self, files: &[(&str, &str)]) -> Result<Recording, ParseError> {
        rows::read(self, files).and_then(Self::conclude)
    }

    fn kind_of(&self, text: &str) -> Kind {
        self.format.map_or_else(|| Kind::of(text), |format| format.0)
    }

    /// Makes sure that a history in which little can be checked does not pass silently.
    fn conclude(mut recording: Recording) -> Result<Recording, ParseError> {
        let Recording(recorded, remarks) = &mut recording;
        if !remarks.has_events {
            let expected = "expected an event; there is none".to_owned();
            return Err(ParseError { line: 1, column: 1, expected });
        }
        if recorded.says_nothing() {
            remarks.doubts.push("no read returned a result".to_owned());
        }
        let count = recorded.unchecked_count();
        if count > 0 && remarks.doubts.is_empty() {
            remarks.notes.push(format!(
                "successful operations whose result is missing and was not checked: {count}"
            ));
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
        if kind == Kind::Operations {
            return rows::read(self, &[("", text)]);
        }
        if self.has_custom_model {
            return Err(wrong(
                "expected one JSON object or CSV row per operation, as a custom model needs".into(),
            ));
        }
        let is_of_jepsen = matches!(kind, Kind::Known(Format::JepsenEdn | Format::JepsenLog));
        if let Some(model) = model.filter(|_| !is_of_jepsen) {
            let what = "expected events in EDN, as required by --model";
            return Err(wrong(format!("{what} {model}")));
        }
        if is_of_jepsen {
            let is_log = kind == Kind::Known(Format::JepsenLog);
            if is_log && !event_lines::is_log(text) {
                return Err(wrong(
                    "expected a line like 'INFO jepsen.util - 0 :invoke :read nil'".to_owned(),
                ));
            }
            let is_old_log = is_log && event_lines::is_old_log(text);
            return self
                .in_order(text, |source, account| self.events(source, model, is_old_log, account));
        }
        if self.total.is_some() || self.initial.is_some() && kind != Kind::Known(Format::JsonLines)
        {
            let what = "expected Jepsen events, which --initial and --total require";
            return Err(wrong(what.to_owned()));
        }
        let mut account = Account::new(self.skips_unknown);
        let recorded = match kind {
            Kind::Known(Format::PorcupineKv) => {
                return self.in_order(text, |source, account| Ok(porcupine::read(source, account)));
            }
            Kind::Known(Format::Violin) => violin::read(text, &mut account),
            Kind::Known(Format::UnitJson) => Recorded::Cases(cases::read(text)?),
            Kind::Known(_) | Kind::Operations => {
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

    /// Reads events, and reads them again in another order if their times demand it.
    fn in_order(
        &self,
        text: &str,
        read: impl Fn(&Source<'_>, &mut Account) -> Result<Recorded, ParseError>,
    ) -> Result<Recording, ParseError> {
        let text = unescaped(text);
        let source = Source::new(&text, &self.ignored_fields);
        let mut account = Account::new(self.skips_unknown);
        let mut recorded = read(&source, &mut account);
        match account.order.remedy(source.events())? {
            None => {}
            Some(Remedy::Keep(note)) => account.note(note),
            Some(Remedy::Sort(events, note)) => {
                account = Account::new(self.skips_unknown);
                account.note(note);
                recorded = read(&source.sorted(events), &mut account);
            }
        }
        Ok(Recording(recorded?, account.finish()?))
    }

    /// Reads Jepsen's events.
    pub(super) fn events(
        &self,
        source: &Source<'_>,
        model: Option<HistoryModel>,
        is_old_log: bool,
        account: &mut Account,
    ) -> Result<Recorded, ParseError> {
        let recorded = match model.map_or_else(|| Subject::of(source), |model| model.0) {
            Subject::Values => super::jepsen_values::read(source, account)?,
            Subject::Queue => jepsen_queues::read_fifo(source, account)?,
            Subject::UnorderedQueue => jepsen_queues::read_unordered(source, account)?,
            Subject::Known(workload) => self.workload(source, workload, is_old_log, account)?,
        };
        let expects = |is_told: bool, is_of: bool, what: &str| match is_told && !is_of {
            true => Err(ParseError { line: 1, column: 1, expected: format!("expected {what}") }),
            false => Ok(()),
        };
        let (is_register, is_bank) =
            (matches!(recorded, Recorded::Keys(_)), matches!(recorded, Recorded::Bank(_)));
        expects(self.initial.is_some(), is_register, "a register, which --initial requires")?;
        expects(self.total.is_some(), is_bank, "a bank, which --total requires")?;
        Ok(recorded)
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
                let nil_is_absent = self.nil_is_absent || is_old_log;
                let meaning = Meaning {
                    is_old_log,
                    nil_is_absent,
                    has_cas,
                    initial: self.initial.as_deref(),
                };
                Recorded::Keys(jepsen::read(source, meaning, account)?)
            }
            Workload::Mutex => jepsen_objects::read_mutex(source, account)?,
            Workload::MultiRegister => {
                register_txns::read_registers(source, self.nil_is_absent, account)?
            }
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

/// Replaces the optional escapes of JSON by their characters. Strings are compared as they are written, and Python, Go
/// and Java each escape other characters.
fn unescaped(text: &str) -> Cow<'_, str> {
    if !text.contains('\\') || keys_of_json(text).is_none() {
        return text.into();
    }
    let mut plain = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(start) = rest.find('\\') {
        plain.push_str(&rest[..start]);
        rest = &rest[start..];
        // A simple escape, a code point, or a surrogate pair.
        let decoded = [2, 6, 12].into_iter().find_map(|length| {
            let character: char =
                serde_json::from_str(&format!("\"{}\"", rest.get(..length)?)).ok()?;
            Some((length, serde_json::to_string(&character).ok()?))
        });
        let (length, quoted) = decoded.unwrap_or_else(|| (1, r#""\""#.to_owned()));
        plain.push_str(&quoted[1..quoted.len() - 1]);
        rest = &rest[length..];
    }
    plain.push_str(rest);
    plain.into()
}
