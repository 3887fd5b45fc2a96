//! Typed values on three nodes. Each part starts a cluster of its own.

mod cost;
mod eventual;
mod feeds;
mod indexes;
mod space;
mod sql;
mod tls;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;
use kv_client::Client;
use tokio::task::JoinSet;

use super::nodes::{Cluster, Kind, Programs, Shape};
use super::{directory, ours, until_stopped};

/// The time for which the nodes keep old versions.
const RETENTION: Duration = Duration::from_secs(60);

/// What to measure.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// The parts; all if none is named.
    parts: Vec<Part>,
    /// How often each cost is measured.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// The size of the large collection, in MB.
    #[arg(long, default_value_t = 5_000)]
    megabytes: u64,
    /// A `kv-node` that is built already.
    #[arg(long, value_name = "FILE")]
    kv_node: Option<PathBuf>,
    /// A `kv` that is built already.
    #[arg(long, value_name = "FILE")]
    kv: Option<PathBuf>,
    /// Where the stores put their files: on the disk that is to be measured.
    #[arg(long)]
    dir: Option<PathBuf>,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    /// Updates of small and large collections, beside `redis-server`.
    Cost,
    /// Memory and disk while one large list is filled, read and removed.
    Large,
    /// A million keys that expire in the same second.
    Expiry,
    /// An eventual keyspace beside a strict one, and beside `redis-server` with two replicas.
    Eventual,
    /// Indexes: a build beside writers, and the price of writes and lookups.
    Indexes,
    /// Queries in SQL, beside plain calls and `sqlite3`.
    Sql,
    /// Puts with TLS and a user, beside those of a plain cluster.
    Tls,
    /// Watches and locks beside those of etcd, and the price of a feed.
    Feeds,
}

/// Measures, until done or told to stop.
pub fn run(args: &Args) -> Result<()> {
    until_stopped(async {
        let ours = match &args.kv_node {
            Some(program) => program.clone(),
            None => ours::build().await?,
        };
        let (programs, dir) = (Programs::from([(Kind::Ours, ours)]), directory(args.dir.as_ref())?);
        let is_wanted = |part: &Part| args.parts.is_empty() || args.parts.contains(part);
        for part in [
            Part::Cost,
            Part::Large,
            Part::Expiry,
            Part::Eventual,
            Part::Indexes,
            Part::Sql,
            Part::Tls,
            Part::Feeds,
        ]
        .into_iter()
        .filter(is_wanted)
        {
            let options =
                vec!["--auto-upgrade".into(), format!("--retention={}", RETENTION.as_secs())];
            let cluster = Cluster::start_with(
                Kind::Ours,
                &programs,
                &dir,
                Shape { options, ..Shape::default() },
            )
            .await?;
            let client = Client::connect(cluster.addresses().to_vec())?
                .with_deadline(Duration::from_secs(60));
            match part {
                Part::Cost => cost::measure(&client, &dir, args.rounds).await?,
                Part::Eventual => eventual::measure(&client, &dir, args.rounds).await?,
                Part::Indexes => indexes::measure(&cluster, &client, args.rounds).await?,
                Part::Sql => {
                    let kv: PathBuf = match &args.kv {
                        Some(program) => program.clone(),
                        None => ours::build_package("kv-cli").await?,
                    };
                    sql::measure(&cluster, &client, (&kv, &dir), args.rounds).await?
                }
                Part::Tls => tls::measure(&cluster, &programs, &dir, args.rounds).await?,
                Part::Feeds => {
                    (drop(cluster), feeds::measure(&programs, &dir, args.rounds).await?).1
                }
                Part::Large => space::large(&cluster, &client, args.megabytes).await?,
                Part::Expiry => space::expiry(&cluster, &client).await?,
            }
        }
        Ok(())
    })
}

/// Does `work` for all numbers below `count`, so many at a time.
pub(super) async fn for_all<F>(
    count: u64,
    at_a_time: usize,
    work: impl Fn(u64) -> F + Clone + Send + 'static,
) -> Result<()>
where
    F: Future<Output = Result<()>> + Send,
{
    let (next, mut tasks) = (Arc::new(AtomicU64::new(0)), JoinSet::<Result<()>>::new());
    for _ in 0..at_a_time {
        let (next, work) = (Arc::clone(&next), work.clone());
        tasks.spawn(async move {
            while let number = next.fetch_add(1, Ordering::Relaxed)
                && number < count
            {
                work(number).await?;
            }
            Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect()
}
