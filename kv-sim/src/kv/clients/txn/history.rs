//! The history of transactions, as events in EDN that kv-check reads, and its checks.
//!
//! Elements, values and balances are numbers. If something else was found in place of a number, its
//! text is recorded, which no transaction wrote.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::{Debug, Write as _};

use kv_check::transactions::TxnReport;
use kv_check::{Finding, Format, Options, Verdict, Workload as Model};
use kv_types::id::Timestamp;
use kv_types::op::{Found, Key};

use super::seen::SeenVersions;
use super::transaction::{Op, Transaction, TxnEnd, TxnEvent};
use super::values::{self, BALANCE_FIRST};
use crate::engine::{Check, FaultKind, Measures, Operations};
use crate::kv::checks::timeline::Timeline;
use crate::kv::checks::verdicts::dated;
use crate::kv::checks::version_order::VersionOrder;
use crate::kv::clients::history_file::Checkable;
use crate::kv::clients::keys::text_of;
use crate::kv::clients::workload::{History, OUT_OF_BUDGET};
use crate::scenario::Scenario;

/// The memory and the checks of one workload, beside those of all transactions.
pub(crate) trait Further: Debug + Send + Sync {
    /// Takes an event of a client.
    fn on_event(&mut self, _now: u64, _event: &dyn Any) {}

    /// The mistake in the rows of all shards together.
    fn broken_state(&self, _rows: &BTreeMap<Key, Found>) -> Option<String> {
        None
    }

    /// Checks that one order explains all transactions.
    fn isolation(&self, history: &TxnHistory) -> Check {
        history.isolation("strict-serializability")
    }

    /// Checks a run that is complete.
    fn judge(&self, _scenario: &Scenario, _timeline: &Timeline, _committed: u64) -> Vec<Check> {
        Vec::new()
    }

    /// Adds measures.
    fn measure(&self, _timeline: &Timeline, _measures: &mut Measures) {}
}

impl Further for () {}

/// Known fate of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Committed,
    Failed,
    Unknown,
}

/// The history of a run, with its counters.
#[derive(Debug)]
pub(crate) struct TxnHistory {
    model: Model,
    /// The events, one a line.
    text: String,
    /// Transactions by outcome.
    operations: Operations,
    versions: VersionOrder<u64>,
    seen: SeenVersions,
    /// Fate of each unique value.
    writes: BTreeMap<Key, BTreeMap<u64, Fate>>,
    further: Box<dyn Further>,
}

impl TxnHistory {
    pub(crate) fn new(model: Model, further: Box<dyn Further>) -> Self {
        Self {
            model,
            text: String::new(),
            operations: Operations::default(),
            versions: VersionOrder::default(),
            seen: SeenVersions::default(),
            writes: BTreeMap::new(),
            further,
        }
    }

    fn record(&mut self, now: u64, event: &TxnEvent) {
        let TxnEvent { process, transaction, end } = event;
        let (kind, fate, found) = match end {
            None => {
                self.versions.on_invoke(*process);
                ("invoke", None, None)
            }
            Some(TxnEnd::Committed { found, commit_ts, at }) => {
                self.operations.ok += 1;
                let heard = self.versions.heard_before(*process);
                self.seen.on_committed(transaction, found, (*commit_ts, *at), (heard, now));
                let read = found.iter().flatten().map(|found| (found.version.0, false));
                let written = commit_ts.map(|version| (version.0, true));
                let keys = || Vec::from_iter(transaction.written().map(name)).join(", ");
                let date = |mistake: String| dated(now, format!("{mistake}, to {}", keys()));
                read.chain(written).for_each(|told| self.versions.on_told(*process, told, date));
                ("ok", Some(Fate::Committed), Some(found.as_slice()))
            }
            Some(TxnEnd::Failed { .. }) => {
                self.operations.failed += 1;
                ("fail", Some(Fate::Failed), None)
            }
            Some(TxnEnd::Unknown) => {
                self.operations.unknown += 1;
                ("info", Some(Fate::Unknown), None)
            }
        };
        if let Some(fate) = fate {
            self.note_writes(transaction, fate);
        }
        let (f, value) = match self.model {
            Model::Bank if is_of_transfer(transaction) => ("transfer", "nil".to_owned()),
            Model::Bank => ("read", balances(transaction, found)),
            model => ("txn", micro_operations(model, transaction, found)),
        };
        self.line(now, &process.to_string(), kind, f, &value);
    }

    fn note_writes(&mut self, transaction: &Transaction, fate: Fate) {
        for op in &transaction.ops {
            if let Some(value) = op.unique() {
                self.writes.entry(op.key().clone()).or_default().insert(value, fate);
            }
        }
    }

    fn line(&mut self, now: u64, process: &str, kind: &str, f: &str, value: &str) {
        let line = format_args!(
            "{{:process {process}, :type :{kind}, :f :{f}, :value {value}, :time {now}}}\n"
        );
        self.text.write_fmt(line).expect("a text takes everything");
    }

    /// Judges the history by the rules of its model.
    pub(crate) fn isolation(&self, name: &str) -> Check {
        isolation(name, &self.text, self.model, self.operations.ok)
    }
}

/// Judges a history in EDN, with so many committed transactions, by the rules of a model.
pub(crate) fn isolation(name: &str, text: &str, model: Model, count: u64) -> Check {
    let recording = match Format::JepsenEdn.read_as(text, model) {
        Ok(recording) => recording,
        Err(error) => {
            return Check::fail(name, format!("the history cannot be read: {error}"));
        }
    };
    let finding = recording.check(&Options::default());
    match (finding.verdict(), &finding) {
        (Verdict::Holds, _) => Check::pass(name, format!("{count} transactions")),
        (Verdict::Violated, Finding::Transactions(report)) => {
            Check::fail(name, anomaly(report, text))
        }
        (Verdict::Violated, Finding::Rules(rules)) => {
            let examples = rules.rules.iter().flat_map(|rule| rule.examples.clone());
            let examples: String = examples.collect::<Vec<_>>().join("; ");
            let line: Option<usize> = number_after("line ", &examples).map(|it| it as usize);
            let at = line.and_then(|line| number_after(":time ", text.lines().nth(line - 1)?));
            Check::fail(name, at.map_or_else(|| examples.clone(), |at| dated(at, &examples)))
        }
        (Verdict::Violated, _) => Check::fail(name, "violated"),
        (Verdict::Unknown, _) => Check::invalid(name, OUT_OF_BUDGET),
    }
}

impl History for TxnHistory {
    fn on_event(&mut self, now: u64, event: &dyn Any, timeline: &mut Timeline) {
        if let Some(event) = event.downcast_ref::<TxnEvent>() {
            self.record(now, event);
            let written = event.transaction.written();
            timeline.on_operation(now, event.process, written, event.outcome());
        } else if let Some(at) = event.downcast_ref::<Timestamp>() {
            self.versions.on_heard(at.0);
        }
        self.further.on_event(now, event);
    }

    fn on_fault(&mut self, now: u64, kind: FaultKind) {
        self.line(now, ":nemesis", "info", &kind.to_string(), "nil");
    }

    fn operations(&self) -> Operations {
        self.operations
    }

    fn checkable(&self) -> Option<Checkable> {
        Some(Checkable::Edn(self.text.clone()))
    }

    fn promised_keys(&self) -> Vec<&Key> {
        self.writes.keys().collect()
    }

    fn broken_promise(&self, key: &Key, held: Option<&Found>) -> Option<String> {
        broken_promise(self.model, &self.writes[key], held)
    }

    fn broken_state(&self, rows: &BTreeMap<Key, Found>) -> Option<String> {
        self.further.broken_state(rows)
    }

    fn judge(&self, scenario: &Scenario, timeline: &Timeline, is_complete: bool) -> Vec<Check> {
        let mut checks = vec![
            Check::skipped("linearizability", "the workload has only transactions"),
            self.further.isolation(self),
            self.versions.judge(),
            self.seen.judge(),
        ];
        if is_complete {
            checks.extend(self.further.judge(scenario, timeline, self.operations.ok));
        }
        checks
    }

    fn measure(&self, timeline: &Timeline, measures: &mut Measures) {
        self.further.measure(timeline, measures);
    }
}

fn number_after(label: &str, text: &str) -> Option<u64> {
    text.split_once(label)?.1.split(|char: char| !char.is_ascii_digit()).next()?.parse().ok()
}

/// The worst that was found, in words. It ends with the times of the transactions, by which the report shows them.
fn anomaly(report: &TxnReport, history: &str) -> String {
    let Some(worst) = report.anomalies.first() else {
        return "no order explains what was read".into();
    };
    // kv-check numbers transactions in the order of their ends.
    let is_end = |line: &&str| !line.contains(":type :invoke") && !line.contains(":nemesis");
    let ends: Vec<u64> =
        history.lines().filter(is_end).filter_map(|line| number_after(":time ", line)).collect();
    let ended: BTreeMap<u64, usize> =
        worst.transactions.iter().filter_map(|txn| Some((*ends.get(*txn)?, txn + 1))).collect();
    let times =
        ended.iter().map(|(at, txn)| format!("; T{txn} ended at {:.6} s", *at as f64 / 1e9));
    let text: String =
        format!("{}: {}{}", worst.kind, worst.sentences.join("; "), times.collect::<String>());
    ended.last_key_value().map_or_else(|| text.clone(), |(at, _)| dated(*at, &text))
}

/// The mistake in the value that a replica holds, given all writes.
pub(super) fn broken_promise(
    model: Model,
    writes: &BTreeMap<u64, Fate>,
    found: Option<&Found>,
) -> Option<String> {
    let committed = || writes.iter().filter(|(_, fate)| **fate == Fate::Committed);
    let text = found.map_or("nothing", |found| text_of(found).unwrap_or("not text"));
    let held = match (model, found) {
        (_, None) => Vec::new(),
        (Model::ListAppend, Some(_)) => match values::elements(found) {
            Ok(list) => list,
            Err(text) => return Some(format!("is {text}, which is not a list")),
        },
        (_, Some(_)) => match text.parse() {
            Ok(value) => vec![value],
            Err(_) => return Some(format!("is {text}, which is not a number")),
        },
    };
    let is_lost = |value: &u64| match model {
        Model::ListAppend => !held.contains(value),
        _ => held.is_empty(),
    };
    if let Some((value, _)) = committed().find(|(value, _)| is_lost(value)) {
        return Some(format!("has lost {value}, which was committed; it is {text}"));
    }
    let is_wrong =
        |value: &&u64| !matches!(writes.get(value), Some(Fate::Committed | Fate::Unknown));
    held.iter().find(is_wrong).map(|value| format!("holds {value}, which nobody has committed"))
}

/// Returns true if a transaction of a bank is no read of all accounts.
fn is_of_transfer(transaction: &Transaction) -> bool {
    if transaction.ops.len() == 1 {
        return true;
    }
    transaction.ops.iter().any(|op| !op.is_read() && !matches!(op, Op::Open { .. }))
}

/// The balances of all accounts that a transaction of a bank has read, or written at the opening.
/// An account without a balance is left out, so that the sum is wrong.
fn balances(transaction: &Transaction, found: Option<&[Option<Found>]>) -> String {
    let Some(found) = found else { return "nil".into() };
    let opens = transaction.ops.iter().any(|op| matches!(op, Op::Open { .. }));
    let reads = transaction.ops.iter().filter(|op| op.is_read());
    let entries = reads.zip(found).filter_map(|(op, found)| {
        let balance = match found {
            None => opens.then_some(BALANCE_FIRST),
            Some(found) => values::balance(found),
        };
        balance.map(|balance| format!("{} {balance}", name(op.key())))
    });
    format!("{{{}}}", entries.collect::<Vec<_>>().join(", "))
}

/// The operations of a transaction over lists or registers, with what they read, if that is known.
fn micro_operations(
    model: Model,
    transaction: &Transaction,
    found: Option<&[Option<Found>]>,
) -> String {
    let mut found = found.map(<[_]>::iter);
    let ops = transaction.ops.iter().map(|op| {
        let key = name(op.key());
        match op {
            Op::Append { element, .. } => format!("[:append {key} {element}]"),
            Op::Write { value, .. } | Op::Insert { value, .. } => format!("[:w {key} {value}]"),
            Op::Read { .. } | Op::Lock { .. } => {
                let read = found.as_mut().and_then(|found| found.next().and_then(Option::as_ref));
                let read = read.map(|found| observed(model, found));
                format!("[:r {key} {}]", read.as_deref().unwrap_or("nil"))
            }
            Op::Open { .. } | Op::Debit { .. } | Op::Credit { .. } => {
                unreachable!("only banks have accounts")
            }
        }
    });
    format!("[{}]", ops.collect::<Vec<_>>().join(" "))
}

fn observed(model: Model, found: &Found) -> String {
    let number = || text_of(found).and_then(|text| text.parse::<u64>().ok());
    match model {
        Model::ListAppend => match values::elements(Some(found)) {
            Ok(list) => {
                let list: Vec<String> = list.iter().map(u64::to_string).collect();
                format!("[{}]", list.join(" "))
            }
            Err(text) => format!("[{text:?}]"),
        },
        _ => number().map_or_else(|| format!("{:?}", found.value), |number| number.to_string()),
    }
}

/// The key in quotes.
fn name(key: &Key) -> String {
    format!("\"{}\"", String::from_utf8_lossy(&key.bytes))
}

#[cfg(test)]
mod tests {
    use kv_types::op::Value;

    use super::*;

    /// Checks the content of a key on the replicas, given all writes.
    #[track_caller]
    fn check_promise(model: Model, writes: &[(u64, Fate)], held: Option<&str>, is_kept: bool) {
        let found = held.map(|text| Found {
            version: Timestamp(1),
            value: Value::string(text.to_owned().into_bytes()),
        });
        let broken = broken_promise(model, &writes.iter().copied().collect(), found.as_ref());
        assert_eq!(broken.is_none(), is_kept, "{writes:?} {held:?}: {broken:?}");
    }

    #[test]
    fn what_was_committed_is_held_and_nothing_else() {
        use Fate::{Committed, Failed, Unknown};
        let list = Model::ListAppend;
        let writes = [(1, Committed), (2, Failed), (3, Unknown), (4, Committed)];
        check_promise(list, &writes, Some("[4,1]"), true);
        check_promise(list, &writes, Some("[1,3,4]"), true);
        check_promise(list, &writes, Some("[1,3]"), false);
        check_promise(list, &writes, Some("[1,2,4]"), false);
        check_promise(list, &writes, Some("[1,4,5]"), false);
        check_promise(list, &writes, Some("1"), false);
        check_promise(list, &writes, None, false);
        check_promise(list, &writes[1..3], None, true);
        let register = Model::RwRegister;
        check_promise(register, &writes, Some("4"), true);
        check_promise(register, &writes, Some("3"), true);
        check_promise(register, &writes, Some("2"), false);
        check_promise(register, &writes, Some("[1]"), false);
        check_promise(register, &writes, None, false);
    }
}
