//! Transactions: the steps of a block at the prompt, and of a file.
//!
//! A file is read and checked as a whole before anything is sent, and its answers are printed after
//! the commit: results of an aborted attempt must not be used.

use std::io::Write;
use std::os::unix::ffi::OsStringExt as _;

use kv_client::blocking::Transaction;
use kv_client::leases::LeaseId;
use kv_client::values::Output;
use kv_client::{CasResult, ClientError, Consistency};
use kv_router::{CallError, PAGE_BYTES_MAX, PAGE_ROWS_MAX};
use kv_types::op::{Found, KeyRange, PageLimit, Row};
use kv_types::txn::{OPERATIONS_MAX, OutcomeId, TxnOutcome};
use serde_json::json;

use crate::args::{CAS_FORMS, Cas, Command, GetArgs, Guard, Line, LineCommand, ScanArgs, TxnArgs};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::session::Session;
use crate::values::{Job, Shape};
use crate::{input, output, usage, words};

/// One operation of a transaction.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Reads a key.
    Get {
        /// The key.
        key: Vec<u8>,
        /// True if it is going to be written.
        is_for_update: bool,
        /// True if the value is printed without anything else.
        is_raw: bool,
    },
    /// Sets a key.
    Put {
        /// The key.
        key: Vec<u8>,
        /// Its new value.
        value: Vec<u8>,
    },
    /// Removes a key.
    Delete {
        /// The key.
        key: Vec<u8>,
    },
    /// Sets a key if it is as expected.
    Cas(Cas),
    /// A typed command.
    Typed(Job),
    /// A step with `--guard`, which fences the whole transaction.
    Guarded(Guard, Box<Self>),
    /// A put with `--lease`, and true if it is `--sticky`.
    Leased((LeaseId, bool), Box<Self>),
    /// Lists the keys of all types in a range.
    Keys {
        /// The range.
        range: KeyRange,
        /// Limit of the number of keys.
        limit: u64,
        /// True for descending order.
        is_reverse: bool,
    },
    /// Reads a range.
    Scan {
        /// The range.
        range: KeyRange,
        /// Limit of the number of keys.
        limit: u64,
    },
}

/// The answer to a step.
enum Answer {
    Found(Option<Found>),
    Buffered,
    Cas(CasResult),
    Rows(Vec<Row>),
    Keys(Vec<kv_client::Bytes>),
    Typed(Shape, Output),
}

impl Step {
    /// The step that a command stands for, or why it stands for none.
    pub(crate) fn new(command: LineCommand, guard: Option<Guard>) -> Result<Self, String> {
        let step = match command {
            LineCommand::GetForUpdate { key } => {
                Self::Get { key: key.into_vec(), is_for_update: true, is_raw: false }
            }
            LineCommand::Other(Command::Get(args)) => Self::get(args)?,
            LineCommand::Other(Command::Put(args)) => {
                let (options, lease) = (args.options, args.lease.map(|id| (id, args.sticky)));
                let (key, value) = input::entry(args, false)?;
                match (options.job(&key, &value), lease) {
                    (Some(job), _) => Self::Typed(job),
                    (None, Some(lease)) => Self::Leased(lease, Self::Put { key, value }.into()),
                    (None, None) => Self::Put { key, value },
                }
            }
            LineCommand::Other(Command::Value(command)) => Self::Typed(command.job()?),
            LineCommand::Use { .. } => {
                return Err(
                    "a transaction file cannot switch keyspaces; select one with --keyspace".into(),
                );
            }
            LineCommand::Other(Command::Delete(args)) => match &args.keys[..] {
                [key] => Self::Delete { key: key.clone().into_vec() },
                _ => return Err("delete takes one key at a time in a transaction".into()),
            },
            LineCommand::Other(Command::Cas(cas)) => Self::Cas(cas.parse().ok_or(CAS_FORMS)?),
            LineCommand::Begin | LineCommand::Commit | LineCommand::Rollback => {
                return Err("begin, commit and rollback are not allowed here".to_owned());
            }
            LineCommand::Other(Command::Scan(ScanArgs { at: Some(_), .. })) => {
                return Err("scan does not accept --at in a transaction, which always reads the \
                            latest data"
                    .into());
            }
            LineCommand::Other(Command::Scan(ScanArgs { reverse: true, .. })) => {
                return Err("reverse scans are not supported in a transaction".into());
            }
            LineCommand::Other(Command::Scan(args)) => {
                Self::Scan { range: args.range(), limit: args.limit.unwrap_or(u64::MAX) }
            }
            LineCommand::Other(Command::Keys(args)) => {
                let scan = ScanArgs::from(args.selection);
                if args.long || scan.at.is_some() {
                    return Err("keys does not accept --long or --at in a transaction".into());
                }
                let limit = scan.limit.unwrap_or(u64::MAX);
                Self::Keys { range: scan.range(), limit, is_reverse: scan.reverse }
            }
            LineCommand::Other(_) => {
                return Err(
                    "a transaction supports only get, get-for-update, scan, keys, put, delete, cas and \
                     data type commands"
                        .into(),
                );
            }
        };
        step.check_size()?;
        Ok(match guard {
            Some(guard) => Self::Guarded(guard, step.into()),
            None => step,
        })
    }

    fn get(args: GetArgs) -> Result<Self, String> {
        if args.at.is_some() {
            return Err(
                "get does not accept --at in a transaction, which always reads the latest data"
                    .into(),
            );
        }
        if args.consistency != Consistency::Linearizable {
            return Err(
                "get does not accept --consistency in a transaction, which locks the keys it \
                 reads"
                    .into(),
            );
        }
        Ok(Self::Get { key: args.key.into_vec(), is_for_update: false, is_raw: args.raw })
    }

    /// The key that it is about; of a scan the first one.
    fn key(&self) -> &[u8] {
        match self {
            Self::Get { key, .. } | Self::Put { key, .. } | Self::Delete { key } => key,
            Self::Cas(cas) => &cas.key,
            Self::Typed(_) => &[],
            Self::Guarded(_, step) | Self::Leased(_, step) => step.key(),
            Self::Scan { range, .. } | Self::Keys { range, .. } => &range.start.bytes,
        }
    }

    fn check_size(&self) -> Result<(), String> {
        let end_bytes = match self {
            Self::Scan { range, .. } | Self::Keys { range, .. } => {
                range.end.as_ref().map_or(0, |end| end.bytes.len())
            }
            Self::Get { .. }
            | Self::Put { .. }
            | Self::Delete { .. }
            | Self::Cas(_)
            | Self::Typed(_) => 0,
            Self::Guarded(_, step) | Self::Leased(_, step) => return step.check_size(),
        };
        kv_transfer::record::check_sizes(self.key().len().max(end_bytes), self.value_bytes())
    }

    fn value_bytes(&self) -> usize {
        match self {
            Self::Put { value, .. } => value.len(),
            Self::Cas(cas) => cas.value.len(),
            Self::Typed(job) => job.request.size(),
            Self::Guarded(_, step) | Self::Leased(_, step) => step.value_bytes(),
            Self::Get { .. } | Self::Delete { .. } | Self::Scan { .. } | Self::Keys { .. } => 0,
        }
    }

    fn run(&self, txn: &mut Transaction) -> Result<Answer, ClientError> {
        match self {
            Self::Get { key, is_for_update: false, .. } => txn.get(key.clone()).map(Answer::Found),
            Self::Get { key, is_for_update: true, .. } => {
                txn.get_for_update(key.clone()).map(Answer::Found)
            }
            Self::Put { key, value } => {
                txn.put(key.clone(), value.clone()).map(|()| Answer::Buffered)
            }
            Self::Delete { key } => txn.delete(key.clone()).map(|()| Answer::Buffered),
            Self::Cas(Cas { key, expect, value }) => {
                txn.cas(key.clone(), expect.clone(), value.clone()).map(Answer::Cas)
            }
            Self::Typed(job) => txn.run(job.request.clone()).map(|it| Answer::Typed(job.shape, it)),
            Self::Scan { range, limit } => rows(txn, range, *limit).map(Answer::Rows),
            Self::Guarded(Guard { name, token }, step) => {
                txn.guard(name.clone(), *token)?;
                step.run(txn)
            }
            Self::Keys { range, limit, is_reverse } => {
                let mut keys = txn.keys(range.clone())?;
                if *is_reverse {
                    keys.reverse();
                }
                keys.truncate(usize::try_from(*limit).unwrap_or(usize::MAX));
                Ok(Answer::Keys(keys))
            }
            Self::Leased((lease, is_sticky), step) => {
                crate::keys::attach(txn, *lease, step.key().to_vec(), *is_sticky)?;
                step.run(txn)
            }
        }
    }

    fn print(
        &self,
        answer: &Answer,
        session: &Session,
        out: &mut dyn Write,
    ) -> Result<ExitCode, Failure> {
        if let Self::Guarded(_, step) = self {
            return step.print(answer, session, out);
        }
        match answer {
            Answer::Found(found) if matches!(self, Self::Get { is_raw: true, .. }) => {
                output::print_raw(found.as_ref(), out)
            }
            Answer::Found(found) => session.style.print_found(self.key(), found.as_ref(), out),
            Answer::Cas(result) => session.style.print_cas(self.key(), *result, out),
            Answer::Typed(shape, output) => shape.print(output, session.style, out),
            Answer::Rows(rows) => {
                rows.iter().try_for_each(|row| session.style.print_row(row, out))?;
                if let Self::Scan { range, limit } = self {
                    let last = rows.last().filter(|_| rows.len() as u64 == *limit);
                    // The scan has succeeded, and only the warning is lost if this fails.
                    let count = count_other_types(session, range, last).unwrap_or(0);
                    crate::scan::warn_of_omitted(session, count);
                }
                Ok(ExitCode::Done)
            }
            Answer::Keys(keys) => {
                for key in keys {
                    let answer = json!({ "key": output::bytes(key) });
                    session.style.print(&crate::notation::shown(key), &answer, out)?;
                }
                Ok(ExitCode::Done)
            }
            Answer::Buffered => {
                let answer = json!({ "key": output::bytes(self.key()), "buffered": true });
                session.style.print("ok", &answer, out)
            }
        }
    }
}

/// The first rows of a range.
fn rows(txn: &mut Transaction, range: &KeyRange, limit: u64) -> Result<Vec<Row>, ClientError> {
    let (mut range, mut rows) = (range.clone(), vec![]);
    while (rows.len() as u64) < limit {
        let left = u32::try_from(limit - rows.len() as u64).unwrap_or(u32::MAX);
        let limit = PageLimit { rows: left.min(PAGE_ROWS_MAX), bytes: PAGE_BYTES_MAX };
        let page = txn.page(range.clone(), limit)?;
        rows.extend(page.rows);
        match page.next {
            Some(next) => range.start = next,
            None => break,
        }
    }
    Ok(rows)
}

/// The number of stored keys in a range that are no strings, up to the `last` row of a scan that has reached its limit.
fn count_other_types(
    session: &Session,
    range: &KeyRange,
    last: Option<&Row>,
) -> Result<u64, ClientError> {
    let end =
        last.map(|row| kv_client::Key::new(row.key.bytes.clone())).or_else(|| range.end.clone());
    let mut keys =
        session.client.begin_read_only()?.keys(KeyRange { start: range.start.clone(), end });
    let mut count = 0;
    while let Some(page) = keys.next_page()? {
        count +=
            page.iter().filter(|info| info.kind != kv_types::values::Kind::String).count() as u64;
    }
    Ok(count)
}

/// Runs one step at the prompt.
pub(crate) fn run_step(
    session: &Session,
    txn: &mut Transaction,
    step: &Step,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let answer = step.run(txn)?;
    step.print(&answer, session, out)
}

/// `kv outcome`: prints the end of a transaction.
pub(crate) fn print_outcome(
    session: &Session,
    id: &OutcomeId,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    match session.client.outcome(id)? {
        TxnOutcome::Committed { commit_ts } => session.style.print_committed(Some(commit_ts), out),
        TxnOutcome::Aborted => {
            session.style.print("aborted", &json!({ "committed": false }), out)?;
            Ok(ExitCode::Aborted)
        }
    }
}

/// `kv txn --file`: all steps of the file, then the commit.
pub(crate) fn run_file(
    session: &Session,
    args: &TxnArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let text = input::text(&args.file).map_err(Failure::Usage)?;
    let steps = parse(&text).map_err(Failure::Usage)?;
    if steps.is_empty() {
        return session.style.print_nothing(&input::without_lines(&args.file, &text), out);
    }
    let mut refusal = None;
    let body = |txn: &mut Transaction| {
        let mut answers = vec![];
        for (line, step) in &steps {
            let answer = step.run(txn)?;
            if let Answer::Cas(CasResult { applied: false, version }) = answer {
                let why = output::why_not_applied(version);
                let what = format!("line {line}: cas not applied: {why}");
                refusal = Some(Failure::RolledBack(what));
                // Any error that is no abort ends the transaction without a commit.
                let call = CallError::NoTransaction;
                return Err(ClientError::Call { call, connections: vec![] });
            }
            answers.push(answer);
        }
        Ok(answers)
    };
    let retries = args.retries.unwrap_or(u32::MAX);
    let (answers, version) = match session.client.transact_with_retries(retries, body) {
        Ok(committed) => committed,
        Err(error) => {
            session.flush_rollback();
            // A mismatch counts only if its read was confirmed. Otherwise the error is that of a later step or attempt.
            let is_mismatch =
                matches!(error, ClientError::Call { call: CallError::NoTransaction, .. });
            return Err(refusal.filter(|_| is_mismatch).unwrap_or(Failure::Client(error)));
        }
    };
    for ((_, step), answer) in steps.iter().zip(&answers) {
        step.print(answer, session, out)?;
    }
    session.style.print_committed(version, out)
}

/// The steps of a file, each with the number of its line.
fn parse(text: &str) -> Result<Vec<(usize, Step)>, String> {
    let (mut steps, mut value_bytes) = (vec![], 0);
    for (line, text) in input::lines(text) {
        let step = parse_line(text).map_err(|error| format!("line {line}: {error}"))?;
        // Values come from files of their own, too.
        value_bytes += step.value_bytes();
        steps.push((line, step));
        if steps.len() > OPERATIONS_MAX {
            return Err(format!("line {line}: more than {OPERATIONS_MAX} operations"));
        }
        if value_bytes > input::FILE_BYTES_MAX {
            return Err(format!("line {line}: more than {} bytes", input::FILE_BYTES_MAX));
        }
    }
    Ok(steps)
}

/// The step in a line.
pub(crate) fn parse_line(text: &str) -> Result<Step, String> {
    let line = Line::of(words::split(text)?).map_err(usage::explain)?;
    Step::new(line.command, line.fencing.guard)
}

#[cfg(test)]
mod tests {
    use kv_types::op::KEY_BYTES_MAX;

    use super::*;

    #[test]
    fn a_file_has_a_step_per_line_and_may_have_remarks() {
        let steps = parse("# from one to the other\n\nget a\n get-for-update 'b c'\nput d -1\n");
        let get =
            |key: &str, is_for_update| Step::Get { key: key.into(), is_for_update, is_raw: false };
        let put = Step::Put { key: "d".into(), value: "-1".into() };
        let expected = vec![(3, get("a", false)), (4, get("b c", true)), (5, put)];
        assert_eq!(steps, Ok(expected));
    }

    #[track_caller]
    fn check_wrong(file: &str, expected: &str) {
        let error = parse(file).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }

    #[test]
    fn a_wrong_line_is_named() {
        check_wrong("get a\nfetch b\n", "line 2: unrecognized subcommand 'fetch'");
        check_wrong(
            "get a\nput b two words\n",
            "line 2: unexpected argument 'words' found; put a value",
        );
        check_wrong("put a\n", "line 1: the following required arguments");
        check_wrong("get a\nget 'b\n", "line 2: a quote is not closed");
        check_wrong("cas a b\n", "line 1: cas takes");
        check_wrong("put a b\ncommit\n", "line 2: begin, commit and rollback");
        check_wrong("cluster status\n", "line 1: a transaction supports only");
        check_wrong("scan --at 7\n", "line 1: scan does not accept --at");
        check_wrong("scan a\n", "line 1: unexpected argument");
        check_wrong("get a\n\u{1b}[2m# b\u{1b}[0m\n", "line 2: the line begins with control");
        check_wrong("get --at 7 a\n", "line 1: get does not accept --at");
        let long = "k".repeat(KEY_BYTES_MAX + 1);
        check_wrong(&format!("get a\nput {long} v"), "line 2: 8193 bytes of key exceed");
        check_wrong(&format!("scan --to {long}"), "line 1: 8193 bytes of key exceed");
        let many = "get a\n".repeat(OPERATIONS_MAX + 1);
        check_wrong(&many, "line 100001: more than 100000 operations");
    }
}
