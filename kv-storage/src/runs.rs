//! The file `RUNS`: the [runs](kv_types::runs) that a data directory knows.
//!
//! It has the magic `KVR1`, a CRC-32C of the rest, and the value; a new one replaces it by a rename. Releases that do
//! not know it leave it alone. A directory without a whole one is judged by the end of its log.

use std::io;

use kv_types::codec;
use kv_types::runs::Runs;

use crate::Opened;
use crate::vfs::{Vfs, read_all};

const RUNS_FILE: &str = "RUNS";
const TEMPORARY_FILE: &str = "RUNS.tmp";
const MAGIC: &[u8; 4] = b"KVR1";

/// Begins a run of a directory that was just opened, durably. Returns it with the place from which the log counts.
///
/// # Errors
/// Those of the disk. *The node can start all the same, without a run.*
pub fn begin(vfs: &dyn Vfs, opened: &Opened, nonce: u32) -> io::Result<(Runs, u64)> {
    let mut bytes: Vec<u8> = Vec::new();
    if vfs.exists(RUNS_FILE)? {
        read_all(&*vfs.open(RUNS_FILE)?, &mut bytes)?;
    }
    // A node that has lost its log counts for nothing until it is filled again, so it owes nothing of what it had.
    let is_damaged: bool =
        opened.recovered.damage.is_some() || opened.recovered.identity.repair.is_some();
    let written: u64 = opened.log.position();
    let runs = Runs::next(parse(&bytes), if is_damaged { u64::MAX } else { written }, nonce);
    write(vfs, &runs).map(|()| (runs, written - opened.log.counters().bytes_written))
}

fn parse(bytes: &[u8]) -> Option<Runs> {
    let (checksum, content) = bytes.strip_prefix(MAGIC)?.split_first_chunk::<4>()?;
    (*checksum == crc32c::crc32c(content).to_le_bytes()).then(|| codec::decode(content).ok())?
}

/// Replaces the file, durably.
///
/// # Errors
/// Those of the disk. *The old or the new file is there.*
pub fn write(vfs: &dyn Vfs, runs: &Runs) -> io::Result<()> {
    if vfs.exists(TEMPORARY_FILE)? {
        vfs.remove(TEMPORARY_FILE)?;
    }
    let (file, content) = (vfs.create(TEMPORARY_FILE)?, codec::encode(runs));
    file.write_at(
        0,
        &[&MAGIC[..], &crc32c::crc32c(&content).to_le_bytes(), &content[..]].concat(),
    )?;
    file.sync_data()?;
    vfs.rename(TEMPORARY_FILE, RUNS_FILE)?;
    vfs.sync_dir("")
}
