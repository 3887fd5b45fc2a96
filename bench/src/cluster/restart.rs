//! Write stalls and errors during a rolling restart, with graceful stops and with kills.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::time::sleep;

use super::nodes::{Cluster, Kind, NODE_COUNT, Programs};
use super::paced::Writers;
use super::{Args, failover};
use crate::stats::with_spread;

/// This is also the shortest stall that can be measured.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
/// How long the complete cluster runs before and after each restart.
const PAUSE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stop {
    Graceful,
    Kill,
}

/// The longest stall in milliseconds: without a fault, while the leading node stops, and in the whole restart.
type Stalls = [f64; 3];

pub(super) async fn measure(args: &Args, programs: &Programs, dir: &Path) -> Result<()> {
    let mut results: BTreeMap<(Kind, Stop), Vec<(Stalls, usize)>> = BTreeMap::new();
    for round in 1..=args.rounds {
        for kind in programs.keys().filter(|kind| kind.is_default_cluster()) {
            for stop in [Stop::Graceful, Stop::Kill] {
                let mut cluster = Cluster::start(*kind, programs, dir).await?;
                let writers = Writers::start(&cluster, WRITE_INTERVAL, failover::PATIENCE).await?;
                let stalls: Stalls = restart_all(&mut cluster, &writers, stop).await?;
                eprintln!(
                    "round {round} of {}: {}, {stop:?}: {stalls:.0?} ms",
                    args.rounds,
                    kind.name()
                );
                results.entry((*kind, stop)).or_default().push((stalls, writers.finish()));
            }
        }
    }
    println!(
        "\n| longest stall, ms | no fault | stopping the leader | whole restart | errors in all rounds |"
    );
    println!("|---|---:|---:|---:|---:|");
    for ((kind, stop), rounds) in results {
        let cells: [String; 3] = std::array::from_fn(|column| {
            with_spread(&rounds.iter().map(|(stalls, _)| stalls[column]).collect::<Vec<f64>>(), 0)
        });
        let error_count: usize = rounds.iter().map(|(_, count)| count).sum();
        println!("| {}, {stop:?} | {} | {error_count} |", kind.name(), cells.join(" | "));
    }
    Ok(())
}

/// Starts with the leading node, which is the worst order: its successor has to stop too.
async fn restart_all(cluster: &mut Cluster, writers: &Writers, stop: Stop) -> Result<Stalls> {
    let leader: usize = cluster.wait_for_leaders().await?.leading_node();
    let quiet_start = Instant::now();
    sleep(PAUSE).await;
    let quiet_ms: f64 = writers.longest_stall_ms(quiet_start);
    let (start, mut leader_ms) = (Instant::now(), 0.0);
    for node in (0..NODE_COUNT).map(|offset| (leader + offset) % NODE_COUNT) {
        let stopped_at = Instant::now();
        match stop {
            Stop::Graceful => cluster.stop(node).await?,
            Stop::Kill => cluster.kill(node),
        }
        writers.wait_for_progress().await?;
        let stall_ms: f64 = writers.longest_stall_ms(stopped_at);
        eprintln!("stopping node {} stalled writes for {stall_ms:.0} ms", node + 1);
        if node == leader {
            leader_ms = stall_ms;
        }
        cluster.restart(node)?;
        cluster.wait_for_leaders().await?;
        sleep(PAUSE).await;
    }
    writers.wait_for_progress().await?;
    Ok([quiet_ms, leader_ms, writers.longest_stall_ms(start)])
}
