//! The place of a node in a cluster with [founders](crate::bootstrap::founders).

use kv_client::access::digest_of;
use kv_types::cluster::Member;
use kv_types::id::{Address, Incarnation, NodeId};

/// The lasting identity of a node, whatever its directory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    /// The id that it has, or once had, as a founder.
    pub(crate) founder: Option<NodeId>,
    mark: u32,
    /// True if the name is the node's address, which the cluster map records for each member.
    is_address: bool,
}

impl Place {
    /// The place of the node with a name. A founder's name is its address, its host, or the host's first label.
    pub(crate) fn of(name: &str, founders: &[Address]) -> Self {
        let is_own = |it: &Address| {
            it.0.strip_prefix(name)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with([':', '.']))
        };
        let [a, b, c, d, ..] = digest_of(name.as_bytes());
        let founder = founders.iter().position(is_own).map(|at| NodeId(at as u64 + 1));
        Self { founder, mark: u32::from_be_bytes([a, b, c, d]), is_address: false }
    }

    /// The place of a node without `--name`.
    pub(crate) fn of_address(address: &Address, founders: &[Address]) -> Self {
        Self { is_address: true, ..Self::of(&address.0, founders) }
    }

    /// The incarnation of a new directory.
    pub(crate) fn incarnation(self, random: u64) -> Incarnation {
        Incarnation(u64::from(self.mark) << 32 | random >> 32)
    }

    /// Returns whether a member last ran at this place, whose node has the address `own`.
    pub(crate) fn was_held_by(self, member: &Member, own: &Address) -> bool {
        // The id and the incarnation tell only where a directory was created, and it may have been moved since.
        if self.is_address {
            return member.address == *own;
        }
        Some(member.id) == self.founder || self.has_created(member.incarnation)
    }

    /// Returns whether a node may replace an earlier member of this place. One whose directory was moved here from
    /// another node replaces nobody.
    pub(crate) fn is_successor(self, node: NodeId, incarnation: Incarnation) -> bool {
        self.founder != Some(node) && self.has_created(incarnation)
    }

    /// Returns whether the directory with this incarnation was created at this place.
    pub(crate) fn has_created(self, incarnation: Incarnation) -> bool {
        incarnation.0 >> 32 == u64::from(self.mark)
    }
}
