//! Reading of a table key by key, which collects all mistakes.
//!
//! A [`Reader`] walks one table of the file. Each key is read once, with its default and the
//! sensible values; a wrong value is noted with its place, and the default is used instead. Keys
//! that were never read are unknown. So one pass over a file finds all its errors. A pass over an empty
//! file can also write down each key that is asked for, as a JSON schema.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::{Range, RangeInclusive};
use std::str::FromStr;

use serde_json::{Value, json};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::nearest::nearest;
use crate::engine::MILLION;

/// Something wrong in a scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Line, from 1.
    pub line: usize,
    /// Column in characters, from 1.
    pub column: usize,
    /// The mistake, and the expected value.
    pub message: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.line, self.column, self.message)
    }
}

/// The problems found so far, by their offset in the file; and the schema so far, if one is written.
#[derive(Debug, Default)]
pub(crate) struct Problems(RefCell<Vec<(usize, String)>>, Option<RefCell<Value>>);

fn table_schema() -> Value {
    json!({ "type": "object", "additionalProperties": false })
}

fn one_of<T>(choices: &[(&str, T)]) -> Value {
    json!({ "enum": choices.iter().map(|(name, _)| *name).collect::<Vec<&str>>() })
}

impl Problems {
    pub(crate) fn with_schema() -> Self {
        Self(RefCell::default(), Some(table_schema().into()))
    }

    pub(crate) fn into_schema(self) -> Value {
        self.1.map(RefCell::into_inner).unwrap_or_default()
    }

    pub(crate) fn add(&self, offset: usize, message: String) {
        self.0.borrow_mut().push((offset, message));
    }

    /// All of them, in the order of the file, each once in a line.
    pub(crate) fn into_list(self, text: &str) -> Vec<Problem> {
        let mut problems = self.0.into_inner();
        problems.sort();
        let located = problems.into_iter().map(|(offset, message)| {
            let before = text.get(..offset).unwrap_or(text);
            let line = before.matches('\n').count() + 1;
            let column = before.chars().rev().take_while(|char| *char != '\n').count() + 1;
            Problem { line, column, message }
        });
        let mut located: Vec<_> = located.collect();
        located.dedup_by(|next, last| (next.line, &next.message) == (last.line, &last.message));
        located
    }
}

/// Walks one table.
pub(crate) struct Reader<'a> {
    table: &'a DeTable<'a>,
    span: Range<usize>,
    /// With a dot at its end, empty for the root.
    path: String,
    problems: &'a Problems,
    known: Vec<&'static str>,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(table: &'a Spanned<DeTable<'a>>, problems: &'a Problems) -> Self {
        Self {
            table: table.get_ref(),
            span: table.span(),
            path: String::new(),
            problems,
            known: Vec::new(),
        }
    }

    /// Reads a table that is not there: every key has its default.
    pub(crate) fn absent<T>(&self, key: &str, read: impl FnOnce(&mut Reader<'_>) -> T) -> T {
        let empty = DeTable::new();
        let path = format!("{}{key}.", self.path);
        let mut reader = Reader {
            table: &empty,
            span: self.span.clone(),
            path,
            problems: self.problems,
            known: Vec::new(),
        };
        read(&mut reader)
    }

    /// Adds to what the schema says of a key, if one is written.
    fn declare(&self, key: &str, facts: impl FnOnce() -> Value) {
        let Some(schema) = &self.problems.1 else { return };
        let mut place: &mut Value = &mut schema.borrow_mut();
        for key in self.path.split_terminator('.').chain([key]) {
            let table: &mut Value =
                if place.get("items").is_some() { &mut place["items"] } else { place };
            place = &mut table["properties"][key];
        }
        facts()
            .as_object()
            .into_iter()
            .flatten()
            .for_each(|(fact, value)| place[fact] = value.clone());
    }

    /// Adds a table with its keys to the schema, if one is written. That is done from an empty file.
    fn declare_table<T>(&self, key: &str, facts: fn() -> Value, read: impl FnOnce(&mut Self) -> T) {
        if self.problems.1.is_some() {
            self.declare(key, facts);
            self.inner(key, self.table, self.span.clone(), read);
        }
    }

    fn find(&mut self, key: &'static str) -> Option<&'a Spanned<DeValue<'a>>> {
        self.known.push(key);
        self.table.get(key)
    }

    /// Offset of a key, or of the table if the key is missing.
    fn offset(&self, key: &str) -> usize {
        self.table.get_key_value(key).map_or(self.span.start, |(key, _)| key.span().start)
    }

    /// Notes a problem with a key that may be valid by itself.
    pub(crate) fn fail(&self, key: &str, message: impl fmt::Display) {
        self.problems.add(self.offset(key), format!("`{}{key}` {message}", self.path));
    }

    /// Notes a problem with this table as a whole.
    pub(crate) fn fail_table(&self, message: impl fmt::Display) {
        self.problems
            .add(self.span.start, format!("`{}` {message}", self.path.trim_end_matches('.')));
    }

    /// Notes each of these keys that is missing.
    pub(crate) fn require(&self, keys: &[&str]) {
        keys.iter().filter(|key| !self.has(key)).for_each(|key| self.fail(key, "is missing"));
    }

    /// The number of problems in the file so far.
    pub(crate) fn problem_count(&self) -> usize {
        self.problems.0.borrow().len()
    }

    /// Like [`Reader::fail`], also for a missing key that has its default.
    pub(crate) fn fail_or_default(
        &self,
        key: &str,
        default: impl fmt::Display,
        message: impl fmt::Display,
    ) {
        match self.has(key) {
            true => self.fail(key, message),
            false => self.fail(key, format_args!("{message}; the default is {default}")),
        }
    }

    /// Notes a problem of this table with a key of another one, near one of its own.
    pub(crate) fn demand(&self, near: &str, message: String) {
        self.problems.add(self.offset(near), message);
    }

    fn wrong(&self, key: &str, value: &Spanned<DeValue<'_>>, message: impl fmt::Display) {
        self.problems.add(value.span().start, format!("`{}{key}` {message}", self.path));
    }

    fn wrong_type(&self, key: &str, value: &Spanned<DeValue<'_>>, expected: &str) {
        let found = value.get_ref().type_str();
        self.wrong(key, value, format_args!("must be {expected}, not of type {found}"));
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.table.contains_key(key)
    }

    /// Returns true if a table within this one has a key.
    pub(crate) fn has_in(&self, table: &str, key: &str) -> bool {
        let table = self.table.get(table).and_then(|value| value.get_ref().as_table());
        table.is_some_and(|table| table.contains_key(key))
    }

    /// A whole number, none if it is not there.
    pub(crate) fn optional_integer(
        &mut self,
        key: &'static str,
        range: RangeInclusive<u64>,
    ) -> Option<u64> {
        self.declare(
            key,
            || json!({ "type": "integer", "minimum": range.start(), "maximum": range.end() }),
        );
        let value = self.find(key)?;
        let Some(integer) = value.get_ref().as_integer() else {
            self.wrong_type(key, value, "a whole number");
            return None;
        };
        let number = i128::from_str_radix(integer.as_str(), integer.radix()).ok();
        let fitting = number
            .and_then(|number| u64::try_from(number).ok())
            .filter(|number| range.contains(number));
        if fitting.is_none() {
            self.wrong(
                key,
                value,
                format_args!("must be from {} to {}", range.start(), range.end()),
            );
        }
        fitting
    }

    /// A whole number.
    pub(crate) fn integer(
        &mut self,
        key: &'static str,
        default: u64,
        range: RangeInclusive<u64>,
    ) -> u64 {
        self.declare(key, || json!({ "default": default }));
        self.optional_integer(key, range).unwrap_or(default)
    }

    /// A number with or without a fraction, none if it is not there.
    pub(crate) fn optional_number(
        &mut self,
        key: &'static str,
        range: RangeInclusive<f64>,
    ) -> Option<f64> {
        self.declare(
            key,
            || json!({ "type": "number", "minimum": range.start(), "maximum": range.end() }),
        );
        let value = self.find(key)?;
        self.number(key, value, &range)
    }

    /// A table of numbers under names that the file chooses.
    pub(crate) fn numbers(
        &mut self,
        key: &'static str,
        range: RangeInclusive<f64>,
    ) -> Vec<(String, f64)> {
        self.declare(
            key,
            || json!({ "type": "object", "additionalProperties": { "type": "number" } }),
        );
        let Some(value) = self.find(key) else { return Vec::new() };
        let Some(table) = value.get_ref().as_table() else {
            self.wrong_type(key, value, "a table of numbers");
            return Vec::new();
        };
        table
            .iter()
            .map(|(name, value)| {
                (name.get_ref().to_string(), self.number(key, value, &range).unwrap_or(0.0))
            })
            .collect()
    }

    fn number(
        &self,
        key: &str,
        value: &Spanned<DeValue<'_>>,
        range: &RangeInclusive<f64>,
    ) -> Option<f64> {
        let number = match value.get_ref() {
            DeValue::Integer(number) => {
                i64::from_str_radix(number.as_str(), number.radix()).ok().map(|n| n as f64)
            }
            DeValue::Float(number) => number.as_str().parse().ok(),
            _ => {
                self.wrong_type(key, value, "a whole number or a fraction");
                return None;
            }
        };
        let fitting = number.filter(|number| range.contains(number));
        if fitting.is_none() {
            self.wrong(
                key,
                value,
                format_args!("must be from {} to {}", range.start(), range.end()),
            );
        }
        fitting
    }

    /// A time given in `unit` nanoseconds, as nanoseconds.
    pub(crate) fn time(
        &mut self,
        key: &'static str,
        default: f64,
        unit: f64,
        range: RangeInclusive<f64>,
    ) -> u64 {
        self.declare(key, || json!({ "default": default }));
        (self.optional_number(key, range).unwrap_or(default) * unit) as u64
    }

    /// A time without a default.
    pub(crate) fn optional_time(
        &mut self,
        key: &'static str,
        unit: f64,
        range: RangeInclusive<f64>,
    ) -> Option<u64> {
        self.optional_number(key, range).map(|number| (number * unit) as u64)
    }

    /// A share between 0 and 1, in a million.
    pub(crate) fn rate(
        &mut self,
        key: &'static str,
        default: f64,
        range: RangeInclusive<f64>,
    ) -> u32 {
        self.declare(key, || json!({ "default": default }));
        (self.optional_number(key, range).unwrap_or(default) * f64::from(MILLION)) as u32
    }

    /// A text.
    pub(crate) fn text(&mut self, key: &'static str) -> Option<&'a str> {
        self.declare(key, || json!({ "type": "string" }));
        let value = self.find(key)?;
        let text = value.get_ref().as_str();
        if text.is_none() {
            self.wrong_type(key, value, "a string");
        }
        text
    }

    /// One of several words.
    pub(crate) fn choice<T: Clone>(
        &mut self,
        key: &'static str,
        default: T,
        choices: &[(&str, T)],
    ) -> T {
        self.declare(key, || one_of(choices));
        let Some(value) = self.find(key) else { return default };
        self.chosen(key, value, choices).unwrap_or(default)
    }

    fn chosen<T: Clone>(
        &self,
        key: &str,
        value: &Spanned<DeValue<'_>>,
        choices: &[(&str, T)],
    ) -> Option<T> {
        let Some(word) = value.get_ref().as_str() else {
            self.wrong_type(key, value, "a string");
            return None;
        };
        let choice = choices.iter().find(|(name, _)| *name == word);
        if choice.is_none() {
            let names: Vec<String> =
                choices.iter().map(|(name, _)| format!("\"{name}\"")).collect();
            self.wrong(
                key,
                value,
                format_args!("must be one of {}, not \"{word}\"", names.join(", ")),
            );
        }
        choice.map(|(_, choice)| choice.clone())
    }

    /// A list of one or more of several words; all of them if it is not there.
    pub(crate) fn choices<T: Clone>(&mut self, key: &'static str, choices: &[(&str, T)]) -> Vec<T> {
        let chosen = self.optional_choices(key, choices);
        if chosen.is_empty() {
            choices.iter().map(|(_, choice)| choice.clone()).collect()
        } else {
            chosen
        }
    }

    /// A list of one or more of several words; none of them if it is not there.
    pub(crate) fn optional_choices<T: Clone>(
        &mut self,
        key: &'static str,
        choices: &[(&str, T)],
    ) -> Vec<T> {
        let items = self.list(key, "string");
        self.declare(key, || json!({ "items": one_of(choices) }));
        items.into_iter().filter_map(|item| self.chosen(key, item, choices)).collect()
    }

    /// A list of one or more texts; empty if it is not there.
    pub(crate) fn texts(&mut self, key: &'static str) -> Vec<String> {
        self.list(key, "string")
            .into_iter()
            .filter_map(|item| Some(item.get_ref().as_str()?.into()))
            .collect()
    }

    /// One name or a list of names, each looked up by `resolve`; empty if it is not there.
    pub(crate) fn names<T>(
        &mut self,
        key: &'static str,
        resolve: impl Fn(&str) -> Result<T, String>,
    ) -> Vec<T> {
        let single = self.table.get(key).filter(|value| value.get_ref().as_str().is_some());
        let items = if single.is_some() {
            Vec::from_iter(self.find(key))
        } else {
            self.list(key, "string")
        };
        self.declare(key, || json!({ "type": ["string", "array"] }));
        let read = |item: &Spanned<DeValue<'_>>| {
            resolve(item.get_ref().as_str()?).map_err(|message| self.wrong(key, item, message)).ok()
        };
        items.into_iter().filter_map(read).collect()
    }

    /// Looks ahead at one key in each of a list of tables, so that they can refer to each other.
    pub(crate) fn peek_texts(&self, tables: &str, key: &str) -> Vec<&'a str> {
        let Some(list) = self.table.get(tables).and_then(|value| value.get_ref().as_array()) else {
            return Vec::new();
        };
        list.iter()
            .filter_map(|table| table.get_ref().as_table()?.get(key)?.get_ref().as_str())
            .collect()
    }

    /// A list of one or more values of a type, as they are; empty if it is not there.
    pub(crate) fn list(&mut self, key: &'static str, kind: &str) -> Vec<&'a Spanned<DeValue<'a>>> {
        let item: &str = if kind == "table" { "object" } else { kind };
        self.declare(key, || json!({ "type": "array", "minItems": 1, "items": { "type": item } }));
        let Some(value) = self.find(key) else { return Vec::new() };
        let Some(list) = value.get_ref().as_array() else {
            self.wrong_type(key, value, &format!("a list of {kind}s"));
            return Vec::new();
        };
        if list.is_empty() {
            self.wrong(key, value, "must name at least one");
        }
        let (right, wrong): (Vec<_>, Vec<_>) =
            list.iter().partition(|it| it.get_ref().type_str() == kind);
        wrong.into_iter().for_each(|item| self.wrong_type(key, item, &format!("a {kind}")));
        right
    }

    /// A list of texts, each of which is a `T` without a `mistake`. It may be empty; none if it is not there.
    pub(crate) fn lines<T: FromStr<Err = String>>(
        &mut self,
        key: &'static str,
        mistake: impl Fn(&T) -> Option<String>,
    ) -> Option<Vec<T>> {
        let is_empty: bool =
            self.find(key).and_then(|it| it.get_ref().as_array()).is_some_and(|it| it.is_empty());
        let items = if is_empty { Vec::new() } else { self.list(key, "string") };
        self.declare(key, || json!({ "minItems": 0 }));
        let read = |item: &Spanned<DeValue<'_>>| {
            let line: Result<T, String> = item.get_ref().as_str()?.parse();
            let line = line.map_err(|error| format!("has a mistake: {error}"));
            line.and_then(|line| mistake(&line).map_or(Ok(line), Err))
                .map_err(|it| self.wrong(key, item, it))
                .ok()
        };
        self.has(key).then(|| items.into_iter().filter_map(read).collect())
    }

    /// Accepts a key that another reader reads.
    pub(crate) fn skip(&mut self, key: &'static str) {
        self.known.push(key);
    }

    /// A table, read by `read` if it is there.
    pub(crate) fn table<T>(
        &mut self,
        key: &'static str,
        read: impl FnOnce(&mut Self) -> T,
    ) -> Option<T> {
        let Some(value) = self.find(key) else {
            self.declare_table(key, table_schema, read);
            return None;
        };
        let Some(table) = value.get_ref().as_table() else {
            self.wrong_type(key, value, "a table");
            return None;
        };
        Some(self.inner(key, table, value.span(), read))
    }

    /// A list of tables.
    pub(crate) fn tables<T>(
        &mut self,
        key: &'static str,
        mut read: impl FnMut(&mut Self) -> T,
    ) -> Vec<T> {
        let Some(value) = self.find(key) else {
            self.declare_table(key, || json!({ "type": "array", "items": table_schema() }), read);
            return Vec::new();
        };
        let Some(list) = value.get_ref().as_array() else {
            self.wrong_type(key, value, "a list of tables");
            return Vec::new();
        };
        let mut items = Vec::new();
        for item in list.iter() {
            match item.get_ref().as_table() {
                Some(table) => items.push(self.inner(key, table, item.span(), &mut read)),
                None => self.wrong_type(key, item, "a table"),
            }
        }
        items
    }

    fn inner<T>(
        &self,
        key: &str,
        table: &'a DeTable<'a>,
        span: Range<usize>,
        read: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let path = format!("{}{key}.", self.path);
        let mut reader = Reader { table, span, path, problems: self.problems, known: Vec::new() };
        let result = read(&mut reader);
        reader.finish();
        result
    }

    /// Notes every key that was not asked for.
    pub(crate) fn finish(self) {
        for (key, _) in self.table {
            let name = key.get_ref().as_ref();
            if !self.known.contains(&name) {
                let hint = nearest(name, self.known.iter().copied())
                    .first()
                    .map(|near| format!(": did you mean `{near}`?"));
                let valid = || {
                    format!(
                        ": the valid keys are {}",
                        BTreeSet::from_iter(&self.known)
                            .into_iter()
                            .copied()
                            .collect::<Vec<_>>()
                            .join(", ")
                    )
                };
                let message =
                    format!("unknown key `{}{name}`{}", self.path, hint.unwrap_or_else(valid));
                self.problems.add(key.span().start, message);
            }
        }
    }
}
