//! Questions for [changes](kv_types::feed) that wait for news.
//!
//! A question is read at once. If the shard has nothing for it, the leader holds it, and reads it again when the feed
//! has grown. Any applied state gives a right answer, so no leadership is confirmed; a deposed leader only has no news.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use kv_types::feed::{Changes, End, Question};
use kv_types::id::{RequestHandle, ShardId, Timestamp};
use kv_types::machine::Query;
use kv_types::storage::{Read, StorageRequest};
use kv_types::time::Instant;
use kv_types::wire::ClientReply;

use crate::node::Output;
use crate::node::shared::Core;
use crate::node::shared::held::HOLD;

/// The most questions that a node holds. Further ones are answered at once, and their readers pause.
const HELD_MAX: usize = 8_192;

/// A question that is being read, or held.
#[derive(Debug)]
pub(crate) struct Waiting {
    shard: ShardId,
    question: Box<Question>,
    until: Instant,
    /// The size of the feed before the last read.
    seen: Option<u64>,
    /// True if the last read has stopped at a prepared transaction, whose abort adds no row.
    is_held_up: bool,
}

/// All such questions of a node.
#[derive(Debug, Default)]
pub(crate) struct Feeds {
    /// Those that the store is working on.
    pub(crate) reading: BTreeMap<RequestHandle, Waiting>,
    held: BTreeMap<(ShardId, RequestHandle), Waiting>,
}

impl Waiting {
    fn change_count(&self, core: &Core) -> Option<u64> {
        core.summary(self.shard)?.derived.as_ref()?.change_count(self.question.range.start.keyspace)
    }
}

impl Feeds {
    /// The number of questions that are held or read.
    pub(crate) fn count(&self) -> usize {
        self.held.len() + self.reading.len()
    }

    pub(super) fn begin(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        shard: ShardId,
        question: Box<Question>,
    ) {
        let until: Instant = if self.count() < HELD_MAX { core.now + HOLD } else { core.now };
        self.read(core, handle, Waiting { shard, question, until, seen: None, is_held_up: false });
    }

    fn read(&mut self, core: &mut Core, handle: RequestHandle, mut waiting: Waiting) {
        let shard: ShardId = waiting.shard;
        let Some(at_least) = core.replicas.get(&shard).map(|replica| replica.store_applied) else {
            return core.reply(handle, ClientReply::Refused(core.refusal(shard)));
        };
        waiting.seen = waiting.change_count(core);
        let query = Query::Changes(waiting.question.clone());
        let read = Read { handle, shard, at_least, timestamp: Timestamp::MAX, query };
        core.outbox.push(Output::Store(StorageRequest::Read(read)));
        self.reading.insert(handle, waiting);
    }

    /// Gives the answer of the store to its client, or holds the question.
    pub(crate) fn on_read(
        &mut self,
        core: &mut Core,
        (handle, mut waiting): (RequestHandle, Waiting),
        changes: Box<Changes>,
    ) {
        if !changes.changes.is_empty() || changes.end == End::Page || core.now >= waiting.until {
            return core.reply(handle, ClientReply::Changes(changes));
        }
        (waiting.question.from, waiting.is_held_up) = (changes.next, changes.end == End::Prepared);
        if waiting.change_count(core) == waiting.seen {
            self.held.insert((waiting.shard, handle), waiting);
        } else {
            self.read(core, handle, waiting);
        }
    }

    /// Reads the questions again for which the entries that a shard has applied may have news.
    pub(crate) fn on_applied(&mut self, core: &mut Core, shard: ShardId) {
        if self.held.is_empty() {
            return;
        }
        let held = self.held.range((shard, RequestHandle(0))..=(shard, RequestHandle(u64::MAX)));
        let woken = held.filter(|(_, it)| it.is_held_up || it.change_count(core) != it.seen);
        for place in woken.map(|(place, _)| *place).collect::<Vec<(ShardId, RequestHandle)>>() {
            let waiting: Waiting = self.held.remove(&place).expect("it was found there");
            self.read(core, place.1, waiting);
        }
    }

    /// Answers the questions that have been held for long enough.
    pub(super) fn tick(&mut self, core: &mut Core) {
        self.held.retain(|(_, handle), waiting| {
            let is_over: bool = core.now >= waiting.until;
            if is_over {
                let changes = Changes {
                    changes: Vec::new(),
                    next: waiting.question.from.clone(),
                    end: End::Newest,
                };
                core.reply(*handle, ClientReply::Changes(changes.into()));
            }
            !is_over
        });
    }

    /// Takes the requests that are held for a shard.
    pub(super) fn close(&mut self, shard: ShardId) -> Vec<RequestHandle> {
        let mut handles: Vec<RequestHandle> = Vec::new();
        self.held.retain(|(of, handle), _| {
            handles.extend((*of == shard).then_some(*handle));
            *of != shard
        });
        handles
    }
}
