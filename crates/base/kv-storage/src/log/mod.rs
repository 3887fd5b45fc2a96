//! The write-ahead log: one stream for all groups of a node.
//!
//! # Batches and segments
//!
//! [`Log::append`] writes all given appends as one *batch* (one write, one sync) and then answers.
//! A batch holds one *record* for each group that is written to; it counts as a whole or not at
//! all. The stream of batches is cut into *segments*, files `wal-0000000000000001.log` and so on. A
//! segment is begun when the one before it is durable to its end, so only the last one can have a
//! torn tail.
//!
//! A segment is a *spare* first: a file `spare-...log` whose space is claimed. The first batch is
//! written into the spare and synced, then the spare is renamed, then the directory is synced. That
//! batch, the *start* of the segment, records the position in the stream and the state of every
//! group: hard state, floor, last entry. So a segment that has its name has a whole start, and
//! older segments are needed only for their entries.
//!
//! # Releasing and recycling
//!
//! [`Log::release`] raises the *floor* of groups: entries up to there are not needed. The oldest
//! segments become spares again when nothing in them is needed; a small needed rest is copied to
//! the head first. A recycled file is full of old batches. They are no part of the log, because
//! every checksum covers the number of the segment. The blocks of such a file were written before,
//! so a sync has no metadata to write, which halves its time. A fresh segment is filled with zeros
//! only a little ahead of small batches: filling all of it first would write large ones twice, too.
//!
//! # A full disk
//!
//! Space is claimed before anything is written, a segment at a time. If there is none, the log
//! returns [`LogError::NoSpace`], has written nothing, and can be used as before. One spare is the
//! *reserve*: an ordinary append never takes it, and is refused while it is missing;
//! [`Log::append_from_reserve`] takes it. The end of each segment is kept for the log's own
//! records, so that a release, which makes room, always fits. When there is space again, the next
//! append claims it.
//!
//! [`room`] explains the behaviour on file systems that do not keep claimed space.
//!
//! # A torn tail, and damage
//!
//! After a crash, parts of the last write may be on the disk. That is no loss, since the write was
//! never confirmed as durable: it is discarded. Damage to bytes that *were* durable is another
//! matter: the node has promised their content, and must not go on as if it had not. From the
//! damaged bytes alone the two look the same. So every batch records the offset up to which the
//! stream was known to be durable when the batch was written. Recovery decides by the highest
//! offset in any whole batch, even one behind the damage:
//!
//! - Damage below it is corruption. The log is refused, or opened for reading only, and nothing is
//!   changed.
//! - Damage above it is a torn tail. Everything from there on is discarded, whole later batches
//!   included.
//!
//! No later batch confirms the last batch of the stream. Its [`stamps`] tell whether it was written whole, unless the
//! damage has hit one of them as well. [`IDLE_BATCH_AFTER`] bounds that window in time: after it a driver calls
//! [`Log::write_idle_batch`], which writes a confirmation.
//!
//! # Discarded batches stay discarded
//!
//! A discarded batch is made unreadable, durably, before the first append. In addition, each
//! opening of the log writes under a *life* number above all earlier ones: a discarded batch that
//! comes back all the same has a smaller number than the batch before it, and is no part of the
//! stream.
//!
//! **What this leaves out:** writing a batch while the one before it is being synced (the format
//! allows for it: a batch then states an offset below its own), and reading entries back.

mod check;
mod error;
mod format;
mod groups;
mod head;
mod recovery;
mod recycle;
mod replay;
mod room;
mod scrub;
mod segment;
mod stamps;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use kv_types::codec::DECODED_BYTES_MAX;
use kv_types::id::{LogId, ShardId};
use kv_types::storage::{Append, GroupWrite, LogCounters, StorageReply};
use kv_types::tables::ShardMap;

pub(crate) use check::check;
pub use check::unconfirmed_tail;
pub use error::{Damage, DamageKind, LogError, RecoveryError};
pub use format::RecordError;
use format::{BatchBuilder, BatchInfo, FileId};
use groups::GroupState;
pub use groups::LogGroup;
use head::Head;
pub(crate) use recovery::{LogOptions, Scan};
use scrub::ScrubPosition;
pub use segment::SEGMENT_BYTES;
use segment::{Segment, Spares};
pub(crate) use stamps::Stamping;

use crate::vfs::{DirLock, Vfs};

/// Time without an append after which the driver calls [`Log::write_idle_batch`].
pub const IDLE_BATCH_AFTER: Duration = Duration::from_millis(100);

/// The largest batch: far above what a node hands out at once, and far below what a length holds.
pub const BATCH_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Disk usage of an open log, and the counters of its recycling.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogUsage {
    /// Segments, the one that is being written included.
    pub segment_count: usize,
    /// Files ready to become segments.
    pub spare_count: usize,
    /// Bytes claimed by segments and spares.
    pub bytes: u64,
    /// Segments that became spares since the log was opened.
    pub segments_recycled: u64,
    /// Segments that were removed since the log was opened.
    pub segments_removed: u64,
    /// Segments begun with a recycled file since the log was opened.
    pub segments_reused: u64,
    /// Segments begun with a fresh file since the log was opened.
    pub segments_created: u64,
    /// Entries copied to the head since the log was opened.
    pub entries_copied: u64,
}

/// Result of opening a log.
#[derive(Debug)]
pub(crate) struct OpenedLog {
    pub(crate) log: Log,
    pub(crate) groups: BTreeMap<ShardId, LogGroup>,
    /// Lost part of the log. The groups then hold only the entries before it in the stream.
    pub(crate) damage: Option<Damage>,
}

/// Priority of a batch, which decides how much of the space it may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Urgency {
    /// Not the reserve, and not the end of a segment.
    Ordinary,
    /// Not the end of a segment.
    Reserved,
    /// Everything.
    Internal,
}

/// State of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LogState {
    Open,
    Poisoned,
    ReadOnly,
}

/// An open log.
///
/// - Everything before `offset` is durable: each batch is synced before the next is written.
/// - No batch is written before the names of all files are durable.
/// - After a failure nothing more is written.
#[derive(Debug)]
pub struct Log {
    vfs: Arc<dyn Vfs>,
    options: LogOptions,
    /// The segments before the head, the oldest first.
    segments: VecDeque<Segment>,
    /// None while a directory has no log.
    head: Option<Head>,
    spares: Spares,
    /// Position of the next batch in the stream.
    offset: u64,
    /// Above that of every batch from before this opening.
    life: u32,
    stamping: Stamping,
    builder: BatchBuilder,
    /// Builder for the start of a segment, which is written while `builder` holds another batch.
    start_builder: BatchBuilder,
    groups: ShardMap<GroupState>,
    counters: LogCounters,
    usage: LogUsage,
    /// True if the last batch has records that no later batch confirms as durable.
    owes_idle_batch: bool,
    /// True if a file was renamed and the rename is not durable yet.
    owes_names: bool,
    /// True if a write found no room in claimed space.
    claims_are_void: bool,
    state: LogState,
    /// Position of the search for damage.
    scrub_position: ScrubPosition,
    /// Keeps the directory ours.
    _lock: Arc<DirLock>,
}

/// Returns true if the directory holds any segment of a log.
pub(crate) fn exists(vfs: &dyn Vfs) -> io::Result<bool> {
    Ok(!segment::list_segments(vfs)?.is_empty())
}

/// Returns true if the directory holds anything of a log.
pub(crate) fn left_anything(vfs: &dyn Vfs) -> io::Result<bool> {
    Ok(exists(vfs)? || !segment::list_spares(vfs)?.is_empty())
}

/// Returns true if a file of the root directory is one of a log, by its name.
pub(crate) fn is_file_of_log(name: &str) -> bool {
    segment::segment_number(name).is_some() || segment::is_spare(name)
}

impl Log {
    /// Opens the log of a directory that the caller has locked, and returns what it holds.
    #[cfg(test)]
    pub(crate) fn open(
        vfs: Arc<dyn Vfs>,
        lock: Arc<DirLock>,
        options: LogOptions,
    ) -> Result<OpenedLog, RecoveryError> {
        let found = Self::scan(&*vfs, options)?;
        Self::open_scanned(vfs, lock, options, found)
    }

    /// Reads the log of a directory. Changes nothing.
    pub(crate) fn scan(vfs: &dyn Vfs, options: LogOptions) -> Result<Scan, RecoveryError> {
        recovery::scan(vfs, options)
    }

    /// Opens the log that [`Log::scan`] has found, and returns its contents.
    pub(crate) fn open_scanned(
        vfs: Arc<dyn Vfs>,
        lock: Arc<DirLock>,
        options: LogOptions,
        mut found: Scan,
    ) -> Result<OpenedLog, RecoveryError> {
        let (groups, damage) = (std::mem::take(&mut found.held.groups), found.damage.take());
        let mut log = Self::unopened(vfs, lock, options, &mut found);
        match damage {
            Some(_) => log.state = LogState::ReadOnly,
            None => log.make_ready(&found)?,
        }
        Ok(OpenedLog { log, groups, damage })
    }

    fn unopened(
        vfs: Arc<dyn Vfs>,
        lock: Arc<DirLock>,
        options: LogOptions,
        found: &mut Scan,
    ) -> Self {
        Self {
            vfs,
            options,
            segments: std::mem::take(&mut found.segments),
            head: None,
            spares: Spares::default(),
            offset: found.offset,
            life: found.next_life,
            stamping: Stamping::default(),
            builder: BatchBuilder::default(),
            start_builder: BatchBuilder::default(),
            groups: std::mem::take(&mut found.held.states),
            counters: LogCounters::default(),
            usage: LogUsage::default(),
            owes_idle_batch: found.ends_with_records,
            owes_names: false,
            claims_are_void: false,
            state: LogState::Open,
            scrub_position: ScrubPosition::default(),
            _lock: lock,
        }
    }

    /// Makes the contents of the scan durable, and room for more.
    fn make_ready(&mut self, found: &Scan) -> Result<(), RecoveryError> {
        self.spares = Spares::find(&*self.vfs, self.options.segment_bytes)?;
        let file = match self.segments.back().cloned() {
            Some(last) => Some(self.repair(&last, found)?),
            None => None,
        };
        match (file, self.segments.pop_back()) {
            (Some(file), Some(Segment { number, size, end, .. })) => {
                self.head = Some(Head { file, number, position: end, size, touched: end });
            }
            _ => self.begin_segment(0, Urgency::Internal).map_err(opening_error)?,
        }
        // A node with a full disk must start all the same: to serve reads, and to make room.
        match self.hold_reserve() {
            Ok(()) | Err(LogError::NoSpace { .. }) => Ok(()),
            Err(error) => Err(opening_error(error)),
        }
    }

    /// Writes the appends as one batch and syncs it. Returns one [`StorageReply::Appended`] for
    /// each, in order. Appends without any write are answered without touching the disk.
    ///
    /// # Errors
    /// [`LogError::NoSpace`]: nothing was written, and the log can be used as before. After any
    /// other error it writes nothing more. *The node must stop.*
    ///
    /// # Panics
    /// If the entries of a write are not consecutive or leave a gap in the group's log.
    pub fn append(&mut self, appends: &[Append]) -> Result<Vec<StorageReply>, LogError> {
        self.append_as(appends, Urgency::Ordinary)
    }

    /// [`Log::append`] for writes that are necessary even on a full disk, such as those that make
    /// room: they may take the reserve.
    ///
    /// # Errors
    /// Those of [`Log::append`].
    ///
    /// # Panics
    /// Those of [`Log::append`].
    pub fn append_from_reserve(
        &mut self,
        appends: &[Append],
    ) -> Result<Vec<StorageReply>, LogError> {
        self.append_as(appends, Urgency::Reserved)
    }

    fn append_as(
        &mut self,
        appends: &[Append],
        urgency: Urgency,
    ) -> Result<Vec<StorageReply>, LogError> {
        self.check_usable()?;
        let writes = || appends.iter().flat_map(|append| &append.writes);
        self.builder.start();
        for write in writes() {
            self.groups.get_or_insert_with(write.shard, GroupState::default).plan(write);
            self.builder.push(write);
        }
        if !self.builder.is_empty() {
            let result = self.write_batch(urgency);
            let segment = self.head_number();
            for write in writes() {
                let group = self.groups.get_or_insert_with(write.shard, GroupState::default);
                match result {
                    Ok(()) => group.write(write, segment),
                    Err(_) => group.forget_plan(),
                }
            }
            result?;
        }
        Ok(appends.iter().map(|append| appended(append, self.counters)).collect())
    }

    /// Writes an empty batch that confirms everything before it as durable, if no batch does that
    /// yet. To be called after [`IDLE_BATCH_AFTER`] without an append. Returns true if the
    /// confirmation was written; on a full disk it may have to wait.
    ///
    /// # Errors
    /// [`LogError`], and then the log writes nothing more. *The node must stop.*
    pub fn write_idle_batch(&mut self) -> Result<bool, LogError> {
        self.check_usable()?;
        if !self.owes_idle_batch {
            return Ok(false);
        }
        // The buffer may have grown to the size of the largest batch.
        self.builder = BatchBuilder::default();
        self.builder.start();
        match self.write_batch(Urgency::Internal) {
            Err(LogError::NoSpace { .. }) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// The bytes of all batches since the log began. All of them are durable.
    pub(crate) fn position(&self) -> u64 {
        self.offset
    }

    /// The switch for stamps, which are off at first.
    pub(crate) fn stamping(&self) -> Stamping {
        self.stamping.clone()
    }

    /// Counters since the log was opened.
    pub fn counters(&self) -> LogCounters {
        self.counters
    }

    /// Returns true if the log was damaged when it was opened, and so takes no writes.
    pub fn is_read_only(&self) -> bool {
        self.state == LogState::ReadOnly
    }

    /// Returns true if [`Log::write_idle_batch`] would write.
    pub fn owes_idle_batch(&self) -> bool {
        self.owes_idle_batch && self.state == LogState::Open
    }

    /// Disk usage of the log.
    pub fn usage(&self) -> LogUsage {
        let segments: u64 = self.segments.iter().map(|segment| segment.size).sum();
        let head = self.head.as_ref().map_or(0, |head| head.size);
        LogUsage {
            segment_count: self.segments.len() + usize::from(self.head.is_some()),
            spare_count: self.spares.len(),
            bytes: segments + head + self.spares.bytes(),
            ..self.usage
        }
    }

    /// Returns true if the reserve exists. Without it ordinary appends are refused, unless it can
    /// be claimed again.
    pub fn has_reserve(&self) -> bool {
        self.spares.len() > 0
    }

    /// The groups that need something of the oldest segment but one that is not being written:
    /// until their floors rise, the log only grows.
    pub fn groups_in_oldest_segment(&self) -> Vec<ShardId> {
        let Some(oldest) = self.segments.front() else { return Vec::new() };
        let pins =
            |(shard, group): (&ShardId, &GroupState)| group.needs(oldest.number).map(|_| *shard);
        self.groups.iter().filter_map(pins).collect()
    }

    fn check_usable(&self) -> Result<(), LogError> {
        match self.state {
            LogState::Open => Ok(()),
            LogState::Poisoned => Err(LogError::Poisoned),
            LogState::ReadOnly => Err(LogError::ReadOnly),
        }
    }

    /// Runs an action that changes the disk. After any failure except a full disk the log is
    /// closed.
    fn guarded<T>(
        &mut self,
        run: impl FnOnce(&mut Self) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        // Taken back only when everything went well.
        self.state = LogState::Poisoned;
        let result = run(self);
        if matches!(result, Ok(_) | Err(LogError::NoSpace { .. })) {
            self.state = LogState::Open;
        }
        result
    }

    /// Writes and syncs the batch in the builder.
    fn write_batch(&mut self, urgency: Urgency) -> Result<(), LogError> {
        self.guarded(|log| {
            log.settle_names()?;
            log.builder.wants_stamps = log.stamping.is_on();
            let size = log.check_size()?;
            if urgency == Urgency::Ordinary {
                log.hold_reserve()?;
            }
            log.claims_are_void = false;
            // No more often than there are spares: one that is removed may be claimed again.
            for _ in 0..log.spares.len() {
                match log.place_batch(size, urgency) {
                    Err(LogError::NoSpace { .. }) if log.finds_room_in_spares(urgency)? => {}
                    result => return result,
                }
            }
            log.place_batch(size, urgency)
        })?;
        self.owes_idle_batch = !self.builder.is_empty();
        Ok(())
    }

    fn place_batch(&mut self, size: u64, urgency: Urgency) -> Result<(), LogError> {
        if !self.fits(size, urgency) {
            self.begin_segment(size, urgency)?;
        }
        self.write_built()
    }

    fn check_size(&self) -> Result<u64, LogError> {
        let batch_bytes = self.builder.size_max();
        let record_bytes = self.builder.content_bytes_max();
        match batch_bytes > BATCH_BYTES_MAX || record_bytes > DECODED_BYTES_MAX {
            true => Err(LogError::TooLarge { batch_bytes, record_bytes }),
            false => Ok(batch_bytes as u64),
        }
    }

    fn write_built(&mut self) -> Result<(), LogError> {
        let head = self.head.as_mut().expect("a log that is open has a head");
        let file = FileId { incarnation: self.options.incarnation, segment: head.number };
        let bytes = self.builder.seal(&BatchInfo {
            file,
            position: head.position,
            offset: self.offset,
            durable: self.offset,
            life: self.life,
        });
        let size = bytes.len() as u64;
        // Without room it may be there in part or as a whole, on the disk or only in the page cache.
        // The next batch overwrites it from its header on, and is not taken for written before.
        let written = head
            .touch_ahead(size)
            .and_then(|()| head.file.write_at(head.position, bytes))
            .and_then(|()| head.file.sync_data());
        written.map_err(|error| self.of_claimed(error, size))?;
        let head = self.head.as_mut().expect("a log that is open has a head");
        head.position += size;
        self.note_batch(size);
        Ok(())
    }

    fn note_batch(&mut self, size: u64) {
        self.offset += size;
        self.counters.batch_count += 1;
        self.counters.sync_count += 1;
        self.counters.bytes_written += size;
    }
}

fn opening_error(error: LogError) -> RecoveryError {
    match error {
        LogError::NoSpace { needed } => RecoveryError::NoSpace { needed },
        LogError::Io(error) => error.into(),
        LogError::Damaged(damage) => damage.into(),
        LogError::Poisoned | LogError::ReadOnly | LogError::TooLarge { .. } => {
            io::Error::other(error).into()
        }
    }
}

fn appended(append: &Append, counters: LogCounters) -> StorageReply {
    let last = |write: &GroupWrite| -> Option<(ShardId, LogId)> {
        write.entries.last().map(|entry| (write.shard, entry.id))
    };
    StorageReply::Appended {
        id: append.id,
        written: append.writes.iter().filter_map(last).collect(),
        counters,
    }
}
