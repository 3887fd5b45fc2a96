//! Arguments of `kv keyspace`.

use bytesize::ByteSize;
use clap::{Args, Subcommand};
use kv_client::Setting;

use crate::values::duration_ms;

/// A command about keyspaces.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyspaceCommand {
    /// Create a keyspace.
    #[command(after_help = "Example: kv keyspace create sessions --default-ttl 30m")]
    Create {
        #[command(flatten)]
        args: KeyspaceArgs,
        /// Use eventual consistency: any node accepts writes, even without a majority. Reads may be
        /// stale, and transactions are not supported.
        #[arg(long)]
        eventual: bool,
        /// Keep concurrent writes as siblings, instead of letting the last write win.
        #[arg(long, requires = "eventual")]
        siblings: bool,
    },
    /// Show whether the replicas of an eventual keyspace have converged.
    ///
    /// Exits with 1 unless all replicas are equal.
    #[command(after_help = "Example: kv keyspace status carts")]
    Status {
        /// Keyspace name.
        name: String,
    },
    /// List named keyspaces with their sizes and settings.
    #[command(after_help = "Example: kv keyspace list")]
    List,
    /// Change a keyspace's settings.
    ///
    /// Pass 'none' to clear a setting. Existing keys keep their TTLs. The keyspace 'default' takes only
    /// --retention.
    #[command(after_help = "Example: kv keyspace alter sessions --default-ttl 1h")]
    Alter(KeyspaceArgs),
    /// Drop a keyspace and all its keys.
    ///
    /// On a terminal, you are asked to confirm. You can reuse the name immediately. Disk space is
    /// reclaimed after the keyspace's retention period.
    #[command(after_help = "Example: kv keyspace drop sessions")]
    Drop {
        /// Keyspace name.
        name: String,
        /// Reclaim the disk space immediately. This cannot be undone. If no keyspace has this name
        /// any more, this purges the dropped ones. To purge a dropped keyspace whose name is in use
        /// again, first undrop it under another name.
        #[arg(long)]
        purge: bool,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
    /// Recover a dropped keyspace within its retention period.
    ///
    /// If several dropped keyspaces had this name, the most recent one is recovered.
    #[command(after_help = "Example: kv keyspace undrop sessions --as old-sessions")]
    Undrop {
        /// Name of the dropped keyspace.
        name: String,
        /// Recover it under this name, for example if the old name is in use.
        #[arg(long = "as", value_name = "NAME")]
        new_name: Option<String>,
    },
}

/// A keyspace with settings.
#[derive(Debug, Args)]
pub(crate) struct KeyspaceArgs {
    /// Name: up to 64 letters, digits, '-', '_' and '.'.
    pub(crate) name: String,
    /// How long old versions remain readable, such as 1h. Default: the nodes' --retention.
    #[arg(long, value_name = "TIME")]
    #[arg(value_parser = |text: &str| optional(text, duration_ms).map(Setting::RetentionMs))]
    retention: Option<Setting>,
    /// TTL for new values written without one, such as 30m.
    #[arg(long, value_name = "TIME")]
    #[arg(value_parser = |text: &str| optional(text, duration_ms).map(Setting::DefaultTtlMs))]
    default_ttl: Option<Setting>,
    /// Reject writes that add data once keys and values reach this total size, such as 10GiB.
    #[arg(long, value_name = "SIZE")]
    #[arg(value_parser = |text: &str| optional(text, size).map(Setting::BytesMax))]
    size_limit: Option<Setting>,
    /// Replication factor (N) of an eventual keyspace. Initially 3.
    #[arg(long, value_name = "N")]
    pub(crate) replicas: Option<u64>,
    /// Write quorum (W) of an eventual keyspace: how many nodes must have a write on disk before it
    /// is acknowledged. Initially 1.
    #[arg(long, value_name = "W")]
    write: Option<u64>,
    /// Read quorum (R) of an eventual keyspace: how many nodes a read queries. Initially 1.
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
