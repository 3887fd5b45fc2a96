use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use kv_types::id::{
    AppendId, LogId, LogIndex, RequestHandle, RequestId, SessionId, ShardId, Timestamp,
};
use kv_types::level::FormatLevel;
use kv_types::machine::{Command, Query};
use kv_types::op::{Key, KeyRange, PageLimit, Value, WriteOp};
use kv_types::storage::{Append, Entry, GroupWrite, Read, StorageReply, StorageRequest};
use kv_types::time::Instant;

use super::*;
use crate::engine::Engine;
use crate::lsm::TreeOptions;
use crate::vfs::SimDisk;

const SHARD: ShardId = ShardId(1);

/// A client with an id, and the memory that is left for it.
struct Connection(u64, Cell<usize>);

impl Client for &Connection {
    type Held = ();

    fn id(&self) -> u64 {
        self.0
    }

    fn is_closed(&self) -> bool {
        false
    }

    fn response_bytes_max(&self) -> usize {
        self.1.get()
    }

    fn hold(&self, _: usize) {}
}

/// An engine with 100 keys of 1,000 bytes on its disk, and an empty cache.
fn engine(disk: &SimDisk) -> Engine {
    let mut engine = Engine::open(Arc::new(disk.clone()), TreeOptions::new(7)).unwrap();
    let session = SessionId { opened_ts: Timestamp(1), nonce: 7 };
    let puts = (2..102).map(|index| Command::Write {
        request: RequestId { session, sequence: index, acked_below: index },
        op: WriteOp::Put { key: key(index - 2), value: Value::string("v".repeat(1_000)) },
        commit_ts: Timestamp(index),
    });
    for (index, command) in (1..).zip([Command::Level(FormatLevel::NEWEST)].into_iter().chain(puts))
    {
        engine
            .apply(SHARD, &[Entry { id: LogId::new(1, index), payload: command.encode().into() }]);
    }
    engine.flush().unwrap();
    engine
}

fn key(number: u64) -> Key {
    Key::new(format!("{number:03}"))
}

fn read(handle: u64, query: Query) -> Read {
    Read {
        handle: RequestHandle(handle),
        shard: SHARD,
        at_least: LogIndex(0),
        timestamp: Timestamp(200),
        query,
    }
}

fn get(handle: u64) -> Read {
    read(handle, Query::Get { key: key(handle) })
}

/// Takes the handles of the replies, each with true if its read was carried out.
fn replied(results: &mut Results<()>) -> Vec<(u64, bool)> {
    let handle = |reply| match reply {
        StorageReply::Read { handle, result } => Some((handle.0, result.is_ok())),
        _ => None,
    };
    results.replies.drain(..).filter_map(handle).collect()
}

#[test]
fn a_client_without_memory_waits_and_others_do_not() {
    let mut engine = engine(&SimDisk::new());
    let (slow, other) = (Connection(1, 500.into()), Connection(2, usize::MAX.into()));
    let (mut queue, mut results) = (ReadQueue::default(), Results::default());
    for (handle, client) in [(1, &slow), (200, &slow), (3, &other)] {
        queue.read(Instant::ZERO, &mut engine, (get(handle), client), &mut results);
    }
    assert_eq!(replied(&mut results), [(3, true)]);
    assert!(!queue.can_serve());

    slow.1.set(2_000);
    queue.serve(Instant::ZERO, &mut engine, &mut results);
    assert_eq!(replied(&mut results), [(1, true), (200, true)]);

    slow.1.set(0);
    queue.read(Instant::ZERO, &mut engine, (get(4), &slow), &mut results);
    queue.serve(Instant::ZERO + Duration::from_secs(1), &mut engine, &mut results);
    assert_eq!((replied(&mut results), queue.awaits_memory()), (vec![(4, false)], false));
}

#[test]
fn only_prefetches_read_the_disk() {
    let keys = [10, 50, 90].map(|number| Some((SHARD, LogIndex(0), key(number))));
    let scan = Query::Scan { range: KeyRange::from(..).closed(), limit: PageLimit::MAX };
    for (query, prefetch_count) in [(get(5).query, 1), (Query::Gets(keys.into()), 3), (scan, 1)] {
        let disk = SimDisk::new();
        let mut engine = engine(&disk);
        let client = Connection(1, usize::MAX.into());
        let (mut queue, mut results) = (ReadQueue::default(), Results::default());
        queue.defers_misses = true;
        let before = disk.counters().bytes_read;
        queue.read(Instant::ZERO, &mut engine, (read(1, query.clone()), &client), &mut results);
        let prefetches = queue.take_prefetches();
        assert_eq!((prefetches.len(), disk.counters().bytes_read), (prefetch_count, before));
        for (id, prefetch) in prefetches {
            assert_eq!(results.replies, []);
            prefetch.run();
            let before = disk.counters().bytes_read;
            queue.on_prefetched(Instant::ZERO, &mut engine, id, &mut results);
            assert_eq!(disk.counters().bytes_read, before);
        }
        assert_eq!(results.replies, [engine.read(&read(1, query))]);
    }
}

#[test]
fn a_read_whose_prefetches_do_not_help_is_carried_out_in_the_end() {
    let mut engine = engine(&SimDisk::new());
    let client = Connection(1, usize::MAX.into());
    let (mut queue, mut results) = (ReadQueue::default(), Results::default());
    queue.defers_misses = true;
    queue.read(Instant::ZERO, &mut engine, (get(1), &client), &mut results);
    for _ in 0..10 {
        for (id, _) in queue.take_prefetches() {
            queue.on_prefetched(Instant::ZERO, &mut engine, id, &mut results);
        }
    }
    assert_eq!(replied(&mut results), [(1, true)]);
}

/// After the removal, the reads would ask for entries that are not applied.
#[test]
fn waiting_reads_are_rejected_before_their_shard_is_removed() {
    let mut engine = engine(&SimDisk::new());
    let (slow, other) = (Connection(1, 0.into()), Connection(2, usize::MAX.into()));
    let (mut queue, mut results) = (ReadQueue::default(), Results::default());
    queue.defers_misses = true;
    queue.read(Instant::ZERO, &mut engine, (get(1), &slow), &mut results);
    queue.read(Instant::ZERO, &mut engine, (get(2), &other), &mut results);
    queue.execute(&mut engine, &StorageRequest::RemoveShard { shard: ShardId(2) }, &mut results);
    assert_eq!(replied(&mut results), []);
    queue.execute(&mut engine, &StorageRequest::RemoveShard { shard: SHARD }, &mut results);
    for (id, _) in queue.take_prefetches() {
        queue.on_prefetched(Instant::ZERO, &mut engine, id, &mut results);
    }
    assert_eq!(replied(&mut results), [(1, false), (2, false)]);
}

#[test]
fn only_the_releases_of_other_shards_overtake_appends_without_room() {
    let append = |id| {
        let writes = vec![GroupWrite { shard: SHARD, hard_state: None, entries: Vec::new() }];
        Append { id: AppendId(id), writes }
    };
    let (mut queue, floor) = (LogQueue::default(), LogId::new(1, 1));
    queue.append(append(1));
    queue.append(append(2));
    queue.release(SHARD, floor);
    queue.release(ShardId(2), floor);
    queue.append(append(3));
    let first = queue.take().unwrap();
    assert_eq!(queue.put_back(first), [(ShardId(2), floor)].into());
    let rest = std::iter::from_fn(|| queue.take())
        .map(|write| (write.appends.len(), write.releases.len()));
    assert_eq!(Vec::from_iter(rest), [(2, 1), (1, 0)]);
}
