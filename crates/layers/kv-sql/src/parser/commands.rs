//! The grammar of statements.

use kv_types::index::{Column, ColumnType, Source, WORD_BYTES_MAX, json};
use kv_types::program::Input;

use super::{INSERT_TERMS_MAX, Parser, RESERVED, is_among};
use crate::error::{Flaw, flaw, quoted};
use crate::lexer::{Kind, Token, token_from};
use crate::syntax::{Access, Command, Definition, Expr, From, Name, Order, Output, Select};
use crate::table::{KEY, Table, usual_place};

/// The most columns of a table, beside its key.
const COLUMNS_MAX: usize = 256;
/// The most bytes of the name of a table or column.
const NAME_BYTES_MAX: usize = 64;
const CONSTRAINTS: &str = "PRIMARY NOT NULL UNIQUE DEFAULT CHECK REFERENCES CONSTRAINT FOREIGN";

/// A column as it is defined, with its field or path if it names one.
type Written = (Name, ColumnType, Option<(Source, String)>);

impl Parser<'_> {
    pub(super) fn command(&mut self) -> Result<Command, Flaw> {
        let ends = [
            ("BEGIN", &Command::Begin),
            ("START", &Command::Begin),
            ("COMMIT", &Command::Commit),
            ("ROLLBACK", &Command::Rollback),
        ];
        if let Some(command) = self.eat_any(&ends)? {
            self.eat("TRANSACTION").map(|_| command.clone())
        } else if self.eat_all("SHOW TABLES")? {
            Ok(Command::ShowTables)
        } else if self.eat("CREATE")? {
            self.create()
        } else if self.eat("DROP")? {
            let Some(is_table) = self.eat_any(&[("TABLE", true), ("INDEX", false)])? else {
                return self.unexpected("TABLE or INDEX");
            };
            let (is_optional, name): (bool, Name) =
                (self.eat_all("IF EXISTS")?, self.name("a name")?);
            let definition =
                if is_table { Definition::DropTable(name) } else { Definition::DropIndex(name) };
            Ok(Command::Define { definition, is_optional })
        } else if self.eat("EXPLAIN")? {
            let is_analyzed: bool = self.eat("ANALYZE")?;
            if self.token.is("INSERT") {
                return flaw(
                    self.token.at,
                    "an INSERT has no plan; EXPLAIN is for SELECT, UPDATE and DELETE",
                );
            }
            Ok(Command::Explain { access: self.access()?, is_analyzed })
        } else {
            self.access().map(Command::Access)
        }
    }

    fn access(&mut self) -> Result<Access, Flaw> {
        if self.eat("SELECT")? {
            Ok(Access::Select(self.select()?.into()))
        } else if self.eat_all("INSERT INTO")? {
            self.terms_max = INSERT_TERMS_MAX;
            let from = From { table: self.name("a table")?, alias: None };
            let columns: Vec<Name> =
                if self.token.is("(") { self.tuple(|it| it.name("a column"))? } else { Vec::new() };
            self.expect("VALUES")?;
            Ok(Access::Insert { from, columns, rows: self.list(|it| it.tuple(Self::expr))? })
        } else if self.eat("UPDATE")? {
            let from: From = self.from()?;
            self.expect("SET")?;
            let assignments: Vec<(Name, Expr)> = self.list(|it| {
                let column: Name = it.name("a column")?;
                it.expect("=")?;
                Ok((column, it.expr()?))
            })?;
            Ok(Access::Update { from, assignments, filter: self.clause("WHERE")? })
        } else if self.eat_all("DELETE FROM")? {
            Ok(Access::Delete { from: self.from()?, filter: self.clause("WHERE")? })
        } else {
            self.unexpected("SELECT or another statement")
        }
    }

    fn select(&mut self) -> Result<Select, Flaw> {
        let is_distinct: bool = self.eat_any(&[("DISTINCT", true), ("ALL", false)])? == Some(true);
        let mut select =
            Select { is_distinct, outputs: self.list(Self::output)?, ..Select::default() };
        if self.eat("FROM")? {
            select.from = Some(self.from()?);
        }
        select.filter = self.clause("WHERE")?;
        if self.eat_all("GROUP BY")? {
            select.groups = self.list(Self::expr)?;
        }
        select.having = self.clause("HAVING")?;
        if self.eat_all("ORDER BY")? {
            select.order = self.list(Self::order)?;
        }
        select.limit = self.clause("LIMIT")?;
        if select.limit.is_some() && self.eat(",")? {
            select.offset = select.limit.replace(self.expr()?);
        } else {
            select.offset = self.clause("OFFSET")?;
        }
        Ok(select)
    }

    /// The expression behind a word, if that is next.
    fn clause(&mut self, word: &'static str) -> Result<Option<Expr>, Flaw> {
        self.eat(word)?.then(|| self.expr()).transpose()
    }

    fn output(&mut self) -> Result<Output, Flaw> {
        let at: usize = self.token.at;
        let dot: Token<'_> = if self.is_at_name() { self.after_next()? } else { self.token };
        let mut table: Option<String> = None;
        if dot.is(".") && token_from(self.text, dot.end())?.is("*") {
            table = Some(self.advance()?.content());
            self.expect(".")?;
        }
        if self.eat("*")? {
            return self.count_term().map(|()| Output::All(at, table));
        }
        Ok(Output::One(self.expr()?, self.alias()?))
    }

    fn from(&mut self) -> Result<From, Flaw> {
        if self.token.is("(") {
            self.advance()?;
            return self.unexpected("a table without parentheses");
        }
        let from = From { table: self.name("a table")?, alias: self.alias()? };
        if self.token.is(",") {
            return flaw(self.token.at, "joins are not supported; query each table separately");
        }
        Ok(from)
    }

    /// Without `AS`, a word is a name only where the statement can go on behind it. So `FROM users WERE age > 1` fails
    /// at the mistyped word.
    fn alias(&mut self) -> Result<Option<Name>, Flaw> {
        let can_follow = |next: Token<'_>| {
            next.kind == Kind::End
                || is_among(&next, ", ;")
                || is_among(&next, RESERVED) && !next.is("NOT")
        };
        let has_one: bool =
            self.eat("AS")? || (self.is_at_name() && can_follow(self.after_next()?));
        has_one.then(|| self.name("a name")).transpose()
    }

    fn order(&mut self) -> Result<Order<Expr>, Flaw> {
        let by: Expr = self.expr()?;
        let is_descending: bool = self.eat_any(&[("ASC", false), ("DESC", true)])? == Some(true);
        let mut are_nulls_last: bool = is_descending;
        if self.eat("NULLS")? {
            let Some(is_last) = self.eat_any(&[("FIRST", false), ("LAST", true)])? else {
                return self.unexpected("FIRST or LAST");
            };
            are_nulls_last = is_last;
        }
        Ok(Order { by, is_descending, are_nulls_last })
    }

    fn create(&mut self) -> Result<Command, Flaw> {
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

    fn table(&mut self, name: &Name) -> Result<Table, Flaw> {
        let written: Vec<Written> = self.tuple(Self::column)?;
        let sources = [("HASH", Source::Fields), ("JSON", Source::Paths)];
        let Some(source) = self.eat("ON")?.then(|| self.eat_any(&sources)).transpose()?.flatten()
        else {
            return self.unexpected("ON HASH PREFIX '...' or ON JSON PREFIX '...'");
        };
        self.expect("PREFIX")?;
        let (at, prefix): (usize, String) =
            (self.token.at, self.text("a prefix in single quotes")?);
        if prefix.len() > WORD_BYTES_MAX {
            return flaw(at, format!("a prefix can be at most {WORD_BYTES_MAX} bytes"));
        }
        let mut columns: Vec<(String, Input)> = vec![(KEY.to_owned(), Input::Key)];
        for (Name { text, at }, kind, place) in written {
            let (of, place) = place.unwrap_or_else(|| (source, usual_place(source, &text)));
            let message: String = if text.eq_ignore_ascii_case(KEY) {
                "every table already has the column 'key'; omit it".to_owned()
            } else if columns.iter().any(|(name, _)| name.eq_ignore_ascii_case(&text)) {
                format!("duplicate column {}", quoted(&text))
            } else if columns.len() > COLUMNS_MAX {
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
            } else {
                columns.push((text, Input::Column(Column { place, kind })));
                continue;
            };
            return flaw(at, message);
        }
        Ok(Table { name: name.text.to_ascii_lowercase(), prefix, source: Some(source), columns })
    }

    fn column(&mut self) -> Result<Written, Flaw> {
        let refuse_constraint = |token: Token<'_>| match is_among(&token, CONSTRAINTS) {
            true => flaw(
                token.at,
                "constraints and defaults are not supported; for uniqueness, use CREATE UNIQUE INDEX",
            ),
            false => Ok(()),
        };
        if self.after_next()?.is("KEY") || self.after_next()?.is("(") {
            refuse_constraint(self.token)?;
        }
        let (name, kind): (Name, ColumnType) = (self.new_name()?, self.column_type()?);
        let source: Option<Source> =
            self.eat_any(&[("FIELD", Source::Fields), ("PATH", Source::Paths)])?;
        let place: Option<String> =
            source.map(|_| self.text("a string in single quotes")).transpose()?;
        refuse_constraint(self.token).map(|()| (name, kind, source.zip(place)))
    }

    pub(super) fn column_type(&mut self) -> Result<ColumnType, Flaw> {
        use ColumnType::{Float, Integer, Text};
        let types = [
            ("TEXT", Text),
            ("VARCHAR", Text),
            ("INTEGER", Integer),
            ("INT", Integer),
            ("BIGINT", Integer),
            ("FLOAT", Float),
            ("REAL", Float),
            ("DOUBLE", Float),
        ];
        match self.eat_any(&types)? {
            Some(_) if self.token.is("(") => {
                flaw(self.token.at, "type lengths are not supported; omit the length")
            }
            Some(kind) => Ok(kind),
            None => self.unexpected("TEXT, INTEGER or FLOAT"),
        }
    }
}
