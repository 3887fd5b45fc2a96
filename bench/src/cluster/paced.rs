//! A light write load, which shows how a fault affects clients without saturating the machine.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use tokio::time::sleep;

use super::client::Client;
use super::load::{self, Load, Measured, Operation, Success};
use super::nodes::{Cluster, NODE_COUNT};
use super::{failover, ours};

const PROGRESS_DEADLINE: Duration = Duration::from_secs(60);

/// One writer for each of our shards, so that no stalled shard goes unnoticed. etcd gets the same writers.
pub struct Writers(Load);

impl Writers {
    /// Starts writers that send at most one put per `interval`. Those of etcd change nodes after `patience`.
    pub async fn start(cluster: &Cluster, interval: Duration, patience: Duration) -> Result<Self> {
        let clients: Vec<Client> =
            cluster.clients(ours::SHARD_COUNT as usize, NODE_COUNT, patience).await?;
        let keys: Vec<Bytes> = load::keys();
        let keys_of = |shard: u32| -> Arc<[Bytes]> {
            keys.iter().filter(|key| ours::part(key) == shard).cloned().collect()
        };
        let clients = clients.into_iter().zip((1..).map(keys_of));
        let writers = Self(Load::start_paced(clients.collect(), Operation::Put, Some(interval)));
        writers.0.count();
        writers.wait_for_progress().await?;
        Ok(writers)
    }

    /// Waits until each writer has completed a new put, so that no stall is still going on.
    pub async fn wait_for_progress(&self) -> Result<()> {
        let start = Instant::now();
        let has_written = |puts: &Vec<Success>| puts.last().is_some_and(|put| put.begin > start);
        while !self.0.successes().iter().all(has_written) {
            ensure!(
                start.elapsed() < PROGRESS_DEADLINE,
                "writes did not resume: {:?}",
                self.0.failures().last()
            );
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// The rate and latency of the puts that succeeded in a time window.
    pub fn measured(&self, window: Range<Instant>) -> Measured {
        let mut puts: Vec<Success> = self.0.successes().concat();
        puts.retain(|put| window.contains(&put.end));
        load::summarize(&puts, window.end - window.start)
    }

    /// The longest time between two successful puts of any one writer.
    pub fn longest_stall_ms(&self, since: Instant) -> f64 {
        let stalls = self.0.successes().into_iter().map(|puts| failover::longest_gap(&puts, since));
        stalls.max().unwrap_or_default().as_secs_f64() * 1e3
    }

    /// Stops the writers, and returns the number of puts that failed.
    pub fn finish(self) -> usize {
        let failures: Vec<String> = self.0.failures();
        if let Some(first) = failures.first() {
            eprintln!("{} puts failed, the first with: {first}", failures.len());
        }
        failures.len()
    }
}
