//! Arguments of `kv index`.

use std::ffi::OsString;

use clap::{ArgGroup, Args, Subcommand};
use kv_client::indexes::Column;

/// A command about indexes.
#[derive(Debug, Subcommand)]
pub(crate) enum IndexCommand {
    /// Create an index and wait until it is built.
    ///
    /// The column types are text, integer, float and boolean. The last three read true and false as
    /// 1 and 0, and 7.0 as 7.
    ///
    /// To resume an interrupted build, run the same command again.
    #[command(
        after_help = "Example: kv index create by-mail --prefix user/ --field mail:text --unique"
    )]
    Create(CreateArgs),
    /// Find keys by the values of an index's leading columns.
    ///
    /// Exits with 1 if no key matches.
    #[command(after_help = "Example: kv index find by-total --from 100 --reverse --limit 10")]
    Find(FindArgs),
    /// List indexes with their states and sizes.
    #[command(after_help = "Example: kv index list")]
    List,
    /// Verify an index against the data. Exits with 1 if they differ.
    ///
    /// Also warns about columns that match nothing or have unreadable values.
    #[command(after_help = "Example: kv index check by-mail")]
    Check {
        /// Index name.
        name: String,
    },
    /// Rebuild an index while it continues to serve queries.
    #[command(after_help = "Example: kv index rebuild by-mail")]
    Rebuild {
        /// Index name.
        name: String,
    },
    /// Drop an index. The indexed keys are not deleted.
    #[command(after_help = "Example: kv index drop by-mail")]
    Drop {
        /// Index name.
        name: String,
    },
}

/// The definition of an index.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("columns").required(true).args(["field", "path"])))]
pub(crate) struct CreateArgs {
    /// Name: up to 64 letters, digits, '-', '_' and '.'.
    pub(crate) name: String,
    /// Index the keys with this prefix. Use '' for all keys.
    #[arg(long)]
    pub(crate) prefix: OsString,
    /// Index a hash field, such as mail:text. Repeat for up to four columns.
    #[arg(long, value_name = "FIELD:TYPE")]
    pub(crate) field: Vec<Column>,
    /// Index a path in JSON values, such as '$.total:integer'. Repeat for up to four columns.
    #[arg(long, value_name = "PATH:TYPE")]
    pub(crate) path: Vec<Column>,
    /// Reject writes that would give two keys the same indexed values.
    #[arg(long)]
    pub(crate) unique: bool,
}

/// A lookup.
#[derive(Debug, Args)]
#[command(allow_negative_numbers = true)]
pub(crate) struct FindArgs {
    /// Index name.
    pub(crate) name: String,
    /// Exact values of the leading columns.
    pub(crate) values: Vec<OsString>,
    /// Match text with this prefix in the next column.
    #[arg(long, conflicts_with_all = ["from", "to"])]
    pub(crate) prefix: Option<OsString>,
    /// Lower bound for the next column (inclusive).
    #[arg(long, value_name = "VALUE")]
    pub(crate) from: Option<OsString>,
    /// Upper bound for the next column (exclusive).
    #[arg(long, value_name = "VALUE")]
    pub(crate) to: Option<OsString>,
    /// Use descending order.
    #[arg(long)]
    pub(crate) reverse: bool,
    /// Maximum number of keys.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) limit: Option<u64>,
    /// Print only the number of matching keys.
    #[arg(long, conflicts_with = "limit")]
    pub(crate) count: bool,
    /// Read from a past snapshot: an age such as 5m, a time such as 2030-01-31T12:00:00Z, or the version of a write
    /// (see 'kv get --output json'). It must be within the retention period ('kv-node start --retention').
    #[arg(long, value_name = "WHEN")]
    pub(crate) at: Option<crate::at::At>,
}
