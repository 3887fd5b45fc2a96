//! A node without a quorum closes the connections that only listen, and an election closes none.

use std::io::{BufRead as _, BufReader, Read as _};

use kv_tests::doors::{Connection, Doors, words};
use kv_tests::wait;

use crate::graceful::{meta_leader, request, response, start};

#[test]
fn listeners_survive_an_election_but_not_the_loss_of_quorum() {
    let mut doors: Doors = start(3, "");
    let leader: usize = meta_leader(&doors);
    let [at, other]: [usize; 2] = [1, 2].map(|step| (leader + step) % 3);
    assert!(response(request(doors.http[at], "PUT /v1/feed")).contains(" 200 "));
    let [mut subscriber, mut monitor, mut cache, mut plain]: [Connection; 4] =
        [(); 4].map(|()| doors.connect(at));
    assert_eq!(subscriber.say("SUBSCRIBE news"), "subscribe news 1");
    cache.say("HELLO 3");
    assert_eq!([cache.say("CLIENT TRACKING ON"), monitor.say("MONITOR")], ["OK", "OK"]);
    let mut watch = request(doors.http[at], "GET /v1/watch");
    watch.read_exact(&mut [0]).unwrap();

    doors.cluster.kill(leader);
    wait::until("a new leader", || (plain.say("PUBLISH news elected") == "1").then_some(()));
    assert_eq!(words(&subscriber.next_reply().unwrap()), ["message", "news", "elected"]);

    doors.cluster.kill(other);
    let events: String = response(watch);
    assert!(
        events.contains("event: error") && events.contains("cannot reach a quorum"),
        "{events}"
    );
    assert_eq!(words(&cache.next_reply().unwrap()), ["invalidate", "nil"]);
    for mut listener in [subscriber, monitor, cache] {
        while listener.next_reply().is_some() {}
    }
    assert_eq!(plain.say("PING"), "PONG");

    doors.restart(other);
    wait::until("watches to work again", || {
        let lines = BufReader::new(request(doors.http[at], "GET /v1/watch")).lines();
        lines.map_while(Result::ok).find(|line| line == "event: progress")
    });
}
