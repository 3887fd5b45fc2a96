//! Counts of what operations cost, for `.ci/costs`.
//!
//! - `put|get|batch COUNT DIR` makes so many calls, whose instructions valgrind counts.
//! - `rounds DIR` prints the [round trips](rounds) of operations.
//! - `growth DIR` runs [commands on little and on much data](growth), whose instructions valgrind counts.
//! - `frames NODES DIR` prints the [frames](frames) of a large cluster.
//! - `amplification` prints the [bytes that the LSM tree writes and stores](amplification).

mod amplification;
mod cluster;
mod frames;
mod growth;
mod rounds;

use std::path::Path;
use std::time::Duration;

use anyhow::bail;
use kv_router::Call;
use kv_types::id::ShardId;
use kv_types::op::{Key, Value, WriteOp};
use kv_types::ring::shard_of;
use kv_types::txn::{Age, TxnWrite};

use crate::cluster::{Cluster, Shape};

const USUAL: Shape =
    Shape { node_count: 3, shard_count: 16, delay: Duration::ZERO, tick: Duration::from_millis(1) };
/// With it a round trip takes a millisecond.
const DELAY: Duration = Duration::from_micros(500);

fn key(number: u64) -> Key {
    Key::new(format!("{number:016x}"))
}

/// Keys of a shard.
fn keys(shard: u32) -> impl Iterator<Item = Key> {
    (0..).map(key).filter(move |key| shard_of(key, USUAL.shard_count) == ShardId(shard))
}

fn value() -> Value {
    Value::string(vec![b'x'; 256])
}

fn put(key: Key) -> Call {
    Call::Write(WriteOp::Put { key, value: value() })
}

fn batch(keys: [Key; 2]) -> Call {
    let writes = keys.map(|key| TxnWrite { key, value: Some(value()) });
    Call::WriteBatch { age: Age(1), writes: writes.into() }
}

/// Makes the calls that are counted: `.ci/costs` knows this function by its name.
#[inline(never)]
fn make_counted_calls(cluster: &mut Cluster, calls: Vec<Call>) -> anyhow::Result<()> {
    calls.into_iter().try_for_each(|call| cluster.call(call).map(drop))
}

fn work(operation: &str, count: usize, dir: &Path) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(USUAL, dir)?;
    cluster.part_leaders(2)?;
    let calls = keys(1).zip(keys(2)).map(|(key, other)| match operation {
        "get" => Call::Get { key },
        "batch" => batch([key, other]),
        _ => put(key),
    });
    let calls: Vec<Call> = calls.take(count).collect();
    for key in keys(1).take(count) {
        cluster.call(put(key))?;
    }
    make_counted_calls(&mut cluster, calls)?;
    // Everything from those calls on is counted, and the end of the nodes belongs to no operation.
    std::process::exit(0)
}

fn main() -> anyhow::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match Vec::from_iter(args.iter().map(String::as_str))[..] {
        [operation @ ("put" | "get" | "batch"), count, dir] => {
            work(operation, count.parse()?, Path::new(dir))
        }
        ["rounds", dir] => rounds::count(Path::new(dir)),
        ["growth", dir] => growth::count(Path::new(dir)),
        ["frames", node_count, dir] => frames::count(node_count.parse()?, Path::new(dir)),
        ["amplification"] => amplification::count(),
        _ => bail!(
            "usage: costs put|get|batch COUNT DIR, rounds DIR, growth DIR, frames NODES DIR, or amplification"
        ),
    }
}
