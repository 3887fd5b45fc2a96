//! The format of one backup.
//!
//! ```text
//!   8  "KVBACKUP"
//!   4  version: 5 if it is incomplete, 4 if cluster time lagged, 3 if users or indexes need level 3,
//!      2 if there are indexes, feeds or users, else 1; numbers are little endian
//! then blocks, of which the first holds the header, from version 2 on the second those, and each
//! other one a list of entries:
//!   4  length of the compressed content
//!   4  length of the content
//!   8  xxh3 of both lengths and the compressed content, with the checksum before as seed
//!   *  the content, compressed with LZ4
//! ```
//!
//! A [change file](crate::continuous) begins with "KVCHANGE" instead, and has version 4 if it may hold patches,
//! else 3.
//!
//! Each checksum depends on all earlier ones, and the last entry marks the end. So no block can be
//! changed, moved, lost or added unnoticed.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::{mem, vec};

use bytes::Bytes;
use kv_text::notation;
use kv_types::access::{Access, Extras};
use kv_types::feed::Feed;
use kv_types::id::{ClusterId, KeyspaceId, Timestamp};
use kv_types::index::Shape;
use kv_types::keyspace::Setting;
use kv_types::op::Key;
use kv_types::revision;
use kv_types::values::Patch;
use kv_types::{codec, planted};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::clocks::SourceTime;
use crate::gaps::Gap;
use crate::moment;
use crate::mutants::Mutant;
use crate::record::{Item, Record};

/// The end of a backup's name.
pub const EXTENSION: &str = "kvb";
const MAGIC: &[u8; 8] = b"KVBACKUP";
const CHANGES_MAGIC: &[u8; 8] = b"KVCHANGE";
/// Limit on a block: the size at which it ends, and the largest entry.
const BLOCK_BYTES_MAX: usize = 9 * 1024 * 1024;

/// The description of a backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Header {
    /// The cluster that it was taken of.
    pub cluster: ClusterId,
    /// The moment that it shows.
    pub at: Timestamp,
    /// The moment of the backup that it builds on; none if it is full.
    pub base: Option<Timestamp>,
    /// All keyspaces, the default one included, by id.
    pub keyspaces: Vec<Space>,
    /// The indexes and users, which have a block of their own. Their rows are not saved.
    #[serde(skip)]
    pub(crate) schema: Vec<SchemaItem>,
}

/// Something that a restore makes behind the keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum SchemaItem {
    Index {
        name: String,
        shape: Shape,
        is_unique: bool,
    },
    /// Users and roles, with the hashes of their secrets.
    Access(Box<Access>),
    /// The settings of a keyspace's feed, without its changes.
    Feed(KeyspaceId, Feed),
    /// Token expiry times and backup permissions. Since version 3.
    AccessExtras(Extras),
    /// The milliseconds by which cluster time was behind the wall clocks. Since version 4.
    Lag(u64),
    /// Something that the backup lacks. Since version 5.
    Gap(Gap),
}

impl SchemaItem {
    /// A counted etcd revision that is at least that of the backup's moment, or 0 for one that follows the clock. It
    /// has the form of a feed of no saved keyspace, which earlier releases ignore. A new kind of item would stop their
    /// restores and standbys.
    pub(crate) fn etcd_revision(revision: i64) -> Self {
        let mut feed = Feed::default();
        feed.retention_ms = revision.cast_unsigned();
        Self::Feed(KeyspaceId::ETCD_HISTORY, feed)
    }

    /// The first version of the file format that can hold this item.
    fn version(&self) -> u32 {
        match self {
            Self::Index { shape, .. }
                if shape.columns.iter().any(|it| it.kind.reads_booleans()) =>
            {
                3
            }
            Self::AccessExtras(_) => 3,
            Self::Lag(_) => 4,
            Self::Gap(_) => 5,
            Self::Index { .. } | Self::Access(_) | Self::Feed(..) => 2,
        }
    }
}

impl Header {
    fn extras(&self) -> Option<&Extras> {
        self.schema.iter().find_map(|item| {
            if let SchemaItem::AccessExtras(extras) = item { Some(extras) } else { None }
        })
    }

    /// What it lacks. Backups before release 0.6.0 do not record that.
    pub fn gaps(&self) -> impl Iterator<Item = &Gap> {
        self.schema
            .iter()
            .filter_map(|item| if let SchemaItem::Gap(gap) = item { Some(gap) } else { None })
    }

    /// Its moment with the lag of cluster time then. Backups before release 0.5.0 do not record a lag.
    pub fn source_time(&self) -> SourceTime {
        let lag = |item: &SchemaItem| if let SchemaItem::Lag(ms) = item { Some(*ms) } else { None };
        SourceTime { at: self.at, lag_ms: self.schema.iter().find_map(lag).unwrap_or(0) }
    }

    /// Its moment in wall time, as milliseconds since 1970.
    pub fn wall_ms(&self) -> u64 {
        self.at.millis().saturating_add(self.source_time().lag_ms)
    }

    /// The users and roles, if the cluster had any.
    pub(crate) fn access(&self) -> Option<Access> {
        self.schema.iter().find_map(|item| {
            let SchemaItem::Access(access) = item else { return None };
            Some(access.with_extras(self.extras().cloned().unwrap_or_default()))
        })
    }

    /// The name of the backup in a directory.
    pub fn file_name(&self) -> String {
        let kind: &str = if self.base.is_some() { "incremental" } else { "full" };
        format!("{}-{kind}.{EXTENSION}", self.time().replace(':', ""))
    }

    /// The same with a word that tells who has taken it. Scripts look for the end of the name, so that stays.
    pub fn file_name_by(&self, origin: &str) -> String {
        self.file_name().replacen("Z-", &format!("Z-{origin}-"), 1)
    }

    pub(crate) fn system(&self) -> Option<KeyspaceId> {
        self.keyspaces.iter().find(|it| it.name == kv_types::lease::KEYSPACE).map(|it| it.id)
    }

    pub(crate) fn etcd(&self) -> Option<KeyspaceId> {
        self.keyspaces.iter().find(|it| it.name == revision::KEYSPACE).map(|it| it.id)
    }

    /// An etcd revision that is at least that of its moment. No revision is ahead of the clock.
    pub(crate) fn etcd_revision(&self) -> i64 {
        self.saved_etcd_revision().filter(|it| *it > 0).unwrap_or_else(|| revision::of(self.at))
    }

    /// None if the file's writer could not ask the shard of the etcd keys.
    fn saved_etcd_revision(&self) -> Option<i64> {
        self.schema.iter().find_map(|item| {
            let SchemaItem::Feed(KeyspaceId::ETCD_HISTORY, feed) = item else { return None };
            Some(feed.retention_ms.cast_signed())
        })
    }

    /// Prepares a record for a restore.
    pub(crate) fn restored(
        &self,
        keyspace: KeyspaceId,
        version: Timestamp,
        mut record: Record,
    ) -> Record {
        if let Item::String(stored) = &mut record.item
            && record.key.starts_with(b"{e}")
            && self.keyspaces.iter().any(|it| it.id == keyspace && it.name == revision::KEYSPACE)
        {
            *stored = revision::as_restored(stored.clone(), version, self.etcd_revision());
        }
        record
    }

    /// The moment for people.
    pub fn time(&self) -> String {
        moment::shown(moment::of_millis(self.wall_ms()))
    }
}

/// The time of a timestamp.
pub(crate) fn time(at: Timestamp) -> String {
    moment::shown(moment::of_millis(at.millis()))
}

/// A keyspace in a backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Space {
    pub(crate) id: KeyspaceId,
    /// The name.
    pub name: String,
    pub(crate) settings: Vec<Setting>,
}

/// A part of a backup's content.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Entry {
    /// A key with its version, whose items follow; without a version, a key that is gone.
    Key(Key, Option<Timestamp>),
    /// The cells of a record, without the key.
    Item([Option<Bytes>; 5]),
    /// The end, with the tally of all keys of the moment, whichever file of the chain has them.
    End(Tally),
    /// Only in a change file: all keys of a keyspace are gone, except those that follow.
    Clear(KeyspaceId),
    /// Only in a change file of version 4: updates of a large value.
    Patch(Key, Patch),
}

/// The sum of some keys with their versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) count: u64,
    hash: u64,
}

impl Tally {
    pub(crate) fn add(&mut self, key: &Key, version: Timestamp) {
        self.count += 1;
        self.hash = xxh3_64_with_seed(&codec::encode(&(key, version)), self.hash);
    }
}

/// The reason for which a backup is of no use.
#[derive(Clone, Debug)]
pub struct Flaw(pub String);

impl Flaw {
    /// The flaw of a file.
    pub fn of(path: &Path, what: impl Display) -> Self {
        Self(format!("{}: {what}", notation::path(path)))
    }
}

/// The place where backups are kept.
pub trait Files: Sync {
    /// A file from its beginning.
    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send>>;

    /// The paths of all files in a directory.
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>>;

    /// Those of them whose names sort after `name`.
    fn list_after(&self, directory: &Path, name: &str) -> io::Result<Vec<PathBuf>> {
        let mut paths: Vec<PathBuf> = self.list(directory)?;
        paths.retain(|path| path.file_name().is_some_and(|it| it > name));
        Ok(paths)
    }
}

/// [`Files`] that can be written.
pub trait Storage: Files + Send {
    /// Begins a file, which must not exist yet.
    fn create(&self, path: &Path) -> io::Result<Box<dyn Upload>>;

    /// Deletes a file if it exists.
    fn delete(&self, path: &Path) -> io::Result<()>;

    /// Deletes many files, in any order.
    fn delete_all(&self, paths: &[PathBuf]) -> io::Result<()> {
        paths.iter().try_for_each(|path| self.delete(path))
    }
}

/// A file that is being written. It stays invisible until it is finished, so it is either complete or absent.
pub trait Upload: Write + Send {
    /// Makes the file durable and visible, and returns its size. After an error it may still have appeared.
    fn finish(self: Box<Self>) -> io::Result<u64>;
}

/// One directory in memory.
impl Files for BTreeMap<PathBuf, Bytes> {
    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::Cursor::new(self.get(path).ok_or(ErrorKind::NotFound)?.clone())))
    }

    fn list(&self, _directory: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(self.keys().cloned().collect())
    }
}

fn checksum(before: u64, lengths: [[u8; 4]; 2], stored: &[u8]) -> u64 {
    xxh3_64_with_seed(stored, xxh3_64_with_seed(lengths.as_flattened(), before))
}

/// A backup that is being written.
pub(crate) struct Writer<W> {
    out: W,
    block_bytes: usize,
    checksum: u64,
    entries: Vec<Entry>,
    bytes: usize,
    /// False until the first entry.
    pub(crate) has_entries: bool,
    /// The etcd keyspace, if its leased keys are known and omitted.
    etcd: Option<KeyspaceId>,
    /// True if the last key is one of the etcd API there.
    is_etcd_key: bool,
}

impl<W: Write> Writer<W> {
    pub(crate) fn new(out: W, header: &Header, block_bytes: usize) -> io::Result<Self> {
        // Earlier releases can restore a backup that needs nothing new.
        let version: u32 = header.schema.iter().map(SchemaItem::version).max().unwrap_or(1);
        Self::begin(out, (MAGIC, version), header, block_bytes)
    }

    pub(crate) fn of_changes(
        out: W,
        header: &Header,
        version: u32,
        block_bytes: usize,
    ) -> io::Result<Self> {
        Self::begin(out, (CHANGES_MAGIC, version), header, block_bytes)
    }

    fn begin(
        mut out: W,
        (magic, version): (&[u8; 8], u32),
        header: &Header,
        block_bytes: usize,
    ) -> io::Result<Self> {
        out.write_all(&[&magic[..], &version.to_le_bytes()].concat())?;
        let mut writer = Self {
            out,
            block_bytes,
            checksum: 0,
            entries: Vec::new(),
            bytes: 0,
            has_entries: false,
            etcd: header.saved_etcd_revision().and_then(|_| header.etcd()),
            is_etcd_key: false,
        };
        writer.write_block(header)?;
        if version >= 2 {
            writer.write_block(&header.schema)?;
        }
        Ok(writer)
    }

    /// Adds an entry. The file is complete after [`Entry::End`].
    pub(crate) fn push(&mut self, entry: Entry) -> io::Result<()> {
        let is_last = matches!(entry, Entry::End(_));
        if let Entry::Key(key, _) = &entry {
            self.is_etcd_key = Some(key.keyspace) == self.etcd && key.bytes.starts_with(b"{e}");
        }
        self.bytes += codec::encoded_bytes(&entry);
        self.entries.push(entry);
        self.has_entries = true;
        if self.bytes < self.block_bytes && !is_last {
            return Ok(());
        }
        self.bytes = 0;
        let entries = mem::take(&mut self.entries);
        self.write_block(&entries)
    }

    /// Adds a record of the last key.
    pub(crate) fn push_record(&mut self, mut record: Record) -> io::Result<()> {
        // The source ignores the lease in a header that another API has copied, but a restore would delete the key.
        if let Item::String(stored) = &mut record.item
            && self.is_etcd_key
        {
            *stored = revision::without_lease(mem::take(stored));
        }
        let [_, cells @ ..] = record.cells();
        self.push(Entry::Item(cells))
    }

    fn write_block(&mut self, content: &impl Serialize) -> io::Result<()> {
        let content = codec::encode(content);
        let stored = lz4_flex::block::compress(&content);
        let lengths = [stored.len(), content.len()].map(|length| (length as u32).to_le_bytes());
        self.checksum = checksum(self.checksum, lengths, &stored);
        self.out.write_all(&[lengths.as_flattened(), &self.checksum.to_le_bytes()].concat())?;
        self.out.write_all(&stored)
    }
}

/// A backup that is being read.
pub(crate) struct Reader {
    pub(crate) path: PathBuf,
    file: Box<dyn Read + Send>,
    offset: u64,
    checksum: u64,
    entries: vec::IntoIter<Entry>,
}

impl Reader {
    pub(crate) fn open(files: &dyn Files, path: &Path) -> Result<(Header, Self), Flaw> {
        Self::begin(files, path, (MAGIC, 2))
    }

    pub(crate) fn of_changes(
        files: &dyn Files,
        path: &Path,
        version: u32,
    ) -> Result<(Header, Self), Flaw> {
        Self::begin(files, path, (CHANGES_MAGIC, version))
    }

    fn begin(
        files: &dyn Files,
        path: &Path,
        (expected, least): (&[u8; 8], u32),
    ) -> Result<(Header, Self), Flaw> {
        let file = files.open(path).map_err(|error| Flaw::of(path, error))?;
        let entries = vec::IntoIter::default();
        let mut reader = Self { path: path.to_owned(), file, offset: 0, checksum: 0, entries };
        let magic: [u8; 8] = reader.fill([0; 8])?;
        if magic != *expected && magic == *CHANGES_MAGIC {
            return Err(Flaw::of(
                path,
                "a change file cannot be used alone; specify the backup directory",
            ));
        } else if magic != *expected {
            return Err(Flaw::of(
                path,
                "not a backup file; to load JSON Lines or CSV, use 'kv import'",
            ));
        }
        match u32::from_le_bytes(reader.fill([0; 4])?) {
            1 => Ok((reader.read_block()?, reader)),
            version @ 2..=5 => {
                let header: Header = reader.read_block()?;
                let schema: Vec<SchemaItem> = reader.read_block()?;
                // No checksum covers the version, and two of these differ by one bit.
                if version != schema.iter().map(SchemaItem::version).fold(least, u32::max) {
                    return Err(Flaw::of(path, "the format version at byte 8 is corrupt"));
                }
                Ok((Header { schema, ..header }, reader))
            }
            other => {
                Err(Flaw::of(path, format!("backup format {other} requires a later release of kv")))
            }
        }
    }

    /// The next entry. There is none behind [`Entry::End`].
    pub(crate) fn next(&mut self) -> Result<Entry, Flaw> {
        loop {
            match self.entries.next() {
                Some(end @ Entry::End(_)) => return self.check_nothing_follows().map(|()| end),
                Some(entry) => return Ok(entry),
                None => self.entries = self.read_block::<Vec<Entry>>()?.into_iter(),
            }
        }
    }

    /// A newer backup may have been appended, which its owner would take for the one that is restored.
    fn check_nothing_follows(&mut self) -> Result<(), Flaw> {
        let rest = io::copy(&mut self.file.by_ref().take(1), &mut io::sink());
        if rest.map_err(|error| Flaw::of(&self.path, error))? == 0 {
            return Ok(());
        }
        let what: String = format!(
            "the backup ends after {} bytes, but the file goes on; if several backups were appended to it, split it \
             there",
            self.offset
        );
        Err(Flaw::of(&self.path, what))
    }

    fn read_block<T: DeserializeOwned>(&mut self) -> Result<T, Flaw> {
        let damage = Flaw::of(&self.path, format!("the block at byte {} is corrupt", self.offset));
        let lengths: [[u8; 4]; 2] = [self.fill([0; 4])?, self.fill([0; 4])?];
        let [stored_bytes, content_bytes] = lengths.map(|it| u32::from_le_bytes(it) as usize);
        if stored_bytes.max(content_bytes) > BLOCK_BYTES_MAX {
            return Err(damage);
        }
        let (told, stored) = (self.fill([0; 8])?, self.fill(vec![0; stored_bytes])?);
        self.checksum = checksum(self.checksum, lengths, &stored);
        if self.checksum != u64::from_le_bytes(told) && !planted!(Mutant::BackupChecksumIgnored) {
            return Err(damage);
        }
        let content = lz4_flex::block::decompress(&stored, content_bytes).ok();
        content.and_then(|content| codec::decode(&content).ok()).ok_or(damage)
    }

    fn fill<B: AsMut<[u8]>>(&mut self, mut buffer: B) -> Result<B, Flaw> {
        self.file.read_exact(buffer.as_mut()).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => Flaw::of(&self.path, "the file is truncated"),
            _ => Flaw::of(&self.path, error),
        })?;
        self.offset += buffer.as_mut().len() as u64;
        Ok(buffer)
    }
}
