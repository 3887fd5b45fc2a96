//! Changes as the text of server-sent events.

use std::io::Write as _;

use kv_client::Timestamp;
use kv_client::feeds::{Change, Cursor};

use super::words;

pub(super) fn write_commit<'a>(
    cursor: Cursor,
    changes: impl Iterator<Item = &'a Change>,
    out: &mut Vec<u8>,
) {
    _ = write!(out, "id: {cursor}\ndata: {{\"version\":\"{}\",\"changes\":", cursor.version);
    write_changes(changes.map(|change| (cursor.version, change)), out);
}

/// Ends an event with its changes. JSON escapes all line breaks, so a value cannot end it early.
pub(super) fn write_changes<'a>(
    changes: impl Iterator<Item = (Timestamp, &'a Change)>,
    out: &mut Vec<u8>,
) {
    let shown: Vec<_> =
        changes.map(|(version, change)| change.shown(version, words::blob)).collect();
    _ = serde_json::to_writer(&mut *out, &shown);
    out.extend_from_slice(b"}\n\n");
}
