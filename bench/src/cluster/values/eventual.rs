//! Puts and gets in an eventual keyspace, in a strict one, and in Redis with asynchronous replication.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kv_client::{Client, Setting};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::for_all;
use crate::cluster::process::{self, Process};
use crate::cluster::resp::Resp;
use crate::stats::{grouped, median, mix, with_spread};

const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 256;
const ROUND: Duration = Duration::from_millis(1_500);

/// Runs a command whose words stand between spaces.
async fn ask(redis: &mut Resp, line: &str) -> Result<Option<usize>> {
    redis.ask(&line.split(' ').map(str::as_bytes).collect::<Vec<&[u8]>>()).await
}

/// A filled primary with two replicas, all of which sync their logs by this rule.
async fn start_redis(dir: &Path, sync: &str) -> Result<(String, Vec<Process>)> {
    let (addresses, mut processes) = (process::addresses(3)?, Vec::new());
    let port = |at: usize| addresses[at].rsplit(':').next().unwrap_or_default();
    for at in 0..3 {
        let (mut command, dir) = (Command::new("redis-server"), dir.join(port(at)));
        std::fs::create_dir(&dir)?;
        command.args([
            "--bind",
            "127.0.0.1",
            "--port",
            port(at),
            "--save",
            "",
            "--appendonly",
            "yes",
        ]);
        command
            .args(["--appendfsync", sync, "--auto-aof-rewrite-percentage", "0", "--dir"])
            .arg(&dir);
        command
            .args((at > 0).then_some(["--replicaof", "127.0.0.1", port(0)]).into_iter().flatten());
        processes.push(Process::start(command, &dir.join("log"))?);
    }
    sleep(Duration::from_secs(1)).await;
    let mut stream = Resp::new(&addresses[0]);
    let pairs: String = (0..KEYS).map(|key| format!(" {key:016} {key:0VALUE_BYTES$}")).collect();
    ask(&mut stream, &format!("MSET{pairs}")).await?;
    ensure!(ask(&mut stream, "WAIT 2 30000").await? == Some(2), "a replica is missing");
    Ok((addresses[0].clone(), processes))
}

/// The rate of one round, and its median and 99th percentile in milliseconds.
async fn round(
    (client, redis): &(Client, Option<String>),
    is_put: bool,
    clients: u64,
) -> Result<[f64; 3]> {
    let (began, mut tasks) = (Instant::now(), JoinSet::<Result<Vec<Duration>>>::new());
    for number in 0..clients {
        let (client, mut times) = (client.clone(), Vec::new());
        let mut stream = redis.as_deref().map(Resp::new);
        tasks.spawn(async move {
            while began.elapsed() < ROUND {
                let (key, asked) = (
                    format!("{:016}", mix(number << 32 | times.len() as u64) % KEYS),
                    Instant::now(),
                );
                match (&mut stream, is_put.then(|| "v".repeat(VALUE_BYTES))) {
                    (Some(stream), Some(value)) => {
                        ask(stream, &format!("SET {key} {value}")).await?;
                    }
                    (Some(stream), None) => {
                        ensure!(ask(stream, &format!("GET {key}")).await?.is_some())
                    }
                    (None, Some(value)) => _ = client.put(key, value).await?,
                    (None, None) => ensure!(client.get(key).await?.is_some(), "a key is missing"),
                }
                times.push(asked.elapsed());
            }
            Ok(times)
        });
    }
    let mut times: Vec<Duration> =
        tasks.join_all().await.into_iter().collect::<Result<Vec<_>>>()?.concat();
    let rate = times.len() as f64 / began.elapsed().as_secs_f64();
    times.sort();
    let [middle, tail] =
        [50, 99].map(|percent| times[times.len() * percent / 100].as_secs_f64() * 1e3);
    Ok([rate, middle, tail])
}

pub(super) async fn measure(strict: &Client, dir: &Path, rounds: usize) -> Result<()> {
    let dir = tempfile::tempdir_in(dir)?;
    let (synced, loose) =
        (start_redis(dir.path(), "always").await?, start_redis(dir.path(), "everysec").await?);
    strict.create_keyspace("eventual", &[Setting::Replicas(Some(3))]).await?;
    let eventual = strict.keyspace("eventual").await?;
    for client in [strict.clone(), eventual.clone()] {
        for_all(KEYS, 64, move |key| {
            let client = client.clone();
            async move { Ok(client.put(format!("{key:016}"), vec![0; VALUE_BYTES]).await.map(drop)?) }
        })
        .await?;
    }
    let stores: [(&str, (Client, Option<String>)); 5] = [
        ("strict", (strict.clone(), None)),
        ("eventual, quorum 1", (eventual.clone(), None)),
        ("eventual, quorum 2", (eventual.with_quorum(2), None)),
        ("Redis, each write synced", (strict.clone(), Some(synced.0.clone()))),
        ("Redis, synced once a second", (strict.clone(), Some(loose.0.clone()))),
    ];
    println!(
        "| operation | clients | store | per second | times the strict kind | median, ms | p99, ms |"
    );
    println!("|---|---:|---|---:|---:|---:|---:|");
    for (name, clients) in [("put", 1), ("put", 64), ("get", 1), ("get", 64)] {
        let mut results: [Vec<[f64; 3]>; 5] = Default::default();
        for at in (0..rounds).flat_map(|_| 0..stores.len()) {
            results[at].push(round(&stores[at].1, name == "put", clients).await?);
        }
        for ((store, _), own) in stores.iter().zip(&results) {
            let ratios: Vec<f64> =
                own.iter().zip(&results[0]).map(|(own, strict)| own[0] / strict[0]).collect();
            let [rate, middle, tail] =
                [0, 1, 2].map(|at| median(&own.iter().map(|it| it[at]).collect::<Vec<f64>>()));
            let (rate, ratio) = (grouped(rate, 0), with_spread(&ratios, 2));
            println!(
                "| {name} | {clients} | {store} | {rate} | {ratio} | {middle:.2} | {tail:.2} |"
            );
        }
    }
    Ok(())
}
