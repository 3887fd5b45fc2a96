//! [Sessions](super::sessions) that are no text: those of dbcop and of Cobra.
//!
//! # dbcop
//!
//! Five numbers about the run, three texts with their lengths, and then sessions of transactions of
//! events, each list with its length. An event has a flag for a write, the key, the value, and a
//! flag for its success; a transaction ends with a flag for its success. Failed events and
//! transactions never happened.
//!
//! # Cobra
//!
//! A record begins with a letter: `S` and `C` with the number of a transaction that starts or
//! commits, `W` with the numbers of the write, the key and the value, and `R` with that of the
//! writer before these. The number of a write tells versions apart. Certain numbers stand for the
//! first value.

use std::collections::HashSet;

use super::Recording;
use super::sessions::{Access, Transaction, history};
use crate::format::Recorded;
use crate::format::remarks::Remarks;
use crate::parse::ParseError;

/// Cobra's numbers for the writer and the write of a first value, or of nothing.
const FIRST: [u64; 2] = [0xbebe_ebee, 0xdead_beef];

/// Bytes that are read one number after the other.
struct Bytes<'b> {
    bytes: &'b [u8],
    at: usize,
}

impl Bytes<'_> {
    /// An error at the place of reading, as the column of the only line there is.
    fn expected(&self, what: &str) -> ParseError {
        ParseError { line: 1, column: self.at + 1, expected: format!("expected {what}") }
    }

    fn is_at_end(&self) -> bool {
        self.at == self.bytes.len()
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], ParseError> {
        let next = self.bytes.get(self.at..).and_then(|rest| rest.first_chunk::<N>());
        let next = *next.ok_or_else(|| self.expected("more bytes, found the end"))?;
        self.at += N;
        Ok(next)
    }

    fn low_first(&mut self) -> Result<u64, ParseError> {
        self.take().map(u64::from_le_bytes)
    }

    fn high_first(&mut self) -> Result<u64, ParseError> {
        self.take().map(u64::from_be_bytes)
    }

    fn flag(&mut self) -> Result<bool, ParseError> {
        match self.take()? {
            [0] => Ok(false),
            [1] => Ok(true),
            _ => Err(self.expected("a byte of 0 or 1 before")),
        }
    }

    fn skip(&mut self, count: u64) -> Result<(), ParseError> {
        let left = self.bytes.len() - self.at;
        let count = usize::try_from(count).ok().filter(|count| *count <= left);
        self.at += count.ok_or_else(|| self.expected("the length of a text"))?;
        Ok(())
    }
}

/// A history of sessions, whose order in time is unknown.
fn recording(sessions: &[Vec<Transaction>]) -> Result<Recording, ParseError> {
    let remarks = Remarks { is_timeless: true, has_events: true, ..Remarks::default() };
    Ok(Recording(Recorded::Transactions(Box::new(history(sessions)?)), remarks))
}

/// Returns true if bytes begin like a history of dbcop: with five numbers that are not large.
#[must_use]
pub fn is_dbcop(bytes: &[u8]) -> bool {
    let head = bytes.first_chunk::<40>().filter(|_| !is_cobra(bytes));
    head.is_some_and(|head| head.chunks(8).all(|number| number[4..].iter().all(|byte| *byte == 0)))
}

/// Reads the `history.bincode` of dbcop and PolySI.
///
/// # Errors
/// The position of the first byte that does not belong there, as a column.
pub fn read_dbcop(bytes: &[u8]) -> Result<Recording, ParseError> {
    let mut bytes = Bytes { bytes, at: 0 };
    bytes.skip(40)?;
    for _ in 0..3 {
        let length = bytes.low_first()?;
        bytes.skip(length)?;
    }
    let mut sessions = Vec::new();
    // Writes of failed transactions: a read of such a value saw something that never existed.
    let mut aborted = Vec::new();
    for _ in 0..bytes.low_first()? {
        let mut session = Vec::new();
        for _ in 0..bytes.low_first()? {
            let (mut done, mut failed) = (Transaction::default(), Transaction::default());
            for _ in 0..bytes.low_first()? {
                let is_write = bytes.flag()?;
                let (key, value) = (bytes.low_first()?, Some(bytes.low_first()?));
                let txn = if bytes.flag()? { &mut done } else { &mut failed };
                txn.accesses.push(Access { is_write, key, value });
            }
            done.has_aborted = !bytes.flag()?;
            failed.has_aborted = true;
            session.push(done);
            aborted.extend(Some(failed).filter(|txn| !txn.accesses.is_empty()));
        }
        sessions.push(session);
    }
    if !bytes.is_at_end() {
        return Err(bytes.expected("nothing after the sessions"));
    }
    sessions.push(aborted);
    recording(&sessions)
}

/// Returns true if bytes begin like a log of Cobra: with the start of a transaction.
#[must_use]
pub fn is_cobra(bytes: &[u8]) -> bool {
    bytes.first() == Some(&b'S')
        && bytes.get(1..9).is_some_and(|number| number.contains(&0))
        && matches!(bytes.get(9), Some(b'R' | b'W' | b'C'))
}

/// Reads the logs of Cobra and PolySI, one of each session. All logs are needed, because reads are
/// matched with the writes of other sessions.
///
/// # Errors
/// The position of the first byte that does not belong there, as a column; the line is the number
/// of the log.
pub fn read_cobra(logs: &[Vec<u8>]) -> Result<Recording, ParseError> {
    let (mut sessions, mut started, mut writers) = (Vec::new(), HashSet::new(), Vec::new());
    for (line, log) in (1..).zip(logs) {
        let session = cobra_log(log, &mut started, &mut writers);
        sessions.push(session.map_err(|error| ParseError { line, ..error })?);
    }
    if let Some(missing) = writers.iter().find(|writer| !started.contains(*writer)) {
        let expected = format!(
            "expected the logs of all sessions: none has transaction {missing:#x}, whose write was read"
        );
        return Err(ParseError { line: 1, column: 1, expected });
    }
    recording(&sessions)
}

/// The transactions of a log. Adds the transactions that started, and the writers of the values
/// that were read.
fn cobra_log(
    log: &[u8],
    started: &mut HashSet<u64>,
    writers: &mut Vec<u64>,
) -> Result<Vec<Transaction>, ParseError> {
    let mut bytes = Bytes { bytes: log, at: 0 };
    let mut session = Vec::new();
    let mut open: Option<(u64, Transaction)> = None;
    while !bytes.is_at_end() {
        let [letter] = bytes.take()?;
        match (letter, &mut open) {
            (b'S', None) => {
                let number = bytes.high_first()?;
                started.insert(number);
                open = Some((number, Transaction::default()));
            }
            (b'W', Some((_, txn))) => {
                let (write, key, _) =
                    (bytes.high_first()?, bytes.high_first()?, bytes.high_first()?);
                txn.accesses.push(Access { is_write: true, key, value: Some(write) });
            }
            (b'R', Some((_, txn))) => {
                let (writer, write) = (bytes.high_first()?, bytes.high_first()?);
                let (key, _) = (bytes.high_first()?, bytes.high_first()?);
                let is_first = FIRST.contains(&writer);
                if !is_first {
                    writers.push(writer);
                }
                let value = (!is_first).then_some(write);
                txn.accesses.push(Access { is_write: false, key, value });
            }
            (b'C', Some((number, _))) => {
                let number = *number;
                if bytes.high_first()? != number {
                    return Err(bytes.expected("the commit of the transaction that started"));
                }
                session.extend(open.take().map(|(_, txn)| txn));
            }
            _ => return Err(bytes.expected("S, W, R or C in its turn before")),
        }
    }
    match open {
        None => Ok(session),
        Some(_) => Err(bytes.expected("the commit of the last transaction, found the end")),
    }
}
