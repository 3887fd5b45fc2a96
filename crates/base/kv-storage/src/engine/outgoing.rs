//! Snapshots that are sent to other nodes.
//!
//! A snapshot pins a view of the tree and a copy of the machine at the moment when it is opened,
//! and is then read chunk by chunk ([`kv_types::wire::snapshot::SnapshotChunk`]) while applying goes on. If
//! a transaction had prepared earlier, later writes may have an older version than existing ones,
//! so versions cannot separate the two. Therefore the memtable is sealed first, and the view covers
//! sealed data only.
//!
//! All versions that can still be read here are sent, so that the receiver answers for the past
//! like the sender. Of a key that was overwritten very often only the newest versions are sent
//! ([`HISTORY_BYTES_MAX`](kv_types::wire::snapshot::HISTORY_BYTES_MAX)), and the receiver refuses reads
//! that are older than these.
//!
//! A view takes memory and disk space: it pins the memtables that wait for their flush, and the
//! tables from the time of its opening. So at most [`OPEN_MAX`] snapshots are open, and the one
//! that was idle longest is closed for a new one. A receiver that comes back later begins anew.
//!
//! A sealed memtable repeats the metadata of all shards, so snapshots seal no more than
//! [`SEALED_MAX`] memtables while the flushes lag behind. A further snapshot is closed at once.

use kv_types::id::{LogId, ShardId, Timestamp};
use kv_types::machine::LocalShardId;
use kv_types::storage::{SnapshotId, StorageDamage, StorageReply};
use kv_types::wire::snapshot::{History, RowsBuilder, SnapshotChunk};

use super::Engine;
use crate::lsm::{ReadView, TreeError, Visit, Watermarks};

/// Limit of open snapshots.
pub const OPEN_MAX: usize = 4;
/// With so many sealed memtables no other one is sealed for a snapshot.
pub(super) const SEALED_MAX: usize = OPEN_MAX;

const LOCAL_ID_BYTES: usize = 4;
const VERSION_BYTES: usize = 8;

/// An open snapshot.
#[derive(Debug)]
pub(super) struct Outgoing {
    id: SnapshotId,
    pub(super) local_id: LocalShardId,
    view: ReadView,
    /// The encoded machine.
    machine: Vec<u8>,
    /// Reads can see all versions above these, and the newest version at that time.
    watermarks: Watermarks,
    /// Beginning of the known history.
    readable_from: Timestamp,
    /// Start of the next chunk.
    position: Position,
    /// The chunk that was read last, with its number: it may have to be sent again.
    current: Option<(u64, SnapshotChunk)>,
}

/// Progress of reading a snapshot.
#[derive(Debug)]
enum Position {
    /// Number of bytes of the machine that were read.
    Machine(usize),
    /// All keys below this.
    Rows(Vec<u8>),
    /// Everything.
    End,
}

impl Outgoing {
    pub(super) fn id(&self) -> SnapshotId {
        self.id
    }

    /// A chunk, if it is the one that was read last, or the one behind it.
    fn read(&mut self, sequence: u64) -> Result<Option<SnapshotChunk>, TreeError> {
        let due = match &self.current {
            Some((number, chunk)) if *number == sequence => return Ok(Some(chunk.clone())),
            Some((number, _)) => number + 1,
            None => 0,
        };
        if sequence != due {
            return Ok(None);
        }
        let chunk = match &self.position {
            Position::Machine(done) => self.read_machine(*done, sequence),
            Position::Rows(from) => self.read_rows(&from.clone(), sequence)?,
            Position::End => return Ok(None),
        };
        self.current = Some((sequence, chunk.clone()));
        Ok(Some(chunk))
    }

    fn read_machine(&mut self, done: usize, sequence: u64) -> SnapshotChunk {
        let (chunk, rest) = SnapshotChunk::of_machine(&self.machine[done..], &self.id, sequence);
        self.position = match rest.len() {
            0 => Position::Rows(self.local_id.0.to_be_bytes().to_vec()),
            left => Position::Machine(self.machine.len() - left),
        };
        chunk
    }

    fn read_rows(&mut self, from: &[u8], sequence: u64) -> Result<SnapshotChunk, TreeError> {
        let mut rows = RowsBuilder::new(self.readable_from);
        let next =
            read_page((&self.view, &self.watermarks), (from, None), &mut rows, |_, _, _| true)?;
        let is_last = next.is_none();
        self.position = next.map_or(Position::End, Position::Rows);
        Ok(rows.seal(&self.id, sequence, is_last))
    }
}

/// Adds the versions of whole keys from `from` on, up to the key `last` or the end of the local id. Returns the next
/// key if the chunk is full before that. `is_known` gets each key and value with the newest timestamp at which that
/// version would be read, and ends the key's versions if it returns false.
pub(super) fn read_page(
    (view, watermarks): (&ReadView, &Watermarks),
    (from, last): (&[u8], Option<&[u8]>),
    rows: &mut RowsBuilder,
    is_known: impl Fn(&[u8], &[u8], Timestamp) -> bool,
) -> Result<Option<Vec<u8>>, TreeError> {
    let local_id: &[u8; LOCAL_ID_BYTES] = from.first_chunk().expect("a stored key has one");
    let to = (u32::from_be_bytes(*local_id) + 1).to_be_bytes();
    // The current key, and the versions of it that are to be sent.
    let (mut current, mut history) = (Vec::new(), History::default());
    let mut is_full = false;
    let mut at: Timestamp = Timestamp::MAX;
    view.visit_versions((from, &to), watermarks, |key, value| {
        let (prefix, version) = split(key);
        if prefix != current {
            if last.is_some_and(|last| prefix > last) {
                return Visit::Nothing;
            }
            if !history.is_empty() && !rows.push(&history) {
                is_full = true;
                return Visit::Nothing;
            }
            (current, history, at) = (prefix.to_vec(), History::default(), Timestamp::MAX);
        }
        let is_pushed =
            is_known(prefix, value, at) && history.push(&key[LOCAL_ID_BYTES..], value, version);
        at = Timestamp(version.0.saturating_sub(1));
        if is_pushed { Visit::Version } else { Visit::Key }
    })?;
    if !is_full && !history.is_empty() {
        is_full = !rows.push(&history);
    }
    Ok(is_full.then_some(current))
}

impl Engine {
    /// Opens a snapshot of a shard's applied state. Returns [`StorageReply::SnapshotOpened`], or
    /// [`StorageReply::Damaged`]. If the flushes lag too far behind, the snapshot is closed at
    /// once.
    pub fn open_snapshot(&mut self, shard: ShardId, nonce: u64) -> StorageReply {
        if self.damage.is_some() {
            return self.damage_reply();
        }
        let is_same = |it: &&Outgoing| it.id.shard == shard && it.id.nonce == nonce;
        if let Some(open) = self.outgoing.iter().find(is_same) {
            return StorageReply::SnapshotOpened { id: open.id };
        }
        let id = SnapshotId { shard, last: self.applied(shard), nonce };
        if id.last != LogId::default()
            && let Some(open) = self.pin(id)
        {
            if self.outgoing.len() == OPEN_MAX {
                self.outgoing.pop_front();
            }
            self.outgoing.push_back(open);
        }
        StorageReply::SnapshotOpened { id }
    }

    /// Seals the memtable and pins a shard's applied state. None if too many memtables are sealed, or a part of it is
    /// corrupt.
    fn pin(&mut self, id: SnapshotId) -> Option<Outgoing> {
        let tree = self.tree.as_ref()?;
        if self.has_corrupt_blocks(id.shard) || self.state.shards.get(&id.shard)?.awaits_snapshot()
        {
            return None;
        }
        if !tree.is_active_empty() {
            if tree.sealed_count() >= SEALED_MAX {
                return None;
            }
            self.seal();
        }
        let view = self.tree.as_ref()?.sealed_view();
        let state = self.state.shards.get(&id.shard)?;
        let mut machine = state.machine.encode();
        planted!(self.mutants, SnapshotWithoutSessions, machine.truncate(first_part(&machine)));
        let mut watermarks = Watermarks::everywhere(Timestamp::MAX);
        watermarks.follow(state.local_id.0, &state.machine);
        Some(Outgoing {
            id,
            local_id: state.local_id,
            view,
            machine,
            watermarks,
            readable_from: state.readable_from,
            position: Position::Machine(0),
            current: None,
        })
    }

    /// Reads a chunk of an open snapshot. Returns [`StorageReply::SnapshotRead`], or
    /// [`StorageReply::Damaged`]. A corrupt block closes the snapshot.
    pub fn read_snapshot(&mut self, id: SnapshotId, sequence: u64) -> StorageReply {
        if self.damage.is_some() {
            return self.damage_reply();
        }
        let Some(at) = self.outgoing.iter().position(|open| open.id == id) else {
            return StorageReply::SnapshotRead { id, sequence, chunk: None };
        };
        let mut open = self.outgoing.remove(at).expect("it was found there");
        let chunk = open.read(sequence);
        // The last one is the one that was used last.
        self.outgoing.push_back(open);
        match chunk {
            Ok(chunk) => StorageReply::SnapshotRead { id, sequence, chunk },
            Err(error) if self.is_stale_or_repairable(&error) => {
                self.close_snapshot(id);
                StorageReply::SnapshotRead { id, sequence, chunk: None }
            }
            Err(error) => {
                self.give_up(error);
                self.damage_reply()
            }
        }
    }

    /// An open snapshot may read a table that a compaction has replaced since.
    fn is_stale_or_repairable(&mut self, error: &TreeError) -> bool {
        let is_retired =
            |it: StorageDamage| self.tree.as_ref().is_some_and(|tree| tree.is_retired(&it.file));
        error.damage().is_some_and(is_retired) || self.is_repairable(error)
    }

    /// Closes a snapshot, if it is open.
    pub fn close_snapshot(&mut self, id: SnapshotId) {
        self.outgoing.retain(|open| open.id != id);
    }
}

/// A stored key without its version, and the version.
fn split(key: &[u8]) -> (&[u8], Timestamp) {
    let (prefix, version) = key.split_last_chunk::<VERSION_BYTES>().expect("a stored key has one");
    (prefix, Timestamp(!u64::from_be_bytes(*version)))
}

/// End of the first part of an encoded machine; sessions and transactions follow.
fn first_part(machine: &[u8]) -> usize {
    machine.first_chunk().map_or(0, |size| 4 + u32::from_le_bytes(*size) as usize)
}
