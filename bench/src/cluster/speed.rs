//! Throughput and latency of closed-loop clients: against etcd, and in clusters of several sizes.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;

use super::client::Client;
use super::load::{self, Operation};
use super::nodes::{Cluster, Kind, Programs, Shape};
use super::report::{Figures, Report};
use super::{Args, PATIENCE, USUAL_CLIENTS, process};
use crate::stats::Shuffler;

/// Each workload with its numbers of clients.
const WORKLOADS: [(&str, Operation, &[usize]); 6] = [
    ("put", Operation::Put, &[1, 16, 64, 256]),
    ("get", Operation::Get, &[1, 16, 64, 256]),
    ("pair", Operation::Pair, &[1, 64]),
    ("ycsb-a", Operation::YcsbA, &[64]),
    ("ycsb-b", Operation::YcsbB, &[64]),
    ("ycsb-f", Operation::YcsbF, &[64]),
];

/// Numbers of nodes and shards. The first is the default.
const SIZES: [(usize, u32); 4] = [(3, 16), (5, 16), (7, 16), (3, 1_024)];

/// Instances of our client library, each with a connection to every node.
pub const OUR_CONNECTIONS: usize = 4;
/// Connections to etcd, spread over its nodes.
const ETCD_CONNECTIONS: usize = 16;

pub(super) async fn connect(cluster: &Cluster, count: usize) -> Result<Vec<Client>> {
    let is_etcd = cluster.kind() == Kind::Etcd;
    let connections = if is_etcd { ETCD_CONNECTIONS } else { OUR_CONNECTIONS };
    cluster.clients(count, connections, PATIENCE).await
}

/// Each round starts new clusters, so that no result depends on one election or on one layout of files.
pub(super) async fn measure(
    args: &Args,
    programs: &Programs,
    dir: &Path,
    report: &mut Report,
) -> Result<()> {
    let mut shuffler = Shuffler::default();
    for round in 1..=args.rounds {
        eprintln!("round {round} of {}", args.rounds);
        let mut clusters = Cluster::start_each(programs, dir).await?;
        for cluster in &clusters {
            load::fill(&connect(cluster, USUAL_CLIENTS).await?).await?;
        }
        for (name, operation, client_counts) in WORKLOADS {
            for &count in client_counts {
                shuffler.shuffle(&mut clusters);
                for cluster in &clusters {
                    let clients = connect(cluster, count).await?;
                    let figures = take_turn(cluster, &clients, operation, args.turn).await?;
                    report.add(name, count, &cluster.kind().name(), figures)?;
                }
            }
        }
    }
    Ok(())
}

/// The cost of a put with more nodes or shards, always with the default replication factor.
pub(super) async fn measure_scaling(
    args: &Args,
    programs: &Programs,
    dir: &Path,
    report: &mut Report,
) -> Result<()> {
    let mut clusters = Vec::new();
    for (nodes, shards) in SIZES {
        let shape = Shape { nodes, shards, ..Shape::default() };
        clusters.push(Cluster::launch(Kind::Ours, programs, dir, shape)?);
    }
    // Clients stay, because the first write of a client to a shard costs more than the others.
    let mut clients = Vec::new();
    for cluster in &clusters {
        cluster.wait_until_settled().await?;
        let own = connect(cluster, USUAL_CLIENTS).await?;
        load::fill(&own).await?;
        clients.push(own);
    }
    let some_keys = &load::keys()[..USUAL_CLIENTS];
    for _ in 0..args.rounds {
        for (at, (nodes, shards)) in SIZES.into_iter().enumerate() {
            // A node that is idle for five seconds flushes its memtable, which would disturb another's turn.
            for clients in &clients {
                load::put_each(clients, some_keys).await?;
            }
            let figures = take_turn(&clusters[at], &clients[at], Operation::Put, args.turn).await?;
            report.add(&format!("{nodes} nodes, {shards} shards"), USUAL_CLIENTS, "kv", figures)?;
        }
    }
    Ok(())
}

pub async fn take_turn(
    cluster: &Cluster,
    clients: &[Client],
    operation: Operation,
    duration: Duration,
) -> Result<Figures> {
    let keys: Arc<[Bytes]> = load::keys().into();
    let mut servers_before = 0.0;
    let mut clients_before = 0.0;
    let note_cpu_times = || {
        servers_before = cluster.cpu_seconds();
        clients_before = process::cpu_seconds("self");
    };
    let measured = load::measure(clients, &keys, operation, duration, note_cpu_times).await;
    let measured = measured.with_context(|| {
        format!("{}, {operation:?} with {} clients", cluster.kind().name(), clients.len())
    })?;
    let server_seconds = cluster.cpu_seconds() - servers_before;
    let client_seconds = process::cpu_seconds("self") - clients_before;
    // The last calls end while their connections are still there, so they leave no locks behind.
    tokio::time::sleep(Duration::from_millis(100)).await;
    cluster.wait_until_ready().await?;
    Ok(Figures::from([
        ("per_second", measured.rate),
        ("p50_ms", measured.p50_ms),
        ("p99_ms", measured.p99_ms),
        ("server_cpu_us", 1e6 * server_seconds / measured.count as f64),
        ("client_cpu_us", 1e6 * client_seconds / measured.count as f64),
    ]))
}
