//! Runs the [schedule](kv_transfer::Scheduler) of backups, as a client of its own node.

use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use kv_client::{Client, blocking};
use kv_transfer::{Cluster, Schedule, Scheduler, Sizes};
use kv_types::access::Caller;

use crate::config::settings::Settings;
use crate::security::Security;

/// The time between two restore points of continuous backup. With the upload, they are at most ten seconds old.
const CHANGES_INTERVAL: Duration = Duration::from_secs(5);

/// The options of scheduled backups.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct BackupArgs {
    /// Take scheduled backups to s3://BUCKET/PREFIX, or to a directory that all nodes share. Set it on every node;
    /// one of them runs the backups. S3 settings come from the AWS_* environment variables. Default: disabled.
    #[arg(long, value_name = "URL|DIR")]
    backup_to: Option<PathBuf>,
    /// Time between full backups, such as 6h.
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = period, requires = "backup_to")]
    backup_every: Duration,
    /// Number of scheduled full backups to keep. Older ones are deleted; manual backups are not.
    #[arg(long, value_name = "COUNT", default_value_t = 7, requires = "backup_to")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1_000))]
    backup_keep: u16,
    /// Also save all changes every five seconds, for point-in-time restore and standby clusters.
    #[arg(long, requires = "backup_to")]
    backup_continuous: bool,
    /// Save only the changed elements of large values in change files. With false, they are saved whole.
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
    backup_patches: bool,
}

fn period(text: &str) -> Result<Duration, &'static str> {
    let period: Option<Duration> = humantime::parse_duration(text).ok();
    period
        .filter(|it| (1..=365 * 86_400).contains(&it.as_secs()))
        .ok_or("expected a duration from 1s to 365d, such as 6h")
}

impl BackupArgs {
    /// Checks what needs no network. A node must start even while the bucket is down.
    pub(crate) fn schedule(&self, data_dir: &Path, mistakes: &mut Vec<String>) -> Option<Schedule> {
        let directory: PathBuf = self.backup_to.clone()?;
        mistakes
            .extend(kv_bucket::open(&directory).err().map(|error| format!("--backup-to: {error}")));
        let is_inside: bool = absolute(&directory)
            .is_ok_and(|it| absolute(data_dir).is_ok_and(|data| it.starts_with(data)));
        if directory.as_os_str() == "-"
            || directory.extension().is_some_and(|it| it == kv_transfer::EXTENSION)
            || (is_inside && !kv_bucket::is_url(&directory))
        {
            mistakes.push(
                "--backup-to must name a directory outside of --data-dir, or an S3 prefix".into(),
            );
        }
        let continuous: Option<Duration> = self.backup_continuous.then_some(CHANGES_INTERVAL);
        let mut schedule =
            Schedule::new(directory, self.backup_every, self.backup_keep.into(), continuous);
        schedule.clock = std::time::SystemTime::now;
        schedule.writes_patches = self.backup_patches;
        Some(schedule)
    }
}

/// Starts the threads, which end with the process. An upload that is cut off then never becomes visible.
pub(crate) fn start(
    settings: &Settings,
    security: &Security,
    is_rolled_back: bool,
) -> io::Result<Option<Arc<Scheduler<Client>>>> {
    let Some(mut schedule) = settings.backups.clone() else { return Ok(None) };
    schedule.is_rolled_back = is_rolled_back;
    schedule.member = Some(settings.address.clone());
    let client =
        blocking::Client::connect_with(vec![settings.address.0.clone()], security.client_options());
    let client: blocking::Client = client.map_err(io::Error::other)?;
    let cluster = Cluster { store: client.store().calling_as(Caller::Upkeep), sizes: Sizes::USUAL };
    let log = |event: Result<&str, &str>| match event {
        Ok(text) => tracing::info!("{text}"),
        Err(text) => tracing::warn!("a scheduled backup failed and will be retried: {text}"),
    };
    let scheduler =
        Arc::new(Scheduler::new(cluster, kv_bucket::open(&schedule.directory)?, schedule, log));
    let spawn = |name: &str, run: fn(&blocking::Client, &Scheduler<Client>)| {
        let (client, scheduler) = (client.clone(), Arc::clone(&scheduler));
        thread::Builder::new().name(name.into()).spawn(move || run(&client, &scheduler))
    };
    spawn("backup-lock", |client, scheduler| client.wait(scheduler.run_election()))?;
    spawn("backup-full", |client, scheduler| client.wait(scheduler.run_full_backups()))?;
    spawn("backup-changes", |client, scheduler| client.wait(scheduler.run_change_files()))?;
    Ok(Some(scheduler))
}
