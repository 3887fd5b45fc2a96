//! Continuous backup: change files, and the restore points that they add to full backups.
//!
//! A *change file* covers the commits after `from` up to `to`. It has every key that they changed, as it is at `to`.
//! So it turns **any snapshot between `from` and `to`** into the snapshot at `to`. This is why change files need not
//! line up with full backups, why those of two simultaneous runners may overlap, and why applying one
//! again is harmless.
//!
//! A file with [patches] gives that up, and fits only the snapshot at `from`.
//!
//! [`capture()`] writes them, and [`replay`] applies them. Their names have both timestamps, so a listing is enough to
//! plan a restore.

mod capture;
mod changed;
mod journal;
mod loader;
mod patches;
mod progress;
mod replay;
mod route;
pub(crate) mod standby;

use std::collections::BTreeMap;
use std::mem;
use std::path::{Path, PathBuf};

pub(crate) use capture::{Basis, capture};
pub(crate) use changed::enable_feeds;
pub(crate) use journal::Undo;
use kv_types::cluster_time::LAG_MS_MIN;
use kv_types::id::{ClusterId, KeyspaceId, Timestamp};
use kv_types::op::Key;
use kv_types::planted;
use kv_types::values::{Expiry, HashOp, Op, Patch};
pub(crate) use progress::is_loading;
pub(crate) use progress::{PROGRESS_PREFIX, Progress};
pub use progress::{abandon, standby_position};
pub(crate) use replay::Protection;
pub use replay::{Replay, Selection};
pub use route::{Archive, RestorePoint};
pub(crate) use route::{second_writer_since, shortly_before, two_writers};

use crate::chain::Shelf;
use crate::file::{Entry, Files, Flaw, Header, Reader, SchemaItem, time};
use crate::mutants::Mutant;
use crate::record::Record;

/// Their subdirectory. It keeps the listing of full backups short.
const DIRECTORY: &str = "changes";
/// Follows the time in the name of a file with patches.
const PATCHES: &str = "patch";

/// A change file.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangeFile {
    /// Its location.
    pub path: PathBuf,
    /// The timestamp after which its commits begin.
    pub from: Timestamp,
    /// The restore point that it leads to.
    pub to: Timestamp,
    /// How far cluster time was behind the clocks, as it is after an outage.
    pub(crate) lag_ms: u64,
    /// True if it may hold patches.
    pub(crate) has_patches: bool,
}

/// The beginning of the name of a file that ends at `to`. Names sort by it.
fn name_prefix(to: Timestamp) -> String {
    format!("{}_{:020}", time(to).replace(':', ""), to.0)
}

fn with_hint(Flaw(what): Flaw, from: Timestamp) -> Flaw {
    Flaw(format!("{what}; the last restore point before it is --at {}", from.0))
}

impl ChangeFile {
    pub(crate) fn new(
        directory: &Path,
        [from, to]: [Timestamp; 2],
        lag_ms: u64,
        has_patches: bool,
    ) -> Self {
        let lag: String = if lag_ms > 0 { format!("_{lag_ms}") } else { String::new() };
        let mut name = format!("{}_{}{lag}.kvc", name_prefix(to), from.0);
        if has_patches {
            name = name.replacen('_', &format!("{PATCHES}_"), 1);
        }
        Self { path: directory.join(DIRECTORY).join(name), from, to, lag_ms, has_patches }
    }

    pub(crate) fn version(&self) -> u32 {
        if self.has_patches { 4 } else { 3 }
    }

    /// Returns whether it turns the snapshot at `start` into that at its end.
    pub(crate) fn fits(&self, start: Timestamp) -> bool {
        let mut is_exact = self.has_patches;
        planted!(Mutant::PatchOnLaterBase, is_exact = false);
        if is_exact { start == self.from } else { (self.from..self.to).contains(&start) }
    }

    fn parse(path: PathBuf) -> Option<Self> {
        // Programs that copy files leave hidden ones with similar names.
        let name: &str =
            path.file_name()?.to_str().filter(|it| !it.starts_with('.'))?.strip_suffix(".kvc")?;
        let (time, numbers) = name.split_once('_')?;
        let (to, from) = numbers.split_once('_')?;
        let (from, lag) = from.split_once('_').unwrap_or((from, "0"));
        Some(Self {
            has_patches: time.ends_with(PATCHES),
            lag_ms: lag.parse().ok()?,
            from: Timestamp(from.parse().ok()?),
            to: Timestamp(to.parse().ok()?),
            path,
        })
    }

    /// The files of a backup directory that end after a timestamp, the oldest first.
    pub fn list(files: &dyn Files, directory: &Path, after: Timestamp) -> Result<Vec<Self>, Flaw> {
        let paths = files.list_after(&directory.join(DIRECTORY), &name_prefix(after));
        let paths: Vec<PathBuf> = paths.map_err(|error| Flaw::of(directory, error))?;
        let mut all: Vec<Self> =
            paths.into_iter().filter_map(Self::parse).filter(|it| it.to > after).collect();
        all.sort_by_key(|file| (file.to, file.from));
        Ok(all)
    }

    /// Converts a time of the clocks into cluster time, so that no restore point up to it has later writes.
    pub fn cluster_time(
        files: &dyn Files,
        directory: &Path,
        time: Timestamp,
    ) -> Result<Timestamp, Flaw> {
        let mut until: Timestamp = time;
        for file in Self::list(files, directory, Timestamp(0))? {
            // Under a lag, a file can be dated before that time although it was written after it.
            if file.lag_ms > time.millis().saturating_sub(file.to.millis()) {
                let then = Timestamp::at_millis(time.millis().saturating_sub(file.lag_ms));
                until = until.min(then.max(file.from));
            }
        }
        for (_, header) in Shelf::of(files, directory)?.backups {
            if header.wall_ms() > time.millis() {
                until = until.min(Timestamp(header.at.0.saturating_sub(1)));
            }
        }
        Ok(until)
    }

    /// The fewest of the `listed` files that lead from the snapshot at `start` as far as possible. A file that replaces
    /// a corrupt one reaches further than it, and so is preferred.
    pub(crate) fn reachable(listed: &[Self], start: Timestamp) -> Vec<Self> {
        // Each point that can be reached, with the file that leads there and the point before it.
        let mut reached: BTreeMap<Timestamp, Option<(&Self, Timestamp)>> = [(start, None)].into();
        for file in listed.iter().filter(|file| file.to > start.max(file.from)) {
            let earliest = reached.range(file.from..).next().map(|(at, _)| *at);
            let mut before = earliest.filter(|at| file.fits(*at));
            planted!(
                Mutant::ChangeFileSkipped,
                before = before.or_else(|| reached.keys().last().copied())
            );
            if let Some(before) = before {
                reached.entry(file.to).or_insert(Some((file, before)));
            }
        }
        let mut run: Vec<Self> = Vec::new();
        let mut step = reached.values().next_back().copied().flatten();
        while let Some((file, before)) = step {
            run.push(file.clone());
            step = reached[&before];
        }
        run.reverse();
        run
    }

    /// The files that lead from the snapshot at `start` to the last restore point at or before `until`.
    ///
    /// # Errors
    /// If one is missing: stopping there would silently restore older data.
    pub fn between(
        files: &dyn Files,
        directory: &Path,
        start: Timestamp,
        until: Timestamp,
    ) -> Result<Vec<Self>, Flaw> {
        let listed: Vec<Self> = Self::list(files, directory, start)?;
        let (wanted, later) = listed.split_at(listed.partition_point(|file| file.to <= until));
        let run: Vec<Self> = Self::reachable(wanted, start);
        let end: Timestamp = run.last().map_or(start, |last| last.to);
        // The start of a later file was a restore point, too.
        let next_start: Option<Timestamp> =
            later.iter().map(|file| file.from).min().filter(|it| *it <= until);
        if wanted.last().map(|last| last.to).max(next_start) > Some(end) {
            return Err(route::missing_after(directory, end));
        }
        Ok(run)
    }

    pub(crate) fn open(&self, files: &dyn Files, cluster: ClusterId) -> Result<ChangeReader, Flaw> {
        let (mut header, reader) = Reader::of_changes(files, &self.path, self.version())
            .map_err(|flaw| with_hint(flaw, self.from))?;
        if (header.cluster, header.base, header.at) != (cluster, Some(self.from), self.to) {
            return Err(Flaw::of(
                &self.path,
                "the file was renamed, or belongs to another cluster",
            ));
        }
        // The name records the lag.
        header.schema.extend((self.lag_ms >= LAG_MS_MIN).then_some(SchemaItem::Lag(self.lag_ms)));
        Ok(ChangeReader { header, reader, key: None, is_first: false })
    }

    /// Reads the whole file, and returns its header.
    pub fn verify(&self, files: &dyn Files, cluster: ClusterId) -> Result<Header, Flaw> {
        let mut reader: ChangeReader = self.open(files, cluster)?;
        while reader.next()?.is_some() {}
        Ok(reader.header)
    }
}

/// A part of a change file. A key may appear more than once.
pub(crate) enum Step {
    Clear(KeyspaceId),
    Delete(Key),
    Patch(Key, Patch),
    /// The first record of a key replaces its value, and the others add to it.
    Record {
        keyspace: KeyspaceId,
        record: Record,
        is_first: bool,
    },
}

pub(crate) struct ChangeReader {
    pub(crate) header: Header,
    reader: Reader,
    key: Option<(Key, Timestamp)>,
    is_first: bool,
}

impl ChangeReader {
    pub(crate) fn next(&mut self) -> Result<Option<Step>, Flaw> {
        loop {
            match self
                .reader
                .next()
                .map_err(|flaw| with_hint(flaw, self.header.base.unwrap_or_default()))?
            {
                Entry::End(_) => return Ok(None),
                Entry::Clear(keyspace) => return Ok(Some(Step::Clear(keyspace))),
                Entry::Patch(key, mut patch) => {
                    for update in &mut patch.updates {
                        if let Op::Hash(HashOp::Expire(_, Expiry::At(end), _)) = update {
                            *end = self.header.source_time().wall_ms(*end);
                        }
                    }
                    return Ok(Some(Step::Patch(key, patch)));
                }
                Entry::Key(key, None) => return Ok(Some(Step::Delete(key))),
                Entry::Key(key, Some(version)) => {
                    (self.key, self.is_first) = (Some((key, version)), true)
                }
                Entry::Item([value, kind, field, expires, field_expires]) => {
                    let (Key { keyspace, bytes }, version) = self
                        .key
                        .clone()
                        .ok_or_else(|| Flaw::of(&self.reader.path, "a value has no key"))?;
                    let record =
                        Record::of([Some(bytes), value, kind, field, expires, field_expires]);
                    let record: Record =
                        record.map_err(|mistake| Flaw::of(&self.reader.path, mistake))?;
                    let record = self.header.source_time().convert(record);
                    return Ok(Some(Step::Record {
                        keyspace,
                        record: self.header.restored(keyspace, version, record),
                        is_first: mem::take(&mut self.is_first),
                    }));
                }
            }
        }
    }
}
