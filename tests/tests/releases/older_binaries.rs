//! Tests with the binaries of the releases before the last. CI skips this module by its name, so that it does not get
//! slower with each release; the release check runs it.

use kv_tests::cluster::Cluster;
use kv_tests::release::{FIRST, Release, SECOND, THIRD};
use kv_tests::run::Run;
use kv_tests::{require, wait};

use super::transcript::{check, check_with_tools};
use super::upgrade::{Security, exchange_under_load};
use super::{
    LEADER_CHANGED, large_strings, result_of, run_despite, run_undisturbed, secure, start_old,
};

#[test]
#[ignore = "needs the binaries of release 0.1.0"]
fn nodes_of_the_first_release_are_exchanged_one_by_one_under_load() {
    exchange_under_load(FIRST, Security::None);
}

#[test]
#[ignore = "needs the binaries of release 0.2.0"]
fn nodes_of_the_second_release_are_exchanged_one_by_one_under_load() {
    exchange_under_load(SECOND, Security::None);
}

#[test]
#[ignore = "needs the binaries of release 0.3.0"]
fn nodes_of_the_third_release_are_exchanged_one_by_one_under_load() {
    exchange_under_load(THIRD, Security::None);
}

#[test]
#[ignore = "needs the binaries of release 0.3.0, curl and redis-cli"]
fn nodes_of_the_third_release_are_exchanged_one_by_one_with_tls_and_users() {
    exchange_under_load(THIRD, Security::TlsAndUsers);
}

/// The machine that runs a script may get the new `kv` long before the nodes are upgraded.
#[test]
#[ignore = "needs the binaries of release 0.1.0"]
fn commands_give_the_same_output_with_nodes_of_the_first_release() {
    check(FIRST, "kv.txt", &start_old(&Release::build(FIRST), 3));
}

#[test]
#[ignore = "needs the binaries of release 0.2.0"]
fn commands_give_the_same_output_with_nodes_of_the_second_release() {
    let old = Release::build(SECOND);
    check(SECOND, "kv.txt", &start_old(&old, 3));
    check(SECOND, "files/exports.txt", &start_old(&old, 3));
}

#[test]
#[ignore = "needs the binaries of release 0.3.0, curl and redis-cli"]
fn commands_give_the_same_output_with_nodes_of_the_third_release() {
    let old = Release::build(THIRD);
    check_with_tools(THIRD, "kv.txt", &secure::start(1, Some(&old)));
    check_with_tools(THIRD, "files/backups.txt", &secure::start(1, Some(&old)));
}

#[test]
#[ignore = "needs the binaries of release 0.3.0"]
fn tools_of_the_third_release_read_chunked_strings() {
    let old = Release::build(THIRD);
    large_strings::check(|| old.kv());
}

/// A program that was compiled with the first release does everything with a cluster of this one,
/// whatever its level is.
#[test]
#[ignore = "needs the binaries of release 0.1.0, and strace"]
fn program_of_the_first_release_works_before_and_after_the_raise() {
    let old = Release::build(FIRST);
    require("strace");
    let run = |is_raised: bool| {
        let mut cluster = Cluster::builder(3).level(FIRST.level).start();
        if is_raised {
            cluster.kv("cluster upgrade").succeeds();
        }
        let newcomer = cluster.start_another(false);
        // Slow syncs keep shards from moving to it while the program runs.
        cluster.slow_down_waiting(newcomer, 700);
        wait::until("the newcomer answers", || cluster.status(newcomer));
        let endpoints: Vec<_> = (0..3).map(|at| cluster.address(at)).collect();
        let args = [endpoints.join(","), cluster.address(newcomer)];
        let output = old.program().args(args).output().unwrap();
        result_of(&output).map_err(|said| format!("raised: {is_raised}: {said}"))
    };
    // Its library ignores the answer to a join after a second, and every release refuses the repetition. The slow
    // sync leaves 300 ms of that second, which a busy machine can take.
    for is_raised in [false, true] {
        run_despite(&[LEADER_CHANGED, "Refused(Member"], || run(is_raised));
    }
}

#[test]
#[ignore = "needs the binaries of release 0.2.0"]
fn program_of_the_second_release_works() {
    let old = Release::build(SECOND);
    run_undisturbed(|| {
        let cluster = Cluster::start(3);
        result_of(&old.program().arg(cluster.endpoints()).output().unwrap())
    });
}

#[test]
#[ignore = "needs the binaries of release 0.3.0"]
fn program_of_the_third_release_works() {
    let old = Release::build(THIRD);
    run_undisturbed(|| {
        let cluster = secure::start(3, None);
        let mut program = old.program();
        program.arg(cluster.endpoints()).arg(cluster.path("certs")).arg(secure::ROOT_PASSWORD);
        result_of(&program.output().unwrap())
    });
}

#[test]
#[ignore = "needs the binaries of releases 0.1.0 and 0.2.0"]
fn commands_of_the_first_two_releases_keep_indexes_right() {
    for pinned in [FIRST, SECOND] {
        let old = Release::build(pinned);
        let cluster = Cluster::start(1);
        let script = "put u/1 '[1]'\nindex create unique --prefix u/ --path '$[0]:integer' --unique\n\
                      index create plain --prefix p/ --path '$[0]:integer'\n";
        cluster.kv("").input(script).succeeds();
        let file = cluster.path("txn");
        std::fs::write(&file, "put p/2 [2]\nput u/2 [2]\n").unwrap();
        for (args, code, said) in [
            (&["put", "p/1", "[1]"][..], 0, "ok"),
            (&["put", "u/1", "[1,0]"], 0, "ok"),
            (&["put", "u/2", "[2]"], 2, "unique index 'unique'"),
            (&["txn", "--file", file.to_str().unwrap()], 2, "unique index 'unique'"),
            (&["delete", "u/1"], 0, "deleted"),
        ] {
            Run::new(old.kv())
                .arg("--endpoints")
                .arg(cluster.endpoints())
                .args(args)
                .exits(code)
                .says(said);
        }
        assert_eq!(cluster.kv("index find plain").succeeds().stdout, "p/1\n");
        assert_eq!(cluster.kv("index find unique").exits(1).stdout, "");
    }
}

#[test]
#[ignore = "needs the binaries of release 0.1.0"]
fn commands_of_the_first_release_meet_typed_keys() {
    let old = Release::build(FIRST);
    let cluster = Cluster::start(1);
    cluster.kv("").input("list push-back l a\nhash set h f v\nput t v --ttl 1h\n").succeeds();
    let file = cluster.path("txn");
    std::fs::write(&file, "get t\nput u w\n").unwrap();
    for (args, code, said) in [
        (&["get", "l"][..], 2, "holds a list"),
        (&["cas", "--absent", "h", "v"], 2, "holds a hash"),
        (&["txn", "--file", file.to_str().unwrap()], 0, "v\nok\ncommitted"),
        (&["put", "l", "s"], 0, "ok"),
        (&["scan"], 0, "l\ts\nt\tv\nu\tw\n"),
        (&["delete", "h"], 0, "deleted"),
    ] {
        Run::new(old.kv())
            .arg("--endpoints")
            .arg(cluster.endpoints())
            .args(args)
            .exits(code)
            .says(said);
    }
}
