//! The grammar of expressions, with the precedence of SQLite. Each function adds its operands, then its operator.

use kv_types::index::{ColumnType, Scalar};
use kv_types::program::Function as F;

use super::definitions::BASIC_TYPES;
use super::{INSERT_TERMS_MAX, Parser, is_among};
use crate::binder::clock;
use crate::error::{Flaw, flaw, quoted};
use crate::lexer::{Kind, Token};
use crate::syntax::{Expr, Term};

/// The most parentheses, functions, `CASE`s and signs within each other.
const DEPTH_MAX: usize = 32;

/// The operators between two operands, from the weakest to the strongest. `NOT` and the tests of equality have no
/// entry.
const LEVELS: [&[(&str, F)]; 8] = [
    &[("OR", F::Or)],
    &[("AND", F::And)],
    &[],
    &[],
    &[("<", F::Less), ("<=", F::LessOrEqual), (">", F::Greater), (">=", F::GreaterOrEqual)],
    &[("+", F::Add), ("-", F::Subtract)],
    &[("*", F::Multiply), ("/", F::Divide), ("%", F::Remainder)],
    &[("||", F::Concat)],
];
const NOT: usize = 2;
const EQUALITY: usize = 3;

impl Parser<'_> {
    pub(super) fn expr(&mut self) -> Result<Expr, Flaw> {
        let start: usize = self.token.at;
        self.level(0)?;
        Ok(Expr { terms: std::mem::take(&mut self.terms), span: start..self.last_end })
    }

    fn add(&mut self, at: usize, term: Term) -> Result<(), Flaw> {
        self.terms.push((at, term));
        self.count_term()
    }

    /// The only way to recurse.
    fn nested(&mut self, level: usize) -> Result<(), Flaw> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return flaw(
                self.token.at,
                format!("an expression can be nested at most {DEPTH_MAX} deep"),
            );
        }
        self.level(level)?;
        self.depth -= 1;
        Ok(())
    }

    /// An expression whose operators are of this level or stronger.
    fn level(&mut self, level: usize) -> Result<(), Flaw> {
        let Some(operators) = LEVELS.get(level) else { return self.operand() };
        self.level(level + 1)?;
        // Trying every operator after each value would dominate the cost of a large INSERT.
        if matches!(self.token.text.as_bytes(), [b',' | b')']) {
            return Ok(());
        }
        loop {
            let at: usize = self.token.at;
            if let Some(function) = self.eat_any(operators)? {
                self.level(level + 1)?;
                self.add(at, Term::Operator(function, 2))?;
            } else if level != EQUALITY || !self.test()? {
                return Ok(());
            }
        }
    }

    /// Takes a test of the operand before, if one is next.
    fn test(&mut self) -> Result<bool, Flaw> {
        let at: usize = self.token.at;
        let operand = |this: &mut Self| this.level(EQUALITY + 1);
        let (function, count, is_negated): (F, usize, bool);
        if let Some(differs) =
            self.eat_any(&[("=", false), ("==", false), ("<>", true), ("!=", true)])?
        {
            operand(self)?;
            (function, count, is_negated) = (F::Equal, 2, differs);
        } else if let Some(differs) = self.eat_any(&[("ISNULL", false), ("NOTNULL", true)])? {
            self.add(at, Term::Literal(Scalar::Null))?;
            (function, count, is_negated) = (F::Is, 2, differs);
        } else if self.eat("IS")? {
            (function, count, is_negated) =
                (F::Is, 2, self.eat("NOT")? != self.eat_all("DISTINCT FROM")?);
            // Every number but zero is true.
            let not_count: Option<usize> = self.eat_any(&[("FALSE", 1), ("TRUE", 2)])?;
            (0..not_count.unwrap_or(0))
                .try_for_each(|_| self.add(at, Term::Operator(F::Not, 1)))?;
            if not_count.is_some() {
                self.add(at, Term::Literal(true.into()))
            } else {
                operand(self)
            }?;
        } else {
            is_negated = self.eat("NOT")?;
            (function, count) = if self.eat("IN")? {
                self.expect("(")?;
                (F::In, 1 + self.arguments()?)
            } else if self.eat("BETWEEN")? {
                operand(self)?;
                self.expect("AND")?;
                operand(self).map(|()| (F::Between, 3))?
            } else if self.eat("LIKE")? {
                operand(self)?;
                if self.eat("ESCAPE")? {
                    operand(self).map(|()| (F::Like, 3))?
                } else {
                    (F::Like, 2)
                }
            } else if (is_negated || !self.is_at_glob_alias()?) && self.eat("GLOB")? {
                operand(self).map(|()| (F::Glob, 2))?
            } else if is_negated && self.eat("NULL")? {
                self.add(at, Term::Literal(Scalar::Null)).map(|()| (F::Is, 2))?
            } else if is_negated {
                return self.unexpected("IN, BETWEEN, LIKE or GLOB");
            } else {
                return Ok(false);
            };
        }
        self.add(at, Term::Operator(function, count))?;
        if is_negated {
            self.add(at, Term::Operator(F::Not, 1))?;
        }
        Ok(true)
    }

    /// `GLOB` is not reserved, so it is an alias if no pattern follows.
    fn is_at_glob_alias(&self) -> Result<bool, Flaw> {
        if !self.token.is("GLOB") {
            return Ok(false);
        }
        let next: Token<'_> = self.after_next()?;
        Ok(next.kind == Kind::End
            || is_among(&next, ", ; FROM WHERE GROUP HAVING ORDER LIMIT OFFSET"))
    }

    /// Takes expressions up to a closing parenthesis, and returns their number.
    fn arguments(&mut self) -> Result<usize, Flaw> {
        let count: usize = if self.token.is(")") { 0 } else { self.list(|it| it.nested(0))?.len() };
        self.expect(")").map(|()| count)
    }

    fn operand(&mut self) -> Result<(), Flaw> {
        let Token { kind, at, text } = self.token;
        let term: Term = if kind == Kind::Number {
            self.number("")?
        } else if kind == Kind::Text {
            Term::Literal(self.advance()?.content().into())
        } else if kind == Kind::Parameter {
            let number: Option<usize> =
                if text == "?" { Some(self.parameter_count + 1) } else { text[1..].parse().ok() };
            let Some(number) = number.filter(|number| (1..=INSERT_TERMS_MAX).contains(number))
            else {
                return flaw(at, format!("parameters are numbered from 1 to {INSERT_TERMS_MAX}"));
            };
            self.parameter_count = self.parameter_count.max(number);
            self.advance().map(|_| Term::Parameter(number - 1))?
        } else if let Some(truth) =
            self.eat_any(&[("NULL", None), ("TRUE", Some(true)), ("FALSE", Some(false))])?
        {
            Term::Literal(truth.into())
        } else if self.eat("NOT")? {
            self.nested(NOT).map(|()| Term::Operator(F::Not, 1))?
        } else if let Some(sign) = self.eat_any(&[("-", F::Subtract), ("+", F::Add)])? {
            // The least integer has no positive counterpart.
            if self.token.kind == Kind::Number {
                self.number(text)?
            } else {
                self.add(at, Term::Literal(0.into()))?;
                self.nested(LEVELS.len()).map(|()| Term::Operator(sign, 2))?
            }
        } else if self.eat("(")? {
            self.nested(0)?;
            return self.expect(")");
        } else if self.eat("CASE")? {
            self.case()?
        } else if self.is_at_name() {
            self.named()?
        } else {
            return self.unexpected("a value or a column");
        };
        self.add(at, term)
    }

    fn number(&mut self, sign: &str) -> Result<Term, Flaw> {
        let token: Token<'_> = self.advance()?;
        let text: String = [sign, token.text].concat();
        match (text.parse::<i64>(), text.parse::<f64>()) {
            (Ok(integer), _) => Ok(Term::Literal(integer.into())),
            (_, Ok(float)) if float.is_finite() => Ok(Term::Literal((float + 0.0).into())),
            _ => flaw(
                token.at,
                format!("{} is not a decimal number in the range of a float", quoted(&text)),
            ),
        }
    }

    fn case(&mut self) -> Result<Term, Flaw> {
        let has_value: bool = !self.token.is("WHEN");
        if has_value {
            self.nested(0)?;
        }
        let mut count: usize = has_value.into();
        while self.eat("WHEN")? {
            self.nested(0)?;
            self.expect("THEN")?;
            self.nested(0)?;
            count += 2;
        }
        if count < 2 {
            return self.unexpected("WHEN");
        }
        if self.eat("ELSE")? {
            self.nested(0)
        } else {
            self.add(self.token.at, Term::Literal(Scalar::Null))
        }?;
        self.expect("END")?;
        Ok(Term::Operator(if has_value { F::Match } else { F::Case }, count + 1))
    }

    /// A column, or a call.
    fn named(&mut self) -> Result<Term, Flaw> {
        let first: Token<'_> = self.advance()?;
        self.reads_clock |= clock::Format::named(&first.content(), self.token.is("(")).is_some();
        if self.eat(".")? {
            return Ok(Term::Column {
                table: Some(first.content()),
                name: self.name("a column")?.text,
            });
        }
        if !self.eat("(")? {
            return Ok(Term::Column { table: None, name: first.content() });
        }
        if first.is("CAST") {
            self.nested(0)?;
            self.expect("AS")?;
            let function: F = match self.eat_any(&BASIC_TYPES)? {
                Some(ColumnType::Integer) => F::ToInteger,
                Some(ColumnType::Float) => F::ToFloat,
                Some(_) => F::ToText,
                None => return self.unexpected("TEXT, INTEGER or FLOAT"),
            };
            return self.expect(")").map(|()| Term::Operator(function, 1));
        }
        let is_distinct: bool = self.eat("DISTINCT")?;
        let count: usize = if !is_distinct && self.eat_all("* )")? { 0 } else { self.arguments()? };
        Ok(Term::Call { name: first.content(), count, is_distinct })
    }
}
