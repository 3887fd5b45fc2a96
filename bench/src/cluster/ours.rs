//! `kv-node`: how it is started and asked.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use kv_client::{Key, ShardId, Status};
use kv_types::group::Role;
use kv_types::ring;
use kv_types::status::ShardStatus;

use super::nodes::State;

/// Count of shards: the default of `kv-node start`.
pub const SHARD_COUNT: u32 = 16;
/// How long a node may take to say what it is.
const STATUS_DEADLINE: Duration = Duration::from_millis(500);

/// What node `at` is started with. It joins the cluster unless it is one of the `founders`.
pub fn arguments(command: &mut Command, at: usize, data: &Path, founders: &[String], listen: &str) {
    command.args(["start", "--listen", listen, "--data-dir"]).arg(data);
    if at < founders.len() {
        let peers =
            founders.iter().enumerate().map(|(at, address)| format!("{}={address}", at + 1));
        command.args([
            "--id",
            &(at + 1).to_string(),
            "--peers",
            &peers.collect::<Vec<_>>().join(","),
        ]);
    } else {
        command.args(["--join", &founders.join(",")]);
    }
    command.env_remove("RUST_LOG");
}

/// The shard of a key.
pub fn part(key: &[u8]) -> u32 {
    ring::shard_of(&Key::new(key.to_vec()), SHARD_COUNT).0
}

/// What the nodes say, if they agree; if `is_quiet`, also that all have applied the same.
pub async fn state(
    addresses: &[String],
    shard_count: u32,
    is_quiet: bool,
) -> Result<Option<State>> {
    let client = kv_client::Client::connect(addresses.to_vec())?.with_deadline(STATUS_DEADLINE);
    let mut statuses = vec![];
    for address in addresses {
        match client.status(address).await {
            Ok(status) if status.cluster.is_some() => statuses.push(status),
            Ok(_) | Err(_) => return Ok(None),
        }
    }
    let mut replicas = statuses.iter().flat_map(|status| &status.shards);
    ensure!(
        replicas.all(|replica| replica.shard.0 <= shard_count),
        "the cluster has more than {shard_count} shards"
    );
    let mut leaders = BTreeMap::new();
    for shard in 0..=shard_count {
        match leader(&statuses, ShardId(shard), is_quiet) {
            Some(at) => leaders.insert(shard, at),
            None => return Ok(None),
        };
    }
    // Group 0 holds no keys.
    leaders.remove(&0);
    Ok(Some(State { leaders }))
}

/// The place of the node that leads a shard, if it says so and all replicas follow it.
fn leader(statuses: &[Status], shard: ShardId, is_quiet: bool) -> Option<usize> {
    let replica = |status: &Status| -> Option<ShardStatus> {
        status.shards.iter().find(|replica| replica.shard == shard).cloned()
    };
    let leads =
        |status: &Status| replica(status).is_some_and(|replica| replica.role == Role::Leader);
    let at = statuses.iter().position(leads)?;
    let leader = replica(&statuses[at])?;
    let follows = |replica: &ShardStatus| {
        replica.leader == Some(statuses[at].node)
            && (!is_quiet || replica.applied_index == leader.last.index)
    };
    (statuses.iter().filter_map(replica).filter(follows).count()
        == leader.configuration.members().count())
    .then_some(at)
}
