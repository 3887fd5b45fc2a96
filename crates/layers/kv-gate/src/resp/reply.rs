//! Replies, and their bytes in both versions of the protocol.

use std::borrow::Cow;
use std::fmt::Display;
use std::io::Write as _;

use bytes::Bytes;
use kv_types::values::Output;

/// A reply. Version 2 of the protocol has the nearest of its own types for those that it lacks.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// A short word.
    Status(Cow<'static, str>),
    /// An error, which begins with its code.
    Error(String),
    /// An integer.
    Int(i64),
    /// A string.
    Bulk(Bytes),
    /// No string.
    Null,
    /// No array.
    NullArray,
    /// A score.
    Double(f64),
    /// True or false; 1 or 0 in version 2.
    Bool(bool),
    /// Text for people.
    Verbatim(String),
    /// Replies in a row.
    Array(Vec<Self>),
    /// Distinct replies.
    Set(Vec<Self>),
    /// Names with values.
    Map(Vec<(Self, Self)>),
    /// An array of pairs, which version 2 flattens.
    Pairs(Vec<(Self, Self)>),
    /// A message that no request asks for.
    Push(Vec<Self>),
    /// Several replies to one request, or none.
    Several(Vec<Self>),
}

impl Reply {
    pub(crate) const OK: Self = Self::Status(Cow::Borrowed("OK"));

    pub(crate) fn status(word: &'static str) -> Self {
        Self::Status(word.into())
    }

    pub(crate) fn text(text: impl Display) -> Self {
        Self::Bulk(text.to_string().into())
    }

    pub(crate) fn array(items: impl IntoIterator<Item = impl Into<Self>>) -> Self {
        Self::Array(items.into_iter().map(Into::into).collect())
    }

    pub(crate) fn record(fields: impl IntoIterator<Item = (&'static str, Self)>) -> Self {
        Self::Map(fields.into_iter().map(|(name, value)| (name.into(), value)).collect())
    }

    /// An estimate of its memory.
    pub(crate) fn size(&self) -> usize {
        let content: usize = match self {
            Self::Status(text) => text.len(),
            Self::Error(text) | Self::Verbatim(text) => text.len(),
            Self::Bulk(bytes) => bytes.len(),
            Self::Array(items) | Self::Set(items) | Self::Push(items) | Self::Several(items) => {
                items.iter().map(Self::size).sum()
            }
            Self::Map(pairs) | Self::Pairs(pairs) => {
                pairs.iter().map(|(name, value)| name.size() + value.size()).sum()
            }
            Self::Int(_) | Self::Null | Self::NullArray | Self::Double(_) | Self::Bool(_) => 0,
        };
        size_of::<Self>() + content
    }

    /// Appends the bytes.
    pub fn encode(&self, is_resp3: bool, out: &mut Vec<u8>) {
        let either = |new: u8, old: u8| if is_resp3 { new } else { old };
        let mut all = |mark: u8, items: &[Self]| {
            line(out, mark, items.len());
            items.iter().for_each(|item| item.encode(is_resp3, out));
        };
        match self {
            Self::Array(items) => all(b'*', items),
            Self::Set(items) => all(either(b'~', b'*'), items),
            Self::Push(items) => all(either(b'>', b'*'), items),
            Self::Several(replies) => replies.iter().for_each(|it| it.encode(is_resp3, out)),
            Self::Status(word) => text_line(out, b'+', word),
            Self::Error(text) => text_line(out, b'-', text),
            Self::Int(number) => line(out, b':', number),
            Self::Bulk(bytes) => string(out, b'$', bytes),
            Self::Null | Self::NullArray if is_resp3 => line(out, b'_', ""),
            Self::Null => line(out, b'$', -1),
            Self::NullArray => line(out, b'*', -1),
            Self::Double(score) if is_resp3 => line(out, b',', score_text(*score)),
            Self::Double(score) => string(out, b'$', score_text(*score).as_bytes()),
            Self::Bool(is_so) if is_resp3 => line(out, b'#', if *is_so { 't' } else { 'f' }),
            Self::Bool(is_so) => line(out, b':', u8::from(*is_so)),
            Self::Verbatim(text) if is_resp3 => string(out, b'=', format!("txt:{text}").as_bytes()),
            Self::Verbatim(text) => string(out, b'$', text.as_bytes()),
            Self::Map(pairs) | Self::Pairs(pairs) => {
                let is_map = matches!(self, Self::Map(_));
                let count = if is_resp3 { pairs.len() } else { 2 * pairs.len() };
                line(out, if is_map { either(b'%', b'*') } else { b'*' }, count);
                for (first, second) in pairs {
                    if is_resp3 && !is_map {
                        line(out, b'*', 2);
                    }
                    first.encode(is_resp3, out);
                    second.encode(is_resp3, out);
                }
            }
        }
    }

    /// The first reply in the bytes of a server that is trusted, and the bytes behind it; none if it is
    /// not whole.
    pub fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let end = bytes.windows(2).position(|pair| pair == b"\r\n")?;
        let (text, mut rest) = (String::from_utf8_lossy(bytes.get(1..end)?), &bytes[end + 2..]);
        let mut next = || Self::decode(rest).map(|(reply, later)| (rest = later, reply).1);
        let mut items = |count: usize| (0..count).map(|_| next()).collect::<Option<Vec<Self>>>();
        let reply = match (bytes[0], &*text) {
            (b'+', _) => Self::Status(text.into_owned().into()),
            (b'-', _) => Self::Error(text.into_owned()),
            (b':', _) => Self::Int(text.parse().ok()?),
            (b',', _) => Self::Double(text.parse().ok()?),
            (b'#', _) => Self::Bool(text == "t"),
            (b'_', _) | (b'$', "-1") => Self::Null,
            (b'*', "-1") => Self::NullArray,
            (b'*', _) => Self::Array(items(text.parse().ok()?)?),
            (b'~', _) => Self::Set(items(text.parse().ok()?)?),
            (b'>', _) => Self::Push(items(text.parse().ok()?)?),
            (b'%', _) => {
                let items = items(text.parse::<usize>().ok()?.checked_mul(2)?)?;
                Self::Map(items.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect())
            }
            (mark, _) => {
                let (content, later) = rest.split_at_checked(text.parse().ok()?)?;
                rest = later.get(2..)?;
                match mark {
                    b'=' => Self::Verbatim(String::from_utf8_lossy(content.get(4..)?).into()),
                    _ => Self::Bulk(Bytes::copy_from_slice(content)),
                }
            }
        };
        Some((reply, rest))
    }
}

fn line(out: &mut Vec<u8>, mark: u8, content: impl Display) {
    out.push(mark);
    write!(out, "{content}\r\n").expect("memory takes all bytes");
}

/// A line with text that may come from a client, and must not end the line.
fn text_line(out: &mut Vec<u8>, mark: u8, text: &str) {
    out.push(mark);
    out.extend(text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.extend_from_slice(b"\r\n");
}

fn string(out: &mut Vec<u8>, mark: u8, bytes: &[u8]) {
    out.reserve(bytes.len() + 16);
    line(out, mark, bytes.len());
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// The fewest digits that mean a score, with an exponent where C would write one.
pub(crate) fn score_text(score: f64) -> String {
    if score == 0.0 || !score.is_finite() || (1e-4..1e17).contains(&score.abs()) {
        return score.to_string();
    }
    let text = format!("{score:e}");
    let (digits, exponent) = text.split_once('e').unwrap_or_default();
    format!("{digits}e{:+03}", exponent.parse::<i32>().unwrap_or(0))
}

impl From<Output> for Reply {
    fn from(output: Output) -> Self {
        match output {
            Output::None => Self::Null,
            Output::Int(number) => Self::Int(number),
            Output::Float(number) => Self::Double(number.0),
            Output::Bytes(bytes) => Self::Bulk(bytes),
            Output::Kind(kind) => Self::text(kind),
            Output::Items(items) => Self::array(items),
            Output::Ints(numbers) => Self::array(numbers),
            Output::Values(values) => Self::array(values),
            Output::Scored(members) => Self::Pairs(
                members.into_iter().map(|(it, score)| (it.into(), Self::Double(score.0))).collect(),
            ),
            Output::Fields(fields, _) => Self::Map(
                fields.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
            ),
        }
    }
}

impl From<Bytes> for Reply {
    fn from(bytes: Bytes) -> Self {
        Self::Bulk(bytes)
    }
}

impl From<&'static str> for Reply {
    fn from(text: &'static str) -> Self {
        Self::Bulk(text.into())
    }
}

impl<T: Into<Self>> From<Option<T>> for Reply {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

impl From<i64> for Reply {
    fn from(number: i64) -> Self {
        Self::Int(number)
    }
}

impl From<u64> for Reply {
    fn from(count: u64) -> Self {
        Self::Int(count.cast_signed())
    }
}

impl From<usize> for Reply {
    fn from(count: usize) -> Self {
        Self::Int(count as i64)
    }
}

impl From<bool> for Reply {
    fn from(is_so: bool) -> Self {
        Self::Int(is_so.into())
    }
}
