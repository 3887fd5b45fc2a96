//! The processes of a command under `kv lock` or `kv watch`.

use std::fs;
use std::process::Command;

use kv_tests::cluster::Cluster;
use kv_tests::process::{Process, wrapped};
use kv_tests::{build, require, wait};

use super::{start, version_in, wait_for};
use crate::prompt::Terminal;

/// A script whose grandchild ignores SIGTERM, in the separate process group that `timeout` creates.
const STUBBORN: &str =
    r#"timeout 100 sh -c 'trap "" TERM QUIT; echo "pid $$."; exec sleep 100' & wait"#;

/// An option of `env`. Tests that run in the background ignore SIGINT and SIGQUIT, and `kv` would keep that.
const DEFAULT_SIGNALS: &str = "--default-signal=INT,QUIT";

/// The process id that a job has printed.
fn worker_of(holder: &Process) -> String {
    wait::until("the job starts", || {
        Some(holder.log().split_once("pid ")?.1.split_once('.')?.0.to_owned())
    })
}

fn is_running(pid: &str) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

#[test]
fn job_is_gone_before_the_next_holder_runs_whatever_happens_to_kv() {
    let cluster = Cluster::start(1);
    cluster.kv("lock warm-up -- true").succeeds();
    let mut holders = ["TERM", "QUIT", "USR1", "KILL", "STOP"].map(|signal| {
        let script: String = format!("ulimit -c 0; {STUBBORN}");
        let mut env = Command::new("env");
        env.arg(DEFAULT_SIGNALS);
        // Only the first holder releases its lock in any case. The others may leave it to expire.
        let ttl = if signal == "TERM" { "1h" } else { "5s" };
        let lock = cluster.kv(&format!("lock {signal} --ttl {ttl} -- sh -c")).arg(script);
        let command = wrapped(env, &lock.into_command());
        let holder = Process::start_with_output(command, &cluster.path(signal));
        let worker: String = worker_of(&holder);
        holder.send_signal(signal);
        (signal, holder, worker)
    });
    for (signal, _, worker) in &holders {
        cluster.kv(&format!("lock {signal} -- true")).succeeds();
        assert!(!is_running(worker), "the job has survived SIG{signal}");
    }
    assert_eq!(holders[0].1.wait().code(), Some(143));
    assert_eq!(holders[4].1.signal("CONT").code(), Some(4));
}

#[test]
fn no_process_remains_after_an_exit_a_revoke_an_outage_or_the_end_of_a_watch() {
    let mut cluster = Cluster::start(1);
    let script: &str = r#"sleep 100 & echo "pid $!.""#;
    let mut holder: Process = start(&cluster, "exit", "lock a -- sh -c", &[script]);
    assert!(holder.wait().success() && !is_running(&worker_of(&holder)));
    cluster.kv("lock a -- /no/such/program").exits(2).says("cannot be started");

    let script: &str = &format!("{script}; wait");
    let mut holder: Process = start(&cluster, "revoke", "lock a -- sh -c", &[script]);
    let worker: String = worker_of(&holder);
    let leader = cluster.kv("elect a").succeeds().stdout;
    cluster.kv("lease revoke").arg(version_in(&leader)).succeeds();
    assert!(holder.wait().code() == Some(4) && !is_running(&worker));

    cluster.kv("feed on").succeeds();
    cluster.kv("put a 1").succeeds();
    for signal in ["TERM", "KILL"] {
        let mut watch: Process = start(&cluster, signal, "watch a --snapshot -- sh -c", &[script]);
        let worker: String = worker_of(&watch);
        watch.signal(signal);
        wait::until("the command of the watch ends", || (!is_running(&worker)).then_some(()));
    }

    let holder: Process = start(&cluster, "outage", "lock a --ttl 4s -- sh -c", &[script]);
    let worker: String = worker_of(&holder);
    cluster.kill(0);
    wait::until("the job ends", || (!is_running(&worker)).then_some(()));
}

#[test]
#[ignore = "needs setsid"]
fn job_can_start_a_session() {
    require("setsid");
    let cluster = Cluster::start(1);
    let script: &str = r#"sleep 100 & echo "pid $!."; exit 7"#;
    let mut holder: Process = start(&cluster, "session", "lock a -- setsid sh -c", &[script]);
    assert_eq!(holder.wait().code(), Some(7));
    assert!(!is_running(&worker_of(&holder)));
}

#[test]
fn job_can_reload_on_hangup_and_finish_its_log() {
    let cluster = Cluster::start(1);
    let reload: &str = "trap : HUP; (kill -HUP $PPID; sleep 0.5; echo finished) & wait; wait";
    for (name, script) in [("reload", reload), ("log", "(sleep 0.1; echo finished) &")] {
        let mut holder: Process = start(&cluster, name, "lock a -- sh -c", &[script]);
        assert!(holder.wait().success() && holder.log().contains("finished"), "{name}");
    }
}

#[test]
fn standby_takes_over_after_an_outage_that_outlasts_its_lease() {
    let mut cluster = Cluster::start(1);
    let holder: Process =
        start(&cluster, "holder", "lock a --ttl 4s -- sh -c", &["echo held; sleep 100"]);
    wait_for(&holder, "held");
    let standby: Process = start(&cluster, "standby", "lock a --ttl 4s -- echo serving", &[]);
    wait::until("the standby waits", || {
        cluster.kv("locks").succeeds().all().contains("1 waiting").then_some(())
    });
    cluster.kill(0);
    wait_for(&standby, "still waiting");
    cluster.restart(0);
    wait_for(&standby, "serving");
}

#[test]
fn hangup_stays_ignored_under_nohup() {
    let cluster = Cluster::start(1);
    let lock = cluster.kv("lock a -- sh -c").arg("kill -HUP $PPID $$; echo survived");
    let command = wrapped(Command::new("nohup"), &lock.into_command());
    let mut holder = Process::start_with_output(command, &cluster.path("nohup"));
    assert_eq!(holder.wait().code(), Some(0));
    wait_for(&holder, "survived");
}

#[test]
#[ignore = "needs script"]
fn interactive_command_keeps_its_terminal_and_job_control() {
    let cluster = Cluster::start(1);
    // The outer job is a shell with job control. The terminal's own arguments end up as its parameters.
    let words: String =
        format!("--endpoints {} lock shell --ttl 1h -- sh -i -s --", cluster.endpoints());
    let mut terminal = Terminal::run(&words, &cluster, &cluster.path("home"));
    let program: String = build::kv().get_program().display().to_string();
    let job: &str = r#"sh -c 'while read line; do echo "<$line>"; done'"#;
    for pipe in ["", "| cat"] {
        let endpoints: String = cluster.endpoints();
        terminal.press(&format!(
            "env {DEFAULT_SIGNALS} {program} --endpoints {endpoints} lock a --ttl 1h -- {job} {pipe}\rone\r"
        ));
        terminal.see("<one>");
        terminal.press("\x1a");
        terminal.see("Stopped");
        terminal.press("fg\rtwo\r");
        terminal.see("<two>");
        terminal.press("\x03");
        cluster.kv("lock a --wait 1m -- true").succeeds();
        terminal.press("echo back$((1+1))\r");
        terminal.see("back2");
    }
    terminal.leave();
}

#[test]
fn only_guarded_commands_of_a_job_default_to_the_keyspace_of_its_lock() {
    let cluster = Cluster::start(1);
    cluster.kv("keyspace create shop").succeeds();
    let script: &str = r#""$0" put c 3 && "$0" put a 1 --guard "$KV_GUARD" &&
        "$0" --keyspace default put b 2 --guard "$KV_GUARD""#;
    cluster
        .kv("--keyspace shop lock x -- sh -c")
        .arg(script)
        .arg(build::kv().get_program())
        .succeeds();
    assert_eq!(cluster.kv("--keyspace shop get a").succeeds().all(), "1\n");
    cluster.check_values(&[("a", None), ("b", Some("2")), ("c", Some("3"))]);
    cluster.kv("--guard x:1 put b 3 --guard y:1").exits(2).says("only once");
    cluster.kv("feed on").succeeds();
    cluster.kv("--guard x:1 watch b --snapshot --count 0 -- true").exits(4).says("cannot fence");
}
