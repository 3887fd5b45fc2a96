//! Requests of gates that a leader holds until it has news for them.

use alloc::vec::Vec;
use core::time::Duration;

use kv_types::id::RequestHandle;
use kv_types::meeting::Reply;
use kv_types::time::Instant;

/// The least time for which a request without an answer is held. With a tick it is below the time of an
/// attempt.
pub(crate) const HOLD: Duration = Duration::from_millis(400);
/// The silence after which a gate is forgotten.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(4);

/// Answers that are ready.
pub(crate) type Answers = Vec<(RequestHandle, Reply)>;

/// A request that waits for its answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Held {
    pub(crate) handle: RequestHandle,
    pub(crate) since: Instant,
}

/// Answers a request that has been held for long enough.
pub(crate) fn release_old(held: &mut Option<Held>, now: Instant, answers: &mut Answers) {
    answers.extend(held.take_if(|it| now >= it.since + HOLD).map(|it| (it.handle, Reply::Later)));
}
