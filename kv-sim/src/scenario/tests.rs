use super::*;
use crate::engine::{LinkProfile, MemberChange, ProcessId, Transport};
use crate::kv::KvProtocol;
use crate::protocol::Protocol as _;

fn parse(text: &str, name: &str) -> Result<Scenario, Vec<Problem>> {
    Scenario::parse(text, name, &KvProtocol.workloads())
}

#[test]
fn an_empty_file_is_a_scenario() {
    let scenario = parse("", "empty").unwrap();
    assert_eq!(scenario.name, "empty");
    assert_eq!((scenario.cluster.nodes, scenario.cluster.shards), (5, 8));
    assert_eq!((scenario.safety, scenario.liveness), (60_000_000_000, 30_000_000_000));
    assert_eq!(scenario.disk, DiskProfile::default());
    assert!(scenario.faults.is_empty());
}

#[test]
fn every_key_is_read() {
    let text = r#"
name = "all"
description = "everything"
cluster.nodes = 3
cluster.spares = 2
cluster.shards = 4
cluster.replicas = 3
cluster.heartbeat_ms = 50
cluster.election_min_ms = 200
cluster.election_max_ms = 400
run = { safety_seconds = 61, liveness_seconds = 1.5 }
[workload]
kind = "kv"
clients = 2
rate_per_client = 2.5
keys = 7
value_bytes = 100
operation_timeout_ms = 250
mix = { put = 3 }
[network]
latency_min_us = 10
latency_mean_us = 20
latency_max_us = 300
transport = "datagrams"
[[network.link]]
from = "c2"
to = "n3"
latency_min_us = 1
latency_max_us = 2
[disk]
sync_min_us = 5
sync_max_us = 5
[faults]
crash = { interval_seconds = 4, downtime_seconds = 1, target = "leader", storm_rate = 0.5 }
power-loss = {}
pause = { target = "leader" }
partition = { kinds = ["leader"] }
one-way-partition = { target = "leader", direction = "inbound" }
delay-spike = {}
loss = { rate = 0.25 }
duplicate = {}
reorder = { delay_max_ms = 3 }
failed-sync = { downtime_seconds = 0.5 }
swizzle = { step_seconds = 0.5 }
bridge = { duration_seconds = 3 }
flapping = { period_ms = 700, target = "leader" }
clock-drift = { drift_max = 0.25 }
clock-freeze = {}
clock-jump = { ahead_seconds = 7 }
slow-disk = { delay_ms = 80, target = "leader" }
membership = { kinds = ["add", "remove"], nodes_min = 2, nodes_max = 4, changes = 9, moves_min = 3 }
"#;
    let scenario = parse(text, "x").unwrap();
    let workload = &scenario.workload;
    assert_eq!((workload.kind, workload.clients, workload.keys), ("kv", 2, 7));
    assert_eq!(workload.rate_per_client, Some(2.5));
    assert_eq!((workload.value_bytes, workload.operation_timeout), (100, 250_000_000));
    assert_eq!(workload.mix, Mix { get: 0, put: 3, delete: 0, cas: 0 });
    assert_eq!(scenario.cluster.replicas, Some(3));
    assert_eq!(scenario.liveness, 1_500_000_000);
    assert_eq!(scenario.network.latency, Latency { min: 10_000, mean: Some(20_000), max: 300_000 });
    let link = LinkProfile {
        from: ProcessId::Client(1),
        to: ProcessId::Server(2),
        latency: Latency { min: 1_000, mean: None, max: 2_000 },
    };
    assert_eq!(scenario.network.links, [link]);
    assert_eq!(scenario.network.transport, Transport::Datagrams);
    assert_eq!(scenario.disk.sync, Latency { min: 5_000, mean: None, max: 5_000 });
    let kinds: Vec<&str> = scenario.faults.iter().map(|fault| fault.kind().name()).collect();
    let expected = "crash power-loss pause partition one-way-partition delay-spike loss duplicate reorder \
         failed-sync swizzle bridge flapping clock-drift clock-freeze clock-jump slow-disk \
         membership";
    assert_eq!(kinds.join(" "), expected);
    let crash = FaultSpec::Crash {
        interval: 4_000_000_000,
        downtime: 1_000_000_000,
        target: crate::engine::Target::Leader,
        storm: 500_000,
    };
    assert_eq!(scenario.faults[0], crash);
    assert_eq!(scenario.faults[6], FaultSpec::Loss { rate: 250_000 });
    let (second, target) = (1_000_000_000, crate::engine::Target::Leader);
    let pause = FaultSpec::Pause { interval: 8 * second, duration: 3 * second, target };
    assert_eq!(scenario.faults[2], pause);
    let one_way = FaultSpec::OneWayPartition {
        interval: 8 * second,
        duration: 4 * second,
        target,
        direction: crate::engine::Direction::Inbound,
    };
    assert_eq!(scenario.faults[4], one_way);
    let rest = [
        FaultSpec::Swizzle { interval: 5 * second, step: second / 2 },
        FaultSpec::Bridge { interval: 8 * second, duration: 3 * second },
        FaultSpec::Flapping {
            interval: 8 * second,
            duration: 10 * second,
            period: second * 7 / 10,
            target,
        },
        FaultSpec::ClockDrift { interval: 4 * second, drift_min: None, drift_max: 250_000 },
        FaultSpec::ClockFreeze { interval: 6 * second, duration: 3 * second },
        FaultSpec::ClockJump { interval: 6 * second, ahead: 7 * second },
        FaultSpec::SlowDisk {
            interval: 10 * second,
            duration: 10 * second,
            delay: 80_000_000,
            target,
        },
        FaultSpec::Membership(Membership {
            interval: 5 * second,
            kinds: vec![MemberChange::Add, MemberChange::Remove],
            nodes_min: 2,
            nodes_max: 4,
            changes: Some(9),
            moves_min: 3,
        }),
    ];
    assert_eq!(scenario.faults[10..], rest);
    assert!(scenario.checks.is_empty());
}

#[test]
fn all_errors_are_listed_with_their_places() {
    let text = r#"nmae = "x"
[cluster]
nodes = 0
shards = 12
replicas = 4
heartbeat_ms = "fast"
  election_min_ms = 200
[workload]
kind = "queue"
mix = { get = 0 }
clients = 1.5
[network]
latency_min_us = 5000
[[network.link]]
from = "n9"
[faults.loss]
rate = 1.5
[faults.partition]
kinds = ["one", "third", 3]
[faults.meteor]
[run]
safety_seconds = -1
"#;
    let problems = parse(text, "x").unwrap_err();
    let mut lines: Vec<String> = problems.iter().map(ToString::to_string).collect();
    for line in &mut lines {
        line.truncate(line.find(": the valid keys are bit-rot, ").unwrap_or(line.len()));
    }
    let expected = [
        "1:1: unknown key `nmae`: did you mean `name`?",
        "3:9: `cluster.nodes` must be from 1 to 100",
        "4:1: `cluster.shards` must be a power of two, not 12",
        "5:1: `cluster.replicas` must be odd and at most the number of nodes, 5",
        "6:16: `cluster.heartbeat_ms` must be a whole number or a fraction, not of type string",
        "7:3: `cluster.election_min_ms` must be at least three heartbeats",
        "9:8: `workload.kind` must be one of \"register\", \"kv\", \"bank\", \"list-append\", \"rw-register\", \
         \"write-skew\", \"long-fork\", \"causal-reverse\", \"phantom\", \"deadlock\", \"ordered\", \
         \"hot-keys\", \"sessions\", \"lists\", \"sets\", \"sorted-sets\", \"hashes\", \
         \"counters\", \"mixed-values\", \"expiry\", \"backup\", \"transfer\", \"index\", \"index-forms\", \
         \"sql\", \"sql-transcripts\", \"sql-writers\", \"sql-upserts\", \"sql-deletes\", \
         \"access\", \"tenants\", \"tokens\", \
         \"eventual\", \"eventual-mixed\", \"keyspaces\", \"overload\", \"admission\", \"redis\", \
         \"redis-crowds\", \"redis-queue\", \"redis-commands\", \"redis-topics\", \
         \"redis-caches\", \"redis-sharing\", \"redis-failover\", \"redis-transcripts\", \
         \"redis-expiry\", \"feed\", \
         \"locks\", \"features\", \"steps\", \"invalid-calls\", \"status\", \
         \"bulk\", \"eventual-bulk\", \"client-library\", \"large-strings\", \"key-counts\", \
         \"batched-reads\", \"zones\", \"recovery\", \"etcd\", \"etcd-bursts\", \"etcd-migration\", \
         \"contention-native\", \"contention-redis\", \"contention-sql\", \"contention-mixed\", \
         \"time\", \"redis-settings\", \"etcd-restores\", \"filling\", not \"queue\"",
        "10:1: `workload.mix` must give at least one operation a weight above 0",
        "11:11: `workload.clients` must be a whole number, not of type float",
        "12:1: `network.latency_max_us` must not be below `latency_min_us`; the default \
         is 2000",
        "14:1: `network.link.to` is missing",
        "15:1: `network.link.from` must be a server, n1 to n5, or a client, c1 to c10",
        "17:8: `faults.loss.rate` must be from 0.0001 to 0.5",
        "19:17: `faults.partition.kinds` must be one of \"one\", \"minority\", \"halves\", \"leader\", \
         \"random\", \"apart\", not \"third\"",
        "19:26: `faults.partition.kinds` must be a string, not of type integer",
        "20:9: unknown key `faults.meteor`",
        "22:18: `run.safety_seconds` must be from 1 to 36000",
    ];
    assert_eq!(lines, expected, "\n{}\n", lines.join("\n"));
}

#[test]
fn a_broken_file_names_the_place_and_goes_on() {
    let problems = parse("name = \nnodes = 5\n", "x").unwrap_err();
    assert_eq!(problems[0].line, 1, "{problems:?}");
    assert!(
        problems.iter().any(|problem| problem.to_string().starts_with("2:1: unknown key `nodes`")),
        "{problems:?}"
    );
}

#[test]
fn a_missing_file_names_the_nearest() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("happy.toml"), "").unwrap();
    let error = load(&directory.path().join("hapy.toml"), &[]).unwrap_err().to_string();
    assert!(
        error.contains("no such scenario; did you mean") && error.contains("happy.toml?"),
        "{error}"
    );
    let error = load(&directory.path().join("smoke/happi.toml"), &[]).unwrap_err().to_string();
    assert!(error.contains("happy.toml?"), "{error}");
}

/// The mistakes of a scenario, line by line.
fn wrong(text: &str) -> Vec<String> {
    let problems = parse(text, "x").err().unwrap_or_default();
    problems.iter().map(ToString::to_string).collect()
}

#[test]
fn settings_that_would_have_no_effect_are_errors() {
    let aim = wrong("faults.triggered.aim.duration_max_seconds = 0.1");
    assert!(aim[0].contains("of at least `duration_seconds`"), "{aim:?}");
    let script =
        |line: &str| wrong(&format!("script = {{ faults = [], operations = [\"{line}\"] }}"));
    assert!(script("59 c1 0").is_empty());
    assert!(script("60 c1 0")[0].contains("starts after `run.safety_seconds`"));
}

#[test]
fn values_of_the_later_faults_are_bounded() {
    let text = r#"[faults.one-way-partition]
target = "follower"
direction = "both"
[faults.clock-drift]
drift_max = 0.6
[faults.clock-jump]
ahead_seconds = -1
[faults.flapping]
period_ms = 0
[faults.swizzle]
duration_seconds = 3
[faults.slow-disk]
delay_ms = "long"
"#;
    let expected = [
        "2:10: `faults.one-way-partition.target` must be one of \"any\", \"leader\", not \"follower\"",
        "3:13: `faults.one-way-partition.direction` must be one of \"any\", \"inbound\", \"outbound\", \
         not \"both\"",
        "5:13: `faults.clock-drift.drift_max` must be from 0.000001 to 0.5",
        "7:17: `faults.clock-jump.ahead_seconds` must be from 0.001 to 60",
        "9:13: `faults.flapping.period_ms` must be from 0.001 to 60000",
        "11:1: unknown key `faults.swizzle.duration_seconds`: the valid keys are interval_seconds, step_seconds",
        "13:12: `faults.slow-disk.delay_ms` must be a whole number or a fraction, not of type string",
    ];
    let lines = wrong(text);
    assert_eq!(lines, expected, "\n{}\n", lines.join("\n"));
}

#[test]
fn faults_that_need_more_servers_say_so() {
    let text = "cluster.nodes = 2\n[faults.bridge]\n[faults.majorities-ring]\n";
    let expected = [
        "2:9: `faults.bridge` needs 3 `cluster.nodes`, and there are 2",
        "3:9: `faults.majorities-ring` needs 4 `cluster.nodes`, and there are 2",
    ];
    assert_eq!(wrong(text), expected);
    assert!(wrong("cluster.nodes = 4\n[faults.bridge]\n[faults.majorities-ring]\n").is_empty());
}

#[test]
fn a_check_of_availability_needs_its_fault_and_no_other() {
    let text = "run.checks = [\"bridge\", \"speed\"]\nfaults.crash = {}\n";
    let expected = [
        "1:1: `run` checks \"bridge\", so `faults.bridge` is required",
        "1:1: `run` checks \"bridge\", so `faults.crash` is not allowed",
        "1:25: `run.checks` must be one of \"partition\", \"bridge\", \"majorities-ring\", \
         \"flapping\", \"one-way-partition\", \"slow-disk\", \"membership\", \"disk-full\", not \
         \"speed\"",
    ];
    let lines = wrong(text);
    assert_eq!(lines, expected, "\n{}\n", lines.join("\n"));
    let few = "cluster.replicas = 3\nrun.checks = [\"bridge\"]\nfaults.bridge = {}\n";
    let expected =
        ["2:1: `run` checks \"bridge\", so `cluster.replicas` must be the number of nodes"];
    assert_eq!(wrong(few), expected);
    let scenario = parse("run.checks = [\"slow-disk\"]\nfaults.slow-disk = {}", "x").unwrap();
    assert_eq!(scenario.checks, [AvailabilityCheck::SlowDisk]);
    let full = "run.checks = [\"disk-full\"]\nfaults.crash = {}\nfaults.disk-full = {}\n";
    let expected =
        "1:1: `run` checks \"disk-full\", so `faults.disk-full` must have `servers = \"minority\"`";
    assert_eq!(wrong(full), [expected]);
    let full = full.replace("disk-full = {}", "disk-full.servers = \"minority\"");
    assert_eq!(parse(&full, "x").unwrap().checks, [AvailabilityCheck::DiskFull]);
}

#[test]
fn nothing_comes_twice_over_a_connection() {
    let text = "network.transport = \"connections\"\nfaults.duplicate = {}\n";
    let expected = ["1:1: `network` has connections, so `faults.duplicate` is not allowed"];
    assert_eq!(wrong(text), expected);
    let scenario = parse("faults.reorder = {}", "x").unwrap();
    assert_eq!(scenario.network.transport, Transport::Datagrams);
}

#[test]
fn changes_of_members_need_room() {
    let text = "cluster.nodes = 3\n[faults.membership]\nnodes_min = 4\nnodes_max = 2\n";
    let expected = [
        "3:1: `faults.membership.nodes_min` must be at most `cluster.nodes`, which is 3",
        "4:1: `faults.membership.nodes_max` must be at least `cluster.nodes`, which is 3",
    ];
    let lines = wrong(text);
    assert_eq!(lines, expected, "\n{}\n", lines.join("\n"));
    let expected = "2:1: `cluster.spares` must be at least 1: there must be room for 5 members and one \
                    that replaces another";
    assert_eq!(wrong("cluster.spares = 0\n[faults.membership]\n"), [expected]);
    let many = "cluster.spares = 2\nfaults.membership = { nodes_max = 8, kinds = [\"add\"] }";
    let expected = "2:23: `cluster.spares` must be at least 3: there must be room for 8 members";
    assert_eq!(wrong(many), [expected]);
}

#[test]
fn there_are_as_many_spares_as_changes_of_members_need() {
    let check = |plan: &str, expected| {
        let scenario = parse(&format!("faults.membership = {plan}"), "x").unwrap();
        assert_eq!(scenario.cluster.spares, expected, "{plan}");
        assert_eq!(scenario.run_config(1).servers, 5 + expected, "{plan}");
    };
    check("{}", 1);
    check("{ nodes_max = 7 }", 3);
    check("{ nodes_max = 8, kinds = [\"add\"] }", 3);
    check("{ kinds = [\"add\", \"remove\"] }", 0);
}

#[test]
fn defaults_of_changing_members_fit_the_cluster() {
    for (nodes, spares, expected) in
        [(5, 1, (3, 5)), (5, 9, (3, 7)), (2, 1, (2, 2)), (9, 3, (3, 9))]
    {
        let text =
            format!("cluster = {{ nodes = {nodes}, spares = {spares} }}\nfaults.membership = {{}}");
        let scenario = parse(&text, "x").unwrap();
        let plan = scenario.membership().unwrap();
        assert_eq!((plan.nodes_min, plan.nodes_max, plan.changes), (expected.0, expected.1, None));
        assert_eq!(scenario.liveness, 90_000_000_000);
        let config = scenario.run_config(1);
        assert_eq!(
            (config.servers, config.clients),
            (nodes + spares, 11),
            "an operator is behind them"
        );
    }
}

#[test]
fn what_is_no_toml_names_its_key() {
    let text = "[cluster]\nnodes = 3\nshards =\nnodes = 5\n[run]\nsafety_seconds = 60,5\n[workload]\n\
                mix = { get = 1, get = 2 }\nkind = \u{201c}kv\u{201d}\nclients\u{a0}= 5\n[run]\n```\n";
    let lines = wrong(text);
    let expected = [
        "3:9: `cluster.shards` has no value",
        "4:1: `cluster.nodes` is defined twice",
        "6:20: `run.safety_seconds`: use a decimal point, not a comma",
        "8:18: `workload.mix.get` is defined twice",
        "9:8: `workload.kind`: the quotes are curly: use straight quotes, \"",
        "10:8: `workload.clients`: this is a non-ASCII space",
        "11:2: `run` is defined twice",
        "12:1: a line that begins with ``` is a Markdown code fence",
    ];
    let begins = lines.iter().zip(expected).all(|(line, expected)| line.starts_with(expected));
    assert!(begins && lines.len() == expected.len(), "\n{}\n", lines.join("\n"));
}

/// A file as it is saved elsewhere.
#[track_caller]
fn loaded(bytes: &[u8]) -> Result<Scenario, String> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("saved.toml");
    std::fs::write(&path, bytes).unwrap();
    load(&path, &KvProtocol.workloads())
        .map_err(|error| error.to_string().replace(&path.display().to_string(), "saved.toml"))
}

#[test]
fn a_scenario_is_the_same_however_it_was_saved() {
    let text = "description = \"größer\" # ü\n\n[cluster]\nnodes = 3\n";
    let expected = parse(text, "saved").unwrap();
    let marked = format!("\u{feff}{text}");
    let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [
        marked.as_bytes(),
        text.replace('\n', "\r\n").as_bytes(),
        text.replace('\n', "\r").as_bytes(),
        text.trim_end().as_bytes(),
        utf16.as_slice(),
    ] {
        assert_eq!(loaded(bytes).as_ref(), Ok(&expected));
    }
    let error = loaded(b"nodes = 3\n# gr\xfc\xdfe\n").unwrap_err();
    let told =
        "saved.toml:2:5: the byte 0xfc is not UTF-8 ('ü' in Windows-1252). Save the file as UTF-8";
    assert_eq!(error, told);
}

#[test]
fn a_workload_of_transactions_has_keys_of_its_own() {
    let text = r#"[workload]
kind = "bank"
keys = 1
mix = { get = 1 }
operations_max = 2
"#;
    let expected = [
        "3:1: `workload.keys` must be from 2 to 1000, the number of bank accounts",
        "4:1: `workload.mix` does not apply to the kind \"bank\"",
        "5:1: `workload.operations_max` does not apply to the kind \"bank\"",
    ];
    assert_eq!(wrong(text), expected);
    let none = "workload.operations_max = 0\nworkload.kind = \"list-append\"";
    assert!(wrong(none)[0].contains("must be from 1 to 100"), "{:?}", wrong(none));
    let kv = "workload.operations_max = 3";
    assert!(wrong(kv)[0].contains("does not apply to the kind \"register\""), "{:?}", wrong(kv));
    let alone = "workload.kind = \"deadlock\"\nworkload.abandon_rate = 0.1";
    assert!(wrong(alone)[0].contains("does not apply to the kind \"deadlock\""));
    let scans = "workload.kind = \"ordered\"\nworkload.scan_rate = 0.5";
    assert!(wrong(scans)[0].contains("does not apply to the kind \"ordered\""));
    let bank = "workload.kind = \"bank\"\nworkload.scan_rate = 0.5";
    assert_eq!(parse(bank, "x").unwrap().workload.scan_rate, 500_000);
    let odd = "workload.kind = \"write-skew\"\nworkload.keys = 3";
    assert!(wrong(odd)[0].contains("must be even"), "{:?}", wrong(odd));
    let forks = "workload.kind = \"long-fork\"\nworkload.keys = 3";
    assert!(wrong(forks)[0].contains("does not apply"), "{:?}", wrong(forks));
    let text = "workload.kind = \"rw-register\"\nworkload.abandon_rate = 0.1";
    let scenario = parse(text, "x").unwrap();
    let workload = &scenario.workload;
    assert_eq!(workload.abandon_rate, 100_000);
    assert_eq!((workload.keys, workload.operations_max), (64, 5));
}

#[test]
fn seeds_draw_sizes_only_where_a_scenario_asks_for_it() {
    let plain = parse("", "x").unwrap();
    assert!((0..50).all(|seed| plain.drawn(seed) == plain));

    let text =
        "cluster = { fewer_nodes = 3, memory = \"either\" }\nfaults.membership.nodes_max = 7";
    let scenario = parse(text, "x").unwrap();
    let drawn: Vec<Cluster> = (0..1_000).map(|seed| scenario.drawn(seed).cluster).collect();
    let count = |is_so: fn(&Cluster) -> bool| drawn.iter().filter(|cluster| is_so(cluster)).count();
    assert!((450..550).contains(&count(|cluster| cluster.nodes == 3)));
    assert!((200..300).contains(&count(|cluster| cluster.memory == Memory::Small)));
    assert_eq!(count(|cluster| cluster.memory == Memory::Either), 0);
    for cluster in &drawn {
        let text = format!("cluster.nodes = {}\nfaults.membership.nodes_max = 7", cluster.nodes);
        assert_eq!(cluster.spares, parse(&text, "x").unwrap().cluster.spares, "the spares follow");
    }
}

#[test]
fn a_scenario_must_hold_for_fewer_nodes_too() {
    let too_many = "1:9: `cluster.fewer_nodes` must be below `cluster.nodes`, which is 5";
    assert_eq!(wrong("cluster.fewer_nodes = 5\n"), [too_many]);
    let too_few = "2:9: `faults.majorities-ring` needs 4 `cluster.nodes`, and there are 3 \
                   (with `cluster.fewer_nodes`)";
    assert_eq!(wrong("cluster.fewer_nodes = 3\n[faults.majorities-ring]\n"), [too_few]);
}

const CHOICES: &str = r#"
faults.pause = {}
[[choice]]
options = [{ network.transport = "connections" }, { cluster.nodes = 3 }]
[[choice]]
chance = 0.5
options = [{ faults.reorder.rate = 0.5, faults.pause = false, beside.sql.clients = 2 }]
"#;

#[test]
fn seeds_take_every_combination_of_options_that_fit_together() {
    let scenario = parse(CHOICES, "swarm").unwrap();
    let outline = |seed: u64| {
        let drawn: Scenario = scenario.drawn(seed);
        assert_eq!((drawn.choices.is_none(), &drawn), (true, &scenario.drawn(seed)));
        let kinds: Vec<FaultKind> = drawn.faults.iter().map(FaultSpec::kind).collect();
        (drawn.cluster.nodes, drawn.client_count(), kinds, drawn.chosen.len())
    };
    let seen: std::collections::BTreeSet<_> = (0..50).map(outline).collect();
    let (pause, reorder) = (vec![FaultKind::Pause], vec![FaultKind::Reorder]);
    assert_eq!(seen, [(3, 10, pause.clone(), 1), (3, 12, reorder, 2), (5, 10, pause, 1)].into());
}

#[test]
fn mistakes_in_options_are_told_with_their_place_before_any_seed_takes_them() {
    for (text, told) in [
        (
            CHOICES.replace("nodes", "nods"),
            "4:61: unknown key `cluster.nods`: did you mean `nodes`?",
        ),
        (
            CHOICES.replace("sql", "register"),
            "7:70: `beside.register` is not allowed: `workload` already has that kind",
        ),
        (
            CHOICES.replace("chance = 0.5", "chance = 2"),
            "6:10: `choice.chance` must be from 0 to 1",
        ),
        ("[[choice]]".into(), "1:1: `choice.options` is missing"),
        ("[[choice]]\noptions = []".into(), "2:11: `choice.options` must name at least one"),
        (
            "[[choice]]\noptions = [1]".into(),
            "2:12: `choice.options` must be a table, not of type integer",
        ),
    ] {
        let problems: Vec<String> =
            parse(&text, "swarm").unwrap_err().iter().map(ToString::to_string).collect();
        assert_eq!(problems, [told]);
    }
}
