//! Arguments of `kv index`.

use std::ffi::OsString;

use clap::{ArgGroup, Args, Subcommand};
use kv_client::Timestamp;
use kv_client::indexes::Column;

use super::many::timestamp;

/// A command about indexes.
#[derive(Debug, Subcommand)]
pub(crate) enum IndexCommand {
    /// Makes an index, and ends when it is built. The same command takes up one that was interrupted.
    #[command(
        after_help = "Example: kv index create by-mail --prefix user/ --field mail:text --unique"
    )]
    Create(CreateArgs),
    /// Prints the keys with these values in the first columns; exit code 1 if there are none.
    #[command(after_help = "Example: kv index find by-total --from 100 --reverse --limit 10")]
    Find(FindArgs),
    /// Prints the indexes with their states and sizes.
    #[command(after_help = "Example: kv index list")]
    List,
    /// Compares an index with its keys; exit code 1 if they differ.
    #[command(after_help = "Example: kv index check by-mail")]
    Check {
        /// The name.
        name: String,
    },
    /// Builds an index anew while it serves.
    #[command(after_help = "Example: kv index rebuild by-mail")]
    Rebuild {
        /// The name.
        name: String,
    },
    /// Removes an index. Its keys stay.
    #[command(after_help = "Example: kv index drop by-mail")]
    Drop {
        /// The name.
        name: String,
    },
}

/// The definition of an index.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("columns").required(true).args(["field", "path"])))]
pub(crate) struct CreateArgs {
    /// Up to 64 letters, digits, '-', '_' and '.'.
    pub(crate) name: String,
    /// The beginning of the keys that it covers; '' for all.
    #[arg(long)]
    pub(crate) prefix: OsString,
    /// A column over hashes, up to four times. The type is text, integer or float.
    #[arg(long, value_name = "FIELD:TYPE")]
    pub(crate) field: Vec<Column>,
    /// A column over JSON strings, such as '$.total:integer', up to four times.
    #[arg(long, value_name = "PATH:TYPE")]
    pub(crate) path: Vec<Column>,
    /// Refuses writes that would give two keys the same values.
    #[arg(long)]
    pub(crate) unique: bool,
}

/// A lookup.
#[derive(Debug, Args)]
#[command(allow_negative_numbers = true)]
pub(crate) struct FindArgs {
    /// The name of the index.
    pub(crate) name: String,
    /// The values of its first columns.
    pub(crate) values: Vec<OsString>,
    /// The beginning of the text in the next column.
    #[arg(long, conflicts_with_all = ["from", "to"])]
    pub(crate) prefix: Option<OsString>,
    /// The least value of the next column.
    #[arg(long, value_name = "VALUE")]
    pub(crate) from: Option<OsString>,
    /// The value of the next column before which to stop.
    #[arg(long, value_name = "VALUE")]
    pub(crate) to: Option<OsString>,
    /// From the highest values down.
    #[arg(long)]
    pub(crate) reverse: bool,
    /// The most keys.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) limit: Option<u64>,
    /// Print only their number.
    #[arg(long, conflicts_with = "limit")]
    pub(crate) count: bool,
    /// As of this version or time.
    #[arg(long, value_name = "VERSION", value_parser = timestamp)]
    pub(crate) at: Option<Timestamp>,
}
