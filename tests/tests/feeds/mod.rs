//! Feeds, leases and locks on real nodes.

mod cursors;
mod guards;
pub(crate) mod http;
mod invalidation;
mod jobs;
mod kills;
mod leases;
mod locks;
mod redis;

use std::time::{Duration, Instant};

use kv_client::feeds::{Event, Feed, Start, Subject};
use kv_client::{Client, ClientError};
use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::raw::{Raw, client_hello};
use kv_tests::{build, wait};
use kv_types::wire::{self, ClientRequest, Frame, RequestFrame};
use serde_json::Value;

/// Starts `kv` with a line and further words. All that it prints goes to the log of that name.
pub(crate) fn start(cluster: &Cluster, log: &str, line: &str, more: &[&str]) -> Process {
    let run = cluster.kv(line).args(more).env("KV", build::kv().get_program());
    Process::start_with_output(run.into_command(), &cluster.path(log))
}

pub(crate) fn wait_for(process: &Process, text: &str) {
    wait::until(text, || process.log().contains(text).then_some(()));
}

fn json(line: &str) -> Value {
    line.parse().unwrap()
}

fn version_in(answer: &str) -> &str {
    answer.trim_end().rsplit(' ').next().unwrap()
}

#[test]
fn watch_tells_commits_whole_and_expiry_and_resumes() {
    let cluster = Cluster::start(1);
    assert!(
        cluster
            .kv("watch a")
            .exits(2)
            .all()
            .starts_with("kv: the keyspace has no feed; turn it on with 'kv feed on'\n")
    );
    assert_eq!(
        cluster.kv("feed on --retention 10m").succeeds().all(),
        "on, with values, for 10m\n"
    );
    let first: String = cluster.kv("put other 0").succeeds().all();
    cluster.kv("batch --file -").input("put u/2 two\nput other 1\nput u/1 $'a\\nb'\n").succeeds();
    for line in [
        "delete u/missing",
        "sets add u/s x",
        "sets add u/s x",
        "delete u/2",
        "put u/3 soon --ttl 50ms",
    ] {
        cluster.kv(line).output();
    }
    let text: String = cluster
        .kv(&format!("watch --prefix u/ --after {} --count 5", version_in(&first)))
        .succeeds()
        .all();
    let (versions, changes): (Vec<&str>, Vec<&str>) =
        text.lines().map(|it| it.split_once('\t').unwrap()).unzip();
    let expected = [
        "put\tu/1\t$'a\\nb'",
        "put\tu/2\ttwo",
        "put\tu/s\t(set: sadd)",
        "delete\tu/2",
        "put\tu/3\tsoon",
        "expire\tu/3",
    ];
    assert_eq!(changes, expected);
    assert!(
        versions[0] == versions[1] && versions[1..].is_sorted_by(|one, next| one < next),
        "{text}"
    );

    let next = |start: &str| {
        cluster.kv(&format!("--output json watch --prefix u/ {start} --count 1")).succeeds().json()
    };
    let batch: Value = next(&format!("--after {}", version_in(&first)));
    assert_eq!(
        (batch["changes"].as_array().unwrap().len(), &batch["changes"][0]["value"]),
        (2, &"a\nb".into())
    );
    assert_eq!(
        next(&format!("--cursor {}", batch["cursor"].as_str().unwrap()))["changes"][0]["operations"]
            [0],
        "sadd"
    );

    // Key and value reach a command as they are, and a failed command is not passed.
    let line = "watch u/1 --snapshot --cursor-file cursor -- sh -c";
    let mut watch = start(
        &cluster,
        "watch",
        line,
        &[r#"v=$(cat); echo "$KV_CHANGE $KV_KEY <$v>"; [ "$v" != '$(bad)' ]"#],
    );
    wait_for(&watch, "put u/1 <a\nb>");
    cluster.kv("put u/1 $(bad)").succeeds();
    assert_eq!(watch.wait().code(), Some(4));
    assert!(
        cluster
            .kv(&line.replace("-- sh -c", "--count 1"))
            .succeeds()
            .all()
            .ends_with("put\tu/1\t$(bad)\n")
    );
}

#[test]
fn each_wrong_cursor_and_feed_says_what_to_do() {
    let cluster = Cluster::start(1);
    let before: String = cluster.kv("put a 0").succeeds().all();
    for line in [
        "put a 1",
        "feed on",
        "keyspace create other",
        "--keyspace other feed on",
        "keyspace create loose --eventual",
    ] {
        cluster.kv(line).succeeds();
    }
    let begun: String = cluster.kv("put a 2").succeeds().all();
    cluster.kv("put a 3").succeeds();
    let watch = format!("--output json watch a --after {} --count 1", version_in(&begun));
    let told = cluster.kv(&watch).succeeds().json();
    let cursor: &str = told["cursor"].as_str().unwrap();
    for (line, said) in [
        (format!("watch a --after {}", version_in(&before)), "the cursor is too old"),
        (format!("watch a --after {}", u64::MAX), "is in the future"),
        (format!("watch a --cursor 1{cursor}"), "invalid cursor"),
        (format!("--keyspace other watch a --cursor {cursor}"), "belongs to another keyspace"),
        ("--keyspace loose watch a".into(), "an eventual keyspace"),
        ("--keyspace loose feed on".into(), "an eventual keyspace"),
        ("feed on --retention 1s".into(), "from 5 s"),
    ] {
        cluster.kv(&line).exits(2).says(said);
    }
    // A feed that was off has a gap, also for a watch that is running.
    let mut watch = start(&cluster, "watch", "watch a --progress", &[]);
    wait_for(&watch, "progress");
    cluster.kv("feed off").succeeds();
    assert_eq!(watch.wait().code(), Some(2));
    ["put a 4", "feed on"].into_iter().for_each(|line| _ = cluster.kv(line).succeeds());
    cluster.kv(&format!("watch a --cursor {cursor}")).exits(2).says("start again from a snapshot");
}

#[test]
fn feed_on_keeps_the_settings_that_it_does_not_name() {
    let cluster = Cluster::start(1);
    for (line, expected) in [
        ("feed on --retention 5h", "on, with values, for 5h\n"),
        ("feed on --keys-only", "on, keys only, for 5h\n"),
        ("feed on --retention 2h", "on, keys only, for 2h\n"),
        ("feed on --values", "on, with values, for 2h\n"),
    ] {
        assert_eq!(cluster.kv(line).succeeds().all(), expected);
    }
}

#[test]
fn backup_has_the_feed_and_no_lease_with_its_keys() {
    let (cluster, restored) = (Cluster::start(1), Cluster::start(1));
    let lease: String = cluster.kv("lease grant 1h").succeeds().all();
    for line in
        ["feed on --keys-only", "put leased 1 --lease ID", "put freed 1 --lease ID", "put freed 2"]
    {
        cluster.kv(&line.replace("ID", lease.trim())).succeeds();
    }
    let path: String = cluster.path("backups").display().to_string();
    cluster.kv(&format!("backup {path}")).succeeds();
    assert!(
        restored.kv(&format!("restore {path}")).succeeds().all().starts_with("restored 1 key ")
    );
    restored.check_values(&[("leased", None), ("freed", Some("2"))]);
    assert_eq!(restored.kv("feed status").succeeds().all(), "on, keys only, for 1h\n");
}

#[tokio::test]
#[ignore = "slow"]
async fn other_calls_do_not_wait_for_many_watches() -> Result<(), ClientError> {
    let cluster = std::thread::spawn(|| Cluster::start(1)).join().unwrap();
    let client = Client::connect(vec![cluster.endpoints()]).unwrap().with_deadline(wait::PATIENCE);
    client.set_feed(Some(Feed::default())).await?;
    let mut tasks = tokio::task::JoinSet::<Result<(), ClientError>>::new();
    // More than a connection may have open.
    for _ in 0..1_100 {
        let mut watch = client.watch(Subject::key("a"), Start::Now).await?;
        tasks.spawn(async move {
            while !matches!(watch.next().await?, Event::Commit(..)) {}
            Ok(())
        });
    }
    let mut most: u64 = 0;
    let mut sample_count = 0;
    let deadline = Instant::now() + wait::PATIENCE;
    while sample_count < 20 {
        assert!(Instant::now() < deadline, "no watch has reached the node");
        tokio::time::sleep(Duration::from_millis(50)).await;
        let mut raw = Raw::welcomed(&cluster.address(0), client_hello());
        raw.send(&wire::encode(&Frame::Request(RequestFrame {
            correlation: 1,
            body: ClientRequest::Report,
        })));
        let Some(Frame::Reply(reply)) = raw.next() else { panic!("no reply") };
        most = most.max(reply.body.into_report().unwrap().1.watch_count);
        sample_count += u32::from(most > 0);
    }
    assert!(most <= 512, "{most}");
    client.put("a", "1").await?;
    tasks.join_all().await.into_iter().collect()
}

#[test]
fn example_programs_do_what_they_say() {
    let cluster = Cluster::start(1);
    let run = |name: &str, argument: &str| {
        let mut command = build::example(name);
        command.args([&cluster.endpoints(), argument]);
        Process::start_with_output(command, &cluster.path(&format!("{name}-{argument}")))
    };
    ["feed on", "put c1 old"].into_iter().for_each(|line| _ = cluster.kv(line).succeeds());
    let cache = run("cache", "c");
    wait_for(&cache, r#"{b"c1": b"old"}"#);
    cluster.kv("batch --file -").input("delete c1\nput c2 new\n").succeeds();
    wait_for(&cache, r#"{b"c2": b"new"}"#);

    let mut ann = run("leader", "ann");
    wait_for(&ann, "tick 1\n");
    let bob = run("leader", "bob");
    assert!(cluster.kv("elect ticker").succeeds().all().starts_with("ann\ttoken "));
    ann.kill();
    wait_for(&bob, "tick");
    assert!(!bob.log().contains("tick 1\n"));
}
