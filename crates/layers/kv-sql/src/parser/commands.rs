//! The grammar of statements.

use super::{INSERT_TERMS_MAX, Parser, RESERVED, TERMS_MAX, is_among};
use crate::error::{Flaw, flaw};
use crate::lexer::{Kind, Token, token_from};
use crate::syntax::{
    Access, Assignments, Change, Command, Definition, Expr, From, Listing, Name, OnConflict, Order,
    Output, Select,
};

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
        } else if self.eat("SHOW")? {
            self.listing().map(Command::Show)
        } else if self.eat("DESCRIBE")? || self.eat("DESC")? {
            Ok(Command::Show(Listing::Columns(self.name("a table")?)))
        } else if self.eat_all("ALTER TABLE")? {
            self.alter()
        } else if self.eat("CREATE")? {
            self.create()
        } else if self.eat("DROP")? {
            let Some(is_table) = self.eat_any(&[("TABLE", true), ("INDEX", false)])? else {
                return self.unexpected("TABLE or INDEX");
            };
            let (is_optional, name): (bool, Name) =
                (self.eat_all("IF EXISTS")?, self.name("a name")?);
            let definition = if is_table {
                Definition::DropTable { name, has_data: self.eat_all("WITH DATA")? }
            } else {
                Definition::DropIndex(name)
            };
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

    fn listing(&mut self) -> Result<Listing, Flaw> {
        if self.eat("TABLES")? {
            Ok(Listing::Tables)
        } else if self.eat("INDEXES")? || self.eat("INDEX")? {
            let has_table: bool = self.eat("FROM")? || self.eat("ON")?;
            has_table.then(|| self.name("a table")).transpose().map(Listing::Indexes)
        } else {
            self.unexpected("TABLES or INDEXES")
        }
    }

    fn access(&mut self) -> Result<Access, Flaw> {
        let (from, change): (From, Change) = if self.eat("SELECT")? {
            return Ok(Access { select: self.select()?.into(), change: None });
        } else if self.eat_all("INSERT INTO")? {
            (From { table: self.name("a table")?, alias: None }, self.insert()?)
        } else if self.eat("UPDATE")? {
            (self.from()?, Change::Update(self.assignments()?))
        } else if self.eat_all("DELETE FROM")? {
            (self.from()?, Change::Delete)
        } else {
            return self.unexpected("SELECT or another statement");
        };
        let mut select = Select { from: Some(from), ..Select::default() };
        if !matches!(change, Change::Insert { .. }) {
            select.filter = self.clause("WHERE")?;
            // SQLite wants RETURNING before the limit, and MariaDB after it.
            select.outputs = self.returning()?;
            self.order_and_limit(&mut select)?;
        }
        if select.outputs.is_empty() {
            select.outputs = self.returning()?;
        }
        Ok(Access { select: select.into(), change: Some(change) })
    }

    fn insert(&mut self) -> Result<Change, Flaw> {
        self.terms_max = INSERT_TERMS_MAX;
        let columns: Vec<Name> = self.optional_columns()?;
        self.expect("VALUES")?;
        let rows: Vec<Vec<Expr>> = self.list(|parser| parser.tuple(Self::expr))?;
        // The remaining clauses run for each row, so they have the usual limit.
        (self.term_count, self.terms_max) = (0, TERMS_MAX);
        let on_conflict = self.eat_all("ON CONFLICT")?.then(|| self.on_conflict()).transpose()?;
        Ok(Change::Insert { columns, rows, on_conflict })
    }

    fn optional_columns(&mut self) -> Result<Vec<Name>, Flaw> {
        if self.token.is("(") {
            self.tuple(|parser| parser.name("a column"))
        } else {
            Ok(Vec::new())
        }
    }

    fn on_conflict(&mut self) -> Result<OnConflict, Flaw> {
        let target: Vec<Name> = self.optional_columns()?;
        self.expect("DO")?;
        if self.eat("NOTHING")? {
            Ok(OnConflict { target, assignments: Vec::new(), filter: None })
        } else if self.eat("UPDATE")? {
            Ok(OnConflict {
                target,
                assignments: self.assignments()?,
                filter: self.clause("WHERE")?,
            })
        } else {
            self.unexpected("NOTHING or UPDATE")
        }
    }

    fn assignments(&mut self) -> Result<Assignments, Flaw> {
        self.expect("SET")?;
        self.list(|parser| {
            let column: Name = parser.name("a column")?;
            parser.expect("=")?;
            Ok((column, parser.expr()?))
        })
    }

    fn returning(&mut self) -> Result<Vec<Output>, Flaw> {
        if self.eat("RETURNING")? { self.list(Self::output) } else { Ok(Vec::new()) }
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
        self.order_and_limit(&mut select).map(|()| select)
    }

    fn order_and_limit(&mut self, select: &mut Select) -> Result<(), Flaw> {
        if self.eat_all("ORDER BY")? {
            select.order = self.list(Self::order)?;
        }
        select.limit = self.clause("LIMIT")?;
        if select.limit.is_some() && self.eat(",")? {
            select.offset = select.limit.replace(self.expr()?);
        } else {
            select.offset = self.clause("OFFSET")?;
        }
        Ok(())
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
}
