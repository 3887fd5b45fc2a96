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
    /// Turns the feed on, or replaces its settings.
    #[command(after_help = "Example: kv feed on --retention 24h")]
    On {
        /// How long a watch can be away without a gap.
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = duration_ms)]
        retention: u64,
        /// Leave the values out, which spares a second copy of each.
        #[arg(long)]
        keys_only: bool,
    },
    /// Turns it off; its watches end with an error.
    #[command(after_help = "Example: kv feed off")]
    Off,
    /// Prints its settings; exit code 1 if it is off.
    #[command(after_help = "Example: kv feed status")]
    Status,
}

/// The keys of a watch, and its beginning.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("keys").required(true).args(["key", "prefix"])))]
#[command(group(ArgGroup::new("start").args(["after", "cursor", "snapshot"])))]
pub(crate) struct WatchArgs {
    /// One key.
    pub(crate) key: Option<OsString>,
    /// All keys that begin so; '' for the whole keyspace.
    #[arg(long)]
    pub(crate) prefix: Option<OsString>,
    /// Begin behind this version instead of now.
    #[arg(long, value_name = "VERSION", value_parser = timestamp)]
    pub(crate) after: Option<Timestamp>,
    /// Begin behind a cursor that --output json has printed.
    #[arg(long)]
    pub(crate) cursor: Option<Cursor>,
    /// Begin with the keys as they are now.
    #[arg(long)]
    pub(crate) snapshot: bool,
    /// Keep the cursor in a file, and go on from there if it exists. After a kill some changes may come again.
    #[arg(long, value_name = "FILE")]
    pub(crate) cursor_file: Option<PathBuf>,
    /// End after so many commits; with 0, behind the snapshot.
    #[arg(long)]
    pub(crate) count: Option<u64>,
    /// Also print marks of progress.
    #[arg(long)]
    pub(crate) progress: bool,
    /// Run this for each change instead of printing it, with KV_KEY, KV_CHANGE and KV_VERSION, and the value as its
    /// input. The watch ends if it fails.
    #[arg(last = true)]
    pub(crate) command: Vec<OsString>,
}

/// A command about leases.
#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Makes a lease, and prints its id.
    #[command(after_help = "Example: kv lease grant 30s")]
    Grant {
        /// The time for which it lasts after each renewal.
        #[arg(value_name = "TIME", value_parser = duration_ms)]
        ttl: u64,
    },
    /// Lets its time begin anew.
    #[command(after_help = "Example: kv lease renew 0-9f86d081884c7d65 --keep")]
    Renew {
        /// The lease.
        id: LeaseId,
        /// Go on renewing; exit code 1 when it is lost.
        #[arg(long)]
        keep: bool,
    },
    /// Prints its time and its keys.
    #[command(after_help = "Example: kv lease show 0-9f86d081884c7d65")]
    Show {
        /// The lease.
        id: LeaseId,
    },
    /// Ends it with its keys and locks; exit code 1 if it had ended before.
    #[command(after_help = "Example: kv lease revoke 0-9f86d081884c7d65")]
    Revoke {
        /// The lease.
        id: LeaseId,
    },
}

/// A lock, and the work under it.
#[derive(Debug, Args)]
pub(crate) struct LockArgs {
    /// The name, which has the keyspace and the rights of a key.
    pub(crate) name: OsString,
    /// The time after which the lock is free if this process dies.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration_ms)]
    pub(crate) ttl: u64,
    /// Give up after this time, with exit code 5.
    #[arg(long, value_name = "TIME", value_parser = duration_ms)]
    pub(crate) wait: Option<u64>,
    /// Run this under the lock, with KV_GUARD and KV_LOCK_TOKEN, and end with its exit code, or 4 if the lock is lost.
    /// Without it: print the token, and hold the lock until a signal comes.
    #[arg(last = true)]
    pub(crate) command: Vec<OsString>,
}

/// An election.
#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    #[command(flatten)]
    pub(crate) lock: LockArgs,
    /// Stand with this value, such as an address. Without it: print the leader; exit code 1 if there is none.
    #[arg(long = "as", value_name = "VALUE")]
    pub(crate) value: Option<OsString>,
    /// Go on printing each new leader.
    #[arg(long, conflicts_with = "value")]
    pub(crate) follow: bool,
}

/// The lock under which a write is made.
#[derive(Clone, Debug)]
pub(crate) struct Guard {
    pub(crate) name: String,
    pub(crate) token: Timestamp,
}

impl std::str::FromStr for Guard {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, token) =
            text.rsplit_once(':').ok_or("a guard is NAME:TOKEN, as 'kv lock' sets KV_GUARD")?;
        Ok(Self { name: name.to_owned(), token: timestamp(token)? })
    }
}
