//! Checks of what the types of a node promise.
//!
//! The simulator and the tests call [`Node::check_invariants`] between two steps. The promises
//! stand on the types and fields; a check that concerns private fields stands beside them.

use alloc::collections::BTreeSet;

use super::applying::Deferral;
use super::replica::{Replica, Reported};
use super::{Node, Phase};
use crate::id::ShardId;
use crate::wire::Lead;

impl Node {
    /// Checks the promises of the node's types. To be called between two steps.
    ///
    /// # Panics
    /// If one of them is broken, unless by a planted bug: those are for other checks to find.
    pub fn check_invariants(&self) {
        if crate::mutants::is_any_active() {
            return;
        }
        let is_running = matches!(self.phase, Phase::Running);
        assert!(is_running || self.replicas.is_empty(), "only a running node has replicas");
        assert!(is_running || self.links.is_empty(), "only a running node has links");
        assert!(is_running || self.hints.is_none(), "only a running node gossips");
        assert!(self.touched.is_empty(), "a step looks at all shards that it touches");
        assert!(!self.is_leads_stale, "a step tells the links what the node leads");
        for (shard, replica) in self.replicas.iter() {
            self.check_shard(*shard, replica);
        }
        self.check_indexes();
        self.check_links();
        self.outbox.check_invariants();
        let is_ticking = self.txn_tick_at.is_some();
        assert!(
            is_ticking || self.shards_with_transactions().is_empty(),
            "transactions have a tick"
        );
        self.stamps.check_invariants(&self.replicas);
        self.oracle.check_invariants(self.is_meta_leader());
        self.levels.check_invariants();
    }

    fn check_shard(&self, shard: ShardId, replica: &Replica) {
        replica.check_invariants();
        let is_watched = replica.filed_deadline.is_none();
        assert!(!is_watched || self.is_watched(shard), "a group without a timer is watched");
        assert!(replica.last_append <= self.last_append, "a replica waits for writes that exist");
        let is_remembered = |it: Deferral| self.deferrals.has(it.until, shard);
        assert!(replica.deferral.is_none_or(is_remembered), "deferred entries have a timer");
        assert!(!self.removing.contains_key(&shard), "a replica that is given up is gone");
    }

    /// Checks the sums over all replicas, and the sets of shards in which something is to be done.
    fn check_indexes(&self) {
        let waiting_bytes: usize = self.replicas.values().map(Replica::waiting_bytes).sum();
        let taken = self.pending_bytes.taken();
        assert_eq!(taken, waiting_bytes as u64, "waiting work has its bytes of the budget");
        let shards_with = |has: fn(&Replica) -> bool| {
            let found = self.replicas.iter().filter(move |(_, replica)| has(replica));
            found.map(|(shard, _)| *shard)
        };
        let has_reads = |it: &Replica| !it.reads.is_empty() || !it.questions.is_empty();
        assert!(shards_with(has_reads).eq(self.reading.iter().copied()), "all reads are listed");
        let lacks_something = |it: &Replica| it.group.needs_heartbeat();
        let owed = self.news.owed();
        assert!(shards_with(lacks_something).eq(owed), "followers get what they lack");
        let deadlines = self.replicas.iter();
        let deadlines = deadlines.filter_map(|(shard, it)| Some((it.filed_deadline?, *shard)));
        assert_eq!(deadlines.collect::<BTreeSet<_>>(), self.deadlines, "each deadline is filed");
        let is_unsaved = |append| !self.outbox.is_durable(append);
        assert!(self.own_votes.iter().all(|(vote, _)| is_unsaved(*vote)), "durable votes count");
        let has_transactions = |it: &Replica| it.is_leader() && !it.locking.is_idle();
        let is_busy = shards_with(has_transactions).next().is_some();
        assert!(!is_busy || self.txn_tick_at.is_some(), "transactions are looked after");
        let leads_any = shards_with(Replica::is_leader).next().is_some();
        assert_eq!(leads_any, self.rounds.heartbeat_at.is_some(), "leaders show that they live");
    }

    fn check_links(&self) {
        for (peer, link) in &self.links {
            link.check_invariants();
            let led = self.replicas.iter().filter(|(_, replica)| {
                replica.is_leader() && replica.group.configuration().is_member(*peer)
            });
            let led = led.map(|(shard, it)| Lead { shard: *shard, term: it.group.term() });
            assert!(led.eq(link.leads().iter().copied()), "{peer} gets the list that holds");
            for Lead { shard, term } in link.settled() {
                let group = self.replicas.get(&shard).map(|replica| &replica.group);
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
        let askers: BTreeSet<_> = self.questions.iter().map(|it| it.question.node).collect();
        assert_eq!(askers.len(), self.questions.len(), "each node asks once");
        let is_whole = self.whole_since.is_some();
        assert_eq!(is_whole, !self.group.is_suspect(), "a suspect replica is not whole");
        assert!(self.flushed <= self.store_applied, "only what is applied is flushed");
        let handed_out = self.group.applied_index();
        assert!(self.store_applied <= handed_out, "only what is handed out is applied");
        let reported = Reported::new(&self.group, self.group.commit_index());
        assert_eq!(self.reported, reported, "every change is reported");
    }
}
