//! Fetching the rows of corrupt blocks from other replicas.
//!
//! Corrupt rows cost no vote and no log entry, so the node stays a full member and rejects only the requests that need
//! them. It asks the other replicas for each range in turn, leader or not, and its store decides whether an answer is
//! of use. Since every replica answers for the keys that it can read, all of them may be corrupt in different places.
//!
//! A replica whose *applies* need such rows is stalled. It hands its leadership over, and
//! [asks for a snapshot](crate::node::snapshots).
//!
//! Rows that no member can supply are given up once all of them have answered, and the shard has to
//! [thaw](super::thawing).
//!
//! Without another replica, the store [abandons](StorageRequest::AbandonRange) the rows. So it does with those of
//! eventual keyspaces, which anti-entropy brings back.
//!
//! **What this leaves out:** more rows than fit into memory, and replicas that run release 0.5.0. For these, the node
//! [gives up its whole store](super::latent).

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use kv_types::id::{NodeId, ShardId};
use kv_types::level::FormatLevel;
use kv_types::storage::{Entry, StorageDamage, StorageRequest};
use kv_types::time::Instant;
use kv_types::wire::PeerMessage;
use kv_types::wire::repair::{CorruptRange, Corruption, RangeCopy, RepairMessage, RowRange};

use crate::node::shared::Core;
use crate::node::shared::replica::Replica;
use crate::node::{Event, Output};
use crate::raft::Role;

/// The ranges that are asked for at a time. An answer is as large as a chunk of a snapshot.
const FETCHES_MAX: usize = 8;
/// The time after which the next replica is asked.
const FETCH_PATIENCE: Duration = Duration::from_millis(300);

/// The fetches of a node.
#[derive(Debug, Default)]
pub(crate) struct RangeRepair {
    fetches: BTreeMap<RowRange, Fetch>,
}

#[derive(Debug, Default)]
struct Fetch {
    asked_at: Option<Instant>,
    asked_count: usize,
    /// The last answer of each replica, until that is asked again.
    answers: BTreeMap<NodeId, Answer>,
}

#[derive(Debug)]
struct Answer {
    copy: RangeCopy,
    /// True while it waits for this replica to apply as much.
    is_early: bool,
}

impl RangeRepair {
    /// The store reports its corruption.
    pub(crate) fn on_report(&mut self, core: &mut Core, mut report: Corruption) {
        let was_unrepaired: bool = core.corruption.is_unrepaired || !report.found.is_empty();
        for damage in core::mem::take(&mut report.found) {
            core.corruption_count += 1;
            let ranges = report.ranges.iter().filter(|range| range.damage.file == damage.file);
            let ranges: Vec<String> = ranges.map(|it| it.rows.describe(&core.catalog())).collect();
            core.outbox.push(Output::Event(Event::CorruptionFound { damage, ranges }));
        }
        let mut new_losses = report.lost.iter().filter(|it| !core.corruption.lost.contains(it));
        if let Some(range) = new_losses.next() {
            core.outbox.push(Output::Event(Event::KeysLost(core.describe(range))));
        } else if was_unrepaired && !report.is_unrepaired && report.lost.is_empty() {
            core.outbox.push(Output::Event(Event::CorruptionRepaired));
        }
        core.refused_ranges
            .get_mut()
            .retain(|rows| report.ranges.iter().any(|it| it.rows == *rows));
        let before: Corruption = core::mem::replace(&mut core.corruption, report);
        for shard in before.stalled.iter().chain(&core.corruption.stalled.clone()) {
            follow_stall(core, *shard);
        }
        self.fetches.retain(|rows, _| core.corruption.ranges.iter().any(|it| it.rows == *rows));
        self.ask(core);
    }

    /// Asks for the ranges whose last request is overdue.
    pub(crate) fn ask(&mut self, core: &mut Core) {
        let ranges = core.corruption.ranges.iter().map(|range| &range.rows);
        let asked_at = |rows: &RowRange| self.fetches.get(rows).and_then(|fetch| fetch.asked_at);
        let (waiting, mut due): (Vec<&RowRange>, Vec<&RowRange>) = ranges
            .partition(|rows| asked_at(rows).is_some_and(|at| core.now < at + FETCH_PATIENCE));
        // Ranges that no replica can supply must not keep the others waiting.
        due.sort_by_key(|rows| asked_at(rows));
        due.truncate(FETCHES_MAX.saturating_sub(waiting.len()));
        for rows in due {
            let sources: Vec<NodeId> = other_replicas(core, rows.shard)
                .into_iter()
                .filter(|it| core.can_repair(*it) == Some(true))
                .collect();
            let fetch: &mut Fetch = self.fetches.entry(rows.clone()).or_default();
            fetch.asked_at = Some(core.now);
            fetch.asked_count += 1;
            if is_only_copy(core, rows.shard) {
                let blocks_write: bool = core.refused_ranges.get_mut().contains(rows);
                let request = StorageRequest::AbandonRange { range: rows.clone(), blocks_write };
                core.outbox.push(Output::Store(request));
            } else if let Some(at) = fetch.asked_count.checked_rem(sources.len()) {
                // The replica may be gone, and no rows must be given up then.
                fetch.answers.retain(|from, answer| *from != sources[at] || answer.is_early);
                let message = RepairMessage::Fetch(rows.clone());
                core.outbox.send(sources[at], PeerMessage::Repair(message.into()));
            }
        }
    }

    /// Another replica has sent rows.
    pub(crate) fn on_copy(&mut self, core: &mut Core, from: NodeId, copy: RangeCopy) {
        let shard: ShardId = copy.range.shard;
        let Some(fetch) = self.fetches.get_mut(&copy.range) else { return };
        // A replica that is always a little behind would never reach the newest answer.
        if fetch.answers.get(&from).is_none_or(|answer| !answer.is_early) {
            fetch.answers.insert(from, Answer { copy, is_early: true });
        }
        self.on_applied(core, shard);
    }

    /// Hands the answers to the store that it has caught up with, or never will.
    pub(crate) fn on_applied(&mut self, core: &mut Core, shard: ShardId) {
        for (_, fetch) in self.fetches.iter_mut().filter(|(rows, _)| rows.shard == shard) {
            let Some(replica) = core.replicas.get(&shard) else { return };
            let mut is_any_new: bool = false;
            for answer in fetch.answers.values_mut().filter(|answer| answer.is_early) {
                answer.is_early = answer.copy.applied.index > replica.store_applied
                    && !replica.group.is_stalled();
                is_any_new |= !answer.is_early;
            }
            if !is_any_new {
                continue;
            }
            let due = |from: &NodeId| fetch.answers.get(from).filter(|answer| !answer.is_early);
            let others: Vec<NodeId> = other_replicas(core, shard);
            let copies: Vec<RangeCopy> =
                others.iter().filter_map(due).map(|it| it.copy.clone()).collect();
            let is_from_all: bool = copies.len() == others.len();
            core.outbox.push(Output::Store(StorageRequest::RepairRange { copies, is_from_all }));
        }
    }
}

/// Another replica asks for rows.
pub(crate) fn on_fetch(core: &mut Core, to: NodeId, range: RowRange) {
    let stalled = core.replicas.get(&range.shard).filter(|replica| replica.group.is_stalled());
    let unapplied = stalled.into_iter().flat_map(|it| it.group.committed_after(it.store_applied));
    let unapplied: Vec<Entry> = unapplied.cloned().collect();
    core.outbox.push(Output::Store(StorageRequest::CopyRange { to, range, unapplied }));
}

/// Corruption that only a rebuild of the whole store can repair.
pub(crate) fn needs_rebuild(core: &Core) -> Option<StorageDamage> {
    let is_beyond_repair = |range: &&CorruptRange| {
        let mut sources = other_replicas(core, range.rows.shard).into_iter();
        // The store gives up eventual rows only in the newest format.
        let is_stuck: bool =
            range.rows.shard == ShardId::LOCAL && !is_only_copy(core, ShardId::LOCAL);
        core.corruption.is_extensive
            || is_stuck
            || sources.any(|source| core.can_repair(source) == Some(false))
    };
    let range: &CorruptRange = core.corruption.ranges.iter().find(is_beyond_repair)?;
    Some(range.damage.clone())
}

/// Returns whether no other node has the rows of a shard, and the store may record their loss.
fn is_only_copy(core: &Core, shard: ShardId) -> bool {
    let is_alone = |replica: &Replica| replica.group.configuration().members().eq([core.config.id]);
    core.level >= FormatLevel::LOST_RANGES
        && (shard == ShardId::LOCAL || core.replicas.get(&shard).is_some_and(is_alone))
}

/// The other nodes that are members of a shard, or may turn out to be.
pub(super) fn other_replicas(core: &Core, shard: ShardId) -> Vec<NodeId> {
    let members = core.replicas.get(&shard).into_iter().flat_map(|it| it.group.possible_members());
    members.filter(|member| *member != core.config.id).collect()
}

/// Stops or resumes the applies of a shard, as the store has reported.
fn follow_stall(core: &mut Core, shard: ShardId) {
    let is_stalled: bool = core.corruption.stalled.contains(&shard);
    let Some(replica) = core.replicas.get_mut(&shard) else { return };
    if !is_stalled {
        replica.group.resume_applying();
    } else if !replica.group.is_stalled() {
        replica.group.stall(replica.store_applied);
        // That also answers the requests which wait for the entries.
        if replica.group.role() == Role::Leader {
            replica.group.abdicate(core.now);
        }
    }
    core.touched.insert(shard);
}
