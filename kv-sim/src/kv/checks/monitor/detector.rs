//! The polls of the detector of deadlocks, and the reports of one node.
//!
//! A cycle that is read from a single round of reports is nearly always real, so no history shows that mistake.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kv_types::id::{NodeId, RequestHandle};
use kv_types::time::Instant;
use kv_types::txn::TxnId;
use kv_types::wire::{ClientRequest, PeerMessage, TxnMessage, Wait};

use super::rule::Verdict;

/// The time for which the detector waits for an answer, and that for which a polled node leaves the asking to it.
const PATIENCE: Duration = Duration::from_millis(300);
const POLLED: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Detector {
    /// The last poll, with its time and the nodes that have not answered.
    poll: (u64, Instant, BTreeSet<NodeId>),
    /// The polls that were sent. Their numbers have gaps, because a poll of this node alone is in no message.
    poll_count: u64,
    /// The polls in answer to which other nodes have named each waiter and holder.
    reports: BTreeMap<(TxnId, TxnId), BTreeSet<u64>>,
    /// The last answer of this node, if it had waits.
    answered_at: Option<Instant>,
    /// The waits that it has sent last.
    answer: Vec<Wait>,
    /// The open steps at this node, and the count of polls at which each transaction's last one ended.
    steps: BTreeMap<RequestHandle, TxnId>,
    stepped: BTreeMap<TxnId, u64>,
}

impl Detector {
    pub(super) fn on_request(&mut self, handle: RequestHandle, body: &ClientRequest) {
        if let ClientRequest::TxnWith(step) = body {
            self.steps.insert(handle, step.txn);
        }
    }

    pub(super) fn on_reply(&mut self, handle: RequestHandle) {
        self.stepped.extend(self.steps.remove(&handle).map(|txn| (txn, self.poll_count)));
    }

    /// Returns true if a transaction may have waited on this node's own shards during the last polls. Those waits are
    /// in no message, and a scan can wait for one holder here and elsewhere.
    fn may_wait_here(&self, txn: TxnId) -> bool {
        self.steps.values().any(|open| *open == txn)
            || self.stepped.get(&txn).is_some_and(|count| count + 2 >= self.poll_count)
    }

    pub(super) fn on_received(&mut self, from: NodeId, message: &PeerMessage) {
        if let PeerMessage::Txn(TxnMessage::Waits { poll, waits }) = message {
            self.poll.2.retain(|node| (*node, *poll) != (from, self.poll.0));
            for wait in waits {
                // An unsolicited report answers no poll.
                let polls = self.reports.entry((wait.waiter, wait.holder)).or_default();
                polls.extend((*poll > 0).then_some(*poll));
            }
        }
    }

    /// The node has lost or got the leadership of the meta group.
    pub(super) fn on_role(&mut self) {
        *self = Self {
            answered_at: self.answered_at,
            steps: std::mem::take(&mut self.steps),
            ..Self::default()
        };
    }

    pub(super) fn on_sent(&mut self, now: Instant, to: NodeId, message: &PeerMessage) -> Verdict {
        match message {
            PeerMessage::Txn(TxnMessage::Poll { poll }) if *poll != self.poll.0 => {
                self.poll_count += 1;
                let (last, at, unanswered) =
                    std::mem::replace(&mut self.poll, (*poll, now, [to].into()));
                let is_early: bool =
                    *poll == last + 1 && now < at + PATIENCE && !unanswered.is_empty();
                require!(
                    Transactions,
                    !is_early,
                    "begins poll {poll} without the answers of {unanswered:?}"
                );
            }
            PeerMessage::Txn(TxnMessage::Poll { .. }) if now == self.poll.1 => {
                _ = self.poll.2.insert(to)
            }
            PeerMessage::Txn(TxnMessage::Waits { poll: 0, waits }) => {
                let is_new: bool = *waits != std::mem::replace(&mut self.answer, waits.clone());
                let is_polled: bool =
                    self.answered_at.is_some_and(|at| at < now && now < at + POLLED);
                require!(
                    Transactions,
                    !is_polled || is_new,
                    "repeats its lock waits by itself during a deadlock poll"
                );
            }
            PeerMessage::Txn(TxnMessage::Waits { waits, .. }) => {
                self.answered_at = (!waits.is_empty()).then_some(now);
                self.answer.clone_from(waits);
            }
            PeerMessage::Txn(TxnMessage::Deadlock { cycle }) => {
                let edges = cycle.iter().copied().zip(cycle.iter().copied().cycle().skip(1));
                let once = edges
                    .filter(|(waiter, _)| !self.may_wait_here(*waiter))
                    .find(|edge| self.reports.get(edge).is_some_and(|polls| polls.len() < 2));
                require!(
                    Transactions,
                    once.is_none(),
                    "treats {once:?} as a lasting wait after only one poll"
                );
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kv_types::id::{SessionId, Timestamp};

    use super::*;

    /// Returns whether a cycle passes that another node has named once, and whose victim had a step here before these
    /// polls.
    fn passes_after(polls: &[u64]) -> bool {
        let session = SessionId { opened_ts: Timestamp(1), nonce: 1 };
        let [victim, holder]: [TxnId; 2] = [1, 2].map(|number| TxnId { session, number });
        let mut detector = Detector::default();
        detector.reports.insert((victim, holder), [0].into());
        detector.steps.insert(RequestHandle(1), victim);
        detector.on_reply(RequestHandle(1));
        let mut now = Instant::ZERO;
        let mut send = |message: TxnMessage| {
            now = now + PATIENCE;
            detector.on_sent(now, NodeId(2), &PeerMessage::Txn(message)).is_ok()
        };
        assert!(polls.iter().all(|&poll| send(TxnMessage::Poll { poll })));
        send(TxnMessage::Deadlock { cycle: vec![victim, holder] })
    }

    #[test]
    fn a_wait_at_the_detector_counts_for_two_polls_whatever_their_numbers() {
        assert!(passes_after(&[1, 2]) && passes_after(&[446, 447]));
        assert!(!passes_after(&[1, 2, 3]) && !passes_after(&[446, 447, 448]));
    }
}
