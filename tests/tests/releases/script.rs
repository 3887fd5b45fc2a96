//! Scripts of the last release, and the backups and exports of all releases.
//!
//! What would go wrong: somebody's script fails after an upgrade, or a backup cannot be restored.

use kv_tests::cluster::Cluster;
use kv_tests::release::fixture;
use kv_tests::{build, ports};

use super::transcript::{check, check_with_tools};
use super::{secure, start_without_etcd};

fn with_redis_and_http() -> Cluster {
    let mut cluster = Cluster::builder(1).prepare();
    start_without_etcd(&mut cluster);
    cluster
}

fn with_frontends() -> Cluster {
    Cluster::builder(1).frontends().start()
}

#[test]
fn commands_give_the_same_output() {
    check("r4/scripts/keys.txt", &Cluster::start(3));
    check("r4/scripts/values.txt", &Cluster::start(3));
}

#[test]
fn queries_give_the_same_output() {
    check("r4/scripts/queries.txt", &Cluster::start(1));
    check("r4/scripts/kept.txt", &Cluster::start(1));
}

#[test]
#[ignore = "needs curl and redis-cli"]
fn commands_give_the_same_output_with_tls_and_users() {
    check_with_tools("r4/scripts/secure.txt", &secure::start(1, None));
}

#[test]
#[ignore = "needs curl and redis-cli"]
fn curl_and_redis_cli_get_the_same_responses() {
    check_with_tools("r4/scripts/http-keys.txt", &with_redis_and_http());
    check_with_tools("r4/scripts/redis-values.txt", &with_redis_and_http());
    let cluster = with_frontends();
    check_with_tools("r4/scripts/http-feeds.txt", &cluster);
    check_with_tools("r4/scripts/redis-streams.txt", &cluster);
}

#[test]
fn frontends_give_the_same_responses() {
    check("r4/scripts/http-queries.txt", &with_frontends());
    check("r4/scripts/etcd.txt", &with_frontends());
    let sentinel = ["--redis-sentinel", "kv", "--redis-advertise", "redis.example:6379"];
    let cluster = Cluster::builder(1).frontends().options(&sentinel).start();
    check("r4/scripts/redis-sentinel.txt", &cluster);
}

#[test]
#[ignore = "needs curl and redis-cli"]
fn backups_of_0_2_are_restored() {
    check_with_tools("r1/files/backups.txt", &with_redis_and_http());
}

#[test]
fn exports_of_0_2_are_read_and_written_as_ever() {
    check("r1/files/exports.txt", &Cluster::start(1));
}

#[test]
#[ignore = "needs curl and redis-cli"]
fn backups_of_0_3_are_restored_with_users_and_indexes() {
    let cluster = secure::start(1, None);
    check_with_tools("r2/files/backups.txt", &cluster);
    check_with_tools("r2/content.txt", &cluster);
}

#[test]
fn backup_and_change_files_of_0_4_are_restored() {
    let cluster = with_frontends();
    check("r3/files/backups.txt", &cluster);
    check("r3/content.txt", &cluster);
}

#[test]
fn backups_that_0_4_took_while_time_lagged_are_restored() {
    check("r3/lagged/backups.txt", &with_frontends());
}

#[test]
fn backup_and_patches_of_0_5_are_restored() {
    let cluster = with_frontends();
    check("r4/files/backups.txt", &cluster);
    check("r4/content.txt", &cluster);
}

#[test]
fn backups_and_exports_of_each_release_give_the_same_keys() {
    check("r4/files/exports.txt", &Cluster::start(1));
}

#[test]
fn options_of_the_last_release_are_known() {
    let lines = std::fs::read_to_string(fixture("r4/options.txt")).unwrap();
    assert!(lines.lines().count() > 150, "the commands are found");
    let nobody = format!("127.0.0.1:{}", ports::free(1)[0]);
    for line in lines.lines() {
        let (options, words): (Vec<&str>, Vec<&str>) =
            line.split(' ').partition(|word| word.starts_with('-'));
        for option in options.into_iter().chain(["--help"]) {
            // `--help` ends the program before it does anything.
            let mut command = build::isolated(build::directory().join(words[0]));
            command.env("KV_ENDPOINTS", &nobody).args(&words[1..]).args([option, "--help"]);
            let output = command.output().unwrap();
            let said = String::from_utf8_lossy(&output.stderr);
            let is_unknown = said.contains("unexpected argument") || said.contains("unrecognized");
            assert!(!is_unknown, "{words:?} {option}: {said}");
        }
    }
}
