//! Cursors and the cursor file.

use std::fs;
use std::process::Command;

use kv_client::feeds::Cursor;
use kv_tests::cluster::Cluster;
use kv_tests::process::wrapped;

#[test]
fn cursor_of_another_cluster_or_subject_is_rejected_and_an_old_one_is_accepted() {
    let (own, other) = (Cluster::start(1), Cluster::start(1));
    for cluster in [&other, &own] {
        cluster.kv("feed on").succeeds();
    }
    let file = own.path("cursor");
    let watch = |subject: &str, count: u32| {
        format!("watch {subject} --snapshot --count {count} --cursor-file {}", file.display())
    };
    own.kv(&watch("--prefix f/", 0)).succeeds();
    for subject in ["--prefix g/", "--prefix f", "f/"] {
        own.kv(&watch(subject, 0)).exits(2).says("another key or prefix");
    }
    other.kv(&watch("--prefix f/", 0)).exits(2).says("the cursor belongs to another cluster");

    let old: Cursor = fs::read_to_string(&file).unwrap().parse().unwrap();
    fs::write(&file, Cursor::new(old.keyspace, old.version).to_string()).unwrap();
    own.kv("put f/1 x").succeeds();
    assert!(own.kv(&watch("--prefix f/", 1)).succeeds().all().ends_with("put\tf/1\tx\n"));
    own.kv(&watch("--prefix g/", 0)).exits(2);
}

#[test]
#[ignore = "needs strace"]
fn output_and_cursor_are_synced_before_the_rename_and_the_directory_after_it() {
    let cluster = Cluster::builder(1).on_disk().start();
    cluster.kv("feed on").succeeds();
    let mut strace = Command::new("strace");
    strace.args(["-y", "-qq", "-e", "trace=/sync$|^rename"]);
    fs::create_dir(cluster.path("state")).unwrap();
    let watch = cluster.kv("watch a --snapshot --count 0 --cursor-file cursor");
    let mut command = wrapped(strace, &watch.current_dir(cluster.path("state")).into_command());
    let output = command
        .stdout(fs::File::create(cluster.path("changes")).unwrap())
        .output()
        .expect("strace runs");
    let trace: String = String::from_utf8(output.stderr).unwrap();
    let mut calls = trace.lines();
    for expected in ["/changes>)", "/cursor.next>)", "rename", "/state>)"] {
        assert!(calls.any(|call| call.contains(expected)), "{expected}: {trace}");
    }
}
