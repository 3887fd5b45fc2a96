//! Messages in the bodies of requests and responses, as gRPC or as JSON.

use std::future::poll_fn;
use std::io::Read as _;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use flate2::bufread::GzDecoder;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::{CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use hyper::{HeaderMap, Response, StatusCode};
use kv_etcd::grpc::{self, Message};
use kv_etcd::json::{self, Json};
use kv_etcd::{Code, Limits, Reservation, Result, Status};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::sync::mpsc;

/// By how much a message may exceed the limit of requests. As in etcd, it then gets the more specific error.
const OVERHEAD_BYTES: usize = 512 * 1024;
/// The size from which an unsent response counts against the memory budget.
pub(super) const LARGE_BYTES: usize = 16 * 1024;
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Grpc,
    Json,
    /// Lines of JSON, each with a `result` or an `error`.
    JsonStream,
}

impl Format {
    pub(super) fn decode<T: Message + Json>(self, bytes: Bytes) -> Result<T> {
        if self == Self::Grpc { grpc::decode(bytes) } else { json::decode(&bytes) }
    }

    pub(super) fn encode(self, message: &(impl Message + Json)) -> Vec<u8> {
        let (mut text, end): (String, &str) = match self {
            Self::Grpc => return grpc::frame(message),
            Self::Json => (String::new(), ""),
            Self::JsonStream => ("{\"result\":".into(), "}\n"),
        };
        message.write(&[], &mut text);
        (text + end).into_bytes()
    }

    /// A response with a first message, more messages, or both.
    pub(super) fn response(
        self,
        first: Option<Bytes>,
        rest: Option<mpsc::Receiver<Result<Bytes>>>,
    ) -> Response<Reply> {
        let mut response =
            Response::new(Reply { format: self, first, rest, needs_status: self == Self::Grpc });
        let content_type: &str =
            if self == Self::Grpc { grpc::CONTENT_TYPE } else { "application/json" };
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        if self != Self::Grpc {
            response
                .headers_mut()
                .insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        }
        response
    }

    pub(super) fn failure(self, status: &Status) -> Response<Reply> {
        let mut response: Response<Reply> = self.response(None, None);
        response.body_mut().needs_status = false;
        match self.ending(status).into_data() {
            Ok(text) => {
                (response.body_mut().first, *response.status_mut()) =
                    (Some(text), http_code(status.code))
            }
            Err(trailers) => {
                response.headers_mut().extend(trailers.into_trailers().unwrap_or_default())
            }
        }
        response
    }

    fn ending(self, Status { code, message }: &Status) -> Frame<Bytes> {
        let http: StatusCode = http_code(*code);
        let error: serde_json::Value = match self {
            Self::Json => json!({ "error": message, "code": code.0, "message": message }),
            Self::JsonStream => json!({ "error": {
                "grpc_code": code.0, "http_code": http.as_u16(), "message": message,
                "http_status": http.canonical_reason(),
            }}),
            Self::Grpc => {
                let mut trailers = HeaderMap::new();
                trailers.insert("grpc-status", u16::from(code.0).into());
                if !message.is_empty() {
                    let escaped: String = utf8_percent_encode(message, ESCAPED).collect();
                    trailers
                        .insert("grpc-message", escaped.try_into().expect("it is printable ASCII"));
                }
                return Frame::trailers(trailers);
            }
        };
        Frame::data(format!("{error}\n").into())
    }
}

fn http_code(code: Code) -> StatusCode {
    match code {
        Code::INVALID | Code::OUT_OF_RANGE | Code::PRECONDITION => StatusCode::BAD_REQUEST,
        Code::UNAUTHENTICATED => StatusCode::UNAUTHORIZED,
        Code::DENIED => StatusCode::FORBIDDEN,
        Code::NOT_FOUND => StatusCode::NOT_FOUND,
        Code::CANCELLED => StatusCode::REQUEST_TIMEOUT,
        Code::DEADLINE => StatusCode::GATEWAY_TIMEOUT,
        Code::EXHAUSTED => StatusCode::TOO_MANY_REQUESTS,
        Code::UNIMPLEMENTED => StatusCode::NOT_IMPLEMENTED,
        Code::UNAVAILABLE => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// The body of a request.
pub(super) struct Requests {
    pub(super) format: Format,
    is_gzip: bool,
    bytes_max: usize,
    body: Option<Incoming>,
    received: BytesMut,
    /// Covers the received bytes and the last message.
    reserved: Reservation,
}

impl Requests {
    pub(super) fn new(
        (format, is_gzip): (Format, bool),
        body: Incoming,
        limits: Limits,
        reserved: Reservation,
    ) -> Self {
        let bytes_max: usize = limits.request_bytes + OVERHEAD_BYTES;
        Self { format, is_gzip, bytes_max, body: Some(body), received: BytesMut::new(), reserved }
    }

    /// The next message; none at the end. The future may be dropped.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>> {
        self.reserved.set(self.received.len());
        loop {
            if let Some(message) = self.complete_message()? {
                return Ok(Some(message));
            }
            let Some(body) = &mut self.body else { return Ok(None) };
            match poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await {
                Some(frame) => {
                    let data: Bytes =
                        frame.or(Err(Status::CANCELLED))?.into_data().unwrap_or_default();
                    self.reserved.add(data.len())?;
                    self.received.extend_from_slice(&data);
                }
                None => self.body = None,
            }
        }
    }

    /// Takes a gRPC message whose compression flag is set, if it is complete.
    fn decompress(&mut self) -> Result<Option<Bytes>> {
        self.received[0] = 0;
        let Some(compressed) = grpc::unframe(&mut self.received, self.bytes_max)? else {
            self.received[0] = 1;
            return Ok(None);
        };
        let mut message: Vec<u8> = Vec::new();
        let mut decoder = GzDecoder::new(&compressed[..]).take(self.bytes_max as u64 + 1);
        if let Err(error) = decoder.read_to_end(&mut message) {
            return Err(Status::new(
                Code::INVALID,
                format!("cannot decompress the request: {error}"),
            ));
        } else if message.len() > self.bytes_max {
            let text = format!(
                "grpc: received message after decompression larger than max ({})",
                self.bytes_max
            );
            return Err(Status::new(Code::EXHAUSTED, text));
        }
        self.reserved.add(message.len())?;
        Ok(Some(message.into()))
    }

    fn complete_message(&mut self) -> Result<Option<Bytes>> {
        let length: usize = match self.format {
            Format::Grpc if self.is_gzip && self.received.first() == Some(&1) => {
                return self.decompress();
            }
            Format::Grpc => return grpc::unframe(&mut self.received, self.bytes_max),
            _ if self.received.len() > self.bytes_max * 4 / 3 => return Err(Status::TOO_LARGE),
            Format::Json if self.body.is_some() => return Ok(None),
            Format::Json => self.received.len(),
            // The requests of streams are small, and each attempt parses them again.
            Format::JsonStream => {
                let mut values =
                    serde_json::Deserializer::from_slice(&self.received).into_iter::<IgnoredAny>();
                match values.next() {
                    Some(Ok(_)) => values.byte_offset(),
                    Some(Err(_)) | None if self.received.len() > 4 * LARGE_BYTES => {
                        return Err(Status::TOO_LARGE);
                    }
                    Some(Err(error)) if !error.is_eof() || self.body.is_none() => {
                        self.received.len()
                    }
                    Some(Err(_)) | None => return Ok(None),
                }
            }
        };
        Ok(Some(self.received.split_to(length).freeze()))
    }
}

/// The body of a response.
pub(super) struct Reply {
    format: Format,
    first: Option<Bytes>,
    rest: Option<mpsc::Receiver<Result<Bytes>>>,
    needs_status: bool,
}

impl Body for Reply {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<std::result::Result<Frame<Bytes>, !>>> {
        let next: Option<Result<Bytes>> = match (self.first.take(), &mut self.rest) {
            (None, Some(rest)) => ready!(rest.poll_recv(context)),
            (first, _) => first.map(Ok),
        };
        let status: Option<Status> = match next {
            Some(Ok(message)) => return Poll::Ready(Some(Ok(Frame::data(message)))),
            Some(Err(status)) => Some(status),
            None => self.needs_status.then(|| Status::new(Code::OK, "")),
        };
        (self.rest, self.needs_status) = (None, false);
        Poll::Ready(status.map(|status| Ok(self.format.ending(&status))))
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.rest.is_none() && !self.needs_status
    }

    fn size_hint(&self) -> SizeHint {
        let whole: Option<&Bytes> = self.first.as_ref().filter(|_| self.format == Format::Json);
        whole.map_or_else(SizeHint::new, |bytes| SizeHint::with_exact(bytes.len() as u64))
    }
}

/// The large responses that a connection's client has not taken yet.
#[derive(Default)]
pub(super) struct Unsent {
    count: AtomicUsize,
    /// True if there were some at the last check, and none has been taken since.
    is_suspect: AtomicBool,
}

/// A response that counts against the budget until its last byte is written.
struct Held(Vec<u8>, Reservation, Arc<Unsent>);

impl Unsent {
    pub(super) fn hold(self: &Arc<Self>, bytes: Vec<u8>, reserved: Reservation) -> Bytes {
        if bytes.len() < LARGE_BYTES {
            return bytes.into();
        }
        let held = Held(bytes, reserved, Arc::clone(self));
        held.1.set(held.0.len());
        self.count.fetch_add(1, Relaxed);
        Bytes::from_owner(held)
    }

    /// Returns true if the client has taken none since the last call.
    pub(super) fn is_stalled(&self) -> bool {
        self.is_suspect.swap(self.count.load(Relaxed) > 0, Relaxed)
    }
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.2.count.fetch_sub(1, Relaxed);
        self.2.is_suspect.store(false, Relaxed);
    }
}
