//! The arguments of `kv sql`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::ValueEnum;

#[derive(clap::Args, Debug)]
pub(crate) struct SqlArgs {
    /// Statements, with semicolons between them. Without them and --file they come from a prompt, or from standard
    /// input.
    pub(crate) statements: Option<String>,
    /// A file with statements; - is standard input. None runs unless all can be parsed, and the first error ends it.
    #[arg(long, conflicts_with = "statements")]
    pub(crate) file: Option<PathBuf>,
    /// The value for the next ?, or for ?1, ?2 and so on. It is a number where one is needed, and else a text.
    #[arg(long = "param", value_name = "VALUE", allow_hyphen_values = true)]
    pub(crate) parameters: Vec<OsString>,
    /// How to print rows. Default: table, and jsonl with --output json.
    #[arg(long, value_enum)]
    pub(crate) format: Option<RowFormat>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RowFormat {
    /// Aligned columns.
    Table,
    /// With a header. NULL is an empty cell; what a spreadsheet would run is written $'...'.
    Csv,
    /// An object for each row.
    Jsonl,
}
