//! A connection: its settings, its requests and replies, and the memory for them.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use kv_types::access::Login;
use kv_types::id::KeyspaceId;
use kv_types::meeting::UNMATCHED;
use kv_types::time::Instant;
use kv_types::wire::Refusal;

use super::{Blocked, Multi};
use crate::args::Args;
use crate::mutants::Mutant;
use crate::resp::{Parser, size_of_words};

/// The bytes of waiting requests from which on no further ones are read.
const QUEUED_BYTES_MAX: usize = 1024 * 1024;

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

    /// The number of shard channels among the topics.
    pub(crate) fn shard_count(&self) -> usize {
        self.topics[0]
            .range(Bytes::from_static(UNMATCHED)..)
            .take_while(|it| it.starts_with(UNMATCHED))
            .count()
    }
}

/// A connection. While it is idle it has no task and no buffer.
#[derive(Debug, Default)]
pub(crate) struct Client {
    pub(crate) address: String,
    /// The address that it has connected to; empty if the driver has not set it.
    pub(crate) local_address: String,
    pub(crate) opened_at: Instant,
    pub(crate) active_at: Instant,
    pub(crate) last_command: &'static str,
    pub(crate) login: Login,
    /// The login of its certificate, to which `RESET` goes back.
    pub(crate) first_login: Login,
    /// The driver's answer to its `AUTH`.
    pub(crate) verdict: Option<Box<Result<Login, Refusal>>>,
    pub(crate) session: Session,
    pub(crate) parser: Parser,
    pub(crate) requests: VecDeque<Args>,
    queued_bytes: usize,
    /// True if no further request is taken; the connection ends behind those that wait.
    pub(crate) is_ended: bool,
    /// True if the gate has ended it, to [send it elsewhere](crate::draining).
    pub(crate) is_draining: bool,
    /// True if it has closed its side of the connection, and so may have given up.
    pub(crate) has_hung_up: bool,
    /// True if the requests that it has sent do not run any more.
    pub(crate) has_quit: bool,
    /// True while its work is in a [group](crate::groups), whose failure does not give it up.
    pub(crate) is_in_group: bool,
    /// The time that its present work has lost in a group, which counts as a wait for a leader.
    pub(crate) waited: Duration,
    /// True if no reply reaches it any more.
    pub(crate) is_broken: bool,
    /// The error of the protocol that has ended it.
    pub(crate) fault: Option<String>,
    /// True while it has a task.
    pub(crate) is_served: bool,
    /// True if the driver waits for [`Output::Resume`](crate::Output::Resume).
    is_paused: bool,
    pub(crate) blocked: Option<Blocked>,
    /// Bytes of the present command, and of all that it has read.
    pub(crate) fetched_bytes: usize,
    /// Replies that the driver does not have yet, and the bytes that it has not written.
    pub(crate) replies: Vec<u8>,
    pub(crate) unsent_bytes: usize,
    /// Messages that wait for the end of a reply: one that is sent page by page, or that of an `EXEC` that subscribes.
    pub(crate) held: Option<Vec<u8>>,
    /// The share of [`State::client_bytes`](super::State::client_bytes).
    pub(super) counted_bytes: usize,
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

    /// Returns true once, when a client that was paused is to be read again.
    pub(super) fn resumes(&mut self) -> bool {
        // At the limit itself, a long pipeline would pause and resume for each command.
        self.queued_bytes < QUEUED_BYTES_MAX / 2 && std::mem::take(&mut self.is_paused)
    }

    /// Ends the connection behind the reply to the present command.
    pub(crate) fn quit(&mut self) {
        self.has_quit = true;
        (self.is_ended, self.fault, self.requests, self.queued_bytes) =
            (true, None, VecDeque::new(), 0);
    }

    pub(crate) fn break_off(&mut self) {
        if kv_types::planted!(Mutant::ArrivedCommandsDropped) {
            self.quit();
        }
        (self.is_ended, self.is_broken, self.unsent_bytes) = (true, true, 0);
    }

    pub(crate) fn size(&self) -> usize {
        let input = self.parser.size() + self.queued_bytes + self.session.multi.bytes;
        input
            + self.fetched_bytes
            + self.replies.len()
            + self.unsent_bytes
            + self.held.as_ref().map_or(0, Vec::len)
    }

    pub(super) fn check_invariants(&self) {
        let queued: usize = self.requests.iter().map(|args| size_of_words(&args.words)).sum();
        assert_eq!(self.queued_bytes, queued, "waiting requests are counted");
        if !self.is_served {
            assert!(self.requests.is_empty(), "no request waits without a task");
            assert!(self.replies.is_empty(), "no reply is held back without a task");
            assert!(!self.is_ended, "a connection is forgotten behind its last request");
            assert_eq!(self.counted_bytes, self.size(), "an idle client is counted exactly");
        }
    }
}
