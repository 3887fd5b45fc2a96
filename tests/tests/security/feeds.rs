//! Watches, leases and locks among several users.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use kv_client::access::{AccessChange, Right};
use kv_client::feeds::Feed;
use kv_tests::process::Process;
use kv_tests::wait;

use super::{PLAIN_CLIENTS, Secured as _, fails, secured};

#[test]
fn lease_serves_only_its_user_and_ends_after_its_user_has_gone() {
    let cluster = secured(1, PLAIN_CLIENTS);
    let [ann, bob] =
        ["ann", "bob"].map(|name| cluster.add_user(name, Some((Right::Write, "default", "p/"))));
    let run = |token: &str, line: &str| cluster.kv(line).env("KV_TOKEN", token);
    let id: String = run(&ann, "lease grant 300d").succeeds().all().trim().into();
    run(&ann, &format!("put p/a 1 --lease {id}")).succeeds();
    for line in ["lease renew", "lease revoke", "put p/b 1 --lease"] {
        fails(run(&bob, &format!("{line} {id}")), "belongs to another user");
    }
    let short: String = run(&ann, "lease grant 4m").succeeds().all().trim().into();
    run(&ann, &format!("put p/short 1 --lease {short}")).succeeds();
    cluster.change(AccessChange::RemoveUser("ann".into()));
    wait::until("the key has ended", || cluster.root().get("p/a").unwrap().is_none().then_some(()));
    assert!(cluster.root().get("p/short").unwrap().is_some(), "its holder may still be working");
}

#[test]
fn running_watches_end_with_the_right_to_read() {
    let cluster = secured(1, PLAIN_CLIENTS);
    let token: String = cluster.add_user("ann", Some((Right::Read, "default", "p/")));
    let root = cluster.root();
    root.wait(root.store().set_feed(Some(Feed::default()))).unwrap();
    let command = cluster.kv("watch --prefix p/ --progress").env("KV_TOKEN", &token).into_command();
    let mut watch = Process::start_with_output(command, &cluster.path("watch"));
    wait::until("the watch runs", || watch.log().contains("progress").then_some(()));
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.ports(0).http)).unwrap();
    stream.set_read_timeout(Some(wait::PATIENCE)).unwrap();
    write!(stream, "GET /v1/watch?prefix=p/ HTTP/1.0\r\nAuthorization: Bearer {token}\r\n\r\n")
        .unwrap();
    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    assert!(lines.next().unwrap().contains(" 200 "));

    cluster.change(AccessChange::SetRight("of-ann".into(), None, "default".into(), "p/".into()));
    cluster.root().put("p/secret", "1").unwrap();
    let rest: String = lines.collect();
    assert!(rest.contains("needs read") && !rest.contains("secret"), "{rest}");
    assert_eq!(watch.wait().code(), Some(2));
    assert!(
        watch.log().contains("needs read") && !watch.log().contains("secret"),
        "{}",
        watch.log()
    );
}
