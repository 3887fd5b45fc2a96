//! One statement of SQL. The answer has a line for the columns, one for each row, and a last one that says whether
//! these were all. A page is read when the client has taken the one before, so a query ends when its client has gone.

use std::convert::Infallible;
use std::fmt::Write as _;

use axum::Extension;
use axum::body::{Body, Bytes};
use axum::http::Uri;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use futures_util::{StreamExt as _, stream};
use kv_client::sql::{Error, Rows, STATEMENT_BYTES_MAX, Scalar, Statement};
use serde::Deserialize;
use serde_json::{Value, json};

use super::words::{self, Blob, Query};
use super::{Api, Failure};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    sql: String,
    #[serde(default)]
    params: Vec<Parameter>,
}

#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "a parameter must be null, a boolean, a number, a string or {\"b64\": string}"
)]
enum Parameter {
    Truth(Option<bool>),
    Integer(i64),
    Float(f64),
    Text(Blob),
}

impl From<Parameter> for Scalar {
    fn from(parameter: Parameter) -> Self {
        match parameter {
            Parameter::Truth(truth) => truth.into(),
            Parameter::Integer(number) => number.into(),
            Parameter::Float(number) => number.into(),
            Parameter::Text(Blob(text)) => text.into(),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        if let Error::Store(error) = error {
            error.into()
        } else {
            Self::invalid(error.to_string())
        }
    }
}

pub(super) async fn run(
    Extension(api): Extension<Api>,
    uri: Uri,
    body: Body,
) -> Result<Response, Failure> {
    let client: kv_client::Client = api.client(&Query::of(&uri, &["keyspace"])?).await?;
    let Written { sql, params } = words::parse(&api.budget.read(body, STATEMENT_BYTES_MAX).await?)?;
    let statement: Statement = Statement::parse(&sql).map_err(Error::from)?;
    if statement.is_begin() {
        return Err(Failure::invalid(
            "each request is a transaction of its own; BEGIN needs 'kv sql' or the library",
        ));
    }
    let parameters: Vec<Scalar> = params.into_iter().map(Scalar::from).collect();
    let rows: Rows = client.sql_with(&api.engine).run(&statement, &parameters).await?;
    let head: Bytes =
        api.budget.hold(format!("{}\n", json!({ "columns": rows.columns() })).into_bytes())?;
    let pages = stream::unfold(Some((api, rows, 0)), |state| async move {
        let (api, mut rows, mut count): (Api, Rows, usize) = state?;
        Some(match lines(&api, &mut rows, &mut count).await {
            Ok(Some(lines)) => (lines, Some((api, rows, count))),
            Ok(None) => {
                let (at, changed) = (rows.timestamp().map(words::version), rows.changed_count());
                let done: Value =
                    json!({ "done": true, "count": count, "changed_rows": changed, "at": at });
                (format!("{done}\n").into(), None)
            }
            Err(failure) => (failure.line().into(), None),
        })
    });
    let parts = stream::iter([head]).chain(pages).map(Ok::<Bytes, Infallible>);
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(parts)).into_response())
}

/// The lines of the next page.
async fn lines(api: &Api, rows: &mut Rows, count: &mut usize) -> Result<Option<Bytes>, Failure> {
    let Some(page) = rows.next_page().await? else { return Ok(None) };
    let cell = |value: &Scalar| match value {
        Scalar::Integer(number) => json!(number),
        Scalar::Float(number) => json!(number),
        Scalar::Text(text) => words::blob(text),
        _ => Value::Null,
    };
    let mut lines = String::new();
    for row in &page {
        _ = writeln!(lines, "{{\"row\":{}}}", row.iter().map(cell).collect::<Value>());
    }
    *count += page.len();
    api.budget.hold(lines.into_bytes()).map(Some)
}
