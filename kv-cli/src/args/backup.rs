//! Arguments of backup and restore.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};

use crate::at::At;

/// The place of a new backup, or a command about old ones.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct BackupArgs {
    /// Destination: a directory for incremental backups, a new .kvb file for a full backup, or - to
    /// write a full backup to standard output. Directories and files can be s3://BUCKET/PREFIX URLs.
    #[arg(value_name = "DIR|FILE|URL", required = true)]
    pub(crate) path: Option<PathBuf>,
    /// Take a full backup that does not depend on earlier ones.
    #[arg(long)]
    pub(crate) full: bool,
    /// Take a full backup of the keys as of this age, time or version, within the retention period.
    #[arg(long, value_name = "WHEN")]
    pub(crate) at: Option<At>,
    /// Leave out this eventual keyspace, for example because its only replica is down. Can be repeated. Not allowed
    /// with a directory.
    #[arg(long, value_name = "KEYSPACE")]
    pub(crate) exclude: Vec<String>,
    /// Save these keyspaces although they are being restored; @standby allows a backup of a standby. Not allowed with a
    /// directory.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    pub(crate) allow_incomplete: Vec<String>,
    #[command(subcommand)]
    pub(crate) command: Option<BackupCommand>,
}

/// A command about backups.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Check that backups can be restored, without connecting to a cluster.
    ///
    /// Exits with 1 if any backup is corrupt or incomplete.
    #[command(after_help = "Example: kv backup verify backups")]
    Verify {
        /// Backup file, backup directory, s3:// URL, or - for standard input.
        #[arg(value_name = "DIR|FILE|URL")]
        path: PathBuf,
        /// Accept a backup that lacks these keyspaces or a part of them; @standby accepts one of a standby.
        #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
        allow_incomplete: Vec<String>,
    },
}

/// A backup, and the place for its keys.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Backup file, backup directory (restores the latest restore point), s3:// URL, or - for standard input.
    /// With --source-lost you can omit it, if the backups are lost too.
    #[arg(value_name = "DIR|FILE|URL", required_unless_present_any = ["source_lost", "abandon"])]
    pub(crate) path: Option<PathBuf>,
    /// Restore the last restore point at or before this time, age or version, such as 2030-01-31T12:00:00Z or 2h.
    #[arg(long, value_name = "WHEN")]
    pub(crate) at: Option<At>,
    /// Make this cluster a standby: keep applying a continuous backup until it is promoted. Can be restarted.
    #[arg(long, conflicts_with_all = ["at", "only", "into", "once", "promote"])]
    pub(crate) follow: bool,
    /// Cut over to this standby, after you have stopped the writers: wait for the source's last changes, then
    /// restore indexes, settings and users.
    #[arg(long, conflicts_with_all = ["only", "into", "once"])]
    pub(crate) promote: bool,
    /// Promote without waiting for the source, and lose the writes that it has not backed up.
    #[arg(long, requires = "promote")]
    pub(crate) source_lost: bool,
    /// Promote a standby that cannot be reloaded, although it may have accepted writes of clients under 0.4.0.
    #[arg(long, requires = "source_lost")]
    pub(crate) allow_stray_writes: bool,
    /// Restore only this keyspace.
    #[arg(long, value_name = "NAME")]
    pub(crate) only: Option<String>,
    /// Restore the keyspace under this name.
    #[arg(long, value_name = "NAME")]
    pub(crate) into: Option<String>,
    /// Record the finished restore in the cluster, and do nothing if one is recorded. For jobs that run repeatedly.
    #[arg(long, conflicts_with_all = ["only", "into"])]
    pub(crate) once: bool,
    /// Finish an interrupted restore. Writes the whole backup again, provided that the keyspaces hold no data of
    /// other clients.
    #[arg(long)]
    pub(crate) resume: bool,
    /// Replace existing keys with those of the backup, even if they are newer. Keys that it lacks stay.
    #[arg(long, requires = "resume", conflicts_with_all = ["follow", "promote"])]
    pub(crate) overwrite: bool,
    /// Cancel an unfinished restore or a standby, and let clients write again. The keys stay, and may be incomplete.
    #[arg(long, conflicts_with_all = ["path", "at", "follow", "promote", "only", "into", "once", "resume"])]
    pub(crate) abandon: bool,
    /// Restore even if this cluster gives somebody permissions that they did not have when the backup was taken.
    #[arg(long)]
    pub(crate) allow_wider_access: bool,
    /// Restore a backup that lacks these keyspaces or a part of them; @standby accepts one of a standby.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    pub(crate) allow_incomplete: Vec<String>,
    /// How far the source's cluster time was behind the clocks, for a backup that 0.4.0 or earlier took after an
    /// outage. Without it, keys that had a TTL then may count as expired.
    #[arg(long, value_name = "TIME", value_parser = crate::values::duration_ms)]
    pub(crate) source_lag: Option<u64>,
    /// Restore even if the backup is dated more than 30 seconds in the future. Cluster time then jumps there, and runs
    /// at half speed until the clocks have caught up.
    #[arg(long, conflicts_with_all = ["only", "into"])]
    pub(crate) force: bool,
}

impl RestoreArgs {
    /// The location of the backups; empty if there is none.
    pub(crate) fn location(&self) -> &Path {
        self.path.as_deref().unwrap_or_else(|| Path::new(""))
    }
}

/// The keys to bring back.
#[derive(Debug, Args)]
pub(crate) struct UndeleteArgs {
    /// Restore the keys with this prefix; '' means the whole keyspace.
    #[arg(long)]
    pub(crate) prefix: OsString,
    /// When the keys still existed: an age such as 5m, a time such as 2030-01-31T12:00:00Z, or a version.
    #[arg(long, value_name = "WHEN")]
    pub(crate) at: At,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub(crate) yes: bool,
}
