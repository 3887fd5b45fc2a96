//! Updates of one key beside one `redis-server` with `appendfsync always`, in interleaved rounds.
//!
//! Elements have 16 bytes. `ZADD` and `HSET` change random members that exist. Every 50th push is
//! followed by a trim, so that both lists keep their lengths.

use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kv_client::Client;
use kv_client::values::Only;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::cluster::process::{self, Process};
use crate::stats::{grouped, median, mix, ratios, with_spread};

/// A command, and the size of its collection.
type Case = (&'static str, u64);

const CASES: [Case; 7] = [
    ("LPUSH", 100),
    ("LPUSH", 10_000_000),
    ("ZADD", 100),
    ("ZADD", 1_000_000),
    ("HSET", 100),
    ("HSET", 1_000_000),
    ("INCR", 1),
];
const CLIENTS: [u64; 2] = [1, 64];
const ROUND: Duration = Duration::from_secs(2);

enum Store {
    Ours(Client),
    Redis(BufReader<TcpStream>),
}

impl Store {
    async fn connect(client: &Client, redis: Option<&str>) -> Result<Self> {
        let Some(address) = redis else { return Ok(Self::Ours(client.clone())) };
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self::Redis(BufReader::new(stream)))
    }

    /// Runs a command for some elements, whose scores or values are `shift` above their numbers.
    async fn run(&mut self, (name, size): Case, numbers: Range<u64>, shift: u64) -> Result<()> {
        // The tag keeps all keys on one shard, so that all have the same leader.
        let key = format!("{{bench}}{}{size}", &name[..1]);
        let text = |number: u64| format!("{number:016}");
        let client = match self {
            Self::Ours(client) => client,
            Self::Redis(stream) => {
                let args = numbers.flat_map(|it| match name {
                    "LPUSH" => vec![text(it)],
                    "LTRIM" => vec!["0".to_owned(), (size - 1).to_string()],
                    "ZADD" => vec![(it + shift).to_string(), text(it)],
                    "HSET" => vec![text(it), text(it + shift)],
                    _ => vec![],
                });
                return ask(stream, [name.to_owned(), key].into_iter().chain(args).collect()).await;
            }
        };
        match name {
            "LPUSH" => _ = client.list(key).push_front(numbers.map(text)).await?,
            "LTRIM" => client.list(key).trim(0, size as i64 - 1).await?,
            "ZADD" => {
                _ = client
                    .sorted_set(key)
                    .add(numbers.map(|it| (text(it), (it + shift) as f64)))
                    .await?
            }
            "HSET" => {
                _ = client
                    .hash(key)
                    .set_many(numbers.map(|it| (text(it), text(it + shift))), Only::Always)
                    .await?
            }
            _ => _ = client.counter(key).add(1).await?,
        }
        Ok(())
    }
}

async fn ask(stream: &mut BufReader<TcpStream>, words: Vec<String>) -> Result<()> {
    let parts: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    stream.write_all(format!("*{}\r\n{parts}", words.len()).as_bytes()).await?;
    let mut line = String::new();
    stream.read_line(&mut line).await?;
    ensure!(line.starts_with([':', '+']), "Redis says {line}");
    Ok(())
}

/// Updates per second of so many clients.
async fn rate(
    client: &Client,
    redis: Option<&str>,
    case: Case,
    (clients, round): (u64, u64),
) -> Result<f64> {
    let (began, mut tasks) = (Instant::now(), JoinSet::<Result<u64>>::new());
    for number in 0..clients {
        let mut store = Store::connect(client, redis).await?;
        tasks.spawn(async move {
            let mut count: u64 = 0;
            while began.elapsed() < ROUND {
                count += 1;
                let random = mix(round << 56 | clients << 48 | number << 32 | count);
                store.run(case, random % case.1..random % case.1 + 1, mix(random) % case.1).await?;
                if case.0 == "LPUSH" && (count + number).is_multiple_of(50) {
                    store.run(("LTRIM", case.1), 0..1, 0).await?;
                }
            }
            Ok(count)
        });
    }
    let count: u64 = tasks.join_all().await.into_iter().sum::<Result<u64>>()?;
    Ok(count as f64 / began.elapsed().as_secs_f64())
}

pub(super) async fn measure(client: &Client, dir: &Path, rounds: usize) -> Result<()> {
    let (dir, address) = (tempfile::tempdir_in(dir)?, process::addresses(1)?.remove(0));
    let mut command = Command::new("redis-server");
    command.args(["--bind", "127.0.0.1", "--port", address.rsplit(':').next().unwrap_or_default()]);
    command.args(["--save", "", "--appendonly", "yes", "--appendfsync", "always"]);
    command.args(["--auto-aof-rewrite-percentage", "0", "--dir"]).arg(dir.path());
    let _redis = Process::start(command, &dir.path().join("log"))?;
    let stores = [None, Some(address.as_str())];
    for redis in stores {
        let mut store = Store::connect(client, redis).await?;
        for case in CASES {
            for first in (0..case.1).step_by(10_000) {
                store.run(case, first..case.1.min(first + 10_000), 0).await?;
            }
        }
    }
    println!(
        "| clients | command | elements | ours, per second | Redis | ours / Redis | cost, times the small one |"
    );
    println!("|---:|---|---:|---:|---:|---:|---:|");
    for clients in CLIENTS {
        let mut rates: [[Vec<f64>; 2]; CASES.len()] = Default::default();
        for round in 0..rounds as u64 {
            for (case, rates) in CASES.into_iter().zip(&mut rates) {
                for (redis, rates) in stores.into_iter().zip(rates) {
                    rates.push(rate(client, redis, case, (clients, round)).await?);
                }
            }
        }
        for (at, ((name, size), [ours, redis])) in CASES.iter().zip(&rates).enumerate() {
            let growth = if at % 2 == 1 {
                with_spread(&ratios(&rates[at - 1][0], ours), 2)
            } else {
                String::new()
            };
            let ratio = median(&ratios(ours, redis));
            let [size, ours, redis] =
                [*size as f64, median(ours), median(redis)].map(|it| grouped(it, 0));
            println!(
                "| {clients} | `{name}` | {size} | {ours} | {redis} | {ratio:.2} | {growth} |"
            );
        }
    }
    Ok(())
}
