//! Sentinel failover: applications discover a node, use it until it disconnects them, and then run discovery again.
//!
//! Each node has its own applications, so the check sees what any node would tell a client at any time:
//!
//! - A node that is cut off soon stops naming itself, and keeps no connection.
//! - Without a partition, no node refuses discovery or closes a connection, even during elections.
//! - A command that is unanswered when the gate closes its connection has had no effect, so it is safe to resend.

use std::any::Any;
use std::collections::BTreeSet;
use std::time::Duration;

use kv_core::node::Status;
use kv_gate::{ClientId, IsolationDetector, LEADER_WAIT_DEFAULT, Reply, Sentinel};
use kv_types::time::Instant;
use kv_types::wire::{self, ClientRequest, Frame, RequestFrame};

use super::{MILLISECOND, Miss, Port, Program, checked, encoded, spawn};
use crate::engine::{Boot, Check, FaultKind, Operations, Outbox, ProcessId};
use crate::kv::checks::timeline::Timeline;
use crate::kv::checks::verdicts::dated;
use crate::kv::clients::caller::Caller;
use crate::kv::clients::line::CORRELATIONS_PER_LIFE;
use crate::kv::clients::workload::{History, Workload};
use crate::kv::note::Note;
use crate::scenario::{Scenario, WorkloadKind};

const NAME: &str = "redis-failover";
/// The interval at which applications act and the node's status is read.
const TICK: u64 = 100 * MILLISECOND;
/// The age at which a status counts as missing. Unlike in `kv-node`, a partition can separate a gate from its node.
const STATUS_AGE_MAX: u64 = 1_000 * MILLISECOND;
/// The time for the last command of an evicted connection to fail, and for the detector's sampling.
const SLACK: u64 = 3_000 * MILLISECOND;
/// The time after a partition in which connections are reestablished.
const RECONNECT: u64 = 5_000 * MILLISECOND;

/// The workload `redis-failover`.
#[derive(Debug)]
pub(in crate::kv::workloads) struct Failover;

impl Workload for Failover {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], ..WorkloadKind::new(NAME, 1) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let election_max = Duration::from_nanos(scenario.cluster.election_max);
        spawn(scenario, &boot, |_, share| {
            let client: u16 = share.client as u16;
            Applications::new(
                client,
                ProcessId::Server(client % scenario.cluster.nodes),
                election_max,
                0,
            )
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Box::<Observations>::default()
    }
}

/// What an application has experienced.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Event {
    Discovered,
    Refused,
    StillConnected,
    Disconnected,
    Answered(Result<(), Miss>),
    Miscounted(String),
}

#[derive(Clone, Debug)]
struct Observation {
    node: ProcessId,
    uptime: u64,
    event: Event,
}

#[derive(Debug, Default)]
struct Application {
    /// The command that follows discovery, and is repeated unless it subscribes.
    command: String,
    connection: Option<ClientId>,
    has_discovered: bool,
    is_waiting: bool,
    /// The increments that were acknowledged, and those with an unknown outcome.
    acknowledged: i64,
    unknown: i64,
}

impl Application {
    fn receive(&mut self, port: &mut Port) -> Option<Event> {
        let id: ClientId = self.connection?;
        let Some(reply) = port.take(id, 1).and_then(|mut replies| replies.pop()) else {
            port.evicted.as_mut()?.take(&id)?;
            (self.connection, self.has_discovered, self.is_waiting) = (None, false, false);
            return Some(Event::Disconnected);
        };
        self.is_waiting = self.has_discovered && self.command.starts_with("SUBSCRIBE");
        let result: Result<&Reply, Miss> = checked(&reply);
        if !self.has_discovered {
            self.has_discovered = result.is_ok();
            return Some(if self.has_discovered { Event::Discovered } else { Event::Refused });
        }
        self.unknown += i64::from(result == Err(Miss::Unknown));
        if let Ok(Reply::Int(count)) = result {
            self.acknowledged += 1;
            let expected = self.acknowledged..=self.acknowledged + self.unknown;
            if !expected.contains(count) {
                return Some(Event::Miscounted(format!(
                    "`{}` returned {count}, not {expected:?}",
                    self.command
                )));
            }
        }
        Some(Event::Answered(result.map(drop)))
    }

    fn send(&mut self, port: &mut Port) {
        if !std::mem::replace(&mut self.is_waiting, true) {
            let id: ClientId = *self.connection.get_or_insert_with(|| port.open());
            port.send_bytes(
                id,
                &encoded(if self.has_discovered { &self.command } else { "SENTINEL MASTER kv" }),
            );
        }
    }
}

/// The applications of one gate, and the part of `kv-node` that tells the gate about its node.
#[derive(Debug)]
struct Applications {
    client: u16,
    node: ProcessId,
    election_max: Duration,
    started_at: u64,
    due_at: u64,
    detector: IsolationDetector,
    status: Option<(u64, Status)>,
    all: Vec<Application>,
}

impl Applications {
    fn new(client: u16, node: ProcessId, election_max: Duration, now: u64) -> Self {
        let counters = (0..3).map(|number| format!("INCR failover-{client}-{now}-{number}"));
        let commands = counters.chain(["SUBSCRIBE failover".into(), "BLPOP failover 0".into()]);
        let all: Vec<Application> =
            commands.map(|command| Application { command, ..Application::default() }).collect();
        let detector = IsolationDetector::new(LEADER_WAIT_DEFAULT, election_max);
        Self {
            client,
            node,
            election_max,
            started_at: now,
            due_at: now,
            detector,
            status: None,
            all,
        }
    }

    fn check_isolation(&mut self, now: u64, port: &mut Port, out: &mut Outbox<Note>) {
        self.status.take_if(|(at, _)| *at + STATUS_AGE_MAX < now);
        let status: Option<&Status> = self.status.as_ref().map(|(_, status)| status);
        port.gate.set_isolated(self.detector.observe(Instant::from_nanos(now), status));
        port.has_moved = true;
        // The gate's router counts up from the other end.
        let correlation: u64 = port.correlation_base + CORRELATIONS_PER_LIFE - 1 - now / TICK;
        let request = Frame::Request(RequestFrame { correlation, body: ClientRequest::Status });
        out.send(self.node, wire::encode(&request).into());
    }
}

impl Program for Applications {
    const IS_MORTAL: bool = true;

    fn on_restart(&mut self, now: u64, _port: &mut Port, _out: &mut Outbox<Note>) {
        *self = Self::new(self.client, self.node, self.election_max, now);
    }

    fn step(&mut self, now: u64, port: &mut Port, goes_on: bool, out: &mut Outbox<Note>) {
        if let Some(status) = port.status.take() {
            self.status = Some((now, status));
        }
        if port.evicted.is_none() {
            port.evicted = Some(BTreeSet::new());
            port.gate
                .enable_sentinel(Sentinel::new("kv".into(), Some((self.node.to_string(), 6379))));
        }
        if !goes_on {
            // The liveness phase has healed the network, and has no ticks that would notice.
            port.gate.set_isolated(false);
            let connections = self.all.drain(..).filter_map(|application| application.connection);
            return connections.for_each(|id| port.leave(id, true));
        }
        let (is_due, mut events): (bool, Vec<Event>) = (self.due_at <= now, Vec::new());
        for application in &mut self.all {
            events.extend(std::iter::from_fn(|| application.receive(port)));
            if is_due {
                events.extend(application.has_discovered.then_some(Event::StillConnected));
                application.send(port);
            }
        }
        if is_due {
            self.due_at = now + TICK;
            self.check_isolation(now, port, out);
        }
        for event in events {
            out.note(Note::Client(Box::new(Observation {
                node: self.node,
                uptime: now - self.started_at,
                event,
            })));
        }
    }

    fn due_at(&self) -> Option<u64> {
        Some(self.due_at)
    }

    fn is_idle(&self) -> bool {
        self.all.is_empty()
    }
}

#[derive(Debug, Default)]
struct Observations {
    all: Vec<(u64, Observation)>,
    operations: Operations,
}

impl Observations {
    fn check(&self, scenario: &Scenario, timeline: &Timeline) -> Check {
        // A leader takes up to two election timeouts to step down, and then the detector's grace period begins.
        let limit: u64 =
            timeline.settle + timeline.settle.max(LEADER_WAIT_DEFAULT.as_nanos() as u64) + SLACK;
        // Other faults can cost a node its quorum, or slow down its clock, at times that the timeline does not know.
        let is_timed: bool = scenario.cluster.nodes >= 3
            && scenario.cluster.replicas != Some(1)
            && scenario
                .faults
                .iter()
                .all(|fault| matches!(fault.kind(), FaultKind::Partition | FaultKind::Crash));
        let partitions = || timeline.episodes(FaultKind::Partition);
        for (at, Observation { node, uptime, event }) in &self.all {
            let is_isolated = || {
                let mut lasting =
                    partitions().filter(|cut| (cut.begin + limit..cut.end).contains(at));
                *uptime > limit && lasting.any(|cut| cut.detail.starts_with(&format!("{node} |")))
            };
            let is_explained = || {
                partitions()
                    .any(|cut| (cut.begin..cut.end + RECONNECT + timeline.settle).contains(at))
            };
            let mistake: &str = match event {
                Event::Miscounted(text) => text,
                _ if !is_timed => continue,
                Event::Discovered if is_isolated() => {
                    "it named itself as master although it is cut off"
                }
                Event::StillConnected if is_isolated() => "it kept a client although it is cut off",
                Event::Refused | Event::Disconnected if !is_explained() => {
                    "it sent a client away without a partition"
                }
                _ => continue,
            };
            return Check::fail(NAME, dated(*at, format!("{node}: {mistake}")));
        }
        let [discovered, refused, closed]: [usize; 3] =
            [Event::Discovered, Event::Refused, Event::Disconnected]
                .map(|event| self.all.iter().filter(|(_, seen)| seen.event == event).count());
        Check::pass(
            NAME,
            format!("{discovered} discoveries, {refused} refusals, {closed} disconnections"),
        )
    }
}

impl History for Observations {
    fn on_event(&mut self, now: u64, event: &dyn Any, _timeline: &mut Timeline) {
        let Some(observation) = event.downcast_ref::<Observation>() else { return };
        match observation.event {
            Event::Answered(Ok(())) => self.operations.ok += 1,
            Event::Answered(Err(Miss::Failed(_))) => self.operations.failed += 1,
            Event::Answered(Err(Miss::Unknown)) => self.operations.unknown += 1,
            _ => {}
        }
        self.all.push((now, observation.clone()));
    }

    fn operations(&self) -> Operations {
        self.operations
    }

    fn judge(&self, scenario: &Scenario, timeline: &Timeline, _is_complete: bool) -> Vec<Check> {
        vec![self.check(scenario, timeline)]
    }
}
