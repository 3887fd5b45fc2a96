//! Recovery of a log when it is opened.
//!
//! [`scan`] reads all segments and changes nothing. [`repair`] then makes a torn tail unreadable
//! and the batches that were read durable, before their content is used.
//!
//! # Readable bytes may not be durable
//!
//! The previous process may have died before its last sync, or because that sync failed. In the
//! second case ext4 and XFS take the pages for written: they can be read, the next sync succeeds,
//! and the bytes are gone after a loss of power. So a sync alone proves nothing here. Batches that
//! no other batch confirms as durable are written again first, from the bytes that were verified: a
//! second read might return the old content of the disk.
//!
//! Names need no such care. A journaling file system that cannot write its journal accepts no
//! change until it is mounted again, and the sync of a directory fails until then.

use std::collections::VecDeque;
use std::io;

use kv_types::id::{Incarnation, LogIndex, ShardId};
use kv_types::storage::Entry;

use super::error::{Damage, DamageKind, RecoveryError};
use super::format::{
    ALIGNMENT, BATCH_HEADER_BYTES, Batch, FileId, GroupMark, NotABatch, Record, RecordError,
};
use super::replay::{Held, Replay};
use super::segment::{FIRST_SEGMENT, Segment, list_segments, segment_name};
use crate::mutants::Mutants;
use crate::vfs::{Vfs, VfsFile, read_all};

/// Size of the reads that locate an unreadable place.
const BLOCK_BYTES: usize = 4096;

/// Options for opening a log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogOptions {
    /// Incarnation of the data directory.
    pub(crate) incarnation: Incarnation,
    /// Size of a segment.
    pub(crate) segment_bytes: u64,
    /// True to open even a damaged log, for reading only.
    pub(crate) accept_damage: bool,
    /// Planted bugs.
    pub(crate) mutants: Mutants,
}

/// Result of a scan.
#[derive(Debug, Default)]
pub(crate) struct Scan {
    /// The durable state of every group.
    pub(super) held: Held,
    /// Every segment, in order; none in an empty directory.
    pub(super) segments: VecDeque<Segment>,
    /// The stream's end.
    pub(super) offset: u64,
    /// Above the life of every batch that was seen, discarded ones included.
    pub(super) next_life: u32,
    /// True if the last batch has records, so that no later batch confirms them as durable.
    pub(super) ends_with_records: bool,
    /// Positions of whole batches in the last segment that are discarded.
    discarded: Vec<u64>,
    /// The stream is known to be durable up to here.
    durable: u64,
    /// The rest of the last segment, up to the stream's end, which no batch confirms as durable.
    pub(super) unproven: Vec<u8>,
    /// Lost part of the log. Only batches before it in the stream were read.
    pub(super) damage: Option<Damage>,
}

impl Scan {
    /// Every entry that is there, with its group.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (ShardId, &Entry)> {
        let groups = self.held.groups.iter();
        groups.flat_map(|(shard, group)| group.entries.iter().map(move |entry| (*shard, entry)))
    }
}

/// Reads all segments of the directory. Damage is an error unless it is accepted.
pub(super) fn scan(vfs: &dyn Vfs, options: LogOptions) -> Result<Scan, RecoveryError> {
    scan_segments(vfs, options, &list_segments(vfs)?)
}

/// [`scan`] of these segments, as if the first of them were the oldest.
pub(super) fn scan_segments(
    vfs: &dyn Vfs,
    options: LogOptions,
    segments: &[u64],
) -> Result<Scan, RecoveryError> {
    let LogOptions { incarnation, accept_damage, mutants, .. } = options;
    let mut scanner = Scanner::new(incarnation, mutants);
    match scanner.read(vfs, segments) {
        Err(RecoveryError::Damaged(damage)) if accept_damage => {
            scanner.found.damage = Some(damage);
        }
        result => result?,
    }
    let Scanner { mut found, replay, .. } = scanner;
    found.held = replay.finish();
    if let (Some((shard, index)), None) = (found.held.missing, &found.damage) {
        let damage = incomplete(&found.segments, shard, index);
        if !accept_damage {
            return Err(damage.into());
        }
        found.damage = Some(damage);
    }
    Ok(found)
}

impl Scan {
    /// Number of bytes that [`repair`] writes.
    pub(super) fn bytes_to_repair(&self) -> u64 {
        (self.unproven.len() + self.discarded.len() * BATCH_HEADER_BYTES) as u64
    }
}

fn incomplete(segments: &VecDeque<Segment>, shard: ShardId, index: LogIndex) -> Damage {
    let oldest = segments.front().map_or(FIRST_SEGMENT, |segment| segment.number);
    let file = segment_name(oldest.saturating_sub(1));
    Damage { file, position: 0, kind: DamageKind::Incomplete { shard, index } }
}

/// Makes discarded batches unreadable and the rest durable. `last` is the last segment, which is
/// returned.
pub(super) fn repair(
    vfs: &dyn Vfs,
    last: &Segment,
    found: &Scan,
    mutants: Mutants,
) -> io::Result<Box<dyn VfsFile>> {
    let file = vfs.open(&segment_name(last.number))?;
    for position in &found.discarded {
        file.write_at(*position, &[0; BATCH_HEADER_BYTES])?;
    }
    if !planted!(mutants, SecondSyncTrusted) {
        file.write_at(last.end - found.unproven.len() as u64, &found.unproven)?;
    }
    file.sync_data()?;
    vfs.sync_dir("")?;
    Ok(file)
}

/// Follows the chain of batches through the segments.
struct Scanner {
    incarnation: Incarnation,
    mutants: Mutants,
    found: Scan,
    replay: Replay,
    /// The segment that is being read.
    segment: u64,
    /// Position of the next batch.
    position: u64,
    /// Life of the last batch of the chain.
    life: u32,
}

impl Scanner {
    fn new(incarnation: Incarnation, mutants: Mutants) -> Self {
        let found = Scan { next_life: 1, ..Scan::default() };
        let replay = Replay::default();
        Self { incarnation, mutants, found, replay, segment: FIRST_SEGMENT, position: 0, life: 0 }
    }

    fn read(&mut self, vfs: &dyn Vfs, segments: &[u64]) -> Result<(), RecoveryError> {
        let Some((first, last)) = segments.first().zip(segments.last()) else { return Ok(()) };
        let mut bytes = Vec::new();
        for (expected, segment) in (*first..).zip(segments) {
            if *segment != expected {
                let (file, kind) = (segment_name(expected), DamageKind::Missing);
                return Err(Damage { file, position: 0, kind }.into());
            }
            read_segment(vfs, *segment, &mut bytes)?;
            self.read_start(*segment, &bytes)?;
            self.follow(&bytes, segment == last)?;
        }
        Ok(())
    }

    /// Reads the first batch of a segment, with the position in the stream and the state of every
    /// group.
    fn read_start(&mut self, segment: u64, bytes: &[u8]) -> Result<(), RecoveryError> {
        let file = FileId { incarnation: self.incarnation, segment };
        let parsed = Batch::parse(bytes, file, 0);
        if let Err(NotABatch::UnknownVersion(version)) = parsed {
            return Err(self.unknown_version(segment, 0, version));
        }
        let Some(batch) = parsed.ok().filter(|batch| batch.info.life >= self.life) else {
            return Err(self.no_start(file, bytes));
        };
        let is_first = self.found.segments.is_empty();
        if !is_first && batch.info.offset != self.found.offset {
            // The segment before was durable to its end when this one was begun.
            let durable = batch.info.offset.max(self.found.offset);
            return Err(self.corrupt(self.segment, self.position, durable).into());
        }
        self.segment = segment;
        self.position = 0;
        self.found.offset = batch.info.offset;
        let marks = start_marks(&batch).map_err(|source| self.record_error(source))?;
        match is_first {
            true => self.replay.begin(marks),
            false => self.replay.check(&marks).map_err(|source| self.record_error(source))?,
        }
        self.found.ends_with_records = false;
        let (number, size) = (segment, bytes.len() as u64);
        self.found.segments.push_back(Segment { number, size, end: 0 });
        self.pass(&batch);
        // The file got its name when this was durable.
        self.found.durable = self.found.offset;
        Ok(())
    }

    /// The error for a segment without a valid start. The start of a segment is durable before the
    /// segment has its name.
    fn no_start(&self, file: FileId, bytes: &[u8]) -> RecoveryError {
        let name = segment_name(file.segment);
        match Batch::other_file(bytes, file, 0) {
            Some(other) if other.incarnation != self.incarnation => {
                RecoveryError::Foreign { file: name, position: 0 }
            }
            Some(other) => {
                let kind = DamageKind::Misplaced { found: other.segment };
                Damage { file: name, position: 0, kind }.into()
            }
            None => self.corrupt(file.segment, 0, self.found.offset).into(),
        }
    }

    /// Follows the chain behind the first batch, as far as it goes.
    fn follow(&mut self, bytes: &[u8], is_last: bool) -> Result<(), RecoveryError> {
        let file = FileId { incarnation: self.incarnation, segment: self.segment };
        loop {
            let position = self.position;
            let rest = bytes.get(position as usize..).unwrap_or_default();
            match Batch::parse(rest, file, position) {
                Ok(batch) if self.continues(&batch) => self.take(&batch)?,
                Err(NotABatch::UnknownVersion(version)) => {
                    return Err(self.unknown_version(self.segment, position, version));
                }
                Err(NotABatch::Damaged)
                    if is_last
                        && Batch::was_whole(rest, file, position, self.found.offset)
                        && Batch::other_file(rest, file, position).is_none()
                        && !planted!(self.mutants, CorruptTailCalledTorn) =>
                {
                    return Err(self.corrupt(self.segment, position, self.found.offset).into());
                }
                Ok(_) | Err(NotABatch::Damaged) => {
                    // A recycled file shows batches of the segments that it was before.
                    let other = Batch::other_file(rest, file, position);
                    if other.is_some_and(|other| other.incarnation != self.incarnation) {
                        let file = segment_name(self.segment);
                        return Err(RecoveryError::Foreign { file, position });
                    }
                    if is_last {
                        self.judge_tail(file, rest)?;
                        self.keep_unproven(bytes);
                    }
                    return Ok(());
                }
            }
        }
    }

    /// Returns true if a valid batch is the next one of the stream, and not one that an earlier
    /// opening of the log discarded.
    fn continues(&self, batch: &Batch<'_>) -> bool {
        batch.info.offset == self.found.offset && batch.info.life >= self.life
    }

    fn take(&mut self, batch: &Batch<'_>) -> Result<(), RecoveryError> {
        let segment = self.segment;
        batch
            .records()
            .and_then(|records| {
                records.into_iter().try_for_each(|record| self.replay.take(record, segment))
            })
            .map_err(|source| self.record_error(source))?;
        self.found.ends_with_records = batch.record_count > 0;
        self.pass(batch);
        Ok(())
    }

    /// Moves behind a batch of the chain.
    fn pass(&mut self, batch: &Batch<'_>) {
        self.found.durable = self.found.durable.max(batch.info.durable);
        self.position += batch.size() as u64;
        self.found.offset += batch.size() as u64;
        self.found.next_life = self.found.next_life.max(batch.info.life.saturating_add(1));
        self.life = batch.info.life;
        if let Some(segment) = self.found.segments.back_mut() {
            segment.end = self.position;
        }
    }

    /// Handles a chain that ends before the last segment does: a torn tail, unless a batch further
    /// on confirms later bytes as durable.
    fn judge_tail(&mut self, file: FileId, rest: &[u8]) -> Result<(), RecoveryError> {
        let mut durable = self.found.offset;
        let mut at = 0;
        while at < rest.len() {
            let position = self.position + at as u64;
            match Batch::parse(&rest[at..], file, position) {
                Ok(batch) => {
                    durable = durable.max(batch.info.durable);
                    let life = batch.info.life.saturating_add(1);
                    self.found.next_life = self.found.next_life.max(life);
                    self.found.discarded.push(position);
                    at += batch.size();
                }
                Err(NotABatch::UnknownVersion(version)) => {
                    return Err(self.unknown_version(self.segment, position, version));
                }
                Err(NotABatch::Damaged) => at += ALIGNMENT,
            }
        }
        match durable > self.found.offset && !planted!(self.mutants, MiddleDamageCut) {
            true => Err(self.corrupt(self.segment, self.position, durable).into()),
            false => Ok(()),
        }
    }

    /// Keeps the unconfirmed rest of the last segment.
    fn keep_unproven(&mut self, bytes: &[u8]) {
        let count = self.found.offset.saturating_sub(self.found.durable);
        let range = (self.position - count) as usize..self.position as usize;
        self.found.unproven = bytes.get(range).unwrap_or_default().to_vec();
    }

    fn corrupt(&self, segment: u64, position: u64, durable: u64) -> Damage {
        let kind = DamageKind::Corrupt { durable };
        Damage { file: segment_name(segment), position, kind }
    }

    fn unknown_version(&self, segment: u64, position: u64, version: u32) -> RecoveryError {
        RecoveryError::UnknownVersion { file: segment_name(segment), position, version }
    }

    fn record_error(&self, source: RecordError) -> RecoveryError {
        RecoveryError::Record { file: segment_name(self.segment), position: self.position, source }
    }
}

/// The one record of a segment's first batch.
fn start_marks(batch: &Batch<'_>) -> Result<Vec<GroupMark>, RecordError> {
    match <[Record; 1]>::try_from(batch.records()?) {
        Ok([Record::Start(marks)]) => Ok(marks),
        Ok(_) | Err(_) => Err(RecordError::Contradiction),
    }
}

/// Reads a whole segment into `bytes`.
pub(super) fn read_segment(
    vfs: &dyn Vfs,
    segment: u64,
    bytes: &mut Vec<u8>,
) -> Result<(), RecoveryError> {
    let name = segment_name(segment);
    let file = vfs.open(&name)?;
    if read_all(&*file, bytes).is_ok() {
        return Ok(());
    }
    let size = file.size()?;
    bytes.resize(size as usize, 0);
    for (block, position) in bytes.chunks_mut(BLOCK_BYTES).zip((0..).step_by(BLOCK_BYTES)) {
        if let Err(error) = file.read_at(position, block) {
            let kind = DamageKind::Unreadable(error);
            return Err(Damage { file: name, position, kind }.into());
        }
    }
    Ok(())
}
