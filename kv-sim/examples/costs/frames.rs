//! The frames of a cluster with 1,024 shards, at rest and under puts. Each is counted at its receiver.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use kv_types::id::ShardId;

use crate::cluster::{Cluster, Shape};
use crate::{DELAY, USUAL, key, put};

const SECOND: Duration = Duration::from_secs(1);
/// The puts of a second, which do not wait for each other.
const PUT_COUNT: u32 = 10_000;

fn puts(cluster: &mut Cluster) -> anyhow::Result<()> {
    for number in 0..PUT_COUNT {
        cluster.begin(put(key(number.into())))?;
        cluster.pass(SECOND / PUT_COUNT)?;
    }
    cluster.pass(SECOND)?;
    ensure!(cluster.answers.drain(..).len() == usize::try_from(PUT_COUNT)?, "puts are late");
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "the counts are small")]
pub(crate) fn count(node_count: u64, dir: &Path) -> anyhow::Result<()> {
    let shape = Shape { node_count, shard_count: 1_024, delay: DELAY, ..USUAL };
    let mut cluster = Cluster::start(shape, dir)?;
    let meta = cluster.leader(ShardId::META).context("the meta group has no leader")?;
    let meta = usize::try_from(meta.0)?;
    // The frames of all nodes, and those of the leader of the meta group.
    let mut during = |work: fn(&mut Cluster) -> anyhow::Result<()>| -> anyhow::Result<[f64; 2]> {
        cluster.frame_counts.fill(0);
        work(&mut cluster)?;
        let counts: &[u64] = &cluster.frame_counts;
        Ok([counts[1..].iter().sum::<u64>() as f64, counts[meta] as f64])
    };
    // As long as the puts take.
    let idle: [f64; 2] = during(|cluster| cluster.pass(2 * SECOND))?;
    // The first puts find the leaders.
    during(puts)?;
    let busy: [f64; 2] = during(puts)?;
    let per_put = |at: usize| (busy[at] - idle[at]) / f64::from(PUT_COUNT);
    println!("{node_count}-nodes idle-frames {:.0}", idle[0] / 2.0 / node_count as f64);
    println!("{node_count}-nodes idle-meta {:.0}", idle[1] / 2.0);
    println!("{node_count}-nodes put-frames {:.2}", per_put(0));
    println!("{node_count}-nodes put-meta {:.2}", per_put(1));
    Ok(())
}
