//! Records as CSV (RFC 4180).
//!
//! Common readers accept any quoting, so that a forgotten quote makes one value of many rows. This one
//! refuses such a file. Cells that are no plain text, or that a spreadsheet would run, stand in the
//! [notation] `$'...'`.

use std::borrow::Cow;
use std::io::{self, Read, Write};

use kv_client::Bytes;
use kv_transfer::record::{COLUMNS, Cells, quoted};

use super::columns::Columns;
use super::lines::{Lines, RECORD_BYTES_MAX};
use crate::args::Quotes;
use crate::notation;

pub(super) const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];
/// The characters with which spreadsheets begin a formula.
const FORMULA: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
/// The most lines, such as titles, that may stand above the header.
pub(super) const TITLES_MAX: usize = 20;
/// The most of those with several cells, such as an author and a date. More are a table of their own.
pub(super) const TITLE_ROWS_MAX: usize = 2;
/// The most cells in a row: as many as a spreadsheet has.
const CELLS_MAX: usize = 16_384;

pub(super) fn write_header(out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "{}", COLUMNS.join(","))
}

pub(super) fn write(cells: &Cells, out: &mut dyn Write) -> io::Result<()> {
    for (at, cell) in cells.iter().enumerate() {
        cell.iter().try_for_each(|cell| write_cell(cell, out))?;
        out.write_all(if at + 1 < cells.len() { b"," } else { b"\n" })?;
    }
    Ok(())
}

pub(crate) fn write_cell(cell: &[u8], out: &mut dyn Write) -> io::Result<()> {
    let text = match notation::shown(cell) {
        Cow::Borrowed(text) if text.is_empty() || has_formula(text) => {
            notation::written(cell).into()
        }
        text => text,
    };
    let quote = if text.contains([',', ';', '"']) || text.trim() != text { "\"" } else { "" };
    out.write_all(quote.as_bytes())?;
    for part in text.split_inclusive([';', '"']) {
        match part.strip_suffix(';') {
            Some(part) if text.starts_with("$'") => write!(out, "{part}\\x3b")?,
            _ if part.ends_with('"') => write!(out, "{part}\"")?,
            _ => out.write_all(part.as_bytes())?,
        }
    }
    out.write_all(quote.as_bytes())
}

/// Returns true if a spreadsheet would run the text, or a part of it where lines are split at semicolons.
fn has_formula(text: &str) -> bool {
    let is_padding = |char: char| char.is_whitespace() || char == '"';
    let is_formula = |part: &str| part.trim_start_matches(is_padding).starts_with(FORMULA);
    let is_negative = text.starts_with('-') && text.parse().is_ok_and(f64::is_finite);
    !is_negative && text.split(';').any(is_formula)
}

/// The delimiter of a line like `sep=;`, with which spreadsheets begin a file.
pub(super) fn announced_delimiter(line: &str) -> Option<char> {
    let (name, rest) = line.trim_matches('"').split_once('=')?;
    let mut rest = rest.chars();
    rest.next().filter(|_| name.eq_ignore_ascii_case("sep") && rest.as_str().trim().is_empty())
}

/// The layout of a file, as its header shows it.
pub(super) struct Table {
    dialect: Dialect,
    header: Vec<String>,
    /// The place among the cells of a record, for each column up to the last one with a name.
    places: Vec<Option<usize>>,
    /// The number of lines with text above the header.
    pub(super) title_count: usize,
}

#[derive(Clone, Copy)]
pub(super) struct Dialect {
    pub(super) delimiter: char,
    /// True if spaces around cells are layout.
    pub(super) is_padded: bool,
    /// The user's choice, if there is one.
    pub(super) quotes: Option<Quotes>,
}

impl Table {
    /// Reads up to the header: the first line that names the columns of keys and values.
    pub(super) fn find(
        lines: &mut Lines<impl Read>,
        columns: Columns<'_>,
        quotes: Option<Quotes>,
    ) -> Result<Self, String> {
        let needed = &columns.names()[..2];
        let mut above: Vec<String> = Vec::new();
        for title_count in 0..=TITLES_MAX {
            let Some(line) = lines.next_filled()? else { break };
            for delimiter in DELIMITERS {
                let is_padded = line.split(delimiter).skip(1).all(|name| name.starts_with(' '));
                let dialect = Dialect { delimiter, is_padded, quotes };
                let header = dialect.split(line.clone(), || Ok(None)).unwrap_or_default();
                let has =
                    |name: &&str| header.iter().any(|it| it.trim().eq_ignore_ascii_case(name));
                if needed.iter().all(has) {
                    if matches!(columns, Columns::Own) && dialect.has_rows(&above) {
                        return Err(format!(
                            "line {} could be the header, but the lines above it look like rows; move it to the \
                                 top, or skip those lines with --key key --value value",
                            lines.number
                        ));
                    }
                    let places = places(&header, columns)
                        .map_err(|it| format!("line {}: {it}", lines.number))?;
                    return Ok(Self { dialect, header, places, title_count });
                }
            }
            above.extend(announced_delimiter(&line).is_none().then_some(line));
        }
        Err(format!(
            "no header names the columns '{}', and the file begins with {}; load its rows with \
             --table NAME, select two columns with --key and --value, or pass --no-header",
            needed.join("' and '"),
            above.first().map(|line| quoted(line.as_bytes())).unwrap_or_default()
        ))
    }

    /// The layout of a file of keys and values that begins with `line`.
    pub(super) fn without_header(
        line: &str,
        announced: Option<char>,
        quotes: Option<Quotes>,
    ) -> Result<Self, String> {
        let delimiters: Vec<char> = announced.map_or_else(|| DELIMITERS.into(), |it| vec![it]);
        let dialects =
            delimiters.into_iter().map(|delimiter| Dialect { delimiter, is_padded: false, quotes });
        let fits =
            |it: &Dialect| it.split(line.to_owned(), || Ok(None)).is_ok_and(|row| row.len() == 2);
        let [dialect] = dialects.filter(fits).collect::<Vec<Dialect>>()[..] else {
            return Err(format!(
                "cannot split the first line, {}, into two cells unambiguously; add a header",
                quoted(line.as_bytes())
            ));
        };
        Ok(Self { dialect, header: Vec::new(), places: vec![Some(0), Some(1)], title_count: 0 })
    }

    /// The cells of the row that begins with `line`; none if the row is empty.
    pub(super) fn read(
        &self,
        line: String,
        lines: &mut Lines<impl Read>,
    ) -> Result<Option<Cells>, String> {
        let row = self.dialect.split(line, || lines.next())?;
        let Some(last) = row.iter().rposition(|cell| !cell.is_empty()) else { return Ok(None) };
        if row.len() == self.header.len() && self.header.iter().all(|name| row.contains(name)) {
            return Err("the header appears a second time; remove it".into());
        }
        if last >= self.places.len() || row.len() < self.places.len() {
            let (count, expected, delimiter) =
                (row.len(), self.places.len(), self.dialect.delimiter);
            return Err(format!(
                "the number of cells is {count}, not {expected}; a value with {delimiter:?} needs quotes"
            ));
        }
        let mut cells = Cells::default();
        for (text, place) in row.into_iter().zip(&self.places) {
            // An empty value is a value, and any other empty cell is missing.
            let Some(place) = place.filter(|at| COLUMNS[*at] == "value" || !text.is_empty()) else {
                continue;
            };
            cells[place] = Some(unescape(&text)?.unwrap_or_else(|| text.into()));
        }
        Ok(Some(cells))
    }
}

/// The bytes of a cell in the notation `$'...'`; none for any other cell.
pub(super) fn unescape(cell: &str) -> Result<Option<Bytes>, String> {
    let written: Option<&str> = cell.strip_circumfix("$'", '\'');
    written.map(|written| Ok(notation::read(written)?.into())).transpose()
}

fn places(header: &[String], columns: Columns<'_>) -> Result<Vec<Option<usize>>, String> {
    let unnamed_count = header.iter().rev().take_while(|name| name.trim().is_empty()).count();
    let mut places: Vec<Option<usize>> = Vec::new();
    for name in &header[..header.len() - unnamed_count] {
        let place = columns.place(name)?;
        if place.is_some() && places.contains(&place) {
            return Err(format!("the column {} appears twice", quoted(name.as_bytes())));
        }
        places.push(place);
    }
    Ok(places)
}

impl Dialect {
    /// The cells of a row. `more` gives the next line where a quoted cell goes on.
    pub(super) fn split(
        self,
        text: String,
        more: impl FnMut() -> Result<Option<String>, String>,
    ) -> Result<Vec<String>, String> {
        self.split_with(text, more, |cell, _| cell)
    }

    /// Returns whether the lines above a header may be data rather than titles.
    fn has_rows(self, lines: &[String]) -> bool {
        // In a title, a space follows the comma. A spreadsheet pads one with empty cells.
        let is_key_with_empty_value = |line: &String| {
            line.ends_with(DELIMITERS) && !line.contains(' ') && !line.starts_with(DELIMITERS)
        };
        let count_of = |is_row: fn(&String) -> bool| {
            let has_row = |line: &&String| {
                let rows = DELIMITERS.map(|delimiter| {
                    Self { delimiter, ..self }.split(line.to_string(), || Ok(None))
                });
                rows.iter().flatten().any(|cells| cells.iter().skip(1).any(is_row))
            };
            lines.iter().filter(|line| !line.starts_with("# ")).filter(has_row).count()
        };
        count_of(|cell| !cell.is_empty() && !cell.starts_with(' ')) > 0
            || count_of(|_| true) > TITLE_ROWS_MAX
            || lines.iter().any(is_key_with_empty_value)
    }

    /// Like [`Self::split`], but `convert` gets each cell and whether it was quoted.
    pub(super) fn split_with<T>(
        self,
        mut text: String,
        mut more: impl FnMut() -> Result<Option<String>, String>,
        mut convert: impl FnMut(String, bool) -> T,
    ) -> Result<Vec<T>, String> {
        let is_padding = |char: char| self.is_padded && char == ' ';
        let (mut row, mut at): (Vec<T>, usize) = Default::default();
        while at <= text.len() {
            at = text.len() - text[at..].trim_start_matches(is_padding).len();
            let mut cell: Option<String> = None;
            if text[at..].starts_with('"') && self.quotes != Some(Quotes::Literal) {
                let end = closing_quote(&mut text, at + 1, &mut more)?;
                (cell, at) = (Some(text[at + 1..end].replace("\"\"", "\"")), end + 1);
            }
            let rest = text[at..].split(self.delimiter).next().unwrap_or_default();
            if cell.is_some() && !rest.trim().is_empty() {
                return Err(format!(
                    "{} follows a closing quote; to escape a quote in a quoted cell, double it, or pass --quotes \
                     literal if cells are never quoted",
                    quoted(rest.as_bytes())
                ));
            }
            if row.len() == CELLS_MAX {
                return Err(format!("the row has more than {CELLS_MAX} cells"));
            }
            row.push(match cell {
                Some(cell) => convert(cell, true),
                None => convert(rest.trim_end_matches(is_padding).to_owned(), false),
            });
            at += rest.len() + 1;
        }
        self.check_quotes_are_meant(&text, row.len())?;
        Ok(row)
    }

    /// Rejects a row whose lines are complete rows by themselves. Many programs write tab-separated files without any
    /// quoting, and two stray quotes would merge all rows between them into one cell.
    fn check_quotes_are_meant(self, text: &str, cell_count: usize) -> Result<(), String> {
        let is_row =
            |line: &str| line.is_empty() || line.split(self.delimiter).count() == cell_count;
        let may_be_unquoted = self.quotes.is_none() && matches!(self.delimiter, '\t' | '|');
        if may_be_unquoted && cell_count > 1 && text.contains('\n') && text.lines().all(is_row) {
            return Err(format!(
                "a quoted cell spans {} lines, but each of them could also be a row; pass --quotes csv if it is one \
                 cell, or --quotes literal if the quotes are text",
                text.lines().count()
            ));
        }
        Ok(())
    }
}

/// The place of the first single quote from `at` on. Adds lines to the text until there is one.
fn closing_quote(
    text: &mut String,
    mut at: usize,
    mut more: impl FnMut() -> Result<Option<String>, String>,
) -> Result<usize, String> {
    loop {
        match text[at..].find('"').map(|offset| at + offset) {
            Some(quote) if text[quote + 1..].starts_with('"') => at = quote + 2,
            Some(quote) => return Ok(quote),
            None => {
                at = text.len();
                let line = more()?.filter(|line| at + line.len() < RECORD_BYTES_MAX);
                text.extend([
                    "\n",
                    &line.ok_or("a quote is not closed; pass --quotes literal if it is text")?,
                ]);
            }
        }
    }
}
