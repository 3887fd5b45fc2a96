//! The manifest: the list of the tree's tables.
//!
//! The manifest is a log of *edits*. The first one describes a whole tree, each later one a step:
//! added and removed tables, and the caller's metadata if they change at the same moment.
//! Everything in one edit counts as a whole or not at all.
//!
//! # Switching
//!
//! A manifest is created at its full size, zero-filled. When the next edit does not fit, and
//! whenever the tree is opened and there is room, a new one is written beside it and synced,
//! renamed over the old one, and the directory is synced. So there is always one whole manifest.
//! Only a switch can meet a full disk, and it fails before anything is changed. A manifest of
//! another size must have been cut.
//!
//! # A torn edit, and corruption
//!
//! A crash may leave a part of an edit. The edit was not confirmed, so it is left out. A durable
//! edit that was damaged later must not be left out: its tables would be taken for leftovers, and
//! removed. So each record states the offset up to which everything was known to be durable when it
//! was written, and an edit is followed by a record with this offset alone. Damage below the
//! highest offset in any whole record is corruption. One case remains that one disk alone cannot
//! tell: the last small record is damaged together with the edit before it, or did not reach the
//! disk in a crash.
//!
//! # Readable bytes may not be durable
//!
//! After a failed sync the page cache may show an edit that never reached the disk, and the next
//! sync succeeds. So the content of a manifest is written to a new one before it is used, or
//! written again in place where there is no room for a new one.
//!
//! An edit that found no room at its sync may still be on the disk, until the next one takes its
//! place.

mod format;

use std::io;

use kv_types::codec;
use kv_types::machine::UnknownFormat;
use serde::{Deserialize, Serialize};

use bytes::Bytes;

use super::error::{Corruption, TreeError, UnknownVersion};
use super::table::TableMeta;
use crate::vfs::{Vfs, VfsFile, join};
use format::{FORMAT_VERSION, HEADER_BYTES, Header, Place, Record, RecordKind, Records};

/// Name of the manifest.
pub(super) const NAME: &str = "MANIFEST";
/// Name of a manifest that is being written.
pub(super) const NAME_NEW: &str = "MANIFEST.new";
/// A manifest is at least this large, and at least four times its first edit.
const SIZE_MIN: u64 = 64 * 1024;
/// No manifest is larger: four times an edit with metadata of 1 GiB.
const SIZE_MAX: u64 = 4 * 1024 * 1024 * 1024;

/// A step of the tree.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Edit {
    /// Above the number of every file so far.
    pub(super) next_number: u64,
    /// Tables that become part of the tree, with their levels.
    pub(super) added: Vec<(u8, TableMeta)>,
    /// Numbers of tables that stop being part of it.
    pub(super) removed: Vec<u64>,
    /// The caller's metadata, if it changes. Stored behind the rest, because it may be larger than
    /// what the codec decodes.
    #[serde(skip)]
    pub(super) metadata: Option<Bytes>,
    /// Local ids whose keys are deleted from here on.
    pub(super) ids_deleted: Vec<u32>,
    /// Local ids of which no table holds keys.
    pub(super) ids_purged: Vec<u32>,
}

/// An edit as it is stored: its size (32 bits), this, and then the metadata.
#[derive(Serialize, Deserialize)]
enum StoredEdit {
    V1 { edit: Edit, has_metadata: bool },
}

/// The manifest of an open tree.
#[derive(Debug)]
pub(super) struct Manifest {
    file: Box<dyn VfsFile>,
    place: Place,
    size: u64,
    /// Position of the next record.
    position: u64,
    /// Everything before it is durable.
    durable: u64,
}

/// Contents of a manifest.
#[derive(Debug)]
pub(super) struct Found {
    /// Number of the manifest.
    pub(super) number: u64,
    /// The first edit describes a whole tree.
    pub(super) edits: Vec<Edit>,
    /// Everything from the header to the end of the whole records.
    bytes: Vec<u8>,
}

/// Reads the manifest in `folder`. None if there is none.
pub(super) fn read(vfs: &dyn Vfs, folder: &str, owner: u64) -> Result<Option<Found>, TreeError> {
    let path = join(folder, NAME);
    let unreadable = |source| TreeError::Read { file: path.clone(), source };
    let corrupt =
        |offset, what| -> TreeError { Corruption { file: path.clone(), offset, what }.into() };
    let file = match vfs.open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(unreadable(error)),
    };
    // The version comes first: another one may have other sizes.
    let mut header = [0; HEADER_BYTES];
    file.read_at(0, &mut header).map_err(unreadable)?;
    if let Some(version) = Header::version(&header).filter(|version| *version != FORMAT_VERSION) {
        let format = UnknownFormat::version("a manifest", version, FORMAT_VERSION);
        return Err(UnknownVersion { file: path.clone(), offset: 0, format }.into());
    }
    let size = file.size().map_err(unreadable)?;
    if !(SIZE_MIN..=SIZE_MAX).contains(&size) {
        return Err(corrupt(size, "the manifest has a size that no manifest has"));
    }
    let mut bytes = Vec::new();
    crate::vfs::read_all(&*file, &mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 != size {
        return Err(corrupt(bytes.len() as u64, "the manifest ends early"));
    }
    let header = Header::parse(&bytes, owner).map_err(|what| corrupt(0, what))?;
    if header.size != size {
        return Err(corrupt(size.min(header.size), "the manifest was cut"));
    }
    let records = Records::find(&bytes, Place { owner, number: header.number });
    // A record of a later version stays one, even in a damaged manifest.
    for record in records.chain.iter().chain(&records.behind) {
        if let Some(format) = unknown_format(record) {
            return Err(UnknownVersion { file: path.clone(), offset: record.at, format }.into());
        }
    }
    if records.is_damaged() {
        return Err(corrupt(records.end, "an edit that was durable is damaged"));
    }
    let mut edits = Vec::new();
    for record in records.edits() {
        let what = "the checksum is right, but the edit makes no sense";
        edits.push(decode(record.content).ok_or_else(|| corrupt(record.at, what))?);
    }
    let end = usize::try_from(records.end).unwrap_or(usize::MAX);
    bytes.truncate(end);
    Ok(Some(Found { number: header.number, edits, bytes }))
}

/// The format of a whole record that cannot be read, if a later version of the program wrote it.
fn unknown_format(record: &Record<'_>) -> Option<UnknownFormat> {
    const LAST_KIND: u32 = RecordKind::Durable as u32;
    if record.kind > LAST_KIND {
        return Some(UnknownFormat::kind("a record", record.kind, LAST_KIND));
    }
    // Behind the edit's size, the first byte counts the versions of an edit from zero on.
    let version = record.content.get(4).filter(|version| **version > 0)?;
    Some(UnknownFormat::version("an edit", u32::from(*version) + 1, 1))
}

impl Manifest {
    /// Writes a new manifest with one edit, which describes the whole tree, and makes it the one in
    /// `folder`.
    pub(super) fn create(
        vfs: &dyn Vfs,
        folder: &str,
        place: Place,
        edit: &Edit,
    ) -> Result<Self, TreeError> {
        let path = join(folder, NAME_NEW);
        let prepared = Self::prepare(vfs, &path, place, edit);
        let manifest = match prepared {
            Ok(manifest) => manifest,
            Err(error @ TreeError::NoSpace(_)) => {
                // Whatever is there takes up space; the next attempt removes it too.
                let _ = vfs.remove(&path);
                return Err(error);
            }
            Err(error) => return Err(error),
        };
        if let Err(error) = vfs.rename(&path, &join(folder, NAME)) {
            let _ = vfs.remove(&path);
            return Err(TreeError::from_write(error));
        }
        vfs.sync_dir(folder).map_err(TreeError::Write)?;
        Ok(manifest)
    }

    /// Continues the manifest in `folder`, which was just read, where there is no room for a new
    /// one. Its whole records become durable, and remains of others after a crash are removed.
    pub(super) fn resume(
        vfs: &dyn Vfs,
        folder: &str,
        owner: u64,
        found: &Found,
    ) -> Result<Self, TreeError> {
        let path = join(folder, NAME);
        let file = vfs.open(&path).map_err(|source| TreeError::Read { file: path, source })?;
        let size = file.size().map_err(TreeError::Write)?;
        let end = found.bytes.len() as u64;
        let rest = vec![0; usize::try_from(size - end).unwrap_or(0)];
        // The space was claimed when the manifest was made, but not every file system keeps it.
        let written = file.write_at(0, &found.bytes).and_then(|()| file.write_at(end, &rest));
        written.and_then(|()| file.sync_data()).map_err(TreeError::from_write)?;
        vfs.sync_dir(folder).map_err(TreeError::Write)?;
        let place = Place { owner, number: found.number };
        Ok(Self { file, place, size, position: end, durable: end })
    }

    fn prepare(vfs: &dyn Vfs, path: &str, place: Place, edit: &Edit) -> Result<Self, TreeError> {
        match vfs.remove(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(TreeError::Write(error));
            }
            Ok(()) | Err(_) => {}
        }
        let content = encode(edit);
        let first = format::record(place, HEADER_BYTES as u64, 0, RecordKind::Edit, &content);
        let size = (4 * first.len() as u64).next_multiple_of(SIZE_MIN).max(SIZE_MIN);
        assert!(size <= SIZE_MAX, "metadata are far smaller than 1 GiB");
        let file = vfs.create(path).map_err(TreeError::from_write)?;
        file.preallocate(size).map_err(TreeError::from_write)?;
        let mut bytes = Header { number: place.number, size }.encode(place.owner).to_vec();
        bytes.extend_from_slice(&first);
        // The manifest gets its name when all of this is durable.
        let mark = bytes.len() as u64;
        bytes.extend_from_slice(&format::record(place, mark, mark, RecordKind::Durable, &[]));
        let written = file.write_at(0, &bytes).and_then(|()| file.sync_data());
        written.map_err(TreeError::from_write)?;
        let position = bytes.len() as u64;
        Ok(Self { file, place, size, position, durable: position })
    }

    /// Verifies everything written so far, read directly from the disk.
    pub(super) fn verify(&self, folder: &str) -> Result<(), TreeError> {
        let path = join(folder, NAME);
        let mut bytes = vec![0; usize::try_from(self.position).unwrap_or(usize::MAX)];
        if let Err(source) = self.file.read_stored(0, &mut bytes) {
            return Err(TreeError::Read { file: path, source });
        }
        let offset = match Header::parse(&bytes, self.place.owner) {
            Ok(_) => Records::find(&bytes, self.place).end,
            Err(_) => 0,
        };
        let what = "an edit that was written is damaged";
        let is_whole = offset == self.position;
        if is_whole { Ok(()) } else { Err(Corruption { file: path, offset, what }.into()) }
    }

    /// Returns true if an edit fits. If not, a new manifest is due.
    pub(super) fn has_room_for(&self, edit: &Edit) -> bool {
        let mark = format::record_bytes(0);
        self.position + format::record_bytes(encode(edit).len()) + mark <= self.size
    }

    /// Adds an edit, durably. If there was no room for it, the next opening may still find the
    /// edit, unless another one was added since: until then its tables must stay.
    pub(super) fn append(&mut self, edit: &Edit) -> Result<(), TreeError> {
        let start = self.position;
        let written = self.write(RecordKind::Edit, &encode(edit));
        if let Err(error) = written.and_then(|()| self.file.sync_data()) {
            self.position = start;
            return Err(TreeError::from_write(error));
        }
        self.durable = self.position;
        // Becomes durable with the next edit, or whenever the disk gets to it.
        match self.write(RecordKind::Durable, &[]).map_err(TreeError::from_write) {
            Err(TreeError::NoSpace(_)) => Ok(()),
            result => result,
        }
    }

    fn write(&mut self, kind: RecordKind, content: &[u8]) -> io::Result<()> {
        let record = format::record(self.place, self.position, self.durable, kind, content);
        self.file.write_at(self.position, &record)?;
        self.position += record.len() as u64;
        Ok(())
    }

    /// Number of the next manifest.
    pub(super) fn next_place(&self) -> Place {
        Place { owner: self.place.owner, number: self.place.number + 1 }
    }
}

/// The place of a first manifest.
pub(super) fn first_place(owner: u64) -> Place {
    Place { owner, number: 1 }
}

/// The place of the manifest that follows `number`.
pub(super) fn place_after(owner: u64, number: u64) -> Place {
    Place { owner, number: number + 1 }
}

fn encode(edit: &Edit) -> Vec<u8> {
    #[derive(Serialize)]
    enum Stored<'a> {
        V1 { edit: &'a Edit, has_metadata: bool },
    }
    let mut out = vec![0; 4];
    codec::encode_into(&Stored::V1 { edit, has_metadata: edit.metadata.is_some() }, &mut out);
    let size = u32::try_from(out.len() - 4).expect("an edit is far smaller than 4 GiB");
    out[..4].copy_from_slice(&size.to_le_bytes());
    out.extend_from_slice(edit.metadata.as_deref().unwrap_or_default());
    out
}

fn decode(content: &[u8]) -> Option<Edit> {
    let (size, rest) = content.split_first_chunk::<4>()?;
    let (edit, metadata) = rest.split_at_checked(u32::from_le_bytes(*size) as usize)?;
    let StoredEdit::V1 { edit, has_metadata } = codec::decode(edit).ok()?;
    match has_metadata {
        true => Some(Edit { metadata: Some(Bytes::copy_from_slice(metadata)), ..edit }),
        false => metadata.is_empty().then_some(edit),
    }
}

#[cfg(test)]
mod tests {
    use kv_types::rng::Rng;

    use super::*;
    use crate::vfs::{SimDisk, SimError};

    /// The page cache may show an edit that is not on the disk. Without room for another manifest,
    /// the existing one must be written again, so that the disk matches.
    #[test]
    fn manifest_that_is_resumed_is_written_again() {
        let mut shown = 0;
        for seed in 0..64 {
            let disk = SimDisk::new();
            disk.set_faults(Default::default(), Rng::fork(seed, "sync"));
            let edit = |next_number| Edit { next_number, ..Edit::default() };
            let mut manifest = Manifest::create(&disk, "", first_place(7), &edit(1)).unwrap();
            disk.fail_next_sync(SimError::Io);
            manifest.append(&edit(2)).unwrap_err();
            drop(manifest);
            let found = read(&disk, "", 7).unwrap().unwrap();
            Manifest::resume(&disk, "", 7, &found).unwrap();
            disk.crash(&mut Rng::fork(seed, "crash"));
            let after = read(&disk, "", 7).unwrap().unwrap();
            assert_eq!(after.edits, found.edits, "seed {seed}");
            shown += u64::from(found.edits.len() == 2);
        }
        assert!(shown > 20, "shown {shown} times");
    }
}
