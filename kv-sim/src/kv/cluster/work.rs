//! Work that waits for a server's disk, and the parts in which the disk does it.
//!
//! The disk does one write at a time. It takes the next write of the [`LogQueue`], and the work for the engine goes
//! along, in order.

use std::mem;

use kv_storage::scheduler::{Client, LogQueue, LogWrite};
use kv_types::cluster::Identity;
use kv_types::storage::StorageRequest;

/// Bytes that a step of the engine writes, for its simulated time.
const STEP_BYTES: usize = 16 * 1024;

/// The client of all reads. Simulated servers have memory for any response.
#[derive(Debug)]
pub(in crate::kv) struct AnyClient;

impl Client for AnyClient {
    type Held = ();

    fn id(&self) -> u64 {
        0
    }

    fn is_closed(&self) -> bool {
        false
    }

    fn response_bytes_max(&self) -> usize {
        usize::MAX
    }

    fn hold(&self, _: usize) {}
}

/// Waiting work.
#[derive(Debug, Default)]
pub(in crate::kv) struct Work {
    pub(in crate::kv) log: LogQueue,
    pub(in crate::kv) identity: Option<Identity>,
    /// Requests to the engine that take time, and others that must not overtake them.
    pub(in crate::kv) engine: Vec<StorageRequest>,
    /// True if the log is to state that its end is durable.
    pub(in crate::kv) idle_batch: bool,
    /// True if the applied state is to be brought to the disk by a step.
    pub(in crate::kv) step: bool,
}

/// Work that the disk does in one write.
#[derive(Debug, Default)]
pub(in crate::kv) struct Write {
    pub(in crate::kv) log: LogWrite,
    pub(in crate::kv) identity: Option<Identity>,
    pub(in crate::kv) engine: Vec<StorageRequest>,
    pub(in crate::kv) idle_batch: bool,
    pub(in crate::kv) step: bool,
}

impl Work {
    pub(in crate::kv) fn is_empty(&self) -> bool {
        self.log.is_empty()
            && self.identity.is_none()
            && self.engine.is_empty()
            && !self.idle_batch
            && !self.step
    }

    /// Takes the work for one write, and leaves the rest.
    pub(in crate::kv) fn take_one_write(&mut self) -> Write {
        Write {
            log: self.log.take().unwrap_or_default(),
            identity: self.identity.take(),
            engine: mem::take(&mut self.engine),
            idle_batch: mem::take(&mut self.idle_batch),
            step: mem::take(&mut self.step),
        }
    }
}

impl Write {
    pub(in crate::kv) fn bytes(&self) -> usize {
        let step = if self.step { STEP_BYTES } else { 0 };
        self.log.bytes + self.engine.iter().map(request_bytes).sum::<usize>() + step
    }
}

/// Bytes that a request of the engine reads or writes, for its simulated time.
fn request_bytes(request: &StorageRequest) -> usize {
    match request {
        StorageRequest::StageChunk { chunk, .. } => chunk.bytes.len(),
        StorageRequest::ReadSnapshot { .. } => STEP_BYTES,
        _ => 0,
    }
}

/// Returns true if a request of the engine is done at once, if nothing of its shard waits.
pub(in crate::kv) fn takes_no_time(request: &StorageRequest) -> bool {
    matches!(
        request,
        StorageRequest::Apply { .. }
            | StorageRequest::Read(_)
            | StorageRequest::OpenSnapshot { .. }
            | StorageRequest::CloseSnapshot { .. }
    )
}
