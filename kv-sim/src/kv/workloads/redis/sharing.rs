//! Checks that sharing a transaction is unobservable.
//!
//! Each plan has a known outcome when its commands run one by one, and a different one if they are merged carelessly.
//! The first client only creates a unique index. Notifications, and with them the change feed, start halfway through.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kv_gate::Reply;
use kv_router::Call;
use kv_task::Store as _;
use kv_types::index::{Column, ColumnType, Shape, Source};
use kv_types::op::{Key, Value, WriteOp};

use super::connections::{Connections, Exchange, Plan, Planner};
use super::record::{Record, Run};
use super::{MILLISECOND, name_of, spawn, words};
use crate::engine::{Boot, Check, Draw, Rng};
use crate::kv::checks::verdicts::dated;
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload};
use crate::kv::workloads::tasks::{self, Store};
use crate::scenario::{Scenario, WorkloadKind};

const NAME: &str = "redis-sharing";
const CONFIGURE: &str = "CONFIG SET notify-keyspace-events E$";
const TICKETS: &str = "SUBSCRIBE tickets";
const EVENTS: &str = "SUBSCRIBE __keyevent@0__:set";
const INDEX_READY: &str = "EXISTS indexed";
const FEED_FROM: u64 = 35_000 * MILLISECOND;
const TTL_MS: u64 = 600_000;
/// Publishes three consecutive numbers, and returns the expiry time of a TTL that it has just set.
const TICKET: &str = "for i=1,3 do redis.call('publish','tickets',redis.call('incr',KEYS[1])) end \
    redis.call('pexpire',KEYS[1],ARGV[1]) return redis.call('pexpiretime',KEYS[1])";
/// Too slow for the frontend's thread. The clock decides which counter comes first, so attempts differ.
const TRANSFER: &str = "local first=1+redis.call('time')[2]%2 local sum=redis.call('incr',KEYS[first]) \
    for i=1,3e5 do end return sum-redis.call('incr',KEYS[3-first])";

/// The workload `redis-sharing`.
#[derive(Debug)]
pub(in crate::kv::workloads) struct Sharing;

impl Workload for Sharing {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], ..WorkloadKind::new(NAME, 1) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let share = Share::new(scenario, &boot);
        if share.client == 0 {
            return tasks::client(scenario, &boot, |store| {
                create_index(store, scenario.clone(), share)
            });
        }
        spawn(scenario, &boot, |_, share| {
            Connections::new(Pipelines { share, has_index: false, has_feed: false }, boot.seed)
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Record::boxed(|run| vec![check(run).unwrap_or_else(|mistake| Check::fail(NAME, mistake))])
    }
}

async fn create_index(store: Store, scenario: Scenario, share: Share) {
    let columns: Vec<Column> = vec![Column { place: "mail".into(), kind: ColumnType::Text }];
    let shape: Arc<Shape> =
        Shape { prefix: Key::new("user"), source: Source::Fields, columns }.into();
    let announce = WriteOp::Put { key: Key::new("indexed"), value: Value::string("yes") };
    let mut is_done: bool = false;
    while !store.is_final() {
        is_done = is_done
            || (kv_index::create(&store, ("by-mail", Arc::clone(&shape), true), |_| {})
                .await
                .is_ok()
                && store.call(Call::Write(announce.clone())).await.is_ok());
        store.sleep(Duration::from_millis(200)).await;
    }
    tasks::finish(&store, &scenario, share).await;
}

#[derive(Debug)]
struct Pipelines {
    share: Share,
    has_index: bool,
    has_feed: bool,
}

impl Planner for Pipelines {
    const CONNECTION_COUNT: usize = 9;

    fn plan(&mut self, now: u64, connection: usize, rng: &mut Rng) -> Option<Plan> {
        let id: String = self.share.value().to_string();
        let lines = |text: &str| text.split(';').map(|line| line.replace('#', &id)).collect();
        let commands: Vec<String> = match connection {
            0 | 1 => {
                let commands: Vec<String> = vec![[TICKETS, EVENTS][connection].into()];
                let patience: Option<u64> = Some(rng.around(4_000 * MILLISECOND));
                return Some(Plan { commands, gap: MILLISECOND, patience, listens: true });
            }
            2 if now < FEED_FROM => return None,
            2 if !self.has_feed => vec![CONFIGURE.into()],
            2 => {
                // Ascending keys may share a commit; the others must not.
                let keys = (0..6).map(|at| if rng.below(4) == 0 { rng.below(6) } else { at });
                keys.map(|key| format!("SET event{id}:{key} 1")).collect()
            }
            3 if !self.has_index => vec![INDEX_READY.into()],
            3 | 4 if rng.below(3) > 0 => return None,
            3 => lines("HSET user#a mail #;HSET user#b mail #;DEL user#a;DEL user#b"),
            4 => lines(
                "SADD a# 0 1 2 3 4 5 6 7;SADD b# 0 1 2 3 4 5 6 7;SRANDMEMBER a#;SRANDMEMBER a#;\
                SPOP a#;SPOP b#;DEL a# b#",
            ),
            // The comment makes it a new script, which the frontend does not know to be slow.
            5 if rng.below(16) == 0 => {
                vec![format!("EVAL {}--{id} 2 left right", TRANSFER.replace(' ', "\t"))]
            }
            5 => return None,
            _ => vec![format!("EVAL {} 1 ticket {TTL_MS}", TICKET.replace(' ', "\t"))],
        };
        Some(Plan::of(commands))
    }

    fn on_end(&mut self, exchange: &Exchange) {
        self.has_index |=
            first_command(exchange) == INDEX_READY && replies(exchange) == [&Reply::Int(1)];
        self.has_feed |= first_command(exchange) == CONFIGURE && has_succeeded(exchange);
    }
}

fn first_command(exchange: &Exchange) -> &str {
    exchange.commands.first().map_or("", |(_, command)| command)
}

fn replies(exchange: &Exchange) -> Vec<&Reply> {
    exchange.replies.iter().map(|(_, reply)| reply).collect()
}

fn has_succeeded(exchange: &Exchange) -> bool {
    exchange.replies.len() == exchange.commands.len()
        && !replies(exchange).iter().any(|reply| matches!(reply, Reply::Error(_)))
}

/// The payloads that a subscriber has received, with their times.
fn messages(exchange: &Exchange) -> Vec<(u64, String)> {
    exchange.replies.iter().skip(1).map(|(at, reply)| (*at, words(reply).remove(2))).collect()
}

fn check(run: &Run<'_>) -> Result<Check, String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut equal_picks: [usize; 2] = [0; 2];
    for exchange in run.exchanges {
        let Some((sent_at, command)) = exchange.commands.first() else { continue };
        let expect = |holds: bool, mistake: &str| {
            holds
                .then_some(1)
                .ok_or_else(|| dated(exchange.end(), format!("{mistake}: {exchange:?}")))
        };
        let (subject, count): (&str, usize) = match (name_of(command), &replies(exchange)[..]) {
            _ if command == TICKETS => ("messages", check_order(run, exchange)?),
            _ if command == EVENTS => ("notified pipelines", check_events(run, exchange)?),
            ("HSET", [Reply::Int(1), second, ..]) => (
                "duplicates",
                expect(matches!(second, Reply::Error(_)), "a duplicate passes a unique index")?,
            ),
            ("SADD", [_, _, picks @ .., _]) if picks.len() == 4 && has_succeeded(exchange) => {
                equal_picks[0] += usize::from(picks[0] == picks[1]);
                equal_picks[1] += usize::from(picks[2] == picks[3]);
                ("picks", 1)
            }
            ("EVAL", [Reply::Error(text)]) if text.starts_with("ERR") => {
                return Err(dated(exchange.end(), format!("a correct script fails: {exchange:?}")));
            }
            ("EVAL", [Reply::Int(difference)]) if command.ends_with("right") => {
                ("slow scripts", expect(*difference == 0, "a script has taken effect in part")?)
            }
            ("EVAL", [Reply::Int(expiry)]) => {
                let earliest: u64 = run.clock_ms(*sent_at) + TTL_MS;
                (
                    "TTLs",
                    expect(expiry.cast_unsigned() >= earliest, "a TTL starts before its command")?,
                )
            }
            _ => continue,
        };
        *counts.entry(subject).or_default() += count;
    }
    // One pair in eight is equal by chance. This bound is exceeded in fewer than one run in a million.
    let pairs: usize = counts.get("picks").copied().unwrap_or(0);
    if equal_picks.iter().any(|equal| *equal > 12 + pairs / 4) {
        return Err(format!(
            "of {pairs} pairs of SRANDMEMBER and of SPOP, {equal_picks:?} are equal"
        ));
    }
    let text: String =
        Vec::from_iter(counts.iter().map(|(subject, count)| format!("{count} {subject}")))
            .join(", ");
    Ok(if counts.len() < 6 { Check::invalid(NAME, text) } else { Check::pass(NAME, text) })
}

/// Messages are consecutive unless a fault is near. Returns the number checked.
fn check_order(run: &Run<'_>, subscriber: &Exchange) -> Result<usize, String> {
    let all: Vec<(u64, String)> = messages(subscriber);
    let mut calm = all.windows(2).filter(|pair| run.is_calm(pair[0].0, pair[1].0));
    calm.try_fold(0, |count: usize, pair| match [0, 1].map(|at| pair[at].1.parse::<u64>()) {
        [Ok(first), Ok(second)] if first + 1 == second => Ok(count + 1),
        _ => Err(dated(pair[1].0, format!("messages are out of order: {pair:?}"))),
    })
}

/// The notifications of a pipeline are its commands in their order, also under faults. Only the pipelines at the start
/// and the end of a subscription can be incomplete. Returns the number checked.
fn check_events(run: &Run<'_>, subscriber: &Exchange) -> Result<usize, String> {
    let all: Vec<String> =
        messages(subscriber).into_iter().map(|(_, key)| format!("SET {key} 1")).collect();
    let pipeline_of = |command: &str| command.split(':').next().map(String::from);
    let writers = run
        .exchanges
        .iter()
        .filter(|writer| name_of(first_command(writer)) == "SET" && has_succeeded(writer));
    let heard_of = |writer: &Exchange| {
        let own: Option<String> = pipeline_of(first_command(writer));
        Vec::from_iter(all.iter().filter(|command| pipeline_of(command) == own))
    };
    let mut count: usize = 0;
    for writer in writers {
        let (heard, sent): (Vec<&String>, Vec<&String>) =
            (heard_of(writer), writer.commands.iter().map(|(_, command)| command).collect());
        if heard.is_empty() {
            continue;
        }
        if !sent.windows(heard.len()).any(|part| part == heard) {
            return Err(dated(
                writer.end(),
                format!("the pipeline {sent:?} is notified as {heard:?}"),
            ));
        }
        count += 1;
    }
    Ok(count)
}
