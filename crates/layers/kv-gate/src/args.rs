//! The words of a command, taken one after the other.

use std::sync::Arc;

use bytes::Bytes;

use crate::error::{Error, NOT_A_FLOAT, NOT_AN_INTEGER, Result, command_error, syntax};

/// The most bytes of a word that an error repeats.
const SHOWN_BYTES_MAX: usize = 128;

/// A request, with the place up to which it was read. The first word is the name of the command.
#[derive(Clone, Debug)]
pub(crate) struct Args {
    pub(crate) words: Arc<[Bytes]>,
    at: usize,
}

/// An integer as Redis takes it: without a plus, spaces or leading zeros.
pub(crate) fn integer(text: &[u8]) -> Option<i64> {
    let is_plain = matches!(text, b"0" | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
    str::from_utf8(text).ok().filter(|_| is_plain)?.parse().ok()
}

/// A number, which is infinite only if it says so.
pub(crate) fn float(text: &[u8]) -> Option<f64> {
    let number: f64 = str::from_utf8(text).ok()?.parse().ok()?;
    (number.is_finite() || number.is_infinite() && !text.iter().any(u8::is_ascii_digit))
        .then_some(number)
}

/// The beginning of a word, for an error.
pub(crate) fn shown(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(SHOWN_BYTES_MAX)]).into()
}

impl Args {
    pub(crate) fn new(words: Vec<Bytes>) -> Self {
        Self { words: words.into(), at: 1 }
    }

    /// The name of the command, in small letters.
    pub(crate) fn name(&self) -> String {
        shown(&self.words[0]).to_ascii_lowercase()
    }

    pub(crate) fn left(&self) -> usize {
        self.words.len() - self.at
    }

    pub(crate) fn peek(&self) -> Option<&Bytes> {
        self.words.get(self.at)
    }

    pub(crate) fn next(&mut self) -> Result<Bytes> {
        let word = self.peek().cloned().ok_or_else(syntax)?;
        self.at += 1;
        Ok(word)
    }

    /// The next word in small letters; none at the end.
    pub(crate) fn option(&mut self) -> Option<String> {
        self.next().ok().map(|word| shown(&word).to_ascii_lowercase())
    }

    /// Takes the next word if it is this one.
    pub(crate) fn eat(&mut self, word: &str) -> bool {
        let is_there = self.peek().is_some_and(|it| it.eq_ignore_ascii_case(word.as_bytes()));
        self.at += usize::from(is_there);
        is_there
    }

    pub(crate) fn int(&mut self) -> Result<i64> {
        self.int_from(i64::MIN, NOT_AN_INTEGER)
    }

    /// An integer, unless the words are at their end.
    pub(crate) fn optional_int(&mut self) -> Result<Option<i64>> {
        (self.left() > 0).then(|| self.int()).transpose()
    }

    /// An integer of at least `least`, or else this error.
    pub(crate) fn int_from(&mut self, least: i64, error: &str) -> Result<i64> {
        integer(&self.next()?).filter(|number| *number >= least).ok_or_else(|| command_error(error))
    }

    /// The count of a pop, if there is one.
    pub(crate) fn count(&mut self) -> Result<Option<u64>> {
        let error = "value is out of range, must be positive";
        let count = (self.left() > 0).then(|| self.int_from(0, error));
        Ok(count.transpose()?.map(i64::cast_unsigned))
    }

    pub(crate) fn float(&mut self) -> Result<f64> {
        float(&self.next()?).ok_or_else(|| command_error(NOT_A_FLOAT))
    }

    pub(crate) fn take(&mut self, count: usize) -> Result<Vec<Bytes>> {
        let words = self.words[self.at..].get(..count).ok_or_else(syntax)?.to_vec();
        self.at += count;
        Ok(words)
    }

    pub(crate) fn rest(&mut self) -> Vec<Bytes> {
        self.take(self.left()).unwrap_or_default()
    }

    /// The rest in pairs.
    pub(crate) fn pairs(&mut self) -> Result<Vec<(Bytes, Bytes)>> {
        match self.rest().as_chunks::<2>() {
            (pairs, []) => Ok(pairs.iter().cloned().map(Into::into).collect()),
            _ => Err(self.wrong_count()),
        }
    }

    /// Fails if a word is left.
    pub(crate) fn end(&self) -> Result<()> {
        if self.left() == 0 { Ok(()) } else { Err(syntax()) }
    }

    pub(crate) fn wrong_count(&self) -> Error {
        command_error(format_args!("wrong number of arguments for '{}' command", self.name()))
    }

    /// The error for a subcommand that does not exist, or not with so many words.
    pub(crate) fn wrong_subcommand(&self) -> Error {
        let word = self.words.get(1).map(|word| shown(word)).unwrap_or_default();
        if word.eq_ignore_ascii_case("help") {
            return command_error(format_args!(
                "wrong number of arguments for '{}|help' command",
                self.name()
            ));
        }
        let text = "unknown subcommand or wrong number of arguments";
        command_error(format_args!("{text} for '{word}' of '{}'", self.name()))
    }
}
