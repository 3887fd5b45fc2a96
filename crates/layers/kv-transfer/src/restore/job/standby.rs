//! The steps that only a standby has: following new files, and taking over from the follower.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kv_router::Call;
use kv_task::{Handle, answer};
use kv_types::id::Timestamp;

use super::{Job, Source, Stage, find_point};
use crate::Error;
use crate::chain::{Chain, Shelf};
use crate::continuous::{
    ChangeFile, Progress, RestorePoint, second_writer_since, shortly_before, standby,
};
use crate::file::{Files, Flaw, time};
use crate::restore::refuse;

/// How often a directory is listed for new files.
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time without a new file after which the source counts as silent.
pub const SILENCE_MAX: Duration = Duration::from_secs(45);
/// How often a standby with eventual keyspaces looks for a newer full backup.
const EVENTUAL_INTERVAL: Duration = Duration::from_secs(60);
/// The beginning of the warnings for a standby that is not known to have been sealed from the start.
pub(super) const STRAY_WRITES: &str =
    "this standby may be from release 0.4.0, which let clients write to it";

impl<S: Handle> Job<'_, S> {
    /// The last restore point that was reached; none during a reload.
    pub fn position(&self) -> Option<Timestamp> {
        self.replay.position()
    }

    /// Applies the files after the position. If one is missing or corrupt, it takes any other route to the newest
    /// point. The call can be repeated after any error but [`Error::Fenced`].
    pub async fn catch_up(&mut self) -> Result<(), Error<S::Error>> {
        self.replay.check_fence().await?;
        if !self.apply_new_files().await? {
            let point = RestorePoint::find(self.files, self.request.directory(), Timestamp::MAX)?;
            // The location may have been emptied, or given to another cluster.
            if point.header.cluster != self.header().cluster
                || self.position() > Some(point.header.at)
            {
                let what = "it no longer has the backups that this standby follows";
                return Err(Flaw::of(self.request.directory(), what).into());
            }
            self.compare_permissions(&point.header).await?;
            self.point = point;
            self.advance().await?;
        }
        self.refresh_eventual().await
    }

    /// Returns false if it has met a gap, an overlap or a corrupt file.
    async fn apply_new_files(&mut self) -> Result<bool, Error<S::Error>> {
        let Some(position) = self.position() else { return Ok(false) };
        let Ok(run) =
            ChangeFile::between(self.files, self.request.directory(), position, Timestamp::MAX)
        else {
            return Ok(false);
        };
        for file in run {
            // An overlap is rare, and may be the sign of a second writer, which only the planner can tell.
            if self.position() != Some(file.from) {
                return Ok(false);
            }
            let buffer = standby::buffered(self.files, &file);
            let files: &dyn Files = buffer.as_ref().map_or(self.files, |buffer| buffer);
            if !self.apply_if_intact(files, &file).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Half of a corrupt file would leave no snapshot to promote.
    async fn apply_if_intact(
        &mut self,
        files: &dyn Files,
        file: &ChangeFile,
    ) -> Result<bool, Error<S::Error>> {
        let fits = self.position().is_some_and(|at| file.fits(at)) && self.replay.may_apply(file);
        let Some(header) = file.verify(files, self.header().cluster).ok().filter(|_| fits) else {
            return Ok(false);
        };
        // The source may have restricted access since the standby began.
        self.compare_permissions(&header).await?;
        let applied = self.replay.apply(files, file, &|| {}).await;
        self.warn_of_lost_grants();
        applied?;
        self.point.header = header;
        Ok(true)
    }

    /// Brings the eventual keyspaces to the newest intact backup before the position.
    pub(super) async fn refresh_eventual(&mut self) -> Result<(), Error<S::Error>> {
        let Source::Directory(directory, _) = &self.request.source else { return Ok(()) };
        let (outdated, loaded_at) = self.replay.outdated();
        let header = &self.point.header;
        let now = self.cluster.store.now();
        if outdated.is_empty() || now < self.eventual_due_at || self.position() != Some(header.at) {
            return Ok(());
        }
        let mut backups = Shelf::of(self.files, directory)?.backups;
        backups.retain(|(_, other)| {
            other.cluster == header.cluster && loaded_at < other.at && other.at <= header.at
        });
        let is_intact =
            |path: &PathBuf| Chain::open(self.files, path).and_then(Chain::verify).is_ok();
        if let Some(path) = backups.into_iter().map(|(path, _)| path).rfind(is_intact) {
            let on_record = self.record_counter();
            self.replay
                .reload_eventual(Chain::open(self.files, &path)?, header, &on_record)
                .await?;
        }
        // A large backup that is corrupt must not keep the follower busy.
        let spent = self.cluster.store.now().saturating_since(now);
        self.eventual_due_at = now + EVENTUAL_INTERVAL.max(10 * spent);
        Ok(())
    }

    pub(super) fn warn_of_eventual(&self) {
        let (names, loaded_at) = self.replay.outdated();
        if names.is_empty() {
            return;
        }
        let state = match loaded_at {
            Timestamp(0) => "are incomplete, because their reload was interrupted".into(),
            at => format!("lack the writes after their backup of {}", time(at)),
        };
        self.warn(&format!(
            "eventual keyspaces {state}; if the source still runs, export and import them: {}",
            names.join(", ")
        ));
    }

    pub(super) fn warn_of_lost_grants(&mut self) {
        for name in std::mem::take(&mut self.replay.lost_grants) {
            self.warn(&format!(
                "keyspace '{name}' was purged with its grants and indexes, because the source dropped it or \
                 reused its name"
            ));
        }
    }

    /// Only the operator can know whether any client has written to a standby that cannot be reloaded.
    pub(super) fn check_stray_writes_allowed(&self) -> Result<(), Error<S::Error>> {
        if self.request.allows_stray_writes {
            return Ok(());
        }
        refuse(
            format!("{STRAY_WRITES}, and there are no intact files to reload it from"),
            "Name a location with an intact full backup, or keep any such writes with --allow-stray-writes.",
        )
    }

    /// Gives up the reload that would remove what clients may have written.
    pub(super) fn keep_stray_writes(&mut self) {
        self.replay.may_have_stray_writes = false;
        self.warn(&format!(
            "{STRAY_WRITES}; it cannot be reloaded from intact files, so their writes stay"
        ));
    }

    pub(super) async fn check_other_cluster(&self) -> Result<(), Error<S::Error>> {
        if answer::map(self.cluster.store.call(Call::Map).await?).map.cluster
            == self.header().cluster
        {
            return refuse(
                "a cluster cannot follow its own backups".into(),
                "Point --endpoints at the standby.",
            );
        }
        Ok(())
    }

    /// Takes over from the follower, and chooses the restore point again.
    pub(super) async fn stop_follower(
        &mut self,
        waits_for_source: bool,
    ) -> Result<(), Error<S::Error>> {
        if waits_for_source && let Source::Directory(_, None) = self.request.source {
            self.await_last_changes().await?;
        }
        // Before the follower is stopped, which a refusal would leave stopped.
        self.pass_source_time().await?;
        // The new goal is stored only with the first change, or a refused promotion would bind all later runs to it.
        let goal = self.replay.progress.goal;
        self.replay.read_progress().await?;
        // The follower may record progress between this run's read and its write.
        while let Err(error) = self.replay.take_over().await {
            let Error::Fenced = error else { return Err(error) };
            self.replay.read_progress().await?;
        }
        self.replay.replace_goal(goal);
        if let Source::Lost = self.request.source {
            self.finish_staged_file().await?;
        }
        self.point = find_point(self.cluster, self.files, self.request).await?;
        self.plan = self.request.plan(self.header())?;
        self.outcome.permission_changes = self.compare_permissions(self.header()).await?;
        Ok(())
    }

    async fn finish_staged_file(&mut self) -> Result<(), Error<S::Error>> {
        if let Some((file, buffer)) = standby::staged(&self.cluster.store).await?
            && file.to == self.replay.progress.until
        {
            self.apply_if_intact(&buffer, &file).await?;
        }
        if self.position() == Some(self.replay.progress.until) {
            return Ok(());
        }
        refuse(
            "this standby has applied only a part of its last file, and has no copy of it".into(),
            "Name the location of the backups, or keep the inconsistent keys with 'kv restore --abandon'.",
        )
    }

    /// Waits for a restore point that was taken after this call, without trusting any clock: a file that starts at a
    /// point which was not listed yet was begun after that point's upload.
    async fn await_last_changes(&self) -> Result<(), Error<S::Error>> {
        self.begin(Stage::Waiting);
        let store = &self.cluster.store;
        let known = self.header().at;
        let deadline = store.now() + SILENCE_MAX;
        while ChangeFile::list(self.files, self.request.directory(), known)?
            .iter()
            .all(|file| file.from <= known)
        {
            if store.now() > deadline {
                return refuse(
                    format!(
                        "the source has not confirmed its last changes; those after {} may be missing",
                        time(known)
                    ),
                    "Check 'kv doctor' on the source and retry, or accept the loss with --source-lost.",
                );
            }
            store.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// The point that a standby has reached, which needs no files.
pub(super) async fn reached_point<S: Handle>(store: &S) -> Result<RestorePoint, Error<S::Error>> {
    let Some((progress, _)) = Progress::read(store, None).await? else { return not_a_standby() };
    let Some(position) = progress.at else {
        return refuse(
            "this cluster has loaded only a part of a full backup".into(),
            "Name the location of the backups, or keep the incomplete keys with 'kv restore --abandon'.",
        );
    };
    let Some(header) = standby::header(store, position).await? else {
        return refuse(
            format!(
                "this is an interrupted restore, or a standby of 0.4.0, so its users and indexes are only in the \
                 backup or change file of {}",
                time(position)
            ),
            "Name a location with that file. If it is lost, 'kv restore --abandon' keeps the keys, but no users, \
             indexes or settings.",
        );
    };
    Ok(RestorePoint::alone(PathBuf::new(), header))
}

/// The last point up to `until` to which change files alone lead a standby of 0.4.0. Such a standby has stored no
/// header, so it needs one from a file, but it does not need the backups that it has already loaded.
pub(super) async fn continued_point<S: Handle>(
    store: &S,
    (files, directory): (&dyn Files, &Path),
    until: Timestamp,
) -> Result<Option<RestorePoint>, Error<S::Error>> {
    let Some((progress, _)) = Progress::read(store, None).await? else { return Ok(None) };
    let Some(position) = progress.at.filter(|at| *at <= until) else { return Ok(None) };
    if standby::header(store, position).await?.is_some() {
        return Ok(None);
    }
    let listed = ChangeFile::list(files, directory, shortly_before(position))?;
    if second_writer_since(&listed).is_some() {
        return Ok(None);
    }
    let changes = ChangeFile::between(files, directory, position, until)
        .or_else(stop_earlier::<_, S::Error>)?;
    for file in &changes {
        file.verify(files, progress.source).or_else(stop_earlier::<_, S::Error>)?;
    }
    let last = changes.last().or_else(|| listed.iter().find(|file| file.to == position));
    let header = last.and_then(|file| Some(file.open(files, progress.source).ok()?.header));
    Ok(header.map(|header| RestorePoint { changes, ..RestorePoint::alone(PathBuf::new(), header) }))
}

/// The flaw of a change file after the position names a point that has all that the standby has.
fn stop_earlier<T, E>(Flaw(what): Flaw) -> Result<T, Error<E>> {
    refuse(what, "Add that --at to promote the standby without the later changes.")
}

pub(super) fn not_a_standby<T, E>() -> Result<T, Error<E>> {
    refuse(
        "this cluster is not a standby: it was promoted already, or has not loaded a full backup"
            .into(),
        "To make an empty cluster a standby, run 'kv restore --follow'.",
    )
}
