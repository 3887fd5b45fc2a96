//! Features of a three-node cluster that are not on the benchmarks page.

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

use super::nodes::{Cluster, Kind, Shape};
use super::{prepare, until_stopped};

/// The time for which the nodes keep old versions.
const RETENTION: Duration = Duration::from_secs(60);

/// What to measure.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// The benchmark to run.
    part: Part,
    /// How often each cost is measured.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// The size of the large collection, in MB.
    #[arg(long, default_value_t = 5_000)]
    megabytes: u64,
    /// The build to measure.
    #[arg(long, value_name = "FILE", default_value = "target/release/kv-node")]
    kv_node: PathBuf,
    /// The `kv` that exports the data for the comparison with SQL.
    #[arg(long, value_name = "FILE", default_value = "target/release/kv")]
    kv: PathBuf,
    /// Where the stores put their files: on the disk that is to be measured.
    #[arg(long, default_value = "target")]
    dir: PathBuf,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    /// Memory and disk while one large list is filled, read and removed.
    Large,
    /// A million keys that expire in the same second.
    Expiry,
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
        let dir = &args.dir;
        let programs = prepare(&args.kv_node, dir)?;
        let options = vec![format!("--retention={}", RETENTION.as_secs())];
        let shape = Shape { options, ..Shape::default() };
        let cluster = Cluster::start_with(Kind::Ours, &programs, dir, shape).await?;
        let client =
            Client::connect(cluster.addresses().to_vec())?.with_deadline(Duration::from_secs(60));
        match args.part {
            Part::Large => space::large(&cluster, &client, args.megabytes).await,
            Part::Expiry => space::expiry(&cluster, &client).await,
            Part::Indexes => indexes::measure(&cluster, &client, args.rounds).await,
            Part::Sql => sql::measure(&cluster, &client, (&args.kv, dir), args.rounds).await,
            Part::Tls => tls::measure(&cluster, &programs, dir, args.rounds).await,
            Part::Feeds => {
                drop(cluster);
                feeds::measure(&programs, dir, args.rounds).await
            }
        }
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
