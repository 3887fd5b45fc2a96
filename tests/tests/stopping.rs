//! A node that is asked to stop ends soon, whatever it is doing.
//!
//! What would go wrong: it waits for a disk, for a name or for whoever reads its log, and has to be
//! killed by hand. That it keeps what it promised, however it ends, is shown where it is killed.

use std::fs::File;
use std::io::Write as _;
use std::net::UdpSocket;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use kv_client::blocking::Client;
use kv_tests::cluster::Cluster;
use kv_tests::hosts::Hosts;
use kv_tests::process::Process;
use kv_tests::{build, wait};
use rustix::fs::OFlags;

/// How long a stop may take, and as long again for a machine that has other things to do.
const STOP_MAX: Duration = Duration::from_secs(2 + 2);
/// How long a busy node may take to put its things in order.
const ORDER_MAX: Duration = Duration::from_millis(1_500);

#[track_caller]
fn check_stop(case: &str, node: &mut Process, signal: &str) {
    let began = Instant::now();
    let status = node.signal(signal);
    let took = began.elapsed();
    assert!(status.success(), "{case}: {status}");
    assert!(took < STOP_MAX, "{case}: {took:?}");
}

/// The same command behind others of a shell, in file systems of its own.
fn behind(first: &str, command: &Command) -> Command {
    let mut shell = Command::new("unshare");
    shell.args(["--mount", "sh", "-c", &format!("{first} && exec \"$0\" \"$@\"")]);
    shell.arg(command.get_program()).args(command.get_args());
    shell
}

/// Node 1 of a cluster that consists of `peers`.
fn founder(dir: &Path, listen: &str, peers: &str) -> Command {
    let mut command = build::kv_node();
    command.args(["start", "--id", "1", "--insecure", "--disk-reserve", "64"]);
    command.args(["--listen", listen, "--peers", peers, "--data-dir"]);
    command.arg(dir.join("data"));
    command
}

#[test]
fn node_that_waits_for_others_stops() {
    let mut cluster = Cluster::ready();
    let joining = cluster.start_another(false);
    wait::until("the node to wait", || cluster.status(joining));
    check_stop("told nothing", cluster.node(joining), "TERM");
    for at in 0..2 {
        cluster.kill(at);
    }
    check_stop("without a majority", cluster.node(2), "INT");
}

#[test]
fn node_whose_log_waits_for_room_stops() {
    let Some(hosts) = Hosts::start(1) else { return };
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    let listen = format!("{}:7101", hosts.address(0));
    let command = founder(dir.path(), &listen, &format!("1={listen}"));
    // Room for one segment of a log, and for little else.
    let small = format!("mount -t tmpfs -o size=40m none '{}'", data.display());
    let command = hosts.command(0, &behind(&small, &command));
    let mut node = Process::start(command, &dir.path().join("log"));
    let waits = || node.log().contains("waiting for disk space");
    // A full disk refuses everything but deletes, which fill the segment.
    let fill = |client: &Client, thread: usize| {
        let client = client.with_deadline(Duration::from_secs(1));
        let mut count = 0;
        while !waits() {
            let _ = client.delete(format!("{thread} {count:08000}"));
            count += 1;
            assert!(count < 10_000, "the segment is filled by less");
        }
    };
    hosts.on(0, || {
        let client = Client::connect(vec![listen.clone()]).unwrap();
        thread::scope(|scope| {
            for number in 0..16 {
                let (client, fill) = (&client, &fill);
                scope.spawn(move || fill(client, number));
            }
        });
    });
    check_stop("full disk", &mut node, "TERM");
}

#[test]
fn node_that_looks_up_a_name_in_vain_stops() {
    let Some(hosts) = Hosts::start(2) else { return };
    let dir = tempfile::tempdir().unwrap();
    // A name server that never answers.
    let names = hosts.on(1, || UdpSocket::bind((hosts.address(1), 53)).unwrap());
    let resolver = dir.path().join("resolv.conf");
    std::fs::write(&resolver, format!("nameserver {}\n", hosts.address(1))).unwrap();
    let listen = format!("{}:7101", hosts.address(0));
    let peers = format!("1={listen},2=silent.example:7101");
    let command = founder(dir.path(), &listen, &peers);
    let bind = format!("mount --bind '{}' /etc/resolv.conf", resolver.display());
    let command = hosts.command(0, &behind(&bind, &command));
    let mut node = Process::start(command, &dir.path().join("log"));
    names.set_read_timeout(Some(wait::PATIENCE)).unwrap();
    names.recv(&mut [0; 512]).expect("the node asks for the name");
    check_stop("silent name server", &mut node, "TERM");
}

/// A node whose disk never ends a sync, and whose log nobody reads, for as long as the result is kept.
fn stuck(cluster: &mut Cluster) -> (File, Process) {
    let path = cluster.path("pipe");
    let _ = std::fs::remove_file(&path);
    assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
    let command = cluster.command(0);
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("exec \"$0\" \"$@\" 2>'{}'", path.display())]);
    shell.arg(command.get_program()).args(command.get_args()).env("RUST_LOG", "trace");
    cluster.start_with(0, shell);
    let reader = File::open(&path).unwrap();
    cluster.wait_until_ready();
    let at_once = i32::try_from(OFlags::NONBLOCK.bits()).unwrap();
    let mut pipe = File::options().write(true).custom_flags(at_once).open(&path).unwrap();
    for size in [4_096, 1] {
        while pipe.write(&vec![b'x'; size]).is_ok() {}
    }
    let client = cluster.client();
    client.put("k", "v").unwrap();
    // A sync that is interrupted is repeated. One that strace delayed would keep the process from ending.
    let mut strace = Command::new("strace");
    strace.args("-f -e trace=fdatasync -e inject=fdatasync:error=EINTR -p".split(' '));
    strace.arg(cluster.node(0).child().id().to_string());
    let trace = cluster.path("trace");
    let _ = std::fs::remove_file(&trace);
    let strace = Process::start(strace, &trace);
    let client = client.with_deadline(Duration::from_millis(300));
    let hangs = || client.put("k", "v").is_err() && strace.log().contains("EINTR");
    wait::until("the node to hang", || hangs().then_some(()));
    (reader, strace)
}

#[test]
fn node_that_hangs_stops_and_at_once_if_it_is_told_twice() {
    if !crate::observed::has("strace") {
        return;
    }
    let mut cluster = Cluster::start(1);
    cluster.wait_until_ready();
    cluster.kill(0);
    let causes = stuck(&mut cluster);
    check_stop("a sync never ends, and nobody reads the log", cluster.node(0), "TERM");
    drop(causes);
    // One of some attempts may be disturbed by what else the machine does.
    let is_soon = (0..5).any(|_| {
        cluster.kill(0);
        let _causes = stuck(&mut cluster);
        let node = cluster.node(0);
        let began = Instant::now();
        let pid = node.child().id().to_string();
        assert!(Command::new("kill").args(["-INT", &pid]).status().unwrap().success());
        assert!(node.signal("TERM").success());
        began.elapsed() < ORDER_MAX
    });
    assert!(is_soon, "the second signal counts");
}
