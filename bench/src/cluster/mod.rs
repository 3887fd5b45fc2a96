//! Three nodes against etcd and Redis, on one machine.
//!
//! The clusters start in empty directories on the same disk. They take short turns at each measurement, so that a slow
//! moment of the machine affects all of them alike.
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
mod etcd_api;
pub mod etcd_transfers;
mod failover;
mod gate;
mod grpc;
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
mod speed;
mod sustained;
pub mod values;
#[path = "../../../kv-cli/src/bench/zipf.rs"]
mod zipf;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::signal::unix::{SignalKind, signal};

use self::nodes::{Kind, Programs};
#[cfg(feature = "storage-peers")]
pub use self::process::cpu_seconds;
use self::report::Report;

/// Time after which a client of etcd gives a call up while throughput is measured.
const PATIENCE: Duration = Duration::from_secs(10);
/// Clients in the parts that have only one count of them.
const USUAL_CLIENTS: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// Throughput and latency against etcd.
    Speed,
    /// The etcd API against etcd.
    EtcdApi,
    /// The Redis API against Redis.
    RedisApi,
    /// The CPU time of a put with more nodes and shards.
    Scaling,
    /// The write stall after the leader is killed.
    Failover,
    /// Write stalls during a rolling restart.
    Restart,
    /// Slow links at the leader.
    Degraded,
    /// Five times the load that a cluster can serve.
    Overload,
    /// Peak memory use with the smallest budget.
    Memory,
    /// The replacement of a node with much data.
    Replace,
    /// Loading and reading much more data than fits into memory, against etcd.
    Sustained,
}

/// What to measure.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// The benchmark to run.
    part: Part,
    /// How often each store is measured.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The duration of one measurement of throughput, after a warm-up.
    #[arg(long = "seconds", value_name = "SECONDS", default_value = "1", value_parser = parse_seconds)]
    turn: Duration,
    /// Further builds of `kv-node` to measure in the same rounds.
    #[arg(long, value_name = "FILE")]
    beside: Vec<PathBuf>,
    /// Megabytes of data on the node that is replaced. The disk needs five times as much free space.
    #[arg(long, default_value_t = 10_000)]
    replace_mb: u32,
    /// Megabytes of data at which a sustained load is measured. The disk needs four times the last.
    #[arg(long, value_delimiter = ',', default_value = "200,1000,10000")]
    sustained_mb: Vec<u64>,
    /// Leave out etcd.
    #[arg(long)]
    no_etcd: bool,
    /// The build to measure.
    #[arg(long, value_name = "FILE", default_value = "target/release/kv-node")]
    kv_node: PathBuf,
    /// Where to write the samples of a part of `bench/page`, instead of printing a table.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Where the nodes put their files: on the disk that is to be measured.
    #[arg(long, default_value = "target")]
    dir: PathBuf,
}

fn parse_seconds(text: &str) -> Result<Duration> {
    Ok(Duration::try_from_secs_f64(text.parse()?)?)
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

/// Checks that our node is built, and creates the directory for the clusters.
fn prepare(kv_node: &Path, dir: &Path) -> Result<Programs> {
    ensure!(
        kv_node.is_file(),
        "{} does not exist; run 'cargo build --release -p kv-node'",
        kv_node.display()
    );
    std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    Ok(Programs::from([(Kind::Ours, kv_node.into())]))
}

async fn compare(args: &Args) -> Result<()> {
    let dir = &args.dir;
    let mut programs = prepare(&args.kv_node, dir)?;
    programs.extend((0..).map(Kind::Other).zip(args.beside.iter().cloned()));
    let has_etcd = matches!(
        args.part,
        Part::Speed
            | Part::EtcdApi
            | Part::Failover
            | Part::Restart
            | Part::Degraded
            | Part::Sustained
    );
    if has_etcd && !args.no_etcd {
        programs.insert(Kind::Etcd, process::server("etcd", "etcd")?);
    }
    let mut report = Report::default();
    match args.part {
        Part::Speed => speed::measure(args, &programs, dir, &mut report).await?,
        Part::EtcdApi => etcd_api::measure(args, &programs, dir, &mut report).await?,
        Part::RedisApi => gate::measure(args, &programs, dir, &mut report).await?,
        Part::Scaling => speed::measure_scaling(args, &programs, dir, &mut report).await?,
        Part::Failover => failover::measure(args, &programs, dir, &mut report).await?,
        Part::Restart => restart::measure(args, &programs, dir, &mut report).await?,
        Part::Sustained => sustained::measure(args, &programs, dir, &mut report).await?,
        // These are not on the page, and print their own tables.
        Part::Degraded => return degraded::measure(args, &programs, dir).await,
        Part::Overload => return overload::measure(args, &programs, dir).await,
        Part::Memory => return memory::measure(&programs, dir).await,
        Part::Replace => return replace::measure(args, &programs, dir).await,
    }
    match &args.json {
        Some(file) => std::fs::write(file, serde_json::to_string(&report)?)
            .with_context(|| format!("cannot write {}", file.display()))?,
        None => report.print(),
    }
    Ok(())
}
