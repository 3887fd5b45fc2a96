//! Typed commands. They have the words of the library's handles, and each becomes a request of these.

mod answer;
mod arguments;
mod collections;
mod strings;

use clap::{Args, Subcommand};
use kv_client::values::{Lifetime, Only, Plan};
use kv_types::values::Expiry;

pub(crate) use answer::{Job, Shape};
use arguments::{OnlyArgs, expiry};
pub(crate) use arguments::{duration_ms, shown_ms};
use collections::{HashCommand, ListCommand, SetCommand, SortedCommand};
use strings::{CounterCommand, KeyCommand, StringCommand};

/// A typed command.
#[derive(Debug, Subcommand)]
pub(crate) enum ValueCommand {
    /// Work with lists and queues.
    #[command(
        subcommand,
        arg_required_else_help = false,
        after_help = "Example: kv list push-back jobs mail bill"
    )]
    List(ListCommand),
    /// Work with sets of unique members.
    #[command(
        subcommand,
        arg_required_else_help = false,
        after_help = "Example: kv sets add tags red green"
    )]
    Sets(SetCommand),
    /// Work with sets ordered by score.
    #[command(
        subcommand,
        arg_required_else_help = false,
        after_help = "Example: kv sorted-set add board ann 12 bob 7.5"
    )]
    SortedSet(SortedCommand),
    /// Work with hashes, which map fields to values.
    #[command(
        subcommand,
        arg_required_else_help = false,
        after_help = "Example: kv hash set user:1 name Ann"
    )]
    Hash(HashCommand),
    /// Increment and decrement counters.
    ///
    /// A counter is stored as a decimal string, so you can read it with 'kv get'.
    #[command(
        subcommand,
        arg_required_else_help = false,
        after_help = "Example: kv counter add visits"
    )]
    Counter(CounterCommand),
    /// Work with substrings and bitmaps.
    #[command(
        subcommand,
        arg_required_else_help = false,
        after_help = "Example: kv string append log ' and more'"
    )]
    String(StringCommand),
    #[command(flatten)]
    Key(KeyCommand),
}

impl ValueCommand {
    /// The request with the shape of its answer, or the mistake in the arguments.
    pub(crate) fn job(self) -> Result<Job, String> {
        match self {
            Self::List(command) => command.job(),
            Self::Sets(command) => command.job(),
            Self::SortedSet(command) => command.job(),
            Self::Hash(command) => command.job(),
            Self::Counter(command) => command.job(),
            Self::String(command) => command.job(),
            Self::Key(command) => command.job(),
        }
    }
}

/// The options that make a put a typed command.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct PutOptions {
    /// Expire the key after a duration such as 90s, or at a timestamp such as 2030-01-31T12:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = expiry)]
    ttl: Option<Expiry>,
    /// Keep the key's existing TTL.
    #[arg(long, conflicts_with = "ttl")]
    keep_ttl: bool,
    #[command(flatten)]
    only: OnlyArgs,
}

impl PutOptions {
    /// The typed put; none if no option is given.
    pub(crate) fn job(self, key: &[u8], value: &[u8]) -> Option<Job> {
        let otherwise = if self.keep_ttl { Lifetime::Keep } else { Lifetime::Default };
        let (only, lifetime) = (self.only.into(), self.ttl.map_or(otherwise, Lifetime::Until));
        let put = || Plan.string(key.to_vec()).set_with(value.to_vec(), only, lifetime);
        ((only, lifetime) != (Only::Always, Lifetime::Default)).then(|| Shape::Applied.of(put()))
    }
}
