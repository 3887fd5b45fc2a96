//! The port for Redis' clients of one of three nodes, beside one Redis, as `redis-benchmark` measures them.

use std::path::Path;

use anyhow::{Context as _, Result};

use super::nodes::{Cluster, Kind, Programs, Shape};
use super::resp::Resp;
use super::{Args, USUAL_CLIENTS};
use crate::stats::with_spread;

/// The command, the length of a pipeline, and the number of requests.
const CASES: [(&str, u32, u32); 4] =
    [("SET", 1, 20_000), ("SET", 16, 80_000), ("GET", 1, 40_000), ("GET", 16, 160_000)];

async fn rate(address: &str, (command, length, count): (&str, u32, u32)) -> Result<f64> {
    let port = address.rsplit(':').next().unwrap_or_default();
    let options = format!(
        "-p {port} -t {command} -c {USUAL_CLIENTS} -P {length} -n {count} -r 10000 -d 256 --csv"
    );
    let output = tokio::process::Command::new("redis-benchmark")
        .args(options.split(' '))
        .kill_on_drop(true)
        .output()
        .await?;
    let printed = String::from_utf8_lossy(&output.stdout);
    let rate = printed.lines().last().and_then(|line| line.split('"').nth(3)?.parse().ok());
    rate.with_context(|| format!("redis-benchmark has failed: {output:?}"))
}

pub(super) async fn measure(args: &Args, programs: &Programs, dir: &Path) -> Result<()> {
    let mut rates: [[Vec<f64>; 2]; 4] = Default::default();
    for _ in 0..args.rounds {
        for (side, kind) in [Kind::Ours, Kind::Redis].into_iter().enumerate() {
            let cluster = Cluster::start_with(
                kind,
                programs,
                dir,
                Shape { has_gates: true, ..Shape::default() },
            )
            .await?;
            let address = if kind == Kind::Ours { cluster.gate() } else { &cluster.addresses()[0] };
            // It waits until the cluster is raised.
            Resp::new(address).ask(&[b"INCR", b"ready"]).await?;
            for (case, rates) in CASES.into_iter().zip(&mut rates) {
                rates[side].push(rate(address, case).await?);
            }
        }
    }
    println!(
        "\n| command | pipeline | ours, per second | Redis | ours / Redis |\n|---|---:|---:|---:|---:|"
    );
    for ((command, length, _), [ours, redis]) in CASES.into_iter().zip(rates) {
        let ratios: Vec<f64> = ours.iter().zip(&redis).map(|(ours, redis)| ours / redis).collect();
        let (ours, redis, ratio) =
            (with_spread(&ours, 0), with_spread(&redis, 0), with_spread(&ratios, 2));
        println!("| `{command}` | {length} | {ours} | {redis} | {ratio} |");
    }
    Ok(())
}
