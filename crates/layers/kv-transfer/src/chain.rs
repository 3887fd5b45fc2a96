//! A backup together with those that it builds on. Files are found by their headers, whatever their names.

use std::mem;
use std::path::{Path, PathBuf};

use kv_types::id::Timestamp;
use kv_types::op::Key;
use kv_types::planted;

use crate::clocks::SourceTime;
use crate::continuous::ChangeFile;
use crate::file::{EXTENSION, Entry, Files, Flaw, Header, Reader, Tally, time};
use crate::mutants::Mutant;
use crate::record::Record;

/// The backups in a directory.
#[derive(Clone, Default)]
pub struct Shelf {
    /// The files whose headers can be read, the oldest first.
    pub backups: Vec<(PathBuf, Header)>,
    /// The flaws of all others.
    pub flaws: Vec<Flaw>,
    /// For each flaw, the wall time in the name of its file, if it has one.
    flaw_times: Vec<Option<u64>>,
    /// True if the storage failed, so that an intact backup may be among the flaws.
    pub(crate) is_incomplete: bool,
}

impl Shelf {
    /// Reads the headers of all files.
    pub fn of(files: &dyn Files, directory: &Path) -> Result<Self, Flaw> {
        let mut shelf = Self::default();
        for path in files.list(directory).map_err(|error| Flaw::of(directory, error))? {
            // Programs that copy files leave hidden ones with similar names.
            let is_hidden =
                path.file_name().unwrap_or_default().as_encoded_bytes().starts_with(b".");
            if !is_hidden && path.extension().is_some_and(|it| it == EXTENSION) {
                match Reader::open(files, &path) {
                    Ok((header, reader)) => shelf.backups.push((reader.path, header)),
                    Err(flaw) => {
                        shelf.flaws.push(flaw);
                        shelf.flaw_times.push(time_in_name(&path));
                    }
                }
            }
        }
        // A stray backup of another cluster must not block a schedule and its restores.
        let owners: Vec<_> =
            shelf.backups.iter().filter(|it| is_scheduled(it)).map(|it| it.1.cluster).collect();
        shelf.backups.retain(|(_, header)| owners.is_empty() || owners.contains(&header.cluster));
        shelf.backups.sort_by_key(|(path, header)| (header.at, path.clone()));
        Ok(shelf)
    }

    /// The newest backup.
    pub fn newest(mut self) -> Result<Option<PathBuf>, Flaw> {
        self.check_one_cluster(Timestamp::MAX)?;
        let last = self.backups.pop();
        self.check_none_newer(
            last.as_ref().map_or(0, |(_, header)| header.wall_ms()),
            Timestamp::MAX,
        )?;
        Ok(last.map(|(path, _)| path))
    }

    /// Returns whether a schedule writes to the directory.
    fn has_schedule(&self) -> bool {
        self.backups.iter().any(is_scheduled)
    }

    /// The name of a manual backup in this directory.
    pub fn name_for(
        &self,
        files: &dyn Files,
        directory: &Path,
        header: &Header,
    ) -> Result<String, Flaw> {
        // The word in the name only tells how the backup relates to the change files of a schedule.
        if !self.has_schedule() {
            return Ok(header.file_name());
        }
        let is_newest = ChangeFile::list(files, directory, header.at)?.is_empty();
        Ok(header.file_name_by(if is_newest { MANUAL } else { PAST }))
    }

    /// Returns whether change files may be applied to a backup. Those that were written before it may show a history
    /// that was rolled back, and only a generated name tells that there were none.
    pub(crate) fn can_be_base(&self, backup @ (path, header): &(PathBuf, Header)) -> bool {
        let names = [header.file_name(), header.file_name_by(MANUAL)];
        is_scheduled(backup)
            || names.iter().any(|name| path.ends_with(name))
            || !(self.has_schedule() || path.ends_with(header.file_name_by(PAST)))
    }

    pub(crate) fn check_one_cluster(&self, until: Timestamp) -> Result<(), Flaw> {
        let mut backups = self.backups.iter().filter(|(_, header)| header.at <= until);
        match backups.next_back() {
            Some((path, last)) if backups.any(|(_, other)| other.cluster != last.cluster) => {
                Err(Flaw::of(
                    path,
                    "the directory also contains backups of other clusters; specify a backup file",
                ))
            }
            _ => Ok(()),
        }
    }

    /// Fails if a file that cannot be read might be a backup from after the wall time `wall_ms`, up to `until`.
    pub(crate) fn check_none_newer(&self, wall_ms: u64, until: Timestamp) -> Result<(), Flaw> {
        let may_be_newer =
            |time: &Option<u64>| time.is_none_or(|ms| ms > wall_ms && ms <= until.millis());
        self.flaw_times
            .iter()
            .rposition(may_be_newer)
            .map_or(Ok(()), |place| Err(self.flaws[place].clone()))
    }
}

/// The word in the names of the backups that a schedule takes.
pub(crate) const SCHEDULED: &str = "scheduled";
/// The words for other backups beside those: of the newest moment, and of an earlier one.
const MANUAL: &str = "manual";
const PAST: &str = "past";

pub(crate) fn is_scheduled((path, header): &(PathBuf, Header)) -> bool {
    path.ends_with(header.file_name_by(SCHEDULED))
}

/// The wall time in a name that [`Header::file_name`] has made, in milliseconds.
fn time_in_name(path: &Path) -> Option<u64> {
    let (time, _) = path.file_name()?.to_str()?.split_once("Z-")?;
    let time = chrono::NaiveDateTime::parse_from_str(time, "%Y-%m-%dT%H%M%S%.3f").ok()?;
    time.and_utc().timestamp_millis().try_into().ok()
}

/// One file of a chain, with the entry at which it stands.
struct Layer {
    reader: Reader,
    entry: Entry,
}

impl Layer {
    fn new(mut reader: Reader) -> Result<Self, Flaw> {
        Ok(Self { entry: reader.next()?, reader })
    }

    fn take(&mut self) -> Result<Entry, Flaw> {
        Ok(mem::replace(&mut self.entry, self.reader.next()?))
    }

    /// The next key, behind all items that were not taken.
    fn key(&mut self) -> Result<Option<(&Key, Option<Timestamp>)>, Flaw> {
        while matches!(self.entry, Entry::Item(_)) {
            self.take()?;
        }
        let Entry::Key(key, version) = &self.entry else { return Ok(None) };
        Ok(Some((key, *version)))
    }
}

/// A walk over the keys of a backup's moment. Of the files that name a key, the newest counts.
pub struct Chain {
    /// The header of the newest file.
    pub header: Header,
    /// The files, the newest first.
    layers: Vec<Layer>,
    /// The file that has the items of the last key.
    current: usize,
    /// The last key, and its version.
    key: Key,
    version: Timestamp,
    tally: Tally,
    /// Expiry times are those of the cluster at the newest moment, whichever file has them.
    time: SourceTime,
}

impl Chain {
    /// Opens a backup, and those in its directory that it needs.
    pub fn open(files: &dyn Files, path: &Path) -> Result<Self, Flaw> {
        let (header, reader) = Reader::open(files, path)?;
        let (mut layers, mut base) = (vec![Layer::new(reader)?], header.base);
        let directory =
            path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."));
        let shelf = base.map(|_| Shelf::of(files, directory)).transpose()?.unwrap_or_default();
        while let Some(at) = base {
            // Two backups may show the same moment, but none builds on its own.
            let fits = |it: &Header| (it.cluster, it.at) == (header.cluster, at) && it.base < base;
            let Some((earlier, found)) = shelf.backups.iter().find(|(_, other)| fits(other)) else {
                let what = format!(
                    "this incremental backup needs the backup of {}, which is not in the same directory",
                    time(at)
                );
                return Err(Flaw::of(path, what));
            };
            layers.push(Layer::new(Reader::open(files, earlier)?.1)?);
            base = found.base;
        }
        Ok(Self {
            time: header.source_time(),
            header,
            layers,
            current: 0,
            key: Key::new(""),
            version: Timestamp(0),
            tally: Tally::default(),
        })
    }

    /// Assumes this lag of cluster time if the backup records none.
    #[must_use]
    pub fn with_source_lag(mut self, lag_ms: u64) -> Self {
        if self.time.lag_ms == 0 {
            self.time.lag_ms = lag_ms;
        }
        self
    }

    /// The number of files.
    pub(crate) fn length(&self) -> usize {
        self.layers.len()
    }

    /// Reads all remaining records, as a restore would.
    pub fn verify(mut self) -> Result<(), Flaw> {
        while self.next_record()?.is_some() {}
        Ok(())
    }

    /// The number of keys so far.
    pub fn key_count(&self) -> u64 {
        self.tally.count
    }

    /// The next key that exists, with its version. At the end all files have been checked.
    pub(crate) fn next_key(&mut self) -> Result<Option<(Key, Timestamp)>, Flaw> {
        while let Some((key, version)) = self.next_mention()? {
            if let Some(version) = version {
                self.tally.add(&key, version);
                return Ok(Some((key, version)));
            }
        }
        match &self.layers[0] {
            Layer { entry: Entry::End(tally), .. } if *tally == self.tally => Ok(None),
            Layer { reader, .. } => Err(Flaw::of(
                &reader.path,
                "verification failed: the keys differ from those that were backed up",
            )),
        }
    }

    fn next_mention(&mut self) -> Result<Option<(Key, Option<Timestamp>)>, Flaw> {
        let mut lowest: Option<(Key, Option<Timestamp>)> = None;
        for (number, layer) in self.layers.iter_mut().enumerate() {
            if let Some((key, version)) = layer.key()?
                && lowest.as_ref().is_none_or(|(lowest, _)| key < lowest)
            {
                (lowest, self.current) = (Some((key.clone(), version)), number);
            }
        }
        for (number, layer) in self.layers.iter_mut().enumerate() {
            if layer.key()?.zip(lowest.as_ref()).is_some_and(|(own, lowest)| *own.0 == lowest.0) {
                planted!(Mutant::OldestFileCounts, self.current = number);
                layer.take()?;
            }
        }
        Ok(lowest)
    }

    /// The next record, with its key.
    pub fn next_record(&mut self) -> Result<Option<(&Key, Record)>, Flaw> {
        loop {
            let layer = &mut self.layers[self.current];
            // An item before the first key belongs to none.
            if let (Entry::Item(cells), 1..) = (&mut layer.entry, self.tally.count) {
                let [value, kind, field, expires, field_expires] = mem::take(cells);
                layer.take()?;
                let cells =
                    [Some(self.key.bytes.clone()), value, kind, field, expires, field_expires];
                let record =
                    Record::of(cells).map_err(|mistake| Flaw::of(&layer.reader.path, mistake))?;
                let record = self.time.convert(record);
                return Ok(Some((
                    &self.key,
                    self.header.restored(self.key.keyspace, self.version, record),
                )));
            }
            let Some(next) = self.next_key()? else { return Ok(None) };
            (self.key, self.version) = next;
        }
    }
}
