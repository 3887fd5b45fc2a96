//! Infers column types, and converts cells to them.
//!
//! Inference never loses information: a column is numeric only if every value survives as a number. All else stays
//! text, with a warning if the user probably expected another type.

use std::borrow::Cow;

use kv_client::Bytes;
use kv_client::indexes::{ColumnType, Scalar};
use kv_transfer::record::quoted;

/// Floats hold all integers up to this one, and all decimals with this many digits.
const EXACT_INTEGER_MAX: u64 = 1 << 53;
const EXACT_DIGITS_MAX: usize = 15;
/// The length of a remembered value: a little more than a message quotes.
const EXAMPLE_CHARS: usize = 64;

/// A value in a file.
#[derive(Clone)]
pub(super) enum Cell {
    Null,
    /// The CSV cell `""`: an empty string in a text column, and NULL in any other.
    Empty,
    /// A JSON string, object or array, or an escaped CSV cell.
    Text(Bytes),
    /// Any other CSV cell, or a JSON number or boolean.
    Untyped(String),
}

/// How a file writes numbers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Decimal {
    Point,
    /// Like `Point`, but the file has semicolons, as spreadsheets write them where the comma is the decimal mark.
    AssumedPoint,
    Comma,
    /// Like `Point`, but strings are quoted, so `12E3` is certainly a number.
    Json,
}

impl Decimal {
    /// Rewrites a number or boolean in the notation of JSON. Returns none if its digits are grouped wrongly.
    fn normalize(self, text: &str) -> Option<Cow<'_, str>> {
        let text: &str = text.trim();
        if let Some(word) =
            ["true", "false"].into_iter().find(|word| word.eq_ignore_ascii_case(text))
        {
            return Some(word.into());
        } else if self != Self::Comma {
            return Some(text.into());
        }
        let (whole, fraction) = text.split_at(text.find(',').unwrap_or(text.len()));
        let groups: Vec<&str> = whole.split(['.', ' ', '\u{a0}', '\u{202f}']).collect();
        (groups.len() == 1 || is_grouped(&groups))
            .then(|| (groups.concat() + &fraction.replace(',', ".")).into())
    }
}

/// Returns whether the parts of a number look like groups of thousands.
fn is_grouped(groups: &[&str]) -> bool {
    let [first, rest @ ..] = groups else { return false };
    let first: &str = first.trim_start_matches('-');
    (1..=3).contains(&first.len())
        && !first.starts_with('0')
        && rest.iter().all(|group| group.len() == 3)
}

/// The name of a type in SQL.
pub(super) fn type_name(kind: ColumnType) -> String {
    kind.lenient().name().to_uppercase()
}

impl Cell {
    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Self::Null | Self::Empty => b"",
            Self::Text(bytes) => bytes,
            Self::Untyped(text) => text.as_bytes(),
        }
    }

    /// The value for a column of this type; none if the cell does not fit.
    pub(super) fn convert(&self, kind: ColumnType, decimal: Decimal) -> Option<Scalar> {
        if matches!(self, Self::Null) || (matches!(self, Self::Empty) && kind != ColumnType::Text) {
            return Some(Scalar::Null);
        } else if kind == ColumnType::Text {
            return Some(Scalar::Text(Bytes::copy_from_slice(self.bytes())));
        } else if let (ColumnType::Boolean, [letter @ (b't' | b'f')]) = (kind, self.bytes()) {
            // PostgreSQL exports booleans like this.
            return Some((*letter == b't').into());
        }
        let word: String = decimal.normalize(str::from_utf8(self.bytes()).ok()?)?.into_owned();
        Some(kind.lenient().read(word.into())).filter(|value| !value.is_null())
    }
}

/// What a single value looks like.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Boolean,
    Integer,
    /// An integer that a float would round.
    LargeInteger,
    /// Such as `7.0`.
    WholeFloat,
    Float,
    /// Such as `1.200`, in a file where that may mean 1200.
    AmbiguousFloat,
    /// Digits that a number would not preserve, such as `007`, `+4930123`, `12E3`, or too many of them.
    Code,
    Text,
}

impl Form {
    fn of(text: &str, decimal: Decimal) -> Self {
        let Some(word) = decimal.normalize(text) else { return Self::Text };
        if word == "true" || word == "false" {
            return Self::Boolean;
        }
        let Some(float) = word.parse::<f64>().ok().filter(|float| float.is_finite()) else {
            return Self::Text;
        };
        let unsigned: &str = word.trim_start_matches('-');
        if matches!(unsigned.as_bytes(), [b'+', ..] | [b'0', b'0'..=b'9', ..]) {
            return Self::Code;
        } else if let Ok(integer) = word.parse::<i64>() {
            return if integer.unsigned_abs() <= EXACT_INTEGER_MAX {
                Self::Integer
            } else {
                Self::LargeInteger
            };
        }
        let mantissa: &str = unsigned.split(['e', 'E']).next().unwrap_or_default();
        let digit_count: usize = significant_digits(unsigned).count();
        // Programs write scientific notation with a point or a signed exponent.
        let is_identifier: bool = decimal != Decimal::Json && !word.contains(['.', '+', '-']);
        let is_rounded: bool = (digit_count > EXACT_DIGITS_MAX
            && !significant_digits(unsigned).eq(significant_digits(&format!("{:e}", float.abs()))))
            || (digit_count > 0 && !float.is_normal())
            || (mantissa == unsigned && float.abs() >= EXACT_INTEGER_MAX as f64);
        match unsigned.split_once('.') {
            _ if is_rounded || is_identifier => Self::Code,
            Some((whole, fraction))
                if decimal == Decimal::AssumedPoint && is_grouped(&[whole, fraction]) =>
            {
                Self::AmbiguousFloat
            }
            Some((_, fraction)) if fraction.bytes().all(|digit| digit == b'0') => Self::WholeFloat,
            _ => Self::Float,
        }
    }
}

fn significant_digits(unsigned: &str) -> impl Iterator<Item = u8> {
    let mantissa: &str = unsigned.split(['e', 'E']).next().unwrap_or_default();
    mantissa.trim_matches(['0', '.']).bytes().filter(u8::is_ascii_digit)
}

/// The forms of a column's values, each with a line and value as its example.
#[derive(Default)]
pub(super) struct Inference {
    forms: Vec<(Form, u64, String)>,
}

impl Inference {
    pub(super) fn add(&mut self, cell: &Cell, line: u64, decimal: Decimal) {
        let form: Form = match cell {
            Cell::Null | Cell::Empty => return,
            Cell::Text(_) => Form::Text,
            Cell::Untyped(text) => Form::of(text, decimal),
        };
        if self.example(form).is_none() {
            let start = String::from_utf8_lossy(cell.bytes()).chars().take(EXAMPLE_CHARS).collect();
            self.forms.push((form, line, start));
        }
    }

    fn example(&self, wanted: Form) -> Option<(u64, &str)> {
        self.forms
            .iter()
            .find(|(form, ..)| *form == wanted)
            .map(|(_, line, value)| (*line, value.as_str()))
    }

    pub(super) fn has_values(&self) -> bool {
        !self.forms.is_empty()
    }

    fn has_only(&self, allowed: &[Form]) -> bool {
        self.has_values() && self.forms.iter().all(|(form, ..)| allowed.contains(form))
    }

    /// The narrowest type that holds all values. A key can only be an integer or text.
    pub(super) fn kind(&self, is_key: bool) -> ColumnType {
        use Form::{AmbiguousFloat, Boolean, Float, Integer, LargeInteger, WholeFloat};
        match is_key {
            true if self.has_only(&[Integer, LargeInteger, WholeFloat]) => ColumnType::Integer,
            false if self.has_only(&[Integer, LargeInteger]) => ColumnType::Integer,
            false if self.has_only(&[Integer, WholeFloat, Float, AmbiguousFloat]) => {
                ColumnType::Float
            }
            false if self.has_only(&[Boolean]) => ColumnType::Boolean,
            _ => ColumnType::Text,
        }
    }

    /// A warning for a numeric column in which no value proves that the point is the decimal mark.
    pub(super) fn ambiguity(&self) -> Option<String> {
        let (line, text) = self.example(Form::AmbiguousFloat)?;
        let value: String = quoted(text.as_bytes());
        self.has_only(&[Form::Integer, Form::AmbiguousFloat]).then(|| {
            format!("reads {value} on line {line} as a fraction; if the point groups thousands, pass --decimal-comma")
        })
    }

    /// Why the column became text, if that may come as a surprise.
    pub(super) fn reason_for_text(&self) -> Option<String> {
        let causes = [Form::Text, Form::Code, Form::Boolean, Form::LargeInteger];
        let (line, text) = causes.into_iter().find_map(|form| self.example(form))?;
        let value: String = quoted(text.as_bytes());
        let parts: Vec<usize> = text.split(['/', '.', ' ']).map(str::len).collect();
        let has_date_digits: bool = text.bytes().filter(u8::is_ascii_digit).count() >= 6;
        if has_date_digits && matches!(parts[..], [1 | 2, 1..=3, 4]) {
            return Some(format!(
                "has dates such as {value}, which stay text; only YYYY-MM-DD sorts by date"
            ));
        }
        // Postal codes and the like are meant to be text, even where some of them look like integers.
        let is_mixed: bool = self.forms.len() > 1 && !self.has_only(&[Form::Integer, Form::Code]);
        let hint: &str = number_hint(text);
        (is_mixed || !hint.is_empty())
            .then(|| format!("is TEXT because line {line} has {value}{hint}"))
    }
}

/// Advice for a value that looks like a formatted number; otherwise empty.
pub(super) fn number_hint(text: &str) -> &'static str {
    let is_format = |character: char| ",%$€£¥−\u{a0}\u{202f}".contains(character);
    let is_part = |character: char| {
        character.is_numeric() || is_format(character) || "-.() ".contains(character)
    };
    if !(text.contains(char::is_numeric) && text.contains(is_format) && text.chars().all(is_part)) {
        ""
    } else if Form::of(text, Decimal::Comma) == Form::Text {
        "; save numbers without formatting, like -1234.5"
    } else {
        "; save numbers like 1234.5, or pass --decimal-comma if they are written like 1.234,5"
    }
}
