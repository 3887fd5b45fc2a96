//! Choosing the replica that goes on when all replicas of a shard have lost the same rows.
//!
//! The store of each [freezes](kv_types::wire::repair::Corruption::frozen) the shard then. A frozen replica keeps
//! asking all other members to yield, and thaws once they have. A majority is not enough, because any other replica
//! would go on applying entries with a different effect.

use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;

use kv_types::id::{NodeId, ShardId};
use kv_types::storage::StorageRequest;
use kv_types::time::Instant;
use kv_types::wire::PeerMessage;
use kv_types::wire::repair::{Candidacy, RepairMessage};

use super::ranges::other_replicas;
use crate::node::Output;
use crate::node::shared::Core;

/// The length of a round. Earlier answers do not count, because their senders may have got a snapshot since.
const ROUND: Duration = Duration::from_secs(1);

/// The current round of each frozen shard, with the members that have yielded.
#[derive(Debug, Default)]
pub(crate) struct Thawing {
    rounds: BTreeMap<ShardId, (Candidacy, BTreeSet<NodeId>)>,
    ask_at: Instant,
}

impl Thawing {
    /// Begins the next round, if it is due.
    pub(crate) fn ask(&mut self, core: &mut Core) {
        if core.now < self.ask_at || core.corruption.frozen.is_empty() {
            return;
        }
        self.ask_at = core.now + ROUND;
        self.rounds.clear();
        for (shard, applied) in core.corruption.frozen.clone() {
            let candidacy =
                Candidacy { shard, node: core.config.id, applied, nonce: core.rng.next_u64() };
            self.rounds.insert(shard, (candidacy, BTreeSet::new()));
            for to in other_replicas(core, shard) {
                if core.can_repair(to) == Some(true) {
                    let message = RepairMessage::AskToYield(candidacy);
                    core.outbox.send(to, PeerMessage::Repair(message.into()));
                }
            }
            self.on_yielded(core, core.config.id, candidacy);
        }
    }

    /// A member is durably frozen.
    pub(crate) fn on_yielded(&mut self, core: &mut Core, from: NodeId, candidacy: Candidacy) {
        let Candidacy { shard, applied, .. } = candidacy;
        let round = self.rounds.get_mut(&shard).filter(|(asked, _)| *asked == candidacy);
        let (Some((_, yielded)), Some(replica)) = (round, core.replicas.get(&shard)) else {
            return;
        };
        yielded.insert(from);
        let mut have_all: bool = other_replicas(core, shard).iter().all(|it| yielded.contains(it));
        planted!(ThawWithoutAsking, have_all = true);
        if have_all && replica.group.configuration().is_member(core.config.id) {
            self.rounds.remove(&shard);
            core.outbox.push(Output::Store(StorageRequest::Thaw { shard, applied }));
        }
    }
}

/// Another replica wants to thaw.
pub(crate) fn on_candidacy(core: &mut Core, candidacy: Candidacy) {
    // A new member has no replica until a leader sends it something.
    core.add_empty_replica(candidacy.shard);
    if core.replicas.get(&candidacy.shard).is_some_and(|it| !it.group.is_installing()) {
        let request = StorageRequest::Yield { candidacy, own_id: core.config.id };
        core.outbox.push(Output::Store(request));
    }
}
