//! The judge of eventual keyspaces while they work.
//!
//! Clients are promised so little that nearly any answer fits their history, and three mechanisms repair each other's
//! mistakes before the end. So the observer follows the [traffic](super::tap) of all nodes, keeps the cells of every
//! [disk](super::disk), and judges each step when it is taken: the [entries](super::entries) of the logs, the
//! [answers](super::answers) to clients, and the [spreading](super::spreading) of cells. It changes nothing of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use kv_core::tables::SortedMap;
use kv_types::eventual::Progress;
use kv_types::id::{KeyspaceId, LogIndex, NodeId, RequestHandle};
use kv_types::keyspace::Catalog;
use kv_types::op::Key;
use kv_types::read::LocalAnswer;
use kv_types::storage::Entry;
use kv_types::time::Instant;

use super::answers::Open;
use super::disk::Disk;
use super::spreading::Link;
use super::state::{Increments, State};
use super::tap::{Seen, Traffic};
use crate::engine::{Check, FaultKind};
use crate::kv::checks::verdicts::Verdicts;
use crate::kv::cluster::wall_clocks::has_wrong_clocks;
use crate::scenario::Scenario;

/// The knowledge of all nodes.
#[derive(Debug, Default)]
pub(crate) struct Observer {
    pub(super) verdicts: Verdicts,
    pub(super) has_sound_clocks: bool,
    pub(super) has_full_disks: bool,
    has_rot: bool,
    /// True once a node has lost single rows. Its disk no longer follows from its log, so only the history of the
    /// clients and the final state are judged from then on.
    has_lost_track: bool,
    pub(super) watches_runs: bool,
    /// The node whose step is judged, and its clock.
    pub(super) me: NodeId,
    pub(super) clock: Instant,
    pub(super) disks: SortedMap<NodeId, Disk>,
    /// The knowledge that the process of one node has of another node.
    pub(super) links: BTreeMap<(NodeId, NodeId), Link>,
    /// The catalog that each node had before its current one, until it has seen a clean round.
    pub(super) former: BTreeMap<NodeId, Arc<Catalog>>,
    /// The lowest replication factor that each keyspace has had.
    pub(super) least_replicas: BTreeMap<KeyspaceId, u32>,
    pub(super) has_raised_replicas: bool,
    pub(super) open: BTreeMap<(NodeId, RequestHandle), Open>,
    /// The entries that wait for their disks.
    pub(super) unsynced: BTreeSet<(NodeId, LogIndex)>,
    /// The attempts that were carried out: node, end of the ticket, client and sequence.
    pub(super) attempts: BTreeSet<(NodeId, u64, u64, u64)>,
    /// The most that any node knows of the rounds.
    pub(super) progress: Progress,
    pub(super) increments: BTreeMap<Key, Increments>,
    /// The keys whose versions were lowered, so that a later state need not cover an earlier one.
    pub(super) lowered: BTreeSet<Key>,
    /// The keys of the cells that passes have asked about, by their hashes.
    pub(super) probed: BTreeMap<u64, Key>,
    /// The cells that must leave for a node in this step, each with its check, and those that have left.
    pub(super) due: Vec<(&'static str, NodeId, Key, State)>,
    pub(super) pushed: Vec<(NodeId, Key, Bytes)>,
}

impl Observer {
    /// The observer of a scenario with eventual keyspaces. It cannot follow a node that has several disks.
    pub(crate) fn of(scenario: &Scenario) -> Option<Self> {
        let has = |kind: FaultKind| scenario.faults.iter().any(|fault| fault.kind() == kind);
        (scenario.is_eventual() && !has(FaultKind::Copy)).then(|| Self {
            has_sound_clocks: !has_wrong_clocks(scenario) && !has(FaultKind::WrongClock),
            has_full_disks: has(FaultKind::DiskFull),
            watches_runs: scenario.cluster.watches_runs,
            has_rot: has(FaultKind::BitRot),
            ..Self::default()
        })
    }

    pub(crate) fn checks(&self) -> Vec<Check> {
        self.verdicts.checks()
    }

    pub(crate) fn on_traffic(&mut self, now: u64, Traffic { node, start, clock, seen }: Traffic) {
        self.has_lost_track |= seen.iter().any(|seen| matches!(seen, Seen::Corrupt));
        if self.has_lost_track {
            return;
        }
        (self.verdicts.now, self.me, self.clock) = (now, node, clock);
        if let Some(life) = start {
            self.on_start(life);
        }
        let mut applying: Vec<Entry> = Vec::new();
        for seen in seen {
            match seen {
                Seen::Request(handle, request) => self.on_request(handle, *request),
                Seen::Reply(handle, reply) => self.on_reply(handle, *reply),
                Seen::Received(from, message) => self.on_received(from, *message),
                Seen::Stranger(from) => self.on_stranger(from),
                Seen::Sent(to, message) => self.on_sent(to, *message),
                Seen::Append(entries) => {
                    // A log that has lost its end gets other entries in those places.
                    entries.iter().take(1).for_each(|first| self.on_applied(first.id.index.prev()));
                    entries.iter().for_each(|entry| self.on_append(entry))
                }
                Seen::Durable(last) => {
                    self.unsynced.retain(|(of, index)| *of != node || *index > last)
                }
                Seen::Apply(entries) => {
                    entries.iter().for_each(|entry| self.on_apply(entry));
                    applying.extend(entries);
                }
                // An apply that finds damage has no answer, and its writes go nowhere.
                Seen::Applied(last) => {
                    let count: usize = applying.partition_point(|entry| entry.id.index <= last);
                    self.note_debts(applying.drain(..count).as_slice());
                    self.on_applied(last)
                }
                Seen::PageTime(handle, now_ms) => {
                    self.judge_time(now_ms);
                    self.open.entry((node, handle)).and_modify(|open| open.page_ms = now_ms);
                }
                Seen::Read(answer) => self.on_read(*answer),
                // As in a crash, nothing more leaves the node.
                Seen::Damaged | Seen::Corrupt => self.due.clear(),
            }
        }
        self.end_step();
    }

    fn on_start(&mut self, life: u64) {
        let me: NodeId = self.me;
        self.links.retain(|(node, _), _| *node != me);
        self.open.retain(|(node, _), _| *node != me);
        self.unsynced.retain(|(node, _)| *node != me);
        self.former.remove(&me);
        if self.disks.get(&me).is_none_or(|disk| disk.life != life) {
            self.disks.insert(me, Disk::empty(life, self.verdicts.now));
            self.open.values_mut().for_each(|open| open.note_held(me, &[]));
        }
    }

    /// A store comes back with all that it had applied. Only rot in the last write before a crash cannot be told from a
    /// torn tail, and then the disk counts as damaged.
    fn on_applied(&mut self, last: LogIndex) {
        let me: NodeId = self.me;
        let Some(disk) = self.disks.get_mut(&me).filter(|disk| last < disk.applied()) else {
            return;
        };
        self.verdicts.judge("eventual-durable", self.has_rot, || {
            format!("{me} has lost the entries after {last}")
        });
        *disk = disk.cut_at(last, self.verdicts.now);
        self.open.values_mut().for_each(|open| open.note_held(me, disk.bytes(open.key())));
    }

    fn on_read(&mut self, answer: LocalAnswer) {
        let (me, disk): (NodeId, &Disk) = (self.me, &self.disks[&self.me]);
        let is_stored: bool = match &answer {
            LocalAnswer::Cells(read) => {
                read.round == disk.summary.progress.round
                    && read.cells.iter().all(|(key, cell)| cell == disk.bytes(key))
            }
            LocalAnswer::Buckets(id, sums) => {
                let count: usize = disk.cells.keys().filter(|key| key.keyspace == *id).count();
                sums.values().map(|sum| sum.count).sum::<u64>() == count as u64
            }
            LocalAnswer::Probes(probes, _) => {
                return self.probed.extend(
                    probes.iter().filter_map(|(probe, key)| Some((probe.hash, key.clone()?))),
                );
            }
            LocalAnswer::Verdicts(_) => return,
        };
        self.verdicts.judge("eventual-durable", is_stored, || {
            format!("the log of {me} does not lead to {answer:?}")
        });
    }
}
