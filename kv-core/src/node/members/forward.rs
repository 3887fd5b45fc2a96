//! Requests for the meta leader, sent on by other nodes.
//!
//! Only the meta leader opens sessions and changes the members. A client that cannot reach it asks
//! any other node, which sends the request on and passes the answer back. So a cut link between a
//! client and one node does not stop the client.
//!
//! - A request is sent on at most once. The node that gets it from another node carries it out, or
//!   refuses it and names the leader that it knows. So no request goes round in circles while
//!   leaders change.
//! - A request is sent on only to a leader that was heard from lately. Otherwise the client learns
//!   which node leads, and asks that node itself.
//! - The number of requests under way is limited, and so is the time for each. If a message between
//!   the nodes is lost, this node cannot know whether the request was carried out, and says so
//!   ([`Refusal::Unanswered`]).
//! - An answer counts only for the process that asked, and only from the node that was asked.
//!
//! **What this leaves out:** requests about keys, which go to the leader of the key's shard.
//! Sending them on would double the traffic of every client that does not know the leader.

use alloc::collections::BTreeMap;
use core::mem;
use core::time::Duration;

use kv_types::id::{NodeId, RequestHandle, ShardId};
use kv_types::time::Instant;
use kv_types::wire::{ClientReply, ForwardMessage, NodeRequest, PeerMessage, Refusal};

use crate::node::shared::Core;

/// Limit on the requests that a node has sent on and that are not answered: as many as one client
/// may have under way.
const FORWARDS_MAX: usize = 1_024;
/// The time to wait for an answer: twice as long as a client waits for one attempt.
const FORWARD_DEADLINE: Duration = Duration::from_secs(2);

/// A request that was sent on.
#[derive(Debug)]
struct Forward {
    handle: RequestHandle,
    to: NodeId,
    deadline: Instant,
}

/// All requests that were sent on and not answered yet.
///
/// - Numbers and deadlines grow together.
#[derive(Debug, Default)]
pub(crate) struct Forwards {
    last_number: u64,
    waiting: BTreeMap<u64, Forward>,
}

impl Forwards {
    /// The time at which the oldest request is given up.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.waiting.values().next().map(|forward| forward.deadline)
    }
}

impl Forwards {
    /// Sends a client's request to the meta leader.
    pub(crate) fn send_on(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        to: NodeId,
        request: NodeRequest,
    ) {
        if self.waiting.len() >= FORWARDS_MAX {
            return core.reply(handle, ClientReply::Refused(Refusal::Overloaded));
        }
        self.last_number += 1;
        let number = self.last_number;
        let deadline = core.now + FORWARD_DEADLINE;
        self.waiting.insert(number, Forward { handle, to, deadline });
        let message = ForwardMessage::Request { boot: core.rounds.boot, number, request };
        core.outbox.send(to, PeerMessage::Forward(message));
    }

    /// The node that a request was sent to passes the answer back.
    pub(crate) fn on_reply(
        &mut self,
        core: &mut Core,
        from: NodeId,
        (boot, number): (u64, u64),
        body: ClientReply,
    ) {
        let asked = self.waiting.get(&number);
        if boot == core.rounds.boot && asked.is_some_and(|forward| forward.to == from) {
            let forward = self.waiting.remove(&number).expect("it was just looked at");
            core.reply(forward.handle, body);
        }
    }

    /// Gives up the requests that were not answered in time.
    pub(crate) fn on_timeout(&mut self, core: &mut Core) {
        while let Some(entry) = self.waiting.first_entry()
            && entry.get().deadline <= core.now
        {
            let forward = entry.remove();
            give_up(core, &forward);
        }
    }

    /// Gives up all requests that were sent on, because no answer will reach this node.
    pub(crate) fn give_up_all(&mut self, core: &mut Core) {
        for forward in mem::take(&mut self.waiting).into_values() {
            give_up(core, &forward);
        }
    }
}

/// The meta leader, if it is another node that was heard from lately.
pub(crate) fn meta_leader_to_ask(core: &Core) -> Option<NodeId> {
    let meta = core.replicas.get(&ShardId::META);
    let leader = meta.and_then(|meta| meta.group.leader()).or(core.meta_leader)?;
    let heard_at = core.links.get(&leader)?.heard_at?;
    (core.now <= heard_at + core.config.timings.election_max).then_some(leader)
}

fn give_up(core: &mut Core, forward: &Forward) {
    let refusal = Refusal::Unanswered { node: forward.to };
    core.reply(forward.handle, ClientReply::Refused(refusal));
}
