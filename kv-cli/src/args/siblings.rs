//! The arguments of `kv siblings`.

use std::ffi::OsString;

use clap::Subcommand;
use kv_client::Token;

/// A command about siblings.
#[derive(Debug, Subcommand)]
pub(crate) enum SiblingsCommand {
    /// Prints a token, and then all values of a key, one per line.
    #[command(after_help = "Example: kv --keyspace carts siblings get ann")]
    Get { key: OsString },
    /// Replaces the values that were read with a token by one value.
    #[command(
        after_help = "Example: kv --keyspace carts siblings resolve ann 010101fc5a3e91c4 milk,tea"
    )]
    Resolve { key: OsString, token: Token, value: OsString },
    /// Removes the values that were read with a token.
    #[command(after_help = "Example: kv --keyspace carts siblings remove ann 010101fc5a3e91c4")]
    Remove { key: OsString, token: Token },
}
