//! The workload of the clients: its part of the scenario file.

use super::MILLISECOND;
use super::reader::Reader;

/// The workload of the clients.
#[derive(Clone, Debug, PartialEq)]
pub struct WorkloadSection {
    /// Name of its kind.
    pub kind: &'static str,
    /// Number of clients.
    pub clients: u16,
    /// Operations per second of each; none: the next starts when the last has ended.
    pub rate_per_client: Option<f64>,
    /// Number of keys.
    pub keys: u64,
    /// Size of a value.
    pub value_bytes: u32,
    /// The deadline of an operation, counted from its start.
    pub operation_timeout: u64,
    /// Weights of the operations; of transactions, nothing.
    pub mix: Mix,
    /// Limit of the operations in a transaction.
    pub operations_max: u32,
    /// Rate of transactions that their client abandons at some point, in a million.
    pub abandon_rate: u32,
    /// Rate of transactions of a bank that scan all accounts, in a million; in addition to those
    /// that read them anyway.
    pub scan_rate: u32,
}

/// A kind of workload: its defaults and limits.
#[derive(Clone, Copy, Debug)]
pub struct WorkloadKind {
    /// The name.
    pub name: &'static str,
    /// Those of the [`SPECIAL_KEYS`] that mean something for it.
    pub uses: &'static [&'static str],
    /// Number of keys.
    pub keys: u64,
    /// Keys of each shard where it is checked that every shard takes writes: one without keys takes
    /// none. Zero: the number of keys is the same there.
    pub keys_per_checked_shard: u64,
    /// The mistake in a number of keys, if there is one.
    pub wrong_keys: fn(u64) -> Option<&'static str>,
    /// Operations per second of a client; none: no limit.
    pub rate_per_client: Option<f64>,
    /// Weights of the operations.
    pub mix: Mix,
}

impl WorkloadKind {
    /// A kind that can have any number of keys.
    pub const fn new(name: &'static str, keys: u64) -> Self {
        Self {
            name,
            uses: &["keys"],
            keys,
            keys_per_checked_shard: 0,
            wrong_keys: |_| None,
            rate_per_client: None,
            mix: Mix { get: 4, put: 4, delete: 1, cas: 1 },
        }
    }
}

/// Weights of the operations, relative to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mix {
    /// Reads.
    pub get: u32,
    /// Writes.
    pub put: u32,
    /// Deletions.
    pub delete: u32,
    /// Compare and set.
    pub cas: u32,
}

/// Keys of the section that only some kinds use. For the others they are a mistake.
const SPECIAL_KEYS: [&str; 6] =
    ["keys", "value_bytes", "mix", "operations_max", "abandon_rate", "scan_rate"];

pub(super) fn read(
    reader: &mut Reader<'_>,
    kinds: &[WorkloadKind],
    checked_shards: u32,
) -> WorkloadSection {
    let names: Vec<_> = kinds.iter().map(|kind| (kind.name, kind)).collect();
    let kind = reader.choice("kind", &kinds[0], &names);
    for key in SPECIAL_KEYS {
        if reader.has(key) && !kind.uses.contains(&key) {
            reader.fail(key, format_args!("does not apply to the kind \"{}\"", kind.name));
        }
    }
    let keys = match kind.keys_per_checked_shard * u64::from(checked_shards) {
        0 => kind.keys,
        keys => keys,
    };
    let workload = WorkloadSection {
        kind: kind.name,
        clients: reader.integer("clients", 10, 1..=10_000) as u16,
        rate_per_client: reader
            .optional_number("rate_per_client", 0.01..=100_000.0)
            .or(kind.rate_per_client),
        keys: reader.integer("keys", keys, 1..=100_000_000),
        value_bytes: reader.integer("value_bytes", 16, 8..=8_388_608) as u32,
        operation_timeout: reader.time(
            "operation_timeout_ms",
            5_000.0,
            MILLISECOND,
            1.0..=600_000.0,
        ),
        mix: read_mix(reader, kind.mix),
        operations_max: reader.integer("operations_max", 5, 1..=100) as u32,
        abandon_rate: reader.rate("abandon_rate", 0.0, 0.0..=0.9),
        scan_rate: reader.rate("scan_rate", 0.0, 0.0..=0.99),
    };
    if let Some(mistake) = (kind.wrong_keys)(workload.keys) {
        reader.fail("keys", mistake);
    }
    workload
}

/// The tables `[beside.KIND]`, each with the keys of a workload.
pub(super) fn read_beside(
    reader: &mut Reader<'_>,
    kinds: &[WorkloadKind],
    first: &str,
) -> Vec<WorkloadSection> {
    let read_kind =
        |kind: &WorkloadKind| reader.table(kind.name, |reader| read(reader, &[*kind], 0));
    let beside: Vec<WorkloadSection> = kinds.iter().filter_map(read_kind).collect();
    if reader.has(first) {
        reader.fail(first, "is not allowed: `workload` already has that kind");
    }
    if beside.iter().map(|it| u32::from(it.clients)).sum::<u32>() > 10_000 {
        reader.fail("*", "must have at most 10,000 clients together");
    }
    beside
}

/// A mix that is given replaces the default as a whole.
fn read_mix(reader: &mut Reader<'_>, default: Mix) -> Mix {
    let mix = reader.table("mix", |reader| {
        let mut weight = |key| reader.integer(key, 0, 0..=1_000_000) as u32;
        Mix { get: weight("get"), put: weight("put"), delete: weight("delete"), cas: weight("cas") }
    });
    let Some(mix) = mix else { return default };
    if mix.get + mix.put + mix.delete + mix.cas == 0 {
        reader.fail("mix", "must give at least one operation a weight above 0");
    }
    mix
}
