//! Read requests and results that clients, nodes and stores exchange.
//!
//! The [state machine](crate::machine) evaluates them.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::eventual::{Cells, Probe, Span, Sum};
use crate::feed::Changes;
use crate::id::{KeyspaceId, Timestamp};
use crate::op::{Found, Key, Page};
use crate::values::{Datum, Moment, Op, Script, Trial, ValueError};

/// An allowance for what a row takes beside its key and value.
const ROW_BYTES: usize = 64;

/// The newest version of a key, with its value unless it is deleted.
pub type Newest = (Timestamp, Option<Datum>);

/// Operations that are tried on a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The key.
    pub key: Key,
    /// Updates of the same transaction that come before.
    pub earlier: Script,
    /// The operations.
    pub ops: Vec<Op>,
    /// Their time; none leaves it to the node.
    pub moment: Option<Moment>,
}

impl Run {
    /// Returns whether the operations may change the key.
    #[doc(hidden)]
    pub fn is_update(&self) -> bool {
        self.ops.iter().any(Op::is_update)
    }
}

/// A question for the heads of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetch {
    /// The keys, of which there is at least one.
    pub keys: Vec<Key>,
    /// The work that waits for the first key.
    pub need: Option<Need>,
    /// False if the step must not wait for a transaction that may itself wait.
    pub waits: bool,
}

/// Operations that wait for rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Need {
    /// The operations. On the stored value they read about the same rows as on the draft.
    pub ops: Vec<Op>,
    /// Their time, if it is known.
    pub moment: Moment,
    /// A node that the draft certainly lacks.
    pub node: Option<u64>,
}

/// The answer to a [`Fetch`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetched {
    /// The heads of the first keys, as many as fit.
    pub heads: Vec<Newest>,
    /// The rows for the need, by their nodes; none if they are too many, or one is missing.
    pub rows: Option<Vec<(u64, Bytes)>>,
}

/// The answer to a [`Query`](crate::machine::Query).
/// Its encoding does not name the variant, which follows from the query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Answer {
    /// What a key holds; none if it does not exist.
    Found(Option<Found>),
    /// The keys of a range.
    Page(Page),
    /// The result of operations.
    Tried(Box<Trial>),
    /// The key holds no string.
    Refused(ValueError),
    /// One of the answers above, and the millisecond in which something that it shows expires.
    Until(Box<Self>, u64),
    /// The answer depends on the time.
    NeedsTime {
        /// The key behind the page, if a range was read and goes on.
        next: Option<Key>,
    },
    /// Something of the node's own cells.
    Local(Box<LocalAnswer>),
    /// A page of a feed.
    Changes(Box<Changes>),
    /// Rows for drafts.
    Fetched(Box<Fetched>),
}

impl Answer {
    /// Bytes that the answer takes in memory, about.
    pub fn size(&self) -> usize {
        match self {
            Self::Found(found) => found.as_ref().map_or(0, |found| found.value.size()),
            Self::Page(page) => {
                let rows = page.rows.iter();
                rows.map(|row| row.key.bytes.len() + row.found.value.size() + ROW_BYTES).sum()
            }
            Self::Tried(trial) => codec::encoded_bytes(trial),
            Self::Local(answer) => codec::encoded_bytes(answer),
            Self::Changes(changes) => codec::encoded_bytes(changes),
            Self::Fetched(fetched) => codec::encoded_bytes(fetched),
            Self::Until(answer, _) => answer.size(),
            Self::Refused(_) | Self::NeedsTime { .. } => 0,
        }
    }

    pub(crate) fn until(self, end: Option<u64>) -> Self {
        match end {
            Some(end) => Self::Until(Box::new(self), end),
            None => self,
        }
    }

    /// The answer itself, and the millisecond in which something that it shows expires.
    #[doc(hidden)]
    pub fn split(self) -> (Self, Option<u64>) {
        let Self::Until(answer, end) = self else { return (self, None) };
        (*answer, Some(end))
    }
}

/// The answer to a [`LocalQuery`](crate::machine::LocalQuery).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum LocalAnswer {
    /// Cells, empty ones included.
    Cells(Cells),
    /// Probes, those for single cells with their keys; and the spans that are left.
    Probes(Vec<(Probe, Option<Key>)>, Vec<Span>),
    /// For each probe, true if something may be missing here.
    Verdicts(Vec<bool>),
    /// The sums by bucket.
    Buckets(KeyspaceId, BTreeMap<u16, Sum>),
}
