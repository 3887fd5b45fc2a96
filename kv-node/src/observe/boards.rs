//! Boards for Grafana: one of the cluster, and one of chosen nodes and shards.

use serde_json::{Value, json};

use super::metrics::{
    APPLIED, BUILD, CACHE_HITS, CACHE_MISSES, CLOCK, CLOSED, COMMITTED, COMPACTED, CPU, DATA, DEBT,
    DURATION, ELECTIONS, FLUSHED, FREE, GARBAGE, HINTS, IN_DOUBT, IN_FLIGHT, IS_LEADER, MARGIN,
    MEMORY, MOVING, PEER_UP, PENDING, READS, REQUESTS, ROUND_TRIP, SLOW, STAGES, STRAYS, SYNCS,
    TOMBSTONES, WAITERS, WRITTEN, failures,
};

const CLUSTER: &str = r#"{job="$job"}"#;
const NODES: &str = r#"{job="$job", instance=~"$instance"}"#;
const SHARDS: &str = r#"{job="$job", instance=~"$instance", shard=~"$shard"}"#;
const LATELY: &str = "[$__rate_interval]";
/// The size of a panel, in a grid of 24 columns.
const SIDE: usize = 8;

/// Panels, each with its title, Grafana's name of its unit, its legend and its query.
macro_rules! panels {
    ($($title:literal in $unit:ident by $legend:literal: $query:literal;)*) => {
        vec![$([$title.into(), stringify!($unit).into(), $legend.into(), format!($query)]),*]
    };
}

/// The board of a whole cluster.
pub(super) fn overview() -> Value {
    let failures = failures();
    let panels = panels! {
        "Nodes up" in none by "nodes": "sum(up{CLUSTER})";
        "Node failures tolerated" in none by "margin": "min(max by (shard) ({MARGIN}{CLUSTER}))";
        "Leaderships" in none by "{{instance}}": "sum by (instance) ({IS_LEADER}{CLUSTER})";
        "Requests" in reqps by "{{op}}": "sum by (op) (rate({REQUESTS}{CLUSTER}{LATELY}))";
        "Latency, 99th percentile" in s by "{{op}}":
            "histogram_quantile(0.99, sum by (op, le) (rate({DURATION}_bucket{CLUSTER}{LATELY})))";
        "Mean latency by stage" in s by "{{stage}}":
            "sum by (stage) (rate({STAGES}_sum{CLUSTER}{LATELY})) / scalar(sum(rate({REQUESTS}{CLUSTER}{LATELY})))";
        "Rejected requests" in reqps by "{{result}}":
            "sum by (result) (rate({REQUESTS}{{job=\"$job\", {failures}}}{LATELY}))";
        "Aborts and deadlocks" in reqps by "{{result}}":
            "sum by (result) (rate({REQUESTS}{{job=\"$job\", result=~\"aborted|deadlock\"}}{LATELY}))";
        "Leader changes in 5 minutes" in none by "changes": "sum(increase({ELECTIONS}{CLUSTER}[5m]))";
        "Sync, 99th percentile" in s by "{{instance}}":
            "histogram_quantile(0.99, rate({SYNCS}_bucket{CLUSTER}{LATELY}))";
        "Free space" in bytes by "{{instance}}": "{FREE}{CLUSTER}";
        "Shards rebalancing" in none by "shards": "max({MOVING}{CLUSTER})";
    };
    board(("kv-overview", "kv: overview"), &[], panels)
}

/// The board of chosen nodes and shards.
pub(super) fn detail() -> Value {
    let panels = panels! {
        "Stages, 99th percentile" in s by "{{stage}}":
            "histogram_quantile(0.99, sum by (stage, le) (rate({STAGES}_bucket{NODES}{LATELY})))";
        "Requests in flight" in none by "{{instance}}": "{IN_FLIGHT}{NODES}";
        "Slow requests" in reqps by "{{instance}}": "rate({SLOW}{NODES}{LATELY})";
        "Requests waiting for locks" in none by "{{instance}}": "{WAITERS}{NODES}";
        "Eventual keys awaiting handoff" in none by "{{instance}}": "{HINTS}{NODES} + {STRAYS}{NODES}";
        "Prepared transactions" in none by "{{instance}}": "{IN_DOUBT}{NODES}";
        "Unapplied writes" in bytes by "{{instance}}": "{PENDING}{NODES}";
        "Entries of the busiest shards" in ops by "{{shard}}":
            "topk(10, max by (shard) (deriv({COMMITTED}{SHARDS}{LATELY})))";
        "Unapplied log entries" in none by "{{instance}}":
            "sum by (instance) ({COMMITTED}{SHARDS} - {APPLIED}{SHARDS})";
        "Log write throughput" in Bps by "{{instance}}": "rate({WRITTEN}{NODES}{LATELY})";
        "Reachable peers" in none by "{{instance}}": "sum by (instance) ({PEER_UP}{NODES})";
        "Round trips" in s by "{{instance}} to {{peer}}": "{ROUND_TRIP}{NODES}";
        "Connections closed by nodes" in ops by "{{reason}}": "sum by (reason) (rate({CLOSED}{NODES}{LATELY}))";
        "Data" in bytes by "{{instance}}": "{DATA}{NODES}";
        "Memory" in bytes by "{{instance}}": "{MEMORY}{NODES}";
        "Processor" in percentunit by "{{instance}}": "rate({CPU}{NODES}{LATELY})";
        "Clock offset from Prometheus" in s by "{{instance}}": "{CLOCK}{NODES} - timestamp({CLOCK}{NODES})";
        "Tombstones skipped by scans" in ops by "{{instance}}": "rate({TOMBSTONES}{NODES}{LATELY})";
        "Flush and compaction throughput" in Bps by "{{instance}}":
            "rate({FLUSHED}{NODES}{LATELY}) + rate({COMPACTED}{NODES}{LATELY})";
        "Compaction debt" in bytes by "{{instance}}": "{DEBT}{NODES}";
        "Garbage" in bytes by "{{instance}}": "{GARBAGE}{NODES}";
        "Block cache hits" in ops by "{{instance}}": "rate({CACHE_HITS}{NODES}{LATELY})";
        "Block cache misses" in ops by "{{instance}}": "rate({CACHE_MISSES}{NODES}{LATELY})";
        "Disk reads, 99th percentile" in s by "{{instance}}":
            "histogram_quantile(0.99, rate({READS}_bucket{NODES}{LATELY}))";
    };
    board(("kv-detail", "kv: nodes and shards"), &["instance", "shard"], panels)
}

/// A board whose reader chooses a source, a cluster, and any values of the labels `choices`.
fn board((uid, title): (&str, &str), choices: &[&str], panels: Vec<[String; 4]>) -> Value {
    let source = json!({ "type": "prometheus", "uid": "${datasource}" });
    let variable = |label: &str, series: String, is_several: bool| {
        json!({
            "name": label, "type": "query", "datasource": source, "refresh": 2, "sort": 3,
            "query": format!("label_values({series}, {label})"),
            "multi": is_several, "includeAll": is_several, "allValue": ".*",
        })
    };
    let mut variables: Vec<Value> = vec![
        json!({ "name": "datasource", "type": "datasource", "query": "prometheus" }),
        variable("job", BUILD.to_string(), false),
    ];
    variables.extend(choices.iter().map(|it| variable(it, format!("{IS_LEADER}{CLUSTER}"), true)));
    let panel = |(at, [title, unit, legend, query]): (usize, [String; 4])| {
        json!({
            "id": at + 1, "type": "timeseries", "title": title, "datasource": source,
            "gridPos": { "x": at % 3 * SIDE, "y": at / 3 * SIDE, "w": SIDE, "h": SIDE },
            "fieldConfig": { "defaults": { "unit": unit }, "overrides": [] },
            "targets": [{ "refId": "A", "expr": query, "legendFormat": legend }],
        })
    };
    json!({
        "uid": uid, "title": title, "tags": ["kv"], "schemaVersion": 39, "refresh": "30s",
        "time": { "from": "now-1h", "to": "now" },
        "links": [{ "type": "dashboards", "tags": ["kv"], "includeVars": true, "keepTime": true }],
        "templating": { "list": variables },
        "panels": panels.into_iter().enumerate().map(panel).collect::<Value>(),
    })
}
