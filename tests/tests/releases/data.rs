//! Data directories of the releases: nodes start on copies of them, finish what was
//! unfinished, and answer as ever.
//!
//! What would go wrong: an upgraded node takes old data for damaged and drops them, forgets a
//! value, a version, or the result of a request that its client may repeat, or leaves keys locked
//! for ever.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use kv_client::access::{Credentials, Options};
use kv_storage::OpenOptions;
use kv_storage::vfs::OsVfs;
use kv_tests::cluster::Cluster;
use kv_tests::raw::{Raw, client_hello};
use kv_tests::release::fixture;
use kv_tests::{build, wait};
use kv_types::id::{Incarnation, NodeId};
use kv_types::wire::{self, ClientReply, Frame, Refusal, ReplyFrame, RequestFrame};

use super::{secure, start_without_etcd, transcript};

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let to = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy(&path, &to);
        } else {
            fs::copy(&path, &to).unwrap();
        }
    }
}

fn frame(line: &str, mark: &str) -> Frame {
    wire::decode(&super::bytes(line.strip_prefix(mark).unwrap())).unwrap()
}

/// Asks node after node until one carries the request out.
fn ask(nodes: &mut [Raw], request: &RequestFrame) -> ReplyFrame {
    let is_elsewhere = |reply: &ReplyFrame| {
        use Refusal::{NotLeader, NotReady, Overloaded, WrongEpoch};
        let ClientReply::Refused(refusal) = &reply.body else { return false };
        matches!(refusal, NotLeader { .. } | NotReady | Overloaded | WrongEpoch { .. })
    };
    let bytes = wire::encode(&Frame::Request(request.clone()));
    wait::until("an answer", || {
        nodes.iter_mut().find_map(|node| {
            node.send(&bytes);
            let Some(Frame::Reply(reply)) = node.next() else { panic!("the node closes") };
            (!is_elsewhere(&reply)).then_some(reply)
        })
    })
}

#[track_caller]
fn check_whole(dir: &Path) {
    let mut doctor = build::kv_node();
    let output = doctor.args(["doctor", "--skip-probe", "--data-dir"]).arg(dir).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

/// Gives each node its directory from an archive.
#[track_caller]
pub(super) fn unpack(archive: &str, cluster: &Cluster) {
    let mut tar = Command::new("tar");
    tar.args(["--extract", "--file"]).arg(fixture(archive)).current_dir(cluster.path(""));
    assert!(tar.status().unwrap().success());
    for at in 0..cluster.size() {
        fs::rename(cluster.path(&format!("n{}", at + 1)), cluster.data_dir(at)).unwrap();
        check_whole(&cluster.data_dir(at));
    }
}

pub(super) fn start_all(cluster: &mut Cluster) {
    (0..cluster.size()).for_each(|at| cluster.restart(at));
    cluster.wait_until_ready();
}

/// Stops the nodes, none of which may have found corruption.
pub(super) fn stop_all(cluster: &mut Cluster) {
    for at in 0..cluster.size() {
        assert!(wait::until("a status", || cluster.status(at)).damage.is_none());
        cluster.stop(at);
    }
}

fn token_of_chief(release: &str) -> String {
    fs::read_to_string(fixture(release).join("files/chief.token")).unwrap().trim_end().to_owned()
}

/// Nodes on copies of the directories in a folder answer what is written there.
#[track_caller]
fn check(path: &str, node_count: usize) {
    let folder = fixture(path);
    let mut cluster = Cluster::builder(node_count).prepare();
    for at in 0..cluster.size() {
        copy(&folder.join(format!("n{}", at + 1)), &cluster.data_dir(at));
        check_whole(&cluster.data_dir(at));
    }
    start_all(&mut cluster);
    let connect = |at| Raw::welcomed(&cluster.address(at), client_hello());
    let mut nodes: Vec<_> = (0..cluster.size()).map(connect).collect();
    let answers = fs::read_to_string(folder.join("answers.txt")).unwrap();
    let lines: Vec<_> = answers.lines().collect();
    assert!(lines.len() > 150, "there is much to ask");
    for lines in lines.chunks(3) {
        let [what, request, reply] = lines else { panic!("three lines each: {lines:?}") };
        let Frame::Request(request) = frame(request, "> ") else { panic!("{what}") };
        let Frame::Reply(expected) = frame(reply, "< ") else { panic!("{what}") };
        assert_eq!(ask(&mut nodes, &request), expected, "{what}");
    }
    if folder.join("kv.txt").exists() {
        transcript::check(&format!("{path}/kv.txt"), &cluster);
    }
    // They also go on, with the keys that were locked as well.
    for number in 0..20 {
        cluster.client().put(format!("key-{number}"), "new").unwrap();
    }
    stop_all(&mut cluster);
}

#[test]
fn log_of_0_1_is_read() {
    check("r0/data/log", 1);
}

#[test]
fn tables_of_0_1_are_read() {
    check("r0/data/tables", 1);
}

#[test]
fn cluster_of_0_1_with_moved_shards_goes_on() {
    check("r0/data/moved", 4);
}

#[test]
fn log_of_0_2_is_read() {
    check("r1/data/log", 1);
}

#[test]
fn tables_of_a_cluster_of_0_2_are_read() {
    check("r1/data/tables", 3);
}

#[test]
#[ignore = "needs curl and redis-cli"]
fn streams_scripts_and_receipts_of_0_2_are_read() {
    let mut cluster = Cluster::builder(1).prepare();
    unpack("r1/data/ports/nodes.tar.gz", &cluster);
    start_without_etcd(&mut cluster);
    transcript::check_with_tools("r1/data/ports/kv.txt", &cluster);
}

#[test]
#[ignore = "needs curl and redis-cli"]
fn secure_cluster_of_0_3_keeps_everything() {
    let mut cluster = secure::prepare(Cluster::builder(3), None);
    unpack("r2/data/nodes.tar.gz", &cluster);
    secure::log_in(&mut cluster, &token_of_chief("r2"));
    // The second time, the directories are those of this release.
    for _ in 0..2 {
        start_all(&mut cluster);
        transcript::check_with_tools("r2/content.txt", &cluster);
        transcript::check_with_tools("r2/data/kv.txt", &cluster);
        stop_all(&mut cluster);
    }
}

/// A node treats an unreadable `RUNS` or `ACCESS` as missing and recovers, so the test above would not notice.
#[test]
fn runs_and_access_files_of_0_3_are_read() {
    let cluster = Cluster::builder(1).prepare();
    unpack("r2/data/nodes.tar.gz", &cluster);
    let vfs = Arc::new(OsVfs::new(cluster.data_dir(0)).unwrap());
    let options = OpenOptions::new("kv", NodeId(1), Incarnation(1));
    let opened = kv_storage::open(vfs.clone(), options).unwrap();

    let (runs, _) = kv_storage::runs::begin(&*vfs, &opened, 7).unwrap();
    assert_eq!((runs.own.number, runs.past.len()), (2, 2), "the release started the node twice");
    assert_eq!(Vec::from_iter(runs.heard.into_keys()), [NodeId(2), NodeId(3)]);

    let access =
        kv_storage::access::begin(&*vfs, &opened.recovered.identity, true).unwrap().unwrap();
    let (_, ann) = access.named("ann").unwrap();
    assert!(!access.is_open() && ann.roles.contains("shop") && ann.tokens.contains_key("laptop"));
}

/// Starts nodes on the directories in an archive, restarts them once, and runs transcripts against them.
fn check_archive(archive: &str, node_count: usize, transcripts: &[&str]) {
    let mut cluster = Cluster::builder(node_count).frontends().prepare();
    unpack(archive, &cluster);
    // Only this cluster has users.
    if archive == "r3/data/nodes.tar.gz" {
        let token = token_of_chief("r3");
        let mut options = Options::default();
        options.credentials = Some(Credentials::token(token.clone()));
        cluster.connect_with(options);
        cluster.kv_env.insert("KV_TOKEN", token);
    }
    start_all(&mut cluster);
    for path in transcripts {
        stop_all(&mut cluster);
        start_all(&mut cluster);
        transcript::check(path, &cluster);
    }
    stop_all(&mut cluster);
}

#[test]
fn cluster_of_0_4_keeps_everything() {
    check_archive("r3/data/nodes.tar.gz", 3, &["r3/data/kv.txt", "r3/content.txt"]);
}

#[test]
fn etcd_leases_of_0_4_behave_as_etcd_leases_before_their_conversion() {
    check_archive(
        "r3/data/nodes.tar.gz",
        3,
        &["r3/data/leases.txt", "r3/data/leases-converted.txt"],
    );
}

#[test]
fn standby_of_0_4_is_promoted() {
    check_archive("r3/data/standby.tar.gz", 1, &["r3/data/standby.txt", "r3/content.txt"]);
}

#[test]
fn standby_of_0_4_is_promoted_although_its_full_backup_is_corrupt() {
    check_archive("r3/data/standby.tar.gz", 1, &["r3/data/standby-corrupt.txt", "r3/content.txt"]);
}

#[test]
fn standby_of_0_4_is_promoted_although_its_full_backup_is_gone() {
    let transcripts = ["r3/data/standby-without-backup.txt", "r3/content.txt"];
    check_archive("r3/data/standby.tar.gz", 1, &transcripts);
}

#[test]
fn keys_that_0_4_wrote_while_time_lagged_do_not_expire_early() {
    check_archive("r3/lagged/node.tar.gz", 1, &["r3/lagged/kv.txt"]);
}

#[test]
fn node_of_0_5_keeps_everything() {
    check_archive("r4/data/node.tar.gz", 1, &["r4/data/node.txt", "r4/content.txt"]);
}

#[test]
fn node_of_0_4_that_0_5_has_run_keeps_its_etcd_leases_and_strict_types() {
    for archive in ["r4/data/unfinalized.tar.gz", "r4/data/upgraded.tar.gz"] {
        check_archive(archive, 1, &["r4/data/from-0.4.txt", "r4/data/from-0.4-finalized.txt"]);
    }
}

#[test]
fn standby_of_0_5_is_promoted() {
    check_archive("r4/data/standby.tar.gz", 1, &["r4/data/standby.txt", "r4/content.txt"]);
}

/// A node treats an unreadable `ACCESS` as missing and recovers, so the tests above would not notice.
#[test]
fn access_file_of_0_4_is_read() {
    let cluster = Cluster::builder(1).prepare();
    unpack("r3/data/nodes.tar.gz", &cluster);
    let vfs = Arc::new(OsVfs::new(cluster.data_dir(0)).unwrap());
    let options = OpenOptions::new("kv", NodeId(1), Incarnation(1));
    let identity = kv_storage::open(vfs.clone(), options).unwrap().recovered.identity;

    let access = kv_storage::access::begin(&*vfs, &identity, true).unwrap().unwrap();
    assert!(access.is_backup_role("backups") && !access.is_backup_role("patroni"));
    assert!(access.named("job").unwrap().1.tokens.contains_key("nightly"));
}
