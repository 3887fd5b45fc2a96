//! The rules that turn reports into findings, each with its advice.
//!
//! A rule looks at the last seconds only, so a finding appears soon after its cause and goes with it.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::cmp::Reverse;

use serde::Serialize;

use super::kinds::{Ending, Stage};
use super::report::{
    Demotion, ForeignPeer, Holdup, IndexReport, RECENT_SECONDS, Report, SILENCE_MICROS, Second,
};
use super::sightings::{Sighting, Sightings};
use super::words::{listed, time};
use crate::availability::few_copies_with_zones;
use crate::id::{NodeId, ShardId};
use crate::status::Status;
use crate::tables::SortedMap;
use Severity::{Critical, Note, Warning};

/// The mean time of a sync, or of a stage, from which on it is named: many times that of a rotating disk.
const SLOW_MICROS: u64 = 50_000;
/// The age from which a single unfinished sync is named.
const STUCK_MICROS: u64 = 500_000;
/// The round trip from which a link is named.
const ROUND_TRIP_MICROS: u64 = 150_000;
/// The sum of the recent waits from which a key is named: a third of the time.
const HOT_MICROS: u64 = 1_000_000;
/// The most keys that are named.
const HOT_KEYS_MAX: usize = 3;
/// The number of entries from which a replica counts as behind.
const LAG_ENTRIES: u64 = 5_000;
/// The difference from which a clock is named.
const CLOCK_MS: u64 = 500;
/// The age from which a prepared transaction is named: its anchor was asked several times by then.
const IN_DOUBT_MICROS: u64 = 5_000_000;
/// The days before its expiry from which a certificate is named.
const EXPIRY_DAYS: u64 = 14;
/// The time for which elections and deadlocks are told.
const MEMORY_SECONDS: usize = 10;
/// The time for which a demotion is a warning. A node that is simply far away stays slow, which is no fault.
const DEMOTION_WARNING_MICROS: u64 = 600_000_000;

/// The weight of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Worth knowing, and nothing has to be done.
    Note,
    /// The cluster serves, but slower or with less reserve than it should.
    Warning,
    /// Some requests cannot be served.
    Critical,
}

/// The subject of a finding. Causes come before their effects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Topic {
    /// A member does not answer.
    Node,
    /// Two members do not reach each other, or only slowly.
    Link,
    /// Stored data are damaged, or replicas differ.
    Damage,
    /// A disk is full, or nearly so.
    Space,
    /// A disk is slow.
    Disk,
    /// Shards have no majority, or no reserve.
    Quorum,
    /// Shards have no leader, or new ones.
    Leader,
    /// Requests wait for transactions.
    Lock,
    /// A node has more work than it can do.
    Load,
    /// A replica is behind.
    Lag,
    /// A wall clock is wrong.
    Clock,
    /// Replicas move.
    Move,
    /// Members run different releases.
    Release,
    /// An index is being built.
    Index,
    /// The cluster is open, takes plain text, or has a certificate that expires.
    Security,
    /// A feed is held up.
    Feed,
    /// Another cluster with the same name expects one of its members at a node's address.
    ForeignCluster,
    /// Whether the loss of a zone is survivable.
    Zone,
    /// The state of scheduled backups.
    Backup,
}

/// Something that an operator should know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Finding {
    /// Its weight.
    pub severity: Severity,
    /// Its subject.
    pub topic: Topic,
    /// The nodes that it concerns.
    pub nodes: Vec<NodeId>,
    /// The observation.
    pub text: String,
    /// The next step.
    pub advice: String,
    /// True if it can make requests slow.
    pub slows: bool,
}

/// The findings so far.
pub(super) struct Findings(Vec<Finding>);

/// All findings, the weightiest first.
pub(super) fn of(all: &Sightings) -> Vec<Finding> {
    let (mut found, running) = (Findings(Vec::new()), all.running());
    for member in &all.members {
        match &member.answer {
            Ok((status, report)) => {
                found.data(status, report);
                found.disk(status, report);
                found.foreign_peers(status.node, report);
                found.builds(report);
                found.feeds(status.node, report);
                found.load(status.node, report);
                found.demotion(status.node, report);
                found.cluster_time(report);
                found.clock(member.node, all.clock_offset_ms(member).unwrap_or(0));
            }
            Err(error) => found.absence(member, error, running.contains(&member.node)),
        }
    }
    found.security(all);
    found.twins(all);
    found.links(all, &running);
    found.quorums(all, &running);
    found.zones(all, &running);
    found.backups(all);
    found.locks(all);
    found.lags(all);
    found.changes(all);
    found.0.sort_by_key(|finding| (Reverse(finding.severity), finding.topic));
    found.0
}

impl Findings {
    pub(super) fn add(
        &mut self,
        kind: (Severity, Topic),
        nodes: &[NodeId],
        text: String,
        advice: &str,
    ) {
        let (severity, topic) = kind;
        let is_harmless = matches!(
            kind,
            (
                _,
                Topic::Clock
                    | Topic::Release
                    | Topic::Security
                    | Topic::ForeignCluster
                    | Topic::Zone
                    | Topic::Backup
            ) | (Note | Warning, Topic::Quorum)
        );
        let (nodes, advice) = (nodes.to_vec(), advice.into());
        self.0.push(Finding { severity, topic, nodes, text, advice, slows: !is_harmless });
    }

    fn absence(&mut self, Sighting { node, address, .. }: &Sighting, error: &str, is_heard: bool) {
        if is_heard {
            let text =
                format!("{node} cannot be reached from here, but other members can reach it");
            let advice = format!("Check the network from here to {address} ({error}).");
            return self.add((Warning, Topic::Link), &[*node], text, &advice);
        }
        let advice = format!(
            "Check its process and the network to {address} ({error}). If it is permanently lost and a \
             majority remains, add a node and run 'kv cluster replace-node'."
        );
        self.add(
            (Warning, Topic::Node),
            &[*node],
            format!("{node} is down or unreachable"),
            &advice,
        );
    }

    fn data(&mut self, Status { node, damage, .. }: &Status, report: &Report) {
        if let Some(damage) = damage {
            let advice = "Check the drive. The node rebuilds each shard for which the other replicas form a \
                          majority. Otherwise, stop the nodes, and use 'kv-node recover' on an intact one, or \
                          'kv-node salvage'.";
            let text = format!("{node} has corrupt data: {damage}");
            self.add((Warning, Topic::Damage), &[*node], text, advice);
        }
        if let Some(first) = report.corrupt.first() {
            let mut text: String = format!("{node} cannot read some keys: {first}");
            if report.corrupt.len() > 1 {
                text += &format!(" (and {} more ranges)", report.corrupt.len() - 1);
            }
            if !report.stalled.is_empty() {
                text += &format!("; it cannot apply the writes of {}", listed(&report.stalled));
            }
            let advice = "Check the drive, and start the nodes that are down: the keys are repaired from any replica \
                          that can read them, and are given up only once all have answered. Stop and replace a node \
                          that is gone for good or never catches up. On a single node, use 'kv cluster accept-loss'. \
                          Otherwise, stop all nodes and use \
                          'kv-node recover' on one of them, or restore a backup.";
            self.add((Critical, Topic::Damage), &[*node], text, advice);
        }
        if report.corrupt.is_empty() && !report.stalled.is_empty() {
            let text = format!("{node} waits for a snapshot of {}", listed(&report.stalled));
            let advice =
                "It cannot apply writes meanwhile. If that lasts, start the nodes that are down.";
            self.add((Warning, Topic::Damage), &[*node], text, advice);
        }
        if let Some(first) = report.lost.first() {
            let mut text: String = format!("{node} has lost keys that had no other copy: {first}");
            if report.lost.len() > 1 {
                text += &format!(" (and {} more ranges)", report.lost.len() - 1);
            }
            let advice = "Replace the drive that had this file. All other keys are served, but scans and backups of \
                          the range fail. Give the keys up with 'kv cluster accept-loss', or drop their keyspace with \
                          --purge; then restore them from a backup.";
            self.add((Critical, Topic::Damage), &[*node], text, advice);
        }
        let is_whole: bool =
            report.corrupt.is_empty() && report.lost.is_empty() && report.stalled.is_empty();
        if report.corruption_count > 0 && is_whole {
            let text = format!("{node} has repaired corruption on its disk since it started");
            self.add(
                (Warning, Topic::Damage),
                &[*node],
                text,
                "Check the drive, and then restart the node.",
            );
            self.0.last_mut().into_iter().for_each(|finding| finding.slows = false);
        }
        if !report.diverged.is_empty() {
            let text = format!(
                "the replicas of {} have diverged and are unavailable",
                listed(&report.diverged)
            );
            let advice = "Stop their nodes, keep the data directories, and report a bug.";
            self.add((Critical, Topic::Damage), &[*node], text, advice);
        }
    }

    /// A cluster may be open on purpose, and scripts take a warning for a failure. So only an expiry is one.
    fn security(&mut self, all: &Sightings) {
        let reports =
            || all.members.iter().filter_map(|it| Some((it.node, &it.answer.as_ref().ok()?.1)));
        let mut note =
            |is_it: fn(&Report) -> bool, text: &dyn Fn(String) -> String, advice: &str| {
                let nodes: Vec<NodeId> =
                    reports().filter(|(_, it)| is_it(it)).map(|(node, _)| node).collect();
                if !nodes.is_empty() {
                    self.add((Note, Topic::Security), &nodes, text(listed(&nodes)), advice);
                }
            };
        note(
            |it| it.is_open,
            &|_| "authentication is disabled: anyone who can connect has full access".into(),
            "Add a user with the admin role, then run 'kv role revoke anonymous'.",
        );
        note(
            |it| it.host.ports.has_plain_peers,
            &|nodes| format!("anyone who can connect to {nodes} can impersonate a node"),
            "Restart all nodes with --tls and --allow-plain, then again without --allow-plain.",
        );
        note(
            |it| it.host.ports.has_plain_clients,
            &|nodes| format!("clients without TLS are served by {nodes}"),
            "Enable TLS on all clients, then restart the nodes without --allow-plain-clients.",
        );
        for (node, report) in reports() {
            let (Some(expires), Some(unix_ms)) =
                (report.host.ports.certificate_expires, report.unix_ms)
            else {
                continue;
            };
            let (severity, text) =
                match expires.checked_sub(unix_ms / 1_000).map(|seconds| seconds / 86_400) {
                    Some(EXPIRY_DAYS..) => continue,
                    Some(days) => (
                        Warning,
                        format!("a certificate of {node} expires in less than {} days", days + 1),
                    ),
                    None => (Critical, format!("a certificate of {node} has expired")),
                };
            self.add(
                (severity, Topic::Security),
                &[node],
                text,
                "Replace the certificate files. The node reloads them without a restart.",
            );
        }
    }

    fn foreign_peers(&mut self, node: NodeId, report: &Report) {
        let peers: &[ForeignPeer] = &report.host.foreign_peers;
        if !peers.is_empty() {
            let text: String = format!(
                "another cluster with the same name expects a member at the address of {node}: rejected {}",
                listed(peers)
            );
            self.add((Warning, Topic::ForeignCluster), &[node], text, ForeignPeer::ADVICE);
        }
    }

    fn builds(&mut self, report: &Report) {
        for IndexReport { name, build, .. } in report.indexes.iter().filter(|index| !index.is_built)
        {
            let left = build
                .left_ms
                .map(|ms| format!(", {} left", time(ms.saturating_mul(1_000))))
                .unwrap_or_default();
            let text = format!(
                "index '{name}' is being built: {} of {} keys{left}",
                build.keys_done, build.key_count
            );
            self.add(
                (Note, Topic::Index),
                &[],
                text,
                "The build adds load on every node. To cancel it, run 'kv index drop'.",
            );
        }
    }

    fn feeds(&mut self, node: NodeId, report: &Report) {
        let holdup = report.feed_holdup.as_ref().filter(|it| it.micros >= IN_DOUBT_MICROS);
        let Some(Holdup { txn, shard, anchor, micros }) = holdup else { return };
        let text =
            format!("transaction {txn} has blocked a change feed on {shard} for {}", time(*micros));
        let advice = format!(
            "Watches resume once {anchor}, which decides the transaction, has a reachable leader."
        );
        self.add((Warning, Topic::Feed), &[node], text, &advice);
    }

    fn twins(&mut self, all: &Sightings) {
        let twins: BTreeSet<_> = all.reports().flat_map(|report| &report.twins).collect();
        for (node, address) in twins {
            let text = format!(
                "a copy of the data directory of {node} was started at {address} and rejected"
            );
            let advice = "Stop that process, and keep it from restarting. A node must run on the data \
                 directory it used last. If that is lost, add a node and run 'kv cluster replace-node'.";
            self.add((Warning, Topic::Damage), &[*node], text, advice);
            self.0.last_mut().into_iter().for_each(|finding| finding.slows = false);
        }
    }

    fn disk(&mut self, &Status { node, is_full, .. }: &Status, report: &Report) {
        let (host, mib) = (&report.host, |bytes: u64| bytes >> 20);
        let needed = host.reserve_bytes.saturating_mul(2);
        let advice = "Enlarge the disk, remove other files from it, or delete keys: 'kv space' shows which \
             keys use the most space.";
        if is_full {
            let is_refusing = Second::sum(report.recent()).ended(Ending::NoSpace) > 0;
            let (severity, effect) =
                if is_refusing { (Critical, ", and writes are rejected") } else { (Warning, "") };
            let advice = match mib(needed) {
                0 => advice.into(),
                mib => format!("{advice} The node recovers automatically once {mib} MiB are free."),
            };
            // Appends that wait for room say nothing about the speed of the disk.
            let text = format!("the disk of {node} is full{effect}");
            return self.add((severity, Topic::Space), &[node], text, &advice);
        }
        if host.free_bytes < needed.max(host.disk_bytes / 20) {
            let text = format!("the disk of {node} has only {} MiB left", mib(host.free_bytes));
            self.add((Warning, Topic::Space), &[node], text, advice);
            self.0.last_mut().into_iter().for_each(|finding| finding.slows = false);
        }
        let mean = report.recent().map(|second| second.syncs.mean_micros()).max().unwrap_or(0);
        if mean >= SLOW_MICROS || report.unsynced_micros >= STUCK_MICROS {
            let taken = time(mean.max(report.unsynced_micros));
            let text =
                format!("the disk of {node} is slow: a write takes {taken} to become durable");
            let advice = "Check for other processes using the disk, an IOPS limit on the volume, or a \
                 failing drive. 'kv-node doctor' benchmarks the disk of a stopped node.";
            self.add((Warning, Topic::Disk), &[node], text, advice);
        }
    }

    fn load(&mut self, node: NodeId, report: &Report) {
        let recent = Second::sum(report.recent());
        let count = recent.latency.count().max(1);
        let mean =
            |stage: Stage| recent.stage_micros.get(stage as usize).map_or(0, |it| it / count);
        let less = "Reduce the load, batch requests, or add nodes. Check that the node has a dedicated CPU core.";
        // A new leader refuses transactions and keeps writes back until it has caught up.
        let is_settled = recent.election_count == 0;
        let refused = recent.ended(Ending::Overloaded);
        if is_settled && refused > (count / 100).max(10) {
            let text = format!("{node} is overloaded: it rejected {refused} of {count} requests");
            self.add((Warning, Topic::Load), &[node], text, less);
        }
        let store = "Check for large scans, large values, or a working set that exceeds memory.";
        let sockets = "Check for clients that read responses slowly, or a saturated network.";
        for (micros, place, advice) in [
            (if is_settled { mean(Stage::Waiting) } else { 0 }, "queue", less),
            (mean(Stage::Apply).saturating_add(mean(Stage::Read)), "store", store),
            (mean(Stage::Reply), "sockets", sockets),
        ] {
            if micros >= SLOW_MICROS {
                let text = format!("requests wait {} for the {place} of {node}", time(micros));
                self.add((Warning, Topic::Load), &[node], text, advice);
            }
        }
    }

    fn demotion(&mut self, node: NodeId, report: &Report) {
        let Some(Demotion { shards, own_micros, peer, peer_micros, age_micros, is_slow }) =
            &report.demotion
        else {
            return;
        };
        let event: String = match shards.is_empty() {
            true => format!("{node} was found too slow to lead"),
            false => format!("the leadership of {} moved away from {node}", listed(shards)),
        };
        let text: String = format!(
            "{event} {} ago: it took {} to reach a quorum, and {peer} only {}",
            time(*age_micros),
            time(*own_micros),
            time(*peer_micros)
        );
        let advice: &str = match is_slow {
            true => {
                "It is still slow, and gets no leadership until it recovers. Check its network, disk and CPU."
            }
            false => "It has recovered. No action is needed.",
        };
        let is_urgent: bool = *is_slow && *age_micros < DEMOTION_WARNING_MICROS;
        self.add((if is_urgent { Warning } else { Note }, Topic::Leader), &[node], text, advice);
        self.0.last_mut().into_iter().for_each(|finding| finding.slows = false);
    }

    fn clock(&mut self, node: NodeId, offset_ms: i64) {
        if offset_ms.unsigned_abs() >= CLOCK_MS {
            let offset = time(offset_ms.unsigned_abs().saturating_mul(1_000));
            let side = if offset_ms > 0 { "ahead of" } else { "behind" };
            let text = format!("the clock of {node} is {offset} {side} the others");
            let advice = "Fix clock synchronization (NTP). Write ordering is not affected. TTLs stay \
                 correct if there are at least three nodes and a majority of their clocks are accurate.";
            self.add((Warning, Topic::Clock), &[node], text, advice);
        }
    }

    fn cluster_time(&mut self, report: &Report) {
        if let Some(problem) = report.time.and_then(|time| time.problem()) {
            self.add((Warning, Topic::Clock), &[], problem.to_string(), problem.advice());
        }
    }

    fn links(&mut self, all: &Sightings, running: &BTreeSet<NodeId>) {
        // The worse side speaks for a pair. Links to a member that is down are no news.
        let mut pairs: SortedMap<[NodeId; 2], (u64, u64)> = SortedMap::new();
        for (node, peer) in all.contacts().filter(|(_, peer)| running.contains(&peer.node)) {
            let worst = pairs.entry([node.min(peer.node), node.max(peer.node)]).or_default();
            *worst = (worst.0.max(peer.unanswered_micros), worst.1.max(peer.round_trip_micros));
        }
        for (pair @ [one, other], (unanswered, round_trip)) in pairs {
            let state = match (unanswered, round_trip) {
                (SILENCE_MICROS.., _) => format!("down: no response for {}", time(unanswered)),
                (_, ROUND_TRIP_MICROS..) => {
                    format!("slow: a round trip takes {}", time(round_trip))
                }
                _ => continue,
            };
            let text = format!("the link between {one} and {other} is {state}");
            let advice =
                "Both nodes are running. Check firewalls, routes and traffic between their hosts.";
            self.add((Warning, Topic::Link), &pair, text, advice);
        }
    }

    fn quorums(&mut self, all: &Sightings, running: &BTreeSet<NodeId>) {
        let [mut lost, mut stalled, mut leaderless, mut narrow]: [Vec<ShardId>; 4] =
            Default::default();
        for entry in &all.map.shards {
            let is_seen = all.replicas(entry.shard).next().is_some();
            match all.margin(entry, running) {
                None => lost.push(entry.shard),
                Some(_) if all.waits_for_space(entry, running) => stalled.push(entry.shard),
                Some(_) if is_seen && all.leader(entry.shard).is_none() => {
                    leaderless.push(entry.shard)
                }
                Some(0) if entry.voters.len() > 2 => narrow.push(entry.shard),
                Some(_) => {}
            }
        }
        let election =
            "An election takes a second or two. If this persists, check the network and disks.";
        for (shards, kind, state, advice) in [
            (
                lost,
                (Critical, Topic::Quorum),
                "quorum is lost for",
                "Restart their nodes. If the nodes are permanently lost, 'kv-node recover' continues with a \
                 surviving one, and 'kv-node salvage' extracts its data.",
            ),
            (
                stalled,
                (Critical, Topic::Quorum),
                "a lagging node with a full disk is needed for the quorum of",
                "Reads and deletes wait until it has caught up, which may need more space than it has. Free \
                 space on its disk, or restart the nodes that are down.",
            ),
            (leaderless, (Critical, Topic::Leader), "there is no leader for", election),
            (
                narrow,
                (Warning, Topic::Quorum),
                "one more failure stops",
                "Do not restart any other node now.",
            ),
        ] {
            if !shards.is_empty() {
                self.add(kind, &[], format!("{state} {}", listed(shards)), advice);
            }
        }
        if let Some(few) = few_copies_with_zones(&all.map, all.zones()) {
            let text =
                format!("the loss of any node stops {}: too few replicas", listed(few.shards));
            self.add((Warning, Topic::Quorum), &[], text, &(few.remedy.to_string() + "."));
        }
    }

    fn locks(&mut self, all: &Sightings) {
        for lock in
            all.locks().iter().take(HOT_KEYS_MAX).filter(|it| it.waited_micros >= HOT_MICROS)
        {
            let key =
                lock.key.as_ref().map_or_else(|| "a key".into(), |key| format!("key \"{key}\""));
            let holder =
                lock.holder.as_ref().map(|it| format!(", most recently for transaction {it}"));
            let text = format!(
                "the lock of {key} on {} is hot: requests waited {} in total within {} s{}",
                lock.shard,
                time(lock.waited_micros),
                RECENT_SECONDS + 1,
                holder.unwrap_or_default()
            );
            let advice = "Keep transactions on it short and lock it last, split it into several keys, or \
                          use an update that needs no transaction, such as an increment.";
            self.add((Warning, Topic::Lock), &[], text, advice);
        }
        for (status, report) in all.answers().filter(|it| it.1.in_doubt_micros >= IN_DOUBT_MICROS) {
            let (node, age) = (status.node, time(report.in_doubt_micros));
            let text = format!(
                "a prepared transaction on {node} has waited {age} for its commit decision"
            );
            let advice =
                "Its keys stay locked until the shard that decides it has a reachable leader.";
            self.add((Warning, Topic::Lock), &[node], text, advice);
        }
    }

    fn lags(&mut self, all: &Sightings) {
        let mut behind: SortedMap<NodeId, (u64, ShardId)> = SortedMap::new();
        for entry in &all.map.shards {
            for (node, lag) in all.lags(entry.shard).filter(|it| entry.voters.contains(&it.0)) {
                let worst = behind.entry(node).or_default();
                *worst = (lag, entry.shard).max(*worst);
            }
        }
        for (status, report) in all.answers().filter(|(_, report)| !report.catching_up.is_empty()) {
            let node: NodeId = status.node;
            let lag: u64 = behind.remove(&node).map_or(0, |(lag, _)| lag);
            let text: String = format!(
                "{node} is catching up on {}, up to {lag} entries behind",
                listed(&report.catching_up)
            );
            let advice: &str = match all.reports().any(|report| report.catch_up_restart_count > 0) {
                _ if status.is_full => {
                    "Free space on its disk, and do not restart another node until it is ready."
                }
                true => {
                    "A leader has run out of memory for the log of a lagging replica before. If this does not \
                    finish, reduce the write rate, raise --memory, or check the node's disk and network."
                }
                false => "Wait until it is ready before you restart another node.",
            };
            self.add((Warning, Topic::Lag), &[node], text, advice);
        }
        for (node, (lag, shard)) in behind.into_iter().filter(|it| it.1.0 >= LAG_ENTRIES) {
            let advice =
                "It catches up automatically. If the lag grows, check its disk and network.";
            let text = format!("{node} is {lag} entries behind on {shard}");
            self.add((Warning, Topic::Lag), &[node], text, advice);
        }
    }

    fn changes(&mut self, all: &Sightings) {
        let lately =
            Second::sum(all.reports().flat_map(|it| it.history.iter().take(MEMORY_SECONDS)));
        let pause =
            "Requests pause during an election. This is normal after a node starts or stops.";
        let order = "Aborted transactions are safe to retry. Lock keys in a consistent order, and read for \
             update any key that you will write.";
        for (count, topic, things, advice) in [
            (lately.election_count, Topic::Leader, "leader changes", pause),
            (lately.ended(Ending::Deadlock), Topic::Lock, "deadlocks", order),
        ] {
            if count > 0 {
                let text = format!("{things} in the last {MEMORY_SECONDS} s: {count}");
                self.add((Note, topic), &[], text, advice);
            }
        }
        let moving = all.map.shards.iter().filter(|it| !it.is_settled_on(&it.goal));
        let moving = listed(moving.map(|entry| entry.shard));
        if !moving.is_empty() {
            let advice = "Rebalancing uses disk and network bandwidth until it finishes. A move to a node that is \
                 down waits until you restart or remove that node.";
            self.add((Note, Topic::Move), &[], format!("replicas of {moving} are moving"), advice);
        }
        let releases: BTreeSet<&str> = all.reports().map(|it| it.host.software.as_str()).collect();
        if releases.len() > 1 {
            let text = "some members run an earlier release".into();
            let advice = "Finish the upgrade; 'kv cluster upgrade --check' lists the releases.";
            self.add((Note, Topic::Release), &[], text, advice);
        }
    }
}
