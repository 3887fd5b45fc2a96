//! Members of a group, and changes of them (Raft thesis, section 4.3).
//!
//! A [`Configuration`] names the *voters*, whose majority decides, and the *learners*, which get
//! the log but have no vote. A change of voters goes through a *joint* configuration in which both
//! the new and the old voters must agree, each by a majority of their own, so that two disjoint
//! majorities never exist, however many voters change at once.
//!
//! A configuration is an entry of the log. Each replica uses it as soon as it has *appended* the
//! entry (thesis 4.1), and returns to the one before if the entry is truncated. Every change raises
//! the epoch by one, which tells the later of two configurations of a group.
//!
//! **What this leaves out:** the conditions under which a leader may propose a change.

use alloc::collections::BTreeSet;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::quorum;
use crate::id::{Epoch, NodeId};

/// The members of a group.
///
/// - No node is both voter and learner.
/// - `outgoing` is empty unless the configuration is joint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// Number of the configuration, which grows by one with each change. It is 0 on a replica that
    /// has not been told its configuration.
    pub epoch: Epoch,
    /// The nodes whose majority decides.
    pub voters: BTreeSet<NodeId>,
    /// The voters before the change, while the configuration is joint. Their majority must agree,
    /// too.
    pub outgoing: BTreeSet<NodeId>,
    /// The nodes that get the log but have no vote.
    pub learners: BTreeSet<NodeId>,
}

/// The result of a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteResult {
    /// A quorum has granted.
    Won,
    /// A quorum can no longer be reached.
    Lost,
    /// The voters that have not answered decide.
    Pending,
}

impl Configuration {
    /// The configuration that a group begins with.
    pub fn initial(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self { epoch: Epoch(1), voters: voters.into_iter().collect(), ..Self::default() }
    }

    /// Returns whether a change of voters is halfway.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns whether the node has a vote.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }

    /// Returns whether the node is a voter or learner.
    pub fn is_member(&self, node: NodeId) -> bool {
        self.is_voter(node) || self.learners.contains(&node)
    }

    /// The voters, new and old, each once, in order.
    pub fn all_voters(&self) -> impl Iterator<Item = NodeId> {
        self.voters.union(&self.outgoing).copied()
    }

    /// All members, each once: voters, then learners.
    pub fn members(&self) -> impl Iterator<Item = NodeId> {
        self.all_voters().chain(self.learners.iter().copied())
    }

    /// Returns whether the nodes for which `agrees` is true can decide.
    pub fn is_quorum(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        let has_majority = |voters: &BTreeSet<NodeId>| {
            let mut agreeing = voters.iter().filter(|voter| agrees(**voter));
            agreeing.nth(quorum::majority(voters.len()) - 1).is_some()
        };
        planted!(JointElectionByNew, return has_majority(&self.voters));
        has_majority(&self.voters) && (!self.is_joint() || has_majority(&self.outgoing))
    }

    /// The result of a vote, where `vote` returns the answer of a node, or none if it has not
    /// answered.
    pub fn vote_result(&self, vote: impl Fn(NodeId) -> Option<bool>) -> VoteResult {
        let incoming = quorum::vote_result(self.voters.iter().map(|node| vote(*node)));
        planted!(JointElectionByNew, return incoming);
        if !self.is_joint() {
            return incoming;
        }
        match (incoming, quorum::vote_result(self.outgoing.iter().map(|node| vote(*node)))) {
            (VoteResult::Won, VoteResult::Won) => VoteResult::Won,
            (VoteResult::Lost, _) | (_, VoteResult::Lost) => VoteResult::Lost,
            _ => VoteResult::Pending,
        }
    }

    /// The largest value that a quorum has reached, given the value of each voter; none without
    /// voters.
    pub fn reached<T: Ord + Copy>(&self, reached: impl Fn(NodeId) -> T) -> Option<T> {
        let by = |nodes: &BTreeSet<NodeId>| {
            quorum::reached_by_majority(nodes.iter().map(|node| reached(*node)))
        };
        let incoming = by(&self.voters)?;
        planted!(JointCommitByNew, return Some(incoming));
        if !self.is_joint() {
            return Some(incoming);
        }
        by(&self.outgoing).map(|outgoing| outgoing.min(incoming))
    }

    /// The next configuration on the way to these `voters` and `learners`: the final one if only
    /// learners change, else a joint one, which [`Configuration::left`] ends.
    ///
    /// # Errors
    /// [`ChangeError`]. *Nothing was changed.*
    pub fn changed(
        &self,
        voters: BTreeSet<NodeId>,
        learners: BTreeSet<NodeId>,
    ) -> Result<Self, ChangeError> {
        if self.is_joint() {
            return Err(ChangeError::Joint);
        }
        if voters.is_empty() {
            return Err(ChangeError::NoVoters);
        }
        if let Some(node) = voters.intersection(&learners).next() {
            return Err(ChangeError::Both { node: *node });
        }
        if (&voters, &learners) == (&self.voters, &self.learners) {
            return Err(ChangeError::Unchanged);
        }
        // Majorities of different voter sets need not overlap, so new voters need a joint phase.
        let mut at_once: bool = voters == self.voters;
        planted!(JointSkipped, at_once = true);
        let outgoing = if at_once { BTreeSet::new() } else { self.voters.clone() };
        Ok(Self { epoch: Epoch(self.epoch.0 + 1), voters, outgoing, learners })
    }

    /// The same members under the next epoch.
    ///
    /// # Errors
    /// [`ChangeError::Joint`]. *Nothing was changed.*
    pub fn again(&self) -> Result<Self, ChangeError> {
        if self.is_joint() {
            return Err(ChangeError::Joint);
        }
        Ok(Self { epoch: Epoch(self.epoch.0 + 1), ..self.clone() })
    }

    /// The configuration that ends a joint one.
    ///
    /// # Errors
    /// [`ChangeError::NotJoint`]. *Nothing was changed.*
    pub fn left(&self) -> Result<Self, ChangeError> {
        if !self.is_joint() {
            return Err(ChangeError::NotJoint);
        }
        let epoch = Epoch(self.epoch.0 + 1);
        Ok(Self { epoch, outgoing: BTreeSet::new(), ..self.clone() })
    }
}

impl fmt::Display for Configuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |f: &mut fmt::Formatter<'_>, nodes: &BTreeSet<NodeId>| {
            nodes
                .iter()
                .enumerate()
                .try_for_each(|(at, node)| write!(f, "{}{node}", if at == 0 { "" } else { " " }))
        };
        write!(f, "{}(", self.epoch)?;
        list(f, &self.voters)?;
        write!(f, ")")?;
        if self.is_joint() {
            write!(f, "&(")?;
            list(f, &self.outgoing)?;
            write!(f, ")")?;
        }
        if !self.learners.is_empty() {
            write!(f, " learners(")?;
            list(f, &self.learners)?;
            write!(f, ")")?;
        }
        Ok(())
    }
}

/// The reason for which a configuration cannot follow another. *Nothing was changed.*
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// A change of voters is halfway.
    #[error("the voters are being changed; wait for that to end")]
    Joint,
    /// The configuration is not joint, so there is nothing to end.
    #[error("the configuration is not joint")]
    NotJoint,
    /// A group without voters could decide nothing, not even the next change.
    #[error("a group needs a voter")]
    NoVoters,
    /// One node would have two roles.
    #[error("{node} cannot be voter and learner")]
    Both {
        /// The node.
        node: NodeId,
    },
    /// The group has these members already.
    #[error("that is the configuration already")]
    Unchanged,
}
