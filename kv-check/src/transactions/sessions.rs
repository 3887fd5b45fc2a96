//! Session guarantees (Terry et al., PDIS 1994) of registers with unique values.
//!
//! Each of them puts one write before another, in the order on which all replicas agree in the end:
//!
//! - **Read your writes**: the last write of a session to a key is before every version that the
//!   session reads there, or is that version.
//! - **Monotonic reads**: a version that a session read is before later ones that it reads of the
//!   same key.
//! - **Monotonic writes**: the writes of a session are in its order.
//! - **Writes follow reads**: a version that a session read is before its later writes.
//!
//! A guarantee is broken if that order has a cycle, or puts something before the initial state. The
//! last two show only in reads that are monotonic themselves, so they are checked together with
//! monotonic reads.
//!
//! They also hold across keys: whoever reads a version has seen the earlier writes, or the earlier
//! reads, of its writer, and must not read anything older afterwards.
//!
//! # What this leaves out
//!
//! Guarantees of all four together across sessions, which is causal consistency.

use std::collections::BTreeMap;

use super::anomaly::name;
use super::cycle::{cycles, whole};
use super::graph::{Edges, Graph, Kind, Link};
use super::history::{TxnHistory, TxnOp, Version, index};
use super::registers::Registers;
use super::rules::{Rule, Rules};
use crate::budget::Options;
use crate::report::Verdict;
use crate::sort;

const READ_YOUR_WRITES: &str = "read-your-writes";
const MONOTONIC_READS: &str = "monotonic-reads";
const MONOTONIC_WRITES: &str = "monotonic-writes";
const WRITES_FOLLOW_READS: &str = "writes-follow-reads";

/// Checks the guarantees.
pub(crate) fn session_guarantees(history: &TxnHistory) -> Rules {
    let names = [READ_YOUR_WRITES, MONOTONIC_READS, MONOTONIC_WRITES, WRITES_FOLLOW_READS];
    match Registers::new(history) {
        Ok(registers) => names.map(|name| check(name, &registers)).to_vec().into(),
        Err(why) => names.map(|name| Rule::unknown(name, why.clone())).to_vec().into(),
    }
}

/// Last writes and reads of a session.
#[derive(Debug, Default)]
struct Session {
    /// By key.
    wrote: BTreeMap<u32, Version>,
    /// By key.
    read: BTreeMap<u32, Version>,
    last_write: Option<Version>,
    reads: Reads,
    /// For each session whose writes it has read, the last of them, and the number of that read.
    known: BTreeMap<u32, (Place, usize)>,
    /// By key, the number of the last read.
    read_at: BTreeMap<u32, usize>,
}

/// The position of an operation in the order of all operations, which agrees with that of its session.
type Place = usize;

/// What must be visible wherever a later write of the same session is.
#[derive(Debug, Default)]
struct Pasts {
    /// The session and place of each write.
    writers: BTreeMap<u32, (u32, Place)>,
    /// By session, key and place, the version that was written or read there.
    versions: BTreeMap<(u32, u32, Place), Version>,
}

impl Pasts {
    fn new(name: &str, registers: &Registers<'_>, order: &[usize]) -> Self {
        let (history, mut pasts) = (registers.history, Self::default());
        let ops = order.iter().flat_map(|txn| history.ops(*txn).iter().map(move |op| (*txn, op)));
        for (place, (txn, op)) in ops.enumerate() {
            let about = history.transactions()[txn];
            let past: Option<Version> = match *op {
                TxnOp::Write(version) => {
                    pasts.writers.insert(version.0, (about.process, place));
                    (name == MONOTONIC_WRITES).then_some(version)
                }
                TxnOp::Read(_, version) if name == WRITES_FOLLOW_READS => {
                    version.filter(|version| registers.is_written(*version))
                }
                TxnOp::Read(..) | TxnOp::Append(_) | TxnOp::ReadList(..) => None,
            };
            if let Some(version) = past.filter(|_| about.completed != super::NEVER) {
                pasts.versions.insert((about.process, history.key_of(version).0, place), version);
            }
        }
        pasts
    }

    /// The last version of a key in the past of a session, before a place.
    fn last(&self, session: u32, key: u32, place: Place) -> Option<Version> {
        self.versions.range((session, key, 0)..(session, key, place)).next_back().map(|(_, it)| *it)
    }
}

/// A helper in the graph that stands for all that a session has read so far.
#[derive(Debug, Clone, Copy, Default)]
enum Reads {
    #[default]
    None,
    /// More reads may go into it.
    Open(u32),
    /// A write came out of it, so later reads need another one behind it.
    Closed(u32),
}

struct Check<'h> {
    history: &'h TxnHistory,
    name: &'static str,
    rule: Rule,
    edges: Edges,
    /// Empty for the guarantees that concern only one session.
    pasts: Pasts,
    read_count: usize,
}

fn check(name: &'static str, registers: &Registers<'_>) -> Rule {
    let history = registers.history;
    let is_read = |op: &&TxnOp| matches!(op, TxnOp::Read(..));
    let reads = history.all_ops().iter().filter(is_read).count();
    let edges = Edges::new(history.version_count());
    let mut order: Vec<usize> = (0..history.transactions().len()).collect();
    sort::by_key(&mut order, |txn| history.transactions()[*txn].invoked);
    order.retain(|txn| registers.committed[*txn]);
    let pasts: Pasts = match name {
        MONOTONIC_WRITES | WRITES_FOLLOW_READS => Pasts::new(name, registers, &order),
        _ => Pasts::default(),
    };
    let mut check =
        Check { history, name, rule: Rule::new(name, reads), edges, pasts, read_count: 0 };
    let mut sessions: BTreeMap<u32, Session> = BTreeMap::new();
    for txn in order {
        let about = history.transactions()[txn];
        let session = sessions.entry(about.process).or_default();
        // One of unknown outcome comes after the past of its session, but may take effect after whatever follows.
        let is_unknown = about.completed == super::NEVER;
        for op in history.ops(txn) {
            match *op {
                TxnOp::Write(version) if is_unknown => check.order_write(session, version),
                _ if is_unknown => {}
                TxnOp::Write(version) => check.wrote(session, version),
                TxnOp::Read(key, version) => {
                    let version = version.filter(|version| registers.is_written(*version));
                    check.read(session, index(txn), key.0, version);
                }
                TxnOp::Append(_) | TxnOp::ReadList(..) => {}
            }
        }
    }
    check.finish()
}

impl Check<'_> {
    fn before(&mut self, one: Option<Version>, other: Version, kind: Kind) {
        if let Some(one) = one.filter(|one| *one != other) {
            self.edges.add(one.0, other.0, kind, 0);
        }
    }

    fn order_write(&mut self, session: &mut Session, version: Version) {
        match self.name {
            MONOTONIC_WRITES => self.before(session.last_write, version, Kind::Overwritten),
            WRITES_FOLLOW_READS => {
                if let Reads::Open(helper) | Reads::Closed(helper) = session.reads {
                    self.edges.add(helper, version.0, Kind::Onward, 0);
                    session.reads = Reads::Closed(helper);
                }
            }
            _ => {}
        }
    }

    fn wrote(&mut self, session: &mut Session, version: Version) {
        self.order_write(session, version);
        session.wrote.insert(self.history.key_of(version).0, version);
        session.last_write = Some(version);
    }

    fn read(&mut self, session: &mut Session, txn: u32, key: u32, version: Option<Version>) {
        let before = match self.name {
            READ_YOUR_WRITES => session.wrote.get(&key),
            _ => session.read.get(&key),
        };
        let mut known: Vec<Version> = Vec::from_iter(before.copied());
        // What the session learned before its last read of the key is ordered through that read.
        self.read_count += 1;
        let last_read: usize = session.read_at.insert(key, self.read_count).unwrap_or(0);
        let learned = session.known.iter().filter(|(_, (_, at))| *at >= last_read);
        known.extend(
            learned.filter_map(|(writer, (place, _))| self.pasts.last(*writer, key, *place)),
        );
        let Some(version) = version else {
            if let Some(before) = known.first() {
                let (key, value) = self.names(*before);
                let name = name(txn);
                self.rule
                    .broken(format!("{name} found nothing in {key}, its session knew {value}"));
            }
            return;
        };
        for before in known {
            self.before(Some(before), version, Kind::Process);
        }
        if let Some(&(writer, place)) = self.pasts.writers.get(&version.0) {
            let last = session.known.entry(writer).or_insert((place, self.read_count));
            if place > last.0 {
                *last = (place, self.read_count);
            }
        }
        session.read.insert(key, version);
        if self.name == WRITES_FOLLOW_READS {
            let helper = self.reads_of(session);
            self.edges.add(version.0, helper, Kind::Read, 0);
        }
    }

    fn reads_of(&mut self, session: &mut Session) -> u32 {
        let before = match session.reads {
            Reads::Open(helper) => return helper,
            Reads::Closed(before) => Some(before),
            Reads::None => None,
        };
        let helper = self.edges.helper();
        if let Some(before) = before {
            self.edges.add(before, helper, Kind::Onward, 0);
        }
        session.reads = Reads::Open(helper);
        helper
    }

    fn names(&self, version: Version) -> (&str, &str) {
        let key = self.history.key_name(self.history.key_of(version));
        (key, self.history.value_name(version))
    }

    fn finish(mut self) -> Rule {
        let graph = Graph::new(self.history.version_count(), &self.edges);
        let cycles = cycles(&graph, &whole(&graph), &Options::default());
        if let Some((_, links)) = cycles.found.first() {
            let told: Vec<_> = links.iter().map(|link| self.sentence(link)).collect();
            self.rule.broken(told.join("; "));
        }
        assert!(cycles.undecided.is_empty() || self.rule.verdict == Verdict::Violated);
        self.rule
    }

    /// The reason for one write to be before another.
    fn sentence(&self, link: &Link) -> String {
        let (from, to) = (self.names(Version(link.from)), self.names(Version(link.to)));
        let why = match link.kind {
            Kind::Overwritten => "wrote",
            Kind::Read => "read and then wrote",
            _ => "knew and then read",
        };
        format!("a session {why} {}={} before {}={}", from.0, from.1, to.0, to.1)
    }
}
