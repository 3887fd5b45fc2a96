//! The grammar of `CREATE` and `ALTER`.

use kv_types::index::ColumnType::{self, Boolean, Float, Integer, Text};
use kv_types::index::{Source, WORD_BYTES_MAX};

use super::{Parser, is_among};
use crate::error::{Flaw, flaw, quoted};
use crate::lexer::{Kind, Token};
use crate::syntax::{ColumnDefinition, Command, Definition, Name};
use crate::table::{KEY, Table};

/// The most bytes of the name of a table or column.
const NAME_BYTES_MAX: usize = 64;

/// The basic type names. `CAST` takes only these, because it would not convert to a date or decimal.
pub(super) const BASIC_TYPES: [(&str, ColumnType); 8] = [
    ("TEXT", Text),
    ("VARCHAR", Text),
    ("INTEGER", Integer),
    ("INT", Integer),
    ("BIGINT", Integer),
    ("FLOAT", Float),
    ("REAL", Float),
    ("DOUBLE", Float),
];
const OTHER_TYPES: [(&str, ColumnType); 16] = [
    ("BOOLEAN", Boolean),
    ("BOOL", Boolean),
    ("SMALLINT", Integer),
    ("TINYINT", Integer),
    ("DECIMAL", Float),
    ("NUMERIC", Float),
    ("CHAR", Text),
    ("CHARACTER", Text),
    ("NVARCHAR", Text),
    ("STRING", Text),
    ("UUID", Text),
    ("DATE", Text),
    ("TIME", Text),
    ("DATETIME", Text),
    ("TIMESTAMP", Text),
    ("TIMESTAMPTZ", Text),
];

/// Other APIs write the same keys, so these would promise more than SQL can enforce.
const UNSUPPORTED_CONSTRAINTS: [(&str, &str); 4] = [
    ("UNIQUE", "UNIQUE constraints are not supported; use CREATE UNIQUE INDEX"),
    ("DEFAULT", "defaults are not supported; give the value in each INSERT"),
    (
        "AUTOINCREMENT AUTO_INCREMENT GENERATED IDENTITY SERIAL BIGSERIAL",
        "generated values are not supported; give the value in each INSERT",
    ),
    (
        "CHECK REFERENCES FOREIGN CONSTRAINT",
        "the only supported constraints are an unnamed PRIMARY KEY and NOT NULL",
    ),
];

impl Parser<'_> {
    pub(super) fn create(&mut self) -> Result<Command, Flaw> {
        let is_unique: bool = self.eat_all("UNIQUE INDEX")?;
        let is_index: bool = is_unique || self.eat("INDEX")?;
        if !is_index && !self.eat("TABLE")? {
            return self.unexpected("TABLE or INDEX");
        }
        let (is_optional, name): (bool, Name) = (self.eat_all("IF NOT EXISTS")?, self.new_name()?);
        if !is_index {
            return Ok(Command::Define {
                definition: Definition::CreateTable(self.table(&name)?),
                is_optional,
            });
        }
        self.expect("ON")?;
        let (table, columns) = (self.name("a table")?, self.tuple(Self::index_column)?);
        Ok(Command::Define {
            definition: Definition::CreateIndex { name, table, columns, is_unique },
            is_optional,
        })
    }

    fn index_column(&mut self) -> Result<Name, Flaw> {
        let name: Name = self.name("a column")?;
        if self.token.is("DESC") {
            return flaw(
                self.token.at,
                "DESC is not supported here; an index serves both directions",
            );
        }
        self.eat("ASC").map(|_| name)
    }

    fn new_name(&mut self) -> Result<Name, Flaw> {
        let name: Name = self.name("a name")?;
        if !(1..=NAME_BYTES_MAX).contains(&name.text.len()) || name.text.contains(char::is_control)
        {
            return flaw(
                name.at,
                format!(
                    "a name must be 1 to {NAME_BYTES_MAX} bytes long, without control characters"
                ),
            );
        }
        Ok(name)
    }

    pub(super) fn alter(&mut self) -> Result<Command, Flaw> {
        let table: Name = self.name("a table")?;
        if !self.eat("ADD")? {
            let message = "ALTER TABLE supports only ADD COLUMN; \
                           drop the table and create it again, which keeps its keys";
            return flaw(self.token.at, message);
        }
        self.eat("COLUMN")?;
        let (is_optional, column) = (self.eat_all("IF NOT EXISTS")?, self.column()?);
        if column.is_key || column.is_required {
            let message = "an added column cannot be PRIMARY KEY or NOT NULL, because existing rows may lack it";
            return flaw(column.name.at, message);
        }
        reject_key_name(&column)?;
        Ok(Command::Define { definition: Definition::AddColumn(table, column), is_optional })
    }

    fn table(&mut self, name: &Name) -> Result<Table, Flaw> {
        let columns: Vec<ColumnDefinition> = self.columns()?;
        let source: Option<Source> = self.eat("ON")?.then(|| self.source()).transpose()?;
        let prefix: Option<String> = self.eat("PREFIX")?.then(|| self.prefix()).transpose()?;

        let name: String = name.text.to_ascii_lowercase();
        let prefix: String = prefix.unwrap_or_else(|| format!("{name}/"));
        let mut table = Table::new(name, prefix, source.or(Some(Source::Paths)));
        if !columns.iter().any(|column| column.is_key) {
            columns.iter().try_for_each(reject_key_name)?;
        }
        columns.into_iter().try_for_each(|column| table.add_column(column))?;
        Ok(table)
    }

    fn source(&mut self) -> Result<Source, Flaw> {
        let source: Option<Source> =
            self.eat_any(&[("HASH", Source::Fields), ("JSON", Source::Paths)])?;
        source.map_or_else(|| self.unexpected("HASH or JSON"), Ok)
    }

    fn prefix(&mut self) -> Result<String, Flaw> {
        let (at, prefix): (usize, String) =
            (self.token.at, self.text("a prefix in single quotes")?);
        if prefix.len() > WORD_BYTES_MAX {
            return flaw(at, format!("a prefix can be at most {WORD_BYTES_MAX} bytes"));
        }
        Ok(prefix)
    }

    /// The list of columns, in which `PRIMARY KEY (name)` may follow its column.
    fn columns(&mut self) -> Result<Vec<ColumnDefinition>, Flaw> {
        let mut columns: Vec<ColumnDefinition> = Vec::new();
        self.tuple(|parser| {
            if !(parser.token.is("PRIMARY") && parser.after_next()?.is("KEY")) {
                return parser.column().map(|column| columns.push(column));
            }
            parser.expect("PRIMARY KEY")?;
            for Name { text, at } in parser.tuple(|parser| parser.name("a column"))? {
                match columns.iter_mut().find(|column| column.name.text.eq_ignore_ascii_case(&text))
                {
                    Some(column) => column.is_key = true,
                    None => {
                        return flaw(at, format!("no column {} has been declared", quoted(&text)));
                    }
                }
            }
            Ok(())
        })?;
        Ok(columns)
    }

    fn column(&mut self) -> Result<ColumnDefinition, Flaw> {
        let first: Token<'_> = self.token;
        let name: Name = self.new_name()?;
        let type_name: Token<'_> = self.token;
        // The words of constraints are not reserved, so only a missing type shows that this is no column.
        let Some(kind) = self.column_type()? else {
            [first, type_name].iter().try_for_each(reject_constraint)?;
            return self.unexpected("TEXT, INTEGER, FLOAT or BOOLEAN");
        };
        if is_among(&type_name, "DECIMAL NUMERIC") {
            self.warnings.push(format!(
                "column {} is a 64-bit FLOAT, which rounds; store exact amounts as INTEGER, such as cents",
                quoted(&name.text)
            ));
        }

        let mut column =
            ColumnDefinition { name, kind, place: None, is_key: false, is_required: false };
        loop {
            if column.place.is_none()
                && let Some(source) =
                    self.eat_any(&[("FIELD", Source::Fields), ("PATH", Source::Paths)])?
            {
                column.place = Some((source, self.text("a string in single quotes")?));
            } else if self.eat_all("PRIMARY KEY")? {
                column.is_key = true;
            } else if self.eat_all("NOT NULL")? {
                column.is_required = true;
            } else if !self.eat("NULL")? {
                return reject_constraint(&self.token).map(|()| column);
            }
        }
    }

    /// Takes a type if one is next. As in SQLite, its length and precision have no effect.
    fn column_type(&mut self) -> Result<Option<ColumnType>, Flaw> {
        let Some(kind) = self.eat_any(&[&BASIC_TYPES[..], &OTHER_TYPES].concat())? else {
            return Ok(None);
        };
        self.eat(if kind == Float { "PRECISION" } else { "VARYING" })?;
        if self.token.is("(") {
            self.tuple(|parser| match parser.token.kind {
                Kind::Number => parser.advance(),
                _ => parser.unexpected("a length"),
            })?;
        }
        if self.eat("WITH")? || self.eat("WITHOUT")? {
            self.expect("TIME ZONE")?;
        }
        Ok(Some(kind))
    }
}

fn reject_constraint(token: &Token<'_>) -> Result<(), Flaw> {
    let found = UNSUPPORTED_CONSTRAINTS.iter().find(|(words, _)| is_among(token, words));
    found.map_or(Ok(()), |(_, message)| flaw(token.at, *message))
}

fn reject_key_name(ColumnDefinition { name, .. }: &ColumnDefinition) -> Result<(), Flaw> {
    if name.text.eq_ignore_ascii_case(KEY) {
        return flaw(
            name.at,
            "the table already has the built-in column 'key'; omit it, or choose another name",
        );
    }
    Ok(())
}
