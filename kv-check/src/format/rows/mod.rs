//! The `operations` format: a JSON object or a CSV row for each operation, in any order and in any number of files.
//!
//! [`table`] splits a file into fields, [`row`] interprets them, this module orders the rows by time, and [`models`]
//! turns them into operations.

mod models;
mod row;
mod table;
mod value;

use std::collections::BTreeMap;

use super::events::at_line;
use super::remarks::{Account, Remarks};
use super::{Reading, Recording};
use crate::history::EventKind;
use crate::parse::ParseError;
use crate::timeline::{Timeline, UNIT};
use row::{Row, Status};
pub(super) use table::is_rows;
pub(crate) use value::canonical;

/// Times that are this many times as large as all smaller ones are probably in another unit.
const UNIT_RATIO: i128 = 500;
/// In ticks, the seconds from 1970 to 2001. Smaller times may count from the start of a test.
const EPOCH_TIME_MIN: i128 = 1_000_000_000 * UNIT;

/// The start or the end of a row.
#[derive(Debug, Clone, Copy)]
struct Step<'r> {
    row: &'r Row,
    kind: EventKind,
    process: u64,
}

pub(super) fn read(reading: &Reading, files: &[(&str, &str)]) -> Result<Recording, ParseError> {
    // A row that was skipped may be the write that explains a read, so none is.
    let mut account = Account::new(false);
    let mut rows: Vec<Row> = Vec::new();
    let mut lines_before = 0;
    for (name, text) in files {
        if files.len() > 1 {
            account.files.push(((*name).to_owned(), lines_before));
        }
        table::read(text, &mut |record| {
            let row =
                record.and_then(|(line, cells)| Row::new(line, cells, &reading.ignored_fields));
            match row {
                Ok(row) => rows.push(Row { line: lines_before + row.line, ..row }),
                Err(error) => account.miss(ParseError { line: lines_before + error.line, ..error }),
            }
        });
        lines_before += text.lines().count() + 1;
    }
    if files.len() > 1 {
        account.note(format!("{} files were checked as one history", files.len()));
    }
    rows.sort_by_key(|row| (row.start.ticks, row.end));
    account.take(check_clocks(&rows));
    if files.iter().any(|(_, text)| !table::is_json(text)) {
        account.take(check_names(&rows, "key", |row| row.key.as_deref()));
        account.take(check_names(&rows, "client", |row| Some(&row.client)));
    }
    let (faults, rows): (Vec<Row>, Vec<Row>) =
        rows.into_iter().partition(|row| row.fault.is_some());
    note_ties(&rows, &mut account);
    let (steps, timeline) = order(&rows, &faults);
    let recorded = models::convert(reading, &steps, timeline, &mut account)?;
    if reading.skips_unknown {
        let Remarks { notes, doubts, .. } = &mut account.remarks;
        notes.append(doubts);
    }
    account.remarks.has_events = !rows.is_empty();
    Ok(Recording(recorded, account.finish()?))
}

/// Rejects times that evidently come from different clocks. The rows are sorted.
fn check_clocks(rows: &[Row]) -> Result<(), ParseError> {
    for (place, pair) in rows.windows(2).enumerate() {
        let (earlier, later) = (pair[0].start, pair[1].start);
        let is_jump = later.ticks >= EPOCH_TIME_MIN
            && later.ticks / UNIT_RATIO > earlier.ticks.max(EPOCH_TIME_MIN / 1_000);
        // A client that appears on both sides has only paused.
        let is_other_client = || rows[..=place].iter().all(|row| row.client != pair[1].client);
        if earlier.notation != later.notation || (is_jump && is_other_client()) {
            let what =
                "expected the times of all rows to come from one clock, in one unit and notation";
            return Err(at_line(pair[1].line, what.to_owned()));
        }
    }
    Ok(())
}

/// CSV does not say whether `1` and `1.0` are one number or two strings, and a wrong guess changes the verdict.
fn check_names(
    rows: &[Row],
    field: &str,
    name: fn(&Row) -> Option<&str>,
) -> Result<(), ParseError> {
    let names: BTreeMap<&str, &Row> =
        rows.iter().filter_map(|row| Some((name(row)?, row))).collect();
    // Among other hexadecimal names, `1e3` is no number.
    let are_numbers = names.keys().all(|name| name.is_empty() || name.parse::<f64>().is_ok());
    let mut spellings: BTreeMap<String, &str> = BTreeMap::new();
    for (name, row) in names {
        let number = value::of_cell(name);
        let is_integer = !number.contains('.');
        if !(is_integer && (are_numbers || number == name || name.ends_with(".0"))) {
            continue;
        }
        if let Some(other) = spellings.insert(number, name) {
            return Err(row.expected(&format!(
                "one spelling for each {field} in CSV; found {name} and {other}"
            )));
        }
    }
    Ok(())
}

/// A coarse clock hides violations, so the user must hear of it.
fn note_ties(rows: &[Row], account: &mut Account) {
    let mut ends: Vec<(i128, usize)> =
        rows.iter().filter_map(|row| Some((row.end?, row.line))).collect();
    ends.sort_unstable();
    let is_tied = |row: &&Row| {
        let first = ends.partition_point(|(end, _)| *end < row.start.ticks);
        let mut tied = ends[first..].iter().take_while(|(end, _)| *end == row.start.ticks);
        tied.any(|(_, line)| *line != row.line)
    };
    let count = rows.iter().filter(is_tied).count();
    if count > 0 {
        account.note(format!(
            "operations that start exactly when another one ends, and so count as concurrent with it: {count}; \
             a finer clock would check more"
        ));
    }
}

/// Puts all starts and ends in real-time order, starts first where times are equal.
///
/// A client gets a further process number while it has several operations open, and for each unknown outcome. That
/// keeps its other operations in one session.
fn order<'r>(rows: &'r [Row], faults: &[Row]) -> (Vec<Step<'r>>, Timeline) {
    let mut moments: Vec<(i128, bool, usize)> = Vec::with_capacity(2 * rows.len());
    for (place, row) in rows.iter().enumerate() {
        moments.push((row.start.ticks, false, place));
        if row.status != Status::Unknown {
            moments.push((row.end.unwrap_or(row.start.ticks), true, place));
        }
    }
    moments.sort_unstable();

    let mut timeline = Timeline::default();
    let mut idle: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    let mut processes: Vec<u64> = vec![0; rows.len()];
    let mut steps: Vec<Step<'r>> = Vec::with_capacity(moments.len());
    for &(_, is_end, place) in &moments {
        let row = &rows[place];
        let idle = idle.entry(&row.client).or_default();
        let kind = if is_end {
            idle.push(processes[place]);
            if row.status == Status::Ok { EventKind::Ok } else { EventKind::Fail }
        } else {
            let reused = if row.status == Status::Unknown { None } else { idle.pop() };
            processes[place] = reused.unwrap_or_else(|| {
                timeline.clients.push(row.client.clone());
                timeline.clients.len() as u64 - 1
            });
            EventKind::Invoke
        };
        steps.push(Step { row, kind, process: processes[place] });
    }

    // The times of faults come last, so that they get the same scale.
    let mut ticks: Vec<i128> = moments.iter().map(|(time, ..)| *time).collect();
    ticks.extend(faults.iter().map(|fault| fault.start.ticks));
    timeline.set_times(&ticks, rows.first().map(|row| row.start.notation).unwrap_or_default());
    let position = |time: i128| moments.partition_point(|(other, ..)| *other < time) as u64;
    for (place, fault) in (moments.len() as u64..).zip(faults) {
        timeline.add_fault(
            fault.fault.as_deref().unwrap_or_default(),
            place,
            fault.end.map(position),
        );
        if let Some(added) = timeline.faults.last_mut() {
            added.begin = position(fault.start.ticks);
        }
    }
    (steps, timeline)
}
