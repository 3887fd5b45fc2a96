//! The workload `zones`: nodes are in the zones a, b and c in turn, and the operator prefers b.
//!
//! Founders are started with their zones. The first client assigns those of later members, so it knows which have none
//! yet, and checks every map that it sees. All clients make stale reads, whose latency shows whether they stay near.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_router::{Answer, Call, CallError, Freshness};
use kv_task::{Store as _, answer};
use kv_types::cluster::{ClusterMap, Member, ShardEntry};
use kv_types::id::NodeId;
use kv_types::op::Key;
use kv_types::wire::AdminRequest;
use kv_types::zones::ZoneChange;

use crate::engine::{Boot, Draw as _, MemberChange, ProcessId, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::{Pace, Share};
use crate::kv::clients::tasks::{self, Proof, Recorder, Store};
use crate::kv::clients::workload::{History, Workload};
use crate::kv::cluster::replica::server_at;
use crate::scenario::{Scenario, WorkloadKind};

const NAME: &str = "zones";
const PREFERRED: &str = "b";

#[derive(Debug)]
pub(super) struct Zones;

fn zone_of(server: ProcessId) -> &'static str {
    ["a", "b", "c"][usize::from(server.server().unwrap_or(0)) % 3]
}

impl Workload for Zones {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], rate_per_client: Some(20.0), ..WorkloadKind::new(NAME, 1) }
    }

    fn check(&self, scenario: &Scenario) -> Result<(), String> {
        match scenario.membership().is_some_and(|it| it.kinds.contains(&MemberChange::Replace)) {
            true => {
                Err("the workload `zones` cannot follow a replacement, which inherits a zone: \
             remove it from `faults.membership.kinds`"
                    .into())
            }
            false => Ok(()),
        }
    }

    fn zone(&self, scenario: &Scenario, server: ProcessId) -> Option<&'static str> {
        (server < ProcessId::Server(scenario.cluster.nodes)).then(|| zone_of(server))
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (share, mut pace) = (Share::new(scenario, &boot), Pace::new(scenario, &boot, "pace"));
        let (mut rng, own) = (Rng::fork(boot.seed, "operations", 0), scenario.clone());
        tasks::client(scenario, &boot, |store| async move {
            let mut assigned: BTreeSet<NodeId> = BTreeSet::new();
            let mut is_operating: bool = share.client == 0;
            while store.next_operation(pace.pause(), &mut rng).await {
                if is_operating && rng.chance(100_000) {
                    // Asking a node that is down would count as a failed operation, so it stops once
                    // nothing can change.
                    is_operating = operate(&store, &own, &mut assigned, &mut rng).await != Ok(true)
                        || own.membership().is_some();
                }
                let key = Key::new(format!("zones{}", rng.below(16)));
                let level = Freshness::Stale { max_age: Duration::from_secs(10) };
                _ = store.call(Call::GetReplica { key, level }).await;
            }
            // After a failure, a node must wait for minutes before it gets leaderships back.
            if own.faults.is_empty() && own.cluster.leader_pause.is_some() {
                _ = check_leaders(&store).await;
            }
            tasks::finish(&store, &own, share).await;
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[(NAME, &[Proof::Query])])
    }
}

/// Returns whether the zones are set up.
async fn operate(
    store: &Store,
    scenario: &Scenario,
    assigned: &mut BTreeSet<NodeId>,
    rng: &mut Rng,
) -> Result<bool, CallError> {
    let map: ClusterMap = answer::map(store.call(Call::Map).await?).map;
    let address = map.members[rng.index(map.members.len())].address.clone();
    let report =
        store.call_until(Call::Report { address }, store.now() + Duration::from_millis(300));
    let Answer::Report(report) = report.await? else { return Ok(false) };
    let zones = report.1.zones.unwrap_or_default();
    let lacks_setting =
        |member: &&Member| Zones.zone(scenario, server_at(&member.address)).is_none();
    let zoned: Vec<NodeId> = map.active().filter(|node| zones.of(*node).is_some()).collect();
    if zones.is_enforced && map.version >= zones.version && !zoned.is_empty() {
        for entry in &map.shards {
            let mut unassigned =
                map.members.iter().filter(lacks_setting).filter(|it| !assigned.contains(&it.id));
            let early = unassigned.find(|member| entry.goal.contains(&member.id));
            let mistake =
                early.map(|it| format!("{} gets {} before it has a zone", it.id, entry.shard));
            tasks::judge(
                store,
                NAME,
                Some(Proof::Query),
                mistake.or_else(|| crowding(&map, entry, &zoned)),
            );
        }
    }
    let change = |change: ZoneChange| store.call(Call::Admin(AdminRequest::Zones(change)));
    for member in map.members.iter().filter(lacks_setting).filter(|it| zones.of(it.id).is_none()) {
        assigned.insert(member.id);
        change(ZoneChange::Assign(member.id, zone_of(server_at(&member.address)).into())).await?;
    }
    if zones.is_enforced && zones.preferred.is_none() {
        change(ZoneChange::Prefer(Some(PREFERRED.into()))).await?;
    }
    Ok(zones.preferred.is_some())
}

/// The mistake if one of the `zoned` nodes could spread a shard more evenly.
fn crowding(
    map: &ClusterMap,
    ShardEntry { shard, goal, .. }: &ShardEntry,
    zoned: &[NodeId],
) -> Option<String> {
    let zone = |node: &NodeId| map.address(*node).map(server_at).map(zone_of);
    let neighbors = |node: &NodeId| goal.iter().filter(|voter| zone(voter) == zone(node)).count();
    let most: usize = goal.iter().map(neighbors).max()?;
    let unused: &NodeId =
        zoned.iter().find(|it| !goal.contains(it) && neighbors(it) + 2 <= most)?;
    Some(format!(
        "{shard} is placed on {goal:?}, {most} of them in one zone, instead of on {unused}"
    ))
}

async fn check_leaders(store: &Store) -> Result<(), CallError> {
    let view = answer::map(store.call(Call::Map).await?);
    for (shard, leader) in view.leaders {
        let is_away: bool = view.map.address(leader).map(server_at).map(zone_of) != Some(PREFERRED);
        tasks::judge(
            store,
            NAME,
            None,
            is_away.then(|| format!("{leader} leads {shard} outside the preferred zone")),
        );
    }
    Ok(())
}
