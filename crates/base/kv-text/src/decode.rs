//! From bytes to text.

use std::str;

use crate::TextError;

pub(crate) const BYTE_ORDER_MARK: char = '\u{feff}';

/// Encoding of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Utf8,
    Utf16 { is_big_endian: bool },
    Utf32 { is_big_endian: bool },
}

impl Encoding {
    /// The encoding that a file is marked with, or that its first character shows: text has no
    /// zeros.
    pub(crate) fn of(bytes: &[u8]) -> Result<Self, TextError> {
        if let Some(program) = packer(bytes) {
            return Err(TextError::Packed { program });
        }
        Ok(match *bytes {
            [0xff, 0xfe, 0, 0, ..] => Self::Utf32 { is_big_endian: false },
            [0, 0, 0xfe, 0xff, ..] => Self::Utf32 { is_big_endian: true },
            [0xff, 0xfe, ..] => Self::Utf16 { is_big_endian: false },
            [0xfe, 0xff, ..] => Self::Utf16 { is_big_endian: true },
            [first, 0, second, 0, ..] if first != 0 && second != 0 => {
                Self::Utf16 { is_big_endian: false }
            }
            [0, first, 0, second, ..] if first != 0 && second != 0 => {
                Self::Utf16 { is_big_endian: true }
            }
            _ => Self::Utf8,
        })
    }

    pub(crate) fn decode(self, bytes: Vec<u8>) -> Result<String, TextError> {
        match self {
            Self::Utf8 => utf8(bytes),
            Self::Utf16 { is_big_endian } => utf16(&bytes, is_big_endian),
            Self::Utf32 { is_big_endian } => utf32(&bytes, is_big_endian),
        }
    }

    /// The number of bytes without a last character that is cut off.
    pub(crate) fn whole_bytes(self, bytes: &[u8]) -> usize {
        match self {
            Self::Utf8 => match str::from_utf8(bytes) {
                Err(error) if error.error_len().is_none() => error.valid_up_to(),
                _ => bytes.len(),
            },
            Self::Utf16 { is_big_endian } => {
                let (units, _) = bytes.as_chunks::<2>();
                let begins_pair = |unit: &[u8; 2]| unit[usize::from(!is_big_endian)] & 0xfc == 0xd8;
                2 * (units.len() - usize::from(units.last().is_some_and(begins_pair)))
            }
            Self::Utf32 { .. } => bytes.len() / 4 * 4,
        }
    }
}

/// The text of a file, with lines that end with `\n`, whatever ended them. The last one may lack
/// that.
///
/// # Errors
/// [`TextError`] if the bytes are no text, or can be read in several ways.
pub fn decode(bytes: Vec<u8>) -> Result<String, TextError> {
    let mut text = Encoding::of(&bytes)?.decode(bytes)?;
    if text.starts_with(BYTE_ORDER_MARK) {
        text.drain(..BYTE_ORDER_MARK.len_utf8());
    }
    Ok(with_plain_ends(text))
}

/// The text with `\n` at the ends of its lines.
pub(crate) fn with_plain_ends(text: String) -> String {
    match text.contains('\r') {
        true => text.replace("\r\n", "\n").replace('\r', "\n"),
        false => text,
    }
}

/// The program that packed the file.
fn packer(bytes: &[u8]) -> Option<&'static str> {
    match bytes {
        [0x1f, 0x8b, ..] => Some("gzip"),
        [b'P', b'K', 3, 4, ..] => Some("zip"),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Some("zstd"),
        [0xfd, b'7', b'z', b'X', b'Z', ..] => Some("xz"),
        _ => None,
    }
}

fn utf8(bytes: Vec<u8>) -> Result<String, TextError> {
    String::from_utf8(bytes).map_err(|error| {
        let (before, rest) = error.as_bytes().split_at(error.utf8_error().valid_up_to());
        let before = str::from_utf8(before).unwrap_or_default();
        let in_line = before.rsplit(['\n', '\r']).next().unwrap_or_default();
        TextError::NotUtf8 {
            line: line_after(before),
            column: in_line.chars().count() + 1,
            byte: rest.first().copied().unwrap_or_default(),
        }
    })
}

fn utf16(bytes: &[u8], is_big_endian: bool) -> Result<String, TextError> {
    let unit = if is_big_endian { u16::from_be_bytes } else { u16::from_le_bytes };
    let (units, rest) = bytes.as_chunks();
    let characters = char::decode_utf16(units.iter().map(|bytes| unit(*bytes)));
    collect(characters.map(Result::ok), rest, "UTF-16")
}

fn utf32(bytes: &[u8], is_big_endian: bool) -> Result<String, TextError> {
    let unit = if is_big_endian { u32::from_be_bytes } else { u32::from_le_bytes };
    let (units, rest) = bytes.as_chunks();
    collect(units.iter().map(|bytes| char::from_u32(unit(*bytes))), rest, "UTF-32")
}

/// The text of characters of which some may be none. Bytes that make no character are left over.
fn collect(
    characters: impl Iterator<Item = Option<char>>,
    left_over: &[u8],
    encoding: &'static str,
) -> Result<String, TextError> {
    let mut text = String::new();
    for character in characters {
        match character {
            Some(character) => text.push(character),
            None => return Err(TextError::Broken { line: line_after(&text), encoding }),
        }
    }
    match left_over {
        [] => Ok(text),
        _ => Err(TextError::Broken { line: line_after(&text), encoding }),
    }
}

/// The line that goes on behind a text, from 1.
fn line_after(text: &str) -> usize {
    let bytes = text.as_bytes();
    let ends = |at: &usize| {
        bytes[*at] == b'\n' || bytes[*at] == b'\r' && bytes.get(at + 1) != Some(&b'\n')
    };
    1 + (0..bytes.len()).filter(ends).count()
}
