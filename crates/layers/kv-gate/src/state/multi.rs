//! The transaction that a connection prepares with `WATCH` and `MULTI`.

use std::collections::{BTreeMap, BTreeSet};

use kv_types::op::Key;
use kv_types::txn::OPERATIONS_MAX;

use crate::args::Args;
use crate::error::{Error, command_error};
use crate::resp::{Reply, size_of_words};
use crate::results::Description;

/// The state of a key at its `WATCH`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Watched {
    pub(crate) description: Description,
    /// The length of a hash whose fields expire. Expiry changes no version, but at one version the length can only
    /// shrink, so an equal length means that no field has expired.
    pub(crate) field_count: Option<i64>,
}

/// The requests and conditions of the next `EXEC`.
#[derive(Debug, Default)]
pub(crate) struct Multi {
    /// The requests since `MULTI`, each of which names a command; none without a `MULTI`.
    pub(crate) queued: Option<Vec<Args>>,
    /// True if a request was refused.
    pub(crate) is_spoiled: bool,
    pub(crate) watched: BTreeMap<Key, Watched>,
    /// The keys whose `WATCH` has failed. They count as changed, since a pipelining client goes on regardless.
    pub(crate) missed: BTreeSet<Key>,
    /// The memory of requests and watched keys.
    pub(crate) bytes: usize,
}

impl Multi {
    pub(crate) fn is_open(&self) -> bool {
        self.queued.is_some()
    }

    /// The reply to a request that is refused. No transaction with it runs.
    pub(crate) fn spoil(&mut self, error: Error) -> Reply {
        self.is_spoiled = self.is_open();
        error.into()
    }

    pub(crate) fn queue(&mut self, args: Args) -> Reply {
        let queued = self.queued.get_or_insert_default();
        if queued.len() >= OPERATIONS_MAX {
            let text = format!("a transaction has at most {OPERATIONS_MAX} commands");
            return self.spoil(command_error(text));
        }
        self.bytes += size_of_words(&args.words);
        queued.push(args);
        Reply::status("QUEUED")
    }
}
