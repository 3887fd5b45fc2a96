//! The words of a text.

use crate::error::{Flaw, flaw, quoted};

/// The most bytes of a text or a name within a statement. Larger values are parameters.
const TOKEN_BYTES_MAX: usize = 64 * 1024;
/// Those of two characters come first.
const SYMBOLS: [&str; 21] = [
    "->", "::", "<=", ">=", "<>", "!=", "==", "||", "(", ")", ",", ";", ".", "+", "-", "*", "/",
    "%", "=", "<", ">",
];
const TYPOGRAPHIC_QUOTES: [char; 12] = ['‘', '’', '‚', '‛', '“', '”', '„', '«', '»', '‹', '›', '´'];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A keyword or a plain name.
    Word,
    /// A name in double quotes or backticks.
    Quoted,
    /// A text in single quotes.
    Text,
    Number,
    /// `?`, `?1` or `$1`.
    Parameter,
    Symbol,
    End,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Token<'a> {
    pub(crate) kind: Kind,
    /// The place of its first byte.
    pub(crate) at: usize,
    /// The token as it is written.
    pub(crate) text: &'a str,
}

impl Token<'_> {
    pub(crate) fn end(&self) -> usize {
        self.at + self.text.len()
    }

    /// Returns whether it is this keyword or symbol.
    pub(crate) fn is(&self, word: &str) -> bool {
        self.text.eq_ignore_ascii_case(word)
    }

    /// The name or text without its quotes.
    pub(crate) fn content(&self) -> String {
        if !matches!(self.kind, Kind::Quoted | Kind::Text) {
            return self.text.to_owned();
        }
        let quote: &str = &self.text[..1];
        self.text[1..self.text.len() - 1].replace(&quote.repeat(2), quote)
    }
}

/// The first token from a byte of a text on.
pub(crate) fn token_from(text: &str, from: usize) -> Result<Token<'_>, Flaw> {
    let rest: &str = skip_blanks(text, from)?;
    let at: usize = text.len() - rest.len();
    let length_of = |from: usize, is_part: fn(char) -> bool| {
        rest[from..].find(|it| !is_part(it)).map_or(rest.len(), |length| from + length)
    };
    let mut characters = rest.chars();
    let (kind, length): (Kind, usize) = match (characters.next(), characters.next()) {
        (None, _) => (Kind::End, 0),
        (Some(quote @ ('\'' | '"' | '`')), _) => {
            let Some(length) = quoted_length(rest, quote) else {
                let hint = if rest.contains(TYPOGRAPHIC_QUOTES) {
                    "; a typographic quote does not count"
                } else {
                    ""
                };
                return flaw(at, format!("the closing {quote} is missing{hint}"));
            };
            (if quote == '\'' { Kind::Text } else { Kind::Quoted }, length)
        }
        (Some('0'..='9'), _) | (Some('.'), Some('0'..='9')) => {
            // Letters belong to it, so that `1x` is a mistake and no number with a name.
            let is_part = |it: char| it.is_alphanumeric() || matches!(it, '.' | '_');
            let length: usize = length_of(0, is_part);
            let has_sign =
                rest[..length].ends_with(['e', 'E']) && rest[length..].starts_with(['+', '-']);
            (Kind::Number, if has_sign { length_of(length + 1, is_part) } else { length })
        }
        (Some('?'), _) | (Some('$'), Some('0'..='9')) => {
            (Kind::Parameter, length_of(1, |it| it.is_ascii_digit()))
        }
        (Some(first), _) if first.is_alphabetic() || first == '_' => {
            (Kind::Word, length_of(0, |it| it.is_alphanumeric() || it == '_'))
        }
        (Some(first), _) => match SYMBOLS.iter().find(|symbol| rest.starts_with(*symbol)) {
            Some(symbol) => (Kind::Symbol, symbol.len()),
            None => return flaw(at, stray(first)),
        },
    };
    if length > TOKEN_BYTES_MAX {
        return flaw(
            at,
            "a string or identifier can be at most 64 KiB; pass a larger value as a parameter",
        );
    }
    Ok(Token { kind, at, text: &rest[..length] })
}

/// The text behind white space, comments and byte order marks.
fn skip_blanks(text: &str, from: usize) -> Result<&str, Flaw> {
    let mut rest: &str = &text[from..];
    loop {
        rest = rest.trim_start_matches(|it: char| {
            it.is_whitespace() || matches!(it, '\u{feff}' | '\u{200b}')
        });
        rest = if rest.starts_with("--") {
            rest.trim_start_matches(|it| !matches!(it, '\n' | '\r'))
        } else if let Some(comment) = rest.strip_prefix("/*") {
            let Some((_, behind)) = comment.split_once("*/") else {
                return flaw(text.len() - rest.len(), "the closing */ is missing");
            };
            behind
        } else {
            return Ok(rest);
        };
    }
}

/// The length of a quotation, in which two quotes stand for one.
fn quoted_length(text: &str, quote: char) -> Option<usize> {
    let mut length: usize = 0;
    while text[length..].starts_with(quote) {
        length += text[length + 1..].find(quote)? + 2;
    }
    Some(length)
}

fn stray(character: char) -> String {
    let name: String =
        format!("{} (U+{:04X})", quoted(&character.to_string()), u32::from(character));
    match character {
        ':' | '@' | '$' => "parameters are written ?, ?1 or $1".to_owned(),
        _ if TYPOGRAPHIC_QUOTES.contains(&character) => {
            format!("{name} is a typographic quote; use ' for strings and \" for identifiers")
        }
        _ => format!("unexpected character {name}"),
    }
}

/// Returns whether interactive input is ready to execute: it ends with a semicolon outside any string or comment.
pub fn is_complete(text: &str) -> bool {
    let (mut from, mut is_complete): (usize, bool) = (0, true);
    loop {
        match token_from(text, from) {
            Ok(Token { kind: Kind::End, .. }) => return is_complete,
            Ok(token) => (from, is_complete) = (token.end(), token.is(";")),
            // A quotation or comment may still end. Any other mistake is told at once.
            Err(_) => {
                return skip_blanks(text, from).is_ok_and(|rest| {
                    let quote = rest.chars().next().filter(|it| matches!(it, '\'' | '"' | '`'));
                    quote.is_none_or(|quote| quoted_length(rest, quote).is_some())
                });
            }
        }
    }
}
