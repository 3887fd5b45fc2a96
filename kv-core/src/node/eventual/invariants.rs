//! Checks of the counts by which eventual keyspaces bound their memory.

use super::Eventual;

impl Eventual {
    /// Panics if a promise of the types is broken.
    pub(crate) fn check_invariants(&self) {
        self.log.check_invariants();
        for peer in self.peers.values() {
            let bytes: usize = peer.flights.values().map(|flight| flight.bytes).sum();
            assert_eq!(peer.flight_bytes, bytes, "unanswered cells are counted");
            assert!(peer.batch.is_none(), "a batch leaves at the end of its step");
            peer.hints.check_invariants();
        }
    }
}
