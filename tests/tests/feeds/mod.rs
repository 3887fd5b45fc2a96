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

use std::process::Command;
use std::time::Duration;

use kv_client::feeds::{Event, Feed, Start, Subject};
use kv_client::{Client, ClientError};
use kv_core::wire::{self, ClientRequest, Frame, RequestFrame};
use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::raw::{Raw, client_hello};
use kv_tests::{build, wait};
use serde_json::Value;

use crate::indexes::kv;

/// Starts `kv` with a line and further words. All that it prints goes to the log of that name.
pub(crate) fn start(cluster: &Cluster, log: &str, line: &str, more: &[&str]) -> Process {
    let mut command: Command = build::kv();
    command.env("KV_ENDPOINTS", cluster.endpoints()).env("KV", build::kv().get_program());
    command.args(line.split(' ')).args(more);
    Process::start_with_output(command, &cluster.path(log))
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
    let cluster = Cluster::raised(1);
    assert!(
        kv(&cluster, "watch a", "", 2)
            .starts_with("kv: the keyspace has no feed; turn it on with 'kv feed on'\n")
    );
    assert_eq!(kv(&cluster, "feed on --retention 10m", "", 0), "on, with values, for 10m\n");
    let first: String = kv(&cluster, "put other 0", "", 0);
    kv(&cluster, "batch --file -", "put u/2 two\nput other 1\nput u/1 $'a\\nb'\n", 0);
    for line in [
        "delete u/missing",
        "sets add u/s x",
        "sets add u/s x",
        "delete u/2",
        "put u/3 soon --ttl 50ms",
    ] {
        cluster.kv(&line.split(' ').collect::<Vec<&str>>(), "");
    }
    let text: String =
        kv(&cluster, &format!("watch --prefix u/ --after {} --count 5", version_in(&first)), "", 0);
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
        json(&kv(&cluster, &format!("--output json watch --prefix u/ {start} --count 1"), "", 0))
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
    let line: String =
        format!("watch u/1 --snapshot --cursor-file {} -- sh -c", cluster.path("cursor").display());
    let mut watch = start(
        &cluster,
        "watch",
        &line,
        &[r#"v=$(cat); echo "$KV_CHANGE $KV_KEY <$v>"; [ "$v" != '$(bad)' ]"#],
    );
    wait_for(&watch, "put u/1 <a\nb>");
    kv(&cluster, "put u/1 $(bad)", "", 0);
    assert_eq!(watch.wait().code(), Some(4));
    assert!(
        kv(&cluster, &line.replace("-- sh -c", "--count 1"), "", 0).ends_with("put\tu/1\t$(bad)\n")
    );
}

#[test]
fn each_wrong_cursor_and_feed_says_what_to_do() {
    let cluster = Cluster::raised(1);
    let before: String = kv(&cluster, "put a 0", "", 0);
    for line in [
        "put a 1",
        "feed on",
        "keyspace create other",
        "--keyspace other feed on",
        "keyspace create loose --eventual",
    ] {
        kv(&cluster, line, "", 0);
    }
    let begun: String = kv(&cluster, "put a 2", "", 0);
    kv(&cluster, "put a 3", "", 0);
    let told: Value = json(&kv(
        &cluster,
        &format!("--output json watch a --after {} --count 1", version_in(&begun)),
        "",
        0,
    ));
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
        let text: String = kv(&cluster, &line, "", 2);
        assert!(text.contains(said), "{line}: {text}");
    }
    // A feed that was off has a gap, also for a watch that is running.
    let mut watch = start(&cluster, "watch", "watch a --progress", &[]);
    wait_for(&watch, "progress");
    kv(&cluster, "feed off", "", 0);
    assert_eq!(watch.wait().code(), Some(2));
    ["put a 4", "feed on"].into_iter().for_each(|line| _ = kv(&cluster, line, "", 0));
    assert!(
        kv(&cluster, &format!("watch a --cursor {cursor}"), "", 2)
            .contains("start again from a snapshot")
    );
}

#[test]
fn feed_on_keeps_the_settings_that_it_does_not_name() {
    let cluster = Cluster::raised(1);
    for (line, expected) in [
        ("feed on --retention 5h", "on, with values, for 5h\n"),
        ("feed on --keys-only", "on, keys only, for 5h\n"),
        ("feed on --retention 2h", "on, keys only, for 2h\n"),
        ("feed on --values", "on, with values, for 2h\n"),
    ] {
        assert_eq!(kv(&cluster, line, "", 0), expected);
    }
}

#[test]
fn backup_has_the_feed_and_no_lease_with_its_keys() {
    let (cluster, restored) = (Cluster::raised(1), Cluster::raised(1));
    let lease: String = kv(&cluster, "lease grant 1h", "", 0);
    for line in
        ["feed on --keys-only", "put leased 1 --lease ID", "put freed 1 --lease ID", "put freed 2"]
    {
        kv(&cluster, &line.replace("ID", lease.trim()), "", 0);
    }
    let path: String = cluster.path("backups").display().to_string();
    kv(&cluster, &format!("backup {path}"), "", 0);
    assert!(kv(&restored, &format!("restore {path}"), "", 0).starts_with("restored 1 key "));
    restored.check_values(&[("leased", None), ("freed", Some("2"))]);
    assert_eq!(kv(&restored, "feed status", "", 0), "on, keys only, for 1h\n");
}

#[tokio::test]
async fn other_calls_do_not_wait_for_many_watches() -> Result<(), ClientError> {
    let cluster = std::thread::spawn(|| Cluster::raised(1)).join().unwrap();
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
    for _ in 0..20 {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let mut raw = Raw::welcomed(&cluster.address(0), client_hello());
        raw.send(&wire::encode(&Frame::Request(RequestFrame {
            correlation: 1,
            body: ClientRequest::Report,
        })));
        let Some(Frame::Reply(reply)) = raw.next() else { panic!("no reply") };
        most = most.max(reply.body.into_report().unwrap().1.watch_count);
    }
    assert!((1..=512).contains(&most), "{most}");
    client.put("a", "1").await?;
    tasks.join_all().await.into_iter().collect()
}

#[test]
fn example_programs_do_what_they_say() {
    assert!(
        build::cargo()
            .args(["build", "-q", "-p", "kv-client", "--examples"])
            .status()
            .unwrap()
            .success()
    );
    let cluster = Cluster::raised(1);
    let run = |name: &str, argument: &str| {
        let mut command = Command::new(build::directory().join("examples").join(name));
        command.args([&cluster.endpoints(), argument]);
        Process::start_with_output(command, &cluster.path(&format!("{name}-{argument}")))
    };
    ["feed on", "put c1 old"].into_iter().for_each(|line| _ = kv(&cluster, line, "", 0));
    let cache = run("cache", "c");
    wait_for(&cache, r#"{b"c1": b"old"}"#);
    kv(&cluster, "batch --file -", "delete c1\nput c2 new\n", 0);
    wait_for(&cache, r#"{b"c2": b"new"}"#);

    let mut ann = run("leader", "ann");
    wait_for(&ann, "tick 1\n");
    let bob = run("leader", "bob");
    assert!(kv(&cluster, "elect ticker", "", 0).starts_with("ann\ttoken "));
    ann.kill();
    wait_for(&bob, "tick");
    assert!(!bob.log().contains("tick 1\n"));
}
