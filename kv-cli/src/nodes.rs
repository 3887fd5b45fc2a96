//! The nodes of a cluster, each as it sees itself.
//!
//! All are asked at once and with a short deadline, so that a node that is down costs seconds and
//! not the whole command.

use std::collections::BTreeSet;
use std::io::Write;
use std::thread;
use std::time::Duration;

use kv_client::ClientError;
use kv_client::blocking::Client;
use kv_types::cluster::{ClusterMap, Member, MemberState};
use kv_types::gossip::MemberState as Belief;
use kv_types::group::Role;
use kv_types::id::{NodeId, ShardId};
use kv_types::status::{PeerStatus, Status};
use serde_json::{Value as Json, json};

use crate::failure::Failure;
use crate::output;

/// Time limit for the answer of one node.
pub(crate) const NODE_DEADLINE: Duration = Duration::from_secs(2);

/// One node: its entry in the map, and its own status or the reason why there is none.
pub(crate) struct Row {
    member: Option<Member>,
    address: String,
    /// The answer of the node at the address.
    pub(crate) answer: Result<Status, ClientError>,
    /// The shards in which the node is too far behind to help commit writes.
    pub(crate) catching_up: Vec<ShardId>,
}

impl Row {
    fn ask(client: &Client, member: Option<Member>, address: String) -> Self {
        let answer: Result<Status, ClientError> = client.status(&address);
        // A report needs more permissions than a status, which is still worth showing without it.
        let report = answer.is_ok().then(|| client.report(&address).ok()).flatten();
        let catching_up: Vec<ShardId> =
            report.map(|(_, report)| report.catching_up).unwrap_or_default();
        Self { member, address, answer, catching_up }
    }

    /// The member that was asked for; none before the cluster is formed.
    pub(crate) fn member_id(&self) -> Option<NodeId> {
        self.member.as_ref().map(|member| member.id)
    }

    /// The node's own status; none if there is no answer, or another node answers.
    pub(crate) fn status(&self) -> Option<&Status> {
        self.answer.as_ref().ok().filter(|_| self.stranger().is_none())
    }

    /// Returns true if the node answers and takes part.
    pub(crate) fn is_well(&self) -> bool {
        self.status().is_some_and(|status| status.damage.is_none())
    }

    /// The status of another node that answers at the member's address.
    fn stranger(&self) -> Option<&Status> {
        let (member, status) = (self.member.as_ref()?, self.answer.as_ref().ok()?);
        (status.incarnation != member.incarnation).then_some(status)
    }

    /// A problem that an operator must examine.
    fn trouble(&self) -> Option<String> {
        let address = &self.address;
        let status = match (&self.answer, self.stranger()) {
            (Err(error), _) => return Some(format!("{address} is unreachable: {error}")),
            (Ok(_), Some(stranger)) => {
                let who = match stranger.cluster {
                    None => "an empty node that belongs to no cluster".to_owned(),
                    Some(_) => format!(
                        "{} with another data directory, or of another cluster",
                        stranger.node
                    ),
                };
                return Some(format!("{address} is not the expected member: it is {who}"));
            }
            (Ok(status), None) => status,
        };
        if let Some(damage) = &status.damage {
            return Some(format!("{address} has corrupt data and is out of service: {damage}"));
        }
        let is_full = status.is_full;
        is_full.then(|| {
            format!(
                "{address} has a full disk: nodes with free disk space take over as leaders of \
                 its shards"
            )
        })
    }

    fn state(&self) -> &'static str {
        match self.member.as_ref().map(|member| member.state) {
            None => "-",
            Some(MemberState::Active) => "member",
            Some(MemberState::Leaving) => "leaving",
        }
    }

    fn cells(&self) -> Vec<String> {
        let node = self.member_id();
        let node = node.or_else(|| Some(self.answer.as_ref().ok()?.node));
        let node =
            node.filter(|id| *id != NodeId(0)).map_or_else(|| "-".into(), |id| id.to_string());
        let mut cells = vec![node, self.address.clone(), self.state().to_owned()];
        match self.status() {
            None => cells.push("unreachable".into()),
            Some(status) => cells.extend([
                led_shards(status).count().to_string(),
                status.shards.len().to_string(),
                status.log.batch_count.to_string(),
                status.log.sync_count.to_string(),
                status.log.bytes_written.to_string(),
            ]),
        }
        cells
    }

    /// JSON for programs.
    pub(crate) fn json(&self) -> Json {
        let Some(status) = self.status() else {
            return json!({
                "address": self.address,
                "node": self.member_id().map(|id| id.0),
                "state": self.state(),
                "reachable": false,
                "error": self.trouble(),
            });
        };
        json!({
            "address": self.address,
            "reachable": true,
            "node": status.node.0,
            "state": self.state(),
            "incarnation": status.incarnation.to_string(),
            "leads": led_shards(status).map(|shard| shard.0).collect::<Vec<_>>(),
            "replica_count": status.shards.len(),
            "damage": status.damage,
            "is_full": status.is_full,
            "catching_up": self.catching_up,
            "log": {
                "batch_count": status.log.batch_count,
                "sync_count": status.log.sync_count,
                "bytes_written": status.log.bytes_written,
            },
            "ignored_frame_count": status.ignored_frame_count,
            "pending_bytes": status.pending_bytes,
            "peers": status.peers.iter().map(peer_json).collect::<Vec<_>>(),
        })
    }
}

fn peer_json(peer: &PeerStatus) -> Json {
    json!({
        "node": peer.node.0,
        "address": peer.address,
        "state": peer.state,
        "phi": f64::from(peer.phi_hundredths) / 100.0,
        "software": peer.release.software,
    })
}

/// The report of a node that it does not hear a member, if that is so.
fn silence(by: &str, peer: &PeerStatus) -> Option<String> {
    let (node, at) = (peer.node, &peer.address);
    let phi = f64::from(peer.phi_hundredths) / 100.0;
    match peer.state {
        Some(Belief::Alive) => None,
        Some(Belief::Suspect) => {
            Some(format!("{by} suspects {node} at {at}: its heartbeats are overdue (phi {phi:.1})"))
        }
        Some(Belief::Down) => Some(format!("{by} believes that {node} at {at} is down")),
        Some(Belief::Left) => Some(format!("{by} heard that {node} at {at} has left")),
        None => Some(format!("{by} has not heard of {node} at {at} since it started")),
    }
}

fn led_shards(status: &Status) -> impl Iterator<Item = ShardId> + '_ {
    let led = status.shards.iter().filter(|shard| shard.role == Role::Leader);
    led.map(|shard| shard.shard)
}

/// Asks every member for its status.
pub(crate) fn ask_members(client: &Client, map: &ClusterMap) -> Vec<Row> {
    let members = map.members.iter().cloned();
    let members = members.map(|member| (Some(member.clone()), member.address.0));
    ask(client, members.collect())
}

/// The members that answer and take part.
pub(crate) fn reachable(client: &Client, map: &ClusterMap) -> BTreeSet<NodeId> {
    let rows = ask_members(client, map);
    rows.iter().filter(|row| row.is_well()).filter_map(Row::member_id).collect()
}

/// Asks the nodes at these addresses.
pub(crate) fn ask(client: &Client, nodes: Vec<(Option<Member>, String)>) -> Vec<Row> {
    let client = client.with_deadline(NODE_DEADLINE);
    thread::scope(|scope| {
        let asked: Vec<_> = nodes
            .into_iter()
            .map(|(member, address)| {
                let client = &client;
                scope.spawn(move || Row::ask(client, member, address))
            })
            .collect();
        asked.into_iter().map(|row| row.join().expect("asking a node does not panic")).collect()
    })
}

/// Prints a table of the nodes, and their troubles.
pub(crate) fn print_table(rows: &[Row], out: &mut dyn Write) -> Result<(), Failure> {
    let header = ["NODE", "ADDRESS", "STATE", "LEADS", "REPLICAS", "BATCHES", "SYNCS", "LOG BYTES"];
    let mut table = vec![header.map(str::to_owned).to_vec()];
    table.extend(rows.iter().map(Row::cells));
    output::print_table(&table, out)?;
    for trouble in rows.iter().filter_map(Row::trouble) {
        writeln!(out, "{trouble}")?;
    }
    for row in rows {
        if !row.catching_up.is_empty() {
            let shards: Vec<String> = row.catching_up.iter().map(ToString::to_string).collect();
            writeln!(out, "{} is catching up on {}", row.address, shards.join(" "))?;
        }
        let peers = row.status().into_iter().flat_map(|status| &status.peers);
        for silence in peers.filter_map(|peer| silence(&row.address, peer)) {
            writeln!(out, "{silence}")?;
        }
    }
    writeln!(out)?;
    Ok(())
}
