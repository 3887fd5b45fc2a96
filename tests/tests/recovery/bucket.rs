//! Backups in a real S3 server.

use std::io::{self, Read as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use kv_client::WriteBatch;
use kv_client::blocking::Client;
use kv_client::values::Plan;
use kv_tests::cluster::Cluster;
use kv_tests::run::Run;
use kv_tests::s3::{S3, SECRET};
use kv_tests::wait;
use kv_types::rng::Rng;

use super::{await_restore_point, await_status, export, script};

const URL: &str = "s3://backups/kv";
const ACCOUNTS: u64 = 20;

/// Lets a run of `kv` use the server.
fn with_s3(s3: &S3, run: Run) -> Run {
    Run::new(s3.configure(run.line("--timeout 60").into_command()))
}

fn transfer_until(client: &Client, is_over: &AtomicBool) {
    let mut rng: Rng = Rng::fork(1, "transfers");
    while !is_over.load(Ordering::Relaxed) {
        let (mut batch, amount): (WriteBatch, i64) =
            (WriteBatch::new(), 1 + rng.below(99).cast_signed());
        for step in [amount, -amount] {
            batch.update(Plan.counter(format!("account{}", rng.below(ACCOUNTS))).add(step));
        }
        _ = client.write_batch(batch);
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
#[ignore = "needs .ci/servers and curl"]
fn a_destroyed_cluster_is_restored_with_four_times_the_shards() {
    static IS_OVER: AtomicBool = AtomicBool::new(false);
    let s3 = S3::start();
    let schedule =
        ["--backup-to", URL, "--backup-continuous", "--backup-every=8s", "--backup-keep=1"];
    let mut source = Cluster::builder(3).options(&schedule).options(&["--shards=2"]).prepare();
    (0..3).for_each(|at| source.start_with(at, s3.configure(source.command(at))));
    source.wait_until_ready();
    let client: Client = source.client().with_deadline(Duration::from_secs(2));
    let transfers = thread::spawn(move || transfer_until(&client, &IS_OVER));
    let runner: usize = wait::until("a node has taken a backup", || {
        (0..3).find(|at| source.node(*at).log().contains("backed up"))
    });
    let log: String = source.node(runner).log();
    let first: &str = log.split_once(&format!("{URL}/")).unwrap().1.split_once(".kvb").unwrap().0;
    source.kill(runner);
    script(
        &source,
        "user add ann --no-password\nsql 'CREATE TABLE t (id TEXT PRIMARY KEY, n INTEGER)'\n",
    );
    script(
        &source,
        "sql \"INSERT INTO t VALUES ('a', 41)\"\nhash set u/1 mail a\nindex create by-mail --prefix u/ \
         --field mail:text --unique\n",
    );
    wait::until("another node has pruned the first backup", || {
        s3.request("GET", "backups").filter(|it| !it.contains(first))
    });
    await_restore_point(&source);
    for at in (0..3).filter(|at| *at != runner) {
        assert!(!source.node(at).log().contains(SECRET));
    }
    drop(source);
    IS_OVER.store(true, Ordering::Relaxed);
    transfers.join().unwrap();

    // The replacement has the old settings, and must leave the backups alone.
    let mut target = Cluster::builder(1).options(&schedule).options(&["--shards=8"]).prepare();
    target.start_with(0, s3.configure(target.command(0)));
    target.wait_until_ready();
    await_status(&target, "it notices foreign backups", |it| {
        it["backups"]["error"].to_string().contains("another cluster")
    });
    with_s3(&s3, target.kv("backup verify").arg(URL)).succeeds();
    with_s3(&s3, target.kv("restore").arg(URL)).succeeds();
    let balances: Vec<i64> = (0..ACCOUNTS)
        .map(|it| target.client().counter(format!("account{it}")).add(0).unwrap())
        .collect();
    assert!(
        balances.iter().sum::<i64>() == 0 && balances.iter().any(|it| *it != 0),
        "{balances:?}"
    );
    target.kv("user list").succeeds().says("ann");
    target.kv("sql").arg("SELECT n + 1 FROM t").succeeds().says("42");
    target.kv("index find by-mail a").succeeds().says("u/1");
}

/// A port that leads to the server until one connection has sent `bytes`, and is closed from then on.
fn failing_after(bytes: u64, server: u16) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port: u16 = listener.local_addr().unwrap().port();
    static IS_DOWN: AtomicBool = AtomicBool::new(false);
    let forward = move |client: TcpStream| {
        let server = TcpStream::connect(("127.0.0.1", server)).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| io::copy(&mut &server, &mut &client));
            let sent = io::copy(&mut (&client).take(bytes), &mut &server);
            IS_DOWN.fetch_or(sent.is_ok_and(|sent| sent == bytes), Ordering::Relaxed);
            [&client, &server].into_iter().for_each(|stream| _ = stream.shutdown(Shutdown::Both));
        });
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten().take_while(|_| !IS_DOWN.load(Ordering::Relaxed))
        {
            thread::spawn(move || forward(client));
        }
    });
    port
}

#[test]
#[ignore = "needs .ci/servers and curl"]
fn failures_are_explained_and_leave_no_backup() {
    let s3 = S3::start();
    let wrong: String = format!("{SECRET}-wrong");
    let mut cluster = Cluster::builder(1).options(&["--backup-to", URL]).prepare();
    let mut node = s3.configure(cluster.command(0));
    node.env("AWS_SECRET_ACCESS_KEY", &wrong);
    cluster.start_with(0, node);
    cluster.wait_until_ready();
    // Too much for one part, even when it is compressed.
    let mut rng: Rng = Rng::fork(1, "values");
    for key in 0..17 {
        let value: Vec<u8> = (0..1 << 17).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        cluster.client().put(key.to_string(), value).unwrap();
    }
    await_status(&cluster, "the schedule fails", |it| {
        it["backups"]["error"].to_string().contains("access was denied")
    });
    let log: String = cluster.node(0).log();
    assert!(log.contains("access was denied") && !log.contains(SECRET), "{log}");
    let remote = |words: &str| with_s3(&s3, cluster.kv(words));
    let outage: String = format!("http://127.0.0.1:{}", failing_after(4 << 20, s3.port));
    for (url, setting, expected) in [
        (URL, Some(("AWS_SECRET_ACCESS_KEY", &wrong[..])), "access was denied"),
        (URL, Some(("AWS_SECRET_ACCESS_KEY", "")), "credentials are missing"),
        (URL, Some(("AWS_ACCESS_KEY_ID", "id\n")), "line break"),
        (URL, Some(("AWS_ENDPOINT_URL", &outage)), "cannot be written"),
        ("s3://missing/kv", None, "bucket does not exist"),
        (&format!("s3://id:{SECRET}@backups/kv"), None, "must have the form"),
    ] {
        let mut backup = remote(&format!("backup {url}")).env("KV_S3_RETRY_SECONDS", "1");
        if let Some((name, value)) = setting {
            backup = backup.env(name, value);
        }
        let text = backup.exits(2).says(expected).all();
        assert!(!text.contains(SECRET), "{text}");
    }
    remote(&format!("backup verify {URL}")).exits(1).says("no .kvb files");

    remote(&format!("backup {URL}")).succeeds();
    cluster.kv("delete 3").succeeds();
    remote(&format!("backup {URL}")).succeeds().says("incremental");
    remote(&format!("restore {URL} --only default --into copy")).succeeds();
    assert!(export(&cluster, "--keyspace copy") == export(&cluster, ""));
}
