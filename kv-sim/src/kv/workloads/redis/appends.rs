//! Strings, lists and hashes that only grow, by commands alone, in pipelines, in `MULTI`, under `WATCH` and in
//! scripts. Each key stands for a list of unique numbers, so kv-check finds the order of all transactions.

use std::any::Any;
use std::fmt::Write as _;

use kv_check::Workload as Model;
use kv_gate::{ClientId, Reply};
use kv_types::op::Key;

use super::{Miss, Port, Program, checked, spawn, words};
use crate::engine::{Boot, Check, Draw, Operations, Outbox, ProcessId, Rng};
use crate::kv::checks::timeline::Timeline;
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::history_file::Checkable;
use crate::kv::clients::txn::isolation;
use crate::kv::clients::workload::{History, Workload, crashing};
use crate::kv::note::Note;
use crate::scenario::{Scenario, WorkloadKind};

/// The clients from this one on only read, in scripts. No write that hangs tells them of a new leader.
const FIRST_READER: u16 = 8;
/// The mean pause of a connection between two exchanges.
const PAUSE: u64 = 150_000_000;
/// The time after which other keys are used, so that values stay short.
const GENERATION: u64 = 8_000_000_000;
/// The fields of a hash are the positions of its elements.
const HASH_APPEND: &str =
    "return redis.call('HSET', KEYS[1], redis.call('HLEN', KEYS[1]), ARGV[1])";

/// The workloads that append.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::kv::workloads) enum Appends {
    /// `redis`.
    Few,
    /// `redis-crowds`: so many pipelines come together that a gate waits for their return.
    Crowds,
}

impl Workload for Appends {
    fn kind(&self) -> WorkloadKind {
        let name: &str = if *self == Self::Crowds { "redis-crowds" } else { "redis" };
        crashing(name, 18)
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let is_crowd: bool = *self == Self::Crowds;
        let connection_count: usize = if is_crowd { 12 } else { 3 };
        spawn(scenario, &boot, |port, share| {
            let connections = (0..connection_count).map(|index| connect(port, index)).collect();
            let rng = Rng::fork(boot.seed, "operations", 0);
            let only_reads: bool = matches!(boot.process, ProcessId::Client(FIRST_READER..));
            Appender {
                connections,
                planner: Planner {
                    rng,
                    share,
                    key_count: scenario.workload.keys,
                    only_reads,
                    is_crowd,
                    wave_at: None,
                },
            }
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Box::<Appended>::default()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shape {
    String,
    List,
    Hash,
}

/// A read of a key, or an append to it.
#[derive(Clone, Debug)]
struct Step {
    shape: Shape,
    key: String,
    element: Option<u64>,
    /// The elements that a read has found.
    found: Option<Vec<String>>,
}

fn command(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

impl Step {
    fn command(&self) -> Vec<String> {
        let (key, element) = (self.key.as_str(), self.element.map(|it| it.to_string()));
        match (self.shape, element) {
            (Shape::String, None) => command(&["GET", key]),
            (Shape::List, None) => command(&["LRANGE", key, "0", "-1"]),
            (Shape::Hash, None) => command(&["HGETALL", key]),
            (Shape::String, Some(element)) => command(&["APPEND", key, &format!("{element} ")]),
            (Shape::List, Some(element)) => command(&["RPUSH", key, &element]),
            (Shape::Hash, Some(element)) => command(&["EVAL", HASH_APPEND, "1", key, &element]),
        }
    }

    /// An append that is right only if the key still has the elements that were read.
    fn blind_command(&self, read: &[String]) -> Vec<String> {
        let element = self.element.unwrap_or_default().to_string();
        match self.shape {
            Shape::String => {
                command(&["SET", &self.key, &format!("{} {element} ", read.join(" "))])
            }
            Shape::List => self.command(),
            Shape::Hash => command(&["HSET", &self.key, &read.len().to_string(), &element]),
        }
    }

    fn take(&mut self, reply: &Reply) -> Result<(), Miss> {
        let words = words(checked(reply)?);
        self.found = self.element.is_none().then(|| match self.shape {
            Shape::String => words.concat().split_whitespace().map(str::to_owned).collect(),
            Shape::List => words,
            Shape::Hash => {
                let mut fields: Vec<&[String]> = words.chunks(2).collect();
                fields.sort_by_key(|field| field[0].parse::<u64>().ok());
                fields.into_iter().map(|field| field[1].clone()).collect()
            }
        });
        Ok(())
    }
}

/// Steps that must take effect at one moment; also the event of their beginning and of their end.
#[derive(Clone, Debug)]
struct Txn {
    process: u64,
    steps: Vec<Step>,
    end: Option<Result<(), Miss>>,
}

impl Txn {
    fn tell(&self, out: &mut Outbox<Note>) {
        out.note(Note::Client(Box::new(self.clone())));
    }

    fn finish(mut self, end: Result<(), Miss>, out: &mut Outbox<Note>) {
        self.end = Some(end);
        self.tell(out);
    }

    /// Takes an array with a reply for each step from `first` on.
    fn take_all(&mut self, first: usize, reply: &Reply) -> Result<(), Miss> {
        let Reply::Array(replies) = checked(reply)? else {
            return Err(Miss::Failed("a watched key has changed".into()));
        };
        assert_eq!(replies.len(), self.steps.len() - first, "{reply:?}");
        let taken = self.steps[first..]
            .iter_mut()
            .zip(replies)
            .try_for_each(|(step, reply)| step.take(reply));
        taken.map_err(|miss| panic!("a part of a transaction has failed: {miss:?}"))
    }
}

/// The replies for which a connection waits.
#[derive(Debug)]
enum State {
    Greeting,
    Pausing(u64),
    /// One for each transaction, of one step each.
    Pipeline(Vec<Txn>),
    /// The same for `SET`s of new keys, which are read next.
    Sets(Vec<Txn>),
    /// So many, of which the last is an array for the steps from an index on.
    Together(Txn, usize, usize),
    /// Those of `WATCH` and of the reads. The last step is an append.
    Watching(Txn),
}

#[derive(Debug)]
struct Planner {
    rng: Rng,
    share: Share,
    key_count: u64,
    only_reads: bool,
    is_crowd: bool,
    /// The time at which all idle connections send pipelines, so that they share a transaction.
    wave_at: Option<u64>,
}

impl Planner {
    fn step(&mut self, now: u64, number: u64, appends: bool) -> Step {
        let shape = [Shape::String, Shape::List, Shape::Hash][(number % 3) as usize];
        let (key, element) = (
            format!("{shape:?}{number}-{}", now / GENERATION),
            appends.then(|| self.share.value()),
        );
        Step { shape, key, element, found: None }
    }

    fn any(&mut self, now: u64, appends_of_two: u64) -> Step {
        let (number, appends) =
            (self.rng.below(self.key_count), self.rng.below(2) < appends_of_two);
        self.step(now, number, appends)
    }

    fn txn(&mut self, steps: Vec<Step>, out: &mut Outbox<Note>) -> Txn {
        let txn = Txn { process: self.share.value(), steps, end: None };
        txn.tell(out);
        txn
    }

    fn pipeline(&mut self, steps: Vec<Step>, out: &mut Outbox<Note>) -> (State, Vec<Vec<String>>) {
        let commands: Vec<Vec<String>> = steps.iter().map(Step::command).collect();
        let txns = steps.into_iter().map(|step| self.txn(vec![step], out));
        (State::Pipeline(txns.collect()), commands)
    }

    fn sets(&mut self, count: usize, out: &mut Outbox<Note>) -> (State, Vec<Vec<String>>) {
        let set = |_| {
            let number = self.share.value();
            let step = Step {
                shape: Shape::String,
                key: format!("new{number}"),
                element: Some(number),
                found: None,
            };
            (step.blind_command(&[]), self.txn(vec![step], out))
        };
        let (commands, txns) = (0..count).map(set).unzip();
        (State::Sets(txns), commands)
    }

    fn read_strings(
        &mut self,
        steps: Vec<Step>,
        out: &mut Outbox<Note>,
    ) -> (State, Vec<Vec<String>>) {
        let words = ["MGET".to_owned()]
            .into_iter()
            .chain(steps.iter().map(|step| step.key.clone()))
            .collect();
        (State::Together(self.txn(steps, out), 1, 0), vec![words])
    }

    fn begin(&mut self, now: u64, out: &mut Outbox<Note>) -> (State, Vec<Vec<String>>) {
        if self.only_reads {
            let step: Step = self.any(now, 0);
            let head = command(&["EVAL", "return redis.call(unpack(ARGV))", "1", &step.key]);
            let commands = vec![[head, step.command()].concat()];
            return (State::Pipeline(vec![self.txn(vec![step], out)]), commands);
        }
        let count = 2 + self.rng.below(3) as usize;
        if self.wave_at == Some(now) || self.rng.below(if self.is_crowd { 2 } else { 16 }) == 0 {
            self.wave_at = Some(now);
            if self.is_crowd && now % GENERATION < GENERATION / 2 {
                // Only to strings: the script that appends to a hash would keep its pipeline apart.
                let append = |_| {
                    let number: u64 = self.rng.below(self.key_count) / 3 * 3;
                    self.step(now, number, true)
                };
                let steps: Vec<Step> = (0..count).map(append).collect();
                return self.pipeline(steps, out);
            }
            return self.sets(count, out);
        }
        match self.rng.below(10) {
            form @ 0..=3 => {
                let steps: Vec<Step> =
                    (0..if form == 0 { count } else { 1 }).map(|_| self.any(now, 1)).collect();
                self.pipeline(steps, out)
            }
            4 => {
                let steps: Vec<Step> =
                    (0..self.key_count).step_by(3).map(|it| self.step(now, it, false)).collect();
                self.read_strings(steps, out)
            }
            form @ 5..=7 => {
                let steps: Vec<Step> = (0..count).map(|_| self.any(now, form - 5)).collect();
                let commands = multi(steps.iter().map(Step::command));
                (State::Together(self.txn(steps, out), commands.len(), 0), commands)
            }
            _ => {
                let append = self.any(now, 2);
                let steps =
                    vec![Step { element: None, ..append.clone() }, self.any(now, 0), append];
                let commands = vec![
                    command(&["WATCH", &steps[0].key, &steps[1].key]),
                    steps[0].command(),
                    steps[1].command(),
                ];
                (State::Watching(self.txn(steps, out)), commands)
            }
        }
    }
}

fn finish_each(txns: Vec<Txn>, replies: &[Reply], out: &mut Outbox<Note>) {
    for (mut txn, reply) in txns.into_iter().zip(replies) {
        let end = txn.steps[0].take(reply);
        txn.finish(end, out);
    }
}

fn multi(commands: impl IntoIterator<Item = Vec<String>>) -> Vec<Vec<String>> {
    [command(&["MULTI"])].into_iter().chain(commands).chain([command(&["EXEC"])]).collect()
}

fn connect(port: &mut Port, index: usize) -> (ClientId, State) {
    let id: ClientId = port.open();
    port.send(id, &[vec!["HELLO", ["2", "3"][index % 2]]]);
    (id, State::Greeting)
}

#[derive(Debug)]
struct Appender {
    connections: Vec<(ClientId, State)>,
    planner: Planner,
}

impl Program for Appender {
    fn on_restart(&mut self, _now: u64, port: &mut Port, out: &mut Outbox<Note>) {
        for (index, connection) in self.connections.iter_mut().enumerate() {
            let open: Vec<Txn> = match std::mem::replace(connection, connect(port, index)).1 {
                State::Greeting | State::Pausing(_) => continue,
                State::Pipeline(txns) | State::Sets(txns) => txns,
                State::Together(txn, ..) | State::Watching(txn) => vec![txn],
            };
            open.into_iter().for_each(|txn| txn.finish(Err(Miss::Unknown), out));
        }
    }

    fn step(&mut self, now: u64, port: &mut Port, goes_on: bool, out: &mut Outbox<Note>) {
        for (lane, (id, state)) in self.connections.iter_mut().enumerate() {
            let count = match state {
                State::Pausing(until) => {
                    *until = if self.planner.wave_at == Some(now) { now } else { *until };
                    if !goes_on || !port.begin_operation(lane, until, &mut self.planner.rng, out) {
                        continue;
                    }
                    0
                }
                State::Greeting => 1,
                State::Pipeline(txns) | State::Sets(txns) => txns.len(),
                State::Together(_, count, _) => *count,
                State::Watching(_) => 3,
            };
            let Some(replies) = port.take(*id, count) else { continue };
            let pause = State::Pausing(now + 1 + self.planner.rng.around(PAUSE));
            let (next, commands) = match std::mem::replace(state, pause) {
                State::Greeting => continue,
                State::Pausing(_) => self.planner.begin(now, out),
                State::Pipeline(txns) => {
                    finish_each(txns, &replies, out);
                    continue;
                }
                State::Sets(txns) => {
                    let read = |txn: &Txn| Step { element: None, ..txn.steps[0].clone() };
                    let reads: Vec<Step> = txns.iter().map(read).collect();
                    finish_each(txns, &replies, out);
                    self.planner.read_strings(reads, out)
                }
                State::Together(mut txn, _, first) => {
                    let end = txn.take_all(first, &replies[count - 1]);
                    txn.finish(end, out);
                    continue;
                }
                State::Watching(mut txn) => {
                    let read = checked(&replies[0]).and_then(|_| txn.steps[0].take(&replies[1]));
                    if let Err(miss) = read.and_then(|()| txn.steps[1].take(&replies[2])) {
                        txn.finish(Err(miss), out);
                        (State::Greeting, vec![command(&["UNWATCH"])])
                    } else {
                        let append = txn.steps[2]
                            .blind_command(txn.steps[0].found.as_deref().unwrap_or_default());
                        (State::Together(txn, 3, 2), multi([append]))
                    }
                }
            };
            *state = next;
            port.send(*id, &commands);
        }
    }

    fn due_at(&self) -> Option<u64> {
        self.connections
            .iter()
            .filter_map(|(_, it)| if let State::Pausing(until) = it { Some(*until) } else { None })
            .min()
    }

    fn is_idle(&self) -> bool {
        self.connections.iter().all(|(_, state)| matches!(state, State::Pausing(_)))
    }
}

/// The history, as events in EDN.
#[derive(Debug, Default)]
struct Appended {
    text: String,
    operations: Operations,
}

impl History for Appended {
    fn on_event(&mut self, now: u64, event: &dyn Any, timeline: &mut Timeline) {
        let Txn { process, steps, end } = event.downcast_ref().expect("clients that append");
        let (kind, count, result) = match end {
            None => ("invoke", &mut 0, None),
            Some(Ok(())) => ("ok", &mut self.operations.ok, Some(Ok(()))),
            Some(Err(Miss::Failed(why))) => {
                ("fail", &mut self.operations.failed, Some(Err(why.as_str())))
            }
            Some(Err(Miss::Unknown)) => {
                ("info", &mut self.operations.unknown, Some(Err("the outcome is unknown")))
            }
        };
        *count += 1;
        let written = steps.iter().filter(|step| step.element.is_some());
        let written: Vec<Key> = written.map(|step| Key::new(step.key.clone())).collect();
        timeline.on_operation(now, *process, &written, result);
        let step = |Step { key, element, found, .. }: &Step| match (element, found) {
            (Some(element), _) => format!("[:append {key:?} {element}]"),
            (None, Some(found)) if kind == "ok" => format!("[:r {key:?} [{}]]", found.join(" ")),
            (None, _) => format!("[:r {key:?} nil]"),
        };
        let steps = steps.iter().map(step).collect::<Vec<String>>().join(" ");
        _ = writeln!(
            self.text,
            "{{:process {process}, :type :{kind}, :f :txn, :value [{steps}], :time {now}}}"
        );
    }

    fn operations(&self) -> Operations {
        self.operations
    }

    fn checkable(&self) -> Option<Checkable> {
        Some(Checkable::Edn(self.text.clone()))
    }

    fn judge(&self, _scenario: &Scenario, _timeline: &Timeline, _is_complete: bool) -> Vec<Check> {
        vec![isolation("strict-serializability", &self.text, Model::ListAppend, self.operations.ok)]
    }
}
