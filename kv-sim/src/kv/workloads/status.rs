//! The workload `status`: an operator asks all nodes for their reports, as `kv status` does, and for plans.
//!
//! It writes next to nothing, so run it beside another workload. A node that has just answered must not be shown as
//! down, a plan to remove a node must take all its shards away, and no warning may outlast the faults.

use std::time::Duration;

use kv_core::observe::{Finding, Health, Overview, Severity, Sighting, Sightings, Topic};
use kv_router::{Answer, Call, CallError};
use kv_task::{Store as _, answer};
use kv_types::cluster::ClusterMap;
use kv_types::id::NodeId;
use kv_types::plan::Change;
use kv_types::wire::{AdminReply, AdminRequest};

use crate::engine::{Boot, Draw as _, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::{Pace, Share};
use crate::kv::clients::tasks::{self, Proof, Recorder, Store};
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};

const NAME: &str = "status";
/// The time after the faults within which all warnings must be gone.
const RECOVERY: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct Status;

impl Workload for Status {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], rate_per_client: Some(2.0), ..WorkloadKind::new(NAME, 1) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (share, mut pace) = (Share::new(scenario, &boot), Pace::new(scenario, &boot, "pace"));
        let (mut rng, own) = (Rng::fork(boot.seed, "operations", 0), scenario.clone());
        tasks::client(scenario, &boot, |store| async move {
            while store.next_operation(pace.pause(), &mut rng).await {
                if let Ok((map, _)) = overview(&store).await {
                    check_plan(&store, &map, map.members[rng.index(map.members.len())].id).await;
                }
            }
            store.sleep(RECOVERY).await;
            let mistake: Option<String> = match overview(&store).await {
                Ok((_, overview)) => {
                    overview.findings.iter().find(is_unexpected).map(|it| format!("{it:?} remains"))
                }
                Err(error) => Some(format!("there is no status after the faults: {error}")),
            };
            tasks::judge(&store, NAME, None, mistake);
            tasks::finish(&store, &own, share).await;
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[(NAME, &[Proof::Query])])
    }
}

/// Simulated clocks start at different times and are never synchronized, so warnings about them are correct.
fn is_unexpected(finding: &&Finding) -> bool {
    finding.severity != Severity::Note && finding.topic != Topic::Clock
}

async fn overview(store: &Store) -> Result<(ClusterMap, Overview), CallError> {
    let map: ClusterMap = answer::map(store.call(Call::Map).await?).map;
    let (mut sightings, mut answered): (Vec<Sighting>, Vec<NodeId>) = Default::default();
    for member in &map.members {
        let (call, asked_at) =
            (Call::Report { address: member.address.clone() }, tasks::true_time(store));
        let report = match store.call_until(call, store.now() + Sighting::PATIENCE).await {
            Ok(Answer::Report(report)) => Ok(*report),
            other => Err(format!("{other:?}")),
        };
        // A node that has lost its disk, or has not joined yet, answers without being this member.
        let identity = report.as_ref().map(|(status, _)| (status.cluster, status.incarnation));
        answered
            .extend((identity == Ok((Some(map.cluster), member.incarnation))).then_some(member.id));
        sightings.push(Sighting::new(
            (map.cluster, member),
            report,
            asked_at..tasks::true_time(store),
        ));
    }
    let overview = Overview::new(&Sightings::new(map.clone(), sightings));
    let wrong = overview
        .nodes
        .iter()
        .find(|node| node.health == Health::Down && answered.contains(&node.node));
    tasks::judge(
        store,
        NAME,
        Some(Proof::Query),
        wrong.map(|node| format!("{node:?} has answered")),
    );
    Ok((map, overview))
}

async fn check_plan(store: &Store, map: &ClusterMap, id: NodeId) {
    let call = Call::Admin(AdminRequest::Plan { change: Change::Remove { id } });
    let Ok(Answer::Admin(AdminReply::Plan { moves })) = store.call(call).await else { return };
    let wrong = moves.iter().find(|planned| planned.to.contains(&id) || planned.to.is_empty());
    let mistake =
        wrong.map(|planned| format!("the plan to remove {id} from {map:?} has {planned:?}"));
    tasks::judge(store, NAME, None, mistake);
}
