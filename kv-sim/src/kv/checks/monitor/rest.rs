//! The traffic of a cluster: in all, and when its work is over.
//!
//! A question that is repeated for ever, or a sweep that always finds itself due, changes no answer. It only keeps
//! processors, links and disks busy. So a run ends with a window in which no client works and the rest is counted.

use kv_core::node::Output;
use kv_core::tables::SortedMap;
use kv_types::eventual::Body;
use kv_types::id::{NodeId, ShardId};
use kv_types::storage::StorageRequest;
use kv_types::wire::{KeyspaceMessage, PeerMessage};

use crate::engine::{Check, ProcessId};
use crate::scenario::Scenario;

const NAME: &str = "rest";
const SECOND: u64 = 1_000_000_000;
const WINDOW: u64 = 2 * SECOND;

/// Things that a server does, by what they are and whom they concern.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Deed {
    Messages(&'static str, NodeId),
    Raft(ShardId, NodeId),
    Entries(ShardId),
    Releases(ShardId),
}

#[derive(Debug)]
pub(super) struct Rest {
    heartbeat: u64,
    /// The time after which the sweeps are over: they follow the watermark through the last removals.
    patience: u64,
    /// The end of the liveness phase.
    limit: u64,
    /// The beginning of the first window since the last removal of a keyspace, and that of the open one.
    began: Option<u64>,
    opened: Option<u64>,
    /// The keyspaces in the last catalog that was told.
    keyspace_count: usize,
    /// The deeds in the open window, each with the most that it allows.
    counts: SortedMap<(usize, Deed), (u64, u64)>,
    verdict: Option<Check>,
    /// The messages between servers in the safety phase, the end of that, and `run.messages_max`.
    message_count: u64,
    safety: u64,
    messages_max: Option<u64>,
}

impl Rest {
    pub(super) fn new(scenario: &Scenario) -> Self {
        Self {
            heartbeat: scenario.cluster.heartbeat,
            patience: 6 * SECOND + 2 * scenario.cluster.retention.min(8 * WINDOW),
            limit: scenario.safety + scenario.liveness,
            began: None,
            opened: None,
            keyspace_count: 0,
            counts: SortedMap::new(),
            verdict: None,
            message_count: 0,
            safety: scenario.safety,
            messages_max: scenario.messages_max,
        }
    }

    pub(super) fn on_output(&mut self, (server, now): (usize, u64), output: &Output) {
        if let Output::Send(frame) = output {
            // Every frame has a stamp, which is no traffic of its own.
            let is_stamp = |it: &&PeerMessage| {
                matches!(it, PeerMessage::Run(kv_types::runs::RunMessage::Stamp { .. }))
            };
            let count: usize = frame.messages.iter().filter(|it| !is_stamp(it)).count();
            self.message_count += if now < self.safety { count as u64 } else { 0 };
            frame.messages.iter().for_each(|message| self.note_removal(message));
        }
        if self.opened.is_none() {
            return;
        }
        let mut count = |deed: Deed, number: usize, most: u64| {
            self.counts.entry((server, deed)).or_insert((0, most)).0 += number as u64;
        };
        match output {
            Output::Send(frame) => {
                for message in &frame.messages {
                    if let PeerMessage::Raft { shard, .. } = message {
                        count(Deed::Raft(*shard, frame.to), 1, 6);
                    } else if let Some((name, pause)) = pause_of(message, self.heartbeat) {
                        count(
                            Deed::Messages(name, frame.to),
                            1,
                            WINDOW.checked_div(pause).map_or(0, |it| it + 1),
                        );
                    }
                }
            }
            Output::Store(StorageRequest::Append(append)) => {
                append
                    .writes
                    .iter()
                    .for_each(|it| count(Deed::Entries(it.shard), it.entries.len().max(1), 2));
            }
            Output::Store(StorageRequest::Release { shard, .. }) => {
                count(Deed::Releases(*shard), 1, 2)
            }
            _ => {}
        }
    }

    /// A dropped keyspace goes when its own retention ends. That is work, however long ago the clients have left.
    fn note_removal(&mut self, message: &PeerMessage) {
        if let PeerMessage::Keyspace(KeyspaceMessage::Ask(Some(catalog))) = message {
            let count: usize = catalog.keyspaces.len();
            if count < std::mem::replace(&mut self.keyspace_count, count) {
                self.began = None;
            }
        }
    }

    /// Returns true while a window is open, and judges one that is over.
    pub(super) fn is_counting(&mut self, now: u64) -> bool {
        if self.opened.take_if(|opened| now >= *opened + WINDOW).is_some() {
            let is_late: bool = self.began.is_some_and(|began| now >= began + self.patience);
            self.verdict = match std::mem::take(&mut self.counts)
                .into_iter()
                .find(|(_, (count, most))| count > most)
            {
                None => Some(Check::pass(
                    NAME,
                    "the idle cluster sent only heartbeats and status reports",
                )),
                Some(((server, deed), (count, most))) => is_late.then(|| {
                    let server = ProcessId::Server(server as u16);
                    Check::fail(
                        NAME,
                        format!(
                            "{server} has {count} {deed:?} in 2 idle seconds; the limit is {most}"
                        ),
                    )
                }),
            };
        }
        self.opened.is_some()
    }

    /// All else has converged. Opens a window and returns true, unless there is a verdict or no time for one.
    pub(super) fn open(&mut self, now: u64) -> bool {
        // The cluster must be seen to converge again behind it.
        if self.verdict.is_none() && now + WINDOW + SECOND < self.limit {
            self.opened = Some(now);
            self.began.get_or_insert(now);
        }
        self.opened.is_some()
    }

    pub(super) fn judge(&self) -> impl Iterator<Item = Check> {
        let traffic = |most: u64| {
            let detail: String =
                format!("{} messages between servers; the limit is {most}", self.message_count);
            if self.message_count <= most {
                Check::pass("traffic", detail)
            } else {
                Check::fail("traffic", detail)
            }
        };
        let rest: Check = self
            .verdict
            .clone()
            .unwrap_or_else(|| Check::skipped(NAME, "the run ended before this check"));
        [rest].into_iter().chain(self.messages_max.map(traffic))
    }
}

/// The name of a kind of message, and the least time between two of them at rest; zero if there must be none.
fn pause_of(message: &PeerMessage, heartbeat: u64) -> Option<(&'static str, u64)> {
    Some(match message {
        PeerMessage::Confirm { .. } => ("leadership confirmation requests", heartbeat * 3 / 4),
        PeerMessage::Level(_) => ("levels", SECOND),
        PeerMessage::Keyspace(_) => ("catalogs", SECOND),
        PeerMessage::Schema(_) => ("schemas", SECOND),
        PeerMessage::Access(_) => ("rights", 0),
        PeerMessage::Txn(_) => ("transactions", 0),
        PeerMessage::Snapshot(_) | PeerMessage::Repair(_) => ("snapshots", 0),
        PeerMessage::Eventual(message) => match message.body {
            Body::Beacon(_) => ("beacons", SECOND / 2),
            Body::Losses(_) => ("losses", SECOND / 2),
            Body::Compare(_) => ("comparisons", SECOND / 4),
            Body::Push(_) | Body::Fetch(_) | Body::Catalog(_) => ("cells", 0),
            Body::Stored(_) | Body::Fetched(_) | Body::Compared(_) => return None,
        },
        _ => return None,
    })
}
