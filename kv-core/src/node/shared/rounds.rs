//! The rounds in which a node has its leaderships [confirmed](crate::node::contact::confirm).

use alloc::collections::VecDeque;

use kv_types::id::Round;
use kv_types::time::Instant;

/// The number of rounds whose start is remembered: as many as can be under way at a time. The
/// confirmation of an older round gives no lease.
const HISTORY_MAX: usize = 64;

/// The rounds of this process.
#[derive(Debug)]
pub(crate) struct Rounds {
    /// A random number that distinguishes the rounds of this process from those of earlier
    /// processes of the node.
    pub(crate) boot: u64,
    /// The last round that was begun.
    pub(crate) begun: Round,
    pub(crate) begun_at: Instant,
    /// The last rounds with the times at which they began, the oldest first; needed for leases.
    history: VecDeque<(Round, Instant)>,
    /// The time of the next heartbeat; none while the node leads nothing.
    pub(crate) heartbeat_at: Option<Instant>,
    /// The time at which to ask all peers, while reads wait for a round that has asked only some.
    pub(crate) widen_at: Option<Instant>,
}

impl Rounds {
    pub(crate) fn new(boot: u64) -> Self {
        Self {
            boot,
            begun: Round(0),
            begun_at: Instant::ZERO,
            history: VecDeque::new(),
            heartbeat_at: None,
            widen_at: None,
        }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.heartbeat_at.into_iter().chain(self.widen_at).min()
    }

    pub(crate) fn begin(&mut self, round: Round, now: Instant) {
        self.widen_at = None;
        (self.begun, self.begun_at) = (round, now);
        self.history.push_back((round, now));
        if self.history.len() > HISTORY_MAX {
            self.history.pop_front();
        }
    }

    /// The time at which `round` began, if that is not long ago.
    pub(crate) fn begun_at(&self, round: Round) -> Option<Instant> {
        let at = self.history.binary_search_by_key(&round, |(round, _)| *round).ok()?;
        Some(self.history[at].1)
    }
}
