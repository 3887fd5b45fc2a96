//! Tables: names and types for the values below a prefix, and the form in which they are stored.
//!
//! A stored definition shows which [numeric types](ColumnType) its table has. That of a *strict* table ends with
//! `ON JSON PREFIX '..'` or `ON HASH PREFIX '..'`, and has no constraint or `BOOLEAN`.

use kv_types::index::{Column, ColumnType, Shape, Source, WORD_BYTES_MAX, json};
use kv_types::program::{Expr, Function, Input, Step};

use crate::error::{Flaw, Mistake, flaw, quoted};
use crate::parser::Statement;
use crate::syntax::{ColumnDefinition, Command, Definition, Name};

/// The name of the table of all keys.
pub(crate) const KEYS: &str = "keys";
/// The name of the built-in column of every table.
pub(crate) const KEY: &str = "key";
/// The most columns of a table, beside its key.
const COLUMNS_MAX: usize = 256;
/// Ends a stored definition that would otherwise be read as strict.
const V2_COMMENT: &str = " /* v2 */";

/// A SQL table: a view of the keys under a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    /// The name, in lower case.
    pub name: String,
    pub(crate) prefix: String,
    /// None for the table of all keys.
    pub(crate) source: Option<Source>,
    /// The first is the built-in `key`.
    pub(crate) columns: Vec<TableColumn>,
    /// True if its numeric columns read neither booleans nor numbers such as `7.0`.
    is_strict: bool,
}

/// A column of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableColumn {
    /// The name as it was declared.
    pub name: String,
    /// The type of the column.
    pub kind: ColumnType,
    /// Whether SQL rejects writing NULL to this column.
    pub is_required: bool,
    /// True for the primary key, and for the built-in column `key`.
    pub is_key: bool,
    pub(crate) input: Input,
}

impl TableColumn {
    fn built_in(name: &str, kind: ColumnType, input: Input) -> Self {
        let is_key: bool = input == Input::Key;
        Self { name: name.to_owned(), kind, is_required: is_key, is_key, input }
    }

    /// Its field or path; none for a built-in column.
    pub(crate) fn stored(&self) -> Option<&Column> {
        if let Input::Column(column) = &self.input { Some(column) } else { None }
    }

    /// The name of its type in SQL, in lower case.
    pub(crate) fn type_name(&self) -> &'static str {
        self.kind.lenient().name()
    }

    pub(crate) fn constraint(&self) -> Option<&'static str> {
        if self.is_key { Some("PRIMARY KEY") } else { self.is_required.then_some("NOT NULL") }
    }
}

/// The field or path of a column that names none.
fn usual_place(source: Source, name: &str) -> String {
    match source {
        Source::Paths if name.contains(['.', '[', '*']) => format!("$.\"{name}\""),
        // The same as in `kv index create`, whose indexes must fit.
        Source::Paths => format!("$.{name}"),
        _ => name.to_owned(),
    }
}

fn quote(text: &str, quote: &str) -> String {
    [quote, &text.replace(quote, &quote.repeat(2)), quote].concat()
}

impl Table {
    /// A table that has only the column `key`.
    pub(crate) fn new(name: String, prefix: String, source: Option<Source>) -> Self {
        let columns = vec![TableColumn::built_in(KEY, ColumnType::Text, Input::Key)];
        Self { name, prefix, source, columns, is_strict: false }
    }

    pub(crate) fn of_all_keys() -> Self {
        let mut table = Self::new(KEYS.to_owned(), String::new(), None);
        table.columns.extend([
            TableColumn::built_in("type", ColumnType::Text, Input::Type),
            TableColumn::built_in("size", ColumnType::Integer, Input::Size),
            TableColumn::built_in("expires", ColumnType::Integer, Input::Expiry),
            TableColumn::built_in("value", ColumnType::Text, Input::Value),
        ]);
        table
    }

    /// Parses a `CREATE TABLE` statement, without creating the table.
    ///
    /// # Errors
    /// Fails if `text` is not a valid `CREATE TABLE` statement.
    pub fn parse(text: &str) -> Result<Self, Mistake> {
        match Statement::parse(text)?.command {
            Command::Define { definition: Definition::CreateTable(table), .. } => Ok(table),
            _ => flaw(0, "expected CREATE TABLE").map_err(|flaw| flaw.within(text)),
        }
    }

    /// Parses a stored [definition](Self::definition).
    pub(crate) fn parse_stored(text: &str) -> Result<Self, Mistake> {
        let table: Self = Self::parse(text)?;
        let strict_end: String =
            format!(" ON {} PREFIX {}", table.source_name(), quote(&table.prefix, "'"));
        let is_strict: bool = text.ends_with(&strict_end) && table.has_only_plain_columns();
        Ok(if is_strict { table.into_strict() } else { table })
    }

    fn has_only_plain_columns(&self) -> bool {
        self.columns[1..].iter().all(|it| !it.is_required && it.kind != ColumnType::Boolean)
    }

    /// Returns whether release 0.5.0 would read it as strict, although it is not.
    pub(crate) fn looks_strict(&self) -> bool {
        !self.is_strict && !self.is_json() && self.has_only_plain_columns()
    }

    pub(crate) fn into_strict(mut self) -> Self {
        self.is_strict = true;
        for TableColumn { kind, input, .. } in &mut self.columns {
            *kind = kind.strict();
            if let Input::Column(stored) = input {
                stored.kind = *kind;
            }
        }
        self
    }

    /// Appends a column, which gets the rules of the table.
    pub(crate) fn add_column(&mut self, definition: ColumnDefinition) -> Result<(), Flaw> {
        let ColumnDefinition {
            name: Name { text: name, at },
            kind,
            place,
            is_key,
            is_required,
            ..
        } = definition;
        let source: Source = self.source.expect("the table 'keys' is never changed");
        let (of, place) = place.unwrap_or_else(|| (source, usual_place(source, &name)));
        let message: String =
            if self.columns[1..].iter().any(|other| other.name.eq_ignore_ascii_case(&name)) {
                format!("duplicate column {}", quoted(&name))
            } else if self.columns.len() > COLUMNS_MAX {
                format!("a table can have at most {COLUMNS_MAX} columns")
            } else if of != source {
                "FIELD is for tables ON HASH, and PATH for tables ON JSON".to_owned()
            } else if place.len() > WORD_BYTES_MAX {
                format!("a field or path can be at most {WORD_BYTES_MAX} bytes")
            } else if source == Source::Paths && json::steps(&place).is_none() {
                format!(
                    "{} is not a valid JSON path; write it like $.a, $.a[0].b or $.\"a b\"",
                    quoted(&place)
                )
            } else if is_key && self.primary_key().is_some() {
                "only one column can be the PRIMARY KEY; for combinations, use CREATE UNIQUE INDEX"
                    .to_owned()
            } else if is_key && !matches!(kind, ColumnType::Text | ColumnType::Integer) {
                "a PRIMARY KEY must be TEXT or INTEGER".to_owned()
            } else if kind == ColumnType::Boolean && self.is_strict {
                "this table has the strict types of an earlier release, which lack BOOLEAN; \
             drop it, which keeps its keys, and create it with the new column"
                    .to_owned()
            } else {
                let kind: ColumnType = if self.is_strict { kind.strict() } else { kind };
                let input = Input::Column(Column { place, kind });
                self.columns.push(TableColumn {
                    name,
                    kind,
                    is_required: is_required || is_key,
                    is_key,
                    input,
                });
                return Ok(());
            };
        flaw(at, message)
    }

    /// Returns the prefix of the table's keys.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns whether its rows are JSON strings.
    pub fn is_json(&self) -> bool {
        self.source == Some(Source::Paths)
    }

    /// The columns of `SELECT *`. They begin with `key` unless the table has a primary key.
    pub fn columns(&self) -> &[TableColumn] {
        &self.columns[usize::from(self.has_primary_key())..]
    }

    /// The names of the [columns](Self::columns).
    pub fn column_names(&self) -> impl Iterator<Item = &str> + Clone {
        self.columns().iter().map(|column| column.name.as_str())
    }

    /// The column that reads a field or path with exactly these rules.
    pub(crate) fn column_of(&self, stored: &Column) -> Option<&TableColumn> {
        self.columns.iter().find(|column| !column.is_key && column.stored() == Some(stored))
    }

    /// Returns whether a declared column forms the keys.
    pub fn has_primary_key(&self) -> bool {
        self.primary_key().is_some()
    }

    pub(crate) fn primary_key(&self) -> Option<&TableColumn> {
        self.columns[1..].iter().find(|column| column.is_key)
    }

    pub(crate) fn has_integer_key(&self) -> bool {
        self.primary_key().is_some_and(|column| column.kind != ColumnType::Text)
    }

    /// The condition that the key, which is the input at `place`, is the prefix followed by an integer.
    pub(crate) fn is_row_expr(&self, place: usize) -> Expr {
        let start = Step::Constant((self.prefix.chars().count() as i64 + 1).into());
        let prefix = Step::Constant(self.prefix.as_str().into());
        let calls = [
            (Function::Substr, 2),
            (Function::ToInteger, 1),
            (Function::Concat, 2),
            (Function::Equal, 2),
        ];
        let operands = [Step::Input(place), prefix, Step::Input(place), start];
        operands
            .into_iter()
            .chain(calls.map(|(function, count)| Step::Apply(function, count)))
            .collect()
    }

    /// Returns whether a key can be a row of both tables.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        let covers = |outer: &Self, inner: &Self| {
            let Some(rest) = inner.prefix.strip_prefix(&outer.prefix) else { return false };
            !outer.has_integer_key()
                || rest.bytes().all(|byte| byte == b'-' || byte.is_ascii_digit())
        };
        self.source == other.source && (covers(self, other) || covers(other, self))
    }

    /// A warning if an index over the table's keys reads one of its numeric columns by other rules. Queries cannot
    /// use it for that column, because their results would change.
    pub fn index_warning(&self, name: &str, shape: &Shape) -> Option<String> {
        if shape.prefix.bytes != self.prefix || Some(shape.source) != self.source {
            return None;
        }
        let mut unused = shape.columns.iter().filter(|indexed| self.column_of(indexed).is_none());
        unused.find_map(|indexed| {
            let is_similar = |stored: &Column| {
                stored.place == indexed.place && stored.kind.base() == indexed.kind.base()
            };
            let column: &TableColumn =
                self.columns.iter().find(|it| !it.is_key && it.stored().is_some_and(is_similar))?;
            Some(format!(
                "table {} cannot use index {} for column {}, which has the type {}, not {}; use CREATE INDEX",
                quoted(&self.name),
                quoted(name),
                quoted(&column.name),
                column.kind.name(),
                indexed.kind.name()
            ))
        })
    }

    /// The expression for the primary key, if the table has one and the key is among the inputs.
    ///
    /// It reads the key and not the copy in the value, which other APIs can change: otherwise a lookup by key and a
    /// scan could disagree. It is NULL for a key that no value forms, such as `users/07` for an integer.
    pub(crate) fn primary_key_expr(&self, inputs: &[Input]) -> Option<Expr> {
        let is_integer: bool = self.primary_key()?.kind != ColumnType::Text;
        let key = Step::Input(inputs.iter().position(|input| *input == Input::Key)?);
        let start = Step::Constant((self.prefix.chars().count() as i64 + 1).into());
        let mut value: Expr = vec![key.clone(), start, Step::Apply(Function::Substr, 2)];
        value.extend(is_integer.then_some(Step::Apply(Function::ToInteger, 1)));
        // CASE key WHEN prefix || value THEN value END
        let mut steps: Expr = vec![key, Step::Constant(self.prefix.as_str().into())];
        steps.extend(value.iter().cloned().chain([Step::Apply(Function::Concat, 2)]));
        steps.extend(value.into_iter().chain([Step::Apply(Function::Match, 3)]));
        Some(steps)
    }

    pub(crate) fn source_name(&self) -> &'static str {
        self.source.map_or("ALL", |source| if source == Source::Paths { "JSON" } else { "HASH" })
    }

    /// The declared columns as a definition lists them, with their names between `quotes`.
    pub(crate) fn column_list(&self, quotes: &str) -> String {
        let describe = |column: &TableColumn| {
            let mut words: Vec<String> =
                vec![quote(&column.name, quotes), column.type_name().to_uppercase()];
            if let (Some(Column { place, .. }), Some(source)) = (column.stored(), self.source)
                && *place != usual_place(source, &column.name)
            {
                words.extend([
                    if self.is_json() { "PATH" } else { "FIELD" }.to_owned(),
                    quote(place, "'"),
                ]);
            }
            words.extend(column.constraint().map(str::to_owned));
            words.join(" ")
        };
        self.columns[1..].iter().map(describe).collect::<Vec<String>>().join(", ")
    }

    /// The statement that is stored. All names are quoted, so the keywords of later releases do not break it.
    pub(crate) fn definition(&self) -> String {
        let (name, prefix) = (quote(&self.name, "\""), quote(&self.prefix, "'"));
        let source: &str = match (self.is_json(), self.is_strict) {
            (true, false) => "",
            (true, true) => " ON JSON",
            (false, _) => " ON HASH",
        };
        let suffix: &str = if self.looks_strict() { V2_COMMENT } else { "" };
        format!("CREATE TABLE {name} ({}){source} PREFIX {prefix}{suffix}", self.column_list("\""))
    }
}
