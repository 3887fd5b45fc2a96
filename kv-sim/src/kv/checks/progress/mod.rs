//! The check `majority-progress`: a group that has a connected, healthy majority elects, commits and serves.
//!
//! It looks at all nodes a few times a second, under any faults. Its clocks restart whenever a fault begins or ends,
//! because any change may cost a leader. Elections are random, so no time limit holds for a whole series of split
//! votes. Instead each step of an election has a [limit](bounds), and so has the number of steps.

mod bounds;
mod demand;

use std::collections::BTreeSet;

use kv_core::node::{ShardStatus, Status};
use kv_core::raft::Role;
use kv_core::tables::SortedMap;
use kv_types::id::{LogIndex, NodeId, ShardId, Term};

use crate::engine::{Check, Fitness, Health, ProcessId, World};
use crate::kv::checks::membership::replicas;
use crate::kv::system::KvSystem;
use crate::scenario::Scenario;
use bounds::Bounds;
pub(in crate::kv) use demand::Demand;
use demand::{Counts, Service};

const NAME: &str = "majority-progress";

/// A replica on a running server.
struct Member<'a> {
    server: ProcessId,
    node: NodeId,
    is_healthy: bool,
    status: ShardStatus,
    demand: &'a Demand,
}

/// The wait of a group for its next commit.
#[derive(Debug)]
struct Wait {
    since: u64,
    stage: (Term, Option<ProcessId>),
    election_count: u32,
    /// The end of the leader's log when the wait began.
    target: LogIndex,
    /// How far the majority has come towards it, as a sum of indexes.
    replicated: u64,
    /// The last entry that one of the majority had applied then.
    applied: LogIndex,
}

#[derive(Debug, Default)]
pub(in crate::kv) struct Progress {
    full_disks: BTreeSet<ProcessId>,
    waits: SortedMap<ShardId, Wait>,
    /// For each leader, the counts at the last inspection, and for how long it has had requests and served none.
    starved: SortedMap<(ProcessId, ShardId, Service), (Counts, u64)>,
    /// The longest wait of a group, and its limit; none if no group was ever judged.
    longest: Option<(u64, u64)>,
    stall: Option<String>,
}

impl Progress {
    /// A node notices a full disk only some time after its writes have begun to fail.
    pub(in crate::kv) fn set_full(&mut self, server: ProcessId, is_full: bool) {
        _ = if is_full { self.full_disks.insert(server) } else { self.full_disks.remove(&server) };
    }

    pub(in crate::kv) fn inspect(
        &mut self,
        scenario: &Scenario,
        world: &World<'_, KvSystem>,
        health: &Health,
    ) {
        let now: u64 = world.now();
        let applies = |bounds: &Bounds| now >= health.settled_at + bounds.aftereffect;
        let Some(bounds) = Bounds::new(scenario, health).filter(applies) else {
            self.waits.clear();
            return self.starved.clear();
        };
        let groups: SortedMap<ShardId, Vec<Member<'_>>> = self.groups(world, health);
        let mut leaders: SortedMap<ShardId, &Member<'_>> = SortedMap::new();
        let mut earlier: SortedMap<ShardId, Wait> = std::mem::take(&mut self.waits);
        for (&shard, members) in &groups {
            // Across a partial partition, one majority may follow a leader that another cannot reach.
            let Some(majority) =
                majorities(members, health).min_by_key(|it| leader(members, it).is_none())
            else {
                continue;
            };
            // A fault may have begun and ended since the last inspection.
            let wait: Option<Wait> =
                earlier.remove(&shard).filter(|wait| wait.since >= health.settled_at);
            let leader: Option<&Member<'_>> = leader(members, &majority);
            self.check_group((now, &bounds), shard, wait, leader, &majority);
            leaders.extend(leader.filter(|it| includes(&majority, it)).map(|it| (shard, it)));
        }
        let has_all_leaders: bool = leaders.len() > scenario.cluster.shards as usize;
        let servers: BTreeSet<ProcessId> = leaders.values().map(|leader| leader.server).collect();
        let reaches_all = |one: &ProcessId| {
            servers.iter().all(|other| health.between(*one, *other) == Fitness::Healthy)
        };
        // Reads and writes may need the oracle, and any shard that decides a transaction which holds their keys.
        if !has_all_leaders || !servers.iter().all(reaches_all) {
            leaders.retain(|shard, _| *shard == ShardId::META);
        }
        self.check_service((now, &bounds), &leaders, health);
    }

    fn groups<'a>(
        &self,
        world: &'a World<'_, KvSystem>,
        health: &Health,
    ) -> SortedMap<ShardId, Vec<Member<'a>>> {
        let mut groups: SortedMap<ShardId, Vec<Member<'a>>> = SortedMap::new();
        for (server, replica) in replicas(world) {
            let fitness: Fitness = health.of_server(server);
            let Status { node, shards, is_full, .. } = replica.node().status();
            let is_healthy: bool =
                fitness == Fitness::Healthy && !is_full && !self.full_disks.contains(&server);
            for status in shards.into_iter().filter(|_| fitness != Fitness::Absent) {
                let (shard, demand) = (status.shard, &replica.demand);
                // The only copy of a block is given up only after several retries.
                let awaits_retries: bool =
                    replicas(world).count() == 1 && replica.engine().has_corrupt_blocks(shard);
                let is_healthy: bool =
                    is_healthy && !awaits_retries && !replica.engine().is_frozen(shard);
                groups.entry(shard).or_default().push(Member {
                    server,
                    node,
                    is_healthy,
                    status,
                    demand,
                });
            }
        }
        groups
    }

    fn check_group(
        &mut self,
        (now, bounds): (u64, &Bounds),
        shard: ShardId,
        earlier: Option<Wait>,
        leader: Option<&Member<'_>>,
        majority: &[&Member<'_>],
    ) {
        let term: Term = majority.iter().map(|member| member.status.term).max().unwrap_or_default();
        let stage: (Term, Option<ProcessId>) = (term, leader.map(|leader| leader.server));
        let target: LogIndex = leader.map_or(LogIndex(0), |leader| leader.status.last.index);
        let applied: LogIndex =
            majority.iter().map(|it| it.status.applied_index).max().unwrap_or_default();
        let fresh = Wait { since: now, stage, election_count: 0, target, replicated: 0, applied };
        let mut wait: Wait = match earlier {
            // A leader may be elected, commit and hand over between two inspections.
            Some(wait) if wait.stage != stage && wait.applied < applied => fresh,
            Some(wait) if wait.stage != stage => {
                Wait { election_count: wait.election_count + 1, ..fresh }
            }
            Some(wait) if leader.is_none_or(|leader| leader.status.applied_index < wait.target) => {
                wait
            }
            _ => fresh,
        };
        // The majority may need a follower that is far behind, and catching up takes as long as there is data.
        let replicated: u64 =
            majority.iter().map(|it| it.status.last.index.min(wait.target).0).sum();
        if replicated > wait.replicated {
            (wait.since, wait.replicated) = (now, replicated);
        }
        let waited: u64 = now - wait.since;
        self.longest = self.longest.max(Some((waited, bounds.step)));
        if waited > bounds.step
            || bounds.election_count.is_some_and(|most| wait.election_count > most)
        {
            let problem: String = match leader {
                _ if waited <= bounds.step => {
                    format!("has committed nothing in {} elections", wait.election_count)
                }
                None => format!("has had no leader and no election for {}", seconds(waited)),
                Some(Member { server, .. }) => {
                    format!(
                        "has not applied entry {} at its leader {server} for {}",
                        wait.target,
                        seconds(waited)
                    )
                }
            };
            let servers: Vec<String> = majority.iter().map(|it| it.server.to_string()).collect();
            let servers: String = servers.join(", ");
            self.report(
                now,
                format!("{shard} {problem}, although {servers} are a healthy majority"),
            );
        }
        self.waits.insert(shard, wait);
    }

    fn check_service(
        &mut self,
        (now, bounds): (u64, &Bounds),
        leaders: &SortedMap<ShardId, &Member<'_>>,
        health: &Health,
    ) {
        let earlier = std::mem::take(&mut self.starved);
        for (&shard, Member { server, demand, .. }) in leaders {
            let services = (shard, Service::Timestamp)..=(shard, Service::Write);
            for (&(_, service), counts) in demand.counts.range(services) {
                // Only time with requests counts: an idle leader owes nothing.
                let time: u64 = match earlier.get(&(*server, shard, service)) {
                    Some((before, time))
                        if before.served == counts.served && *time <= now - health.settled_at =>
                    {
                        let is_asked: bool = counts.open > 0 || counts.arrived > before.arrived;
                        time + if is_asked { Health::INTERVAL } else { 0 }
                    }
                    _ => 0,
                };
                if time
                    > if service == Service::Timestamp { bounds.step } else { bounds.locked_step }
                {
                    let time: String = seconds(time);
                    let stall = format!("{shard} has served no {service:?} request for {time}");
                    self.report(
                        now,
                        format!("{stall}, although {server} leads a healthy majority"),
                    );
                }
                self.starved.insert((*server, shard, service), (*counts, time));
            }
        }
    }

    /// The run goes on, so that other checks can show the consequences.
    fn report(&mut self, now: u64, stall: String) {
        self.stall.get_or_insert_with(|| format!("at {}: {stall}", seconds(now)));
    }

    pub(in crate::kv) fn judge(&self) -> Check {
        match (&self.stall, self.longest) {
            (Some(stall), _) => Check::fail(NAME, stall.clone()),
            (None, None) => Check::skipped(NAME, "no majority was healthy for long enough"),
            (None, Some((waited, limit))) => {
                let (waited, limit): (String, String) = (seconds(waited), seconds(limit));
                Check::pass(
                    NAME,
                    format!("a healthy majority waited at most {waited}; the limit is {limit}"),
                )
            }
        }
    }
}

fn seconds(nanos: u64) -> String {
    format!("{:.3} s", nanos as f64 / 1e9)
}

fn includes(majority: &[&Member<'_>], member: &Member<'_>) -> bool {
    majority.iter().any(|other| other.server == member.server)
}

/// The leader of a term that no member of the majority has left behind.
fn leader<'a>(members: &'a [Member<'a>], majority: &[&Member<'_>]) -> Option<&'a Member<'a>> {
    let leaders = members.iter().filter(|member| member.status.role == Role::Leader);
    let leader: &Member<'_> = leaders.max_by_key(|member| member.status.term)?;
    majority.iter().all(|member| member.status.term <= leader.status.term).then_some(leader)
}

/// Healthy voters that all reach each other, and are a quorum of every configuration that one of them holds. Whichever
/// has the newest log can then win an election. The search is greedy: a majority that it misses is just not judged.
fn majorities<'a>(
    members: &'a [Member<'a>],
    health: &Health,
) -> impl Iterator<Item = Vec<&'a Member<'a>>> {
    let can_vote = |Member { is_healthy, node, status, .. }: &&Member<'_>| {
        *is_healthy && !status.is_suspect && status.configuration.is_voter(*node)
    };
    let is_any_slow: bool = health.is_any_degraded() || members.iter().any(|it| !it.is_healthy);
    (0..members.len()).filter_map(move |first| {
        let mut clique: Vec<&Member<'_>> = Vec::new();
        for member in members[first..].iter().chain(&members[..first]).filter(can_vote) {
            if clique.iter().all(|it| health.between(it.server, member.server) == Fitness::Healthy)
            {
                clique.push(member);
            }
        }
        let is_present = |node: NodeId| clique.iter().any(|member| member.node == node);
        let is_quorum: bool = clique.iter().all(|it| it.status.configuration.is_quorum(is_present));
        // An outsider that leads over slow links or disks sets the pace, and the majority may not depose it.
        let is_outsider_active = |member: &Member<'_>| {
            matches!(member.status.role, Role::Leader | Role::Candidate)
                && !includes(&clique, member)
        };
        let is_held_up: bool = is_any_slow && members.iter().any(is_outsider_active);
        (!clique.is_empty() && is_quorum && !is_held_up).then_some(clique)
    })
}
