//! Arguments of `kv keyspace`.

use bytesize::ByteSize;
use clap::{Args, Subcommand};
use kv_client::Setting;

use crate::values::duration_ms;

/// A command about keyspaces.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyspaceCommand {
    /// Makes a keyspace.
    #[command(after_help = "Example: kv keyspace create sessions --default-ttl 30m")]
    Create {
        #[command(flatten)]
        args: KeyspaceArgs,
        /// Takes writes on any node, also without a majority. Reads may be stale, and there are no transactions.
        #[arg(long)]
        eventual: bool,
        /// Keeps concurrent writes side by side, instead of the last one.
        #[arg(long, requires = "eventual")]
        siblings: bool,
    },
    /// Prints how far the replicas of an eventual keyspace are apart; exit code 1 unless all are equal.
    #[command(after_help = "Example: kv keyspace status carts")]
    Status {
        /// The name.
        name: String,
    },
    /// Prints the named keyspaces with their sizes and settings.
    #[command(after_help = "Example: kv keyspace list")]
    List,
    /// Changes settings; 'none' takes one away. Keys keep the expiries that they have.
    #[command(after_help = "Example: kv keyspace alter sessions --default-ttl 1h")]
    Alter(KeyspaceArgs),
    /// Removes a keyspace with all its keys; on a terminal, after a question. Its name is free at once, and its space
    /// after its retention.
    #[command(after_help = "Example: kv keyspace drop sessions")]
    Drop {
        /// The name.
        name: String,
        /// Free the space at once, with no way back; also that of a keyspace that was dropped before.
        #[arg(long)]
        purge: bool,
        /// Do not ask.
        #[arg(long, short)]
        yes: bool,
    },
    /// Brings back the last keyspace that was dropped under a name, within its retention.
    #[command(after_help = "Example: kv keyspace undrop sessions --as old-sessions")]
    Undrop {
        /// The name that it had.
        name: String,
        /// Its new name, if another keyspace has the old one.
        #[arg(long = "as", value_name = "NAME")]
        new_name: Option<String>,
    },
}

/// A keyspace with settings.
#[derive(Debug, Args)]
pub(crate) struct KeyspaceArgs {
    /// Up to 64 letters, digits, '-', '_' and '.'.
    pub(crate) name: String,
    /// The time for which old versions can be read, such as 1h; without it, that of the nodes.
    #[arg(long, value_name = "TIME")]
    #[arg(value_parser = |text: &str| optional(text, duration_ms).map(Setting::RetentionMs))]
    retention: Option<Setting>,
    /// The lifetime of new values that are given none, such as 30m.
    #[arg(long, value_name = "TIME")]
    #[arg(value_parser = |text: &str| optional(text, duration_ms).map(Setting::DefaultTtlMs))]
    default_ttl: Option<Setting>,
    /// The size of keys and values from which on nothing is added, such as 10GiB.
    #[arg(long, value_name = "SIZE")]
    #[arg(value_parser = |text: &str| optional(text, size).map(Setting::BytesMax))]
    size_limit: Option<Setting>,
    /// Eventual: the copies of each key; 3 at first.
    #[arg(long, value_name = "N")]
    pub(crate) replicas: Option<u64>,
    /// Eventual: the nodes that have a write on disk before it is answered; 1 at first.
    #[arg(long, value_name = "W")]
    write: Option<u64>,
    /// Eventual: the nodes that a read asks; 1 at first.
    #[arg(long, value_name = "R")]
    read: Option<u64>,
}

impl KeyspaceArgs {
    /// The settings that were given.
    pub(crate) fn settings(&self) -> Vec<Setting> {
        let count =
            |kind: fn(Option<u64>) -> Setting, count: Option<u64>| count.map(|it| kind(Some(it)));
        let counts = [
            count(Setting::Replicas, self.replicas),
            count(Setting::Write, self.write),
            count(Setting::Read, self.read),
        ];
        [self.retention, self.default_ttl, self.size_limit]
            .into_iter()
            .chain(counts)
            .flatten()
            .collect()
    }
}

fn optional(text: &str, parse: fn(&str) -> Result<u64, String>) -> Result<Option<u64>, String> {
    (text != "none").then(|| parse(text)).transpose()
}

fn size(text: &str) -> Result<u64, String> {
    text.parse::<ByteSize>()
        .map(|size| size.0)
        .map_err(|_| "expected a size such as 500MB or 10GiB".to_owned())
}
