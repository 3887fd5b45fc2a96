//! `kv export` and `kv import`, and on the same records [`backup`].
//!
//! A file is a sequence of [records](record), each a string or one element of a collection, so no
//! collection has to fit into memory. [JSON lines](jsonl) and [CSV](csv) have the same columns.
//!
//! An import [reads](reader) its file twice: the first pass finds mistakes before anything is changed,
//! the second one [stores](store) the records in rounds. Storing a round again does no harm, so a
//! [bookmark] behind the last complete round is all that an interrupted import needs.
//!
//! **What this leaves out:** versions, the settings of keyspaces, and imports at one moment.

pub(crate) mod backup;
mod bookmark;
mod csv;
mod export;
mod import;
mod jsonl;
mod kinds;
mod lines;
mod reader;
mod record;
mod store;
#[cfg(test)]
mod tests;
mod value;
mod whole;

pub(crate) use csv::write_cell;
pub(crate) use export::export;
pub(crate) use import::import;
