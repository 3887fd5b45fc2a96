//! The ways in which a command ends without its result.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use kv_router::CallError;
use kv_types::meeting::Line;
use kv_types::op::Key;
use kv_types::time::Instant;
use kv_types::values::{ErrorKind, ValueError};
use kv_types::wire::Refusal;

use crate::args::Args;
use crate::resp::Reply;

pub(crate) type Result<T = Reply> = std::result::Result<T, Error>;

pub(crate) const NOT_AN_INTEGER: &str = "value is not an integer or out of range";
pub(crate) const NOT_A_FLOAT: &str = "value is not a valid float";
/// The end of the message of a command that has been rolled back.
pub(crate) const NOTHING_CHANGED: &str = "; nothing was changed";
pub(crate) const UNKNOWN: &str =
    "UNKNOWN the cluster did not answer in time; the command may or may not take effect";
/// The errors that report a limit of this store.
pub(crate) const LIMITS: [ErrorKind; 3] =
    [ErrorKind::TooMany, ErrorKind::TooLarge, ErrorKind::TooMuchWork];

/// The end of a command without its result.
#[derive(Debug)]
pub(crate) enum Error {
    /// The command is wrong, in these words. *It changed nothing*, and a transaction goes on.
    Command(String),
    /// The command does not fit the value. *It changed nothing*, and a transaction goes on.
    Value(ValueError),
    /// A call has failed, and with it the transaction. The error tells the effect.
    Call(Box<CallError>),
    /// The transaction is given up, in these words. *Nothing was changed.*
    Fatal(String),
    /// The attempt must be rolled back and run again with its scripts on workers. *Nothing was changed.*
    Rerun,
    /// There is nothing to take yet.
    Wait(Box<Wait>),
}

/// The wish of a command to wait.
#[derive(Clone, Debug)]
pub(crate) struct Wait {
    pub(crate) keys: Vec<Key>,
    pub(crate) lane: Bytes,
    /// None waits for ever.
    pub(crate) timeout: Option<Duration>,
    /// The reply of a command that must not wait.
    pub(crate) nothing: Reply,
    /// The request to run at a wake-up, if it is another one.
    pub(crate) request: Option<Args>,
    /// When to run the command again without a wake-up, because this key expires.
    pub(crate) recheck: Option<(Instant, Key)>,
}

impl Wait {
    pub(crate) fn new(keys: Vec<Key>, lane: impl Into<Bytes>, timeout: Option<Duration>) -> Self {
        Self {
            keys,
            lane: lane.into(),
            timeout,
            nothing: Reply::NullArray,
            request: None,
            recheck: None,
        }
    }

    /// The name of the wait queue for one of the keys.
    pub(crate) fn line(&self, key: &Key) -> Line {
        Line { key: key.clone(), lane: self.lane.clone() }
    }
}

impl From<Wait> for Error {
    fn from(wait: Wait) -> Self {
        Self::Wait(wait.into())
    }
}

/// An error of a command with the general code.
pub(crate) fn command_error(text: impl Display) -> Error {
    Error::Command(format!("ERR {text}"))
}

pub(crate) fn syntax() -> Error {
    command_error("syntax error")
}

/// Fails with the general code unless a condition holds.
pub(crate) fn ensure(holds: bool, text: &str) -> Result<()> {
    if holds { Ok(()) } else { Err(command_error(text)) }
}

/// Like [`ensure`], for a limit that Redis does not have. Exceeding it rolls a script back.
pub(crate) fn ensure_fits(fits: bool, text: &str) -> Result<()> {
    if fits { Ok(()) } else { Err(ErrorKind::TooLarge.because(text).into()) }
}

impl Error {
    pub(crate) fn is(&self, kind: ErrorKind) -> bool {
        matches!(self, Self::Value(error) if error.kind == kind)
    }

    /// The same error, in other words if it is of that kind.
    pub(crate) fn naming(self, kind: ErrorKind, text: &str) -> Self {
        match self.is(kind) {
            // A limit keeps its kind, by which scripts recognize it.
            true if LIMITS.contains(&kind) => kind.because(text).into(),
            true => command_error(text),
            false => self,
        }
    }

    /// The error of a command that has already made an update, which only a rollback of the transaction undoes.
    pub(crate) fn into_fatal(self) -> Self {
        match self {
            Self::Value(error) => Self::Fatal(format!("ERR {error}{NOTHING_CHANGED}")),
            error => error,
        }
    }

    /// The error of a command that has already had an effect which cannot be rolled back.
    pub(crate) fn after(self, effect: &str) -> Self {
        let Reply::Error(text) = self.into() else {
            unreachable!("a command that waits has had no effect")
        };
        Self::Fatal(format!("{}; {effect}", text.strip_suffix(NOTHING_CHANGED).unwrap_or(&text)))
    }

    /// The reply of one of several commands of a transaction, unless the transaction has ended.
    pub(crate) fn within_transaction(self) -> Result {
        match self {
            Self::Call(_) | Self::Fatal(_) | Self::Rerun => Err(self),
            Self::Command(_) | Self::Value(_) | Self::Wait(_) => Ok(self.into()),
        }
    }
}

impl From<ValueError> for Error {
    fn from(error: ValueError) -> Self {
        Self::Value(error)
    }
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        Self::Call(error.into())
    }
}

/// The error of a value that a refusal stands for.
pub(crate) fn value_error(error: &CallError) -> Option<ValueError> {
    let CallError::Refused(Refusal::Other { code, text, .. }) = error else { return None };
    ErrorKind::from_code(*code).map(|kind| kind.because(text))
}

impl From<Error> for Reply {
    fn from(error: Error) -> Self {
        Self::Error(match error {
            Error::Command(text) | Error::Fatal(text) => text,
            Error::Rerun => format!("TRYAGAIN the script was interrupted{NOTHING_CHANGED}"),
            Error::Wait(wait) => return wait.nothing,
            Error::Value(error) => words_of_value(&error),
            Error::Call(error) => words_of_call(&error),
        })
    }
}

fn words_of_value(error: &ValueError) -> String {
    match error.kind {
        ErrorKind::WrongType => {
            "WRONGTYPE Operation against a key holding the wrong kind of value".into()
        }
        ErrorKind::NotAnInteger => format!("ERR {NOT_AN_INTEGER}"),
        ErrorKind::NotANumber => format!("ERR {NOT_A_FLOAT}"),
        ErrorKind::Overflow => "ERR increment or decrement would overflow".into(),
        ErrorKind::KeyspaceFull => format!("OOM {error}"),
        ErrorKind::ReadOnly => format!("READONLY {error}"),
        ErrorKind::NoKeyspace => format!("ERR {error}; run SELECT to recreate it"),
        _ => format!("ERR {error}"),
    }
}

pub(crate) fn words_of_denial(refusal: &Refusal) -> String {
    match refusal {
        Refusal::Other { code: Refusal::DENIED, .. } => format!("NOPERM {refusal}"),
        _ => format!("NOAUTH Authentication required: {refusal}"),
    }
}

fn words_of_call(error: &CallError) -> String {
    if let Some(error) = value_error(error) {
        return words_of_value(&error);
    }
    let code = match error {
        // Libraries repeat a command after a closed connection, and after codes that they know.
        CallError::UnknownOutcome { .. } | CallError::OutcomeForgotten { .. } => {
            return UNKNOWN.into();
        }
        CallError::Refused(refusal) if refusal.is_denial() => {
            return format!("{}; nothing was changed", words_of_denial(refusal));
        }
        CallError::Refused(refusal) | CallError::Unavailable { last: Some(refusal) }
            if refusal.retry_after().is_some() =>
        {
            return format!("LIMITED {refusal}; nothing was changed");
        }
        CallError::Unavailable { .. } => "CLUSTERDOWN",
        CallError::Aborted(_) | CallError::Refused(Refusal::SnapshotTooOld { .. }) => "TRYAGAIN",
        CallError::Refused(Refusal::NoSpace { .. }) => "OOM",
        _ => "ERR",
    };
    format!("{code} {error}; nothing was changed")
}
