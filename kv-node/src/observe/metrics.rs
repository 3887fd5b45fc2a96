//! The list of all metrics, and their text for Prometheus.
//!
//! Nothing is counted here: a scrape reads what the core and the sockets count anyway.
//!
//! - **Invariant:** labels name kinds, shards and members; never keys, keyspaces, users or clients.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use kv_core::gossip::MemberState;
use kv_core::node::{ShardStatus, Status};
use kv_core::observe::{
    BackupStatus, Ending, Histogram, Operation, PeerContact, Report, Stage, Totals,
};
use kv_core::raft::Role;
use kv_types::availability::survives;
use kv_types::cluster::ClusterMap;
use kv_types::id::NodeId;
use prometheus::TextEncoder;
use prometheus::proto::{self, MetricType};

use crate::observe::counters::{Counters, Tally};

/// Everything that the core says about itself, at one moment.
#[derive(Debug)]
pub(crate) struct Account {
    pub(crate) status: Status,
    pub(crate) report: Report,
    pub(crate) totals: Totals,
    pub(crate) map: Option<ClusterMap>,
}

/// A metric. It is displayed as its name, so a query can name only one that exists.
pub(super) struct Metric {
    name: &'static str,
    kind: MetricType,
    labels: &'static [&'static str],
    help: &'static str,
    read: fn(&Account, &Counters) -> Vec<Sample>,
}

impl fmt::Display for Metric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// The values of a metric's labels, and its reading for them.
type Sample = (Vec<String>, Reading);

enum Reading {
    Number(f64),
    Times(Histogram),
}

impl From<u64> for Reading {
    fn from(count: u64) -> Self {
        Self::Number(count as f64)
    }
}

impl From<bool> for Reading {
    fn from(holds: bool) -> Self {
        u64::from(holds).into()
    }
}

fn seconds(micros: u64) -> Reading {
    Reading::Number(micros as f64 / 1e6)
}

fn one(reading: impl Into<Reading>) -> Vec<Sample> {
    vec![(Vec::new(), reading.into())]
}

fn of_backups(it: &Account, read: impl Fn(&BackupStatus) -> Option<Reading>) -> Vec<Sample> {
    it.report.host.backups.as_ref().and_then(read).map_or_else(Vec::new, one)
}

fn each<L: ToString, R: Into<Reading>>(all: impl IntoIterator<Item = (L, R)>) -> Vec<Sample> {
    all.into_iter().map(|(label, reading)| (vec![label.to_string()], reading.into())).collect()
}

fn served(sockets: &Counters, read: fn(&Tally) -> Reading) -> Vec<Sample> {
    sockets
        .served()
        .iter()
        .map(|(labels, it)| (labels.map(String::from).into(), read(it)))
        .collect()
}

macro_rules! metrics {
    ($($id:ident: $kind:ident $name:literal $labels:tt, $help:literal, $read:expr;)*) => {
        $(pub(super) const $id: Metric =
            Metric { name: $name, kind: MetricType::$kind, labels: &$labels, help: $help, read: $read };)*
        const ALL: &[Metric] = &[$($id),*];
    };
}

metrics! {
    BUILD: GAUGE "kv_build_info" ["cluster_name", "node", "version"],
        "Always 1; the labels identify the node and its build.",
        |it, _| it.build();
    REQUESTS: COUNTER "kv_requests_total" ["op", "result"],
        "Completed requests; each retry counts separately.",
        |it, _| it.requests();
    DURATION: HISTOGRAM "kv_request_duration_seconds" ["op"],
        "Request latency, from arrival to response.",
        |it, _| each(Operation::ALL.map(|op| (op.name(), Reading::Times(it.totals.durations[op as usize]))));
    STAGES: HISTOGRAM "kv_stage_duration_seconds" ["stage"],
        "Time spent in each stage, for requests that passed through it.",
        |it, _| each(Stage::ALL.map(|at| (at.name(), Reading::Times(it.totals.stages[at as usize]))));
    SLOW: COUNTER "kv_slow_requests_total" [],
        "Requests that took at least --slow-ms.",
        |it, _| one(it.totals.slow_count);
    IN_FLIGHT: GAUGE "kv_requests_in_flight" [],
        "Requests in flight.",
        |it, _| one(it.report.request_count);
    PENDING: GAUGE "kv_pending_write_bytes" [],
        "Size of unapplied writes; at 64 MiB the node rejects new ones.",
        |it, _| one(it.status.pending_bytes);
    WAITERS: GAUGE "kv_lock_waiters" [],
        "Requests waiting for a lock.",
        |it, _| one(it.report.lock_waiter_count);
    HINTS: GAUGE "kv_eventual_hints" [],
        "Keys queued for hinted handoff to replicas that missed a write.",
        |it, _| one(it.report.hint_count);
    STRAYS: GAUGE "kv_eventual_strays" [],
        "Keys held on behalf of the nodes in their preference list (sloppy quorum).",
        |it, _| one(it.report.stray_count);
    INDEX_BYTES: GAUGE "kv_index_bytes" [],
        "Size of all indexes before replication; reported by the meta group's leader.",
        |it, _| one(it.report.indexes.iter().map(|index| index.build.bytes).sum::<u64>());
    INDEX_KEYS_LEFT: GAUGE "kv_index_build_keys_left" [],
        "Keys that index builds have yet to process; reported by the meta group's leader.",
        |it, _| one(it.report.indexes.iter().map(|index| index.build.keys_left()).sum::<u64>());
    INDEX_TIME_LEFT: GAUGE "kv_index_build_seconds_left" [],
        "Estimated time left for the running index build; reported by the meta group's leader.",
        |it, _| one(it.report.indexes.iter().filter_map(|it| it.build.left_ms).max().unwrap_or(0).div_ceil(1_000));
    WATCHES: GAUGE "kv_feed_requests" [],
        "Watch requests waiting for changes; a watch has one per shard.",
        |it, _| one(it.report.watch_count);
    FEED_LAG: GAUGE "kv_feed_lag_seconds" [],
        "How long a prepared transaction has blocked a change feed.",
        |it, _| one(seconds(it.report.feed_holdup.as_ref().map_or(0, |it| it.micros)));
    CERTIFICATE: GAUGE "kv_tls_certificate_days_left" [],
        "Days until the node's certificate or its CA expires; absent without TLS.",
        |it, _| it.report.host.ports.certificate_expires.zip(it.report.unix_ms).map_or_else(Vec::new, |(end, ms)| {
            one(Reading::Number((end as f64 - ms as f64 / 1e3) / 86_400.0))
        });
    BACKUP_INTERVAL: GAUGE "kv_backup_interval_seconds" [],
        "Scheduled time between restore points; absent without --backup-to.",
        |it, _| of_backups(it, |backups| backups.interval_ms.checked_mul(1_000).map(seconds));
    BACKUP_AGE: GAUGE "kv_backup_age_seconds" [],
        "Age of the newest restore point, on the node that runs the backups.",
        |it, _| of_backups(it, |backups| Some(seconds(1_000 * it.report.unix_ms?.saturating_sub(backups.newest_ms?))));
    BACKUP_FAILING: GAUGE "kv_backup_failing" [],
        "1 if the node's last scheduled backup failed.",
        |it, _| of_backups(it, |backups| Some(u64::from(backups.error.is_some()).into()));
    IN_DOUBT: GAUGE "kv_txn_in_doubt" [],
        "Prepared transactions on the shards that the node leads.",
        |it, _| one(it.report.in_doubt_count);
    IN_DOUBT_AGE: GAUGE "kv_txn_in_doubt_age_seconds" [],
        "Age of the oldest prepared transaction.",
        |it, _| one(seconds(it.report.in_doubt_micros));
    HAS_LEADER: GAUGE "kv_raft_has_leader" ["shard"],
        "1 if the replica knows a leader.",
        |it, _| it.shards(|shard| shard.leader.is_some().into());
    IS_LEADER: GAUGE "kv_raft_is_leader" ["shard"],
        "1 if the replica is the leader.",
        |it, _| it.shards(|shard| (shard.role == Role::Leader).into());
    COMMITTED: GAUGE "kv_raft_commit_index" ["shard"],
        "Raft commit index of the replica.",
        |it, _| it.shards(|shard| shard.commit_index.0);
    APPLIED: GAUGE "kv_raft_applied_index" ["shard"],
        "Index of the last log entry that the replica applied.",
        |it, _| it.shards(|shard| shard.applied_index.0);
    MARGIN: GAUGE "kv_raft_quorum_margin" ["shard"],
        "Additional node failures the shard tolerates, as seen by this node; -1 without a quorum.",
        |it, _| it.margins();
    ELECTIONS: COUNTER "kv_raft_leader_changes_total" [],
        "Times the node became a shard's leader, by election or transfer.",
        |it, _| one(it.totals.election_count);
    CATCHING_UP: GAUGE "kv_shards_catching_up" [],
        "Shards in which the node is too far behind to help commit writes.",
        |account, _| one(account.report.catching_up.len() as u64);
    CATCH_UP_RESTARTS: COUNTER "kv_catch_up_restarts_total" [],
        "Times the log kept for a lagging replica exceeded its memory budget, forcing a new snapshot.",
        |account, _| one(account.report.catch_up_restart_count);
    DEMOTED: GAUGE "kv_node_slow" [],
        "1 while the node avoids leadership because it responds much more slowly than a peer.",
        |account, _| one(account.report.demotion.as_ref().is_some_and(|demotion| demotion.is_slow));
    MOVING: GAUGE "kv_shards_moving" [],
        "Shards with a running or pending replica move.",
        |it, _| one(it.map.iter().flat_map(|map| &map.shards)
            .filter(|it| !it.is_settled_on(&it.goal)).count() as u64);
    DIVERGED: GAUGE "kv_shards_diverged" [],
        "Shards that the node does not serve because their replicas have diverged.",
        |it, _| one(it.report.diverged.len() as u64);
    TWINS: GAUGE "kv_copies_refused" [],
        "Members rejected in the last ten minutes for running on a copied data directory.",
        |it, _| one(it.report.twins.len() as u64);
    FOREIGN_PEERS: GAUGE "kv_foreign_peers" [],
        "Members of another cluster with the same name that tried to connect in the last 30 seconds.",
        |account, _| one(account.report.host.foreign_peers.len() as u64);
    PEER_UP: GAUGE "kv_peer_up" ["peer"],
        "1 if the peer responds to this node.",
        |it, _| each(it.report.peers.iter().map(|peer| (peer.node, it.is_up(peer))));
    ROUND_TRIP: GAUGE "kv_peer_round_trip_seconds" ["peer"],
        "Smoothed heartbeat round-trip time to the peer; 0 while no heartbeats are sent.",
        |it, _| each(it.report.peers.iter().map(|peer| (peer.node, seconds(peer.round_trip_micros))));
    DROPPED: COUNTER "kv_peer_dropped_frames_total" [],
        "Frames to peers that were dropped because no connection could accept them.",
        |_, sockets| one(sockets.dropped_frames.value());
    ACCEPTED: COUNTER "kv_connections_accepted_total" [],
        "Client and peer connections accepted.",
        |_, sockets| one(sockets.accepted.value());
    CLOSED: COUNTER "kv_connections_closed_total" ["reason"],
        "Connections that the node rejected or closed.",
        |_, sockets| each(sockets.closed());
    PORT_REQUESTS: COUNTER "kv_port_requests_total" ["port", "command"],
        "Redis and HTTP API requests, by command or route.",
        |_, sockets| served(sockets, |it| it.times.count().into());
    PORT_ERRORS: COUNTER "kv_port_errors_total" ["port", "command"],
        "Redis and HTTP API requests that returned an error.",
        |_, sockets| served(sockets, |it| it.error_count.into());
    PORT_DURATION: HISTOGRAM "kv_port_request_duration_seconds" ["port", "command"],
        "Latency of Redis and HTTP API requests, until the response starts.",
        |_, sockets| served(sockets, |it| Reading::Times(it.times));
    UNLOGGED: COUNTER "kv_log_dropped_messages_total" [],
        "Log messages dropped because the log output was blocked.",
        |_, _| one(super::logging::dropped_count());
    SYNCS: HISTOGRAM "kv_wal_fsync_duration_seconds" [],
        "Time until a log append is durable, including time queued behind earlier appends.",
        |it, _| one(Reading::Times(it.totals.syncs));
    WRITTEN: COUNTER "kv_wal_written_bytes_total" [],
        "Bytes written to the log.",
        |it, _| one(it.status.log.bytes_written);
    DATA: GAUGE "kv_storage_size_bytes" [],
        "Size of the files in the data directory.",
        |it, _| one(it.report.host.data_bytes);
    DAMAGED: GAUGE "kv_storage_damaged" [],
        "1 from the detection of corruption until it is repaired.",
        |it, _| one(it.status.damage.is_some() || !it.report.corrupt.is_empty());
    CORRUPTIONS: COUNTER "kv_storage_corruptions_total" [],
        "Times the node has found a corrupt file in its LSM tree.",
        |it, _| one(it.report.corruption_count);
    TABLES: GAUGE "kv_lsm_size_bytes" ["level"],
        "Size of the SSTables on each level of the LSM tree.",
        |_, counters| each(counters.disk.tree().level_bytes.into_iter().enumerate());
    LEVEL0: GAUGE "kv_lsm_level0_tables" [],
        "Flushed memtables that await their first compaction; each one slows down reads.",
        |_, counters| one(counters.disk.tree().level_tables[0] as u64);
    GARBAGE: GAUGE "kv_lsm_garbage_bytes" [],
        "Estimated size of the versions in SSTables that have left the retention period.",
        |_, counters| one(counters.disk.tree().garbage_bytes);
    FLUSHED: COUNTER "kv_lsm_flushed_bytes_total" [],
        "Bytes written by flushes of memtables.",
        |_, counters| one(counters.disk.tree().counters.bytes_flushed);
    COMPACTED: COUNTER "kv_lsm_compacted_bytes_total" [],
        "Bytes written by compactions.",
        |_, counters| one(counters.disk.tree().counters.bytes_compacted);
    DEBT: GAUGE "kv_lsm_compaction_debt_bytes" [],
        "Bytes that the pending merges have yet to read.",
        |_, counters| one(counters.disk.tree().compaction_debt_bytes);
    TOMBSTONES: COUNTER "kv_lsm_tombstones_skipped_total" [],
        "Deleted keys that slowed down scans.",
        |_, counters| one(counters.disk.tree().tombstones_skipped);
    CACHE_HITS: COUNTER "kv_block_cache_hits_total" [],
        "Blocks found in the block cache.",
        |_, counters| one(counters.disk.tree().cache_hits);
    CACHE_MISSES: COUNTER "kv_block_cache_misses_total" [],
        "Blocks read from the page cache or the disk instead.",
        |_, counters| one(counters.disk.tree().cache_misses);
    READS: HISTOGRAM "kv_disk_read_duration_seconds" [],
        "Duration of file reads, including those from the page cache.",
        |_, counters| one(Reading::Times(counters.disk.read_times()));
    DISK: GAUGE "kv_disk_size_bytes" [],
        "Size of the file system of the data directory.",
        |it, _| one(it.report.host.disk_bytes);
    FREE: GAUGE "kv_disk_free_bytes" [],
        "Free space on the file system of the data directory.",
        |it, _| one(it.report.host.free_bytes);
    FULL: GAUGE "kv_disk_full" [],
        "1 while the disk counts as full.",
        |it, _| one(it.status.is_full);
    CLOCK: GAUGE "kv_time_seconds" [],
        "Wall clock of the node, as Unix time.",
        |it, _| one(seconds(it.report.unix_ms.unwrap_or(0) * 1_000));
    TIME_LAG: GAUGE "kv_cluster_time_lag_seconds" [],
        "How far cluster time is behind the nodes' clocks, on the meta leader; negative if it is ahead.",
        |account, _| account.report.time.map_or_else(Vec::new, |time| one(Reading::Number(time.lag_ms as f64 / 1e3)));
    TIME_PROBLEM: GAUGE "kv_cluster_time_doubtful" [],
        "1 on the meta leader while cluster time differs from the clocks, or no majority of those agree.",
        |account, _| account.report.time.map_or_else(Vec::new, |time| one(time.problem().is_some()));
    MEMORY: GAUGE "process_resident_memory_bytes" [],
        "Resident memory of the process, on Linux.",
        |it, _| one(it.report.host.memory_bytes);
    CPU: COUNTER "process_cpu_seconds_total" [],
        "CPU time used by the process.",
        |it, _| one(seconds(it.report.host.cpu_micros));
}

/// The condition on `result` for requests that failed through the fault of the cluster.
pub(super) fn failures() -> String {
    format!("result=~\"{}\"", Ending::FAILURES.map(Ending::name).join("|"))
}

impl Account {
    /// All metrics in the text format of Prometheus.
    pub(crate) fn metrics(&self, sockets: &Counters) -> String {
        let families = ALL.iter().map(|metric| metric.family((metric.read)(self, sockets)));
        let families: Vec<proto::MetricFamily> =
            families.filter(|family| !family.get_metric().is_empty()).collect();
        TextEncoder.encode_to_string(&families).expect("each family has a name and samples")
    }

    fn build(&self) -> Vec<Sample> {
        let Status { cluster_name, node, .. } = &self.status;
        vec![(vec![cluster_name.clone(), node.to_string(), env!("KV_VERSION").into()], true.into())]
    }

    fn requests(&self) -> Vec<Sample> {
        let sample = |op: Operation, ending: Ending| {
            let count = self.totals.endings[op as usize][ending as usize];
            (vec![op.name().into(), ending.name().into()], count.into())
        };
        Operation::ALL.iter().flat_map(|op| Ending::ALL.map(|ending| sample(*op, ending))).collect()
    }

    fn shards(&self, read: fn(&ShardStatus) -> u64) -> Vec<Sample> {
        each(self.status.shards.iter().map(|shard| (shard.shard, read(shard))))
    }

    /// Heartbeats notice silence first; gossip covers the members that get none.
    fn is_up(&self, peer: &PeerContact) -> bool {
        let state =
            self.status.peers.iter().find(|it| it.node == peer.node).and_then(|it| it.state);
        !peer.is_cut() && state == Some(MemberState::Alive)
    }

    fn margins(&self) -> Vec<Sample> {
        let up = self.report.peers.iter().filter(|peer| self.is_up(peer)).map(|peer| peer.node);
        let up: BTreeSet<NodeId> = up.chain([self.status.node]).collect();
        let entries = self.status.shards.iter().filter_map(|it| self.map.as_ref()?.entry(it.shard));
        let margin =
            |spare: Option<usize>| Reading::Number(spare.map_or(-1.0, |count| count as f64));
        each(entries.map(|entry| (entry.shard, margin(survives(entry, &up)))))
    }
}

impl Metric {
    fn family(&self, samples: Vec<Sample>) -> proto::MetricFamily {
        let mut family = proto::MetricFamily::default();
        family.set_name(self.name.into());
        family.set_help(self.help.into());
        family.set_field_type(self.kind);
        family.set_metric(samples.into_iter().map(|sample| self.series(sample)).collect());
        family
    }

    fn series(&self, (values, reading): Sample) -> proto::Metric {
        let label = |(name, value): (&&str, String)| {
            let mut label = proto::LabelPair::default();
            label.set_name((*name).into());
            label.set_value(value);
            label
        };
        let mut series =
            proto::Metric::from_label(self.labels.iter().zip(values).map(label).collect());
        match reading {
            Reading::Times(times) => series.set_histogram(histogram(&times)),
            Reading::Number(number) if self.kind == MetricType::COUNTER => {
                let mut counter = proto::Counter::default();
                counter.set_value(number);
                series.set_counter(counter);
            }
            Reading::Number(number) => {
                let mut gauge = proto::Gauge::default();
                gauge.set_value(number);
                series.set_gauge(gauge);
            }
        }
        series
    }
}

fn histogram(times: &Histogram) -> proto::Histogram {
    let bucket = |(bound, count): (Duration, u64)| {
        let mut bucket = proto::Bucket::default();
        bucket.set_upper_bound(bound.as_nanos() as f64 / 1e9);
        bucket.set_cumulative_count(count);
        bucket
    };
    let mut histogram = proto::Histogram::default();
    histogram.set_bucket(times.cumulative().map(bucket).collect());
    histogram.set_sample_count(times.count());
    histogram.set_sample_sum(times.sum_micros() as f64 / 1e6);
    histogram
}
