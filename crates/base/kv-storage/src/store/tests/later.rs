//! What would go wrong: an older program that is started by mistake on what a later version wrote
//! takes it for damage, and gives the data up.
//!
//! A directory of a member is changed into one of a later version in one place, with right
//! checksums, and opened: it is refused, with both versions, and not a byte of it is changed.

use bytes::Bytes;

use super::*;
use crate::doctor;

const OWNER: u64 = 0xfeed;
const MANIFEST: &str = "tree/MANIFEST";
const TABLE: &str = "tree/table-0000000000000001.kvt";
/// Position of the first record of a manifest, and of its content.
const RECORD: usize = 40;
const CONTENT: usize = RECORD + 24;

/// The directory of a member, with one table, whose manifest has one edit. `last` is the last entry
/// of the log, behind what is applied.
fn member(last: &Entry) -> SimDisk {
    let disk = SimDisk::new();
    let mut opened = open_on(&disk).unwrap();
    let identity = formed(opened.identity.identity(), 5);
    opened.identity.store(&identity).unwrap();
    for index in 1..=9 {
        append(&mut opened.log, index).unwrap();
        opened.engine.apply(ShardId(1), &[write_entry(index)]);
    }
    opened.engine.flush().unwrap();
    append_entry(&mut opened.log, last.clone()).unwrap();
    drop(opened);
    // An opening leaves a manifest with one edit; one of a log with an unknown entry does not.
    let _ = open_on(&disk);
    disk
}

fn u32_of(bytes: &[u8], at: usize) -> usize {
    u32::from_le_bytes(*bytes[at..].first_chunk().unwrap()) as usize
}

fn u64_of(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().unwrap())
}

fn crc_of(numbers: &[u64]) -> u32 {
    let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
    crc32c::crc32c(&bytes)
}

/// Gives the first record of a manifest the checksum of its content.
fn sign_record(manifest: &mut [u8]) {
    let size = u32_of(manifest, RECORD + 4);
    let place = [OWNER, u64_of(manifest, 16), RECORD as u64].map(u64::to_le_bytes).concat();
    let header = crc32c::crc32c(&manifest[RECORD..RECORD + 20]);
    let crc = crc32c::crc32c_append(header, &place);
    let crc = crc32c::crc32c_append(crc, &manifest[CONTENT..CONTENT + size]);
    manifest[RECORD + 20..CONTENT].copy_from_slice(&crc.to_le_bytes());
}

/// Gives what stands in a table from `start` to `end` a checksum, which ends it.
fn sign_section(table: &mut [u8], start: usize, end: usize) {
    let place = crc_of(&[OWNER, 1, start as u64]);
    let crc = crc32c::crc32c_append(place, &table[start..end - 4]);
    table[end - 4..end].copy_from_slice(&crc.to_le_bytes());
}

/// Position of the metadata in the first edit of a manifest.
fn metadata_at(manifest: &[u8]) -> usize {
    CONTENT + 4 + u32_of(manifest, CONTENT)
}

/// Opens a directory after a change. Returns what is told if it is refused for its version.
#[track_caller]
fn refusal(disk: &SimDisk) -> Option<String> {
    let before = files(disk);
    match open_on(disk) {
        Err(error) if error.is_of_later_version() => {
            assert_eq!(files(disk), before, "a directory that is refused stays as it was");
            let report = doctor::check(Arc::new(disk.clone())).unwrap();
            let advice = |finding: &doctor::Finding| finding.advice.contains("version");
            assert!(report.findings.iter().any(advice), "{:?}", report.findings);
            assert_eq!(files(disk), before);
            Some(chain(&error))
        }
        Err(error) => panic!("{error:?}"),
        Ok(mut opened) => {
            let is_reported = |it: &StorageReply| matches!(it, StorageReply::Corruption(_));
            let is_corrupt = opened.engine.work().unwrap().iter().any(is_reported);
            assert!(opened.recovered.damage.is_some() || is_corrupt, "it was changed");
            None
        }
    }
}

/// Changes a file, and expects that this is taken for another version only if the checksum is
/// right.
#[track_caller]
fn check_file(path: &str, change: fn(&mut [u8]), sign: fn(&mut [u8]), expected: &str) {
    for is_signed in [true, false] {
        let disk = member(&write_entry(10));
        let mut bytes = file_bytes(&disk, path);
        change(&mut bytes);
        if is_signed {
            sign(&mut bytes);
        }
        disk.open(path).unwrap().write_at(0, &bytes).unwrap();
        match refusal(&disk) {
            Some(told) if is_signed => assert!(told.contains(expected), "{told}"),
            None if !is_signed => {}
            told => panic!("signed: {is_signed}, told: {told:?}"),
        }
    }
}

fn sign_header(manifest: &mut [u8]) {
    let crc = crc32c::crc32c(&manifest[..36]);
    manifest[36..40].copy_from_slice(&crc.to_le_bytes());
}

#[test]
fn manifest_of_a_later_version_is_refused() {
    let change = |manifest: &mut [u8]| manifest[4] = 2;
    let expected = "tree/MANIFEST holds a manifest of version 2; this binary supports version 1";
    check_file(MANIFEST, change, sign_header, expected);
}

#[test]
fn records_and_edits_of_a_later_version_are_refused() {
    let change = |manifest: &mut [u8]| manifest[RECORD + 16] = 3;
    check_file(
        MANIFEST,
        change,
        sign_record,
        "a record of kind 3; this binary supports the kinds up to 2",
    );
    let change = |manifest: &mut [u8]| manifest[CONTENT + 4] = 1;
    check_file(
        MANIFEST,
        change,
        sign_record,
        "an edit of version 2; this binary supports version 1",
    );
}

#[test]
fn metadata_of_a_later_version_are_refused() {
    let change = |manifest: &mut [u8]| manifest[metadata_at(manifest)] = 8;
    check_file(
        MANIFEST,
        change,
        sign_record,
        "metadata of version 8; this binary supports version 7",
    );
}

#[test]
fn machines_with_parts_of_a_later_version_are_refused() {
    let change = |manifest: &mut [u8]| {
        // Behind the head of the metadata and that of the only shard; then the first part.
        let machine = metadata_at(manifest) + 13 + 36;
        let part = machine + 4 + u32_of(manifest, machine);
        assert_eq!(manifest[part + 4], 0, "the second part is a session");
        manifest[part + 4] = 15;
    };
    let expected = "a part of a state machine of kind 15; this binary supports the kinds up to 14";
    check_file(MANIFEST, change, sign_record, expected);
}

#[test]
fn tables_of_a_later_version_are_refused() {
    let change = |table: &mut [u8]| table[table.len() - 44] = 2;
    let sign = |table: &mut [u8]| sign_section(table, table.len() - 48, table.len());
    check_file(TABLE, change, sign, "a table of version 2; this binary supports version 1");
}

#[test]
fn sections_of_a_later_version_are_refused() {
    fn filter(table: &[u8]) -> (usize, usize) {
        let footer = table.len() - 48;
        (u64_of(table, footer + 16) as usize, u64_of(table, footer + 24) as usize)
    }
    let change = |table: &mut [u8]| table[filter(table).1 - 5] = 2;
    let sign = |table: &mut [u8]| {
        let (start, end) = filter(table);
        sign_section(table, start, end);
    };
    check_file(TABLE, change, sign, "a section of kind 2; this binary supports the kinds up to 1");
}

#[test]
fn commands_of_a_later_version_are_refused() {
    let payloads: [&[u8]; 2] = [&[1, 0], &[0, 77]];
    for (payload, expected) in payloads.into_iter().zip(["version 2 in entry", "kind 77 in entry"])
    {
        let last = Entry { id: LogId::new(1, 10), payload: Bytes::from_static(payload) };
        let told = refusal(&member(&last)).expect("is refused");
        assert!(told.contains(expected), "{told}");
    }
}

/// Real damage beside it, or damage that was noted before, must not bring the data into danger.
#[test]
fn damage_does_not_hide_a_later_version() {
    let later = || {
        let disk = member(&write_entry(10));
        let mut table = file_bytes(&disk, TABLE);
        let end = table.len();
        table[end - 44] = 2;
        sign_section(&mut table, end - 48, end);
        disk.open(TABLE).unwrap().write_at(0, &table).unwrap();
        disk
    };
    let disk = later();
    disk.rot("wal-0000000000000001.log", 100, 0).unwrap();
    assert!(refusal(&disk).is_some());
    let disk = later();
    let identity = identity::read(&disk).unwrap().unwrap();
    let damage = StorageDamage { file: TABLE.into(), offset: 0, what: "rot".into() };
    crate::store::aside::mark(&disk, &identity, damage).unwrap();
    assert!(refusal(&disk).is_some());
}
