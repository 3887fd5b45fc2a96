//! Backups of real clusters, and what comes back from them.

use std::process::Stdio;
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;
use std::{fs, thread};

use kv_client::blocking::Client;
use kv_client::{ClientError, Value, WriteBatch};
use kv_tests::cluster::Cluster;
use kv_tests::{scaled, wait};

const ACCOUNTS: u64 = 200;
/// Other keys between two accounts, so that the accounts are read in several pages.
const GAP: u64 = 200;

fn account(number: u64) -> String {
    format!("{:06}", number % ACCOUNTS * GAP)
}

fn balance(found: Option<kv_client::Found>) -> u64 {
    let parse = |Value::String(text)| String::from_utf8_lossy(&text).parse().unwrap();
    found.map_or(0, |found| parse(found.value))
}

/// Moves money. An empty account is deleted, so one that comes back changes the sum.
fn transfer(client: &Client, turn: u64) -> Result<(), ClientError> {
    let (from, to, mut txn) =
        (account(turn * 7), account(turn * 7 + 1 + turn % 197), client.begin()?);
    let (had, other) =
        (balance(txn.get_for_update(from.clone())?), balance(txn.get_for_update(to.clone())?));
    let amount = had.min(turn % 150);
    match had - amount {
        0 => txn.delete(from)?,
        left => txn.put(from, left.to_string())?,
    }
    txn.put(to, (other + amount).to_string())?;
    txn.commit().map(drop)
}

#[test]
#[ignore = "slow"]
fn the_sum_of_accounts_holds_in_backups_during_which_a_node_dies() {
    let mut cluster = Cluster::builder(3).options(&["--retention", "1"]).start();
    let target = Cluster::start(1);
    let (client, dir) = (cluster.client(), cluster.path("backups"));
    for first in (0..ACCOUNTS * GAP).step_by(4_000) {
        let mut batch = WriteBatch::new();
        (first..first + 4_000).for_each(|number| _ = batch.put(format!("{number:06}"), "100"));
        client.write_batch(batch).unwrap();
    }
    let _tellers = [0, 1_000_003, 2_000_077].map(|first: u64| {
        let ((kept, dropped), client) = (mpsc::channel::<()>(), client.clone());
        let goes_on = move |_: &u64| dropped.try_recv() == Err(TryRecvError::Empty);
        thread::spawn(move || {
            (first..).take_while(goes_on).for_each(|turn| _ = transfer(&client, turn))
        });
        kept
    });
    let is_writing = || {
        fs::read_dir(&dir)
            .into_iter()
            .flatten()
            .flatten()
            .any(|it| it.path().extension().unwrap() == "partial")
    };
    let mut last: Vec<u64> = Vec::new();
    for round in 0..scaled(2, 20) {
        cluster.wait_until_ready();
        let mut command = cluster.kv("--timeout 30 backup").arg(&dir).into_command();
        let backup = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        wait::until("a backup that is under way", || is_writing().then_some(()));
        // The backup stands still while the node dies, in every other round for twice the retention.
        let process = rustix::process::Pid::from_child(&backup);
        rustix::process::kill_process(process, rustix::process::Signal::STOP).unwrap();
        let was_writing = is_writing();
        cluster.kill(round % 3);
        thread::sleep(Duration::from_secs(2 * (round as u64 % 2)));
        rustix::process::kill_process(process, rustix::process::Signal::CONT).unwrap();
        let output = backup.wait_with_output().unwrap();
        assert!(was_writing && output.status.success() && output.stderr.is_empty(), "{output:?}");
        cluster.restart(round % 3);
        target.kv(&format!("restore {} --into round-{round}", dir.display())).succeeds();
        let restored = target.client().keyspace(&format!("round-{round}")).unwrap();
        let balances: Vec<u64> =
            (0..ACCOUNTS).map(|it| balance(restored.get(account(it)).unwrap())).collect();
        assert_eq!(balances.iter().sum::<u64>(), 100 * ACCOUNTS, "round {round}");
        assert_ne!(std::mem::replace(&mut last, balances), last, "money moves");
    }
    let unheld = client.begin_read_only().unwrap();
    wait::until("the end of all holds", || {
        unheld.get(account(0)).err().filter(ClientError::is_snapshot_too_old)
    });
}

#[test]
fn each_backup_of_a_chain_restores_its_own_moment_with_all_types_and_keyspaces() {
    let (source, target) = (Cluster::start(1), Cluster::start(3));
    let dir = source.path("backups").display().to_string();
    let run =
        |lines: &str| source.kv("--stop-on-error").input(lines.replace("; ", "\n")).succeeds();
    let export = |cluster: &Cluster, name: &str| {
        cluster.kv(&format!("--keyspace {name} export -")).succeeds().all()
    };
    let large = source.client().hash("large");
    (0..300).for_each(|number| _ = large.set(format!("{number:030}"), "old").unwrap());
    run(
        "put gone 1; put stays 1 --ttl 1d; list push-back jobs a b; sorted-set add ranks ann 1.5; \
         keyspace create dropped; keyspace create carts; use dropped; put a 1; use carts; put forever 1; \
         keyspace alter carts --default-ttl 1d; put passing 1",
    );
    let (first, before) =
        (source.kv(&format!("backup {dir}")).succeeds().all(), export(&source, "default"));
    let first = first.split(": ").next().unwrap();
    large.set(format!("{:030}", 150), "new").unwrap();
    run("delete gone; list pop-front jobs; keyspace drop dropped");
    source.kv(&format!("backup {dir}")).succeeds().says("6 keys (2 changed, 2 deleted)");

    target.kv(&format!("backup {dir}")).exits(2).says("another cluster");
    for resume in ["", " --resume"] {
        assert!(
            target
                .kv(&format!("restore {dir}{resume}"))
                .succeeds()
                .stdout
                .ends_with("into default, carts\n")
        );
        for name in ["default", "carts"] {
            assert_eq!(export(&target, name), export(&source, name));
        }
    }
    let settings =
        |it: &Cluster| it.client().keyspaces().unwrap().catalog.named("carts").unwrap().settings();
    assert_eq!(settings(&target), settings(&source));
    target.kv(&format!("restore {dir}")).exits(2).says("is not empty");
    source.kv(&format!("restore {first} --only default --into earlier")).succeeds();
    assert_eq!(export(&source, "earlier"), before);

    source.kv(&format!("backup verify {dir}")).succeeds();
    let whole = fs::read(first).unwrap();
    fs::write(first, &whole[..whole.len() - 1]).unwrap();
    assert_eq!(
        source
            .kv(&format!("backup verify {dir}"))
            .exits(1)
            .all()
            .matches("file is truncated")
            .count(),
        2
    );
    source.kv(&format!("restore {dir} --only carts --into other")).exits(2);
    assert!(source.client().keyspace("other").is_err(), "nothing was changed");
    source.kv(&format!("backup {dir}")).exits(2);
    source.kv(&format!("backup {dir} --full")).succeeds();
}

#[test]
fn summaries_omit_internal_keyspaces() {
    let (cluster, other) = (Cluster::start(1), Cluster::start(1));
    let file: String = cluster.path("all.kvb").display().to_string();
    cluster.kv("lease grant 1h").succeeds();
    cluster.kv(&format!("backup {file}")).succeeds();
    cluster.kv(&format!("--output json backup verify {file}")).succeeds().says("kv.system");
    let verified: String = cluster.kv(&format!("backup verify {file}")).succeeds().all();
    assert!(verified.contains(" in 1 keyspace "), "{verified}");
    let restored: String = other.kv(&format!("restore {file}")).succeeds().all();
    assert!(restored.contains(" into default\n"), "{restored}");
}
