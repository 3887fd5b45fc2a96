//! Answers, as text and as JSON. Standard output holds answers and nothing else.

use std::borrow::Cow;
use std::io::{self, Write};

use kv_client::CasResult;
pub(crate) use kv_client::json::bytes;
use kv_types::id::Timestamp;
use kv_types::op::{Found, Row, Value};
use kv_types::txn::VERSION_BUFFERED;
use serde_json::{Value as Json, json};

use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::notation;
use crate::session::Session;

/// Destination and form of the answers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Style {
    /// The form.
    pub(crate) format: Format,
    /// True if a terminal takes them. It would obey what is no text, so it gets that written out;
    /// programs get the bytes.
    pub(crate) is_terminal: bool,
    /// True if a read also tells the version of what it found, as at the prompt.
    pub(crate) has_versions: bool,
}

impl Style {
    /// A key or a value among text.
    pub(crate) fn text(self, bytes: &[u8]) -> Cow<'_, [u8]> {
        match self.is_terminal {
            true => match notation::shown(bytes) {
                Cow::Borrowed(text) => text.as_bytes().into(),
                Cow::Owned(text) => text.into_bytes().into(),
            },
            false => bytes.into(),
        }
    }

    /// Prints the answer of a command that was done: `text` for people, `json` for programs.
    pub(crate) fn print(
        self,
        text: &str,
        json: &Json,
        out: &mut dyn Write,
    ) -> Result<ExitCode, Failure> {
        match self.format {
            Format::Text => writeln!(out, "{text}")?,
            Format::Json => self.print_json(json, out)?,
        }
        Ok(ExitCode::Done)
    }

    /// Prints an object in a line.
    pub(crate) fn print_json(self, answer: &Json, out: &mut dyn Write) -> io::Result<()> {
        let text = answer.to_string();
        match self.is_terminal {
            true => writeln!(out, "{}", notation::escaped(&text)),
            false => writeln!(out, "{text}"),
        }
    }

    /// Prints the content of a key.
    pub(crate) fn print_found(
        self,
        key: &[u8],
        found: Option<&Found>,
        out: &mut dyn Write,
    ) -> Result<ExitCode, Failure> {
        match (self.format, found) {
            (Format::Json, _) => self.print_json(&row_json(key, found), out)?,
            (Format::Text, None) => say("not found"),
            (Format::Text, Some(found)) => {
                out.write_all(&self.text(content(&found.value)))?;
                out.write_all(b"\n")?;
                match committed(found.version) {
                    _ if !self.has_versions => {}
                    Some(version) => writeln!(out, "(version {version})")?,
                    None => writeln!(out, "(not committed)")?,
                }
            }
        }
        Ok(ExitCode::of(found.is_some()))
    }

    /// Prints a row of a scan.
    pub(crate) fn print_row(self, row: &Row, out: &mut dyn Write) -> Result<(), Failure> {
        let key = &row.key.bytes;
        match self.format {
            Format::Text => {
                out.write_all(&self.text(key))?;
                out.write_all(b"\t")?;
                out.write_all(&self.text(content(&row.found.value)))?;
                out.write_all(b"\n")?;
            }
            Format::Json => self.print_json(&row_json(key, Some(&row.found)), out)?,
        }
        Ok(())
    }

    /// Prints the result of a compare-and-set.
    pub(crate) fn print_cas(
        self,
        key: &[u8],
        CasResult { applied, version }: CasResult,
        out: &mut dyn Write,
    ) -> Result<ExitCode, Failure> {
        match (self.format, version.and_then(committed)) {
            (Format::Text, _) if !applied => {
                say(&format!("not applied: {}", why_not_applied(version)));
            }
            (Format::Text, Some(version)) => writeln!(out, "ok, version {version}")?,
            (Format::Text, None) => writeln!(out, "ok")?,
            (Format::Json, version) => {
                let version = version.map(text_of);
                let answer = json!({ "key": bytes(key), "applied": applied, "version": version });
                self.print_json(&answer, out)?;
            }
        }
        Ok(ExitCode::of(applied))
    }

    /// Reports a commit. `version` is the version of the writes.
    pub(crate) fn print_committed(
        self,
        version: Option<Timestamp>,
        out: &mut dyn Write,
    ) -> Result<ExitCode, Failure> {
        let text = version.map_or_else(String::new, |version| format!(", version {version}"));
        let answer = json!({ "committed": true, "version": version.map(text_of) });
        self.print(&format!("committed{text}"), &answer, out)
    }

    /// Tells that nothing was asked for, and `why`. That is no mistake: a list may have nothing in
    /// it.
    pub(crate) fn print_nothing(self, why: &str, out: &mut dyn Write) -> Result<ExitCode, Failure> {
        say(&format!("kv: {why}"));
        if self.format == Format::Json {
            writeln!(out, "{}", json!({ "committed": false, "version": null }))?;
        }
        Ok(ExitCode::Done)
    }
}

/// Prints the bytes that a key holds, and nothing else, whatever the format.
pub(crate) fn print_raw(found: Option<&Found>, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    match found {
        Some(found) => out.write_all(content(&found.value))?,
        None => say("not found"),
    }
    Ok(ExitCode::of(found.is_some()))
}

/// Prints rows with columns of equal width.
pub(crate) fn print_table(table: &[Vec<String>], out: &mut dyn Write) -> Result<(), Failure> {
    let column_count = table.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        table
            .iter()
            .filter_map(|row| row.get(column))
            .map(|cell| console::measure_text_width(cell))
            .max()
            .unwrap_or(0)
    };
    let widths: Vec<_> = (0..column_count).map(width).collect();
    for row in table {
        let cells = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| console::pad_str(cell, *width, console::Alignment::Left, None));
        writeln!(out, "{}", cells.collect::<Vec<_>>().join("  ").trim_end())?;
    }
    Ok(())
}

/// Prints to standard error what is no value: a "no" for people, or progress.
pub(crate) fn say(message: &str) {
    // Nothing can be done about a standard error that is closed.
    let _ = writeln!(io::stderr(), "{message}");
}

/// Prints a warning to standard error. Unlike a remark, it is also printed with JSON output.
pub(crate) fn warn(session: &Session, text: &str) {
    say(&notation::escaped(&match session.style.format {
        Format::Text => format!("warning: {text}"),
        Format::Json => json!({ "warning": text }).to_string(),
    }));
}

/// The reason why a compare-and-set was not applied. `version` is that of the key, if it exists.
pub(crate) fn why_not_applied(version: Option<Timestamp>) -> String {
    match version {
        Some(VERSION_BUFFERED) => "the transaction itself has written the key".to_owned(),
        Some(version) => format!("the key is at version {version}"),
        None => "the key does not exist".to_owned(),
    }
}

/// The version of a committed value; none for a value that a transaction has yet to commit.
fn committed(version: Timestamp) -> Option<Timestamp> {
    (version != VERSION_BUFFERED).then_some(version)
}

/// A number of things, such as "1 key" or "2 keys".
pub(crate) fn counted(count: u64, thing: &str) -> String {
    format!("{count} {thing}{}", if count == 1 { "" } else { "s" })
}

/// A version as JSON has it: text, because many readers of JSON round numbers beyond 2^53.
pub(crate) fn text_of(version: Timestamp) -> String {
    version.to_string()
}

/// A key with its content.
fn row_json(key: &[u8], found: Option<&Found>) -> Json {
    let version = found.and_then(|found| committed(found.version));
    json!({
        "key": bytes(key),
        "value": found.map(|found| bytes(content(&found.value))),
        "version": version.map(text_of),
    })
}

/// The content of a value.
fn content(value: &Value) -> &[u8] {
    match value {
        Value::String(content) => content,
    }
}

#[cfg(test)]
mod tests {
    use kv_types::op::Key;

    use super::*;

    #[test]
    fn only_what_is_not_utf8_is_encoded() {
        assert_eq!(bytes("grün".as_bytes()), json!("grün"));
        assert_eq!(bytes(&[0xff]), json!({ "b64": "/w==" }));
        assert_eq!(bytes(&[0xfb, 0xff, 0xfe]), json!({ "b64": "+//+" }));
    }

    #[test]
    fn rows_are_bytes_or_an_object_each() {
        let row = |key: &'static [u8]| Row {
            key: Key::new(key),
            found: Found { version: Timestamp(7), value: Value::string("v\tw") },
        };
        let printed = |key, format, is_terminal| {
            let mut out = vec![];
            let style = Style { format, is_terminal, has_versions: false };
            style.print_row(&row(key), &mut out).map(|()| out).unwrap()
        };
        assert_eq!(printed(b"k\xff", Format::Text, false), b"k\xff\tv\tw\n");
        assert_eq!(printed(b"k\xff", Format::Text, true), b"$'k\\xff'\t$'v\\tw'\n");
        assert_eq!(
            printed(b"k\x7f", Format::Json, false),
            b"{\"key\":\"k\x7f\",\"value\":\"v\\tw\",\"version\":\"7\"}\n"
        );
        assert_eq!(
            printed(b"k\x7f", Format::Json, true),
            b"{\"key\":\"k\\u007f\",\"value\":\"v\\tw\",\"version\":\"7\"}\n"
        );
    }
}
