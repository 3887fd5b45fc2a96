//! Cursors and the cursor file.

use std::fs;
use std::process::Command;

use kv_client::feeds::Cursor;
use kv_tests::build;
use kv_tests::cluster::Cluster;

use super::kv;

#[test]
fn cursor_of_another_cluster_or_subject_is_rejected_and_an_old_one_is_accepted() {
    let (own, other) = (Cluster::raised(1), Cluster::raised(1));
    for cluster in [&other, &own] {
        kv(cluster, "feed on", "", 0);
    }
    let file = own.path("cursor");
    let watch = |subject: &str, count: u32| {
        format!("watch {subject} --snapshot --count {count} --cursor-file {}", file.display())
    };
    kv(&own, &watch("--prefix f/", 0), "", 0);
    for subject in ["--prefix g/", "--prefix f", "f/"] {
        assert!(kv(&own, &watch(subject, 0), "", 2).contains("another key or prefix"), "{subject}");
    }
    assert!(
        kv(&other, &watch("--prefix f/", 0), "", 2)
            .contains("the cursor belongs to another cluster")
    );

    let old: Cursor = fs::read_to_string(&file).unwrap().parse().unwrap();
    fs::write(&file, old.to_string()).unwrap();
    kv(&own, "put f/1 x", "", 0);
    assert!(kv(&own, &watch("--prefix f/", 1), "", 0).ends_with("put\tf/1\tx\n"));
    kv(&own, &watch("--prefix g/", 0), "", 2);
}

#[test]
fn output_and_cursor_are_synced_before_the_rename_and_the_directory_after_it() {
    if !crate::observed::has("strace") {
        return;
    }
    let cluster = Cluster::raised(1);
    kv(&cluster, "feed on", "", 0);
    let mut command = Command::new("strace");
    command.args(["-y", "-qq", "-e", "trace=/sync$|^rename"]).arg(build::kv().get_program());
    command.args("watch a --snapshot --count 0 --cursor-file cursor".split(' '));
    fs::create_dir(cluster.path("state")).unwrap();
    command.env("KV_ENDPOINTS", cluster.endpoints()).current_dir(cluster.path("state"));
    let output =
        command.stdout(fs::File::create(cluster.path("changes")).unwrap()).output().unwrap();
    let trace: String = String::from_utf8(output.stderr).unwrap();
    let mut calls = trace.lines();
    for expected in ["/changes>)", "/cursor.next>)", "rename", "/state>)"] {
        assert!(calls.any(|call| call.contains(expected)), "{expected}: {trace}");
    }
}
