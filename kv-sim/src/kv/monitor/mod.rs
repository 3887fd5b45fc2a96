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
//! - [`answers`]: reads and timestamps are newer than their requests.
//! - [`audit`]: administrative acts and denials have their lines.
//! - [`limits`]: appends are bounded, and sound requests are not refused as invalid.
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
mod limits;
mod logs;
mod rule;
mod stores;
mod transactions;
mod voters;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kv_core::access::Act;
use kv_core::id::{LogIndex, RequestHandle, ShardId};
use kv_core::node::{Event, Node, Output};
use kv_core::raft::Role;
use kv_core::storage::{Entry, Outcome, Recovered, StorageReply};
use kv_core::time::Instant;
use kv_core::wire::{ClientReply, ClientRequest, PeerFrame};

use crate::engine::{Check, FaultKind, ProcessId};
use crate::scenario::Scenario;
use answers::Answers;
use audit::Audit;
use logs::Logs;
use rule::{Rule, Verdict};
use stores::Store;
use voters::Voter;

/// The monitor of a run. Its clones share their records.
#[derive(Clone, Debug)]
pub(super) struct Monitor(Option<Arc<Mutex<Records>>>);

#[derive(Debug)]
struct Records {
    servers: Vec<Server>,
    logs: Logs,
    /// True if disks are put back to earlier states, or rot: damage in the last write looks torn.
    disks_forget: bool,
    /// The true time of the last output.
    now: u64,
    /// The first breach of each rule.
    breaches: BTreeMap<Rule, String>,
}

/// The records of one server.
#[derive(Debug)]
struct Server {
    store: Store,
    voter: Voter,
    answers: Answers,
    audit: Audit,
}

impl Monitor {
    /// Scenarios without faults or `run.never` measure speed and load, and have no monitor: it would
    /// add a twentieth to their work.
    pub(super) fn new(scenario: &Scenario) -> Self {
        if scenario.faults.is_empty() && scenario.never.is_empty() {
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
        };
        Self(Some(Arc::new(Mutex::new(Records {
            servers: (0..cluster.nodes + cluster.spares).map(server).collect(),
            logs: Logs::default(),
            disks_forget: scenario
                .faults
                .iter()
                .any(|fault| matches!(fault.kind(), FaultKind::Copy | FaultKind::BitRot)),
            now: 0,
            breaches: BTreeMap::new(),
        }))))
    }

    /// The connection of one server.
    pub(super) fn probe(&self, server: ProcessId) -> Probe {
        let ProcessId::Server(index) = server else { panic!("{server} runs no node") };
        Probe { monitor: self.clone(), index: index.into() }
    }

    /// A check for each rule.
    pub(super) fn judge(&self) -> Vec<Check> {
        let Some(records) = self.records() else { return Vec::new() };
        let check =
            |(rule, name, kept): (Rule, &'static str, &str)| match records.breaches.get(&rule) {
                Some(breach) => Check::fail(name, breach.clone()),
                None => Check::pass(name, kept),
            };
        Rule::ALL.map(check).into()
    }

    fn records(&self) -> Option<MutexGuard<'_, Records>> {
        Some(self.0.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The connection of one server to the monitor.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    monitor: Monitor,
    index: usize,
}

impl Probe {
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
    pub(super) fn on_start(&self, recovered: &Recovered) {
        self.check(|Records { servers, logs, disks_forget, .. }| {
            let Server { store, voter, answers, audit } = &mut servers[self.index];
            let before: Store = std::mem::replace(store, Store::recovered(recovered, logs));
            let is_same: bool =
                before.is_same(store) && recovered.damage.is_none() && !*disks_forget;
            voter.on_start(is_same);
            (*answers, *audit) = Default::default();
            if is_same { before.check_kept(store) } else { logs.check_lock(store.node) }
        });
    }

    pub(super) fn on_stored(&self, reply: &StorageReply) {
        if let Some(Records { servers, logs, .. }) = self.monitor.records().as_deref_mut() {
            servers[self.index].store.on_reply(reply, logs);
        }
    }

    pub(super) fn on_request(&self, handle: RequestHandle, body: &ClientRequest) {
        if let Some(Records { servers, logs, .. }) = self.monitor.records().as_deref_mut() {
            servers[self.index].answers.on_request(handle, body, logs);
            servers[self.index].audit.on_request(handle, body);
            logs.transactions.on_request(body);
        }
    }

    /// A reply leaves the node, with this line for the audit.
    pub(super) fn on_audited(&self, handle: RequestHandle, body: &ClientReply, act: Option<Act>) {
        self.check(|records| {
            records.servers[self.index].audit.on_reply(handle, body, act.as_ref())
        });
    }

    pub(super) fn on_frame(&self, now: Instant, frame: &PeerFrame) {
        self.check(|Records { servers, logs, .. }| {
            let Server { store, voter, answers, .. } = &mut servers[self.index];
            // An earlier node of this server may still get frames.
            if frame.to != store.node {
                return Ok(());
            }
            frame.messages.iter().try_for_each(|message| {
                voter.on_received(now, frame.from, message, store);
                answers.on_received(message, logs)
            })
        });
    }

    /// An output leaves `node`, at a time of its own clock and at a true one.
    pub(super) fn on_output(&self, (own, time): (Instant, u64), node: &Node, output: &Output) {
        self.check(|Records { servers, logs, now, .. }| {
            let Server { store, voter, answers, .. } = &mut servers[self.index];
            *now = time;
            match output {
                Output::Send(frame) => frame.messages.iter().try_for_each(|message| {
                    answers.on_sent(message, logs);
                    limits::on_sent(message)?;
                    store.on_sent(frame.to, message)?;
                    voter.on_sent(own, frame.to, message, store)
                }),
                Output::Store(request) => {
                    store.on_request(request)?;
                    voter.on_store(request)?;
                    answers.on_store(request, store)
                }
                Output::Reply { handle, body } => {
                    answers.on_reply(*handle, body, logs)?;
                    limits::on_reply(body)?;
                    logs.transactions.on_reply(body)
                }
                Output::Event(Event::RoleChanged { shard, term, role: Role::Leader }) => {
                    voter.on_elected(*shard, *term);
                    logs.on_elected(node, *shard, *term)
                }
                _ => Ok(()),
            }
        });
    }

    /// The store has applied entries, with these outcomes.
    pub(super) fn on_applied(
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
    pub(super) fn on_failure_ignored(&self, work: &str) {
        self.check(|_| {
            Err(Box::new((Rule::StoredFirst, format!("ignored a failed sync of {work}"))))
        });
    }

    /// Checks that the store keeps nothing that no replica needs, once all of them are equal.
    pub(super) fn check_released(&self) -> Result<(), String> {
        self.monitor
            .records()
            .map_or(Ok(()), |records| records.servers[self.index].store.check_released())
    }
}
