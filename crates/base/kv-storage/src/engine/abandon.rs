//! Giving up corrupt blocks of a shard's only replica.
//!
//! As long as such blocks are there, compaction cannot pass them, and an entry that needs them stalls its shard. So
//! they are replaced by tombstones over the older versions that they may have hidden, and the machine records their
//! range as [lost](kv_types::machine::Machine::lost). The same keys fail as before, and nothing else does.
//!
//! That cannot be undone, so it waits until the error has outlasted several retries and holds something up.

use kv_types::id::{LogIndex, ShardId, Timestamp};
use kv_types::level::FormatLevel;
use kv_types::machine::{Machine, StoredKey};
use kv_types::op::Key;
use kv_types::storage::{Entry, StorageDamage, StorageReply};
use kv_types::wire::repair::RowRange;

use super::repair::{CHECKSUM_CHECKS, Repair};
use super::stored::Shard;
use super::{Engine, damage_of};
use crate::lsm::repair::Cause;
use crate::lsm::{Tree, TreeError};

/// Which corrupt blocks may be given up at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Abandon {
    /// Those that a running node would give up in the end.
    Safely,
    /// Also whole files, because this is a copy.
    OnCopy,
    /// All of them, because no entry will follow.
    Finally,
}

impl Engine {
    /// Gives up a range that no replica can supply, if it is time for that.
    pub(super) fn abandon_if_due(&mut self, range: &RowRange, blocks_write: bool) {
        let (None, Some(tree), Some(shard)) =
            (&self.damage, &self.tree, self.state.shards.get(&range.shard))
        else {
            return;
        };
        let is_it = |repair: &Repair| {
            repair.missing.contains_key(&shard.local_id.0)
                && repair.range(range.shard, shard.local_id.0).rows == *range
        };
        let Some(at) = self.repairs.open.iter().position(is_it) else { return };
        let (repair, machine): (&Repair, &Machine) = (&self.repairs.open[at], &shard.machine);
        let is_lasting: bool = match repair.blocks.cause {
            Cause::Checksum | Cause::Media | Cause::Other => self.repairs.is_lasting(repair),
            // Too much is at stake for an only copy.
            Cause::Index | Cause::File => {
                machine.is_refillable() && self.repairs.check_count >= CHECKSUM_CHECKS
            }
        };
        // Eventual keys come back from the other nodes only after this.
        let is_eventual: bool = range.shard == ShardId::LOCAL;
        let is_needed: bool = is_eventual
            || blocks_write
            || tree.is_compaction_blocked()
            || !self.repairs.stalled.is_empty();
        if is_needed
            && is_lasting
            && !repair.hides_too_much
            && (is_eventual || machine.level() >= FormatLevel::LOST_RANGES)
            && machine.can_lose(range)
            && self.abandon(at, range.shard, self.repairs.bytes_max).is_some()
        {
            // A replay must not carry out a write that was refused for the loss.
            let flushed = match self.flush() {
                Err(TreeError::NoSpace(_)) => Ok(Vec::new()),
                result => result,
            };
            let earlier = self.untold.take().unwrap_or(Ok(Vec::new()));
            self.untold = Some(earlier.and_then(|earlier| Ok([earlier, flushed?].concat())));
        }
    }

    /// Gives up a shard's rows in the blocks of a repair. Returns the keys whose newest versions are now hidden; none
    /// if nothing was changed.
    fn abandon(&mut self, at: usize, shard: ShardId, bytes_max: u64) -> Option<Vec<Key>> {
        let (tree, state) = (self.tree.as_ref()?, self.state.shards.get_mut(&shard)?);
        let (repair, id): (&mut Repair, u32) = (&mut self.repairs.open[at], state.local_id.0);
        let bounds: (&[u8], &[u8]) = (repair.missing.get(&id)?, &(id + 1).to_be_bytes());
        // An error has noted the older blocks that must go first.
        let Some(tombstones) = tree.tombstones_for(&repair.blocks, bounds, bytes_max).ok()? else {
            repair.hides_too_much = true;
            return None;
        };
        let rows = tombstones.keys().filter_map(|key| StoredKey(key.clone()).decode().ok());
        let is_hidden = |key: &Key| {
            tree.current().get(&StoredKey::prefix(state.local_id, key), Timestamp::MAX).is_err()
        };
        let hidden: Vec<Key> = rows.map(|(_, key, _)| key).filter(is_hidden).collect();
        state.machine.lose(repair.range(shard, id));
        repair.rows.extend(tombstones);
        repair.missing.remove(&id);
        self.forget_deleted_ids();
        self.repairs.is_report_due = true;
        self.seal();
        Some(hidden)
    }

    /// Looks for corrupt blocks in all tables, and [gives them up](Self::abandon_now).
    ///
    /// # Errors
    /// Those of [`Engine::flush`].
    pub(crate) fn abandon_all(
        &mut self,
        which: Abandon,
        hidden: &mut Vec<(ShardId, Key)>,
    ) -> Result<(), TreeError> {
        self.tree.iter().for_each(Tree::read_all_blocks);
        // Blocks over older corrupt ones take another round.
        while self.abandon_now(which, hidden)? {}
        Ok(())
    }

    /// Gives up the known corrupt blocks without a node. Returns whether there were any, and adds the keys that are now
    /// hidden.
    ///
    /// # Errors
    /// Those of [`Engine::flush`].
    pub(super) fn abandon_now(
        &mut self,
        which: Abandon,
        hidden: &mut Vec<(ShardId, Key)>,
    ) -> Result<bool, TreeError> {
        self.find_corruption();
        let mut has_abandoned: bool = false;
        for at in 0..self.repairs.open.len() {
            let repair: &Repair = &self.repairs.open[at];
            let may_go = |(shard, state): &(&ShardId, &Shard)| {
                let rows: RowRange = repair.range(**shard, state.local_id.0).rows;
                let is_final: bool = repair.blocks.cause <= Cause::Media;
                which == Abandon::Finally
                    || (state.machine.can_lose(&rows) && (is_final || which == Abandon::OnCopy))
            };
            let shards: Vec<ShardId> =
                self.state.shards.iter().filter(may_go).map(|(shard, _)| *shard).collect();
            for shard in shards {
                let Some(keys) = self.abandon(at, shard, u64::MAX) else { continue };
                hidden.extend(keys.into_iter().map(|key| (shard, key)));
                has_abandoned = true;
            }
        }
        // Blocks without any row of a live shard need a flush too.
        self.forget_deleted_ids();
        has_abandoned |= self.repairs.is_waiting();
        self.seal();
        self.flush()?;
        self.replace_complete_blocks();
        Ok(has_abandoned)
    }

    /// Applies the entries of a shard that it lacks, without a node, and gives up corrupt blocks that they need.
    ///
    /// # Errors
    /// The corruption that an entry cannot do without. *The entries before that one are applied.*
    pub(crate) fn replay(
        &mut self,
        (shard, entries): (ShardId, &[Entry]),
        which: Abandon,
        hidden: &mut Vec<(ShardId, Key)>,
    ) -> Result<(), StorageDamage> {
        self.thaw(shard, self.applied(shard).index);
        self.tentative_until.insert(shard, LogIndex(u64::MAX));
        loop {
            let applied: LogIndex = self.applied(shard).index;
            let rest: &[Entry] = &entries[entries.partition_point(|it| it.id.index <= applied)..];
            if rest.is_empty() {
                return Ok(());
            }
            if let StorageReply::Damaged(damage) = self.apply(shard, rest) {
                return Err(damage);
            }
            let Err(damage) = self.check_not_stalled(shard) else { continue };
            if !self.abandon_now(which, hidden).map_err(damage_of)? {
                return Err(damage);
            }
        }
    }
}
