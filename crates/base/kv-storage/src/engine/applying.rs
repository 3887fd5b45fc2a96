//! Applying committed entries.
//!
//! An entry that fails to read a row leaves its machine half changed, and copying the machine beforehand would cost
//! more than most entries do. So a shard is applied *tentatively*, on a copy, only where such a failure is expected:
//! while it has [corrupt blocks](super::repair), and while its log is replayed after the first failure has made the
//! node open its store again ([`StorageReply::Interrupted`]).

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_types::codec;
use kv_types::id::{LogIndex, ShardId};
use kv_types::machine::{Command, LocalShardId, Machine, StoredKey, encode_value};
use kv_types::op::WriteResult;
use kv_types::storage::{Entry, Outcome, StateHash, StorageReply};

use super::reading::ShardView;
use super::stored::Shard;
use super::{Engine, unknown_entry};
use crate::lsm::{ReadView, Tree, TreeError};

/// The most rows, and the most results, that one apply piles up. A few bytes of log can set a bit in a
/// large string or pop a large element, and a replica that catches up gets thousands of them at once.
pub(super) const BURST_BYTES: u64 = 32 << 20;

/// Applied bytes from which on the next step would be a long one.
const UNPAID_CHECK_BYTES: u64 = 64 * 1024;

/// Effects of applied entries.
#[derive(Clone, Debug, Default)]
struct Applied {
    outcomes: Vec<(LogIndex, Outcome)>,
    states: Vec<StateHash>,
    /// Bytes of the results of updates in `outcomes`.
    result_bytes: u64,
}

/// Where entries read and write their rows.
trait Target {
    fn rows(&self) -> &ReadView;
    fn put(&mut self, key: Vec<u8>, value: Bytes);
}

impl Target for Tree {
    fn rows(&self) -> &ReadView {
        self.current()
    }

    fn put(&mut self, key: Vec<u8>, value: Bytes) {
        self.write(&[(key, value)]);
    }
}

/// Rows that are not part of the tree yet.
struct Tentative {
    view: ReadView,
    written: Vec<(Vec<u8>, Bytes)>,
}

impl Target for Tentative {
    fn rows(&self) -> &ReadView {
        &self.view
    }

    fn put(&mut self, key: Vec<u8>, value: Bytes) {
        self.view.write_to_overlay(&key, &value);
        self.written.push((key, value));
    }
}

impl Engine {
    /// Applies each shard tentatively up to these entries.
    pub(crate) fn expect_corruption_until(&mut self, last: BTreeMap<ShardId, LogIndex>) {
        self.tentative_until = last;
    }

    /// Leaves out the entries of a shard until the node has heard of that, and sends them again.
    pub(super) fn stall(&mut self, shard: ShardId) {
        self.interrupted.insert(shard);
        self.repairs.stalled.insert(shard);
        self.repairs.is_report_due = true;
    }

    /// Applies entries to a shard. Returns [`StorageReply::Applied`], which leaves out the entries from the one on that
    /// [stalls](super::repair) the shard. Returns [`StorageReply::Interrupted`] or [`StorageReply::Damaged`] if the
    /// engine cannot go on, also if the entries have a format that this program does not know
    /// ([`Engine::unknown_version`]).
    ///
    /// # Panics
    /// If the entries do not follow the last applied one: the node must stop.
    pub fn apply(&mut self, shard: ShardId, mut entries: &[Entry]) -> StorageReply {
        self.catch_up();
        self.look_at_tombstones();
        if self.interrupted.contains(&shard) {
            // The node sent these before it learned of the stall, and will send them again.
            if entries.first().is_some_and(|it| it.id.index > self.applied(shard).index.next()) {
                entries = &[];
            } else if !entries.is_empty() {
                self.interrupted.remove(&shard);
            }
        }
        if self.state.shards.get(&shard).is_some_and(Shard::awaits_snapshot) {
            self.stall(shard);
            entries = &[];
        }
        let log_bytes = entries.iter().map(|entry| entry.payload.len() as u64 + 64);
        self.unsealed_log_bytes += log_bytes.sum::<u64>();
        // Bytes that were applied before any work was due owe nothing.
        if self.unpaid_bytes > UNPAID_CHECK_BYTES && !self.is_work_due() {
            self.unpaid_bytes = 0;
        }
        let mut applied = Applied::default();
        while let (None, Some(tree)) = (&self.damage, &mut self.tree) {
            let state: &mut Shard = self.state.shard_or_new(shard);
            let reclaimable: u64 = state.machine.reclaimable_bytes();
            let loss_count: usize = state.machine.unsettled_losses().len();
            let is_replayed = |last: &LogIndex| state.machine.applied().index < *last;
            let is_tentative: bool = self.repairs.affects(state.local_id.0)
                || self.tentative_until.get(&shard).is_some_and(is_replayed);
            let place =
                Place { shard, local_id: state.local_id, page_rows: tree.apply_page_rows() };
            let burst: &[Entry] = entries;
            let result: Result<u64, TreeError> = if is_tentative {
                apply_tentatively(tree, (place, &mut state.machine), &mut entries, &mut applied)
            } else {
                apply_some(tree, (place, &mut state.machine), &mut entries, &mut applied)
            };
            match result {
                Ok(bytes) => {
                    self.unpaid_bytes += bytes;
                    self.garbage.new_bytes += state.machine.reclaimable_bytes() - reclaimable;
                    self.repairs.is_report_due |=
                        state.machine.unsettled_losses().len() != loss_count;
                }
                Err(error) if !self.is_repairable(&error) => {
                    return StorageReply::Damaged(self.give_up(error));
                }
                Err(error) if !is_tentative => {
                    return StorageReply::Interrupted(self.give_up(error));
                }
                Err(_) => {
                    self.stall(shard);
                    // Replicas that stall at the same entry must get equally far, to be of use to each other.
                    entries = &burst[..burst.len() - entries.len() - 1];
                }
            }
            if entries.is_empty() {
                let Applied { outcomes, states, .. } = applied;
                let machine: &Machine = &self.state.shard_or_new(shard).machine;
                let (applied, summary) = (machine.applied(), machine.summary());
                return StorageReply::Applied { shard, applied, outcomes, states, summary };
            }
            self.work_meanwhile();
        }
        self.damage_reply()
    }
}

/// A shard's place in the tree.
#[derive(Clone, Copy)]
struct Place {
    shard: ShardId,
    local_id: LocalShardId,
    page_rows: u32,
}

/// Like [`apply_some`], but an error changes nothing.
fn apply_tentatively(
    tree: &mut Tree,
    (place, machine): (Place, &mut Machine),
    entries: &mut &[Entry],
    applied: &mut Applied,
) -> Result<u64, TreeError> {
    let mut rows = Tentative { view: tree.view_with_overlay(), written: Vec::new() };
    let (mut copy, mut effects): (Machine, Applied) = (machine.clone(), applied.clone());
    let bytes: u64 = apply_some(&mut rows, (place, &mut copy), entries, &mut effects)?;
    tree.write(&rows.written);
    (*machine, *applied) = (copy, effects);
    Ok(bytes)
}

/// Takes entries and applies them, until they have written [`BURST_BYTES`]. Returns the bytes.
fn apply_some(
    target: &mut impl Target,
    (Place { shard, local_id, page_rows }, machine): (Place, &mut Machine),
    entries: &mut &[Entry],
    applied: &mut Applied,
) -> Result<u64, TreeError> {
    let mut bytes: u64 = 0;
    while bytes < BURST_BYTES
        && let Some(entry) = entries.split_off_first()
    {
        let Ok(command) = Command::decode(&entry.payload) else {
            return Err(unknown_entry(shard, entry)
                .expect("what does not decode is unknown")
                .into());
        };
        // The machine itself knows what to do about lost rows.
        let view =
            ShardView { rows: target.rows(), local_id, page_rows_max: page_rows, losses_of: None };
        let (batch, mut outcome) = machine.apply_command(&view, entry.id, command)?;
        for write in &batch.writes {
            let key = StoredKey::encode(local_id, &write.key, write.version);
            let value = encode_value(write.value.as_ref());
            bytes += (key.0.len() + value.len()) as u64;
            target.put(key.0, value);
        }
        if let Outcome::Written(WriteResult::Done(_)) | Outcome::Local(_) = &outcome {
            applied.result_bytes += codec::encoded_bytes(&outcome) as u64;
            if applied.result_bytes > BURST_BYTES {
                outcome = Outcome::None;
            }
        }
        applied.outcomes.push((entry.id.index, outcome));
        applied.states.extend(machine.checkpoint());
    }
    Ok(bytes)
}
