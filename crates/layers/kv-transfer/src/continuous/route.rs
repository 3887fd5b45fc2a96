//! The one planner of restores: which files lead to a restore point.
//!
//! Restores, standbys, `verify` and the audit of a schedule all ask it, so they agree on what can be restored. A bad
//! file changes the route, and never silently the goal.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::planted;

use super::{ChangeFile, ChangeReader, Step};
use crate::chain::{Chain, Shelf};
use crate::file::{Files, Flaw, Header, time};
use crate::mutants::Mutant;

/// So many files in a row that each begin inside the previous one show two writers. A change of the runner leaves one
/// or two.
const INTERLEAVED_FILES: usize = 6;

/// A moment that can be restored.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RestorePoint {
    /// The backup to start from.
    pub base: PathBuf,
    /// The files to apply to it.
    pub changes: Vec<ChangeFile>,
    /// The description of the moment.
    pub header: Header,
    /// The lag of cluster time at `base`, if that backup is too old to record one.
    pub source_lag_ms: u64,
}

/// The listing of a backup directory, and the files that are known to be of no use.
pub struct Archive {
    directory: PathBuf,
    pub(crate) shelf: Shelf,
    pub(crate) changes: Vec<ChangeFile>,
    /// The flaws that routes avoid, by file.
    pub avoided: BTreeMap<PathBuf, Flaw>,
}

impl Archive {
    /// Lists a directory.
    pub fn open(files: &dyn Files, directory: &Path) -> Result<Self, Flaw> {
        let shelf: Shelf = Shelf::of(files, directory)?;
        let oldest: Timestamp =
            shelf.backups.first().map_or(Timestamp::MAX, |(_, header)| header.at);
        Self::after(files, directory, shelf, oldest)
    }

    /// The same without the change files up to `start`.
    pub(crate) fn after(
        files: &dyn Files,
        directory: &Path,
        shelf: Shelf,
        start: Timestamp,
    ) -> Result<Self, Flaw> {
        let changes: Vec<ChangeFile> = if start == Timestamp::MAX {
            Vec::new()
        } else {
            ChangeFile::list(files, directory, start)?
        };
        Ok(Self { directory: directory.into(), shelf, changes, avoided: BTreeMap::new() })
    }

    /// The last restore point at or before `until` that any file names. The start of a change file was one too, so a
    /// point whose own file is gone is still noticed.
    pub(crate) fn last_point(&self, until: Timestamp) -> Option<Timestamp> {
        let backups = self.shelf.backups.iter().map(|(_, header)| header.at);
        let oldest: Timestamp = backups.clone().next().filter(|at| *at <= until)?;
        let points = backups.chain(self.changes.iter().flat_map(|file| [file.from, file.to]));
        points.filter(|at| (oldest..=until).contains(at)).max()
    }

    /// The backup and the change files that lead to `goal`, or else the last point before it that can be reached.
    pub(crate) fn route(
        &self,
        goal: Timestamp,
    ) -> Result<(usize, Vec<ChangeFile>), Option<Timestamp>> {
        let is_usable =
            |file: &&ChangeFile| file.to <= goal && !self.avoided.contains_key(&file.path);
        let usable: Vec<ChangeFile> = self.changes.iter().filter(is_usable).cloned().collect();
        let mut furthest: Option<Timestamp> = None;
        // The newest backup needs the fewest change files.
        for (place, backup @ (path, header)) in self.shelf.backups.iter().enumerate().rev() {
            let can_lead =
                header.at == goal || (header.at < goal && self.shelf.can_be_base(backup));
            if !can_lead || self.avoided.contains_key(path) {
                continue;
            }
            let run: Vec<ChangeFile> = ChangeFile::reachable(&usable, header.at);
            let end: Timestamp = run.last().map_or(header.at, |last| last.to);
            if end == goal || planted!(Mutant::OlderPointRestored) {
                return Ok((place, run));
            }
            furthest = furthest.max(Some(end));
        }
        Err(furthest)
    }

    /// The last restore point at or before `until`. Only headers are read.
    pub fn find(&mut self, files: &dyn Files, until: Timestamp) -> Result<RestorePoint, Flaw> {
        let Some(goal) = self.last_point(until) else {
            self.shelf.check_none_newer(0, until)?;
            return Err(Flaw::of(
                &self.directory,
                match self.shelf.backups.first() {
                    Some((_, oldest)) => {
                        format!("no backup is that old; the oldest one is from {}", oldest.time())
                    }
                    None => "the directory contains no backup".into(),
                },
            ));
        };
        loop {
            let (place, changes) = self.route(goal).map_err(|furthest| self.explain(furthest))?;
            let (base, mut header): (PathBuf, Header) = self.shelf.backups[place].clone();
            self.shelf.check_one_cluster(until)?;
            // Both writers take full backups, so the newest one may be too recent to show them.
            let start = header.at.min(shortly_before(goal));
            let later = &self.changes[self.changes.partition_point(|file| file.to <= start)..];
            if let Some(since) = second_writer_since(later).filter(|since| *since < goal) {
                return Err(two_writers(&self.directory, since));
            }
            if let Some(last) = changes.last() {
                match last.open(files, header.cluster) {
                    Ok(reader) => header = reader.header,
                    Err(flaw) => {
                        self.avoided.insert(last.path.clone(), flaw);
                        continue;
                    }
                }
            }
            self.shelf.check_none_newer(header.wall_ms(), until)?;
            return Ok(RestorePoint { base, changes, header, source_lag_ms: 0 });
        }
    }

    /// The same by a route whose files have all been read to their ends.
    pub fn find_intact(
        &mut self,
        files: &dyn Files,
        until: Timestamp,
    ) -> Result<RestorePoint, Flaw> {
        loop {
            let point: RestorePoint = self.find(files, until)?;
            let Err((path, flaw)) = point.read(files, |_| {}) else { return Ok(point) };
            self.avoided.insert(path, flaw);
        }
    }

    /// Reads the change files, and checks that each leads to a point which can be restored if the backups are intact.
    /// Returns their number, and the first and the last point; none without change files.
    pub fn verify_changes(
        &mut self,
        files: &dyn Files,
        on_file: impl Fn(),
    ) -> Result<Option<(usize, [Timestamp; 2])>, Flaw> {
        let bases = self.shelf.backups.iter().filter(|backup| self.shelf.can_be_base(backup));
        let mut reached: BTreeSet<Timestamp> = bases.map(|(_, header)| header.at).collect();
        let (Some((_, oldest)), Some(last)) = (self.shelf.backups.first(), self.changes.last())
        else {
            return Ok(None);
        };
        // Continuous backup may have been turned on later, and manual backups outlast their change files.
        let is_continued =
            |at: &Timestamp| *at >= last.to || self.changes.iter().any(|file| file.fits(*at));
        let start = reached.iter().copied().find(is_continued).unwrap_or(oldest.at);
        let (mut count, mut end) = (0, start);
        for file in self.changes.iter().filter(|file| file.to > start) {
            if reached.range(file.from..).next().is_none_or(|at| !file.fits(*at)) {
                return Err(missing_after(&self.directory, end));
            }
            file.verify(files, oldest.cluster)?;
            // A backup has bridged a gap, but the point at which this file starts is lost.
            if file.from > end && !reached.contains(&file.from) {
                return Err(missing_after(&self.directory, end));
            }
            reached.insert(file.to);
            (count, end) = (count + 1, file.to);
            on_file();
        }
        // Intact files may still not fit together, so the newest point is planned as a restore would.
        self.find_intact(files, Timestamp::MAX)?;
        Ok(Some((count, [start, end])))
    }

    fn explain(&self, furthest: Option<Timestamp>) -> Flaw {
        let flaw: Option<&Flaw> = self.avoided.values().next_back();
        match (flaw, furthest) {
            (Some(Flaw(what)), Some(end)) if !what.contains("--at") => {
                Flaw(format!("{what}; the last restore point before it is --at {}", end.0))
            }
            (Some(flaw), _) => flaw.clone(),
            (None, end) => missing_after(&self.directory, end.unwrap_or_default()),
        }
    }
}

/// A moment that is long enough before another for the files between them to show a second writer.
pub(crate) fn shortly_before(at: Timestamp) -> Timestamp {
    Timestamp::at_millis(at.millis().saturating_sub(40_000))
}

/// The moment from which two clusters have written these files, as after cloning the disks of a running one. They have
/// the same id, and nothing tells which files belong to which.
pub(crate) fn second_writer_since(changes: &[ChangeFile]) -> Option<Timestamp> {
    let overlaps = |one: &ChangeFile, next: &ChangeFile| {
        one.from < next.from && next.from < one.to && one.to < next.to
    };
    Some(changes.chunk_by(overlaps).find(|run| run.len() >= INTERLEAVED_FILES)?[0].from)
}

pub(crate) fn two_writers(directory: &Path, since: Timestamp) -> Flaw {
    let what = format!(
        "two copies of one cluster have written change files here since {}; stop one of them, or give it another \
         --backup-to. Until the other has recovered, the last safe restore point is --at {}",
        time(since),
        since.0
    );
    Flaw::of(directory, what)
}

pub(super) fn missing_after(directory: &Path, end: Timestamp) -> Flaw {
    let what: String = format!(
        "change files after {} are missing; the last restore point before them is --at {}",
        time(end),
        end.0
    );
    Flaw::of(directory, what)
}

impl RestorePoint {
    /// The last restore point of a directory at or before `until`.
    pub fn find(files: &dyn Files, directory: &Path, until: Timestamp) -> Result<Self, Flaw> {
        Archive::open(files, directory)?.find(files, until)
    }

    /// A point that needs no change files.
    pub(crate) fn alone(base: PathBuf, header: Header) -> Self {
        Self { base, changes: Vec::new(), header, source_lag_ms: 0 }
    }

    /// Reads all its files as a restore would. An error names the file that another route must avoid.
    pub(crate) fn read(
        &self,
        files: &dyn Files,
        mut visit: impl FnMut(Step),
    ) -> Result<(), (PathBuf, Flaw)> {
        let of_base = |flaw: Flaw| (self.base.clone(), flaw);
        let strict = |header: &Header| {
            header.keyspaces.iter().map(|it| it.id).filter(|id| !id.is_eventual()).collect()
        };
        let mut chain: Chain = Chain::open(files, &self.base).map_err(of_base)?;
        let mut complete: BTreeSet<KeyspaceId> = strict(&chain.header);
        while let Some((key, record)) = chain.next_record().map_err(of_base)? {
            visit(Step::Record { keyspace: key.keyspace, record, is_first: false });
        }
        for file in &self.changes {
            let of_file = |flaw: Flaw| (file.path.clone(), flaw);
            let mut reader: ChangeReader =
                file.open(files, self.header.cluster).map_err(of_file)?;
            while let Some(step) = reader.next().map_err(of_file)? {
                if let Step::Clear(keyspace) = step {
                    complete.insert(keyspace);
                }
                visit(step);
            }
            // A backup of a past moment, or one taken while a keyspace was dropped, lacks keys that the file assumes.
            let needed: BTreeSet<KeyspaceId> = strict(&reader.header);
            if !needed.is_subset(&complete) {
                let what: String = format!("it lacks a keyspace that existed at {}", time(file.to));
                return Err(of_base(Flaw::of(&self.base, what)));
            }
            complete = needed;
        }
        Ok(())
    }
}
