//! Watches, leases and locks among several users.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use kv_client::access::{AccessChange, Right};
use kv_client::feeds::Feed;
use kv_tests::process::Process;
use kv_tests::wait;

use super::{PLAIN_CLIENTS, Rig, fails, succeeded};

#[test]
fn lease_serves_only_its_user_and_ends_after_its_user_has_gone() {
    let rig = Rig::start(1, PLAIN_CLIENTS);
    let [ann, bob] =
        ["ann", "bob"].map(|name| rig.add_user(name, Some((Right::Write, "default", "p/"))));
    let kv = |token: &str, line: &str| {
        let mut command = rig.kv(&line.split(' ').collect::<Vec<&str>>());
        command.env("KV_TOKEN", token);
        command
    };
    let id: String = succeeded(&mut kv(&ann, "lease grant 300d")).trim().into();
    succeeded(&mut kv(&ann, &format!("put p/a 1 --lease {id}")));
    for line in ["lease renew", "lease revoke", "put p/b 1 --lease"] {
        fails(&mut kv(&bob, &format!("{line} {id}")), "belongs to another user");
    }
    let short: String = succeeded(&mut kv(&ann, "lease grant 4m")).trim().into();
    succeeded(&mut kv(&ann, &format!("put p/short 1 --lease {short}")));
    rig.change(AccessChange::RemoveUser("ann".into()));
    wait::until("the key has ended", || rig.root().get("p/a").unwrap().is_none().then_some(()));
    assert!(rig.root().get("p/short").unwrap().is_some(), "its holder may still be working");
}

#[test]
fn running_watches_end_with_the_right_to_read() {
    let rig = Rig::start(1, PLAIN_CLIENTS);
    let token: String = rig.add_user("ann", Some((Right::Read, "default", "p/")));
    let root = rig.root();
    root.wait(root.store().set_feed(Some(Feed::default()))).unwrap();
    let mut command = rig.kv(&["watch", "--prefix", "p/", "--progress"]);
    command.env("KV_TOKEN", &token);
    let mut watch = Process::start_with_output(command, &rig.path("watch"));
    wait::until("the watch runs", || watch.log().contains("progress").then_some(()));
    let mut stream = TcpStream::connect(("127.0.0.1", rig.doors.http[0])).unwrap();
    stream.set_read_timeout(Some(wait::PATIENCE)).unwrap();
    write!(stream, "GET /v1/watch?prefix=p/ HTTP/1.0\r\nAuthorization: Bearer {token}\r\n\r\n")
        .unwrap();
    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    assert!(lines.next().unwrap().contains(" 200 "));

    rig.change(AccessChange::SetRight("of-ann".into(), None, "default".into(), "p/".into()));
    rig.root().put("p/secret", "1").unwrap();
    let rest: String = lines.collect();
    assert!(rest.contains("needs read") && !rest.contains("secret"), "{rest}");
    assert_eq!(watch.wait().code(), Some(2));
    assert!(
        watch.log().contains("needs read") && !watch.log().contains("secret"),
        "{}",
        watch.log()
    );
}
