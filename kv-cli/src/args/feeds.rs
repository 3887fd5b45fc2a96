//! Arguments of feeds, watches, leases, locks and elections.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use kv_client::Timestamp;
use kv_client::feeds::Cursor;
use kv_client::leases::LeaseId;

use super::many::timestamp;
use crate::values::duration_ms;

/// A command about the feed of a keyspace.
#[derive(Debug, Subcommand)]
pub(crate) enum FeedCommand {
    /// Enable the change feed, or change the settings that you specify.
    #[command(after_help = "Example: kv feed on --retention 24h")]
    On {
        /// How long to retain changes. A watch can resume within this time without missing any.
        /// Default for a new feed: 1h.
        #[arg(long, value_name = "TIME", value_parser = duration_ms)]
        retention: Option<u64>,
        /// Record keys without their values, to avoid storing each value twice.
        #[arg(long)]
        keys_only: bool,
        /// Record values too. This is the default for a new feed.
        #[arg(long, conflicts_with = "keys_only")]
        values: bool,
    },
    /// Disable the change feed. Running watches fail with an error.
    #[command(after_help = "Example: kv feed off")]
    Off,
    /// Show the change feed's settings. Exits with 1 if it is disabled.
    #[command(after_help = "Example: kv feed status")]
    Status,
}

/// The keys of a watch, and its beginning.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("keys").required(true).args(["key", "prefix"])))]
#[command(group(ArgGroup::new("start").args(["after", "cursor", "snapshot"])))]
pub(crate) struct WatchArgs {
    /// Key to watch.
    pub(crate) key: Option<OsString>,
    /// Watch all keys with this prefix. Use '' for the whole keyspace.
    #[arg(long)]
    pub(crate) prefix: Option<OsString>,
    /// Start after this version. Default: now.
    #[arg(long, value_name = "VERSION", value_parser = timestamp)]
    pub(crate) after: Option<Timestamp>,
    /// Resume after a cursor printed by --output json.
    #[arg(long)]
    pub(crate) cursor: Option<Cursor>,
    /// Print a snapshot of the current keys before streaming changes.
    #[arg(long)]
    pub(crate) snapshot: bool,
    /// Save the cursor in this file, and resume from it if it exists. After a crash or power
    /// loss, some changes may be delivered again.
    #[arg(long, value_name = "FILE")]
    pub(crate) cursor_file: Option<PathBuf>,
    /// Exit after this many commits. With 0, exit after the snapshot.
    #[arg(long)]
    pub(crate) count: Option<u64>,
    /// Also print progress notifications.
    #[arg(long)]
    pub(crate) progress: bool,
    /// Command to run for each change instead of printing it. It receives KV_KEY, KV_CHANGE and
    /// KV_VERSION in its environment and the value on standard input. The watch stops if the
    /// command fails.
    #[arg(last = true)]
    pub(crate) command: Vec<OsString>,
}

/// A command about leases.
#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Create a lease and print its ID.
    #[command(after_help = "Example: kv lease grant 30s")]
    Grant {
        /// How long the lease lasts after each renewal.
        #[arg(value_name = "TIME", value_parser = duration_ms)]
        ttl: u64,
    },
    /// Renew a lease, resetting its TTL.
    #[command(after_help = "Example: kv lease renew 0-9f86d081884c7d65 --keep")]
    Renew {
        /// Lease ID.
        id: LeaseId,
        /// Keep renewing the lease. Exits with 1 if it is lost.
        #[arg(long)]
        keep: bool,
    },
    /// List all leases with their remaining TTL.
    ///
    /// Requires read access to the kv.system keyspace.
    #[command(after_help = "Example: kv lease list")]
    List,
    /// Show a lease's TTL and attached keys.
    #[command(after_help = "Example: kv lease show 0-9f86d081884c7d65")]
    Show {
        /// Lease ID.
        id: LeaseId,
    },
    /// Revoke a lease, deleting its keys and releasing its locks.
    ///
    /// Exits with 1 if the lease has already expired or been revoked.
    #[command(after_help = "Example: kv lease revoke 0-9f86d081884c7d65")]
    Revoke {
        /// Lease ID.
        id: LeaseId,
    },
}

/// A lock, and the work under it.
#[derive(Debug, Args)]
pub(crate) struct LockArgs {
    /// Name of the lock or election. Keyspaces and permissions apply to it as they do to a key.
    pub(crate) name: OsString,
    /// Release the lock after this duration if this process dies.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration_ms)]
    pub(crate) ttl: u64,
    /// Exit with 5 if another client still holds the lock after this duration. Use 0 to try once
    /// without waiting.
    #[arg(long, value_name = "TIME", value_parser = wait_ms)]
    pub(crate) wait: Option<u64>,
    /// Also stop the command's processes that have left its process group or session, such as daemons, before the lock
    /// is released. Linux only.
    #[arg(long, requires = "command")]
    pub(crate) kill_descendants: bool,
    /// Command to run while holding the lock, with KV_GUARD and KV_LOCK_TOKEN in its environment.
    /// kv exits with the command's exit code, or with 4 if the lock is lost. Without a command, kv
    /// prints the fencing token and holds the lock until it receives a signal.
    #[arg(last = true)]
    pub(crate) command: Vec<OsString>,
}

fn wait_ms(text: &str) -> Result<u64, String> {
    let is_zero: bool =
        text == "0" || humantime::parse_duration(text).is_ok_and(|time| time.is_zero());
    if is_zero { Ok(0) } else { duration_ms(text) }
}

/// An election.
#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    #[command(flatten)]
    pub(crate) lock: LockArgs,
    /// Campaign with this value, such as your address. Without this option, print the current
    /// leader, or exit with 1 if there is none.
    #[arg(long = "as", value_name = "VALUE")]
    pub(crate) value: Option<OsString>,
    /// Keep running and print each new leader.
    #[arg(long, conflicts_with = "value")]
    pub(crate) follow: bool,
}

/// The option that fences any write.
#[derive(Debug, Args)]
pub(crate) struct Fencing {
    /// Write only if the lock is still held with this fencing token. Otherwise, exit with 1.
    #[arg(long, global = true, display_order = 100, value_name = "NAME:TOKEN")]
    pub(crate) guard: Option<Guard>,
}

/// The lock under which a write is made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Guard {
    pub(crate) name: String,
    pub(crate) token: Timestamp,
}

impl std::str::FromStr for Guard {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, token) = text
            .rsplit_once(':')
            .ok_or("expected NAME:TOKEN, which 'kv lock' provides in KV_GUARD")?;
        Ok(Self { name: name.to_owned(), token: timestamp(token)? })
    }
}
