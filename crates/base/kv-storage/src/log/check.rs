//! Reading a log only to find damage.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use kv_types::id::{Incarnation, ShardId};

use super::error::{DamageKind, RecoveryError};
use super::recovery::{Scan, scan, scan_segments};
use super::segment::{list_segments, segment_name, segment_number};
use super::{LogGroup, LogOptions, SEGMENT_BYTES};
use crate::mutants::Mutants;
use crate::vfs::Vfs;

/// Contents of a log that is not open.
#[derive(Debug, Default)]
pub(crate) struct LogCheck {
    /// The groups, up to the first damage.
    pub(crate) groups: BTreeMap<ShardId, LogGroup>,
    /// Everything that is wrong, in the order of the stream, at most once for each segment.
    pub(crate) errors: Vec<RecoveryError>,
    /// Segments.
    pub(crate) file_count: u64,
    /// Bytes of whole batches.
    pub(crate) bytes_verified: u64,
}

/// Verifies every batch of every segment of a directory that the caller has locked. Changes
/// nothing. After damage the check goes on with the next segment, whose start records the position
/// in the stream. If that start is damaged, too, the end of the segment before it cannot be
/// verified.
///
/// # Errors
/// The disk's, if it cannot even list or open the files.
pub(crate) fn check(vfs: &dyn Vfs, incarnation: Incarnation) -> io::Result<LogCheck> {
    let options = tolerant(incarnation);
    let mut segments = list_segments(vfs)?;
    let mut check = LogCheck { file_count: segments.len() as u64, ..LogCheck::default() };
    let mut is_first = true;
    while is_first || !segments.is_empty() {
        let mut found = match scan_segments(vfs, options, &segments) {
            Ok(found) => found,
            Err(RecoveryError::Io(error)) => return Err(error),
            // Batches of another program or another node cannot be judged any further.
            Err(error) => {
                check.errors.push(error);
                break;
            }
        };
        check.bytes_verified += found.segments.iter().map(|segment| segment.end).sum::<u64>();
        let damaged = check.note_damage(&mut found, is_first);
        if is_first {
            check.groups = found.held.groups;
        }
        is_first = false;
        segments.retain(|segment| damaged.is_some_and(|damaged| *segment > damaged));
    }
    Ok(check)
}

/// The end of the log that no later batch confirms as durable, as a file and a range in it. Without stamps, corruption
/// there looks like a torn write, so fault injection must leave it alone.
#[must_use]
pub fn unconfirmed_tail(vfs: &dyn Vfs, incarnation: Incarnation) -> Option<(String, Range<u64>)> {
    let found: Scan = scan(vfs, tolerant(incarnation)).ok()?;
    let last = found.segments.back()?;
    Some((segment_name(last.number), last.end - found.unproven.len() as u64..last.end))
}

/// Options with which a scan reports corruption rather than failing.
fn tolerant(incarnation: Incarnation) -> LogOptions {
    let mutants = Mutants::NONE;
    LogOptions { incarnation, segment_bytes: SEGMENT_BYTES, accept_damage: true, mutants }
}

impl LogCheck {
    /// Takes the damage out of a scan. Returns in which segment it is.
    fn note_damage(&mut self, found: &mut Scan, is_first: bool) -> Option<u64> {
        let damage = found.damage.take()?;
        let segment = segment_number(&damage.file);
        // A scan that begins in the middle lacks earlier entries.
        if matches!(damage.kind, DamageKind::Incomplete { .. }) {
            if is_first {
                self.errors.push(damage.into());
            }
            return None;
        }
        self.errors.push(damage.into());
        segment
    }
}
