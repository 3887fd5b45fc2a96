//! Full backups: when one is due, and the audit of the files that the newest restore point needs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kv_task::{Handle, catalog};
use kv_types::id::{ClusterId, Timestamp};
use kv_types::time::Instant;

use super::record::{Record, Series};
use super::{Job, RETRY_MAX, Scheduler, TICK, retention};
use crate::Error;
use crate::chain::{Chain, SCHEDULED, Shelf, is_scheduled};
use crate::continuous::{
    Archive, ChangeFile, enable_feeds, is_loading, second_writer_since, shortly_before, two_writers,
};
use crate::file::{Files, Flaw, Header, Upload, time};
use crate::take::Backup;

/// How often the runner checks whether a restore has asked for a backup.
const REQUEST_INTERVAL: Duration = Duration::from_secs(5);
/// The time between two audits, for each page of the listing that one takes.
const AUDIT_INTERVAL: Duration = Duration::from_secs(30);
const PAGE_FILES: usize = 1_000;
/// The change files that an audit reads again, for each such page. That is more than are written meanwhile.
const REREAD_FILES: usize = 8;
/// The full backup is read again after so many times as long as that took.
const REREAD_PAUSE_FACTOR: u32 = 1_000;
/// The time for which a lost backup is reported.
const LOSS_WARNING: Duration = Duration::from_secs(3_600);

/// What a runner remembers between audits.
#[derive(Default)]
struct Audit {
    /// The backup that the last audit has found good, and the time of the next one.
    passed: Option<(Timestamp, Instant)>,
    corrupt: BTreeMap<PathBuf, Flaw>,
    /// The end of the last change file that was read again.
    reread_until: Timestamp,
    base_due_at: Instant,
    /// The backup after which the older ones were deleted.
    pruned_for: Option<Timestamp>,
    loss_reported_until: Instant,
}

fn verify(files: &dyn Files, path: &Path) -> Result<(), Flaw> {
    Chain::open(files, path)?.verify()
}

impl<S: Handle> Scheduler<S> {
    /// The loop that takes and prunes full backups.
    pub async fn run_full_backups(&self) {
        let mut last: Option<(Timestamp, Audit)> = None;
        loop {
            self.wait_while(None, RETRY_MAX).await;
            let Some(token) = self.state().token else { continue };
            let mut audit: Audit =
                last.take().filter(|(of, _)| *of == token).map(|it| it.1).unwrap_or_default();
            let result = self.back_up_if_due(&mut audit).await;
            last = Some((token, audit));
            self.state().progress_keys = None;
            self.wait_while(Some(token), self.note(Job::Full, result).min(self.schedule.every))
                .await;
        }
    }

    /// Returns the time until the next check.
    async fn back_up_if_due(&self, audit: &mut Audit) -> Result<Duration, Error<S::Error>> {
        let store: &S = &self.cluster.store;
        let mut record: Record = Record::read(&self.cluster, Series::Full).await?;
        if let Some((_, next)) =
            audit.passed.filter(|(at, next)| record.contains(*at) && store.now() < *next)
        {
            return Ok(next.saturating_since(store.now()).min(REQUEST_INTERVAL));
        }
        audit.passed = None;
        if is_loading(store).await? {
            return Ok(REQUEST_INTERVAL);
        }
        let (id, shelf) = self.shelf().await?;
        let last: Timestamp = shelf.backups.last().map(|(_, header)| header.at).unwrap_or_default();
        let is_lost: bool = self.check_for_loss(audit, &record, &shelf);
        // A backup that is not on record shows another history, or the cluster before a restore.
        let newest = shelf.backups.iter().rfind(|backup| is_scheduled(backup)).cloned();
        if let Some((path, header)) =
            newest.filter(|(_, header)| record.contains(header.at) && !is_lost)
        {
            if record.verified != Some(header.at) {
                self.examine(|files| verify(files, &path))?
                    .inspect_err(|_| _ = self.storage.delete(&path))?;
                record = self.mark_verified(header.at).await?;
            }
            self.reach(header.wall_ms());
            if audit.pruned_for != Some(header.at) && !audit.corrupt.contains_key(&path) {
                let pruned: Result<(), Flaw> = self.prune(&shelf);
                audit.pruned_for = pruned.is_ok().then_some(header.at);
                self.warn(1, pruned.err().map(|Flaw(what)| what));
            }
            let age_ms: u64 =
                catalog::timestamp(store).await?.millis().saturating_sub(header.at.millis());
            let pause: Duration = self.schedule.every.saturating_sub(Duration::from_millis(age_ms));
            if !pause.is_zero()
                && let Some(interval) = self.audit(audit, shelf, (&path, &header))?
            {
                audit.passed = Some((header.at, store.now() + pause.min(interval)));
                return Ok(pause.min(REQUEST_INTERVAL));
            }
        }
        self.check_time_is_after(last).await?;
        if self.schedule.continuous.is_some() {
            // A new backup helps only once a second writer has stopped.
            let (directory, now) = (&self.schedule.directory, catalog::timestamp(store).await?);
            let recent = ChangeFile::list(&*self.storage, directory, shortly_before(now))?;
            if second_writer_since(&recent).is_some() {
                let all = ChangeFile::list(&*self.storage, directory, Timestamp(0))?;
                let since = second_writer_since(&all).unwrap_or(recent[0].from);
                self.state().blocked_after_ms = Some(since.millis());
                return Err(two_writers(directory, since).into());
            }
            enable_feeds(store).await?;
        }
        crate::await_handoff(store, |_| true)
            .await?
            .iter()
            .for_each(|warning| (self.log)(Err(warning)));
        self.take_full(id, record).await?;
        audit.base_due_at = store.now() + AUDIT_INTERVAL.max(self.schedule.every / 24);
        Ok(TICK)
    }

    fn warn(&self, place: usize, warning: Option<String>) {
        let old: Option<String> =
            std::mem::replace(&mut self.state().warnings[place], warning.clone());
        warning.filter(|_| old.is_none()).inspect(|text| (self.log)(Err(text)));
    }

    /// Returns whether the destination lacks the last backup that any node has written to it.
    fn check_for_loss(&self, audit: &mut Audit, record: &Record, shelf: &Shelf) -> bool {
        let (directory, now) = (&self.schedule.directory, self.cluster.store.now());
        let is_missing = |at: &Timestamp| shelf.backups.iter().all(|(_, header)| header.at < *at);
        let lost = record
            .verified
            .filter(|at| is_missing(at) && Path::new(&record.directory) == directory);
        if let Some(at) = lost {
            let what = format!(
                "the backup of {} is missing or unreadable; check that all nodes share this destination",
                time(at)
            );
            self.warn(0, Some(Flaw::of(directory, what).0));
            audit.loss_reported_until = now + LOSS_WARNING;
        } else if now >= audit.loss_reported_until {
            self.warn(0, None);
        }
        lost.is_some()
    }

    /// Reads some files again, and plans a restore of the newest point. Returns the time until the next audit, or
    /// none if a new full backup is needed.
    fn audit(
        &self,
        audit: &mut Audit,
        mut shelf: Shelf,
        (path, header): (&Path, &Header),
    ) -> Result<Option<Duration>, Flaw> {
        let store: &S = &self.cluster.store;
        // Somebody may delete a manual backup at any time.
        shelf.backups.retain(|(other, _)| other == path);
        let mut archive: Archive =
            Archive::after(&*self.storage, &self.schedule.directory, shelf, header.at)?;
        let goal: Timestamp = archive.last_point(Timestamp::MAX).unwrap_or(header.at);
        if second_writer_since(&archive.changes).is_some() {
            return Ok(None);
        }
        let page_count: usize = 1 + archive.changes.len() / PAGE_FILES;
        archive.avoided = std::mem::take(&mut audit.corrupt);
        let mut avoid = |path: &Path, flaw: Flaw| {
            (self.log)(Err(&flaw.0));
            audit.corrupt.insert(path.into(), flaw);
        };
        let began: Instant = store.now();
        if began >= audit.base_due_at {
            _ = self.examine(|files| verify(files, path))?.map_err(|flaw| avoid(path, flaw));
            audit.base_due_at =
                store.now() + store.now().saturating_since(began) * REREAD_PAUSE_FACTOR;
        }
        let run: Vec<ChangeFile> = archive.route(goal).map(|(_, run)| run).unwrap_or_default();
        let unread: Vec<&ChangeFile> = run
            .iter()
            .filter(|file| file.to > audit.reread_until)
            .take(REREAD_FILES * page_count)
            .collect();
        for file in &unread {
            let verdict = self.examine(|files| file.verify(files, header.cluster).map(drop))?;
            _ = verdict.map_err(|flaw| avoid(&file.path, flaw));
        }
        // It starts over once it has caught up.
        audit.reread_until =
            unread.last().map(|last| last.to).filter(|end| *end < goal).unwrap_or_default();
        archive.avoided.append(&mut audit.corrupt);
        let reached = archive.route(goal).map(drop);
        self.state().blocked_after_ms = reached.err().map(|end| end.unwrap_or(header.at).millis());
        audit.corrupt = archive.avoided;
        Ok(reached.is_ok().then(|| AUDIT_INTERVAL * page_count as u32))
    }

    async fn take_full(&self, id: ClusterId, record: Record) -> Result<(), Error<S::Error>> {
        let (mut backup, _) = Backup::begin(&self.cluster, id).await?;
        let result = self.save_full(&mut backup, record).await;
        backup.end().await;
        result
    }

    async fn save_full(
        &self,
        backup: &mut Backup<'_, S>,
        record: Record,
    ) -> Result<(), Error<S::Error>> {
        let earlier = std::mem::replace(&mut self.state().full_at, Timestamp::MAX);
        let attempt = backup.attempt(&*self.storage, None).await;
        self.state().full_at = attempt.as_ref().map_or(earlier, |attempt| attempt.header.at);
        let attempt = attempt?;
        let (header, directory) = (attempt.header.clone(), &self.schedule.directory);
        // Before the keys are read, so that a restore which ends meanwhile takes the backup off the record.
        let pending = Record { pending: Some(header.at), ..record };
        pending.write(&self.cluster, Series::Full).await?;
        let path: PathBuf = directory.join(header.file_name_by(SCHEDULED));
        let mut upload: Box<dyn Upload> = self.storage.create(&path).map_err(Error::Output)?;
        let on_listed = |count: u64| *self.state().progress_keys.get_or_insert(0) += count;
        let [key_count, ..] = attempt.save(&mut upload, on_listed).await?;
        self.publish(upload, &path, |files| verify(files, &path))?;
        self.mark_verified(header.at).await?;
        self.state().blocked_after_ms = None;
        self.reach(header.wall_ms());
        (self.log)(Ok(&format!("backed up {key_count} keys to {}", path.display())));
        Ok(())
    }

    async fn mark_verified(&self, at: Timestamp) -> Result<Record, S::Error> {
        let mut record: Record = Record::read(&self.cluster, Series::Full).await?;
        if record.contains(at) {
            let directory: String = self.schedule.directory.to_string_lossy().into();
            record = Record { verified: Some(at), pending: None, directory };
            record.write(&self.cluster, Series::Full).await?;
        }
        Ok(record)
    }

    /// Deletes the backups that the newest one, which is verified, makes unnecessary, and their change files.
    fn prune(&self, shelf: &Shelf) -> Result<(), Flaw> {
        let Some((mut paths, oldest)) = retention::expired(&shelf.backups, &self.schedule) else {
            return Ok(());
        };
        let directory: &Path = &self.schedule.directory;
        let explain = |error: std::io::Error| {
            Flaw::of(directory, format!("old backups cannot be pruned: {error}"))
        };
        let changes = ChangeFile::list(&*self.storage, directory, Timestamp(0))?;
        // After a gap in the change files, an extra backup is the only way to the points that follow it.
        let mut reached = oldest;
        for backup @ (path, header) in
            shelf.backups.iter().filter(|(_, header)| header.at >= oldest)
        {
            if !shelf.can_be_base(backup)
                || (paths.iter().any(|it| it == path) && header.at < reached)
            {
                continue;
            }
            let end = ChangeFile::reachable(&changes, header.at).last().map(|last| last.to);
            reached = reached.max(end.unwrap_or_default());
            // The first change file after it may still be uploading.
            if end.is_some() || self.schedule.continuous.is_some() {
                paths.retain(|it| it != path || header.at == oldest);
            }
        }
        paths.iter().try_for_each(|path| self.storage.delete(path)).map_err(explain)?;
        if shelf.is_incomplete {
            // A backup that could not be read stays, and would have a gap after it.
            return Err(explain(std::io::Error::other("not all of them can be read")));
        }
        // A standby may be behind, so change files stay for one more period.
        let end_ms: u64 = oldest.millis().saturating_sub(self.schedule.every.as_millis() as u64);
        let changes = changes.into_iter();
        let old: Vec<PathBuf> =
            changes.take_while(|file| file.to.millis() < end_ms).map(|file| file.path).collect();
        self.storage.delete_all(&old).map_err(explain)
    }
}
