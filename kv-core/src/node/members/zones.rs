//! How [zones](kv_types::zones) get into the meta group's log, and from there to all nodes.
//!
//! The meta leader announces its map once a second. A node that was started with a zone responds with it, so the
//! setting reaches the log after any loss, leader change or upgrade. A cluster without zones sends nothing.
//!
//! **May touch:** the zones in `Core`, the meta group's log and the outbox.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use core::time::Duration;

use kv_types::id::{NodeId, ShardId};
use kv_types::machine::{Command, MetaCommand};
use kv_types::wire::{PeerMessage, Refusal};
use kv_types::zones::{ZoneChange, Zones, check_name};

use crate::node::shared::Core;
use crate::node::shared::waiting::Hold;

/// For how long a node counts as started with a zone after it has last said so.
const REPORT_LIFETIME: Duration = Duration::from_secs(3);

/// Takes zones from the meta leader, unless they are outdated.
pub(crate) fn learn(core: &mut Core, zones: Arc<Zones>) {
    if zones.version > core.zones.version {
        core.zones = zones;
    }
}

/// As meta leader: reports its own zone, and sends all zones to the other members.
pub(crate) fn announce(core: &mut Core) {
    if let Some(zone) = core.own_zone.clone() {
        on_report(core, core.config.id, zone);
    }
    let zones: Arc<Zones> = core.zones().clone();
    for peer in core.links.keys().filter(|_| zones.version.0 > 0) {
        core.outbox.send(*peer, PeerMessage::Zones(zones.clone()));
    }
}

/// Tells the meta leader the zone that this node was started with.
pub(crate) fn report(core: &mut Core, leader: NodeId) {
    if let Some(zone) = core.own_zone.clone() {
        core.outbox.send(leader, PeerMessage::OwnZone(zone));
    }
}

pub(crate) fn on_report(core: &mut Core, node: NodeId, zone: String) {
    if let Some(link) = core.links.get_mut(&node) {
        link.zone_reported_at = Some(core.now);
    }
    if core.zones().of(node) != Some(&zone) && check_name(&zone).is_ok() {
        let command = Command::Meta(MetaCommand::Zones(ZoneChange::Assign(node, zone)));
        // If this fails, the next report tries again.
        let _ = core.propose_holding(ShardId::META, None, &command, Hold::Nothing);
    }
}

/// Rejects an operator's change that would have no effect, or that the node would revert within a second.
pub(super) fn check(core: &Core, change: &ZoneChange) -> Result<(), Refusal> {
    let refusal = |text: String| Refusal::last(Refusal::WRONG_ZONE, text);
    if !core.replicas.get(&ShardId::META).is_some_and(|meta| meta.knows_its_past()) {
        return Err(core.refusal(ShardId::META));
    }
    if let ZoneChange::Assign(node, zone) = change {
        check_name(zone).map_err(refusal)?;
        let reported_at = core.links.get(node).and_then(|link| link.zone_reported_at);
        let has_setting: bool = reported_at.is_some_and(|at| core.now < at + REPORT_LIFETIME)
            || (*node == core.config.id && core.own_zone.is_some());
        if let Some(own) = core.zones().of(*node).filter(|own| has_setting && own != zone) {
            return Err(refusal(format!(
                "{node} runs with --zone {own}; restart it with the new zone instead"
            )));
        }
    } else if let ZoneChange::Prefer(Some(zone)) = change {
        check_name(zone).map_err(refusal)?;
        if core.zones().members.values().all(|known| known != zone) {
            return Err(refusal(format!("no node is in zone '{zone}'; see 'kv cluster status'")));
        }
    }
    Ok(())
}
