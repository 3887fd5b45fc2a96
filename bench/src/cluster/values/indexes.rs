//! Indexes over JSON strings: their build, and their price for writes and lookups.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kv_client::indexes::{ColumnType, Definition, Index, Lookup};
use kv_client::{Client, WriteBatch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::for_all;
use crate::cluster::nodes::Cluster;
use crate::stats::{Shuffler, grouped, median, mix, ratios, with_spread};

const WRITER_COUNT: usize = 64;
const BATCH_ROWS: u64 = 1_000;
pub(super) const TURN: Duration = Duration::from_secs(2);

/// A prefix with the number of its keys.
pub(super) type Table = (&'static str, u64);
const BARE: Table = ("b", 1_000_000);
pub(super) const LARGE: Table = ("l", 1_000_000);
pub(super) const SMALL: Table = ("s", 100_000);
const UNIQUE: Table = ("u", 100_000);

pub(super) fn key((prefix, count): Table, number: u64) -> String {
    format!("{prefix}/{:014}", number % count)
}

pub(super) fn mail(number: u64) -> String {
    format!("{:016x}@example.org", mix(number))
}

/// A row of 200 bytes.
pub(super) fn row(number: u64) -> String {
    format!(r#"{{"mail":"{}","note":"{:x<151}"}}"#, mail(number), "")
}

pub(super) async fn load(client: &Client, table: Table) -> Result<()> {
    let client: Client = client.clone();
    for_all(table.1 / BATCH_ROWS, 4, move |batch| {
        let (client, mut writes) = (client.clone(), WriteBatch::new());
        (batch * BATCH_ROWS..(batch + 1) * BATCH_ROWS)
            .for_each(|number| _ = writes.put(key(table, number), row(number)));
        async move { Ok(client.write_batch(writes).await.map(drop)?) }
    })
    .await
}

/// Puts a new value into random keys of a table until `end`. Returns the puts per second.
async fn write<T>(client: &Client, table: Table, end: impl Future<Output = T>) -> Result<(f64, T)> {
    static NEXT: AtomicU64 = AtomicU64::new(1 << 32);
    let (is_over, mut tasks) = (Arc::new(AtomicBool::new(false)), JoinSet::<Result<()>>::new());
    let (first, began) = (NEXT.load(Relaxed), Instant::now());
    for _ in 0..WRITER_COUNT {
        let (client, is_over) = (client.clone(), Arc::clone(&is_over));
        tasks.spawn(async move {
            while !is_over.load(Relaxed) {
                let number: u64 = NEXT.fetch_add(1, Relaxed);
                // The even keys keep their values for the lookups.
                client.put(key(table, mix(number) | 1), row(number)).await?;
            }
            Ok(())
        });
    }
    let result: T = end.await;
    is_over.store(true, Relaxed);
    tasks.join_all().await.into_iter().collect::<Result<()>>()?;
    Ok(((NEXT.load(Relaxed) - first) as f64 / began.elapsed().as_secs_f64(), result))
}

/// The median microseconds in which one client gets a row of each table, or finds it in an index. The tables take
/// turns call by call, because the machine's pace changes by more than they differ.
pub(super) async fn read<const N: usize>(
    client: &Client,
    tables: [(Table, Option<&Index>); N],
    round: u64,
) -> Result<[f64; N]> {
    let (began, mut times): (Instant, [Vec<f64>; N]) = (Instant::now(), [const { Vec::new() }; N]);
    while began.elapsed() < TURN / 2 {
        for ((table, index), times) in tables.into_iter().zip(&mut times) {
            let number: u64 = mix(round << 32 | times.len() as u64) % table.1 & !1;
            let asked = Instant::now();
            match index {
                Some(index) => ensure!(
                    client.find(index, &Lookup::equal(mail(number))).await?.keys
                        == [key(table, number)]
                ),
                None => ensure!(client.get(key(table, number)).await?.is_some()),
            }
            times.push(asked.elapsed().as_secs_f64() * 1e6);
        }
    }
    Ok(times.map(|times| median(&times)))
}

pub(super) async fn measure(cluster: &Cluster, client: &Client, rounds: usize) -> Result<()> {
    for table in [BARE, LARGE, SMALL, UNIQUE] {
        load(client, table).await?;
    }
    let define = |(prefix, _): Table| {
        Definition::json(prefix, format!("{prefix}/")).column("$.mail", ColumnType::Text)
    };
    let small: Index = client.create_index(&define(SMALL), |_| {}).await?;
    client.create_index(&define(UNIQUE).unique(), |_| {}).await?;
    let (before, ()) = write(client, BARE, sleep(3 * TURN)).await?;
    let (began, definition) = (Instant::now(), define(LARGE));
    let (during, large) = write(client, BARE, client.create_index(&definition, |_| {})).await?;
    let (large, pace): (Index, f64) = (large?, LARGE.1 as f64 / began.elapsed().as_secs_f64());
    let (after, ()) = write(client, BARE, sleep(3 * TURN)).await?;
    println!(
        "The build takes {} rows per second; clients keep {:.2} of their puts ({} before, {} meanwhile, {} after). A \
            node has at most {} MiB.\n",
        grouped(pace, 0),
        2.0 * during / (before + after),
        grouped(before, 0),
        grouped(during, 0),
        grouped(after, 0),
        cluster.memory_mib("VmHWM:")?
    );
    let (mut figures, mut shuffler): ([Vec<f64>; 8], Shuffler) = Default::default();
    for round in 0..rounds as u64 {
        let mut turns: [usize; 6] = [0, 1, 2, 3, 4, 5];
        shuffler.shuffle(&mut turns);
        for turn in turns {
            let (first, measured): (usize, Vec<f64>) = match turn {
                // Both plain indexes are written to, so that they differ only in their size.
                0..4 => (
                    turn,
                    vec![write(client, [BARE, LARGE, SMALL, UNIQUE][turn], sleep(TURN)).await?.0],
                ),
                4 => (4, read(client, [(SMALL, None), (LARGE, None)], round).await?.into()),
                _ => (
                    6,
                    read(client, [(SMALL, Some(&small)), (LARGE, Some(&large))], round)
                        .await?
                        .into(),
                ),
            };
            figures[first..].iter_mut().zip(measured).for_each(|(all, one)| all.push(one));
        }
    }
    println!("| measured | median | ratio |\n|---|---:|---:|");
    for (turn, name, base) in [
        (0, "puts per second, no index", 0),
        (1, "with a plain index; times those without", 0),
        (2, "the same among 100,000", 0),
        (3, "with a unique index; times those without", 0),
        (5, "get among 1,000,000, µs; times one among 100,000", 4),
        (7, "lookup among 1,000,000, µs; times one among 100,000", 6),
        (7, "the same; times a get", 5),
    ] {
        let ratio: String = with_spread(&ratios(&figures[turn], &figures[base]), 2);
        println!("| {name} | {} | {ratio} |", grouped(median(&figures[turn]), 0));
    }
    Ok(())
}
