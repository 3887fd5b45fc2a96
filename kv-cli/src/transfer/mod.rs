//! `kv export` and `kv import`, and on the same records [`backup`].
//!
//! A file is a sequence of [records](kv_transfer::record).
//! [JSON lines](jsonl) and [CSV](csv) have the same columns.
//!
//! An import [reads](reader) its file twice: the first pass finds mistakes before anything is changed,
//! the second one [stores](kv_transfer::import) the records in rounds. Storing a round again does no harm, so a
//! [bookmark] behind the last complete round is all that an interrupted import needs.
//! With `--table`, each line is a row, which [`table`] turns into records.
//!
//! **What this leaves out:** versions, the settings of keyspaces, and imports at one moment.

pub(crate) mod backup;
mod bookmark;
mod columns;
mod csv;
mod duplicates;
mod export;
mod import;
mod jsonl;
mod leased;
mod lines;
mod reader;
mod table;
#[cfg(test)]
mod tests;
mod whole;

pub(crate) use csv::write_cell;
pub(crate) use export::export;
pub(crate) use export::source_time;
pub(crate) use import::import;
pub(crate) use jsonl::write as write_record;
pub(crate) use leased::LeasedKeys;
