//! The work on the log.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::thread;
use std::time::{Duration, Instant};

use kv_storage::log::{IDLE_BATCH_AFTER, LogError};
use kv_storage::scrub::SCRUB_BYTES;
use kv_storage::writer::LogWriter;
use kv_types::id::{LogId, ShardId};
use kv_types::storage::{Append, StorageReply, WRITE_BYTES_MAX};

use super::pace::Pace;
use super::shared::{Gauge, Part};
use super::{Replies, SPACE_INTERVAL, answer, stop};
use crate::error::chain;

/// A sync that the executor may wait for: handing it over and back costs about a fifth as much.
const QUICK: Duration = Duration::from_micros(400);

/// Bytes written after which the free space is checked before its time.
const UNCHECKED_BYTES_MAX: usize = 1 << 20;

/// Work for the log.
#[derive(Debug)]
pub(super) enum LogWork {
    /// Appends that share a sync.
    Append(Vec<Append>),
    Release(ShardId, LogId),
}

/// The log, and what goes with it.
#[derive(Debug)]
pub(super) struct LogPart {
    log: LogWriter,
    pace: Pace,
    replies: Replies,
    gauge: Gauge,
    written_at: Instant,
    /// The time of the next check of the free space, and the bytes written since the last one.
    space_check: (Instant, usize),
}

impl Part for LogPart {
    type Work = LogWork;

    /// Ends the thread if a write finds no room and no receiver waits for its answer.
    fn turn(&mut self, work: Vec<LogWork>) -> Option<Duration> {
        // All appends in a row share one sync, and so do all releases in a row.
        let (mut batch, mut bytes, mut floors) = (Vec::new(), 0, BTreeMap::new());
        let mut work = work.into_iter().peekable();
        while let Some(next) = work.next() {
            match next {
                LogWork::Append(appends) => {
                    bytes += size(&appends);
                    batch.extend(appends);
                    if bytes >= WRITE_BYTES_MAX || !matches!(work.peek(), Some(LogWork::Append(_)))
                    {
                        self.append(&std::mem::take(&mut batch)).continue_value()?;
                        bytes = 0;
                    }
                }
                LogWork::Release(shard, floor) => {
                    floors.insert(shard, floor);
                    if !matches!(work.peek(), Some(LogWork::Release(..))) {
                        let reply = self.log.release(&std::mem::take(&mut floors));
                        self.reply(
                            reply.unwrap_or_else(|error| stop(&error)).into_iter().collect(),
                        );
                        self.look_at_space();
                    }
                }
            }
        }
        let now = Instant::now();
        let busy_for = (self.written_at + IDLE_BATCH_AFTER).checked_duration_since(now);
        if busy_for.is_none() {
            self.log.write_idle_batch().unwrap_or_else(|error| stop(&error));
        }
        if now >= self.space_check.0 {
            self.look_at_space();
        }
        self.scrub();
        Some(busy_for.unwrap_or(SPACE_INTERVAL))
    }
}

fn size(appends: &[Append]) -> usize {
    appends.iter().map(Append::size).sum()
}

impl LogPart {
    /// A log whose answers go to `replies`.
    pub(super) fn new(log: LogWriter, pace: Pace, replies: Replies) -> Self {
        let now = Instant::now();
        Self { log, pace, replies, gauge: Gauge::default(), written_at: now, space_check: (now, 0) }
    }

    /// Writes on the caller's thread if that promises to be quick. Returns whether it did.
    pub(super) fn try_in_place(&mut self, work: &[LogWork]) -> bool {
        let [LogWork::Append(batch)] = work else { return false };
        // Of a log that has been idle nothing is known, and its thread must wake for the next idle batch.
        let is_quick = self.gauge.is_quick() && self.log.owes_idle_batch() && !self.log.is_full();
        is_quick && size(batch) <= super::IN_PLACE_BYTES_MAX && self.write(batch).is_ok()
    }

    /// Writes and syncs, unless there is no room.
    fn write(&mut self, batch: &[Append]) -> Result<(), LogError> {
        let began = Instant::now();
        let result = self.log.append(batch);
        self.reply(
            result.map_err(|error| if error.is_retryable() { error } else { stop(&error) })?,
        );
        self.written_at = Instant::now();
        self.gauge.note(began, self.written_at, QUICK);
        self.space_check.1 += size(batch);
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

    /// Writes the appends that have gathered, as soon as there is room. Breaks if no receiver waits
    /// for the answers: the appends were never confirmed as durable, and nothing may be written
    /// behind them.
    fn append(&mut self, batch: &[Append]) -> ControlFlow<()> {
        let mut is_waiting = false;
        while let Err(error) = self.write(batch) {
            if self.replies.is_closed() {
                return ControlFlow::Break(());
            }
            // The wait can be long, and is reported once.
            if !std::mem::replace(&mut is_waiting, true) {
                tracing::warn!("{}; waiting for disk space", chain(&error));
            }
            self.look_at_space();
            thread::sleep(SPACE_INTERVAL);
        }
        ControlFlow::Continue(())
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
