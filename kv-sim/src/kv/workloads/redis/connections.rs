//! Imperfect connections: bytes arrive in pieces, and clients leave at any byte or while they wait.

use std::fmt::Debug;

use kv_gate::{ClientId, Reply};

use super::{MILLISECOND, Port, Program, encoded, name_of};
use crate::engine::{Draw, Outbox, Rng};
use crate::kv::note::Note;

/// The mean pause of a connection between two exchanges.
const PAUSE: u64 = 120 * MILLISECOND;

/// The plans of all connections of a gate.
pub(super) trait Planner: Debug + Send + 'static {
    /// The number of connections.
    const CONNECTION_COUNT: usize;

    /// The next plan of a connection; none lets it pause.
    fn plan(&mut self, now: u64, connection: usize, rng: &mut Rng) -> Option<Plan>;

    /// Sees an exchange that has ended.
    fn on_end(&mut self, _exchange: &Exchange) {}
}

/// Commands that a client sends without waiting for their replies. A command is its words with spaces between them; a
/// tab stands for a space within a word.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) commands: Vec<String>,
    /// The mean time between two pieces.
    pub(super) gap: u64,
    /// The time from the last piece until the client leaves; none if it waits for all replies.
    pub(super) patience: Option<u64>,
    /// True if the client stays beyond its replies, for messages.
    pub(super) listens: bool,
}

impl Plan {
    pub(super) fn of(commands: Vec<String>) -> Self {
        Self { commands, gap: 3 * MILLISECOND, patience: None, listens: false }
    }
}

/// The record of a plan, and the event for the history.
#[derive(Clone, Debug, Default)]
pub(super) struct Exchange {
    /// The commands that have reached the gate whole, with the times of their last bytes.
    pub(super) commands: Vec<(u64, String)>,
    pub(super) replies: Vec<(u64, Reply)>,
    /// The time at which the client left, or learned of a crash.
    pub(super) left_at: Option<u64>,
    /// True if replies may be lost. A client that only closes its own side still gets them.
    pub(super) is_broken: bool,
}

impl Exchange {
    /// The time of its last reply.
    pub(super) fn end(&self) -> u64 {
        self.replies.last().map_or(0, |(at, _)| *at)
    }
}

/// A plan that is being carried out.
#[derive(Debug)]
struct Open {
    plan: Plan,
    /// All bytes that will be sent, the end of each command among them, and the number that are sent.
    bytes: Vec<u8>,
    ends: Vec<usize>,
    sent_count: usize,
    exchange: Exchange,
}

impl Open {
    fn new(mut plan: Plan, rng: &mut Rng) -> Self {
        let (mut bytes, mut ends): (Vec<u8>, Vec<usize>) = Default::default();
        for command in &plan.commands {
            bytes.extend(encoded(command));
            ends.push(bytes.len());
        }
        if rng.below(20) == 0 {
            plan.patience = Some(1 + rng.exponential(5 * MILLISECOND));
            bytes.truncate(1 + rng.index(2 * bytes.len()));
        }
        Self { plan, bytes, ends, sent_count: 0, exchange: Exchange::default() }
    }

    /// Sends a piece, or else leaves. Returns the time until the next act.
    fn act(&mut self, now: u64, id: ClientId, port: &mut Port, rng: &mut Rng) -> Option<u64> {
        let rest: &[u8] = &self.bytes[self.sent_count..];
        if rest.is_empty() {
            (self.exchange.left_at, self.exchange.is_broken) = (Some(now), rng.below(2) == 0);
            port.leave(id, self.exchange.is_broken);
            return None;
        }
        let count_max: usize = if self.plan.listens { 60 } else { 2 * self.bytes.len() };
        let count: usize = rest.len().min(1 + rng.index(count_max));
        port.send_bytes(id, &rest[..count]);
        self.sent_count += count;
        let whole =
            self.exchange.commands.len()..self.ends.partition_point(|end| *end <= self.sent_count);
        for command in &self.plan.commands[whole] {
            port.latencies.on_command(id, name_of(command).as_bytes());
            self.exchange.commands.push((now, command.clone()));
        }
        if count < rest.len() { Some(rng.around(self.plan.gap)) } else { self.plan.patience }
    }

    fn is_over(&self, id: ClientId, port: &Port) -> bool {
        match self.exchange.left_at {
            Some(_) => !port.closing.contains(&id),
            None => !self.plan.listens && self.exchange.replies.len() >= self.plan.commands.len(),
        }
    }
}

#[derive(Debug, Default)]
struct Connection {
    /// None until its next exchange opens it.
    id: Option<ClientId>,
    open: Option<Open>,
    due_at: Option<u64>,
}

/// The clients of one gate.
#[derive(Debug)]
pub(super) struct Connections<P> {
    planner: P,
    rng: Rng,
    all: Vec<Connection>,
}

impl<P: Planner> Connections<P> {
    pub(super) fn new(planner: P, seed: u64) -> Self {
        let all = (0..P::CONNECTION_COUNT)
            .map(|_| Connection { due_at: Some(0), ..Connection::default() });
        Self { planner, rng: Rng::fork(seed, "operations", 0), all: all.collect() }
    }
}

impl<P: Planner> Program for Connections<P> {
    const IS_MORTAL: bool = true;

    fn step(&mut self, now: u64, port: &mut Port, goes_on: bool, out: &mut Outbox<Note>) {
        let Self { planner, rng, all } = self;
        for (index, connection) in all.iter_mut().enumerate() {
            // In the liveness phase there are no timers, so all that is planned happens at once.
            let mut is_due: bool = connection.due_at.is_some_and(|at| at <= now || !goes_on);
            if let (true, None, Some(at)) = (goes_on, &connection.open, &mut connection.due_at)
                && port.begin_operation(index, at, rng, out)
            {
                is_due = true;
                connection.open = planner.plan(now, index, rng).map(|plan| Open::new(plan, rng));
                connection.due_at = Some(now + rng.around(PAUSE));
            }
            let Some(open) = &mut connection.open else { continue };
            let id: ClientId = *connection.id.get_or_insert_with(|| port.open());
            let replies = port.replies.remove(&id).into_iter().flatten();
            open.exchange.replies.extend(replies.map(|reply| (now, reply)));
            if open.is_over(id, port) {
                planner.on_end(&open.exchange);
                connection.id.take_if(|_| open.exchange.left_at.is_some());
                out.note(Note::Client(Box::new(std::mem::take(&mut open.exchange))));
                (connection.open, connection.due_at) = (None, Some(now + rng.around(PAUSE)));
                // A script may have another time for the next plan.
                port.has_moved = true;
            } else if is_due {
                connection.due_at = open.act(now, id, port, rng).map(|time| now + time);
            }
        }
    }

    fn on_restart(&mut self, now: u64, _port: &mut Port, out: &mut Outbox<Note>) {
        for connection in &mut self.all {
            if let Some(Open { exchange, .. }) = connection.open.take() {
                let left_at: Option<u64> = exchange.left_at.or(Some(now));
                out.note(Note::Client(Box::new(Exchange { left_at, is_broken: true, ..exchange })));
            }
            (connection.id, connection.due_at) = (None, Some(now));
        }
    }

    fn due_at(&self) -> Option<u64> {
        self.all.iter().filter_map(|connection| connection.due_at).min()
    }

    fn is_idle(&self) -> bool {
        self.all.iter().all(|connection| connection.open.is_none())
    }
}
