//! The memory for bodies. Large ones share a budget, and hold their part for as long as their bytes exist.
//! Small ones need no part, so large ones cannot hold them up.

use axum::body::{Body, Bytes, HttpBody as _};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use kv_task::budget::{Budget, Reservation};
use serde_json::Value;
use tokio::time::timeout;

use super::{Failure, SILENCE_MAX};

const SMALL_BYTES: usize = 64 * 1024;

/// The budget of the HTTP frontend.
#[derive(Clone, Debug)]
pub(super) struct MemoryBudget(pub(super) Budget);

/// Bytes with their part of the budget.
struct Held {
    bytes: Vec<u8>,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn grow(reservation: &Reservation, bytes: usize) -> Result<(), Failure> {
    if reservation.try_add(bytes) {
        return Ok(());
    }
    Err(Failure::unavailable(
        "the node has too little memory for another large request body; retry later",
    ))
}

impl MemoryBudget {
    /// Returns true if more than half of the budget is taken.
    pub(super) fn is_scarce(&self) -> bool {
        self.0.is_scarce()
    }

    /// Reads a body. Only bytes that have come count against the budget.
    pub(super) async fn read(&self, body: Body, bytes_max: usize) -> Result<Bytes, Failure> {
        if body.size_hint().lower() > bytes_max as u64 {
            return Err(Failure::too_large("this body", bytes_max));
        }
        let (mut chunks, mut bytes) = (body.into_data_stream(), Vec::new());
        let reservation = self.0.reserve();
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
                grow(&reservation, SMALL_BYTES)?;
                covered_bytes += SMALL_BYTES;
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(Bytes::from_owner(Held { bytes, _reservation: reservation }))
    }

    /// Bytes for an answer.
    pub(super) fn hold(&self, bytes: Vec<u8>) -> Result<Bytes, Failure> {
        if bytes.len() <= SMALL_BYTES {
            return Ok(bytes.into());
        }
        let reservation = self.0.reserve();
        grow(&reservation, bytes.len())?;
        Ok(Bytes::from_owner(Held { bytes, _reservation: reservation }))
    }

    /// An answer in JSON.
    pub(super) fn json(&self, value: &Value) -> Result<Response, Failure> {
        Ok(([(CONTENT_TYPE, "application/json")], self.hold(format!("{value}\n").into_bytes())?)
            .into_response())
    }
}
