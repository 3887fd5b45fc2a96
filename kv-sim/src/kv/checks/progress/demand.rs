//! Counts the requests that one node gets and serves.

use std::collections::BTreeMap;

use kv_types::id::{RequestHandle, ShardId};
use kv_types::wire::{ClientReply, ClientRequest, Refusal};

/// Kinds of requests that can stall independently of each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Service {
    Timestamp,
    Read,
    Write,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) arrived: u64,
    pub(super) open: u64,
    /// Those with a reply other than "try again".
    pub(super) served: u64,
}

#[derive(Debug, Default)]
pub(in crate::kv) struct Demand {
    open: BTreeMap<RequestHandle, (ShardId, Service)>,
    pub(super) counts: BTreeMap<(ShardId, Service), Counts>,
}

impl Demand {
    pub(in crate::kv) fn on_request(&mut self, handle: RequestHandle, request: &ClientRequest) {
        let key: (ShardId, Service) = match *request {
            ClientRequest::Timestamp => (ShardId::META, Service::Timestamp),
            ClientRequest::Read { shard, .. }
            | ClientRequest::ReadAt { shard, .. }
            | ClientRequest::Run { shard, .. } => (shard, Service::Read),
            ClientRequest::Write { shard, .. } => (shard, Service::Write),
            _ => return,
        };
        self.open.insert(handle, key);
        let counts: &mut Counts = self.counts.entry(key).or_default();
        counts.arrived += 1;
        counts.open += 1;
    }

    pub(in crate::kv) fn on_reply(&mut self, handle: RequestHandle, reply: &ClientReply) {
        use Refusal::{NotLeader, NotReady, Overloaded};
        if let Some(counts) = self.open.remove(&handle).and_then(|key| self.counts.get_mut(&key)) {
            counts.open -= 1;
            let is_put_off =
                matches!(reply, ClientReply::Refused(NotLeader { .. } | NotReady | Overloaded));
            counts.served += u64::from(!is_put_off);
        }
    }
}
