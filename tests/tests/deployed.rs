//! The things that packages and containers need of a node: one command line, options from elsewhere, relays, probes.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use kv_client::Status;
use kv_client::blocking::Client;
use kv_tests::cluster::Cluster;
use kv_tests::hosts::Hosts;
use kv_tests::process::{Process, with_mount};
use kv_tests::run::{Printed, Run};
use kv_tests::{build, ports, wait};
use kv_types::level::FormatLevel;

use crate::verify::under_faults;

/// The command line of every node: the first three are the founders.
fn founding_command(cluster: &Cluster, at: usize) -> Command {
    let (mut command, founders) =
        (cluster.waiting_command(at), [0, 1, 2].map(|at| cluster.address(at)));
    command.args([
        "--founders",
        &founders.join(","),
        "--join",
        &cluster.endpoints(),
        "--shards",
        "2",
    ]);
    command
}

fn start(cluster: &mut Cluster, at: usize) {
    cluster.start_with(at, founding_command(cluster, at));
}

#[track_caller]
fn wait_for_members(cluster: &Cluster, ids: &[u64]) {
    wait::until(&format!("the members {ids:?}"), || {
        let map = cluster.client().map().ok()?.map;
        (map.members.iter().map(|it| it.id.0).eq(ids.iter().copied()) && !map.is_moving())
            .then_some(())
    });
}

#[test]
fn nodes_that_wait_for_a_single_founder_get_three_replicas() {
    let mut cluster = Cluster::builder(3).prepare();
    let start = |cluster: &mut Cluster, at: usize, may_bootstrap: bool| {
        let mut command = cluster.waiting_command(at);
        command.args(["--founders", &cluster.address(0), "--shards", "2"]);
        command.env("KV_NODE_BOOTSTRAP", may_bootstrap.to_string());
        cluster.start_with(at, command);
    };
    start(&mut cluster, 0, true);
    wait_for_members(&cluster, &[1]);
    cluster.stop(0);
    [2, 1, 0].into_iter().for_each(|at| start(&mut cluster, at, false));
    wait_for_members(&cluster, &[1, 2, 3]);
    assert_eq!(cluster.client().map().unwrap().map.replica_count, 3);
}

#[test]
#[ignore = "slow"]
fn all_disks_are_replaced_in_turn_as_soon_as_each_node_is_ready() {
    let mut cluster = Cluster::builder(3).prepare();
    let admins: Vec<_> = ports::free(3).iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let start = |cluster: &mut Cluster, at: usize| {
        let mut command = founding_command(cluster, at);
        command.args(["--admin", &admins[at]]);
        cluster.start_with(at, command);
    };
    (0..3).for_each(|at| start(&mut cluster, at));
    cluster.kv("put key value --timeout 60").succeeds();
    let (verify, out) = (cluster.kv("verify --seconds 40").into_command(), cluster.path("verify"));
    let mut remaining = vec![0, 1, 2];
    let mut replace_next = |cluster: &mut Cluster| {
        let at = remaining.pop()?;
        cluster.kill(at);
        fs::remove_dir_all(cluster.data_dir(at)).unwrap();
        start(cluster, at);
        let health = || Run::new(build::kv_node()).arg("health").env("KV_NODE_ADMIN", &admins[at]);
        wait::until("it is ready", || health().output().status.success().then_some(()));
        Some(())
    };
    let output = under_faults(verify, &out, |_| _ = replace_next(&mut cluster));
    assert!(output.status.success(), "{output:?}");
    while replace_next(&mut cluster).is_some() {}
    wait_for_members(&cluster, &[4, 5, 6]);
    cluster.check_values(&[("key", Some("value"))]);
}

#[test]
fn a_fault_that_may_pass_has_an_exit_code_that_systemd_retries() {
    let dir = tempfile::tempdir().unwrap();
    let start = |words: &str| {
        let mut command = build::kv_node();
        command.current_dir(&dir).args("start --data-dir data --join 127.0.0.1:1".split(' '));
        Run::new(command).line(words)
    };
    // A label that is too long fails the lookup without a query.
    start(&format!("--listen {}.invalid:7101", "a".repeat(64))).exits(3).says("cannot listen");
    start("--listen 127.0.0.1:1 --tls unmounted").exits(3).says("unmounted");
    start("--listen 127.0.0.1").exits(2).says("is not HOST:PORT");
}

#[test]
#[ignore = "slow"]
fn a_lost_disk_is_replaced_unless_it_had_the_only_replica_of_eventual_keys() {
    let mut cluster = Cluster::builder(3).prepare();
    (0..3).for_each(|at| start(&mut cluster, at));
    cluster.kv("keyspace create carts --eventual --write 3 --timeout 60").succeeds();
    cluster.kv("--keyspace carts put ann milk --timeout 60").succeeds();
    let lose_disk = |cluster: &mut Cluster, at: usize| {
        cluster.kill(at);
        fs::remove_dir_all(cluster.data_dir(at)).unwrap();
        start(cluster, at);
    };
    lose_disk(&mut cluster, 1);
    wait_for_members(&cluster, &[1, 3, 4]);
    cluster.kv("--keyspace carts get ann --quorum 3").succeeds().prints("milk\n");

    cluster.kv("keyspace create cache --eventual --replicas 1").succeeds();
    lose_disk(&mut cluster, 2);
    wait::until("the advice", || cluster.node(2).log().find("kv cluster remove-node 3 --force"));
    cluster.kv("cluster remove-node 3 --force --no-wait --timeout 60").succeeds();
    wait_for_members(&cluster, &[1, 4, 5]);
    wait::until("three replicas", || {
        cluster.client().map().ok()?.map.shards.iter().all(|it| it.voters.len() == 3).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn a_node_without_its_disk_takes_no_keys_that_have_a_single_replica() {
    let mut cluster = Cluster::builder(3).prepare();
    (0..3).for_each(|at| start(&mut cluster, at));
    cluster.kv("keyspace create cache --eventual --replicas 1 --timeout 60").succeeds();
    let script: String = (0..20).map(|key| format!("put {key} value\n")).collect();
    cluster.kv("--keyspace cache --stop-on-error --timeout 60").input(&script).succeeds();
    let (data, aside) = (cluster.data_dir(1), cluster.path("aside"));
    // After a power failure, it starts before there is a majority to ask.
    (0..3).for_each(|at| cluster.kill(at));
    fs::rename(&data, &aside).unwrap();
    [2, 1, 0].into_iter().for_each(|at| start(&mut cluster, at));
    wait::until("the advice", || cluster.node(1).log().find("kv cluster remove-node 2 --force"));
    cluster.kill(1);
    fs::remove_file(cluster.path("node-2.log")).unwrap();
    cluster.start_with(1, cluster.joining_command(1));
    wait::until("the same with --join", || cluster.node(1).log().find("remove-node 2 --force"));
    wait_for_members(&cluster, &[1, 2, 3]);

    cluster.kill(1);
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&aside, &data).unwrap();
    start(&mut cluster, 1);
    cluster.kv("--keyspace cache count --timeout 60").succeeds().prints("20\n");
}

#[test]
#[ignore = "slow"]
fn members_that_share_an_address_are_told_apart() {
    let mut cluster = Cluster::builder(3).prepare();
    (0..3).for_each(|at| start(&mut cluster, at));
    cluster.kv("keyspace create carts --eventual --timeout 60").succeeds();
    cluster.kill(2);
    fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    let mut command: Command = cluster.waiting_command(2);
    command.args(["--join", &cluster.address(0)]);
    cluster.start_with(2, command);
    wait::until("the new member, and not the old one", || {
        let nodes = cluster.client().keyspace_status("carts").ok()?.nodes;
        let responding = nodes.iter().filter(|(_, host)| host.answers).map(|(node, _)| node.0);
        responding.eq([1, 2, 4]).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn one_command_line_founds_joins_restarts_and_replaces() {
    let mut cluster = Cluster::builder(4).prepare();
    (0..4).for_each(|at| start(&mut cluster, at));
    // A command that needs the level waits for it.
    cluster.kv("list push-back jobs mail --timeout 60").succeeds().prints("1\n");
    wait_for_members(&cluster, &[1, 2, 3, 4]);
    wait::until("the newest level", || {
        cluster.client().levels().ok().filter(|it| it.level == FormatLevel::NEWEST)
    });
    cluster.client().put("key", "value").unwrap();
    for (at, members) in [(0, [2, 3, 4, 5]), (0, [2, 3, 4, 6]), (3, [2, 3, 6, 7])] {
        cluster.wipe(at);
        start(&mut cluster, at);
        wait_for_members(&cluster, &members);
    }
    // A founder that meets nobody at its start learns later that the cluster exists.
    cluster.wipe(1);
    [0, 2, 3].into_iter().for_each(|at| cluster.stop(at));
    start(&mut cluster, 1);
    wait::until("a node that forms", || cluster.status(1).filter(|it| it.node.0 == 2));
    [0, 2, 3].into_iter().for_each(|at| start(&mut cluster, at));
    wait_for_members(&cluster, &[3, 6, 7, 8]);
    assert!(cluster.data_dir(1).join("former-1/IDENTITY").exists());

    let shrink = |staying: [usize; 3]| {
        cluster.kv("cluster shrink-to").args(staying.map(|at| cluster.address(at)))
    };
    shrink([0, 1, 1]).exits(2).says("listed twice");
    shrink([0, 1, 2]).succeeds().says("n7 is no longer a member");
    shrink([0, 1, 2]).succeeds().says("nothing to do");
    cluster.stop(3);
    start(&mut cluster, 3);
    wait_for_members(&cluster, &[3, 6, 8, 9]);
    cluster.check_values(&[("key", Some("value"))]);

    // With all founders empty, the last member still keeps them from a second cluster.
    (0..3).for_each(|at| cluster.wipe(at));
    (0..3).for_each(|at| start(&mut cluster, at));
    for at in 0..3 {
        let status = wait::until("a status", || cluster.status(at));
        assert_eq!((status.node.0, status.cluster), (0, None));
    }
}

#[test]
fn options_come_from_the_command_line_the_environment_and_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let run = |words: &str, variables: &[(&str, &str)]| {
        let mut command = build::kv_node();
        command.envs(variables.iter().copied());
        Run::new(command).line(words).current_dir(&dir)
    };
    let write = |text: &str| fs::write(dir.path().join("node.toml"), text).unwrap();
    write(
        "\u{feff}data_dir = '0123'\r\nlisten = '0.0.0.0:1'\r\nfounders = ['localhost:1', '127.0.0.2:1']\n\
         name = 'localhost'\n\
         shards = 2\ninsecure = true\nslow-ms = 1",
    );
    let variables =
        [("KV_NODE_CONFIG", "node.toml"), ("KV_NODE_SHARDS", "4"), ("KV_NODE_SLOW_MS", "2")];
    let printed = run("config print --slow-ms=3", &variables).succeeds().all();
    for line in [
        "data-dir = \"0123\"  # from the file",
        "shards = 4  # from KV_NODE_SHARDS",
        "slow-ms = 3",
        "# retention = 600",
    ] {
        assert!(printed.lines().any(|it| it == line), "{line}: {printed}");
    }
    write(&printed);
    run("config check --config node.toml", &[]).succeeds().prints("the configuration is valid\n");
    for (variable, cause) in [
        (("KV_NODE_INSECURE", "false"), "accept the risk with --insecure"),
        (("KV_NODE_INSECURE", "perhaps"), "true or false"),
        (("KV_NODE_MEMORY", "much"), "--memory comes from KV_NODE_MEMORY"),
        (("KV_NODE_TLS", "nowhere"), "nowhere/ca.crt"),
        (("KV_NODE_ELECTION_MS", "200"), "heartbeat"),
    ] {
        run("config check --config node.toml", &[variable]).exits(2).says(cause);
    }
    for (file, cause) in [
        ("shard = 1", "unknown option \"shard\""),
        ("shards = 1.5", "must be a string"),
        ("shards", "line 1"),
    ] {
        write(file);
        run("start --config node.toml", &[]).exits(2).says(cause);
    }
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
}

#[test]
fn a_joiner_is_ready_only_while_the_others_reach_it() {
    let (mut cluster, ports) = (Cluster::start(1), ports::free(2));
    cluster.allow_growth();
    let (at, admin) = (cluster.start_another(false), format!("127.0.0.1:{}", ports[0]));
    let health = || Run::new(build::kv_node()).arg("health").env("KV_NODE_ADMIN", &admin);
    health().arg("--live").exits(1);
    let mut restart = |advertised: String| {
        cluster.kill(at);
        let mut command: Command = cluster.joining_command(at);
        command.args(["--admin", &admin]).env("KV_NODE_ADVERTISE", advertised);
        cluster.start_with(at, command);
    };
    restart(format!("127.0.0.1:{}", ports[1]));
    wait::until("a member", || {
        Printed::from(&health().output()).all().contains("\"has_joined\":true").then_some(())
    });
    health().arg("--live").succeeds();
    health().exits(1).says("\"is_reached\":false");
    restart(String::new());
    wait::until("readiness", || health().output().status.success().then_some(()));
    // A node that is removed in its first second ends. Later it stays, for its operator to stop it.
    std::thread::sleep(Duration::from_secs(3));
    cluster.kv("cluster remove-node 2").succeeds();
    wait::until("the end of readiness", || (!health().output().status.success()).then_some(()));
}

#[test]
#[ignore = "needs root, ip and nft"]
fn a_client_that_reaches_one_node_reaches_all_and_nothing_else() {
    let mut cluster = Cluster::builder(3).namespaces().options(&["--replicas", "1"]).prepare();
    cluster.hosts().cut(&[cluster.client_host()], &[1, 2]);
    // Each host has a loopback address of its own.
    let admin = format!("127.0.0.1:{}", cluster.ports(0).admin);
    for at in 0..3 {
        let mut command = cluster.waiting_command(at);
        command.args(["--admin", &admin, "--founders", &cluster.endpoints()]);
        cluster.start_with(at, command);
    }
    let address = |at: usize| cluster.address(at);
    cluster.hosts().on(cluster.client_host(), || {
        let client = Client::connect(vec![address(0)]).unwrap().with_deadline(wait::PATIENCE);
        // Each shard has one copy, so these keys need all nodes.
        (0..64).for_each(|number| _ = client.put(format!("key-{number}"), "value").unwrap());
        assert_eq!(client.status(&address(2)).unwrap().node.0, 3);
        for (target, is_relayed) in [(address(1), true), (admin, false), ("x".repeat(300), false)] {
            let mut stream = TcpStream::connect(address(0)).unwrap();
            stream.write_all(format!(">{target}\n").as_bytes()).unwrap();
            assert_eq!(stream.read_exact(&mut [0]).is_ok(), is_relayed, "{target}");
        }
    });
}

#[test]
#[ignore = "needs root, ip and nft"]
fn a_node_that_moves_is_back_while_its_name_leads_to_the_old_place() {
    let hosts = Hosts::start(4);
    let dir = tempfile::tempdir().unwrap();
    let names = dir.path().join("hosts");
    fs::write(
        &names,
        String::from_iter((0..3).map(|at| format!("{} kv{at}\n", hosts.address(at)))),
    )
    .unwrap();
    let start = |node: usize, host: usize| {
        let mut command =
            with_mount(&format!("--bind '{}' /etc/hosts", names.display()), &build::kv_node());
        command.args(["start", "--insecure", "--disk-reserve", "64"]);
        command.args(["--listen", "0.0.0.0:7101", "--founders", "kv0:7101,kv1:7101,kv2:7101"]);
        command
            .args(["--name", &format!("kv{node}"), "--data-dir"])
            .arg(dir.path().join(node.to_string()));
        Process::start(hosts.command(host, &command), &dir.path().join(format!("{node}.log")))
    };
    let wait_until_led = |host: usize| {
        let address: String = format!("{}:7101", hosts.address(host));
        let client: Client = hosts.on(host, || Client::connect(vec![address.clone()]).unwrap());
        let is_led =
            |it: &Status| !it.shards.is_empty() && it.shards.iter().all(|it| it.leader.is_some());
        wait::until("leaders", || client.status(&address).ok().filter(is_led));
    };
    let mut nodes: [Process; 3] = [0, 1, 2].map(|at| start(at, at));
    wait_until_led(2);
    nodes[2].kill();
    hosts.cut(&[2], &[0, 1, 3]);
    nodes[2] = start(2, 3);
    wait_until_led(3);
}

fn swap_directories_of_second_and_third(cluster: &mut Cluster) {
    (1..3).for_each(|at| cluster.stop(at));
    let (second, third, aside) = (cluster.data_dir(1), cluster.data_dir(2), cluster.path("aside"));
    for (from, to) in [(&second, &aside), (&third, &second), (&aside, &third)] {
        fs::rename(from, to).unwrap();
    }
}

#[test]
fn a_founder_with_the_directory_of_another_replaces_nobody() {
    let mut cluster = Cluster::builder(3).prepare();
    (0..3).for_each(|at| start(&mut cluster, at));
    cluster.wait_until_ready();
    swap_directories_of_second_and_third(&mut cluster);
    // The directory of n3 now runs at the address of n2, which is down.
    start(&mut cluster, 1);
    cluster.client().put("key", "value").unwrap();
    std::thread::sleep(Duration::from_secs(8));
    let map = cluster.client().map().unwrap().map;
    assert_eq!(map.active().count(), 3, "{:?}", map.members);
}

#[test]
fn a_lost_disk_replaces_the_member_that_last_ran_at_its_address() {
    let mut cluster = Cluster::builder(3).prepare();
    (0..3).for_each(|at| start(&mut cluster, at));
    cluster.wait_until_ready();
    swap_directories_of_second_and_third(&mut cluster);
    (1..3).for_each(|at| start(&mut cluster, at));
    let client = cluster.client();
    let members = || client.map().map(|view| view.map.members).unwrap_or_default();
    // n4 learns from the others where n3 ran.
    for at in [0, 2] {
        wait::until("n3 has moved", || {
            let third = cluster.status(at)?.peers.into_iter().find(|it| it.node.0 == 3)?;
            (third.address.0 == cluster.address(1)).then_some(())
        });
    }
    cluster.stop(1);
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    start(&mut cluster, 1);
    wait::until("n4 replaces n3", || {
        let active =
            members().into_iter().filter(|it| it.state == kv_types::cluster::MemberState::Active);
        active.map(|member| member.id.0).eq([1, 2, 4]).then_some(())
    });
}

#[test]
fn health_waits_for_a_node_that_starts_later() {
    let mut cluster = Cluster::builder(1).frontends().prepare();
    let admin: String = format!("127.0.0.1:{}", cluster.ports(0).admin);
    let health = |wait: &str| {
        Run::new(build::kv_node()).line(&format!("health --admin {admin} --wait {wait}"))
    };
    health("300ms").exits(1).says("does not respond");
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| health("2m").succeeds());
        std::thread::sleep(Duration::from_millis(500));
        cluster.restart(0);
        waiting.join().unwrap().says("\"ready\":true");
    });
}
