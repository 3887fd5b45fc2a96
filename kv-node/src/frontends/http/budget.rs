//! The memory for bodies. Large ones share a budget, and hold their part for as long as their bytes exist.
//! Small ones need no part, so large ones cannot hold them up.

use std::sync::Arc;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use serde_json::Value;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::{Failure, SILENCE_MAX};

const SMALL_BYTES: usize = 64 * 1024;

/// The budget, in KiB.
#[derive(Clone, Debug)]
pub(super) struct MemoryBudget {
    free: Arc<Semaphore>,
    total: usize,
}

/// Bytes with their part of the budget.
struct Held {
    bytes: Vec<u8>,
    _parts: Vec<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl MemoryBudget {
    pub(super) fn new(bytes: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(bytes >> 10)), total: bytes >> 10 }
    }

    /// Returns true if more than half of the budget is taken.
    pub(super) fn is_scarce(&self) -> bool {
        self.free.available_permits() < self.total / 2
    }

    fn take(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Failure> {
        let count = u32::try_from(bytes.div_ceil(1 << 10)).unwrap_or(u32::MAX);
        let part = Arc::clone(&self.free).try_acquire_many_owned(count);
        part.map_err(|_| {
            Failure::unavailable(
                "the node has too little memory for another large request body; retry later",
            )
        })
    }

    /// Reads a body. Only bytes that have come count against the budget.
    pub(super) async fn read(&self, body: Body, bytes_max: usize) -> Result<Bytes, Failure> {
        if body.size_hint().lower() > bytes_max as u64 {
            return Err(Failure::too_large("this body", bytes_max));
        }
        let (mut chunks, mut bytes, mut parts) = (body.into_data_stream(), Vec::new(), Vec::new());
        let mut covered_bytes = SMALL_BYTES;
        let silent = |_| {
            Failure::new(
                StatusCode::REQUEST_TIMEOUT,
                "too_slow",
                "timed out reading the request body",
            )
        };
        while let Some(chunk) = timeout(SILENCE_MAX, chunks.next()).await.map_err(silent)? {
            let chunk = chunk.map_err(|error| {
                Failure::invalid(format!("cannot read the request body: {error}"))
            })?;
            if bytes.len() + chunk.len() > bytes_max {
                return Err(Failure::too_large("this body", bytes_max));
            }
            while bytes.len() + chunk.len() > covered_bytes {
                parts.push(self.take(SMALL_BYTES)?);
                covered_bytes += SMALL_BYTES;
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(Bytes::from_owner(Held { bytes, _parts: parts }))
    }

    /// Bytes for an answer.
    pub(super) fn hold(&self, bytes: Vec<u8>) -> Result<Bytes, Failure> {
        let part = (bytes.len() > SMALL_BYTES).then(|| self.take(bytes.len())).transpose()?;
        Ok(Bytes::from_owner(Held { bytes, _parts: part.into_iter().collect() }))
    }

    /// An answer in JSON.
    pub(super) fn json(&self, value: &Value) -> Result<Response, Failure> {
        Ok(([(CONTENT_TYPE, "application/json")], self.hold(format!("{value}\n").into_bytes())?)
            .into_response())
    }
}
