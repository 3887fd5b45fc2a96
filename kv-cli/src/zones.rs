//! `kv cluster set-zone` and `prefer-zone`, and the zones in other commands.

use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use kv_client::blocking::Client;
use kv_types::cluster::ClusterMap;
use kv_types::id::{LogIndex, NodeId};
use kv_types::observe::{ZoneView, listed};
use kv_types::wire::AdminRequest;
use kv_types::zones::{ZoneChange, Zones};
use serde_json::json;

use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::session::Session;
use crate::{moves, nodes, output};

/// The time in which a zone gets from a new node into the log, and from there to all nodes.
const PROPAGATION_TIME: Duration = Duration::from_secs(8);

/// Explains the empty plan for a new node.
pub(crate) const NEWCOMER: &str =
    "this cluster uses zones, so a new node gets its replicas once it has a zone";

pub(crate) fn set(
    session: &Session,
    node: NodeId,
    zone: &str,
    no_wait: bool,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    session.client.admin(AdminRequest::Zones(ZoneChange::Assign(node, zone.into())))?;
    if !no_wait {
        let map: ClusterMap = session.client.map().map_err(Failure::Unwatched)?.map;
        let version: Option<LogIndex> =
            wait_for(session, &map, |zones| zones.of(node) == Some(zone));
        moves::watch(&session.client, session.style.format == Format::Text, |map| {
            Some(map.version) >= version
        })?;
    }
    let answer = json!({ "node": node.0, "zone": zone, "done": !no_wait });
    session.style.print(&format!("{node} is in zone {zone}"), &answer, out)
}

pub(crate) fn prefer(
    session: &Session,
    zone: Option<String>,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    session.client.admin(AdminRequest::Zones(ZoneChange::Prefer(zone.clone())))?;
    let text: String = match &zone {
        Some(zone) => format!("the leaders will move to zone {zone}"),
        None => "no zone is preferred".into(),
    };
    session.style.print(&text, &json!({ "preferred_zone": zone }), out)
}

/// The zones according to the first member that responds.
pub(crate) fn fetch(client: &Client, map: &ClusterMap) -> Zones {
    let client = client.with_deadline(nodes::NODE_DEADLINE);
    let report = map.members.iter().find_map(|member| client.report(&member.address.0).ok());
    report.and_then(|(_, report)| report.zones).unwrap_or_default()
}

/// Waits briefly for a change of the zones. Returns the version from which the map reflects it.
pub(crate) fn wait_for(
    session: &Session,
    map: &ClusterMap,
    has_changed: impl Fn(&Zones) -> bool,
) -> Option<LogIndex> {
    let deadline: Instant = Instant::now() + PROPAGATION_TIME;
    while Instant::now() < deadline {
        let zones: Zones = fetch(&session.client, map);
        if has_changed(&zones) {
            return Some(zones.version);
        }
        thread::sleep(Duration::from_millis(200));
    }
    None
}

pub(crate) fn print_table(zones: &[ZoneView], out: &mut dyn Write) -> Result<(), Failure> {
    let row = |zone: &ZoneView| {
        let loss: String = match zone.shards_at_risk.len() {
            0 => "yes".into(),
            count => format!("no: {} would lose quorum", output::counted(count as u64, "shard")),
        };
        let mark: &str = if zone.is_preferred { " (preferred)" } else { "" };
        vec![format!("{}{mark}", zone.name), listed(&zone.nodes), loss]
    };
    if !zones.is_empty() {
        let header: Vec<String> = ["ZONE", "NODES", "LOSS SURVIVABLE"].map(String::from).into();
        writeln!(out)?;
        output::print_table(&[vec![header], zones.iter().map(row).collect()].concat(), out)?;
    }
    Ok(())
}
