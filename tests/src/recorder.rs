//! A history of what clients of a real cluster have seen, for the checker.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use kv_check::{EventKind, History, MicroOp, Model, Observed, Process};
use kv_client::blocking::Client;
use kv_types::op::Value;

/// Operations of some clients, in the order of real time.
#[derive(Debug)]
pub struct Recorder {
    history: Mutex<History>,
    began: Instant,
    process_count: AtomicU64,
    failed_count: AtomicU64,
}

impl Default for Recorder {
    fn default() -> Self {
        Self {
            history: Mutex::new(History::new(Model::Kv)),
            began: Instant::now(),
            process_count: AtomicU64::new(0),
            failed_count: AtomicU64::new(0),
        }
    }
}

impl Recorder {
    fn note(&self, process: u64, kind: EventKind, op: MicroOp) {
        let mut history = self.history.lock().unwrap_or_else(PoisonError::into_inner);
        // The time is taken under the lock, so that it never shrinks.
        let now = u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX);
        history.push(now, Process::Client(process), kind, vec![op]);
    }

    /// Writes and reads keys by turns until `is_over`.
    pub fn run(&self, client: &Client, keys: &[&str], is_over: &AtomicBool) {
        self.run_paced(client, keys, Duration::ZERO, is_over);
    }

    /// The same with a pause before each operation.
    pub fn run_paced(&self, client: &Client, keys: &[&str], pause: Duration, is_over: &AtomicBool) {
        let mut process = self.process_count.fetch_add(1, Ordering::Relaxed);
        for number in 0_u64.. {
            if is_over.load(Ordering::Relaxed) {
                return;
            }
            std::thread::sleep(pause);
            let key = keys[usize::try_from(number / 2).unwrap_or_default() % keys.len()];
            let op = match number % 2 {
                0 => MicroOp::put(key, &format!("{process}-{number}")),
                _ => MicroOp::get(key),
            };
            self.note(process, EventKind::Invoke, op.clone());
            let result = match op.clone() {
                MicroOp::Put { key, value, .. } => {
                    client.put(key.clone(), value.clone()).map(|version| {
                        let version = Some(version.0);
                        MicroOp::Put { key, value, version }
                    })
                }
                _ => client.get(key.to_owned()).map(|found| {
                    let version = found.as_ref().map(|found| found.version.0);
                    let value = found.map(|found| {
                        let Value::String(bytes) = found.value;
                        String::from_utf8_lossy(&bytes).into_owned()
                    });
                    let value = value.map_or(Observed::Absent, Observed::Value);
                    MicroOp::Get { key: key.to_owned(), value, version }
                }),
            };
            match result {
                Ok(done) => self.note(process, EventKind::Ok, done),
                Err(error) => {
                    self.failed_count.fetch_add(1, Ordering::Relaxed);
                    let is_unknown = error.is_outcome_unknown();
                    let kind = if is_unknown { EventKind::Info } else { EventKind::Fail };
                    self.note(process, kind, op);
                    if is_unknown {
                        process = self.process_count.fetch_add(1, Ordering::Relaxed);
                    }
                }
            }
        }
    }

    /// Operations without a result.
    pub fn failed_count(&self) -> u64 {
        self.failed_count.load(Ordering::Relaxed)
    }

    /// The whole history.
    pub fn into_history(self) -> History {
        self.history.into_inner().unwrap_or_else(PoisonError::into_inner)
    }
}
