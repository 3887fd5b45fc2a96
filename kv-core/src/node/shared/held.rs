//! Requests of gates that a leader holds until it has news for them.

use alloc::vec::Vec;
use core::time::Duration;

use crate::id::RequestHandle;
use crate::meeting::Reply;
use crate::time::Instant;

/// The least time for which a request without an answer is held. With a tick it is below the time of an
/// attempt.
const HOLD: Duration = Duration::from_millis(400);
/// The silence after which a gate is forgotten.
pub(in crate::node) const SILENCE_MAX: Duration = Duration::from_secs(4);

/// Answers that are ready.
pub(in crate::node) type Answers = Vec<(RequestHandle, Reply)>;

/// A request that waits for its answer.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct Held {
    pub(in crate::node) handle: RequestHandle,
    pub(in crate::node) since: Instant,
}

/// Answers a request that has been held for long enough.
pub(in crate::node) fn release_old(held: &mut Option<Held>, now: Instant, answers: &mut Answers) {
    answers.extend(held.take_if(|it| now >= it.since + HOLD).map(|it| (it.handle, Reply::Later)));
}
