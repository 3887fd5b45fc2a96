//! Nodes whose stored data are damaged.
//!
//! Such a node may have made promises that depend on the lost data: a vote, an entry that a
//! majority counted, a value that a client has read. So the node becomes *suspect*: it does not
//! vote, lead, confirm, acknowledge or serve. To the others it looks like a stopped node; clients
//! learn what is damaged and where. Its last messages tell other nodes to take over its leaderships
//! ([`handover`](crate::node::members::handover)).
//!
//! # Repair
//!
//! The node asks its driver to open the store anew ([`Output::Reopen`]). The store first notes the
//! damage in the identity, durably. Then it sets all damaged data aside and begins an empty store
//! in another *life* ([`Identity::life`]). The node takes part again, but each replica is suspect
//! until a leader has cleared it; [`raft`](crate::raft) has the protocol, and the reasons for which
//! it is sound. The node reports its suspect replicas with every confirmation
//! ([`Confirmation::suspect`]), and leaders send them the missing entries or a snapshot. Meanwhile
//! requests for a shard without a leader are refused with the damage, because the data may be lost.
//!
//! The repair ends when all replicas that the map gives to the node are durably whole. Then the
//! data that were set aside are removed. The life stays: the node may have had any shard before, so
//! a replica that comes to it later begins suspect, too.
//!
//! A node without a cluster cannot be repaired, and stays as it is.
//!
//! [`Confirmation::suspect`]: kv_types::wire::Confirmation::suspect

use kv_types::cluster::Identity;
use kv_types::storage::StorageRequest;

use crate::node::shared::Core;
use crate::node::shared::phase::Phase;
use crate::node::shared::replica::Replica;
use crate::node::{Event, Output};

/// Ends the repair once all replicas that the map gives to this node are whole.
pub(crate) fn end_repair(core: &mut Core) {
    let (Phase::Running, Some(_), Some(map)) = (&core.phase, &core.identity.repair, &core.map)
    else {
        return;
    };
    let me = core.config.id;
    let mut mine = map.shards.iter().filter(|entry| entry.participants().any(|it| it == me));
    if !mine.all(|entry| core.replicas.get(&entry.shard).is_some_and(|it| is_whole(core, it))) {
        return;
    }
    mark!(RepairEnded);
    let identity = Identity { repair: None, ..core.identity.clone() };
    core.identity = identity.clone();
    core.outbox.push(Output::Store(StorageRequest::StoreIdentity(identity)));
    core.outbox.push(Output::Event(Event::Repaired));
}

fn is_whole(core: &Core, replica: &Replica) -> bool {
    replica.whole_since.is_some_and(|append| core.outbox.is_durable(append))
}
