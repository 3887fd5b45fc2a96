//! The places of things: replicas on this node, and the addresses and leaderships of the other members.

use kv_types::cluster::ClusterMap;
use kv_types::id::{Address, LogIndex, NodeId, ShardId};
use kv_types::level::FormatLevel;
use kv_types::ring;
use kv_types::rng::Rng;
use kv_types::storage::{HardState, RecoveredGroup, StorageRequest};

use super::Core;
use super::replica::Replica;
use crate::node::Output;
use crate::raft::{Configuration, Group, GroupConfig};

impl Core {
    /// The members of `shard` as long as its log has not named others.
    pub(crate) fn initial_configuration(&self, shard: ShardId) -> Configuration {
        let record = self.identity.cluster.as_ref().expect("a running node belongs to a cluster");
        let map = ring::initial_map(record);
        let voters = map.entry(shard).map(|entry| entry.voters.clone()).unwrap_or_default();
        Configuration::initial(voters)
    }

    /// Creates a replica of `shard` from its stored state.
    pub(crate) fn add_replica(&mut self, shard: ShardId, mut recovered: RecoveredGroup) {
        let configuration = match recovered.configuration.take() {
            Some(configuration) => configuration,
            None if recovered.is_removed => Configuration::default(),
            None => self.initial_configuration(shard),
        };
        let config = GroupConfig {
            shard,
            me: self.config.id,
            configuration,
            timings: self.config.timings,
            has_leases: self.config.lease.is_some(),
            limits: self.config.limits,
            life: self.identity.replica_life(),
            level: self.level,
        };
        let transactions = core::mem::take(&mut recovered.transactions);
        let level = recovered.level.max(FormatLevel::OLDEST);
        self.replica_count += 1;
        let label = alloc::format!("{shard}/{}", self.replica_count);
        let mut group = Group::new(config, recovered, Rng::fork(self.start.seed, &label), self.now);
        group.set_scarce(self.disk.is_scarce);
        group.set_full_disks(self.full_disks());
        self.replicas.insert(shard, Replica::new(group, transactions, level));
        self.touched.insert(shard);
    }

    /// Creates an empty replica, because a leader sends something for a shard that this node does
    /// not have.
    pub(crate) fn add_empty_replica(&mut self, shard: ShardId) {
        let is_known = self.map.as_ref().is_some_and(|map| map.entry(shard).is_some());
        if is_known && !self.replicas.contains_key(&shard) && !self.removing.contains_key(&shard) {
            // The log begins anew, without the entries that were committed then.
            let hard_state = self.removed.get(&shard).copied().unwrap_or_default();
            let hard_state = HardState { commit: LogIndex(0), ..hard_state };
            // A suspect replica may get the log from its first entry on. Then nothing tells it the
            // initial members, and it needs them; it cannot campaign before it has the whole log.
            let is_removed = !hard_state.is_suspect(self.identity.replica_life());
            let recovered = RecoveredGroup { hard_state, is_removed, ..RecoveredGroup::default() };
            self.add_replica(shard, recovered);
        }
    }

    /// Makes a map durable, for the next process of the node.
    pub(crate) fn store_map(&mut self, map: ClusterMap) {
        self.identity.map = Some(map);
        self.outbox.push(Output::Store(StorageRequest::StoreIdentity(self.identity.clone())));
    }

    /// The version of the newest map that the node knows.
    pub(crate) fn map_version(&self) -> LogIndex {
        self.map.as_ref().map(|map| map.version).unwrap_or_default()
    }

    /// The address of a node: the one that gossip has named, or else the configured one, or else
    /// the one in the map.
    pub(crate) fn address(&self, node: NodeId) -> Option<Address> {
        let heard = self.links.get(&node).and_then(|link| link.address.clone());
        heard.or_else(|| self.default_address(node))
    }

    /// The address of a node unless gossip has named another one in this process. The configuration
    /// may be newer than the map, which keeps what earlier processes heard.
    pub(crate) fn default_address(&self, node: NodeId) -> Option<Address> {
        let configured = self.config.peers.iter().find(|(peer, _)| *peer == node);
        let member = || self.map.as_ref()?.member(node);
        configured
            .map(|(_, address)| address.clone())
            .or_else(|| member().map(|member| member.address.clone()))
    }

    /// The member that claims to lead `shard`; the claim may be outdated.
    pub(crate) fn hinted_leader(&self, shard: ShardId) -> Option<NodeId> {
        let node = self.gossip.as_ref()?.gossip.leader_of(shard)?;
        self.links.contains_key(&node).then_some(node)
    }
}
