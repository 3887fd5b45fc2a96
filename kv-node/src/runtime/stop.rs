//! Stopping soon, whatever the node is doing.
//!
//! Signals are caught on a thread of their own, because the node's thread may be busy for long:
//! opening a large data directory, or waiting for a full or slow disk.
//! After a signal the node [shuts down gracefully](super::shutdown). If that takes too long, or another
//! signal comes, the process ends as it is. That is safe at any moment: acknowledged writes are
//! durable, and others were promised to nobody. The effect is that of a crash, and the next start
//! repairs it.

use std::future::Future;
use std::process::exit;
use std::thread;
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::error::NodeError;
use crate::observe::logging;
use crate::runtime::run;
use crate::security::Audit;

/// The time limit of a graceful shutdown.
const ORDER_MAX: Duration = Duration::from_millis(1_500);

/// The signals that ask for the end.
struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

fn catch(runtime: &Runtime, kind: SignalKind) -> Result<Signal, NodeError> {
    let _guard = runtime.enter();
    signal(kind).map_err(|source| NodeError::System { what: "catch signals", source })
}

impl Signals {
    /// The name of the next signal.
    async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.terminate.recv() => "SIGTERM",
        }
    }
}

/// Completes when the process is asked to stop. From then on the process ends soon, even if the
/// caller does nothing. Signals count from this call on, not only from the first poll. A server
/// takes SIGHUP as the wish for a new log; anything else ends with its terminal.
///
/// # Errors
/// [`NodeError::System`]. *Nothing was changed.*
pub(crate) fn requested(is_server: bool) -> Result<impl Future<Output = ()>, NodeError> {
    let runtime = run::runtime()?;
    let (interrupt, terminate) =
        (catch(&runtime, SignalKind::interrupt())?, catch(&runtime, SignalKind::terminate())?);
    let signals = Signals { interrupt, terminate };
    if is_server {
        runtime.spawn(reopen_log(catch(&runtime, SignalKind::hangup())?));
    }
    let (request, mut requested) = watch::channel(false);
    thread::Builder::new()
        .name("signals".into())
        .spawn(move || runtime.block_on(see_to_it(signals, request)))
        .map_err(|source| NodeError::System { what: "start a thread", source })?;
    Ok(async move {
        // The sender lives as long as the process.
        let _ = requested.wait_for(|is_requested| *is_requested).await;
    })
}

async fn see_to_it(mut signals: Signals, request: watch::Sender<bool>) {
    let name = signals.next().await;
    request.send_replace(true);
    tracing::info!("stopping: {name}");
    match timeout(ORDER_MAX, signals.next()).await {
        Ok(name) => tracing::warn!("{name} again: exiting immediately"),
        Err(_) => {
            tracing::warn!(
                "the node is still busy and exits without waiting; no acknowledged write is lost"
            )
        }
    }
    logging::finish();
    exit(0)
}

async fn reopen_log(mut hangups: Signal) {
    while hangups.recv().await.is_some() {
        logging::reopen();
        Audit::reopen();
        tracing::info!("SIGHUP: reopening the log; the node keeps running");
    }
}
