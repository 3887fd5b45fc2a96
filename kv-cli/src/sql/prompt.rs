//! The prompt of `kv sql`: statements of several lines, completion, and Ctrl-C.

use std::io::Write;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_client::sql::{Table, is_complete};
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{Context, Helper};

use super::Runner;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::prompt::{Prompt, greet};

/// The time for which the prompt waits for the names that it completes.
const TABLES_TIME_LIMIT: Duration = Duration::from_millis(500);
const KEYWORDS: &str = "ANALYZE AND BEGIN BETWEEN BY CASE COMMIT CREATE DELETE DESC DISTINCT DROP EXPLAIN FLOAT FROM \
    GROUP HASH HAVING INDEX INSERT INTEGER INTO JSON LIKE LIMIT NOT NULL OFFSET ORDER PREFIX ROLLBACK SELECT SET SHOW \
    TABLE TABLES TEXT UNIQUE UPDATE VALUES WHERE";
const HELP: &str =
    "A statement ends with a semicolon. Tab completes tables and columns; Ctrl-C ends a query.
  SELECT * FROM keys LIMIT 10;
  CREATE TABLE users (name TEXT, age INTEGER) ON HASH PREFIX 'user/';
  SHOW TABLES;";

pub(super) fn run(mut runner: Runner<'_>, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    let unusable =
        |error: ReadlineError| Failure::Usage(format!("the terminal cannot be used: {error}"));
    let mut prompt: Prompt<Names> = Prompt::open(Names(Vec::new()), "_sql").map_err(unusable)?;
    signal_hook::flag::register(signal_hook::consts::SIGINT, runner.sql.interruption())?;
    greet(runner.session);
    loop {
        runner.sql.interruption().store(false, Ordering::Relaxed);
        if let Ok(tables) = runner.session.client.with_deadline(TABLES_TIME_LIMIT).sql().tables() {
            prompt.set_helper(Names(tables));
        }
        let text: String = match prompt
            .read(if runner.sql.is_in_transaction() { "sql*> " } else { "sql> " }, has_keyword)
        {
            Ok(text) => text,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(unusable(error)),
        };
        runner.sql.interruption().store(false, Ordering::Relaxed);
        match own_command(&text) {
            Some("help") => writeln!(out, "{HELP}")?,
            Some(_) => break,
            None => {
                if runner.script(&text, false, out).is_failure() {
                    match prompt.stop_paste() {
                        Err(ReadlineError::Eof) => break,
                        result => result.map_err(unusable)?,
                    }
                }
            }
        }
    }
    Ok(if runner.sql.is_in_transaction() { runner.script(";", true, out) } else { ExitCode::Done })
}

/// The word for the prompt itself that a text is.
fn own_command(text: &str) -> Option<&'static str> {
    let word: &str = text.trim().trim_end_matches(';');
    ["help", "exit", "quit", "\\q"].into_iter().find(|known| known.eq_ignore_ascii_case(word))
}

/// Tells a statement from a stray password.
fn has_keyword(text: &str) -> bool {
    let is_keyword = |word: &str| KEYWORDS.split(' ').any(|it| it.eq_ignore_ascii_case(word));
    text.trim_end().trim_end_matches(';').split_whitespace().any(is_keyword)
}

#[derive(Clone)]
struct Names(Vec<Table>);

fn is_of_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

impl Completer for Names {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        at: usize,
        _: &Context<'_>,
    ) -> Result<(usize, Vec<String>), ReadlineError> {
        let is_indentation: bool =
            line[..at].rsplit('\n').next().is_some_and(|start| start.trim().is_empty());
        let is_in_quotes: bool = !is_complete(&format!("{}\n;", &line[..at]));
        if is_indentation || is_in_quotes {
            return Ok((at, vec!["\t".into()]));
        }
        let (before, begun): (&str, &str) =
            line[..at].split_at(line[..at].trim_end_matches(is_of_word).len());
        let is_among = |word: &str, words: &str| {
            words.split(|it| !is_of_word(it)).any(|it| it.eq_ignore_ascii_case(word))
        };
        let last: &str = before.split_whitespace().next_back().unwrap_or("SELECT");
        let is_named = |table: &&Table| {
            is_among(&table.name, line) || !self.0.iter().any(|it| is_among(&it.name, line))
        };
        let names: Vec<&str> = match is_among(last, "FROM INTO UPDATE TABLE ON") {
            true => self.0.iter().map(|table| table.name.as_str()).collect(),
            false => self.0.iter().filter(is_named).flat_map(Table::column_names).collect(),
        };
        let fits = |word: &&str| word.to_lowercase().starts_with(&begun.to_lowercase());
        let mut found: Vec<&str> =
            names.into_iter().filter(fits).filter(|_| !before.trim().is_empty()).collect();
        if found.is_empty() {
            found.extend(KEYWORDS.split(' ').filter(fits));
        }
        found.sort_unstable();
        found.dedup();
        let written = |word: &str| {
            if word.chars().all(is_of_word) {
                word.to_owned()
            } else {
                format!("\"{}\"", word.replace('"', "\"\""))
            }
        };
        Ok((before.len(), found.into_iter().map(written).collect()))
    }
}

impl Validator for Names {
    fn validate(
        &self,
        context: &mut ValidationContext<'_>,
    ) -> Result<ValidationResult, ReadlineError> {
        let is_whole: bool = is_complete(context.input()) || own_command(context.input()).is_some();
        Ok(if is_whole { ValidationResult::Valid(None) } else { ValidationResult::Incomplete })
    }
}

impl Hinter for Names {
    type Hint = String;
}

impl Highlighter for Names {}

impl Helper for Names {}
