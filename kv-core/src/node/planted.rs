//! Steps of planted bugs ([`mutants`](crate::mutants)); no product runs any of this.

use alloc::vec::Vec;

use super::Node;
use super::txn::deadlocks::Deadlocks;
use super::txn::steps::aborted;
use super::waiting::LeaderQuery;
use super::waiting::{Asker, Hold};
use crate::gossip::MemberState;
use crate::id::{NodeId, RequestHandle, RequestId, ShardId, Timestamp};
use crate::locks::Target;
use crate::machine::Query;
use crate::op::Page;
use crate::txn::{AbortReason, TxnId, TxnOutcome};
use crate::wire::{ClientReply, Refusal, TxnMessage, TxnReply};

/// `ScanLocksRowsOnly`: the locks on the rows of a page.
pub(super) fn locks_on_rows(page: &Page) -> Vec<Target> {
    page.rows.iter().map(|row| Target::Key(row.key.clone())).collect()
}

impl Deadlocks {
    /// `StaleWaitCounts`: takes every wait that was ever reported for one that lasts.
    pub(super) fn recall_waits(&mut self) {
        self.after.extend(&self.before);
        self.before.clone_from(&self.after);
    }
}

impl Node {
    /// Reads the newest versions at the time of this node's wall clock.
    pub(super) fn read_by_own_clock(
        &mut self,
        shard: ShardId,
        query: LeaderQuery,
    ) -> Result<(), Refusal> {
        if query.locked.is_some() || !matches!(query.subject, Query::Run(_)) {
            return self.check_issued(shard, query);
        }
        let own = Timestamp::at_millis(self.own_wall().as_millis() as u64);
        self.start_read(shard, LeaderQuery { at: Timestamp::MAX, ..query.timed(own.into()) })
    }

    /// `GossipDecidesPlacement`: removes a member that is down from the voters of all shards.
    pub(super) fn leave_out_if_down(&mut self, node: NodeId, state: MemberState) {
        if state == MemberState::Down {
            self.replicas.values_mut().for_each(|replica| replica.group.leave_out(node));
        }
    }

    /// `EverybodyGivesWay`: tells all but the first transaction of a cycle to give way.
    pub(super) fn tell_other_victims(&mut self, cycle: &[TxnId]) {
        for at in 1..cycle.len() {
            let mut cycle = cycle.to_vec();
            cycle.rotate_left(at);
            self.tell_victim(cycle);
        }
    }

    /// `FenceSkipped`: tells a participant of an abort that no entry decides.
    pub(super) fn deny_decision(&mut self, anchor: ShardId, participant: ShardId, txn: TxnId) {
        let outcome = TxnOutcome::Aborted;
        let news = TxnMessage::Finish { anchor, participant, txn, outcome };
        self.tell_shard(participant, news, true);
    }

    /// `OutcomeWithoutFence`: tells a client of an abort that no entry decides, unless the
    /// transaction is known to be committed.
    pub(super) fn deny_commit(
        &mut self,
        handle: RequestHandle,
        anchor: ShardId,
        txn: TxnId,
        request: RequestId,
    ) -> Result<(), Refusal> {
        if self.replicas[&anchor].locking.transactions.decided.contains_key(&txn) {
            return self.decide_to_abort(anchor, txn, request, handle, AbortReason::GivenUp);
        }
        self.reply(handle, aborted(AbortReason::GivenUp));
        Ok(())
    }

    /// `AbortsAlone`: aborts prepared transactions without a question to their anchors.
    pub(super) fn abort_alone(&mut self, shard: ShardId, txns: Vec<TxnId>) {
        for txn in txns {
            self.on_finish(None, (ShardId::META, shard), txn, TxnOutcome::Aborted);
        }
    }

    /// `PreparedBeforeApplied`: answers a preparation that was just proposed.
    pub(super) fn tell_prepared(&mut self, shard: ShardId, asker: RequestHandle) {
        let prepared = TxnReply::Prepared { min_commit: Timestamp::default() };
        self.answer_last(shard, asker.into(), prepared);
    }

    /// `DecisionBeforeApplied`: answers a decision that was just proposed.
    pub(super) fn tell_committed(&mut self, shard: ShardId, asker: Asker, commit_ts: Timestamp) {
        self.answer_last(shard, asker, TxnReply::Committed { commit_ts });
    }

    /// Answers the asker of the last entry that was proposed for a transaction.
    fn answer_last(&mut self, shard: ShardId, asker: Asker, reply: TxnReply) {
        let last = self.replicas.get_mut(&shard).and_then(|it| it.pending.last_entry());
        if let Some(mut last) = last
            && let Hold::Txn(_) = last.get().hold
            && last.get().asker == Some(asker)
        {
            last.get_mut().asker = None;
            self.reply(asker, ClientReply::Txn(reply));
        }
    }
}
