//! The place of a node in a cluster with [founders](crate::bootstrap::founders).

use kv_client::access::digest_of;
use kv_core::cluster::Member;
use kv_core::id::{Address, Incarnation, NodeId};

/// The lasting identity of a node, whatever its directory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    /// The id that it has, or once had, as a founder.
    pub(crate) founder: Option<NodeId>,
    mark: u32,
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
        Self { founder, mark: u32::from_be_bytes([a, b, c, d]) }
    }

    /// The incarnation of a new directory.
    pub(crate) fn incarnation(self, random: u64) -> Incarnation {
        Incarnation(u64::from(self.mark) << 32 | random >> 32)
    }

    pub(crate) fn was_held_by(self, member: &Member) -> bool {
        Some(member.id) == self.founder || self.has_created(member.incarnation)
    }

    /// Returns whether the directory with this incarnation was created at this place.
    pub(crate) fn has_created(self, incarnation: Incarnation) -> bool {
        incarnation.0 >> 32 == u64::from(self.mark)
    }
}
