//! Publications: unique messages, alone and from transactions, for clients that change their topics, come and go.
//!
//! Always, a subscription gets only messages that were published for it, and none twice. All listeners see one order
//! of those that have met no change of the leader.
//! In calm that is the order of real time, each message arrives, and the counts of listeners are right.

use std::collections::{BTreeMap, BTreeSet};

use kv_gate::Reply;

use super::connections::{Connections, Exchange, Plan, Planner};
use super::record::{Record, Run};
use super::units::{Outcome, SCRIPT, Unit, script, units};
use super::{MILLISECOND, name_of, spawn, words};
use crate::engine::{Boot, Check, Draw, Rng};
use crate::kv::checks::verdicts::dated;
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};

const NAME: &str = "redis-topics";
const CHANNELS: [&str; 3] = ["ax", "ay", "bx"];
const PATTERNS: [&str; 3] = ["a?", "?x", "b?"];
/// The connections of a gate that publish. The others listen.
const PUBLISHER_COUNT: usize = 3;

/// The workload `redis-topics`.
#[derive(Debug)]
pub(in crate::kv::workloads) struct Topics;

impl Workload for Topics {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], ..WorkloadKind::new(NAME, 1) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        spawn(scenario, &boot, |_, share| Connections::new(Talker(share), boot.seed))
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Record::boxed(|run| vec![check(run).unwrap_or_else(|mistake| Check::fail(NAME, mistake))])
    }
}

#[derive(Debug)]
struct Talker(Share);

impl Planner for Talker {
    const CONNECTION_COUNT: usize = PUBLISHER_COUNT + 2;

    fn plan(&mut self, _now: u64, connection: usize, rng: &mut Rng) -> Option<Plan> {
        if connection >= PUBLISHER_COUNT {
            let hello = format!("HELLO {}", rng.between(2, 3));
            let patience: Option<u64> = Some(rng.exponential(3_000 * MILLISECOND));
            let changes = (0..rng.between(1, 8)).map(|_| {
                let (prefix, topics) = [("", CHANNELS), ("P", PATTERNS)][rng.index(2)];
                format!(
                    "{prefix}{}SUBSCRIBE {}",
                    ["", "", "UN"][rng.index(3)],
                    topics[rng.index(3)]
                )
            });
            let commands: Vec<String> = [hello].into_iter().chain(changes).collect();
            return Some(Plan { commands, gap: 200 * MILLISECOND, patience, listens: true });
        }
        let publish = |_| format!("PUBLISH {} #{}", CHANNELS[rng.index(3)], self.0.value());
        let [first, second]: [String; 2] = std::array::from_fn(publish);
        // Scripts that lock their keys in any order deadlock, and run again.
        let [one, other]: [String; 2] =
            std::array::from_fn(|_| format!("INCR published{}", rng.below(5)));
        Some(Plan::of(match rng.below(12) {
            0 => vec![format!("PUBSUB NUMSUB {}", CHANNELS[rng.index(3)])],
            1 => vec!["MULTI".into(), first, one, second, ["EXEC", "DISCARD"][rng.index(2)].into()],
            2 | 3 => vec![script(&format!("EVAL {SCRIPT}"), &[], &[first, one, other])],
            4..8 => vec![first, second],
            _ => vec![first],
        }))
    }
}

/// One topic of one client.
#[derive(Debug)]
struct Subscription {
    topic: String,
    /// The times between which the leader may know it, and those between which it must.
    possible: [u64; 2],
    certain: [u64; 2],
    heard: BTreeSet<String>,
}

impl Subscription {
    fn fits(&self, channel: &str) -> bool {
        self.topic.chars().zip(channel.chars()).all(|(own, other)| own == '?' || own == other)
    }
}

/// A message as its publisher knows it.
#[derive(Debug)]
struct Publication<'a> {
    channel: &'a str,
    unit: &'a Unit,
    /// The number of its exchange, and its rank among all messages, which is their order within an exchange.
    place: (usize, usize),
}

fn check(run: &Run<'_>) -> Result<Check, String> {
    let listens = |exchange: &&Exchange| {
        exchange.commands.iter().any(|(_, command)| name_of(command) == "HELLO")
    };
    let (listeners, publishers): (Vec<&Exchange>, Vec<&Exchange>) =
        run.exchanges.iter().partition(listens);
    let units: Vec<Vec<Unit>> = publishers.into_iter().map(units).collect::<Result<_, _>>()?;
    let mut published: BTreeMap<&str, Publication<'_>> = BTreeMap::new();
    for (exchange, units) in units.iter().enumerate() {
        for unit in units.iter().filter(|unit| unit.outcome != Outcome::Failed) {
            let messages = unit
                .commands
                .iter()
                .filter_map(|command| command.strip_prefix("PUBLISH ")?.split_once(' '));
            for (channel, payload) in messages {
                published.insert(
                    payload,
                    Publication { channel, unit, place: (exchange, published.len()) },
                );
            }
        }
    }
    let (mut subscriptions, mut orders): (Vec<Subscription>, Vec<Vec<String>>) = Default::default();
    for listener in listeners {
        orders.push(follow(run, listener, &published, &mut subscriptions)?);
    }
    check_order(run, &orders, &published)?;
    let calm = units.iter().flatten().filter(|unit| run.is_calm(unit.begin, unit.end + run.soon()));
    calm.clone().try_for_each(|unit| check_in_calm(run, unit, &subscriptions))?;
    let count: usize = orders.iter().map(Vec::len).sum();
    let text = format!("{count} deliveries; {} fault-free calls", calm.count());
    Ok(if count == 0 { Check::invalid(NAME, text) } else { Check::pass(NAME, text) })
}

/// Checks all that a listener has got, adds its subscriptions, and returns its messages in their order.
fn follow(
    run: &Run<'_>,
    listener: &Exchange,
    published: &BTreeMap<&str, Publication<'_>>,
    all: &mut Vec<Subscription>,
) -> Result<Vec<String>, String> {
    let left_at: u64 = listener.left_at.expect("a listener stays until it leaves");
    let new = |topic: &str, asked_at: u64, at: u64| Subscription {
        topic: topic.into(),
        possible: [asked_at, left_at + run.soon()],
        certain: [at, left_at],
        heard: BTreeSet::new(),
    };
    let (mut open, mut order): (BTreeMap<&str, Subscription>, Vec<String>) = Default::default();
    let mut changes = listener.commands[1..]
        .iter()
        .filter_map(|(at, command)| Some((*at, command.split_once(' ')?)));
    for (at, reply) in listener.replies.iter().skip(1) {
        let wrong = |mistake: &str| dated(*at, format!("{reply:?} {mistake}"));
        let told: Vec<String> = words(reply);
        if let [kind, .., channel, payload] = &told[..]
            && kind.ends_with("message")
        {
            let own = open.get_mut(told[1].as_str()).filter(|own| own.fits(channel));
            let own: &mut Subscription =
                own.ok_or_else(|| wrong("fits no subscription of its client"))?;
            if published.get(payload.as_str()).is_none_or(|message| message.channel != channel) {
                return Err(wrong("was not published"));
            } else if !own.heard.insert(payload.clone()) {
                return Err(wrong("was delivered twice"));
            }
            // A new leader does not know the messages of the old one, and gives one that is repeated a second place.
            if run.has_one_meta_leader(published[payload.as_str()].unit.begin, *at) {
                order.push(payload.clone());
            }
            continue;
        }
        let (asked_at, (name, topic)) =
            changes.next().ok_or_else(|| wrong("answers no command"))?;
        if !name.contains("UN") {
            open.entry(topic).or_insert_with(|| new(topic, asked_at, *at));
        } else if let Some(mut ended) = open.remove(topic) {
            (ended.certain[1], ended.possible[1]) = (asked_at, *at);
            all.push(ended);
        }
        if told != [name.to_lowercase(), topic.into(), open.len().to_string()] {
            return Err(wrong(&format!("does not confirm {name} {topic}")));
        }
    }
    // A change without a reply may have begun or ended a subscription.
    for (asked_at, (_, topic)) in changes {
        let own: &mut Subscription =
            open.entry(topic).or_insert_with(|| new(topic, asked_at, u64::MAX));
        own.certain[1] = own.certain[1].min(asked_at);
    }
    all.extend(open.into_values());
    order.dedup();
    Ok(order)
}

fn check_order(
    run: &Run<'_>,
    orders: &[Vec<String>],
    published: &BTreeMap<&str, Publication<'_>>,
) -> Result<(), String> {
    for (at, order) in orders.iter().enumerate() {
        for pair in order.windows(2) {
            let [first, second] = [0, 1].map(|at: usize| &published[pair[at].as_str()]);
            let is_earlier: bool = (matches!(second.unit.outcome, Outcome::Done(_))
                && second.unit.end < first.unit.begin)
                || (second.place.0 == first.place.0 && second.place < first.place);
            if is_earlier && run.is_calm(second.unit.begin, first.unit.end + run.soon()) {
                return Err(dated(first.unit.end, format!("{first:?} has overtaken {second:?}")));
            }
        }
        let ranks: BTreeMap<&String, usize> = order.iter().zip(0..).collect();
        for other in &orders[..at] {
            let common: Vec<&String> =
                other.iter().filter(|payload| ranks.contains_key(payload)).collect();
            if let Some(pair) = common.windows(2).find(|pair| ranks[pair[0]] > ranks[pair[1]]) {
                let at: u64 = published[pair[0].as_str()].unit.end;
                return Err(dated(at, format!("subscribers disagree on the order of {pair:?}")));
            }
        }
    }
    Ok(())
}

/// Checks that a unit has counted the listeners of its time, and that its messages have reached those who stayed.
fn check_in_calm(run: &Run<'_>, unit: &Unit, subscriptions: &[Subscription]) -> Result<(), String> {
    let replies: &[Reply] = match &unit.outcome {
        Outcome::Done(replies) => replies,
        Outcome::Lost => return Ok(()),
        _ if !run.is_given_up_early(unit) => return Ok(()),
        _ => return Err(dated(unit.end, format!("no fault explains {unit:?}"))),
    };
    let lasts =
        |own: &Subscription, until: u64| own.certain[0] < unit.begin && until < own.certain[1];
    for (command, reply) in unit.commands.iter().zip(replies) {
        let present = subscriptions
            .iter()
            .filter(|own| own.possible[0] <= unit.end && unit.begin <= own.possible[1]);
        let mut present: Vec<&Subscription> = present.collect();
        match command.split(' ').collect::<Vec<&str>>()[..] {
            ["PUBSUB", _, channel] => present.retain(|own| own.topic == channel),
            ["PUBLISH", channel, payload] => {
                present.retain(|own| own.fits(channel));
                // The way to a listener has no lock and no disk on it: an answer, a request, and its answer.
                let due_at: u64 = unit.end + 10 * run.scenario.network.latency.max;
                if let Some(own) =
                    present.iter().find(|own| lasts(own, due_at) && !own.heard.contains(payload))
                {
                    return Err(dated(
                        due_at,
                        format!(
                            "{payload} of {unit:?} did not reach a subscriber of {}",
                            own.topic
                        ),
                    ));
                }
            }
            _ => continue,
        }
        let right = present.iter().filter(|own| lasts(own, unit.end)).count()..=present.len();
        if !words(reply)
            .last()
            .and_then(|count| count.parse::<usize>().ok())
            .is_some_and(|count| right.contains(&count))
        {
            return Err(dated(unit.end, format!("{unit:?} had {right:?} listeners")));
        }
    }
    Ok(())
}
