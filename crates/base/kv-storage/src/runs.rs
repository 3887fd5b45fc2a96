//! The file `RUNS`: the [runs](kv_types::runs) that a data directory knows.
//!
//! It is a [note] with the magic `KVR1`. A directory without a whole one is judged by the end of its log.

use std::io;

use kv_types::runs::Runs;

use crate::vfs::Vfs;
use crate::{Opened, note};

const FILE: &str = "RUNS";
const MAGIC: &[u8; 4] = b"KVR1";

/// Begins a run of a directory that was just opened, durably. Returns it with the place from which the log counts.
///
/// # Errors
/// Those of the disk. *The node can start all the same, without a run.*
pub fn begin(vfs: &dyn Vfs, opened: &Opened, nonce: u32) -> io::Result<(Runs, u64)> {
    let before: Option<Runs> = note::read(vfs, FILE, MAGIC)?;
    // A node that has lost its log counts for nothing until it is filled again, so it owes nothing of what it had.
    let is_damaged: bool =
        opened.recovered.damage.is_some() || opened.recovered.identity.repair.is_some();
    let written: u64 = opened.log.position();
    let runs = Runs::next(before, if is_damaged { u64::MAX } else { written }, nonce);
    write(vfs, &runs).map(|()| (runs, written - opened.log.counters().bytes_written))
}

/// Replaces the file, durably.
///
/// # Errors
/// Those of the disk. *The old or the new file is there.*
pub fn write(vfs: &dyn Vfs, runs: &Runs) -> io::Result<()> {
    note::write(vfs, FILE, MAGIC, runs)
}
