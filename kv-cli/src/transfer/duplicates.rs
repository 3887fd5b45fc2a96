//! Finds lines of a file that repeat a key or a value of a unique index, before anything is written.

use std::collections::BTreeMap;
use std::fs::File;
use std::hash::{DefaultHasher, Hasher as _};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::mem;

use kv_client::indexes::{Definition, Source};
use kv_client::{Bytes, Key};
use kv_transfer::record::{Item, Record};
use kv_types::index::{Shape, has_null};

use crate::temporary;

/// An entry is a hash of 128 bits, so that collisions are negligible, and a line number.
const ENTRY_BYTES: usize = 24;
/// Only one partition is sorted in memory at a time: 75 MB for 100 million lines. Each may need an open file.
const PARTITION_COUNT: u64 = 32;
/// The size at which a partition moves to its temporary file.
const BUFFER_BYTES: usize = if cfg!(test) { 2 * ENTRY_BYTES } else { 256 * 1024 };

/// A set of byte strings with their lines, which spills to disk.
#[derive(Default)]
pub(super) struct Seen {
    partitions: BTreeMap<u64, (Vec<u8>, Option<File>)>,
}

impl Seen {
    pub(super) fn add(&mut self, value: &[u8], line: u64) -> io::Result<()> {
        let mut hasher = DefaultHasher::new();
        hasher.write(value);
        let first: u64 = hasher.finish();
        hasher.write_u8(0);
        let (buffer, file) = self.partitions.entry(first % PARTITION_COUNT).or_default();
        buffer
            .extend_from_slice([first, hasher.finish(), line].map(u64::to_be_bytes).as_flattened());
        if buffer.len() >= BUFFER_BYTES {
            let opened: File = file.take().map_or_else(temporary::file, Ok)?;
            file.insert(opened).write_all(buffer)?;
            buffer.clear();
        }
        Ok(())
    }

    /// The first two lines with equal values.
    pub(super) fn first_repeat(self) -> io::Result<Option<[u64; 2]>> {
        let mut first: Option<[u64; 2]> = None;
        for (mut bytes, file) in self.partitions.into_values() {
            if let Some(mut file) = file {
                file.rewind()?;
                file.read_to_end(&mut bytes)?;
            }
            let entries: &mut [[u8; ENTRY_BYTES]] = bytes.as_chunks_mut().0;
            entries.sort_unstable();
            let repeats = entries.windows(2).filter(|pair| pair[0][..16] == pair[1][..16]);
            let line = |entry: &[u8; ENTRY_BYTES]| u64::from_be_bytes(entry.as_chunks().0[2]);
            first = repeats.map(|pair| [line(&pair[0]), line(&pair[1])]).chain(first).min();
        }
        Ok(first)
    }
}

/// The values that a file brings into one unique index.
///
/// Only certain conflicts are reported. Those that depend on stored data or on expiry are left to the cluster.
pub(super) struct UniqueValues {
    shape: Shape,
    keys: Seen,
    values: Seen,
    /// The key whose records are being read, with its first line.
    current: Option<(Bytes, u64)>,
    document: Option<Bytes>,
    fields: BTreeMap<Bytes, Bytes>,
    has_expiry: bool,
}

impl UniqueValues {
    pub(super) fn new(index: &Definition) -> Self {
        let shape = Shape {
            prefix: Key::new(index.prefix.clone()),
            source: index.source,
            columns: index.columns.clone(),
        };
        let (keys, values, fields) = Default::default();
        Self { shape, keys, values, current: None, document: None, fields, has_expiry: false }
    }

    /// Adds a record whose key the index covers.
    pub(super) fn add(
        &mut self,
        Record { key, item, expires }: Record,
        line: u64,
    ) -> io::Result<()> {
        if self.current.as_ref().is_none_or(|(current, _)| *current != key) {
            self.end_key()?;
            self.current = Some((key, line));
        }
        self.has_expiry |= expires.is_some();
        if let Item::Field { name, value, expires } = item {
            self.has_expiry |= expires.is_some();
            if self.shape.columns.iter().any(|column| column.place == name) {
                self.fields.insert(name, value);
            }
        } else {
            self.fields.clear();
            self.document = if let Item::String(document) = item { Some(document) } else { None };
        }
        Ok(())
    }

    fn end_key(&mut self) -> io::Result<()> {
        let Some((key, line)) = self.current.take() else { return Ok(()) };
        let (document, fields) = (self.document.take(), mem::take(&mut self.fields));
        let values: Bytes = if self.shape.source == Source::Paths {
            self.shape.values_of_string(&document.unwrap_or_default())
        } else {
            let columns = self.shape.columns.iter();
            self.shape.values_of_fields(
                columns.map(|column| fields.get(column.place.as_bytes()).cloned()),
            )
        };
        if !mem::take(&mut self.has_expiry) && !has_null(&values) {
            self.values.add(&values, line)?;
        }
        self.keys.add(&key, line)
    }

    /// The first lines of two keys that conflict.
    pub(super) fn finish(mut self) -> io::Result<Option<[u64; 2]>> {
        self.end_key()?;
        // A key that comes back later in the file may give up its first value.
        if self.keys.first_repeat()?.is_some() { Ok(None) } else { self.values.first_repeat() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_repeat_is_found_after_spilling_to_disk() {
        for (period, expected) in [(1_000, None), (900, Some([0, 900]))] {
            let mut seen = Seen::default();
            (0..1_000_u64).for_each(|line| seen.add(&(line % period).to_be_bytes(), line).unwrap());
            assert_eq!(seen.first_repeat().unwrap(), expected);
        }
    }
}
