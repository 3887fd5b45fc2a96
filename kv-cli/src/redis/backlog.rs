//! The names of changed keys that still have to be copied.
//!
//! They overflow into a temporary file. If the follower stopped reading instead, a busy source would disconnect it
//! (`client-output-buffer-limit`), and the copy would never end.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, SeekFrom, Write as _};
use std::mem;

use super::target::Name;
use crate::temporary;

const MEMORY_BYTES_MAX: usize = 24 * 1024 * 1024;
/// The memory that a name takes in addition to its bytes.
const OVERHEAD_BYTES: usize = 96;

#[derive(Default)]
pub(super) struct Backlog {
    names: BTreeSet<Name>,
    bytes: usize,
    file: Option<File>,
    /// The offset and the number of names of each batch in the file.
    batches: Vec<(u64, usize)>,
}

impl Backlog {
    pub(super) fn insert(&mut self, name: Name) -> io::Result<()> {
        let bytes: usize = name.1.len() + OVERHEAD_BYTES;
        if self.names.insert(name) {
            self.bytes += bytes;
        }
        if self.bytes > MEMORY_BYTES_MAX { self.spill() } else { Ok(()) }
    }

    fn spill(&mut self) -> io::Result<()> {
        let file: File = self.file.take().map_or_else(temporary::file, Ok)?;
        let mut writer = BufWriter::new(self.file.insert(file));
        let offset: u64 = writer.seek(SeekFrom::End(0))?;
        for (database, key) in &self.names {
            writer.write_all([*database, key.len() as u64].map(u64::to_le_bytes).as_flattened())?;
            writer.write_all(key)?;
        }
        writer.flush()?;
        self.batches.push((offset, mem::take(&mut self.names).len()));
        self.bytes = 0;
        Ok(())
    }

    /// Removes a batch of sorted, distinct names. A name may appear in several batches.
    pub(super) fn pop(&mut self) -> io::Result<Option<Vec<Name>>> {
        if mem::take(&mut self.bytes) > 0 {
            return Ok(Some(mem::take(&mut self.names).into_iter().collect()));
        }
        let (Some(file), Some((offset, count))) = (&self.file, self.batches.pop()) else {
            return Ok(None);
        };
        let mut reader = BufReader::new(file);
        reader.seek(SeekFrom::Start(offset))?;
        let mut names: Vec<Name> = Vec::with_capacity(count);
        for _ in 0..count {
            let mut header = [[0_u8; 8]; 2];
            reader.read_exact(header.as_flattened_mut())?;
            let [database, length] = header.map(u64::from_le_bytes);
            let mut key: Vec<u8> = vec![0; length as usize];
            reader.read_exact(&mut key)?;
            names.push((database, key.into()));
        }
        Ok(Some(names))
    }
}
