//! Entries on their way from the groups to the store and the followers.
//!
//! The end of a step has new entries stored here ([`Replication::collect_writes`]) and sent to the followers
//! ([`collect_messages`]). Once a majority has stored an entry, the end of a step has it applied
//! ([`Replication::collect_committed`]). Once its effect is flushed, the log may release it.
//!
//! **May touch:** the groups and what they owe; the order of appends; the outbox.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use kv_types::id::{AppendId, LogId, ShardId};
use kv_types::storage::StorageRequest;
use kv_types::wire::PeerMessage;

use super::Output;
use super::shared::Core;
use super::shared::deferral::Deferrals;
use crate::observe::Stage;
use crate::tables::ShardSet;

/// Limit on the entries in one apply: as much as an executor does in one go between two heartbeats.
const APPLY_BYTES_MAX: usize = 1024 * 1024;
/// The most replicas of a node whose followers apply at once.
const FEW_REPLICAS_MAX: usize = 64;

/// The entries on their way through the own store.
#[derive(Debug, Default)]
pub(super) struct Replication {
    /// Candidates whose votes for themselves are on their way to the disk.
    pub(super) own_votes: BTreeSet<(AppendId, ShardId)>,
    /// The followers that wait for more entries to apply.
    pub(super) deferrals: Deferrals,
}

impl Replication {
    /// Collects the unsaved entries of all groups in one append, so that a step needs only one
    /// sync.
    pub(super) fn collect_writes(&mut self, core: &mut Core, touched: &ShardSet) {
        let id = AppendId(core.last_append.0 + 1);
        let mut writes = Vec::new();
        for shard in touched.iter() {
            if let Some(replica) = core.replicas.get_mut(&shard)
                && let Some(write) = replica.group.take_write(id)
            {
                replica.last_append = id;
                core.commit_notices.set_fresh(shard, true);
                if replica.group.own_vote() == Some(id) {
                    self.own_votes.insert((id, shard));
                }
                if replica.whole_since.is_none() && !replica.group.is_suspect() {
                    replica.whole_since = Some(id);
                }
                writes.push(write);
            }
        }
        if !writes.is_empty() {
            core.append(writes);
        }
    }

    /// An append is durable. Leaders count it, which may commit its entries, and candidates count
    /// their own votes in it.
    pub(super) fn on_appended(
        &mut self,
        core: &mut Core,
        id: AppendId,
        written: Vec<(ShardId, LogId)>,
    ) {
        for (shard, last) in written {
            if let Some(replica) = core.replicas.get_mut(&shard) {
                let before = replica.group.persisted_index();
                replica.group.on_appended(core.now, id, last);
                if replica.is_leader() {
                    replica
                        .synced_waiters(before)
                        .for_each(|it| _ = core.recorder.enter(core.now, it, Stage::Majority));
                }
                core.touched.insert(shard);
            }
        }
        while let Some((append, shard)) = self.own_votes.first().copied()
            && append <= id
        {
            self.own_votes.pop_first();
            if let Some(replica) = core.replicas.get_mut(&shard) {
                replica.group.on_vote_saved(core.now, id);
                core.touched.insert(shard);
            }
        }
    }

    /// Lets the store apply entries that are committed and durable here. `is_read` is true while reads wait for them.
    pub(super) fn collect_committed(&mut self, core: &mut Core, shard: ShardId, is_read: bool) {
        let batches: bool = core.replicas.len() > FEW_REPLICAS_MAX;
        let Some(replica) = core.replicas.get_mut(&shard) else { return };
        let may_wait: bool = batches && shard != ShardId::META && !replica.is_leader() && !is_read;
        if self.deferrals.defers(core.now, (shard, &replica.group), &mut replica.deferral, may_wait)
        {
            return;
        }
        loop {
            let before = replica.group.applied_index();
            let entries = replica.group.take_committed(APPLY_BYTES_MAX);
            if entries.is_empty() {
                return;
            }
            if replica.is_leader() {
                for reply_to in replica.waiters(before, replica.group.applied_index()) {
                    core.recorder.enter(core.now, reply_to, Stage::Apply);
                }
            }
            core.unapplied.on_request(&entries);
            core.outbox.push(Output::Store(StorageRequest::Apply { shard, entries }));
        }
    }
}

/// Takes the messages of a group. Entries are sent to the followers while they are written
/// here. A promise waits until its write is durable.
pub(super) fn collect_messages(core: &mut Core, shard: ShardId) {
    let Some(replica) = core.replicas.get_mut(&shard) else { return };
    core.lazy_followers.serve(core.now, core.config.spare_pause, shard, &mut replica.group);
    for envelope in replica.group.take_messages(core.now) {
        let message = PeerMessage::Raft { shard, message: envelope.message };
        let mut waits_for_sync: bool = envelope.after_persist;
        planted!(AcknowledgedBeforeSync, waits_for_sync = false);
        if waits_for_sync {
            core.outbox.send_after(replica.last_append, envelope.to, message);
        } else {
            core.outbox.send(envelope.to, message);
        }
    }
    core.commit_notices.note(shard, &replica.group);
}

/// An append is durable: the messages that waited for it may leave.
pub(super) fn on_durable(core: &mut Core, id: AppendId) {
    if let Some(since) = core.disk.unsynced_since() {
        core.recorder.current.syncs.record(core.now.as_nanos() - since.as_nanos(), 1);
    }
    core.disk.on_durable(core.now, id);
    core.unwritten.on_answer();
    core.outbox.on_durable(id);
}
