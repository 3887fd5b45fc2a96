//! The old versions that keyspaces keep, and the command that reclaims the space of those that they no longer keep.

use std::io::Write;
use std::thread;
use std::time::Duration;

use bytesize::ByteSize;
use kv_client::blocking::Client;
use kv_task::catalog::{self, Retention};
use kv_task::join_all;
use kv_types::cluster::Member;
use kv_types::id::{KeyspaceId, NodeId, ShardId};
use kv_types::storage::Compaction;
use serde_json::json;

use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::nodes::NODE_DEADLINE;
use crate::progress;
use crate::session::Session;

const POLL_PAUSE: Duration = Duration::from_millis(200);

/// The answers of the first shards. There are none if a shard is unavailable or runs 0.5.0, because the commands that
/// show them are useful without.
fn ask(client: &Client, keyspace: KeyspaceId, shard_count: u32) -> Option<Vec<Retention>> {
    let client: Client = client.with_deadline(NODE_DEADLINE);
    let at = client.wait(catalog::timestamp(client.store())).ok()?;
    let ask = |shard: u32| catalog::retention(client.store(), (ShardId(shard), at), keyspace);
    let answers = client.wait(join_all((1..=shard_count).map(ask).collect()));
    answers.into_iter().map(|answer| answer.ok().flatten()).collect()
}

/// The bytes of the old versions in the client's keyspace, if they are known.
pub(crate) fn retained_bytes(client: &Client) -> Option<u64> {
    let shard_count: u32 = client.map().ok()?.map.shard_count();
    Some(ask(client, client.keyspace_id(), shard_count)?.iter().map(|it| it.bytes).sum())
}

/// The retention period of the default keyspace, if it has its own and that is known.
pub(crate) fn default_period_ms(client: &Client) -> Option<u64> {
    ask(client, KeyspaceId::DEFAULT, 1)?.first()?.period_ms
}

/// `kv cluster compact`. The nodes take turns, so that a majority stays fast.
pub(crate) fn compact(
    session: &Session,
    only: Option<NodeId>,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let mut members: Vec<Member> = session.client.map()?.map.members;
    members.retain(|member| only.is_none_or(|id| member.id == id));
    if let (Some(id), true) = (only, members.is_empty()) {
        return Err(Failure::Usage(format!("{id} is not a member; nothing was changed")));
    }
    let bar = progress::bar(session.style.format, "nodes", Some(members.len() as u64));
    let (mut lines, mut objects): (Vec<String>, Vec<serde_json::Value>) = Default::default();
    let mut is_complete: bool = true;
    for Member { id, address, .. } in members {
        match compact_node(&session.client, &address.0) {
            Ok([before, after]) => {
                let sizes: String = format!("from {} to {}", ByteSize(before), ByteSize(after));
                lines.push(format!("{id}: compacted its SSTables {sizes}"));
                objects.push(json!({ "node": id.0, "bytes_before": before, "bytes": after }));
            }
            // The other nodes may need the space all the more.
            Err(error) => {
                is_complete = false;
                lines.push(format!("{id}: not compacted: {error}"));
                objects.push(json!({ "node": id.0, "error": error }));
            }
        }
        bar.inc(1);
    }
    drop(bar);
    session.style.print(&lines.join("\n"), &json!({ "nodes": objects }), out)?;
    Ok(if is_complete { ExitCode::Done } else { ExitCode::Unreachable })
}

/// Returns the bytes of the node's SSTables before and after.
fn compact_node(client: &Client, address: &str) -> Result<[u64; 2], String> {
    client.compact(address).map_err(|error| error.to_string())?;
    loop {
        let (_, report) = client.report(address).map_err(|error| error.to_string())?;
        match report.compaction {
            Some(Compaction::Done { bytes_before, bytes }) => return Ok([bytes_before, bytes]),
            Some(Compaction::Blocked) => {
                return Err("it lacks disk space or has corrupt data; see 'kv doctor'".into());
            }
            Some(Compaction::Running) => thread::sleep(POLL_PAUSE),
            None => return Err("it has restarted".into()),
        }
    }
}
