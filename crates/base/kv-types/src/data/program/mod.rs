//! The part of a query that runs where the data is: columns, a filter, and partial aggregates.
//!
//! A [`Program`] travels with a [`Select`](crate::index::Select). It serves reads only, so it belongs to the protocol
//! and not to the level. A client runs the same code on rows that it has read by their keys.
//!
//! A program is flat, so nothing that reads or runs it recurses. It needs no check beforehand either: every step and
//! every byte counts as [`Work`], and a program that makes no sense ends with an error.
//!
//! Values behave as in SQLite, except that a number beyond the floats is NULL.
//!
//! **What this leaves out:** SQL's text, names and types, and the choice of an index; see kv-sql.

mod expr;
mod glob;
mod groups;
mod numbers;
mod texts;

use alloc::string::ToString as _;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::index::{Column, Scalar, Source};
use crate::op::Value;
use crate::values::{Head, ValueError};

pub use expr::{Evaluator, Expr, Function, Step, Work};
pub use groups::{Aggregate, Fold, Grouping, Groups, Ordered};

/// A value that a program takes from a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Input {
    /// The key itself.
    Key,
    /// A field or a path.
    Column(Column),
    /// The string; NULL for a collection.
    Value,
    /// The name of the type.
    Type,
    /// The bytes of the value.
    Size,
    /// The expiry, in milliseconds since 1970.
    Expiry,
    /// The stored text of a value that the column cannot read, else NULL. Since protocol 11.
    Unreadable(Column),
}

/// The treatment of each key that a [`Select`](crate::index::Select) meets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// The type of the keys that are rows; none for all types.
    pub source: Option<Source>,
    /// The values that expressions name by their places.
    pub inputs: Vec<Input>,
    /// The number of inputs that a row consists of. The others serve only the filter.
    pub sent_count: usize,
    /// The condition for a row.
    pub filter: Option<Expr>,
    /// If set, a page has groups in place of rows. Such pages cannot be merged, so each shard is asked by itself.
    pub grouping: Option<Grouping>,
}

/// All that a program needs of a value.
#[derive(Debug)]
pub enum Content {
    /// The [fields](Program::fields) of a hash.
    Fields(Vec<Option<Bytes>>),
    /// A string.
    Document(Bytes),
    /// The facts about a key of any type.
    Head(Head),
}

/// The value of a row in the page of a program.
#[derive(Debug, Serialize, Deserialize)]
pub struct Found {
    /// In the first row of a page: the keys that were examined for all of it.
    pub examined_count: u32,
    /// The inputs that are sent; none in a row that is there for the other fields.
    pub values: Option<Vec<Scalar>>,
    /// The groups of the page.
    pub groups: Groups,
}

impl Found {
    /// The content of a row.
    ///
    /// # Errors
    /// If the value is anything else.
    pub fn from_value(Value::String(bytes): &Value) -> Result<Self, ValueError> {
        codec::decode(bytes).map_err(|_| ValueError::broken())
    }
}

impl Program {
    /// The names of the fields that the inputs need, in their order.
    pub fn fields(&self) -> Vec<Bytes> {
        let name = |input: &Input| {
            let (Input::Column(column) | Input::Unreadable(column)) = input else { return None };
            Some(Bytes::copy_from_slice(column.place.as_bytes()))
        };
        self.inputs.iter().filter_map(name).collect()
    }

    /// The row of a key, if it passes the filter.
    ///
    /// # Errors
    /// If that is too much work.
    pub fn row(
        &self,
        key: &Bytes,
        content: &Content,
        evaluator: &mut Evaluator,
    ) -> Result<Option<Vec<Scalar>>, ValueError> {
        let mut fields = if let Content::Fields(all) = content { all.iter() } else { [].iter() };
        let mut row: Vec<Scalar> = Vec::with_capacity(self.inputs.len());
        for input in &self.inputs {
            let (value, bytes_read): (Option<Scalar>, usize) = match (input, content) {
                (Input::Key, _) => (Some(key.clone().into()), 0),
                (Input::Column(column), Content::Document(document)) => {
                    (Some(column.of_document(document)), document.len() + column.place.len())
                }
                (Input::Column(column), _) => {
                    let field: Option<Bytes> = fields.next().cloned().flatten();
                    let bytes: usize = field.as_ref().map_or(0, Bytes::len);
                    (field.map(|field| column.kind.read(field)), bytes)
                }
                (Input::Unreadable(column), Content::Document(document)) => {
                    let text: Option<Bytes> = column.unreadable_in_document(document);
                    (text.map(Scalar::Text), 2 * document.len() + column.place.len())
                }
                (Input::Unreadable(column), _) => {
                    let field: Option<Bytes> = fields.next().cloned().flatten();
                    let bytes: usize = field.as_ref().map_or(0, Bytes::len);
                    (
                        field.and_then(|field| column.unreadable_in_field(field)).map(Scalar::Text),
                        bytes,
                    )
                }
                (Input::Value, Content::Document(document)) => (Some(document.clone().into()), 0),
                (Input::Value, Content::Head(head)) => (head.string.clone().map(Scalar::Text), 0),
                (Input::Type, Content::Head(head)) => {
                    (Some(head.kind.to_string().replace(' ', "-").into()), 0)
                }
                (Input::Size, Content::Head(head)) => (Some(head.bytes.cast_signed().into()), 0),
                (Input::Expiry, Content::Head(head)) => {
                    (head.expires.map(|ms| ms.cast_signed().into()), 0)
                }
                _ => (None, 0),
            };
            evaluator.work.spend(bytes_read + size_of::<Scalar>())?;
            row.push(value.unwrap_or(Scalar::Null));
        }
        if !evaluator.holds(self.filter.as_deref(), &row)? {
            return Ok(None);
        }
        row.truncate(self.sent_count);
        Ok(Some(row))
    }
}

/// The bytes that values take in memory.
pub fn bytes_of<'a>(values: impl IntoIterator<Item = &'a Scalar>) -> usize {
    let bytes = |value: &Scalar| if let Scalar::Text(text) = value { text.len() } else { 0 };
    values.into_iter().map(|value| size_of::<Scalar>() + bytes(value)).sum()
}
