//! All commands on keys: alone, in pipelines, in `MULTI`, under `WATCH`, in scripts and functions, and blocking.
//!
//! Time is divided into *rounds*. Each has a few keys of its own and a theme, so that commands meet often and fit the
//! types of their keys, and so that an order can be searched for each round alone.
//!
//! [`forms`] draws the commands, [`judge`] turns them into steps, and [`search`] looks for an order of those in which
//! the [`mod@reference`] gives the same replies.

mod forms;
mod judge;
mod reference;
mod search;

use std::fmt::Display;

use kv_gate::Reply;

use super::connections::{Connections, Exchange, Plan, Planner};
use super::record::Record;
use super::units::{SCRIPT, script};
use super::{MILLISECOND, spawn, words};
use crate::engine::{Boot, Draw, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};

/// The keys of a round, and its length.
const KEY_COUNT: usize = 4;
const ROUND: u64 = 1_000 * MILLISECOND;
/// The connections of a gate that never wait. The others only send blocking commands.
const WORKER_COUNT: usize = 2;

/// The families of forms of the rounds in turn: for workers, and for clients that wait. A repetition is a weight.
const THEMES: [[&str; 2]; 11] = [
    ["set strings strings strings keys", ""],
    ["push push push lists keys", "list-waits"],
    ["sets sets sets keys", ""],
    ["push lists lists lists keys", ""],
    ["score score score sorted keys", "sorted-waits"],
    ["hashes hashes keys", ""],
    ["entries entries entries streams streams streams streams keys", ""],
    ["push", "list-waits"],
    ["score sorted sorted sorted keys", ""],
    ["entries", "stream-waits"],
    [
        "set strings hashes push lists sets score sorted entries keys keys keys keys",
        "list-waits sorted-waits",
    ],
];

/// Returns true if transactions of a round also lock keys that they have not named, and so out of order. Its deadlocks
/// make commands run again, and can hold them up until their time is over.
fn has_deadlocks(round: u64) -> bool {
    round.is_multiple_of(4)
}

/// Returns true if a round has `MSET` and runs of `SET`s. These lock on all shards at once, and so deadlock at times.
fn has_batches(round: u64) -> bool {
    THEMES[round as usize % THEMES.len()][0].starts_with("set ")
}

fn key_name(round: u64, place: impl Display) -> String {
    format!("round{round}:{place}")
}

/// The round of a word that is a key, and its place there; a pattern has no place.
fn key_of(word: &str) -> Option<(u64, Option<usize>)> {
    let (round, place) = word.strip_prefix("round")?.split_once(':')?;
    Some((round.parse().ok()?, place.parse().ok()))
}

/// The workload `redis-commands`.
#[derive(Debug)]
pub(in crate::kv::workloads) struct Commands;

impl Workload for Commands {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], ..WorkloadKind::new("redis-commands", 1) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        spawn(scenario, &boot, |_, share| {
            Connections::new(Mixer { share, digest: None }, boot.seed)
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Record::boxed(judge::judge)
    }
}

#[derive(Debug)]
struct Mixer {
    share: Share,
    /// The digest of the script, once it and the functions are loaded. Later lives of the gate must find them.
    digest: Option<String>,
}

impl Mixer {
    /// The command that runs others as a script or function.
    fn scripted(&self, round: u64, commands: &[String], rng: &mut Rng) -> String {
        let suffix: &str =
            if commands.iter().all(|command| forms::only_reads(command)) { "_RO" } else { "" };
        let head: String = match (&self.digest, rng.below(3)) {
            (Some(digest), 0) => format!("EVALSHA{suffix} {digest}"),
            (Some(_), 1) => format!("FCALL{suffix} run{suffix}"),
            _ => format!("EVAL{suffix} {SCRIPT}"),
        };
        let is_declared = |key: &String| {
            commands.iter().any(|command| command.contains(key))
                && (!has_deadlocks(round) || rng.below(3) > 0)
        };
        let keys: Vec<String> =
            (0..KEY_COUNT).map(|place| key_name(round, place)).filter(is_declared).collect();
        script(&head, &keys, commands)
    }
}

impl Planner for Mixer {
    const CONNECTION_COUNT: usize = WORKER_COUNT + 3;

    fn plan(&mut self, now: u64, connection: usize, rng: &mut Rng) -> Option<Plan> {
        if connection == WORKER_COUNT && self.digest.is_none() {
            let library = format!(
                "#!lua\tname=all\nlocal\tfunction\trun(KEYS,ARGV){SCRIPT};end;redis.register_function('run',run);\
                 redis.register_function{{function_name='run_RO',callback=run,flags={{'no-writes'}}}}"
            );
            return Some(Plan::of(vec![
                format!("SCRIPT LOAD {SCRIPT};"),
                format!("FUNCTION LOAD REPLACE {library}"),
            ]));
        }
        // A return to an earlier round shows whether its writes have lasted, and wakes those who still wait there.
        let round: u64 =
            (now / ROUND).saturating_sub(if rng.below(5) == 0 { rng.between(1, 6) } else { 0 });
        let [families, waits] = THEMES[round as usize % THEMES.len()];
        let mut draw = |families: &str, count: u64, rng: &mut Rng| -> Vec<String> {
            (0..count).map(|_| forms::draw(families, round, &mut self.share, rng)).collect()
        };
        if connection >= WORKER_COUNT {
            let patience: Option<u64> = Some(rng.exponential(4 * ROUND));
            return (!waits.is_empty()).then(|| Plan { patience, ..Plan::of(draw(waits, 1, rng)) });
        }
        let (shape, count): (u64, u64) = (rng.below(20), rng.between(2, 3));
        let mut commands: Vec<String> = match (shape, rng.below(4)) {
            (0..10, _) => draw(families, 1, rng),
            // Reads share a snapshot, `SET`s share a batch, and a blocking command in a transaction does not wait.
            (_, 0) => draw(families, 8, rng)
                .into_iter()
                .filter(|command| forms::only_reads(command))
                .collect(),
            (10..13, 1 | 2) if has_batches(round) => draw("set", count, rng),
            (13.., 1) if !waits.is_empty() => {
                [draw(families, 1, rng), draw(waits, 1, rng)].concat()
            }
            _ => draw(families, count, rng),
        };
        commands.retain(|command| shape < 13 || has_deadlocks(round) || !command.contains(":*"));
        commands.first()?;
        match shape {
            0..13 => {}
            13..16 => commands = vec![self.scripted(round, &commands, rng)],
            _ => {
                let mut before: Vec<String> = Vec::new();
                for _ in 0..rng.below(3) {
                    before.push(format!("WATCH {}", key_name(round, rng.index(KEY_COUNT))));
                    before.extend(draw(families, rng.below(2), rng));
                }
                before.extend((rng.below(10) == 0).then(|| "UNWATCH".into()));
                commands.extend((rng.below(20) == 0).then(|| "NONSENSE".into()));
                let last: &str = if rng.below(20) == 0 { "DISCARD" } else { "EXEC" };
                commands = [before, vec!["MULTI".into()], commands, vec![last.into()]].concat();
            }
        }
        Some(Plan::of(commands))
    }

    fn on_end(&mut self, exchange: &Exchange) {
        if let [(_, digest @ Reply::Bulk(_)), (_, Reply::Bulk(_))] = &exchange.replies[..]
            && exchange.commands[0].1.starts_with("SCRIPT")
        {
            self.digest = words(digest).pop();
        }
    }
}
