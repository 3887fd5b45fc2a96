//! SQL over the hashes and JSON strings below a prefix.
//!
//! A statement passes four stages, and only the last one does I/O:
//!
//! 1. The [`parser`] makes a [`syntax`] tree of the text.
//! 2. The [`binder`] resolves its names, parameters and types against a [`Table`].
//! 3. The [`planner`] chooses the keys or ranges to read, and the [program](kv_types::program) that runs there.
//! 4. The [`executor`] reads, groups, sorts and writes.
//!
//! A [`Session`] leads statements through them, and keeps the transaction. It is written against
//! [`Store`](kv_task::Store), so the library and the simulator run the same code.
//!
//! # Invariants
//!
//! - A query sees one timestamp, or else holds locks on all that it has read.
//! - A statement that writes takes effect whole or not at all.
//! - A write never replaces or acts on a value that it cannot read, unless it asks for that value.
//! - A plan only narrows the keys that are examined. The whole filter runs on each, so no plan changes a result.
//! - Expressions are flat lists in postfix order. The parser limits their nesting, and with it all recursion.
//!
//! **What this leaves out:** joins, subqueries, defaults, foreign keys, and statistics for the planner.

#[macro_use]
extern crate kv_types;

mod binder;
mod catalog;
mod encoding;
mod error;
mod executor;
mod lexer;
mod link;
#[doc(hidden)]
pub mod mutants;
mod parser;
mod planner;
mod session;
mod syntax;
mod table;
mod typed;

pub use catalog::keyspaces;
pub use encoding::RowValue;
pub use error::{Error, Mistake};
pub use executor::Rows;
pub use lexer::is_complete;
pub use parser::{STATEMENT_BYTES_MAX, Statement, statements};
pub use session::{Engine, Session};
pub use table::{Table, TableColumn};

#[cfg(test)]
mod tests;
