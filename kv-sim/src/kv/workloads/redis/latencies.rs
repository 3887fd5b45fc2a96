//! Matches Redis replies with their commands, for the service metrics.

use std::collections::{BTreeMap, VecDeque};

use kv_gate::{ClientId, Reply};

use super::words;
use crate::engine::{Completion, Outbox};
use crate::kv::note::Note;

/// Commands that succeed without the cluster, and so must not hide an outage.
const LOCAL_COMMANDS: [&[u8]; 6] = [b"MULTI", b"DISCARD", b"UNWATCH", b"CLIENT", b"HELLO", b"PING"];
/// The commands that the workloads mostly write with.
const WRITES: &str = "SET MSET APPEND INCR INCRBY DEL LPUSH RPUSH HSET SADD ZADD XADD";

#[derive(Debug, Default)]
pub(super) struct Latencies {
    /// The true time of the current step.
    pub(super) now: u64,
    /// When each unanswered command of a connection was sent, and whether it writes; `None` if it is not measured.
    unanswered: BTreeMap<ClientId, VecDeque<Option<(u64, bool)>>>,
}

impl Latencies {
    pub(super) fn on_command(&mut self, id: ClientId, name: &[u8]) {
        self.unanswered.entry(id).or_default().push_back(
            (!LOCAL_COMMANDS.contains(&name))
                .then(|| (self.now, WRITES.split(' ').any(|it| it.as_bytes() == name))),
        );
    }

    pub(super) fn on_reply(&mut self, id: ClientId, reply: &Reply, out: &mut Outbox<Note>) {
        let completion: Option<Completion> = match reply {
            // Of all pushes, only the confirmations of subscriptions answer a command.
            Reply::Push(_)
                if !words(reply).first().is_some_and(|kind| kind.ends_with("subscribe")) =>
            {
                return;
            }
            Reply::Status(text) if text == "QUEUED" => None,
            Reply::Error(text) if text.starts_with("UNKNOWN") => Some(Completion::Unknown),
            Reply::Error(_) => Some(Completion::Failed),
            _ => Some(Completion::Ok),
        };
        let start: Option<(u64, bool)> =
            self.unanswered.get_mut(&id).and_then(VecDeque::pop_front).flatten();
        if let Some(((start, is_write), completion)) = start.zip(completion) {
            out.measure(start, completion, is_write);
        }
    }

    /// A client that disconnects no longer waits for its replies.
    pub(super) fn on_left(&mut self, id: ClientId) {
        self.unanswered.remove(&id);
    }

    /// The frontend has crashed, so the outcomes of its commands are unknown.
    pub(super) fn on_crashed(&self, out: &mut Outbox<Note>) {
        for start in self.unanswered.values().flatten().flatten() {
            out.measure(start.0, Completion::Unknown, start.1);
        }
    }
}
