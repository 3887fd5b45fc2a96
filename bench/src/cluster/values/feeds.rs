//! Watches and locks beside those of etcd, and the price of a feed.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use kv_client::feeds::{Event, Feed, Start, Subject, Watch};
use kv_etcd::messages::{
    CampaignRequest, Empty, LeaseGrantRequest, LeaseResponse, LockResponse, UnlockRequest,
    WatchCreateRequest,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::indexes::TURN;
use crate::cluster::client::Client;
use crate::cluster::grpc::{Connection, Stream};
use crate::cluster::load::{self, Operation};
use crate::cluster::nodes::{Cluster, Kind, Programs, Shape};
use crate::cluster::{PATIENCE, etcd, process};
use crate::stats::{Shuffler, median, ratios, with_spread};

const WATCHER_COUNT: usize = 1_000;
const IDLE_COUNT: usize = 10_000;
/// The time for which idle watchers are measured: each gets a mark in it.
const IDLE_TIME: Duration = Duration::from_secs(30);
/// The connections of etcd's watchers.
const STREAM_COUNT: usize = 16;
const WRITER_COUNT: usize = 16;
const CONTENDER_COUNT: usize = 8;

type Count = Arc<AtomicU64>;

/// A `WatchResponse` whose events stay encoded. Our watchers do not parse theirs either.
#[derive(prost::Message)]
struct EncodedEvents {
    #[prost(bytes = "bytes", repeated, tag = 11)]
    events: Vec<Bytes>,
}

pub(super) async fn measure(programs: &Programs, dir: &Path, rounds: usize) -> Result<()> {
    let most: Option<u64> = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most })?;
    let mut programs: Programs = programs.clone();
    programs.insert(Kind::Etcd, process::server("etcd", "etcd")?);
    let ours = Cluster::start_with(
        Kind::Ours,
        &programs,
        dir,
        Shape { frontend: Some("--http"), ..Shape::default() },
    )
    .await?;
    let clusters: [Cluster; 2] = [ours, Cluster::start(Kind::Etcd, &programs, dir).await?];
    let client = kv_client::Client::connect(clusters[0].addresses().to_vec())?;
    client.set_feed(Some(Feed::default())).await?;

    println!("| | ours | etcd | ratio |\n|---|---:|---:|---:|");
    let row = |name: &'static str, digits: usize| (name, digits, rounds);
    for (name, subject) in [
        ("ms from a put to its event, one key", Subject::key("w/0")),
        ("the same, a prefix", Subject::prefix("w/")),
    ] {
        compare(row(name, 2), async |side| latency(&clusters[side], &subject).await).await?;
    }
    compare(row("events per second, 1,000 watchers", 0), async |side| {
        fan_out(&clusters[side]).await
    })
    .await?;
    compare(row("handovers of a lock per second", 0), async |side| {
        handovers(&clusters[side]).await
    })
    .await?;

    println!("\n| | with a feed | without | ratio |\n|---|---:|---:|---:|");
    let (writers, keys) =
        (clusters[0].clients(64, 4, PATIENCE).await?, Arc::<[Bytes]>::from(load::keys()));
    let puts = async |side: usize| {
        client.set_feed((side == 0).then(Feed::default)).await?;
        Ok(load::measure(&writers, &keys, Operation::Put, TURN, || ()).await?.rate)
    };
    compare(row("puts per second, 64 clients", 0), puts).await?;

    client.set_feed(Some(Feed::default())).await?;
    let [mut ours, _] = clusters;
    let busy = async |cluster: &Cluster, time: Duration| {
        sleep(Duration::from_secs(3)).await;
        let before: f64 = cluster.cpu_seconds();
        sleep(time).await;
        100.0 * (cluster.cpu_seconds() - before) / time.as_secs_f64()
    };
    // The watchers of earlier turns would stay until their next mark.
    ours.kill(0);
    ours.restart(0)?;
    ours.wait_until_ready().await?;
    let (without, mut idle): (f64, Vec<TcpStream>) = (busy(&ours, IDLE_TIME / 2).await, Vec::new());
    for number in 0..IDLE_COUNT {
        idle.push(listen(&ours, &format!("key=idle/{number}")).await?);
    }
    let with: f64 = busy(&ours, IDLE_TIME).await;
    println!(
        "\nThree nodes take {with:.1} % of a core with 10,000 idle watchers at one port, and {without:.1} % without."
    );
    Ok(())
}

/// Prints a row with the figures of two sides, which take turns.
async fn compare(
    (name, digits, rounds): (&str, usize, usize),
    mut measure: impl AsyncFnMut(usize) -> Result<f64>,
) -> Result<()> {
    let (mut figures, mut order, mut shuffler): ([Vec<f64>; 2], [usize; 2], Shuffler) =
        (Default::default(), [0, 1], Shuffler::default());
    for _ in 0..rounds {
        shuffler.shuffle(&mut order);
        for side in order {
            figures[side].push(measure(side).await?);
        }
    }
    let [own, other] = figures.each_ref().map(|it| with_spread(it, digits));
    println!(
        "| {name} | {own} | {other} | {} |",
        with_spread(&ratios(&figures[0], &figures[1]), 2)
    );
    Ok(())
}

/// Watches at the leader of etcd, where they are quickest.
async fn etcd_watches(cluster: &Cluster, subject: &Subject, count: usize) -> Result<Stream> {
    let (key, range_end) = match subject {
        Subject::Key(key) => (key.to_vec(), vec![]),
        Subject::Prefix(prefix) => (prefix.to_vec(), [&prefix[..], &[0xff]].concat()),
    };
    let request =
        WatchCreateRequest { key: key.into(), range_end: range_end.into(), ..Default::default() };
    let connection = Connection::open(leader(cluster).await?).await?;
    etcd::watch(&connection, &request, count).await
}

async fn leader(cluster: &Cluster) -> Result<&str> {
    let at: Option<usize> = cluster.wait_for_leaders().await?.leaders.into_values().next();
    Ok(&cluster.addresses()[at.context("no leader")?])
}

/// The median time from the beginning of a put to its event. The moment of the commit lies in between, unseen.
async fn latency(cluster: &Cluster, subject: &Subject) -> Result<f64> {
    let (mut watch, mut stream): (Option<Watch>, Option<Stream>) = (None, None);
    let mut writer: Client = if cluster.kind() == Kind::Etcd {
        stream = Some(etcd_watches(cluster, subject, 1).await?);
        Client::etcd(&[leader(cluster).await?.to_owned()], 0, PATIENCE).await?
    } else {
        let client = kv_client::Client::connect(cluster.addresses().to_vec())?;
        watch = Some(client.watch(subject.clone(), Start::Now).await?);
        Client::ours(cluster.addresses())?
    };
    let (began, value, mut times) =
        (Instant::now(), load::values().slice(..load::VALUE_BYTES), Vec::<f64>::new());
    while began.elapsed() < TURN {
        let number: usize = if matches!(subject, Subject::Key(_)) { 0 } else { times.len() };
        let put = async {
            sleep(Duration::from_millis(2)).await;
            let sent_at = Instant::now();
            writer.put(&format!("w/{number}").into(), &value).await.map(|()| sent_at)
        };
        let event = async {
            if let Some(stream) = &mut stream {
                stream.next::<Empty>().await?;
            } else if let Some(watch) = &mut watch {
                while !matches!(watch.next().await?, Event::Commit(..)) {}
            }
            Ok(Instant::now())
        };
        let (sent_at, told_at): (Instant, Instant) = tokio::try_join!(put, event)?;
        times.push((told_at - sent_at).as_secs_f64() * 1e3);
    }
    Ok(median(&times))
}

/// A watcher at the HTTP port, behind its first mark.
async fn listen(cluster: &Cluster, query: &str) -> Result<TcpStream> {
    let (mut stream, mut seen) =
        (TcpStream::connect(&cluster.frontends()[0]).await?, Vec::<u8>::new());
    stream.write_all(format!("GET /v1/watch?{query} HTTP/1.0\r\n\r\n").as_bytes()).await?;
    while !seen.ends_with(b"}\n\n") {
        ensure!(
            stream.read_buf(&mut seen).await? > 0,
            "a watch is refused: {}",
            seen.escape_ascii()
        );
    }
    Ok(stream)
}

/// The events per second that all watchers of one prefix get, while clients write below it without pause. Each of ours
/// has a connection of its own.
async fn fan_out(cluster: &Cluster) -> Result<f64> {
    let (count, mut tasks): (Count, JoinSet<Result<()>>) = Default::default();
    for at in 0..if cluster.kind() == Kind::Etcd { STREAM_COUNT } else { WATCHER_COUNT } {
        let count: Count = Arc::clone(&count);
        if cluster.kind() == Kind::Etcd {
            let share: usize = (at..WATCHER_COUNT).step_by(STREAM_COUNT).len();
            let mut stream: Stream = etcd_watches(cluster, &Subject::prefix("f/"), share).await?;
            tasks.spawn(async move {
                loop {
                    let response: EncodedEvents = stream.next().await?;
                    count.fetch_add(response.events.len() as u64, Ordering::Relaxed);
                }
            });
        } else {
            let (mut stream, mut bytes) =
                (listen(cluster, "prefix=f/").await?, vec![0_u8; 64 << 10]);
            tasks.spawn(async move {
                // Each change has one list of operations, and each commit one of changes; no value has a bracket.
                let mut brackets: u64 = 0;
                loop {
                    let length: usize = stream.read(&mut bytes).await?;
                    ensure!(length > 0, "a watch has ended");
                    brackets += bytes[..length].iter().filter(|byte| **byte == b'[').count() as u64;
                    count.fetch_add(brackets / 2, Ordering::Relaxed);
                    brackets %= 2;
                }
            });
        }
    }
    for (at, mut writer) in
        cluster.clients(WRITER_COUNT, 4, PATIENCE).await?.into_iter().enumerate()
    {
        let (key, value): (Bytes, Bytes) =
            (format!("f/{at}").into(), vec![b'v'; load::VALUE_BYTES].into());
        tasks.spawn(async move {
            loop {
                writer.put(&key, &value).await?
            }
        });
    }
    rate(&count, tasks).await
}

/// The rate at which a lock goes from one of its contenders to the next.
async fn handovers(cluster: &Cluster) -> Result<f64> {
    let (count, mut tasks): (Count, JoinSet<Result<()>>) = Default::default();
    // The places of the last turn stay until their leases end.
    let name: Bytes = format!("lock-{:?}", Instant::now()).into();
    for _ in 0..CONTENDER_COUNT {
        let (count, name): (Count, Bytes) = (Arc::clone(&count), name.clone());
        if cluster.kind() == Kind::Etcd {
            let etcd: Connection = Connection::open(leader(cluster).await?).await?;
            let grant = LeaseGrantRequest { ttl: 10, id: 0 };
            let lease: LeaseResponse = etcd.call("/etcdserverpb.Lease/LeaseGrant", &grant).await?;
            // A lock request has the same fields.
            let lock = CampaignRequest { name, lease: lease.id, ..Default::default() };
            tasks.spawn(async move {
                loop {
                    let held: LockResponse = etcd.call("/v3lockpb.Lock/Lock", &lock).await?;
                    count.fetch_add(1, Ordering::Relaxed);
                    let unlock = UnlockRequest { key: held.key };
                    etcd.call::<Empty>("/v3lockpb.Lock/Unlock", &unlock).await?;
                }
            });
        } else {
            let lease = kv_client::Client::connect(cluster.addresses().to_vec())?
                .lease(Duration::from_secs(10))
                .await?;
            tasks.spawn(async move {
                loop {
                    let lock = lease.lock(name.clone()).await?;
                    count.fetch_add(1, Ordering::Relaxed);
                    lock.release().await?;
                }
            });
        }
    }
    rate(&count, tasks).await
}

/// The growth of a count per second, while tasks run that must not end.
async fn rate(count: &Count, mut tasks: JoinSet<Result<()>>) -> Result<f64> {
    sleep(TURN / 4).await;
    let (before, began): (u64, Instant) = (count.load(Ordering::Relaxed), Instant::now());
    sleep(TURN).await;
    let rate: f64 = (count.load(Ordering::Relaxed) - before) as f64 / began.elapsed().as_secs_f64();
    tasks.try_join_next().transpose()?.transpose()?;
    drop(tasks);
    // The store may work on for a moment.
    sleep(TURN / 2).await;
    Ok(rate)
}
