//! From text to [`syntax`](crate::syntax), by recursive descent. The guide has the grammar.
//!
//! This file moves through the tokens, keeps the limits and words the mistakes. The other files are the grammar.
//! The parser remembers each word that it has tried at the present token, and suggests from those.

mod commands;
mod definitions;
mod expressions;

use std::sync::Arc;

use crate::error::{Flaw, Mistake, flaw, quoted, suggestion};
use crate::lexer::{Kind, Token, token_from};
use crate::syntax::{Access, Command, Name, Output, Term};

/// The maximum length of a SQL statement, in bytes.
pub const STATEMENT_BYTES_MAX: usize = 1024 * 1024;
/// The most names, values and operators of a statement.
const TERMS_MAX: usize = 4_096;
/// The same for an `INSERT`, whose values are not sent as a program.
const INSERT_TERMS_MAX: usize = 100_000;

/// Words that are names only in quotes.
const RESERVED: &str = "ALL AND AS BETWEEN CASE CROSS DISTINCT ELSE END ESCAPE EXCEPT EXISTS FALSE FROM FULL GROUP \
    HAVING IN INNER INTERSECT IS JOIN LEFT LIKE LIMIT NATURAL NOT NULL OFFSET ON OR ORDER RETURNING RIGHT SELECT SET \
    THEN TRUE UNION VALUES WHEN WHERE";

/// The words of SQL that are not supported, with the name of what they begin.
const UNSUPPORTED: [(&str, &str); 11] = [
    (
        "JOIN INNER LEFT RIGHT FULL CROSS NATURAL",
        "joins are not supported; query each table separately",
    ),
    (
        "SELECT EXISTS WITH",
        "subqueries are not supported; run them first, and pass their results as parameters",
    ),
    ("UNION INTERSECT EXCEPT", "compound queries are not supported; run each query separately"),
    ("OVER WINDOW FILTER", "window functions and FILTER are not supported"),
    (
        "REPLACE IGNORE DUPLICATE",
        "upserts are written INSERT ... ON CONFLICT DO NOTHING, or DO UPDATE SET ...",
    ),
    ("TRUNCATE", "TRUNCATE is not supported; use DELETE, or 'kv delete --prefix'"),
    (
        "VIEW TRIGGER TEMP TEMPORARY PRAGMA SAVEPOINT GRANT",
        "views, triggers, pragmas, savepoints and grants are not supported",
    ),
    ("COLLATE", "COLLATE is not supported; use lower()"),
    ("REGEXP ILIKE", "REGEXP and ILIKE are not supported; use GLOB, or LIKE, which ignores case"),
    ("->", "JSON operators are not supported; declare a column with PATH"),
    ("::", ":: is not supported; use CAST"),
];

fn is_among(token: &Token<'_>, words: &str) -> bool {
    words.split(' ').any(|word| token.is(word))
}

/// A parsed SQL statement. It can be executed many times with different parameters.
#[derive(Clone, Debug)]
pub struct Statement {
    /// The whole text, of which it may be a part.
    pub(crate) text: Arc<str>,
    pub(crate) at: usize,
    pub(crate) command: Command,
    pub(crate) parameter_count: usize,
    /// True if it may need the current time, which costs a request.
    pub(crate) reads_clock: bool,
    /// What its syntax promises and the store does not do.
    pub(crate) warnings: Vec<String>,
}

impl Statement {
    /// Parses a single statement.
    ///
    /// # Errors
    /// Fails unless `text` contains exactly one valid statement.
    pub fn parse(text: &str) -> Result<Self, Mistake> {
        let mut all = statements(text);
        let wrong = match (all.next().transpose()?, all.next().transpose()?) {
            (Some(only), None) => return Ok(only),
            (None, _) => flaw(0, "there is no statement"),
            (_, Some(second)) => {
                flaw(second.at, "a second statement begins here; run one at a time")
            }
        };
        wrong.map_err(|flaw| flaw.within(text))
    }

    /// Returns whether it is `BEGIN`.
    pub fn is_begin(&self) -> bool {
        matches!(self.command, Command::Begin)
    }

    /// Returns whether it is `BEGIN`, `COMMIT` or `ROLLBACK`.
    pub fn is_transaction_control(&self) -> bool {
        matches!(self.command, Command::Begin | Command::Commit | Command::Rollback)
    }

    /// Returns whether it changes rows or definitions, or commits.
    pub fn is_change(&self) -> bool {
        match &self.command {
            Command::Access(access) => access.change.is_some(),
            command => matches!(command, Command::Define { .. } | Command::Commit),
        }
    }

    /// Returns whether it can run between `BEGIN` and `COMMIT`.
    pub fn is_transactional(&self) -> bool {
        matches!(self.command, Command::Access(_) | Command::Explain { .. } | Command::Show(_))
    }

    /// Returns whether it is `CREATE INDEX`, which leaves an unfinished index if it is interrupted.
    pub fn creates_index(&self) -> bool {
        matches!(
            self.command,
            Command::Define { definition: crate::syntax::Definition::CreateIndex { .. }, .. }
        )
    }

    /// Returns the table's name if the statement selects all rows of one table.
    pub fn exported_table(&self) -> Option<&str> {
        let Command::Access(Access { select, change: None }) = &self.command else { return None };
        let is_all: bool = matches!(select.outputs[..], [Output::All(..)])
            && select.filter.is_none()
            && select.limit.is_none();
        select.from.as_ref().filter(|_| is_all).map(|from| from.table.text.as_str())
    }

    /// Returns the number of parameters that the statement takes.
    pub fn parameter_count(&self) -> usize {
        self.parameter_count
    }

    /// Returns the line on which the statement begins, starting at 1.
    pub fn line(&self) -> usize {
        1 + self.text[..self.at].matches('\n').count()
    }
}

/// Parses a script lazily, one statement at a time. The iterator ends after the first error.
pub fn statements(text: &str) -> impl Iterator<Item = Result<Statement, Mistake>> + use<> {
    let (text, mut from): (Arc<str>, usize) = (text.into(), 0);
    std::iter::from_fn(move || {
        let parsed = statement_from(&text, std::mem::replace(&mut from, text.len())).transpose()?;
        Some(parsed.map_err(|flaw| flaw.within(&text)).map(|(statement, end)| {
            from = end;
            statement
        }))
    })
}

/// The next statement, and the place behind it.
fn statement_from(text: &Arc<str>, from: usize) -> Result<Option<(Statement, usize)>, Flaw> {
    let mut token: Token<'_> = token_from(text, from)?;
    while token.is(";") {
        token = token_from(text, token.end())?;
    }
    if token.kind == Kind::End {
        return Ok(None);
    }
    let mut parser = Parser {
        text,
        token,
        start: token.at,
        last_end: token.at,
        tried: Vec::new(),
        terms: Vec::new(),
        term_count: 0,
        terms_max: TERMS_MAX,
        depth: 0,
        parameter_count: 0,
        reads_clock: false,
        warnings: Vec::new(),
    };
    let command: Command = parser.command()?;
    if !parser.token.is(";") && parser.token.kind != Kind::End {
        return parser.unexpected("the end of the statement");
    }
    let statement = Statement {
        text: Arc::clone(text),
        at: token.at,
        command,
        parameter_count: parser.parameter_count,
        reads_clock: parser.reads_clock,
        warnings: parser.warnings,
    };
    Ok(Some((statement, parser.token.end())))
}

struct Parser<'a> {
    text: &'a str,
    /// The next token.
    token: Token<'a>,
    /// The place of the statement.
    start: usize,
    /// The place behind the token before.
    last_end: usize,
    /// The words that the next token might have been.
    tried: Vec<&'static str>,
    /// The expression in the making.
    terms: Vec<(usize, Term)>,
    term_count: usize,
    terms_max: usize,
    depth: usize,
    parameter_count: usize,
    reads_clock: bool,
    warnings: Vec<String>,
}

impl<'a> Parser<'a> {
    /// Takes the next token, and returns it.
    fn advance(&mut self) -> Result<Token<'a>, Flaw> {
        self.last_end = self.token.end();
        if self.last_end - self.start > STATEMENT_BYTES_MAX {
            return flaw(self.token.at, "a statement can be at most 1 MiB; split it");
        }
        self.tried.clear();
        let next: Token<'a> = self.after_next()?;
        Ok(std::mem::replace(&mut self.token, next))
    }

    fn after_next(&self) -> Result<Token<'a>, Flaw> {
        token_from(self.text, self.token.end())
    }

    /// Takes the next token if it is this word.
    fn eat(&mut self, word: &'static str) -> Result<bool, Flaw> {
        if self.token.is(word) {
            return self.advance().map(|_| true);
        }
        self.tried.push(word);
        Ok(false)
    }

    /// Takes the next token if it is one of these words, and returns the meaning of that.
    fn eat_any<T: Copy>(&mut self, words: &[(&'static str, T)]) -> Result<Option<T>, Flaw> {
        for (word, meaning) in words {
            if self.eat(word)? {
                return Ok(Some(*meaning));
            }
        }
        Ok(None)
    }

    /// Takes these words, with spaces between them.
    fn expect(&mut self, words: &'static str) -> Result<(), Flaw> {
        words
            .split(' ')
            .try_for_each(|word| if self.eat(word)? { Ok(()) } else { self.unexpected(word) })
    }

    /// Takes these words if the first one is next.
    fn eat_all(&mut self, words: &'static str) -> Result<bool, Flaw> {
        let Some((first, rest)) = words.split_once(' ') else { return self.eat(words) };
        if self.eat(first)? { self.expect(rest).map(|()| true) } else { Ok(false) }
    }

    /// Fails at the next token, in whose place `wanted` should be.
    fn unexpected<T>(&self, wanted: &str) -> Result<T, Flaw> {
        let Token { kind, at, text } = self.token;
        // `ON DUPLICATE` and `OR IGNORE` begin with a common word.
        let telling: Token<'_> =
            if is_among(&self.token, "ON OR") { self.after_next()? } else { self.token };
        // Behind a whole statement, `SELECT` is the next one.
        let is_next_statement: bool =
            self.depth == 0 && self.tried.contains(&"AND") && self.token.is("SELECT");
        if is_next_statement {
            return flaw(at, "a semicolon is missing before this statement");
        }
        if let Some((_, message)) = UNSUPPORTED.iter().find(|(words, _)| is_among(&telling, words))
        {
            return flaw(at, *message);
        }
        if kind == Kind::End || self.token.is(";") {
            return flaw(self.last_end, format!("{wanted} is missing here"));
        }
        let hint: Option<String> = match kind {
            Kind::Word if wanted.starts_with("a ") && is_among(&self.token, RESERVED) => {
                Some("; to use this keyword as a name, put it in double quotes".to_owned())
            }
            Kind::Word => {
                suggestion(text, self.tried.iter().copied().filter(|word| word.len() > 1))
            }
            _ => None,
        };
        let found: String = quoted(&self.token.content());
        flaw(at, format!("expected {wanted}, found {found}{}", hint.unwrap_or_default()))
    }

    fn count_term(&mut self) -> Result<(), Flaw> {
        self.term_count += 1;
        if self.term_count <= self.terms_max {
            return Ok(());
        }
        let message = format!(
            "this statement can have at most {} names, values and operators; split it",
            self.terms_max
        );
        flaw(self.token.at, message)
    }

    fn is_at_name(&self) -> bool {
        self.token.kind == Kind::Quoted
            || (self.token.kind == Kind::Word && !is_among(&self.token, RESERVED))
    }

    fn name(&mut self, wanted: &str) -> Result<Name, Flaw> {
        if !self.is_at_name() {
            return self.unexpected(wanted);
        }
        self.count_term()?;
        self.advance().map(|token| Name { text: token.content(), at: token.at })
    }

    fn text(&mut self, wanted: &str) -> Result<String, Flaw> {
        if self.token.kind != Kind::Text {
            return self.unexpected(wanted);
        }
        self.advance().map(|token| token.content())
    }

    /// Items with commas between them.
    fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, Flaw>,
    ) -> Result<Vec<T>, Flaw> {
        let mut items: Vec<T> = vec![item(self)?];
        while self.eat(",")? {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// The same in parentheses.
    fn tuple<T>(&mut self, item: impl FnMut(&mut Self) -> Result<T, Flaw>) -> Result<Vec<T>, Flaw> {
        self.expect("(")?;
        let items: Vec<T> = self.list(item)?;
        self.expect(")").map(|()| items)
    }
}
