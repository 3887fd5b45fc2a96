//! The procedures of the manual: a new cluster, renewal, migration, a lost password, and a restore.

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;

use kv_client::access::{AccessChange, Credentials, Options, Right, TlsFiles};
use kv_client::blocking::Client;
use kv_tests::hosts::Hosts;
use kv_tests::process::Process;
use kv_tests::wait;

use super::{PASSWORD, Rig, fails, http, manual, said, shell, succeeded, with_tls};

#[test]
fn six_commands_of_the_manual_make_a_cluster_with_a_user() {
    let (Some(hosts), dir, manual) = (Hosts::start(4), tempfile::tempdir().unwrap(), manual())
    else {
        return;
    };
    let places: BTreeMap<&str, usize> =
        [("host1", 0), ("host2", 1), ("host3", 2), ("admin", 3)].into();
    let home = |host: usize| dir.path().join(hosts.address(host));
    (0..4).for_each(|host| fs::create_dir(home(host)).unwrap());
    let on = |host: usize, line: &str| {
        // The hosts have no ssh.
        let script: String = format!("scp() {{ cp -r $2 ../${{3/:/\\/}}; }}\n{line}");
        let mut command = hosts.command(host, &shell(&home(host), &script));
        command.current_dir(home(host)).env("KV_PASSWORD", PASSWORD);
        command
    };
    let block = |name: &str| manual.split(name).nth(1).unwrap().split("```").next().unwrap();
    let (mut nodes, lines): (Vec<Process>, Vec<&str>) =
        (Vec::new(), block("```shell-session\n").lines().collect());
    assert_eq!(lines.len(), 6);
    for (place, line) in lines.iter().map(|it| it.split_once("$ ").unwrap()) {
        match places[place] {
            3 => drop(succeeded(&mut on(3, &format!("{{ {line}; }} <<<$KV_PASSWORD")))),
            host => nodes
                .push(Process::start(on(host, &format!("exec {line}")), &home(host).join("log"))),
        }
    }
    let further = block("```sh\n").lines().map(|line| format!("{line} <<<$KV_PASSWORD\n"));
    succeeded(&mut on(3, &further.collect::<String>()));
    assert_eq!(
        succeeded(&mut on(
            3,
            "kv put order/1 tea --user ann >/dev/null; kv get order/1; kv whoami"
        )),
        "tea\nroot\n"
    );
    fails(&mut on(3, "kv put other tea --user ann"), "needs write access to 'other'");
    succeeded(&mut on(3, "cp kv/default.toml kv/copy.toml; kv logout"));
    fails(&mut on(3, "kv get order/1 --profile copy"), "wrong");
    fails(
        &mut on(3, "kv get order/1 --tls-ca certs/ca.crt --endpoints 10.0.0.2:7101"),
        "not logged in",
    );

    let lost: &str = manual.lines().find(|it| it.starts_with("kv user password root")).unwrap();
    succeeded(&mut on(1, &format!("{lost} <<<another-password")));
    let get: &str = "kv get order/1 --user root --tls-ca certs/ca.crt --endpoints 10.0.0.3:7101";
    fails(&mut on(3, get), "wrong");
    succeeded(&mut on(3, &format!("KV_PASSWORD=another-password {get}")));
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
    let mut rig = Rig::prepare(3);
    let home = rig.path("");
    let run = |script: &str| succeeded(&mut shell(&home, script));
    // As in Kubernetes, the files are links through a link that is swapped.
    run("mv certs/node first; mkdir certs/node; ln -s ../../first certs/node/..data
        for file in ca.crt tls.crt tls.key; do ln -s ..data/$file certs/node; done
        kv-node tls init node --days 7 --dir new; cat new/ca.crt >>certs/ca.crt
        cp -r first both; cp -r new/node renewed; cp certs/ca.crt both; cp certs/ca.crt renewed");
    (0..3).for_each(|at| rig.doors.cluster.start_with(at, rig.command(at, &[])));
    rig.close();
    let (token, running) = (rig.add_user("ann", Some((Right::Write, "*", ""))), rig.root());
    let client = |turn: u64| {
        if turn.is_multiple_of(8) {
            rig.client(Credentials::token(&token))
        } else {
            running.clone()
        }
    };
    under_load(client, |goes_on| {
        for (count, directory) in (1..).zip(["both", "renewed", "new/node"]) {
            goes_on();
            run(&format!("ln -s ../../{directory} next; mv -T next certs/node/..data"));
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
    fails(
        rig.kv(&["doctor", "--tls", "new/node"]).env_remove("KV_TLS_CA"),
        "expires in less than 7 days",
    );
    fails(rig.kv(&["whoami", "--timeout", "2"]).env("KV_TLS_CA", "first/ca.crt"), "untrusted CA");

    run("echo broken >new/node/tls.key");
    wait::until("the complaint", || {
        rig.doors.cluster.node(0).log().contains("keeping the current certificates").then_some(())
    });
    rig.root().put("key", "value").unwrap();
}

#[test]
fn a_plain_cluster_is_closed_under_load() {
    let mut rig = Rig::prepare(3);
    (0..3).for_each(|at| rig.doors.restart(at));
    rig.doors.cluster.wait_until_ready();
    assert!(rig.doors.cluster.kv(&["cluster", "upgrade"], "").status.success());
    let (plain, admin): (Client, u16) = (rig.doors.cluster.client(), rig.doors.admin[0]);
    let is_called_open = |rig: &Rig, words: &[&str]| {
        said(&rig.doors.cluster.kv(words, "")).contains("authentication is disabled")
    };
    let restart_all = |rig: &mut Rig, options: &[&str], goes_on: &dyn Fn()| {
        for at in 0..3 {
            rig.doors.cluster.stop(at);
            rig.doors.cluster.start_with(at, rig.command(at, options));
            rig.doors.cluster.wait_until_ready();
            goes_on();
        }
    };
    under_load(
        |_| plain.clone(),
        |goes_on| {
            restart_all(&mut rig, &["--allow-plain", "--allow-plain-clients"], goes_on);
            restart_all(&mut rig, &["--allow-plain-clients"], goes_on);
            assert!(
                is_called_open(&rig, &["cluster", "status"]) && is_called_open(&rig, &["doctor"])
            );
            assert_eq!(
                ["GET /metrics", "GET /status"].map(|it| http(admin, "", it, "").0),
                [200; 2]
            );
            rig.change(AccessChange::SetRight(
                "anonymous".into(),
                Some(Right::Write),
                "default".into(),
                "load/".into(),
            ));
            rig.close();
            goes_on();
        },
    );
    rig.logged("TLS is on, but authentication is not");
    assert!(plain.get("other").unwrap_err().is_denied());
    assert_eq!(http(admin, "", "GET /metrics", "").0, 401);
    assert!(!is_called_open(&rig, &["doctor", "--tls", rig.path("certs/node").to_str().unwrap()]));
    let root: Client = rig.root();
    under_load(|_| root.clone(), |goes_on| restart_all(&mut rig, &[], goes_on));

    // A node that hears of no other is as closed as before.
    let options: Options = with_tls(TlsFiles::of_authority(rig.path("certs/ca.crt")));
    (0..3).for_each(|at| rig.doors.cluster.kill(at));
    rig.doors.cluster.start_with(0, rig.command(0, &[]));
    let stranger: Client = rig.doors.cluster.client_with(options);
    wait::until("a refusal", || stranger.get("other").err().filter(|it| it.is_denied()));
}

#[test]
fn a_node_joins_a_closed_cluster_and_a_backup_brings_the_users_to_another() {
    let mut rig = Rig::start(1, &[]);
    let token: String = rig.add_user("ann", Some((Right::Write, "default", "a/")));
    rig.client(Credentials::token(&token)).put("a/1", "value").unwrap();
    let at: usize = rig.doors.cluster.start_another(false);
    rig.doors.cluster.kill(at);
    let mut command = rig.doors.cluster.joining_command(at);
    command.arg("--tls").arg(rig.path("certs/node"));
    rig.doors.cluster.start_with(at, command);
    let (ann, address) = (rig.client(Credentials::token(&token)), rig.doors.cluster.address(at));
    wait::until("the new node knows the user", || {
        ann.status(&address).ok().filter(|it| it.cluster.is_some())
    });

    let (other, file) = (Rig::start(1, &[]), rig.path("all.kvb"));
    for (rig, verb) in [(&rig, "backup"), (&other, "restore")] {
        succeeded(
            rig.kv(&[verb, file.to_str().unwrap(), "--user", "root"]).env("KV_PASSWORD", PASSWORD),
        );
    }
    let ann: Client = other.client(Credentials::token(&token));
    assert!(ann.get("a/1").unwrap().is_some() && ann.get("b/1").unwrap_err().is_denied());
}
