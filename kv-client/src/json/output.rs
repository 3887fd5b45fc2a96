//! JSON output that `kv` and the HTTP API share.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use crate::indexes::{ColumnSurvey, Comparison, Index, Source, Survey};

/// A byte string: a JSON string if it is UTF-8, else `{"b64": "..."}` (RFC 4648, with padding).
pub fn bytes(bytes: &[u8]) -> Value {
    let encoded = |_| json!({ "b64": BASE64_STANDARD.encode(bytes) });
    str::from_utf8(bytes).map_or_else(encoded, Value::from)
}

/// The definition, state and build progress of an index.
pub fn index(Index { definition, state, build, .. }: &Index) -> Value {
    let columns: Vec<String> = definition.columns.iter().map(ToString::to_string).collect();
    json!({
        "name": definition.name,
        "prefix": bytes(&definition.prefix),
        if definition.source == Source::Fields { "fields" } else { "paths" }: columns,
        "unique": definition.is_unique,
        "state": state.name(),
        "rows": build.row_count,
        "bytes": build.bytes,
        "keys_done": build.keys_done,
        "keys_total": build.key_count,
        "left_ms": build.left_ms,
    })
}

/// The result of checking an index.
pub fn index_check(comparison: &Comparison, survey: &Survey) -> Value {
    let column = |found: &ColumnSurvey| {
        json!({
            "column": found.column.to_string(),
            "readable": found.readable_count,
            "unreadable": found.unreadable_count,
            "example": found.example.as_deref().map(bytes),
        })
    };
    json!({
        "ok": comparison.wrong.is_empty(),
        "rows": comparison.row_count,
        "keys": comparison.key_count,
        "wrong": comparison.wrong.iter().map(|key| bytes(key)).collect::<Value>(),
        "columns": survey.columns.iter().map(column).collect::<Value>(),
    })
}
