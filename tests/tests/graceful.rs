//! Graceful shutdown: requests in flight get their responses, and waiting ones can safely be retried.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::thread;

use kv_client::ClientError;
use kv_client::blocking::Client;
use kv_core::raft::Role;
use kv_gate::Reply;
use kv_tests::cluster::{Cluster, Ports};
use kv_tests::process::Process;
use kv_tests::redis::{Connection, words};
use kv_tests::{build, http, ports, wait};

use crate::http::api::Api;

pub(crate) fn meta_leader(cluster: &Cluster) -> usize {
    let leads = |at: &usize| {
        cluster.status(*at).is_some_and(|status| {
            status.shards.first().is_some_and(|meta| meta.role == Role::Leader)
        })
    };
    wait::until("a meta leader", || (0..cluster.size()).find(leads))
}

pub(crate) fn request(port: u16, line: &str) -> TcpStream {
    let stream: TcpStream = http::send(("127.0.0.1", port), line, "", b"").unwrap();
    stream.set_read_timeout(Some(wait::PATIENCE)).unwrap();
    stream
}

pub(crate) fn response(stream: TcpStream) -> String {
    std::io::read_to_string(stream).unwrap()
}

/// Keeps `depth` pipelined requests in flight until the node closes the connection, and counts the successes.
fn pipeline(
    port: u16,
    depth: usize,
    request: impl Fn(usize) -> String,
    success: &str,
    count: &AtomicI64,
) {
    let mut stream: &TcpStream = &Connection::to(port).stream;
    let mut requests = (0..).map(request);
    stream.write_all(requests.by_ref().take(depth).collect::<String>().as_bytes()).unwrap();
    for line in BufReader::new(stream).lines().map_while(Result::ok) {
        if line.starts_with(success) {
            count.fetch_add(1, Relaxed);
            _ = stream.write_all(requests.next().unwrap().as_bytes());
        }
    }
}

/// Calls `stop` while 30 Redis and 10 HTTP clients write, and returns the acknowledged writes of each kind.
fn write_until_stopped(
    redis: u16,
    http: u16,
    stop: impl FnOnce() -> Option<()>,
) -> Option<[i64; 2]> {
    let counts: [AtomicI64; 2] = Default::default();
    thread::scope(|scope| {
        let [increments, puts] = &counts;
        for client in 0..30 {
            let increment = move |_| format!("INCR count{client}\r\n");
            scope.spawn(move || pipeline(redis, 1 + client % 3, increment, ":", increments));
        }
        for client in 0..10 {
            let put = move |turn| {
                format!("PUT /v1/keys/put{client}-{turn} HTTP/1.1\r\nContent-Length: 0\r\n\r\n")
            };
            scope.spawn(move || pipeline(http, 1 + client % 3, put, "HTTP/1.1 200", puts));
        }
        wait::until("the load", || {
            counts.iter().all(|count| count.load(Relaxed) > 200).then_some(())
        });
        stop()
    })?;
    Some(counts.map(AtomicI64::into_inner))
}

fn applied(redis: u16) -> [i64; 2] {
    let mut connection: Connection = wait::until("the node to serve", || {
        let mut connection = Connection::to(redis);
        matches!(connection.call(&["DBSIZE"]), Reply::Int(_)).then_some(connection)
    });
    let counts = (0..30)
        .map(|client| connection.say(&format!("INCRBY count{client} 0")).parse::<i64>().unwrap());
    [counts.sum(), connection.ask(&["KEYS", "put*"]).len() as i64]
}

/// A node gives its shutdown about a second and then cuts it short, as it must on a machine that stalls. Such an
/// attempt proves nothing and returns `None`. One attempt must get through.
#[track_caller]
fn until_in_time(mut attempt: impl FnMut() -> Option<()>) {
    assert!((0..5).any(|_| attempt().is_some()), "every shutdown ran out of time");
}

fn was_in_time(log: &str) -> Option<()> {
    (!log.contains("still busy")).then_some(())
}

/// Stops a node, and returns `None` if its shutdown was cut short.
fn stop_in_time(cluster: &mut Cluster, at: usize) -> Option<()> {
    assert!(cluster.node(at).signal("TERM").success());
    let log = cluster.node(at).log();
    cluster.kill(at);
    was_in_time(&log)
}

#[test]
fn every_applied_write_is_answered() {
    for size in [3, 1] {
        until_in_time(|| {
            let mut cluster = Cluster::builder(size).frontends().start();
            let at = meta_leader(&cluster);
            let Ports { redis, http, .. } = cluster.ports(at);
            let answered = write_until_stopped(redis, http, || stop_in_time(&mut cluster, at))?;
            cluster.restart(at);
            assert_eq!(applied(redis), answered, "{size} nodes");
            Some(())
        });
    }
}

#[test]
fn dev_cluster_answers_every_applied_write() {
    until_in_time(stop_dev_cluster_under_load);
}

fn stop_dev_cluster_under_load() -> Option<()> {
    let cluster = Cluster::builder(1).prepare();
    let Ports { redis, http, .. } = cluster.ports(0);
    let base = ports::free(3)[0];
    let start = || {
        let mut command: Command = build::kv_node();
        let options = format!(
            "dev --base-port {base} --redis 127.0.0.1:{redis} --http 127.0.0.1:{http} --data-dir"
        );
        command.args(options.split(' ')).arg(cluster.path("dev"));
        Process::start_with_output(command, &cluster.path("log"))
    };
    let mut dev: Process = start();
    crate::feeds::wait_for(&dev, "Ctrl-C");
    let answered: [i64; 2] = write_until_stopped(redis, http, || {
        assert!(dev.signal("INT").success());
        was_in_time(&dev.log())
    })?;
    let _dev: Process = start();
    assert_eq!(applied(redis), answered);
    Some(())
}

#[test]
fn waiting_requests_end_without_effect_and_readiness_fails() {
    until_in_time(stop_node_with_waiting_requests);
}

fn stop_node_with_waiting_requests() -> Option<()> {
    let mut cluster = Cluster::builder(3).frontends().start();
    // The leader survives, so it would apply a write that was left in its lock queue.
    let at: usize = wait::until("a node that leads no shard", || {
        let idle: Vec<usize> = (0..3).filter(|at| cluster.led_count(*at) == Some(0)).collect();
        (idle.len() == 2).then(|| idle[0])
    });
    let (port, admin, client) = (cluster.ports(at).http, cluster.ports(at).admin, cluster.client());
    let api = Api::at(port);
    let ask = |line: &str| api.ask(line, &[], b"").ok();
    ask("PUT /v1/feed");
    let [hold, wait_for_lock]: [String; 2] = [(); 2].map(|()| {
        let lease = ask("POST /v1/leases?ttl_ms=600000");
        format!("POST /v1/locks/job?wait_ms=60000&lease={}", lease["lease"].as_str().unwrap())
    });
    ask(&hold);
    let mut txn = client.begin().unwrap();
    txn.counter("locked").add(7).unwrap();

    let [mut blocked, mut writer, mut mover, mut idle]: [Connection; 4] =
        [(); 4].map(|()| cluster.redis(at));
    writer.send(&[["INCR", "locked"]]);
    mover.send(&[["RENAME", "locked", "moved"]]);
    blocked.send(&[&["PING"][..], &["BLPOP", "jobs", "0"], &["INCR", "locked"]]);
    let [put, lock, mut watch] =
        ["PUT /v1/keys/locked", &wait_for_lock, "GET /v1/watch"].map(|line| request(port, line));
    watch.read_exact(&mut [0]).unwrap();
    wait::until("the waiters", || {
        let is_queued: bool = !ask("GET /v1/locks/job")["waiting"][0].is_null();
        (is_queued && idle.say("INFO clients").contains("blocked_clients:1")).then_some(())
    });
    let readiness = thread::scope(|scope| {
        let stopping = scope.spawn(|| stop_in_time(&mut cluster, at));
        assert_eq!(idle.next_reply(), None);
        let readiness = http::send(("127.0.0.1", admin), "GET /readyz?verbose", "", b"")
            .and_then(std::io::read_to_string);
        stopping.join().unwrap()?;
        // The node may have ended before it was asked.
        readiness.ok().filter(|text| !text.is_empty())
    })?;
    assert!(
        readiness.contains(" 503 ") && readiness.contains("\"is_not_stopping\":false"),
        "{readiness}"
    );
    assert_eq!(
        [blocked.next_reply(), blocked.next_reply()],
        [Some(Reply::Status("PONG".into())), None]
    );
    for mut connection in [writer, mover] {
        let reply = words(&connection.next_reply().unwrap());
        if reply == ["UNKNOWN"] {
            // The leader did not confirm the cancellation in time.
            return None;
        }
        assert_eq!(reply, ["CLUSTERDOWN"]);
    }
    for (stream, expected) in [(put, " 503 "), (lock, " 202 "), (watch, "shutting down")] {
        let text: String = response(stream);
        assert!(text.contains(expected), "{text}");
    }
    txn.commit().unwrap();
    assert_eq!(client.counter("locked").add(0).unwrap(), 7);
    Some(())
}

fn check_rolling_restart(options: &[&str]) {
    type Operation = fn(&Client) -> Result<(), ClientError>;
    let operations: [Operation; 3] = [
        |client| client.put("key", "value").map(drop),
        |client| client.counter("count").add(1).map(drop),
        // These keys are on different shards.
        |client| {
            client
                .transact(|txn| txn.counter("a").add(1).and_then(|_| txn.counter("bee").add(1)))
                .map(drop)
        },
    ];
    let mut cluster = Cluster::builder(3).options(options).start();
    let (client, is_over, counts) =
        (cluster.client(), AtomicBool::new(false), <[AtomicI64; 3]>::default());
    let run = |kind: usize| {
        while !is_over.load(Relaxed) {
            operations[kind](&client).unwrap();
            counts[kind].fetch_add(1, Relaxed);
        }
    };
    let await_progress = || {
        for count in &counts {
            let goal: i64 = count.load(Relaxed) + 20;
            wait::until("progress", || (count.load(Relaxed) >= goal).then_some(()));
        }
    };
    thread::scope(|scope| {
        for worker in 0..6 {
            scope.spawn(move || run(worker % 3));
        }
        let restarts = scope.spawn(|| {
            await_progress();
            let first: usize = meta_leader(&cluster);
            for at in (first..first + 3).map(|at| at % 3) {
                cluster.stop(at);
                await_progress();
                cluster.restart(at);
                cluster.wait_until_ready();
                await_progress();
            }
            let log: String = cluster.node(first).log();
            let (_, shutdown) = log.split_once("stopping: SIGTERM").unwrap();
            assert!(
                shutdown.split("listens on").next().unwrap().contains("no longer leads"),
                "{log}"
            );
        });
        let result = restarts.join();
        is_over.store(true, Relaxed);
        result.unwrap();
    });
    let [_, increments, transactions] = counts.map(AtomicI64::into_inner);
    let stored: [i64; 3] = ["count", "a", "bee"].map(|key| client.counter(key).add(0).unwrap());
    assert_eq!(stored, [increments, transactions, transactions]);
}

#[test]
#[ignore = "slow"]
fn rolling_restart_causes_no_errors() {
    check_rolling_restart(&[]);
}

#[test]
#[ignore = "slow"]
fn rolling_restart_with_leader_leases_causes_no_errors() {
    check_rolling_restart(&["--leader-lease"]);
}
