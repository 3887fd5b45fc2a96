//! Our etcd API and etcd itself, through the same gRPC client.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use kv_etcd::messages::{
    RangeRequest, RangeResponse, ResponseHeader, TxnRequest, WatchCreateRequest, WatchResponse,
};
use tokio::task::JoinSet;

use super::client::Client;
use super::grpc::Connection;
use super::load::{self, Operation, VALUE_BYTES};
use super::nodes::{Cluster, Kind, Programs, Shape};
use super::report::{Figures, Report};
use super::values::for_all;
use super::{Args, PATIENCE, USUAL_CLIENTS, etcd, speed};
use crate::stats::{median, mix};

/// Two for each node.
const CONNECTION_COUNT: usize = 6;
const OBJECT_COUNT: i64 = 10_000;
const OBJECT_BYTES: usize = 1_024;
const PAGE_OBJECTS: i64 = 500;
const EVENTS_PER_WATCH: usize = 40;

struct Side {
    cluster: Cluster,
    clients: Vec<Client>,
    connections: Vec<Connection>,
}

pub(super) async fn measure(
    args: &Args,
    programs: &Programs,
    dir: &Path,
    report: &mut Report,
) -> Result<()> {
    let mut sides = Vec::new();
    for kind in programs.keys() {
        let shape = Shape { frontend: Some("--etcd"), ..Shape::default() };
        sides.push(prepare(Cluster::start_with(*kind, programs, dir, shape).await?).await?);
    }
    for _ in 0..args.rounds {
        for case in ["put", "swap", "get", "list", "watch"] {
            for Side { cluster, clients, connections } in &sides {
                let figures = match case {
                    "put" => speed::take_turn(cluster, clients, Operation::Put, args.turn).await?,
                    "get" => speed::take_turn(cluster, clients, Operation::Get, args.turn).await?,
                    "swap" => [("per_second", swap_rate(connections, args.turn).await?)].into(),
                    "list" => median_of(list_times(connections).await?),
                    _ => median_of(event_times(connections).await?),
                };
                let count = if figures.contains_key("per_second") { USUAL_CLIENTS } else { 1 };
                report.add(case, count, &cluster.kind().name(), figures)?;
            }
        }
        sides.reverse();
    }
    Ok(())
}

async fn prepare(cluster: Cluster) -> Result<Side> {
    let is_etcd = cluster.kind() == Kind::Etcd;
    let addresses = if is_etcd { cluster.addresses() } else { cluster.frontends() };
    let mut roots = Vec::new();
    let mut connections = Vec::new();
    for at in 0..CONNECTION_COUNT {
        roots.push(Client::etcd(addresses, at, PATIENCE).await?);
        connections.push(Connection::open(&addresses[at % addresses.len()]).await?);
    }
    let clients: Vec<Client> = roots.into_iter().cycle().take(USUAL_CLIENTS).collect();
    load::fill(&clients).await?;
    let connection = connections[0].clone();
    let values = load::values();
    for_all(OBJECT_COUNT as u64, USUAL_CLIENTS, move |number| {
        let connection = connection.clone();
        let key = Bytes::from(format!("object/{number:05}"));
        let from = mix(number) as usize % (values.len() - OBJECT_BYTES);
        let object = values.slice(from..from + OBJECT_BYTES);
        async move { etcd::put(&connection, &key, &object).await }
    })
    .await?;
    Ok(Side { cluster, clients, connections })
}

fn median_of(times: Vec<Duration>) -> Figures {
    let times_ms: Vec<f64> = times.iter().map(|time| time.as_secs_f64() * 1e3).collect();
    Figures::from([("p50_ms", median(&times_ms))])
}

fn revision(header: Option<ResponseHeader>) -> Result<i64> {
    Ok(header.context("a response has no header")?.revision)
}

/// Each client updates a key of its own, on the condition that its revision is unchanged.
async fn swap_rate(connections: &[Connection], duration: Duration) -> Result<f64> {
    let start = Instant::now();
    let mut tasks = JoinSet::<Result<u64>>::new();
    for (number, connection) in connections.iter().cycle().take(USUAL_CLIENTS).enumerate() {
        let connection = connection.clone();
        let key = Bytes::from(format!("swap/{number}"));
        let value = Bytes::from_static(&[b'v'; VALUE_BYTES]);
        tasks.spawn(async move {
            let success = vec![etcd::put_request(&key, &value).into()];
            let first = TxnRequest { success, ..Default::default() };
            let mut last = revision(etcd::txn(&connection, &first).await?.header)?;
            let mut count = 0;
            while start.elapsed() < duration {
                let request = TxnRequest {
                    compare: vec![etcd::has_revision(&key, last)],
                    success: vec![etcd::put_request(&key, &value).into()],
                    failure: vec![],
                };
                let response = etcd::txn(&connection, &request).await?;
                ensure!(response.succeeded, "a compare-and-swap failed");
                last = revision(response.header)?;
                count += 1;
            }
            Ok(count)
        });
    }
    let count: u64 = tasks.join_all().await.into_iter().sum::<Result<_>>()?;
    Ok(count as f64 / start.elapsed().as_secs_f64())
}

/// Lists all objects through each connection, in pages at one revision, as Kubernetes does.
async fn list_times(connections: &[Connection]) -> Result<Vec<Duration>> {
    let mut times = Vec::new();
    for connection in connections {
        let start = Instant::now();
        let mut request = RangeRequest { limit: PAGE_OBJECTS, ..etcd::prefix_request("object/") };
        let mut remaining = OBJECT_COUNT;
        while remaining > 0 {
            let page: RangeResponse = etcd::range(connection, &request).await?;
            ensure!(page.count == remaining, "a page has the wrong count");
            remaining -= page.kvs.len() as i64;
            let last = page.kvs.last().context("a page is empty")?;
            request.key = [&last.key[..], &[0]].concat().into();
            if request.revision == 0 {
                request.revision = revision(page.header)?;
            }
        }
        times.push(start.elapsed());
    }
    Ok(times)
}

/// The times from sending a put until its event arrives on another connection.
async fn event_times(connections: &[Connection]) -> Result<Vec<Duration>> {
    let key = Bytes::from_static(b"watched");
    let value = Bytes::from_static(&[b'v'; VALUE_BYTES]);
    let request = WatchCreateRequest { key: key.clone(), ..Default::default() };
    let mut times = Vec::new();
    for (watcher, writer) in connections.iter().zip(connections.iter().rev()) {
        let mut watch = etcd::watch(watcher, &request, 1).await?;
        for _ in 0..EVENTS_PER_WATCH {
            let sent_at = Instant::now();
            let event = async {
                let response: WatchResponse = watch.next().await?;
                ensure!(response.events.len() == 1, "a watch did not get one event");
                Ok(sent_at.elapsed())
            };
            let ((), time) = tokio::try_join!(etcd::put(writer, &key, &value), event)?;
            times.push(time);
        }
    }
    Ok(times)
}
