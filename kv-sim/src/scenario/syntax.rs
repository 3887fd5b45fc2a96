//! Mistakes in the syntax of TOML, in words that name the key.
//!
//! The parser reports the expected token, and its place. People look for the key that they have
//! typed, and often see nothing wrong with it: a curly quote, or a space from a web page, looks
//! like a plain one.

use std::ops::Range;

use toml::de::Error;

/// The offset of a mistake, and its description.
pub(super) fn explain(text: &str, error: &Error) -> (usize, String) {
    let span = error.span().unwrap_or_default();
    let begin = before(text, span.start).rfind('\n').map_or(0, |end| end + 1);
    let line = text[begin..].lines().next().unwrap_or_default();
    if line.trim_start().starts_with("```") {
        return (begin, "a line that begins with ``` is a Markdown code fence: delete it".into());
    }
    let is_twice = error.message() == "duplicate key";
    let key = subject(text, begin, line, is_twice.then(|| span.clone()));
    let message = disguised(line).unwrap_or_else(|| error.message());
    let is_empty = line.split_once('=').is_some_and(|(_, value)| is_blank(value));
    let message = match key {
        Some(key) if is_twice => format!("`{key}` is defined twice"),
        Some(key) if is_empty => format!("`{key}` has no value"),
        Some(key) => format!("`{key}`: {message}"),
        None => message.into(),
    };
    (span.start, message)
}

fn before(text: &str, offset: usize) -> &str {
    text.get(..offset).unwrap_or(text)
}

/// The key that a line is about, with its tables, or the table that the line begins. `one` is where
/// one of several keys of the line stands.
fn subject(text: &str, begin: usize, line: &str, one: Option<Range<usize>>) -> Option<String> {
    if let Some(table) = table(line) {
        return Some(table.into());
    }
    let key = match line.split_once('=') {
        Some((key, _)) => key,
        None => line.split_whitespace().next()?,
    };
    let inner = one.filter(|span| span.start > begin + key.len()).and_then(|span| text.get(span));
    let is_key = |text: &&str| !text.is_empty() && text.chars().all(is_of_key);
    let path = [before(text, begin).lines().rev().find_map(table), Some(key.trim()), inner];
    let path: Vec<&str> = path.into_iter().flatten().filter(is_key).collect();
    Some(path.join(".")).filter(|path| !path.is_empty())
}

/// Returns true if there is nothing but a comment.
fn is_blank(text: &str) -> bool {
    text.split('#').next().is_none_or(|code| code.trim().is_empty())
}

fn is_of_key(char: char) -> bool {
    char.is_alphanumeric() || "-_.".contains(char)
}

/// The name in a line such as `[faults.crash]`.
fn table(line: &str) -> Option<&str> {
    let (name, _) = line.trim().strip_prefix('[')?.trim_start_matches('[').split_once(']')?;
    Some(name.trim()).filter(|name| name.chars().all(is_of_key))
}

/// A character in a line that looks right and is not.
fn disguised(line: &str) -> Option<&'static str> {
    let code = line.split('#').next().unwrap_or_default();
    let has = |found: fn(char) -> bool| code.chars().any(found);
    if has(|char| "\u{201c}\u{201d}\u{201e}\u{2018}\u{2019}\u{ab}\u{bb}".contains(char)) {
        return Some("the quotes are curly: use straight quotes, \"");
    }
    if has(|char| char.is_whitespace() && !char.is_ascii() || "\u{200b}\u{feff}".contains(char)) {
        return Some("this is a non-ASCII space, perhaps pasted from a web page: retype it");
    }
    if has(|char| "\u{2212}\u{2013}".contains(char)) {
        return Some("this is a typographic dash: use - as the minus sign");
    }
    let (_, value) = code.split_once('=')?;
    let (whole, fraction) = value.trim().split_once(',')?;
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit());
    (is_number(whole) && is_number(fraction)).then_some("use a decimal point, not a comma")
}
