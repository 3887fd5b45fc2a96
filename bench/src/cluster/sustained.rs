//! Clusters that are loaded until their data is much larger than their memory, and then read at random.
//!
//! Each step of the load is measured together with the compactions that it leaves behind.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::client::Client;
use super::nodes::{Cluster, Kind, NODE_COUNT, Programs, Shape};
use super::report::{Figures, Report};
use super::{Args, load, speed};
use crate::disk::{self, PeakWatch};
use crate::stats::mix;

const CLIENT_COUNT: usize = 256;
const VALUE_BYTES: usize = 1_000;
/// A key and its value.
const ROW_BYTES: u64 = 16 + VALUE_BYTES as u64;
/// Enough values that no block holds one twice, so that compression gains nothing.
const POOL_BYTES: u64 = 16 << 20;
/// etcd's default quota is 2 GiB.
const ETCD_MB_MAX: u64 = 1_500;
const PUT_PATIENCE: Duration = Duration::from_secs(300);
const GET_COUNT: u64 = 100_000;

pub(super) async fn measure(
    args: &Args,
    programs: &Programs,
    dir: &Path,
    report: &mut Report,
) -> Result<()> {
    let pool: Bytes = (0..POOL_BYTES / 8).flat_map(|at| mix(at).to_le_bytes()).collect();
    for (round, kind) in
        (1..=args.rounds).flat_map(|it| programs.keys().map(move |kind| (it, *kind)))
    {
        let is_etcd: bool = kind == Kind::Etcd;
        let options: Vec<String> =
            if is_etcd { Vec::new() } else { vec!["--memory=512MiB".into()] };
        let shape = Shape { options, ..Shape::default() };
        let cluster = Cluster::start_with(kind, programs, dir, shape).await?;
        let clients: Vec<Client> = speed::connect(&cluster, CLIENT_COUNT).await?;
        let mut loaded: u64 = 0;
        for mb in args.sustained_mb.iter().filter(|mb| !is_etcd || **mb <= ETCD_MB_MAX) {
            let key_count: u64 = mb * 1_000_000 / ROW_BYTES;
            ensure!(key_count > loaded, "the sizes must grow");
            let mut figures: Figures =
                load_step(&cluster, &clients, loaded..key_count, &pool).await?;
            figures.insert("gets_per_second", read(&clients, key_count).await?);
            figures.insert("peak_memory_mib", cluster.memory_mib("VmHWM:")? as f64);
            eprintln!("round {round}, {}, {mb} MB: {figures:.2?}", kind.name());
            report.add(&format!("to {mb:5} MB"), CLIENT_COUNT, &kind.name(), figures)?;
            loaded = key_count;
        }
    }
    Ok(())
}

async fn load_step(
    cluster: &Cluster,
    clients: &[Client],
    numbers: std::ops::Range<u64>,
    pool: &Bytes,
) -> Result<Figures> {
    let (written, cpu): (u64, f64) = (bytes_written(cluster), cluster.cpu_seconds());
    let (space, begin) = (PeakWatch::start(cluster.dir().into()), Instant::now());
    let (next, end) = (Arc::new(AtomicU64::new(numbers.start)), numbers.end);
    let mut tasks: JoinSet<Result<Duration>> = JoinSet::new();
    for mut client in clients.iter().cloned() {
        let (next, pool) = (Arc::clone(&next), pool.clone());
        tasks.spawn(async move {
            let mut longest = Duration::ZERO;
            while let number = next.fetch_add(1, Ordering::Relaxed)
                && number < end
            {
                let from: usize = mix(!number) as usize % (pool.len() - VALUE_BYTES);
                let begin = Instant::now();
                let value: Bytes = pool.slice(from..from + VALUE_BYTES);
                // etcd times out while it is short of memory. That counts as one long put.
                while let Err(error) = client.put(&load::key(number), &value).await {
                    ensure!(begin.elapsed() < PUT_PATIENCE, error);
                }
                longest = longest.max(begin.elapsed());
            }
            Ok(longest)
        });
    }
    let longest: Vec<Duration> = tasks.join_all().await.into_iter().collect::<Result<_>>()?;
    let (seconds, count) = (begin.elapsed().as_secs_f64(), (end - numbers.start) as f64);
    wait_for_compactions(cluster).await;
    let on_all_nodes = |rows: f64| rows * (ROW_BYTES * NODE_COUNT as u64) as f64;
    Ok(Figures::from([
        ("puts_per_second", count / seconds),
        ("longest_put_ms", longest.into_iter().max().unwrap_or_default().as_secs_f64() * 1e3),
        ("server_cpu_us", 1e6 * (cluster.cpu_seconds() - cpu) / count),
        ("written_per_byte", (bytes_written(cluster) - written) as f64 / on_all_nodes(count)),
        ("peak_disk_per_byte", space.stop() as f64 / on_all_nodes(end as f64)),
    ]))
}

fn bytes_written(cluster: &Cluster) -> u64 {
    cluster.process_ids().iter().map(|id| disk::bytes_written(&id.to_string())).sum()
}

async fn wait_for_compactions(cluster: &Cluster) {
    loop {
        let before: u64 = bytes_written(cluster);
        sleep(Duration::from_secs(2)).await;
        if bytes_written(cluster) - before < 1_000_000 {
            return;
        }
    }
}

/// Returns the gets per second.
async fn read(clients: &[Client], key_count: u64) -> Result<f64> {
    let begin = Instant::now();
    let mut tasks: JoinSet<Result<()>> = JoinSet::new();
    for (first, mut client) in (0..).zip(clients.iter().cloned()) {
        tasks.spawn(async move {
            for number in (first..GET_COUNT).step_by(CLIENT_COUNT) {
                let found: Option<usize> = client.get(&load::key(mix(number) % key_count)).await?;
                ensure!(found == Some(VALUE_BYTES), "a key is missing");
            }
            Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect::<Result<()>>()?;
    Ok(GET_COUNT as f64 / begin.elapsed().as_secs_f64())
}
