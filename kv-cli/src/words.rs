//! Lines as people write them, split into words at white space.
//!
//! Values hold quotes and backslashes of their own: `{"port":8080}`, `C:\temp`, `it's`. Other lines
//! are quoted as in a shell, by people and by programs: `"hello world"`, `'it'\''s'`, `hello\
//! world`. The form of each word shows which of the two it is:
//!
//! - A word of nothing but quoted parts stands for their content. So does a word without quotes in
//!   which each backslash stands before a character that shells escape.
//! - Any other word is *plain* and stands for itself. White space belongs to it within quotes and
//!   behind a backslash. Only the backslashes before white space and quotes go.
//! - JSON with quotes in it is plain up to its end, white space included.
//! - `$'...'` is the [notation] for any bytes, wherever it stands outside quotes.
//!
//! **What this leaves out:** variables, patterns, and words that go on in the next line.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt as _;

use clap::CommandFactory as _;
use serde_json::Value as Json;

use crate::args::Line;
use crate::notation;

/// Characters that shells never escape outside quotes, besides letters and digits. A backslash
/// before one of them is meant as such.
const NEVER_ESCAPED: &str = "_-.,:+/@";

/// Characters that are escaped within double quotes.
const ESCAPED_IN_QUOTES: &str = "\"\\$`'";

/// Quotes that word processors put in the place of `"`, and of a `'` that opens a text.
const TYPOGRAPHIC: [char; 7] =
    ['\u{201c}', '\u{201d}', '\u{201e}', '\u{201f}', '\u{2018}', '\u{201a}', '\u{201b}'];

/// Dashes that word processors put in the place of `--`.
const DASHES: [char; 2] = ['\u{2013}', '\u{2014}'];

/// Splits a line with a command of the prompt. In `--option=WORD` the word begins behind the `=`.
pub(crate) fn split(line: &str) -> Result<Vec<OsString>, String> {
    refuse_controls(line)?;
    let (mut words, mut has_options) = (Vec::<OsString>::new(), true);
    let mut rest = line.trim_start();
    while !rest.is_empty() {
        let option = if has_options { option_length(rest) } else { 0 };
        if has_options && let Some(verb) = words.first() {
            refuse_joined_dashes(verb, rest)?;
        }
        let (word, length) = Word::read(&rest[option..])?;
        let word = [&rest.as_bytes()[..option], &word.content()?].concat();
        has_options &= word != b"--";
        words.push(OsString::from_vec(word));
        rest = rest[option + length..].trim_start();
    }
    Ok(words)
}

/// Splits a line in which nothing is an option.
pub(crate) fn split_without_options(line: &str) -> Result<Vec<Vec<u8>>, String> {
    refuse_controls(line)?;
    let mut words = vec![];
    let mut rest = line.trim_start();
    while !rest.is_empty() {
        let (word, length) = Word::read(rest)?;
        words.push(word.content()?);
        rest = rest[length..].trim_start();
    }
    Ok(words)
}

/// Refuses a line whose command has control characters. They come with text that was copied from a
/// program that writes in colours, and most messages would not show them.
fn refuse_controls(line: &str) -> Result<(), String> {
    match line.split_whitespace().next().filter(|verb| verb.contains(char::is_control)) {
        Some(verb) => Err(format!(
            "the line begins with control characters, such as terminal color codes: {}; remove \
             them",
            notation::escaped(verb)
        )),
        None => Ok(()),
    }
}

/// The length of `--option=`, if the text begins with that.
fn option_length(text: &str) -> usize {
    let Some(name) = text.strip_prefix("--") else { return 0 };
    let is_name = |char: char| char.is_ascii_lowercase() || char == '-';
    let length = name.find(|char| !is_name(char)).unwrap_or(name.len());
    if length > 0 && name[length..].starts_with('=') { "--=".len() + length } else { 0 }
}

/// Refuses an option whose two dashes a word processor has made one long one of: as a word it would
/// be taken for a key.
fn refuse_joined_dashes(verb: &OsStr, rest: &str) -> Result<(), String> {
    let Some(text) = rest.strip_prefix(DASHES) else { return Ok(()) };
    let name = text.split(|char: char| char.is_whitespace() || char == '=').next();
    let line = Line::command();
    let mut options = line.find_subcommand(verb).into_iter().flat_map(clap::Command::get_arguments);
    match name.filter(|name| options.any(|option| option.get_long() == Some(name))) {
        Some(name) => Err(format!(
            "found a typographic dash before {name}: write --{name}, or wrap the text in '...' to \
             use it literally"
        )),
        None => Ok(()),
    }
}

/// A word: the text between white space.
struct Word<'a> {
    parts: Vec<Part<'a>>,
}

/// Part of a word, as it is written.
#[derive(Clone, Copy)]
struct Part<'a> {
    kind: Kind,
    source: &'a str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Text outside quotes.
    Bare,
    /// A backslash and the character behind it; at the end of a line there is none.
    Escape,
    /// `'...'`
    Single,
    /// `"..."`
    Double,
    /// `$'...'`
    Notation,
    /// A whole JSON text.
    Json,
}

impl<'a> Word<'a> {
    /// The word at the beginning of a text, with its length there.
    fn read(text: &'a str) -> Result<(Self, usize), String> {
        if let Some(length) = json_length(text) {
            let part = Part { kind: Kind::Json, source: &text[..length] };
            return Ok((Self { parts: vec![part] }, length));
        }
        let (mut parts, mut length) = (vec![], 0);
        while !ends_word(&text[length..]) {
            let part = Part::read(text, length, &parts)?;
            length += part.source.len();
            parts.push(part);
        }
        let word = Self { parts };
        match word.typographic_quote() {
            Some(mark) => Err(format!(
                "{mark} is a typographic quote: write \" or ' instead, or wrap the text in '...' \
                 to use it literally"
            )),
            None => Ok((word, length)),
        }
    }

    /// The bytes that the word stands for.
    fn content(&self) -> Result<Vec<u8>, String> {
        let is_plain = self.is_plain();
        let mut content = vec![];
        for part in &self.parts {
            content.extend(if is_plain { part.plain()? } else { part.unquoted()? });
        }
        Ok(content)
    }

    /// A quote of a word processor where another one would have had a meaning: at the beginning,
    /// and in JSON.
    fn typographic_quote(&self) -> Option<char> {
        let bare = |part: &&Part<'a>| part.kind == Kind::Bare;
        let first = self.parts.first().filter(bare)?.source;
        if first.starts_with(['{', '[']) {
            let marks = self.parts.iter().filter(bare).flat_map(|part| part.source.chars());
            return marks.into_iter().find(|char| TYPOGRAPHIC.contains(char));
        }
        first.chars().next().filter(|char| TYPOGRAPHIC.contains(char))
    }

    /// Returns true if the quotes and backslashes belong to the text. Quoted parts of one kind side
    /// by side, as in `'it''s'`, are none of a shell's either.
    fn is_plain(&self) -> bool {
        let is_quoted = |part: &Part<'_>| matches!(part.kind, Kind::Single | Kind::Double);
        let is_doubled = |pair: &[Part<'_>]| is_quoted(&pair[0]) && pair[0].kind == pair[1].kind;
        let has_bare = self.parts.iter().any(|part| part.kind == Kind::Bare);
        has_bare && self.parts.iter().any(is_quoted)
            || self.parts.iter().any(Part::is_real_backslash)
            || self.parts.windows(2).any(is_doubled)
    }
}

impl<'a> Part<'a> {
    /// The part of the word `text` at `start`, behind the parts `before`.
    fn read(text: &'a str, start: usize, before: &[Self]) -> Result<Self, String> {
        let rest = &text[start..];
        let first = rest.chars().next().unwrap_or_default();
        let (kind, length) = match first {
            '\\' => (Kind::Escape, 1 + rest[1..].chars().next().map_or(0, char::len_utf8)),
            '\'' | '"' => match closing(rest, first, first == '"') {
                Some(length) if !is_letter(&text[..start], rest, length) => {
                    (if first == '"' { Kind::Double } else { Kind::Single }, length)
                }
                Some(_) => (Kind::Bare, 1),
                None if before.iter().any(|part| part.kind == Kind::Bare) => (Kind::Bare, 1),
                None => return Err(not_closed(rest)),
            },
            _ if rest.starts_with("$'") => match closing(&rest[1..], '\'', true) {
                Some(length) => (Kind::Notation, 1 + length),
                None if !before.is_empty() => (Kind::Bare, 1),
                None => return Err(not_closed(rest)),
            },
            _ => (Kind::Bare, bare_length(rest)),
        };
        Ok(Self { kind, source: &rest[..length] })
    }

    /// Returns true if it is a backslash that no shell would write.
    fn is_real_backslash(&self) -> bool {
        let is_escaped = |char: char| !char.is_alphanumeric() && !NEVER_ESCAPED.contains(char);
        self.kind == Kind::Escape && !self.source[1..].chars().next().is_some_and(is_escaped)
    }

    /// The text as it stands, without the backslashes that are there for the sake of the line.
    fn plain(&self) -> Result<Vec<u8>, String> {
        let is_for_line = |char: char| char.is_whitespace() || matches!(char, '\'' | '"');
        match self.kind {
            Kind::Notation => self.unquoted(),
            Kind::Escape if self.source.ends_with(is_for_line) => self.unquoted(),
            _ => Ok(self.source.into()),
        }
    }

    /// The text as a shell would read it.
    fn unquoted(&self) -> Result<Vec<u8>, String> {
        let inner = |before: usize| &self.source[before..self.source.len() - 1];
        match self.kind {
            Kind::Bare | Kind::Json => Ok(self.source.into()),
            Kind::Escape => Ok(self.source[1..].into()),
            Kind::Single => Ok(inner(1).into()),
            Kind::Double => Ok(within_double_quotes(inner(1)).into()),
            Kind::Notation => notation::read(inner(2)),
        }
    }
}

/// Returns true if a word ends here.
fn ends_word(text: &str) -> bool {
    text.chars().next().is_none_or(char::is_whitespace)
}

/// The length of the JSON text that stands here as a word of its own. Without quotes it is split
/// like any text: `[1, 2]` may also be meant as two words.
fn json_length(text: &str) -> Option<usize> {
    if !text.starts_with(['{', '[']) {
        return None;
    }
    let mut texts = serde_json::Deserializer::from_str(text).into_iter::<Json>();
    texts.next()?.ok()?;
    let length = texts.byte_offset();
    (ends_word(&text[length..]) && text[..length].contains('"')).then_some(length)
}

/// The length of the quoted text here, both quotes included.
fn closing(text: &str, quote: char, has_escapes: bool) -> Option<usize> {
    let mut chars = text.char_indices().skip(1);
    while let Some((at, char)) = chars.next() {
        if char == '\\' && has_escapes {
            chars.next();
        } else if char == quote {
            return Some(at + 1);
        }
    }
    None
}

/// Returns true if the quote at the beginning of `rest` is a letter of the word: behind another
/// one, and before white space, or paired with a quote that is a letter too. Such are those of
/// `it's that's 5'10"`.
fn is_letter(before: &str, rest: &str, length: usize) -> bool {
    before.ends_with(char::is_alphanumeric)
        && (ends_word(&rest[1..]) || rest[length..].starts_with(char::is_alphanumeric))
}

/// The length of the text up to the next character with a meaning.
fn bare_length(text: &str) -> usize {
    let is_special = |char: char| char.is_whitespace() || matches!(char, '\\' | '\'' | '"');
    let length = text.find(is_special).unwrap_or(text.len());
    match text[length..].starts_with('\'') && text[..length].ends_with('$') {
        true => length - 1,
        false => length,
    }
}

/// The text that stands within double quotes. There `\"` is a quote in any case. The other
/// backslashes go if all of them stand before a character that is escaped there; else they belong
/// to the text.
fn within_double_quotes(text: &str) -> String {
    let is_escaped = |char: char| ESCAPED_IN_QUOTES.contains(char);
    let is_plain = pairs(text).any(|(char, next)| char == '\\' && !next.is_some_and(is_escaped));
    let mut content = String::with_capacity(text.len());
    for (char, next) in pairs(text) {
        if char != '\\' || is_plain && next != Some('"') {
            content.push(char);
        }
        content.extend(next);
    }
    content
}

/// The characters of a text, each backslash together with the next one.
fn pairs(text: &str) -> impl Iterator<Item = (char, Option<char>)> {
    let mut chars = text.chars();
    std::iter::from_fn(move || {
        let char = chars.next()?;
        Some((char, if char == '\\' { chars.next() } else { None }))
    })
}

/// The complaint about a quote that is not closed in its line.
fn not_closed(text: &str) -> String {
    match text.starts_with('"') && text.ends_with("\\\"") {
        true => {
            "a quote is not closed: \\\" inside \"...\" is an escaped quote; write '...' instead"
        }
        false => "a quote is not closed; to include a line break, write \\n inside $'...'",
    }
    .to_owned()
}

#[cfg(test)]
mod tests;
