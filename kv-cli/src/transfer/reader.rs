//! The checked records of a file of either format.

use std::io::Read;
use std::time::SystemTime;

use kv_client::Bytes;
use kv_transfer::record::{Item, Record};

use super::columns::Columns;
use super::csv::{self, Table};
use super::jsonl;
use super::lines::Lines;
use crate::args::{FileFormat, ImportArgs};

/// Returns whether a file with this first line holds JSON lines rather than CSV.
pub(super) fn is_json(args: &ImportArgs, first: &str) -> bool {
    match args.format.or_else(|| FileFormat::of(&args.file)) {
        Some(format) => format == FileFormat::Jsonl,
        None => first.trim_start().starts_with(['{', '[']),
    }
}

/// A reader of records. The elements of a list come without a gap, from index 0 on.
pub(super) struct Records<'a, R> {
    lines: Lines<R>,
    columns: Columns<'a>,
    /// None for JSON lines.
    table: Option<Table>,
    /// The key, the next index and the expiry, if the last record was of a list.
    list: Option<(Bytes, i64, Option<SystemTime>)>,
}

impl<'a, R: Read> Records<'a, R> {
    pub(super) fn new(source: R, args: &'a ImportArgs) -> Result<Self, String> {
        let columns = match (&args.key, &args.value) {
            (Some(key), Some(value)) => Columns::Named([key, value]),
            _ => Columns::Own,
        };
        let (mut lines, mut table): (Lines<R>, Option<Table>) = (Lines::new(source), None);
        let mut first: Option<String> = lines.next_filled()?;
        let announced: Option<char> = first.as_deref().and_then(csv::announced_delimiter);
        if args.no_header && announced.is_some() {
            first = lines.next_filled()?;
        }
        if let Some(first) = first {
            let is_json: bool = is_json(args, &first);
            table = args
                .no_header
                .then(|| Table::without_header(&first, announced, args.quotes))
                .transpose()?;
            lines.give_back(first);
            if !is_json && table.is_none() {
                table = Some(Table::find(&mut lines, columns, args.quotes)?);
            }
        }
        Ok(Self { lines, columns, table, list: None })
    }

    /// The number of lines with text above the header, which are left out.
    pub(super) fn title_count(&self) -> usize {
        self.table.as_ref().map_or(0, |table| table.title_count)
    }

    /// The line on which the last record ended.
    pub(super) fn line(&self) -> u64 {
        self.lines.number
    }

    /// The next record, or the mistake with its line.
    pub(super) fn next(&mut self) -> Result<Option<Record>, String> {
        while let Some(line) = self.lines.next_filled()? {
            let number = self.lines.number;
            if let Some(record) = self.read(line).map_err(|it| format!("line {number}: {it}"))? {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }

    fn read(&mut self, line: String) -> Result<Option<Record>, String> {
        let cells = match &self.table {
            Some(table) => table.read(line, &mut self.lines)?,
            None => jsonl::read(&line, self.columns)?,
        };
        let Some(record) = cells.map(Record::of).transpose()? else { return Ok(None) };
        let list = self.list.take().filter(|(key, ..)| *key == record.key);
        let (expected, expires) = list.map_or((0, record.expires), |(_, next, end)| (next, end));
        if let Item::Element { index, .. } = record.item {
            if index != expected {
                return Err(format!(
                    "the index is {index}, not {expected}; the elements of a list must be \
                     consecutive and in order"
                ));
            }
            // Expired records are skipped, and the rest would be appended to the list that is there.
            let now = SystemTime::now();
            let has_expired = |end: Option<SystemTime>| end.is_some_and(|end| end <= now);
            if has_expired(record.expires) != has_expired(expires) {
                return Err("only some elements of this list have expired; give all of them \
                            the same value for 'expires'"
                    .into());
            }
            self.list = Some((record.key.clone(), index + 1, record.expires));
        }
        Ok(Some(record))
    }
}
