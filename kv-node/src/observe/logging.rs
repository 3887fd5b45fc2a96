//! The form and the place of the node's messages.
//!
//! A thread of its own writes them, so that a reader who stops holds up nothing else. Messages that find its queue full
//! are dropped and counted.

use std::io::{self, IsTerminal as _, Write};
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;
use std::time::Duration;

use kv_core::observe::{Demotion, SlowOperation, time};
use kv_types::id::NodeId;
use tracing_subscriber::EnvFilter;

use super::log_file::{LogFile, Rotation};
use crate::error::NodeError;

/// Limit of messages that wait to be written.
const WAITING_MAX: usize = 4_096;
/// Time for the last messages of a process.
const LAST_WORDS: Duration = Duration::from_millis(300);

static QUEUE: OnceLock<SyncSender<Order>> = OnceLock::new();
static DROPPED_COUNT: AtomicU64 = AtomicU64::new(0);

/// Work for the thread that writes.
enum Order {
    Write(Vec<u8>),
    Reopen,
    /// Drops the sender, to tell that all before it is written.
    Tell(SyncSender<()>),
}

/// The way into the queue. Each write is one message.
struct Queue;

impl Write for Queue {
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        let is_queued: bool = order(Order::Write(message.to_vec()));
        DROPPED_COUNT.fetch_add(u64::from(!is_queued), Ordering::Relaxed);
        Ok(message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn order(order: Order) -> bool {
    QUEUE.get().is_some_and(|queue| queue.try_send(order).is_ok())
}

/// The number of messages that were dropped.
pub(super) fn dropped_count() -> u64 {
    DROPPED_COUNT.load(Ordering::Relaxed)
}

/// Opens the file of the log anew, because another program may have moved it.
pub(crate) fn reopen() {
    order(Order::Reopen);
}

/// Waits a moment for the messages so far, because the process is about to end.
pub(crate) fn finish() {
    let (sender, written) = mpsc::sync_channel::<()>(0);
    order(Order::Tell(sender));
    _ = written.recv_timeout(LAST_WORDS);
}

fn write_all(orders: &Receiver<Order>, mut file: Option<LogFile>) {
    let mut told_count: u64 = 0;
    loop {
        let next = orders.try_recv().or_else(|_| {
            let count = dropped_count() - told_count;
            if count > 0 {
                tracing::warn!("{count} messages were dropped because the log output was blocked");
                told_count += count;
            }
            orders.recv()
        });
        // Nothing can be done about a log that fails.
        match (next, &mut file) {
            (Ok(Order::Write(message)), Some(file)) => _ = file.write_all(&message),
            (Ok(Order::Write(message)), None) => _ = io::stderr().write_all(&message),
            (Ok(Order::Reopen), Some(file)) => {
                if let Err(error) = file.reopen() {
                    tracing::warn!("cannot reopen the log, so it continues in this file: {error}");
                }
            }
            (Ok(Order::Reopen), None) => {}
            (Ok(Order::Tell(sender)), _) => drop(sender),
            (Err(_), _) => return,
        }
    }
}

/// The form of messages.
#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
enum Format {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The options of the log.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Log")]
pub(crate) struct LogArgs {
    /// Log format.
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t)]
    log_format: Format,
    /// Log to this file instead of standard error. Rotated files are named FILE.1, FILE.2 and so on.
    #[arg(long, value_name = "FILE")]
    log_file: Option<PathBuf>,
    /// Rotate the log file when it reaches this size.
    #[arg(long, value_name = "MIB", default_value_t = 100, requires = "log_file")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    log_size: u32,
    /// Rotate the log file when it reaches this age.
    #[arg(long, value_name = "HOURS", default_value_t = 24, requires = "log_file")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    log_hours: u32,
    /// Number of rotated log files to keep.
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
        let open = |path: PathBuf| {
            LogFile::open(path.clone(), rotation).map_err(|source| NodeError::File { path, source })
        };
        let file: Option<LogFile> = self.log_file.clone().map(open).transpose()?;
        let (queue, orders) = mpsc::sync_channel(WAITING_MAX);
        thread::Builder::new()
            .name("messages".into())
            .spawn(move || write_all(&orders, file))
            .map_err(|source| NodeError::System { what: "start a thread", source })?;
        QUEUE.get_or_init(|| queue);
        let log = tracing_subscriber::fmt()
            .with_env_filter(
                EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(level)),
            )
            .with_writer(|| Queue)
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

/// Logs that the node has become too slow to lead, or has recovered.
pub(crate) fn demotion(
    me: NodeId,
    Demotion { own_micros, peer, peer_micros, is_slow, .. }: &Demotion,
) {
    match is_slow {
        true => tracing::warn!(
            "{me} gives up leadership: it takes {} to reach a quorum, and {peer} only {}. Check its network, disk \
             and CPU",
            time(*own_micros),
            time(*peer_micros)
        ),
        false => tracing::info!("{me} responds as fast as its peers again"),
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
