//! Zones: groups of nodes that can fail together, such as a rack or an availability zone.
//!
//! They are state of the meta group from level 3 on, beside the map, whose encoding is closed.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::cluster::{ClusterMap, MetaError};
use crate::id::{LogIndex, NodeId};
use crate::topology::plan;

/// The longest name of a zone, as for a Kubernetes label value.
const NAME_BYTES_MAX: usize = 63;

/// The zones of the members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Zones {
    /// The index of the meta group's entry that last changed them; 0 if there never was a zone.
    pub version: LogIndex,
    /// The members that have a zone.
    pub members: BTreeMap<NodeId, String>,
    /// The zone that should have the leaders.
    pub preferred: Option<String>,
    /// True once all active members have had a zone. Placement then follows the zones, and skips nodes without one.
    pub is_enforced: bool,
}

/// A change of the zones. Repeating one changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ZoneChange {
    /// Puts a member into a zone.
    Assign(NodeId, String),
    /// Sets or clears the preferred zone.
    Prefer(Option<String>),
}

/// Checks the name of a zone.
///
/// # Errors
/// The rule for names.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!("a zone name must have 1 to {NAME_BYTES_MAX} letters, digits, '.', '_' or '-'"))
}

impl Zones {
    /// The zone of a member.
    pub fn of(&self, node: NodeId) -> Option<&str> {
        self.members.get(&node).map(String::as_str)
    }

    /// Returns whether placement can give a member replicas.
    pub fn can_place(&self, node: NodeId) -> bool {
        !self.is_enforced || self.members.contains_key(&node)
    }

    /// Returns whether a member is in the preferred zone.
    pub fn is_preferred(&self, node: NodeId) -> bool {
        self.preferred.is_some() && self.of(node) == self.preferred.as_deref()
    }

    pub(crate) fn apply(
        &mut self,
        map: &mut ClusterMap,
        change: ZoneChange,
    ) -> Result<(), MetaError> {
        match change {
            ZoneChange::Assign(node, zone) => {
                plan::check_member(map, node)?;
                self.members.insert(node, zone);
                // Until then the ring must not be asked: it would even out a first placement that is about to change.
                if self.eligible(map).is_some() {
                    plan::choose_goals(map, self, None);
                }
            }
            ZoneChange::Prefer(zone) => self.preferred = zone,
        }
        Ok(())
    }

    /// Updates `is_enforced`. While that is true, returns the nodes that may hold replicas, with their zones.
    pub(super) fn eligible(&mut self, map: &ClusterMap) -> Option<BTreeMap<NodeId, &str>> {
        let zone_of = |node: NodeId| {
            planted!(
                NewcomerPlacedWithoutZone,
                return Some((node, self.members.get(&node).map_or("", |it| it)))
            );
            Some((node, self.members.get(&node)?.as_str()))
        };
        let nodes: BTreeMap<NodeId, &str> = map.active().filter_map(zone_of).collect();
        // The data must go somewhere if the last member with a zone leaves.
        self.is_enforced =
            !nodes.is_empty() && (self.is_enforced || nodes.len() == map.active().count());
        self.is_enforced.then_some(nodes)
    }
}
