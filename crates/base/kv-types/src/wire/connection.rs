//! Limits for connections that deliver nothing, for drivers.
//!
//! TCP repeats lost data, but waits twice as long each time, up to two minutes. So a connection
//! that outlives a cut of the network stays silent for about as long again. The frames that wait in
//! it are of no use, because the core repeats messages that still matter. So a driver gives up a
//! connection when sent data stays undelivered for [`undelivered_max`]. It then begins an attempt
//! to connect every [`ATTEMPT_INTERVAL`] without ending the earlier ones, because each attempt
//! waits longer and longer as well.
//!
//! Only delivery counts, not an answer. So a slow node keeps its connections, and a node whose data
//! does not reach its peer notices this even if it still receives the peer's data.
//!
//! The production driver lets the operating system measure this; the simulator has connections of
//! its own that behave like TCP.

use core::time::Duration;

/// The longest time for which sent data may stay undelivered. It is long enough for three
/// repetitions by TCP, and short enough that a cut that ends just before costs no more than another
/// election.
pub const UNDELIVERED_MAX: Duration = Duration::from_secs(2);

/// Time from one attempt to connect to the next. The next attempt does not end the earlier ones, so
/// if answers take longer than this, the first attempt succeeds.
pub const ATTEMPT_INTERVAL: Duration = Duration::from_millis(250);

/// The time for which sent data may stay undelivered before the connection is given up; none if it
/// is never given up.
pub fn undelivered_max() -> Option<Duration> {
    (!planted!(SilentConnectionKept)).then_some(UNDELIVERED_MAX)
}

/// The bytes per second that a client can count on while many share a node.
const SHARED_RATE: usize = 32 * 1024;

/// The time for which a client waits longer for the answer to a request of this size than for that to a small
/// one. A copy of a large request only lengthens the queue in which the first one waits.
pub fn extra_time(request_bytes: usize) -> Duration {
    Duration::from_secs((request_bytes / SHARED_RATE) as u64)
}
