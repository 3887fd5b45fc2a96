//! The cost of a put and a get with more nodes, shards and keys, always with three copies of each key.
//!
//! All clusters stay up, and take turns in each round.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use tokio::time::sleep;

use super::load::{self, Operation, VALUE_BYTES};
use super::nodes::{Cluster, Kind, Programs, Shape};
use super::report::verdict;
use super::values::for_all;
use super::{Args, PATIENCE, USUAL_CLIENTS, sample};
use crate::stats::{grouped, median, ratios, with_spread};

/// Nodes, shards, keys, and the largest cost of a put beside that in the first case.
const CASES: [(usize, u32, u64, Option<f64>); 7] = [
    (3, 16, 100_000, None),
    (5, 16, 100_000, None),
    (7, 16, 100_000, Some(1.5)),
    (3, 256, 100_000, None),
    (3, 1_024, 100_000, Some(1.2)),
    (3, 16, 1_000_000, None),
    (3, 16, 10_000_000, None),
];

/// The time for which idle clusters are watched.
const IDLE: Duration = Duration::from_secs(5);

pub(super) async fn measure(args: &Args, programs: &Programs, dir: &Path) -> Result<()> {
    let mut clusters: Vec<(Cluster, Arc<[Bytes]>, [Vec<f64>; 3])> = Vec::new();
    for (nodes, shards, count, _) in CASES.into_iter().filter(|case| case.2 <= args.keys_max) {
        eprintln!("filling {nodes} nodes with {shards} shards and {count} keys");
        let shape = Shape { nodes, shards, options: vec!["--replicas=3".into()], has_gates: false };
        let cluster = Cluster::start_with(Kind::Ours, programs, dir, shape).await?;
        let client = kv_client::Client::connect(cluster.addresses().to_vec())?;
        let value = load::values().slice(..VALUE_BYTES);
        for_all(count, 512, move |number| {
            let (client, value) = (client.clone(), value.clone());
            async move { Ok(client.put(load::key(number), value).await.map(drop)?) }
        })
        .await?;
        clusters.push((cluster, (0..count).map(load::key).collect(), Default::default()));
    }
    let mut idle: Vec<f64> = Vec::new();
    // Compactions go on for a while.
    for _ in 0..24 {
        let seconds = || clusters.iter().map(|it| it.0.cpu_seconds());
        let before: Vec<f64> = seconds().collect();
        sleep(IDLE).await;
        let is_first = idle.is_empty();
        idle = seconds()
            .zip(before)
            .map(|(now, then)| (now - then) / IDLE.as_secs_f64() * 1e2)
            .collect();
        if !is_first && idle.iter().all(|percent| *percent < 15.0) {
            break;
        }
    }
    for _ in 0..args.rounds {
        for (cluster, keys, [rates, puts, gets]) in &mut clusters {
            let clients = cluster.clients(USUAL_CLIENTS, args.connections, PATIENCE).await?;
            let put = sample(args, cluster, &clients, keys, Operation::Put).await?;
            rates.push(put.measured.rate);
            puts.push(put.server_cpu_us);
            gets.push(sample(args, cluster, &clients, keys, Operation::Get).await?.server_cpu_us);
        }
    }
    print!("\n| nodes | shards | keys | puts per second | CPU per put, µs | times the first ");
    println!("| CPU per get, µs | all nodes idle, % of a core |\n|{}", "---:|".repeat(8));
    for (((nodes, shards, keys, target), (.., figures)), idle) in
        CASES.iter().zip(&clusters).zip(idle)
    {
        let ratios = ratios(&figures[1], &clusters[0].2[1]);
        let verdict =
            target.map(|target| format!(", {}", verdict(median(&ratios) <= target, target)));
        let ratio = with_spread(&ratios, 2) + &verdict.unwrap_or_default();
        let [rate, put, get] = figures.each_ref().map(|rounds| grouped(median(rounds), 0));
        let keys = grouped(*keys as f64, 0);
        println!("| {nodes} | {shards} | {keys} | {rate} | {put} | {ratio} | {get} | {idle:.1} |");
    }
    Ok(())
}
