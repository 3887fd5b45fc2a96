//! A client that reads and writes a few keys, and records its history for kv-check.

use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kv_check::{EventKind, History, MicroOp, Model, Observed, Process};
use serde::{Deserialize, Serialize};

use crate::{
    Boot, CallKind, Completion, Draw as _, Input, Machine, Operations, Outbox, Phase, ProcessId,
    Rng,
};

/// Few keys, so that operations meet.
const KEY_COUNT: u64 = 3;
/// The mean pause between two operations, and the time after which one is given up, in nanoseconds.
const PAUSE: u64 = 20_000_000;
const TIMEOUT: u64 = 500_000_000;

/// A request of a client, as JSON. The client never resends it, but the network may duplicate it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    /// Grows with each request of a client.
    pub id: u64,
    /// The key.
    pub key: String,
    /// The value to write, which is unique in the run; none for a read.
    pub value: Option<String>,
}

/// The reply to the request with an id, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The write took effect.
    Written(u64),
    /// The read found this value, or none.
    Read(u64, Option<String>),
    /// The request had no effect and never will, for example because the server is not the leader.
    Rejected(u64),
}

impl Request {
    /// The request in an input, with the client that sent it.
    pub fn of(input: &Input) -> Option<(ProcessId, Self)> {
        let Input::Deliver { from: from @ ProcessId::Client(_), bytes } = input else {
            return None;
        };
        Some((*from, serde_json::from_slice(bytes).ok()?))
    }
}

impl Reply {
    /// Sends it to a client.
    pub fn send<N>(&self, client: ProcessId, out: &mut Outbox<N>) {
        out.send(client, json(self));
    }
}

fn json(message: &impl Serialize) -> Bytes {
    serde_json::to_vec(message).expect("it has no maps").into()
}

/// The history that the clients of a run share.
#[derive(Clone, Debug)]
pub struct Recorder(Arc<Mutex<Recorded>>);

#[derive(Debug)]
struct Recorded {
    history: History,
    operations: Operations,
    process_count: u64,
}

impl Default for Recorder {
    fn default() -> Self {
        let history = History::new(Model::Register);
        Self(Arc::new(Mutex::new(Recorded {
            history,
            operations: Operations::default(),
            process_count: 0,
        })))
    }
}

impl Recorder {
    fn lock(&self) -> MutexGuard<'_, Recorded> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The history so far, for [`kv_check::check()`].
    pub fn history(&self) -> History {
        self.lock().history.clone()
    }

    /// The counts for [`System::operations`](crate::System::operations).
    pub fn operations(&self) -> Operations {
        self.lock().operations
    }

    fn new_process(&self) -> Process {
        let mut recorded = self.lock();
        recorded.process_count += 1;
        Process::Client(recorded.process_count)
    }
}

/// Sends one [`Request`] at a time, and moves on to the next server after a timeout or a rejection. In the liveness
/// phase it reads every key once, which exposes lost writes. The shrinker can remove its operations.
#[derive(Debug)]
pub struct RecordingClient<N> {
    recorder: Recorder,
    process: Process,
    rng: Rng,
    server: u16,
    server_count: u16,
    last_id: u64,
    /// The operation in flight, with the true time at which it began.
    open: Option<(MicroOp, u64)>,
    /// Its timeout, or else the start of the next one.
    deadline: Option<u64>,
    /// In the liveness phase, the number of keys that it has still to read.
    unread_count: Option<u64>,
    note: PhantomData<fn(N)>,
}

impl<N> RecordingClient<N> {
    /// A client of so many servers.
    pub fn new(boot: Boot, server_count: u16, recorder: Recorder) -> Self {
        let mut rng = Rng::fork(boot.seed, "operations", 0);
        let server = rng.below(server_count.into()) as u16;
        let (process, note) = (recorder.new_process(), PhantomData);
        let (open, deadline, unread_count) = (None, None, None);
        Self {
            recorder,
            process,
            rng,
            server,
            server_count,
            last_id: 0,
            open,
            deadline,
            unread_count,
            note,
        }
    }

    /// Returns true once it has read every key in the liveness phase.
    pub fn is_done(&self) -> bool {
        self.unread_count == Some(0)
    }

    fn plan(&mut self, now: u64, out: &Outbox<N>) {
        self.deadline = match (self.unread_count, out.next_operation()) {
            (Some(0), _) | (None, Some(u64::MAX)) => None,
            (None, Some(at)) => Some(at.max(now)),
            _ => Some(now + self.rng.around(PAUSE)),
        };
    }

    fn begin(&mut self, now: u64, out: &mut Outbox<N>) {
        self.last_id += 1;
        let (number, writes): (u64, bool) = match self.unread_count {
            Some(count) => (count - 1, false),
            None => {
                out.begin_operation(&mut self.rng);
                (self.rng.below(KEY_COUNT), self.rng.chance(500_000))
            }
        };
        let (id, key) = (self.last_id, format!("k{number}"));
        let value: Option<String> = writes.then(|| format!("{}-{id}", out.process()));
        let (op, kind, words) = match &value {
            Some(value) => {
                (MicroOp::put(&key, value), CallKind::Write, format!("put {key} {value}"))
            }
            None => (MicroOp::get(&key), CallKind::Read, format!("get {key}")),
        };
        out.show_call(id, || words);
        out.show_keys(id, kind, vec![key.clone()]);
        self.recorder.lock().history.push(
            out.true_time(),
            self.process,
            EventKind::Invoke,
            vec![op.clone()],
        );
        out.send(ProcessId::Server(self.server), json(&Request { id, key, value }));
        (self.open, self.deadline) = (Some((op, out.true_time())), Some(now + TIMEOUT));
    }

    /// Ends the open operation with a reply, or without one at its timeout.
    fn end(&mut self, now: u64, reply: Option<Reply>, out: &mut Outbox<N>) {
        let Some((mut op, began)) = self.open.take() else { return };
        out.show_answer(self.last_id, || {
            reply.as_ref().map_or_else(|| "timeout".into(), |it| format!("{it:?}"))
        });
        let mut recorded = self.recorder.lock();
        let Recorded { history, operations, .. } = &mut *recorded;
        let (kind, completion, count) = match (reply, &mut op) {
            (Some(Reply::Read(_, found)), MicroOp::Get { key, value, .. }) => {
                *value = found.map_or(Observed::Absent, Observed::Value);
                // A read from before the liveness phase may be of another key.
                if let Some(count) =
                    self.unread_count.as_mut().filter(|it| *key == format!("k{}", **it - 1))
                {
                    *count -= 1;
                }
                (EventKind::Ok, Completion::Ok, &mut operations.ok)
            }
            (Some(Reply::Written(_)), MicroOp::Put { .. }) => {
                (EventKind::Ok, Completion::Ok, &mut operations.ok)
            }
            (Some(Reply::Rejected(_)), _) | (None, MicroOp::Get { .. }) => {
                (EventKind::Fail, Completion::Failed, &mut operations.failed)
            }
            (None, _) => (EventKind::Info, Completion::Unknown, &mut operations.unknown),
            (Some(reply), op) => panic!("{reply:?} is no reply to {op:?}"),
        };
        *count += 1;
        history.push(out.true_time(), self.process, kind, vec![op]);
        drop(recorded);
        out.measure_operation(began, completion);
        if kind == EventKind::Info {
            self.process = self.recorder.new_process();
        }
        if kind != EventKind::Ok {
            self.server = (self.server + 1) % self.server_count;
        }
        self.plan(now, out);
    }
}

impl<N: Send + 'static> Machine for RecordingClient<N> {
    type Note = N;

    fn handle(&mut self, now: u64, input: Input, out: &mut Outbox<N>) {
        match input {
            Input::Start => self.plan(now, out),
            Input::Phase(Phase::Liveness) => {
                self.unread_count = Some(KEY_COUNT);
                self.deadline = self.deadline.filter(|_| self.open.is_some()).or(Some(now));
            }
            Input::Timer if self.open.is_some() => self.end(now, None, out),
            Input::Timer => self.begin(now, out),
            Input::Deliver { from, bytes } => {
                let reply: Reply = serde_json::from_slice(&bytes).unwrap_or_else(|error| {
                    panic!("{from} has sent a client something else than a Reply: {error}")
                });
                let (Reply::Written(id) | Reply::Read(id, _) | Reply::Rejected(id)) = reply;
                if id == self.last_id {
                    self.end(now, Some(reply), out);
                }
            }
            Input::Phase(Phase::Safety) | Input::Link { .. } | Input::IoDone(_) => {}
        }
    }

    fn deadline(&self) -> Option<u64> {
        self.deadline
    }
}
