//! The text of values: the balance of an account, or a list as a JSON array of unique numbers.

use kv_types::op::Found;

use crate::kv::clients::keys::text_of;

/// First balance of an account.
pub(crate) const BALANCE_FIRST: i64 = 100;

/// Elements of a list: longer ones cost time, and show nothing more.
pub(crate) const LENGTH_MAX: usize = 100;

/// The balance that a read has found.
pub(crate) fn balance(found: &Found) -> Option<i64> {
    text_of(found)?.parse().ok()
}

/// The elements of a list that was read, or the text found instead.
pub(crate) fn elements(found: Option<&Found>) -> Result<Vec<u64>, String> {
    let Some(found) = found else { return Ok(Vec::new()) };
    let text = text_of(found).unwrap_or("not text");
    serde_json::from_str(text).map_err(|_| text.to_owned())
}

/// The list with one element more.
pub(super) fn appended(list: &[u64], element: u64) -> String {
    let all: Vec<String> = list.iter().chain([&element]).map(u64::to_string).collect();
    format!("[{}]", all.join(","))
}
