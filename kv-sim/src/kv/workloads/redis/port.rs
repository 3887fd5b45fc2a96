//! The Redis frontend of a client process, with the connections of its program.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kv_core::node::Status;
use kv_gate::{ClientId, Config, Gate, Output, Reply};
use kv_types::wire::Context;

use super::{latencies, request};
use crate::engine::{Completion, Kind, Outbox, Rng};
use crate::kv::clients::process::Process;
use crate::kv::note::Note;
use crate::kv::picture::redis_words;

/// A time after the end of every run.
const NEVER: u64 = 1 << 60;

/// A gate as its clients see it.
#[derive(Debug)]
pub(crate) struct Port {
    pub(crate) gate: Gate,
    /// True if its requests name their users.
    pub(crate) names_callers: bool,
    pub(super) replies: BTreeMap<ClientId, VecDeque<Reply>>,
    /// The clients that have closed their side, until the gate closes its own.
    pub(super) closing: BTreeSet<ClientId>,
    /// The connections that the gate has closed by itself; none if it has no reason to.
    pub(super) evicted: Option<BTreeSet<ClientId>>,
    /// The offset of the correlation numbers, which keeps apart the answers to earlier lives.
    pub(super) correlation_base: u64,
    pub(super) has_moved: bool,
    pub(super) latencies: latencies::Latencies,
    /// The last status that a node has reported, until the program takes it.
    pub(super) status: Option<Status>,
    /// The client's clock at the start of the run, and the time since then.
    pub(super) origin: u64,
    pub(super) now: u64,
    /// The random stream of the operation that has just begun, which decides whether the client crashes.
    begun: Option<Rng>,
    /// What clients have sent since the last drain, if anybody reads it.
    calls: Option<Vec<(ClientId, String)>>,
}

impl Port {
    pub(super) fn new(config: Config, seed: u64, correlation_base: u64, origin: u64) -> Self {
        let gate = Gate::new(config, seed ^ correlation_base);
        let (replies, closing) = Default::default();
        Self {
            gate,
            names_callers: false,
            replies,
            closing,
            evicted: None,
            correlation_base,
            has_moved: false,
            latencies: latencies::Latencies::default(),
            status: None,
            origin,
            now: 0,
            begun: None,
            calls: Some(Vec::new()),
        }
    }

    /// Returns true if the next operation of a connection is due, and then begins it. A script replaces `due_at`.
    pub(crate) fn begin_operation(
        &mut self,
        lane: usize,
        due_at: &mut u64,
        stream: &mut Rng,
        out: &mut Outbox<Note>,
    ) -> bool {
        match out.next_operation_on(lane as u16) {
            Some(u64::MAX) => *due_at = NEVER,
            Some(at) => *due_at = at.saturating_sub(self.origin),
            None => {}
        }
        if *due_at <= self.now {
            out.begin_operation_on(lane as u16, stream);
            (self.begun, self.has_moved) = (Some(stream.clone()), true);
        }
        *due_at <= self.now
    }

    pub(crate) fn open(&mut self) -> ClientId {
        self.gate.open("simulated:0".into())
    }

    /// Sends commands together. Each is a list of words.
    pub(crate) fn send<W: AsRef<[u8]>>(&mut self, id: ClientId, commands: &[Vec<W>]) {
        for name in commands.iter().filter_map(|command| command.first()) {
            self.latencies.on_command(id, name.as_ref());
        }
        self.send_bytes(id, &commands.iter().flat_map(request).collect::<Vec<u8>>());
    }

    pub(super) fn send_bytes(&mut self, id: ClientId, bytes: &[u8]) {
        self.calls.iter_mut().for_each(|calls| calls.push((id, redis_words(bytes))));
        self.gate.on_received(id, bytes);
        self.has_moved = true;
    }

    /// Breaks a connection, or else closes the client's side of it.
    pub(super) fn leave(&mut self, id: ClientId, breaks: bool) {
        self.latencies.on_left(id);
        if breaks {
            self.gate.on_closed(id);
        } else {
            self.closing.insert(id);
            self.gate.on_received(id, &[]);
        }
        self.has_moved = true;
    }

    /// So many replies, when they have come.
    pub(crate) fn take(&mut self, id: ClientId, count: usize) -> Option<Vec<Reply>> {
        let replies = self.replies.entry(id).or_default();
        let taken = (replies.len() >= count).then(|| replies.drain(..count).collect());
        self.has_moved |= taken.is_some();
        taken
    }

    pub(super) fn drain(&mut self, process: &mut Process) {
        self.begun.take().inspect(|stream| process.plan_crash(stream));
        let Process { line, out, log, .. } = process;
        for (id, words) in std::mem::replace(&mut self.calls, log.is_verbose(out).then(Vec::new))
            .unwrap_or_default()
        {
            log.show(out, id.0, None, || words);
        }
        while let Some(output) = self.gate.poll_output() {
            match output {
                Output::Send { to, request, time_left } => {
                    let mut context = Context::default();
                    (context.time_left, context.caller) =
                        (time_left, self.names_callers.then(|| self.gate.caller()));
                    line.send(out, (&to, None), request, context);
                }
                Output::Write(id, bytes) => {
                    out.record(Kind::Reply, &bytes, || bytes.escape_ascii().to_string());
                    let completion: Completion = match &bytes[..] {
                        [b'-', text @ ..] if text.starts_with(b"UNKNOWN") => Completion::Unknown,
                        [b'-', ..] => Completion::Failed,
                        _ => Completion::Ok,
                    };
                    log.show(out, id.0, Some(completion), || redis_words(&bytes));
                    self.gate.on_written(id, bytes.len());
                    let mut rest = bytes.as_slice();
                    while !rest.is_empty() {
                        let (reply, behind) =
                            Reply::decode(rest).expect("the gate writes whole replies");
                        self.latencies.on_reply(id, &reply, out);
                        self.replies.entry(id).or_default().push_back(reply);
                        rest = behind;
                    }
                }
                Output::Compute(job) => self.gate.on_computed(job.run()),
                Output::Resume(_) => {}
                Output::Close(id) if self.closing.remove(&id) => {}
                Output::Close(id) if self.evicted.as_mut().is_some_and(|all| all.insert(id)) => {}
                Output::Close(id) | Output::Reset(id) => {
                    panic!("{id:?} has done nothing wrong, and is closed")
                }
            }
        }
        self.gate.check_invariants();
    }
}
