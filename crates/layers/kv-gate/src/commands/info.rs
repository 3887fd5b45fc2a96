//! The commands by which monitors look at the server.

use std::fmt::Write as _;

use kv_types::access::{Access, Right};
use kv_types::time::Instant;

use super::server::REDIS_VERSION;
use super::users;
use crate::args::Args;
use crate::census::{self, Count};
use crate::context::Cx;
use crate::error::{Result, ensure};
use crate::resp::Reply;
use crate::state::State;

/// Bytes as Redis shows them to people.
fn human(bytes: u64) -> String {
    match bytes.checked_ilog(1_024).unwrap_or(0).min(5) {
        0 => format!("{bytes}B"),
        power => format!(
            "{:.2}{}",
            bytes as f64 / 1_024_u64.pow(power) as f64,
            char::from(b"BKMGTP"[power as usize])
        ),
    }
}

fn memory(state: &State) -> String {
    let (own, peak) = (state.census.report.host.memory_bytes, state.census.memory_peak);
    let sizes = [
        ("used_memory", own),
        ("used_memory_rss", own),
        ("used_memory_peak", peak),
        ("maxmemory", 0),
    ];
    let sizes = sizes.into_iter().chain([("total_system_memory", state.config.system_bytes)]);
    let sizes: String = sizes
        .map(|(name, bytes)| format!("{name}:{bytes} {name}_human:{} ", human(bytes)))
        .collect();
    format!("{sizes}maxmemory_policy:noeviction mem_clients_normal:{}", state.client_bytes)
}

fn stats(state: &State) -> String {
    let (counts, rate) = (&state.statistics, state.statistics.rate(state.runner.now));
    let ([misses, hits], [input, output]) = (counts.lookups, counts.bytes);
    let [channels, patterns] = state.listeners.counts();
    format!(
        "total_connections_received:{} total_commands_processed:{} instantaneous_ops_per_sec:{rate} \
         total_net_input_bytes:{input} total_net_output_bytes:{output} expired_keys:{} evicted_keys:0 \
         keyspace_hits:{hits} keyspace_misses:{misses} pubsub_channels:{channels} pubsub_patterns:{patterns} \
         total_forks:0 total_error_replies:{}",
        counts.connection_count,
        counts.command_count,
        state.census.report.expired_count,
        counts.commands.values().map(|[.., failed]| failed).sum::<u64>(),
    )
}

/// The fields of a section, with spaces between them.
fn section(state: &State, name: &str) -> String {
    let uptime: u64 = state.runner.now.saturating_since(Instant::ZERO).as_secs();
    match name {
        "Server" => format!(
            "redis_version:{REDIS_VERSION} redis_mode:standalone kv_version:{} os:{} arch_bits:{} run_id:{:040x} \
             tcp_port:{} uptime_in_seconds:{uptime} uptime_in_days:{}",
            env!("CARGO_PKG_VERSION"),
            std::env::consts::OS,
            usize::BITS,
            state.id,
            state.config.port,
            uptime / 86_400,
        ),
        "Clients" => format!(
            "connected_clients:{} maxclients:{} blocked_clients:{}",
            state.clients.len(),
            state.config.client_count_max,
            state.clients.values().filter(|client| client.is_blocked()).count(),
        ),
        "Memory" => memory(state),
        "Persistence" => format!(
            "loading:0 rdb_changes_since_last_save:0 rdb_bgsave_in_progress:0 rdb_last_save_time:{} aof_enabled:1 \
             aof_rewrite_in_progress:0 kv_data_bytes:{}",
            state.unix_time.as_secs(),
            state.census.report.host.data_bytes,
        ),
        "Stats" => stats(state),
        "Replication" => "role:master connected_slaves:0".into(),
        "Commandstats" => state.statistics.commands.iter().fold(
            String::new(),
            |mut text, (name, [calls, micros, failed])| {
                let each: f64 = *micros as f64 / *calls as f64;
                let _ = write!(
                    text,
                    "cmdstat_{name}:calls={calls},usec={micros},usec_per_call={each:.2},"
                );
                text + &format!("rejected_calls=0,failed_calls={failed} ")
            },
        ),
        "Cluster" => "cluster_enabled:0".into(),
        _ => {
            let line = |(number, Count { keys, expiring, left_ms, .. }): &(i64, Count)| {
                format!(
                    "db{number}:keys={keys},expires={expiring},avg_ttl={} ",
                    left_ms / u128::from(*expiring).max(1)
                )
            };
            state
                .census
                .counts
                .iter()
                .flatten()
                .filter(|(_, count)| count.keys > 0)
                .map(line)
                .collect()
        }
    }
}

/// Returns whether the client may know the numbers of keys.
fn may_count(cx: &Cx) -> bool {
    cx.shared.with(|state| {
        let login = state.login_of(cx.client);
        state.access.is_admin(login) || state.access.has_everywhere(login, Right::Read)
    })
}

pub(super) async fn info(cx: &mut Cx, mut args: Args) -> Result {
    let asked: Vec<String> = std::iter::from_fn(|| args.option()).collect();
    let names = |name: &str| asked.iter().any(|it| it.eq_ignore_ascii_case(name));
    let is_wanted = |name: &&str| {
        let is_usual: bool = (asked.is_empty() || names("default")) && *name != "Commandstats";
        (is_usual || names(name) || names("all") || names("everything"))
            && (*name != "Keyspace" || may_count(cx))
    };
    let all = [
        "Server",
        "Clients",
        "Memory",
        "Persistence",
        "Stats",
        "Replication",
        "Commandstats",
        "Cluster",
        "Keyspace",
    ];
    let wanted: Vec<&str> = all.into_iter().filter(is_wanted).collect();
    if wanted.iter().any(|name| matches!(*name, "Memory" | "Persistence" | "Stats" | "Keyspace")) {
        census::renew(&cx.shared, wanted.contains(&"Keyspace")).await;
    }
    let text = |name: &str| {
        let fields: String = cx.shared.with(|state| section(state, name));
        fields.split_whitespace().fold(format!("# {name}\r\n"), |text, field| text + field + "\r\n")
    };
    Ok(Reply::Verbatim(wanted.into_iter().map(text).collect::<Vec<String>>().join("\r\n")))
}

pub(super) async fn memory_stats(cx: &mut Cx) -> Result {
    let may_count: bool = may_count(cx);
    census::renew(&cx.shared, may_count).await;
    cx.shared.with(|State { census, client_bytes, .. }| {
        let sum = |part: fn(&Count) -> u64| {
            census.counts.iter().flatten().map(|(_, it)| part(it)).sum::<u64>()
        };
        let (resident, data_bytes): (u64, u64) =
            (census.report.host.memory_bytes, sum(|count| count.bytes));
        let percentage =
            |part: u64, whole: u64| Reply::Double(100.0 * part as f64 / whole.max(1) as f64);
        let own: [(&str, Reply); 5] = [
            ("peak.allocated", census.memory_peak.into()),
            ("total.allocated", resident.into()),
            ("peak.percentage", percentage(resident, census.memory_peak)),
            // Resident memory is reported as allocated, so their ratio is 1.
            ("fragmentation", Reply::Double(1.0)),
            ("clients.normal", (*client_bytes).into()),
        ];
        let data: [(&str, Reply); 3] = [
            ("keys.count", sum(|count| count.keys).into()),
            ("dataset.bytes", data_bytes.into()),
            ("dataset.percentage", percentage(data_bytes, resident)),
        ];
        Ok(Reply::record(own.into_iter().chain(data.into_iter().filter(|_| may_count))))
    })
}

pub(super) async fn lastsave(cx: &mut Cx, _: Args) -> Result {
    Ok((cx.unix_ms() / 1_000).into())
}

pub(super) async fn latency(_: &mut Cx, mut args: Args) -> Result {
    match (args.option().unwrap_or_default().as_str(), args.left()) {
        ("latest", 0) | ("history", 1) => Ok(Reply::Array(Vec::new())),
        ("histogram", _) => Ok(Reply::Map(Vec::new())),
        ("reset", _) => Ok(Reply::Int(0)),
        ("doctor", 0) => {
            Ok(Reply::Verbatim("Latency events are not sampled; use 'kv why-slow'.\n".into()))
        }
        _ => Err(args.wrong_subcommand()),
    }
}

pub(super) async fn monitor(cx: &mut Cx, _: Args) -> Result {
    users::demand(cx, Access::is_admin, "admin access to all keyspaces")?;
    ensure(cx.is_alone(), "MONITOR isn't allowed for DENY BLOCKING client")?;
    cx.with_client(|_| ())?;
    cx.shared.with(|state| state.monitors.insert(cx.client));
    Ok(Reply::OK)
}
