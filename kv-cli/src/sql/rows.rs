//! The answer of a statement as a table, as CSV or as JSON lines. Rows are printed as they come.

use std::collections::BTreeSet;
use std::io::{self, BufWriter, Write};
use std::sync::atomic::Ordering;

use console::{Alignment, measure_text_width, pad_str};
use kv_client::blocking::Rows;
use kv_client::sql::{Error, Scalar};
use serde_json::{Value as Json, json};

use super::Runner;
use crate::args::RowFormat;
use crate::failure::Failure;
use crate::format::Format;
use crate::notation;
use crate::output::{self, counted, text_of};
use crate::transfer::write_cell;

/// The most characters to which a column is padded. A longer cell moves only the rest of its own row.
const WIDTH_MAX: usize = 120;

/// Prints an answer, and returns the names of the columns in which it has a NULL.
pub(super) fn print(
    runner: &Runner<'_>,
    mut rows: Rows,
    out: &mut dyn Write,
) -> Result<BTreeSet<String>, Failure> {
    let mut with_nulls: BTreeSet<String> = BTreeSet::new();
    let (style, names): (output::Style, Vec<String>) =
        (runner.session.style, rows.columns().to_vec());
    rows.warnings().iter().for_each(|warning| output::warn(runner.session, warning));
    if names.is_empty() {
        let text: String = rows
            .changed_count()
            .map_or_else(|| "ok".to_owned(), |count| format!("{} changed", counted(count, "row")));
        // It must not stand among the rows that a program reads.
        if runner.format != RowFormat::Table && style.format == Format::Text {
            runner.session.remark(&text);
            return Ok(with_nulls);
        }
        let json: Json =
            json!({ "changed": rows.changed_count(), "version": rows.timestamp().map(text_of) });
        return style.print(&text, &json, out).map(|_| with_nulls);
    }
    let header: Vec<Scalar> = names.iter().map(|name| name.as_str().into()).collect();
    let (mut out, mut columns) = (BufWriter::new(out), vec![(0, Alignment::Left); names.len()]);
    let (mut page, mut count): (Option<Vec<Vec<Scalar>>>, u64) =
        (Some(rows.next_page()?.unwrap_or_default()), 0);
    let mut header: Option<Vec<Scalar>> = (runner.format != RowFormat::Jsonl).then_some(header);
    let members: Vec<String> = member_names(&names);
    while let Some(body) = page {
        count += body.len() as u64;
        let has_null = |(place, _): &(usize, &String)| body.iter().any(|row| row[*place].is_null());
        with_nulls.extend(names.iter().enumerate().filter(has_null).map(|(_, name)| name.clone()));
        let lines: Vec<Vec<Scalar>> = header.take().into_iter().chain(body).collect();
        match runner.format {
            RowFormat::Table => table(&lines, &mut columns, &mut out)?,
            RowFormat::Csv => lines.iter().try_for_each(|line| csv(line, &mut out))?,
            RowFormat::Jsonl => lines
                .iter()
                .try_for_each(|line| object(&members, line, style.is_terminal, &mut out))?,
        }
        out.flush()?;
        if runner.sql.interruption().load(Ordering::Relaxed) {
            return Err(Error::Interrupted.into());
        }
        page = rows.next_page()?;
    }
    if runner.format == RowFormat::Table {
        writeln!(out, "({})", counted(count, "row"))?;
    }
    out.flush()?;
    Ok(with_nulls)
}

fn json_of(value: &Scalar) -> Json {
    match value {
        Scalar::Integer(number) => json!(number),
        Scalar::Float(number) => json!(number),
        Scalar::Text(text) => output::bytes(text),
        _ => Json::Null,
    }
}

/// Columns only get wider, from page to page. Those with numbers are aligned at the right.
fn table(
    lines: &[Vec<Scalar>],
    columns: &mut [(usize, Alignment)],
    out: &mut dyn Write,
) -> io::Result<()> {
    let cell = |(value, (width, side)): (&Scalar, &mut (usize, Alignment))| {
        let text: String = match value {
            Scalar::Null => "NULL".to_owned(),
            Scalar::Text(text) if text.trim_ascii() == b"NULL" => notation::written(text),
            Scalar::Text(text) => notation::shown(text).into_owned(),
            number => {
                *side = Alignment::Right;
                json_of(number).to_string()
            }
        };
        *width = measure_text_width(&text).clamp(*width, WIDTH_MAX);
        text
    };
    let lines: Vec<Vec<String>> =
        lines.iter().map(|line| line.iter().zip(&mut *columns).map(cell).collect()).collect();
    for line in &lines {
        let cells = line
            .iter()
            .zip(&*columns)
            .map(|(text, (width, side))| pad_str(text, *width, *side, None));
        writeln!(out, "{}", cells.collect::<Vec<_>>().join("  ").trim_end())?;
    }
    Ok(())
}

fn csv(line: &[Scalar], out: &mut dyn Write) -> io::Result<()> {
    for (place, value) in line.iter().enumerate() {
        out.write_all(if place == 0 { b"" } else { b"," })?;
        match value {
            // An empty line would be no row.
            Scalar::Null if line.len() > 1 => {}
            Scalar::Null => out.write_all(b"\"\"")?,
            Scalar::Text(text) if text.is_empty() => out.write_all(b"\"\"")?,
            Scalar::Text(text) => write_cell(text, out)?,
            number => write!(out, "{}", json_of(number))?,
        }
    }
    writeln!(out)
}

/// Numbers repeated column names, because JSON parsers keep only one member of each name.
fn member_names(names: &[String]) -> Vec<String> {
    let mut taken: BTreeSet<String> = names.iter().cloned().collect();
    let mut seen: BTreeSet<&String> = BTreeSet::new();
    let mut members: Vec<String> = Vec::new();
    for name in names {
        let mut numbered = (2..=names.len() + 1).map(|number| format!("{name}_{number}"));
        members.extend(if seen.insert(name) {
            Some(name.clone())
        } else {
            numbered.find(|new| taken.insert(new.clone()))
        });
    }
    members
}

/// The members keep the order of the columns.
fn object(
    names: &[String],
    line: &[Scalar],
    is_terminal: bool,
    out: &mut dyn Write,
) -> io::Result<()> {
    let members: Vec<String> = names
        .iter()
        .zip(line)
        .map(|(name, value)| format!("{}:{}", json!(name), json_of(value)))
        .collect();
    let text: String = members.join(",");
    if is_terminal {
        writeln!(out, "{{{}}}", notation::escaped(&text))
    } else {
        writeln!(out, "{{{text}}}")
    }
}
