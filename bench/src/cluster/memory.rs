//! The memory of the fullest node, under loads that would fill any amount, and at rest afterwards.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use kv_client::Client;
use tokio::time::sleep;

use super::load;
use super::nodes::{Cluster, Kind, Programs, Shape};
use super::report::verdict;
use super::values::for_all;

/// The smallest budget that a node accepts.
const BUDGET_MIB: u64 = 512;

const AT_REST_MIB: u64 = 32;

/// The time for a node to notice that it rests, and to give memory back.
const REST: Duration = Duration::from_secs(15);

/// The time that a call may take: it waits behind up to 512 MB, which three nodes write to one disk.
const DEADLINE: Duration = Duration::from_secs(600);

/// Name, bytes of a value, writes, keys, and clients.
const LOADS: [(&str, usize, u64, u64, usize); 3] = [
    ("1,000,000 puts of 256 bytes on 10,000 keys", 256, 1_000_000, 10_000, 1_024),
    ("10,000 puts and gets of 100 KB by 1,024 clients", 100_000, 10_000, 10_000, 1_024),
    ("128 puts and gets of 8 MB by 64 clients", 8_000_000, 128, 128, 64),
];

/// Waits until compactions have ended, or else for five minutes.
async fn wait_for_rest(cluster: &Cluster) {
    for _ in 0..20 {
        let before = cluster.cpu_seconds();
        sleep(REST).await;
        if cluster.cpu_seconds() - before < REST.as_secs_f64() * 0.05 {
            return;
        }
    }
}

pub(super) async fn measure(programs: &Programs, dir: &Path) -> Result<()> {
    println!("\n| load | seconds | most, MiB | at rest afterwards, MiB |\n|---|---:|---:|---:|");
    for (name, bytes, count, keys, at_a_time) in LOADS {
        let shape =
            Shape { options: vec![format!("--memory={BUDGET_MIB}MiB")], ..Shape::default() };
        let cluster = Cluster::start_with(Kind::Ours, programs, dir, shape).await?;
        let connect =
            |_| Ok(Client::connect(cluster.addresses().to_vec())?.with_deadline(DEADLINE));
        let clients: Vec<Client> =
            (0..if bytes > 256 { 64 } else { 4 }).map(connect).collect::<Result<_>>()?;
        let value: Bytes = load::values().iter().copied().cycle().take(bytes).collect();
        let began = Instant::now();
        for_all(count, at_a_time, move |number| {
            let (client, value) = (clients[number as usize % clients.len()].clone(), value.clone());
            async move {
                client.put(load::key(number % keys), value).await?;
                if count == keys {
                    client.get(load::key(number / 2)).await?;
                }
                Ok(())
            }
        })
        .await?;
        let seconds = began.elapsed().as_secs();
        wait_for_rest(&cluster).await;
        let (most, rest) = (cluster.memory_mib("VmHWM:")?, cluster.memory_mib("VmRSS:")?);
        let verdicts =
            [verdict(most <= BUDGET_MIB, BUDGET_MIB), verdict(rest < AT_REST_MIB, AT_REST_MIB)];
        println!("| {name} | {seconds} | {most}, {} | {rest}, {} |", verdicts[0], verdicts[1]);
    }
    Ok(())
}
