//! The readiness checks of a new member.
//!
//! An operator takes readiness as the signal to stop or wipe the next node. Until a new member votes, and the member
//! whose disk it replaces is gone, that would be the second failure of its shards.

use std::sync::atomic::{AtomicBool, Ordering};

use kv_core::node::Status;
use kv_types::cluster::{ClusterMap, Member};
use kv_types::id::Address;

use crate::bootstrap::place::Place;

/// What a node knows of its own place in the cluster.
#[derive(Debug)]
pub(crate) struct Placement {
    place: Option<Place>,
    address: Address,
    /// True if an earlier member of the same name keeps running, so that this node replaces nobody.
    pub(crate) has_namesake: AtomicBool,
    /// Replicas that are planned later, because another node has failed, must not make this one unready.
    has_voted_as_planned: AtomicBool,
}

impl Placement {
    pub(crate) fn new(place: Option<Place>, address: Address) -> Self {
        let (has_namesake, has_voted_as_planned) = Default::default();
        Self { place, address, has_namesake, has_voted_as_planned }
    }

    /// The result of each check, by name.
    pub(super) fn checks(
        &self,
        known: Option<(&Status, &ClusterMap)>,
    ) -> [(&'static str, bool); 2] {
        let has_no_predecessor: bool =
            known.is_some_and(|(status, map)| !self.has_predecessor(status, map));
        // The replacement plans more replicas.
        if has_no_predecessor
            && known.is_some_and(|(status, map)| map.votes_as_planned(status.node))
        {
            self.has_voted_as_planned.store(true, Ordering::Relaxed);
        }
        [
            ("has_no_predecessor", has_no_predecessor),
            ("votes_as_planned", self.has_voted_as_planned.load(Ordering::Relaxed)),
        ]
    }

    fn has_predecessor(&self, status: &Status, map: &ClusterMap) -> bool {
        let was_here = |member: &Member| match self.place {
            Some(place) => {
                place.is_successor(status.node, status.incarnation)
                    && place.was_held_by(member, &self.address)
            }
            None => member.address == self.address,
        };
        let mut earlier = map.members.iter().filter(|member| member.id < status.node);
        !self.has_namesake.load(Ordering::Relaxed)
            && !self.has_voted_as_planned.load(Ordering::Relaxed)
            && earlier.any(was_here)
    }
}
