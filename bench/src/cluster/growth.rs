//! The cost of a put and a get with more nodes, shards and keys, always with three copies of each key.
//!
//! All clusters stay up, and take turns in each round. A node without requests for five seconds flushes its memtable
//! and gives up its logs, so each cluster gets a few puts before every turn. The cost is that of a cluster in use.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use kv_client::{Client, WriteBatch};
use kv_core::id::ShardId;
use kv_core::op::Key;
use kv_core::ring;
use tokio::time::sleep;

use super::load::{self, Operation, VALUE_BYTES};
use super::nodes::{Cluster, Kind, Programs, Shape};
use super::process::MachineTicks;
use super::report::verdict;
use super::values::for_all;
use super::{Args, PATIENCE, USUAL_CLIENTS, sample};
use crate::stats::{Shuffler, grouped, median, mix, ratios, with_spread};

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

/// The turns with puts that each cluster has in a round: single ratios differ by more than the limits allow.
const PUTS_PER_ROUND: usize = 10;

/// The time for which idle clusters are watched.
const IDLE: Duration = Duration::from_secs(5);

/// Keys that are filled in together.
const PART_KEYS: u64 = 10_000;

/// Of each turn: puts per second, and the processor time of a put and of a get.
type Figures = [Vec<f64>; 3];

/// Writes the keys in batches of one shard each, which is the quickest way.
async fn fill(cluster: &Cluster, shard_count: u32, key_count: u64) -> Result<()> {
    let client = Client::connect(cluster.addresses().to_vec())?.with_deadline(PATIENCE * 12);
    let values: Bytes = load::values();
    for_all(key_count / PART_KEYS, 4, move |part| {
        let mut batches: BTreeMap<ShardId, WriteBatch> = BTreeMap::new();
        for number in part * PART_KEYS..(part + 1) * PART_KEYS {
            let (key, from) =
                (load::key(number), mix(number) as usize % (values.len() - VALUE_BYTES));
            let shard = ring::shard_of(&Key::new(key.clone()), shard_count);
            batches.entry(shard).or_default().put(key, values.slice(from..from + VALUE_BYTES));
        }
        let client = client.clone();
        async move {
            for batch in batches.into_values() {
                client.write_batch(batch).await?;
            }
            Ok(())
        }
    })
    .await
}

pub(super) async fn measure(args: &Args, programs: &Programs, dir: &Path) -> Result<()> {
    let mut clusters: Vec<(Cluster, Arc<[Bytes]>, Figures)> = Vec::new();
    for (nodes, shards, count, _) in CASES.into_iter().filter(|case| case.2 <= args.keys_max) {
        eprintln!("filling {nodes} nodes with {shards} shards and {count} keys");
        let shape =
            Shape { nodes, shards, options: vec!["--replicas=3".into()], ..Shape::default() };
        let cluster = Cluster::start_with(Kind::Ours, programs, dir, shape).await?;
        fill(&cluster, shards, count).await?;
        clusters.push((cluster, (0..count).map(load::key).collect(), Default::default()));
    }
    let mut idle: Vec<f64> = Vec::new();
    eprintln!("waiting for the end of compactions");
    for _ in 0..60 {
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
    // Clients stay, because the first write of a client to a shard costs more than the others.
    let mut clients = Vec::new();
    for (cluster, ..) in &clusters {
        clients.push(cluster.clients(USUAL_CLIENTS, args.connections, PATIENCE).await?);
    }
    let ticks = MachineTicks::read();
    let mut shuffler = Shuffler::default();
    for round in 0..args.rounds {
        eprintln!("round {} of {}", round + 1, args.rounds);
        for operation in [Operation::Put; PUTS_PER_ROUND].into_iter().chain([Operation::Get]) {
            let mut turns: Vec<usize> = (0..clusters.len()).collect();
            shuffler.shuffle(&mut turns);
            // The cases with a limit are next to the first one, so the machine changes least between them.
            turns.sort_by_key(|at| *at > 0 && CASES[*at].3.is_none());
            for at in turns {
                for (clients, (_, keys, _)) in clients.iter().zip(&clusters) {
                    load::put_each(clients, &keys[..USUAL_CLIENTS]).await?;
                }
                let (cluster, keys, [rates, puts, gets]) = &mut clusters[at];
                let sample = sample(args, cluster, &clients[at], keys, operation).await?;
                if operation == Operation::Put {
                    rates.push(sample.measured.rate);
                    puts.push(sample.server_cpu_us);
                } else {
                    gets.push(sample.server_cpu_us);
                }
            }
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
    ticks.print_steal();
    Ok(())
}
