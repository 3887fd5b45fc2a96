//! Three nodes beside etcd, Redis and a yardstick, on one machine.
//!
//! Each round starts every cluster anew in an empty directory on the same disk, and fills in the keys.
//! Then the clusters take short turns at each measurement, so that a slow moment of the machine meets
//! all alike; tables show medians.
//! All stores sync before they acknowledge a write. All are asked by the same closed-loop
//! clients, on one thread; ours through `kv-client`, etcd through as little gRPC as it takes.
//!
//! # What this leaves out
//!
//! Networks: everything is on the loopback interface. More machines: nodes and clients share the
//! cores of one, so that what is compared is mostly CPU time per operation.

mod client;
mod degraded;
mod etcd;
mod failover;
mod gate;
mod growth;
mod grpc;
pub mod idle;
mod load;
mod memory;
mod nodes;
mod ours;
mod overload;
mod paced;
mod process;
#[path = "../../../tests/src/proxy.rs"]
mod proxy;
mod replace;
mod report;
mod resp;
mod restart;
pub mod values;
pub mod yardstick;
#[path = "../../../kv-cli/src/bench/zipf.rs"]
mod zipf;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use tokio::signal::unix::{SignalKind, signal};

use self::load::Operation;
use self::nodes::{Cluster, Kind, Programs};
use self::report::{Failover, Report, Sample};
use crate::stats::Shuffler;

/// Time after which a client of etcd gives a call up while throughput is measured.
const PATIENCE: Duration = Duration::from_secs(10);
/// Kills of one cluster in a row, before it is the next one's turn.
const KILLS_IN_A_ROW: usize = 3;

/// The turns into which the time of a measurement is cut.
const TURN_COUNT: u32 = 2;

/// Clients in the parts that have only one count of them.
const USUAL_CLIENTS: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    Speed,
    Failover,
    Growth,
    Memory,
    Overload,
    Resp,
    Degraded,
    Restart,
    Replace,
}

/// What to measure.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// The parts to measure. Default: all except replace, which needs a lot of disk space.
    parts: Vec<Part>,
    /// How often the throughput of each store is measured.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// How long each measurement takes. It has two turns, each after a moment to warm up.
    #[arg(long, default_value_t = 2)]
    seconds: u64,
    /// Clients that ask without pause.
    #[arg(long, value_delimiter = ',', default_value = "1,16,64,256")]
    clients: Vec<usize>,
    /// What they ask for.
    #[arg(long, value_delimiter = ',', default_value = "put,get,pair")]
    operations: Vec<Operation>,
    /// The stores beside ours.
    #[arg(long, value_delimiter = ',', default_value = "etcd,yardstick,redis")]
    peers: Vec<Kind>,
    /// Further builds of `kv-node` to measure in the same rounds.
    #[arg(long, value_name = "FILE")]
    beside: Vec<PathBuf>,
    /// The most keys in the table of growth.
    #[arg(long, default_value_t = 10_000_000)]
    keys_max: u64,
    /// Megabytes of data on the node that is replaced. The disk needs five times as much free space.
    #[arg(long, default_value_t = 10_000)]
    replace_mb: u32,
    /// Connections, or sets of them, that clients of ours share.
    #[arg(long, default_value_t = 4)]
    connections: usize,
    /// Connections that clients of etcd share, spread over its nodes.
    #[arg(long, default_value_t = 16)]
    etcd_connections: usize,
    /// Kills of each store's leader.
    #[arg(long, default_value_t = 9)]
    kills: usize,
    /// Kill nobody.
    #[arg(long)]
    skip_failover: bool,
    /// Measure only ours.
    #[arg(long)]
    no_etcd: bool,
    /// A `kv-node` that is built already.
    #[arg(long, value_name = "FILE")]
    kv_node: Option<PathBuf>,
    /// Where to write everything that was measured, as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Where the nodes put their files: on the disk that is to be measured.
    #[arg(long)]
    dir: Option<PathBuf>,
}

/// Measures, until done or told to stop. Either way, no process and no file is left over.
pub fn run(args: &Args) -> Result<()> {
    until_stopped(compare(args))
}

/// Runs `measure` to its end, or until this process is told to stop.
fn until_stopped(measure: impl Future<Output = Result<()>>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let (mut interrupt, mut terminate) =
            (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        tokio::select! {
            result = measure => result,
            _ = interrupt.recv() => anyhow::bail!("interrupted"),
            _ = terminate.recv() => anyhow::bail!("told to stop"),
        }
    })
}

/// Where nodes put their files, made if it is not there.
fn directory(chosen: Option<&PathBuf>) -> Result<PathBuf> {
    let dir = match chosen {
        Some(dir) => dir.clone(),
        None => std::env::current_dir()?.join("target"),
    };
    std::fs::create_dir_all(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
    Ok(dir)
}

async fn compare(args: &Args) -> Result<()> {
    let ours = match &args.kv_node {
        Some(program) => program.clone(),
        None => ours::build().await?,
    };
    let (programs, dir) = (programs(args, ours)?, directory(args.dir.as_ref())?);
    let is_wanted = |part: Part| args.parts.is_empty() || args.parts.contains(&part);
    let etcd_version = programs.get(&Kind::Etcd).map(|etcd| etcd::version(etcd)).transpose()?;
    let mut report = Report { clients: args.clients.clone(), etcd_version, ..Report::default() };
    if is_wanted(Part::Speed) {
        let ticks = process::MachineTicks::read();
        speed(args, &programs, &dir, &mut report).await?;
        report.print_speed();
        ticks.print_steal();
    }
    if is_wanted(Part::Failover) && !args.skip_failover {
        failover(args, &programs, &dir, &mut report).await?;
        report.print_failovers();
    }
    if let Some(file) = &args.json {
        std::fs::write(file, format!("{:#}\n", report.json()))
            .with_context(|| format!("cannot write {}", file.display()))?;
    }
    if is_wanted(Part::Growth) {
        growth::measure(args, &programs, &dir).await?;
    }
    if is_wanted(Part::Memory) {
        memory::measure(&programs, &dir).await?;
    }
    if is_wanted(Part::Overload) {
        overload::measure(args, &programs, &dir).await?;
    }
    if is_wanted(Part::Resp) && programs.contains_key(&Kind::Redis) {
        gate::measure(args, &programs, &dir).await?;
    }
    if is_wanted(Part::Degraded) {
        degraded::measure(args, &programs, &dir).await?;
    }
    if is_wanted(Part::Restart) {
        restart::measure(args, &programs, &dir).await?;
    }
    if args.parts.contains(&Part::Replace) {
        replace::measure(args, &programs, &dir).await?;
    }
    Ok(())
}

fn programs(args: &Args, ours: PathBuf) -> Result<Programs> {
    let mut programs = Programs::from([(Kind::Ours, ours)]);
    programs.extend((0..).map(Kind::Other).zip(args.beside.iter().cloned()));
    let peers = [
        (Kind::Etcd, process::find("ETCD", "etcd")),
        (Kind::Redis, process::find("REDIS", "redis-server")),
        (Kind::Yardstick, Some(std::env::current_exe()?)),
    ];
    for (kind, program) in
        peers.into_iter().filter(|it| !args.no_etcd && args.peers.contains(&it.0))
    {
        match program {
            Some(program) => _ = programs.insert(kind, program),
            None => {
                println!("Left out: {}; apt-get install etcd-server redis-server\n", kind.name())
            }
        }
    }
    programs.extend(programs.get(&Kind::Etcd).map(|etcd| (Kind::EtcdTuned, etcd.clone())));
    Ok(programs)
}

async fn speed(args: &Args, programs: &Programs, dir: &Path, report: &mut Report) -> Result<()> {
    let keys: Arc<[Bytes]> = load::keys().into();
    let mut shuffler = Shuffler::default();
    let clients_of = async |cluster: &Cluster, count: usize| {
        let is_etcd = cluster.kind() == Kind::Etcd;
        let connections = if is_etcd { args.etcd_connections } else { args.connections };
        cluster.clients(count, connections, PATIENCE).await
    };
    for round in 0..args.rounds {
        eprintln!("round {} of {}", round + 1, args.rounds);
        let mut clusters: Vec<Cluster> = Vec::new();
        for kind in programs.keys().filter(|kind| **kind != Kind::EtcdTuned) {
            let cluster = Cluster::start(*kind, programs, dir).await?;
            load::fill(&clients_of(&cluster, USUAL_CLIENTS).await?).await?;
            clusters.push(cluster);
        }
        for operation in &args.operations {
            for count in &args.clients {
                let mut turns: Vec<(&Cluster, Vec<client::Client>)> = Vec::new();
                for cluster in &clusters {
                    turns.push((cluster, clients_of(cluster, *count).await?));
                }
                for _ in 0..TURN_COUNT {
                    shuffler.shuffle(&mut turns);
                    for (cluster, clients) in &turns {
                        let sample = sample(args, cluster, clients, &keys, *operation).await?;
                        report.samples.push(sample);
                    }
                }
            }
        }
    }
    Ok(())
}

/// Measures one turn.
async fn sample(
    args: &Args,
    cluster: &Cluster,
    clients: &[client::Client],
    keys: &Arc<[Bytes]>,
    operation: Operation,
) -> Result<Sample> {
    let (mut before, mut threads) = ((0.0, 0.0), Vec::new());
    let turn = Duration::from_secs(args.seconds) / TURN_COUNT;
    let measured = load::measure(clients, keys, operation, turn, || {
        before = (cluster.cpu_seconds(), process::cpu_seconds("self"));
        threads = cluster.first_threads();
    });
    let measured = measured.await;
    let cpu = (cluster.cpu_seconds() - before.0, process::cpu_seconds("self") - before.1);
    let taken = cluster.first_threads().into_iter().zip(threads);
    let taken = taken.map(|(now, then)| (now.0 - then.0, now.1 - then.1));
    let (executor, node) = taken.max_by(|a, b| a.1.total_cmp(&b.1)).unwrap_or_default();
    // The last calls end while their connections are still there, so they leave no locks behind.
    tokio::time::sleep(Duration::from_millis(100)).await;
    cluster.wait_until_ready().await?;
    let per_operation = |seconds: f64| seconds * 1e6 / measured.count.max(1) as f64;
    Ok(Sample {
        kind: cluster.kind(),
        operation,
        clients: clients.len(),
        server_cpu_us: per_operation(cpu.0),
        client_cpu_us: per_operation(cpu.1),
        executor_share: executor / node,
        measured,
    })
}

async fn failover(args: &Args, programs: &Programs, dir: &Path, report: &mut Report) -> Result<()> {
    let kinds = programs.keys().filter(|kind| !matches!(kind, Kind::Yardstick | Kind::Redis));
    let kinds: Vec<Kind> = kinds.copied().collect();
    for first in (0..args.kills).step_by(KILLS_IN_A_ROW) {
        for kind in &kinds {
            let mut cluster = Cluster::start(*kind, programs, dir).await?;
            for kill in first..args.kills.min(first + KILLS_IN_A_ROW) {
                let gap_ms = failover::kill_leader(&mut cluster, USUAL_CLIENTS).await?;
                eprintln!("kill {} of {}: {}: {gap_ms:.0} ms", kill + 1, args.kills, kind.name());
                report.failovers.push(Failover { kind: *kind, gap_ms });
            }
        }
    }
    Ok(())
}
