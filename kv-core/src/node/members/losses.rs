//! An operator's request to give up the keys that a shard has lost to corruption.

use alloc::format;
use alloc::vec::Vec;

use kv_types::id::ShardId;
use kv_types::index::Index;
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
    let lost = core.corruption.lost.iter().map(|range| &range.rows);
    let lost: Vec<RowRange> = lost.filter(|rows| rows.shard == shard).cloned().collect();
    if lost.is_empty() {
        return Some(ClientReply::Admin(AdminReply::Done));
    }
    if let Some(index) = affected_index(summary, &lost) {
        let text = format!(
            "index '{}' depends on the lost keys of {shard}; drop it, accept the loss, and create it again",
            index.name
        );
        return Some(ClientReply::Refused(Refusal::last(Refusal::CORRUPT, text)));
    }
    core.propose(shard, reply_to, &Command::AcceptLosses(lost)).err().map(ClientReply::Refused)
}

/// An index that has lost entries, or would keep listing lost keys.
fn affected_index<'a>(summary: &'a Summary, lost: &[RowRange]) -> Option<&'a Index> {
    let mut indexes = summary.derived.as_ref()?.schema.indexes();
    indexes.find(|index| lost.iter().any(|rows| rows.affects(index)))
}
