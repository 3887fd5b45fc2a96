//! Scripts of the releases, and the files that their commands wrote.
//!
//! What would go wrong: somebody's script fails after an upgrade, or a backup cannot be restored.

use kv_tests::cluster::Cluster;
use kv_tests::release::{FIRST, FOURTH, Pinned, SECOND, THIRD};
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
fn commands_of_the_first_release_answer_as_ever() {
    check(FIRST, "kv.txt", &Cluster::start(3));
}

#[test]
fn commands_of_the_second_release_answer_as_ever() {
    check(SECOND, "kv.txt", &Cluster::start(3));
}

#[test]
#[ignore = "needs curl and redis-cli"]
fn routes_of_the_second_release_answer_as_ever() {
    check_with_tools(SECOND, "http.txt", &with_redis_and_http());
}

#[test]
#[ignore = "needs curl and redis-cli"]
fn redis_port_of_the_second_release_answers_as_ever() {
    check_with_tools(SECOND, "redis.txt", &with_redis_and_http());
}

#[test]
#[ignore = "needs curl and redis-cli"]
fn backups_of_the_second_release_are_restored() {
    check_with_tools(SECOND, "files/backups.txt", &with_redis_and_http());
}

#[test]
fn exports_of_the_second_release_are_read_and_written_as_ever() {
    check(SECOND, "files/exports.txt", &Cluster::start(1));
}

#[test]
#[ignore = "needs curl and redis-cli"]
fn commands_of_the_third_release_give_the_same_output() {
    check_with_tools(THIRD, "kv.txt", &secure::start(1, None));
}

#[test]
#[ignore = "needs curl and redis-cli"]
fn http_and_redis_apis_of_the_third_release_give_the_same_responses() {
    let cluster = with_frontends();
    check_with_tools(THIRD, "http.txt", &cluster);
    check_with_tools(THIRD, "redis.txt", &cluster);
}

#[test]
#[ignore = "needs curl and redis-cli"]
fn backups_of_the_third_release_are_restored_with_users_and_indexes() {
    let cluster = secure::start(1, None);
    check_with_tools(THIRD, "files/backups.txt", &cluster);
    check_with_tools(THIRD, "content.txt", &cluster);
}

#[test]
fn commands_of_the_fourth_release_give_the_same_output() {
    check(FOURTH, "kv.txt", &Cluster::start(1));
}

#[test]
fn surprising_behavior_of_the_fourth_release_is_kept() {
    check(FOURTH, "kept.txt", &Cluster::start(1));
}

#[test]
fn http_api_of_the_fourth_release_gives_the_same_responses() {
    check(FOURTH, "http.txt", &with_frontends());
}

#[test]
fn redis_api_of_the_fourth_release_gives_the_same_responses() {
    let sentinel = ["--redis-sentinel", "kv", "--redis-advertise", "redis.example:6379"];
    check(FOURTH, "redis.txt", &Cluster::builder(1).frontends().options(&sentinel).start());
}

#[test]
fn etcd_api_of_the_fourth_release_gives_the_same_responses() {
    check(FOURTH, "etcd.txt", &with_frontends());
}

#[test]
fn backup_and_change_files_of_the_fourth_release_are_restored() {
    let cluster = with_frontends();
    check(FOURTH, "files/backups.txt", &cluster);
    check(FOURTH, "content.txt", &cluster);
}

#[test]
fn backups_that_the_fourth_release_took_while_time_lagged_are_restored() {
    check(FOURTH, "lagged/backups.txt", &with_frontends());
}

#[test]
fn options_of_the_second_release_are_known() {
    check_options(SECOND, 100);
}

#[test]
fn options_of_the_third_release_are_known() {
    check_options(THIRD, 50);
}

#[test]
fn options_of_the_fourth_release_are_known() {
    check_options(FOURTH, 20);
}

/// An option may become a hidden alias, so the test does not look into the help.
fn check_options(release: Pinned, commands_min: usize) {
    let lines = std::fs::read_to_string(release.fixtures().join("options.txt")).unwrap();
    assert!(lines.lines().count() > commands_min, "the commands are found");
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
