//! A connection: its settings, its requests and replies, and the memory for them.

use std::collections::{BTreeSet, VecDeque};
use std::mem;

use bytes::Bytes;
use kv_core::id::KeyspaceId;
use kv_core::time::Instant;
use kv_task::TaskId;

use crate::args::Args;
use crate::blocking::Blocked;
use crate::commands::Multi;
use crate::gate::{ClientId, Output};
use crate::resp::{Parser, Reply, size_of_words};
use crate::state::State;

/// The bytes of waiting requests from which on no further ones are read.
const QUEUED_BYTES_MAX: usize = 1024 * 1024;
/// The share of all clients' memory that the replies of one may take before its commands wait, as a
/// divisor. It is large, because libraries send a whole pipeline before they read.
const UNSENT_SHARE: usize = 4;

/// The database of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Database {
    pub(crate) number: i64,
    pub(crate) keyspace: KeyspaceId,
}

/// The commands that get replies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Replies {
    #[default]
    All,
    None,
    /// All behind so many.
    After(u8),
}

/// The settings of a connection, which `RESET` takes back.
#[derive(Debug, Default)]
pub(crate) struct Session {
    pub(crate) name: Option<Bytes>,
    pub(crate) database: Database,
    pub(crate) is_resp3: bool,
    pub(crate) replies: Replies,
    pub(crate) multi: Multi,
    /// The channels, and the patterns.
    pub(crate) topics: [BTreeSet<Bytes>; 2],
}

impl Session {
    pub(crate) fn topic_count(&self) -> usize {
        self.topics.iter().map(BTreeSet::len).sum()
    }
}

/// A connection. While it is idle it has no task and no buffer.
#[derive(Debug, Default)]
pub(crate) struct Client {
    pub(crate) address: String,
    pub(crate) opened_at: Instant,
    pub(crate) active_at: Instant,
    pub(crate) last_command: &'static str,
    pub(crate) session: Session,
    pub(crate) parser: Parser,
    pub(crate) requests: VecDeque<Args>,
    queued_bytes: usize,
    /// True if no further request is taken; the connection ends behind those that wait.
    pub(crate) is_ended: bool,
    /// True if it has closed its side of the connection, and so may have given up.
    pub(crate) has_hung_up: bool,
    /// True if no reply reaches it any more.
    pub(crate) is_broken: bool,
    /// The error of the protocol that has ended it.
    pub(crate) fault: Option<String>,
    /// True while it has a task.
    pub(crate) is_served: bool,
    /// True if the driver waits for [`Output::Resume`].
    is_paused: bool,
    pub(crate) blocked: Option<Blocked>,
    /// Bytes of the present command, and of all that it has read.
    pub(crate) fetched_bytes: usize,
    /// Replies that the driver does not have yet, and the bytes that it has not written.
    pub(crate) replies: Vec<u8>,
    unsent_bytes: usize,
    /// The share of [`State::client_bytes`].
    counted_bytes: usize,
}

impl Client {
    pub(crate) fn new(address: String, now: Instant) -> Self {
        Self { address, opened_at: now, active_at: now, ..Self::default() }
    }

    pub(crate) fn receive(&mut self, bytes: &[u8]) {
        if self.is_ended {
            return;
        }
        let take = |words: Vec<Bytes>| {
            self.queued_bytes += size_of_words(&words);
            self.requests.push_back(Args::new(words));
        };
        self.fault = self.parser.feed(bytes, take).err();
        self.is_ended = bytes.is_empty() || self.fault.is_some();
    }

    pub(crate) fn next_request(&mut self) -> Option<Args> {
        let request = self.requests.pop_front()?;
        let bytes = size_of_words(&request.words);
        (self.queued_bytes, self.fetched_bytes) =
            (self.queued_bytes - bytes, self.fetched_bytes + bytes);
        Some(request)
    }

    pub(crate) fn is_blocked(&self) -> bool {
        self.blocked.as_ref().is_some_and(Blocked::is_registered)
    }

    pub(crate) fn wants_input(&mut self) -> bool {
        self.is_paused = self.queued_bytes >= QUEUED_BYTES_MAX;
        !self.is_paused && !self.is_ended
    }

    /// Ends the connection behind the reply to the present command.
    pub(crate) fn quit(&mut self) {
        (self.is_ended, self.fault, self.requests, self.queued_bytes) =
            (true, None, VecDeque::new(), 0);
    }

    pub(crate) fn break_off(&mut self) {
        (self.is_ended, self.is_broken, self.unsent_bytes) = (true, true, 0);
    }

    pub(crate) fn size(&self) -> usize {
        let input = self.parser.size() + self.queued_bytes + self.session.multi.size();
        input + self.fetched_bytes + self.replies.len() + self.unsent_bytes
    }
}

impl State {
    /// Returns whether a client has taken enough of its replies for a further command.
    pub(crate) fn has_room(&self, client: &Client) -> bool {
        client.unsent_bytes < self.config.bytes_max / UNSENT_SHARE
    }

    /// Counts the memory of a client anew, and closes the largest ones if all have too much.
    pub(crate) fn account(&mut self, id: ClientId) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let size = client.size();
        self.client_bytes =
            self.client_bytes + size - mem::replace(&mut client.counted_bytes, size);
        if client.is_paused && client.queued_bytes < QUEUED_BYTES_MAX / 2 {
            client.is_paused = false;
            self.outputs.push_back(Output::Resume(id));
        }
        while self.client_bytes > self.config.bytes_max
            && let Some((largest, _)) = self.clients.iter().max_by_key(|(_, it)| it.counted_bytes)
        {
            self.reset_client(*largest);
        }
    }

    /// Sends a reply that no request has asked for.
    pub(crate) fn push(&mut self, id: ClientId, reply: &Reply) {
        if let Some(client) = self.clients.get_mut(&id) {
            reply.encode(client.session.is_resp3, &mut client.replies);
            self.flush(id);
        }
    }

    /// Gives the replies of a client to the driver.
    pub(crate) fn flush(&mut self, id: ClientId) {
        if let Some(client) = self.clients.get_mut(&id).filter(|client| !client.replies.is_empty())
        {
            let replies: Vec<u8> = mem::take(&mut client.replies);
            if !client.is_broken {
                client.unsent_bytes += replies.len();
                self.outputs.push_back(Output::Write(id, replies));
            }
        }
        self.account(id);
    }

    pub(crate) fn on_written(&mut self, id: ClientId, count: usize) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        client.unsent_bytes = client.unsent_bytes.saturating_sub(count);
        if !client.requests.is_empty() {
            self.runner.wake(TaskId(id.0));
        }
        self.account(id);
    }

    /// Closes a connection at once.
    pub(crate) fn reset_client(&mut self, id: ClientId) {
        self.remove_client(id);
        self.outputs.push_back(Output::Reset(id));
    }

    /// Forgets a client. Its task ends at its next look at it.
    pub(crate) fn remove_client(&mut self, id: ClientId) {
        self.leave_topics(id);
        self.client_bytes -= self.clients.remove(&id).map_or(0, |client| client.counted_bytes);
        self.runner.wake(TaskId(id.0));
    }
}
