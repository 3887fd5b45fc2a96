//! The workload `redis-expiry`: commands on values of which one expires every millisecond.
//!
//! A round creates its values together with a *clock*: a hash whose fields expire at the same times. The length of the
//! clock tells any reader how many of the values would still exist. A second connection keeps reading it, together with
//! a marker key that the round deletes. So the count of a `DEL` is bounded by the snapshots before and after it.

use std::collections::VecDeque;

use kv_gate::{ClientId, Reply};

use super::{MILLISECOND, Miss, Port, Program, checked, spawn, words};
use crate::engine::{Boot, Completion, Draw as _, Outbox, Rng, Violation};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::tasks::{Event, Proof, Recorder};
use crate::kv::clients::workload::{History, Workload};
use crate::kv::note::Note;
use crate::scenario::{Scenario, WorkloadKind};

const NAME: &str = "redis-expiry";
/// The mean pause between two rounds.
const PAUSE: u64 = 400 * MILLISECOND;
/// The values of a round. The first expires after one millisecond, the second after two, and so on.
const VALUE_COUNT: usize = 100;
/// With fields of this size, a hash is too large for a draft, so time passes while it is read.
const LARGE_FIELD_BYTES: usize = 12 * 1024;

#[derive(Debug)]
pub(in crate::kv::workloads) struct Expiry;

impl Workload for Expiry {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], ..WorkloadKind::new(NAME, 1) }
    }

    fn check(&self, scenario: &Scenario) -> Result<(), String> {
        if scenario.beside.is_empty() {
            return Ok(());
        }
        Err(format!("`{NAME}` flushes databases, so it must run alone"))
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        spawn(scenario, &boot, |port, share| Rounds {
            rng: Rng::fork(boot.seed, "operations", 0),
            kinds: KINDS
                .iter()
                .cycle()
                .skip(share.client as usize)
                .take(KINDS.len())
                .copied()
                .collect(),
            share,
            actor: Connection { id: port.open(), awaited_count: 0 },
            reader: Connection { id: port.open(), awaited_count: 0 },
            round: None,
            due_at: 0,
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        use Proof::{
            Copy, Delete, DeleteInMulti, DeleteInScript, Expiry, Flush, Overwrite, OwnCommit,
        };
        Recorder::of(&[(
            NAME,
            &[Delete, DeleteInMulti, DeleteInScript, Flush, Copy, Overwrite, Expiry, OwnCommit],
        )])
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Delete,
    DeleteInMulti,
    DeleteInScript,
    Flush,
    Copy,
    Overwrite,
    Watch,
}

/// `WATCH` is cheap, and needs more rounds to meet both of its outcomes.
const KINDS: [Kind; 11] = {
    use Kind::{Copy, Delete, DeleteInMulti, DeleteInScript, Flush, Overwrite, Watch};
    [
        Delete,
        Watch,
        DeleteInMulti,
        Watch,
        DeleteInScript,
        Watch,
        Flush,
        Watch,
        Copy,
        Watch,
        Overwrite,
    ]
};

/// Commands that are sent together, of which only the last reply matters.
type Step = Vec<String>;

fn multi(commands: impl IntoIterator<Item = String>) -> Step {
    ["MULTI".into()].into_iter().chain(commands).chain(["EXEC".into()]).collect()
}

/// The commands that create a hash whose fields expire one by one.
fn expiring_hash(key: &str, value: &str) -> Vec<String> {
    let fields: Vec<String> = (1..=VALUE_COUNT).map(|ms| format!("f{ms} {value}")).collect();
    let expiries = (1..=VALUE_COUNT).map(|ms| format!("HPEXPIRE {key} {ms} FIELDS 1 f{ms}"));
    [format!("HSET {key} {}", fields.join(" "))].into_iter().chain(expiries).collect()
}

/// The commands that create keys which expire one by one: strings, and hashes that end with their only field.
fn expiring_keys(keys: &[String]) -> Vec<String> {
    let create = |(key, ms): (&String, usize)| match ms % 2 {
        0 => vec![format!("SET {key} v PX {ms}")],
        _ => vec![format!("HSET {key} f v"), format!("HPEXPIRE {key} {ms} FIELDS 1 f")],
    };
    keys.iter().zip(1..).flat_map(create).collect()
}

#[derive(Debug)]
struct Round {
    kind: Kind,
    /// The steps that have not been sent. The first one selects a database, and the second one creates the values.
    steps: VecDeque<Step>,
    /// The numbers in the reply to each step.
    results: Vec<Vec<i64>>,
    /// Reads the length of the clock, and whether the marker exists.
    sample: Step,
    samples: Vec<Vec<i64>>,
}

impl Round {
    fn new(kind: Kind, share: &mut Share, rng: &mut Rng) -> Self {
        let prefix: String = format!("x{}_", share.value());
        let [clock, marker, source, target] =
            ["clock", "marker", "source", "target"].map(|name| format!("{prefix}{name}"));
        let keys: Vec<String> =
            (0..VALUE_COUNT).map(|number| format!("{prefix}{number}")).collect();
        let all: String = format!("{marker} {}", keys.join(" "));
        let sample: Step = multi([format!("HLEN {clock}"), format!("EXISTS {marker}")]);
        let values = [expiring_keys(&keys), vec![format!("SET {marker} v")]].concat();
        let select = |database: u64| vec![format!("SELECT {database}")];
        let load = |values: Vec<String>| multi([values, expiring_hash(&clock, "v")].concat());
        let delete = |step: Step| vec![select(0), load(values.clone()), step, sample.clone()];
        let steps: Vec<Step> = match kind {
            Kind::Delete => delete(vec![format!("DEL {all}")]),
            Kind::DeleteInMulti => delete(multi(["PING".into(), format!("UNLINK {all}")])),
            Kind::DeleteInScript => {
                let script = "return\ttostring(redis.call('DEL',unpack(KEYS)))";
                delete(vec![format!("EVAL {script} {} {all}", VALUE_COUNT + 1)])
            }
            Kind::Flush => {
                let database: u64 = 1 + share.client % 15;
                vec![
                    select(database),
                    // The clock must survive.
                    load([values, select(0)].concat()),
                    select(database),
                    multi(["FLUSHDB".into()]),
                    // The clock comes first, because it would run out while so many keys are read.
                    select(0),
                    sample.clone(),
                    select(database),
                    vec![format!("EXISTS {all}")],
                ]
            }
            Kind::Copy => {
                let value: String =
                    "v".repeat(if rng.chance(200_000) { LARGE_FIELD_BYTES } else { 1 });
                let permanent = vec![format!("HSET {source} permanent v")];
                vec![
                    select(0),
                    load([expiring_hash(&source, &value), permanent].concat()),
                    vec![format!("{} {source} {target}", ["RENAME", "COPY"][rng.index(2)])],
                    multi([format!("HLEN {clock}"), format!("HLEN {target}")]),
                ]
            }
            Kind::Overwrite => {
                let refresh =
                    |key: &String| [format!("SETEX {key} 60 new"), format!("EXPIRE {key} 30")];
                vec![
                    select(0),
                    load(values),
                    multi(keys.iter().flat_map(refresh)),
                    multi([format!("HLEN {clock}"), format!("EXISTS {}", keys.join(" "))]),
                ]
            }
            Kind::Watch => {
                let expire = format!("HPEXPIRE {source} {} FIELDS 1 owner", 1 + rng.below(60));
                vec![
                    select(0),
                    multi([format!("HSET {source} owner v other v"), expire]),
                    vec![format!("WATCH {source}")],
                    vec![format!("HLEN {source}")],
                    multi([format!("HLEN {source}"), format!("SET {marker} v")]),
                ]
            }
        };
        Self { kind, steps: steps.into(), results: Vec::new(), sample, samples: Vec::new() }
    }

    /// Returns whether the values are known to exist, and to be deleted by the current step.
    fn is_deleting(&self) -> bool {
        let deletes =
            matches!(self.kind, Kind::Delete | Kind::DeleteInMulti | Kind::DeleteInScript);
        deletes && self.results.len() == 2
    }

    /// What a complete round has shown, or its mistake. A command that aborts at every expiry commits only after the
    /// clock has run out, which shows nothing.
    fn judge(&self) -> Result<Option<Proof>, String> {
        let results: Vec<&[i64]> = self.results[2..].iter().map(Vec::as_slice).collect();
        match (self.kind, &results[..]) {
            (Kind::Flush, [_, _, _, [clock, _], _, [0]]) => {
                Ok((*clock > 0).then_some(Proof::Flush))
            }
            (Kind::Copy, [_, [clock, copied]]) if *copied == clock + 1 => {
                Ok((*clock > 0).then_some(Proof::Copy))
            }
            (Kind::Overwrite, [_, [clock, count]]) if *count == VALUE_COUNT as i64 => {
                Ok((*clock > 0).then_some(Proof::Overwrite))
            }
            (Kind::Watch, [_, _, []]) => Ok(Some(Proof::Expiry)),
            (Kind::Watch, [_, before, inside]) if before == inside => Ok(Some(Proof::OwnCommit)),
            (Kind::DeleteInScript, [[count], last @ [_, 0]]) => {
                self.check_count(*count, last).map(|()| Some(Proof::DeleteInScript))
            }
            (Kind::Delete | Kind::DeleteInMulti, [[count], last @ [clock, 0]]) => {
                self.check_count(*count, last)?;
                let proof =
                    if self.kind == Kind::Delete { Proof::Delete } else { Proof::DeleteInMulti };
                Ok((*clock > 0).then_some(proof))
            }
            (kind, _) => Err(format!("the steps of {kind:?} returned {results:?}")),
        }
    }

    fn check_count(&self, count: i64, last: &[i64]) -> Result<(), String> {
        // The count includes the marker.
        let expiring: i64 = count - 1;
        for sample in self.samples.iter().map(Vec::as_slice).chain([last]) {
            match *sample {
                [clock, 1] if clock >= expiring => {}
                [clock, 0] if clock <= expiring => {}
                _ => {
                    return Err(format!(
                        "{:?} counted {expiring} expiring keys, but a snapshot has [keys, marker] = {sample:?}",
                        self.kind
                    ));
                }
            }
        }
        Ok(())
    }
}

#[derive(Debug)]
struct Connection {
    id: ClientId,
    awaited_count: usize,
}

impl Connection {
    fn send(&mut self, port: &mut Port, step: &Step) {
        let split =
            |command: &String| command.split(' ').map(|word| word.replace('\t', " ")).collect();
        port.send(self.id, &step.iter().map(split).collect::<Vec<Vec<String>>>());
        self.awaited_count = step.len();
    }

    /// The numbers in the last reply of a step, once it has arrived; an error if any command has failed.
    fn receive(&mut self, port: &mut Port) -> Option<Result<Vec<i64>, Completion>> {
        if self.awaited_count == 0 {
            return None;
        }
        let replies: Vec<Reply> = port.take(self.id, self.awaited_count)?;
        self.awaited_count = 0;
        let last: &Reply = replies.last()?;
        let inner: &[Reply] = if let Reply::Array(inner) = last { inner } else { &[] };
        Some(match replies.iter().chain(inner).try_for_each(|reply| checked(reply).map(drop)) {
            Ok(()) => Ok(words(last).iter().filter_map(|word| word.parse().ok()).collect()),
            Err(Miss::Failed(_)) => Err(Completion::Failed),
            Err(Miss::Unknown) => Err(Completion::Unknown),
        })
    }
}

#[derive(Debug)]
struct Rounds {
    rng: Rng,
    share: Share,
    /// The kinds of the next rounds. They take turns, so that a short run has all of them.
    kinds: VecDeque<Kind>,
    actor: Connection,
    reader: Connection,
    round: Option<Round>,
    due_at: u64,
}

impl Rounds {
    /// Takes the replies of the current round and sends its next steps. Returns its outcome once it has ended.
    fn advance(&mut self, port: &mut Port) -> Option<Completion> {
        let round: &mut Round = self.round.as_mut()?;
        round.samples.extend(self.reader.receive(port).and_then(Result::ok));
        match self.actor.receive(port) {
            Some(Ok(numbers)) => round.results.push(numbers),
            Some(Err(completion)) => return Some(completion),
            None => {}
        }
        if round.is_deleting() && self.reader.awaited_count == 0 {
            self.reader.send(port, &round.sample);
        }
        if self.actor.awaited_count == 0 {
            match round.steps.pop_front() {
                Some(step) => self.actor.send(port, &step),
                None if self.reader.awaited_count == 0 => return Some(Completion::Ok),
                None => {}
            }
        }
        None
    }
}

impl Program for Rounds {
    fn step(&mut self, now: u64, port: &mut Port, goes_on: bool, out: &mut Outbox<Note>) {
        if self.round.is_none()
            && goes_on
            && port.begin_operation(0, &mut self.due_at, &mut self.rng, out)
        {
            self.kinds.rotate_left(1);
            self.round = Some(Round::new(self.kinds[0], &mut self.share, &mut self.rng));
        }
        let Some(completion) = self.advance(port) else { return };
        let round: Round = self.round.take().expect("it has just ended");
        self.due_at = now + self.rng.around(PAUSE);
        port.has_moved = true;
        for _ in round.results.iter().chain(&round.samples) {
            out.note(Note::Client(Box::new(Event::Ended(Completion::Ok))));
        }
        if completion != Completion::Ok {
            out.note(Note::Client(Box::new(Event::Ended(completion))));
            // New connections have no outstanding replies and no watched keys.
            for connection in [&mut self.actor, &mut self.reader] {
                port.leave(connection.id, true);
                *connection = Connection { id: port.open(), awaited_count: 0 };
            }
            return;
        }
        match round.judge() {
            Ok(Some(proof)) => out.note(Note::Client(Box::new(Event::Held(proof)))),
            Ok(None) => {}
            Err(detail) => out.note(Note::Client(Box::new(Violation { check: NAME, detail }))),
        }
    }

    fn due_at(&self) -> Option<u64> {
        self.round.is_none().then_some(self.due_at)
    }

    fn is_idle(&self) -> bool {
        self.round.is_none()
    }
}
