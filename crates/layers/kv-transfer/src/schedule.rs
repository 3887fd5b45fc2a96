//! Backups that a cluster takes by itself.
//!
//! The configured nodes compete for a lock, and its holder is the *runner*. The lock only avoids duplicate work: the
//! listing of the directory is the only state, files are never changed, and so two runners at once do no harm.
//!
//! A node runs three loops. Storage calls block, so each needs its own thread: a slow full backup must delay neither
//! the change files nor the renewal of the lock.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use kv_router::Call;
use kv_task::catalog::{self, Hold};
use kv_task::{Handle, answer, race};
use kv_types::id::{ClusterId, Timestamp};
use kv_types::observe::BackupStatus;
use kv_types::op::Key;
use kv_types::time::Instant;
use kv_types::{lease, planted};
use kv_watch::Leases;

use crate::Error;
use crate::chain::{Chain, Shelf};
use crate::cluster::Cluster;
use crate::continuous::{ChangeFile, capture, enable_feeds};
use crate::file::{Flaw, Header, Storage, Upload};
use crate::take::{Backup, describe};

/// The TTL of the runner's lease. Another node takes over that long after it has died.
const LEASE: Duration = Duration::from_secs(5);
/// How often a loop checks whether it has work.
const TICK: Duration = Duration::from_millis(250);
/// How often the runner checks that nobody has deleted a file that the newest restore point needs.
const AUDIT_INTERVAL: Duration = Duration::from_secs(30);
/// A smaller lag of cluster time is ordinary clock skew, and is not recorded.
const LAG_MS_MIN: u64 = 500;
/// The longest pause between two attempts.
const RETRY_MAX: Duration = Duration::from_secs(300);
/// The failures in a row after which the runner lets another node try, which may reach the storage.
const FAILURES_MAX: u32 = 8;

/// When backups are taken, and where.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Schedule {
    /// The directory or URL.
    pub directory: PathBuf,
    /// The time between two full backups.
    pub every: Duration,
    /// The number of full backups to keep.
    pub keep: usize,
    /// The time between two change files; none without continuous backup.
    pub continuous: Option<Duration>,
    /// The wall clock, against which change files record the lag of cluster time.
    pub clock: fn() -> SystemTime,
}

impl Schedule {
    /// A schedule that keeps at least one backup.
    pub fn new(
        directory: PathBuf,
        every: Duration,
        keep: usize,
        continuous: Option<Duration>,
    ) -> Self {
        Self { directory, every, keep: keep.max(1), continuous, clock: || SystemTime::UNIX_EPOCH }
    }
}

#[derive(Clone, Copy)]
enum Job {
    Lock,
    Full,
    Changes,
}

#[derive(Default)]
struct State {
    /// The fencing token while this node is the runner.
    token: Option<Timestamp>,
    /// The wall time of the newest restore point.
    newest_ms: Option<u64>,
    progress_keys: Option<u64>,
    /// For each [`Job`], the number of failures in a row, and the last one.
    failures: [(u32, Option<String>); 3],
}

/// One node's part in the schedule.
pub struct Scheduler<S> {
    cluster: Cluster<S>,
    storage: Arc<dyn Storage>,
    schedule: Schedule,
    /// Receives a line for each full backup and each new error.
    log: fn(Result<&str, &str>),
    state: Mutex<State>,
}

impl<S: Handle> Scheduler<S> {
    /// Does nothing until its loops are run.
    pub fn new(
        cluster: Cluster<S>,
        storage: Arc<dyn Storage>,
        schedule: Schedule,
        log: fn(Result<&str, &str>),
    ) -> Self {
        Self { cluster, storage, schedule, log, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The state for reports and metrics.
    pub fn status(&self) -> BackupStatus {
        let (state, mut status) = (self.state(), BackupStatus::default());
        status.interval_ms =
            self.schedule.continuous.unwrap_or(self.schedule.every).as_millis() as u64;
        if state.token.is_some() {
            (status.is_runner, status.progress_keys) = (true, state.progress_keys);
            status.newest_ms = state.newest_ms;
            status.error = state.failures.iter().find_map(|(_, error)| error.clone());
        }
        status
    }

    /// The loop that competes for the lock.
    pub async fn run_election(&self) {
        loop {
            let result = self.hold_lock().await.map(|()| TICK).map_err(Error::Store);
            self.cluster.store.sleep(self.note(Job::Lock, result).min(LEASE)).await;
        }
    }

    /// The loop that takes and prunes full backups.
    pub async fn run_full_backups(&self) {
        loop {
            self.wait_while(None, RETRY_MAX).await;
            let Some(token) = self.state().token else { continue };
            let result = self.back_up_if_due().await;
            self.state().progress_keys = None;
            self.wait_while(Some(token), self.note(Job::Full, result).min(self.schedule.every))
                .await;
        }
    }

    /// The loop that writes change files.
    pub async fn run_change_files(&self) {
        let Some(interval) = self.schedule.continuous else { return };
        // The last file of this runner. After a failure or another runner, only the listing can be trusted.
        let mut last: Option<(Timestamp, Header)> = None;
        loop {
            self.wait_while(None, RETRY_MAX).await;
            let Some(token) = self.state().token else { continue };
            let began: Instant = self.cluster.store.now();
            let previous: Option<Header> =
                last.take().filter(|(of, _)| *of == token).map(|(_, header)| header);
            let result = self.save_changes(previous).await.map(|header| {
                last = header.map(|header| (token, header));
                (began + interval).saturating_since(self.cluster.store.now())
            });
            self.wait_while(Some(token), self.note(Job::Changes, result).min(interval)).await;
        }
    }

    async fn wait_while(&self, token: Option<Timestamp>, time: Duration) {
        let (store, end): (&S, Instant) = (&self.cluster.store, self.cluster.store.now() + time);
        while self.state().token == token && store.now() < end {
            store.sleep(TICK.min(end.saturating_since(store.now()))).await;
        }
    }

    /// Records the result of an attempt, and returns the pause before the next one.
    fn note(&self, job: Job, result: Result<Duration, Error<S::Error>>) -> Duration {
        let (count, last) = &mut self.state().failures[job as usize];
        let text: String = match result {
            Ok(pause) => {
                (*count, *last) = (0, None);
                return pause;
            }
            Err(Error::Store(error) | Error::Key(_, error)) => error.to_string(),
            Err(Error::Flaw(Flaw(text)) | Error::Refused(text, _)) => text,
            Err(Error::Output(error)) => Flaw::of(&self.schedule.directory, error).0,
            Err(Error::NotFollowed | Error::Fenced) => "some shards are unavailable".into(),
        };
        *count = count.saturating_add(1);
        // The lock is unavailable for a moment whenever a cluster starts.
        if count.is_power_of_two() && (*count > 4 || !matches!(job, Job::Lock)) {
            (self.log)(Err(&text));
        }
        *last = Some(text);
        RETRY_MAX.min(TICK * (1 << (*count).min(16)))
    }

    async fn hold_lock(&self) -> Result<(), S::Error> {
        let store: &S = &self.cluster.store;
        let leases: Leases<S> = Leases::open(store.clone()).await?;
        // Only administrators can take a lock in this keyspace.
        let name = Key {
            keyspace: catalog::keyspaces(store).await?.catalog.named(lease::KEYSPACE)?.id,
            bytes: "backup".into(),
        };
        let (since, lease) = (store.now(), leases.grant(store.draw(), LEASE).await?);
        let hold = async {
            let place = leases.enter(&name, lease, Bytes::new()).await?;
            leases.wait_for_turn(&place).await?;
            self.state().failures = Default::default();
            self.state().token = Some(place.token);
            while self.state().failures.iter().all(|(count, _)| *count < FAILURES_MAX) {
                store.sleep(TICK).await;
            }
            Ok(())
        };
        let lost = async {
            leases.keep(lease, LEASE, since).await;
            Ok(())
        };
        let result: Result<(), S::Error> = race(lost, hold).await;
        self.state().token = None;
        // If this fails, the lease expires.
        _ = leases.revoke(lease).await;
        result
    }

    /// This cluster's id, and its readable backups.
    async fn shelf(&self) -> Result<(ClusterId, Shelf), Error<S::Error>> {
        let id: ClusterId = answer::map(self.cluster.store.call(Call::Map).await?).map.cluster;
        let mut shelf: Shelf = Shelf::of(&*self.storage, &self.schedule.directory)?;
        // An empty replacement cluster with the old settings must not prune the backups that are about to save it.
        if shelf.backups.iter().any(|(_, header)| header.cluster != id) {
            let what: &str =
                "it contains backups of another cluster; give this one its own --backup-to";
            return Err(Flaw::of(&self.schedule.directory, what).into());
        }
        match shelf.flaws.pop().filter(|_| shelf.backups.is_empty()) {
            Some(flaw) => Err(flaw.into()),
            None => Ok((id, shelf)),
        }
    }

    fn reach(&self, wall_ms: u64) {
        let newest_ms = &mut self.state().newest_ms;
        *newest_ms = Some(wall_ms).max(*newest_ms);
    }

    /// Returns the time until the next check.
    async fn back_up_if_due(&self) -> Result<Duration, Error<S::Error>> {
        let (id, shelf) = self.shelf().await?;
        if let Some((_, newest)) = shelf.backups.iter().rfind(|(_, header)| header.base.is_none()) {
            self.reach(newest.wall_ms());
            let now: Timestamp = catalog::timestamp(&self.cluster.store).await?;
            let pause: Duration = self.schedule.every.saturating_sub(Duration::from_millis(
                now.millis().saturating_sub(newest.at.millis()),
            ));
            if !pause.is_zero() && !self.has_gap(newest.at)? {
                return Ok(pause.min(AUDIT_INTERVAL));
            }
        }
        if self.schedule.continuous.is_some() {
            enable_feeds(&self.cluster.store).await?;
        }
        let (mut backup, _) = Backup::begin(&self.cluster, id).await?;
        let result = self.save_full(&mut backup).await;
        backup.end().await;
        self.prune(&shelf, result?)?;
        Ok(TICK)
    }

    /// Returns whether a change file after a full backup is missing, which makes all later ones useless.
    fn has_gap(&self, full: Timestamp) -> Result<bool, Flaw> {
        let listed: Vec<ChangeFile> =
            ChangeFile::list(&*self.storage, &self.schedule.directory, full)?;
        Ok(ChangeFile::reachable(&listed, full).last() != listed.last())
    }

    async fn save_full(&self, backup: &mut Backup<'_, S>) -> Result<Timestamp, Error<S::Error>> {
        let attempt = backup.attempt(&*self.storage, None).await?;
        let (path, at) =
            (self.schedule.directory.join(attempt.header.file_name()), attempt.header.at);
        let mut upload: Box<dyn Upload> = self.storage.create(&path).map_err(Error::Output)?;
        let on_listed = |count: u64| *self.state().progress_keys.get_or_insert(0) += count;
        let wall_ms = attempt.header.wall_ms();
        let [key_count, ..] = attempt.save(&mut upload, on_listed).await?;
        self.publish(upload, &path, || Chain::open(&*self.storage, &path)?.verify())?;
        self.reach(wall_ms);
        (self.log)(Ok(&format!("backed up {key_count} keys to {}", path.display())));
        Ok(at)
    }

    /// Finishes a file and reads it back. One that cannot be verified must not look like a backup.
    fn publish(
        &self,
        upload: Box<dyn Upload>,
        path: &Path,
        verify: impl Fn() -> Result<(), Flaw>,
    ) -> Result<(), Flaw> {
        upload.finish().map_err(|error| Flaw::of(path, error))?;
        planted!(UnverifiedBackupKept, return Ok(()));
        verify().inspect_err(|_| _ = self.storage.delete(path))
    }

    /// Deletes the `earlier` backups that a verified one makes unnecessary, and their change files.
    fn prune(&self, earlier: &Shelf, verified: Timestamp) -> Result<(), Flaw> {
        let Schedule { directory, every, keep, .. } = &self.schedule;
        let full = earlier.backups.iter().filter(|(_, it)| it.base.is_none()).map(|(_, it)| it.at);
        let Some(mut oldest) = full.chain([verified]).nth_back(keep - 1) else { return Ok(()) };
        let delete = |path: &Path| {
            self.storage
                .delete(path)
                .map_err(|error| Flaw::of(path, format!("cannot be pruned: {error}")))
        };
        planted!(BasePruned, oldest = oldest.after(1));
        // Newest first, so that an interruption leaves no incremental backup without its base.
        for (path, header) in earlier.backups.iter().rev() {
            match header.at < oldest {
                true => delete(path)?,
                false => oldest = header.base.map_or(oldest, |base| base.min(oldest)),
            }
        }
        // A standby may be behind, so change files stay for one more period.
        let end_ms: u64 = oldest.millis().saturating_sub(every.as_millis() as u64);
        let changes: Vec<ChangeFile> = ChangeFile::list(&*self.storage, directory, Timestamp(0))?;
        changes
            .iter()
            .take_while(|file| file.to.millis() < end_ms)
            .try_for_each(|file| delete(&file.path))
    }

    /// The moment that the next change file must start from; none before the first full backup.
    async fn resume_point(&self) -> Result<Option<Header>, Error<S::Error>> {
        let (id, mut shelf) = self.shelf().await?;
        let Some((_, base)) = shelf.backups.pop() else { return Ok(None) };
        let listed: Vec<ChangeFile> =
            ChangeFile::list(&*self.storage, &self.schedule.directory, Timestamp(0))?;
        // A standby needs the files to connect even where a full backup is newer than the last of them.
        let before: Option<&ChangeFile> = listed.iter().rfind(|file| file.to <= base.at);
        let run: Vec<ChangeFile> = ChangeFile::reachable(&listed, base.at);
        // The previous runner may have died before it had verified its last file.
        let mut candidates = before.into_iter().chain(&run).rev().take(2);
        let header: Header =
            candidates.find_map(|file| file.verify(&*self.storage, id).ok()).unwrap_or(base);
        self.reach(header.wall_ms());
        Ok(Some(header))
    }

    async fn save_changes(
        &self,
        previous: Option<Header>,
    ) -> Result<Option<Header>, Error<S::Error>> {
        if let Some(previous) = previous {
            return self.save_changes_since(&previous).await.map(Some);
        }
        let Some(previous) = self.resume_point().await? else { return Ok(None) };
        // A hold costs log entries on every shard, so only a file that may have much to catch up on takes one.
        let hold: Option<Hold<S>> = Hold::begin(&self.cluster.store).await.ok();
        let result = self.save_changes_since(&previous).await;
        if let Some(hold) = hold {
            hold.release().await;
        }
        result.map(Some)
    }

    async fn save_changes_since(&self, previous: &Header) -> Result<Header, Error<S::Error>> {
        enable_feeds(&self.cluster.store).await?;
        let time = catalog::time(&self.cluster.store).await?;
        // This node's own clock may be the one that is wrong.
        let clock_ms: u64 = if time.is_agreed {
            time.wall_ms
        } else {
            crate::moment::millis((self.schedule.clock)())
        };
        let header =
            Header { base: Some(previous.at), ..describe(&self.cluster, previous.cluster).await? };
        let lag_ms: u64 = Some(clock_ms.saturating_sub(header.at.millis()))
            .filter(|it| *it > LAG_MS_MIN)
            .unwrap_or(0);
        let file = ChangeFile::new(&self.schedule.directory, previous.at, header.at, lag_ms);
        let mut upload: Box<dyn Upload> = self.storage.create(&file.path).map_err(Error::Output)?;
        capture(&self.cluster, [previous, &header], &mut upload).await?;
        self.publish(upload, &file.path, || file.verify(&*self.storage, header.cluster).map(drop))?;
        self.reach(header.at.millis() + lag_ms);
        Ok(header)
    }
}
