//! Transactions of registers by session, as checkers of isolation read them.
//!
//! | format | who writes it | what it looks like |
//! |---|---|---|
//! | `plume` | PolySI, Plume, AWDIT | `w(KEY,VALUE,SESSION,TRANSACTION)` and `r(..)`, one in each line |
//! | `awdit` | AWDIT's tests | `w KEY VALUE` and `r ..`; `---` ends a transaction, `===` a session |
//! | `dbcop` | dbcop, PolySI | `history.bincode`: numbers of 8 bytes, the lowest byte first |
//! | `cobra` | Cobra, PolySI | a folder with a log of each session: numbers with the highest byte first |
//!
//! The times of transactions are unknown, except for their order in each session. A key is 0 at
//! first, unless some transaction wrote that value; no two writes of a key have the same value.
//! Transactions are committed unless the text marks them otherwise: Plume's transaction -1 has the
//! writes of aborted ones.

use std::collections::{BTreeMap, HashSet};

use super::events::at_line;
use super::remarks::Account;
use crate::parse::ParseError;
use crate::transactions::{Txn, TxnHistory, TxnOp, TxnOutcome};

/// An operation of a transaction on a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Access {
    pub(super) is_write: bool,
    pub(super) key: u64,
    /// None for the first value.
    pub(super) value: Option<u64>,
}

/// The operations of a transaction.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Transaction {
    pub(super) accesses: Vec<Access>,
    pub(super) has_aborted: bool,
}

/// A history from the transactions of each session. A value of 0 that no transaction wrote is the
/// first one.
pub(super) fn history(sessions: &[Vec<Transaction>]) -> Result<TxnHistory, ParseError> {
    let all = || sessions.iter().flatten().flat_map(|txn| &txn.accesses);
    let zeros: HashSet<u64> =
        all().filter(|it| it.is_write && it.value == Some(0)).map(|it| it.key).collect();
    // All of them overlap, so there is no order between transactions of different sessions.
    let longest = sessions.iter().map(Vec::len).max().unwrap_or_default();
    let mut history = TxnHistory::new();
    history.starts_empty = true;
    for (process, session) in sessions.iter().enumerate() {
        let is_some = |(_, txn): &(usize, &Transaction)| !txn.accesses.is_empty();
        for (place, txn) in session.iter().enumerate().filter(is_some) {
            let full = || at_line(1, "expected fewer than 2^31 transactions".to_owned());
            let number = |number: usize| u32::try_from(number).map_err(|_| full());
            let outcome = if txn.has_aborted { TxnOutcome::Aborted } else { TxnOutcome::Committed };
            let about = Txn {
                process: number(process)?,
                invoked: number(place)?,
                completed: number(longest + place)?,
                outcome,
            };
            let op = |access: &Access| {
                let key = history.key(&access.key.to_string());
                match access.value.filter(|value| *value != 0 || zeros.contains(&access.key)) {
                    None => TxnOp::Read(key, None),
                    Some(value) => {
                        let version = history.version(key, &value.to_string());
                        match access.is_write {
                            true => TxnOp::Write(version),
                            false => TxnOp::Read(key, Some(version)),
                        }
                    }
                }
            };
            let ops: Vec<_> = txn.accesses.iter().map(op).collect();
            history.push(about, &ops).map_err(|full| at_line(1, full.to_string()))?;
        }
    }
    Ok(history)
}

/// The content of a line in the format of Plume: the access, the session and the transaction.
fn plume_line(line: &str) -> Option<(Access, u64, i64)> {
    let (op, rest) = line.trim().strip_suffix(')')?.split_once('(')?;
    let numbers: Vec<_> = rest.split(',').map(str::trim).collect();
    let [key, value, session, txn] = numbers[..] else { return None };
    let is_write = match op.trim() {
        "w" => true,
        "r" => false,
        _ => return None,
    };
    let access = Access { is_write, key: key.parse().ok()?, value: Some(value.parse().ok()?) };
    Some((access, session.parse().ok()?, txn.parse().ok()?))
}

/// The content of a line in the format of AWDIT's tests.
fn awdit_line(line: &str) -> Option<Access> {
    let words: Vec<_> = line.split_whitespace().collect();
    let [op @ ("r" | "w"), key, value] = words[..] else { return None };
    Some(Access { is_write: op == "w", key: key.parse().ok()?, value: Some(value.parse().ok()?) })
}

/// Returns true if a line is one of Plume's.
pub(super) fn is_plume(line: &str) -> bool {
    plume_line(line).is_some()
}

/// Returns true if a line is one of AWDIT's tests.
pub(super) fn is_awdit(line: &str) -> bool {
    awdit_line(line).is_some()
}

/// Sessions in the making, in the format of Plume.
#[derive(Default)]
struct Plume {
    sessions: Vec<Vec<Transaction>>,
    aborted: Transaction,
    /// Index of the session with a number.
    numbers: BTreeMap<u64, usize>,
    /// Place of the transaction with a number: its session, and its index there.
    places: BTreeMap<i64, (usize, usize)>,
}

impl Plume {
    fn add(&mut self, number: usize, line: &str) -> Result<(), ParseError> {
        let expected =
            || at_line(number, "expected w(KEY,VALUE,SESSION,TRANSACTION) or r(..)".into());
        let (access, session, txn) = plume_line(line).ok_or_else(expected)?;
        if txn == -1 {
            self.aborted.accesses.push(access);
            return Ok(());
        }
        let session = *self.numbers.entry(session).or_insert(self.sessions.len());
        if session == self.sessions.len() {
            self.sessions.push(Vec::new());
        }
        let next = (session, self.sessions[session].len());
        let (owner, place) = *self.places.entry(txn).or_insert(next);
        if owner != session {
            let what =
                format!("expected another number: transaction {txn} belongs to another session");
            return Err(at_line(number, what));
        }
        if place == next.1 {
            self.sessions[session].push(Transaction::default());
        }
        self.sessions[session][place].accesses.push(access);
        Ok(())
    }
}

/// Reads sessions as Plume and PolySI write them.
pub(super) fn read_plume(text: &str, account: &mut Account) -> Result<TxnHistory, ParseError> {
    let mut plume = Plume::default();
    for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()) {
        account.take(plume.add(number, line));
    }
    let Plume { mut sessions, mut aborted, .. } = plume;
    aborted.has_aborted = true;
    sessions.push(vec![aborted]);
    history(&sessions)
}

/// Reads sessions as AWDIT's tests write them.
pub(super) fn read_awdit(text: &str, account: &mut Account) -> Result<TxnHistory, ParseError> {
    let mut sessions = vec![vec![Transaction::default()]];
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.trim();
        let is_of = |letter| !line.is_empty() && line.chars().all(|it| it == letter);
        let last = sessions.last_mut().expect("there is one from the beginning");
        if is_of('=') {
            sessions.push(vec![Transaction::default()]);
        } else if is_of('-') {
            last.push(Transaction::default());
        } else if let Some(access) = awdit_line(line) {
            last.last_mut().expect("a session begins with one").accesses.push(access);
        } else if !line.is_empty() {
            account.miss(at_line(number, "expected w KEY VALUE, r .., --- or ===".into()));
        }
    }
    history(&sessions)
}
