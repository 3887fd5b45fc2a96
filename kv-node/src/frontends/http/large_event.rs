//! An event that is too large to be rendered at once.
//!
//! A feed has whole values, so a small request can make a huge commit, and JSON can make a value six times as long.
//! Such an event is rendered piece by piece as the socket takes it, with at most one fetched value at a time.

use std::collections::{BTreeSet, VecDeque};
use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kv_client::feeds::{Change, Cursor, deferred_value};
use kv_client::{Client, ClientError, Timestamp};
use kv_task::budget::{Budget, Reservation};
use kv_types::op::VALUE_BYTES_MAX;
use tokio::time::sleep;

use super::events::write_id;
use super::hub::PAUSE;
use super::words;

/// The bytes of values that a watch keeps.
pub(super) const WATCH_BYTES_MAX: usize = 16 << 20;
/// The bytes of values above which an event is large.
const EVENT_BYTES_MAX: usize = 1 << 20;
/// The bytes of a value that are rendered at a time: a multiple of three, so that base64 needs no padding.
const PIECE_BYTES: usize = 9 * 1024;

fn value_bytes<'a>(changes: impl Iterator<Item = &'a Change>) -> usize {
    changes.filter_map(|change| change.value.as_ref()).map(Bytes::len).sum()
}

/// Returns whether these changes need a [`LargeEvent`].
pub(super) fn is_large<'a>(
    changes: impl Iterator<Item = &'a Change>,
    deferred: &BTreeSet<Bytes>,
) -> bool {
    !deferred.is_empty() || value_bytes(changes) > EVENT_BYTES_MAX
}

/// The rest of an event.
pub(super) struct LargeEvent {
    changes: VecDeque<(Timestamp, Change)>,
    /// The keys whose values have to be fetched.
    deferred: BTreeSet<Bytes>,
    /// The rest of the value that is being sent, and true if it is text.
    value: Option<(Bytes, bool)>,
    /// The id of a commit. It comes last, so that no client takes an interrupted event for received.
    id: Option<Cursor>,
    _reservation: Reservation,
}

impl LargeEvent {
    /// Waits for the memory for an event whose beginning the caller writes. It always fits an otherwise unused budget.
    pub(super) async fn new(
        budget: &Budget,
        changes: Vec<(Timestamp, Change)>,
        deferred: BTreeSet<Bytes>,
        id: Option<Cursor>,
    ) -> Self {
        let fetched_bytes = if deferred.is_empty() { 0 } else { VALUE_BYTES_MAX };
        let bytes = value_bytes(changes.iter().map(|(_, change)| change)) + fetched_bytes;
        let reservation = budget.reserve();
        while !reservation.try_add(bytes.min(budget.bytes_max())) {
            sleep(PAUSE).await;
        }
        Self { changes: changes.into(), deferred, value: None, id, _reservation: reservation }
    }

    /// Writes the next piece, and returns whether it was the last. After an error it can be called again.
    pub(super) async fn write_next(
        &mut self,
        client: &Client,
        out: &mut Vec<u8>,
    ) -> Result<bool, ClientError> {
        if let Some((rest, is_text)) = &mut self.value {
            write_piece(rest, *is_text, out);
            if rest.is_empty() {
                out.extend_from_slice(if *is_text { b"\"}" } else { b"\"}}" });
                self.value = None;
                self.write_separator(out);
            }
            return Ok(false);
        }
        let Some((version, change)) = self.changes.front_mut() else {
            out.extend_from_slice(b"]}\n");
            self.id.into_iter().for_each(|id| write_id(id, out));
            out.push(b'\n');
            return Ok(true);
        };
        if self.deferred.contains(&change.key) {
            change.value =
                deferred_value(client, &client.qualified(change.key.clone()), *version).await?;
        }
        let value: Option<Bytes> = change.value.take();
        let mut shown =
            serde_json::to_value(change.shown(*version, words::blob)).unwrap_or_default();
        self.changes.pop_front();
        let (Some(value), Some(members)) = (value, shown.as_object_mut()) else {
            _ = write!(out, "{shown}");
            self.write_separator(out);
            return Ok(false);
        };
        members.remove("value");
        _ = write!(out, "{shown}");
        // The value takes the place of the closing brace.
        out.pop();
        let is_text = str::from_utf8(&value).is_ok();
        out.extend_from_slice(if is_text { b",\"value\":\"" } else { b",\"value\":{\"b64\":\"" });
        self.value = Some((value, is_text));
        Ok(false)
    }

    fn write_separator(&self, out: &mut Vec<u8>) {
        if !self.changes.is_empty() {
            out.push(b',');
        }
    }
}

/// Moves the beginning of a value into a JSON string.
fn write_piece(rest: &mut Bytes, is_text: bool, out: &mut Vec<u8>) {
    let longest: &[u8] = &rest[..rest.len().min(PIECE_BYTES)];
    if !is_text {
        out.extend_from_slice(STANDARD.encode(longest).as_bytes());
        return drop(rest.split_to(longest.len()));
    }
    // A character that the limit cuts in two goes into the next piece.
    let text: &str = longest.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let quoted: String = serde_json::Value::from(text).to_string();
    out.extend_from_slice(&quoted.as_bytes()[1..quoted.len() - 1]);
    drop(rest.split_to(text.len()));
}
