//! Queries in SQL over the tables of [`indexes`](super::indexes), each beside the plain calls that do the same.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Result, ensure};
use kv_client::indexes::Index;
use kv_client::sql::{Scalar, Session};
use kv_client::{Client, KeyRange, Value};
use serde::Deserialize;

use super::indexes::{LARGE, SMALL, TURN, key, load, mail, read, row};
use crate::cluster::nodes::Cluster;
use crate::stats::{Shuffler, grouped, median, mix, ratios, with_spread};

/// One row in sixteen, and no index can tell them.
const FILTER: &str = "substr(mail, 2, 1) = 'a'";

/// The median microseconds of a query for one row or ten. `parameter` makes its parameter of a row's number.
async fn ask(
    sql: &mut Session,
    text: &str,
    parameter: Option<fn(u64) -> String>,
    round: u64,
) -> Result<f64> {
    let (began, mut times) = (Instant::now(), Vec::<f64>::new());
    while began.elapsed() < TURN / 2 {
        let (number, asked) = (mix(round << 32 | times.len() as u64) % LARGE.1, Instant::now());
        let parameters: Vec<Scalar> =
            parameter.map(|make| make(number).into()).into_iter().collect();
        ensure!(
            sql.query(text, &parameters).await?.all().await?.len()
                == if parameter.is_some() { 1 } else { 10 }
        );
        times.push(asked.elapsed().as_secs_f64() * 1e6);
    }
    Ok(median(&times))
}

fn passes(document: &[u8]) -> Result<bool> {
    #[derive(Deserialize)]
    struct Row<'a> {
        mail: &'a str,
    }
    Ok(&serde_json::from_slice::<Row<'_>>(document)?.mail[1..2] == "a")
}

/// The rows that pass the filter, by `kv export` into a pipe.
fn export(kv: &Path, cluster: &Cluster) -> Result<i64> {
    #[derive(Deserialize)]
    struct Record {
        value: String,
    }
    let arguments = ["export", "--prefix", "l/", "--endpoints", &cluster.addresses().join(",")];
    let mut child =
        Command::new(kv).args(arguments).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let mut count: i64 = 0;
    for line in BufReader::new(child.stdout.take().expect("it is piped")).lines() {
        count += i64::from(passes(serde_json::from_str::<Record>(&line?)?.value.as_bytes())?);
    }
    ensure!(child.wait()?.success());
    Ok(count)
}

/// The same by a scan of the library.
async fn scan(client: &Client) -> Result<i64> {
    let (snapshot, mut count) = (client.begin_read_only().await?, 0);
    let mut scan = snapshot.scan(KeyRange::prefix("l/"));
    while let Some(page) = scan.next_page().await? {
        for Value::String(document) in page.iter().map(|row| &row.found.value) {
            count += i64::from(passes(document)?);
        }
    }
    Ok(count)
}

async fn counted(sql: &mut Session, text: &str) -> Result<i64> {
    Ok(sql.query(text, &[]).await?.typed::<i64>().await?[0])
}

fn sqlite(file: &Path, commands: &[&str]) -> Result<String> {
    let output = Command::new("sqlite3").arg(file).args(commands).output()?;
    ensure!(output.status.success(), "sqlite3: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// The microseconds in which the rows that pass the filter are counted.
async fn timed(expected: i64, count: impl Future<Output = Result<i64>>) -> Result<f64> {
    let began: Instant = Instant::now();
    ensure!(count.await? == expected);
    Ok(began.elapsed().as_secs_f64() * 1e6)
}

pub(super) async fn measure(
    cluster: &Cluster,
    client: &Client,
    (kv, dir): (&Path, &Path),
    rounds: usize,
) -> Result<()> {
    let mut sql: Session = client.sql();
    for table @ (name, _) in [LARGE, SMALL] {
        load(client, table).await?;
        sql.query(
            &format!("CREATE TABLE {name} (mail TEXT, note TEXT) ON JSON PREFIX '{name}/'"),
            &[],
        )
        .await?;
        sql.query(&format!("CREATE INDEX {name} ON {name} (mail)"), &[]).await?;
    }
    let files = tempfile::tempdir_in(dir)?;
    let (rows, file) = (files.path().join("rows"), files.path().join("sqlite"));
    fs::write(
        &rows,
        (0..LARGE.1)
            .map(|number| format!("{}|{}\n", key(LARGE, number), row(number)))
            .collect::<String>(),
    )?;
    let table: &str = "CREATE TABLE rows (key TEXT PRIMARY KEY, document TEXT);
        CREATE VIEW l AS SELECT document ->> 'mail' AS mail FROM rows";
    sqlite(&file, &[table, &format!(".import '{}' rows", rows.display())])?;
    let count: String = format!("SELECT count(*) FROM l WHERE {FILTER}");
    let expected: i64 = (0..LARGE.1).filter(|number| &mail(*number)[1..2] == "a").count() as i64;
    let (index, other): (Index, Client) =
        (client.index("l").await?, Client::connect(cluster.addresses().to_vec())?);
    let (mut figures, mut shuffler, mut gets): ([Vec<f64>; 11], Shuffler, Vec<f64>) =
        Default::default();
    for round in 0..rounds as u64 {
        let mut turns: [usize; 11] = std::array::from_fn(|turn| turn);
        shuffler.shuffle(&mut turns);
        for turn in turns {
            figures[turn].push(match turn {
                0 => read(client, [(LARGE, None)], round).await?[0],
                1 => {
                    ask(
                        &mut sql,
                        "SELECT * FROM l WHERE key = ?",
                        Some(|it| key(LARGE, it)),
                        round + 100,
                    )
                    .await?
                }
                2 => read(client, [(LARGE, Some(&index))], round).await?[0],
                3 => {
                    ask(&mut sql, "SELECT * FROM l WHERE mail = ?", Some(mail), round + 200).await?
                }
                4 => ask(&mut sql, "SELECT * FROM s ORDER BY mail LIMIT 10", None, round).await?,
                5 => ask(&mut sql, "SELECT * FROM l ORDER BY mail LIMIT 10", None, round).await?,
                6 => timed(expected, counted(&mut sql, &count)).await?,
                7 => timed(expected, async { export(kv, cluster) }).await?,
                10 => timed(expected, scan(client)).await?,
                8 => {
                    timed(expected, async { Ok(sqlite(&file, &[&count])?.trim().parse()?) }).await?
                }
                _ => tokio::select! {
                    time = timed(expected, counted(&mut sql, &count)) => time?,
                    error = get_for_ever(&other, &mut gets) => return error,
                },
            });
        }
    }
    println!("| measured | median, µs | ratio |\n|---|---:|---:|");
    for (turn, name, base) in [
        (0, "get", 0),
        (1, "query by key; times a get", 0),
        (2, "`index find`", 2),
        (3, "query by index; times `index find`", 2),
        (4, "`ORDER BY indexed LIMIT 10` among 100,000", 4),
        (5, "among 1,000,000; times the one before", 4),
        (6, "`count(*)` with a filter", 6),
        (7, "`kv export` and a filter; times the count", 6),
        (10, "a scan of the library and a filter; times the count", 6),
        (8, "the count in sqlite3; times ours", 6),
        (9, "the count beside a client that gets; times the count", 6),
    ] {
        let ratio: String = with_spread(&ratios(&figures[turn], &figures[base]), 2);
        println!("| {name} | {} | {ratio} |", grouped(median(&figures[turn]), 0));
    }
    gets.sort_by(f64::total_cmp);
    println!(
        "\nThe {} gets of that client have a p99 of {:.1} ms.",
        gets.len(),
        gets[gets.len() * 99 / 100]
    );
    Ok(())
}

/// Adds the milliseconds of one get after the other.
async fn get_for_ever(client: &Client, times: &mut Vec<f64>) -> Result<()> {
    loop {
        let asked: Instant = Instant::now();
        ensure!(client.get(key(LARGE, mix(times.len() as u64))).await?.is_some());
        times.push(asked.elapsed().as_secs_f64() * 1e3);
        // Gets that waited for each other would mostly measure the pauses between two pages.
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
}
