//! The promises about commands, as [steps](Step) for the search and as bounds on times.
//!
//! A wait is judged by steps too: a command that has waited in vain must have had a moment at which each of its keys
//! was empty, and in calm one such moment in every short stretch of its wait.

use std::collections::BTreeMap;

use kv_gate::Reply;

use super::forms::{forgotten, only_reads};
use super::search::{Demand, Step, Verdict, search};
use super::{THEMES, has_batches, has_deadlocks, key_of};
use crate::engine::Check;
use crate::kv::checks::verdicts::dated;
use crate::kv::clients::workload::OUT_OF_BUDGET;
use crate::kv::workloads::redis::record::Run;
use crate::kv::workloads::redis::units::{Outcome, Unit, units};
use crate::kv::workloads::redis::{MILLISECOND, name_of, words};

const COMMANDS: &str = "redis-commands";
const BLOCKING: &str = "redis-blocking";
/// The least number of wake-ups whose median means something.
const WAKE_UPS_MIN: usize = 30;

/// The work on the keys of one round.
struct Round {
    number: u64,
    /// The units of each exchange, and the time at which its client left.
    exchanges: Vec<(Vec<Unit>, Option<u64>)>,
}

pub(super) fn judge(run: &Run<'_>) -> Vec<Check> {
    check(run).unwrap_or_else(|failed| vec![failed])
}

fn check(run: &Run<'_>) -> Result<Vec<Check>, Check> {
    let families: Vec<&str> =
        THEMES.iter().flatten().flat_map(|families| families.split(' ')).collect();
    if let Some(name) = forgotten(&families) {
        return Err(Check::fail(
            COMMANDS,
            format!("{name} needs a line in forms.txt, or an excuse in forms.rs"),
        ));
    }
    let mut rounds: BTreeMap<u64, Round> = BTreeMap::new();
    for exchange in run.exchanges {
        let units: Vec<Unit> = units(exchange).map_err(|mistake| Check::fail(COMMANDS, mistake))?;
        let key = units.iter().flat_map(words_of).find_map(key_of);
        if let Some((round, _)) = key {
            rounds
                .entry(round)
                .or_insert_with(|| Round { number: round, exchanges: Vec::new() })
                .exchanges
                .push((units, exchange.left_at));
        }
    }
    let (mut ordered_count, mut empty_count): (usize, usize) = (0, 0);
    for (number, round) in &rounds {
        let (steps, empties): (Vec<Step>, Vec<Step>) = (round.steps(run)?, round.empties(run)?);
        empty_count += empties.len();
        match search(run, *number, &[steps.clone(), empties].concat()) {
            Verdict::Ordered => ordered_count += 1,
            Verdict::OutOfBudget => {}
            Verdict::Stuck(wait) => {
                return Err(match search(run, *number, &steps) {
                    Verdict::Stuck(step) => Check::fail(COMMANDS, step),
                    Verdict::Ordered | Verdict::OutOfBudget => Check::fail(BLOCKING, wait),
                });
            }
        }
    }
    let commands: Check = match ordered_count * 4 >= rounds.len() * 3 {
        true => Check::pass(
            COMMANDS,
            format!("one order explains {ordered_count} of {} rounds", rounds.len()),
        ),
        false => Check::invalid(COMMANDS, OUT_OF_BUDGET),
    };
    // The ticks of leaders would make up for a lost wake-up within the bound on single waits.
    let delays: Vec<u64> = rounds.values().flat_map(|round| round.wake_up_delays(run)).collect();
    let transactions =
        rounds.values().flat_map(Round::units).filter(|unit| !unit.is_alone && !is_read(unit));
    let usual_ms: u64 =
        median(transactions.map(|unit| unit.end - unit.begin).collect()) / MILLISECOND;
    let (count, delay_ms): (usize, u64) = (delays.len(), median(delays) / MILLISECOND);
    let text = format!(
        "keys were empty at {empty_count} points during waits; {count} fault-free wake-ups took a median of \
         {delay_ms} ms, transactions {usual_ms} ms"
    );
    let is_slow: bool = count >= WAKE_UPS_MIN && delay_ms > usual_ms;
    Ok(vec![
        commands,
        if is_slow { Check::fail(BLOCKING, text) } else { Check::pass(BLOCKING, text) },
    ])
}

fn median(mut times: Vec<u64>) -> u64 {
    times.sort_unstable();
    times.get(times.len() / 2).copied().unwrap_or(0)
}

fn words_of(unit: &Unit) -> impl Iterator<Item = &str> {
    unit.commands.iter().flat_map(|command| command.split(' '))
}

fn keys_of(unit: &Unit) -> u8 {
    words_of(unit)
        .filter_map(key_of)
        .fold(0, |keys, (_, place)| keys | place.map_or(u8::MAX, |place| 1 << place))
}

fn is_read(unit: &Unit) -> bool {
    unit.commands.iter().all(|command| only_reads(command) || name_of(command) == "WATCH")
}

/// Returns true if a unit may leave one of its keys with an expiry.
fn gives_lifetime(unit: &Unit) -> bool {
    let signs: [&str; 8] =
        ["PX", "EXPIRE", "PEXPIRE", "SETEX", "PSETEX", "RENAME", "RENAMENX", "COPY"];
    words_of(unit).any(|word| signs.contains(&word))
}

/// The time limit of a unit that may wait.
fn limit_of(unit: &Unit) -> Option<u64> {
    let words: Vec<&str> = words_of(unit).filter(|_| unit.is_alone).collect();
    let (number, unit_ms): (&str, f64) = match words[..] {
        [_, "BLOCK", millis, ..] => (millis, 1.0),
        ["BLMPOP" | "BZMPOP", seconds, ..]
        | ["BLPOP" | "BRPOP" | "BLMOVE" | "BRPOPLPUSH" | "BZPOPMIN" | "BZPOPMAX", .., seconds] => {
            (seconds, 1e3)
        }
        _ => return None,
    };
    let millis = (number.parse::<f64>().ok()? * unit_ms) as u64;
    Some(if millis == 0 { u64::MAX } else { millis * MILLISECOND })
}

fn has_waited_in_vain(unit: &Unit) -> bool {
    limit_of(unit).is_some() && unit.outcome == Outcome::Done(vec![Reply::NullArray])
}

impl Round {
    fn is_calm(&self, run: &Run<'_>, begin: u64, end: u64) -> bool {
        !has_deadlocks(self.number) && !has_batches(self.number) && run.is_calm(begin, end)
    }

    fn units(&self) -> impl Iterator<Item = &Unit> {
        self.exchanges.iter().flat_map(|(units, _)| units)
    }

    /// The steps of all units that have had an effect or a result, or may have.
    fn steps(&self, run: &Run<'_>) -> Result<Vec<Step>, Check> {
        let mut steps: Vec<Step> = Vec::new();
        for (units, left_at) in &self.exchanges {
            // The gate cannot tell an abort for an expired key from one for a missing leader, and after either gives
            // up the commands of a client that has left.
            let may_be_given_up: bool = left_at.is_some()
                && self.units().any(|other| {
                    gives_lifetime(other)
                        && units.iter().any(|own| keys_of(own) & keys_of(other) != 0)
                });
            // The steps of the units that have certainly taken effect.
            let mut places: BTreeMap<usize, usize> = BTreeMap::new();
            for (at, unit) in units.iter().enumerate() {
                let (may_wait, soon) =
                    (limit_of(unit).is_some(), unit.end + run.soon() * units.len() as u64);
                let is_calm = || self.is_calm(run, unit.begin, soon);
                let (demand, end): (Demand, u64) = match &unit.outcome {
                    Outcome::Failed | Outcome::Unknown
                        if !may_be_given_up && (is_calm() || run.is_given_up_early(unit)) =>
                    {
                        return Err(Check::fail(
                            COMMANDS,
                            dated(unit.end, format!("no fault explains {unit:?}")),
                        ));
                    }
                    Outcome::Refused
                        if !unit
                            .watches
                            .iter()
                            .any(|watch| self.may_change(&units[*watch], unit)) =>
                    {
                        return Err(Check::fail(
                            COMMANDS,
                            dated(unit.end, format!("no write explains {unit:?}")),
                        ));
                    }
                    Outcome::Failed | Outcome::Refused => continue,
                    Outcome::Done(_) if has_waited_in_vain(unit) => continue,
                    Outcome::Done(replies) => (Demand::Replies(replies.clone()), unit.end),
                    Outcome::Unknown | Outcome::Lost if is_read(unit) => continue,
                    // All commands that have arrived run, but the wait of a client ends when it leaves.
                    Outcome::Lost
                        if is_calm()
                            && !may_wait
                            && !may_be_given_up
                            && unit.watches.is_empty() =>
                    {
                        (Demand::Effect, soon)
                    }
                    Outcome::Lost if is_calm() => (Demand::Doubt, soon),
                    Outcome::Unknown | Outcome::Lost => (Demand::Doubt, u64::MAX),
                };
                // The store forgets in time that a missing key has been there meanwhile.
                let is_recent = |watch: &usize| {
                    run.clock_ms(end) - run.clock_ms(steps[*watch].begin)
                        < run.scenario.cluster.retention / MILLISECOND
                };
                let watches: Vec<usize> = unit
                    .watches
                    .iter()
                    .filter_map(|watch| places.get(watch).copied())
                    .filter(is_recent)
                    .collect();
                let keys: u8 =
                    watches.iter().fold(keys_of(unit), |keys, watch| keys | steps[*watch].keys);
                let after: Option<usize> = places.values().next_back().copied();
                places.extend((demand != Demand::Doubt).then_some((at, steps.len())));
                let (ways, demand, is_read) = match name_of(&unit.commands[0]) {
                    "WATCH" => (vec![Vec::new()], Demand::Effect, false),
                    _ if may_wait => (self.ways(run, unit), demand, is_read(unit)),
                    _ => (vec![unit.commands.clone()], demand, is_read(unit)),
                };
                steps.push(Step {
                    ways,
                    demand,
                    begin: unit.begin,
                    end,
                    keys,
                    is_read,
                    after,
                    watches,
                });
            }
        }
        Ok(steps)
    }

    /// Returns true if a key of `watch` may have been written, or have expired, before the end of `exec`.
    fn may_change(&self, watch: &Unit, exec: &Unit) -> bool {
        let mut others = self.units().filter(|other| !is_read(other) && other.begin <= exec.end);
        others.any(|other| {
            let is_over: bool = match other.outcome {
                Outcome::Failed | Outcome::Refused => return false,
                Outcome::Done(_) => other.end < watch.begin,
                Outcome::Unknown | Outcome::Lost => false,
            };
            keys_of(other) & keys_of(watch) != 0 && (!is_over || gives_lifetime(other))
        })
    }

    /// The commands for one of which a blocking command stands.
    fn ways(&self, run: &Run<'_>, unit: &Unit) -> Vec<Vec<String>> {
        let (command, words): (&String, Vec<&str>) = (&unit.commands[0], words_of(unit).collect());
        let ways: Vec<String> = match &words[..] {
            // A client is served from the key that wakes it first.
            [name @ ("BLPOP" | "BRPOP" | "BZPOPMIN" | "BZPOPMAX"), keys @ .., _] => {
                keys.iter().map(|key| format!("{name} {key} 0")).collect()
            }
            [name @ ("BLMPOP" | "BZMPOP"), _, _, one, other, rest @ ..] => {
                [one, other].map(|key| format!("{name} 0 1 {key} {}", rest.join(" "))).into()
            }
            // The last id soon after the arrival. Where clients wait, ids count the entries that were added.
            ["XREAD", .., key, "$"] => {
                let (soon, add) = (unit.begin + run.soon(), format!("XADD {key}"));
                let until: u64 =
                    if self.is_calm(run, unit.begin, soon) { soon.min(unit.end) } else { unit.end };
                let (mut least, mut most): (usize, usize) = (0, 0);
                for other in self.units().filter(|other| {
                    other.begin <= until
                        && !matches!(other.outcome, Outcome::Refused | Outcome::Failed)
                }) {
                    let count: usize =
                        other.commands.iter().filter(|command| command.starts_with(&add)).count();
                    let is_before: bool =
                        other.end < unit.begin && matches!(other.outcome, Outcome::Done(_));
                    (least, most) = (least + count * usize::from(is_before), most + count);
                }
                (least..=most).map(|count| command.replace('$', &format!("0-{count}"))).collect()
            }
            _ => vec![command.clone()],
        };
        ways.into_iter().map(|way| vec![way]).collect()
    }

    /// The moments at which the keys of waiting clients must have been empty.
    fn empties(&self, run: &Run<'_>) -> Result<Vec<Step>, Check> {
        let (mut steps, soon): (Vec<Step>, u64) = (Vec::new(), run.soon());
        for (units, left_at) in &self.exchanges {
            // A blocking command has an exchange of its own, so its time counts from its arrival.
            let unit: &Unit = &units[0];
            let Some(limit) = limit_of(unit) else { continue };
            let due_at: u64 = unit.begin.saturating_add(limit).min(left_at.unwrap_or(u64::MAX));
            let is_late: bool =
                unit.end.saturating_sub(due_at) > 2 * soon && self.is_calm(run, due_at, unit.end);
            if is_late || (has_waited_in_vain(unit) && unit.end < due_at) {
                return Err(Check::fail(
                    BLOCKING,
                    dated(unit.end, format!("{unit:?} had to end at {due_at} ns")),
                ));
            }
            let stretches = (unit.begin..unit.end.saturating_sub(soon)).step_by(soon as usize / 2);
            let calm = stretches
                .map(|begin| (begin, begin + soon))
                .filter(|(begin, end)| self.is_calm(run, *begin, *end));
            let whole =
                (has_waited_in_vain(unit) && left_at.is_none()).then_some((unit.begin, unit.end));
            let mut ways: Vec<Vec<String>> = self.ways(run, unit);
            // Of the ids for which `$` may stand, the last one leaves the least to read.
            if unit.commands[0].ends_with('$') {
                ways.drain(..ways.len() - 1);
            }
            for (begin, end) in calm.chain(whole) {
                steps.extend(ways.iter().map(|way| Step {
                    ways: vec![way.clone()],
                    demand: Demand::Empty,
                    begin,
                    end,
                    keys: keys_of(unit),
                    is_read: true,
                    after: None,
                    watches: Vec::new(),
                }));
            }
        }
        Ok(steps)
    }

    /// The times in calm from the reply to a write until a client that waited before it has its unique element.
    fn wake_up_delays(&self, run: &Run<'_>) -> Vec<u64> {
        let delay = |unit: &Unit| {
            let Outcome::Done(replies) = &unit.outcome else { return None };
            let element: String =
                words(&replies[0]).into_iter().find(|word| word.starts_with('#'))?;
            let write: &Unit =
                self.units().find(|other| words_of(other).any(|word| word == element))?;
            (unit.begin < write.begin && self.is_calm(run, write.begin, unit.end))
                .then(|| unit.end.saturating_sub(write.end))
        };
        self.units().filter(|unit| limit_of(unit).is_some()).filter_map(delay).collect()
    }
}
