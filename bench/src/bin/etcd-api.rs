//! Measures two running clusters through the same gRPC client, taking turns.
//!
//! Usage: `etcd-api ENDPOINTS OTHER_ENDPOINTS`, each a list such as `127.0.0.1:2379,127.0.0.1:2380`.
//! It overwrites keys.

#[path = "../cluster/grpc.rs"]
mod grpc;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use grpc::{Connection, Message, Value};
use tokio::task::JoinSet;

const CLIENTS: usize = 64;
const CONNECTIONS: usize = 6;
const OBJECTS: usize = 10_000;
const ROUNDS: usize = 5;
const TURN: Duration = Duration::from_secs(2);
const VALUE: [u8; 256] = [b'v'; 256];

#[derive(Clone, Copy, Debug)]
enum Measure {
    PutsPerSecond,
    SwapsPerSecond,
    GetsPerSecond,
    ListMs,
    WatchMs,
}

type Fields = Vec<(u64, Value)>;

async fn call(connection: &Connection, method: &str, message: &Message) -> Result<Fields> {
    grpc::fields(connection.call(&format!("/etcdserverpb.KV/{method}"), message).await?)
}

fn revision(response: &Fields) -> Result<u64> {
    Ok(grpc::number(&grpc::fields(grpc::bytes(response, 1).context("no header")?)?, 3))
}

fn put(key: &str, value: &[u8]) -> Message {
    Message::new().bytes(1, key.as_bytes()).bytes(2, value)
}

/// Runs a task for each client, and adds up their results.
async fn on_all<F>(cluster: &[Connection], task: impl Fn(usize, Connection) -> F) -> Result<u64>
where
    F: Future<Output = Result<u64>> + Send + 'static,
{
    let tasks: JoinSet<Result<u64>> =
        (0..CLIENTS).map(|client| task(client, cluster[client % cluster.len()].clone())).collect();
    tasks.join_all().await.into_iter().sum()
}

async fn fill(client: usize, connection: Connection) -> Result<u64> {
    for number in (client..OBJECTS).step_by(CLIENTS) {
        let object: Vec<u8> = (0..256)
            .flat_map(|at| ((number << 8 | at) as u32).wrapping_mul(2_654_435_761).to_be_bytes())
            .collect();
        call(&connection, "Put", &put(&format!("object/{number:05}"), &object)).await?;
        call(&connection, "Put", &put(&format!("key/{number}"), &VALUE)).await?;
    }
    Ok(0)
}

async fn load(
    measure: Measure,
    client: usize,
    connection: Connection,
    end: Instant,
) -> Result<u64> {
    let (own, mut count): (String, usize) = (format!("swap/{client}"), 0);
    let mut last: u64 = revision(&call(&connection, "Put", &put(&own, &VALUE)).await?)?;
    while Instant::now() < end {
        let key: String = format!("key/{}", (client + count * CLIENTS) * 7_919 % OBJECTS);
        match measure {
            Measure::PutsPerSecond => _ = call(&connection, "Put", &put(&key, &VALUE)).await?,
            Measure::SwapsPerSecond => {
                let compare: Message =
                    Message::new().number(2, 2).bytes(3, own.as_bytes()).number(6, last);
                let txn: Message = Message::new()
                    .part(1, &compare)
                    .part(2, &Message::new().part(2, &put(&own, &VALUE)));
                let response: Fields = call(&connection, "Txn", &txn).await?;
                ensure!(grpc::number(&response, 2) == 1, "a compare-and-swap has failed");
                last = revision(&response)?;
            }
            _ => ensure!(
                grpc::number(
                    &call(&connection, "Range", &Message::new().bytes(1, key.as_bytes())).await?,
                    4
                ) == 1
            ),
        }
        count += 1;
    }
    Ok(count as u64)
}

/// Lists all objects in pages of 500, as Kubernetes does.
async fn list(connection: &Connection) -> Result<()> {
    let (mut key, mut at, mut count): (Vec<u8>, u64, usize) = ("object/".into(), 0, 0);
    while count < OBJECTS {
        let request: Message =
            Message::new().bytes(1, &key).bytes(2, b"object0").number(3, 500).number(4, at);
        let mut page: Fields = call(connection, "Range", &request).await?;
        ensure!(grpc::number(&page, 4) == (OBJECTS - count) as u64, "a page has a wrong count");
        at = if at == 0 { revision(&page)? } else { at };
        count += page.iter().filter(|(field, _)| *field == 2).count();
        page.reverse();
        let last: Bytes = grpc::bytes(&page, 2).context("a page is empty")?;
        key = [&grpc::bytes(&grpc::fields(last)?, 1).context("no key")?[..], &[0]].concat();
    }
    Ok(())
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

async fn take_turn(measure: Measure, cluster: &[Connection]) -> Result<f64> {
    let mut times: Vec<Duration> = Vec::new();
    for (connection, writer) in cluster.iter().zip(cluster.iter().rev()) {
        let began = Instant::now();
        match measure {
            Measure::ListMs => times.push(list(connection).await.map(|()| began.elapsed())?),
            // From sending a put until its event arrives.
            Measure::WatchMs => {
                let create: Message =
                    Message::new().part(1, &Message::new().bytes(1, b"watched").number(6, 1));
                let mut watch = connection.stream("/etcdserverpb.Watch/Watch", &[create]).await?;
                watch.next().await?;
                for _ in 0..40 {
                    let (sent, request) = (Instant::now(), put("watched", &VALUE));
                    let event = async { watch.next().await.map(|_| sent.elapsed()) };
                    times.push(tokio::try_join!(call(writer, "Put", &request), event)?.1);
                }
            }
            _ => {
                let count: u64 =
                    on_all(cluster, |client, own| load(measure, client, own, began + TURN)).await?;
                return Ok(count as f64 / began.elapsed().as_secs_f64());
            }
        }
    }
    Ok(median(times.iter().map(|time| time.as_secs_f64() * 1e3).collect()))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    ensure!(std::env::args().len() == 3, "usage: etcd-api ENDPOINTS OTHER_ENDPOINTS");
    let mut clusters: [Vec<Connection>; 2] = Default::default();
    for (cluster, endpoints) in clusters.iter_mut().zip(std::env::args().skip(1)) {
        for address in endpoints.split(',').cycle().take(CONNECTIONS) {
            cluster.push(Connection::open(address).await?);
        }
        on_all(cluster, fill).await?;
    }
    for measure in [
        Measure::PutsPerSecond,
        Measure::SwapsPerSecond,
        Measure::GetsPerSecond,
        Measure::ListMs,
        Measure::WatchMs,
    ] {
        let mut figures: [Vec<f64>; 2] = Default::default();
        for side in (0..ROUNDS).flat_map(|round| [round % 2, 1 - round % 2]) {
            figures[side].push(take_turn(measure, &clusters[side]).await?);
        }
        let ratio: f64 =
            median(figures[0].iter().zip(&figures[1]).map(|(one, other)| one / other).collect());
        println!("{measure:?}: {:.2?}, ratio {ratio:.2}", figures.map(median));
    }
    Ok(())
}
