//! The binding of one expression, on a stack of operands.

use kv_types::index::{ColumnType, Scalar};
use kv_types::program::{Aggregate, Evaluator, Expr, Fold, Function, Input, Step};

use super::functions::{self, Callee, Type};
use super::{Context, clock};
use crate::error::{Flaw, flaw, quoted, suggestion};
use crate::syntax::{self, Name, Term};
use crate::table::{Table, TableColumn};

/// Until the groups are known, the first aggregate stands as the input in this place.
pub(super) const AGGREGATES: usize = 1 << 20;
/// Until all inputs are known, those of the row `excluded` of an upsert have this added to their places.
pub(super) const EXCLUDED: usize = 1 << 19;
/// The most steps that `*` and aliases may stand for.
const COPIED_STEPS_MAX: usize = 16_384;

/// An expression that is bound.
#[derive(Clone, Debug)]
pub(super) struct Operand {
    pub(super) steps: Expr,
    pub(super) kind: Type,
    /// The place at which it begins.
    pub(super) at: usize,
    /// True for a parameter that is a text. A command line has no others, so it is a number where one is wanted.
    is_loose: bool,
}

impl Operand {
    fn constant(value: Scalar, at: usize) -> Self {
        Self { kind: Type::of(&value), steps: vec![Step::Constant(value)], at, is_loose: false }
    }

    /// Checks that it has a type, or is NULL.
    pub(super) fn require(&mut self, wanted: Type) -> Result<(), Flaw> {
        if let (true, Type::Number, [Step::Constant(Scalar::Text(text))]) =
            (self.is_loose, wanted, &self.steps[..])
        {
            let text: &str = str::from_utf8(text).unwrap_or_default();
            let float = || text.parse().ok().filter(|it: &f64| it.is_finite()).map(Scalar::Float);
            let boolean = || text.parse::<bool>().ok().map(Scalar::from);
            let Some(number) =
                text.parse().ok().map(Scalar::Integer).or_else(float).or_else(boolean)
            else {
                return flaw(self.at, "this parameter must be a number");
            };
            *self = Self::constant(number, self.at);
        }
        match (self.kind, wanted) {
            (Type::Text, Type::Number) => {
                let hint: &str =
                    self.number_hint().unwrap_or("use CAST(... AS INTEGER) or remove the quotes");
                flaw(self.at, format!("expected a number, found text; {hint}"))
            }
            (Type::Number, Type::Text) => flaw(
                self.at,
                "expected text, found a number; use CAST(... AS TEXT) or single quotes",
            ),
            _ => Ok(()),
        }
    }

    /// Advice for a text that `CAST` would turn into the wrong number: a date into its year, and 'true' into 0.
    fn number_hint(&self) -> Option<&'static str> {
        let [Step::Constant(Scalar::Text(text))] = &self.steps[..] else { return None };
        match &text.to_ascii_lowercase()[..] {
            b"true" | b"false" | b"t" | b"f" | b"yes" | b"no" => {
                Some("write TRUE or FALSE without quotes")
            }
            [b'0'..=b'9', _, _, _, b'-', _, _, b'-', ..] => {
                Some("for a time, use unixepoch() in seconds or unixepoch() * 1000 in milliseconds")
            }
            _ => None,
        }
    }

    /// The type that others must follow.
    pub(super) fn firm_kind(&self) -> Option<Type> {
        (!self.is_loose && self.kind != Type::Null).then_some(self.kind)
    }

    pub(super) fn typed(mut self, wanted: Type) -> Result<Self, Flaw> {
        self.require(wanted).map(|()| self)
    }

    pub(super) fn of_type(self, wanted: Type) -> Result<Expr, Flaw> {
        Ok(self.typed(wanted)?.steps)
    }

    /// The steps of the new value of a column.
    pub(super) fn assigned(self, column: &TableColumn) -> Result<Expr, Flaw> {
        let kind: ColumnType = column.kind;
        match self.firm_kind() {
            Some(firm) if firm != kind.into() => flaw(
                self.at,
                format!(
                    "column {} takes {} values; {}",
                    quoted(&column.name),
                    column.type_name(),
                    self.number_hint().unwrap_or("fix the quotes or use CAST")
                ),
            ),
            _ => self.of_type(kind.into()),
        }
    }

    pub(super) fn without_aggregate(self) -> Result<Self, Flaw> {
        if self.steps.iter().any(|step| matches!(step, Step::Input(AGGREGATES..))) {
            return flaw(
                self.at,
                "aggregate functions are not allowed here; to filter groups, use HAVING",
            );
        }
        Ok(self)
    }
}

/// The column of a name. A declared column `key` hides the built-in one.
pub(crate) fn column<'a>(table: &'a Table, name: &Name) -> Result<&'a TableColumn, Flaw> {
    if let Some(column) =
        table.columns.iter().rfind(|column| column.name.eq_ignore_ascii_case(&name.text))
    {
        return Ok(column);
    }
    let hint: String = suggestion(&name.text, table.column_names()).unwrap_or_else(|| {
        let some: Vec<&str> = table.column_names().take(16).collect();
        format!("; its columns are {}, and string literals need single quotes", some.join(", "))
    });
    flaw(
        name.at,
        format!("table {} has no column {}{hint}", quoted(&table.name), quoted(&name.text)),
    )
}

/// The names that a statement can use, and the inputs and aggregates that it has used so far.
pub(super) struct Scope<'a> {
    pub(super) table: Option<&'a Table>,
    table_alias: Option<&'a Name>,
    pub(super) context: &'a Context<'a>,
    /// True within `DO UPDATE`, where `excluded` names the row that was not inserted.
    pub(super) has_excluded: bool,
    pub(super) aliases: Vec<(String, Operand)>,
    pub(super) inputs: Vec<Input>,
    pub(super) aggregates: Vec<Aggregate>,
    pub(super) times: clock::Comparisons,
    /// For constants. All of them together get the allowance of one row.
    evaluator: Evaluator,
    copied_count: usize,
}

impl<'a> Scope<'a> {
    pub(super) fn new(
        table: Option<&'a Table>,
        table_alias: Option<&'a Name>,
        context: &'a Context<'a>,
    ) -> Self {
        let (aliases, inputs, aggregates, times, evaluator) = Default::default();
        Self {
            table,
            table_alias,
            context,
            has_excluded: false,
            aliases,
            inputs,
            aggregates,
            times,
            evaluator,
            copied_count: 0,
        }
    }

    /// The place of an input, which is added if it is new.
    pub(super) fn input(&mut self, input: &Input) -> usize {
        place_in(&mut self.inputs, input)
    }

    pub(super) fn name_of(&self, place: usize) -> &str {
        let reads = |column: &&TableColumn| match &self.inputs[place] {
            Input::Key => column.is_key,
            Input::Unreadable(stored) => column.stored() == Some(stored),
            input => column.input == *input,
        };
        self.table
            .and_then(|table| table.columns().iter().find(reads))
            .map_or("", |column| &column.name)
    }

    fn operand_of(
        &mut self,
        table: &Table,
        column: &TableColumn,
        at: usize,
    ) -> Result<Operand, Flaw> {
        let place: usize = self.input(if column.is_key { &Input::Key } else { &column.input });
        let operand = Operand {
            steps: vec![Step::Input(place)],
            kind: column.kind.into(),
            at,
            is_loose: false,
        };
        let mut operand: Operand = self.copy(&operand, at)?;
        if column.is_key && column.stored().is_some() {
            operand.steps = table.primary_key_expr(&self.inputs).expect("the key is an input");
        }
        Ok(operand)
    }

    /// An operand for another place.
    pub(super) fn copy(&mut self, operand: &Operand, at: usize) -> Result<Operand, Flaw> {
        self.copied_count += operand.steps.len();
        if self.copied_count > COPIED_STEPS_MAX {
            return flaw(
                at,
                format!(
                    "after expanding * and aliases, a statement can have at most {COPIED_STEPS_MAX} terms"
                ),
            );
        }
        Ok(Operand { at, ..operand.clone() })
    }

    fn alias(&mut self, name: &str, at: usize) -> Option<Result<Operand, Flaw>> {
        let operand: Operand =
            self.aliases.iter().find(|(alias, _)| alias.eq_ignore_ascii_case(name))?.1.clone();
        Some(self.copy(&operand, at))
    }

    /// The output whose alias is all of an expression.
    pub(super) fn alias_of(&mut self, expr: &syntax::Expr) -> Option<Result<Operand, Flaw>> {
        let [(at, Term::Column { table: None, name })] = &expr.terms[..] else { return None };
        self.alias(name, *at)
    }

    /// Binds an expression without aggregates.
    pub(super) fn plain(&mut self, expr: &syntax::Expr) -> Result<Operand, Flaw> {
        self.any(expr)?.without_aggregate()
    }

    /// Binds an expression. If it has no input, it is a single constant afterwards.
    pub(super) fn any(&mut self, expr: &syntax::Expr) -> Result<Operand, Flaw> {
        let mut stack: Vec<Operand> = Vec::new();
        for (at, term) in &expr.terms {
            let mut operands = |count: usize| stack.split_off(stack.len() - count);
            let operand: Operand = match term {
                Term::Literal(value) => Operand::constant(value.clone(), *at),
                Term::Parameter(place) => match &self.context.parameters[*place] {
                    Scalar::Float(number) if !number.is_finite() => {
                        return flaw(*at, "the parameter is not a finite number");
                    }
                    value => Operand {
                        is_loose: Type::of(value) == Type::Text,
                        ..Operand::constant(value.clone(), *at)
                    },
                },
                Term::Column { table, name } => self.name(table.as_deref(), name, *at)?,
                Term::Operator(function, count) => self.apply(*function, operands(*count), *at)?,
                Term::Call { name, count, is_distinct } => {
                    self.call(name, *is_distinct, operands(*count), *at)?
                }
            };
            stack.push(operand);
        }
        Ok(stack.pop().expect("an expression has a term"))
    }

    fn call(
        &mut self,
        name: &str,
        is_distinct: bool,
        mut operands: Vec<Operand>,
        at: usize,
    ) -> Result<Operand, Flaw> {
        let result: Operand = if let Some(format) = clock::Format::named(name, true) {
            Operand::constant(format.value(self.context.now, &operands)?, at)
        } else if name.eq_ignore_ascii_case("unreadable") {
            self.unreadable(&operands, at)?
        } else {
            match functions::named(name, operands.len(), at)? {
                Callee::Aggregate(fold) => {
                    return self.aggregate(fold, is_distinct, operands.pop(), at);
                }
                Callee::Function(function) => self.apply(function, operands, at)?,
            }
        };
        if is_distinct {
            flaw(at, "DISTINCT is allowed only in aggregate functions")
        } else {
            Ok(result)
        }
    }

    /// `unreadable(column)`: the stored text of a value that does not fit the column's type.
    fn unreadable(&mut self, operands: &[Operand], at: usize) -> Result<Operand, Flaw> {
        if let [operand] = operands
            && let [Step::Input(place)] = operand.steps[..]
            && let Some(Input::Column(column)) = self.inputs.get(place).cloned()
        {
            let steps: Expr = vec![Step::Input(self.input(&Input::Unreadable(column)))];
            return Ok(Operand { steps, kind: Type::Text, at, is_loose: false });
        }
        flaw(at, "unreadable() takes one declared column other than the primary key")
    }

    /// The meaning of a name that is no column. `CURRENT_DATE` and the like are not reserved, so they come last.
    fn alias_or_time(&mut self, name: &str, at: usize) -> Option<Result<Operand, Flaw>> {
        self.alias(name, at).or_else(|| {
            let value = clock::Format::named(name, false)?.value(self.context.now, &[]);
            Some(value.map(|value| Operand::constant(value, at)))
        })
    }

    /// The column or alias of a name.
    pub(super) fn name(
        &mut self,
        qualifier: Option<&str>,
        name: &str,
        at: usize,
    ) -> Result<Operand, Flaw> {
        let Some(table) = self.table else {
            let missing = || {
                flaw(
                    at,
                    format!(
                        "there is no column {} here; string literals need single quotes",
                        quoted(name)
                    ),
                )
            };
            return self
                .alias_or_time(name, at)
                .filter(|_| qualifier.is_none())
                .unwrap_or_else(missing);
        };
        if self.has_excluded
            && qualifier.is_some_and(|qualifier| qualifier.eq_ignore_ascii_case("excluded"))
        {
            let mut operand =
                self.operand_of(table, column(table, &Name { text: name.to_owned(), at })?, at)?;
            for step in &mut operand.steps {
                if let Step::Input(place) = step {
                    *place += EXCLUDED;
                }
            }
            return Ok(operand);
        }
        let own: &str = self.table_alias.map_or(&table.name, |alias| &alias.text);
        if let Some(other) = qualifier.filter(|it| !it.eq_ignore_ascii_case(own)) {
            return flaw(
                at,
                format!("the table of this statement is {}, not {}", quoted(own), quoted(other)),
            );
        }
        match column(table, &Name { text: name.to_owned(), at }) {
            Ok(column) => self.operand_of(table, column, at),
            Err(flaw) => {
                self.alias_or_time(name, at).filter(|_| qualifier.is_none()).unwrap_or(Err(flaw))
            }
        }
    }

    fn apply(
        &mut self,
        function: Function,
        mut operands: Vec<Operand>,
        at: usize,
    ) -> Result<Operand, Flaw> {
        let (kind, count): (Type, usize) =
            (functions::check(function, &mut operands)?, operands.len());
        self.times.note(function, &operands, &self.inputs);
        let is_constant: bool =
            operands.iter().all(|it| matches!(it.steps[..], [Step::Constant(_)]));
        let start: usize = operands.first().map_or(at, |first| first.at.min(at));
        let mut parts = operands.into_iter().map(|operand| operand.steps);
        let mut steps: Expr = parts.next().unwrap_or_default();
        steps.extend(parts.flatten().chain([Step::Apply(function, count)]));
        if is_constant {
            steps = vec![Step::Constant(
                self.evaluator.run(&steps, &[]).or_else(|error| flaw(at, error.text))?,
            )];
        }
        Ok(Operand { steps, kind, at: start, is_loose: false })
    }

    fn aggregate(
        &mut self,
        fold: Fold,
        is_distinct: bool,
        operand: Option<Operand>,
        at: usize,
    ) -> Result<Operand, Flaw> {
        let mut operand: Operand =
            operand.unwrap_or_else(|| Operand::constant(1.into(), at)).without_aggregate()?;
        if matches!(fold, Fold::Sum | Fold::Avg) {
            operand.require(Type::Number)?;
        }
        let kind: Type =
            if matches!(fold, Fold::Min | Fold::Max) { operand.kind } else { Type::Number };
        let place: usize = place_in(
            &mut self.aggregates,
            &Aggregate { fold, is_distinct, operand: operand.steps },
        );
        Ok(Operand { steps: vec![Step::Input(AGGREGATES + place)], kind, at, is_loose: false })
    }
}

/// The place of an item in a list, to which it is added if it is new.
fn place_in<T: PartialEq + Clone>(list: &mut Vec<T>, item: &T) -> usize {
    list.iter().position(|known| known == item).unwrap_or_else(|| {
        list.push(item.clone());
        list.len() - 1
    })
}
