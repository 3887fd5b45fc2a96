//! The arguments of `kv siblings`.

use std::ffi::OsString;

use clap::Subcommand;
use kv_client::Token;

/// A command about siblings.
#[derive(Debug, Subcommand)]
pub(crate) enum SiblingsCommand {
    /// Print a causal context token, then each of the key's values on its own line.
    #[command(after_help = "Example: kv --keyspace carts siblings get ann")]
    Get {
        /// Key in a keyspace with siblings.
        key: OsString,
    },
    /// Replace the siblings that you read with a single value.
    #[command(
        after_help = "Example: kv --keyspace carts siblings resolve ann 010101fc5a3e91c4 milk,tea"
    )]
    Resolve {
        /// Key in a keyspace with siblings.
        key: OsString,
        /// Causal context token printed by 'kv siblings get'.
        token: Token,
        /// Value that replaces the siblings.
        value: OsString,
    },
    /// Delete the siblings that you read.
    #[command(after_help = "Example: kv --keyspace carts siblings remove ann 010101fc5a3e91c4")]
    Remove {
        /// Key in a keyspace with siblings.
        key: OsString,
        /// Causal context token printed by 'kv siblings get'.
        token: Token,
    },
}
