//! Five times the puts that a cluster can carry, from clients that do not wait for each other.
//!
//! The nodes share one core and the clients have another, so neither takes time from the other.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use kv_client::Client;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tokio::time::sleep;

use super::Args;
use super::load;
use super::nodes::{Cluster, Kind, Programs};
use super::report::verdict;
use super::speed::OUR_CONNECTIONS;
use crate::stats::{median, mix, with_spread};

/// Values are so large that one core can ask for five times what the other can do.
const VALUE_BYTES: usize = 4_096;

const DEADLINE: Duration = Duration::from_secs(1);

const OVERLOAD: Duration = Duration::from_secs(10);

/// Keeps this thread, and the processes that it starts, on one core.
fn stay_on(core: usize) -> Result<()> {
    let mut cores = CpuSet::new();
    cores.set(core);
    Ok(sched_setaffinity(None, &cores)?)
}

/// Starts puts at a rate, with at most `open_max` under way. Returns the rates of those that began and of
/// those that succeeded within the time.
async fn offer(clients: &[Client], rate: f64, open_max: usize, time: Duration) -> [f64; 2] {
    let (keys, value): (Vec<Bytes>, Bytes) = (load::keys(), load::values().slice(..VALUE_BYTES));
    let (began, done, mut count) = (Instant::now(), Arc::<AtomicU64>::default(), 0_u64);
    while began.elapsed() < time {
        let due = ((began.elapsed().as_secs_f64() * rate) as u64).min(count + 1_024);
        while count < due && Arc::strong_count(&done) <= open_max {
            count += 1;
            let client = clients[count as usize % clients.len()].clone();
            let (key, value, done) =
                (keys[mix(count) as usize % keys.len()].clone(), value.clone(), done.clone());
            tokio::spawn(async move {
                done.fetch_add(client.put(key, value).await.is_ok().into(), Ordering::Relaxed);
            });
        }
        sleep(Duration::from_millis(1)).await;
    }
    [count, done.load(Ordering::Relaxed)].map(|count| count as f64 / began.elapsed().as_secs_f64())
}

pub(super) async fn measure(args: &Args, programs: &Programs, dir: &Path) -> Result<()> {
    let allowed = sched_getaffinity(None)?;
    let cores: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core)).collect();
    ensure!(cores.len() > 1, "overload takes two cores");
    let [mut bests, mut offers, mut shares, mut recoveries]: [Vec<f64>; 4] = Default::default();
    // Each load gets a new cluster: a put costs more when there is more to compact.
    let start = async || -> Result<(Cluster, Vec<Client>)> {
        stay_on(cores[0])?;
        let cluster = Cluster::start(Kind::Ours, programs, dir).await?;
        stay_on(cores[1])?;
        let connect =
            |_| Ok(Client::connect(cluster.addresses().to_vec())?.with_deadline(DEADLINE));
        let clients: Vec<Client> = (0..OUR_CONNECTIONS).map(connect).collect::<Result<_>>()?;
        Ok((cluster, clients))
    };
    for _ in 0..args.rounds {
        let mut best: f64 = 0.0;
        for open_max in [256, 1_024] {
            best = best.max(offer(&start().await?.1, f64::MAX, open_max, OVERLOAD).await[1]);
        }
        let (_cluster, clients) = start().await?;
        let [offered, carried] = offer(&clients, 5.0 * best, usize::MAX, OVERLOAD).await;
        let ended = Instant::now();
        while let [asked, done] = offer(&clients, best / 2.0, usize::MAX, DEADLINE).await
            && done < asked * 0.95
            && ended.elapsed() < 3 * OVERLOAD
        {}
        recoveries.push(ended.elapsed().as_secs_f64());
        bests.push(best);
        offers.push(offered / best);
        shares.push(carried / best);
    }
    println!("\n| best rate | offered, times that | carried, times that | recovered within, s |");
    println!(
        "|---:|---:|---:|---:|\n| {} | {} | {}, {} | {}, {} |",
        with_spread(&bests, 0),
        with_spread(&offers, 1),
        with_spread(&shares, 2),
        verdict(median(&shares) >= 0.8 && median(&offers) > 4.9, 0.8),
        with_spread(&recoveries, 0),
        verdict(median(&recoveries) <= 10.0, 10)
    );
    Ok(sched_setaffinity(None, &allowed)?)
}
