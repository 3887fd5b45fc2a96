//! Arguments of `kv verify`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};

use super::SourceTls;
use crate::values::duration_ms;

/// The server to test, the load, the faults and the reports.
#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// Test a Redis or etcd server instead of the cluster at --endpoints: redis://USER:PASSWORD@HOST:PORT,HOST:PORT,
    /// or rediss://HOST for TLS. You can also pass the password in REDISCLI_AUTH.
    /// For etcd, use etcd://USER:PASSWORD@HOST:PORT,HOST:PORT or etcds://, and ETCDCTL_PASSWORD.
    #[arg(value_name = "URL")]
    pub(crate) url: Option<String>,
    /// Duration of the test.
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = value_parser!(u64).range(1..=86_400))]
    pub(crate) seconds: u64,
    /// Run only this workload. By default, both run at the same time.
    #[arg(long, value_name = "NAME")]
    pub(crate) workload: Option<Workload>,
    /// Concurrent clients per workload.
    #[arg(long, value_name = "COUNT", default_value_t = 4, value_parser = value_parser!(u64).range(1..=64))]
    pub(crate) clients: u64,
    /// Shell command that injects a fault and repairs it again. It runs repeatedly, with KV_VERIFY_ROUND set
    /// to 1, 2 and so on. If it fails, the test is inconclusive.
    #[arg(long, value_name = "COMMAND", value_parser = command)]
    pub(crate) fault: Option<String>,
    /// Pause before each run of the fault command.
    #[arg(long, value_name = "TIME", default_value = "5s", requires = "fault")]
    #[arg(value_parser = duration)]
    pub(crate) fault_interval: Duration,
    /// The test is inconclusive if a workload has fewer successful operations than this, or if under a tenth
    /// of them are writes.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = value_parser!(u64).range(1..))]
    pub(crate) min_ok: u64,
    /// Fail if no write succeeds for longer than this.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) max_write_stall: Option<Duration>,
    /// Fail if any client has no success for longer than this.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) max_client_stall: Option<Duration>,
    /// Fail if the 99th percentile of the latency of successful operations is higher than this.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) max_latency: Option<Duration>,
    /// Write each workload's history and HTML report, and junit.xml, to this directory. Without it, they are
    /// saved only after a violation, to a temporary directory.
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) out: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) tls: SourceTls,
}

fn duration(text: &str) -> Result<Duration, String> {
    duration_ms(text).map(Duration::from_millis)
}

/// An unset variable in a CI script must not become a test that passes without faults.
fn command(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() { Err("the command is empty") } else { Ok(text.into()) }
}

/// A workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    /// Gets, puts and compare-and-swaps of a few keys, checked for linearizability.
    Register,
    /// Transactions that read and append to lists, checked for strict serializability.
    Transactions,
}

impl Workload {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Register => "register",
            Self::Transactions => "transactions",
        }
    }
}
