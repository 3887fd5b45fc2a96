//! The format of one backup.
//!
//! ```text
//!   8  "KVBACKUP"
//!   4  version: 2 if there are indexes or users, else 1; numbers are little endian
//! then blocks, of which the first holds the header, in version 2 the second the indexes and users, and each
//! other one a list of entries:
//!   4  length of the compressed content
//!   4  length of the content
//!   8  xxh3 of both lengths and the compressed content, with the checksum before as seed
//!   *  the content, compressed with LZ4
//! ```
//!
//! Each checksum depends on all earlier ones, and the last entry marks the end. So no block can be
//! changed, moved or lost unnoticed.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Seek as _, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, UNIX_EPOCH};
use std::{mem, vec};

use kv_client::access::Access;
use kv_client::{Bytes, Key, Setting, Timestamp};
use kv_types::codec;
use kv_types::id::{ClusterId, KeyspaceId};
use kv_types::index::Shape;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::failure::Failure;
use crate::moment;

/// The end of a backup's name.
pub(super) const EXTENSION: &str = "kvb";
const MAGIC: &[u8; 8] = b"KVBACKUP";
/// The size at which a block ends.
const BLOCK_BYTES: usize = 64 * 1024;
/// Limit on a block: that size, and the largest entry.
const BLOCK_BYTES_MAX: usize = 9 * 1024 * 1024;

/// The description of a backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) cluster: ClusterId,
    /// The moment that it shows.
    pub(super) at: Timestamp,
    /// The moment of the backup that it builds on; none if it is full.
    pub(super) base: Option<Timestamp>,
    /// All keyspaces, the default one included, by id.
    pub(super) keyspaces: Vec<Space>,
    /// The indexes and users, which have a block of their own. Their rows are not saved.
    #[serde(skip)]
    pub(super) schema: Vec<SchemaItem>,
}

/// Something that a restore makes behind the keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum SchemaItem {
    Index {
        name: String,
        shape: Shape,
        is_unique: bool,
    },
    /// Users and roles, with the hashes of their secrets.
    Access(Box<Access>),
}

impl Header {
    /// The moment for people.
    pub(super) fn time(&self) -> String {
        time(self.at)
    }
}

/// The time of a timestamp.
pub(super) fn time(at: Timestamp) -> String {
    moment::shown(UNIX_EPOCH + Duration::from_millis(at.millis()))
}

/// A keyspace in a backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Space {
    pub(super) id: KeyspaceId,
    pub(super) name: String,
    pub(super) settings: Vec<Setting>,
}

/// A part of a backup's content.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Entry {
    /// A key with its version, whose items follow; without a version, a key that is gone.
    Key(Key, Option<Timestamp>),
    /// The cells of a record, without the key.
    Item([Option<Bytes>; 5]),
    /// The end, with the tally of all keys of the moment, whichever file of the chain has them.
    End(Tally),
}

/// The sum of some keys with their versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Tally {
    pub(super) count: u64,
    hash: u64,
}

impl Tally {
    pub(super) fn add(&mut self, key: &Key, version: Timestamp) {
        self.count += 1;
        self.hash = xxh3_64_with_seed(&codec::encode(&(key, version)), self.hash);
    }
}

/// The reason for which a backup is of no use.
#[derive(Debug)]
pub(super) struct Flaw(pub(super) String);

impl Flaw {
    pub(super) fn of(path: &Path, what: impl Display) -> Self {
        Self(format!("{}: {what}", crate::notation::path(path)))
    }
}

impl From<Flaw> for Failure {
    fn from(Flaw(what): Flaw) -> Self {
        let next = "'kv backup verify' shows which files are whole; 'kv backup --full' needs none of them.";
        Self::Mistyped { what, next: Some(next.into()) }
    }
}

fn checksum(before: u64, lengths: [[u8; 4]; 2], stored: &[u8]) -> u64 {
    xxh3_64_with_seed(stored, xxh3_64_with_seed(lengths.as_flattened(), before))
}

/// A backup that is being written.
pub(super) struct Writer<'a> {
    out: &'a mut dyn Write,
    checksum: u64,
    entries: Vec<Entry>,
    bytes: usize,
}

impl<'a> Writer<'a> {
    pub(super) fn new(out: &'a mut dyn Write, header: &Header) -> io::Result<Self> {
        // Earlier releases can restore a backup that needs nothing new.
        let version: u32 = if header.schema.is_empty() { 1 } else { 2 };
        out.write_all(&[&MAGIC[..], &version.to_le_bytes()].concat())?;
        let mut writer = Self { out, checksum: 0, entries: Vec::new(), bytes: 0 };
        writer.write_block(header)?;
        if version == 2 {
            writer.write_block(&header.schema)?;
        }
        Ok(writer)
    }

    /// Adds an entry. The file is complete after [`Entry::End`].
    pub(super) fn push(&mut self, entry: Entry) -> io::Result<()> {
        let is_last = matches!(entry, Entry::End(_));
        self.bytes += codec::encoded_bytes(&entry);
        self.entries.push(entry);
        if self.bytes < BLOCK_BYTES && !is_last {
            return Ok(());
        }
        self.bytes = 0;
        let entries = mem::take(&mut self.entries);
        self.write_block(&entries)
    }

    fn write_block(&mut self, content: &impl Serialize) -> io::Result<()> {
        let content = codec::encode(content);
        let stored = lz4_flex::compress(&content);
        let lengths = [stored.len(), content.len()].map(|length| (length as u32).to_le_bytes());
        self.checksum = checksum(self.checksum, lengths, &stored);
        self.out.write_all(&[lengths.as_flattened(), &self.checksum.to_le_bytes()].concat())?;
        self.out.write_all(&stored)
    }
}

/// All of standard input from its beginning. A restore reads twice, so this is a copy: a file without a name.
fn standard_input() -> io::Result<File> {
    static COPY: OnceLock<File> = OnceLock::new();
    let mut file: File = match COPY.get() {
        Some(copy) => copy.try_clone()?,
        None => {
            let mut copy = tempfile::tempfile()?;
            io::copy(&mut io::stdin(), &mut copy)?;
            COPY.get_or_init(|| copy).try_clone()?
        }
    };
    file.rewind()?;
    Ok(file)
}

/// A backup that is being read.
pub(super) struct Reader {
    pub(super) path: PathBuf,
    file: File,
    offset: u64,
    checksum: u64,
    entries: vec::IntoIter<Entry>,
}

impl Reader {
    pub(super) fn open(path: &Path) -> Result<(Header, Self), Flaw> {
        let file = if path.as_os_str() == "-" { standard_input() } else { File::open(path) };
        let file = file.map_err(|error| Flaw::of(path, error))?;
        let entries = vec::IntoIter::default();
        let mut reader = Self { path: path.to_owned(), file, offset: 0, checksum: 0, entries };
        if reader.fill([0; 8])? != *MAGIC {
            return Err(Flaw::of(
                path,
                "this is no backup; JSON lines and CSV are for 'kv import'",
            ));
        }
        match u32::from_le_bytes(reader.fill([0; 4])?) {
            1 => Ok((reader.read_block()?, reader)),
            2 => {
                let header: Header = reader.read_block()?;
                Ok((Header { schema: reader.read_block()?, ..header }, reader))
            }
            other => Err(Flaw::of(path, format!("format {other} needs a later release of kv"))),
        }
    }

    /// The next entry. There is none behind [`Entry::End`].
    pub(super) fn next(&mut self) -> Result<Entry, Flaw> {
        loop {
            match self.entries.next() {
                Some(entry) => return Ok(entry),
                None => self.entries = self.read_block::<Vec<Entry>>()?.into_iter(),
            }
        }
    }

    fn read_block<T: DeserializeOwned>(&mut self) -> Result<T, Flaw> {
        let damage = Flaw::of(&self.path, format!("the block at byte {} is damaged", self.offset));
        let lengths: [[u8; 4]; 2] = [self.fill([0; 4])?, self.fill([0; 4])?];
        let [stored_bytes, content_bytes] = lengths.map(|it| u32::from_le_bytes(it) as usize);
        if stored_bytes.max(content_bytes) > BLOCK_BYTES_MAX {
            return Err(damage);
        }
        let (told, stored) = (self.fill([0; 8])?, self.fill(vec![0; stored_bytes])?);
        self.checksum = checksum(self.checksum, lengths, &stored);
        if self.checksum != u64::from_le_bytes(told) {
            return Err(damage);
        }
        let content = lz4_flex::decompress(&stored, content_bytes).ok();
        content.and_then(|content| codec::decode(&content).ok()).ok_or(damage)
    }

    fn fill<B: AsMut<[u8]>>(&mut self, mut buffer: B) -> Result<B, Flaw> {
        self.file.read_exact(buffer.as_mut()).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => Flaw::of(&self.path, "the file ends early"),
            _ => Flaw::of(&self.path, error),
        })?;
        self.offset += buffer.as_mut().len() as u64;
        Ok(buffer)
    }
}
