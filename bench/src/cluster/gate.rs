//! The port for Redis' clients of one of three nodes, beside one Redis, as `redis-benchmark` and BullMQ measure them.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use tokio::process::Command;

use super::nodes::{Cluster, Kind, Programs, Shape};
use super::resp::Resp;
use super::{Args, USUAL_CLIENTS};
use crate::stats::with_spread;

#[derive(Clone, Copy)]
enum Load {
    /// A command, in which `KEY` stands for one of 10,000 keys and `VALUE` for 256 bytes, and the length of a pipeline.
    Commands(&'static [&'static str], u32),
    Jobs,
}

const SET: &[&str] = &["SET", "KEY", "VALUE"];
const GET: &[&str] = &["GET", "KEY"];
const LIMITER: &str = "redis.call('INCR', KEYS[1]) return redis.call('EXPIRE', KEYS[1], 99)";

/// The name of a row, its load, and the number of requests or jobs.
const CASES: [(&str, Load, u32); 8] = [
    ("`SET`", Load::Commands(SET, 1), 20_000),
    ("`SET`, pipelines of 16", Load::Commands(SET, 16), 80_000),
    (
        "`SET ... EX`, pipelines of 16",
        Load::Commands(&["SET", "KEY", "VALUE", "EX", "999"], 16),
        80_000,
    ),
    (
        "`HSET`, pipelines of 16",
        Load::Commands(&["HSET", "hash:KEY", "field", "VALUE"], 16),
        40_000,
    ),
    ("`GET`", Load::Commands(GET, 1), 40_000),
    ("`GET`, pipelines of 16", Load::Commands(GET, 16), 160_000),
    ("a script on one key", Load::Commands(&["EVAL", LIMITER, "1", "hot"], 1), 20_000),
    ("jobs of BullMQ", Load::Jobs, 2_000),
];

/// Installs BullMQ beside a copy of its program, and returns that.
async fn jobs_program() -> Result<PathBuf> {
    let dir: PathBuf = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/jobs");
    let packages: [&str; 2] = ["bullmq@6.9.0", "ioredis@6.2.0"];
    let mut npm = Command::new("npm");
    let status = npm.args(["install", "--silent", "--prefix"]).arg(&dir).args(packages).status();
    ensure!(status.await.context("npm is missing")?.success(), "npm cannot install BullMQ");
    std::fs::write(dir.join("jobs.mjs"), include_str!("../../jobs.mjs"))?;
    Ok(dir.join("jobs.mjs"))
}

async fn rate(address: &str, load: Load, count: u32, jobs: &Path) -> Result<f64> {
    let port: &str = address.rsplit(':').next().unwrap_or_default();
    let mut command: Command;
    match load {
        Load::Commands(words, length) => {
            let options =
                format!("-p {port} -c {USUAL_CLIENTS} -P {length} -n {count} -r 10000 --csv");
            let fill = |word: &&str| match *word {
                "VALUE" => "x".repeat(256),
                key if key.ends_with("KEY") => key.replace("KEY", "__rand_int__"),
                word => word.into(),
            };
            command = Command::new("redis-benchmark");
            command.args(options.split(' ')).args(words.iter().map(fill));
        }
        Load::Jobs => {
            command = Command::new("node");
            command.arg(jobs).args([port, &count.to_string()]);
        }
    }
    let output = command.kill_on_drop(true).output().await?;
    let printed = String::from_utf8_lossy(&output.stdout);
    // The rate is the second cell of the last line, or all of it.
    let last: &str = printed.lines().last().unwrap_or_default();
    let rate: Option<f64> = last.split('"').nth(3).unwrap_or(last).parse().ok();
    rate.with_context(|| format!("{command:?} has failed: {output:?}"))
}

/// The order of the cases in a round. The two pipelines of `SET` are compared, so they take turns at being the second,
/// during which a new node flushes its first memtable.
fn order(round: usize) -> [usize; CASES.len()] {
    let mut order: [usize; CASES.len()] = std::array::from_fn(|at| at);
    order.swap(1, 1 + round % 2);
    order
}

pub(super) async fn measure(args: &Args, programs: &Programs, dir: &Path) -> Result<()> {
    let jobs: PathBuf = jobs_program().await?;
    // Each side is a store, and whether it has a change feed.
    let mut sides: Vec<(Kind, bool)> = vec![(Kind::Ours, false)];
    sides.extend((0..args.beside.len()).map(|at| (Kind::Other(at), false)));
    sides.extend([(Kind::Ours, true), (Kind::Redis, false)]);
    let mut rates: [Vec<Vec<f64>>; CASES.len()] =
        std::array::from_fn(|_| vec![Vec::new(); sides.len()]);
    for round in 0..args.rounds {
        for (side, &(kind, has_feed)) in sides.iter().enumerate() {
            let cluster = Cluster::start_with(
                kind,
                programs,
                dir,
                Shape { has_gates: true, ..Shape::default() },
            )
            .await?;
            let address =
                if kind == Kind::Redis { &cluster.addresses()[0] } else { cluster.gate() };
            // It waits until the cluster is raised.
            Resp::new(address).ask(&[b"INCR", b"ready"]).await?;
            if has_feed {
                Resp::new(address)
                    .ask(&[b"CONFIG", b"SET", b"notify-keyspace-events", b"KEA"])
                    .await?;
            }
            for at in order(round) {
                let (_, load, count) = CASES[at];
                // With a feed, most writes commit one by one, and would take most of the run.
                let count: u32 = if has_feed { count / 8 } else { count };
                rates[at][side].push(rate(address, load, count, &jobs).await?);
            }
        }
    }
    for (side, &(kind, has_feed)) in sides.iter().enumerate().skip(1) {
        let other: String = if has_feed { "ours with a feed".into() } else { kind.name() };
        println!("\n| per second | ours | {other} | ours / {other} |\n|---|---:|---:|---:|");
        for ((name, ..), rates) in CASES.into_iter().zip(&rates) {
            let (ours, theirs): (&[f64], &[f64]) = (&rates[0], &rates[side]);
            let ratios: Vec<f64> =
                ours.iter().zip(theirs).map(|(ours, theirs)| ours / theirs).collect();
            let (ours, theirs, ratio) =
                (with_spread(ours, 0), with_spread(theirs, 0), with_spread(&ratios, 2));
            println!("| {name} | {ours} | {theirs} | {ratio} |");
        }
    }
    Ok(())
}
