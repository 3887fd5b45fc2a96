//! Finds columns that match nothing or have unreadable values. Both read as NULL, so no query reveals the mistake.

use std::sync::Arc;

use bytes::Bytes;
use kv_router::Call;
use kv_task::{Store, answer};
use kv_types::id::Timestamp;
use kv_types::index::{Column, ColumnType, Scalar, Select, Selection, Shape, Source};
use kv_types::op::{Direction, KeyRange, Page, PageLimit};
use kv_types::program::{Found, Input, Program};

/// How well the columns of an index or table fit the stored values.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Survey {
    /// The number of keys read, excluding keys of other types.
    pub key_count: u64,
    /// The findings for each column.
    pub columns: Vec<ColumnSurvey>,
}

impl Survey {
    /// The warnings for a unique index over these columns, which cannot check values that it cannot read.
    pub fn uniqueness_warnings(&self) -> Vec<String> {
        let warning = |found: &ColumnSurvey| {
            let problem: String =
                found.warning(self.key_count).filter(|_| found.unreadable_count > 0)?;
            Some(format!(
                "column '{}' {problem}, so their uniqueness is not enforced",
                found.column
            ))
        };
        self.columns.iter().filter_map(warning).collect()
    }
}

/// The findings for one column. Missing values and JSON `null` are in neither count.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ColumnSurvey {
    /// The column.
    pub column: Column,
    /// The number of keys whose value fits the column's type.
    pub readable_count: u64,
    /// The number of keys with any other value, or with invalid JSON.
    pub unreadable_count: u64,
    /// The first key with an unreadable value.
    pub example: Option<Bytes>,
}

impl ColumnSurvey {
    /// Returns a warning, phrased to follow the column's name, or `None` if the column fits the data.
    pub fn warning(&self, key_count: u64) -> Option<String> {
        let keys: &str = if key_count == 1 { "key" } else { "keys" };
        if let Some(example) = &self.example {
            return Some(format!(
                "is unreadable in {} of {key_count} {keys}, such as '{}'; those values count as NULL",
                self.unreadable_count,
                example.escape_ascii()
            ));
        }
        (key_count > 0 && self.readable_count == 0).then(|| {
            format!("matches nothing in {key_count} {keys}; check its spelling and letter case")
        })
    }

    fn add(&mut self, key: &Bytes, source: Source, stored: &Bytes) {
        let (is_readable, is_unreadable): (bool, bool) = if source == Source::Paths {
            let is_null: bool = self.column.of_document(stored).is_null();
            (!is_null, is_null && self.column.unreadable_in_document(stored).is_some())
        } else {
            let is_null: bool = self.column.kind.read(stored.clone()).is_null();
            (!is_null, is_null)
        };
        self.readable_count += u64::from(is_readable);
        if is_unreadable {
            self.unreadable_count += 1;
            self.example.get_or_insert_with(|| Bytes::copy_from_slice(key));
        }
    }
}

/// Reads the first `keys_max` or so keys of a shape, which may have any number of columns and needs no index.
///
/// # Errors
/// Those of the store. *Nothing was changed.*
pub async fn survey<S: Store>(
    store: &S,
    at: Timestamp,
    shape: &Shape,
    keys_max: u64,
) -> Result<Survey, S::Error> {
    // The raw values are judged here, so that one of them can serve as an example.
    let as_text =
        |column: &Column| Input::Column(Column { kind: ColumnType::Text, ..column.clone() });
    let inputs: Vec<Input> = match shape.source {
        Source::Paths => vec![Input::Value],
        _ => shape.columns.iter().map(as_text).collect(),
    };
    let program: Arc<Program> = Program {
        source: Some(shape.source),
        sent_count: inputs.len(),
        inputs,
        filter: None,
        grouping: None,
    }
    .into();
    let scanned: Arc<Shape> = Shape { columns: Vec::new(), ..shape.clone() }.into();
    let empty = |column: &Column| ColumnSurvey {
        column: column.clone(),
        readable_count: 0,
        unreadable_count: 0,
        example: None,
    };
    let mut survey = Survey { key_count: 0, columns: shape.columns.iter().map(empty).collect() };
    let limit =
        PageLimit { rows: keys_max.try_into().unwrap_or(u32::MAX), ..PageLimit::MAX }.clamped();
    let (mut range, mut examined_count): (KeyRange, u64) = (shape.keys(), 0);
    loop {
        let what = Selection::Keys { range: range.clone(), limit, direction: Direction::Forward };
        let select = Select {
            shape: Arc::clone(&scanned),
            at: Some(at),
            what,
            program: Some(Arc::clone(&program)),
        };
        let Page { rows, next } = answer::page(store.call(Call::Select(select.into())).await?);
        for row in rows {
            let found = Found::from_value(&row.found.value)?;
            examined_count += u64::from(found.examined_count);
            let Some(values) = found.values else { continue };
            survey.key_count += 1;
            // A hash has one value for each column, and a document serves them all.
            for (column, value) in survey.columns.iter_mut().zip(values.iter().cycle()) {
                if let Scalar::Text(stored) = value {
                    column.add(&row.key.bytes, shape.source, stored);
                }
            }
        }
        match next {
            Some(next) if examined_count < keys_max => range.start = next,
            _ => return Ok(survey),
        }
    }
}
