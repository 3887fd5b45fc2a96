//! Bytes, versions and parameters in text.

use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
pub(super) use kv_client::json::bytes as blob;
use kv_client::{Found, Timestamp};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Failure;

/// Bytes in JSON: a string if they are UTF-8, else `{"b64": ...}`.
#[derive(Debug, Deserialize)]
#[serde(try_from = "Written")]
pub(super) struct Blob(pub(super) Bytes);

#[derive(Deserialize)]
#[serde(untagged, deny_unknown_fields, expecting = "expected a string or {\"b64\": string}")]
enum Written {
    Text(String),
    Binary { b64: String },
}

impl TryFrom<Written> for Blob {
    type Error = base64::DecodeError;

    fn try_from(written: Written) -> Result<Self, Self::Error> {
        Ok(Self(match written {
            Written::Text(text) => text.into(),
            Written::Binary { b64 } => STANDARD.decode(b64)?.into(),
        }))
    }
}

/// A version as text: as a number it would lose digits in many readers.
pub(super) fn version(version: Timestamp) -> Value {
    version.0.to_string().into()
}

/// A key with its value.
pub(super) fn item(key: &[u8], found: &Found) -> Value {
    let kv_client::Value::String(value) = &found.value;
    json!({ "key": blob(key), "value": blob(value), "version": version(found.version) })
}

/// A version as an `ETag`.
pub(super) fn tag(version: Timestamp) -> HeaderValue {
    HeaderValue::try_from(format!("\"{}\"", version.0))
        .expect("digits and quotes are allowed in a header")
}

/// The content of `If-Match` or `If-None-Match`.
#[derive(Debug)]
pub(super) enum Tags {
    Any,
    Of(Vec<u64>),
}

impl Tags {
    pub(super) fn of(headers: &HeaderMap, name: HeaderName) -> Result<Option<Self>, Failure> {
        let tags = headers
            .get_all(&name)
            .iter()
            .flat_map(|value| value.to_str().unwrap_or_default().split(','));
        match tags.map(str::trim).collect::<Vec<&str>>().as_slice() {
            [] => Ok(None),
            ["*"] => Ok(Some(Self::Any)),
            // A proxy that compresses an answer marks its tag as weak.
            tags => match tags
                .iter()
                .map(|tag| tag.trim_start_matches("W/").trim_matches('"').parse())
                .collect()
            {
                Ok(versions) => Ok(Some(Self::Of(versions))),
                Err(_) => {
                    Err(Failure::invalid(format!("{name} takes * or versions, such as \"17\"")))
                }
            },
        }
    }

    pub(super) fn name(&self, found: Option<&Found>) -> bool {
        match self {
            Self::Any => found.is_some(),
            Self::Of(versions) => found.is_some_and(|found| versions.contains(&found.version.0)),
        }
    }
}

/// The key in a path: all behind `/v1/keys/`, in which `%00` to `%FF` stand for any bytes.
pub(super) fn key(uri: &Uri) -> Bytes {
    percent_decode_str(uri.path().strip_prefix("/v1/keys/").unwrap_or_default()).collect()
}

/// The words of the error for a list that is too long. Serde passes on nothing but words.
pub(super) const TOO_LONG: &str = "the most elements of a list are";

/// A body in JSON.
pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    serde_json::from_slice(body).map_err(|error| match format!("invalid request body: {error}") {
        text if text.contains(TOO_LONG) => {
            Failure::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", text)
        }
        text => Failure::invalid(text),
    })
}

/// A lifetime in milliseconds.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "u64")]
pub(super) struct Lifetime(pub(super) Duration);

impl TryFrom<u64> for Lifetime {
    type Error = &'static str;

    fn try_from(ms: u64) -> Result<Self, Self::Error> {
        let never = "ttl_ms must be at least 1; omit it for a value that never expires";
        (ms > 0).then(|| Self(Duration::from_millis(ms))).ok_or(never)
    }
}

/// The parameters of a request.
#[derive(Debug)]
pub(super) struct Query(Vec<(&'static str, Bytes)>);

impl Query {
    /// Refuses parameters that are not `known`: a misspelled one must not send a write elsewhere.
    pub(super) fn of(uri: &Uri, known: &[&'static str]) -> Result<Self, Failure> {
        let mut query = Self(Vec::new());
        for part in uri.query().unwrap_or_default().split('&').filter(|part| !part.is_empty()) {
            let (name, value) = part.split_once('=').unwrap_or((part, "true"));
            match known.iter().find(|known| **known == name) {
                Some(name) if query.bytes(name).is_none() => {
                    query.0.push((name, percent_decode_str(&value.replace('+', " ")).collect()));
                }
                Some(_) => {
                    return Err(Failure::invalid(format!("the parameter {name} is given twice")));
                }
                None => {
                    return Err(Failure::invalid(format!(
                        "unknown parameter {name:?}; expected one of {known:?}"
                    )));
                }
            }
        }
        Ok(query)
    }

    pub(super) fn bytes(&self, name: &str) -> Option<Bytes> {
        self.0.iter().find(|(given, _)| *given == name).map(|(_, value)| value.clone())
    }

    pub(super) fn parsed<T: FromStr<Err: Display>>(
        &self,
        name: &str,
    ) -> Result<Option<T>, Failure> {
        let parsed =
            self.bytes(name).map(|value| String::from_utf8_lossy(&value).parse()).transpose();
        parsed.map_err(|error| Failure::invalid(format!("invalid parameter {name}: {error}")))
    }
}
