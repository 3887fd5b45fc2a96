//! Another cluster at a member's address, and a bootstrap node that has lost its data directory.

use std::process::Command;
use std::time::Duration;

use kv_client::blocking::Client;
use kv_client::{ClientError, Status};
use kv_tests::cluster::Cluster;
use kv_tests::wait;
use kv_types::id::ClusterId;

use crate::graceful::meta_leader;
use crate::http::api::Api;
use crate::observed::get;

/// A new client that knows only one node.
fn client_at(cluster: &Cluster, at: usize) -> Client {
    Client::connect(vec![cluster.address(at)]).unwrap().with_deadline(wait::PATIENCE)
}

/// The command line of a node that is its cluster's only bootstrap node.
fn lone_founder(cluster: &Cluster, at: usize) -> Command {
    let mut command: Command = cluster.waiting_command(at);
    command.args(["--founders", &cluster.address(at)]);
    command
}

fn doctor(cluster: &Cluster, at: usize) -> String {
    String::from_utf8(cluster.kv_via(&[at], "doctor").output().stdout).unwrap()
}

/// Checks that a write fails without any effect, and that the error names the reason.
#[track_caller]
fn check_skips_foreign_node(client: &Client) {
    // On a busy machine the deadline may pass before the handshake is done.
    wait::until("an error that names the other cluster", || {
        let error: ClientError =
            client.with_deadline(Duration::from_secs(1)).put("stray", "value").unwrap_err();
        (error.to_string().contains("belongs to another cluster") && !error.is_outcome_unknown())
            .then_some(())
    });
}

#[test]
fn frontends_and_clients_skip_another_cluster_at_the_leaders_address() {
    let mut cluster = Cluster::builder(3).frontends().start();
    let leader = meta_leader(&cluster);
    let (used, unused): (usize, usize) = ((leader + 1) % 3, (leader + 2) % 3);
    let (mut redis, library) = (cluster.redis(used), client_at(&cluster, used));
    assert_eq!(redis.say("SET owner ours"), "OK");
    library.put("owner", "ours").unwrap();

    cluster.wipe(leader);
    cluster.start_with(leader, lone_founder(&cluster, leader));
    let foreign: Client = client_at(&cluster, leader);
    foreign.put("owner", "theirs").unwrap();

    // The frontends of the third node have not connected to anything yet.
    let (mut fresh_redis, http) = (cluster.redis(unused), Api::at(cluster.ports(unused).http));
    for number in 0..8 {
        let keys: [String; 4] =
            ["library", "redis", "fresh", "http"].map(|name| format!("{name}{number}"));
        library.put(keys[0].clone(), "value").unwrap();
        for (connection, key) in [(&mut redis, &keys[1]), (&mut fresh_redis, &keys[2])] {
            wait::until("a SET", || {
                (connection.say(&format!("SET {key} value")) == "OK").then_some(())
            });
        }
        let put: String = format!("PUT /v1/keys/{}", keys[3]);
        wait::until("a PUT", || (http.ask(&put, &[], b"value").status == 200).then_some(()));
        for key in keys {
            assert_eq!(foreign.get(key.clone()).unwrap(), None, "{key}");
            assert!(library.get(key).unwrap().is_some());
        }
    }
    assert_eq!(redis.say("GET owner"), "ours");
    wait::until("the doctor's finding", || {
        doctor(&cluster, used).contains("belongs to another cluster").then_some(())
    });
    // Operators can still ask such a node who it is.
    let status: Status = library.status(&cluster.address(leader)).unwrap();
    assert_eq!(status.cluster, Some(foreign.map().unwrap().map.cluster));
}

#[test]
fn a_client_says_so_when_only_another_cluster_answers() {
    let mut cluster = Cluster::start(2);
    let [early, late]: [Client; 2] = [0, 1].map(|at| client_at(&cluster, at));
    for client in [&early, &late] {
        client.put("key", "value").unwrap();
    }
    (0..2).for_each(|at| cluster.wipe(at));
    // This connection opens before the new cluster exists, so its handshake names no cluster.
    cluster.restart(0);
    assert_eq!(early.status(&cluster.address(0)).unwrap().cluster, None);
    cluster.restart(1);
    let foreign: Client = client_at(&cluster, 0);
    foreign.put("key", "theirs").unwrap();
    for client in [&early, &late] {
        check_skips_foreign_node(client);
        assert!(client.with_deadline(Duration::from_secs(1)).get("key").is_err());
    }
    assert_eq!(foreign.get("stray").unwrap(), None);
}

#[test]
fn an_emptied_bootstrap_node_waits_to_rejoin_instead_of_forming_a_second_cluster() {
    let mut cluster = Cluster::start(3);
    cluster.client().put("key", "value").unwrap();
    let original: ClusterId = cluster.client().map().unwrap().map.cluster;
    // The wait ends with the first call, so a long one only helps a slow machine.
    let start = |cluster: &mut Cluster, mut command: Command| {
        command.env("KV_NODE_BOOTSTRAP_WAIT_MS", "60000");
        cluster.start_with(0, command);
    };
    cluster.wipe(0);
    let command: Command = lone_founder(&cluster, 0);
    start(&mut cluster, command);
    let status: Status = wait::until("a status", || cluster.status(0));
    assert_eq!((status.node.0, status.cluster), (0, None));
    wait::until("the reason in the log", || {
        cluster.node(0).log().contains(&format!("of cluster {original} at")).then_some(())
    });

    cluster.kill(0);
    let mut command: Command = cluster.waiting_command(0);
    command.args(["--id", "1", "--peers", &format!("1={}", cluster.address(0))]);
    start(&mut cluster, command);
    assert_eq!(cluster.node(0).wait().code(), Some(2));

    // The remedy that the log names.
    cluster.kill(0);
    let mut command: Command = lone_founder(&cluster, 0);
    command.args(["--join", &cluster.address(1)]);
    start(&mut cluster, command);
    wait::until("the replacement of n1", || {
        let map = cluster.client().map().ok()?.map;
        map.members.iter().map(|member| member.id.0).eq([2, 3, 4]).then_some(())
    });
    assert!(client_at(&cluster, 0).get("key").unwrap().is_some());
}

#[test]
fn a_cluster_grows_only_once_its_lone_founder_can_form_no_second_one() {
    let mut cluster = Cluster::builder(1).prepare();
    cluster.start_with(0, lone_founder(&cluster, 0));
    client_at(&cluster, 0).put("key", "value").unwrap();
    let second = cluster.start_another(true);
    assert_eq!(cluster.node(second).wait().code(), Some(2));
    assert!(cluster.node(second).log().contains("Add --bootstrap=false"));

    let start_founder = |cluster: &mut Cluster| {
        let mut command: Command = lone_founder(cluster, 0);
        command.args(["--bootstrap=false", "--join", &cluster.address(second)]);
        cluster.start_with(0, command);
    };
    [0, second].into_iter().for_each(|at| cluster.kill(at));
    start_founder(&mut cluster);
    cluster.restart(second);
    let third = cluster.start_another(true);
    wait_for_replicas(&cluster, second, 3);

    // The founder comes back first, and without its disk.
    [second, third].into_iter().for_each(|at| cluster.kill(at));
    cluster.wipe(0);
    start_founder(&mut cluster);
    wait::until("a status", || cluster.status(0));
    client_at(&cluster, 0).with_deadline(Duration::from_secs(4)).get("key").unwrap_err();
    [second, third].into_iter().for_each(|at| cluster.restart(at));
    wait::until("its return", || cluster.status(0)?.cluster);
    assert!(client_at(&cluster, 0).get("key").unwrap().is_some());
}

fn wait_for_replicas(cluster: &Cluster, at: usize, count: usize) {
    wait::until("all replicas", || {
        let map = client_at(cluster, at).map().ok()?.map;
        map.shards.iter().all(|it| it.voters.len() == count && !it.is_joint()).then_some(())
    });
}

#[test]
fn a_cluster_of_two_founders_outlives_a_disk_once_a_third_node_has_joined() {
    let mut cluster = Cluster::start(2);
    let keys = || (0..20).map(|number| format!("key{number}"));
    keys().for_each(|key| _ = cluster.client().put(key, "value").unwrap());
    wait_for_replicas(&cluster, 0, 2);
    cluster.start_another(true);
    wait_for_replicas(&cluster, 0, 3);
    cluster.wipe(0);
    assert!(keys().all(|key| client_at(&cluster, 1).get(key).unwrap().is_some()));
}

#[test]
fn a_former_peer_that_calls_later_is_reported_and_stops_nothing() {
    let mut cluster = Cluster::start(2);
    let caller: String = format!("n2 of cluster {}", cluster.client().map().unwrap().map.cluster);
    cluster.kill(1);
    cluster.wipe(0);
    let admin: String = format!("127.0.0.1:{}", cluster.ports(0).admin);
    let mut command: Command = lone_founder(&cluster, 0);
    command.args(["--admin", &admin]).env_remove("KV_NODE_BOOTSTRAP_WAIT_MS");
    cluster.start_with(0, command);
    let second: Client = client_at(&cluster, 0);
    second.put("key", "before").unwrap();
    let metrics: String = wait::until("metrics", || get(&admin, "/metrics"));
    assert!(metrics.contains("\nkv_foreign_peers 0\n"));

    cluster.restart(1);
    wait::until("the metric", || {
        get(&admin, "/metrics").filter(|text| text.contains("\nkv_foreign_peers 1\n"))
    });
    wait::until("the doctor's finding", || doctor(&cluster, 0).contains(&caller).then_some(()));
    wait::until("the warning", || cluster.node(0).log().contains(&caller).then_some(()));
    second.put("key", "after").unwrap();
    wait::until("readiness", || get(&admin, "/readyz"));
}
