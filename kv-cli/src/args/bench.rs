//! Arguments of `kv bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};
use kv_types::op::VALUE_BYTES_MAX;

use crate::values::duration_ms;

/// A load, and its report.
#[derive(Clone, Debug, Args)]
pub(crate) struct BenchArgs {
    /// The most operations that are under way at a time.
    #[arg(long, value_name = "COUNT", default_value_t = 16, value_parser = value_parser!(u64).range(1..=1024))]
    pub(crate) clients: u64,
    /// Operations per second, each timed from the moment when it is due (open loop); left out: each
    /// client asks as soon as it has its answer (closed loop).
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u64).range(1..=10_000_000))]
    pub(crate) rate: Option<u64>,
    /// The length of the measurement.
    #[arg(long, default_value = "10s", value_parser = |text: &str| duration_ms(text).map(Duration::from_millis))]
    pub(crate) time: Duration,
    /// The share of gets; the rest are puts.
    #[arg(long, value_name = "PERCENT", default_value_t = 50, value_parser = value_parser!(u64).range(..=100))]
    pub(crate) reads: u64,
    /// The number of keys, all of which are written before the measurement.
    #[arg(long, value_name = "COUNT", default_value_t = 10_000, value_parser = value_parser!(u64).range(1..))]
    pub(crate) keys: u64,
    /// The size of a value.
    #[arg(long, value_name = "BYTES", default_value_t = 256)]
    #[arg(value_parser = value_parser!(u64).range(..=VALUE_BYTES_MAX as u64))]
    pub(crate) value_bytes: u64,
    /// Draw the percentiles of the latencies into this file, as SVG.
    #[arg(long, value_name = "FILE")]
    pub(crate) plot: Option<PathBuf>,
}
