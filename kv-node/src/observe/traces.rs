//! Spans on their way to a collector, as OTLP over HTTP with JSON.
//!
//! The core has measured and named them already, so only the format of OpenTelemetry is needed here. A
//! collector that is slow or gone loses spans, and never holds up the node.

use std::error::Error;
use std::str::FromStr;
use std::time::Duration;

use hyper::header::{CONTENT_TYPE, HOST, RETRY_AFTER};
use hyper::http::response::Parts;
use hyper::{Request, Uri};
use hyper_util::rt::TokioIo;
use kv_core::observe::{Ending, Operation, Span};
use kv_types::cluster::Identity;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

/// Limit on the spans that wait.
const WAITING_MAX: usize = 4_096;
/// Limit on the spans of one request to the collector.
const BATCH_MAX: usize = 256;
/// The time in which spans gather after a request that was not full.
const PAUSE: Duration = Duration::from_millis(200);
/// Time limit of a request.
const DEADLINE: Duration = Duration::from_secs(5);
/// The statuses with which a collector asks for another attempt, by the specification of OTLP.
const BUSY: [u16; 4] = [429, 502, 503, 504];
/// The most attempts of a request. The pause between them doubles, unless the collector names one.
const ATTEMPTS_MAX: u32 = 8;
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The numbers of OTLP for kinds of spans, and for the status of one that failed.
const INTERNAL: u8 = 1;
const SERVER: u8 = 2;
const CONSUMER: u8 = 5;
const FAILED: u8 = 2;

/// The place of a collector.
#[derive(Clone, Debug)]
pub(crate) struct Collector {
    address: String,
    path: String,
}

impl FromStr for Collector {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wrong = "expected http://HOST:4318; for TLS or authentication, run a local collector";
        let uri: Uri = text.parse().map_err(|_| wrong)?;
        let is_plain = uri.scheme_str() == Some("http") && !text.contains(['@', '?']);
        let host = uri.host().filter(|_| is_plain).ok_or(wrong)?;
        let base = uri.path().trim_end_matches('/').trim_end_matches("/v1/traces");
        let address = format!("{host}:{}", uri.port_u16().unwrap_or(80));
        Ok(Self { address, path: format!("{base}/v1/traces") })
    }
}

impl Collector {
    /// Starts the task that sends the spans of a node.
    pub(crate) fn start(self, identity: &Identity) -> mpsc::Sender<Span> {
        let resource = attributes(&[
            ("service.name", "kv-node"),
            ("service.version", env!("CARGO_PKG_VERSION")),
            ("service.namespace", &identity.cluster_name),
            ("service.instance.id", &identity.node.to_string()),
        ]);
        let (sender, spans) = mpsc::channel(WAITING_MAX);
        tokio::spawn(self.run(resource, spans));
        sender
    }

    async fn run(self, resource: Value, mut waiting: mpsc::Receiver<Span>) {
        let mut is_failing = false;
        loop {
            let (mut spans, resource) = (Vec::<Span>::new(), resource.clone());
            let count @ 1.. = waiting.recv_many(&mut spans, BATCH_MAX).await else { return };
            let body = tokio::task::spawn_blocking(move || body(&resource, &spans));
            let Ok(body) = body.await else { return };
            let sent = self.deliver(&body).await;
            if let (Err(error), false) = (&sent, is_failing) {
                tracing::warn!(
                    "dropping spans until the collector at {} recovers: {error}",
                    self.address
                );
            }
            is_failing = sent.is_err();
            if is_failing || count < BATCH_MAX {
                sleep(PAUSE).await;
            }
        }
    }

    async fn deliver(&self, body: &str) -> Result<(), Box<dyn Error + Send + Sync>> {
        let mut count: u32 = 0;
        loop {
            let Parts { status, headers, .. } = timeout(DEADLINE, self.send(body.into())).await??;
            count += 1;
            if status.is_success() {
                return Ok(());
            } else if !BUSY.contains(&status.as_u16()) || count == ATTEMPTS_MAX {
                return Err(format!("it returned {status}").into());
            }
            let asked = headers.get(RETRY_AFTER).and_then(|it| it.to_str().ok()?.parse().ok());
            sleep(asked.map_or(PAUSE * (1 << count), Duration::from_secs).min(PAUSE_MAX)).await;
        }
    }

    async fn send(&self, body: String) -> Result<Parts, Box<dyn Error + Send + Sync>> {
        let stream = TokioIo::new(TcpStream::connect(&self.address).await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
        let request = Request::post(&self.path).header(HOST, &self.address);
        let request = request.header(CONTENT_TYPE, "application/json").body(body)?;
        // The connection ends when the sender and the answer are dropped.
        let asked = async move { sender.send_request(request).await.map(|it| it.into_parts().0) };
        Ok(tokio::join!(asked, connection).0?)
    }
}

fn attributes(pairs: &[(&str, &str)]) -> Value {
    pairs
        .iter()
        .map(|(key, text)| json!({ "key": key, "value": { "stringValue": text } }))
        .collect()
}

fn body(resource: &Value, spans: &[Span]) -> String {
    let spans: Vec<Value> = spans.iter().flat_map(with_stages).collect();
    let scopes = [json!({ "scope": { "name": "kv-node" }, "spans": spans })];
    json!({ "resourceSpans": [{ "resource": { "attributes": resource }, "scopeSpans": scopes }] })
        .to_string()
}

/// A span with one below it for each of its stages.
fn with_stages(span: &Span) -> Vec<Value> {
    let make = |name: &str, (parent, id): (u64, u64), time: std::ops::Range<Duration>| {
        json!({
            "name": name,
            "kind": INTERNAL,
            "traceId": format!("{:032x}", span.parent.trace_id),
            "parentSpanId": format!("{parent:016x}"),
            "spanId": format!("{id:016x}"),
            "startTimeUnixNano": time.start.as_nanos().to_string(),
            "endTimeUnixNano": time.end.as_nanos().to_string(),
        })
    };
    let (mut all, mut end) = (Vec::new(), span.begun_at);
    for (number, (stage, length)) in (1..).zip(&span.stages) {
        all.push(make(stage.name(), (span.id, span.id.wrapping_add(number)), end..end + *length));
        end += *length;
    }
    let name = span.operation.map_or("replicate", Operation::name);
    let mut whole = make(name, (span.parent.span_id, span.id), span.begun_at..end);
    whole["kind"] = span.operation.map_or(CONSUMER, |_| SERVER).into();
    whole["attributes"] = attributes(&[
        ("db.system.name", "kv"),
        ("db.operation.name", name),
        ("db.response.status_code", span.ending.name()),
        ("kv.shard", &span.shard.to_string()),
        ("kv.waited_for", &span.waited_for),
    ]);
    if Ending::FAILURES.contains(&span.ending) {
        whole["status"] = json!({ "code": FAILED, "message": span.ending.name() });
    }
    all.push(whole);
    all
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Returns whether spans reach a collector that gives these answers in turn.
    async fn is_delivered(statuses: &'static [u16]) -> bool {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let collector: Collector =
            format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        tokio::spawn(async move {
            for status in statuses {
                let mut stream = listener.accept().await.unwrap().0;
                while stream.read_u8().await.unwrap() != b'}' {}
                let answer =
                    format!("HTTP/1.1 {status} X\r\nRetry-After: 0\r\nContent-Length: 0\r\n\r\n");
                stream.write_all(answer.as_bytes()).await.unwrap();
            }
        });
        collector.deliver("{}").await.is_ok()
    }

    #[tokio::test]
    async fn only_a_busy_collector_is_asked_again() {
        assert!(is_delivered(&[429, 502, 503, 504, 200]).await);
        assert!(!is_delivered(&[400, 200]).await);
    }
}
