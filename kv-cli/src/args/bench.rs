//! Arguments of `kv bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};
use kv_types::op::VALUE_BYTES_MAX;

use crate::values::duration_ms;

/// A core workload of the Yahoo! Cloud Serving Benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Ycsb {
    /// 50% gets and 50% puts.
    A,
    /// 95% gets and 5% puts.
    B,
    /// 50% gets and 50% read-modify-writes ("rmw"), each a get and then a put without a transaction.
    F,
}

/// A load, and its report.
#[derive(Clone, Debug, Args)]
pub(crate) struct BenchArgs {
    /// Maximum number of concurrent operations.
    #[arg(long, value_name = "COUNT", default_value_t = 16, value_parser = value_parser!(u64).range(1..=1024))]
    pub(crate) clients: u64,
    /// Target operations per second, with latency measured from each operation's scheduled start
    /// (open loop). By default, each client sends a request as soon as its previous one completes
    /// (closed loop).
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u64).range(1..=10_000_000))]
    pub(crate) rate: Option<u64>,
    /// Duration of the benchmark.
    #[arg(long, default_value = "10s", value_parser = |text: &str| duration_ms(text).map(Duration::from_millis))]
    pub(crate) time: Duration,
    /// Share of operations that are gets. The rest are puts.
    #[arg(long, value_name = "PERCENT", default_value_t = 50, value_parser = value_parser!(u64).range(..=100))]
    pub(crate) reads: u64,
    /// Run a YCSB workload, in which a few keys get most operations (Zipfian distribution). By default, all keys are
    /// equally likely.
    #[arg(long, value_name = "WORKLOAD", ignore_case = true, conflicts_with = "reads")]
    pub(crate) ycsb: Option<Ycsb>,
    /// Run bank transfers between this many accounts instead of puts and gets. Each transfer is a transaction that
    /// reads and writes two random accounts, so fewer accounts mean more conflicts.
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u64).range(2..=1_000_000_000))]
    #[arg(conflicts_with_all = ["reads", "ycsb", "keys", "value_bytes"])]
    pub(crate) accounts: Option<u64>,
    /// Number of keys. All are written before the measurement starts.
    #[arg(long, value_name = "COUNT", default_value_t = 10_000, value_parser = value_parser!(u64).range(1..))]
    pub(crate) keys: u64,
    /// Size of each value in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = 256)]
    #[arg(value_parser = value_parser!(u64).range(..=VALUE_BYTES_MAX as u64))]
    pub(crate) value_bytes: u64,
    /// Write an SVG chart of the latency percentiles to this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) plot: Option<PathBuf>,
}
