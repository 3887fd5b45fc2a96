//! The model's view of keys as rows of tables and indexes, and random conditions. It shares no code with kv-sql.

use std::cmp::Ordering;

use bytes::Bytes;
use kv_types::id::KeyspaceId;
use kv_types::index::{Column, ColumnType, Scalar, Shape, Source};
use kv_types::op::Key;

use super::model::{Content, Entry, State};
use super::pick;
use crate::engine::{Draw as _, Rng};

/// The columns of both tables. `n` has many equal values, and `u` few enough for unique indexes to be violated often.
pub(super) const COLUMNS: [&str; 4] = ["id", "n", "u", "key"];
pub(super) const ID: usize = 0;
pub(super) const N: usize = 1;
pub(super) const U: usize = 2;
pub(super) const KEY: usize = 3;
pub(super) const TEXTS: [&str; 7] = ["", "B", "a", "b", "ba", "c", "d"];

/// A value of a column. The derived order is that of SQL and of indexes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cell {
    Null,
    Integer(i64),
    Text(String),
}

impl Cell {
    pub(super) fn draw(rng: &mut Rng, table: Table, column: usize) -> Self {
        match column {
            U => Self::Text(pick(rng, &TEXTS).into()),
            KEY => Self::Text(format!("{}{}", table.prefix(), rng.below(5))),
            _ => Self::Integer(rng.below(5).cast_signed()),
        }
    }

    pub(super) fn or_null(self, rng: &mut Rng) -> Self {
        if rng.chance(150_000) { Self::Null } else { self }
    }

    pub(super) fn integer(&self) -> Option<i64> {
        if let Self::Integer(number) = self { Some(*number) } else { None }
    }

    /// The value as a literal of SQL or JSON, or as a hash field, depending on the quote.
    pub(super) fn quoted(&self, quote: &str) -> String {
        match self {
            Self::Null => "null".into(),
            Self::Integer(number) => number.to_string(),
            Self::Text(text) => format!("{quote}{text}{quote}"),
        }
    }

    pub(super) fn to_scalar(&self) -> Scalar {
        if let Self::Text(text) = self { text.clone().into() } else { self.integer().into() }
    }
}

pub(super) struct Row {
    pub(super) key: Bytes,
    pub(super) cells: [Cell; 4],
    /// True for a column that is NULL because its stored value does not fit.
    pub(super) is_unreadable: [bool; 4],
}

/// The names and raw values of a document's members; none if it is invalid. Generated documents are flat and compact.
pub(super) fn members(document: &[u8]) -> Option<Vec<(String, String)>> {
    let inner: &str = str::from_utf8(document).ok()?.strip_circumfix('{', '}')?;
    let pairs = inner.split(',').filter_map(|member| member.split_once(':'));
    Some(pairs.map(|(name, value)| (name.trim_matches('"').into(), value.into())).collect())
}

pub(super) fn document(members: &[(String, String)]) -> Bytes {
    let members: Vec<String> =
        members.iter().map(|(name, value)| format!("\"{name}\":{value}")).collect();
    format!("{{{}}}", members.join(",")).into()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Table {
    Hashes,
    Documents,
}

impl Table {
    pub(super) const ALL: [Self; 2] = [Self::Hashes, Self::Documents];

    pub(super) fn prefix(self) -> &'static str {
        ["h/", "j/"][self as usize]
    }

    pub(super) fn name(self) -> &'static str {
        &self.prefix()[..1]
    }

    pub(super) fn definition(self) -> String {
        let (name, source) = (self.name(), ["HASH", "JSON"][self as usize]);
        format!("CREATE TABLE {name} (id INTEGER PRIMARY KEY, n INTEGER, u TEXT) ON {source}")
    }

    /// The rows in the order of their keys. Keys of the other type are not rows.
    pub(super) fn rows(self, state: &State) -> Vec<Row> {
        state.keys.iter().filter_map(|(key, entry)| self.row(key, entry)).collect()
    }

    fn row(self, key: &Bytes, entry: &Entry) -> Option<Row> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let id: i64 = text(key).strip_prefix(self.prefix())?.parse().ok()?;
        let stored: Option<Vec<(String, String)>> = match (self, &entry.content) {
            (Self::Hashes, Content::Hash(fields)) => {
                Some(fields.iter().map(|(name, (value, _))| (text(name), text(value))).collect())
            }
            (Self::Documents, Content::String(document)) => members(document),
            _ => return None,
        };
        let [n, u]: [Option<&String>; 2] = [N, U].map(|column| {
            let found = stored.iter().flatten().find(|(name, _)| name == COLUMNS[column]);
            found.map(|(_, value)| value).filter(|value| *value != "null")
        });
        let number: Cell = n.and_then(|n| n.parse().ok()).map_or(Cell::Null, Cell::Integer);
        let is_invalid: bool = stored.is_none();
        let is_unreadable =
            [false, is_invalid || (n.is_some() && number == Cell::Null), is_invalid, false];
        let u: Cell = u.map_or(Cell::Null, |u| Cell::Text(u.trim_matches('"').into()));
        let cells = [Cell::Integer(id), number, u, Cell::Text(text(key))];
        Some(Row { key: key.clone(), cells, is_unreadable })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Index {
    pub(super) table: Table,
    pub(super) columns: &'static [usize],
    pub(super) is_unique: bool,
}

impl Index {
    pub(super) fn column_names(&self) -> Vec<&'static str> {
        self.columns.iter().map(|column| COLUMNS[*column]).collect()
    }

    pub(super) fn name(&self) -> String {
        format!("{}_{}", self.table.name(), self.column_names().concat())
    }

    /// The shape that `CREATE INDEX` must choose.
    pub(super) fn shape(&self, keyspace: KeyspaceId) -> Shape {
        let (source, root) = [(Source::Fields, ""), (Source::Paths, "$.")][self.table as usize];
        let column = |column: &usize| Column {
            place: format!("{root}{}", COLUMNS[*column]),
            kind: if *column == N { ColumnType::Integer } else { ColumnType::Text },
        };
        let prefix = Key { keyspace, bytes: self.table.prefix().into() };
        Shape { prefix, source, columns: self.columns.iter().map(column).collect() }
    }

    /// The values and key of each entry, in the order of the index.
    pub(super) fn entries(&self, state: &State) -> Vec<(Vec<Cell>, Bytes)> {
        let entry =
            |row: Row| (self.columns.iter().map(|at| row.cells[*at].clone()).collect(), row.key);
        let mut entries: Vec<(Vec<Cell>, Bytes)> =
            self.table.rows(state).into_iter().map(entry).collect();
        entries.sort();
        entries
    }

    /// The entries that can violate uniqueness: those without NULL.
    pub(super) fn unique_values(&self, state: &State) -> Vec<(Vec<Cell>, Bytes)> {
        self.entries(state)
            .into_iter()
            .filter(|(values, _)| !values.contains(&Cell::Null))
            .collect()
    }

    pub(super) fn has_duplicates(&self, state: &State) -> bool {
        self.unique_values(state).array_windows().any(|[a, b]| a.0 == b.0)
    }
}

/// Evaluates a condition in three-valued logic. With the flag, an unreadable value is unknown even to `IS NULL`.
type Test = Box<dyn Fn(&Row, bool) -> Option<bool> + Send + Sync>;

pub(super) struct Condition {
    pub(super) text: String,
    pub(super) test: Test,
}

impl Condition {
    pub(super) fn draw(rng: &mut Rng, table: Table, depth: u32) -> Self {
        let column: usize = pick(rng, &[ID, ID, N, N, N, U, U, KEY]);
        let name: &str = COLUMNS[column];
        let [first, second] = [(); 2].map(|()| Cell::draw(rng, table, column));
        let [one, other] = [&first, &second].map(|cell| cell.quoted("'"));
        let unless_null = |column: usize, test: Box<dyn Fn(&Cell) -> bool + Send + Sync>| -> Test {
            Box::new(move |row, _| {
                Some(&row.cells[column]).filter(|cell| **cell != Cell::Null).map(&test)
            })
        };
        let (text, test): (String, Test) = match rng.below(if depth == 0 { 9 } else { 15 }) {
            0..4 => {
                let operators = ["=", "=", "=", "<>", "<", "<=", ">", ">="];
                let operator: &str = pick(rng, &operators);
                let holds = move |cell: &Cell| match cell.cmp(&first) {
                    Ordering::Less => operator.contains('<'),
                    Ordering::Equal => operator.contains('='),
                    Ordering::Greater => operator.contains('>'),
                };
                (format!("{name} {operator} {one}"), unless_null(column, Box::new(holds)))
            }
            4..6 => {
                let holds = move |cell: &Cell| *cell == first || *cell == second;
                (format!("{name} IN ({one}, {other})"), unless_null(column, Box::new(holds)))
            }
            6 => {
                let holds = move |cell: &Cell| first <= *cell && *cell <= second;
                (format!("{name} BETWEEN {one} AND {other}"), unless_null(column, Box::new(holds)))
            }
            7 => {
                let (text, starts) =
                    pick(rng, &[("u LIKE 'b%'", &['b', 'B'][..]), ("u GLOB 'b*'", &['b'])]);
                let holds = move |cell: &Cell| cell.quoted("").starts_with(starts);
                (text.into(), unless_null(U, Box::new(holds)))
            }
            8 => {
                let test = move |row: &Row, is_strict: bool| {
                    (!(is_strict && row.is_unreadable[column]))
                        .then(|| row.cells[column] == Cell::Null)
                };
                (format!("{name} IS NULL"), Box::new(test))
            }
            9..11 => {
                let Self { text, test } = Self::draw(rng, table, depth - 1);
                (
                    format!("NOT ({text})"),
                    Box::new(move |row, is_strict| Some(!test(row, is_strict)?)),
                )
            }
            _ => {
                let both: [Self; 2] = [(); 2].map(|()| Self::draw(rng, table, depth - 1));
                let (operator, decisive): (&str, bool) = pick(rng, &[("OR", true), ("AND", false)]);
                let text: String = format!("({} {operator} {})", both[0].text, both[1].text);
                let test = move |row: &Row, is_strict: bool| {
                    let [left, right] = both.each_ref().map(|side| (side.test)(row, is_strict));
                    if [left, right].contains(&Some(decisive)) {
                        Some(decisive)
                    } else {
                        left.and(right)
                    }
                };
                (text, Box::new(test))
            }
        };
        Self { text, test }
    }
}
