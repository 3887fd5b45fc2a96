//! The monitor: rules of the protocols, checked on all that goes into and out of the nodes.
//!
//! A broken rule seldom has a consequence. A vote that leaves before it is durable harms nobody
//! unless a crash and a second candidate come in the same millisecond, so a check of results needs
//! hundreds of seeds for it. The monitor sees the vote leave.
//!
//! It keeps its own records, and changes nothing in a run. A breach does not end the run either:
//! the report then shows the cause beside its consequence, if there is one.
//!
//! - [`stores`]: nothing is said, or given up, before the disk allows it.
//! - [`voters`]: votes, confirmations and changes of voters.
//! - [`campaigns`]: the times of elections.
//! - [`detector`]: the polls that find deadlocks.
//! - [`levels`]: the steps of a raise.
//! - [`answers`]: reads and timestamps are newer than their requests.
//! - [`rounds`]: each read rests on a confirmation or a lease.
//! - [`audit`]: administrative acts and denials have their lines.
//! - [`limits`]: appends and sweeps are bounded, answers are in time, and refusals have a cause.
//! - [`placement`], [`spreading`]: each transfer of a leadership, and each decision to spread them.
//! - [`followers`]: the release of the log, and the promotion of learners.
//! - [`removals`]: changes of members keep all quorums.
//! - [`rest`]: an idle cluster is quiet.
//! - [`logs`]: the committed entries of all shards together.
//! - [`transactions`]: two-phase commit, and the victims of deadlocks.
//!
//! **What this leaves out:** the entries of the node's own log of eventual keyspaces, which the observer checks.

/// Returns the breach of a rule unless a condition holds.
macro_rules! require {
    ($rule:ident, $holds:expr, $($detail:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            return Err(Box::new((super::rule::Rule::$rule, format!($($detail)+))));
        }
    };
}

mod answers;
mod audit;
mod campaigns;
mod detector;
mod followers;
mod levels;
mod limits;
mod logs;
mod peers;
mod placement;
mod policy;
mod removals;
mod rest;
mod rounds;
mod rule;
mod spreading;
mod stores;
mod transactions;
mod voters;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kv_core::node::{Arrival, Event, LinkState, Node, Output, ShardStatus};
use kv_core::raft::Role;
use kv_core::tables::SortedMap;
use kv_types::access::{Act, Caller};
use kv_types::cluster::ClusterMap;
use kv_types::id::{LogIndex, NodeId, RequestHandle, ShardId};
use kv_types::storage::{Entry, Outcome, Recovered, StorageReply};
use kv_types::time::Instant;
use kv_types::wire::{ClientReply, ClientRequest, PeerFrame};

use crate::engine::{Check, FaultKind, ProcessId};
use crate::scenario::Scenario;
use answers::Answers;
use audit::Audit;
use campaigns::Campaigns;
use detector::Detector;
use followers::Followers;
use levels::Levels;
use limits::Limits;
use logs::Logs;
use policy::Policy;
use rest::Rest;
use rounds::Rounds;
use rule::{Rule, Verdict};
use stores::Store;
use voters::Voter;

/// The monitor of a run. Its clones share their records.
#[derive(Clone, Debug)]
pub(in crate::kv) struct Monitor(Option<Arc<Mutex<Records>>>);

#[derive(Debug)]
struct Records {
    servers: Vec<Server>,
    logs: Logs,
    rest: Rest,
    /// True if disks are put back to earlier states, or rot: damage in the last write looks torn.
    disks_forget: bool,
    /// The true time of the last output.
    now: u64,
    /// The first breach of each rule.
    breaches: SortedMap<Rule, String>,
}

/// The records of one server.
#[derive(Debug)]
struct Server {
    store: Store,
    voter: Voter,
    answers: Answers,
    audit: Audit,
    campaigns: Campaigns,
    detector: Detector,
    levels: Levels,
    limits: Limits,
    rounds: Rounds,
    followers: Followers,
    policy: Policy,
}

impl Monitor {
    /// Scenarios without faults and without limits in `[run]` measure speed and load, and have no monitor: it would add
    /// a twentieth to their work.
    pub(in crate::kv) fn new(scenario: &Scenario, breaks_rules: bool) -> Self {
        if scenario.faults.is_empty()
            && scenario.never.is_empty()
            && scenario.answer_time.or(scenario.messages_max).is_none()
        {
            return Self(None);
        }
        let cluster = &scenario.cluster;
        let lease: Option<Duration> =
            cluster.lease_drift.map(|_| Duration::from_nanos(cluster.election_min));
        let server = |_| Server {
            store: Store::default(),
            voter: Voter::new(lease),
            answers: Answers::default(),
            audit: Audit::default(),
            campaigns: Campaigns::new(scenario),
            detector: Detector::default(),
            levels: Levels::default(),
            limits: Limits::new(scenario, breaks_rules),
            rounds: Rounds::new(cluster),
            followers: Followers::new(scenario),
            policy: Policy::default(),
        };
        Self(Some(Arc::new(Mutex::new(Records {
            servers: (0..cluster.nodes + cluster.spares).map(server).collect(),
            logs: Logs::default(),
            rest: Rest::new(scenario),
            disks_forget: scenario
                .faults
                .iter()
                .any(|fault| matches!(fault.kind(), FaultKind::Copy | FaultKind::BitRot)),
            now: 0,
            breaches: SortedMap::new(),
        }))))
    }

    /// The connection of one server.
    pub(in crate::kv) fn probe(&self, server: ProcessId) -> Probe {
        let ProcessId::Server(index) = server else { panic!("{server} runs no node") };
        Probe { monitor: self.clone(), index: index.into() }
    }

    /// A check for each rule.
    pub(in crate::kv) fn judge(&self) -> Vec<Check> {
        let Some(records) = self.records() else { return Vec::new() };
        let check =
            |(rule, name, kept): (Rule, &'static str, &str)| match records.breaches.get(&rule) {
                Some(breach) => Check::fail(name, breach.clone()),
                None => Check::pass(name, kept),
            };
        Rule::ALL.map(check).into_iter().chain(records.rest.judge()).collect()
    }

    /// Returns true while the traffic of an idle cluster is counted.
    pub(in crate::kv) fn is_counting(&self, now: u64) -> bool {
        self.records().is_some_and(|mut records| records.rest.is_counting(now))
    }

    /// Begins to count it, and returns true, unless it has been judged.
    pub(in crate::kv) fn begin_counting(&self, now: u64) -> bool {
        self.records().is_some_and(|mut records| records.rest.open(now))
    }

    /// The last map in the log of the meta group.
    pub(in crate::kv) fn logged_map(&self) -> Option<ClusterMap> {
        self.records()?.logs.map.clone()
    }

    fn records(&self) -> Option<MutexGuard<'_, Records>> {
        Some(self.0.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The connection of one server to the monitor.
#[derive(Clone, Debug)]
pub(in crate::kv) struct Probe {
    monitor: Monitor,
    index: usize,
}

impl Probe {
    /// The probe of a server that the monitor does not judge.
    pub(in crate::kv) fn detached() -> Self {
        Self { monitor: Monitor(None), index: 0 }
    }

    fn check(&self, check: impl FnOnce(&mut Records) -> Verdict) {
        let Some(mut records) = self.monitor.records() else { return };
        if let Err(breach) = check(&mut records) {
            let (rule, detail) = *breach;
            let (server, at) = (ProcessId::Server(self.index as u16), records.now as f64 / 1e9);
            records
                .breaches
                .entry(rule)
                .or_insert_with(|| format!("at {at:.6} s, {server} {detail}"));
        }
    }

    /// A node starts on what its disk held.
    pub(in crate::kv) fn on_start(&self, recovered: &Recovered, leader_pause: Duration) {
        self.check(|Records { servers, logs, disks_forget, .. }| {
            let Server {
                store,
                voter,
                answers,
                audit,
                campaigns,
                detector,
                levels,
                limits,
                rounds,
                followers,
                policy,
            } = &mut servers[self.index];
            let before: Store = std::mem::replace(store, Store::recovered(recovered, logs));
            let is_same: bool =
                before.is_same(store) && recovered.damage.is_none() && !*disks_forget;
            voter.on_start(is_same);
            (*answers, *audit, *levels) =
                (Answers::default(), Audit::default(), Levels::new(recovered.identity.lock));
            *detector = Detector::default();
            campaigns.on_start();
            limits.on_start();
            rounds.on_start();
            followers.on_start();
            *policy = Policy::new(leader_pause);
            if is_same { before.check_kept(store) } else { logs.check_lock(store.node) }
        });
    }

    pub(in crate::kv) fn on_stored(&self, reply: &StorageReply) {
        self.check(|Records { servers, logs, .. }| {
            servers[self.index].store.on_reply(reply, logs);
            servers[self.index].limits.on_stored(reply)
        });
    }

    /// A request or a frame is about to enter a step of the node.
    pub(in crate::kv) fn on_arrival(&self, now: Instant, arrival: &Arrival) {
        if let Some(mut records) = self.monitor.records() {
            let Server { store, policy, .. } = &mut records.servers[self.index];
            policy.on_arrival((now, store.node), arrival);
        }
        match arrival {
            Arrival::Request { handle, body, context, .. } => {
                self.on_request((now, *handle), body, context.caller)
            }
            Arrival::Receive(frame) => self.on_frame(now, frame),
            _ => {}
        }
    }

    /// The node has taken a step, whose outputs have not left yet.
    pub(in crate::kv) fn after_step(&self, now: Instant, node: &Node) {
        self.check(|Records { servers, logs, .. }| {
            servers[self.index].levels.after_step(node);
            servers[self.index].policy.after_step((now, node), logs)
        });
    }

    fn on_request(
        &self,
        (now, handle): (Instant, RequestHandle),
        body: &ClientRequest,
        caller: Option<Caller>,
    ) {
        if let Some(Records { servers, logs, .. }) = self.monitor.records().as_deref_mut() {
            servers[self.index].answers.on_request((now, handle), body, logs);
            servers[self.index].audit.on_request(handle, body, caller);
            servers[self.index].detector.on_request(handle, body);
            servers[self.index].levels.on_request(handle, body);
            servers[self.index].limits.on_request(now, handle, body);
            logs.on_request(body);
        }
    }

    /// The connection to a peer has ended, or stands again.
    pub(in crate::kv) fn on_link(
        &self,
        now: Instant,
        node: &Node,
        (peer, state): (NodeId, LinkState),
    ) {
        if let Some(Records { servers, .. }) = self.monitor.records().as_deref_mut() {
            let Server { store, campaigns, .. } = &mut servers[self.index];
            let follows = |it: &ShardStatus| {
                it.leader == Some(peer) && !store.replicas.of(it.shard).is_staging()
            };
            let shards: Vec<ShardStatus> =
                if state == LinkState::Down { node.status().shards } else { Vec::new() };
            campaigns.on_link(now, peer, shards.into_iter().filter(follows).map(|it| it.shard));
        }
    }

    /// A reply leaves the node, with this line for the audit.
    pub(in crate::kv) fn on_audited(
        &self,
        handle: RequestHandle,
        body: &ClientReply,
        act: Option<Act>,
    ) {
        self.check(|records| {
            records.servers[self.index].audit.on_reply(handle, body, act.as_ref())
        });
    }

    fn on_frame(&self, now: Instant, frame: &PeerFrame) {
        self.check(|Records { servers, logs, .. }| {
            let Server {
                store,
                voter,
                answers,
                campaigns,
                detector,
                levels,
                rounds,
                followers,
                ..
            } = &mut servers[self.index];
            // An earlier node of this server may still get frames.
            if frame.to != store.node {
                return Ok(());
            }
            frame.messages.iter().try_for_each(|message| {
                voter.on_received(now, frame.from, message, store);
                campaigns.on_received(now, frame.from, message);
                detector.on_received(frame.from, message);
                levels.on_received(now, frame.from, message);
                rounds.on_received(message);
                followers.on_received(now, frame.from, message);
                answers.on_received(message, logs)
            })
        });
    }

    /// An output leaves `node`, at a time of its own clock and at a true one.
    pub(in crate::kv) fn on_output(
        &self,
        (own, time): (Instant, u64),
        node: &Node,
        output: &Output,
    ) {
        self.check(|Records { servers, logs, rest, now, .. }| {
            let Server {
                store,
                voter,
                answers,
                campaigns,
                detector,
                levels,
                limits,
                rounds,
                followers,
                policy,
                ..
            } = &mut servers[self.index];
            *now = time;
            rest.on_output((self.index, time), output);
            // A breach of one rule must not keep this output from the records of the others.
            let placed: Verdict = policy.placement.on_output(own, output);
            if let Output::Event(Event::RoleChanged { shard: ShardId::META, .. }) = output {
                detector.on_role();
            }
            match output {
                Output::Send(frame) => frame.messages.iter().try_for_each(|message| {
                    answers.on_sent(message, logs);
                    rounds.on_sent(own, message);
                    limits::on_sent(message)?;
                    store.on_sent(frame.to, message)?;
                    logs.on_sent((store.node, frame.to), message);
                    campaigns.on_sent(own, frame.to, message)?;
                    detector.on_sent(own, frame.to, message)?;
                    voter.on_sent(own, frame.to, message, store)
                }),
                Output::Store(request) => {
                    store.on_request(request)?;
                    voter.on_store(request)?;
                    levels.on_store((own, node), request, logs)?;
                    answers.on_store(node, request, store, rounds)?;
                    followers.on_store((own, node), request)
                }
                Output::Reply { handle, body } => {
                    detector.on_reply(*handle);
                    answers.on_reply(*handle, body, logs)?;
                    limits.on_reply((own, time), *handle, body)?;
                    levels.on_reply((own, node), *handle, body)?;
                    logs.transactions.on_reply(body)
                }
                Output::Event(Event::RoleChanged { shard, term, role: Role::Leader }) => {
                    voter.on_elected(*shard, *term);
                    followers.on_elected(*shard, *term);
                    logs.on_elected(node, *shard, *term)
                }
                _ => Ok(()),
            }
            .and(placed)
        });
    }

    /// The store has applied entries, with these outcomes.
    pub(in crate::kv) fn on_applied(
        &self,
        shard: ShardId,
        entries: &[Entry],
        outcomes: &[(LogIndex, Outcome)],
    ) {
        if shard != ShardId::LOCAL {
            self.check(|records| records.logs.on_applied(shard, entries, outcomes));
        }
    }

    /// A call of the store has succeeded although a sync in it failed.
    pub(in crate::kv) fn on_failure_ignored(&self, work: &str) {
        self.check(|_| {
            Err(Box::new((Rule::StoredFirst, format!("ignored a failed sync of {work}"))))
        });
    }

    /// Checks that the store keeps nothing that no replica needs, once all of them are equal.
    pub(in crate::kv) fn check_released(&self) -> Result<(), String> {
        self.monitor
            .records()
            .map_or(Ok(()), |records| records.servers[self.index].store.check_released())
    }
}
