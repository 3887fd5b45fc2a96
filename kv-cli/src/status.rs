//! `cluster status`: every node, and every shard.
//!
//! Before the cluster is formed there is no list of members; then the endpoints are asked.

use std::io::Write;

use kv_client::blocking::Client;
use kv_types::access::Login;
use kv_types::cluster::ClusterMap;
use kv_types::observe::{Topic, ZoneView};
use serde_json::json;

use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::nodes::{self, Row};
use crate::session::Session;
use crate::shards::Shards;

/// Asks the nodes and prints their status. Fails only if none of them answers.
pub(crate) fn print(session: &Session, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    let asked = session.client.with_deadline(nodes::NODE_DEADLINE).map().map(|view| view.map);
    let map = asked.as_ref().ok();
    let mut rows = match map {
        Some(map) => nodes::ask_members(&session.client, map),
        None => {
            let endpoints = session.endpoints.iter().map(|address| (None, address.clone()));
            nodes::ask(&session.client, endpoints.collect())
        }
    };
    if rows.iter().all(|row| row.answer.is_err())
        && let Some(Row { answer: Err(error), .. }) = rows.pop()
    {
        return Err(error.into());
    }
    let shards = map.map(|map| Shards::new(map, &crate::zones::fetch(&session.client, map), &rows));
    // Only a reader of all keys gets reports, which in an open cluster everybody is.
    let overview =
        map.and_then(|_| session.client.with_deadline(nodes::NODE_DEADLINE).overview().ok());
    let findings = overview.iter().flat_map(|overview| &overview.findings);
    let security: Vec<&String> =
        findings.clone().filter(|it| it.topic == Topic::Security).map(|it| &it.text).collect();
    let zones: &[ZoneView] = overview.as_ref().map_or(&[], |overview| &overview.zones);
    let nodes = overview.iter().flat_map(|overview| &overview.nodes);
    let backups =
        nodes.filter_map(|node| node.host.as_ref()?.backups.as_ref()).max_by_key(|it| it.is_runner);
    let is_serving: bool = shards.as_ref().is_some_and(|shards| shards.without_leader().is_empty());
    let standby = is_serving.then(|| standby_position(session)).flatten();
    let sealed: Vec<String> = if is_serving { sealed_keyspaces(session) } else { Vec::new() };
    match session.style.format {
        Format::Json => {
            let without_leader = shards.as_ref().map(Shards::without_leader).unwrap_or_default();
            let mut answer = json!({
                "cluster": map.map(|map| map.cluster.to_string()),
                "shard_count": map.map(ClusterMap::shard_count),
                "replica_count": map.map(|map| map.replica_count),
                "shards_without_leader": without_leader.iter().map(|shard| shard.0).collect::<Vec<_>>(),
                "nodes": rows.iter().map(Row::json).collect::<Vec<_>>(),
                "shards": shards.as_ref().map(Shards::json),
                "few_copies": shards.as_ref().and_then(|shards| shards.few_copies.as_ref()).map(|few| json!({
                    "shards": few.shards.iter().map(|shard| shard.0).collect::<Vec<_>>(),
                    "copies": few.copies,
                    "next": few.remedy.to_string(),
                })),
                "security": security,
                "lost_without": shards.as_ref().map(Shards::losses_json),
            });
            if !zones.is_empty() {
                answer["zones"] = json!(zones);
            }
            if let Some(backups) = backups {
                answer["backups"] = json!(backups);
            }
            if let Some(at) = standby {
                answer["standby_at_ms"] = at.millis().into();
            }
            if !sealed.is_empty() {
                answer["read_only_keyspaces"] = json!(sealed);
            }
            writeln!(out, "{answer}")?;
        }
        Format::Text => {
            nodes::print_table(&rows, out)?;
            match (&shards, &asked) {
                (Some(shards), _) => shards.print(out)?,
                (None, Err(error)) => writeln!(out, "cannot fetch the shard map: {error}")?,
                (None, Ok(_)) => {}
            }
            if let Some(time) = standby.map(crate::at::shown) {
                writeln!(
                    out,
                    "this cluster is a standby or is being restored, and has the data as of {time}"
                )?;
            }
            describe_seals(&sealed).map_or(Ok(()), |text| writeln!(out, "{text}"))?;
            crate::zones::print_table(zones, out)?;
            for finding in findings.filter(|it| matches!(it.topic, Topic::Zone | Topic::Backup)) {
                writeln!(out, "{}. {}", finding.text, finding.advice)?;
            }
            security.iter().try_for_each(|text| writeln!(out, "{text}; see 'kv doctor'"))?;
        }
    }
    Ok(ExitCode::Done)
}

/// The restore point that the cluster has reached if it is a standby.
pub(crate) fn standby_position(session: &Session) -> Option<kv_client::Timestamp> {
    let client: Client = session.client.with_deadline(nodes::NODE_DEADLINE);
    // A denied read would go into the audit log.
    is_admin(&client).then(|| client.wait(kv_transfer::standby_position(client.store())))?
}

/// The keyspaces that a restore or a standby has closed to clients.
pub(crate) fn sealed_keyspaces(session: &Session) -> Vec<String> {
    let client: Client = session.client.with_deadline(nodes::NODE_DEADLINE);
    client.wait(kv_transfer::sealed_keyspaces(client.store())).unwrap_or_default()
}

pub(crate) fn describe_seals(names: &[String]) -> Option<String> {
    let advice: &str = "finish it with 'kv restore --resume' or '--promote', or cancel it with 'kv restore --abandon'";
    (!names.is_empty())
        .then(|| format!("a restore or standby keeps {} read-only; {advice}", names.join(", ")))
}

pub(crate) fn is_admin(client: &Client) -> bool {
    client.access().is_ok_and(|view| {
        let user = view.caller.as_ref().and_then(|name| view.access.named(name));
        view.access.is_admin(
            user.map_or(Login::ANONYMOUS, |(user, _)| Login { user, credential: Login::NO_SECRET }),
        )
    })
}
