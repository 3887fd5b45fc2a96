//! The form and the place of the node's messages.

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use kv_core::observe::{SlowOperation, time};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

use super::log_file::{LogFile, Rotation};
use crate::error::NodeError;

/// The form of messages.
#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
enum Format {
    /// For people.
    #[default]
    Text,
    /// One object per line.
    Json,
}

/// The options of the log.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Log")]
pub(crate) struct LogArgs {
    /// Form of the messages.
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t)]
    log_format: Format,
    /// File for the messages, instead of standard error. Earlier ones are FILE.1, FILE.2 and so on.
    #[arg(long, value_name = "FILE")]
    log_file: Option<PathBuf>,
    /// Size at which a new file begins.
    #[arg(long, value_name = "MIB", default_value_t = 100, requires = "log_file")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    log_size: u32,
    /// Age at which a new file begins.
    #[arg(long, value_name = "HOURS", default_value_t = 24, requires = "log_file")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    log_hours: u32,
    /// Number of earlier files that are kept.
    #[arg(long, value_name = "COUNT", default_value_t = 7, requires = "log_file")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000))]
    log_keep: u32,
}

impl LogArgs {
    /// Starts the log, at `level` unless `RUST_LOG` says otherwise.
    pub(crate) fn start(&self, level: &str) -> Result<(), NodeError> {
        let rotation = Rotation {
            bytes_max: u64::from(self.log_size) << 20,
            age_max: Duration::from_secs(3_600) * self.log_hours,
            kept_count: self.log_keep,
        };
        let writer = match self.log_file.clone() {
            None => BoxMakeWriter::new(io::stderr),
            Some(path) => match LogFile::open(path.clone(), rotation) {
                Ok(file) => BoxMakeWriter::new(Mutex::new(file)),
                Err(source) => return Err(NodeError::File { path, source }),
            },
        };
        let log = tracing_subscriber::fmt()
            .with_env_filter(
                EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(level)),
            )
            .with_writer(writer)
            .with_ansi(self.log_file.is_none() && io::stderr().is_terminal())
            // The report of a failed write would panic if standard error has failed too.
            .log_internal_errors(false)
            .with_target(false);
        match self.log_format {
            Format::Text => log.init(),
            Format::Json => log.json().flatten_event(true).init(),
        }
        Ok(())
    }
}

/// Logs a slow request. Its key stays out, because logs have more readers than the data.
pub(crate) fn slow(slow: &SlowOperation) {
    let stages = slow.stage_micros.iter().map(|(name, micros)| format!("{name} {}", time(*micros)));
    tracing::info!(
        node = slow.node.0,
        operation = slow.operation,
        shard = slow.shard.0,
        micros = slow.micros,
        waited_for = slow.waited_for,
        stages = stages.collect::<Vec<String>>().join(", "),
        result = slow.result,
        "slow request"
    );
}
