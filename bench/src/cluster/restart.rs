//! Write stalls and errors during a rolling restart with graceful stops.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::time::sleep;

use super::nodes::{Cluster, NODE_COUNT, Programs};
use super::paced::Writers;
use super::report::{Figures, Report};
use super::{Args, failover, ours};

/// This is also the shortest stall that can be measured.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
/// How long the complete cluster runs before and after each restart.
const PAUSE: Duration = Duration::from_secs(2);

pub(super) async fn measure(
    args: &Args,
    programs: &Programs,
    dir: &Path,
    report: &mut Report,
) -> Result<()> {
    let mut clusters = Cluster::start_each(programs, dir).await?;
    for round in 1..=args.rounds {
        eprintln!("round {round} of {}", args.rounds);
        for cluster in &mut clusters {
            cluster.wait_until_settled().await?;
            let figures = restart_all(cluster).await?;
            report.add("restart", ours::SHARD_COUNT as usize, &cluster.kind().name(), figures)?;
        }
    }
    Ok(())
}

/// Starts with the leading node, which is the worst order: its successor has to stop too.
async fn restart_all(cluster: &mut Cluster) -> Result<Figures> {
    let writers = Writers::start(cluster, WRITE_INTERVAL, failover::PATIENCE).await?;
    let leader = cluster.wait_for_leaders().await?.leading_node();
    let quiet_start = Instant::now();
    sleep(PAUSE).await;
    let quiet_ms = writers.longest_stall_ms(quiet_start);
    let start = Instant::now();
    for node in (0..NODE_COUNT).map(|offset| (leader + offset) % NODE_COUNT) {
        cluster.stop(node).await?;
        writers.wait_for_progress().await?;
        cluster.restart(node)?;
        cluster.wait_for_leaders().await?;
        sleep(PAUSE).await;
    }
    writers.wait_for_progress().await?;
    Ok(Figures::from([
        ("quiet_stall_ms", quiet_ms),
        ("stall_ms", writers.longest_stall_ms(start)),
        ("failed_puts", writers.finish() as f64),
    ]))
}
