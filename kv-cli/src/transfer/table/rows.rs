//! Reads a CSV or JSON Lines file with arbitrary columns.

use std::io::Read;

use kv_transfer::record::quoted;

use super::cells::Cell;
use crate::args::{ImportArgs, Quotes};
use crate::transfer::csv::{self, DELIMITERS, Dialect, TITLES_MAX};
use crate::transfer::lines::Lines;
use crate::transfer::{jsonl, reader};

/// The columns that are the key by default, in order of preference.
pub(super) const KEY_NAMES: [&str; 2] = ["id", "key"];
/// The name for a first column that has values but no name: the row labels of pandas and R.
pub(super) const LABEL_NAME: &str = "column1";
/// The most columns of a table, and its `key`.
const NAMES_MAX: usize = 257;
/// The bytes after which the search for the header ends.
const HEAD_BYTES_MAX: usize = 1024 * 1024;

/// The header of a CSV file.
#[derive(Clone)]
pub(super) struct Header {
    pub(super) dialect: Dialect,
    /// The names, of which some may be empty.
    names: Vec<String>,
    /// The number of cells, including unnamed ones at the end.
    cell_count: usize,
    /// True if every cell is quoted. A program that does so also writes `""` for a missing value.
    is_all_quoted: bool,
    last_line: u64,
    /// The number of lines with text above it.
    pub(super) title_count: usize,
}

pub(super) fn position(names: &[String], name: &str) -> Option<usize> {
    names.iter().position(|known| !known.is_empty() && known.eq_ignore_ascii_case(name))
}

impl Header {
    /// Finds the header: the first line that names the `key` column, if that is known. JSON Lines have none.
    pub(super) fn find(
        file: impl Read,
        args: &ImportArgs,
        key: Option<&str>,
    ) -> Result<Option<Self>, String> {
        let (mut lines, mut bytes) = (Lines::new(file), 0_usize);
        let mut head: Vec<(u64, String)> = Vec::new();
        while head.len() <= TITLES_MAX
            && bytes < HEAD_BYTES_MAX
            && let Some(line) = lines.next_filled()?
        {
            bytes += line.len();
            head.push((lines.number, line));
        }
        let Some((_, first)) = head.first().filter(|(_, first)| !reader::is_json(args, first))
        else {
            return Ok(None);
        };
        let candidates: Vec<Self> =
            (0..head.len()).filter_map(|at| Self::parse(&head, at, key, args.quotes)).collect();
        let first: String = quoted(first.as_bytes());
        let header: &Self = match key {
            Some(key) => candidates.iter().find(|header| header.has(key)).ok_or_else(|| {
                format!(
                    "no header names the key column {}; the file begins with {first}",
                    quoted(key.as_bytes())
                )
            })?,
            None => Self::guess(&candidates, &head).ok_or_else(|| {
                format!(
                    "cannot tell which line is the header; the file begins with {first}. \
                     Name its key column with --key COLUMN, or add a header if there is none"
                )
            })?,
        };
        let is_row = |line: &Self| {
            line.title_count < header.title_count
                && line.width() > 1
                && line.cell_count == header.cell_count
                && !line.begins_with("# ")
        };
        if args.key.is_none() && candidates.iter().any(is_row) {
            return Err(format!(
                "line {} could be the header, but the lines above it look like rows; move it to the top, or skip \
                 those lines by naming its key column with --key COLUMN",
                header.last_line
            ));
        }
        for (at, name) in header.names.iter().enumerate() {
            if position(&header.names[..at], name).is_some() {
                return Err(format!("line {}: {}", header.last_line, repeated(name)));
            }
        }
        Ok(Some(header.clone()))
    }

    /// Splits a line at the delimiter that reveals the key column, or else the most columns.
    fn parse(
        head: &[(u64, String)],
        at: usize,
        key: Option<&str>,
        quotes: Option<Quotes>,
    ) -> Option<Self> {
        let split = |delimiter: char| {
            let (dialect, mut last) = (Dialect { delimiter, is_padded: true, quotes }, at);
            let more = || {
                last += 1;
                Ok(head.get(last).map(|(_, line)| line.clone()))
            };
            let cells: Vec<(String, bool)> = dialect
                .split_with(head[at].1.clone(), more, |cell, is_quoted| (cell, is_quoted))
                .ok()?;
            let is_all_quoted: bool = cells.iter().all(|(_, is_quoted)| *is_quoted);
            let mut names: Vec<String> =
                cells.iter().map(|(cell, _)| cell.trim().replace('\n', " ")).collect();
            while names.pop_if(|name| name.is_empty()).is_some() {}
            Some(Self {
                dialect,
                names,
                cell_count: cells.len(),
                is_all_quoted,
                last_line: head[last].0,
                title_count: at,
            })
        };
        // Of equal candidates the last one wins, and that should be the comma.
        let all = DELIMITERS.into_iter().rev().filter_map(split);
        all.max_by_key(|header| (header.has(key.unwrap_or(KEY_NAMES[0])), header.width()))
    }

    /// The first line if all others fit it. Otherwise the first line with a usual key column, or else the first line
    /// unless it could be a title or data. None if there are two readings, because a wrong one silently drops rows.
    fn guess<'a>(candidates: &'a [Self], head: &[(u64, String)]) -> Option<&'a Self> {
        // A value can be "ID" too, but its row is never wider than the real header above it.
        let names_key = |(at, header): &(usize, &Self)| {
            KEY_NAMES.iter().any(|name| header.has(name))
                && candidates[..*at]
                    .iter()
                    .all(|title| title.width() < header.width() || title.begins_with("# "))
        };
        let keyed: Option<(usize, &Self)> = candidates.iter().enumerate().find(names_key);
        let (first_at, first) = candidates.iter().enumerate().find(|(_, header)| {
            header.width() > 0 && !header.begins_with("sep=") && !header.begins_with("SEP=")
        })?;
        if let Some((at, keyed)) = keyed {
            let is_table = first.width() > 1 && !first.begins_with("# ");
            let first_fits = is_table && first.fits(head);
            // "ID" is also a state and a country. A header seldom begins with a number, or resembles its neighbours.
            let may_be_data = is_number(&keyed.names[0])
                || (at > first_at && is_table && first.cell_count == keyed.cell_count)
                || candidates.get(at + 1).is_some_and(|row| keyed.resembles(row));
            let begins_with_key =
                KEY_NAMES.iter().any(|name| position(&keyed.names, name) == Some(0));
            if at <= first_at || !first_fits {
                let rows_above =
                    candidates[..at].iter().filter(|row| row.width() > 1 && !row.begins_with("# "));
                if rows_above.count() > csv::TITLE_ROWS_MAX {
                    return None;
                }
                return (begins_with_key || !may_be_data).then_some(keyed);
            }
            if keyed.dialect.delimiter == first.dialect.delimiter && !keyed.has_number() {
                return None;
            }
        }
        // Skipping it would be a guess too, and a wrong one turns the first row into column names.
        let may_be_title: bool =
            first.width() == 1 && candidates.iter().any(|row| row.names.len() > first.names.len());
        let may_be_row = first.has_number()
            || candidates.get(first_at + 1).is_some_and(|row| first.resembles(row));
        (!may_be_row && !may_be_title).then_some(first)
    }

    /// Returns whether the lines after it are rows with its columns. The last of them may be incomplete.
    fn fits(&self, head: &[(u64, String)]) -> bool {
        let mut lines = head
            .iter()
            .filter(|(number, _)| *number > self.last_line)
            .map(|(_, line)| line.clone());
        while let Some(line) = lines.next() {
            let Ok(row) = self.dialect.split(line, || Ok(lines.next())) else { break };
            let is_named =
                |at: usize| at == 0 || self.names.get(at).is_some_and(|name| !name.is_empty());
            let has_stray =
                row.iter().enumerate().any(|(at, cell)| !cell.is_empty() && !is_named(at));
            if row.len() < self.names.len() || has_stray {
                return false;
            }
        }
        true
    }

    /// Returns whether a cell has the form of the one below it, as serial numbers, dates, addresses and UUIDs do.
    fn resembles(&self, row: &Self) -> bool {
        let shape = |cell: &str| cell.replace(|char: char| char.is_ascii_digit(), "0");
        let marks = |cell: &str| cell.replace(|char: char| char.is_ascii_hexdigit(), "");
        let is_alike = |(name, cell): (&String, &String)| {
            let has_same_form =
                shape(name) == shape(cell) || (marks(name).len() > 1 && marks(name) == marks(cell));
            name.contains(|char: char| char.is_ascii_digit()) && has_same_form
        };
        self.names.iter().zip(&row.names).any(is_alike)
    }

    fn has_number(&self) -> bool {
        self.names.iter().any(|name| is_number(name))
    }

    fn has(&self, name: &str) -> bool {
        position(&self.names, name).is_some()
            || (name == LABEL_NAME && self.names.first().is_some_and(String::is_empty))
    }

    fn begins_with(&self, text: &str) -> bool {
        self.names.first().is_some_and(|name| name.starts_with(text))
    }

    fn width(&self) -> usize {
        self.names.iter().filter(|name| !name.is_empty()).count()
    }

    /// The cells of the row that begins with `line`; none if it is empty.
    fn read(
        &self,
        line: String,
        lines: &mut Lines<impl Read>,
    ) -> Result<Option<Vec<Cell>>, String> {
        let present = |cell: String, is_quoted: bool| {
            (!cell.is_empty() || (is_quoted && !self.is_all_quoted)).then_some(cell)
        };
        let row: Vec<Option<String>> = self.dialect.split_with(line, || lines.next(), present)?;
        let Some(last) = row.iter().rposition(Option::is_some) else { return Ok(None) };
        let (count, expected, delimiter) = (row.len(), self.names.len(), self.dialect.delimiter);
        if count < expected {
            return Err(format!("the row has only {count} of the header's {expected} cells"));
        } else if last >= self.cell_count {
            return Err(format!(
                "the row has {count} cells, but the header on line {} has {}; a value with {delimiter:?} \
                 needs quotes",
                self.last_line, self.cell_count
            ));
        }
        let texts = row.iter().map(|cell| cell.as_deref().unwrap_or_default());
        let is_unnamed = |at: usize| at > 0 && self.names.get(at).is_none_or(String::is_empty);
        if let Some(at) =
            texts.clone().enumerate().position(|(at, text)| is_unnamed(at) && !text.is_empty())
        {
            return Err(format!(
                "column {} has a value, but no name; add one to the header",
                at + 1
            ));
        } else if texts.take(expected).eq(&self.names) {
            return Err("the header appears a second time; remove it".into());
        }
        let mut cells: Vec<Cell> = Vec::with_capacity(expected);
        for cell in row.into_iter().take(expected) {
            cells.push(match cell {
                None => Cell::Null,
                Some(text) if text.is_empty() => Cell::Empty,
                Some(text) => csv::unescape(&text)?.map_or(Cell::Untyped(text), Cell::Text),
            });
        }
        Ok(Some(cells))
    }
}

fn is_number(name: &str) -> bool {
    name.parse().is_ok_and(f64::is_finite)
}

fn repeated(name: &str) -> String {
    format!("the column {} appears twice; column names ignore letter case", quoted(name.as_bytes()))
}

/// A reader of rows.
pub(super) struct Rows<'a, R> {
    lines: Lines<R>,
    header: Option<&'a Header>,
    /// The names of the cells. In JSON Lines, any line can add more.
    pub(super) names: Vec<String>,
}

impl<'a, R: Read> Rows<'a, R> {
    pub(super) fn new(file: R, header: Option<&'a Header>) -> Self {
        let names: Vec<String> = header.map(|header| header.names.clone()).unwrap_or_default();
        Self { lines: Lines::new(file), header, names }
    }

    /// The next row with its line number.
    pub(super) fn next(&mut self) -> Result<Option<(u64, Vec<Cell>)>, String> {
        while let Some(line) = self.lines.next_filled()? {
            let number: u64 = self.lines.number;
            let cells = match self.header {
                Some(header) if number <= header.last_line => continue,
                _ if line.starts_with("```") => Err("remove the Markdown code fence".into()),
                Some(header) => header.read(line, &mut self.lines),
                None => self.read_json(&line).map(Some),
            };
            if let Some(cells) = cells.map_err(|error| format!("line {number}: {error}"))? {
                return Ok(Some((number, cells)));
            }
        }
        Ok(None)
    }

    fn read_json(&mut self, line: &str) -> Result<Vec<Cell>, String> {
        let mut cells: Vec<Option<Cell>> = vec![None; self.names.len()];
        let jsonl::Members(members) = jsonl::object(line)?;
        for (name, value) in members {
            let at: usize = position(&self.names, &name).unwrap_or(self.names.len());
            if name.is_empty() {
                return Err("a member has an empty name".into());
            } else if at == NAMES_MAX {
                return Err(
                    "the file has more distinct member names than a table can have columns".into(),
                );
            } else if at == self.names.len() {
                self.names.push(name.clone());
                cells.push(None);
            }
            let cell: Cell = match value.get() {
                json if json.starts_with(['"', '{', '[', 'n']) => {
                    jsonl::cell(json)?.map_or(Cell::Null, Cell::Text)
                }
                literal => Cell::Untyped(literal.to_owned()),
            };
            if cells[at].replace(cell).is_some() {
                return Err(repeated(&name));
            }
        }
        Ok(cells.into_iter().map(|cell| cell.unwrap_or(Cell::Null)).collect())
    }
}
