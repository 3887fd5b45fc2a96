//! From the last data directory to a new cluster, by the commands of the manual.

use std::assert_matches;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;

use kv_client::blocking::Client;
use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::raw::{Raw, client_hello};
use kv_tests::{build, ports, wait};
use kv_types::id::{RequestId, ShardId};
use kv_types::op::{Key, Value};
use kv_types::ring::shard_of;
use kv_types::txn::{Age, Part, TxnId, TxnWrite};
use kv_types::wire::{self, ClientReply, ClientRequest, Frame, RequestFrame, TxnReply, TxnRequest};

use super::corruption::{flushed_table, value};
use super::{add_root, unreplicated};

/// Salvages the directory of the first node. Returns the warnings, and a new cluster with the keys.
fn salvage(lost: &Cluster) -> (String, Cluster) {
    let (port, mut command) = (ports::free(1)[0].to_string(), build::kv_node());
    command.args(["salvage", "--port", &port, "--data-dir"]).arg(lost.data_dir(0));
    command.stdout(File::create(lost.path("said")).unwrap());
    let mut process = Process::start(command, &lost.path("salvage.log"));
    let said = wait::until("the account", || {
        fs::read_to_string(lost.path("said")).ok().filter(|it| it.contains("kvb"))
    });
    let line = said.lines().last().unwrap().split_whitespace().skip(1);
    assert_eq!(lost.kv("").args(line).succeeds().stderr, "");
    assert!(Client::connect(vec![format!("127.0.0.1:{port}")]).unwrap().put("k", "v").is_err());
    let is_complete = !said.contains("LOST") && !said.contains("ALL KEYS");
    assert_eq!(process.signal("INT").success(), is_complete);
    let new = Cluster::start(1);
    new.kv(&format!("restore {}", lost.path("salvaged.kvb").display())).succeeds();
    (said, new)
}

/// Prepares a write of `key`, whose anchor is the shard of `anchor_key`; with `commits` that writes its key and
/// commits.
fn prepare(cluster: &Cluster, [key, anchor_key]: [&'static str; 2], commits: bool) {
    let view = cluster.client().map().unwrap();
    let ask = |shard: ShardId, body: ClientRequest| {
        wait::until("an answer of the leader", || {
            (0..cluster.size()).find_map(|at| {
                cluster.status(at)?.shards.iter().find(|it| it.shard == shard)?;
                let mut raw = Raw::welcomed(&cluster.address(at), client_hello());
                raw.send(&wire::encode(&Frame::Request(RequestFrame {
                    correlation: 1,
                    body: body.clone(),
                })));
                let Some(Frame::Reply(reply)) = raw.next() else { return None };
                Some(reply.body).filter(|it| !matches!(it, ClientReply::Refused(_)))
            })
        })
    };
    let ClientReply::SessionOpened(session) =
        ask(ShardId::META, ClientRequest::OpenSession { nonce: commits.into() })
    else {
        panic!()
    };
    let (txn, request) =
        (TxnId { session, number: 1 }, RequestId { session, sequence: 1, acked_below: 1 });
    let [shard, anchor] =
        [key, anchor_key].map(|it| shard_of(&Key::new(it), view.map.shard_count()));
    let part = |key: &'static str| Part {
        writes: vec![TxnWrite { key: Key::new(key), value: Some(Value::string("prepared")) }],
        ..Part::default()
    };
    let step = |shard: ShardId, step: TxnRequest| {
        let epoch = view.map.entry(shard).unwrap().epoch;
        ask(shard, ClientRequest::Txn { shard, epoch, txn, age: Age(1), grant: None, step })
    };
    let prepared = step(shard, TxnRequest::Prepare { request, anchor, part: part(key) });
    let ClientReply::Txn(TxnReply::Prepared { min_commit }) = prepared else {
        panic!("{prepared:?}")
    };
    if commits {
        // An anchor that knows of no participant leaves it prepared, as one does that is lost right after its decision.
        let commit = TxnRequest::Commit {
            request,
            part: part(anchor_key),
            participants: Vec::new(),
            min_commit,
        };
        assert_matches!(step(anchor, commit), ClientReply::Txn(TxnReply::Committed { .. }));
    }
}

#[test]
fn one_directory_of_three_gives_all_types_and_keyspaces_and_whole_transactions() {
    let mut lost = Cluster::start(3);
    // The survivor has every write, because none is acknowledged without it.
    lost.kill(2);
    let script = "put plain 1\nput brief 2 --ttl 1h\nlist push-back queue a b\nkeyspace create shop\n\
                  keyspace create visits --eventual\nuse shop\nhash set user name Ann\n\
                      use visits\nsets add online ann\n";
    lost.kv("--stop-on-error --quorum 2 --timeout 30").input(script).succeeds();
    let export = |cluster: &Cluster| {
        ["default", "shop", "visits"]
            .map(|it| cluster.kv(&format!("--keyspace {it} export")).succeeds().stdout)
    };
    let before = export(&lost);
    prepare(&lost, ["c1", "c2"], true);
    prepare(&lost, ["undecided", "u2"], false);
    [1, 0].into_iter().for_each(|at| lost.kill(at));
    let identity = fs::read(lost.data_dir(0).join("RUNS")).unwrap();
    let (said, new) = salvage(&lost);
    assert!(said.contains("1 committed, 1 aborted") && !said.contains("ALL KEYS"), "{said}");
    new.check_values(&[("c1", Some("prepared")), ("c2", Some("prepared")), ("undecided", None)]);
    new.kv("delete c1 c2").succeeds();
    assert_eq!(export(&new), before);
    assert_eq!(fs::read(lost.data_dir(0).join("RUNS")).unwrap(), identity);
}

#[test]
fn a_node_that_has_set_its_corrupt_data_aside_gives_all_keys_but_those_of_the_block() {
    let mut lost = Cluster::builder(1).options(&["--shards", "1", "--memory", "512MiB"]).start();
    let fields: String =
        (0..1_000).map(|number| format!("hash set big f{number} {}\n", value(number))).collect();
    let rows: String = (0..2_000).map(|number| format!("k{number},{}\n", value(number))).collect();
    lost.kv("batch --timeout 60").input(fields).succeeds();
    lost.kv("import - --no-header --timeout 60").input(rows).succeeds();
    let before = lost.kv("export").succeeds().stdout;
    // The strings come first in the table, and the nodes of the hash last.
    let table = flushed_table(&lost, 0);
    lost.stop(0);
    let mut bytes = fs::read(&table).unwrap();
    let size = bytes.len();
    [size / 10, size * 9 / 10].into_iter().for_each(|offset| bytes[offset] ^= 1);
    fs::write(&table, bytes).unwrap();
    // Only a corrupt WAL makes the node give up all of its data.
    let files = fs::read_dir(lost.data_dir(0)).unwrap().map(|entry| entry.unwrap().path());
    let segment =
        files.filter(|path| path.extension().is_some_and(|it| it == "log")).max().unwrap();
    let mut bytes = fs::read(&segment).unwrap();
    // More than the stamp of a batch, which holds no data.
    bytes[200..=216].iter_mut().for_each(|byte| *byte ^= 1);
    fs::write(&segment, bytes).unwrap();
    lost.restart(0);
    wait::until("the node has given up its data", || (!table.exists()).then_some(()));
    lost.kill(0);
    let doctor = build::kv_node()
        .args(["doctor", "--skip-probe", "--data-dir"])
        .arg(lost.data_dir(0))
        .output();
    assert!(String::from_utf8(doctor.unwrap().stdout).unwrap().contains("kv-node salvage"));

    let (said, new) = salvage(&lost);
    assert!(said.contains("LOST: a corrupt block") && said.contains("LOST: key 'big'"), "{said}");
    let after = new.kv("export").succeeds().stdout;
    let before: BTreeSet<&str> = before.lines().collect();
    assert!(after.lines().all(|line| before.contains(line)));
    assert!((1_990..=2_000).contains(&after.lines().count()), "{} lines", after.lines().count());
}

#[test]
#[ignore = "needs root"]
fn the_offline_tools_read_a_read_only_mount() {
    let mut lost = Cluster::start(1);
    lost.kv("put key value").succeeds();
    lost.stop(0);
    let script = r#"mount --bind -o ro "$1" "$1" && "$0" doctor --skip-probe --data-dir "$1" &&
        exec "$0" salvage --data-dir "$1" --port "$2""#;
    let (port, mut command) = (ports::free(1)[0].to_string(), build::isolated("unshare"));
    command.args(["--mount", "sh", "-c", script]).arg(build::kv_node().get_program());
    command.arg(lost.data_dir(0)).arg(&port);
    let process = Process::start_with_output(command, &lost.path("salvage.log"));
    wait::until("the command", || process.log().find("kvb"));
    lost.kv("get key")
        .env("KV_ENDPOINTS", format!("127.0.0.1:{port}"))
        .succeeds()
        .prints("value\n");
}

#[test]
fn shards_that_the_survivor_did_not_hold_are_named() {
    let mut lost = Cluster::builder(3).options(&["--replicas", "1"]).start();
    let keys: Vec<String> = (0..100).map(|number| format!("k{number:02}")).collect();
    keys.iter().for_each(|key| _ = lost.client().put(key.clone(), "v").unwrap());
    let held: Vec<ShardId> = lost.status(0).unwrap().shards.iter().map(|it| it.shard).collect();
    (0..3).for_each(|at| lost.kill(at));
    let (said, new) = salvage(&lost);
    let missing: Vec<String> =
        (1..=16).map(ShardId).filter(|it| !held.contains(it)).map(|it| it.to_string()).collect();
    assert!(said.contains(&format!("ALL KEYS of {} are missing", missing.join(", "))), "{said}");
    let kept = keys.iter().filter(|key| held.contains(&shard_of(&Key::new((*key).clone()), 16)));
    assert_eq!(
        new.kv("keys").succeeds().all(),
        kept.map(|key| format!("{key}\n")).collect::<String>()
    );
}

#[test]
fn a_cluster_with_authentication_is_served_only_with_the_token_of_this_run() {
    // One of the two nodes has no replica of the meta group, which holds the users.
    let (mut lost, _) = unreplicated();
    let root: String = add_root(&lost);
    lost.kv(&format!("{root} role revoke anonymous")).succeeds();
    (0..2).for_each(|at| lost.stop(at));
    let mut token: String = "kvt_wrong".into();
    for at in 0..2 {
        let (port, mut command) = (ports::free(1)[0].to_string(), build::kv_node());
        let work = tempfile::tempdir().unwrap();
        command.args(["salvage", "--port", &port, "--data-dir"]).arg(lost.data_dir(at));
        command.arg("--work-dir").arg(work.path());
        let process = Process::start_with_output(command, &lost.path(&format!("salvage-{at}")));
        let said: String =
            wait::until("the command", || Some(process.log()).filter(|log| log.contains("kvb")));
        let run = |line: &str, token: &str| {
            lost.kv(line).env("KV_ENDPOINTS", format!("127.0.0.1:{port}")).env("KV_TOKEN", token)
        };
        run("export -", "").exits(2);
        run("backup -", &token).exits(2);
        token =
            said.split_whitespace().find_map(|word| word.strip_prefix("KV_TOKEN=")).unwrap().into();
        run("export -", &token).succeeds();
        run("backup -", &token).succeeds();
        run("user list", &token).succeeds().says("root");
        let copy = fs::read_dir(&work).unwrap().next().unwrap().unwrap();
        assert_eq!(copy.metadata().unwrap().permissions().mode() & 0o077, 0);
    }
}

#[test]
fn salvaged_data_is_dated_at_its_last_write_and_stays_out_of_the_backup_directory() {
    let mut lost = Cluster::start(1);
    lost.kv("backup backups").succeeds();
    let last_write = lost.client().put("key", "value").unwrap();
    lost.kill(0);
    let killed_at = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    std::thread::sleep(std::time::Duration::from_secs(4));
    let (port, mut command) = (ports::free(1)[0].to_string(), build::kv_node());
    command.args(["salvage", "--port", &port, "--data-dir"]).arg(lost.data_dir(0));
    let process = Process::start_with_output(command, &lost.path("salvage.log"));
    wait::until("the command", || process.log().contains("kvb").then_some(()));
    let address = format!("127.0.0.1:{port}");
    lost.kv("backup backups").env("KV_ENDPOINTS", &address).exits(2).says("salvaged.kvb");
    let dated = Client::connect(vec![address]).unwrap().begin_read_only().unwrap().timestamp();
    // Timestamps may be a little ahead of the clock.
    assert!(last_write <= dated && u128::from(dated.millis()) < killed_at.as_millis() + 3_500);
}
