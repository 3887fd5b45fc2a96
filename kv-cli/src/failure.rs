//! Errors for the user: the problem, its effect on the cluster, and the next step.

use std::io::{self, Write as _};

use kv_client::ClientError;
use kv_client::values::ErrorKind;
use kv_router::CallError;
use kv_transfer::record::quoted;
use kv_transfer::{Error, Flaw};
use kv_types::txn::{AbortReason, OutcomeId};
use kv_types::wire::Refusal;
use serde_json::json;

use crate::exit::ExitCode;
use crate::format::Format;

/// Reason why a command has no answer.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The command makes no sense as typed.
    Usage(String),
    /// Like `Usage`, where the intended word may be known.
    Mistyped {
        /// Description of the mistake.
        what: String,
        /// The right word or command.
        next: Option<String>,
    },
    /// The client could not carry it out.
    Client(ClientError),
    /// A transaction was given up before its commit, because of this.
    RolledBack(String),
    /// Nothing came of it: of a block that is not committed, or of a client that could not be
    /// started.
    Dropped {
        /// The reason.
        what: String,
        /// Exit code.
        code: ExitCode,
    },
    /// A change of the members was decided, but its effects cannot be watched.
    Unwatched(ClientError),
    /// A command of many steps has stopped after some of them may have taken effect.
    Partly {
        /// The failure of the last step.
        cause: Box<Self>,
        /// The work that is done for certain.
        done: String,
        /// The way to finish it.
        next: &'static str,
    },
    /// The answer could not be printed.
    Output(io::Error),
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Self::Client(error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Output(error)
    }
}

impl From<Flaw> for Failure {
    fn from(Flaw(what): Flaw) -> Self {
        let next = "Check the path. Run 'kv backup verify' to see which files are intact, or \
                    'kv backup --full' to take an independent backup.";
        Self::Mistyped { what, next: Some(next.into()) }
    }
}

impl From<Error<ClientError>> for Failure {
    fn from(error: Error<ClientError>) -> Self {
        match error {
            Error::Store(error) => error.into(),
            Error::Key(key, error) => Self::Usage(format!("key {}: {error}", quoted(&key))),
            Error::NotFollowed => {
                let call = CallError::Unavailable { last: None };
                ClientError::Call { call, connections: Vec::new() }.into()
            }
            Error::Fenced => Self::Dropped {
                what: "another 'kv migrate' has taken over".into(),
                code: ExitCode::No,
            },
            Error::Flaw(flaw) => flaw.into(),
            Error::Output(error) => error.into(),
            Error::Refused(what, next) => Self::Mistyped { what, next },
        }
    }
}

impl Failure {
    /// This failure, after earlier steps of the command have taken effect.
    pub(crate) fn after(self, done: impl Into<String>, next: &'static str) -> Self {
        match self {
            Self::Partly { .. } => self,
            cause => Self::Partly { cause: cause.into(), done: done.into(), next },
        }
    }

    /// Exit code of the process after this failure.
    pub(crate) fn exit_code(&self) -> ExitCode {
        match self {
            Self::Usage(_) | Self::Mistyped { .. } => ExitCode::Usage,
            Self::Dropped { code, .. } => *code,
            Self::Client(error) if error.is_outcome_unknown() => ExitCode::Unknown,
            Self::Client(error) if error.is_aborted() => ExitCode::Aborted,
            Self::Client(error)
                if matches!(error.kind(), Some(ErrorKind::NoLease | ErrorKind::NotHolder)) =>
            {
                ExitCode::No
            }
            Self::Client(ClientError::Call {
                call:
                    CallError::Refused(_)
                    | CallError::NoTransaction
                    | CallError::TxnTooLarge { .. }
                    | CallError::WrongOutcomeId { .. },
                ..
            }) => ExitCode::Usage,
            Self::RolledBack(_) => ExitCode::No,
            Self::Client(_) => ExitCode::Unreachable,
            // It was decided, and is perhaps not finished.
            Self::Unwatched(_) | Self::Partly { .. } => ExitCode::Unknown,
            // A reader who closes the pipe has seen enough.
            Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::Done,
            // The command was carried out, so any other code would be wrong.
            Self::Output(_) => ExitCode::Unknown,
        }
    }

    /// Tells the user. `verb` is the command that failed, and `line` its line in a script.
    pub(crate) fn report(&self, verb: &str, format: Format, line: Option<usize>) {
        let code = self.exit_code();
        if code == ExitCode::Done {
            return;
        }
        let what = self.what(verb);
        let next = self.next_step(verb);
        let (changed, sentence) = self.changed(verb);
        // Nothing can be done about a standard error that is closed.
        let _ = match format {
            Format::Text => {
                let name = console::style("kv:").for_stderr().red().bold();
                writeln!(io::stderr(), "{name} {}{what}\n{sentence}. {next}", place(line))
            }
            Format::Json => {
                let error = json!({
                    "error": what,
                    "line": line,
                    "request": self.request(),
                    "outcome": self.outcome().map(|id| id.to_string()),
                    "changed": changed,
                    "next": next,
                    "exit_code": code as u8,
                });
                writeln!(io::stderr(), "{}", crate::notation::escaped(&error.to_string()))
            }
        };
    }

    pub(crate) fn what(&self, verb: &str) -> String {
        match self {
            Self::Usage(message) | Self::RolledBack(message) => message.clone(),
            Self::Mistyped { what, .. } | Self::Dropped { what, .. } => what.clone(),
            Self::Client(ClientError::Call {
                call: CallError::Aborted(AbortReason::LockTimeout),
                ..
            }) if matches!(verb, "put" | "delete" | "cas" | "the command") => {
                format!("{verb} timed out waiting for a transaction to release its lock on the key")
            }
            Self::Client(error) => error.to_string(),
            Self::Partly { cause, done, .. } => {
                format!("stopped after {done}: {}", cause.what(verb))
            }
            Self::Unwatched(error) => {
                format!("cannot track the progress of the shard moves: {error}")
            }
            Self::Output(error) => format!("cannot write the output: {error}"),
        }
    }

    fn request(&self) -> Option<String> {
        match self {
            Self::Client(ClientError::Call {
                call: CallError::UnknownOutcome { request, .. },
                ..
            }) => Some(request.to_string()),
            Self::Usage(_)
            | Self::Mistyped { .. }
            | Self::Client(_)
            | Self::RolledBack(_)
            | Self::Dropped { .. }
            | Self::Unwatched(_)
            | Self::Partly { .. }
            | Self::Output(_) => None,
        }
    }

    /// The id by which an unknown outcome can be asked for.
    fn outcome(&self) -> Option<OutcomeId> {
        match self {
            Self::Client(error) => error.outcome_id(),
            Self::Usage(_)
            | Self::Mistyped { .. }
            | Self::RolledBack(_)
            | Self::Dropped { .. }
            | Self::Unwatched(_)
            | Self::Partly { .. }
            | Self::Output(_) => None,
        }
    }

    /// Returns true if anything was changed: a word for programs and a sentence for people.
    fn changed(&self, verb: &str) -> (&'static str, &'static str) {
        match self {
            Self::Client(ClientError::Call { call: CallError::WrongOutcomeId { .. }, .. }) => {
                ("nothing", "No request was sent")
            }
            Self::Client(_) if verb == "outcome" => {
                ("unknown", "The outcome of the transaction is still unknown")
            }
            Self::Client(error) if error.is_outcome_unknown() && is_of_many(verb) => (
                "unknown",
                "The transaction may or may not have committed, and could still commit later",
            ),
            Self::Client(ClientError::Call { call: CallError::AdminUnknown, .. }) => (
                "unknown",
                "The change may or may not have been committed, and could still be committed \
                 later",
            ),
            Self::Partly { .. } => {
                ("partly", "That part was applied, and some of the rest may have been")
            }
            Self::Unwatched(_) => {
                ("done", "The change is committed and continues in the background")
            }
            Self::Client(error) if error.is_outcome_unknown() => (
                "unknown",
                "The write may or may not have been applied, and could still be applied later",
            ),
            Self::Usage(_)
            | Self::Mistyped { .. }
            | Self::Client(_)
            | Self::RolledBack(_)
            | Self::Dropped { .. } => ("nothing", "Nothing was changed"),
            Self::Output(_) => ("done", "The command itself was executed"),
        }
    }

    fn next_step(&self, verb: &str) -> String {
        if let Self::Mistyped { next: Some(next), .. } = self {
            return next.clone();
        }
        match self.outcome() {
            Some(id) => format!("Check the outcome with 'kv outcome {id}'."),
            None => self.next_step_without_id(verb).to_owned(),
        }
    }

    fn next_step_without_id(&self, verb: &str) -> &'static str {
        if let Self::Partly { next, .. } = self {
            return next;
        }
        if let Self::Dropped { .. } = self {
            return "It is safe to retry from the beginning.";
        }
        if let Self::Output(_) = self {
            return "Fix the output destination, then read the data to see the result.";
        }
        if let Self::Client(ClientError::Call { call: CallError::Refused(refusal), .. }) = self
            && let Some(next) = next_snapshot(refusal)
        {
            return next;
        }
        if let Self::Unwatched(_) = self {
            return "Check 'kv cluster status'. It is safe to retry the command.";
        }
        if let Self::Client(ClientError::Call { connections, .. }) = self
            && connections.iter().any(|failure| {
                matches!(
                    *failure.error,
                    kv_client::ConnectionError::Refused(kv_client::HelloRefusal::Insecure(_))
                )
            })
        {
            return "The cluster requires TLS: pass --tls-ca FILE. --endpoints and KV_ENDPOINTS \
                    override the default profile.";
        }
        if let Self::Client(ClientError::Call { call, .. }) = self {
            match call {
                CallError::WrongOutcomeId { .. } => {
                    return "Copy the complete ID from the error message, and connect to the \
                            cluster that ran the transaction.";
                }
                CallError::TxnTooLarge { .. } => return "Split it into smaller transactions.",
                CallError::Refused(Refusal::Other { code: Refusal::NO_LOGIN, .. }) => {
                    return "Check your credentials, and authenticate with 'kv login USER', --user or \
                            a client certificate.";
                }
                CallError::Refused(Refusal::Other { code: Refusal::DENIED, .. }) => {
                    return "'kv role list' shows your permissions; an administrator can grant more.";
                }
                CallError::Refused(Refusal::Other { code: Refusal::LIMITED, .. }) => {
                    return "Wait, then retry.";
                }
                CallError::Unavailable {
                    last: Some(Refusal::Other { code: Refusal::NO_REPLICA, .. }),
                } => return "'kv keyspace status NAME' shows the nodes that are down.",
                CallError::Refused(Refusal::Other { code: Refusal::CORRUPT, .. })
                | CallError::Unavailable {
                    last: Some(Refusal::Other { code: Refusal::CORRUPT, .. }),
                } => return "'kv doctor' says what to do.",
                _ => {}
            }
        }
        if let Self::Client(ClientError::Call { connections, .. }) = self
            && let Some(advice) = connections.iter().find_map(|it| release_advice(&it.error))
        {
            return advice;
        }
        match if let Self::Client(error) = self { error.kind() } else { None } {
            Some(ErrorKind::WrongType) => {
                return "Use a command for that type (see 'kv help'), or delete the key first.";
            }
            Some(ErrorKind::NotHolder | ErrorKind::NoLease) => {
                return "Stop any work that depends on this lock or lease.";
            }
            Some(ErrorKind::CursorTooOld) => {
                return "Start again with --snapshot and without the old cursor.";
            }
            Some(ErrorKind::NoFeed) => {
                return "A change feed records only the changes made after you enable it.";
            }
            _ => {}
        }
        match (self.exit_code(), verb) {
            (ExitCode::Unknown | ExitCode::Usage, "keyspace") => "See 'kv keyspace list'.",
            (ExitCode::Unknown | ExitCode::Usage, "user") => {
                "See 'kv user list' and 'kv role list'."
            }
            (ExitCode::Unknown, "index") => "See 'kv index list'.",
            (ExitCode::Usage, "sql") => "See 'kv sql --help'.",
            (ExitCode::Unknown, "cluster") => {
                "Check 'kv cluster status'. It is safe to retry the command."
            }
            (ExitCode::Usage, "cluster") => {
                "See 'kv cluster status' for the state of each node and shard."
            }
            (ExitCode::Unknown, "put") => {
                "Retrying this put is safe if no client, including you, makes another write to \
                 the key; otherwise, read the key first."
            }
            (ExitCode::Unknown, "delete") => {
                "Retrying this delete is safe if no client, including you, makes another write to \
                 the key; the retry may report 'not found'."
            }
            (ExitCode::Unknown, "txn" | "batch" | "outcome" | "sql") => {
                "Read the affected keys before you decide whether to retry."
            }
            (ExitCode::Aborted, _) => "It is safe to retry from the beginning.",
            (ExitCode::No, _) => "Read the current values before you retry.",
            (ExitCode::Unknown, _) => "Read the key before you decide whether to retry.",
            (ExitCode::Unreachable, _) => {
                "Check --endpoints and 'kv cluster status', then retry. A new cluster forms only \
                 once all of its bootstrap nodes are running."
            }
            _ => "See 'kv help'.",
        }
    }
}

/// The advice for a node whose release is too far from this one.
fn release_advice(error: &kv_client::ConnectionError) -> Option<&'static str> {
    use kv_types::wire::{HelloRefusal, VERSION_OLDEST};
    let kv_client::ConnectionError::Refused(HelloRefusal::Version { max, .. }) = error else {
        return None;
    };
    Some(match *max < VERSION_OLDEST {
        true => "The nodes are too old for this kv. Upgrade them, or use the kv of their release.",
        false => "This kv is too old for the nodes. Upgrade it.",
    })
}

/// The beginning of a message about a line of a script.
pub(crate) fn place(line: Option<usize>) -> String {
    line.map_or_else(String::new, |line| format!("line {line}: "))
}

/// Returns true if a command writes any keys.
fn is_of_many(verb: &str) -> bool {
    matches!(verb, "txn" | "batch" | "sql")
}

/// The next step after a read at a moment that cannot be read.
fn next_snapshot(refusal: &Refusal) -> Option<&'static str> {
    if let Refusal::SnapshotTooOld { .. } = refusal {
        return Some("Retry with a later --at, or omit it to read the latest data.");
    }
    if let Refusal::FutureTimestamp { .. } = refusal {
        return Some("Set --at to a version that the cluster has returned, or leave it out.");
    }
    None
}

#[cfg(test)]
mod tests {
    use kv_types::id::{ClusterId, RequestId, SessionId, ShardId, Timestamp};
    use kv_types::txn::TxnId;

    use super::*;

    fn failed(call: CallError) -> Failure {
        Failure::Client(ClientError::Call { call, connections: vec![] })
    }

    #[test]
    fn unknown_outcome_of_a_transaction_says_what_to_ask() {
        let session = SessionId { opened_ts: Timestamp(17), nonce: 0xab };
        let request = RequestId { session, sequence: 9, acked_below: 3 };
        let id = OutcomeId::new(ClusterId(7), ShardId(2), TxnId { session, number: 4 }, request);
        let failure = failed(CallError::UnknownOutcome { request, id: Some(id) });
        assert_eq!(failure.exit_code(), ExitCode::Unknown);
        let next = "Check the outcome with 'kv outcome s2-17-00000000000000ab-4-9-5bb7d60f'.";
        assert_eq!(failure.next_step("txn"), next);
        let plain = failed(CallError::UnknownOutcome { request, id: None });
        assert!(plain.next_step("put").contains("put is safe"));

        let forgotten = failed(CallError::OutcomeForgotten { id });
        assert_eq!(forgotten.exit_code(), ExitCode::Unknown);
        assert_eq!(forgotten.changed("outcome").0, "unknown");
        let wrong = failed(CallError::WrongOutcomeId { id });
        assert_eq!(wrong.exit_code(), ExitCode::Usage);
        assert_eq!(wrong.changed("outcome"), ("nothing", "No request was sent"));
        assert!(wrong.next_step("outcome").starts_with("Copy the complete ID"));
        let too_large = CallError::TxnTooLarge { what: "bytes".into(), size: 2, size_max: 1 };
        assert_eq!(failed(too_large).next_step("batch"), "Split it into smaller transactions.");
        let unanswered = failed(CallError::Unavailable { last: None });
        assert_eq!(unanswered.exit_code(), ExitCode::Unreachable);
        assert_eq!(unanswered.changed("outcome").0, "unknown");
    }

    #[test]
    fn write_that_never_got_its_lock_says_so() {
        let failure = failed(CallError::Aborted(AbortReason::LockTimeout));
        assert_eq!(failure.exit_code(), ExitCode::Aborted);
        assert!(failure.what("put").starts_with("put timed out"), "{}", failure.what("put"));
        assert_eq!(failure.changed("put"), ("nothing", "Nothing was changed"));
        assert!(failure.what("batch").contains("was aborted"), "{}", failure.what("batch"));
    }

    #[test]
    fn read_at_a_wrong_moment_says_what_to_do_next() {
        let at = Timestamp(5);
        let refusals = [
            (Refusal::SnapshotTooOld { at, oldest: Timestamp(9) }, "a later --at"),
            (Refusal::FutureTimestamp { at, newest: Timestamp(4) }, "or leave it out"),
        ];
        for (refusal, next) in refusals {
            let call = CallError::Refused(refusal);
            let failure = Failure::Client(ClientError::Call { call, connections: vec![] });
            assert_eq!(failure.exit_code(), ExitCode::Usage);
            assert_eq!(failure.changed("scan"), ("nothing", "Nothing was changed"));
            assert!(failure.next_step("scan").contains(next), "{}", failure.next_step("scan"));
        }
    }
}
