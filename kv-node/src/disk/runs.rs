//! The thread that stores the runs. Nothing waits for it, so a slow disk costs only their freshness.

use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};

use kv_storage::vfs::Vfs;
use kv_types::runs::Runs;

use crate::error::NodeError;

#[derive(Debug)]
pub(super) struct RunsWriter {
    sender: mpsc::Sender<Runs>,
    thread: JoinHandle<()>,
}

impl RunsWriter {
    pub(super) fn start(vfs: Arc<dyn Vfs>) -> Result<Self, NodeError> {
        let (sender, waiting) = mpsc::channel::<Runs>();
        let write = move || {
            while let Ok(first) = waiting.recv() {
                // The file before stays whole, and a disk that fails shows in the log.
                _ = kv_storage::runs::write(&*vfs, &waiting.try_iter().last().unwrap_or(first));
            }
        };
        let thread = thread::Builder::new().name("runs".into()).spawn(write);
        Ok(Self {
            sender,
            thread: thread
                .map_err(|source| NodeError::System { what: "start a thread", source })?,
        })
    }

    pub(super) fn write(&self, runs: Runs) {
        // The thread ends only with the sender.
        _ = self.sender.send(runs);
    }

    pub(super) fn close(self) {
        drop(self.sender);
        _ = self.thread.join();
    }
}
