//! The current time. It becomes a constant, so all rows and nodes see the same one, and an index can serve it.

use std::time::{Duration, UNIX_EPOCH};

use kv_types::id::Timestamp;
use kv_types::index::{Column, Scalar};
use kv_types::program::{Function, Input, Step};

use super::scope::Operand;
use crate::error::{Flaw, flaw};

/// The first second of the year 10000.
const SECONDS_END: i64 = 253_402_300_800;
const UNITS: [(&str, i64); 4] = [("second", 1), ("minute", 60), ("hour", 3_600), ("day", 86_400)];

/// Times are compared as text, and `now()` has a space where ISO 8601 has a `T`. So on the same day every ISO time
/// is greater. These are the comparisons of a statement that may have that mistake.
#[derive(Clone, Debug, Default)]
pub(crate) struct Comparisons {
    /// True if it compares constants of both formats.
    pub(crate) mixes_formats: bool,
    /// The columns that it compares with a constant in the format of `now()`.
    pub(crate) columns: Vec<Column>,
}

impl Comparisons {
    pub(super) fn note(&mut self, function: Function, operands: &[Operand], inputs: &[Input]) {
        use Function::{Between, Equal, Greater, GreaterOrEqual, Less, LessOrEqual};
        let has = |separator: u8| {
            operands.iter().any(|operand| match &operand.steps[..] {
                [Step::Constant(value)] => separator_of(value) == Some(separator),
                _ => false,
            })
        };
        if !matches!(function, Between | Equal | Greater | GreaterOrEqual | Less | LessOrEqual)
            || !has(b' ')
        {
            return;
        }
        self.mixes_formats |= has(b'T');
        for operand in operands {
            if let [Step::Input(place)] = operand.steps[..]
                && let Some(Input::Column(column)) = inputs.get(place)
                && !self.columns.contains(column)
            {
                self.columns.push(column.clone());
            }
        }
    }
}

/// The character between the date and the time of day, if the value looks like a time.
pub(crate) fn separator_of(value: &Scalar) -> Option<u8> {
    let Scalar::Text(text) = value else { return None };
    match text[..] {
        [b'0'..=b'9', _, _, _, b'-', _, _, b'-', _, _, separator, _, _, b':', ..] => {
            Some(separator)
        }
        _ => None,
    }
}

/// The formats of a time, all in UTC: those of SQLite, and ISO 8601.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Format {
    DateTime,
    Iso,
    Date,
    Time,
    UnixSeconds,
}

impl Format {
    /// The format of the function or keyword with this name.
    pub(crate) fn named(name: &str, is_call: bool) -> Option<Self> {
        match (name.to_ascii_lowercase().as_str(), is_call) {
            ("current_timestamp", _) | ("now" | "datetime", true) => Some(Self::DateTime),
            ("current_date", _) | ("date", true) => Some(Self::Date),
            ("current_time", _) | ("time", true) => Some(Self::Time),
            ("now_iso", true) => Some(Self::Iso),
            ("unixepoch", true) => Some(Self::UnixSeconds),
            _ => None,
        }
    }

    /// The result for no arguments, or for `'now'` followed by offsets.
    pub(super) fn value(self, now: Timestamp, arguments: &[Operand]) -> Result<Scalar, Flaw> {
        let mut seconds: i64 = (now.millis() / 1_000).cast_signed();
        for (place, argument) in arguments.iter().enumerate() {
            let offset: Option<i64> = match &argument.steps[..] {
                [Step::Constant(Scalar::Text(text))]
                    if place == 0 && text.eq_ignore_ascii_case(b"now") =>
                {
                    Some(0)
                }
                // In SQLite the first argument is a time, but `now_iso` has it in its name.
                _ if place == 0 && !matches!(self, Self::Iso) => None,
                [Step::Constant(Scalar::Text(text))] => offset_seconds(&text.to_ascii_lowercase()),
                _ => None,
            };
            let Some(offset) = offset else {
                let message = "time functions take only 'now' and offsets in seconds, minutes, hours or days, \
                               as in datetime('now', '-7 days')";
                return flaw(argument.at, message);
            };
            seconds = seconds.saturating_add(offset);
            if !(0..SECONDS_END).contains(&seconds) {
                return flaw(argument.at, "the time must be in the years 1970 to 9999");
            }
        }
        let time = UNIX_EPOCH + Duration::from_secs(seconds.min(SECONDS_END - 1).unsigned_abs());
        let text: String = humantime::format_rfc3339_seconds(time).to_string();
        let (date, time): (&str, &str) =
            text.trim_end_matches('Z').split_once('T').unwrap_or_default();
        Ok(match self {
            Self::DateTime => format!("{date} {time}").into(),
            Self::Iso => text.as_str().into(),
            Self::Date => date.into(),
            Self::Time => time.into(),
            Self::UnixSeconds => seconds.into(),
        })
    }
}

fn offset_seconds(text: &[u8]) -> Option<i64> {
    let (count, unit): (&str, &str) = str::from_utf8(text).ok()?.split_once(' ')?;
    let (_, seconds) =
        UNITS.iter().find(|(name, _)| *name == unit.strip_suffix('s').unwrap_or(unit))?;
    Some(count.parse::<i64>().ok()?.saturating_mul(*seconds))
}
