//! The time by which values expire: the clock part of timestamps.
//!
//! It never goes back, and is the same for all nodes. After an outage of the whole cluster it lags,
//! and catches up at one and a half times the speed of real time ([`oracle`](crate::oracle)). A
//! lifetime that begins meanwhile is stretched by what the clock part can gain during it. So it lasts
//! as long as was asked for, and a wrong wall clock adds at most a half.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::output::{ErrorKind, ValueError};
use crate::id::Timestamp;

/// The latest expiry, in milliseconds since 1970: the year 3084.
pub const EXPIRY_MAX: u64 = 1 << 45;
/// The least lag that counts. Less is the way from the oracle, or the deviation of good clocks.
const LAG_MS_MIN: u64 = 100;

/// The time at which an operation runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    /// A timestamp of the oracle. It also seeds random choices.
    pub at: Timestamp,
    /// The distance of its clock part behind the wall clock of the shard's leader.
    pub lag_ms: u64,
}

/// When a value expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expiry {
    /// A TTL in milliseconds, counted from the operation.
    After(u64),
    /// An absolute time, as Unix time in milliseconds.
    At(u64),
}

impl From<Timestamp> for Moment {
    fn from(at: Timestamp) -> Self {
        Self { at, lag_ms: 0 }
    }
}

impl Moment {
    /// The moment of a timestamp that has just arrived at a node with this wall clock.
    #[doc(hidden)]
    pub fn new(at: Timestamp, wall: Duration) -> Self {
        let lag_ms =
            u64::try_from(wall.as_millis()).unwrap_or(u64::MAX).saturating_sub(at.millis());
        Self { at, lag_ms: if lag_ms < LAG_MS_MIN { 0 } else { lag_ms } }
    }

    /// The first millisecond in which a value with this expiry is gone.
    pub(crate) fn resolve(self, expiry: Expiry) -> Result<u64, ValueError> {
        let end = match expiry {
            Expiry::At(end) => end,
            Expiry::After(ms) => {
                self.at.millis().saturating_add(ms).saturating_add(self.lag_ms.min(ms / 2))
            }
        };
        match end <= EXPIRY_MAX {
            true => Ok(end),
            false => Err(ErrorKind::OutOfRange.because("the expiry lies beyond the year 3084")),
        }
    }

    /// Returns whether a value with this end is gone.
    pub(super) fn has_reached(self, end: u64) -> bool {
        end <= self.at.millis()
    }

    /// The real milliseconds until an end; -1 if there is none.
    pub(super) fn left(self, end: Option<u64>) -> i64 {
        let left = end.map(|end| end.saturating_sub(self.at.millis()));
        left.map_or(-1, |left| (left - self.lag_ms.min(left / 3)).cast_signed())
    }
}

/// The earlier of two times, of which none means never.
pub(super) fn earlier(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).min()
}
