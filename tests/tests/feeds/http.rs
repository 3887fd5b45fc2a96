//! Server-sent events, leases and locks over HTTP.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use kv_tests::cluster::Cluster;
use kv_tests::wait;
use serde_json::{Value, json};

use crate::http::api::Api;

/// The events of a watch.
struct Events(BufReader<TcpStream>);

impl Events {
    fn open(port: u16, query: &str, header: &str) -> Self {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream.set_read_timeout(Some(wait::PATIENCE)).unwrap();
        write!(stream, "GET /v1/watch?{query} HTTP/1.0\r\n{header}\r\n").unwrap();
        let mut events = Self(BufReader::new(stream));
        let head: Vec<String> = events.block();
        assert!(head.iter().any(|line| line == "Content-Type: text/event-stream"), "{head:?}");
        assert!(head.iter().any(|line| line == "X-Accel-Buffering: no"), "{head:?}");
        events
    }

    fn block(&mut self) -> Vec<String> {
        self.0.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect()
    }

    /// The name, the id and the data of the next event.
    fn next(&mut self) -> (String, String, Value) {
        let lines: Vec<String> = self.block();
        let field = |name: &str| {
            lines.iter().find_map(|it| it.strip_prefix(name)).unwrap_or_default().to_owned()
        };
        (field("event: "), field("id: "), field("data: ").parse().unwrap())
    }

    /// The id and the first change of the next commit.
    fn change(&mut self) -> (String, Value) {
        wait::until("a commit comes", || match self.next() {
            (name, ..) if name == "progress" => None,
            (name, id, data) if name.is_empty() => Some((id, data["changes"][0].clone())),
            other => panic!("{other:?}"),
        })
    }
}

/// Uses each operation of the description but the watch, which has no end.
pub(crate) fn use_all(api: &Api) {
    let ask = |request: &str| api.ask(request, &[], b"");
    assert_eq!(ask("GET /v1/watch?key=a").error(), "404 no_feed");
    ask("PUT /v1/feed?retention_ms=60000").ok();
    ask("PUT /v1/feed?values=false").ok();
    assert_eq!(ask("GET /v1/feed").ok(), json!({ "retention_ms": 60_000, "values": false }));
    assert_eq!(api.ask("GET /v1/watch", &[("Last-Event-ID", "17")], b"").error(), "400 invalid");
    assert_eq!(ask("GET /v1/watch?after=1").error(), "410 too_old");
    ask("DELETE /v1/feed").ok();

    let grant = || ask("POST /v1/leases?ttl_ms=3600000").ok()["lease"].as_str().unwrap().to_owned();
    let (ann, bob): (String, String) = (grant(), grant());
    api.ask(&format!("PUT /v1/keys/leased?lease={ann}"), &[], b"1").ok();
    ask(&format!("POST /v1/leases/{ann}/renew")).ok();
    assert_eq!(ask(&format!("GET /v1/leases/{ann}")).ok()["keys"], json!(["leased"]));
    let held: Value = api.ask(&format!("POST /v1/locks/job?lease={ann}"), &[], b"ann").ok();
    let (token, wait) =
        (held["token"].as_str().unwrap(), format!("POST /v1/locks/job?lease={bob}&wait_ms=0"));
    let waiting: Value = ask(&wait).lines().remove(0);
    assert_eq!((&held["held"], &waiting["held"]), (&true.into(), &false.into()));
    let line: Value = ask("GET /v1/locks/job?known=0").ok();
    assert_eq!(
        (&line["holder"]["value"], &line["waiting"][0]["token"]),
        (&"ann".into(), &waiting["token"])
    );
    let listed: Value =
        json!([{ "name": "job", "holder": line["holder"], "waiting": line["waiting"] }]);
    assert_eq!(ask("GET /v1/locks").ok()["locks"], listed);
    assert_eq!(ask("GET /v1/leases").ok()["leases"].as_array().unwrap().len(), 2);

    let guarded = |request: &str| api.ask(&format!("{request}?lock=job&token={token}"), &[], b"");
    guarded("PUT /v1/keys/guarded").ok();
    assert_eq!(ask(&format!("DELETE /v1/locks/job?token={token}")).status, 204);
    assert_eq!(ask(&wait).ok(), json!({ "held": true, "token": waiting["token"] }));
    for request in ["PUT /v1/keys/guarded", "DELETE /v1/keys/guarded"] {
        assert_eq!(guarded(request).error(), "412 not_holder");
    }
    let batch: Value = json!({ "writes": [{ "delete": { "key": "guarded" } }] });
    assert_eq!(
        api.post(&format!("/v1/batch?lock=job&token={token}"), &batch).error(),
        "412 not_holder"
    );
    assert_eq!(ask(&format!("DELETE /v1/leases/{ann}")).status, 204);
    assert_eq!(ask("GET /v1/keys/leased").error(), "404 no_key");
    assert_eq!(ask(&format!("POST /v1/leases/{ann}/renew")).error(), "404 no_lease");
}

#[test]
fn watchers_get_their_keys_resume_by_their_last_id_and_hear_of_the_end() {
    let cluster = Cluster::builder(1).frontends().start();
    let (client, api, port) =
        (cluster.client(), Api::at(cluster.ports(0).http), cluster.ports(0).http);
    api.ask("PUT /v1/feed", &[], b"").ok();
    client.put("u/old", "1").unwrap();
    let (mut all, mut one) =
        (Events::open(port, "prefix=u/&snapshot", ""), Events::open(port, "key=u/b", ""));
    let (name, id, data) = all.next();
    assert_eq!((&*name, &*id, &data["changes"][0]["key"]), ("snapshot", "", &"u/old".into()));
    for (key, value) in
        [("u/a", &b"x\n\nevent: error"[..]), ("other", b""), ("u/bb", b""), ("u/b", b"\xff")]
    {
        client.put(key, value).unwrap();
    }
    let (id, first) = all.change();
    assert_eq!(first["value"], "x\n\nevent: error");
    assert_eq!(one.change().1["value"], json!({ "b64": "/w==" }));
    let mut resumed = Events::open(port, "prefix=u/&snapshot", &format!("Last-Event-ID: {id}\r\n"));
    assert_eq!([(); 2].map(|()| resumed.change().1["key"].clone()), ["u/bb", "u/b"]);
    assert_eq!(
        api.ask("GET /v1/watch?key=u/b", &[("Last-Event-ID", &id)], b"").error(),
        "400 invalid"
    );
    api.ask("DELETE /v1/feed", &[], b"").ok();
    let (name, _, data) = one.next();
    assert_eq!((&*name, &data["error"]), ("error", &"no_feed".into()));
}

#[test]
#[ignore = "slow"]
fn event_source_is_told_to_reconnect_when_other_clients_get_503() {
    let check = |port: u16| {
        let [plain, browser] = ["*/*", "text/event-stream"].map(|accept| {
            let mut stream =
                wait::until("the port opens", || TcpStream::connect(("127.0.0.1", port)).ok());
            stream.set_read_timeout(Some(wait::PATIENCE)).unwrap();
            write!(stream, "GET /v1/watch HTTP/1.0\r\nAccept: {accept}\r\n\r\n").unwrap();
            stream
        });
        let [plain, browser] =
            [plain, browser].map(|stream| std::io::read_to_string(stream).unwrap());
        assert!(plain.contains(" 503 "), "{plain}");
        for expected in [" 200 OK", "Content-Type: text/event-stream", "\nretry: 1000\n"] {
            assert!(browser.contains(expected), "{browser}");
        }
    };
    // First before the node has joined its cluster, and then without a quorum.
    let mut cluster = Cluster::builder(2).frontends().prepare();
    cluster.restart(0);
    check(cluster.ports(0).http);
    cluster.restart(1);
    cluster.wait_until_ready();
    cluster.kill(1);
    check(cluster.ports(0).http);
}

#[test]
#[ignore = "slow"]
fn watchers_that_do_not_read_cost_bounded_memory_and_miss_nothing() {
    let mut cluster = Cluster::builder(1).frontends().start();
    let (client, port) = (cluster.client(), cluster.ports(0).http);
    Api::at(port).ask("PUT /v1/feed", &[], b"").ok();
    let mut stalled: Vec<Events> = (0..50).map(|_| Events::open(port, "prefix=big/", "")).collect();
    let mut reader = Events::open(port, "prefix=big/", "");
    let (before, count): (u64, usize) = (cluster.node(0).memory_kib("RssAnon"), 800);
    // 32 MB, twice what the port keeps; a queue for each watcher would take 1.6 GB.
    for number in 0..count {
        client.put(format!("big/{number}"), vec![b'v'; 40_000]).unwrap();
        assert_eq!(reader.change().1["key"], format!("big/{number}"));
    }
    let grown_mib: u64 = cluster.node(0).memory_kib("RssAnon").saturating_sub(before) >> 10;
    assert!(grown_mib < 400, "{grown_mib} MiB");
    (0..count).for_each(|number| assert_eq!(stalled[0].change().1["key"], format!("big/{number}")));
}
