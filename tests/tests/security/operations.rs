//! The procedures of the manual: a new cluster, renewal, migration, a lost password, and a restore.

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;

use kv_client::access::{AccessChange, Credentials, Options, Right, TlsFiles};
use kv_client::blocking::Client;
use kv_tests::cluster::Cluster;
use kv_tests::hosts::Hosts;
use kv_tests::process::Process;
use kv_tests::run::{Printed, Run};
use kv_tests::{build, wait};

use super::{
    PASSWORD, Secured as _, fails, http, manual, secured, times_out, tls_options, with_tls,
};

#[test]
#[ignore = "needs root, ip and nft"]
fn six_commands_of_the_manual_make_a_cluster_with_a_user() {
    let (hosts, dir, manual) = (Hosts::start(4), tempfile::tempdir().unwrap(), manual());
    let places: BTreeMap<&str, usize> =
        [("host1", 0), ("host2", 1), ("host3", 2), ("admin", 3)].into();
    let home = |host: usize| dir.path().join(hosts.address(host));
    (0..4).for_each(|host| fs::create_dir(home(host)).unwrap());
    let on = |host: usize, line: &str| {
        // The hosts have no ssh.
        let script: String = format!("scp() {{ cp -r $2 ../${{3/:/\\/}}; }}\n{line}");
        let run = Run::new(hosts.command(host, &build::shell(&script))).current_dir(home(host));
        run.env("XDG_CONFIG_HOME", home(host)).env("KV_PASSWORD", PASSWORD)
    };
    let block = |name: &str| manual.split(name).nth(1).unwrap().split("```").next().unwrap();
    let (mut nodes, lines): (Vec<Process>, Vec<&str>) =
        (Vec::new(), block("```shell-session\n").lines().collect());
    assert_eq!(lines.len(), 6);
    for (place, line) in lines.iter().map(|it| it.split_once("$ ").unwrap()) {
        match places[place] {
            3 => drop(on(3, &format!("{{ {line}; }} <<<$KV_PASSWORD")).succeeds()),
            host => nodes.push(Process::start(
                on(host, &format!("exec {line}")).into_command(),
                &home(host).join("log"),
            )),
        }
    }
    let further = block("```sh\n").lines().map(|line| format!("{line} <<<$KV_PASSWORD\n"));
    on(3, &further.collect::<String>()).succeeds();
    assert_eq!(
        on(3, "kv put order/1 tea --user ann >/dev/null; kv get order/1; kv whoami")
            .succeeds()
            .all(),
        "tea\nroot\n"
    );
    fails(on(3, "kv put other tea --user ann"), "needs write access to 'other'");
    on(3, "cp kv/default.toml kv/copy.toml; kv logout").succeeds();
    fails(on(3, "kv get order/1 --profile copy"), "wrong");
    fails(on(3, "kv get order/1 --tls-ca certs/ca.crt --endpoints 10.0.0.2:7101"), "not logged in");

    let lost: &str = manual.lines().find(|it| it.starts_with("kv user password root")).unwrap();
    on(1, &format!("{lost} <<<another-password")).succeeds();
    let get: &str = "kv get order/1 --user root --tls-ca certs/ca.crt --endpoints 10.0.0.3:7101";
    fails(on(3, get), "wrong");
    on(3, &format!("KV_PASSWORD=another-password {get}")).succeeds();
}

/// Takes steps while four threads write and read, none of whose requests may fail. `steps` gets the means to wait for
/// more.
fn under_load(
    client: impl Fn(u64) -> Client + Sync,
    steps: impl FnOnce(&(dyn Fn() + Sync)) + Send,
) {
    let (is_over, count) = (AtomicBool::new(false), AtomicU64::new(0));
    let work = |key: String| {
        for turn in (0_u64..).take_while(|_| !is_over.load(Relaxed)) {
            let client: Client = client(turn);
            let version = client.put(key.clone(), "value").unwrap();
            assert_eq!(client.get(key.clone()).unwrap().unwrap().version, version);
            count.fetch_add(1, Relaxed);
        }
    };
    let goes_on = || {
        let before: u64 = count.load(Relaxed);
        wait::until("further writes", || (count.load(Relaxed) > before + 40).then_some(()));
    };
    thread::scope(|scope| {
        (0..4).for_each(|at| drop(scope.spawn(move || work(format!("load/{at}")))));
        let end = scope.spawn(|| steps(&goes_on)).join();
        is_over.store(true, Relaxed);
        end.unwrap();
    });
}

#[test]
fn certificates_and_their_authority_are_replaced_under_load() {
    let mut cluster = with_tls(3, &[]).prepare();
    let home = cluster.path("");

    // As in Kubernetes, the files are links through a link that is swapped.
    cluster
        .shell(
            "mv certs/node first; mkdir certs/node; ln -s ../../first certs/node/..data
        for file in ca.crt tls.crt tls.key; do ln -s ..data/$file certs/node; done
        kv-node tls init node --days 7 --dir new; cat new/ca.crt >>certs/ca.crt
        cp -r first both; cp -r new/node renewed; cp certs/ca.crt both; cp certs/ca.crt renewed",
        )
        .succeeds();
    (0..3).for_each(|at| cluster.restart(at));
    cluster.close();
    let (token, running) = (cluster.add_user("ann", Some((Right::Write, "*", ""))), cluster.root());
    let client = |turn: u64| {
        if turn.is_multiple_of(8) {
            cluster.client_as(Credentials::token(&token))
        } else {
            running.clone()
        }
    };
    under_load(client, |goes_on| {
        for (count, directory) in (1..).zip(["both", "renewed", "new/node"]) {
            goes_on();
            cluster
                .shell(&format!("ln -s ../../{directory} next; mv -T next certs/node/..data"))
                .succeeds();
            let has_them = |at| {
                fs::read_to_string(home.join(format!("node-{at}.log")))
                    .unwrap()
                    .matches("new certificates")
                    .count()
                    == count
            };
            wait::until("the new files", || (1..=3).all(has_them).then_some(()));
        }
        goes_on();
    });
    cluster.kv_env.clear();
    fails(cluster.kv("doctor --tls new/node"), "expires in less than 7 days");
    times_out(&cluster, "whoami --tls-ca first/ca.crt", "untrusted CA");

    fs::write(cluster.path("new/node/tls.key"), "broken\n").unwrap();
    cluster.logged("keeping the current certificates");
    cluster.root().put("key", "value").unwrap();
}

#[test]
fn a_plain_cluster_is_closed_under_load() {
    let mut cluster = Cluster::builder(3).frontends().start();
    cluster.issue("init node");
    let (plain, admin): (Client, u16) = (cluster.client(), cluster.ports(0).admin);
    let is_called_open = |cluster: &Cluster, line: &str| {
        Printed::from(&cluster.kv(line).output()).all().contains("authentication is disabled")
    };
    let start_with_tls = |cluster: &mut Cluster, at: usize, options: &[&str]| {
        let mut command = cluster.command(at);
        command.arg("--tls").arg(cluster.path("certs/node")).args(options);
        cluster.start_with(at, command);
    };
    let restart_all = |cluster: &mut Cluster, options: &[&str], goes_on: &dyn Fn()| {
        for at in 0..3 {
            cluster.stop(at);
            start_with_tls(cluster, at, options);
            cluster.wait_until_ready();
            goes_on();
        }
    };
    under_load(
        |_| plain.clone(),
        |goes_on| {
            restart_all(&mut cluster, &["--allow-plain", "--allow-plain-clients"], goes_on);
            restart_all(&mut cluster, &["--allow-plain-clients"], goes_on);
            assert!(
                is_called_open(&cluster, "cluster status") && is_called_open(&cluster, "doctor")
            );
            assert_eq!(
                ["GET /metrics", "GET /status"].map(|it| http(admin, "", it, "").0),
                [200; 2]
            );
            cluster.change(AccessChange::SetRight(
                "anonymous".into(),
                Some(Right::Write),
                "default".into(),
                "load/".into(),
            ));
            cluster.close();
            goes_on();
        },
    );
    cluster.logged("TLS is on, but authentication is not");
    assert!(plain.get("other").unwrap_err().is_denied());
    assert_eq!(http(admin, "", "GET /metrics", "").0, 401);
    assert!(!is_called_open(&cluster, "doctor --tls certs/node"));
    let root: Client = cluster.root();
    under_load(|_| root.clone(), |goes_on| restart_all(&mut cluster, &[], goes_on));

    // A node that hears of no other is as closed as before.
    let options: Options = tls_options(TlsFiles::of_authority(cluster.path("certs/ca.crt")));
    (0..3).for_each(|at| cluster.kill(at));
    start_with_tls(&mut cluster, 0, &[]);
    let stranger: Client = cluster.client_with(options);
    wait::until("a refusal", || stranger.get("other").err().filter(|it| it.is_denied()));
}

#[test]
fn a_node_joins_a_closed_cluster_and_a_backup_brings_the_users_to_another() {
    let mut cluster = secured(1, &[]);
    let token: String = cluster.add_user("ann", Some((Right::Write, "default", "a/")));
    cluster.client_as(Credentials::token(&token)).put("a/1", "value").unwrap();
    cluster.allow_growth();
    let at = cluster.start_another(true);
    let (ann, address) = (cluster.client_as(Credentials::token(&token)), cluster.address(at));
    wait::until("the new node knows the user", || {
        ann.status(&address).ok().filter(|it| it.cluster.is_some())
    });

    let (other, file) = (secured(1, &[]), cluster.path("all.kvb"));
    cluster.as_root("kv backup all.kvb");
    other.as_root(&format!("kv restore {}", file.display()));
    let ann: Client = other.client_as(Credentials::token(&token));
    assert!(ann.get("a/1").unwrap().is_some() && ann.get("b/1").unwrap_err().is_denied());
}
