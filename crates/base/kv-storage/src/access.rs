//! The file `ACCESS`: the node's copy of the [users and roles](kv_types::access).
//!
//! It is a [note] with the magic `KVA1`. With it a node checks requests after a restart, even while it
//! hears of no other node. With extras, the magic is `KVA2` and they follow in the same note:
//! a crash must not leave a token without its expiry.

use std::io;

use kv_types::access::{Access, Extras};
use kv_types::cluster::Identity;

use crate::note;
use crate::vfs::Vfs;

const FILE: &str = "ACCESS";
const MAGIC: &[u8; 4] = b"KVA1";
const MAGIC_WITH_EXTRAS: &[u8; 4] = b"KVA2";

fn read(vfs: &dyn Vfs) -> io::Result<Option<Access>> {
    if let Some(access) = note::read(vfs, FILE, MAGIC)? {
        return Ok(Some(access));
    }
    let parts: Option<(Access, Extras)> = note::read(vfs, FILE, MAGIC_WITH_EXTRAS)?;
    Ok(parts.map(|(access, extras)| access.with_extras(extras)))
}

/// The copy with which a node starts; none if the node must ask the others first, and refuse clients until then.
/// `is_secure` is true if the node takes only TLS.
///
/// # Errors
/// Those of the disk. *The node must not start.*
pub fn begin(vfs: &dyn Vfs, identity: &Identity, is_secure: bool) -> io::Result<Option<Access>> {
    let first: Access = match (read(vfs)?, &identity.cluster) {
        (stored @ Some(_), Some(_)) => return Ok(stored),
        (_, None) => Access::first(!is_secure),
        // The file is lost, or the node has just joined, or its release had no users. The others may have enabled
        // authentication meanwhile, because a cluster leaves an old format version without waiting for every member.
        (None, Some(_)) => return Ok(None),
    };
    // Without the file, the next start only has to ask. A cluster that is to be closed has nobody to ask.
    write(vfs, &first).or_else(|error| if is_secure { Err(error) } else { Ok(()) })?;
    Ok(Some(first))
}

/// Replaces the file, durably.
///
/// # Errors
/// Those of the disk. *The old or the new file is there.*
pub fn write(vfs: &dyn Vfs, access: &Access) -> io::Result<()> {
    match access.extras() {
        Some(extras) => note::write(vfs, FILE, MAGIC_WITH_EXTRAS, &(access, extras)),
        None => note::write(vfs, FILE, MAGIC, access),
    }
}

/// Removes the file of a node that is about to join a cluster, whatever it was begun for.
///
/// # Errors
/// Those of the disk. *The node must not join.*
pub fn forget(vfs: &dyn Vfs) -> io::Result<()> {
    if vfs.exists(FILE)? { vfs.remove(FILE).and_then(|()| vfs.sync_dir("")) } else { Ok(()) }
}
