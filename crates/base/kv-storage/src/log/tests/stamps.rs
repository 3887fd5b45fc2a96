//! What would go wrong: an acknowledged last batch that has changed is cut off like a torn one, or a torn one makes
//! the node give up its store.

use kv_types::level::FormatLevel;

use super::*;
use crate::mutants::{Mutant, finds};
use crate::vfs::SECTOR_BYTES;

const SEGMENT: u64 = 20_000;

/// The segment before and after its last batch, which has a payload of this size, and the place of that batch.
fn with_last_batch(payloads: [usize; 2]) -> ([Vec<u8>; 2], std::ops::Range<usize>) {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, SEGMENT).unwrap();
    log.stamping().follow(FormatLevel::NEWEST);
    let mut append = |index: u64, bytes: usize| {
        log.append(&[one(1, 1, index, &vec![index as u8; bytes])]).unwrap();
        let end = log.head.as_ref().unwrap().position as usize;
        (file_bytes(&disk, &segment_name(1))[..4_096].to_vec(), end)
    };
    let (before, start) = append(1, payloads[0]);
    let (after, end) = append(2, payloads[1]);
    ([before, after], start..end)
}

fn entry_count(bytes: &[u8], mutants: Mutants) -> Result<usize, RecoveryError> {
    let options = LogOptions { mutants, ..options(SEGMENT) };
    Ok(Log::scan(&disk_with(&[(1, bytes)]), options)?.entries().count())
}

#[test]
fn a_changed_byte_in_the_last_batch_is_never_taken_for_a_torn_write() {
    finds(Mutant::CorruptTailCalledTorn, |mutants| {
        for payloads in [[10, 10], [200, 300], [260, 1_200]] {
            let ([_, whole], last) = with_last_batch(payloads);
            for (at, change) in last.flat_map(|at| [1, 0x80, 0xff].map(|change| (at, change))) {
                let mut bytes = whole.clone();
                bytes[at] ^= change;
                // A stamp is no part of the content.
                let found = entry_count(&bytes, mutants);
                assert_matches!(found, Ok(2) | Err(RecoveryError::Damaged(_)), "byte {at}");
            }
        }
    });
}

#[test]
fn any_sectors_of_the_last_batch_may_be_missing() {
    for payloads in (0..512).step_by(8).flat_map(|first| [[first, 1], [first, 1_200]]) {
        let ([before, after], last) = with_last_batch(payloads);
        let sectors: Vec<usize> =
            (last.start / SECTOR_BYTES..last.end.div_ceil(SECTOR_BYTES)).collect();
        for lost in 1..1 << sectors.len() {
            let mut bytes = after.clone();
            for (_, sector) in sectors.iter().enumerate().filter(|(bit, _)| lost & 1 << bit != 0) {
                let range = sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES;
                bytes[range.clone()].copy_from_slice(&before[range]);
            }
            // A last sector may hold nothing but padding and its stamp.
            assert_matches!(
                entry_count(&bytes, Mutants::NONE),
                Ok(1 | 2),
                "{payloads:?}, {lost:b}"
            );
        }
        assert_eq!(entry_count(&after, Mutants::NONE).unwrap(), 2, "{payloads:?}");
    }
}
