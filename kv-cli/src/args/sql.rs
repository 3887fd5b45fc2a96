//! The arguments of `kv sql`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::ValueEnum;

#[derive(clap::Args, Debug)]
pub(crate) struct SqlArgs {
    /// SQL statements, separated by semicolons. Without statements or --file, kv starts an SQL
    /// shell or reads standard input.
    pub(crate) statements: Option<String>,
    /// Read statements from this file, or - for standard input. All are parsed before any runs, and
    /// execution stops at the first error.
    #[arg(long, conflicts_with = "statements")]
    pub(crate) file: Option<PathBuf>,
    /// Bind a value to the next ? placeholder, or to ?1, ?2 and so on. It is treated as a number
    /// where one is expected, and as text otherwise.
    #[arg(long = "param", value_name = "VALUE", allow_hyphen_values = true)]
    pub(crate) parameters: Vec<OsString>,
    /// Row format. Default: table, or jsonl with --output json.
    #[arg(long, value_enum)]
    pub(crate) format: Option<RowFormat>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RowFormat {
    /// Aligned columns.
    Table,
    /// CSV with a header row. NULL is an empty cell, and spreadsheet formulas are escaped as
    /// $'...'.
    Csv,
    /// One JSON object per row.
    Jsonl,
}
