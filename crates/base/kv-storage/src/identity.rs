//! The file with the identity of a data directory.
//!
//! ```text
//! size  field
//!    4  magic "KVID"
//!    1  format version: 3, or 4 if the directory has a lock
//!    3  zero
//!    4  length of the content, little endian
//!    4  crc32c of the 12 bytes before it and of the content, little endian
//!    *  content: an Identity in the encoding of kv_types::codec; in version 4 the lock, the release
//!       that has set it, and the encoded Identity as bytes
//! ```
//!
//! The lock is the level that a program must know to open the directory ([`FormatLevel`]). The first
//! release refuses version 4, and every later one a level that it does not know.
//!
//! The header keeps its layout in every version, so a file of an unknown version can be told from a
//! damaged one. The file is replaced as a whole: written under another name, synced, renamed, and
//! the rename synced. A crash leaves the old one or the new one.
//!
//! **What this leaves out:** moving a directory to another node or cluster, which nothing may do.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use kv_types::cluster::Identity;
use kv_types::codec::{self, CodecError};
use kv_types::level::FormatLevel;
use kv_types::storage::StorageReply;

use crate::log::{Log, Stamping};
use crate::store::aside;
use crate::vfs::{DirLock, Vfs, read_all};

pub(crate) const IDENTITY_FILE: &str = "IDENTITY";
const TEMPORARY_FILE: &str = "IDENTITY.tmp";
const FORMAT_VERSION: u8 = 3;
/// The version of a file with a lock.
const LOCKED_VERSION: u8 = 4;
const MAGIC: [u8; 4] = *b"KVID";
const HEADER_BYTES: usize = 16;
/// Position of the checksum.
const CRC_AT: usize = 12;

/// Reason why an identity cannot be read or stored.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file is not whole. *Nothing was changed.*
    #[error("the file IDENTITY is corrupt")]
    Damaged,
    /// A newer program wrote the file. *Nothing was changed.*
    #[error(
        "the file IDENTITY has format version {0}; this binary supports versions up to {LOCKED_VERSION}: \
         start the node with the release that wrote the file"
    )]
    UnknownVersion(u8),
    /// The cluster was raised to a level that this program does not know. *Nothing was changed.*
    #[error(
        "the data has format {level}, but this binary supports levels up to {}: start the node with release \
         {release} or a later one",
        FormatLevel::NEWEST.0
    )]
    UnknownLevel {
        /// The level.
        level: FormatLevel,
        /// The release that raised it.
        release: String,
    },
    /// The file is whole but its content is not an identity. *Nothing was changed.*
    #[error("the file IDENTITY cannot be decoded")]
    Content(#[source] CodecError),
    /// The disk failed. Which of the old and the new identity is durable is unknown. *The node must
    /// stop.*
    #[error("I/O error on the file IDENTITY")]
    Io(#[from] io::Error),
}

/// The identity file of a locked directory.
#[derive(Debug)]
pub struct IdentityFile {
    vfs: Arc<dyn Vfs>,
    identity: Identity,
    /// The log may use a format once the lock keeps out the programs that do not know it.
    stamping: Stamping,
    /// Keeps the directory ours.
    _lock: Arc<DirLock>,
}

impl IdentityFile {
    /// The file of a directory whose stored identity is `identity`.
    pub(crate) fn new(
        vfs: Arc<dyn Vfs>,
        lock: Arc<DirLock>,
        identity: Identity,
        log: &Log,
    ) -> Self {
        let stamping: Stamping = log.stamping();
        stamping.follow(identity.lock);
        Self { vfs, identity, stamping, _lock: lock }
    }

    /// The stored identity.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Replaces the identity, durably. Returns [`StorageReply::IdentityStored`].
    ///
    /// # Errors
    /// [`IdentityError::Io`]. *The node must stop.*
    ///
    /// # Panics
    /// If cluster name or incarnation change, or the node once it belongs to a cluster: a directory
    /// never becomes another one.
    pub fn store(&mut self, identity: &Identity) -> Result<StorageReply, IdentityError> {
        assert_eq!(identity.cluster_name, self.identity.cluster_name, "the cluster name is fixed");
        let is_fixed = self.identity.cluster.is_some();
        assert!(
            !is_fixed || identity.node == self.identity.node,
            "the node of a directory is fixed"
        );
        assert_eq!(identity.incarnation, self.identity.incarnation, "the incarnation is fixed");
        write(&*self.vfs, identity)?;
        if self.identity.repair.is_some() && identity.repair.is_none() {
            aside::remove(&*self.vfs)?;
        }
        self.identity = identity.clone();
        self.stamping.follow(identity.lock);
        Ok(StorageReply::IdentityStored { lock: identity.lock })
    }
}

/// Reads the stored identity; none if there is no file.
///
/// # Errors
/// [`IdentityError`]. *Nothing was changed.*
pub fn read(vfs: &dyn Vfs) -> Result<Option<Identity>, IdentityError> {
    if !vfs.exists(IDENTITY_FILE)? {
        return Ok(None);
    }
    let mut bytes = Vec::new();
    read_all(&*vfs.open(IDENTITY_FILE)?, &mut bytes)?;
    parse(&bytes).map(Some)
}

/// Stores `identity`, durably, in place of the old one.
pub(crate) fn write(vfs: &dyn Vfs, identity: &Identity) -> io::Result<()> {
    if vfs.exists(TEMPORARY_FILE)? {
        vfs.remove(TEMPORARY_FILE)?;
    }
    let file = vfs.create(TEMPORARY_FILE)?;
    file.write_at(0, &format(identity))?;
    file.sync_data()?;
    vfs.rename(TEMPORARY_FILE, IDENTITY_FILE)?;
    vfs.sync_dir("")
}

/// The content of a file with a lock: the lock, the release that has set it, and the identity.
type Locked = (FormatLevel, String, Bytes);

fn format(identity: &Identity) -> Vec<u8> {
    let mut out = vec![0; HEADER_BYTES];
    let version = if identity.lock > FormatLevel::default() {
        let release = env!("CARGO_PKG_VERSION").to_owned();
        let locked: Locked = (identity.lock, release, codec::encode(identity).into());
        codec::encode_into(&locked, &mut out);
        LOCKED_VERSION
    } else {
        codec::encode_into(identity, &mut out);
        FORMAT_VERSION
    };
    let length = u32::try_from(out.len() - HEADER_BYTES).expect("an identity is small");
    out[..4].copy_from_slice(&MAGIC);
    out[4] = version;
    out[8..12].copy_from_slice(&length.to_le_bytes());
    let crc = checksum(&out);
    out[CRC_AT..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
    out
}

fn checksum(file: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&file[..CRC_AT]), &file[HEADER_BYTES..])
}

fn parse(bytes: &[u8]) -> Result<Identity, IdentityError> {
    let header: &[u8; HEADER_BYTES] = bytes.first_chunk().ok_or(IdentityError::Damaged)?;
    let length = (bytes.len() - HEADER_BYTES) as u64;
    let whole = header[..4] == MAGIC
        && header[8..12] == (length as u32).to_le_bytes()
        && header[CRC_AT..] == checksum(bytes).to_le_bytes();
    match (whole, header[4]) {
        (false, _) => Err(IdentityError::Damaged),
        (true, FORMAT_VERSION) => {
            codec::decode(&bytes[HEADER_BYTES..]).map_err(IdentityError::Content)
        }
        (true, LOCKED_VERSION) => {
            let content = codec::decode(&bytes[HEADER_BYTES..]).map_err(IdentityError::Content)?;
            let (lock, release, identity): Locked = content;
            if lock > FormatLevel::NEWEST {
                return Err(IdentityError::UnknownLevel { level: lock, release });
            }
            let identity = codec::decode(&identity).map_err(IdentityError::Content)?;
            Ok(Identity { lock, ..identity })
        }
        (true, version) => Err(IdentityError::UnknownVersion(version)),
    }
}
