//! Commands of the meta group, which change the cluster's map.
//!
//! Each command changes the map or is refused with a reason. After each change the plan is updated
//! ([`plan`](super::plan)). A copy of a command is harmless, however late it comes: members are
//! recognised by their incarnation and reports by their epoch, and a removed member is not removed
//! again.
//!
//! The map is the authority only for members and targets. The configuration of a shard is in the
//! shard's own log, and the map follows it: a report is taken even if it names voters that the plan
//! did not ask for.
//!
//! **What this leaves out:** the conditions under which the meta leader proposes a command.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::MetaCommand;
use crate::cluster::{ClusterMap, MetaError};
use crate::group::Configuration;
use crate::id::{Address, Incarnation, LogIndex, NodeId, SessionId, ShardId, Timestamp};
use crate::keyspace::Catalog;
use crate::ring;
use crate::storage::outcome::Outcome;
use crate::topology::plan::{
    advance, choose_goals, insert_member, may_go, remove_member, replace_member,
};
use crate::zones::Zones;

/// The map, the catalog, whose ring follows the members, and the zones.
type State<'a> = (&'a mut Option<ClusterMap>, &'a mut Arc<Catalog>, &'a mut Option<Arc<Zones>>);

/// Carries out the command of the entry at `index`.
pub(super) fn apply(state: State<'_>, index: LogIndex, command: MetaCommand) -> Outcome {
    let changed = match command {
        MetaCommand::OpenSession { nonce } => {
            let opened_ts = Timestamp(index.0);
            return Outcome::SessionOpened(SessionId { opened_ts, nonce });
        }
        MetaCommand::Bootstrap { record } => {
            // Two successive leaders may both have proposed it; the first one in the log counts.
            let map = state.0.get_or_insert_with(|| {
                let mut map = ring::initial_map(&record);
                advance(&mut map, &mut Zones::default(), &[]);
                map.version = index;
                map
            });
            return Outcome::MapChanged(map.clone());
        }
        MetaCommand::AddMember { incarnation, address } => {
            return change(state, index, |map, zones| add_member(map, zones, incarnation, address))
                .map_or_else(Outcome::MetaRefused, |(id, map)| Outcome::MemberAdded { id, map });
        }
        MetaCommand::RemoveMember { id } => {
            change(state, index, |map, zones| remove_member(map, zones, id))
        }
        MetaCommand::ReplaceMember { old, new } => {
            change(state, index, |map, zones| replace_member(map, zones, old, new))
        }
        MetaCommand::Placed { shard, configuration } => change(state, index, |map, _| {
            place(map, shard, &configuration);
            Ok(())
        }),
        MetaCommand::SetReplicas { count } => change(state, index, |map, zones| {
            map.replica_count = count;
            choose_goals(map, zones, None);
            Ok(())
        }),
        MetaCommand::Zones(update) => change(state, index, |map, zones| zones.apply(map, update)),
        MetaCommand::Emptied { id } => {
            Catalog::let_go(state.1, id);
            change(state, index, |_, _| Ok(()))
        }
        MetaCommand::Locate { addresses } => change(state, index, |map, _| {
            locate(map, addresses);
            Ok(())
        }),
    };
    changed.map_or_else(Outcome::MetaRefused, |((), map)| Outcome::MapChanged(map))
}

/// Changes the map by `command`, and updates the plan if anything changed. `command` must change
/// nothing if it fails.
fn change<T>(
    (map, catalog, stored): State<'_>,
    index: LogIndex,
    command: impl FnOnce(&mut ClusterMap, &mut Zones) -> Result<T, MetaError>,
) -> Result<(T, ClusterMap), MetaError> {
    let map = map.as_mut().ok_or(MetaError::NotFormed)?;
    let before = map.clone();
    let old_zones: Arc<Zones> = stored.clone().unwrap_or_default();
    let mut zones: Zones = Zones::clone(&old_zones);
    let result = command(map, &mut zones)?;
    Catalog::follow_members(catalog, map);
    let kept = &catalog.ring.leaving;
    if *map != before
        || zones != *old_zones
        || map.members.iter().any(|member| may_go(member, &map.shards, kept))
    {
        advance(map, &mut zones, kept);
        map.version = index;
    }
    if zones != *old_zones {
        *stored = Some(Zones { version: index, ..zones }.into());
    }
    Ok((result, map.clone()))
}

fn add_member(
    map: &mut ClusterMap,
    zones: &mut Zones,
    incarnation: Incarnation,
    address: Address,
) -> Result<NodeId, MetaError> {
    if let Some(member) = map.members.iter().find(|member| member.incarnation == incarnation) {
        return Ok(member.id);
    }
    if let Some(removed) = map.removed.iter().find(|removed| removed.incarnation == incarnation) {
        return Err(MetaError::RemovedMember { id: removed.id });
    }
    insert_member(map, zones, incarnation, address)
}

fn locate(map: &mut ClusterMap, addresses: Vec<(NodeId, Address)>) {
    for (id, address) in addresses {
        let member = map.members.iter_mut().find(|member| member.id == id);
        member.into_iter().for_each(|member| member.address.clone_from(&address));
    }
}

/// Takes the configuration that a shard's leader reports, unless the map has a newer one.
fn place(map: &mut ClusterMap, shard: ShardId, configuration: &Configuration) {
    let Some(entry) = map.shards.get_mut(shard.0 as usize) else {
        return;
    };
    if configuration.epoch <= entry.epoch || configuration.voters.is_empty() {
        return;
    }
    let preference = entry.target.as_ref().unwrap_or(&entry.voters);
    entry.voters = in_order(&configuration.voters, preference);
    entry.epoch = configuration.epoch;
    entry.outgoing = configuration.outgoing.iter().copied().collect();
    entry.learners = configuration.learners.iter().copied().collect();
    // A leader changes the configuration again only after the map has its epoch, and then it
    // follows the target of the map. So no leader can still bring in a withdrawn voter.
    entry.withdrawn.clear();
}

/// `nodes` in the order of `preference`; those that it does not hold follow by id.
fn in_order(nodes: &BTreeSet<NodeId>, preference: &[NodeId]) -> Vec<NodeId> {
    let first = preference.iter().filter(|node| nodes.contains(node));
    let rest = nodes.iter().filter(|node| !preference.contains(node));
    first.chain(rest).copied().collect()
}
