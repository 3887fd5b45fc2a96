//! Change files: where the next one starts, and what it must contain.

use kv_task::Handle;
use kv_task::catalog::{self, Hold};
use kv_types::id::Timestamp;
use kv_types::time::Instant;

use super::record::{Record, Series};
use super::{Job, RETRY_MAX, Scheduler};
use crate::Error;
use crate::continuous::{Basis, ChangeFile, capture, enable_feeds, is_loading};
use crate::file::{Entry, Flaw, Header, Tally, Upload, Writer};
use crate::leased::Omitted;
use crate::take::describe;

/// A smaller lag of cluster time is ordinary clock skew, and is not recorded.
const LAG_MS_MIN: u64 = 500;
/// An idle period gets a file that spans all of it after every so many empty files, and at its end if it had a few.
const SPAN_FILES: u32 = 60;
const SPAN_FILES_MIN: u32 = 3;

/// The last file of a runner.
struct Position {
    header: Header,
    lag_ms: u64,
    /// True if it may show another history than the cluster's, so that the next file must replace all keys.
    is_foreign: bool,
    /// The start of the empty files that end with it, and their number.
    idle: Option<(Timestamp, u32)>,
    /// The keys that it has left out; none unless this runner has just written it.
    omitted: Option<Omitted>,
    /// The version of the catalog before its end was chosen.
    catalog_version: u64,
}

impl<S: Handle> Scheduler<S> {
    /// The loop that writes change files.
    pub async fn run_change_files(&self) {
        let Some(interval) = self.schedule.continuous else { return };
        // After a failure or another runner, only the listing can be trusted.
        let mut last: Option<(Timestamp, Position)> = None;
        loop {
            self.wait_while(None, RETRY_MAX).await;
            let Some(token) = self.state().token else { continue };
            let began: Instant = self.cluster.store.now();
            let previous: Option<Position> =
                last.take().filter(|(of, _)| *of == token).map(|it| it.1);
            let result = self.save_changes(previous).await.map(|position| {
                last = position.map(|position| (token, position));
                (began + interval).saturating_since(self.cluster.store.now())
            });
            self.wait_while(Some(token), self.note(Job::Changes, result).min(interval)).await;
        }
    }

    /// The moment that the next change file must start from; none before the first full backup.
    async fn resume_point(&self) -> Result<Option<Position>, Error<S::Error>> {
        let (id, shelf) = self.shelf().await?;
        let Some((_, base)) = shelf.backups.iter().rfind(|backup| shelf.can_be_base(backup)) else {
            return Ok(None);
        };
        let list =
            |after: Timestamp| ChangeFile::list(&*self.storage, &self.schedule.directory, after);
        let mut listed: Vec<ChangeFile> = list(base.at)?;
        // A standby needs the files to connect even where a full backup is newer than the last of them.
        if listed.len() < 2 {
            listed = list(Timestamp(0))?;
        }
        // The previous runner may have died before it had verified its last file.
        let mut candidates = listed.iter().rev().take(2);
        let found: Option<Header> =
            candidates.find_map(|file| file.verify(&*self.storage, id).ok());
        let header: Header = found.unwrap_or_else(|| base.clone());
        // A restore or a standby can come to the next file from any of these.
        let points =
            listed.iter().map(|file| file.to).chain(shelf.backups.iter().map(|(_, it)| it.at));
        let points: Vec<Timestamp> = points.filter(|at| *at >= header.at).collect();
        let full: Record = Record::read(&self.cluster, Series::Full).await?;
        let changes: Record = Record::read(&self.cluster, Series::Changes).await?;
        let is_foreign = points.iter().any(|at| !full.contains(*at) && !changes.contains(*at))
            || shelf.check_none_newer(header.wall_ms(), Timestamp::MAX).is_err();
        self.check_time_is_after(points.into_iter().max().unwrap_or_default()).await?;
        if !is_foreign {
            self.reach(header.wall_ms());
        }
        Ok(Some(Position {
            header,
            lag_ms: 0,
            is_foreign,
            idle: None,
            omitted: None,
            catalog_version: 0,
        }))
    }

    async fn save_changes(
        &self,
        previous: Option<Position>,
    ) -> Result<Option<Position>, Error<S::Error>> {
        if is_loading(&self.cluster.store).await? {
            return Ok(previous);
        }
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

    async fn save_changes_since(&self, previous: &Position) -> Result<Position, Error<S::Error>> {
        enable_feeds(&self.cluster.store).await?;
        let time = catalog::time(&self.cluster.store).await?;
        // This node's own clock may be the one that is wrong.
        let clock_ms: u64 = if time.is_agreed {
            time.wall_ms
        } else {
            crate::moment::millis((self.schedule.clock)())
        };
        let from: Timestamp = previous.header.at;
        let catalog_version: u64 = catalog::keyspaces(&self.cluster.store).await?.catalog.version;
        let header =
            Header { base: Some(from), ..describe(&self.cluster, previous.header.cluster).await? };
        let lag_ms: u64 = Some(clock_ms.saturating_sub(header.at.millis()))
            .filter(|it| *it > LAG_MS_MIN)
            .unwrap_or(0);
        let basis = self.basis(previous).await?;
        let has_patches = matches!(basis, Basis::Exactly(..));
        let file =
            ChangeFile::new(&self.schedule.directory, [from, header.at], lag_ms, has_patches);
        let mut upload: Box<dyn Upload> = self.storage.create(&file.path).map_err(Error::Output)?;
        let (has_changes, omitted) =
            capture(&self.cluster, (&file, &header), basis, &mut upload).await?;
        let verified: Option<Timestamp> = (!previous.is_foreign).then_some(from);
        let record = Record { verified, pending: Some(header.at), ..Record::default() };
        record.write(&self.cluster, Series::Changes).await?;
        self.publish(upload, &file.path, |files| file.verify(files, header.cluster).map(drop))?;
        self.reach(header.at.millis() + lag_ms);

        let (idle_since, idle_count) = previous.idle.unwrap_or((from, 0));
        let idle: Option<(Timestamp, u32)> = (!has_changes).then_some((idle_since, idle_count + 1));
        let position = Position {
            header,
            lag_ms,
            is_foreign: false,
            idle,
            omitted: Some(omitted),
            catalog_version,
        };
        // The single files are all there, so a restore works without this one.
        if has_changes && idle_count % SPAN_FILES >= SPAN_FILES_MIN {
            _ = self.span(idle_since, previous);
        } else if !has_changes && (idle_count + 1) % SPAN_FILES == 0 {
            _ = self.span(idle_since, &position);
        }
        Ok(position)
    }

    /// Decides what the next file may assume, once its end is chosen.
    ///
    /// A restore must be able to enter the files from a full backup, and a standby from the last file of another
    /// runner. So the file that spans either has no patches. If two runners miss each other, the audit finds the gap.
    async fn basis<'a>(&self, previous: &'a Position) -> Result<Basis<'a>, Error<S::Error>> {
        if previous.is_foreign {
            return Ok(Basis::Unknown);
        }
        let may_patch = self.schedule.writes_patches && self.state().full_at <= previous.header.at;
        Ok(match &previous.omitted {
            Some(omitted) if may_patch && !self.may_span_manual_backup(previous).await? => {
                Basis::Exactly(&previous.header, omitted)
            }
            _ => Basis::Since(&previous.header),
        })
    }

    /// A manual backup takes a hold just before it chooses its moment, and releases it once it is in the directory.
    async fn may_span_manual_backup(&self, previous: &Position) -> Result<bool, Error<S::Error>> {
        let catalog = catalog::keyspaces(&self.cluster.store).await?.catalog;
        // An older hold belongs to a reader that has had its moment for a whole file.
        let mut holds = catalog.holds.iter().filter(|hold| hold.lasts_at(previous.header.at));
        if holds.any(|hold| Some(hold.from) > previous.header.base) {
            return Ok(true);
        }
        // Listing the directory costs requests, and any release changes the catalog.
        if catalog.version == previous.catalog_version {
            return Ok(false);
        }
        let (_, shelf) = self.shelf().await?;
        Ok(shelf.backups.last().is_some_and(|(_, header)| header.at > previous.header.at))
    }

    /// Writes one empty file over an idle period, which a restore takes instead of thousands. The single ones are
    /// still needed: by each, a standby learns that the source has no further changes.
    fn span(&self, from: Timestamp, end: &Position) -> Result<(), Flaw> {
        let header = Header { base: Some(from), ..end.header.clone() };
        let file = ChangeFile::new(&self.schedule.directory, [from, header.at], end.lag_ms, false);
        let write = || {
            let mut upload: Box<dyn Upload> = self.storage.create(&file.path)?;
            let mut writer = Writer::of_changes(
                &mut upload,
                &header,
                file.version(),
                self.cluster.sizes.block_bytes,
            )?;
            writer.push(Entry::End(Tally::default())).map(|()| upload)
        };
        let upload: Box<dyn Upload> = write().map_err(|error| Flaw::of(&file.path, error))?;
        self.publish(upload, &file.path, |files| file.verify(files, header.cluster).map(drop))
    }
}
