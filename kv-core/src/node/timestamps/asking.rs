//! Requests for timestamps, and the work that waits for them.
//!
//! Every write is *registered* at the leader of its shard, gets a commit timestamp, and is
//! proposed. One request to the oracle covers everything that the node's shards have registered
//! before; later work goes with the next request.
//!
//! # Rules
//!
//! - A timestamp serves only work that was registered before the request was sent. So it is above
//!   the timestamps of all writes that were answered before the work arrived.
//! - A few requests are under way at a time. A request is abandoned if it is not answered for some
//!   time, or if a later one is answered first. All its work is then requested again, and a late
//!   answer is dropped. So a shard's writes are proposed in the order of their timestamps.
//! - A leader uses only timestamps that it requested in its own term, after it had applied the
//!   no-op of that term. So they are above the timestamps of all entries that earlier leaders
//!   proposed.
//!
//! # Receivers of a request
//!
//! A request goes to the leader of the meta group. If no answer comes soon, the node sends the same
//! request again and again, to the leader and to all other nodes, which pass it on. So a cut link
//! between two nodes stops neither of them, and a repaired link is used at once. The first answer
//! counts, whichever way it comes. The time until a request is abandoned grows with the time that
//! the last answer took, and doubles with every failure. With a fixed time all requests would be
//! abandoned in a slow network.
//!
//! # Readers
//!
//! Some work needs a timestamp and writes nothing: clients that are going to read at a timestamp,
//! reads at a timestamp that may not have been issued
//! ([`at_leader`](crate::node::reads::at_leader)), and questions for a safe time
//! ([`safe_time`](crate::node::reads::safe_time)). One timestamp serves all of these that came
//! before the request was sent.

use alloc::vec::Vec;
use core::mem;

use kv_types::id::{NodeId, ShardId, Timestamp};
use kv_types::wire::{Elsewhere, Issued, OracleMessage, PeerMessage, Receipt};

use super::oracle::Oracle;
use crate::node::shared::Core;
use crate::node::shared::stamps::{Asked, OUT_MAX};
use crate::oracle::REQUEST_MAX;

/// Requests timestamps for all registered work, unless enough requests are under way.
pub(crate) fn ask(core: &mut Core, oracle: &mut Oracle) {
    if core.stamps.asked.len() >= OUT_MAX
        || core.stamps.readers.is_empty() && core.stamps.waiting.is_empty()
    {
        return;
    }
    let mut shards = Vec::new();
    // Readers change nothing, so all of them share one timestamp. Each write needs its own.
    let mut count = u32::from(!core.stamps.readers.is_empty());
    for shard in &core.stamps.waiting {
        // Before a leader knows its past, a timestamp could lie below those of earlier leaders.
        let replica = core.replicas.get(shard).filter(|replica| replica.knows_its_past());
        let Some(replica) = replica else { continue };
        let unasked = replica.unstamped.len() - core.stamps.asked_for(*shard, replica.group.term());
        let wanted = u32::try_from(unasked).unwrap_or(REQUEST_MAX);
        let wanted = wanted.min(REQUEST_MAX - count);
        count += wanted;
        if wanted > 0 {
            shards.push((*shard, replica.group.term(), wanted));
        }
    }
    if count == 0 {
        return;
    }
    // A shard with more work than one request may cover goes on waiting for the next one.
    for (shard, term, wanted) in &shards {
        let asked = core.stamps.asked_for(*shard, *term) + *wanted as usize;
        if core.replicas[shard].unstamped.len() == asked {
            core.stamps.waiting.remove(shard);
        }
    }
    core.stamps.last_number += 1;
    let number = core.stamps.last_number;
    // While the meta leader answers directly, the request goes to it alone. Otherwise it goes
    // to all nodes, which pass it on, so that a cut link or an unknown leader costs no time.
    let is_usual = core.stamps.failure_count == 0 && !core.stamps.is_roundabout;
    let leader = core.meta_leader().filter(|_| is_usual);
    let (since, is_repeated) = (core.now, leader.is_none() && !core.is_meta_leader());
    // A request is repeated early but abandoned late, because all its work must then be
    // requested again.
    let repeat_at = since + core.stamps.usual_patience();
    let until = repeat_at + core.stamps.patience().max(core.config.timings.election_max / 2);
    let readers = mem::take(&mut core.stamps.readers);
    let asked = Asked { number, shards, readers, count, since, is_repeated, repeat_at, until };
    core.stamps.asked.push_back(asked);
    send(core, oracle, number, count, leader);
}

/// Sends a request to the node `to`, or to all nodes.
fn send(core: &mut Core, oracle: &mut Oracle, number: u64, count: u32, to: Option<NodeId>) {
    if core.is_meta_leader() {
        return oracle.on_own_request(core, number, count);
    }
    let meta = core.replicas.get(&ShardId::META).map(|meta| &meta.group);
    let followed = meta.filter(|meta| !meta.is_suspect());
    let followed = followed.and_then(|meta| Some((meta.leader()?, meta.term())));
    let (asker, boot, is_relayed) = (core.config.id, core.rounds.boot, false);
    let all = core.links.keys().copied().filter(|node| to.is_none_or(|to| to == *node));
    let count_in = |term| match core.stamps.receipt {
        Some(receipt) if receipt.term == term => receipt.count,
        Some(_) | None => 0,
    };
    let followed = followed.map(|(leader, term)| (leader, Receipt { term, count: count_in(term) }));
    for node in all.collect::<Vec<_>>() {
        let follows = followed.and_then(|(leader, of)| (leader == node).then_some(of));
        let request = OracleMessage::Request { asker, boot, number, count, follows, is_relayed };
        core.outbox.send(node, PeerMessage::Oracle(request));
    }
}

/// Ends the request that the oracle has answered. Returns it, with its first timestamp if that may be used. Earlier
/// requests are abandoned, because their answers would come out of order.
pub(crate) fn on_issued(
    core: &mut Core,
    from: Option<NodeId>,
    number: u64,
    Issued { first, receipt }: Issued,
) -> Option<(Asked, Option<Timestamp>)> {
    let at: usize = core.stamps.place_of(number)?;
    core.stamps.receipt = Some(receipt);
    core.stamps.is_roundabout = from.is_some() && from != core.meta_leader();
    for _ in 0..at {
        abandon_oldest(core);
    }
    let asked: Asked = core.stamps.asked.pop_front().expect("it was found there");
    // A deposed oracle may answer late, with timestamps that are too low.
    let is_next: bool = first > core.stamps.used;
    let Some(end) = first.0.checked_add(u64::from(asked.count)).filter(|_| is_next) else {
        return Some((asked, None));
    };
    core.stamps.used = Timestamp(end - 1);
    core.stamps.failure_count = 0;
    core.stamps.took = core.now.saturating_since(asked.since);
    Some((asked, Some(first)))
}

/// The node that was asked does not lead the meta group. Another one may know the leader.
pub(super) fn on_elsewhere(
    core: &mut Core,
    oracle: &mut Oracle,
    number: u64,
    Elsewhere { leader }: Elsewhere,
) {
    let Some(at) = core.stamps.place_of(number) else { return };
    core.meta_leader = leader.or(core.meta_leader);
    if !core.stamps.asked[at].is_repeated {
        repeat(core, oracle, at);
    }
}

pub(crate) fn on_timeout(core: &mut Core, oracle: &mut Oracle) {
    let now = core.now;
    if let Some(leader) =
        core.is_meta_leader().then_some(core.config.id).or_else(|| core.meta_leader())
    {
        core.stamps.follow(now, leader);
    }
    let is_over = |asked: &Asked| asked.until <= now;
    if core.stamps.asked.front().is_some_and(is_over) {
        core.stamps.failure_count = core.stamps.failure_count.saturating_add(1);
        while !core.stamps.asked.is_empty() {
            abandon_oldest(core);
        }
    }
    for at in 0..core.stamps.asked.len() {
        if core.stamps.asked[at].repeat_at <= now {
            repeat(core, oracle, at);
        }
    }
}

/// Sends a request again, to all nodes.
fn repeat(core: &mut Core, oracle: &mut Oracle, at: usize) {
    mark!(OracleAskedAgain);
    let pause = core.stamps.usual_patience();
    let asked = &mut core.stamps.asked[at];
    (asked.is_repeated, asked.repeat_at) = (true, core.now + pause);
    let (number, count) = (asked.number, asked.count);
    send(core, oracle, number, count, None);
}

/// Abandons the oldest request. All its work is requested again.
fn abandon_oldest(core: &mut Core) {
    if let Some(asked) = core.stamps.asked.pop_front() {
        wait_anew(core, asked);
    }
}

/// Lets the work of an ended request wait for another one, unless it got its timestamps.
pub(crate) fn wait_anew(core: &mut Core, asked: Asked) {
    core.stamps.readers.extend(asked.readers);
    for (shard, _, _) in asked.shards {
        let Some(replica) = core.replicas.get(&shard) else { continue };
        if replica.unstamped.len() > core.stamps.asked_for(shard, replica.group.term()) {
            core.stamps.waiting.insert(shard);
        }
    }
}
