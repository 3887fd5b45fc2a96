//! Requests from bytes: arrays of strings, or lines as people type them.
//!
//! A length is never a reason to allocate: memory grows only with the bytes that have arrived.

use bytes::{Buf as _, Bytes, BytesMut};

use crate::args::integer;

/// The longest line.
const LINE_BYTES_MAX: usize = 64 * 1024;
/// The longest word. It is above the limit of a value, whose error keeps the connection.
const WORD_BYTES_MAX: i64 = 16 * 1024 * 1024;
/// The most words of a request.
const WORDS_MAX: i64 = 256 * 1024;
/// The most memory of a request.
const REQUEST_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The memory of a word beside its bytes.
const WORD_BYTES: usize = 48;

/// The memory of a request.
pub(crate) fn size_of_words(words: &[Bytes]) -> usize {
    words.iter().map(|word| word.len() + WORD_BYTES).sum()
}

/// The part of a connection's bytes that is no whole request yet.
#[derive(Debug, Default)]
pub(crate) struct Parser {
    rest: BytesMut,
    words: Vec<Bytes>,
    word_bytes: usize,
    /// The number of words that the present array still lacks.
    missing: usize,
}

impl Parser {
    /// The memory of the unfinished request; zero between two requests.
    pub(crate) fn size(&self) -> usize {
        self.rest.len() + self.word_bytes + usize::from(self.missing > 0)
    }

    /// Passes on the requests that `bytes` complete. An error is for the client, and ends its connection.
    pub(crate) fn feed(
        &mut self,
        bytes: &[u8],
        mut take: impl FnMut(Vec<Bytes>),
    ) -> Result<(), String> {
        // Whole requests are parsed where they lie. Only the bytes of an unfinished one are kept.
        let mut kept = std::mem::take(&mut self.rest);
        if !kept.is_empty() {
            kept.extend_from_slice(bytes);
        }
        let all: &[u8] = if kept.is_empty() { bytes } else { &kept };
        let mut rest = all;
        while let Some(later) =
            self.step(rest).map_err(|why| format!("ERR Protocol error: {why}"))?
        {
            rest = later;
            if self.missing == 0 && !self.words.is_empty() {
                self.word_bytes = 0;
                take(std::mem::take(&mut self.words));
            }
        }
        // A large word grows in place, and the memory for it goes with it.
        self.rest = if rest.len() == kept.len() { kept } else { rest.into() };
        Ok(())
    }

    /// Takes a line or a word, if it is whole, and returns the bytes behind it.
    fn step<'a>(&mut self, bytes: &'a [u8]) -> Result<Option<&'a [u8]>, String> {
        let Some(first) = bytes.first() else { return Ok(None) };
        // The first byte is enough to refuse this, so the end of its line is not waited for.
        if self.missing > 0 && *first != b'$' {
            return Err(format!("expected '$', got '{}'", first.escape_ascii()));
        }
        // The search is bounded, so a line is too long or not however its bytes are cut.
        let Some(end) = bytes.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n') else {
            return match (bytes.len() < LINE_BYTES_MAX, first) {
                (true, _) => Ok(None),
                (false, b'*') => Err("too big mbulk count string".into()),
                (false, b'$') => Err("too big bulk count string".into()),
                (false, _) => Err("too big inline request".into()),
            };
        };
        let (line, mut rest) = (&bytes[..end], &bytes[end + 1..]);
        let number = || integer(line.get(1..)?.strip_suffix(b"\r")?);
        if self.missing > 0 {
            let length = number().filter(|it| (0..=WORD_BYTES_MAX).contains(it));
            let length = length.ok_or("invalid bulk length")? as usize;
            // The announced length is refused before any of its bytes have to be kept.
            if self.word_bytes + length > REQUEST_BYTES_MAX {
                return Err("a request has at most 32 MiB".into());
            }
            // The line with the length is taken only together with its word, and is read again until then. So
            // the parser needs no state for half a word.
            let Some((word, ending)) = rest.get(..length + 2).map(|it| it.split_at(length)) else {
                return Ok(None);
            };
            if ending != b"\r\n" {
                return Err("a string is longer than its length says".into());
            }
            // A word has memory of its own: as a slice it would keep a whole buffer alive, uncounted.
            self.words.push(Bytes::copy_from_slice(word));
            (self.word_bytes, self.missing) =
                (self.word_bytes + length + WORD_BYTES, self.missing - 1);
            rest.advance(length + 2);
        } else if *first == b'*' {
            let count = number().filter(|count| *count <= WORDS_MAX);
            // As in Redis, an empty or negative array is no request, and gets no reply.
            self.missing = count.ok_or("invalid multibulk length")?.max(0) as usize;
        } else {
            self.words = split(line).ok_or("unbalanced quotes in request")?;
        }
        Ok(Some(rest))
    }
}

/// The words of a line; none if its quotes are wrong.
fn split(mut line: &[u8]) -> Option<Vec<Bytes>> {
    let mut words: Vec<Bytes> = Vec::new();
    while let rest @ [_, ..] = line.trim_ascii_start() {
        let (mut word, mut quote): (Vec<u8>, Option<u8>) = Default::default();
        line = rest;
        loop {
            let byte;
            (byte, line) = match (quote, line) {
                (Some(_), []) => return None,
                (None, []) => break,
                (None, [space, ..]) if space.is_ascii_whitespace() => break,
                (None, [mark @ (b'"' | b'\''), rest @ ..]) => {
                    (quote, line) = (Some(*mark), rest);
                    continue;
                }
                (Some(mark), [end, rest @ ..]) if mark == *end => {
                    line = rest.first().is_none_or(u8::is_ascii_whitespace).then_some(rest)?;
                    break;
                }
                (Some(b'"'), [b'\\', escaped @ ..]) => unescape(escaped)?,
                (Some(_), [b'\\', byte @ b'\'', rest @ ..]) | (_, [byte, rest @ ..]) => {
                    (*byte, rest)
                }
            };
            word.push(byte);
        }
        words.push(word.into());
    }
    Some(words)
}

/// The byte that stands behind a backslash, and the rest.
fn unescape(bytes: &[u8]) -> Option<(u8, &[u8])> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    if let [b'x', high, low, rest @ ..] = bytes
        && let (Some(high), Some(low)) = (digit(high), digit(low))
    {
        return Some(((high * 16 + low) as u8, rest));
    }
    let (first, rest) = bytes.split_first()?;
    let control = b"nrtba".iter().zip(b"\n\r\t\x08\x07").find(|(letter, _)| *letter == first);
    Some((*control.map_or(first, |(_, byte)| byte), rest))
}

#[cfg(test)]
mod tests {
    use kv_types::rng::Rng;

    use super::*;

    fn parse(bytes: &[u8], step: usize) -> Result<Vec<Vec<Bytes>>, String> {
        let (mut parser, mut requests) = (Parser::default(), Vec::new());
        bytes.chunks(step).try_for_each(|part| parser.feed(part, |words| requests.push(words)))?;
        Ok(requests)
    }

    const GOOD: &[u8] =
        b"*2\r\n$3\r\nGET\r\n$3\r\na\r\n\r\n*0\r\n\r\nset 'a b' \"\\x41\\n\"\n*1\r\n$0\r\n\r\n";

    #[test]
    fn requests_may_be_cut_anywhere() {
        for step in 1..=GOOD.len() {
            let expected: [&[&str]; 3] = [&["GET", "a\r\n"], &["set", "a b", "A\n"], &[""]];
            assert_eq!(parse(GOOD, step).unwrap(), expected, "in parts of {step}");
        }
    }

    #[test]
    fn broken_requests_are_refused_before_their_content_arrives() {
        for (bytes, reason) in [
            ("*1\r\n$999999999999\r\n", "invalid bulk length"),
            ("*1\r\n$-1\r\n", "invalid bulk length"),
            ("*999999999\r\n", "invalid multibulk length"),
            ("*1\r\n*", "expected '$', got '*'"),
            ("*1\r\n$1\r\nabc", "longer than its length"),
            ("get \"a\"b\n", "unbalanced quotes"),
            (&"a".repeat(70_000), "too big inline request"),
        ] {
            assert!(parse(bytes.as_bytes(), 999).unwrap_err().contains(reason), "{reason}");
        }
    }

    #[test]
    fn damaged_requests_mean_the_same_however_they_are_cut() {
        let mut rng = Rng::fork(1, "damage");
        for _ in 0..20_000 {
            let mut bytes = GOOD.to_vec();
            for _ in 0..3 {
                let [at, from] = [(); 2].map(|()| rng.below(GOOD.len() as u64) as usize);
                bytes[at] = GOOD[from];
            }
            assert_eq!(parse(&bytes, 1), parse(&bytes, 999), "{}", bytes.escape_ascii());
        }
    }
}
