//! Blocking pops, and commands whose leader dies.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use kv_core::op::Key;
use kv_core::ring;
use kv_tests::doors::{Connection, Doors, words};
use kv_tests::wait;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The place of the node that leads the shard of a key.
fn leader_of(doors: &Doors, key: &'static str) -> usize {
    let shard = ring::shard_of(&Key::new(key), 16);
    let leader = || doors.cluster.status(0)?.shards.iter().find(|it| it.shard == shard)?.leader;
    wait::until("a leader", leader).0 as usize - 1
}

/// Waits until so many clients of a node are blocked.
pub(super) fn until_blocked(observer: &mut Connection, count: usize) {
    let line = format!("blocked_clients:{count}\r");
    assert!((0..1_000_000).any(|_| observer.say("INFO clients").contains(&line)), "{line}");
}

#[test]
fn thousand_pops_are_served_in_order_across_nodes_also_when_the_leader_dies() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let mut doors = Doors::start(3);
    let leader = leader_of(&doors, "jobs");
    let places = [(leader + 1) % 3, (leader + 2) % 3];
    let (mut observers, mut counts) = (places.map(|at| doors.connect(at)), [0; 2]);
    let arrive = |number: usize| {
        let (side, mut client) = (number % 5 % 2, doors.connect(places[number % 5 % 2]));
        client.send(&[["BLPOP", "jobs", "0"]]);
        counts[side] += 1;
        until_blocked(&mut observers[side], counts[side]);
        client
    };
    let mut clients: Vec<Connection> = (0..1_000).map(arrive).collect();
    for (half, numbers) in [0..300, 300..1_000].into_iter().enumerate() {
        let push = ["RPUSH".to_owned(), "jobs".to_owned()]
            .into_iter()
            .chain(numbers.clone().map(|it| it.to_string()));
        observers[half].call(&push.collect::<Vec<String>>());
        for number in numbers {
            assert_eq!(
                words(&clients[number].next_reply().unwrap()),
                ["jobs", &number.to_string()]
            );
            if number == 400 {
                doors.cluster.kill(leader);
            }
        }
    }
    assert_eq!(observers[0].say("EXISTS jobs"), "0");
}

#[test]
fn waits_end_by_time_by_order_and_with_their_connection() {
    let doors = Doors::start(3);
    let [mut gone, mut waiter, mut other] = [0, 1, 0].map(|at| doors.connect(at));
    assert_eq!(waiter.say("BLPOP a b 0.05"), "");
    gone.send(&[["BLPOP", "a", "0"]]);
    until_blocked(&mut other, 1);
    waiter.send(&[["BLMOVE", "a", "b", "LEFT", "LEFT", "0"]]);
    drop(gone);
    until_blocked(&mut other, 0);
    assert_eq!(other.say("RPUSH a x"), "1");
    assert_eq!(words(&waiter.next_reply().unwrap()), ["x"]);
    assert_eq!(other.say("LRANGE b 0 -1"), "x");
    let mut observer = doors.connect(1);
    other.say("XGROUP CREATE s g $ MKSTREAM");
    for (wait, push, expected) in [
        ("BZPOPMIN z 0", "ZADD z 2 m", "z m 2"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XADD s 1-1 f v", "s 1-1 f v"),
        ("XREAD BLOCK 0 STREAMS s $", "XADD s 2-1 f w", "s 2-1 f w"),
    ] {
        waiter.send(&[wait.split(' ').collect::<Vec<&str>>()]);
        until_blocked(&mut observer, 1);
        other.say(push);
        assert_eq!(words(&waiter.next_reply().unwrap()).join(" "), expected);
    }
}

#[test]
fn counter_counts_each_command_once_when_its_leader_dies() {
    let mut doors = Doors::start(3);
    let leader = leader_of(&doors, "n");
    let (count, stops) = (AtomicU64::new(0), AtomicBool::new(false));
    let mut reader = doors.connect((leader + 1) % 3);
    thread::scope(|scope| {
        for number in 0..6 {
            let (mut client, count, stops) =
                (doors.connect((leader + 1 + number % 2) % 3), &count, &stops);
            let command: &[&str] = if number < 3 {
                &["INCR", "n"]
            } else {
                &["EVAL", "return redis.call('INCR', KEYS[1])", "1", "n"]
            };
            scope.spawn(move || {
                while !stops.load(Ordering::SeqCst) {
                    let reply = client.ask(command);
                    count.fetch_add(1, Ordering::SeqCst);
                    assert!(reply[0].parse::<u64>().is_ok(), "{reply:?}");
                }
            });
        }
        let more = |from: u64| {
            wait::until("progress", || (count.load(Ordering::SeqCst) > from + 100).then_some(()))
        };
        more(0);
        doors.cluster.kill(leader);
        more(count.load(Ordering::SeqCst));
        stops.store(true, Ordering::SeqCst);
    });
    assert_eq!(reader.say("GET n"), count.load(Ordering::SeqCst).to_string());
}
