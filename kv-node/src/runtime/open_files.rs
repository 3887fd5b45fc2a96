//! The limit of open files.
//!
//! Connections, tables and the log share one limit. The system starts a process with a low one,
//! mostly 1,024, for the sake of old programs that fail beyond it, and lets the process raise it up
//! to a hard limit. Tables take a bounded part: a closed table is opened when it is read.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The limit if the system names none.
const UNLIMITED: u64 = 1 << 20;
/// Files that a node needs without connections: the log, a few tables, and its own sockets.
const LIMIT_MIN: u64 = 64;
/// The part of the limit that the tables of a node may take. Several nodes may share a process.
const TABLES_PART: u64 = 8;
/// Limit of open tables; more of them make nothing faster.
const TABLES_MAX: u64 = 4_096;

/// Raises the limit as far as the system lets the process.
pub(crate) fn raise() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // macOS names no hard limit, and refuses more than this.
    let raised = Rlimit { current: maximum.or_else(|| current.map(|it| it.max(10_240))), maximum };
    if current != maximum
        && let Err(error) = setrlimit(Resource::Nofile, raised)
    {
        tracing::warn!("cannot raise the open file limit above {}: {error}", limit());
    }
    if limit() < LIMIT_MIN {
        tracing::warn!(
            "the open file limit is {}; a node needs {LIMIT_MIN} and may hang with fewer. Raise the limit \
             (ulimit -n)",
            limit()
        );
    }
}

/// Number of files that the process may have open.
pub(crate) fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(UNLIMITED)
}

/// Number of open files that the tables of one node may take.
pub(crate) fn tables_max() -> usize {
    let share = (limit() / TABLES_PART).clamp(1, TABLES_MAX);
    usize::try_from(share).unwrap_or(usize::MAX)
}
