//! Blocking pops, and commands whose leader dies.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use kv_tests::cluster::Cluster;
use kv_tests::redis::{Connection, words};
use kv_tests::wait;
use kv_types::op::Key;
use kv_types::ring;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::patient_cluster;

/// The place of the node that leads the shard of a key.
fn leader_of(cluster: &Cluster, key: &'static str) -> usize {
    let shard = ring::shard_of(&Key::new(key), 16);
    let leader = || cluster.status(0)?.shards.iter().find(|it| it.shard == shard)?.leader;
    wait::until("a leader", leader).0 as usize - 1
}

/// Waits until so many clients of a node are blocked.
pub(super) fn until_blocked(observer: &mut Connection, count: usize) {
    let line = format!("blocked_clients:{count}\r");
    wait::until(&line, || observer.say("INFO clients").contains(&line).then_some(()));
}

#[test]
fn pops_are_served_in_order_across_nodes_also_when_the_leader_dies() {
    serve_pops(40);
}

#[test]
#[ignore = "slow"]
fn thousand_pops_are_served_in_order_across_nodes_also_when_the_leader_dies() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    serve_pops(1_000);
}

fn serve_pops(count: usize) {
    let mut cluster = patient_cluster();
    let leader = leader_of(&cluster, "jobs");
    let places = [(leader + 1) % 3, (leader + 2) % 3];
    let (mut observers, mut counts) = (places.map(|at| cluster.redis(at)), [0; 2]);
    let arrive = |number: usize| {
        let (side, mut client) = (number % 5 % 2, cluster.redis(places[number % 5 % 2]));
        client.send(&[["BLPOP", "jobs", "0"]]);
        counts[side] += 1;
        until_blocked(&mut observers[side], counts[side]);
        client
    };
    let mut clients: Vec<Connection> = (0..count).map(arrive).collect();
    let (second_push_at, kill_at) = (count * 3 / 10, count * 4 / 10);
    for (half, numbers) in [0..second_push_at, second_push_at..count].into_iter().enumerate() {
        let push = ["RPUSH".to_owned(), "jobs".to_owned()]
            .into_iter()
            .chain(numbers.clone().map(|it| it.to_string()));
        observers[half].call(&push.collect::<Vec<String>>());
        for number in numbers {
            assert_eq!(
                words(&clients[number].next_reply().unwrap()),
                ["jobs", &number.to_string()]
            );
            if number == kill_at {
                cluster.kill(leader);
            }
        }
    }
    assert_eq!(observers[0].say("EXISTS jobs"), "0");
}

#[test]
fn waits_end_by_time_by_order_and_with_their_connection() {
    let cluster = Cluster::builder(3).frontends().start();
    let [mut gone, mut waiter, mut other] = [0, 1, 0].map(|at| cluster.redis(at));
    assert_eq!(waiter.say("BLPOP a b 0.05"), "");
    gone.send(&[["BLPOP", "a", "0"]]);
    until_blocked(&mut other, 1);
    waiter.send(&[["BLMOVE", "a", "b", "LEFT", "LEFT", "0"]]);
    drop(gone);
    until_blocked(&mut other, 0);
    assert_eq!(other.say("RPUSH a x"), "1");
    assert_eq!(words(&waiter.next_reply().unwrap()), ["x"]);
    assert_eq!(other.say("LRANGE b 0 -1"), "x");
    let mut observer = cluster.redis(1);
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
    let mut cluster = patient_cluster();
    let leader = leader_of(&cluster, "n");
    let (count, stops) = (AtomicU64::new(0), AtomicBool::new(false));
    let mut reader = cluster.redis((leader + 1) % 3);
    thread::scope(|scope| {
        for number in 0..6 {
            let (mut client, count, stops) =
                (cluster.redis((leader + 1 + number % 2) % 3), &count, &stops);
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
        cluster.kill(leader);
        more(count.load(Ordering::SeqCst));
        stops.store(true, Ordering::SeqCst);
    });
    assert_eq!(reader.say("GET n"), count.load(Ordering::SeqCst).to_string());
}
