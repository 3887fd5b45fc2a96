//! Steps of planted bugs ([`mutants`](kv_types::mutants)); no product runs any of this.

use kv_types::id::{NodeId, RequestHandle, ShardId, Timestamp};
use kv_types::machine::Query;
use kv_types::wire::{ClientReply, Refusal, TxnReply};

use super::Core;
use super::waiting::{Hold, LeaderQuery, ReplyTo};
use crate::gossip::MemberState;

impl Core {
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
    pub(crate) fn leave_out_if_down(&mut self, node: NodeId, state: MemberState) {
        if state == MemberState::Down {
            self.replicas.values_mut().for_each(|replica| replica.group.leave_out(node));
        }
    }

    /// `PreparedBeforeApplied`: answers a preparation that was just proposed.
    pub(crate) fn tell_prepared(&mut self, shard: ShardId, reply_to: RequestHandle) {
        let prepared = TxnReply::Prepared { min_commit: Timestamp::default() };
        self.answer_last(shard, reply_to.into(), prepared);
    }

    /// `DecisionBeforeApplied`: answers a decision that was just proposed.
    pub(crate) fn tell_committed(
        &mut self,
        shard: ShardId,
        reply_to: ReplyTo,
        commit_ts: Timestamp,
    ) {
        self.answer_last(shard, reply_to, TxnReply::Committed { commit_ts });
    }

    /// Answers the requester of the last entry that was proposed for a transaction.
    fn answer_last(&mut self, shard: ShardId, reply_to: ReplyTo, reply: TxnReply) {
        let last = self.replicas.get_mut(&shard).and_then(|it| it.pending.last_entry());
        if let Some(mut last) = last
            && let Hold::Txn(_) = last.get().hold
            && last.get().reply_to == Some(reply_to)
        {
            last.get_mut().reply_to = None;
            self.reply(reply_to, ClientReply::Txn(reply));
        }
    }
}
