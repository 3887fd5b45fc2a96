//! Transfer of snapshots, from a leader to a member that needs entries which no log holds any
//! longer.
//!
//! The leader's store pins the applied state and reads it in numbered chunks. Each chunk is sent,
//! staged by the receiver's store, and acknowledged before the next one is sent. So only one chunk
//! is on its way, and no node holds a whole snapshot in memory. A lost chunk or answer is noticed
//! by time, and the chunk is sent again. After the last chunk the receiver's store installs all of
//! them as the shard's state in one step. Then the receiver's group goes on from there and tells
//! the leader.
//!
//! A transfer is given up when the leadership ends, when the receiver refuses a chunk because it
//! has lost the earlier ones or needs no snapshot, or when it does not answer for long. If the
//! member still needs a snapshot, another transfer begins from the start.
//!
//! **May touch:** the state and log of a replica that sends or receives; it may create an empty one.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use super::Output;
use super::shared::Core;
use crate::id::{LogIndex, NodeId, ShardId, Term};
use crate::machine::{ChunkRefusal, SnapshotChunk};
use crate::storage::{InstalledState, SnapshotId, StorageRequest};
use crate::time::Instant;
use crate::wire::{PeerMessage, SnapshotMessage};

/// Limit on the snapshots that a node sends at a time. Each costs reads of the disk, and one
/// finished snapshot is worth more than several halves.
const SENDING_MAX: usize = 2;
/// The number of times that a chunk is sent again before the transfer is given up.
const RESENDS_MAX: u32 = 30;
/// The number of heartbeats without an answer after which a chunk is sent again.
const PATIENCE_HEARTBEATS: u32 = 3;

/// All transfers of a node.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    sending: BTreeMap<(ShardId, NodeId), Sending>,
    receiving: BTreeMap<ShardId, Receiving>,
}

/// A snapshot that is being sent.
#[derive(Debug)]
struct Sending {
    term: Term,
    nonce: u64,
    /// The id of the snapshot, once the store has opened it.
    id: Option<SnapshotId>,
    sequence: u64,
    /// The chunk that is on its way.
    chunk: Option<SnapshotChunk>,
    /// The time at which the chunk was last sent, or requested from the store.
    sent_at: Instant,
    resend_count: u32,
}

/// A snapshot that is being received.
#[derive(Debug)]
struct Receiving {
    id: SnapshotId,
    from: NodeId,
    /// The number of the last chunk, once it is known.
    last: Option<u64>,
    /// True if the store was told to install the snapshot.
    is_installing: bool,
}

impl Snapshots {
    /// Forgets all transfers of a node that stores and sends nothing any longer.
    pub(crate) fn clear(&mut self) {
        self.sending.clear();
        self.receiving.clear();
    }

    /// Forgets the transfers of `shard`, because its replica is gone.
    pub(crate) fn forget(&mut self, shard: ShardId) {
        self.receiving.remove(&shard);
        self.sending.retain(|(of, _), _| *of != shard);
    }

    /// The index behind which the log of `shard` must be kept for the receivers of snapshots.
    fn oldest(&self, shard: ShardId) -> Option<LogIndex> {
        let of_shard = self.sending.range((shard, NodeId(0))..=(shard, NodeId(u64::MAX)));
        of_shard.filter_map(|(_, sending)| Some(sending.id?.last.index)).min()
    }

    /// The transfer of the snapshot `id`, with its receiver.
    fn sending_mut(&mut self, id: &SnapshotId) -> Option<(NodeId, &mut Sending)> {
        let key = |(key, sending): &(&(ShardId, NodeId), &Sending)| {
            key.0 == id.shard && sending.nonce == id.nonce
        };
        let (_, to) = self.sending.iter().find(key).map(|(key, _)| *key)?;
        Some((to, self.sending.get_mut(&(id.shard, to))?))
    }
}

impl Snapshots {
    /// Begins and ends transfers of `shard` as its members need them.
    pub(super) fn update(&mut self, core: &mut Core, shard: ShardId) {
        if core.replicas.get(&shard).is_some_and(|replica| replica.group.misses_snapshot()) {
            core.sync_contact(shard);
        }
        let Some(replica) = core.replicas.get(&shard) else { return };
        // The sender has failed, and the log of a later leader has brought the entries instead.
        let is_overtaken =
            |receiving: &Receiving| receiving.id.last.index <= replica.group.commit_index();
        if self.receiving.get(&shard).is_some_and(is_overtaken) {
            self.receiving.remove(&shard);
            core.outbox.push(Output::Store(StorageRequest::DropStaged { shard }));
        }
        let term = replica.group.term();
        let needed = replica.group.needs_snapshot(core.now);
        if needed.is_empty() && self.sending.is_empty() {
            return;
        }
        let of_shard = (shard, NodeId(0))..=(shard, NodeId(u64::MAX));
        let superfluous = self
            .sending
            .range(of_shard)
            .filter(|((_, to), sending)| sending.term != term || !needed.contains(to));
        let superfluous: Vec<_> = superfluous.map(|((_, to), _)| *to).collect();
        superfluous.into_iter().for_each(|to| self.end_sending(core, shard, to));
        for to in needed {
            let is_room = self.sending.len() < SENDING_MAX;
            if is_room && !self.sending.contains_key(&(shard, to)) {
                self.begin_sending(core, shard, to, term);
            }
        }
    }

    fn begin_sending(&mut self, core: &mut Core, shard: ShardId, to: NodeId, term: Term) {
        let nonce = core.rng.next_u64();
        let sending = Sending {
            term,
            nonce,
            id: None,
            sequence: 0,
            chunk: None,
            sent_at: core.now,
            resend_count: 0,
        };
        self.sending.insert((shard, to), sending);
        mark!(SnapshotBegun);
        core.outbox.push(Output::Store(StorageRequest::OpenSnapshot { shard, nonce }));
    }

    fn end_sending(&mut self, core: &mut Core, shard: ShardId, to: NodeId) {
        let Some(Sending { id, .. }) = self.sending.remove(&(shard, to)) else { return };
        if let Some(id) = id
            && !planted!(SnapshotLeftOpen)
        {
            core.outbox.push(Output::Store(StorageRequest::CloseSnapshot { id }));
        }
        self.pin_log(core, shard);
    }

    fn pin_log(&mut self, core: &mut Core, shard: ShardId) {
        let oldest = self.oldest(shard);
        if let Some(replica) = core.replicas.get_mut(&shard) {
            replica.group.pin(oldest);
        }
    }

    /// The store has pinned a snapshot.
    pub(super) fn on_opened(&mut self, core: &mut Core, id: SnapshotId) {
        let Some((to, sending)) = self.sending_mut(&id) else {
            // The transfer was given up meanwhile.
            return core.outbox.push(Output::Store(StorageRequest::CloseSnapshot { id }));
        };
        if id.last.index == LogIndex(0) {
            return self.end_sending(core, id.shard, to);
        }
        sending.id = Some(id);
        core.outbox.push(Output::Store(StorageRequest::ReadSnapshot { id, sequence: 0 }));
        self.pin_log(core, id.shard);
    }

    /// The store has read a chunk.
    pub(super) fn on_read(
        &mut self,
        core: &mut Core,
        id: SnapshotId,
        sequence: u64,
        chunk: Option<SnapshotChunk>,
    ) {
        let now = core.now;
        let Some((to, sending)) = self.sending_mut(&id) else { return };
        match chunk {
            Some(chunk) if sequence == sending.sequence => {
                sending.chunk = Some(chunk);
                sending.resend_count = 0;
                sending.sent_at = now;
                self.send_chunk(core, id.shard, to);
            }
            Some(_) => {}
            None => self.end_sending(core, id.shard, to),
        }
    }

    fn send_chunk(&mut self, core: &mut Core, shard: ShardId, to: NodeId) {
        let Some(Sending { term, id: Some(id), sequence, chunk: Some(chunk), .. }) =
            self.sending.get(&(shard, to))
        else {
            return;
        };
        let (term, id, sequence, chunk) = (*term, *id, *sequence, chunk.clone());
        let message = SnapshotMessage::Chunk { term, id, sequence, chunk };
        core.outbox.send(to, PeerMessage::Snapshot(message));
    }

    /// Sends unanswered chunks again, and gives up receivers that have not answered for long.
    pub(super) fn resend_chunks(&mut self, core: &mut Core) {
        let patience: Duration = core.config.timings.heartbeat * PATIENCE_HEARTBEATS;
        let now = core.now;
        let late = self.sending.iter_mut().filter_map(|(key, sending)| {
            let is_late = sending.chunk.is_some() && now >= sending.sent_at + patience;
            if is_late {
                sending.sent_at = now;
                sending.resend_count += 1;
            }
            is_late.then_some((*key, sending.resend_count > RESENDS_MAX))
        });
        let late: Vec<_> = late.collect();
        for ((shard, to), is_lost) in late {
            if is_lost {
                mark!(SnapshotGivenUp);
                self.end_sending(core, shard, to);
            } else {
                self.send_chunk(core, shard, to);
            }
        }
    }

    /// Takes a chunk from a peer, or an answer to one.
    pub(super) fn on_message(&mut self, core: &mut Core, from: NodeId, message: SnapshotMessage) {
        match message {
            SnapshotMessage::Chunk { term, id, sequence, chunk } => {
                self.on_chunk(core, from, term, id, sequence, chunk);
            }
            SnapshotMessage::Staged { id, sequence } => {
                self.on_chunk_taken(core, from, &id, sequence)
            }
            SnapshotMessage::Refused { id } => {
                if self.sending_mut(&id).is_some_and(|(to, _)| to == from) {
                    self.end_sending(core, id.shard, from);
                    core.touched.insert(id.shard);
                }
            }
        }
    }

    /// The receiver has staged a chunk: reads the next one. After the last chunk the receiver's
    /// group reports that it has gone on.
    fn on_chunk_taken(&mut self, core: &mut Core, from: NodeId, id: &SnapshotId, sequence: u64) {
        let Some((to, sending)) = self.sending_mut(id) else { return };
        if to != from || sequence != sending.sequence {
            return;
        }
        sending.resend_count = 0;
        if sending.chunk.as_ref().is_some_and(|chunk| !chunk.is_last) {
            sending.chunk = None;
            sending.sequence += 1;
            let sequence = sending.sequence;
            core.outbox.push(Output::Store(StorageRequest::ReadSnapshot { id: *id, sequence }));
        }
    }

    /// The disk is full: gives up staged snapshots that are not being installed, and accepts no
    /// others. The remaining room is needed for work that makes room.
    pub(super) fn stop_receiving(&mut self, core: &mut Core) {
        self.receiving.retain(|shard, receiving| {
            if !receiving.is_installing {
                core.outbox.push(Output::Store(StorageRequest::DropStaged { shard: *shard }));
            }
            receiving.is_installing
        });
    }

    fn on_chunk(
        &mut self,
        core: &mut Core,
        from: NodeId,
        term: Term,
        id: SnapshotId,
        sequence: u64,
        chunk: SnapshotChunk,
    ) {
        core.add_empty_replica(id.shard);
        let Some(replica) = core.replicas.get_mut(&id.shard) else { return };
        core.touched.insert(id.shard);
        if let Some(receiving) = self.receiving.get(&id.shard)
            && receiving.is_installing
        {
            // The leader repeats the last chunk because the answer to it was lost.
            if receiving.id == id {
                let staged = SnapshotMessage::Staged { id, sequence };
                core.outbox.send(from, PeerMessage::Snapshot(staged));
            }
            return;
        }
        if !replica.group.on_snapshot_offer(core.now, from, term, id.last) || core.disk.is_full {
            return;
        }
        let receiving = self.receiving.entry(id.shard).or_insert(Receiving {
            id,
            from,
            last: None,
            is_installing: false,
        });
        if receiving.id != id {
            *receiving = Receiving { id, from, last: None, is_installing: false };
        }
        if chunk.is_last {
            receiving.last = Some(sequence);
        }
        core.outbox.push(Output::Store(StorageRequest::StageChunk { id, sequence, chunk }));
    }

    /// The store has staged a chunk, or refused it.
    pub(super) fn on_chunk_staged(
        &mut self,
        core: &mut Core,
        id: SnapshotId,
        sequence: u64,
        result: Result<(), ChunkRefusal>,
    ) {
        let receiving = self.receiving.get_mut(&id.shard);
        let Some(receiving) = receiving.filter(|receiving| receiving.id == id) else { return };
        let from = receiving.from;
        if result.is_err() {
            // The transfer is remembered, because earlier chunks may still take space.
            receiving.last = None;
            let refused = SnapshotMessage::Refused { id };
            return core.outbox.send(from, PeerMessage::Snapshot(refused));
        }
        core.outbox.send(from, PeerMessage::Snapshot(SnapshotMessage::Staged { id, sequence }));
        if receiving.last == Some(sequence)
            && !receiving.is_installing
            && let Some(replica) = core.replicas.get_mut(&id.shard)
            && replica.group.begin_install(id.last)
        {
            receiving.is_installing = true;
            mark!(SnapshotStaged);
            core.outbox.push(Output::Store(StorageRequest::InstallSnapshot { id }));
        }
    }

    /// The snapshot is durably the shard's state. Returns false if the replica is gone.
    pub(super) fn on_installed(
        &mut self,
        core: &mut Core,
        id: SnapshotId,
        state: InstalledState,
    ) -> bool {
        let SnapshotId { shard, last, .. } = id;
        self.receiving.remove(&shard);
        let initial = core.initial_configuration(shard);
        let Some(replica) = core.replicas.get_mut(&shard) else { return false };
        let configuration = state.configuration.unwrap_or(initial);
        replica.group.on_installed(core.now, last, configuration);
        mark!(SnapshotInstalled);
        replica.locking.install(state.transactions);
        replica.level = state.level;
        replica.store_applied = last.index;
        replica.flushed = last.index;
        core.outbox.push(Output::Store(StorageRequest::Release { shard, floor: last }));
        core.touched.insert(shard);
        true
    }
}
