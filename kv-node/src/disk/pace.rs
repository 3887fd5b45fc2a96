//! The pace at which a thread of the disk reads its data to find damage.

use std::time::{Duration, Instant, SystemTime};

use kv_storage::scrub::{self, Scrubbed};
use kv_types::storage::{StorageDamage, StorageReply};

/// Waiting time when no part is due.
const FOR_EVER: Duration = Duration::from_hours(24);

/// The pace of one thread.
///
/// - The search ends at the first damage in the WAL, because after that all data in the directory are given up.
#[derive(Debug)]
pub(super) struct Pace {
    /// Time within which everything must be read once.
    period: Duration,
    /// Time at which the next part is due; none after damage.
    next_at: Option<Instant>,
}

impl Pace {
    pub(super) fn new(period: Duration) -> Self {
        Self { period, next_at: Some(Instant::now() + Scrubbed::default().pause(period)) }
    }

    /// Position in the current cycle, in thousandths, as if one process had run all the time.
    pub(super) fn position(&self) -> u64 {
        // A wrong clock only makes the search begin elsewhere.
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        scrub::cycle_position(now, self.period)
    }

    /// Time until the next part is due.
    pub(super) fn patience(&self) -> Duration {
        let left = |at: Instant| at.saturating_duration_since(Instant::now());
        self.next_at.map_or(FOR_EVER, left)
    }

    /// Records the result of the part that was due. Returns a message for the node if there is one.
    pub(super) fn note(&mut self, result: Result<Scrubbed, StorageDamage>) -> Option<StorageReply> {
        match result {
            Ok(scrubbed) => {
                self.next_at = Some(Instant::now() + scrubbed.pause(self.period));
                None
            }
            Err(damage) => {
                self.next_at = None;
                tracing::error!(
                    "{damage}; found by the background scrub, and no request is affected yet. The node \
                     keeps running, and rebuilds its data from the other nodes once they have a quorum \
                     without it. Check the drive"
                );
                Some(StorageReply::Decayed(damage))
            }
        }
    }
}
