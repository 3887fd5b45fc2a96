//! Histories of transactions, in flat arrays.
//!
//! A million operations must fit easily, and their reads repeat whole lists, so nothing here has an
//! allocation of its own: names of keys and values are interned to numbers, operations and the
//! elements of lists lie one after the other.
//!
//! A [`Version`] is a value of a key. Each is written at most once in a history that can be decided
//! by its reads; if one is written twice, the source of a read is unknown.
//!
//! # Invariants
//!
//! - `invoked < completed`, positions in the order of events.
//! - Transactions of one process do not overlap; readers of formats check that.
//! - Only committed transactions have reads: the results of the others are unknown.

use std::collections::HashMap;

/// Completion of a transaction with an unknown outcome: after everything else.
pub const NEVER: u32 = u32::MAX;

/// Limit of transactions and operations: graphs have some nodes for each, and two states for each
/// node, which are numbers below 2^32.
const TXNS_MAX: u32 = u32::MAX / 16;

/// An unknown process: a client that events do not name.
pub const ANYBODY: u32 = u32::MAX;

/// A key, by the order in which keys were named.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(pub(crate) u32);

/// A value of a certain key, by the order in which they were named.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub(crate) u32);

/// Result of a read of a list: a range of the elements of a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct List {
    from: u32,
    length: u32,
}

/// Outcomes of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TxnOutcome {
    /// It took effect.
    Committed,
    /// It certainly took no effect.
    Aborted,
    /// The transaction took effect or not; if a read saw a part of it, it did.
    Unknown,
}

/// An operation of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TxnOp {
    /// Appends a value to the list of its key.
    Append(Version),
    /// Reads a list.
    ReadList(KeyId, List),
    /// Overwrites the value of its key.
    Write(Version),
    /// Reads a value; none if the key had none.
    Read(KeyId, Option<Version>),
}

/// A transaction without its operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Txn {
    /// The process; it runs at most one transaction at a time.
    pub process: u32,
    /// Position of its invocation among all events.
    pub invoked: u32,
    /// Position of its completion, or [`NEVER`].
    pub completed: u32,
    /// The outcome.
    pub outcome: TxnOutcome,
}

/// The history is full. *Nothing was added.*
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected fewer than 2^32 operations and elements of lists")]
pub struct HistoryFull;

/// Transactions with all they did.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TxnHistory {
    transactions: Vec<Txn>,
    /// For each transaction, the end of its operations; they begin at the end of the previous ones.
    ends: Vec<u32>,
    ops: Vec<TxnOp>,
    elements: Vec<Version>,
    keys: Names,
    values: Names,
    /// True if keys certainly hold nothing at first: otherwise a value that no transaction wrote
    /// was there.
    pub(crate) starts_empty: bool,
    /// The client of each process; empty if processes have only numbers.
    pub(crate) clients: Vec<String>,
    versions: Vec<(KeyId, u32)>,
    by_value: HashMap<(KeyId, u32), Version>,
}

/// Texts with numbers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Names {
    texts: Vec<Box<str>>,
    numbers: HashMap<Box<str>, u32>,
}

impl Names {
    fn number(&mut self, text: &str) -> u32 {
        if let Some(number) = self.numbers.get(text) {
            return *number;
        }
        // A text has fewer names than bytes, and histories are full before 2^32 of them.
        let number = index(self.texts.len());
        self.texts.push(text.into());
        self.numbers.insert(text.into(), number);
        number
    }
}

/// A place in an array that is known to be shorter than 2^32.
pub(crate) fn index(place: usize) -> u32 {
    u32::try_from(place).expect("arrays are shorter than 2^32, or the history was full before")
}

impl TxnHistory {
    /// A history without transactions.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The key of this name.
    pub fn key(&mut self, name: &str) -> KeyId {
        KeyId(self.keys.number(name))
    }

    /// The value of a key.
    pub fn version(&mut self, key: KeyId, value: &str) -> Version {
        let value = self.values.number(value);
        let next = Version(index(self.versions.len()));
        let version = *self.by_value.entry((key, value)).or_insert(next);
        if version == next {
            self.versions.push((key, value));
        }
        version
    }

    /// The result of a read, the oldest element first.
    ///
    /// # Errors
    /// If there is no room for it.
    pub fn list(&mut self, elements: &[Version]) -> Result<List, HistoryFull> {
        let from = u32::try_from(self.elements.len()).map_err(|_| HistoryFull)?;
        let length = u32::try_from(elements.len()).map_err(|_| HistoryFull)?;
        from.checked_add(length).filter(|end| *end < u32::MAX).ok_or(HistoryFull)?;
        self.elements.extend_from_slice(elements);
        Ok(List { from, length })
    }

    /// Adds a transaction. Reads of one that is not committed are left out.
    ///
    /// # Errors
    /// If there is no room for it.
    pub fn push(&mut self, txn: Txn, ops: &[TxnOp]) -> Result<(), HistoryFull> {
        let is_known = txn.outcome == TxnOutcome::Committed;
        let kept = |op: &&TxnOp| is_known || op.written().is_some();
        let end = self.ops.len() + ops.iter().filter(kept).count();
        let end = u32::try_from(end).ok().filter(|end| *end < TXNS_MAX).ok_or(HistoryFull)?;
        if self.transactions.len() >= TXNS_MAX as usize {
            return Err(HistoryFull);
        }
        self.ops.extend(ops.iter().filter(kept));
        self.ends.push(end);
        self.transactions.push(txn);
        Ok(())
    }

    /// All transactions, in the order in which they were added.
    #[must_use]
    pub fn transactions(&self) -> &[Txn] {
        &self.transactions
    }

    /// The operations of the transaction at this place.
    #[must_use]
    pub fn ops(&self, txn: usize) -> &[TxnOp] {
        &self.ops[self.range(txn)]
    }

    /// The elements that a read saw.
    #[must_use]
    pub fn elements(&self, list: List) -> &[Version] {
        &self.elements[list.from as usize..][..list.length as usize]
    }

    /// Number of keys.
    #[must_use]
    pub fn key_count(&self) -> usize {
        self.keys.texts.len()
    }

    /// Number of values of keys.
    #[must_use]
    pub fn version_count(&self) -> usize {
        self.versions.len()
    }

    /// Number of operations.
    #[must_use]
    pub fn op_count(&self) -> usize {
        self.ops.len()
    }

    /// The name of a key.
    #[must_use]
    pub fn key_name(&self, key: KeyId) -> &str {
        &self.keys.texts[key.0 as usize]
    }

    /// The name of a value.
    #[must_use]
    pub fn value_name(&self, version: Version) -> &str {
        &self.values.texts[self.versions[version.0 as usize].1 as usize]
    }

    /// The key of a value.
    #[must_use]
    pub fn key_of(&self, version: Version) -> KeyId {
        self.versions[version.0 as usize].0
    }

    /// The key of an operation.
    #[must_use]
    pub fn key_of_op(&self, op: TxnOp) -> KeyId {
        match op {
            TxnOp::Append(version) | TxnOp::Write(version) => self.key_of(version),
            TxnOp::ReadList(key, _) | TxnOp::Read(key, _) => key,
        }
    }

    /// An operation for people.
    #[must_use]
    pub fn op_text(&self, op: TxnOp) -> String {
        let key = self.key_name(self.key_of_op(op));
        match op {
            TxnOp::Append(version) => format!("append {key} {}", self.value_name(version)),
            TxnOp::Write(version) => format!("write {key} {}", self.value_name(version)),
            TxnOp::ReadList(_, list) => {
                format!("read {key} {}", self.list_text(self.elements(list)))
            }
            TxnOp::Read(_, None) => format!("read {key} nil"),
            TxnOp::Read(_, Some(version)) => format!("read {key} {}", self.value_name(version)),
        }
    }

    /// A list for people: the end of a long one, which is enough to tell versions apart.
    pub(crate) fn list_text(&self, elements: &[Version]) -> String {
        let skipped = elements.len().saturating_sub(SHOWN_ELEMENTS_MAX);
        let names = elements[skipped..].iter().map(|element| self.value_name(*element));
        let names: Vec<_> = (skipped > 0).then_some("..").into_iter().chain(names).collect();
        format!("[{}]", names.join(" "))
    }

    /// Puts each transaction of unknown outcome into the session of its client's previous one, if that was over.
    pub(crate) fn join_unknown_outcomes(&mut self) {
        let mut order: Vec<&mut Txn> = self.transactions.iter_mut().collect();
        order.sort_by_key(|txn| txn.invoked);
        let mut previous: HashMap<&str, Txn> = HashMap::new();
        for txn in order {
            let Some(client) = self.clients.get(txn.process as usize) else { continue };
            if txn.completed != NEVER {
                previous.insert(client, *txn);
            } else if let Some(last) = previous.get(client.as_str()) {
                txn.process = if last.completed < txn.invoked { last.process } else { txn.process };
            }
        }
    }

    /// Returns true if a client has committed transactions under several process numbers.
    pub(crate) fn has_split_session(&self) -> bool {
        let mut processes: HashMap<&str, u32> = HashMap::new();
        let mut committed =
            self.transactions.iter().filter(|txn| txn.outcome == TxnOutcome::Committed);
        committed.any(|txn| {
            let client = self.clients.get(txn.process as usize);
            client.is_some_and(|client| {
                *processes.entry(client).or_insert(txn.process) != txn.process
            })
        })
    }

    /// Two lists for people, each from just before their first difference.
    pub(crate) fn difference_texts(&self, lists: [&[Version]; 2]) -> [String; 2] {
        let common = lists[0].iter().zip(lists[1]).take_while(|(one, other)| one == other).count();
        let first = common.saturating_sub(1);
        lists.map(|list| {
            let end = list.len().min(first + SHOWN_ELEMENTS_MAX);
            let mut names: Vec<&str> = Vec::from_iter((first > 0).then_some(".."));
            names.extend(list[first..end].iter().map(|element| self.value_name(*element)));
            names.extend((end < list.len()).then_some(".."));
            format!("[{}]", names.join(" "))
        })
    }

    /// All operations, one transaction after the other.
    pub(crate) fn all_ops(&self) -> &[TxnOp] {
        &self.ops
    }

    /// Range of a transaction's operations among all.
    pub(crate) fn range(&self, txn: usize) -> std::ops::Range<usize> {
        let begin = if txn == 0 { 0 } else { self.ends[txn - 1] };
        begin as usize..self.ends[txn] as usize
    }
}

impl TxnOp {
    /// The written version, if it is a write.
    #[must_use]
    pub fn written(self) -> Option<Version> {
        match self {
            Self::Append(version) | Self::Write(version) => Some(version),
            Self::ReadList(..) | Self::Read(..) => None,
        }
    }
}

impl List {
    /// Number of elements.
    #[must_use]
    pub fn len(self) -> usize {
        self.length as usize
    }

    /// Returns true if there is none.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.length == 0
    }
}

/// Number of elements that people see.
const SHOWN_ELEMENTS_MAX: usize = 8;
