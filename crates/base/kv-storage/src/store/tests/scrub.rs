//! What would go wrong: damage that nobody reads, until it is too late.

use super::*;
use crate::lsm::TreeOptions;
use crate::mutants::{Mutant, Mutants, finds};
use crate::scrub::Scrubbed;

/// Number of bytes read at once: a few blocks.
const PART: u64 = 600;

fn small_options(mutants: Mutants) -> OpenOptions {
    let tree = TreeOptions {
        memtable_bytes: 4 << 10,
        block_bytes: 256,
        table_bytes: 1 << 10,
        level0_compact: 2,
        mutants,
        ..TreeOptions::new(0)
    };
    OpenOptions { tree, ..options() }
}

/// An open store with tables on several levels and two segments.
fn filled(disk: &SimDisk, mutants: Mutants) -> Opened {
    let mut opened = open(Arc::new(disk.clone()), small_options(mutants)).unwrap();
    for index in 1..=60 {
        append(&mut opened.log, index).unwrap();
        opened.engine.apply(ShardId(1), &[write_entry(index)]);
        if index % 20 == 0 {
            opened.engine.flush().unwrap();
            while opened.engine.is_work_due() {
                opened.engine.work().unwrap();
            }
        }
    }
    append(&mut opened.log, 61).unwrap();
    assert!(opened.log.usage().segment_count >= 2);
    drop(opened);
    // An opening makes all that is written durable; only such bytes can rot.
    open(Arc::new(disk.clone()), small_options(mutants)).unwrap()
}

/// Reads for two cycles, so that one of them is whole. Returns what is damaged, with its file.
fn scrub(mut part: impl FnMut() -> Result<Scrubbed, StorageDamage>) -> Option<String> {
    let mut ends = 0;
    while ends < 2 {
        match part() {
            Ok(scrubbed) => ends += u32::from(scrubbed.bytes_read == 0),
            Err(damage) => return Some(damage.file),
        }
    }
    None
}

/// The same for the tree, which reports with its next step.
fn scrub_tree(engine: &mut Engine) -> Option<String> {
    scrub(|| Ok(engine.scrub(PART)));
    engine.work().unwrap().into_iter().find_map(|reply| match reply {
        StorageReply::Corruption(mut report) => Some(report.found.pop()?.file),
        _ => None,
    })
}

/// Damages each byte of each file while the store is open, and looks for it.
fn scrub_check(mutants: Mutants) {
    let disk = SimDisk::new();
    let mut opened = filled(&disk, mutants);
    let cache = |stats: crate::lsm::TreeStats| (stats.cached_bytes, stats.cache_misses);
    let before = cache(opened.engine.stats().unwrap());
    assert_eq!(scrub(|| Ok(opened.engine.scrub(PART))), None);
    assert_eq!(cache(opened.engine.stats().unwrap()), before, "it goes past the cache");
    assert_eq!(scrub_tree(&mut opened.engine), None);
    assert_eq!(scrub(|| opened.log.scrub(PART)), None);
    let is_read = |path: &String| !path.starts_with("spare") && path != IDENTITY_FILE;
    let disk = SimDisk::new();
    let _opened = filled(&disk, mutants);
    for (path, bytes) in files(&disk).into_iter().filter(|(path, _)| is_read(path)) {
        let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        for at in (0..end).step_by(scaled(61, 1)) {
            // A table is reported only once.
            let disk = SimDisk::new();
            let mut opened = filled(&disk, mutants);
            disk.rot(&path, at as u64, 5).unwrap();
            let found = match path.starts_with("tree/") {
                true => scrub_tree(&mut opened.engine),
                false => scrub(|| opened.log.scrub(PART)),
            };
            assert_eq!(found.as_ref(), Some(&path), "byte {at}");
            assert!(opened.engine.damage().is_none(), "the engine goes on");
        }
    }
}

#[test]
fn a_corrupt_manifest_is_written_anew() {
    let disk = SimDisk::new();
    let mut opened = filled(&disk, Mutants::NONE);
    disk.rot("tree/MANIFEST", 3, 5).unwrap();
    assert_eq!(scrub_tree(&mut opened.engine).as_deref(), Some("tree/MANIFEST"));
    drop(opened);
    let opened = open(Arc::new(disk), small_options(Mutants::NONE)).unwrap();
    assert_eq!((opened.recovered.damage, opened.engine.applied(ShardId(1)).index.0), (None, 60));
}

#[test]
fn every_damaged_byte_is_found_though_nobody_reads_it() {
    scrub_check(Mutants::NONE);
}

#[test]
fn damage_finds_scrub_skips_last_level() {
    finds(Mutant::ScrubSkipsLastLevel, scrub_check);
}

#[test]
fn a_missing_table_is_found() {
    let disk = SimDisk::new();
    let mut opened = filled(&disk, Mutants::NONE);
    // A file that is open keeps its content; one that was closed does not.
    drop(opened);
    let options = OpenOptions { table_files_max: 1, ..small_options(Mutants::NONE) };
    opened = open(Arc::new(disk.clone()), options).unwrap();
    let tables = disk.list(TREE_FOLDER).unwrap();
    let table = tables.iter().find(|name| name.starts_with("table-")).unwrap();
    let path = format!("{TREE_FOLDER}/{table}");
    disk.remove(&path).unwrap();
    assert_eq!(scrub_tree(&mut opened.engine), Some(path));
}

#[test]
fn a_cycle_goes_on_where_it_was() {
    let disk = SimDisk::new();
    let mut opened = filled(&disk, Mutants::NONE);
    let mut read_from = |thousandths| {
        opened.engine.scrub_from(thousandths);
        let mut read = 0;
        loop {
            let scrubbed = opened.engine.scrub(PART);
            read += scrubbed.bytes_read;
            if scrubbed.bytes_read == 0 {
                return read * 1_000 / scrubbed.bytes_total;
            }
        }
    };
    assert_eq!(read_from(0), 1_000);
    let left = read_from(700);
    assert!((250..=500).contains(&left), "{left} thousandths are left");
}
