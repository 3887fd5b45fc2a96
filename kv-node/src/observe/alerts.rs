//! Rules for Prometheus. A cluster is one `job`, of any name.

use serde_json::Value;

use super::metrics::{
    APPLIED, BACKUP_AGE, BACKUP_FAILING, BACKUP_INTERVAL, BUILD, CATCH_UP_RESTARTS, CERTIFICATE,
    CLOCK, COMMITTED, CORRUPTIONS, DAMAGED, DISK, DIVERGED, DURATION, ELECTIONS, FEED_LAG,
    FOREIGN_PEERS, FREE, FULL, IN_DOUBT_AGE, IS_LEADER, LEVEL0, MARGIN, PEER_UP, READS, REQUESTS,
    ROUND_TRIP, SYNCS, TIME_PROBLEM, TWINS, failures,
};

/// Rules, each with its name, severity, the time for which it must hold, its query and its summary.
macro_rules! alerts {
    ($($name:ident: $severity:ident after $time:literal, $query:literal, $summary:literal;)*) => {
        [$(rule([stringify!($name), stringify!($severity), $time, &format!($query), $summary])),*].concat()
    };
}

/// The file of all rules.
pub(super) fn rules() -> String {
    let failures = failures();
    let rules = alerts! {
        KvNodeDown: warning after "1m",
            "up == 0 and on (job) last_over_time({BUILD}[1d])",
            "Prometheus cannot scrape {{ $labels.instance }}.";
        KvClusterDown: critical after "1m",
            "max by (job) (up) == 0 and on (job) last_over_time({BUILD}[1d])",
            "Prometheus cannot scrape any node of {{ $labels.job }}.";
        KvPeerUnreachable: warning after "1m",
            "count by (job, peer) ({PEER_UP} == 0)",
            "{{ $labels.peer }} is unreachable from {{ $value }} of the other members.";
        KvNoReserve: warning after "1m",
            "count by (job) (max by (job, shard) ({MARGIN}) == 0)",
            "{{ $value }} shards will lose quorum if one more node fails.";
        // The series of a shard end with its last node.
        KvNoLeader: critical after "1m",
            "count by (job) (max by (job, shard) (last_over_time({IS_LEADER}[1d])) \
             unless max by (job, shard) ({IS_LEADER}) == 1)",
            "{{ $value }} shards have no leader.";
        // This also fires if no node runs the backups, or there has never been one.
        KvBackupOld: critical after "15m",
            "max by (job) ({BACKUP_INTERVAL}) unless on (job) ({BACKUP_AGE} < 2 * {BACKUP_INTERVAL} + 300)",
            "The newest backup of {{ $labels.job }} is overdue.";
        KvBackupFails: warning after "15m",
            "max by (job) (max_over_time({BACKUP_FAILING}[5m])) == 1",
            "Scheduled backups of {{ $labels.job }} keep failing.";
        KvLeadersChange: warning after "5m",
            "sum by (job) (increase({ELECTIONS}[15m])) / count by (job) (max by (job, shard) ({IS_LEADER})) >= 4",
            "Shard leaders are changing frequently.";
        KvRequestsFail: critical after "5m",
            "sum by (job) (rate({REQUESTS}{{{failures}}}[5m])) / sum by (job) (rate({REQUESTS}[5m])) > 0.05",
            "{{ $value | humanizePercentage }} of requests are rejected.";
        KvRequestsSlow: warning after "10m",
            "histogram_quantile(0.99, sum by (job, op, le) (rate({DURATION}_bucket[5m]))) > 0.15",
            "The slowest 1% of {{ $labels.op }} requests take over {{ $value | humanizeDuration }}.";
        KvLinkSlow: warning after "10m",
            "{ROUND_TRIP} > 0.15",
            "The round trip from {{ $labels.instance }} to {{ $labels.peer }} takes {{ $value | \
             humanizeDuration }}.";
        KvDiskSlow: warning after "5m",
            "histogram_quantile(0.99, rate({SYNCS}_bucket[5m])) > 0.5",
            "The slowest 1% of syncs on {{ $labels.instance }} take over {{ $value | humanizeDuration }}.";
        KvDiskReadsSlow: warning after "5m",
            "histogram_quantile(0.99, rate({READS}_bucket[5m])) > 0.1",
            "The slowest 1% of disk reads on {{ $labels.instance }} take over {{ $value | humanizeDuration }}.";
        KvCompactionBehind: warning after "10m",
            "{LEVEL0} > 12",
            "{{ $value }} flushed memtables on {{ $labels.instance }} await compaction.";
        KvDiskFillsUp: warning after "10m",
            "{FREE} < 0.05 * {DISK} or {FREE} < 0.4 * {DISK} and predict_linear({FREE}[1h], 4 * 3600) < 0",
            "The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B left.";
        KvDiskFull: critical after "1m",
            "{FULL} == 1",
            "The disk of {{ $labels.instance }} is full.";
        KvDataDamaged: warning after "0m",
            "max_over_time({DAMAGED}[1h]) == 1 or increase({CORRUPTIONS}[1h]) > 0",
            "{{ $labels.instance }} detected data corruption in the last hour.";
        KvReplicasDiffer: critical after "0m",
            "{DIVERGED} > 0",
            "{{ $labels.instance }} is not serving {{ $value }} shards whose replicas have diverged.";
        KvCopyRefused: critical after "0m",
            "max by (job) ({TWINS}) > 0",
            "A node was started on a copy of a data directory and was rejected.";
        // An address that is reused while pods restart causes only a few calls.
        KvForeignCluster: critical after "2m",
            "{FOREIGN_PEERS} > 0",
            "Another cluster with the same name expects one of its members at {{ $labels.instance }}.";
        // Nodes are scraped at different moments, so the entries of the last minute do not count.
        KvReplicaBehind: warning after "10m",
            "max by (job, instance) (max by (job, shard) ({COMMITTED} offset 1m) \
             - on (job, shard) group_right {APPLIED}) > 5000",
            "{{ $labels.instance }} is {{ $value }} entries behind.";
        KvCatchUpRestarted: warning after "0m",
            "increase({CATCH_UP_RESTARTS}[15m]) > 0",
            "{{ $labels.instance }} ran out of memory for the log of a lagging replica, which must start over.";
        KvTransactionInDoubt: critical after "0m",
            "{IN_DOUBT_AGE} > 60",
            "A transaction on {{ $labels.instance }} has been prepared for {{ $value | humanizeDuration }}.";
        KvFeedLags: warning after "0m",
            "{FEED_LAG} > 10",
            "Watches on {{ $labels.instance }} have been blocked for {{ $value | humanizeDuration }}.";
        KvDeadlocks: warning after "10m",
            "sum by (job) (rate({REQUESTS}{{result=\"deadlock\"}}[5m])) > 1",
            "{{ $value | humanize }} transactions per second end in a deadlock.";
        KvCertificateExpires: warning after "0m",
            "{CERTIFICATE} < 14",
            "A certificate of {{ $labels.instance }} expires in {{ $value | humanize }} days.";
        KvClockWrong: warning after "5m",
            "abs({CLOCK} - timestamp({CLOCK})) > 0.5",
            "The clock of {{ $labels.instance }} differs from that of Prometheus by {{ $value | \
             humanizeDuration }}.";
        KvClusterTimeDoubtful: warning after "2m",
            "max by (job) ({TIME_PROBLEM}) == 1",
            "Cluster time may be wrong, so keys may expire at the wrong time. Run kv cluster time.";
    };
    format!("# Written by 'kv-node monitoring'.\ngroups:\n- name: kv\n  rules:\n{rules}")
}

fn rule([name, severity, time, query, summary]: [&str; 5]) -> String {
    // A string of JSON is one of YAML, too.
    let (query, summary) = (Value::from(query), Value::from(summary));
    format!(
        "  - alert: {name}
    expr: {query}
    for: {time}
    labels:
      severity: {severity}
    annotations:
      summary: {summary}
      description: Run 'kv doctor', and see {name} in docs/monitoring.md.
"
    )
}
