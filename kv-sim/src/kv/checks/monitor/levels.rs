//! The steps of a raise at one node, against what the other members have told it.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_core::node::Node;
use kv_core::tables::SortedMap;
use kv_types::id::{NodeId, RequestHandle, ShardId};
use kv_types::level::FormatLevel;
use kv_types::machine::Command;
use kv_types::storage::StorageRequest;
use kv_types::time::Instant;
use kv_types::wire::{
    AdminRequest, ClientReply, ClientRequest, LevelMessage, PeerMessage, Refusal,
};

use super::logs::Logs;
use super::rule::Verdict;

/// The age up to which the word of a member must count, and the one from which it must not.
const FRESH: Duration = Duration::from_millis(2_900);
const STALE: Duration = Duration::from_millis(3_100);

#[derive(Debug, Default)]
pub(super) struct Levels {
    /// The highest lock that the node has had, or was told to take.
    lock: FormatLevel,
    known: Known,
    /// The other members before and after the last step. A deposed leader may learn of a new one just after it locks.
    members: (Vec<NodeId>, Vec<NodeId>),
    /// The open requests for a raise, each with what was known at its arrival. More may come in the same step.
    raises: BTreeMap<RequestHandle, Known>,
}

/// The last level that each member has said it knows.
type Known = SortedMap<NodeId, (Instant, FormatLevel)>;

/// A member that has not said within a time that it knows a level.
fn unready(
    known: &Known,
    (now, mut members): (Instant, impl Iterator<Item = NodeId>),
    level: FormatLevel,
    time: Duration,
) -> Option<NodeId> {
    members.find(|other| {
        known.get(other).is_none_or(|(at, newest)| *at + time < now || *newest < level)
    })
}

fn others(node: &Node) -> impl Iterator<Item = NodeId> {
    let members = node.map().into_iter().flat_map(|map| &map.members);
    members.map(|member| member.id).filter(|id| *id != node.identity().node)
}

impl Levels {
    pub(super) fn new(lock: FormatLevel) -> Self {
        Self { lock, ..Self::default() }
    }

    pub(super) fn after_step(&mut self, node: &Node) {
        let (before, after) = &mut self.members;
        std::mem::swap(before, after);
        after.clear();
        after.extend(others(node));
    }

    pub(super) fn on_request(&mut self, handle: RequestHandle, body: &ClientRequest) {
        if matches!(body, ClientRequest::Admin(AdminRequest::Upgrade)) {
            self.raises.insert(handle, self.known.clone());
        }
    }

    pub(super) fn on_received(&mut self, now: Instant, from: NodeId, message: &PeerMessage) {
        match message {
            PeerMessage::Level(LevelMessage::Cluster { lock, .. }) => {
                self.lock = self.lock.max(*lock)
            }
            PeerMessage::Level(LevelMessage::Member(it)) => {
                _ = self.known.insert(from, (now, it.newest))
            }
            _ => {}
        }
    }

    /// A lock closes the way back, so all must be able to go on. An entry needs the locks of all.
    pub(super) fn on_store(
        &mut self,
        (now, node): (Instant, &Node),
        request: &StorageRequest,
        logs: &Logs,
    ) -> Verdict {
        match request {
            StorageRequest::StoreIdentity(identity) if identity.lock > self.lock => {
                self.lock = identity.lock;
                let members = others(node).filter(|member| self.members.0.contains(member));
                let unready: Option<NodeId> =
                    unready(&self.known, (now, members), identity.lock, STALE);
                require!(
                    Levels,
                    unready.is_none(),
                    "starts finalizing the upgrade to {}, for which {unready:?} is not ready",
                    identity.lock
                );
            }
            StorageRequest::Append(append) => {
                for entry in append
                    .writes
                    .iter()
                    .filter(|it| it.shard == ShardId::META)
                    .flat_map(|it| &it.entries)
                {
                    if let Ok(Command::Level(level)) = Command::decode(&entry.payload) {
                        let open: Option<NodeId> = others(node)
                            .chain([node.identity().node])
                            .find(|it| logs.is_open(*it, level));
                        require!(
                            Levels,
                            open.is_none(),
                            "proposes the upgrade to {level}, for which {open:?} is not locked"
                        );
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn on_reply(
        &mut self,
        (now, node): (Instant, &Node),
        handle: RequestHandle,
        body: &ClientReply,
    ) -> Verdict {
        let Some(known) = self.raises.remove(&handle) else { return Ok(()) };
        // A node that does not lead passes on the leader's answer.
        let leads = || {
            node.status()
                .shards
                .iter()
                .any(|it| it.shard == ShardId::META && it.leader == Some(node.identity().node))
        };
        if matches!(body, ClientReply::Refused(Refusal::Other { code: Refusal::UNKNOWN_LEVEL, .. }))
            && leads()
        {
            require!(
                Levels,
                unready(&known, (now, others(node)), FormatLevel::NEWEST, FRESH).is_some(),
                "refuses to finalize an upgrade that all nodes are ready for"
            );
        }
        Ok(())
    }
}
