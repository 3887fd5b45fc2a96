//! Guessed passwords, many logins, and handshakes that never end.

use std::fs;
use std::io::{ErrorKind, Read as _, Write as _, read_to_string};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use kv_client::access::{AccessChange, hash_password};
use kv_tests::cluster::Cluster;
use kv_tests::redis::Connection;
use kv_tests::{scaled, wait};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpSocket;

use super::{PASSWORD, PLAIN_CLIENTS, Secured as _, basic_credentials, secured};

/// The least time that a wrong password takes. A busy machine can only make it longer.
const TURN: Duration = Duration::from_millis(200);

#[test]
fn a_wrong_password_is_slow_whether_or_not_the_user_exists() {
    let cluster = secured(1, PLAIN_CLIENTS);
    let mut connection = cluster.redis(0);
    for (turn, user) in ["root", "nobody"].repeat(3).into_iter().enumerate() {
        let began = Instant::now();
        assert_eq!(connection.say(&format!("AUTH {user} guess-{turn}")), "WRONGPASS");
        assert!(began.elapsed() >= TURN, "{user}");
    }
    assert_eq!(cluster.audited("login_failed", "root")["port"], "redis");
}

/// Connects from another loopback address than all other clients have.
fn connect_from_elsewhere(port: u16) -> TcpStream {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
    let stream = runtime.block_on(socket.connect(([127, 0, 0, 1], port).into())).unwrap();
    let stream = stream.into_std().unwrap();
    stream.set_nonblocking(false).unwrap();
    stream
}

#[test]
fn many_connections_guess_no_faster_than_one_and_lock_no_program_out() {
    let cluster = secured(1, PLAIN_CLIENTS);
    let running = cluster.root();
    let request = format!(
        "GET /v1/keys/key HTTP/1.0\r\nAuthorization: Basic {}\r\n\r\n",
        basic_credentials()
    );
    let programs_work = || {
        running.put("key", "value").unwrap();
        // This one connects anew for each request.
        let mut stream = connect_from_elsewhere(cluster.ports(0).http);
        stream.write_all(request.as_bytes()).unwrap();
        let answer = read_to_string(stream).unwrap();
        assert!(answer.contains(" 200 "), "{answer}");
    };
    programs_work();
    let (began, is_over, guess_count) = (Instant::now(), AtomicBool::new(false), AtomicU32::new(0));
    let guess = |number: usize| {
        let mut connection = cluster.redis(0);
        // The deadline ends the thread after a failure.
        for turn in (0..).take_while(|_| !is_over.load(Relaxed) && began.elapsed() < wait::PATIENCE)
        {
            let reply = connection.say(&format!("AUTH root guess-{number}-{turn}"));
            guess_count.fetch_add((reply == "WRONGPASS").into(), Relaxed);
        }
    };
    thread::scope(|scope| {
        (0..40).for_each(|number| drop(scope.spawn(move || guess(number))));
        wait::until("several guesses", || {
            programs_work();
            (guess_count.load(Relaxed) >= 5).then_some(())
        });
        is_over.store(true, Relaxed);
    });
    assert!(began.elapsed() >= TURN * guess_count.load(Relaxed), "{guess_count:?} guesses");
}

/// The CPU time of a process or thread in clock ticks, by its directory in `/proc`.
fn cpu_ticks(directory: &Path) -> u64 {
    let stat = fs::read_to_string(directory.join("stat")).unwrap();
    let fields = stat.rsplit_once(") ").unwrap().1.split(' ');
    fields.skip(11).take(2).map(|ticks| ticks.parse::<u64>().unwrap()).sum()
}

/// Hashes on the thread of the core would delay heartbeats and cause elections, and hashes in parallel would take all
/// processors and 19 MiB each.
#[test]
fn many_logins_are_hashed_one_at_a_time_and_off_the_threads_that_serve() {
    let count = scaled(30, 200);
    let (mut cluster, hash) = (secured(1, PLAIN_CLIENTS), hash_password(PASSWORD).unwrap());
    for at in 0..count {
        cluster.change(AccessChange::AddUser(format!("user{at}"), Vec::new(), Some(hash)));
    }
    let root = cluster.root();
    root.put("key", "value").unwrap();
    let id = cluster.node(0).child().id();
    let process = PathBuf::from(format!("/proc/{id}"));
    let mut threads = fs::read_dir(process.join("task")).unwrap().map(|task| task.unwrap().path());
    let is_frontend =
        |task: &PathBuf| fs::read(task.join("comm")).is_ok_and(|name| name == b"frontends\n");
    let (core, frontends) =
        (process.join(format!("task/{id}")), threads.find(is_frontend).unwrap());
    let ticks = || [cpu_ticks(&core) + cpu_ticks(&frontends), cpu_ticks(&process)];
    let (ticks_before, peak_before_kib) = (ticks(), cluster.node(0).memory_kib("VmHWM"));

    let log_in = |at: usize| {
        let mut connection = cluster.redis(0);
        // A node refuses those who would wait for more than some seconds.
        wait::until("a login", || {
            let reply = connection.say(&format!("AUTH user{at} {PASSWORD}"));
            assert!(reply == "OK" || reply == "LIMITED", "{reply}");
            (reply == "OK").then_some(())
        });
        root.put("key", "value").unwrap();
    };
    thread::scope(|scope| (0..count).for_each(|at| drop(scope.spawn(move || log_in(at)))));

    let [serving, all] = [0, 1].map(|at| ticks()[at] - ticks_before[at]);
    assert!(2 * serving < all, "{serving} of {all} ticks");
    let grown_kib = cluster.node(0).memory_kib("VmHWM") - peak_before_kib;
    assert!(grown_kib < 8 * 19 * 1_024, "{grown_kib} KiB");
}

/// The ports of the first node.
fn all_ports(cluster: &Cluster) -> [u16; 4] {
    let ports = cluster.ports(0);
    [ports.native, ports.redis, ports.http, ports.admin]
}

/// Opens connections that never finish their handshakes. Half of them send the beginning of a record.
fn stall(port: u16, count: usize) -> Vec<TcpStream> {
    let open = |at: usize| {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        _ = stream.write_all(&[0x16, 3, 1, 2, 0, 1][..at % 2 * 6]);
        stream
    };
    (0..count).map(open).collect()
}

fn wait_until_closed(mut stream: TcpStream) {
    stream.set_read_timeout(Some(wait::PATIENCE)).unwrap();
    let end = stream.read_to_end(&mut Vec::new());
    assert!(!end.is_err_and(|it| it.kind() == ErrorKind::WouldBlock), "{stream:?} stays open");
}

#[test]
fn unfinished_handshakes_are_closed_on_every_port() {
    let cluster = secured(1, &[]);
    let stalled = all_ports(&cluster).map(|port| stall(port, 20));
    cluster.root().put("key", "value").unwrap();
    stalled.into_iter().flatten().for_each(wait_until_closed);
}

#[test]
#[ignore = "needs curl"]
fn two_thousand_unfinished_handshakes_are_closed_and_harm_nobody() {
    let files: Rlimit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    let mut cluster = secured(3, &[]);
    let (running, ports) = (cluster.root(), cluster.ports(0));
    running.put("key", "value").unwrap();
    // A peer logs each loss and each renewal of its link. Its sockets would also include those of its own clients.
    let link_changes = |cluster: &mut Cluster| cluster.node(1).log().matches(" to n1 at ").count();
    wait::until("the link", || cluster.node(1).log().find("is connected to n1 at "));
    let before: usize = link_changes(&mut cluster);
    let curl = format!("curl -fsS --cacert certs/ca.crt -u root:{PASSWORD} https://localhost");
    for port in all_ports(&cluster) {
        let stalled = stall(port, 2_000);
        running.put("key", "value").unwrap();
        cluster.root().status(&cluster.address(0)).unwrap();
        cluster
            .shell(&format!("{curl}:{}/v1/keys/key; {curl}:{}/status", ports.http, ports.admin))
            .succeeds();
        stalled.into_iter().for_each(wait_until_closed);
        assert_eq!(link_changes(&mut cluster), before, "a lost link would cause an election");
    }
}

#[test]
fn clients_that_retry_an_old_password_do_not_lock_out_the_new_one() {
    let cluster = secured(1, PLAIN_CLIENTS);
    let mut stale: Vec<Connection> = (0..40).map(|_| cluster.redis_as("")).collect();
    assert_eq!(cluster.redis_as("").say("AUTH root old-password"), "WRONGPASS");
    stale.iter_mut().for_each(|connection| connection.send(&[["AUTH", "root", "old-password"]]));
    assert_eq!(cluster.redis_as("").ask(&["AUTH", "root", PASSWORD]), ["OK"]);
    for connection in &mut stale {
        assert_eq!(kv_tests::redis::words(&connection.next_reply().unwrap()), ["WRONGPASS"]);
    }
}
