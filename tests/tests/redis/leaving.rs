//! Clients that close their connections before the replies, at both ports.
//!
//! What would go wrong: a library gives up during an outage and sends its command again, and both copies run.

use std::io::Read as _;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use kv_tests::doors::Doors;
use kv_tests::{http, wait};

fn put(port: u16, key: &str) -> TcpStream {
    http::send(("127.0.0.1", port), &format!("PUT /v1/keys/{key}"), "", b"1").unwrap()
}

#[test]
fn commands_of_a_client_that_has_left_run_unless_they_wait_for_a_leader() {
    let mut doors = Doors::start(3);
    let mut staying = doors.connect(0);
    assert_eq!(staying.say("RPUSH jobs a b c"), "3");
    doors.connect(0).send(&vec![["INCR", "sound"]; 200]);
    drop(put(doors.http[0], "sound-put"));
    wait::until("all that was sent", || {
        (staying.say("MGET sound sound-put") == "200 1").then_some(())
    });

    [1, 2].into_iter().for_each(|at| doors.cluster.kill(at));
    let is_leaderless =
        |status: kv_core::node::Status| status.shards.iter().all(|it| it.leader.is_none());
    wait::until("the end of all leaderships", || {
        doors.cluster.status(0).is_some_and(is_leaderless).then_some(())
    });
    let (began, mut waiting) = (Instant::now(), put(doors.http[0], "answered"));
    assert!(["UNKNOWN", "CLUSTERDOWN"].contains(&&*staying.say("INCR count")));
    let mut answer = String::new();
    waiting.read_to_string(&mut answer).unwrap();
    // The limits without a leader are 4 s, and the others 10 s and 20 s.
    assert!(answer.contains(" 50") && began.elapsed() < Duration::from_secs(8), "{answer}");

    let leaving = [
        &["INCR", "count"][..],
        &["LPOP", "jobs"],
        &["BLPOP", "jobs", "0"],
        &["MSET", "x", "1", "y", "1"],
    ]
    .map(|words| {
        let mut connection = doors.connect(0);
        connection.send(&[words, &["INCR", "count"]]);
        connection
    });
    drop((leaving, put(doors.http[0], "left")));
    [1, 2].into_iter().for_each(|at| doors.restart(at));
    doors.cluster.wait_until_ready();
    // A command that still waited would be repeated within this time.
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(
        [staying.say("MGET count left answered x y"), staying.say("LLEN jobs")],
        ["nil nil nil nil nil", "3"]
    );
}
