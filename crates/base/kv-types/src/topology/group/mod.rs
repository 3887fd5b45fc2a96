//! The members of a Raft group and their roles, as logs, stores and clients name them.
//!
//! **What this leaves out:** the protocol, which is `kv_core::raft`.

mod configuration;
#[doc(hidden)]
pub mod quorum;

use core::fmt;

use serde::{Deserialize, Serialize};

pub use configuration::{ChangeError, Configuration, VoteResult};

/// The role of a replica in its term (Raft paper, section 5.1; pre-candidates: Raft thesis, section
/// 9.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks the voters if they would elect it, without changing any term.
    PreCandidate,
    /// Asks for votes in a term of its own.
    Candidate,
    /// Leads its term.
    Leader,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre-candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        })
    }
}
