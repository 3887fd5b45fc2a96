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
use kv_tests::doors::Doors;
use kv_tests::{ports, wait};

use super::{kv, log};
use crate::observed::{get, has};

/// A program that runs a command.
fn wrapped(words: &[&str], inner: &Command) -> Command {
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).arg(inner.get_program()).args(inner.get_args());
    command
}

#[test]
fn log_that_nobody_reads_loses_messages_and_holds_up_nothing() {
    let (mut cluster, admin) = (Cluster::prepare(1), format!("127.0.0.1:{}", ports::free(1)[0]));
    let (reader, writer) = std::io::pipe().unwrap();
    let mut command = wrapped(
        &["sh", "-c", "exec \"$@\" 2>&1", "sh"],
        cluster.command(0).args(["--admin", &admin]),
    );
    command.env("RUST_LOG", "debug").stdout(writer);
    cluster.start_with(0, command);
    // Each request of a user is a message.
    let client = cluster.client().on_behalf_of("ann");
    wait::until("dropped messages", || {
        (0..500).for_each(|_| drop(client.map().unwrap()));
        (!get(&admin, "/metrics")?.contains("kv_log_dropped_messages_total 0\n")).then_some(())
    });
    client.put("k", "v").unwrap();
    assert!(
        BufReader::new(reader).lines().any(|line| line.unwrap().contains("messages were dropped"))
    );
}

#[test]
fn hangup_opens_the_log_anew_and_only_the_owner_can_read_the_data() {
    let mut cluster = Cluster::prepare(1);
    let (file, data, mut command) =
        (cluster.path("own.log"), cluster.data_dir(0), cluster.command(0));
    fs::create_dir(&data)
        .and_then(|()| fs::set_permissions(&data, fs::Permissions::from_mode(0o755)))
        .unwrap();
    command.arg("--log-file").arg(&file);
    cluster.start_with(0, command);
    cluster.wait_until_ready();
    fs::rename(&file, cluster.path("moved.log")).unwrap();
    assert!(
        Command::new("kill")
            .args(["-HUP", &cluster.node(0).child().id().to_string()])
            .status()
            .unwrap()
            .success()
    );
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
        let mut doors = Doors::prepare(1);
        let [redis, http, admin] =
            [&doors.redis, &doors.http, &doors.admin].map(|it| format!("127.0.0.1:{}", it[0]));
        let mut inner = doors.cluster.command(0);
        inner.args(["--redis", &redis, "--http", &http, "--admin", &admin]);
        doors.cluster.start_with(0, wrapped(&["prlimit", &format!("--nofile={files}")], &inner));
        doors.cluster.wait_until_ready();
        let ports = [redis, http, doors.cluster.address(0), admin.clone()];
        let _silent: Vec<TcpStream> = ports
            .iter()
            .flat_map(|it| (0..100).map(move |_| TcpStream::connect(it).unwrap()))
            .collect();
        assert!(get(&admin, "/livez").is_some(), "{files} files");
        kv(&doors.cluster, "put k v", "", 0);
    }
}

#[test]
fn one_clock_that_is_an_hour_off_changes_no_lifetime() {
    if !has("faketime") {
        return;
    }
    // The program would stand between the test and the node, so only its library is taken.
    let library = Command::new("faketime")
        .args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"])
        .output()
        .unwrap()
        .stdout;
    let check = |wrong: usize, offset: &str| {
        let mut cluster = Cluster::prepare(3);
        for at in 0..3 {
            let mut command = cluster.command(at);
            if at == wrong {
                command
                    .env("LD_PRELOAD", String::from_utf8_lossy(&library).trim())
                    .env("FAKETIME", offset);
                command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
            }
            cluster.start_with(at, command);
        }
        cluster.wait_until_ready();
        kv(&cluster, "cluster upgrade", "", 0);
        kv(&cluster, &format!("cluster transfer-leader s0 n{}", wrong + 1), "", 0);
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
