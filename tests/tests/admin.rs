//! The admin address as probes, load balancers and people use it.
//!
//! What would go wrong: a supervisor restarts a node again and again because its disk is full; a
//! probe that speaks HTTP a little differently takes a healthy node for dead; one that never ends
//! its request keeps the others out.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::process::Command;

use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::{build, ports, wait};
use serde_json::{Value as Json, json};

/// A node with an admin address.
struct Node {
    _cluster: Cluster,
    _process: Process,
    admin: String,
}

impl Node {
    /// Starts one of `peers` nodes that form a cluster.
    fn start(peers: u16) -> Self {
        let cluster = Cluster::prepare(peers);
        let command = cluster.command(0);
        Self::run(cluster, command)
    }

    fn run(cluster: Cluster, mut command: Command) -> Self {
        let admin = format!("127.0.0.1:{}", ports::free(1)[0]);
        command.args(["--admin", &admin]);
        let process = Process::start(command, &cluster.path("admin.log"));
        wait::until("the admin address", || TcpStream::connect(&admin).ok());
        Self { _cluster: cluster, _process: process, admin }
    }

    fn ask(&self, request: impl AsRef<[u8]>) -> String {
        let mut stream = TcpStream::connect(&self.admin).unwrap();
        stream.write_all(request.as_ref()).unwrap();
        let mut answer = String::new();
        // It may close with something unread.
        let _ = stream.read_to_string(&mut answer);
        answer
    }

    /// Code and body of an answer.
    fn get(&self, path: &str) -> (u16, Json) {
        let answer = self.ask(format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n"));
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        let code = head.split(' ').nth(1).unwrap().parse().unwrap();
        (code, serde_json::from_str(body).unwrap())
    }

    fn wait_until_healthy(&self) {
        wait::until("a healthy node", || (self.get("/healthz").0 == 200).then_some(()));
    }

    #[track_caller]
    fn check(&self, request: impl AsRef<[u8]>, code: &str) -> String {
        let answer = self.ask(&request);
        let shown = String::from_utf8_lossy(request.as_ref()).into_owned();
        assert_eq!(answer.split(' ').nth(1), Some(code), "{shown:?}: {answer}");
        answer
    }
}

#[test]
fn every_way_to_ask_that_http_has_is_understood() {
    let node = Node::start(1);
    node.wait_until_healthy();
    let get = node.check("GET /healthz HTTP/1.1\r\n\r\n", "200");
    let (head, body) = get.split_once("\r\n\r\n").unwrap();
    assert_eq!(body, "{\"healthy\":true}\n");
    let head_alone = node.check("HEAD /healthz HTTP/1.1\r\nHost: x\r\n\r\n", "200");
    assert!(head_alone.ends_with("\r\n\r\n"), "no body: {head_alone}");
    for line in ["Content-Type: application/json", "Content-Length: 17", "Connection: close"] {
        let has = |head: &str| head.lines().any(|it| it.eq_ignore_ascii_case(line));
        assert!(has(head) && has(&head_alone), "{line}: {head}\n{head_alone}");
    }
    node.check(format!("GET http://{}/healthz HTTP/1.1\r\nHost: x\r\n\r\n", node.admin), "200");
    node.check(b"GET /healthz HTTP/1.1\r\nHost: x\r\nX-Name: Andr\xe9\r\n\r\n", "200");
    node.check("GET /healthz HTTP/1.1\nHost: x\n\n", "200");
    node.check("GET /status?pretty HTTP/1.0\r\n\r\n", "200");
    node.check("GET /other HTTP/1.1\r\n\r\n", "404");
    node.check("POST /status HTTP/1.1\r\n\r\n", "405");
    node.check("nonsense\r\n\r\n", "400");
    node.check(format!("GET /status HTTP/1.1\r\nX: {}\r\n\r\n", "x".repeat(16 * 1024)), "431");
    let mut closed = TcpStream::connect(&node.admin).unwrap();
    closed.write_all(b"GET /healthz HTTP/1.1\r\n\r\n").unwrap();
    closed.shutdown(Shutdown::Write).unwrap();
    let mut answer = String::new();
    closed.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
}

#[test]
fn requests_that_never_end_keep_nobody_out() {
    let node = Node::start(1);
    node.wait_until_healthy();
    let mut slow: Vec<_> = (0..40)
        .map(|_| {
            let mut stream = TcpStream::connect(&node.admin).unwrap();
            // Those beyond the limit are closed.
            let _ = stream.write_all(b"GET /status");
            stream
        })
        .collect();
    for stream in &mut slow {
        let mut answer = vec![];
        let _ = stream.read_to_end(&mut answer);
        assert!(answer.is_empty());
    }
    assert_eq!(node.get("/livez").0, 200);
}

#[test]
fn node_without_disk_space_is_alive_and_not_ready() {
    let cluster = Cluster::prepare(1);
    // Memory has less room than the largest reserve, whatever the machine.
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    let address = cluster.address(0);
    let mut command = build::kv_node();
    command.args(["start", "--id", "1", "--listen", &address, "--peers", &format!("1={address}")]);
    command.args(["--disk-reserve", "1048576", "--data-dir"]).arg(dir.path());
    let node = Node::run(cluster, command);
    let checks = json!({
        "has_joined": true,
        "is_reached": true,
        "is_undamaged": true,
        "has_disk_space": false,
        "knows_leaders": true,
        "has_valid_certificate": true,
        "is_caught_up": true,
        "is_not_stopping": true,
    });
    let expected = (503, json!({ "ready": false, "checks": checks }));
    wait::until("a full disk", || (node.get("/readyz?verbose") == expected).then_some(()));
    assert_eq!(node.get("/readyz"), (503, json!({ "ready": false })));
    for (query, code) in [
        ("has_disk_space", 200),
        ("is_reached%2Chas_disk_space", 200),
        ("is_reached&exclude=has_disk_space", 200),
        ("is_reached", 503),
        ("disk", 400),
    ] {
        assert_eq!(node.get(&format!("/readyz?exclude={query}")).0, code, "{query}");
    }
    let health = ["health", "--admin", &node.admin, "--exclude", "has_disk_space"];
    assert!(build::kv_node().args(health).output().unwrap().status.success());
    assert_eq!(node.get("/healthz"), (503, json!({ "healthy": false })));
    assert_eq!(node.get("/livez"), (200, json!({ "alive": true })));
    assert_eq!(node.get("/status").1["is_full"], json!(true));
}

#[test]
fn node_that_waits_for_a_cluster_is_alive_and_not_ready() {
    let node = Node::start(2);
    let (code, body) = node.get("/readyz?verbose=1");
    assert_eq!((code, &body["checks"]["has_joined"]), (503, &json!(false)));
    assert_eq!(node.get("/livez").0, 200);
}
