//! The process of a node and its machine: log, signals, files, connections and clock.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use kv_client::values::Ttl;
use kv_tests::cluster::Cluster;
use kv_tests::process::wrapped;
use kv_tests::run::Run;
use kv_tests::wait;

use super::log;
use crate::observed::get;

/// Makes a shell script run `command`, which it gets as `"$@"`.
fn in_shell(script: &str, command: &Command) -> Command {
    let mut shell = Command::new("bash");
    shell.args(["-ec", script, "bash"]);
    wrapped(shell, command)
}

#[test]
fn log_that_nobody_reads_loses_messages_and_holds_up_nothing() {
    let mut cluster = Cluster::builder(1).frontends().prepare();
    let admin = format!("127.0.0.1:{}", cluster.ports(0).admin);
    let (reader, writer) = std::io::pipe().unwrap();
    let mut command = in_shell(r#"exec "$@" 2>&1"#, &cluster.command(0));
    command.env("RUST_LOG", "debug").stdout(writer);
    cluster.start_with(0, command);
    // Each request of a user is a message.
    let client = cluster.client().on_behalf_of("ann");
    wait::until("dropped messages", || {
        // On a busy machine, one request at a time would take a minute to fill the queue.
        thread::scope(|scope| {
            for _ in 0..16 {
                scope.spawn(|| (0..50).for_each(|_| drop(client.map().unwrap())));
            }
        });
        (!get(&admin, "/metrics")?.contains("kv_log_dropped_messages_total 0\n")).then_some(())
    });
    client.put("k", "v").unwrap();
    assert!(
        BufReader::new(reader).lines().any(|line| line.unwrap().contains("messages were dropped"))
    );
}

#[test]
fn hangup_opens_the_log_anew_and_only_the_owner_can_read_the_data() {
    let mut cluster = Cluster::builder(1).prepare();
    let (file, data, mut command) =
        (cluster.path("own.log"), cluster.data_dir(0), cluster.command(0));
    fs::create_dir(&data)
        .and_then(|()| fs::set_permissions(&data, fs::Permissions::from_mode(0o755)))
        .unwrap();
    command.arg("--log-file").arg(&file);
    cluster.start_with(0, command);
    cluster.wait_until_ready();
    fs::rename(&file, cluster.path("moved.log")).unwrap();
    cluster.node(0).send_signal("HUP");
    wait::until("a new log", || fs::read_to_string(&file).ok()?.find("SIGHUP"));
    cluster.client().put("k", "v").unwrap();
    cluster.stop(0);
    for path in fs::read_dir(&data).unwrap().map(|it| it.unwrap().path()).chain([data.clone()]) {
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o077, 0, "{path:?}");
    }
}

#[test]
fn silent_connections_to_all_ports_keep_no_probe_out() {
    for files in [64, 1_024] {
        let mut cluster = Cluster::builder(1).frontends().prepare();
        let script = format!(r#"ulimit -n {files}; exec "$@""#);
        cluster.start_with(0, in_shell(&script, &cluster.command(0)));
        cluster.wait_until_ready();
        let ports = cluster.ports(0);
        let _silent: Vec<TcpStream> =
            [ports.redis, ports.http, ports.etcd, ports.native, ports.admin]
                .into_iter()
                .flat_map(|port| {
                    (0..100).map(move |_| TcpStream::connect(("127.0.0.1", port)).unwrap())
                })
                .collect();
        let admin = format!("127.0.0.1:{}", ports.admin);
        assert!(get(&admin, "/livez").is_some(), "{files} files");
        cluster.kv("put k v").succeeds();
    }
}

#[test]
#[ignore = "needs faketime"]
fn one_clock_that_is_an_hour_off_changes_no_lifetime() {
    // The program would stand between the test and the node, so only its library is taken.
    let library =
        Run::new(Command::new("faketime")).line("-m -f +0 printenv LD_PRELOAD").succeeds().stdout;
    let check = |wrong: usize, offset: &str| {
        let mut cluster = Cluster::builder(3).prepare();
        for at in 0..3 {
            let mut command = cluster.command(at);
            if at == wrong {
                command.env("LD_PRELOAD", library.trim()).env("FAKETIME", offset);
                command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
            }
            cluster.start_with(at, command);
        }
        cluster.wait_until_ready();
        cluster.kv(&format!("cluster transfer-leader s0 n{}", wrong + 1)).succeeds();
        let (client, life) = (cluster.client(), Duration::from_secs(600));
        let put = |number: u32| {
            let began = Instant::now();
            client.string(format!("k{number}")).set_expiring("v", life).unwrap();
            (number, began, Instant::now())
        };
        let puts: Vec<(u32, Instant, Instant)> = (0..24).map(put).collect();
        // A wrong clock would gain or lose half of this time.
        for _ in 0..20 {
            thread::sleep(Duration::from_millis(500));
            client.put("other", "v").unwrap();
        }
        for (number, began, ended) in puts {
            let least = ended.elapsed();
            let Ttl::Left(left) = client.key(format!("k{number}")).ttl().unwrap() else {
                panic!("it has expired")
            };
            let margin = Duration::from_secs(3);
            assert!(
                left + least <= life + margin && left + began.elapsed() + margin >= life,
                "{offset}: {left:?} after {least:?}"
            );
        }
        assert!(log(&cluster, wrong).contains("so it uses their time"));
    };
    thread::scope(|scope| {
        scope.spawn(|| check(0, "+1h"));
        check(1, "-1h");
    });
}
