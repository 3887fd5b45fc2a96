//! Replacing a dead node that held far more data than fits in its memory budget, while clients write.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use kv_client::{AdminRequest, Client, NodeId};
use tokio::time::sleep;

use super::load::Measured;
use super::nodes::{Cluster, Kind, NODE_COUNT, Programs, Shape};
use super::paced::Writers;
use super::values::for_all;
use super::{Args, PATIENCE, ours, process};
use crate::stats::mix;

const VALUE_BYTES: usize = 100_000;
/// Values are cut from this many random bytes, far more than block compression sees at once.
const POOL_BYTES: usize = 16 << 20;
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
const BASELINE: Duration = Duration::from_secs(20);
const DEADLINE: Duration = Duration::from_secs(1_800);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn measure(args: &Args, programs: &Programs, dir: &Path) -> Result<()> {
    // Loading one node and copying its snapshots is cheaper than replicating every write.
    let shape = Shape { nodes: 1, options: vec!["--memory=2GiB".into()], ..Shape::default() };
    let mut cluster = Cluster::start_with(Kind::Ours, programs, dir, shape).await?;
    let client = Client::connect(cluster.addresses().to_vec())?.with_deadline(DEADLINE);
    eprintln!("loading {} MB", args.replace_mb);
    fill(&client, args.replace_mb as usize * 1_000_000 / VALUE_BYTES).await?;
    eprintln!("growing to {NODE_COUNT} nodes");
    for _ in 1..NODE_COUNT {
        add_node(&mut cluster, &client).await?;
    }
    wait_for_replicas(&client, None).await?;

    let writers = Writers::start(&cluster, WRITE_INTERVAL, PATIENCE).await?;
    println!(
        "\n| phase | seconds | puts/s | median, ms | p99, ms | longest stall, ms |\n|---|{}",
        "---:|".repeat(5)
    );
    let start = Instant::now();
    sleep(BASELINE).await;
    print_phase("before", &writers, start);

    // A follower, so that the figures contain no failover, and never the first node, through which others join.
    let victim: usize = if cluster.wait_for_leaders().await?.leading_node() == 1 { 2 } else { 1 };
    let old: NodeId = client.status(&cluster.addresses()[victim]).await?.node;
    let old_bytes: u64 = cluster.table_bytes_of(victim);
    cluster.kill(victim);
    let start = Instant::now();
    let new: NodeId = add_node(&mut cluster, &client).await?;
    client.admin(AdminRequest::ReplaceNode { old, new, force: false }).await?;
    wait_for_replicas(&client, Some(old)).await?;
    writers.wait_for_progress().await?;
    print_phase("replacing", &writers, start);

    println!("\nFailed puts: {}.", writers.finish());
    let [old_mb, new_mb] =
        [old_bytes, cluster.table_bytes_of(NODE_COUNT)].map(|bytes| bytes / 1_000_000);
    println!("SSTables: {old_mb} MB on the old node, {new_mb} MB on the new one.");
    let peaks = cluster.process_ids().into_iter().map(|id| process::memory_mib(id, "VmHWM:"));
    let peaks: Vec<u64> = peaks.collect::<Result<_>>()?;
    println!("Peak memory of each node since its start, the new one last: {peaks:?} MiB.");
    Ok(())
}

fn print_phase(name: &str, writers: &Writers, start: Instant) {
    let seconds: f64 = start.elapsed().as_secs_f64();
    let Measured { rate, p50_ms, p99_ms, .. } = writers.measured(start..Instant::now());
    let stall_ms: f64 = writers.longest_stall_ms(start);
    println!("| {name} | {seconds:.0} | {rate:.0} | {p50_ms:.1} | {p99_ms:.1} | {stall_ms:.0} |");
}

/// Writes the keys in storage order, which needs the least compaction.
async fn fill(client: &Client, key_count: usize) -> Result<()> {
    let pool: Bytes = (0..POOL_BYTES as u64 / 8).flat_map(|at| mix(at).to_le_bytes()).collect();
    let mut keys: Vec<Bytes> =
        (0..key_count).map(|number| format!("large-{number:012}").into()).collect();
    keys.sort_by_cached_key(|key| ours::part(key));
    let (client, keys): (Client, Arc<[Bytes]>) = (client.clone(), keys.into());
    for_all(key_count as u64, 32, move |number| {
        let from: usize = mix(number) as usize % (POOL_BYTES - VALUE_BYTES);
        let value: Bytes = pool.slice(from..from + VALUE_BYTES);
        let (client, key) = (client.clone(), keys[number as usize].clone());
        async move {
            client.put(key, value).await?;
            Ok(())
        }
    })
    .await
}

async fn add_node(cluster: &mut Cluster, client: &Client) -> Result<NodeId> {
    let (address, start): (String, Instant) = (cluster.start_joining()?, Instant::now());
    loop {
        sleep(POLL_INTERVAL).await;
        if let Ok(status) = client.status(&address).await
            && status.cluster.is_some()
        {
            return Ok(status.node);
        }
        ensure!(start.elapsed() < DEADLINE, "the node at {address} did not join");
    }
}

/// Waits until every shard has all its voters, and `removed` is not among them.
async fn wait_for_replicas(client: &Client, removed: Option<NodeId>) -> Result<()> {
    let start = Instant::now();
    while !client.map().await?.map.shards.iter().all(|shard| {
        shard.voters.len() == NODE_COUNT
            && !shard.is_joint()
            && removed.is_none_or(|node| !shard.voters.contains(&node))
    }) {
        ensure!(start.elapsed() < DEADLINE, "replicas were still moving after {DEADLINE:?}");
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
