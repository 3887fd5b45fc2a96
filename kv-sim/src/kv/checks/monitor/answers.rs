//! Reads and timestamps of one node, against the state of the cluster when they were asked for.
//!
//! A history shows a stale read only if its very key has changed. Here any later entry or term of
//! its shard does.

use std::collections::{BTreeMap, VecDeque};

use kv_core::node::{Node, ShardStatus};
use kv_types::id::{LogIndex, RequestHandle, ShardId, Term, Timestamp};
use kv_types::machine::Query;
use kv_types::storage::StorageRequest;
use kv_types::time::Instant;
use kv_types::wire::{ClientReply, ClientRequest, OracleMessage, PeerMessage};

use super::logs::Logs;
use super::rounds::Rounds;
use super::rule::Verdict;
use super::stores::Store;

/// Number of questions to the oracle that are remembered. Their answers may never come.
const QUESTIONS_MAX: usize = 16;

/// The least answers that open requests may get.
#[derive(Debug, Default)]
pub(super) struct Answers {
    requests: BTreeMap<RequestHandle, Least>,
    /// The node's questions to the oracle, by process and number, with the newest timestamp then.
    questions: VecDeque<((u64, u64), Timestamp)>,
}

#[derive(Debug)]
enum Least {
    /// For each shard that may be read, the last term with a leader and the last applied entry; and the node's time.
    Read(Vec<(ShardId, Term, LogIndex)>, Instant),
    Timestamp(Timestamp),
}

impl Answers {
    pub(super) fn on_request(
        &mut self,
        (now, handle): (Instant, RequestHandle),
        body: &ClientRequest,
        logs: &mut Logs,
    ) {
        let least: Least = match body {
            ClientRequest::Inspect { inspection, .. } if inspection.is_for_replica() => return,
            ClientRequest::Read { shard, .. }
            | ClientRequest::ReadAt { shard, .. }
            | ClientRequest::ScanAt { shard, .. }
            | ClientRequest::ListAt { shard, .. }
            | ClientRequest::Run { shard, .. }
            | ClientRequest::Inspect { shard, .. }
            | ClientRequest::Select { shard, .. } => {
                let log = logs.shards.of(*shard);
                Least::Read(vec![(*shard, log.term, log.applied.index)], now)
            }
            ClientRequest::ReadMany { .. } | ClientRequest::SelectMany { .. } => {
                let all =
                    logs.shards.iter().map(|(shard, log)| (shard, log.term, log.applied.index));
                Least::Read(all.collect(), now)
            }
            ClientRequest::Timestamp => Least::Timestamp(logs.newest),
            _ => return,
        };
        self.requests.insert(handle, least);
    }

    pub(super) fn on_store(
        &self,
        node: &Node,
        request: &StorageRequest,
        store: &mut Store,
        rounds: &Rounds,
    ) -> Verdict {
        let StorageRequest::Read(read) = request else { return Ok(()) };
        let Some(Least::Read(logs, arrived)) = self.requests.get(&read.handle) else {
            return Ok(());
        };
        let reads: Vec<(ShardId, LogIndex)> = match &read.query {
            Query::Gets(gets) => {
                gets.iter().flatten().map(|(shard, index, _)| (*shard, *index)).collect()
            }
            Query::Selects(_, shards) => shards.iter().flatten().copied().collect(),
            _ => vec![(read.shard, read.at_least)],
        };
        for (shard, at_least) in &reads {
            let Some((_, term, applied)) = logs.iter().find(|log| log.0 == *shard) else {
                continue;
            };
            let own: Term = store.replicas.of(*shard).written.term;
            require!(
                FreshAnswers,
                own >= *term && at_least >= applied,
                "reads {shard} at {at_least} in term {own}; before the request, {applied} was \
                 applied and term {term} had a leader"
            );
            let is_alone =
                |it: &ShardStatus| it.shard == *shard && it.configuration.all_voters().count() == 1;
            require!(
                FreshAnswers,
                rounds.cover(*arrived) || node.status().shards.iter().any(is_alone),
                "reads {shard} without a confirmation since the request, and without a lease"
            );
        }
        Ok(())
    }

    pub(super) fn on_reply(
        &mut self,
        handle: RequestHandle,
        body: &ClientReply,
        logs: &mut Logs,
    ) -> Verdict {
        match (self.requests.remove(&handle), body) {
            (Some(Least::Timestamp(before)), ClientReply::Timestamp(issued)) => {
                logs.on_issued(before, *issued)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn on_sent(&mut self, message: &PeerMessage, logs: &Logs) {
        // A repetition may get the answer to its first copy.
        if let PeerMessage::Oracle(OracleMessage::Request {
            boot, number, is_relayed: false, ..
        }) = *message
            && self.questions.front().is_none_or(|(last, _)| *last < (boot, number))
        {
            self.questions.truncate(QUESTIONS_MAX - 1);
            self.questions.push_front(((boot, number), logs.newest));
        }
    }

    pub(super) fn on_received(&self, message: &PeerMessage, logs: &mut Logs) -> Verdict {
        if let PeerMessage::Oracle(OracleMessage::Reply {
            boot, number, result: Ok(issued), ..
        }) = *message
            && let Some((_, before)) = self.questions.iter().find(|(id, _)| *id == (boot, number))
        {
            return logs.on_issued(*before, issued.first);
        }
        Ok(())
    }
}
