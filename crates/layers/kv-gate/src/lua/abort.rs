//! The errors that the sandbox causes. Unlike a script's own errors, they cannot be caught, and they roll back.

use std::fmt;

use mlua::Error;

/// The reason for which a script was aborted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Abort {
    Time,
    Memory,
    /// A replay did not call the commands that were recorded.
    Diverged,
    /// Any other limit, with its message.
    Other(String),
}

impl Abort {
    /// The error with which a library function reports a limit that Redis does not have.
    pub(super) fn limit(message: &str) -> Error {
        Self::Other(message.into()).into()
    }

    /// The abort that caused an error; none if the error is the script's own.
    pub(super) fn cause_of(error: &Error) -> Option<Self> {
        match error {
            Error::MemoryError(_) | Error::StackError => Some(Self::Memory),
            Error::CallbackError { cause, .. } | Error::BadArgument { cause, .. } => {
                Self::cause_of(cause)
            }
            other => other.downcast_ref::<Self>().cloned(),
        }
    }
}

impl fmt::Display for Abort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Time => "the script was stopped after its time limit",
            Self::Memory => {
                "not enough memory: a script can use 32 MiB, so process less data per call"
            }
            Self::Diverged => {
                "the script called different commands when it was replayed: \
                 move its commands out of comparators, metamethods and iterators"
            }
            Self::Other(message) => message,
        })
    }
}

impl std::error::Error for Abort {}

impl From<Abort> for Error {
    fn from(abort: Abort) -> Self {
        Self::external(abort)
    }
}

/// The sandbox turns a script's own errors into replies, so every error that escapes it is an abort.
impl From<Error> for Abort {
    fn from(error: Error) -> Self {
        Self::cause_of(&error).unwrap_or_else(|| {
            Self::Other(error.to_string().lines().next().unwrap_or_default().into())
        })
    }
}
