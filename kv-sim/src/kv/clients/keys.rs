//! Keys of workloads, by number and by shard, and the text of their values.

use kv_types::id::ShardId;
use kv_types::op::{Found, Key, Value};
use kv_types::ring;
use xxhash_rust::xxh3::xxh3_64;

/// A key that is ordered by its hash. A search in a large map then reads the bytes of one key, not of
/// every key on its way.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Hashed {
    hash: u64,
    pub(crate) key: Key,
}

impl Hashed {
    pub(crate) fn new(key: &Key) -> Self {
        Self { hash: xxh3_64(&key.bytes), key: key.clone() }
    }
}

/// Key number `number` of a workload that does not care for shards.
pub(crate) fn key(number: u64) -> Key {
    Key::new(format!("k{number}").into_bytes())
}

/// The key of `shard` that is written at the end.
pub(crate) fn final_key(shard: u32, shard_count: u32) -> Key {
    key_on(ShardId(shard), shard_count, |salt| format!("final{salt}"))
}

/// Key number `number` with a prefix. Neighbours are on different shards.
pub(crate) fn placed_key(prefix: &str, number: u64, shard_count: u32) -> Key {
    let shard = ShardId((number % u64::from(shard_count)) as u32 + 1);
    key_on(shard, shard_count, |salt| format!("{prefix}{number}-{salt}"))
}

/// The first of many names that lies on a shard.
fn key_on(shard: ShardId, shard_count: u32, name: impl Fn(u64) -> String) -> Key {
    let mut keys = (0..).map(|salt| Key::new(name(salt).into_bytes()));
    keys.find(|key| ring::shard_of(key, shard_count) == shard).expect("every shard has keys")
}

/// The text of a value that was read.
pub(crate) fn text_of(found: &Found) -> Option<&str> {
    match &found.value {
        Value::String(bytes) => str::from_utf8(bytes).ok(),
    }
}
