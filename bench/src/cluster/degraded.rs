//! Throughput and latency after the links between the leading node and its peers become slow.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::time::sleep;

use super::load::Measured;
use super::nodes::{Cluster, Kind, Programs, Shape};
use super::paced::Writers;
use super::{Args, PATIENCE};
use crate::stats::with_spread;

/// The delay in each direction.
const DELAY: Duration = Duration::from_millis(300);
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// The length of the measurements before and after the fault.
const WINDOW: Duration = Duration::from_secs(5);
/// The time from the fault to the second measurement.
const GRACE: Duration = Duration::from_secs(15);
/// The share of the earlier throughput that counts as recovered.
const RECOVERED_SHARE: f64 = 0.8;

struct Round {
    before: Measured,
    after: Measured,
    /// The time from the fault to the end of the first second with recovered throughput.
    recovery_seconds: Option<f64>,
    error_count: usize,
}

pub(super) async fn measure(args: &Args, programs: &Programs, dir: &Path) -> Result<()> {
    let mut results: BTreeMap<Kind, Vec<Round>> = BTreeMap::new();
    for round in 1..=args.rounds {
        eprintln!("round {round} of {}", args.rounds);
        for kind in programs.keys() {
            let shape = Shape { has_proxies: true, ..Shape::default() };
            let cluster = Cluster::start_with(*kind, programs, dir, shape).await?;
            results.entry(*kind).or_default().push(delay_leader(&cluster).await?);
        }
    }
    print!(
        "\n| store | puts/s before | share of that after | median before, ms | median after, ms "
    );
    println!("| recovery, s | errors |\n|---|{}", "---:|".repeat(6));
    for (kind, rounds) in results {
        let cell = |digits: usize, figure: fn(&Round) -> f64| {
            with_spread(&rounds.iter().map(figure).collect::<Vec<f64>>(), digits)
        };
        let recoveries: Vec<f64> =
            rounds.iter().filter_map(|round| round.recovery_seconds).collect();
        let recovery: String = match recoveries.len() {
            0 => "none".into(),
            count => {
                format!("{} in {count} of {} rounds", with_spread(&recoveries, 1), rounds.len())
            }
        };
        println!(
            "| {} | {} | {} | {} | {} | {recovery} | {} |",
            kind.name(),
            cell(0, |round| round.before.rate),
            cell(2, |round| round.after.rate / round.before.rate),
            cell(1, |round| round.before.p50_ms),
            cell(1, |round| round.after.p50_ms),
            rounds.iter().map(|round| round.error_count).sum::<usize>(),
        );
    }
    Ok(())
}

async fn delay_leader(cluster: &Cluster) -> Result<Round> {
    let writers = Writers::start(cluster, WRITE_INTERVAL, PATIENCE).await?;
    sleep(WINDOW).await;
    cluster.set_delay(cluster.wait_for_leaders().await?.leading_node(), DELAY)?;
    let fault = Instant::now();
    sleep(GRACE + WINDOW).await;
    let before: Measured = writers.measured(fault - WINDOW..fault);
    let second = Duration::from_secs(1);
    let recovery: Option<Duration> = (0..)
        .map(|tenths: u32| second + second / 10 * tenths)
        .take_while(|end| *end <= GRACE + WINDOW)
        .find(|end| {
            writers.measured(fault + *end - second..fault + *end).rate
                >= RECOVERED_SHARE * before.rate
        });
    Ok(Round {
        before,
        after: writers.measured(fault + GRACE..fault + GRACE + WINDOW),
        recovery_seconds: recovery.map(|time| time.as_secs_f64()),
        error_count: writers.finish(),
    })
}
