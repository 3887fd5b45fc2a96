//! The state with which the last node of a cluster goes on alone.
//!
//! The lost nodes may have got further than this one, and clients may have seen that. So log indexes, which are also
//! the versions of the map and the ids of sessions, and epochs *leap* far beyond anything that they can have reached.
//! Clients then take the new map for the newest, and so does a lost node that returns, which finds itself removed.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::Machine;
use crate::cluster::{ClusterMap, MemberState, ShardEntry};
use crate::group::Configuration;
use crate::id::{Epoch, LogIndex, NodeId, Timestamp};
use crate::keyspace::Catalog;
use crate::topology::plan::advance;
use crate::zones::Zones;

/// More entries than a replica can lag, and more changes of members than a shard has meanwhile.
const INDEX_LEAP: u64 = 1 << 36;
const EPOCH_LEAP: u64 = 1 << 20;

impl ClusterMap {
    /// Returns whether the cluster was ever recovered from one node. No log grows that long by itself.
    pub fn is_recovered(&self) -> bool {
        self.version.0 >= INDEX_LEAP
    }

    /// Returns whether two maps of one cluster have each removed a member of the other. Only two recoveries do that.
    pub fn is_rival_of(&self, other: &Self) -> bool {
        let has_removed =
            |one: &Self, other: &Self| other.members.iter().any(|it| one.is_removed(it.id));
        self.cluster == other.cluster && has_removed(self, other) && has_removed(other, self)
    }

    /// Returns whether this cluster stops for its rival. Exactly one of the two does: the smaller one, if there is one.
    pub fn yields_to(&self, rival: &Self) -> bool {
        let ids = |map: &Self| map.members.iter().map(|it| it.id).collect::<Vec<NodeId>>();
        let rank = |map: &Self| (map.members.len(), Reverse(ids(map)));
        rank(self) < rank(rival)
    }

    /// The map in which `survivor` is the only member. `meta_index` is the end of its log of the meta group.
    #[must_use]
    pub fn with_only(mut self, survivor: NodeId, meta_index: LogIndex) -> Self {
        self.version = LogIndex(self.version.max(meta_index).0 + INDEX_LEAP);
        for member in &mut self.members {
            let stays: bool = member.id == survivor;
            member.state = if stays { MemberState::Active } else { MemberState::Leaving };
        }
        for entry in &mut self.shards {
            let epoch = Epoch(entry.epoch.0 + EPOCH_LEAP);
            *entry = ShardEntry { epoch, ..ShardEntry::new(entry.shard, [survivor].into()) };
        }
        advance(&mut self, &mut Zones::default(), &[]);
        self
    }
}

impl Machine {
    /// Makes the voters of a shard's entry in such a map the whole group. No entry of the old log may follow.
    pub fn continue_alone(&mut self, entry: &ShardEntry) {
        let voters = Configuration::initial(entry.voters.iter().copied());
        self.configuration = Some(Configuration { epoch: entry.epoch, ..voters });
        self.applied.index = LogIndex(self.applied.index.0 + INDEX_LEAP);
    }

    /// In the meta group: takes such a map, and whatever the node's other machines have learned from entries that this
    /// one lacks.
    pub fn govern_alone(&mut self, map: ClusterMap, others: &[Self]) {
        for other in others {
            let catalog = other.local.as_ref().map_or(&other.ledger.catalog, |it| it.catalog());
            self.follow(Arc::clone(catalog));
            self.follow_schema(Arc::clone(&other.ledger.derived.schema));
            let prepared = other.transactions.prepared.values().map(|it| it.min_commit);
            let newest: Timestamp = prepared.fold(other.newest, Timestamp::max);
            self.bound = self.bound.max(Timestamp::at_millis(newest.millis() + 1));
        }
        Catalog::follow_members(&mut self.ledger.catalog, &map);
        let lost: Vec<NodeId> = self.ledger.catalog.ring.leaving.clone();
        lost.into_iter().for_each(|node| Catalog::let_go(&mut self.ledger.catalog, node));
        if let Some(zones) = &mut self.ledger.zones {
            let zones: &mut Zones = Arc::make_mut(zones);
            zones.members.retain(|node, _| map.member(*node).is_some());
            zones.version = map.version;
        }
        // The next version of the map is the index of its entry.
        self.applied.index = self.applied.index.max(map.version);
        self.map = Some(map);
    }

    /// In the meta group: the version of the users and roles.
    pub fn access_version(&self) -> u64 {
        self.ledger.access.as_ref().map_or(0, |access| access.version)
    }
}
