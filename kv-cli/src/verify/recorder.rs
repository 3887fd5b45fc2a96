//! The operations of a workload, and its history in a format of kv-check.
//!
//! Every written value is unique, so a read names the write that it saw, and the check stays fast however many outcomes
//! are unknown. An operation is recorded before it is sent and after it is answered, under one lock, so the order of
//! the events never contradicts real time.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kv_check::{EventKind, Expect, History, MicroOp, Model, Observed, Process};
use kv_client::Bytes;
use kv_types::rng::Rng;

use super::service::{Attempt, Service};
use super::target::{Step, Target, Unsuccessful};
use crate::args::Workload;
use crate::failure::Failure;

/// The keys that are in use at a time: few enough that operations meet, and enough to be on several shards.
const KEY_COUNT: u64 = 8;
/// A list is replaced after about this many appends, because each read returns all of it.
const APPENDS_PER_LIST: u64 = 32;
const STEPS_MAX: u64 = 4;

/// The numbers of operations by result.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) ok: u64,
    /// Those of them that have written.
    pub(super) writes: u64,
    pub(super) failed: u64,
    pub(super) unknown: u64,
}

#[derive(Debug)]
struct State {
    registers: History,
    /// Transactions in Elle's EDN.
    transactions: String,
    counts: Counts,
    last_failure: Option<Box<Failure>>,
    value_count: u64,
    process_count: u64,
    attempts: Vec<Attempt>,
    /// The start of each fault.
    faults: Vec<Duration>,
    /// The value that was last written to each register, which a compare-and-swap expects.
    last_values: BTreeMap<String, u64>,
}

/// The history of one workload, which all of its clients share.
#[derive(Debug)]
pub(super) struct Recorder {
    pub(super) workload: Workload,
    prefix: String,
    began: Instant,
    has_cas: bool,
    state: Mutex<State>,
}

/// The condition of a compare-and-swap, and its result once that is known.
#[derive(Clone, Copy)]
struct Swap {
    expected: u64,
    applied: Option<bool>,
}

/// One client of a workload.
pub(super) struct Worker<'a> {
    recorder: &'a Recorder,
    pub(super) target: Box<dyn Target>,
    client: u64,
    process: u64,
}

impl Recorder {
    pub(super) fn new(workload: Workload, prefix: &str, has_cas: bool) -> Self {
        let (transactions, counts, last_failure, value_count, process_count) = Default::default();
        let (attempts, faults, last_values) = Default::default();
        let registers = History::new(Model::Register);
        let state = State {
            registers,
            transactions,
            counts,
            last_failure,
            value_count,
            process_count,
            attempts,
            faults,
            last_values,
        };
        Self {
            workload,
            has_cas,
            prefix: format!("{prefix}{}/", workload.name()),
            began: Instant::now(),
            state: state.into(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn nanos(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    pub(super) fn worker(&self, target: Box<dyn Target>) -> Worker<'_> {
        let process = self.state().new_process();
        Worker { recorder: self, target, client: process, process }
    }

    pub(super) fn service(&self, load_end: Instant) -> Service {
        let state = self.state();
        Service::of(&state.attempts, &state.faults, load_end - self.began)
    }

    pub(super) fn counts(&self) -> Counts {
        self.state().counts
    }

    /// The last error, as the end of a sentence.
    pub(super) fn take_last_error(&self) -> String {
        let last: Option<Box<Failure>> = self.state().last_failure.take();
        last.map(|failure| format!("; last error: {}", failure.what(""))).unwrap_or_default()
    }

    /// All keys that may have been written.
    pub(super) fn keys(&self) -> Vec<String> {
        let first: u64 = self.first_key(self.state().value_count);
        (0..first + KEY_COUNT).map(|number| self.key(number)).collect()
    }

    fn key(&self, number: u64) -> String {
        format!("{}{number}", self.prefix)
    }

    /// The first key that is in use after so many writes.
    fn first_key(&self, value_count: u64) -> u64 {
        if self.workload == Workload::Register { 0 } else { value_count / APPENDS_PER_LIST }
    }

    /// Notes the start or the end of a fault.
    pub(super) fn mark_fault(&self, edge: &str) {
        let mut state = self.state();
        let time: u64 = self.nanos();
        state.faults.extend((edge == "start").then(|| Duration::from_nanos(time)));
        let name = format!("round {}", state.faults.len());
        state.registers.push_fault(time, &name);
        _ = writeln!(
            state.transactions,
            "{{:process :nemesis, :type :info, :f :{edge}, :value \"{name}\", :time {time}}}"
        );
    }

    /// The history so far, and the extension for its file.
    pub(super) fn history(&self) -> (String, &'static str) {
        let state = self.state();
        if self.workload == Workload::Transactions {
            return (state.transactions.clone(), "edn");
        }
        let mut bytes: Vec<u8> = Vec::new();
        kv_check::write_to(&state.registers, &mut bytes).expect("a vector takes everything");
        (String::from_utf8(bytes).expect("JSON is text"), "jsonl")
    }
}

impl State {
    fn new_process(&mut self) -> u64 {
        self.process_count += 1;
        self.process_count
    }
}

impl Worker<'_> {
    /// Runs a random operation. Returns true if it has succeeded.
    pub(super) fn operate(&mut self, rng: &mut Rng) -> bool {
        let (recorder, mut state) = (self.recorder, self.recorder.state());
        let mut draw = |rng: &mut Rng| {
            let key: String =
                recorder.key(recorder.first_key(state.value_count) + rng.below(KEY_COUNT));
            if rng.below(2) == 0 {
                return Step::Read(key);
            }
            state.value_count += 1;
            Step::Append(key, state.value_count)
        };
        let count: u64 =
            if recorder.workload == Workload::Register { 1 } else { 1 + rng.below(STEPS_MAX) };
        let steps: Vec<Step> = (0..count).map(|_| draw(rng)).collect();
        let expected: Option<u64> = match &steps[0] {
            Step::Append(key, _) if recorder.has_cas && rng.below(2) == 0 => {
                state.last_values.get(key).copied()
            }
            _ => None,
        };
        drop(state);
        self.run(&steps, expected)
    }

    /// Reads a key. Returns true if that has succeeded.
    pub(super) fn read(&mut self, key: &str) -> bool {
        self.run(&[Step::Read(key.into())], None)
    }

    /// With `expected`, the write of a register is a compare-and-swap.
    fn run(&mut self, steps: &[Step], expected: Option<u64>) -> bool {
        let mut swap: Option<Swap> = expected.map(|expected| Swap { expected, applied: None });
        self.record(EventKind::Invoke, steps, &[], swap);
        let start = self.recorder.began.elapsed();
        // For a register, an append stands for a put, and a list has at most one element.
        let result: Result<Vec<Vec<Bytes>>, Unsuccessful> =
            match (self.recorder.workload, &steps[0]) {
                (Workload::Transactions, _) => self.target.transact(steps),
                (Workload::Register, Step::Read(key)) => {
                    self.target.get(key).map(|found| vec![Vec::from_iter(found)])
                }
                (Workload::Register, Step::Append(key, value)) => {
                    let written = match &mut swap {
                        Some(Swap { expected, applied }) => {
                            let result =
                                self.target.cas(key, &expected.to_string(), &value.to_string());
                            result.map(|result| *applied = Some(result))
                        }
                        None => self.target.put(key, &value.to_string()),
                    };
                    written.map(|()| vec![])
                }
            };
        let writes: bool = steps.iter().any(|step| matches!(step, Step::Append(..)));
        let kind: EventKind = match &result {
            Ok(_) => EventKind::Ok,
            Err(error) if error.may_have_applied && writes => EventKind::Info,
            Err(_) => EventKind::Fail,
        };
        self.record(kind, steps, result.as_deref().unwrap_or_default(), swap);
        let mut state = self.recorder.state();
        let is_write = writes && swap.is_none_or(|swap| swap.applied == Some(true));
        let (client, end) = (self.client, self.recorder.began.elapsed());
        if let (Workload::Register, Step::Append(key, value), true) =
            (self.recorder.workload, &steps[0], is_write && result.is_ok())
        {
            state.last_values.insert(key.clone(), *value);
        }
        state.attempts.push(Attempt { client, start, end, is_ok: result.is_ok(), is_write });
        match kind {
            EventKind::Ok => {
                state.counts.ok += 1;
                state.counts.writes += u64::from(is_write);
            }
            EventKind::Info => {
                state.counts.unknown += 1;
                // The operation stays open forever, and a process has only one at a time.
                self.process = state.new_process();
            }
            _ => state.counts.failed += 1,
        }
        result.map_err(|error| state.last_failure = Some(error.failure)).is_ok()
    }

    fn record(&self, kind: EventKind, steps: &[Step], results: &[Vec<Bytes>], swap: Option<Swap>) {
        let mut state = self.recorder.state();
        let (time, process): (u64, u64) = (self.recorder.nanos(), self.process);
        if self.recorder.workload == Workload::Register {
            let op: MicroOp = match (&steps[0], results.first()) {
                (Step::Append(key, value), _) => match swap {
                    Some(Swap { expected, applied }) => {
                        let expect = Expect::Value(expected.to_string());
                        MicroOp::Cas {
                            key: key.clone(),
                            expect,
                            value: value.to_string(),
                            applied,
                            version: None,
                        }
                    }
                    None => MicroOp::put(key, &value.to_string()),
                },
                (Step::Read(key), None) => MicroOp::get(key),
                (Step::Read(key), Some(found)) => {
                    let value = found.first().map_or(Observed::Absent, |it| {
                        Observed::Value(it.escape_ascii().to_string())
                    });
                    MicroOp::Get { key: key.clone(), value, version: None }
                }
            };
            return state.registers.push(time, Process::Client(process), kind, vec![op]);
        }
        let short = |key: &str| key[self.recorder.prefix.len()..].to_owned();
        let op = |(at, step): (usize, &Step)| match (step, results.get(at)) {
            (Step::Append(key, value), _) => format!("[:append {} {value}]", short(key)),
            (Step::Read(key), None) => format!("[:r {} nil]", short(key)),
            (Step::Read(key), Some(list)) => {
                format!(
                    "[:r {} [{}]]",
                    short(key),
                    list.iter().map(element).collect::<Vec<String>>().join(" ")
                )
            }
        };
        let ops: String = steps.iter().enumerate().map(op).collect::<Vec<String>>().join(" ");
        let kind: String = format!("{kind:?}").to_lowercase();
        _ = writeln!(
            state.transactions,
            "{{:process {process}, :type :{kind}, :f :txn, :value [{ops}], :time {time}}}"
        );
    }
}

/// An element of a list in EDN. Anything but one of our numbers becomes a keyword, which the check reports as garbage.
fn element(bytes: &Bytes) -> String {
    let number: Option<u32> = str::from_utf8(bytes).ok().and_then(|text| text.parse().ok());
    number.map(|it| it.to_string()).filter(|text| text.as_bytes() == &bytes[..]).unwrap_or_else(
        || bytes.iter().take(32).fold(":hex-".to_owned(), |text, byte| format!("{text}{byte:02x}")),
    )
}
