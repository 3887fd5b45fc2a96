//! A trace from the caller to the replicas, and a log for programs.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::mpsc::{self, Receiver};
use std::{fs, thread};

use kv_tests::cluster::Cluster;
use kv_tests::{http, wait};
use serde_json::Value;

/// A collector: its URL, and the spans that it gets.
pub(crate) fn collector() -> (String, Receiver<Value>) {
    let (listener, (sender, spans)) = (TcpListener::bind("127.0.0.1:0").unwrap(), mpsc::channel());
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten().map(BufReader::new) {
            let head: Vec<String> = (&mut stream)
                .lines()
                .map_while(Result::ok)
                .take_while(|it| !it.is_empty())
                .collect();
            assert_eq!(head[0], "POST /v1/traces HTTP/1.1");
            let length =
                head.iter().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
            let body: Value = serde_json::from_reader((&mut stream).take(length.unwrap())).unwrap();
            let _ = stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}");
            for span in body["resourceSpans"][0]["scopeSpans"][0]["spans"].as_array().unwrap() {
                let _ = sender.send(span.clone());
            }
        }
    });
    (url, spans)
}

fn nanos(span: &Value) -> u64 {
    let at = |name: &str| span[name].as_str().unwrap().parse::<u64>().unwrap();
    at("endTimeUnixNano") - at("startTimeUnixNano")
}

#[test]
fn a_sampled_put_has_spans_on_all_replicas_and_no_key_leaves_the_nodes() {
    let ((url, arriving), mut cluster) = (collector(), Cluster::builder(3).prepare());
    for at in 0..3 {
        let mut command = cluster.command(at);
        command.args(["--otlp", &url, "--slow-ms", "0", "--log-format", "json", "--log-file"]);
        command.arg(cluster.path(&format!("{at}.json")));
        cluster.start_with(at, command);
    }
    cluster.wait_until_ready();
    let (trace, caller) = (format!("{:032x}", 2), format!("{:016x}", 7));
    // Each answer of the collector must let the next request go.
    let mut spans: Vec<Value> = Vec::new();
    for round in 1..=2 {
        for parent in [format!("00-{:032x}-{caller}-00", 1), format!("00-{trace}-{caller}-01")] {
            cluster.kv("put secret secret").env("TRACEPARENT", parent).succeeds();
        }
        wait::until("writes with two followers each", || {
            spans.extend(arriving.try_iter());
            let followers =
                |it: &Value| below(&spans, it).filter(|it| it["name"] == "replicate").count();
            let writes =
                spans.iter().filter(|it| it["name"] == "write" && it["parentSpanId"] == *caller);
            (writes.filter(|it| followers(it) == 2).count() >= round).then_some(())
        });
    }
    assert!(
        spans.iter().all(|span| span["traceId"] == *trace && !span.to_string().contains("secret"))
    );
    for whole in spans.iter().filter(|span| span["kind"] != 1) {
        assert_eq!(
            below(&spans, whole).filter(|it| it["kind"] == 1).map(nanos).sum::<u64>(),
            nanos(whole)
        );
    }
    let names: BTreeSet<&str> = spans.iter().filter_map(|span| span["name"].as_str()).collect();
    assert!(names.is_superset(&["waiting", "timestamp", "sync", "apply"].into()), "{names:?}");
    let log = [0, 1, 2]
        .map(|at| fs::read_to_string(cluster.path(&format!("{at}.json"))).unwrap())
        .concat();
    let lines: Vec<Value> = log.lines().map(|line| line.parse().unwrap()).collect();
    let is_told = |line: &Value| line["operation"] == "write" && line["waited_for"].is_string();
    assert!(lines.iter().any(is_told) && !log.contains("secret"), "{log}");
}

#[test]
fn a_put_over_http_has_the_spans_of_its_caller() {
    let (url, arriving) = collector();
    let cluster = Cluster::builder(1).frontends().options(&["--otlp", &url]).start();
    let trace = "3".repeat(32);
    let header = format!("traceparent: 00-{trace}-2222222222222222-01\r\n");
    let address = ("127.0.0.1", cluster.ports(0).http);
    let _stream = http::send(address, "PUT /v1/keys/a", &header, b"").unwrap();
    wait::until("a span", || {
        arriving.try_iter().find(|it| it["name"] == "write" && it["traceId"] == *trace)
    });
}

fn below<'a>(all: &'a [Value], parent: &'a Value) -> impl Iterator<Item = &'a Value> {
    all.iter().filter(|span| span["parentSpanId"] == parent["spanId"])
}
