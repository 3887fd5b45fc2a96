//! The replicated bound of timestamps.
//!
//! The leader of the meta group issues timestamps only up to a bound, which entries of its log raise.
//! The clock part of timestamps follows the wall clock at a bounded speed. `kv_core::oracle` has the
//! protocol and the reasons.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::Timestamp;

/// The most by which a raise takes the bound ahead of the clock part.
pub const AHEAD: Duration = Duration::from_secs(3);
/// The most timestamps that one request may ask for.
pub const COUNT_MAX: u32 = 65_536;

/// The highest reading of a clock that is accepted, in milliseconds since 1970: the year 3084.
/// Beyond it timestamps would run out.
#[doc(hidden)]
pub const UNIX_MS_MAX: u64 = 1 << 45;

/// An entry of the meta group that raises the bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Raise {
    /// The clock part of the bound that the proposer wants, in milliseconds since 1970.
    pub unix_ms: u64,
    /// The most milliseconds by which the bound may move, unless this is the first raise.
    pub advance_max_ms: u64,
}

impl Raise {
    /// The raise that a leader proposes if its clock part shows `unix_ms`, and the last raise was
    /// `elapsed` ago.
    pub fn new(unix_ms: u64, elapsed: Duration) -> Self {
        let advance_max_ms = u64::try_from(2 * elapsed.as_millis()).unwrap_or(u64::MAX);
        Self { unix_ms: unix_ms.saturating_add(millis(AHEAD)), advance_max_ms }
    }

    /// The bound after the entry. It always grows, by at least one millisecond.
    pub fn apply(self, before: Timestamp) -> Timestamp {
        let unix_ms = self.unix_ms.min(UNIX_MS_MAX);
        if before == Timestamp(0) {
            return Timestamp::at_millis(unix_ms.max(1));
        }
        let highest = before.millis().saturating_add(self.advance_max_ms);
        let lowest = before.millis().saturating_add(1);
        Timestamp::at_millis(unix_ms.min(highest).max(lowest))
    }
}

/// The whole milliseconds of a duration, as far as they fit.
#[doc(hidden)]
#[inline]
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
