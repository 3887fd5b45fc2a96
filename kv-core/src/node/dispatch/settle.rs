//! Timeouts, and the end of a step. Both visit the parts in an order that matters.

use core::mem;

use kv_types::id::{Round, ShardId};
use kv_types::wire::ClientReply;

use crate::node::contact::{confirm, silence};
use crate::node::members::{formation, gossip, handover, map, zones};
use crate::node::reads::safe_time;
use crate::node::repair::{damage, ranges};
use crate::node::shared::outbox::Sender;
use crate::node::shared::replica::{Replica, Reported};
use crate::node::timestamps::asking;
use crate::node::txn::steps;
use crate::node::{Event, Node, Output, replication, writes};
use crate::raft::Role;

impl Node {
    /// Ends a step: collects from the touched shards everything that must be written, sent, applied
    /// or answered. Serving one shard can touch others, so this repeats until no shard is touched.
    pub(crate) fn settle(&mut self) {
        self.core.lazy_followers.begin(self.core.now, &mut self.core.touched);
        self.replication.deferrals.begin(self.core.now, &mut self.core.touched);
        // A client that only wants a timestamp touches no shard, so the loop would not see it.
        asking::ask(&mut self.core, &mut self.oracle);
        while !self.core.touched.is_empty() || self.core.is_leads_stale {
            let touched = mem::take(&mut self.core.touched);
            // Writes come before messages. A message with a promise waits for the last append of
            // its group, which must be the one that holds the promise.
            self.replication.collect_writes(&mut self.core, &touched);
            for shard in touched.iter() {
                self.core.unchecked.insert(shard);
                replication::collect_messages(&mut self.core, shard);
                // The end of a leadership refuses all requests that wait for it. This comes before
                // anything below could serve them.
                self.report_changes(shard);
                let leads = self.core.replicas.get(&shard).is_some_and(Replica::is_leader);
                if leads {
                    self.maps.bootstrap(&mut self.core, shard);
                    self.upgrade.raise_shard(&mut self.core, shard);
                }
                // Then the log moves on. Committed entries are applied, old ones are released, and
                // followers that `collect_messages` could not serve from the log get a snapshot.
                self.replication.collect_committed(
                    &mut self.core,
                    shard,
                    self.replica_reads.is_open(shard),
                );
                self.snapshots.retention.release_late(&mut self.core, shard);
                self.snapshots.update(&mut self.core, shard);
                // Then the waiting requests are served. A step that gets its lock may go on as a
                // read, so locks come before reads. A safe time may be for this node itself, so it
                // comes before the reads at replicas.
                if leads {
                    writes::begin_early_writes(&mut self.core, shard);
                    steps::serve_locks(&mut self.core, shard);
                    self.deadlocks.on_locks_changed(&mut self.core, shard);
                    self.leader_reads.serve(&mut self.core, shard);
                    safe_time::serve(&mut self.core, &mut self.replica_reads, shard);
                }
                self.replica_reads.serve(&mut self.core, shard);
                // All of the above can move the deadline of the group, and the next sweep.
                silence::file_deadline(&mut self.core, shard);
                if leads {
                    self.sweeps.plan(&mut self.core, shard);
                    self.transactions.arm_tick_for(&mut self.core, shard);
                }
            }
            // The oracle depends on no other group.
            if touched.contains(&ShardId::META) {
                self.serve_timestamps();
            }
            // All work that this round has registered shares one request for timestamps. All
            // elections that it has decided share one new list of leaderships.
            asking::ask(&mut self.core, &mut self.oracle);
            if mem::take(&mut self.core.is_leads_stale) {
                confirm::update_leads(&mut self.core);
                self.on_heartbeat_timeout();
            }
        }
        if !self.core.batches.is_empty() {
            self.leader_reads.batched.serve(&mut self.core);
        }
        // No shard is touched now. All reads that still wait share one round of confirmation, and
        // all messages of the step for one peer share a frame.
        let oracle_round: Option<Round> = self.oracle.first_round(&self.core);
        confirm::begin_round_for_waiting(&mut self.core, self.oracle.is_busy(), oracle_round);
        if self.deadlocks.is_detecting() {
            self.transactions.arm_tick(&mut self.core);
        }
        self.blocking.tick(&mut self.core);
        if self.core.is_stopping {
            self.core.send_redirects();
        }
        damage::end_repair(&mut self.core);
        if self.eventual.is_touched {
            self.eventual.settle(&mut self.core);
        }
        if !self.core.recorder.entries.is_empty() {
            self.core.time_traced_entries();
        }
        self.core.outbox.pack(Sender {
            cluster: self.core.identity.cluster.as_ref().map(|cluster| cluster.id),
            node: self.core.config.id,
            incarnation: self.core.identity.incarnation,
        });
    }

    pub(crate) fn on_timeout(&mut self) {
        self.copies.ask_for_verdicts(&mut self.core);
        formation::on_timeout(&mut self.core);
        self.on_heartbeat_timeout();
        self.moves.slowness.on_timeout(&mut self.core);
        silence::on_timeout(&mut self.core);
        self.forwards.on_timeout(&mut self.core);
        asking::on_timeout(&mut self.core, &mut self.oracle);
        self.replica_reads.on_timeout(&mut self.core);
        if self.transactions.on_tick(&mut self.core) {
            self.deadlocks.on_tick(&mut self.core);
        }
        self.deadlocks.on_timeout(&mut self.core);
        gossip::on_timeout(&mut self.core);
        self.rights.on_timeout(&mut self.core);
        silence::on_deadlines(&mut self.core);
        self.repair_ranges();
        self.snapshots.eviction.on_timeout(&mut self.core);
        let has_shared_cells = self.eventual.has_shared_cells(&self.core);
        if let Some(damage) = self.latent_damage.on_timeout(&mut self.core, has_shared_cells) {
            self.become_suspect(damage);
        }
        self.sweeps.on_timeout(&mut self.core);
        if self.eventual.tick_at.is_some_and(|at| at <= self.core.now) {
            self.eventual.tick(&mut self.core);
        }
    }

    /// Repeats the requests for corrupt rows. Gossip sees to it that a timer fires often enough.
    fn repair_ranges(&mut self) {
        self.snapshots.requests.ask(&mut self.core);
        if !self.core.corruption.is_unrepaired {
            return;
        }
        self.range_repair.ask(&mut self.core);
        self.thawing.ask(&mut self.core);
        if let Some(damage) = ranges::needs_rebuild(&self.core) {
            self.latent_damage.on_found(&mut self.core, damage);
        }
    }

    /// Reports the changes of a replica to observers, links and waiting clients.
    fn report_changes(&mut self, shard: ShardId) {
        let Some(replica) = self.core.replicas.get_mut(&shard) else { return };
        for (from, what) in replica.group.take_contradictions() {
            self.core.outbox.push(Output::Event(Event::Contradicted { shard, from, what }));
        }
        let group = &replica.group;
        let (role, term) = (group.role(), group.term());
        let commit_index = group.commit_index();
        let reported = Reported::new(group, commit_index);
        let before = mem::replace(&mut replica.reported, reported);
        assert!(term >= before.term, "terms never shrink");
        // A replica that is whole again takes the leader of the term for its vote.
        let is_new_voter = term > before.term || reported.life > before.life;
        let is_free = is_new_voter || before.vote.is_none();
        assert!(is_free || reported.vote == before.vote, "a replica votes once in a term");
        assert!(commit_index >= before.commit_index, "what is committed stays committed");
        if commit_index > before.commit_index {
            let committed = replica.group.committed();
            self.core.outbox.push(Output::Event(Event::Committed { shard, committed, term, role }));
        }
        if (role, term) != (before.role, before.term) {
            replica.role_since = self.core.now;
            self.core.recorder.current.election_count += u64::from(role == Role::Leader);
            self.core.outbox.push(Output::Event(Event::RoleChanged { shard, term, role }));
            // A leadership may have begun and ended within the step without being reported.
            if before.role == Role::Leader || role != Role::Leader {
                self.refuse_waiting(shard);
            }
            if role == Role::Leader || before.role == Role::Leader {
                if role == Role::Leader && shard == ShardId::META {
                    self.oracle.open(&mut self.core);
                }
                self.core.is_leads_stale = true;
            }
        }
        // New members must confirm the leadership, too.
        self.core.is_leads_stale |= role == Role::Leader && reported.epoch != before.epoch;
        if !reported.answers_as(&before) {
            self.core.links.values_mut().for_each(|link| link.unsettle(shard));
        }
    }

    /// Once per heartbeat: asks all peers for a confirmation, and lets every part repeat what may have been lost.
    pub(super) fn on_heartbeat_timeout(&mut self) {
        let Some(lateness) = confirm::begin_heartbeat(&mut self.core) else { return };
        self.moves.slowness.on_heartbeat(&mut self.core, lateness);
        self.moves.watchdog.on_heartbeat(&mut self.core);
        self.snapshots.resend_chunks(&mut self.core);
        if self.maps.take_turn(&mut self.core) {
            self.remove_replicas();
            map::tell_version(&mut self.core);
            zones::announce(&mut self.core);
        }
        self.upgrade.tell(&mut self.core);
        self.oracle.on_heartbeat(&mut self.core);
        self.catalogs.on_heartbeat(&mut self.core);
        self.schemas.on_heartbeat(&mut self.core);
        self.eventual.follow_ring(&mut self.core, &self.catalogs.newest());
        self.upgrade.propose_addresses(&mut self.core);
        self.moves.advance(&mut self.core);
        handover::balance_leaders(&mut self.core, &self.moves.spreading);
        self.core.commit_notices.tell(
            self.core.now,
            &self.core.links,
            &mut self.core.replicas,
            &mut self.core.touched,
        );
    }

    /// The leadership of `shard` has ended, so all waiting clients must ask another node.
    pub(super) fn refuse_waiting(&mut self, shard: ShardId) {
        if shard == ShardId::META {
            self.oracle.close(&mut self.core);
        }
        safe_time::drop_questions(&mut self.core, &mut self.replica_reads, shard);
        self.blocking.refuse_waiting(&mut self.core, shard);
        let refusal = self.core.refusal(shard);
        let Some(replica) = self.core.replicas.get_mut(&shard) else { return };
        self.core.pending_bytes.give_back(replica.waiting_bytes());
        let waiters = replica.take_waiting();
        self.core.stamps.forget(shard);
        self.core.reading.remove(&shard);
        for reply_to in waiters {
            self.core.reply(reply_to, ClientReply::Refused(refusal.clone()));
        }
    }
}
