//! The choice between text and JSON.

use std::ffi::OsString;

use clap::ValueEnum;

/// How to print.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text; get prints only the value.
    Text,
    /// One JSON object per command, or per key for a scan.
    Json,
}

impl Format {
    /// The format that the arguments of the program ask for, although they make no sense.
    pub(crate) fn asked_for(args: impl IntoIterator<Item = OsString>) -> Self {
        let args: Vec<_> = args.into_iter().take_while(|arg| arg != "--").collect();
        let is_json = args.iter().any(|arg| arg == "--output=json")
            || args.windows(2).any(|pair| pair[0] == "--output" && pair[1] == "json");
        if is_json { Self::Json } else { Self::Text }
    }
}
