//! Caches and keyspace notifications at gates that crash, while other gates write.
//!
//! Always, a listener hears only of writes that were made, and of none twice. In calm it hears of each, and a client
//! that has read a counter gets an invalidation behind that reply once the counter is higher.

use std::collections::{BTreeMap, BTreeSet};

use kv_gate::Reply;

use super::connections::{Connections, Exchange, Plan, Planner};
use super::record::{Record, Run};
use super::{MILLISECOND, spawn, words};
use crate::engine::{Boot, Check, Draw, Rng};
use crate::kv::checks::verdicts::dated;
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};

const NAME: &str = "redis-caches";
const CONFIGURE: &str = "CONFIG SET notify-keyspace-events E$";
const SUBSCRIBE: &str = "SUBSCRIBE __keyevent@0__:set";
const COUNTER_COUNT: u64 = 3;
/// The time in which a gate goes on with a feed that has failed.
const RETRY: u64 = 2_000 * MILLISECOND;

/// The workload `redis-caches`.
#[derive(Debug)]
pub(in crate::kv::workloads) struct Caches;

impl Workload for Caches {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], ..WorkloadKind::new(NAME, 1) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        spawn(scenario, &boot, |_, share| Connections::new(Cacher(share, false), boot.seed))
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Record::boxed(|run| vec![check(run).unwrap_or_else(|mistake| Check::fail(NAME, mistake))])
    }
}

/// The clients of a gate, and true once one of them has turned notifications on.
#[derive(Debug)]
struct Cacher(Share, bool);

impl Planner for Cacher {
    const CONNECTION_COUNT: usize = 10;

    fn plan(&mut self, _now: u64, connection: usize, rng: &mut Rng) -> Option<Plan> {
        let counter: String = format!("cached{}", rng.below(COUNTER_COUNT));
        let commands: Vec<String> = match connection {
            0 if !self.1 => return Some(Plan::of(vec![CONFIGURE.into()])),
            0 => return Some(Plan::of(vec![format!("SET noted{} 1", self.0.value())])),
            1..4 => return Some(Plan::of(vec![format!("INCR {counter}")])),
            4 => vec![SUBSCRIBE.into()],
            // The second read is noted before it runs, so a change may be told in between.
            _ => ["HELLO 3", "CLIENT TRACKING ON", "GET cached9", &format!("GET {counter}")]
                .map(String::from)
                .into(),
        };
        let patience: Option<u64> = Some(RETRY + rng.exponential(5_000 * MILLISECOND));
        Some(Plan { commands, gap: MILLISECOND, patience, listens: true })
    }

    fn on_end(&mut self, exchange: &Exchange) {
        self.1 |= Answered::of(exchange).is_some_and(|it| it.command == CONFIGURE);
    }
}

/// The first command of an exchange, which has succeeded.
struct Answered<'a> {
    command: &'a str,
    reply: &'a Reply,
    begin: u64,
    end: u64,
}

impl<'a> Answered<'a> {
    fn of(exchange: &'a Exchange) -> Option<Self> {
        let ((begin, command), (end, reply)) =
            (exchange.commands.first()?, exchange.replies.first()?);
        (!matches!(reply, Reply::Error(_))).then_some(Self {
            command,
            reply,
            begin: *begin,
            end: *end,
        })
    }
}

fn check(run: &Run<'_>) -> Result<Check, String> {
    let answered: Vec<Answered<'_>> = run.exchanges.iter().filter_map(Answered::of).collect();
    let sent: BTreeSet<&str> =
        run.exchanges.iter().flat_map(|it| &it.commands).map(|(_, it)| it.as_str()).collect();
    let configured_at: u64 = answered
        .iter()
        .filter(|it| it.command == CONFIGURE)
        .map(|it| it.end)
        .min()
        .unwrap_or(u64::MAX);
    let mut counts: [usize; 2] = [0; 2];
    for exchange in run.exchanges {
        let (Some(first), Some(left_at)) = (Answered::of(exchange), exchange.left_at) else {
            continue;
        };
        // The client must have had the time to hear of a write that has ended then.
        let is_due = |at: u64| {
            at + run.soon() < left_at
                && run.is_calm(first.begin.saturating_sub(RETRY), at + run.soon())
        };
        if first.command == SUBSCRIBE {
            let mut heard: BTreeMap<String, usize> = BTreeMap::new();
            for (_, reply) in &exchange.replies[1..] {
                *heard.entry(format!("SET {} 1", words(reply)[2])).or_default() += 1;
            }
            if let Some((set, count)) =
                heard.iter().find(|(set, count)| **count > 1 || !sent.contains(set.as_str()))
            {
                return Err(dated(
                    left_at,
                    format!("a subscriber is notified {count} times of '{set}'"),
                ));
            }
            let sets =
                answered.iter().filter(|it| it.command.starts_with("SET") && it.begin > first.end);
            for set in sets.filter(|it| first.begin > configured_at && is_due(it.end)) {
                heard.get(set.command).ok_or_else(|| {
                    dated(set.end + run.soon(), format!("'{}' causes no notification", set.command))
                })?;
                counts[0] += 1;
            }
        } else if let Some((key, (read_at, value), later)) = cached(exchange) {
            let is_higher = |it: &&Answered<'_>| {
                it.command.strip_prefix("INCR ") == Some(key)
                    && matches!(it.reply, Reply::Int(sum) if *sum > value)
            };
            if answered
                .iter()
                .filter(is_higher)
                .map(|it| it.end.max(read_at))
                .min()
                .is_some_and(is_due)
            {
                let concerns = |keys: &Reply| *keys == Reply::Null || words(keys) == [key];
                if !later
                    .iter()
                    .any(|(_, push)| matches!(push, Reply::Push(parts) if concerns(&parts[1])))
                {
                    let mistake =
                        format!("{key} is read as {value} at {read_at} ns, and stays in the cache");
                    return Err(dated(left_at, mistake));
                }
                counts[1] += 1;
            }
        }
    }
    let text: String =
        format!("{} notifications and {} invalidations were due", counts[0], counts[1]);
    Ok(if counts.contains(&0) { Check::invalid(NAME, text) } else { Check::pass(NAME, text) })
}

/// Replies with their times.
type Replies<'a> = &'a [(u64, Reply)];

/// The counter that a tracking client has read, the time and the value of the reply, and all that has come behind it.
fn cached(exchange: &Exchange) -> Option<(&str, (u64, i64), Replies<'_>)> {
    let mut replies =
        exchange.replies.iter().enumerate().filter(|(_, (_, it))| !matches!(it, Reply::Push(_)));
    replies.nth(1).filter(|(_, (_, tracking))| matches!(tracking, Reply::Status(_)))?;
    let (place, (at, Reply::Bulk(value))) = replies.nth(1)? else { return None };
    let value: i64 = str::from_utf8(value).ok()?.parse().ok()?;
    Some((
        exchange.commands.last()?.1.strip_prefix("GET ")?,
        (*at, value),
        &exchange.replies[place + 1..],
    ))
}
