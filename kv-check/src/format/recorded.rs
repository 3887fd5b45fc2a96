//! The content of a history that was read, whatever its format was.

use crate::custom::Operation;
use crate::history::{Event, EventKind, History, MicroOp, Observed};
use crate::names::Names;
use crate::object::{
    Access, Call, CounterAction, MutexAction, PENDING, PresenceAction, QueueAction, Removal,
    SetAction, Side, StringAction, TypedAction,
};
use crate::transactions::{Balances, Case, Group, TxnHistory, TxnOutcome};

/// The operations of a history, by the kind of their objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Recorded {
    /// Keys with values and versions.
    Keys(History),
    /// A key with a typed value.
    Typed(Vec<Call<TypedAction>>),
    /// Strings by key.
    Strings(Vec<(String, Vec<Call<StringAction>>)>),
    /// Operations for a custom model, by key.
    Custom(Vec<(String, Vec<Call<Operation>>)>),
    /// One queue or stack.
    Queue(QueueRecord),
    /// The elements of a set, by name.
    Elements(Vec<(String, Vec<Call<PresenceAction>>)>),
    /// One lock.
    Mutex(Vec<Call<MutexAction>>),
    /// One set.
    Set(SetRecord),
    /// One counter.
    Counter(Vec<Call<CounterAction>>),
    /// Several registers, those apart that no transactions connect.
    Registers(Vec<RegisterRecord>),
    /// Transactions.
    Transactions(Box<TxnHistory>),
    /// Transactions of which only the guarantees of sessions count.
    Sessions(Box<TxnHistory>),
    /// Balances.
    Bank(BankRecord),
    /// Reads of groups of keys.
    LongFork(Vec<Group>),
    /// Small histories with known verdicts.
    Cases(Vec<Case>),
    /// Objects that have nothing to do with each other, by name: one in each, of any kind.
    Apart(Vec<(String, Self)>),
}

impl Recorded {
    /// The number of operations that are known to have taken effect. The rules of banks and forks keep only reads.
    pub(crate) fn success_count(&self) -> Option<usize> {
        fn completed<A>(calls: &[Call<A>]) -> usize {
            calls.iter().filter(|call| call.completed != PENDING).count()
        }
        Some(match self {
            Self::Keys(history) => history
                .events
                .iter()
                .filter(|it| it.kind == EventKind::Ok && !it.is_initial() && !is_empty_read(it))
                .count(),
            Self::Typed(calls) => completed(calls),
            Self::Strings(keys) => keys.iter().map(|(_, calls)| completed(calls)).sum(),
            Self::Custom(keys) => keys.iter().map(|(_, calls)| completed(calls)).sum(),
            Self::Queue(record) => completed(&record.calls),
            Self::Elements(elements) => elements.iter().map(|(_, calls)| completed(calls)).sum(),
            Self::Mutex(calls) => completed(calls),
            Self::Set(record) => completed(&record.calls),
            Self::Counter(calls) => completed(calls),
            Self::Registers(groups) => groups.iter().map(|group| completed(&group.calls)).sum(),
            Self::Transactions(history) | Self::Sessions(history) => history
                .transactions()
                .iter()
                .filter(|txn| txn.outcome == TxnOutcome::Committed)
                .count(),
            Self::Bank(record) => record.reads.len(),
            Self::LongFork(reads) => reads.len(),
            Self::Cases(_) => return None,
            Self::Apart(parts) => parts.iter().filter_map(|(_, part)| part.success_count()).sum(),
        })
    }

    /// The number of successful operations whose result is missing, and so is not checked.
    pub(super) fn unchecked_count(&self) -> usize {
        fn count<A>(calls: &[Call<A>], is_unchecked: impl Fn(&A) -> bool) -> usize {
            calls
                .iter()
                .filter(|call| call.completed != PENDING && is_unchecked(&call.action))
                .count()
        }
        let lacks_result = |event: &&Event| match event.ops.first() {
            Some(MicroOp::Get { value, .. }) => value.is_not_reported(),
            Some(MicroOp::Cas { applied, version, .. }) => applied.is_none() && version.is_none(),
            _ => false,
        };
        let lacks_read =
            |accesses: &Vec<Access>| accesses.iter().any(|it| matches!(it, Access::Read(_, None)));
        match self {
            Self::Keys(history) => history
                .events
                .iter()
                .filter(|event| event.kind == EventKind::Ok)
                .filter(lacks_result)
                .count(),
            Self::Strings(keys) => keys
                .iter()
                .map(|(_, calls)| count(calls, |it| *it == StringAction::Get(None)))
                .sum(),
            Self::Queue(record) => {
                count(&record.calls, |it| *it == QueueAction::Remove(Removal::Unknown))
            }
            Self::Elements(elements) => {
                elements.iter().map(|(_, calls)| count(calls, |it| it.found.is_none())).sum()
            }
            Self::Set(record) => count(&record.calls, |it| *it == SetAction::Read(None)),
            Self::Counter(calls) => count(calls, |it| *it == CounterAction::Read(None)),
            Self::Registers(groups) => {
                groups.iter().map(|group| count(&group.calls, lacks_read)).sum()
            }
            // The elements of an unordered queue have no results to lack.
            Self::Apart(parts) => {
                let whole = parts.iter().filter(|(_, part)| !matches!(part, Self::Elements(_)));
                whole.map(|(_, part)| part.unchecked_count()).sum()
            }
            _ => 0,
        }
    }

    /// Returns true if a rule looks at reads, and there are none.
    pub(super) fn says_nothing(&self) -> bool {
        match self {
            Self::Bank(record) => record.reads.is_empty(),
            Self::LongFork(reads) => reads.is_empty(),
            _ => false,
        }
    }
}

fn is_empty_read(event: &Event) -> bool {
    matches!(event.ops[..], [MicroOp::Get { value: Observed::NotReported, version: None, .. }])
}

/// The balances of a bank.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BankRecord {
    pub(crate) reads: Vec<Balances>,
    /// True if balances may be negative.
    pub(crate) allows_negative: bool,
    /// The sum of all balances, if it is known: else that of the first read.
    pub(crate) total: Option<i64>,
}

/// The history of registers that transactions connect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RegisterRecord {
    pub(crate) names: Vec<String>,
    pub(crate) calls: Vec<Call<Vec<Access>>>,
}

/// The history of a queue or a stack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct QueueRecord {
    pub(crate) side: Side,
    pub(crate) calls: Vec<Call<QueueAction>>,
    /// Each value's text, by its number.
    pub(crate) values: Names,
}

impl QueueRecord {
    /// Name of the object.
    pub(crate) fn name(&self) -> &'static str {
        match self.side {
            Side::Oldest => "queue",
            Side::Newest => "stack",
        }
    }
}

/// The history of a set that grows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SetRecord {
    pub(crate) calls: Vec<Call<SetAction>>,
    /// Each element's text, by its number.
    pub(crate) elements: Names,
    /// True if all reads count, not the last alone.
    pub(crate) is_full: bool,
}
