//! Checks of what the types of a node promise.
//!
//! The simulator and the tests call these between two steps: [`Node::check_touched`] often, and
//! [`Node::check_invariants`] now and then. The promises stand on the types and fields; a check that
//! concerns private fields stands beside them.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::mem;

use kv_types::id::ShardId;
use kv_types::wire::Lead;

use super::Node;
use super::contact::silence;
use super::members::gossip;
use super::shared::deferral::Deferral;
use super::shared::phase::Phase;
use super::shared::replica::{Replica, Reported};
use super::txn::upkeep;
use crate::tables::ShardSet;

/// The shards that a check looks at; none stands for all, also those without a replica.
#[derive(Clone, Copy)]
struct Scope<'a>(Option<&'a ShardSet>);

impl Scope<'_> {
    fn has(self, shard: ShardId) -> bool {
        self.0.is_none_or(|shards| shards.contains(&shard))
    }
}

impl Node {
    /// Checks the promises of the node's types. To be called between two steps.
    ///
    /// # Panics
    /// If one of them is broken, unless by a planted bug: those are for other checks to find.
    pub fn check_invariants(&self) {
        self.check(Scope(None));
    }

    /// Does the same for the shards that steps have touched since the last call, and for the parts
    /// of the node that belong to no shard. Its cost depends on the work of the steps, not on the
    /// number of idle shards or the length of logs.
    ///
    /// # Panics
    /// Like [`Node::check_invariants`].
    pub fn check_touched(&mut self) {
        let shards = mem::take(&mut self.core.unchecked);
        self.check(Scope(Some(&shards)));
    }

    /// The first shard on which a key is locked or a write under way. A cluster without work has none.
    pub fn busy_shard(&self) -> Option<ShardId> {
        let is_busy =
            |replica: &Replica| !replica.locking.table.is_empty() || replica.waiting_bytes() > 0;
        self.core.replicas.iter().find(|(_, replica)| is_busy(replica)).map(|(shard, _)| *shard)
    }

    fn check(&self, scope: Scope<'_>) {
        if kv_types::mutants::is_any_active() {
            return;
        }
        let is_running = matches!(self.core.phase, Phase::Running);
        assert!(is_running || self.core.replicas.is_empty(), "only a running node has replicas");
        assert!(is_running || self.core.links.is_empty(), "only a running node has links");
        assert!(is_running || self.core.gossip.is_none(), "only a running node gossips");
        assert!(self.core.touched.is_empty(), "a step looks at all shards that it touches");
        assert!(!self.core.is_leads_stale, "a step tells the links what the node leads");
        let replicas = self.core.replicas.iter().filter(|(shard, _)| scope.has(**shard));
        let replicas: Vec<(ShardId, &Replica)> =
            replicas.map(|(shard, replica)| (*shard, replica)).collect();
        for (shard, replica) in &replicas {
            self.check_shard(*shard, replica);
            if scope.0.is_none() {
                replica.group.check_log_bytes();
            }
        }
        let gossip = self.core.gossip.as_ref().and_then(|state| state.gossip.poll_timeout());
        assert_eq!(gossip::deadline(&self.core), gossip, "the node knows the timeout of gossip");
        self.check_sums();
        self.check_indexes(scope, &replicas);
        self.check_links(scope, &replicas);
        self.core.outbox.check_invariants();
        self.core.stamps.check_invariants(&self.core.replicas);
        self.oracle.check_invariants(self.core.is_meta_leader());
        self.replica_reads.check_invariants();
        if scope.0.is_none() {
            self.eventual.check_invariants();
        }
    }

    fn check_shard(&self, shard: ShardId, replica: &Replica) {
        replica.check_invariants();
        let is_watched = replica.filed_deadline.is_none();
        assert!(
            !is_watched || silence::is_watched(&self.core, shard),
            "a group without a timer is watched"
        );
        assert!(
            replica.last_append <= self.core.last_append,
            "a replica waits for writes that exist"
        );
        let is_remembered = |it: Deferral| self.replication.deferrals.has(it.until, shard);
        assert!(replica.deferral.is_none_or(is_remembered), "deferred entries have a timer");
        assert!(!self.core.removing.contains_key(&shard), "a replica that is given up is gone");
    }

    /// Checks the fields that depend on all replicas together.
    fn check_sums(&self) {
        let waiting_bytes: usize = self.core.replicas.values().map(Replica::waiting_bytes).sum();
        let taken = self.core.pending_bytes.taken();
        assert_eq!(taken, waiting_bytes as u64, "waiting work has its bytes of the budget");
        let is_unsaved = |append| !self.core.outbox.is_durable(append);
        assert!(
            self.replication.own_votes.iter().all(|(vote, _)| is_unsaved(*vote)),
            "durable votes count"
        );
        if self.transactions.tick_at.is_none() {
            assert!(
                upkeep::shards_with_transactions(&self.core).is_empty(),
                "transactions have a tick"
            );
            let is_busy = |replica: &Replica| replica.is_leader() && !replica.locking.is_idle();
            assert!(!self.core.replicas.values().any(is_busy), "transactions are looked after");
        }
        let leads_any = self.core.replicas.values().any(Replica::is_leader);
        assert_eq!(
            leads_any,
            self.core.rounds.heartbeat_at.is_some(),
            "leaders show that they live"
        );
    }

    /// Checks the sets of shards in which something is to be done.
    fn check_indexes(&self, scope: Scope<'_>, replicas: &[(ShardId, &Replica)]) {
        let shards_with = |has: fn(&Replica) -> bool| {
            replicas.iter().filter(move |(_, replica)| has(replica)).map(|(shard, _)| *shard)
        };
        let has_reads = |it: &Replica| !it.reads.is_empty() || !it.questions.is_empty();
        let reading = self.core.reading.iter().copied().filter(|shard| scope.has(*shard));
        assert!(shards_with(has_reads).eq(reading), "all reads are listed");
        let lacks_something = |it: &Replica| it.group.needs_heartbeat();
        let owed = self.core.commit_notices.owed().filter(|shard| scope.has(*shard));
        assert!(shards_with(lacks_something).eq(owed), "followers get what they lack");
        let due = || replicas.iter().filter_map(|(shard, it)| Some((it.filed_deadline?, *shard)));
        assert!(
            due().all(|deadline| self.core.deadlines.contains(&deadline)),
            "each deadline is filed"
        );
        let filed = self.core.deadlines.iter().filter(|(_, shard)| scope.has(*shard));
        assert_eq!(filed.count(), due().count(), "no other deadline is filed");
    }

    fn check_links(&self, scope: Scope<'_>, replicas: &[(ShardId, &Replica)]) {
        for (peer, link) in &self.core.links {
            link.check_invariants();
            let led = replicas.iter().filter(|(_, replica)| {
                replica.is_leader() && replica.group.configuration().is_member(*peer)
            });
            let led = led.map(|(shard, it)| Lead { shard: *shard, term: it.group.term() });
            let listed = link.leads().iter().copied().filter(|lead| scope.has(lead.shard));
            assert!(led.eq(listed), "{peer} gets the list that holds");
            for Lead { shard, term } in link.settled().filter(|lead| scope.has(lead.shard)) {
                let group = self.core.replicas.get(&shard).map(|replica| &replica.group);
                let is_settled = group.is_some_and(|group| {
                    (group.leader(), group.term()) == (Some(*peer), term)
                        && group.has_heard_append()
                });
                assert!(is_settled, "what this node confirms unseen follows {peer}: {shard}");
            }
        }
    }
}

impl Replica {
    fn check_invariants(&self) {
        self.group.check_invariants();
        self.locking.check_invariants(self.is_leader());
        if !self.is_leader() {
            assert!(self.pending.is_empty(), "only a leader has proposed writes");
            assert!(self.unstamped.is_empty(), "only a leader has writes without a timestamp");
            assert!(self.fenced.is_empty() && self.reads.is_empty(), "only a leader has reads");
            assert!(self.questions.is_empty(), "only a leader is asked for safe times");
        }
        let is_ordered = self.reads.iter().is_sorted_by_key(|read| read.round);
        assert!(is_ordered, "reads wait in the order of their rounds");
        let fences = self.fenced.iter().map(|(fence, _)| *fence);
        let is_ordered = fences.chain([self.registered_count]).is_sorted();
        assert!(is_ordered, "reads wait for writes that came before them");
        let waiters: BTreeSet<_> = self.questions.iter().map(|it| it.question.node).collect();
        assert_eq!(waiters.len(), self.questions.len(), "each node asks once");
        let is_whole = self.whole_since.is_some();
        assert_eq!(is_whole, !self.group.is_suspect(), "a suspect replica is not whole");
        assert!(self.flushed <= self.store_applied, "only what is applied is flushed");
        let handed_out = self.group.applied_index();
        assert!(self.store_applied <= handed_out, "only what is handed out is applied");
        let reported = Reported::new(&self.group, self.group.commit_index());
        assert_eq!(self.reported, reported, "every change is reported");
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::vec;
    use core::time::Duration;

    use super::*;
    use crate::node::{NodeConfig, Start};
    use kv_types::cluster::{ClusterRecord, Identity, Member, MemberState};
    use kv_types::id::{Address, ClusterId, Incarnation, NodeId};
    use kv_types::level::FormatLevel;
    use kv_types::storage::Recovered;
    use kv_types::time::Instant;

    const SHARD: ShardId = ShardId(1);

    /// A node that lists a read for [`SHARD`] although none waits, and whose last step has touched a shard.
    fn broken_node(touched: ShardId) -> Node {
        let (id, incarnation, address) = (NodeId(1), Incarnation(1), Address("n1".into()));
        let config =
            NodeConfig { shard_count: 2, ..NodeConfig::new(id, "kv", vec![(id, address.clone())]) };
        let members = vec![Member { id, incarnation, address, state: MemberState::Active }];
        let cluster =
            Some(ClusterRecord { id: ClusterId(1), members, shard_count: 2, replica_count: 1 });
        let (cluster_name, lock) = ("kv".into(), FormatLevel::default());
        let identity = Identity {
            cluster_name,
            node: id,
            incarnation,
            cluster,
            map: None,
            life: 0,
            repair: None,
            lock,
        };
        let recovered = Recovered { identity, groups: BTreeMap::new(), damage: None };
        let start = Start { seed: 1, now: Instant::ZERO, unix_time: Duration::ZERO };
        let mut node = Node::new(config, recovered, start).unwrap();
        node.check_touched();
        node.core.touched.insert(touched);
        node.settle();
        node.core.reading.insert(SHARD);
        node
    }

    #[test]
    #[should_panic(expected = "all reads are listed")]
    fn the_quick_check_looks_at_touched_shards() {
        broken_node(SHARD).check_touched();
    }

    #[test]
    fn the_quick_check_leaves_other_shards_out() {
        broken_node(ShardId(2)).check_touched();
    }

    #[test]
    #[should_panic(expected = "all reads are listed")]
    fn the_full_check_looks_at_all_shards() {
        broken_node(ShardId(2)).check_invariants();
    }
}
