//! Numbers, lists and keys as people read them.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Write as _;

/// The most items that a sentence names.
const LISTED_MAX: usize = 6;
/// The most bytes that are shown of a key.
const KEY_BYTES_MAX: usize = 64;

/// A time with two or three digits that matter.
pub fn time(micros: u64) -> String {
    let millis = micros as f64 / 1e3;
    match micros {
        0..1_000 => format!("{millis:.2} ms"),
        1_000..10_000 => format!("{millis:.1} ms"),
        10_000..1_000_000 => format!("{millis:.0} ms"),
        1_000_000..10_000_000 => format!("{:.1} s", millis / 1e3),
        _ => format!("{:.0} s", millis / 1e3),
    }
}

/// The first items with commas, and the number of the others.
pub fn listed(items: impl IntoIterator<Item: ToString>) -> String {
    let mut items = items.into_iter();
    let named: Vec<String> = items.by_ref().take(LISTED_MAX).map(|it| it.to_string()).collect();
    match items.count() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// The beginning of a key, without anything that could control a terminal.
pub fn key(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes[..bytes.len().min(KEY_BYTES_MAX)].utf8_chunks() {
        let _ = write!(text, "{}{}", chunk.valid().escape_debug(), chunk.invalid().escape_ascii());
    }
    text + if bytes.len() > KEY_BYTES_MAX { "…" } else { "" }
}
