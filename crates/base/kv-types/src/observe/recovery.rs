//! How well a cluster is prepared for a disaster: the loss of a zone, or of everything.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::Serialize;

use super::findings::Severity::{Note, Warning};
use super::findings::{Findings, Topic};
use super::report::BackupStatus;
use super::sightings::Sightings;
use super::words::{listed, time};
use crate::availability;
use crate::cluster::ShardEntry;
use crate::id::{NodeId, ShardId};
use crate::tables::SortedMap;
use crate::zones::Zones;

/// How much longer than two intervals a backup may take before it counts as overdue.
const BACKUP_GRACE_MS: u64 = 300_000;

/// A zone.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct ZoneView {
    /// Its name.
    pub name: String,
    /// Its members.
    pub nodes: Vec<NodeId>,
    /// True if it should have the leaders.
    pub is_preferred: bool,
    /// The shards that would have no quorum if the zone failed now. Its loss is survivable if there are none.
    pub shards_at_risk: Vec<ShardId>,
}

impl ZoneView {
    pub(super) fn all(all: &Sightings, running: &BTreeSet<NodeId>) -> Vec<Self> {
        let Some(zones) = all.zones() else { return Vec::new() };
        let mut members: SortedMap<&String, Vec<NodeId>> = SortedMap::new();
        zones.members.iter().for_each(|(node, zone)| members.entry(zone).or_default().push(*node));
        let view = |(name, nodes): (&String, Vec<NodeId>)| {
            let is_at_risk = |entry: &&ShardEntry| {
                let mut rest: BTreeSet<NodeId> = all.undamaged(entry, running);
                rest.retain(|node| !nodes.contains(node) && !all.is_catching_up(entry, *node));
                availability::survives(entry, &rest).is_none()
            };
            let shards_at_risk: Vec<ShardId> =
                all.map.shards.iter().filter(is_at_risk).map(|it| it.shard).collect();
            Self {
                name: name.clone(),
                is_preferred: zones.is_preferred(nodes[0]),
                nodes,
                shards_at_risk,
            }
        };
        members.into_iter().map(view).collect()
    }
}

impl Sightings {
    /// The newest zones that any member reports.
    pub(super) fn zones(&self) -> Option<&Zones> {
        self.reports().filter_map(|it| it.zones.as_ref()).max_by_key(|zones| zones.version)
    }
}

impl Findings {
    pub(super) fn zones(&mut self, all: &Sightings, running: &BTreeSet<NodeId>) {
        let Some(zones) = all.zones().filter(|zones| !zones.members.is_empty()) else { return };
        let missing: Vec<NodeId> = all.map.active().filter(|it| zones.of(*it).is_none()).collect();
        if !missing.is_empty() {
            let effect: &str = match zones.is_enforced {
                true => "a node gets no replicas until it has one",
                false => "placement ignores zones until every node has one",
            };
            let text: String = format!("no zone is set for {}: {effect}", listed(&missing));
            self.add(
                (Warning, Topic::Zone),
                &missing,
                text,
                "Use 'kv-node start --zone' or 'kv cluster set-zone'.",
            );
        }
        let views: Vec<ZoneView> = ZoneView::all(all, running);
        let needed = views.iter().filter(|zone| !zone.shards_at_risk.is_empty());
        let needed: String = listed(needed.map(|zone| &zone.name));
        if needed.is_empty() {
            let text: String = format!(
                "the loss of any one zone is survivable ({})",
                listed(views.iter().map(|it| &it.name))
            );
            return self.add(
                (Note, Topic::Zone),
                &[],
                text,
                "This does not cover eventual keyspaces, which ignore zones.",
            );
        }
        // Fewer zones are a choice, and scripts take a warning for a failure.
        let (severity, advice) = match views.len() {
            ..3 => (Note, "Surviving the loss of any zone requires at least three zones."),
            _ if all.map.active().any(|node| !running.contains(&node)) => {
                (Warning, "Bring back the nodes that are down.")
            }
            _ if all.map.is_moving() => (Warning, "Wait until the replicas have moved."),
            _ => (
                Warning,
                "Add nodes to the smaller zones, or run 'kv cluster set-replicas 3'. If replicas are \
                 catching up, wait for them.",
            ),
        };
        self.add(
            (severity, Topic::Zone),
            &[],
            format!("shards would lose quorum without zone {needed}"),
            advice,
        );
    }

    pub(super) fn backups(&mut self, all: &Sightings) {
        let schedules = || all.reports().filter_map(|report| report.host.backups.as_ref());
        if schedules().next().is_some() && schedules().all(|schedule| !schedule.is_runner) {
            let advice: &str =
                "One takes over within seconds; otherwise check the logs of the nodes.";
            self.add(
                (Note, Topic::Backup),
                &[],
                "no node runs the backups at the moment".into(),
                advice,
            );
        }
        for (status, report) in all.answers() {
            let Some(BackupStatus {
                is_runner: true,
                interval_ms,
                newest_ms,
                progress_keys,
                error,
            }) = &report.host.backups
            else {
                continue;
            };
            let age_ms: Option<u64> =
                report.unix_ms.zip(*newest_ms).map(|(now, at)| now.saturating_sub(at));
            let mut text: String = match age_ms {
                Some(ms) => format!("the newest backup is {} old", time(ms.saturating_mul(1_000))),
                None => "no backup is known".into(),
            };
            text.extend(progress_keys.map(|keys| format!("; a full backup has read {keys} keys")));
            text.extend(error.as_ref().map(|error| format!("; the last attempt failed: {error}")));
            let is_overdue: bool =
                age_ms > Some(interval_ms.saturating_mul(2).saturating_add(BACKUP_GRACE_MS));
            let (severity, advice) = match error.is_some() || is_overdue {
                true => (
                    Warning,
                    format!(
                        "Check the destination and the log of {}, which keeps retrying.",
                        status.node
                    ),
                ),
                false => (Note, format!("{} runs the backups.", status.node)),
            };
            self.add((severity, Topic::Backup), &[], text, &advice);
        }
    }
}
