//! Group commit: the appends and releases that wait for the log.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kv_types::id::{LogId, ShardId};
use kv_types::storage::{Append, WRITE_BYTES_MAX};

/// The work of one turn of the log: appends that share a sync, and then releases.
#[derive(Debug, Default)]
pub struct LogWrite {
    /// The appends, in their order.
    pub appends: Vec<Append>,
    /// Their size.
    pub bytes: usize,
    /// The new floors, once the appends are done.
    pub releases: BTreeMap<ShardId, LogId>,
}

/// The work that waits for the log.
///
/// - The requests of one shard keep their order.
#[derive(Debug, Default)]
pub struct LogQueue(VecDeque<LogWrite>);

impl LogQueue {
    /// Returns true if nothing waits.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds an append to the last write, unless that is large or ends with releases.
    pub fn append(&mut self, append: Append) {
        let bytes: usize = append.size();
        match self.0.back_mut() {
            Some(last) if last.releases.is_empty() && last.bytes + bytes <= WRITE_BYTES_MAX => {
                last.appends.push(append);
                last.bytes += bytes;
            }
            _ => self.0.push_back(LogWrite {
                appends: vec![append],
                bytes,
                releases: BTreeMap::new(),
            }),
        }
    }

    /// Adds a release behind all that waits.
    pub fn release(&mut self, shard: ShardId, floor: LogId) {
        match self.0.back_mut() {
            Some(last) => _ = last.releases.insert(shard, floor),
            None => self
                .0
                .push_back(LogWrite { releases: [(shard, floor)].into(), ..LogWrite::default() }),
        }
    }

    /// Adds the requests of a write from another queue.
    pub fn extend(&mut self, write: LogWrite) {
        if self.0.is_empty() {
            return self.0.push_back(write);
        }
        for append in write.appends {
            self.append(append);
        }
        for (shard, floor) in write.releases {
            self.release(shard, floor);
        }
    }

    /// The only write that waits, if there is just one.
    pub fn only(&self) -> Option<&LogWrite> {
        self.0.front().filter(|_| self.0.len() == 1)
    }

    /// Takes the next write.
    pub fn take(&mut self) -> Option<LogWrite> {
        self.0.pop_front()
    }

    /// Takes back a write whose appends have found no room. Returns the releases of other shards, which may make room
    /// and so must not wait.
    pub fn put_back(&mut self, mut write: LogWrite) -> BTreeMap<ShardId, LogId> {
        let waiting: BTreeSet<ShardId> = write
            .appends
            .iter()
            .flat_map(|append| &append.writes)
            .map(|write| write.shard)
            .collect();
        let others = write.releases.extract_if(.., |shard, _| !waiting.contains(shard)).collect();
        self.0.push_front(write);
        others
    }
}
