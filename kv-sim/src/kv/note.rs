//! Messages of a process to the checks.

use std::any::Any;

use kv_core::node::Event;
use kv_core::raft::Configuration;
use kv_types::id::{LogId, ShardId};

use crate::engine::MemberChange;

/// A message of a process to the checks.
#[derive(Debug)]
pub enum Note {
    /// A node's event.
    Node(Event),
    /// A replica has applied entries.
    Applied(Applied),
    /// An event that only its receiver knows: of a client for its history, or of a server for the
    /// observer of eventual keyspaces. A client's [`Violation`](crate::engine::Violation) ends the run.
    Client(Box<dyn Any + Send>),
    /// A result of an operator.
    Operator(OperatorEvent),
    /// The server has emptied its disk, to join as a new member.
    Wiped,
    /// The server applies an entry of a shard otherwise than it is in the log.
    Misapplied(ShardId),
    /// The server has forgotten the applied state of a shard.
    Forgotten(ShardId),
}

/// Entries that a replica has applied.
#[derive(Debug)]
pub struct Applied {
    /// The shard.
    pub shard: ShardId,
    /// Each entry with a hash of its payload.
    pub entries: Vec<(LogId, u64)>,
    /// Applied entries that change the members, with the new configuration.
    pub configurations: Vec<(LogId, Configuration)>,
    /// The hash of the state after the last one. None if the shard's only replica has lost rows, which its log does not
    /// tell.
    pub state_hash: Option<u64>,
}

/// Results of an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperatorEvent {
    /// A change is complete, with all that follows from it.
    Changed {
        /// The kind of change.
        change: MemberChange,
        /// True if the server that joined had been a member before.
        returned: bool,
    },
    /// The cluster refused a change.
    Refused,
    /// A node is about to be removed by force, which gives up the eventual keys that only it has.
    Forced(kv_types::id::NodeId),
}
