//! The work on the log.

use std::time::{Duration, Instant};

use kv_storage::log::{IDLE_BATCH_AFTER, LogError};
use kv_storage::scheduler::{LogQueue, LogWrite};
use kv_storage::scrub::SCRUB_BYTES;
use kv_storage::writer::LogWriter;
use kv_types::storage::StorageReply;

use super::pace::Pace;
use super::shared::{Gauge, Part};
use super::{Replies, SPACE_INTERVAL, answer, stop};
use crate::error::chain;

/// A sync that the executor may wait for: handing it over and back costs about a fifth as much.
const QUICK: Duration = Duration::from_micros(400);

/// Bytes written after which the free space is checked before its time.
const UNCHECKED_BYTES_MAX: usize = 1 << 20;

/// The log, and what goes with it.
#[derive(Debug)]
pub(super) struct LogPart {
    log: LogWriter,
    queue: LogQueue,
    /// The time of the next attempt, while the first write of the queue finds no room.
    retry_at: Option<Instant>,
    pace: Pace,
    replies: Replies,
    gauge: Gauge,
    written_at: Instant,
    /// The time of the next check of the free space, and the bytes written since the last one.
    space_check: (Instant, usize),
}

impl Part for LogPart {
    type Work = LogWrite;

    fn turn(&mut self, work: Vec<LogWrite>) -> Duration {
        work.into_iter().for_each(|write| self.queue.extend(write));
        while self.retry_at.is_none_or(|at| at <= Instant::now())
            && let Some(write) = self.queue.take()
        {
            self.carry_out(write);
        }
        let now = Instant::now();
        let busy_for = (self.written_at + IDLE_BATCH_AFTER).checked_duration_since(now);
        if busy_for.is_none() && self.queue.is_empty() {
            self.log.write_idle_batch().unwrap_or_else(|error| stop(&error));
        }
        if now >= self.space_check.0 {
            self.look_at_space();
        }
        self.scrub();
        busy_for.unwrap_or(SPACE_INTERVAL)
    }
}

impl LogPart {
    /// A log whose answers go to `replies`.
    pub(super) fn new(log: LogWriter, pace: Pace, replies: Replies) -> Self {
        let now = Instant::now();
        let (queue, retry_at) = (LogQueue::default(), None);
        Self {
            log,
            queue,
            retry_at,
            pace,
            replies,
            gauge: Gauge::default(),
            written_at: now,
            space_check: (now, 0),
        }
    }

    /// Writes on the caller's thread if that promises to be quick. Returns whether it did.
    pub(super) fn try_in_place(&mut self, write: &LogWrite) -> bool {
        // Of a log that has been idle nothing is known, and its thread must wake for the next idle batch.
        let is_quick = self.gauge.is_quick() && self.log.owes_idle_batch() && !self.log.is_full();
        let is_small = write.releases.is_empty() && write.bytes <= super::IN_PLACE_BYTES_MAX;
        is_quick && is_small && self.queue.is_empty() && self.append(write).is_ok()
    }

    fn carry_out(&mut self, write: LogWrite) {
        let appended = if write.appends.is_empty() { Ok(()) } else { self.append(&write) };
        let has_failed: bool = appended.is_err();
        let releases = match appended {
            Ok(()) => write.releases,
            Err(error) => {
                // The wait can be long, and is reported once.
                if self.retry_at.is_none() {
                    tracing::warn!("{}; waiting for disk space", chain(&error));
                }
                self.queue.put_back(write)
            }
        };
        self.retry_at = has_failed.then(|| Instant::now() + SPACE_INTERVAL);
        if !releases.is_empty() {
            let damage = self.log.release(&releases).unwrap_or_else(|error| stop(&error));
            self.reply(damage.into_iter().collect());
        }
        if has_failed || !releases.is_empty() {
            self.look_at_space();
        }
    }

    /// Writes and syncs, unless there is no room.
    fn append(&mut self, write: &LogWrite) -> Result<(), LogError> {
        let began = Instant::now();
        let result = self.log.append(&write.appends);
        self.reply(
            result.map_err(|error| if error.is_retryable() { error } else { stop(&error) })?,
        );
        self.written_at = Instant::now();
        self.gauge.note(began, self.written_at, QUICK);
        self.space_check.1 += write.bytes;
        if self.space_check.1 > UNCHECKED_BYTES_MAX || self.log.is_full() {
            self.look_at_space();
        }
        Ok(())
    }

    /// Reads the next part of the log for damage, if the part is due.
    fn scrub(&mut self) {
        if self.pace.patience().is_zero() {
            let result = self.log.scrub(SCRUB_BYTES);
            let reply = self.pace.note(result);
            self.reply(reply.into_iter().collect());
        }
    }

    fn look_at_space(&mut self) {
        self.space_check = (Instant::now() + SPACE_INTERVAL, 0);
        match self.log.look_at_space() {
            Ok(replies) => self.reply(replies),
            Err(error) => stop(&error),
        }
    }

    fn reply(&self, replies: Vec<StorageReply>) {
        answer(&self.replies, replies);
    }
}
