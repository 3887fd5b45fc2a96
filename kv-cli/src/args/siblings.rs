//! The arguments of `kv siblings`.

use std::ffi::OsString;

use clap::Subcommand;
use kv_client::Token;

/// A command about siblings.
#[derive(Debug, Subcommand)]
pub(crate) enum SiblingsCommand {
    /// Print a causal context token, then each of the key's values on its own line.
    #[command(after_help = "Example: kv --keyspace carts siblings get ann")]
    Get { key: OsString },
    /// Replace the siblings that you read with a single value.
    ///
    /// Pass the token printed by 'kv siblings get'.
    #[command(
        after_help = "Example: kv --keyspace carts siblings resolve ann 010101fc5a3e91c4 milk,tea"
    )]
    Resolve { key: OsString, token: Token, value: OsString },
    /// Delete the siblings that you read.
    ///
    /// Pass the token printed by 'kv siblings get'.
    #[command(after_help = "Example: kv --keyspace carts siblings remove ann 010101fc5a3e91c4")]
    Remove { key: OsString, token: Token },
}
