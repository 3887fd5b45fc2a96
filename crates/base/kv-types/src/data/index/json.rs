//! Values at paths of JSON documents (RFC 8259).
//!
//! This runs in apply, so its results are part of the stored format: no library's next version may change them.

use alloc::vec::Vec;
use core::ops::Range;

use smallvec::SmallVec;

/// The largest document that is read. Apply reads it twice for each column.
const DOCUMENT_BYTES_MAX: usize = 1024 * 1024;
/// The most objects and arrays within each other.
const DEPTH_MAX: usize = 64;

/// A step of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// The member of an object.
    Member(&'a str),
    /// The item of an array, from 0.
    Item(usize),
}

/// A value that a column can hold.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Json<'a> {
    /// A number or boolean as it is written.
    Literal(&'a [u8]),
    /// The string without its escapes.
    Text(Vec<u8>),
}

/// The steps of a path such as `$.a."b c"[0]`; none if it is no path.
pub fn steps(path: &str) -> Option<SmallVec<Step<'_>, 4>> {
    let (mut rest, mut steps) = (path.strip_prefix('$')?, SmallVec::new());
    while !rest.is_empty() {
        let step: Step<'_>;
        (step, rest) = if let Some(quoted) = rest.strip_prefix(".\"") {
            quoted.split_once('"').map(|(name, rest)| (Step::Member(name), rest))?
        } else if let Some(plain) = rest.strip_prefix('.') {
            let (name, rest) = plain.split_at(plain.find(['.', '[']).unwrap_or(plain.len()));
            (Step::Member(Some(name).filter(|name| !["", "*"].contains(name))?), rest)
        } else {
            let (number, rest) = rest.strip_prefix('[')?.split_once(']')?;
            (Step::Item(number.parse().ok()?), rest)
        };
        steps.push(step);
    }
    Some(steps)
}

/// The place of the value at a path. None if there is none, or if the whole document is not JSON within the limits. Of
/// several members with one name the first counts.
pub fn locate(document: &[u8], path: &[Step<'_>]) -> Option<Range<usize>> {
    if document.len() > DOCUMENT_BYTES_MAX {
        return None;
    }
    let mut reader = Reader { rest: document, found: None };
    reader.value(Some(path), 0)?;
    let (from, behind) = reader.peek().map_or(reader.found, |_| None)?;
    Some(document.len() - from..document.len() - behind)
}

/// The number, boolean or string that [`locate`] has found.
pub(super) fn scalar(written: &[u8]) -> Option<Json<'_>> {
    match written {
        [b'"', text @ .., _] => unescape(text).map(Json::Text),
        [b'-' | b'0'..=b'9', ..] | b"true" | b"false" => Some(Json::Literal(written)),
        _ => None,
    }
}

struct Reader<'a> {
    rest: &'a [u8],
    /// The lengths of the rest before and behind the wanted value.
    found: Option<(usize, usize)>,
}

impl<'a> Reader<'a> {
    /// The next byte that is no white space.
    fn peek(&mut self) -> Option<u8> {
        self.skip(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
        self.rest.first().copied()
    }

    fn skip(&mut self, is_skipped: impl Fn(u8) -> bool) -> usize {
        let count: usize = self.rest.iter().take_while(|byte| is_skipped(**byte)).count();
        self.rest = &self.rest[count..];
        count
    }

    fn eat(&mut self, word: &[u8]) -> bool {
        self.rest.strip_prefix(word).map(|rest| self.rest = rest).is_some()
    }

    /// Reads a value. `path` leads from it to the wanted one; none if that lies elsewhere.
    fn value(&mut self, path: Option<&[Step<'_>]>, depth: usize) -> Option<()> {
        let first: u8 = self.peek()?;
        let from: usize = self.rest.len();
        match first {
            b'{' | b'[' if depth == DEPTH_MAX => return None,
            b'{' => self.container(b"}", path, depth)?,
            b'[' => self.container(b"]", path, depth)?,
            b'"' => _ = self.string()?,
            _ if self.eat(b"true") || self.eat(b"false") || self.eat(b"null") => {}
            _ => self.number()?,
        }
        if path.is_some_and(<[_]>::is_empty) {
            self.found = Some((from, self.rest.len()));
        }
        Some(())
    }

    fn container(&mut self, end: &[u8], mut path: Option<&[Step<'_>]>, depth: usize) -> Option<()> {
        self.rest = &self.rest[1..];
        self.peek()?;
        let mut place: usize = 0;
        while !self.eat(end) {
            (place == 0 || self.eat(b",")).then_some(())?;
            let step: Option<&Step<'_>> = path.and_then(<[_]>::first);
            let is_next: bool = if end == b"}" {
                self.peek()?;
                let written: &[u8] = self.string()?;
                self.peek().filter(|_| self.eat(b":"))?;
                matches!(step, Some(Step::Member(name)) if is_name(written, name.as_bytes()))
            } else {
                step == Some(&Step::Item(place))
            };
            self.value(path.take_if(|_| is_next).map(|path| &path[1..]), depth + 1)?;
            self.peek()?;
            place += 1;
        }
        Some(())
    }

    /// A string as it is written, without its quotes.
    fn string(&mut self) -> Option<&'a [u8]> {
        self.eat(b"\"").then_some(())?;
        let all: &'a [u8] = self.rest;
        loop {
            let is_plain = |byte: u8| (byte >= 0x20) & (byte != b'"') & (byte != b'\\');
            // Without a branch, the compiler looks at a chunk at once.
            while let Some((chunk, rest)) = self.rest.split_first_chunk::<16>()
                && chunk.iter().fold(true, |all, byte| all & is_plain(*byte))
            {
                self.rest = rest;
            }
            self.skip(is_plain);
            self.rest = match self.rest {
                [b'"', rest @ ..] => {
                    self.rest = rest;
                    return Some(&all[..all.len() - rest.len() - 1]);
                }
                [b'\\', b'u', rest @ ..] => unit(rest)?.1,
                [b'\\', byte, rest @ ..] if br#""\/bfnrt"#.contains(byte) => rest,
                _ => return None,
            };
        }
    }

    fn number(&mut self) -> Option<()> {
        let has_digits = |reader: &mut Self| reader.skip(|byte| byte.is_ascii_digit()) > 0;
        self.eat(b"-");
        let mut is_valid: bool = self.eat(b"0") || has_digits(self);
        is_valid &= !self.eat(b".") || has_digits(self);
        if self.eat(b"e") || self.eat(b"E") {
            _ = self.eat(b"+") || self.eat(b"-");
            is_valid &= has_digits(self);
        }
        is_valid.then_some(())
    }
}

fn is_name(written: &[u8], name: &[u8]) -> bool {
    if written.contains(&b'\\') {
        unescape(written).is_some_and(|it| it == name)
    } else {
        written == name
    }
}

/// Four hexadecimal digits, and what follows them.
fn unit(text: &[u8]) -> Option<(u16, &[u8])> {
    let (digits, rest) = text.split_first_chunk::<4>()?;
    let add = |sum: u16, digit: &u8| Some(16 * sum + char::from(*digit).to_digit(16)? as u16);
    Some((digits.iter().try_fold(0, add)?, rest))
}

/// The bytes of a valid string; none if it has half of a surrogate pair.
fn unescape(mut rest: &[u8]) -> Option<Vec<u8>> {
    if !rest.contains(&b'\\') {
        return Some(rest.to_vec());
    }
    let mut text: Vec<u8> = Vec::with_capacity(rest.len());
    loop {
        rest = match rest {
            [] => return Some(text),
            [b'\\', b'u', digits @ ..] => {
                let (first, behind) = unit(digits)?;
                let is_pair: bool = (0xd800..0xdc00).contains(&first);
                let (second, behind) =
                    if is_pair { unit(behind.strip_prefix(b"\\u")?)? } else { (0, behind) };
                let character: char = char::decode_utf16([first, second]).next()?.ok()?;
                text.extend(character.encode_utf8(&mut [0; 4]).bytes());
                behind
            }
            [b'\\', byte, behind @ ..] => {
                let place: Option<usize> = b"bfnrt".iter().position(|letter| letter == byte);
                text.push(place.map_or(*byte, |place| b"\x08\x0c\n\r\t"[place]));
                behind
            }
            [byte, behind @ ..] => {
                text.push(*byte);
                behind
            }
        };
    }
}
