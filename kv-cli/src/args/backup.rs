//! Arguments of backup and restore.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// The place of a new backup, or a command about old ones.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct BackupArgs {
    /// Destination: a directory for incremental backups, a new .kvb file for a full backup, or - to
    /// write a full backup to standard output.
    #[arg(value_name = "DIR|FILE", required = true)]
    pub(crate) path: Option<PathBuf>,
    /// Take a full backup that does not depend on earlier ones.
    #[arg(long)]
    pub(crate) full: bool,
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
        /// Backup file, backup directory, or - for standard input.
        #[arg(value_name = "DIR|FILE")]
        path: PathBuf,
    },
}

/// A backup, and the place for its keys.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Backup file, backup directory (restores the latest backup), or - for standard input.
    #[arg(value_name = "DIR|FILE")]
    pub(crate) path: PathBuf,
    /// Restore only this keyspace.
    #[arg(long, value_name = "NAME")]
    pub(crate) only: Option<String>,
    /// Restore the keyspace under this name.
    #[arg(long, value_name = "NAME")]
    pub(crate) into: Option<String>,
    /// Record the finished restore in the cluster, and do nothing if one is recorded. For jobs that run repeatedly.
    #[arg(long, conflicts_with_all = ["only", "into"])]
    pub(crate) once: bool,
    /// Finish an interrupted restore of the same backup. Writes the whole backup again, overwriting
    /// existing keys.
    #[arg(long)]
    pub(crate) resume: bool,
    /// Restore even if this cluster gives somebody permissions that they did not have when the backup was taken.
    #[arg(long)]
    pub(crate) allow_wider_access: bool,
}
