//! Much data that goes at once: what other clients feel of it, and when the disk is free again.

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, ensure};
use bytes::Bytes;
use kv_client::{Client, PageLimit};
use tokio::time::sleep;

use super::{RETENTION, for_all};
use crate::cluster::nodes::Cluster;
use crate::stats::mix;

const KEYS: u64 = 1_000_000;
/// The time for writing them, and for the nodes to come to rest.
const LEAD: Duration = Duration::from_secs(150);
/// The time over which latencies are taken while nothing else happens.
const CALM: Duration = Duration::from_secs(20);
/// Clients that put and get other keys without pause.
const OTHERS: u64 = 4;

/// The 99th percentile of the puts and gets of other clients, in milliseconds, until `end` completes.
async fn p99_until(client: &Client, end: impl Future<Output = Result<()>>) -> Result<f64> {
    let (sender, times) = std::sync::mpsc::channel::<Duration>();
    let client = client.clone();
    let load = for_all(u64::MAX, OTHERS as usize, move |number| {
        let (client, sender) = (client.clone(), sender.clone());
        async move {
            let (key, began) = (format!("other/{}", mix(number) % 1_000), Instant::now());
            match number % 2 {
                0 => _ = client.put(key, "value").await?,
                _ => _ = client.get(key).await?,
            }
            Ok(sender.send(began.elapsed())?)
        }
    });
    tokio::select! {
        result = load => result?,
        result = end => result?,
    }
    let mut times: Vec<Duration> = times.try_iter().collect();
    times.sort();
    Ok(times[times.len() * 99 / 100].as_secs_f64() * 1e3)
}

async fn p99_for(client: &Client, time: Duration) -> Result<f64> {
    p99_until(client, async {
        sleep(time).await;
        Ok(())
    })
    .await
}

/// The most memory that any node has had, in MiB.
fn peak_mib(cluster: &Cluster) -> u64 {
    let peak = |id: u32| {
        let status = std::fs::read_to_string(format!("/proc/{id}/status")).ok()?;
        status.split("VmHWM:").nth(1)?.split_whitespace().next()?.parse::<u64>().ok()
    };
    cluster.process_ids().into_iter().filter_map(peak).max().unwrap_or(0) / 1_024
}

/// Waits until the tables have a tenth of `full` bytes.
async fn await_space(cluster: &Cluster, full: u64, since: Instant) -> Result<()> {
    while cluster.table_bytes() > full / 10 {
        ensure!(since.elapsed() < 30 * RETENTION, "{} bytes of {full} stay", cluster.table_bytes());
        sleep(Duration::from_secs(1)).await;
    }
    let [full, left] = [full, cluster.table_bytes()].map(|bytes| bytes / 1_000_000);
    println!("| tables of a node | from {full} MB to {left} MB after {:.0?} |", since.elapsed());
    Ok(())
}

pub(super) async fn large(cluster: &Cluster, client: &Client, megabytes: u64) -> Result<()> {
    const PAGE: u64 = 1_000;
    let element = |number: u64| Bytes::from(format!("{number:020}").repeat(25));
    let (list, pages, began) = (client.list("large"), 2 * megabytes, Instant::now());
    println!("\n| a list of {} elements of 500 bytes | |\n|---|---|", pages * PAGE);
    for page in 0..pages {
        list.push_back((page * PAGE..(page + 1) * PAGE).map(element)).await?;
        if [pages / 5, pages].contains(&(page + 1)) {
            println!(
                "| {} MB filled | {:.0?}, at most {} MiB of memory |",
                page.div_ceil(2),
                began.elapsed(),
                peak_mib(cluster)
            );
        }
    }
    let began = Instant::now();
    for first in (0..pages * PAGE).step_by(PAGE as usize) {
        let read = list.range(first as i64, (first + PAGE - 1) as i64).await?;
        ensure!(read.into_iter().eq((first..first + PAGE).map(element)), "a wrong page at {first}");
    }
    println!("| read in pages | {:.0?}, at most {} MiB |", began.elapsed(), peak_mib(cluster));
    sleep(2 * RETENTION).await;
    let before = p99_for(client, CALM).await?;
    let (full, began) = (cluster.table_bytes(), Instant::now());
    client.delete("large").await?;
    println!("| removed | answered in {:.1?} |", began.elapsed());
    let during = p99_until(client, await_space(cluster, full, began)).await?;
    println!("| p99 of other clients | {before:.1} ms before, {during:.1} ms meanwhile |");
    println!("| memory of a node | at most {} MiB |", peak_mib(cluster));
    Ok(())
}

pub(super) async fn expiry(cluster: &Cluster, client: &Client) -> Result<()> {
    // The size of a named keyspace shows how far the sweep is.
    client.create_keyspace("expiring", &[]).await?;
    let (space, due) = (client.keyspace("expiring").await?, SystemTime::now() + LEAD);
    let (writer, key) = (space.clone(), |number: u64| format!("key/{number}"));
    for_all(KEYS, 256, move |number| {
        let end = due + Duration::from_millis(mix(number) % 1_000);
        let set = writer.string(key(number)).set_expiring(vec![b'v'; 256], end);
        async move { Ok(set.await.map(drop)?) }
    })
    .await?;
    let used = async || anyhow::Ok(client.keyspaces().await?.usage.values().sum::<u64>());
    sleep((due - CALM).duration_since(SystemTime::now())?).await;
    ensure!(used().await? > KEYS * 256 && space.get(key(0)).await?.is_some(), "keys are missing");
    let before = p99_for(client, CALM).await?;
    let (full, began) = (cluster.table_bytes(), Instant::now());
    let mut snapshot = None;
    let swept = async {
        sleep(Duration::from_millis(1_001)).await;
        snapshot = Some(space.begin_read_only().await?);
        for number in 0..200 {
            ensure!(
                space.get(key(mix(number) % KEYS)).await?.is_none(),
                "a key outlives its expiry"
            );
        }
        while used().await? > 0 {
            sleep(Duration::from_millis(250)).await;
        }
        Ok(())
    };
    let during = p99_until(client, swept).await?;
    println!(
        "\n| {KEYS} keys of 256 bytes expire | |\n|---|---|\n| all swept | after {:.0?} |",
        began.elapsed()
    );
    let mut range: kv_client::KeyRange = (..).into();
    while let Some(snapshot) = &snapshot {
        let page = snapshot.page(range.clone(), PageLimit::MAX).await?;
        ensure!(page.rows.is_empty(), "a scan shows a key after its expiry");
        let Some(next) = page.next else { break };
        range.start = next;
    }
    println!("| a scan as of the end of that second | finds none |");
    println!("| p99 of other clients | {before:.1} ms before, {during:.1} ms meanwhile |");
    await_space(cluster, full, began).await
}
