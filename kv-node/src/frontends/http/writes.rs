//! Puts, deletes, batches and transactions. Each is a [`Plan`].
//!
//! A request with an `Idempotency-Key` leaves a *receipt* in the transaction that carries it out, so both
//! exist or neither does. A repetition finds the receipt, changes nothing, and gets the first answer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use kv_client::leases::LeaseId;
use kv_client::values::ErrorKind;
use kv_client::{
    Client, ClientError, Found, Setting, Timestamp, Transaction, VERSION_BUFFERED, WriteBatch,
};
use kv_types::access::receipt_prefix;
use kv_types::keyspace::RECEIPT_MS;
use kv_types::op::VALUE_BYTES_MAX;
use kv_types::txn::OPERATIONS_MAX;
use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};

use super::words::{self, Blob, Lifetime, Query, TOO_LONG, Tags};
use super::{Api, Failure};

/// The largest body in JSON: the largest transaction in base64.
const JSON_BYTES_MAX: usize = 24 << 20;
/// The most that the gets of a transaction return. It fits into a receipt.
pub(super) const RESULT_BYTES_MAX: usize = 4 << 20;
/// The keyspace of the receipts.
const RECEIPTS: &str = "http.system";

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum Op {
    Get { key: Blob },
    Put { key: Blob, value: Blob, ttl_ms: Option<Lifetime> },
    Delete { key: Blob },
}

/// A key and what must be true of it.
#[derive(Debug, Deserialize)]
#[serde(try_from = "WrittenCondition")]
struct Condition(Bytes, Test);

#[derive(Debug)]
enum Test {
    Is(Tags),
    IsNot(Tags),
    Value(Bytes),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenCondition {
    key: Blob,
    version: Option<String>,
    value: Option<Blob>,
    exists: Option<bool>,
}

impl TryFrom<WrittenCondition> for Condition {
    type Error = &'static str;

    fn try_from(written: WrittenCondition) -> Result<Self, Self::Error> {
        let test = match (written.version, written.value, written.exists) {
            (Some(text), None, None) => Test::Is(Tags::Of(vec![
                text.parse().map_err(|_| "a version must be a string of digits")?,
            ])),
            (None, Some(value), None) => Test::Value(value.0),
            (None, None, Some(true)) => Test::Is(Tags::Any),
            (None, None, Some(false)) => Test::IsNot(Tags::Any),
            _ => return Err("a condition needs exactly one of version, value and exists"),
        };
        Ok(Self(written.key.0, test))
    }
}

impl Test {
    fn holds(&self, found: Option<&Found>) -> bool {
        match self {
            Self::Is(tags) => tags.name(found),
            Self::IsNot(tags) => !tags.name(found),
            Self::Value(value) => {
                found.is_some_and(|it| it.value == kv_client::Value::String(value.clone()))
            }
        }
    }
}

/// Conditions, and the operations for both cases.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Plan {
    #[serde(rename = "if", deserialize_with = "limited")]
    conditions: Vec<Condition>,
    #[serde(deserialize_with = "limited")]
    then: Vec<Op>,
    #[serde(rename = "else", deserialize_with = "limited")]
    otherwise: Vec<Op>,
    /// The lock and the token without which nothing is done.
    #[serde(skip)]
    guard: Option<(Bytes, Timestamp)>,
    /// The lease of all keys that it puts.
    #[serde(skip)]
    lease: Option<LeaseId>,
    /// True if they stay attached through updates.
    #[serde(skip)]
    is_sticky: bool,
}

/// A list that is refused as soon as it has more elements than a transaction may have.
fn limited<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Vec<T>, D::Error> {
    struct List<T>(Vec<T>);
    impl<'de, T: Deserialize<'de>> Visitor<'de> for List<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("a list")
        }

        fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<Vec<T>, A::Error> {
            while let Some(element) = list.next_element()? {
                if self.0.len() == OPERATIONS_MAX {
                    return Err(A::Error::custom(format!("{TOO_LONG} {OPERATIONS_MAX}")));
                }
                self.0.push(element);
            }
            Ok(self.0)
        }
    }
    from.deserialize_seq(List(Vec::new()))
}

/// The end of a plan; also the content of a receipt.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Outcome {
    /// The digest of the request.
    request: String,
    is_met: bool,
    has_written: bool,
    /// The results of the gets.
    results: Vec<Value>,
    /// The version of the writes. That of a receipt is its own.
    #[serde(skip)]
    version: Option<Timestamp>,
    #[serde(skip)]
    is_replayed: bool,
}

/// Why an attempt ends without a commit of its plan.
enum Stop {
    Store(ClientError),
    Refused(Failure),
}

impl From<ClientError> for Stop {
    fn from(error: ClientError) -> Self {
        Self::Store(error)
    }
}

/// The place and the owner of a receipt.
pub(super) struct Receipt {
    pub(super) keyspace: Client,
    pub(super) key: Bytes,
    pub(super) request: String,
}

impl Receipt {
    pub(super) async fn of(api: &Api, parts: &Parts, body: &[u8]) -> Result<Option<Self>, Failure> {
        let Some(key) = parts.headers.get("idempotency-key") else { return Ok(None) };
        if !(1..=255).contains(&key.len()) {
            return Err(Failure::invalid("an Idempotency-Key must have 1 to 255 bytes"));
        }
        let conditions = [IF_MATCH, IF_NONE_MATCH].map(|name| parts.headers.get(name));
        let mut digest =
            sha1_smol::Sha1::from(format!("{} {} {conditions:?}\n", parts.method, parts.uri));
        digest.update(body);
        let keyspace = match api.client.keyspace(RECEIPTS).await {
            Err(error) if error.kind() == Some(ErrorKind::NoKeyspace) => {
                let made = api
                    .client
                    .create_keyspace(RECEIPTS, &[Setting::DefaultTtlMs(Some(RECEIPT_MS))])
                    .await;
                // Another request may have made it meanwhile.
                api.client.keyspace(RECEIPTS).await.map_err(|error| {
                    Failure::unavailable(format!(
                        "cannot store idempotency records: {}",
                        made.err().unwrap_or(error)
                    ))
                })?
            }
            found => found?,
        };
        Ok(Some(Self {
            keyspace,
            key: [&receipt_prefix(api.login.user), key.as_bytes()].concat().into(),
            request: digest.digest().to_string(),
        }))
    }
}

impl Plan {
    /// The plan of a request for one key.
    fn of_one(parts: &Parts, op: Op) -> Result<Self, Failure> {
        let tests = [
            Tags::of(&parts.headers, IF_MATCH)?.map(Test::Is),
            Tags::of(&parts.headers, IF_NONE_MATCH)?.map(Test::IsNot),
        ];
        let conditions = tests
            .into_iter()
            .flatten()
            .map(|test| Condition(words::key(&parts.uri), test))
            .collect();
        Ok(Self { conditions, then: vec![op], ..Self::default() })
    }

    async fn run(self, client: Client, receipt: Option<Receipt>) -> Result<Outcome, Failure> {
        let has_written = !self.then.is_empty();
        let done =
            |version| Ok(Outcome { is_met: true, has_written, version, ..Outcome::default() });
        if self.conditions.is_empty()
            && receipt.is_none()
            && self.guard.is_none()
            && self.lease.is_none()
        {
            match (self.then.as_slice(), self.as_batch()) {
                ([Op::Put { key, value, ttl_ms: None }], _) => {
                    return done(Some(client.put(key.0.clone(), value.0.clone()).await?));
                }
                // An eventual keyspace has no transactions.
                ([Op::Put { key, value, ttl_ms: Some(ttl) }], _)
                    if client.keyspace_id().is_eventual() =>
                {
                    let expiry = kv_types::values::Expiry::After(ttl.0.as_millis() as u64);
                    let put = client.put_eventual_expiring(key.0.clone(), value.0.clone(), expiry);
                    return done(Some(put.await?));
                }
                (_, Some(batch)) => return done(client.write_batch(batch).await?),
                (_, None) => {}
            }
        }
        // Gets are faster, and all releases know them. So a condition on another type costs a second transaction.
        let (plan, receipt) = (Arc::new(self), Arc::new(receipt));
        let mut has_other_types = false;
        loop {
            let (own, attempted, receipt) =
                (client.clone(), Arc::clone(&plan), Arc::clone(&receipt));
            let attempts = client.transact_with_version(async move |txn| {
                match attempted.attempt(txn, &own, Option::as_ref(&receipt), has_other_types).await
                {
                    Ok(outcome) => Ok(Ok(outcome)),
                    Err(Stop::Store(error)) => Err(error),
                    Err(Stop::Refused(failure)) => Ok(Err(failure)),
                }
            });
            match attempts.await {
                Err(error) if error.kind() == Some(ErrorKind::WrongType) && !has_other_types => {
                    has_other_types = true
                }
                result => {
                    let (outcome, version) = result?;
                    return outcome.map(|outcome| Outcome {
                        version: outcome.version.or(version),
                        ..outcome
                    });
                }
            }
        }
    }

    fn as_batch(&self) -> Option<WriteBatch> {
        let mut batch = WriteBatch::new();
        for op in &self.then {
            match op {
                Op::Put { key, value, ttl_ms: None } => batch.put(key.0.clone(), value.0.clone()),
                Op::Delete { key } => batch.delete(key.0.clone()),
                Op::Put { .. } | Op::Get { .. } => return None,
            };
        }
        Some(batch)
    }

    /// One attempt. All that can refuse it comes before its first write.
    async fn attempt(
        &self,
        txn: &mut Transaction,
        own: &Client,
        receipt: Option<&Receipt>,
        has_other_types: bool,
    ) -> Result<Outcome, Stop> {
        if let Some(receipt) = receipt {
            txn.use_keyspace_of(&receipt.keyspace);
            if let Some(Found { version, value: kv_client::Value::String(stored) }) =
                txn.get_for_update(receipt.key.clone()).await?
            {
                let first = serde_json::from_slice(&stored)
                    .ok()
                    .filter(|it: &Outcome| it.request == receipt.request);
                let reused = || Stop::Refused(key_reused());
                return Ok(Outcome {
                    version: Some(version),
                    is_replayed: true,
                    ..first.ok_or_else(reused)?
                });
            }
            txn.use_keyspace_of(own);
        }
        if let Some((name, token)) = &self.guard {
            txn.guard(name.clone(), *token).await?;
        }
        let written = self.then.iter().chain(&self.otherwise).filter_map(|op| match op {
            Op::Put { key, .. } | Op::Delete { key } => Some(key.0.clone()),
            Op::Get { .. } => None,
        });
        let written: BTreeSet<Bytes> = written.collect();
        // In the order of the keys, so that two transactions of a kind do not deadlock.
        let mut conditions: Vec<&Condition> = self.conditions.iter().collect();
        conditions.sort_by_key(|condition| condition.0.clone());
        let mut outcome = Outcome { is_met: true, ..Outcome::default() };
        for Condition(key, test) in conditions {
            let found = if has_other_types && !matches!(test, Test::Value(_)) {
                txn.describe(key.clone(), written.contains(key)).await?
            } else {
                read(txn, key, &written).await?
            };
            outcome.is_met &= test.holds(found.as_ref());
        }
        let ops = if outcome.is_met { &self.then } else { &self.otherwise };
        let (mut own_writes, mut bytes) = (BTreeMap::<&Bytes, Option<Found>>::new(), 0);
        for op in ops {
            match op {
                Op::Put { key, value, .. } => {
                    let found = Found {
                        version: VERSION_BUFFERED,
                        value: kv_client::Value::String(value.0.clone()),
                    };
                    own_writes.insert(&key.0, Some(found));
                }
                Op::Delete { key } => drop(own_writes.insert(&key.0, None)),
                Op::Get { key } => {
                    let found = match own_writes.get(&key.0).cloned() {
                        Some(found) => found,
                        None => read(txn, &key.0, &written).await?,
                    };
                    let result = found.map_or(Value::Null, |found| words::item(&key.0, &found));
                    bytes += result.to_string().len();
                    if bytes > RESULT_BYTES_MAX {
                        return Err(Stop::Refused(Failure::too_large(
                            "the results of the gets",
                            RESULT_BYTES_MAX,
                        )));
                    }
                    outcome.results.push(result);
                }
            }
        }
        outcome.has_written = !own_writes.is_empty();
        for op in ops {
            if let (Op::Put { key, .. }, Some(lease)) = (op, self.lease) {
                if self.is_sticky {
                    txn.attach(lease, key.0.clone()).await?;
                } else {
                    txn.attach_until_written(lease, key.0.clone()).await?;
                }
            }
            match op {
                Op::Put { key, value, ttl_ms: None } => {
                    txn.put(key.0.clone(), value.0.clone()).await?
                }
                Op::Put { key, value, ttl_ms: Some(ms) } => {
                    txn.string(key.0.clone()).set_expiring(value.0.clone(), ms.0).await?;
                }
                Op::Delete { key } => txn.delete(key.0.clone()).await?,
                Op::Get { .. } => {}
            }
        }
        if let Some(receipt) = receipt {
            outcome.request.clone_from(&receipt.request);
            txn.use_keyspace_of(&receipt.keyspace);
            txn.put(receipt.key.clone(), json!(outcome).to_string()).await?;
        }
        Ok(outcome)
    }
}

async fn read(
    txn: &mut Transaction,
    key: &Bytes,
    written: &BTreeSet<Bytes>,
) -> Result<Option<Found>, ClientError> {
    if written.contains(key) {
        txn.get_for_update(key.clone()).await
    } else {
        txn.get(key.clone()).await
    }
}

pub(super) fn key_reused() -> Failure {
    let message = "this Idempotency-Key was used for another request; use a new one";
    Failure::new(StatusCode::UNPROCESSABLE_ENTITY, "key_reused", message)
}

pub(super) fn not_met() -> Failure {
    let message = "the key is not at the version that the request expects; read it again";
    Failure::new(StatusCode::PRECONDITION_FAILED, "not_met", message)
}

/// A request that was read.
pub(super) struct Write {
    pub(super) parts: Parts,
    pub(super) query: Query,
    pub(super) body: Bytes,
}

impl Write {
    pub(super) async fn read(
        api: &Api,
        request: Request<Body>,
        known: &[&'static str],
        bytes_max: usize,
    ) -> Result<Self, Failure> {
        let (parts, body) = request.into_parts();
        let query = Query::of(&parts.uri, &[known, &["lock", "token"]].concat())?;
        Ok(Self { parts, query, body: api.budget.read(body, bytes_max).await? })
    }

    pub(super) fn guard(&self) -> Result<Option<(Bytes, Timestamp)>, Failure> {
        match (self.query.bytes("lock"), self.query.parsed("token")?) {
            (Some(name), Some(token)) => Ok(Some((name, Timestamp(token)))),
            (None, None) => Ok(None),
            _ => Err(Failure::invalid("a guarded write needs both lock and token")),
        }
    }

    async fn run(
        self,
        api: &Api,
        mut plan: Plan,
        answer: fn(Outcome) -> Response,
    ) -> Result<Response, Failure> {
        (plan.guard, plan.lease) = (self.guard()?, self.query.parsed("lease")?);
        let sticky: Option<bool> = self.query.parsed("sticky")?;
        plan.is_sticky = sticky.unwrap_or(true);
        if sticky == Some(true) && plan.lease.is_none() {
            return Err(Failure::invalid("sticky needs a lease"));
        }
        let (client, receipt) =
            (api.client(&self.query).await?, Receipt::of(api, &self.parts, &self.body).await?);
        let mut outcome = plan.run(client, receipt).await?;
        outcome.version = outcome.version.filter(|_| outcome.has_written);
        let is_replayed = outcome.is_replayed;
        let mut response = answer(outcome);
        if is_replayed {
            response.headers_mut().insert("idempotent-replayed", HeaderValue::from_static("true"));
        }
        Ok(response)
    }
}

/// The answer to a write takes nothing from the budget: it must not fail when the write is done.
fn json(value: &Value) -> Response {
    ([(CONTENT_TYPE, "application/json")], format!("{value}\n")).into_response()
}

pub(super) async fn put(
    Extension(api): Extension<Api>,
    request: Request,
) -> Result<Response, Failure> {
    let write =
        Write::read(&api, request, &["keyspace", "ttl_ms", "lease", "sticky"], VALUE_BYTES_MAX)
            .await?;
    let (key, value) = (Blob(words::key(&write.parts.uri)), Blob(write.body.clone()));
    let ttl_ms = write.query.parsed::<u64>("ttl_ms")?.map(Lifetime::try_from).transpose();
    let plan = Plan::of_one(
        &write.parts,
        Op::Put { key, value, ttl_ms: ttl_ms.map_err(Failure::invalid)? },
    )?;
    let answer = |outcome: Outcome| match outcome.version {
        Some(version) => {
            ([(ETAG, words::tag(version))], json(&json!({ "version": words::version(version) })))
                .into_response()
        }
        None => not_met().into_response(),
    };
    write.run(&api, plan, answer).await
}

pub(super) async fn delete(
    Extension(api): Extension<Api>,
    request: Request,
) -> Result<Response, Failure> {
    let write = Write::read(&api, request, &["keyspace"], 1 << 20).await?;
    let key = words::key(&write.parts.uri);
    let plan = Plan::of_one(&write.parts, Op::Delete { key: Blob(key.clone()) })?;
    // An eventual keyspace has no batches.
    if plan.conditions.is_empty()
        && write.guard()?.is_none()
        && !write.parts.headers.contains_key("idempotency-key")
    {
        api.client(&write.query).await?.delete(key).await?;
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    let answer = |it: Outcome| {
        if it.is_met { StatusCode::NO_CONTENT.into_response() } else { not_met().into_response() }
    };
    write.run(&api, plan, answer).await
}

pub(super) async fn batch(
    Extension(api): Extension<Api>,
    request: Request,
) -> Result<Response, Failure> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Batch {
        #[serde(deserialize_with = "limited")]
        writes: Vec<Op>,
    }
    let write =
        Write::read(&api, request, &["keyspace", "lease", "sticky"], JSON_BYTES_MAX).await?;
    let Batch { writes } = words::parse(&write.body)?;
    if writes.iter().any(|op| matches!(op, Op::Get { .. })) {
        return Err(Failure::invalid("a batch allows only puts and deletes; use /v1/txn to read"));
    }
    let answer =
        |outcome: Outcome| json(&json!({ "version": outcome.version.map(words::version) }));
    write.run(&api, Plan { then: writes, ..Plan::default() }, answer).await
}

pub(super) async fn txn(
    Extension(api): Extension<Api>,
    request: Request,
) -> Result<Response, Failure> {
    let write =
        Write::read(&api, request, &["keyspace", "lease", "sticky"], JSON_BYTES_MAX).await?;
    let plan: Plan = words::parse(&write.body)?;
    let answer = |mut outcome: Outcome| {
        let version = json!(outcome.version.map(words::version));
        let is_own = |result: &&mut Value| result["version"] == words::version(VERSION_BUFFERED);
        outcome
            .results
            .iter_mut()
            .filter(is_own)
            .for_each(|result| result["version"] = version.clone());
        json(&json!({ "met": outcome.is_met, "results": outcome.results, "version": version }))
    };
    write.run(&api, plan, answer).await
}
