//! An operator's request to give up the keys that a shard has lost to corruption.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use kv_types::id::ShardId;
use kv_types::keyspace::Keyspace;
use kv_types::machine::{Command, Summary};
use kv_types::wire::repair::RowRange;
use kv_types::wire::{AdminReply, ClientReply, Refusal};

use crate::node::shared::Core;
use crate::node::shared::waiting::ReplyTo;

/// Proposes to accept the lost ranges of a shard. Returns the reply if it is known at once.
pub(super) fn accept(core: &mut Core, reply_to: ReplyTo, shard: ShardId) -> Option<ClientReply> {
    let leader = core.replicas.get(&shard).filter(|replica| replica.is_leader());
    let Some(summary) = leader.and_then(|replica| replica.summary.as_ref()) else {
        return Some(ClientReply::Refused(core.refusal(shard)));
    };
    // An only replica keeps its corrupt blocks until a write needs them.
    let corrupt = core.corruption.ranges.iter().filter(|range| range.rows.shard == shard);
    core.refused_ranges.borrow_mut().extend(corrupt.map(|range| range.rows.clone()));
    let lost = core.corruption.lost.iter().map(|range| &range.rows);
    let lost: Vec<RowRange> = lost.filter(|rows| rows.shard == shard).cloned().collect();
    if lost.is_empty() {
        return Some(ClientReply::Admin(AdminReply::Done));
    }
    if let Some(text) = obstacle(summary, &lost) {
        return Some(ClientReply::Refused(Refusal::last(Refusal::CORRUPT, text)));
    }
    core.propose(shard, reply_to, &Command::AcceptLosses(lost)).err().map(ClientReply::Refused)
}

/// The reason why the missing rows must not count as absent, with the remedy.
fn obstacle(summary: &Summary, lost: &[RowRange]) -> Option<String> {
    // Without its record, a lease would never delete its keys, and a table would vanish.
    let has_lost_rows = |keyspace: &&Keyspace| {
        summary.usage.get(&keyspace.id).is_some_and(|bytes| *bytes > 0)
            && lost
                .iter()
                .any(|it| it.overlaps_keyspace(keyspace.id) || it.overlaps_elements_of(keyspace.id))
    };
    let mut system = summary.catalog.keyspaces.iter().filter(|keyspace| keyspace.is_system());
    if let Some(Keyspace { name, .. }) = system.find(has_lost_rows) {
        return Some(format!(
            "the store's own records in keyspace '{name}' may be lost; restore a backup into a new cluster, or use \
             'kv-node salvage'"
        ));
    }
    let indexes = summary.derived.as_ref()?.schema.indexes();
    let affected = indexes.filter(|index| lost.iter().any(|rows| rows.affects(index)));
    let names: Vec<&str> = affected.map(|index| index.name.as_str()).collect();
    let advice = "drop them, accept the loss, and create them again";
    (!names.is_empty())
        .then(|| format!("these indexes depend on the lost keys: {}; {advice}", names.join(", ")))
}
