//! A backup together with those that it builds on. Files are found by their headers, whatever their names.

use std::path::{Path, PathBuf};
use std::{fs, io, mem};

use kv_client::{Key, Timestamp};

use super::file::{EXTENSION, Entry, Flaw, Header, Reader, Tally, time};
use crate::transfer::record::Record;

/// The most files of a chain. All of them are open at a time, and a flaw of any spoils the last one.
pub(super) const LENGTH_MAX: usize = 32;

/// The backups in a directory.
#[derive(Default)]
pub(super) struct Shelf {
    /// The files whose headers can be read, the oldest first.
    pub(super) backups: Vec<(PathBuf, Header)>,
    /// The flaws of all others.
    pub(super) flaws: Vec<Flaw>,
}

impl Shelf {
    pub(super) fn of(directory: &Path) -> Result<Self, Flaw> {
        let entries = fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let mut shelf = Self::default();
        for entry in entries.map_err(|error| Flaw::of(directory, error))? {
            // Programs that copy files leave hidden ones with similar names.
            let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
            if !is_hidden && entry.path().extension().is_some_and(|it| it == EXTENSION) {
                match Reader::open(&entry.path()) {
                    Ok((header, reader)) => shelf.backups.push((reader.path, header)),
                    Err(flaw) => shelf.flaws.push(flaw),
                }
            }
        }
        shelf.backups.sort_by_key(|(path, header)| (header.at, path.clone()));
        Ok(shelf)
    }

    /// The newest backup. A file that cannot be read might be that one.
    pub(super) fn newest(mut self) -> Result<Option<PathBuf>, Flaw> {
        let last = self.backups.pop();
        if let Some((path, header)) = &last
            && self.backups.iter().any(|(_, other)| other.cluster != header.cluster)
        {
            return Err(Flaw::of(path, "backups of other clusters lie beside it; name a file"));
        }
        self.flaws.pop().map_or_else(|| Ok(last.map(|(path, _)| path)), Err)
    }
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
pub(super) struct Chain {
    pub(super) header: Header,
    /// The files, the newest first.
    layers: Vec<Layer>,
    /// The file that has the items of the last key.
    current: usize,
    pub(super) tally: Tally,
}

impl Chain {
    /// Opens a backup, and those in its directory that it needs.
    pub(super) fn open(path: &Path) -> Result<Self, Flaw> {
        let (header, reader) = Reader::open(path)?;
        let (mut layers, mut base) = (vec![Layer::new(reader)?], header.base);
        let directory =
            path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."));
        let shelf = base.map(|_| Shelf::of(directory)).transpose()?.unwrap_or_default();
        while let Some(at) = base {
            // Two backups may show the same moment, but none builds on its own.
            let fits = |it: &Header| (it.cluster, it.at) == (header.cluster, at) && it.base < base;
            let Some((earlier, found)) = shelf.backups.iter().find(|(_, other)| fits(other)) else {
                let what = format!("it needs the backup of {}, which is not beside it", time(at));
                return Err(Flaw::of(path, what));
            };
            layers.push(Layer::new(Reader::open(earlier)?.1)?);
            base = found.base;
        }
        Ok(Self { header, layers, current: 0, tally: Tally::default() })
    }

    /// The number of files.
    pub(super) fn length(&self) -> usize {
        self.layers.len()
    }

    /// The next key that exists, with its version. At the end all files have been checked.
    pub(super) fn next_key(&mut self) -> Result<Option<(Key, Timestamp)>, Flaw> {
        while let Some((key, version)) = self.next_mention()? {
            if let Some(version) = version {
                self.tally.add(&key, version);
                return Ok(Some((key, version)));
            }
        }
        match &self.layers[0] {
            Layer { entry: Entry::End(tally), .. } if *tally == self.tally => Ok(None),
            Layer { reader, .. } => {
                Err(Flaw::of(&reader.path, "its keys are not those that were saved"))
            }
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
        for layer in &mut self.layers {
            if layer.key()?.zip(lowest.as_ref()).is_some_and(|(own, lowest)| *own.0 == lowest.0) {
                layer.take()?;
            }
        }
        Ok(lowest)
    }

    /// The next record of the last key.
    fn next_record(&mut self, key: &Key) -> Result<Option<Record>, Flaw> {
        let layer = &mut self.layers[self.current];
        let Entry::Item(cells) = &mut layer.entry else { return Ok(None) };
        let [value, kind, field, expires, field_expires] = mem::take(cells);
        layer.take()?;
        let record =
            Record::of([Some(key.bytes.clone()), value, kind, field, expires, field_expires]);
        record.map(Some).map_err(|mistake| Flaw::of(&layer.reader.path, mistake))
    }

    /// Visits all records that are left.
    pub(super) fn visit<E: From<Flaw>>(
        &mut self,
        mut visit: impl FnMut(&Key, Record) -> Result<(), E>,
    ) -> Result<(), E> {
        while let Some((key, _)) = self.next_key()? {
            while let Some(record) = self.next_record(&key)? {
                visit(&key, record)?;
            }
        }
        Ok(())
    }
}
