//! SQL. The response has a line for the columns, one for each row, and a last one that says whether these were all.
//!
//! A single statement is streamed: a page is read when the client has taken the one before, so a query ends when its
//! client has gone. Several statements, an idempotency key or a fencing token make a [`Script`], whose response is
//! held back until it has committed, because an aborted transaction runs again.

use std::fmt::Write as _;
use std::sync::Arc;

use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::HeaderValue;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use futures_util::{StreamExt as _, stream};
use kv_client::sql::{self, Engine, Error, Rows, STATEMENT_BYTES_MAX, Scalar, Session, Statement};
use kv_client::values::ErrorKind;
use kv_client::{Client, ClientError, Found, Timestamp, Transaction};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::words::{self, Blob};
use super::writes::{RESULT_BYTES_MAX, Receipt, Write, key_reused};
use super::{Api, Failure};

/// The most statements of a request. A parsed one takes many times the memory of its text.
const STATEMENTS_MAX: usize = 10_000;

/// A statement with its parameters.
type Prepared = (Statement, Arc<[Scalar]>);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RequestBody {
    sql: Option<String>,
    #[serde(default)]
    params: Vec<Parameter>,
    #[serde(default)]
    statements: Vec<Text>,
}

/// One or more statements. Those that have placeholders share the parameters, as in `kv sql`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Text {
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

impl RequestBody {
    fn parse(self) -> Result<Vec<Prepared>, Failure> {
        let is_list: bool = !self.statements.is_empty();
        let texts: Vec<Text> = match self.sql {
            Some(sql) if !is_list => vec![Text { sql, params: self.params }],
            None if is_list && self.params.is_empty() => self.statements,
            _ => {
                return Err(Failure::invalid(
                    "the body needs either sql with its params, or a list of statements",
                ));
            }
        };
        let mut all: Vec<Prepared> = Vec::new();
        for Text { sql, params } in texts {
            let label: String =
                if is_list { format!("statement {}: ", all.len() + 1) } else { String::new() };
            let parsed = sql::statements(&sql)
                .take(STATEMENTS_MAX + 1)
                .collect::<Result<Vec<Statement>, _>>();
            let parsed: Vec<Statement> =
                parsed.map_err(|mistake| Failure::invalid(format!("{label}{mistake}")))?;
            if parsed.is_empty() {
                return Err(Failure::invalid(format!("{label}there is no statement")));
            } else if all.len() + parsed.len() > STATEMENTS_MAX {
                return Err(Failure::invalid(format!(
                    "a request can have at most {STATEMENTS_MAX} statements"
                )));
            }
            let parameters: Arc<[Scalar]> = params.into_iter().map(Scalar::from).collect();
            let differs = |statement: &Statement| {
                ![0, parameters.len()].contains(&statement.parameter_count())
            };
            if parsed.len() > 1 && parsed.iter().any(differs) {
                return Err(Failure::invalid(format!(
                    "{label}each statement with placeholders must take all the params; \
                     to give each its own, list them in \"statements\""
                )));
            }
            // Parameters that no statement uses are passed on, so that they are reported.
            let are_used: bool = parsed.iter().any(|statement| statement.parameter_count() > 0);
            all.extend(parsed.into_iter().map(|statement| match statement.parameter_count() {
                0 if are_used => (statement, Arc::default()),
                _ => (statement, Arc::clone(&parameters)),
            }));
        }
        Ok(all)
    }
}

pub(super) async fn run(
    Extension(api): Extension<Api>,
    request: Request,
) -> Result<Response, Failure> {
    let write = Write::read(&api, request, &["keyspace"], STATEMENT_BYTES_MAX).await?;
    let client: Client = api.client(&write.query).await?;
    let body: RequestBody = words::parse(&write.body)?;
    let (is_list, statements, guard) = (body.sql.is_none(), body.parse()?, write.guard()?);
    let is_numbered: bool = is_list || statements.len() > 1;
    if statements.iter().any(|(statement, _)| statement.is_transaction_control()) {
        return Err(Failure::invalid(
            "each request is a transaction of its own; omit BEGIN, COMMIT and ROLLBACK",
        ));
    }
    let (statement, parameters) = &statements[0];
    if !is_numbered && guard.is_none() && !write.parts.headers.contains_key("idempotency-key") {
        let rows: Rows = client.sql_with(&api.engine).run(statement, parameters).await?;
        return stream_rows(api, rows, statement.is_change());
    } else if !statements.iter().all(|(statement, _)| statement.is_transactional()) {
        return Err(Failure::invalid(
            "CREATE, ALTER and DROP cannot be combined with other statements, \
             an Idempotency-Key or a lock; send each in a plain request",
        ));
    }
    // Reads are safe to repeat, and a read-only user may not store a receipt.
    let has_writes: bool = statements.iter().any(|(statement, _)| statement.is_change());
    let receipt: Option<Receipt> =
        if has_writes { Receipt::of(&api, &write.parts, &write.body).await? } else { None };
    let script = Script {
        client: client.clone(),
        engine: api.engine.clone(),
        statements,
        is_numbered,
        guard,
        receipt,
    };
    let (outcome, committed) =
        client.transact_with_version(async move |txn| script.attempt(txn).await).await?;
    let Outcome { lines, count, changed_count, replayed_from, .. } =
        outcome.ok_or_else(key_reused)?;
    let last: String = done_line(count, changed_count, replayed_from.or(committed), &[]);
    let mut response: Response = ndjson((lines + &last).into());
    if replayed_from.is_some() {
        response.headers_mut().insert("idempotent-replayed", HeaderValue::from_static("true"));
    }
    Ok(response)
}

/// Statements that run as one transaction.
struct Script {
    client: Client,
    engine: Engine,
    statements: Vec<Prepared>,
    /// True if the response and its errors tell the statements apart.
    is_numbered: bool,
    guard: Option<(Bytes, Timestamp)>,
    receipt: Option<Receipt>,
}

/// The result of a script; also the content of its receipt.
#[derive(Default, Serialize, Deserialize)]
struct Outcome {
    /// The digest of the request.
    request: String,
    count: usize,
    changed_count: Option<u64>,
    /// The response without its last line. In a receipt it follows the other members, so it is not escaped twice.
    #[serde(skip)]
    lines: String,
    /// The version of the receipt, if an earlier request has left it.
    #[serde(skip)]
    replayed_from: Option<Timestamp>,
}

impl Outcome {
    fn of_receipt(
        Found { version, value: kv_client::Value::String(stored) }: &Found,
    ) -> Option<Self> {
        let (head, lines): (&str, &str) = str::from_utf8(stored).ok()?.split_once('\n')?;
        Some(Self {
            lines: lines.to_owned(),
            replayed_from: Some(*version),
            ..serde_json::from_str(head).ok()?
        })
    }
}

impl Script {
    /// One attempt; none if the idempotency key belongs to another request.
    async fn attempt(&self, txn: &mut Transaction) -> Result<Option<Outcome>, ClientError> {
        if let Some(receipt) = &self.receipt {
            txn.use_keyspace_of(&receipt.keyspace);
            if let Some(found) = txn.get_for_update(receipt.key.clone()).await? {
                return Ok(
                    Outcome::of_receipt(&found).filter(|first| first.request == receipt.request)
                );
            }
            txn.use_keyspace_of(&self.client);
        }
        if let Some((name, token)) = &self.guard {
            txn.guard(name.clone(), *token).await?;
        }
        let mut outcome: Outcome =
            txn.with_sql(&self.engine, async |session| self.run_all(session).await).await?;
        if let Some(receipt) = &self.receipt {
            outcome.request.clone_from(&receipt.request);
            txn.use_keyspace_of(&receipt.keyspace);
            txn.put(receipt.key.clone(), format!("{}\n{}", json!(outcome), outcome.lines)).await?;
        }
        Ok(Some(outcome))
    }

    async fn run_all(&self, session: &mut Session) -> Result<Outcome, ClientError> {
        let mut outcome = Outcome::default();
        for (number, (statement, parameters)) in (1..).zip(&self.statements) {
            let mut rows: Rows = session
                .run(statement, parameters)
                .await
                .map_err(|error| self.failed(number, error))?;
            // In a transaction the first page has all rows.
            let page = rows
                .next_page()
                .await
                .map_err(|error| self.failed(number, error))?
                .unwrap_or_default();
            let end = json!({ "statement": number, "count": page.len(), "changed_rows": rows.changed_count() });
            let lines = [columns_line(&rows)].into_iter().chain(page.chunks(1).map(row_lines));
            for line in lines.chain(self.is_numbered.then(|| format!("{end}\n"))) {
                outcome.lines += &line;
                if outcome.lines.len() > RESULT_BYTES_MAX {
                    let limit: usize = RESULT_BYTES_MAX >> 20;
                    let text = format!(
                        "the results of a transaction must not exceed {limit} MiB; return fewer rows"
                    );
                    return Err(ErrorKind::TooLarge.because(text).into());
                }
            }
            outcome.count += page.len();
            if let Some(count) = rows.changed_count() {
                *outcome.changed_count.get_or_insert(0) += count;
            }
        }
        Ok(outcome)
    }

    /// Names the statement that has failed. Aborts and outages stay as they are, since retries depend on them.
    fn failed(&self, number: usize, error: Error) -> ClientError {
        let text: String = if self.is_numbered {
            format!("statement {number}: {error}")
        } else {
            error.to_string()
        };
        match error {
            Error::Store(error) => error.kind().map_or(error, |kind| kind.because(text).into()),
            _ => ErrorKind::Invalid.because(text).into(),
        }
    }
}

fn stream_rows(api: Api, rows: Rows, is_change: bool) -> Result<Response, Failure> {
    // The response to a write takes nothing from the budget: it must not fail when the write is done.
    let hold = move |api: &Api, text: String| {
        if is_change { Ok(text.into()) } else { api.budget.hold(text.into_bytes()) }
    };
    let head: Bytes = hold(&api, columns_line(&rows))?;
    let pages = stream::unfold(Some((api, rows, 0)), move |state| async move {
        let (api, mut rows, mut count): (Api, Rows, usize) = state?;
        let Some(page) = rows.next_page().await.transpose() else {
            return Some((
                done_line(count, rows.changed_count(), rows.timestamp(), rows.warnings()).into(),
                None,
            ));
        };
        count += page.as_ref().map_or(0, Vec::len);
        Some(match page.map_err(Failure::from).and_then(|page| hold(&api, row_lines(&page))) {
            Ok(lines) => (lines, Some((api, rows, count))),
            Err(failure) => (failure.line().into(), None),
        })
    });
    Ok(ndjson(Body::from_stream(stream::iter([head]).chain(pages).map(Ok::<Bytes, !>))))
}

fn ndjson(body: Body) -> Response {
    ([(CONTENT_TYPE, "application/x-ndjson")], body).into_response()
}

fn columns_line(rows: &Rows) -> String {
    format!("{}\n", json!({ "columns": rows.columns() }))
}

fn done_line(
    count: usize,
    changed_count: Option<u64>,
    at: Option<Timestamp>,
    warnings: &[String],
) -> String {
    let at = at.map(words::version);
    let mut done: Value =
        json!({ "done": true, "count": count, "changed_rows": changed_count, "at": at });
    if !warnings.is_empty() {
        done["warnings"] = warnings.into();
    }
    format!("{done}\n")
}

fn row_lines(page: &[Vec<Scalar>]) -> String {
    let cell = |value: &Scalar| match value {
        Scalar::Integer(number) => json!(number),
        Scalar::Float(number) => json!(number),
        Scalar::Text(text) => words::blob(text),
        _ => Value::Null,
    };
    let mut lines = String::new();
    for row in page {
        _ = writeln!(lines, "{{\"row\":{}}}", row.iter().map(cell).collect::<Value>());
    }
    lines
}
