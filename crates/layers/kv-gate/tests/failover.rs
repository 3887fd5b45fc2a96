//! Sentinel discovery, and the ways in which a gate sends its clients to other nodes.

use std::time::Duration;

use kv_gate::{Gate, IsolationDetector, Sentinel};
use kv_types::gossip::MemberState::{self, Alive, Down, Left};
use kv_types::id::{Incarnation, NodeId};
use kv_types::status::{PeerStatus, Status};
use kv_types::time::Instant;

use crate::support::World;
use crate::{PUT, block};

const DISCOVER: &str = "sentinel get-master-addr-by-name kv\n";

fn enable(gate: &mut Gate) {
    gate.enable_sentinel(Sentinel::new("kv".into(), Some(("host".into(), 7))));
}

#[test]
fn discovery_names_the_local_or_the_advertised_address() {
    let (mut world, [a]) = World::new();
    assert!(world.send(a, DISCOVER).take(a).contains("--redis-sentinel"));
    world.tell(|gate| gate.enable_sentinel(Sentinel::new("kv".into(), None)));
    for (local, host) in [("[::ffff:10.0.0.1]:9", "$8|10.0.0.1"), ("[::1]:9", "$3|::1")] {
        world.tell(|gate| gate.set_local_address(a, local.into()));
        world.send(a, DISCOVER).gets(a, &format!("*2|{host}|$1|9|"));
    }
    world.tell(enable);
    for (request, start) in [
        (DISCOVER, "*2|$4|host|$1|7|"),
        ("sentinel get-master-addr-by-name other\n", "*-1|"),
        ("sentinel master other\n", "-ERR No such master"),
        ("sentinel replicas kv\nsentinel slaves kv\nsentinel sentinels kv\n", "*0|*0|*0|"),
        ("sentinel master\n", "-ERR unknown subcommand"),
        ("sentinel masters\n", "*1|*18|$4|name|$2|kv|$2|ip|$4|host|"),
        ("hello 3\n", "%"),
        ("SENTINEL MASTER kv\n", "%9|$4|name|$2|kv|"),
    ] {
        let reply: String = world.send(a, request).take(a);
        assert!(reply.starts_with(start), "{request}: {reply}");
    }
}

#[test]
fn isolated_sentinel_turns_clients_away_until_it_recovers() {
    let (mut world, [a]) = World::new();
    world.tell(enable).tell(|gate| gate.set_isolated(true)).gets(a, "<close>");
    let late = world.open();
    assert!(world.send(late, DISCOVER).take(late).starts_with("-CLUSTERDOWN"));
    world.pass_ms(1_000).gets(late, "<close>");
    let next = world.tell(|gate| gate.set_isolated(false)).open();
    world.send(next, DISCOVER).pass_ms(5_000).gets(next, "*2|$4|host|$1|7|").end();
}

#[test]
fn drain_answers_what_has_arrived_and_leaves_blocked_commands_unanswered() {
    let (mut world, [idle, blocked, busy]) = World::new();
    block(&mut world, blocked, "blpop q 0\nping\n");
    world.send(busy, "set k v\nping\n").tell(Gate::drain).send(busy, "echo late\n");
    world.gets(idle, "<close>").gets(blocked, "<close>").gets(busy, "");
    world.store("put k v", PUT).gets(busy, "+OK|+PONG|<close>");
}

#[test]
fn node_without_replicas_is_isolated_once_it_has_missed_a_majority_for_two_elections() {
    let peer = |state: &MemberState| PeerStatus {
        node: NodeId(2),
        address: Default::default(),
        state: Some(*state),
        phi_hundredths: 0,
        release: Default::default(),
        map_version: Default::default(),
    };
    let mut detector = IsolationDetector::new(Duration::from_secs(1), Duration::from_secs(2));
    let steps: [(u64, &[MemberState], bool); 6] = [
        (0, &[Alive, Down, Down], false),
        (3, &[Alive, Down, Down], false),
        (4, &[Alive, Down, Down], true),
        (5, &[Alive, Down, Left], false),
        (6, &[], false),
        (10, &[], true),
    ];
    for (seconds, peers, expected) in steps {
        let status = Status {
            node: NodeId(1),
            incarnation: Incarnation(1),
            cluster_name: "kv".into(),
            cluster: None,
            damage: None,
            is_full: false,
            shards: Vec::new(),
            peers: peers.iter().map(peer).collect(),
            log: Box::default(),
            ignored_frame_count: 0,
            pending_bytes: 0,
        };
        let now: Instant = Instant::ZERO + Duration::from_secs(seconds);
        assert_eq!(detector.observe(now, Some(&status)), expected, "at {seconds} s");
    }
}
