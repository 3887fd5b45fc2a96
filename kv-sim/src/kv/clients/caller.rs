//! The callers of the servers: clients, and an operator where members change. They reach the
//! servers over a [`Line`], like a server that asks to join.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_core::client::{Answer, CallError, CallId, Router, RouterConfig, RouterInput, RouterOutput};
use kv_core::time::Instant;
use kv_core::wire::{self, ClientRequest, Context, Frame, Priority, RequestPacker, VERSION_NEWEST};

use crate::engine::{Input, Machine, Outbox, ProcessId};
use crate::kv::cluster::relay::Relayed;
use crate::kv::cluster::replica::{address_of, server_at};
use crate::kv::note::Note;

/// A process that is no server.
pub trait Caller: Machine<Note = Note> {
    /// Returns true if the liveness phase has shown everything that it should.
    fn is_done(&self) -> bool;

    /// Returns true if a request was refused for good in the liveness phase.
    fn was_refused(&self) -> bool {
        false
    }
}

impl Machine for Box<dyn Caller> {
    type Note = Note;

    fn handle(&mut self, now: u64, input: Input, out: &mut Outbox<Note>) {
        (**self).handle(now, input, out);
    }

    fn deadline(&self) -> Option<u64> {
        (**self).deadline()
    }

    fn part_of(&self) -> Option<u16> {
        (**self).part_of()
    }
}

/// The routing core of a process, with its connections to the servers.
#[derive(Debug)]
pub(in crate::kv) struct Line {
    pub(in crate::kv) router: Router,
    /// The last server that answered.
    pub(in crate::kv) heard_from: ProcessId,
    /// Offset of the correlation numbers, which keeps apart the answers to an earlier life of the
    /// process.
    correlation_base: u64,
    last_correlation: u64,
    /// Messages after which the process dies; none: it does not.
    pub(in crate::kv) sends_left: Option<u64>,
    /// The number of requests about eventual keyspaces.
    pub(in crate::kv) attempt_count: u64,
    /// The rank of the requests; none if they have no context, which the first release does not know.
    pub(in crate::kv) priority: Option<Priority>,
    /// The requests of this step, by server, if they share frames.
    packers: Option<BTreeMap<ProcessId, RequestPacker>>,
}

impl Line {
    /// A line to the first servers, so many.
    pub(in crate::kv) fn new(server_count: u16, attempt_timeout: Duration, seed: u64) -> Self {
        let servers = (0..server_count).map(ProcessId::Server);
        let endpoints = servers.map(address_of).collect();
        let config = RouterConfig { attempt_timeout, ..RouterConfig::new(endpoints) };
        Self {
            router: Router::new(config, seed),
            heard_from: ProcessId::Server(0),
            correlation_base: 0,
            last_correlation: 0,
            sends_left: None,
            attempt_count: 0,
            priority: None,
            packers: None,
        }
    }

    /// The same line, whose requests share frames and carry their deadlines. All servers must run this
    /// release.
    pub(in crate::kv) fn sharing(self) -> Self {
        Self { priority: Some(Priority::Normal), packers: Some(BTreeMap::new()), ..self }
    }

    /// The line of the process that takes the place of one that died, and has no knowledge of it.
    pub(in crate::kv) fn after(self, dead: &Self) -> Self {
        let Self { last_correlation, priority, .. } = *dead;
        Self { correlation_base: last_correlation, last_correlation, priority, ..self }
    }

    /// Tells the router of an answer, a broken connection or the time.
    pub(in crate::kv) fn handle(&mut self, now: Instant, input: &Input) {
        let input = match input {
            Input::Deliver { from, bytes } => {
                let relayed: Option<Relayed> = Relayed::decode(bytes);
                let (from, bytes) =
                    relayed.as_ref().map_or((from, bytes), |inner| (&inner.server, &inner.frame));
                let Ok(Frame::Reply(mut reply)) = wire::decode(bytes) else { return };
                let correlation = reply.correlation.checked_sub(self.correlation_base);
                let Some(correlation) = correlation else { return };
                reply.correlation = correlation;
                self.heard_from = *from;
                RouterInput::Receive { from: address_of(*from), reply }
            }
            Input::Link { peer, is_up: false } => {
                RouterInput::Unreachable { to: address_of(*peer) }
            }
            Input::Timer => RouterInput::Timeout,
            Input::Start | Input::Phase(_) | Input::IoDone(_) | Input::Link { is_up: true, .. } => {
                return;
            }
        };
        self.router.handle(now, input);
    }

    /// Sends the router's requests, until one of its calls has ended or the process dies.
    pub(in crate::kv) fn next_done(
        &mut self,
        out: &mut Outbox<Note>,
    ) -> Option<(CallId, Result<Answer, CallError>)> {
        while self.sends_left != Some(0) {
            let Some(output) = self.router.poll_output() else { break };
            match output {
                RouterOutput::Send { to, mut request } => {
                    let mut context = Context::default();
                    context.time_left = self.router.caller_of(&request).map(|(_, left)| left);
                    context.priority = self.priority.unwrap_or_default();
                    let via: Option<ProcessId> =
                        self.router.relay_for(&to, &request).map(server_at);
                    request.correlation += self.correlation_base;
                    self.last_correlation = request.correlation;
                    self.attempt_count +=
                        u64::from(matches!(request.body, ClientRequest::Eventual(_)));
                    if let Some(packers) = &mut self.packers {
                        let bytes = kv_core::codec::encoded_bytes(&request);
                        let packer = packers.entry(server_at(&to)).or_default();
                        packer
                            .push(request, context, bytes, VERSION_NEWEST)
                            .expect("this release knows it");
                    } else {
                        let frame = match self.priority {
                            Some(_) => Frame::RequestWith(request, context),
                            None => Frame::Request(request),
                        };
                        let (server, frame) = (server_at(&to), wire::encode(&frame).into());
                        match via {
                            Some(via) => out.send(
                                via,
                                Relayed { client: out.process(), server, frame }.encode(),
                            ),
                            None => out.send(server, frame),
                        }
                    }
                    self.sends_left = self.sends_left.map(|left| left - 1);
                }
                RouterOutput::Done { call, result } => return Some((call, result)),
            }
        }
        for (to, packer) in self.packers.iter_mut().flatten() {
            packer.frames().for_each(|frame| out.send(*to, wire::encode(&frame).into()));
        }
        None
    }
}
