//! Reads of clients that wait for memory or for the disk.
//!
//! Such a read is carried out later, on the state of that time. That is as right as if the request had arrived later,
//! unless the state of its shard was replaced in between; then it is rejected.
//!
//! # Memory
//!
//! The size of a response shows only after the read. So a read is carried out only while there is memory for its
//! client, and again if its response turns out to be too large for that. Waiting reads are served in turn, one for each
//! client. A read that has waited for long is rejected: its client has most probably asked again.
//!
//! # Cache misses
//!
//! One thread owns the engine, and would stand still for each block that a read takes from a slow disk. So a read can
//! be tried on the cache alone. If a block is missing, the driver runs a [`Prefetch`] elsewhere, any number at a time,
//! and the read is tried again. A prefetch only fills the cache, so no result depends on it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use kv_types::id::ShardId;
use kv_types::storage::{Read, ReadError, StorageReply, StorageRequest};
use kv_types::time::Instant;

use crate::engine::Engine;
use crate::lsm::Prefetch;

/// The longest wait for memory: less than clients wait for a response before they ask again.
const MEMORY_WAIT_MAX: Duration = Duration::from_millis(800);
/// Bytes of a response beside its content.
const RESPONSE_BYTES: usize = 64;
/// Limit of reads served in one go, so that nothing else waits for long.
const SERVED_MAX: usize = 256;
/// The rounds of prefetches for one read: enough for a key and a path through its collection. After these the engine
/// reads for itself, because the blocks may be corrupt, or too many for the cache.
const PREFETCH_ROUNDS_MAX: u32 = 5;

/// The connection that waits for a read.
pub trait Client {
    /// Keeps the memory of a response reserved until it is dropped.
    type Held;

    /// Tells the connection from all others.
    fn id(&self) -> u64;
    /// Returns true if nobody waits for a response any more.
    fn is_closed(&self) -> bool;
    /// The largest response for which there is memory now.
    fn response_bytes_max(&self) -> usize;
    /// Reserves the memory of a response.
    fn hold(&self, bytes: usize) -> Self::Held;
}

/// Replies for the node, and the memory that they hold.
#[derive(Debug)]
pub struct Results<H> {
    /// The replies.
    pub replies: Vec<StorageReply>,
    /// Memory of the values that were read for clients.
    pub held: Vec<H>,
}

impl<H> Default for Results<H> {
    fn default() -> Self {
        Self { replies: Vec::new(), held: Vec::new() }
    }
}

/// Names the read that a prefetch is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadId(u64);

#[derive(Debug)]
struct Waiting<C> {
    read: Read,
    client: C,
    /// The time since which it waits for memory.
    since: Instant,
    /// The size of its response, as far as it is known.
    response_bytes: usize,
    prefetch_rounds: u32,
}

/// The reads that wait.
#[derive(Debug)]
pub struct ReadQueue<C> {
    /// True while reads that miss the cache are put off. That pays only if the disk is slower than a change of threads.
    pub defers_misses: bool,
    /// Reads that wait for memory, by client; no queue is empty.
    awaiting_memory: BTreeMap<u64, VecDeque<Waiting<C>>>,
    /// The client that was served last.
    last_served: u64,
    /// Reads that wait for the disk, with the number of their unfinished prefetches.
    awaiting_disk: BTreeMap<ReadId, (Waiting<C>, usize)>,
    last_id: ReadId,
    /// Prefetches that the driver has not taken yet.
    prefetches: Vec<(ReadId, Prefetch)>,
}

impl<C> Default for ReadQueue<C> {
    fn default() -> Self {
        Self {
            defers_misses: false,
            awaiting_memory: BTreeMap::new(),
            last_served: 0,
            awaiting_disk: BTreeMap::new(),
            last_id: ReadId::default(),
            prefetches: Vec::new(),
        }
    }
}

impl<C: Client> ReadQueue<C> {
    /// Carries out the read of a client, or lets it wait.
    pub fn read(
        &mut self,
        now: Instant,
        engine: &mut Engine,
        (read, client): (Read, C),
        to: &mut Results<C::Held>,
    ) {
        let waiting = Waiting {
            read,
            client,
            since: now,
            response_bytes: RESPONSE_BYTES,
            prefetch_rounds: 0,
        };
        self.admit(engine, waiting, to);
    }

    /// Carries out any other request of the engine.
    pub fn execute(
        &mut self,
        engine: &mut Engine,
        request: &StorageRequest,
        to: &mut Results<C::Held>,
    ) {
        let replaced: Option<ShardId> = match request {
            StorageRequest::RemoveShard { shard } => Some(*shard),
            StorageRequest::InstallSnapshot { id } => Some(id.shard),
            _ => None,
        };
        if let Some(shard) = replaced {
            self.reject(to, |waiting| waiting.read.shard == shard);
            let stale =
                self.awaiting_disk.extract_if(.., |_, (waiting, _)| waiting.read.shard == shard);
            to.replies.extend(stale.map(|(_, (waiting, _))| rejection(&waiting.read)));
        }
        to.replies.extend(engine.execute(request));
    }

    /// Takes the prefetches to run. The driver calls [`ReadQueue::on_prefetched`] after each.
    pub fn take_prefetches(&mut self) -> Vec<(ReadId, Prefetch)> {
        std::mem::take(&mut self.prefetches)
    }

    /// Tries a read again if this was the last of its prefetches.
    pub fn on_prefetched(
        &mut self,
        now: Instant,
        engine: &mut Engine,
        id: ReadId,
        to: &mut Results<C::Held>,
    ) {
        let Some((_, unfinished)) = self.awaiting_disk.get_mut(&id) else { return };
        *unfinished -= 1;
        if *unfinished == 0
            && let Some((waiting, _)) = self.awaiting_disk.remove(&id)
        {
            self.admit(engine, Waiting { since: now, ..waiting }, to);
        }
    }

    /// Returns true if a read waits for memory. The driver then calls [`ReadQueue::serve`] from time to time.
    pub fn awaits_memory(&self) -> bool {
        !self.awaiting_memory.is_empty()
    }

    /// Returns true if there is memory for one of those reads.
    pub fn can_serve(&self) -> bool {
        self.next_ready().is_some()
    }

    /// Serves some of the reads for which there is memory, and rejects those that have waited for long.
    pub fn serve(&mut self, now: Instant, engine: &mut Engine, to: &mut Results<C::Held>) {
        self.reject(to, |waiting| now > waiting.since + MEMORY_WAIT_MAX);
        for _ in 0..SERVED_MAX {
            let Some(id) = self.next_ready() else { return };
            self.last_served = id;
            let mut queue: VecDeque<Waiting<C>> =
                self.awaiting_memory.remove(&id).unwrap_or_default();
            if let Some(first) = queue.pop_front()
                && let Some(unserved) = self.attempt(engine, first, to)
            {
                queue.push_front(unserved);
            }
            if !queue.is_empty() {
                self.awaiting_memory.insert(id, queue);
            }
        }
    }

    /// A read never overtakes one of its client that waits for memory, or that one could wait for ever.
    fn admit(&mut self, engine: &mut Engine, waiting: Waiting<C>, to: &mut Results<C::Held>) {
        let id: u64 = waiting.client.id();
        if let Some(queue) = self.awaiting_memory.get_mut(&id) {
            queue.push_back(waiting);
        } else if let Some(unserved) = self.attempt(engine, waiting, to) {
            self.awaiting_memory.insert(id, VecDeque::from([unserved]));
        }
    }

    /// Returns the read if there is no memory for its response.
    fn attempt(
        &mut self,
        engine: &mut Engine,
        waiting: Waiting<C>,
        to: &mut Results<C::Held>,
    ) -> Option<Waiting<C>> {
        if waiting.client.is_closed() {
            to.replies.push(rejection(&waiting.read));
            return None;
        }
        let bytes_max: usize = waiting.client.response_bytes_max();
        if bytes_max < waiting.response_bytes {
            return Some(waiting);
        }
        let may_defer: bool = self.defers_misses && waiting.prefetch_rounds < PREFETCH_ROUNDS_MAX;
        let result = if may_defer {
            engine.read_cached(&waiting.read)
        } else {
            Ok(engine.read(&waiting.read))
        };
        let reply: StorageReply = match result {
            // It speaks of corruption, and there is none. The driver ends the process.
            Ok(_) if engine.unknown_version().is_some() => return None,
            Ok(reply) => reply,
            Err(prefetches) => {
                self.await_disk(waiting, prefetches);
                return None;
            }
        };
        let response_bytes: usize = match &reply {
            StorageReply::Read { result: Ok(answer), .. } => answer.size() + RESPONSE_BYTES,
            _ => RESPONSE_BYTES,
        };
        if response_bytes > bytes_max {
            return Some(Waiting { response_bytes, ..waiting });
        }
        to.held.push(waiting.client.hold(response_bytes));
        to.replies.push(reply);
        None
    }

    fn await_disk(&mut self, mut waiting: Waiting<C>, prefetches: Vec<Prefetch>) {
        assert!(!prefetches.is_empty(), "a read that is put off has something to wait for");
        self.last_id.0 += 1;
        let id: ReadId = self.last_id;
        waiting.prefetch_rounds += 1;
        self.awaiting_disk.insert(id, (waiting, prefetches.len()));
        self.prefetches.extend(prefetches.into_iter().map(|prefetch| (id, prefetch)));
    }

    /// The next client in turn for whose first read there is memory.
    fn next_ready(&self) -> Option<u64> {
        let behind =
            self.awaiting_memory.range((Bound::Excluded(self.last_served), Bound::Unbounded));
        let mut in_turn = behind.chain(self.awaiting_memory.range(..=self.last_served));
        let is_ready =
            |first: &Waiting<C>| first.response_bytes <= first.client.response_bytes_max();
        in_turn.find(|(_, queue)| queue.front().is_some_and(is_ready)).map(|(id, _)| *id)
    }

    /// Rejects some of the reads that wait for memory.
    fn reject(&mut self, to: &mut Results<C::Held>, is_rejected: impl Fn(&Waiting<C>) -> bool) {
        self.awaiting_memory.retain(|_, queue| {
            let rejected = queue.iter().filter(|waiting| is_rejected(waiting));
            to.replies.extend(rejected.map(|waiting| rejection(&waiting.read)));
            queue.retain(|waiting| !is_rejected(waiting));
            !queue.is_empty()
        });
    }
}

fn rejection(read: &Read) -> StorageReply {
    StorageReply::Read { handle: read.handle, result: Err(ReadError::NoRoom) }
}
