//! The Redis API of one of three nodes against one Redis server, as `redis-benchmark` and BullMQ measure them.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::process::Command;

use super::load::{KEY_COUNT, VALUE_BYTES};
use super::nodes::{Cluster, Kind, Programs, Shape};
use super::report::Report;
use super::resp::Resp;
use super::{Args, USUAL_CLIENTS, process};

#[derive(Clone, Copy)]
enum Load {
    /// A command, in which `KEY` stands for a random key and `VALUE` for a value, and the length of a pipeline.
    Commands(&'static [&'static str], usize),
    Jobs,
}

const SET: &[&str] = &["SET", "KEY", "VALUE"];
const GET: &[&str] = &["GET", "KEY"];
const LIMITER: &str = "redis.call('INCR', KEYS[1]) return redis.call('EXPIRE', KEYS[1], 99)";

/// The writes come first, so that the reads find their keys.
const CASES: [(&str, Load); 7] = [
    ("`SET`", Load::Commands(SET, 1)),
    ("`SET`, pipelines of 16", Load::Commands(SET, 16)),
    ("`HSET`, pipelines of 16", Load::Commands(&["HSET", "hash:KEY", "field", "VALUE"], 16)),
    ("`GET`", Load::Commands(GET, 1)),
    ("`GET`, pipelines of 16", Load::Commands(GET, 16)),
    (
        "A script with `INCR` and `EXPIRE` on one key",
        Load::Commands(&["EVAL", LIMITER, "1", "hot"], 1),
    ),
    ("BullMQ jobs", Load::Jobs),
];

/// Where `bench/page` installs BullMQ.
const JOBS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/bench/jobs");

struct Side {
    name: String,
    address: String,
    has_feed: bool,
    /// For each case, the number of requests that took about one turn.
    counts: [usize; CASES.len()],
}

pub(super) async fn measure(
    args: &Args,
    programs: &Programs,
    dir: &Path,
    report: &mut Report,
) -> Result<()> {
    let mut programs = programs.clone();
    programs.remove(&Kind::Etcd);
    programs.insert(Kind::Redis, process::server("redis-server", "redis-server")?);
    let mut clusters = Vec::new();
    for (kind, has_feed) in programs.keys().map(|kind| (*kind, false)).chain([(Kind::Ours, true)]) {
        let shape = Shape { frontend: Some("--redis"), ..Shape::default() };
        clusters.push((Cluster::launch(kind, &programs, dir, shape)?, has_feed));
    }
    let mut sides = Vec::new();
    for (cluster, has_feed) in &clusters {
        sides.push(prepare(cluster, *has_feed).await?);
    }
    for round in 1..=args.rounds {
        eprintln!("round {round} of {}", args.rounds);
        for (at, (case, load)) in CASES.into_iter().enumerate() {
            // A change feed affects only writes.
            let is_read = matches!(load, Load::Commands(GET, _));
            for side in sides.iter_mut().filter(|side| !(is_read && side.has_feed)) {
                let rate = take_turn(&side.address, load, &mut side.counts[at], args.turn).await?;
                report.add(case, USUAL_CLIENTS, &side.name, [("per_second", rate)].into())?;
            }
        }
        sides.reverse();
    }
    Ok(())
}

async fn prepare(cluster: &Cluster, has_feed: bool) -> Result<Side> {
    cluster.wait_until_settled().await?;
    let leader = cluster.wait_for_leaders().await?.leading_node();
    let is_redis = cluster.kind() == Kind::Redis;
    let addresses = if is_redis { cluster.addresses() } else { cluster.frontends() };
    let address = addresses[leader].clone();
    let mut name = cluster.kind().name();
    if has_feed {
        name += " with a feed";
        Resp::new(&address).ask(&[b"CONFIG", b"SET", b"notify-keyspace-events", b"KEA"]).await?;
    }
    let counts = CASES.map(|(_, load)| match load {
        Load::Commands(_, pipeline) => 2 * USUAL_CLIENTS * pipeline,
        Load::Jobs => 20,
    });
    Ok(Side { name, address, has_feed, counts })
}

/// Both tools run a number of requests rather than for a time. A run that is too short only warms up and adjusts it.
async fn take_turn(address: &str, load: Load, count: &mut usize, turn: Duration) -> Result<f64> {
    loop {
        let rate = rate(address, load, *count).await?;
        let fitting_count = rate * turn.as_secs_f64();
        if *count as f64 >= 0.7 * fitting_count {
            return Ok(rate);
        }
        *count = fitting_count.ceil() as usize;
    }
}

async fn rate(address: &str, load: Load, count: usize) -> Result<f64> {
    let port: &str = address.rsplit(':').next().unwrap_or_default();
    let mut command: Command;
    match load {
        Load::Commands(words, pipeline) => {
            let options =
                format!("-p {port} -c {USUAL_CLIENTS} -P {pipeline} -n {count} -r {KEY_COUNT}");
            let fill = |word: &&str| match *word {
                "VALUE" => "x".repeat(VALUE_BYTES),
                key if key.ends_with("KEY") => key.replace("KEY", "__rand_int__"),
                word => word.into(),
            };
            command = Command::new(process::server("redis-server", "redis-benchmark")?);
            command.args(options.split(' ')).arg("--csv").args(words.iter().map(fill));
        }
        Load::Jobs => {
            command = Command::new("node");
            command.current_dir(JOBS_DIR);
            command.args(["--input-type=module", "--eval", include_str!("../../jobs.mjs")]);
            command.args([port, &count.to_string()]);
        }
    }
    let output = command.kill_on_drop(true).output().await;
    let output = output.with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {output:?}");
    let printed = String::from_utf8_lossy(&output.stdout);
    // The rate is the second cell of the last line, or all of it.
    let last: &str = printed.lines().last().unwrap_or_default();
    let rate: Option<f64> = last.split('"').nth(3).unwrap_or(last).parse().ok();
    // redis-benchmark counts whole milliseconds, so the rate of a very short run is infinite.
    let rate = rate.filter(|rate| *rate > 0.0).map(|rate| rate.min(1e3 * count as f64));
    rate.with_context(|| format!("{command:?} printed no rate: {output:?}"))
}
