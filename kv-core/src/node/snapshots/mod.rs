//! Transfer of snapshots, from a leader to a member that needs entries which no log holds any
//! longer, or that is [stalled].
//!
//! The leader's store pins the applied state and reads it in numbered chunks. The receiver's store
//! stages and acknowledges them in order. Only a [`window`] of chunks is on its way, so no node
//! holds a whole snapshot in memory. A lost chunk or answer is noticed
//! by time, and the chunk is sent again. After the last chunk the receiver's store installs all of
//! them as the shard's state in one step. Then the receiver's group goes on from there and tells
//! the leader.
//!
//! A transfer is given up when the leadership ends, when the receiver refuses a chunk because it
//! has lost the earlier ones or needs no snapshot, or when it does not answer for long. If the
//! member still needs a snapshot, another transfer begins from the start.
//! [`retention`] keeps the entries that make a snapshot, or a second one, unnecessary.
//!
//! **May touch:** the logs of all replicas, and the state of one that sends or receives; it may create an empty one.

mod eviction;
mod retention;
mod stalled;
mod window;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use kv_types::id::{LogIndex, NodeId, ShardId, Term};
use kv_types::storage::{InstalledState, SnapshotId, StorageRequest};
use kv_types::wire::snapshot::{ChunkRefusal, SnapshotChunk};
use kv_types::wire::{PeerMessage, SnapshotMessage};

use super::Output;
use super::shared::Core;
use crate::raft::Timings;
use crate::tables::SortedMap;
use retention::Retention;
use window::{CHUNKS_MAX, Window};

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
    receiving: SortedMap<ShardId, Receiving>,
    pub(super) requests: stalled::SnapshotRequests,
    pub(super) eviction: eviction::Eviction,
    pub(super) retention: Retention,
}

/// A snapshot that is being sent.
#[derive(Debug)]
struct Sending {
    term: Term,
    nonce: u64,
    /// The id of the snapshot, once the store has opened it.
    id: Option<SnapshotId>,
    window: Window,
}

impl Sending {
    /// Asks the store for the next chunk, if the window has room.
    fn read_on(&mut self, core: &mut Core) {
        if let Some(id) = self.id
            && let Some(sequence) = self.window.begin_read()
        {
            core.outbox.push(Output::Store(StorageRequest::ReadSnapshot { id, sequence }));
        }
    }

    fn send(&self, core: &mut Core, to: NodeId, sequence: u64, chunk: SnapshotChunk) {
        if let Some(id) = self.id {
            let message = SnapshotMessage::Chunk { term: self.term, id, sequence, chunk };
            core.outbox.send(to, PeerMessage::Snapshot(message));
        }
    }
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
    /// The number of the chunk that the store needs next.
    next: u64,
    /// Chunks that have arrived before their turn.
    early: BTreeMap<u64, SnapshotChunk>,
}

impl Receiving {
    fn new(id: SnapshotId, from: NodeId) -> Self {
        Self { id, from, last: None, is_installing: false, next: 0, early: BTreeMap::new() }
    }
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
        let is_overtaken = |receiving: &Receiving| {
            !receiving.is_installing && !replica.group.has_use_for(receiving.id.last)
        };
        if self.receiving.get(&shard).is_some_and(is_overtaken) {
            self.receiving.remove(&shard);
            core.outbox.push(Output::Store(StorageRequest::DropStaged { shard }));
        }
        let term = replica.group.term();
        let mut needed: Vec<NodeId> = replica.group.needs_snapshot(core.now);
        if replica.is_leader() {
            needed.extend(self.requests.requesters(core.now, shard));
        }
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
        let mut chunks_max = CHUNKS_MAX;
        planted!(SnapshotNotPipelined, chunks_max = 1);
        let window = Window::new(chunks_max);
        let sending = Sending { term, nonce, id: None, window };
        self.sending.insert((shard, to), sending);
        mark!(SnapshotBegun);
        core.outbox.push(Output::Store(StorageRequest::OpenSnapshot { shard, nonce }));
    }

    /// After a flush: releases log entries, and abandons snapshots whose receivers would need too many of them.
    pub(super) fn on_flushed(&mut self, core: &mut Core) {
        self.retention.on_flushed(core);
        while let Some(shard) = self.retention.over_budget(core) {
            while let Some((_, to)) = self.sending.keys().copied().find(|(of, _)| *of == shard) {
                self.end_sending(core, shard, to);
            }
            if !self.retention.give_up(core, shard) {
                break;
            }
        }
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
        sending.read_on(core);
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
        let Some((to, sending)) = self.sending_mut(&id) else { return };
        let Some(chunk) = chunk else { return self.end_sending(core, id.shard, to) };
        if sending.window.on_read(core.now, sequence, &chunk) {
            sending.send(core, to, sequence, chunk);
            sending.read_on(core);
        }
    }

    /// Sends unanswered chunks again, and gives up receivers that have not answered for long.
    pub(super) fn resend_chunks(&mut self, core: &mut Core) {
        let Timings { heartbeat, election_max, .. } = core.config.timings;
        let mut lost: Vec<(ShardId, NodeId)> = Vec::new();
        for (&(shard, to), sending) in &mut self.sending {
            let delay: Duration =
                core.links.get(&to).map_or(Duration::ZERO, |link| link.echo.timeout(core.now));
            let patience: Duration = delay.min(election_max).max(heartbeat * PATIENCE_HEARTBEATS);
            match sending.window.take_overdue(core.now, patience) {
                Some(_) if sending.window.resend_count > RESENDS_MAX => lost.push((shard, to)),
                Some((sequence, chunk)) => sending.send(core, to, sequence, chunk),
                None => {}
            }
        }
        for (shard, to) in lost {
            mark!(SnapshotGivenUp);
            self.end_sending(core, shard, to);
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
                    mark!(SnapshotRefused);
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
        if to == from {
            sending.window.on_staged(core.now, sequence);
            sending.read_on(core);
        }
    }

    /// The disk became full or scarce: gives up staged snapshots that are not being installed. The remaining room is
    /// needed for work that makes room.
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
        if !replica.group.on_snapshot_offer(core.now, from, term, id.last) {
            return;
        }
        // A full disk spends up to half of its reserve on a snapshot, but only if the shard is down without it, or
        // the replica is of no use.
        let can_wait = || {
            core.has_quorum_elsewhere(id.shard, from)
                && !core.corruption.stalled.contains(&id.shard)
        };
        if core.disk.is_full && (core.disk.is_scarce || can_wait()) {
            if self.receiving.remove(&id.shard).is_some() {
                core.outbox.push(Output::Store(StorageRequest::DropStaged { shard: id.shard }));
            }
            return;
        }
        let receiving = self.receiving.entry(id.shard).or_insert_with(|| Receiving::new(id, from));
        if receiving.id != id {
            *receiving = Receiving::new(id, from);
        }
        if chunk.is_last {
            receiving.last = Some(sequence);
        }
        let mut stage = |sequence: u64, chunk: SnapshotChunk| {
            core.outbox.push(Output::Store(StorageRequest::StageChunk { id, sequence, chunk }));
        };
        // The store acknowledges a repeated chunk, and refuses one of a snapshot whose beginning it has lost.
        let window: u64 = if receiving.next == 0 { 1 } else { CHUNKS_MAX as u64 };
        if !(receiving.next..receiving.next + window).contains(&sequence) {
            return stage(sequence, chunk);
        }
        receiving.early.insert(sequence, chunk);
        while let Some(chunk) = receiving.early.remove(&receiving.next) {
            stage(receiving.next, chunk);
            receiving.next += 1;
        }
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
            *receiving =
                Receiving { is_installing: receiving.is_installing, ..Receiving::new(id, from) };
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
        // A stalled replica may get a snapshot of the very entry that it has applied last.
        let is_released: bool = replica.group.floor() == last;
        replica.group.on_installed(core.now, last, configuration);
        mark!(SnapshotInstalled);
        replica.locking.install(state.transactions);
        replica.level = replica.level.max(state.level);
        replica.store_applied = last.index;
        replica.flushed = last.index;
        if !is_released {
            core.outbox.push(Output::Store(StorageRequest::Release { shard, floor: last }));
        }
        core.touched.insert(shard);
        true
    }
}
