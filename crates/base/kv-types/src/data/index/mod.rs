//! Secondary indexes: their definitions, their rows, and the questions that they answer.
//!
//! An index has rows `(values, key)` for the keys below a prefix. They lie in the shard of their key and are written in
//! the same entry, so no second commit is needed, and every lookup asks all shards. A row says during which time it
//! holds: expiry is no write, so a key has a row for each state that expiry will bring it to.
//!
//! The meta group keeps the [`Schema`]. Each shard has a copy, which gets there through its log. A shard builds a new
//! index in steps of its sweep, and answers lookups at timestamps from the last of these steps on.
//!
//! # Unique indexes
//!
//! A unique index has no further rows. A transaction locks a [claim](Shape::claim) for each value that it writes, asks
//! all shards for the [holders](Selection::Holders) of the value, and commits with the version of the schema that it
//! has checked. Once the index is *enforced*, shards refuse all other writes of a new value. NULL never conflicts.
//!
//! A new index is enforced only when all shards have built it, so writers never wait for a build. The search for
//! duplicates follows, and then the index is *finished*.
//!
//! **What this leaves out:** expressions, filters, and an order among texts that share their first [`TEXT_BYTES_MAX`].

mod column;
#[doc(hidden)]
pub mod json;
mod lookup;
mod row;
mod schema;
mod shape;

pub use column::{Column, ColumnType};
pub use lookup::{Lookup, Select, Selection};
pub use row::{Scalar, TEXT_BYTES_MAX, has_null, key_of, row_of, values_of};
pub(crate) use row::{rows_with, stems};
pub use schema::{Build, INDEXES_MAX, Index, Schema, SchemaChange, SchemaView};
pub use shape::{COLUMNS_MAX, Shape, Source, WORD_BYTES_MAX};

#[cfg(test)]
mod tests;
