//! Sharing a transaction is unobservable: generated commands have the same effects one by one, pipelined, and from
//! several clients at once. `#` in a command stands for the prefix of its keys.

use std::collections::BTreeSet;
use std::thread;

use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::redis::{Connection, words};
use kv_tests::scaled;

use super::grammar::Grammar;
use super::patient_cluster;
use crate::feeds::wait_for;

type Command = Vec<String>;

const CLIENT_COUNT: usize = 6;
/// `?` is a random digit below 3.
const FORMS: [&str; 16] = [
    "SET #s? ?",
    "SET #s? ? EX 9000",
    "SET #s? ? NX GET",
    "INCR #s?",
    "GET #s?",
    "DEL #s?",
    "PERSIST #s?",
    "MSET #s? ? #t? ?",
    "RPUSH #l? ?",
    "LPOP #l?",
    "LPOP #s?",
    "LMOVE #l? #l? LEFT RIGHT",
    "HSET user#? mail #?",
    "HSET user#? mail #?",
    "HGET user#? mail",
    "DEL user#?",
];
const SCRIPTS: [&str; 3] = [
    "for i=1,2 do redis.call('publish','news',KEYS[1]..redis.call('incr',KEYS[1])) end",
    // It writes a key that it has not declared.
    "return redis.call('incr',KEYS[1]..'x')",
    // It is slow, and the order of its commands depends on memory addresses.
    "local s={} for i=1,9 do s[{i}]=true end for o in pairs(s) do redis.call('decr',KEYS[1]..o[1]) end \
     for i=1,3e5 do end return {redis.call('incrby',KEYS[1],9),redis.call('get',KEYS[1]..1)}",
];

fn command(line: &str) -> Command {
    line.split(' ').map(String::from).collect()
}

fn eval(script: &str, key: &str) -> Command {
    ["EVAL", script, "1", key].map(String::from).into()
}

/// One of the first `form_count` forms, or sometimes a script.
fn generate(random: &mut Grammar, form_count: usize) -> Command {
    if form_count > 2 && random.below(8) == 0 {
        return eval(SCRIPTS[random.below(5) / 2], "#n");
    }
    let mut line: String = FORMS[random.below(form_count)].into();
    while line.contains('?') {
        line = line.replacen('?', &random.below(3).to_string(), 1);
    }
    command(&line)
}

/// Sends commands as a pipeline, and returns the replies.
fn pipeline(connection: &mut Connection, prefix: &str, commands: &[Command]) -> Vec<String> {
    let fill = |command: &Command| command.iter().map(|word| word.replace('#', prefix)).collect();
    connection.send(&commands.iter().map(fill).collect::<Vec<Command>>());
    commands.iter().map(|_| next(connection).replace(prefix, "#")).collect()
}

fn next(connection: &mut Connection) -> String {
    words(&connection.next_reply().unwrap()).join(" ")
}

/// Runs `work` on several connections at once, spread over the nodes.
fn concurrently<T: Send>(
    cluster: &Cluster,
    work: impl Fn(usize, &mut Connection) -> T + Sync,
) -> Vec<T> {
    thread::scope(|scope| {
        let start = |client: usize| {
            let (mut connection, work) = (cluster.redis(client % cluster.size()), &work);
            scope.spawn(move || work(client, &mut connection))
        };
        Vec::from_iter((0..CLIENT_COUNT).map(start))
            .into_iter()
            .map(|client| client.join().unwrap())
            .collect()
    })
}

/// Collects messages and, with a feed, notifications, invalidations and feed events.
struct Observers {
    listeners: Vec<Connection>,
    watch: Option<Process>,
}

impl Observers {
    fn start(cluster: &Cluster, has_feed: bool) -> Self {
        let listen = |lines: &[&str]| {
            let mut listener: Connection = cluster.redis(1);
            lines.iter().for_each(|line| assert_ne!(listener.say(line), "ERR"));
            listener
        };
        let mut listeners: Vec<Connection> = vec![listen(&["SET begin 1", "SUBSCRIBE news"])];
        let watch: Option<Process> = has_feed.then(|| {
            cluster.kv("feed on").succeeds();
            listeners
                .push(listen(&["CONFIG SET notify-keyspace-events EA", "PSUBSCRIBE __keyevent*"]));
            listeners.push(listen(&["HELLO 3", "CLIENT TRACKING ON BCAST"]));
            let command = cluster.kv("watch --snapshot --prefix").arg("").into_command();
            Process::start_with_output(command, &cluster.path("watch"))
        });
        watch.iter().for_each(|watch| wait_for(watch, "begin"));
        Self { listeners, watch }
    }

    /// Everything so far, one observer after the other.
    fn finish(mut self, cluster: &Cluster) -> Vec<String> {
        pipeline(
            &mut cluster.redis(0),
            "#",
            &["SET the-end 1", "PUBLISH news the-end"].map(command),
        );
        let mut lines: Vec<String> = Vec::new();
        for listener in &mut self.listeners {
            lines.extend(
                std::iter::repeat_with(|| next(listener))
                    .take_while(|line| !line.contains("the-end")),
            );
        }
        if let Some(watch) = &self.watch {
            wait_for(watch, "the-end");
            // The first column is the version.
            lines.extend(
                watch.log().lines().filter_map(|line| Some(line.split_once('\t')?.1.to_owned())),
            );
        }
        lines
    }
}

/// Compares independent pipelines, and returns the pairs of prefixes whose events must be equal too.
fn compare_pipelines(cluster: &Cluster, seed: u64) -> Vec<[String; 2]> {
    let mut random = Grammar::new(seed);
    // Plain `SET`s have a path of their own, and ascending keys share a commit even with a feed.
    let mut batches: Vec<Vec<Command>> = [2, 12, FORMS.len()]
        .map(|forms| (0..16).map(|_| generate(&mut random, forms)).collect())
        .into();
    batches.push([0, 1, 2, 3, 4, 4, 2].map(|key| command(&format!("INCR #s{key}"))).into());
    batches.push(["HSET user#a mail #x", "HSET user#b mail #x", "DEL user#a"].map(command).into());
    batches.push(SCRIPTS.map(|script| eval(script, "#n")).into());
    let run = |connection: &mut Connection, name: &str, size: usize| {
        let prefix: String = format!("<{seed}{name}>");
        let parts = batches.iter().flat_map(|batch| batch.chunks(size));
        (Vec::from_iter(parts.flat_map(|part| pipeline(connection, &prefix, part))), prefix)
    };
    let (expected, reference) = run(&mut cluster.redis(0), "single", 1);
    let mut others = vec![run(&mut cluster.redis(0), "pipelined", usize::MAX)];
    others.extend(concurrently(cluster, |client, connection| {
        run(connection, &format!("client{client}"), usize::MAX)
    }));
    others
        .iter()
        .for_each(|(replies, prefix)| assert_eq!(*replies, expected, "{prefix}: {batches:?}"));
    others.into_iter().map(|(_, prefix)| [prefix, reference.clone()]).collect()
}

/// The same for transactions on the same keys. Each takes a ticket, which gives the serial order to replay.
fn compare_contended(cluster: &Cluster, seed: u64) -> [String; 2] {
    let prefixes: [String; 2] = ["contended", "replayed"].map(|name| format!("<{seed}{name}>"));
    let histories = concurrently(cluster, |client, connection| {
        let mut random = Grammar::new(seed * 100 + client as u64);
        let mut transaction = || {
            let body: [Command; 3] =
                [command("INCR #ticket"), generate(&mut random, 12), eval(SCRIPTS[0], "#n")];
            let all: Vec<Command> = [&[command("MULTI")][..], &body, &[command("EXEC")]].concat();
            let reply: String = pipeline(connection, &prefixes[0], &all).remove(4);
            (reply.split(' ').next().unwrap().parse::<u32>().expect(&reply), all, reply)
        };
        Vec::from_iter((0..8).map(|_| transaction()))
    });
    let mut connection: Connection = cluster.redis(0);
    for (_, commands, reply) in BTreeSet::from_iter(histories.concat()) {
        assert_eq!(pipeline(&mut connection, &prefixes[1], &commands)[4], reply, "{commands:?}");
    }
    prefixes
}

fn compare(has_feed: bool, has_index: bool) {
    let cluster = patient_cluster();
    if has_index {
        cluster.kv("index create by-mail --prefix user --field mail:text --unique").succeeds();
    }
    let observers = Observers::start(&cluster, has_feed);
    let mut pairs: Vec<[String; 2]> = Vec::new();
    for seed in 0..scaled(1, 40) {
        pairs.extend(compare_pipelines(&cluster, seed));
        pairs.push(compare_contended(&cluster, seed));
    }
    let lines: Vec<String> = observers.finish(&cluster);
    assert!(lines.len() > if has_feed { 1_000 } else { 150 }, "{lines:?}");
    for pair in pairs {
        let [shared, single] = pair.each_ref().map(|prefix| {
            Vec::from_iter(
                lines
                    .iter()
                    .filter(|line| line.contains(prefix))
                    .map(|line| line.replace(prefix, "#")),
            )
        });
        assert_eq!(shared, single, "{pair:?}");
    }
}

#[test]
fn replies_and_messages_are_those_of_single_commands() {
    compare(false, false);
}

#[test]
fn a_unique_index_checks_each_command() {
    compare(false, true);
}

#[test]
#[ignore = "slow"]
fn events_and_invalidations_are_those_of_single_commands() {
    compare(true, false);
}

#[test]
fn a_script_cannot_hide_a_duplicate_under_undeclared_keys() {
    let cluster = Cluster::builder(1).frontends().start();
    cluster.kv("index create by-mail --prefix user --field mail:text --unique").succeeds();
    let scripts = ["'hset','user#1','mail','#'", "'hset','user#2','mail','#'", "'del','user#1'"]
        .map(|call| eval(&format!("return redis.call({call})"), "other"));
    // The node learns of the index during the first round.
    for prefix in ["<a>", "<b>"] {
        assert_eq!(pipeline(&mut cluster.redis(0), prefix, &scripts), ["1", "ERR", "1"]);
    }
}

#[test]
fn a_ttl_starts_after_its_command_was_sent_and_after_a_slow_script_before_it() {
    let cluster = Cluster::builder(1).frontends().start();
    // An expiry time minus its TTL is a reading of the cluster's clock.
    let stamp: &str =
        "redis.call('set',KEYS[1],1,'px',900000) return redis.call('pexpiretime',KEYS[1])";
    let read = |connection: &mut Connection, commands: &[Command]| -> i64 {
        pipeline(connection, "#", commands).pop().unwrap().parse().unwrap()
    };
    concurrently(&cluster, |client, connection| {
        let own: Command = eval(stamp, &client.to_string());
        let shared: Command =
            eval(&format!("for i=1,100 do redis.call('get',KEYS[1]) end {stamp}"), "hot");
        for _ in 0..20 {
            let times: [i64; 3] =
                [&own, &shared, &own].map(|one| read(connection, std::slice::from_ref(one)));
            assert!(times.is_sorted(), "{times:?}");
        }
    });
    let wait: &str = "local begin=os.clock() while os.clock()<begin+0.4 do end";
    let mut connection: Connection = cluster.redis(0);
    let before: i64 = read(&mut connection, &[eval(stamp, "a")]);
    let after: i64 = read(&mut connection, &[command("INCR a"), eval(wait, "b"), eval(stamp, "c")]);
    assert!(after - before >= 390, "{before} {after}");
}

#[test]
fn pops_from_equal_sets_are_independent() {
    let cluster = Cluster::builder(1).frontends().start();
    let for_each_set = |form: &str| {
        Vec::from_iter((0..40).map(|set| command(&form.replace('?', &set.to_string()))))
    };
    let scripts = Vec::from_iter(
        (0..40).map(|set| eval("return redis.call('spop',KEYS[1])", &format!("#{set}"))),
    );
    let picks = concurrently(&cluster, |client, connection| {
        let prefix: String = format!("<{client}>");
        pipeline(connection, &prefix, &for_each_set("SADD #? a b c d"));
        pipeline(
            connection,
            &prefix,
            &if client < 3 { for_each_set("SPOP #?") } else { scripts.clone() },
        )
    });
    // Ten of each are expected, and more than 29 have a probability below one in a billion.
    for picks in picks {
        let counts: [usize; 4] =
            ["a", "b", "c", "d"].map(|member| picks.iter().filter(|pick| *pick == member).count());
        assert!(
            counts.iter().sum::<usize>() == 40 && counts.iter().all(|count| *count < 30),
            "{picks:?}"
        );
    }
}
