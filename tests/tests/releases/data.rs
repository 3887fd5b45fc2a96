//! Data directories of the releases: nodes start on copies of them, finish what was
//! unfinished, and answer as ever.
//!
//! What would go wrong: an upgraded node takes old data for damaged and drops them, forgets a
//! value, a version, or the result of a request that its client may repeat, or leaves keys locked
//! for ever.

use std::fs;
use std::path::Path;

use kv_core::wire::{self, ClientReply, Frame, Refusal, ReplyFrame, RequestFrame};
use kv_tests::cluster::Cluster;
use kv_tests::doors::Doors;
use kv_tests::raw::{Raw, client_hello};
use kv_tests::release::{FIRST, Pinned, SECOND};
use kv_tests::{build, wait};

use super::transcript;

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

/// Nodes on copies of the directories in a folder answer what is written there.
#[track_caller]
fn check(release: Pinned, name: &str, node_count: u16) {
    let folder = release.fixtures().join("data").join(name);
    let mut cluster = Cluster::prepare(node_count);
    for at in 0..cluster.size() {
        copy(&folder.join(format!("n{}", at + 1)), &cluster.data_dir(at));
        check_whole(&cluster.data_dir(at));
        cluster.restart(at);
    }
    cluster.wait_until_ready();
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
    if release != FIRST {
        transcript::check(&folder.join("kv.txt"), &cluster, &[]);
    }
    // They also go on, with the keys that were locked as well.
    for number in 0..20 {
        cluster.client().put(format!("key-{number}"), "new").unwrap();
    }
    for at in 0..cluster.size() {
        assert!(cluster.status(at).unwrap().damage.is_none());
        cluster.stop(at);
    }
}

#[test]
fn log_of_the_first_release_is_read() {
    check(FIRST, "log", 1);
}

#[test]
fn tables_of_the_first_release_are_read() {
    check(FIRST, "tables", 1);
}

#[test]
fn cluster_of_the_first_release_with_moved_shards_goes_on() {
    check(FIRST, "moved", 4);
}

#[test]
fn log_of_the_second_release_is_read() {
    check(SECOND, "log", 1);
}

#[test]
fn tables_of_a_cluster_of_the_second_release_are_read() {
    check(SECOND, "tables", 3);
}

#[test]
fn streams_scripts_and_receipts_of_the_second_release_are_read() {
    let mut doors = Doors::prepare(1);
    let dir = doors.cluster.data_dir(0);
    fs::create_dir(&dir).unwrap();
    let mut tar = std::process::Command::new("tar");
    tar.args(["--extract", "--strip-components", "1", "--file"]).current_dir(&dir);
    assert!(tar.arg(SECOND.fixtures().join("data/ports/nodes.tar.gz")).status().unwrap().success());
    check_whole(&dir);
    doors.restart(0);
    doors.cluster.wait_until_ready();
    transcript::check_with_ports("data/ports/kv.txt", &doors);
}
