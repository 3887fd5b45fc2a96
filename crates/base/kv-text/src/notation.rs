//! `$'...'`: the notation that can write any bytes, as shells have it.
//!
//! People type it for bytes that no keyboard has, at the prompt, in files and in their shell. `kv`
//! prints it on terminals for characters that the terminal would hide or obey, so that the output
//! can be typed back.

use std::borrow::Cow;

/// The bytes that the text between `$'` and `'` stands for.
pub fn read(text: &str) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, escape)) = rest.split_once('\\') {
        bytes.extend(before.as_bytes());
        let length = read_escape(escape, &mut bytes).ok_or_else(|| {
            let first = escape.chars().next().unwrap_or_default();
            format!("\\{first} is not a valid escape in $'...'; write \\\\ for a backslash")
        })?;
        rest = &escape[length..];
    }
    bytes.extend(rest.as_bytes());
    Ok(bytes)
}

/// Adds the bytes that the text behind a backslash begins with, and returns the length that they
/// have there.
fn read_escape(text: &str, bytes: &mut Vec<u8>) -> Option<usize> {
    let first = *text.as_bytes().first()?;
    let (byte, length) = match first {
        b'\\' | b'\'' | b'"' | b'?' => (first, 1),
        b'a' => (0x07, 1),
        b'b' => (0x08, 1),
        b't' => (b'\t', 1),
        b'n' => (b'\n', 1),
        b'v' => (0x0b, 1),
        b'f' => (0x0c, 1),
        b'r' => (b'\r', 1),
        b'e' | b'E' => (0x1b, 1),
        b'0'..=b'7' => {
            let (number, length) = read_number(text, 8, 3)?;
            (u8::try_from(number).ok()?, length)
        }
        b'x' => {
            let (number, length) = read_number(&text[1..], 16, 2)?;
            (u8::try_from(number).ok()?, 1 + length)
        }
        b'u' | b'U' => {
            let digits_max = if first == b'u' { 4 } else { 8 };
            let (number, length) = read_number(&text[1..], 16, digits_max)?;
            let char = char::from_u32(number)?;
            bytes.extend(char.encode_utf8(&mut [0; 4]).as_bytes());
            return Some(1 + length);
        }
        _ => return None,
    };
    bytes.push(byte);
    Some(length)
}

/// The number at the start of a text, and its number of digits.
fn read_number(text: &str, radix: u32, digits_max: usize) -> Option<(u32, usize)> {
    let is_digit = |byte: &u8| char::from(*byte).is_digit(radix);
    let length = text.bytes().take(digits_max).take_while(is_digit).count();
    let number = u32::from_str_radix(&text[..length], radix).ok()?;
    Some((number, length))
}

/// Bytes in a form for terminals: printable text as it is, anything else in the notation.
pub fn shown(bytes: &[u8]) -> Cow<'_, str> {
    match str::from_utf8(bytes) {
        Ok(text) if !text.starts_with("$'") && !text.contains(is_hidden) => text.into(),
        _ => written(bytes).into(),
    }
}

/// The name of a file in that form.
pub fn path(path: &std::path::Path) -> String {
    shown(path.as_os_str().as_encoded_bytes()).into_owned()
}

/// Any bytes in the notation.
pub fn written(bytes: &[u8]) -> String {
    let mut text = "$'".to_owned();
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            match char {
                '\\' | '\'' => text.extend(['\\', char]),
                '\n' => text.push_str("\\n"),
                '\r' => text.push_str("\\r"),
                '\t' => text.push_str("\\t"),
                _ if char.is_ascii_control() => text.push_str(&format!("\\x{:02x}", char as u32)),
                _ if is_hidden(char) => text.push_str(&unicode_escape(char)),
                _ => text.push(char),
            }
        }
        chunk.invalid().iter().for_each(|byte| text.push_str(&format!("\\x{byte:02x}")));
    }
    text.push('\'');
    text
}

/// Other text for a terminal, in which what it would hide is escaped as within the strings of JSON.
pub fn escaped(text: &str) -> Cow<'_, str> {
    match text.contains(is_hidden) {
        true => {
            let escape = |char| if is_hidden(char) { unicode_escape(char) } else { char.into() };
            text.chars().map(escape).collect::<String>().into()
        }
        false => text.into(),
    }
}

/// `\u` and four digits, as the notation and JSON have it.
fn unicode_escape(char: char) -> String {
    format!("\\u{:04x}", char as u32)
}

/// Returns true if terminals obey the character instead of showing it, or let text run in another
/// direction. All of them are below U+10000.
fn is_hidden(char: char) -> bool {
    char.is_control()
        || matches!(
            char,
            '\u{61c}'
                | '\u{200e}'
                | '\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2066}'..='\u{2069}'
                | '\u{feff}'
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_can_be_written_and_read_back() {
        let mut all: Vec<u8> = (0..=255).collect();
        all.extend("grün \u{9b}\u{202e}\u{1f511} $'".as_bytes());
        for bytes in [&all[..], b"a\xff1", b"\x001", b"$'x'", b"\x1b[2J"] {
            let shown = shown(bytes);
            assert!(!shown.contains(is_hidden), "{shown}");
            let inner = shown.strip_circumfix("$'", '\'');
            assert_eq!(read(inner.unwrap()).as_deref(), Ok(bytes), "{shown}");
        }
        assert_eq!(shown(b"it's\n\x1b[0m\xff"), r"$'it\'s\n\x1b[0m\xff'");
    }

    #[test]
    fn printable_text_is_shown_as_it_is() {
        for text in ["", "hello world", "it's \\ \"grün\" \u{1f469}\u{200d}\u{1f52c}", "a $'b'"] {
            assert_eq!(shown(text.as_bytes()), text);
        }
        assert_eq!(escaped("{\"a\":\"\u{9b}\u{7f}b\"}"), "{\"a\":\"\\u009b\\u007fb\"}");
    }

    #[test]
    fn escapes_are_those_of_shells() {
        let check = |text: &str, expected: &[u8]| {
            assert_eq!(read(text).as_deref(), Ok(expected), "{text}");
        };
        check(r#"\a\b\t\n\v\f\r\e\E\\\'\"\?"#, b"\x07\x08\t\n\x0b\x0c\r\x1b\x1b\\'\"?");
        check(r"\x41\x4g\x411\101\0\377", b"A\x04gA1A\0\xff");
        check(r"\u20ac\ue9x\U1f511!", "€éx\u{1f511}!".as_bytes());
        for (text, escape) in
            [(r"a\d", r"\d"), (r"\xg", r"\x"), (r"\ud800", r"\u"), (r"\400", r"\4")]
        {
            assert!(read(text).unwrap_err().starts_with(&format!("{escape} is not")), "{text}");
        }
    }
}
