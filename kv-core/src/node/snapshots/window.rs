//! The chunks of one snapshot that are on their way.
//!
//! With one chunk at a time, the round trip would limit a transfer. With too many, they would queue up in front of the
//! heartbeats and log entries that share the connection. So the window grows only while chunks do not wait.

use alloc::collections::VecDeque;
use core::time::Duration;

use kv_types::time::Instant;
use kv_types::wire::snapshot::SnapshotChunk;

/// The largest window: 4 MiB, or 200 MB/s at a round trip of 20 ms.
pub(super) const CHUNKS_MAX: usize = 16;
/// The queueing delay from which the window shrinks.
const QUEUED_MAX: Duration = Duration::from_millis(50);

#[derive(Debug)]
struct Sent {
    sequence: u64,
    chunk: SnapshotChunk,
    at: Instant,
    is_repeated: bool,
}

#[derive(Debug)]
pub(super) struct Window {
    /// Unacknowledged chunks, in order. The last chunk of the snapshot stays, to be repeated until it is installed.
    sent: VecDeque<Sent>,
    /// The number of the next chunk, and whether the store was asked for it.
    next: u64,
    is_reading: bool,
    size: usize,
    size_max: usize,
    fastest: Duration,
    /// Repetitions since the last acknowledgement.
    pub(super) resend_count: u32,
}

impl Window {
    /// It starts with one chunk, so that the receiver knows the snapshot before any other chunk arrives.
    pub(super) fn new(size_max: usize) -> Self {
        let fastest: Duration = Duration::MAX;
        Self {
            sent: VecDeque::new(),
            next: 0,
            is_reading: false,
            size: 1,
            size_max,
            fastest,
            resend_count: 0,
        }
    }

    /// The chunk to read from the store now, if there is room for one.
    pub(super) fn begin_read(&mut self) -> Option<u64> {
        let is_complete: bool = self.sent.back().is_some_and(|sent| sent.chunk.is_last);
        let is_due: bool = !self.is_reading && !is_complete && self.sent.len() < self.size;
        self.is_reading |= is_due;
        is_due.then_some(self.next)
    }

    /// The store has read a chunk. Returns whether to send it.
    pub(super) fn on_read(&mut self, now: Instant, sequence: u64, chunk: &SnapshotChunk) -> bool {
        let is_expected: bool = sequence == self.next;
        if is_expected {
            self.sent.push_back(Sent {
                sequence,
                chunk: chunk.clone(),
                at: now,
                is_repeated: false,
            });
            (self.next, self.is_reading) = (sequence + 1, false);
        }
        is_expected
    }

    /// The receiver has staged all chunks up to `sequence`.
    pub(super) fn on_staged(&mut self, now: Instant, sequence: u64) {
        let Some(staged) = self.sent.iter().find(|sent| sent.sequence == sequence) else { return };
        // The time of a repeated chunk is ambiguous (Karn's algorithm).
        if !staged.is_repeated {
            let taken: Duration = now.saturating_since(staged.at);
            self.fastest = self.fastest.min(taken);
            let size: usize =
                if taken < self.fastest + QUEUED_MAX { self.size + 1 } else { self.size - 1 };
            self.size = size.clamp(1, self.size_max);
        }
        self.resend_count = 0;
        self.sent.retain(|sent| sent.sequence > sequence || sent.chunk.is_last);
    }

    /// The oldest chunk, if it is overdue and must be sent again. The receiver keeps the later ones.
    pub(super) fn take_overdue(
        &mut self,
        now: Instant,
        patience: Duration,
    ) -> Option<(u64, SnapshotChunk)> {
        let oldest: &mut Sent = self.sent.front_mut().filter(|sent| now >= sent.at + patience)?;
        (oldest.at, oldest.is_repeated) = (now, true);
        self.resend_count += 1;
        self.size = self.size.div_ceil(2);
        Some((oldest.sequence, oldest.chunk.clone()))
    }
}
