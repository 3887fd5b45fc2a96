//! A node that is asked to stop ends soon, whatever it is doing.
//!
//! What would go wrong: it waits for a disk, for a name or for whoever reads its log, and has to be
//! killed by hand. That it keeps what it promised, however it ends, is shown where it is killed.
//! Each obstacle here outlasts the test, so a node that ends at all has not waited for it.

use std::fs::File;
use std::io::Write as _;
use std::net::UdpSocket;
use std::os::unix::fs::OpenOptionsExt as _;
use std::process::Command;
use std::thread;
use std::time::Duration;

use kv_tests::cluster::Cluster;
use kv_tests::process::{Process, after, with_mount};
use kv_tests::run::Run;
use kv_tests::wait;
use rustix::fs::OFlags;

#[test]
fn node_that_waits_for_others_stops() {
    let mut cluster = Cluster::start(3);
    let joining = cluster.start_another(false);
    wait::until("the node to wait", || cluster.status(joining));
    cluster.stop(joining);
    for at in 0..2 {
        cluster.kill(at);
    }
    assert!(cluster.node(2).signal("INT").success(), "a node without a majority stops");
}

#[test]
#[ignore = "needs root, unshare and mount"]
fn node_whose_log_waits_for_room_stops() {
    let mut cluster = Cluster::builder(1).prepare();
    let data = cluster.data_dir(0);
    std::fs::create_dir(&data).unwrap();
    // Room for one segment of a log, and for little else.
    let small = format!("-t tmpfs -o size=40m none '{}'", data.display());
    cluster.start_with(0, with_mount(&small, &cluster.command(0)));
    let client = cluster.client().with_deadline(Duration::from_secs(1));
    let node = &*cluster.node(0);
    // A full disk refuses everything but deletes, which fill the segment.
    let fill = |thread: usize| {
        let mut count = 0;
        while !node.log().contains("waiting for disk space") {
            let _ = client.delete(format!("{thread} {count:08000}"));
            count += 1;
            assert!(count < 10_000, "the segment is filled by less");
        }
    };
    thread::scope(|scope| {
        for number in 0..16 {
            scope.spawn(move || fill(number));
        }
    });
    cluster.stop(0);
}

#[test]
#[ignore = "needs root, ip and nft"]
fn node_that_looks_up_a_name_in_vain_stops() {
    let mut cluster = Cluster::builder(1).namespaces().prepare();
    let hosts = cluster.hosts();
    // A name server that never answers, and a resolver that waits for it longer than the test does.
    let ip = hosts.address(cluster.client_host());
    let names = hosts.on(cluster.client_host(), || UdpSocket::bind((&*ip, 53)).unwrap());
    let resolver = cluster.path("resolv.conf");
    std::fs::write(&resolver, format!("nameserver {ip}\noptions timeout:30 attempts:5\n")).unwrap();
    let mut command = cluster.waiting_command(0);
    command.args([
        "--id",
        "1",
        "--peers",
        &format!("1={},2=silent.example:7101", cluster.address(0)),
    ]);
    let bind = format!("--bind '{}' /etc/resolv.conf", resolver.display());
    cluster.start_with(0, with_mount(&bind, &command));
    names.set_read_timeout(Some(wait::PATIENCE)).unwrap();
    names.recv(&mut [0; 512]).expect("the node asks for the name");
    cluster.stop(0);
}

/// Starts the node with a full pipe as its log, which nobody reads for as long as the result is kept.
fn start_with_blocked_log(cluster: &mut Cluster) -> File {
    let path = cluster.path("pipe");
    Run::new(Command::new("mkfifo")).arg(&path).succeeds();
    let mut command = after(&format!("exec 2>'{}'", path.display()), &cluster.command(0));
    command.env("RUST_LOG", "trace");
    cluster.start_with(0, command);
    let reader = File::open(&path).unwrap();
    cluster.wait_until_ready();
    let at_once = i32::try_from(OFlags::NONBLOCK.bits()).unwrap();
    let mut pipe = File::options().write(true).custom_flags(at_once).open(&path).unwrap();
    for size in [4_096, 1] {
        while pipe.write(&vec![b'x'; size]).is_ok() {}
    }
    cluster.client().put("k", "v").unwrap();
    reader
}

/// Keeps every sync of the node from ending, for as long as the result is kept.
fn block_syncs(cluster: &mut Cluster) -> Process {
    // A sync that is interrupted is repeated. One that strace delayed would keep the process from ending.
    let mut strace = Command::new("strace");
    strace.args("-f -e trace=fdatasync -e inject=fdatasync:error=EINTR -p".split(' '));
    strace.arg(cluster.node(0).child().id().to_string());
    let strace = Process::start(strace, &cluster.path("trace"));
    let client = cluster.client().with_deadline(Duration::from_millis(300));
    let hangs = || client.put("k", "v").is_err() && strace.log().contains("EINTR");
    wait::until("the node to hang", || hangs().then_some(()));
    strace
}

#[test]
fn node_whose_log_nobody_reads_stops() {
    let mut cluster = Cluster::builder(1).prepare();
    let _reader = start_with_blocked_log(&mut cluster);
    cluster.stop(0);
}

#[test]
#[ignore = "needs root and strace"]
fn node_that_hangs_stops_although_nobody_reads_its_log() {
    for is_told_twice in [false, true] {
        let mut cluster = Cluster::builder(1).prepare();
        let _reader = start_with_blocked_log(&mut cluster);
        let _strace = block_syncs(&mut cluster);
        if is_told_twice {
            cluster.node(0).send_signal("INT");
        }
        cluster.stop(0);
    }
}

#[test]
#[ignore = "needs root and strace"]
fn node_that_hangs_stops_without_waiting_if_it_is_told_twice() {
    let mut cluster = Cluster::start(1);
    let _strace = block_syncs(&mut cluster);
    let node = cluster.node(0);
    node.send_signal("INT");
    assert!(node.signal("TERM").success());
    assert!(node.log().contains("again: exiting immediately"), "{}", node.log());
}
