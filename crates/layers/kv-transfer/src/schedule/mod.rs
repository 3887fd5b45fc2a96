//! Backups that a cluster takes by itself.
//!
//! The configured nodes compete for a lock, and its holder is the *runner*. The lock only avoids duplicate work: files
//! are never changed, so two runners at once do no harm. The runner takes and audits [full] backups, deletes old ones
//! by the rules of [retention], writes [change files](changes), and keeps a [record] of them in the cluster.
//!
//! A node runs three loops. Storage calls block, so each needs its own thread: a slow full backup must delay neither
//! the change files nor the renewal of the lock.

mod changes;
mod full;
mod record;
mod retention;

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use kv_router::Call;
use kv_task::{Handle, answer, catalog, race};
use kv_types::id::{Address, ClusterId, Timestamp};
use kv_types::observe::BackupStatus;
use kv_types::op::Key;
use kv_types::time::Instant;
use kv_types::{lease, planted};
use kv_watch::Leases;
pub(crate) use record::request_full_backup;

use crate::Error;
use crate::chain::Shelf;
use crate::cluster::Cluster;
use crate::file::{Files, Flaw, Storage, Upload, time};
use crate::mutants::Mutant;

/// The TTL of the runner's lease. Another node takes over that long after it has died.
const LEASE: Duration = Duration::from_secs(5);
/// How often a loop checks whether it has work.
const TICK: Duration = Duration::from_millis(250);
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
    /// The address of this node. It stops running the backups once it has left the cluster.
    pub member: Option<Address>,
    /// True if change files hold only the changed elements of large values.
    pub writes_patches: bool,
    /// True if this node has started from a copy of its disk. Copies of different moments can have the [record] of a
    /// file without all commits in it.
    pub is_rolled_back: bool,
}

impl Schedule {
    /// A schedule that keeps at least one backup.
    pub fn new(
        directory: PathBuf,
        every: Duration,
        keep: usize,
        continuous: Option<Duration>,
    ) -> Self {
        Self {
            directory,
            every,
            keep: keep.max(1),
            continuous,
            clock: || SystemTime::UNIX_EPOCH,
            member: None,
            writes_patches: true,
            is_rolled_back: false,
        }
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
    /// The wall time of the newest restore point, and when it was first seen.
    newest: Option<(u64, Instant)>,
    /// Set while a missing or corrupt file blocks the restore points after this wall time.
    blocked_after_ms: Option<u64>,
    /// Problems that do not stop the backups: a destination that has lost files, and one that cannot be pruned.
    warnings: [Option<String>; 2],
    progress_keys: Option<u64>,
    /// The moment of the last full backup that was begun; [`Timestamp::MAX`] while that is being chosen.
    full_at: Timestamp,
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
            let newest_ms = state.newest.map(|newest| self.latest_time_of(newest));
            status.newest_ms = state.blocked_after_ms.or(newest_ms);
            let failures = state.failures.iter().map(|(_, error)| error);
            status.error = failures.chain(&state.warnings).find_map(Clone::clone);
        }
        status
    }

    /// The loop that competes for the lock.
    pub async fn run_election(&self) {
        while self.schedule.is_rolled_back && record::forget_all(&self.cluster).await.is_err() {
            self.cluster.store.sleep(TICK).await;
        }
        loop {
            let result = self.hold_lock().await.map(|()| TICK).map_err(Error::Store);
            self.cluster.store.sleep(self.note(Job::Lock, result).min(LEASE)).await;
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
        if !self.is_member().await? {
            store.sleep(LEASE).await;
            return Ok(());
        }
        let (since, lease) = (store.now(), leases.grant(store.draw(), LEASE).await?);
        let hold = async {
            let place = leases.enter(&name, lease, Bytes::new()).await?;
            leases.wait_for_turn(&place).await?;
            *self.state() = State { token: Some(place.token), ..State::default() };
            for tick in 0_u64.. {
                let has_failed: bool =
                    self.state().failures.iter().any(|(count, _)| *count >= FAILURES_MAX);
                if has_failed || tick % 20 == 0 && matches!(self.is_member().await, Ok(false)) {
                    break;
                }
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

    /// A removed node may keep running for a while, but nobody asks it for the state of the backups any more.
    async fn is_member(&self) -> Result<bool, S::Error> {
        let Some(own) = &self.schedule.member else { return Ok(true) };
        let map = answer::map(self.cluster.store.call(Call::Map).await?).map;
        Ok(map.members.iter().any(|member| member.address == *own))
    }

    /// This cluster's id, and its readable backups.
    async fn shelf(&self) -> Result<(ClusterId, Shelf), Error<S::Error>> {
        let id: ClusterId = answer::map(self.cluster.store.call(Call::Map).await?).map.cluster;
        let watched = Watched { files: &*self.storage, has_failed: Arc::default() };
        let mut shelf: Shelf = Shelf::of(&watched, &self.schedule.directory)?;
        shelf.is_incomplete = watched.has_failed.load(Ordering::Relaxed);
        // An empty replacement cluster with the old settings must not prune the backups that are about to save it.
        if shelf.backups.iter().any(|(_, header)| header.cluster != id) {
            let what: &str =
                "it contains backups of another cluster; give this one its own --backup-to";
            return Err(Flaw::of(&self.schedule.directory, what).into());
        }
        match shelf.flaws.last().filter(|_| shelf.backups.is_empty()) {
            Some(flaw) => Err(flaw.clone().into()),
            None => Ok((id, shelf)),
        }
    }

    fn reach(&self, wall_ms: u64) {
        let newest = &mut self.state().newest;
        if newest.is_none_or(|(known_ms, _)| known_ms < wall_ms) {
            *newest = Some((wall_ms, self.cluster.store.now()));
        }
    }

    /// A restore point is no newer than the moment at which it was seen. While cluster time is ahead of the clocks, its
    /// date alone would keep it fresh for as long.
    fn latest_time_of(&self, (wall_ms, seen_at): (u64, Instant)) -> u64 {
        let store: &S = &self.cluster.store;
        let then: Duration =
            store.unix_time().saturating_sub(store.now().saturating_since(seen_at));
        wall_ms.min(kv_types::oracle::millis(then))
    }

    /// Fails unless cluster time is past a file. After a rollback of the disks it may not be, and a new file would
    /// then sort before those of the abandoned history.
    async fn check_time_is_after(&self, file: Timestamp) -> Result<(), Error<S::Error>> {
        if catalog::timestamp(&self.cluster.store).await? > file {
            return Ok(());
        }
        let what = format!(
            "it has a backup of {}, which is after cluster time; see 'kv cluster time'",
            time(file)
        );
        Err(Flaw::of(&self.schedule.directory, what).into())
    }

    /// Reads a file with `verify`. The inner error is that of a corrupt file, and the outer one that of the storage.
    fn examine(
        &self,
        verify: impl FnOnce(&dyn Files) -> Result<(), Flaw>,
    ) -> Result<Result<(), Flaw>, Flaw> {
        let watched = Watched { files: &*self.storage, has_failed: Arc::default() };
        match verify(&watched) {
            Err(flaw) if watched.has_failed.load(Ordering::Relaxed) => Err(flaw),
            verdict => Ok(verdict),
        }
    }

    /// Finishes a file and reads it back. A corrupt one must not look like a backup. One that cannot be read now stays,
    /// because it may hold hours of work, and the next attempt verifies it.
    fn publish(
        &self,
        upload: Box<dyn Upload>,
        path: &Path,
        verify: impl FnOnce(&dyn Files) -> Result<(), Flaw>,
    ) -> Result<(), Flaw> {
        upload.finish().map_err(|error| Flaw::of(path, error))?;
        planted!(Mutant::UnverifiedBackupKept, return Ok(()));
        self.examine(verify)?.inspect_err(|_| _ = self.storage.delete(path))
    }
}

/// Files that remember whether the storage has failed.
struct Watched<F> {
    files: F,
    has_failed: Arc<AtomicBool>,
}

impl<F> Watched<F> {
    fn note<T>(&self, result: io::Result<T>) -> io::Result<T> {
        // These two describe the file.
        let is_verdict =
            |kind| matches!(kind, io::ErrorKind::UnexpectedEof | io::ErrorKind::NotFound);
        result.inspect_err(|error| {
            _ = self.has_failed.fetch_or(!is_verdict(error.kind()), Ordering::Relaxed)
        })
    }
}

impl Files for Watched<&dyn Storage> {
    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        let files: Box<dyn Read + Send> = self.note(self.files.open(path))?;
        Ok(Box::new(Watched { files, has_failed: Arc::clone(&self.has_failed) }))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        self.note(self.files.list(directory))
    }
}

impl Read for Watched<Box<dyn Read + Send>> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let result: io::Result<usize> = self.files.read(out);
        self.note(result)
    }
}
