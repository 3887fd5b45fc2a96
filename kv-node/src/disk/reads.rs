//! Reads for clients, which wait until there is memory for their answers.
//!
//! The size of an answer shows only after the read. So a read is carried out only when there is
//! memory for an answer of any size, and all reads for a client wait while the client has much left
//! to take. Waiting reads are served in turn, one for each client; reads of one client keep their
//! order.
//!
//! A read that has waited for long is refused: its client has most probably asked again, and would
//! not take the answer. A read is also refused when its client is gone, or the state of its shard
//! is about to be replaced.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kv_storage::engine::Engine;
use kv_types::id::ShardId;
use kv_types::storage::{ReadError, StorageReply, StorageRequest};

use super::Answers;
use crate::net::replies::{Allowance, Mailbox, MemoryBudget, SMALL_REPLY_BYTES};

/// Longest wait of a read: less than clients wait for an answer before they ask again.
const PATIENCE: Duration = Duration::from_millis(800);
/// Longest interval between two checks of the waiting reads.
pub(super) const LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// Bytes of an answer beside its content.
const ANSWER_BYTES: usize = 64;
/// Limit of reads served in one go, so that nothing else waits for long.
const SERVED_MAX: usize = 256;

/// Work for the engine.
#[derive(Debug)]
pub(crate) struct EngineWork {
    /// The request.
    pub(crate) request: StorageRequest,
    /// The client of a read; none for all other requests.
    pub(crate) client: Option<Arc<Mailbox>>,
}

/// Waiting reads.
#[derive(Debug)]
pub(super) struct Reads {
    budget: Arc<MemoryBudget>,
    /// Lines of waiting reads, by connection; no line is empty.
    lines: BTreeMap<u64, Line>,
    /// The connection that was served last.
    served: u64,
}

#[derive(Debug)]
struct Line {
    client: Arc<Mailbox>,
    reads: VecDeque<Waiting>,
}

#[derive(Debug)]
struct Waiting {
    request: StorageRequest,
    since: Instant,
    /// True if the answer turned out to be large.
    is_large: bool,
}

impl Line {
    /// Returns true if there is memory for the answer to the first read of the line.
    fn is_ready(&self) -> bool {
        let is_large = self.reads.front().is_some_and(|read| read.is_large);
        match self.client.allowance() {
            Allowance::Any => true,
            Allowance::Small => !is_large,
            Allowance::Nothing => false,
        }
    }
}

impl Reads {
    /// No waiting reads.
    pub(super) fn new(budget: Arc<MemoryBudget>) -> Self {
        Self { budget, lines: BTreeMap::new(), served: 0 }
    }

    /// Returns true if no read waits.
    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Carries out a request, or lets it wait.
    pub(super) fn carry_out(&mut self, engine: &mut Engine, work: EngineWork, to: &mut Answers) {
        let EngineWork { request, client } = work;
        let Some(client) = client else {
            if let Some(shard) = replaced_shard(&request) {
                self.refuse(to, |read| shard_of(&read.request) == Some(shard));
            }
            to.replies.extend(engine.execute(&request));
            return;
        };
        let line = self.lines.get_mut(&client.id);
        let waiting = Waiting { request, since: Instant::now(), is_large: false };
        match line {
            Some(line) => line.reads.push_back(waiting),
            None => {
                if let Some(waiting) = try_read(engine, &client, waiting, to) {
                    let reads = VecDeque::from([waiting]);
                    self.lines.insert(client.id, Line { client, reads });
                }
            }
        }
    }

    /// Returns true if a waiting read can be served. If not, [`MemoryBudget::freed`] tells when to check
    /// again.
    pub(super) fn look_for_memory(&self) -> bool {
        if self.is_empty() {
            return false;
        }
        // The order matters: memory that is given back after the check is then reported.
        self.budget.want();
        self.next_ready().is_some()
    }

    /// Serves some of the reads for whose answers there is memory, and refuses reads that have waited
    /// for long.
    pub(super) fn serve(&mut self, engine: &mut Engine, to: &mut Answers) {
        if let Some(begun_before) = Instant::now().checked_sub(PATIENCE) {
            self.refuse(to, |read| read.since < begun_before);
        }
        for _ in 0..SERVED_MAX {
            let Some(id) = self.next_ready() else { return };
            self.served = id;
            self.serve_one(engine, id, to);
        }
    }

    /// The next connection in turn whose first read can be served.
    fn next_ready(&self) -> Option<u64> {
        let behind = self.lines.range((Bound::Excluded(self.served), Bound::Unbounded));
        let others = self.lines.range(..=self.served);
        behind.chain(others).find(|(_, line)| line.is_ready()).map(|(id, _)| *id)
    }

    fn serve_one(&mut self, engine: &mut Engine, id: u64, to: &mut Answers) {
        let Some(line) = self.lines.get_mut(&id) else { return };
        if let Some(waiting) = line.reads.pop_front()
            && let Some(waiting) = try_read(engine, &line.client, waiting, to)
        {
            line.reads.push_front(waiting);
        }
        if line.reads.is_empty() {
            self.lines.remove(&id);
        }
    }

    fn refuse(&mut self, to: &mut Answers, is_refused: impl Fn(&Waiting) -> bool) {
        self.lines.retain(|_, line| {
            line.reads.retain(|read| {
                let is_refused = is_refused(read);
                if is_refused {
                    to.replies.extend(refusal(&read.request));
                }
                !is_refused
            });
            !line.reads.is_empty()
        });
    }
}

/// Reads for a client; returns the request if there is no memory for its answer.
fn try_read(
    engine: &mut Engine,
    client: &Arc<Mailbox>,
    waiting: Waiting,
    to: &mut Answers,
) -> Option<Waiting> {
    if client.is_closed() {
        to.replies.extend(refusal(&waiting.request));
        return None;
    }
    let allowance = client.allowance();
    if allowance == Allowance::Nothing {
        return Some(waiting);
    }
    let reply = engine.execute(&waiting.request)?;
    let bytes = size(&reply);
    if allowance == Allowance::Small && bytes > SMALL_REPLY_BYTES {
        return Some(Waiting { is_large: true, ..waiting });
    }
    to.held.push(Arc::clone(client).hold(bytes));
    to.replies.push(reply);
    None
}

/// Bytes that an answer holds until it is sent.
fn size(reply: &StorageReply) -> usize {
    let content = match reply {
        StorageReply::Read { result: Ok(answer), .. } => answer.size(),
        _ => 0,
    };
    content + ANSWER_BYTES
}

/// The shard whose state this request replaces or removes.
fn replaced_shard(request: &StorageRequest) -> Option<ShardId> {
    match request {
        StorageRequest::RemoveShard { shard } => Some(*shard),
        StorageRequest::InstallSnapshot { id } => Some(id.shard),
        _ => None,
    }
}

fn shard_of(request: &StorageRequest) -> Option<ShardId> {
    let StorageRequest::Read(read) = request else { return None };
    Some(read.shard)
}

fn refusal(request: &StorageRequest) -> Option<StorageReply> {
    let StorageRequest::Read(read) = request else { return None };
    Some(StorageReply::Read { handle: read.handle, result: Err(ReadError::NoRoom) })
}

#[cfg(test)]
mod tests {
    use kv_storage::vfs::OsVfs;
    use kv_storage::{OpenOptions, Opened};
    use kv_types::id::{Incarnation, LogIndex, NodeId, RequestHandle, Timestamp};
    use kv_types::machine::Query;
    use kv_types::op::Key;
    use kv_types::storage::Read;

    use super::*;
    use crate::net::connection_limit::ConnectionLimit;
    use crate::security::Origin;

    /// An engine that has applied nothing, and reads for its clients.
    struct Fixture {
        _dir: tempfile::TempDir,
        engine: Engine,
        budget: Arc<MemoryBudget>,
        reads: Reads,
    }

    impl Fixture {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let vfs = Arc::new(OsVfs::new(dir.path().to_owned()).unwrap());
            let options = OpenOptions::new("kv", NodeId(1), Incarnation(1));
            let Opened { engine, .. } = kv_storage::open(vfs, options).unwrap();
            let budget = Arc::new(MemoryBudget::new(256 << 20));
            let reads = Reads::new(Arc::clone(&budget));
            Self { _dir: dir, engine, budget, reads }
        }

        fn client(&self, id: u64) -> Arc<Mailbox> {
            let slot = Arc::clone(&ConnectionLimit::new(1).take().unwrap().slot);
            Arc::new(Mailbox::new(id, Origin::local(), Arc::clone(&self.budget), slot))
        }

        /// The handles of the requests that are answered when `client` asks, each with true if the
        /// read was carried out.
        fn ask(&mut self, client: &Arc<Mailbox>, handle: u64) -> Vec<(u64, bool)> {
            let (shard, query) = (ShardId(1), Query::Get { key: Key::new("k") });
            let (handle, at_least) = (RequestHandle(handle), LogIndex(0));
            let read = Read { handle, shard, at_least, timestamp: Timestamp::MAX, query };
            let (request, client) = (StorageRequest::Read(read), Some(Arc::clone(client)));
            self.carry_out(EngineWork { request, client })
        }

        fn carry_out(&mut self, work: EngineWork) -> Vec<(u64, bool)> {
            let mut answers = Answers::default();
            self.reads.carry_out(&mut self.engine, work, &mut answers);
            read(&answers)
        }

        fn serve(&mut self) -> Vec<(u64, bool)> {
            let mut answers = Answers::default();
            self.reads.serve(&mut self.engine, &mut answers);
            read(&answers)
        }
    }

    fn read(answers: &Answers) -> Vec<(u64, bool)> {
        let read = |reply: &StorageReply| match reply {
            StorageReply::Read { handle, result } => Some((handle.0, result.is_ok())),
            _ => None,
        };
        answers.replies.iter().filter_map(read).collect()
    }

    #[test]
    fn whoever_has_much_to_take_waits_and_others_do_not() {
        let mut fixture = Fixture::new();
        let (slow, other) = (fixture.client(1), fixture.client(2));
        let unsent = Arc::clone(&slow).hold(1 << 20);
        assert_eq!(fixture.ask(&slow, 1), []);
        assert_eq!(fixture.ask(&slow, 2), []);
        assert_eq!(fixture.ask(&other, 3), [(3, true)]);
        assert!(!fixture.reads.look_for_memory());
        assert_eq!(fixture.serve(), []);
        drop(unsent);
        assert!(fixture.reads.look_for_memory());
        assert_eq!(fixture.serve(), [(1, true), (2, true)]);
        assert!(fixture.reads.is_empty());
    }

    /// After the removal, the read would ask for entries that are not applied.
    #[test]
    fn reads_that_wait_are_refused_before_their_shard_is_removed() {
        let mut fixture = Fixture::new();
        let slow = fixture.client(1);
        let _unsent = Arc::clone(&slow).hold(1 << 20);
        assert_eq!(fixture.ask(&slow, 1), []);
        let remove = |shard| StorageRequest::RemoveShard { shard: ShardId(shard) };
        let other = EngineWork { request: remove(2), client: None };
        assert_eq!(fixture.carry_out(other), []);
        let own = EngineWork { request: remove(1), client: None };
        assert_eq!(fixture.carry_out(own), [(1, false)]);
        assert!(fixture.reads.is_empty());
    }
}
