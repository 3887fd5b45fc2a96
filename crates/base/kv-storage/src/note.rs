//! Small files beside the store, which releases that do not know them leave alone.
//!
//! Each has a magic with its version, a CRC-32C of the rest, and a value; a new one replaces it by a rename.

use std::io;

use kv_types::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::vfs::{Vfs, read_all};

/// The value; none if the file is missing or not whole.
pub(crate) fn read<T: DeserializeOwned>(
    vfs: &dyn Vfs,
    name: &str,
    magic: &[u8; 4],
) -> io::Result<Option<T>> {
    let mut bytes: Vec<u8> = Vec::new();
    if vfs.exists(name)? {
        read_all(&*vfs.open(name)?, &mut bytes)?;
    }
    let parts = bytes.strip_prefix(magic).and_then(<[u8]>::split_first_chunk::<4>);
    let whole =
        parts.filter(|(checksum, content)| **checksum == crc32c::crc32c(content).to_le_bytes());
    Ok(whole.and_then(|(_, content)| codec::decode(content).ok()))
}

pub(crate) fn write(
    vfs: &dyn Vfs,
    name: &str,
    magic: &[u8; 4],
    value: &impl Serialize,
) -> io::Result<()> {
    let temporary: String = format!("{name}.tmp");
    if vfs.exists(&temporary)? {
        vfs.remove(&temporary)?;
    }
    let (file, content) = (vfs.create(&temporary)?, codec::encode(value));
    file.write_at(
        0,
        &[&magic[..], &crc32c::crc32c(&content).to_le_bytes(), &content[..]].concat(),
    )?;
    file.sync_data()?;
    vfs.rename(&temporary, name)?;
    vfs.sync_dir("")
}
