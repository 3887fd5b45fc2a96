//! The admin address as probes, load balancers and people use it.
//!
//! What would go wrong: a supervisor restarts a node again and again because its disk is full; a
//! probe that speaks HTTP a little differently takes a healthy node for dead; one that never ends
//! its request keeps the others out.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};

use kv_tests::cluster::Cluster;
use kv_tests::run::Run;
use kv_tests::{build, wait};
use serde_json::{Value as Json, json};

/// The admin address of the first node.
pub(crate) trait Admin {
    fn admin_address(&self) -> String;

    /// Sends raw bytes and returns the whole response.
    fn ask_admin(&self, request: impl AsRef<[u8]>) -> String {
        let mut stream =
            wait::until("the admin address", || TcpStream::connect(self.admin_address()).ok());
        stream.write_all(request.as_ref()).unwrap();
        let mut answer = String::new();
        // It may close with something unread.
        let _ = stream.read_to_string(&mut answer);
        answer
    }

    /// The status code and body of a response.
    fn probe(&self, path: &str) -> (u16, Json) {
        let answer = self.ask_admin(format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n"));
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        let code = head.split(' ').nth(1).unwrap().parse().unwrap();
        (code, serde_json::from_str(body).unwrap())
    }

    /// A counter of native connections, by its name in `/status`.
    fn connection_count(&self, name: &str) -> u64 {
        let (code, status) = self.probe("/status");
        assert_eq!(code, 200, "{status}");
        status["connections"][name].as_u64().unwrap()
    }
}

impl Admin for Cluster {
    fn admin_address(&self) -> String {
        format!("{}:{}", self.ip(0), self.ports(0).admin)
    }
}

fn wait_until_healthy(cluster: &Cluster) {
    wait::until("a healthy node", || (cluster.probe("/healthz").0 == 200).then_some(()));
}

#[track_caller]
fn check(cluster: &Cluster, request: impl AsRef<[u8]>, code: &str) -> String {
    let answer = cluster.ask_admin(&request);
    let shown = String::from_utf8_lossy(request.as_ref());
    assert_eq!(answer.split(' ').nth(1), Some(code), "{shown:?}: {answer}");
    answer
}

#[test]
fn every_way_to_ask_that_http_has_is_understood() {
    let cluster = Cluster::builder(1).frontends().start();
    wait_until_healthy(&cluster);
    let get = check(&cluster, "GET /healthz HTTP/1.1\r\n\r\n", "200");
    let (head, body) = get.split_once("\r\n\r\n").unwrap();
    assert_eq!(body, "{\"healthy\":true}\n");
    let head_alone = check(&cluster, "HEAD /healthz HTTP/1.1\r\nHost: x\r\n\r\n", "200");
    assert!(head_alone.ends_with("\r\n\r\n"), "no body: {head_alone}");
    for line in ["Content-Type: application/json", "Content-Length: 17", "Connection: close"] {
        let has = |head: &str| head.lines().any(|it| it.eq_ignore_ascii_case(line));
        assert!(has(head) && has(&head_alone), "{line}: {head}\n{head_alone}");
    }
    check(
        &cluster,
        format!("GET http://{}/healthz HTTP/1.1\r\nHost: x\r\n\r\n", cluster.admin_address()),
        "200",
    );
    check(&cluster, b"GET /healthz HTTP/1.1\r\nHost: x\r\nX-Name: Andr\xe9\r\n\r\n", "200");
    check(&cluster, "GET /healthz HTTP/1.1\nHost: x\n\n", "200");
    check(&cluster, "GET /status?pretty HTTP/1.0\r\n\r\n", "200");
    check(&cluster, "GET /other HTTP/1.1\r\n\r\n", "404");
    check(&cluster, "POST /status HTTP/1.1\r\n\r\n", "405");
    check(&cluster, "nonsense\r\n\r\n", "400");
    check(&cluster, format!("GET /status HTTP/1.1\r\nX: {}\r\n\r\n", "x".repeat(16 * 1024)), "431");
    let mut closed = TcpStream::connect(cluster.admin_address()).unwrap();
    closed.write_all(b"GET /healthz HTTP/1.1\r\n\r\n").unwrap();
    closed.shutdown(Shutdown::Write).unwrap();
    let mut answer = String::new();
    closed.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
}

#[test]
fn requests_that_never_end_keep_nobody_out() {
    let cluster = Cluster::builder(1).frontends().start();
    wait_until_healthy(&cluster);
    let mut slow: Vec<_> = (0..40)
        .map(|_| {
            let mut stream = TcpStream::connect(cluster.admin_address()).unwrap();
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
    assert_eq!(cluster.probe("/livez").0, 200);
}

#[test]
fn node_without_disk_space_is_alive_and_not_ready() {
    // The largest reserve is 1 TiB, which is more than the data directory has.
    let mut cluster =
        Cluster::builder(1).frontends().options(&["--disk-reserve", "1048576"]).prepare();
    cluster.restart(0);
    let checks = json!({
        "has_joined": true,
        "is_reached": true,
        "is_undamaged": true,
        "has_disk_space": false,
        "knows_leaders": true,
        "has_valid_certificate": true,
        "is_caught_up": true,
        "has_no_predecessor": true,
        "votes_as_planned": true,
        "is_not_stopping": true,
    });
    let expected = (503, json!({ "ready": false, "checks": checks }));
    wait::until("a full disk", || (cluster.probe("/readyz?verbose") == expected).then_some(()));
    assert_eq!(cluster.probe("/readyz"), (503, json!({ "ready": false })));
    for (query, code) in [
        ("has_disk_space", 200),
        ("is_reached%2Chas_disk_space", 200),
        ("is_reached&exclude=has_disk_space", 200),
        ("is_reached", 503),
        ("disk", 400),
    ] {
        assert_eq!(cluster.probe(&format!("/readyz?exclude={query}")).0, code, "{query}");
    }
    Run::new(build::kv_node())
        .line("health --exclude has_disk_space --admin")
        .arg(cluster.admin_address())
        .succeeds();
    assert_eq!(cluster.probe("/healthz"), (503, json!({ "healthy": false })));
    assert_eq!(cluster.probe("/livez"), (200, json!({ "alive": true })));
    assert_eq!(cluster.probe("/status").1["is_full"], json!(true));
}

#[test]
fn node_that_waits_for_a_cluster_is_alive_and_not_ready() {
    let mut cluster = Cluster::builder(2).frontends().prepare();
    cluster.restart(0);
    let (code, body) = cluster.probe("/readyz?verbose=1");
    assert_eq!((code, &body["checks"]["has_joined"]), (503, &json!(false)));
    assert_eq!(cluster.probe("/livez").0, 200);
}
