//! Statements as they are written. Places are bytes of the text.

use std::ops::Range;

use kv_types::index::{ColumnType, Scalar, Source};
use kv_types::program::Function;

use crate::table::Table;

#[derive(Clone, Debug)]
pub(crate) struct Name {
    pub(crate) text: String,
    pub(crate) at: usize,
}

/// An expression: each operator stands behind its operands.
#[derive(Clone, Debug)]
pub(crate) struct Expr {
    pub(crate) terms: Vec<(usize, Term)>,
    pub(crate) span: Range<usize>,
}

#[derive(Clone, Debug)]
pub(crate) enum Term {
    Literal(Scalar),
    /// Counted from 0.
    Parameter(usize),
    Column {
        table: Option<String>,
        name: String,
    },
    /// An operator with the number of its operands.
    Operator(Function, usize),
    /// A function or aggregate. `count(*)` has no operand.
    Call {
        name: String,
        count: usize,
        is_distinct: bool,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct From {
    pub(crate) table: Name,
    pub(crate) alias: Option<Name>,
}

#[derive(Clone, Debug)]
pub(crate) enum Output {
    /// `*`, with its place and the table before it.
    All(usize, Option<String>),
    One(Expr, Option<Name>),
}

/// A term of `ORDER BY`, over expressions as they are written or as they are bound.
#[derive(Clone, Debug)]
pub(crate) struct Order<E> {
    pub(crate) by: E,
    pub(crate) is_descending: bool,
    pub(crate) are_nulls_last: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Select {
    pub(crate) is_distinct: bool,
    pub(crate) outputs: Vec<Output>,
    pub(crate) from: Option<From>,
    pub(crate) filter: Option<Expr>,
    pub(crate) groups: Vec<Expr>,
    pub(crate) having: Option<Expr>,
    pub(crate) order: Vec<Order<Expr>>,
    pub(crate) limit: Option<Expr>,
    pub(crate) offset: Option<Expr>,
}

/// The list after `SET`.
pub(crate) type Assignments = Vec<(Name, Expr)>;

/// `ON CONFLICT`. Without assignments it is `DO NOTHING`.
#[derive(Clone, Debug)]
pub(crate) struct OnConflict {
    pub(crate) target: Vec<Name>,
    pub(crate) assignments: Assignments,
    pub(crate) filter: Option<Expr>,
}

#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// Without columns the values are for all of them.
    Insert {
        columns: Vec<Name>,
        rows: Vec<Vec<Expr>>,
        on_conflict: Option<OnConflict>,
    },
    Update(Assignments),
    Delete,
}

/// A statement over the rows of a table.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    /// For a write: its table and the rows that it changes, with `RETURNING` as the outputs.
    pub(crate) select: Box<Select>,
    /// None for `SELECT`.
    pub(crate) change: Option<Change>,
}

impl Access {
    pub(crate) fn from(&self) -> Option<&From> {
        self.select.from.as_ref()
    }
}

#[derive(Clone, Debug)]
pub(crate) struct ColumnDefinition {
    pub(crate) name: Name,
    pub(crate) kind: ColumnType,
    /// Its field or path, if it names one.
    pub(crate) place: Option<(Source, String)>,
    pub(crate) is_key: bool,
    pub(crate) is_required: bool,
}

/// A change of the tables or indexes.
#[derive(Clone, Debug)]
pub(crate) enum Definition {
    CreateTable(Table),
    AddColumn(Name, ColumnDefinition),
    /// With `has_data`, its rows and indexes are deleted too.
    DropTable {
        name: Name,
        has_data: bool,
    },
    CreateIndex {
        name: Name,
        table: Name,
        columns: Vec<Name>,
        is_unique: bool,
    },
    DropIndex(Name),
}

/// A question about the tables or indexes.
#[derive(Clone, Debug)]
pub(crate) enum Listing {
    Tables,
    Columns(Name),
    /// Those of one table, or all.
    Indexes(Option<Name>),
}

#[derive(Clone, Debug)]
pub(crate) enum Command {
    Access(Access),
    Explain {
        access: Access,
        is_analyzed: bool,
    },
    /// `is_optional` stands for `IF EXISTS` and `IF NOT EXISTS`.
    Define {
        definition: Definition,
        is_optional: bool,
    },
    Show(Listing),
    Begin,
    Commit,
    Rollback,
}
