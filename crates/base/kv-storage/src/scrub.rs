//! The pace of the search for damage in all stored data.
//!
//! Every read verifies its bytes, but most of a store is not read for months. Unnoticed damage
//! gathers, until the last whole copy is damaged, too. So tables, their filters and indexes, the
//! manifest and the log are read in a circle, part by part, past all caches: [`Engine::scrub`] and
//! [`Log::scrub`]. Storage has no clock, so its driver decides when the next part is due, by
//! [`Scrubbed::pause`].
//!
//! A cycle takes half of the time within which everything must be read. That leaves room for a
//! store that grows, for restarts, and for a driver that is late.
//!
//! **What this leaves out:** the file `IDENTITY`, which is read at the start only; and the repair of the log, for which
//! the node gives up its data at a moment of its choice ([`StorageReply::Decayed`]).
//!
//! [`Engine::scrub`]: crate::engine::Engine::scrub
//! [`Log::scrub`]: crate::log::Log::scrub
//! [`StorageReply::Decayed`]: kv_types::storage::StorageReply::Decayed

use std::time::Duration;

/// Number of bytes read at once: few enough that no waiting request notices.
pub const SCRUB_BYTES: u64 = 128 * 1024;

/// The longest pause between two parts: a store that is small now may soon be large.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Number of cycles in the time within which everything must be read.
const CYCLES: u32 = 2;

/// A part that was read, and was whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// Size of the part; zero at the end of a cycle.
    pub bytes_read: u64,
    /// Size of everything that is read in a cycle.
    pub bytes_total: u64,
}

impl Scrubbed {
    /// Pause before the next part, if everything must be read within `period`.
    pub fn pause(self, period: Duration) -> Duration {
        let cycle = (period / CYCLES).as_nanos();
        let due = cycle * u128::from(self.bytes_read) / u128::from(self.bytes_total.max(1));
        let due = Duration::from_nanos(u64::try_from(due).unwrap_or(u64::MAX));
        match self.bytes_total {
            0 => PAUSE_MAX.min(period / CYCLES),
            _ => due.min(PAUSE_MAX),
        }
    }
}

/// Position in an endless row of cycles, in thousandths, when `now` has passed since a fixed moment
/// in the past. A restarted process continues there.
pub fn cycle_position(now: Duration, period: Duration) -> u64 {
    let cycle = (period / CYCLES).as_nanos().max(1);
    u64::try_from(now.as_nanos() % cycle * 1_000 / cycle).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    /// Duration of a cycle over a store of this size.
    fn cycle(bytes_total: u64) -> Duration {
        let parts = bytes_total / SCRUB_BYTES;
        let part = Scrubbed { bytes_read: SCRUB_BYTES, bytes_total };
        part.pause(7 * DAY) * u32::try_from(parts).unwrap()
    }

    #[test]
    fn everything_is_read_in_half_of_the_time_and_never_in_a_rush() {
        for gigabytes in [1, 100, 4_000] {
            let took = cycle(gigabytes << 30);
            assert!(took <= 7 * DAY / 2, "{gigabytes} GiB in {took:?}");
            assert!(gigabytes == 1 || took > 3 * DAY, "{gigabytes} GiB in {took:?}");
        }
        assert_eq!(Scrubbed::default().pause(7 * DAY), PAUSE_MAX);
        // A driver must not spin, whatever there is to read.
        let small = Scrubbed { bytes_read: 10, bytes_total: 10 };
        assert_eq!(small.pause(7 * DAY), PAUSE_MAX);
    }

    #[test]
    fn a_restart_goes_on_where_the_cycle_is() {
        assert_eq!(cycle_position(Duration::ZERO, 7 * DAY), 0);
        assert_eq!(cycle_position(7 * DAY / 4, 7 * DAY), 500);
        assert_eq!(cycle_position(7 * DAY / 2 + DAY, 7 * DAY), 285);
    }
}
