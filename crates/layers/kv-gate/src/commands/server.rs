//! Commands about the server.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Answer, Call};
use kv_task::{Store as _, StoreError as _, answer};
use kv_types::access::Access;
use kv_types::cluster::{ClusterMap, ShardEntry};
use kv_types::id::{LogIndex, NodeId, ShardId};
use kv_types::meeting::matches;
use kv_types::status::{ShardStatus, Status};

use super::{databases, users};
use crate::args::{Args, integer, shown};
use crate::blocking::next_timeout_ms;
use crate::changes::{self, SETTING};
use crate::context::Cx;
use crate::error::{Error, Result, command_error, ensure};
use crate::resp::Reply;
use crate::state::Statistics;
use kv_types::op::{Key, Value, WriteOp};

/// The release of Redis whose commands these are. Libraries choose their commands by it.
pub(super) const REDIS_VERSION: &str = "7.4.0";

/// The time for which `WAIT` waits for the status of nodes, and the pause before it asks again.
const STATUS_TIME: Duration = Duration::from_millis(250);
const STATUS_PAUSE: Duration = Duration::from_millis(10);

/// Settings that describe the store, and cannot be changed.
const FIXED: [(&str, &str); 8] = [
    ("appendfsync", "always"),
    ("appendonly", "yes"),
    ("databases", "16"),
    ("maxmemory", "0"),
    ("maxmemory-policy", "noeviction"),
    ("proto-max-bulk-len", "8388608"),
    ("requirepass", ""),
    ("timeout", "0"),
];

/// Settings that may be changed, with their defaults. Only those of the slow log and of notifications have an effect.
const FREE: [(&str, &str); 23] = [
    ("busy-reply-threshold", "5000"),
    ("hash-max-listpack-entries", "128"),
    ("hash-max-listpack-value", "64"),
    ("hash-max-ziplist-entries", "128"),
    ("hash-max-ziplist-value", "64"),
    ("hll-sparse-max-bytes", "3000"),
    ("latency-monitor-threshold", "0"),
    ("list-compress-depth", "0"),
    ("list-max-listpack-size", "-2"),
    ("list-max-ziplist-size", "-2"),
    ("lua-time-limit", "5000"),
    (SETTING, ""),
    ("sanitize-dump-payload", "no"),
    ("save", ""),
    ("set-max-intset-entries", "512"),
    ("slowlog-log-slower-than", "10000"),
    ("slowlog-max-len", "128"),
    ("stream-node-max-bytes", "4096"),
    ("stream-node-max-entries", "100"),
    ("zset-max-listpack-entries", "128"),
    ("zset-max-listpack-value", "64"),
    ("zset-max-ziplist-entries", "128"),
    ("zset-max-ziplist-value", "64"),
];

pub(super) async fn refuse(_: &mut Cx, _: Args, why: &str) -> Result {
    Err(command_error(why))
}

pub(super) async fn time(cx: &mut Cx, _: Args) -> Result {
    let now = cx.shared.with(|state| state.unix_time);
    let time = if cx.scripting.is_running { cx.scripting.began_at } else { now };
    Ok(Reply::array([time.as_secs(), time.subsec_micros().into()].map(Reply::text)))
}

pub(super) async fn role(_: &mut Cx, _: Args) -> Result {
    Ok(Reply::Array(vec!["master".into(), Reply::Int(0), Reply::Array(Vec::new())]))
}

pub(super) async fn config(cx: &mut Cx, mut args: Args) -> Result {
    if !args.peek().is_some_and(|action| action.eq_ignore_ascii_case(b"get")) {
        users::demand(cx, Access::is_admin, "admin access to all keyspaces")?;
    }
    let action: String = args.option().unwrap_or_default();
    let mut patterns = args.clone().rest().into_iter().map(|word| word.to_ascii_lowercase());
    if action == "get" && patterns.any(|pattern| matches(&pattern, SETTING.as_bytes())) {
        // Without a quorum, the last known setting is returned.
        if let Ok(catalog) = databases::catalog(cx).await {
            let letters: String = changes::setting(&cx.shared, &catalog).await?;
            cx.shared.with(|state| state.settings.insert(SETTING.into(), letters));
        }
    } else if action == "set" && args.left() >= 2 {
        let changes: Vec<(String, String)> = checked(&mut args)?;
        if let Some((_, letters)) = changes.iter().rfind(|(name, _)| name == SETTING) {
            Box::pin(set_notifications(cx, changes::normal(letters).unwrap_or_default())).await?;
        }
        for (name, value) in changes {
            cx.shared.with(|state| {
                state.slow_log.configure(&name, integer(value.as_bytes()).unwrap_or_default());
                state.settings.insert(name, value);
            });
        }
        cx.lasting_effect = Some("CONFIG SET took effect");
        return Ok(Reply::OK);
    }
    cx.shared.with(|state| match (action.as_str(), args.left()) {
        ("get", 1..) => {
            let patterns: Vec<Vec<u8>> =
                args.rest().iter().map(|it| it.to_ascii_lowercase()).collect();
            let is_asked =
                |name: &str| patterns.iter().any(|pattern| matches(pattern, name.as_bytes()));
            let value = |name: &str, usual: &str| {
                Reply::text(state.settings.get(name).map_or(usual, String::as_str))
            };
            let clients: String = state.config.client_count_max.to_string();
            let asked = FIXED
                .into_iter()
                .chain(FREE)
                .chain([("maxclients", &*clients)])
                .filter(|(name, _)| is_asked(name));
            Ok(Reply::record(asked.map(|(name, usual)| (name, value(name, usual)))))
        }
        ("resetstat", 0) => {
            state.statistics = Statistics::default();
            Ok(Reply::OK)
        }
        _ => Err(args.wrong_subcommand()),
    })
}

/// Stores the setting for all nodes. Databases without a feed get one without values.
async fn set_notifications(cx: &mut Cx, letters: String) -> Result<()> {
    // Programs set it at each start, also to nothing, and also in a cluster that is too old for feeds.
    let old: String = match databases::catalog(cx).await {
        Ok(catalog) => changes::setting(&cx.shared, &catalog).await?,
        Err(Error::Call(error)) if !error.may_pass() => String::new(),
        Err(error) => return Err(error),
    };
    if !letters.is_empty() {
        let (view, feed) = (kv_watch::schema(&cx.shared).await?, changes::keys_only());
        for database in databases::existing(cx)
            .await?
            .iter()
            .filter(|it| view.schema.feed(it.keyspace).is_none())
        {
            kv_watch::set_feed(&cx.shared, database.keyspace, Some(feed)).await?;
            cx.lasting_effect = Some("some change feeds were enabled");
        }
    }
    if letters != old {
        let key: Key = super::scripts::system_key(cx, SETTING, false).await?;
        cx.alone(Call::Write(WriteOp::Put { key, value: Value::string(letters) })).await?;
        _ = changes::refresh(&cx.shared).await;
    }
    Ok(())
}

/// The settings of a `CONFIG SET`, if all are allowed.
fn checked(args: &mut Args) -> Result<Vec<(String, String)>> {
    let change = |(name, value): (Bytes, Bytes)| (shown(&name).to_ascii_lowercase(), shown(&value));
    let changes: Vec<(String, String)> = args.pairs()?.into_iter().map(change).collect();
    for (name, value) in &changes {
        let failed = |why: &str| {
            format!("CONFIG SET failed (possibly related to argument '{name}') - {why}")
        };
        match FIXED.iter().chain(&FREE).find(|(known, _)| known == name) {
            None => {
                let text = "Unknown option or number of arguments for CONFIG SET";
                return Err(command_error(format_args!("{text} - '{name}'")));
            }
            Some(fixed) if FIXED.contains(fixed) => {
                ensure(fixed.1 == value, &failed("this setting is read-only"))?
            }
            Some((SETTING, _)) => ensure(
                changes::normal(value).is_some(),
                &failed("Invalid event class character. Use 'Ag$lshzxeKEtmdn'."),
            )?,
            Some(_) => {
                let is_fit = !name.starts_with("slowlog") || integer(value.as_bytes()).is_some();
                ensure(is_fit, &failed("argument couldn't be parsed into an integer"))?;
            }
        }
    }
    Ok(changes)
}

pub(super) async fn slowlog(cx: &mut Cx, mut args: Args) -> Result {
    cx.shared.with(|state| {
        // The entries have the words of commands, so a user sees only its own.
        let seen = state.slow_log.entries.iter().filter(|(user, _)| state.sees(cx.client, *user));
        match (args.option().unwrap_or_default().as_str(), args.left()) {
            ("len", 0) => Ok(seen.count().into()),
            ("reset", 0) => {
                let others =
                    state.slow_log.entries.iter().filter(|(user, _)| !state.sees(cx.client, *user));
                state.slow_log.entries = others.cloned().collect();
                Ok(Reply::OK)
            }
            ("get", left @ (0 | 1)) => {
                let error = "count should be greater than or equal to -1";
                let count = if left == 0 { 10 } else { args.int_from(-1, error)? };
                let count = usize::try_from(count).unwrap_or(usize::MAX);
                Ok(Reply::array(seen.take(count).map(|(_, entry)| entry.clone())))
            }
            _ => Err(args.wrong_subcommand()),
        }
    })
}

pub(super) async fn wait(cx: &mut Cx, mut args: Args) -> Result {
    let wanted: i64 = args.int()?;
    wait_for_replicas(cx, wanted, args).await
}

pub(super) async fn waitaof(cx: &mut Cx, mut args: Args) -> Result {
    ensure((0..=1).contains(&args.int()?), "value is out of range, value must between 0 and 1")?;
    let wanted: i64 = args.int_from(0, "value is out of range, must be positive")?;
    // A write is acknowledged only once it is on disk, so the local count is always 1.
    Ok(Reply::Array(vec![Reply::Int(1), wait_for_replicas(cx, wanted, args).await?]))
}

/// Waits until `wanted` replicas have all acknowledged writes, or until the timeout in `args`. Returns their number.
async fn wait_for_replicas(cx: &mut Cx, wanted: i64, mut args: Args) -> Result {
    let deadline = next_timeout_ms(&mut args)?.map(|timeout| cx.began_at + timeout);
    let map = answer::map(cx.shared.call(Call::Map).await?).map;
    // Every acknowledged write is on a majority.
    let mut count = map.shards.iter().map(|entry| entry.voters.len() as i64 / 2).min().unwrap_or(0);
    let mut targets: BTreeMap<ShardId, LogIndex> = BTreeMap::new();
    // Within a transaction the command does not wait, because locks may be held.
    while count < wanted && cx.is_alone() && !cx.with_client(|client| client.is_ended)? {
        let statuses = statuses(cx, &map).await;
        let copies = map.shards.iter().map(|entry| copies(entry, &statuses, &mut targets));
        count = count.max(copies.min().unwrap_or(0) - 1);
        if count >= wanted || deadline.is_some_and(|at| cx.shared.now() >= at) {
            break;
        }
        cx.shared.sleep(STATUS_PAUSE).await;
    }
    Ok(count.into())
}

/// The status of the members that answer soon.
async fn statuses(cx: &Cx, map: &ClusterMap) -> BTreeMap<NodeId, Status> {
    let calls = map.members.iter().map(|member| Call::Status { address: member.address.clone() });
    let calls: Vec<_> =
        cx.shared.with(|state| calls.map(|call| state.start_for(call, STATUS_TIME)).collect());
    let mut statuses = BTreeMap::new();
    for call in calls {
        if let Ok(Answer::Status(status)) = cx.shared.until(|state| state.runner.take(call)).await {
            statuses.insert(status.node, status);
        }
    }
    statuses
}

/// The number of replicas that have applied the longest log of the first majority that answered, which
/// holds all that was acknowledged before.
fn copies(
    entry: &ShardEntry,
    statuses: &BTreeMap<NodeId, Status>,
    targets: &mut BTreeMap<ShardId, LogIndex>,
) -> i64 {
    let replica =
        |node: &NodeId| statuses.get(node)?.shards.iter().find(|it| it.shard == entry.shard);
    let replicas: Vec<&ShardStatus> = entry.voters.iter().filter_map(replica).collect();
    let is_majority = 2 * replicas.len() > entry.voters.len();
    let longest = replicas.iter().map(|replica| replica.last.index).max().filter(|_| is_majority);
    let Some(target) = longest.map(|longest| *targets.entry(entry.shard).or_insert(longest)) else {
        return 0;
    };
    replicas.iter().filter(|it| it.applied_index >= target).count() as i64
}
