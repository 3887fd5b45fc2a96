//! Random commands go to `redis-server` and to the cluster, and the replies must be equal: types, values and the
//! texts of errors. [`comparable`] and [`is_known`] have all exceptions.

use std::collections::BTreeMap;
use std::thread;

use kv_gate::Reply;
use kv_tests::cluster::Cluster;
use kv_tests::redis::{Connection, Redis, text, words};
use kv_tests::scaled;

use super::grammar::Grammar;
use super::patient_cluster;

const WORKER_COUNT: u64 = 12;

/// A reply without what no two servers have in common.
fn comparable(command: &[String], mut reply: Reply) -> Reply {
    let by_text = |reply: &Reply| format!("{reply:?}");
    let sort_pairs =
        |items: &mut Vec<Reply>| items.as_chunks_mut::<2>().0.sort_by_key(|pair| by_text(&pair[0]));
    match (command[0].as_str(), &mut reply) {
        // These have no order.
        (
            "KEYS" | "HKEYS" | "HVALS" | "HRANDFIELD" | "SMEMBERS" | "SPOP" | "SRANDMEMBER"
            | "SUNION" | "SINTER" | "SDIFF" | "ZRANDMEMBER",
            Reply::Array(items) | Reply::Set(items),
        ) => items.sort_by_key(by_text),
        ("HGETALL", Reply::Array(items)) => sort_pairs(items),
        ("HGETALL", Reply::Map(pairs)) => pairs.sort_by_key(|pair| by_text(&pair.0)),
        (name @ ("HSCAN" | "SSCAN" | "ZSCAN"), Reply::Array(parts)) => match &mut parts[1] {
            Reply::Array(items)
                if name == "SSCAN" || command.iter().any(|word| word == "NOVALUES") =>
            {
                items.sort_by_key(by_text)
            }
            Reply::Array(items) => sort_pairs(items),
            _ => {}
        },
        // The time since an entry was delivered.
        ("XPENDING", Reply::Array(entries)) if command.len() > 3 => {
            for entry in entries {
                if let Reply::Array(facts) = entry {
                    facts[2] = Reply::Null;
                }
            }
        }
        // Redis adds the place in the script.
        ("EVAL", Reply::Error(text)) => text.truncate(text.find(" script: ").unwrap_or(text.len())),
        _ => {}
    }
    reply
}

/// Returns true for a difference that has a reason.
fn is_known(command: &[String], theirs: &Reply, ours: &Reply) -> bool {
    match (command[0].as_str(), theirs, ours) {
        // The two commands that have set an expiry came at different moments.
        ("TTL" | "EXPIRETIME", Reply::Int(a @ 1..), Reply::Int(b @ 1..)) => (a - b).abs() < 30,
        ("PTTL" | "PEXPIRETIME", Reply::Int(a @ 1..), Reply::Int(b @ 1..)) => {
            (a - b).abs() < 30_000
        }
        (
            name @ ("HTTL" | "HPTTL" | "HEXPIRETIME" | "HPEXPIRETIME"),
            Reply::Array(a),
            Reply::Array(b),
        ) => {
            a.len() == b.len()
                && a.iter().zip(b).all(|(a, b)| a == b || is_known(&[name[1..].to_owned()], a, b))
        }
        // A wrong argument for a key of a wrong type: the argument is checked first here, and in Redis not always.
        (_, Reply::Error(a), Reply::Error(b)) => {
            a.starts_with("WRONGTYPE") && b.starts_with("ERR") && command.iter().any(|it| it == "x")
        }
        // Redis computes with 80 bits, which shows in the last digits.
        ("INCRBYFLOAT" | "HINCRBYFLOAT", Reply::Bulk(a), Reply::Bulk(b)) => {
            let [a, b] = [a, b].map(|it| text(it).parse::<f64>().unwrap());
            (a - b).abs() <= 1e-14 * a.abs().max(10.0)
        }
        // A number of Lua that is rounded up to 2^63 turns negative in Redis.
        ("EVAL", Reply::Int(i64::MIN), Reply::Int(i64::MAX)) => true,
        // An entry that is named twice is claimed once here.
        ("XCLAIM", Reply::Array(a), Reply::Array(b)) => {
            a.len() > b.len() && a.iter().all(|it| b.contains(it))
        }
        // Before Redis 7.2, a read that finds no entry does not create its consumer.
        ("XINFO", ..) => without_consumer_counts(theirs) == without_consumer_counts(ours),
        ("XGROUP", Reply::Int(1), Reply::Int(0)) => command[1] == "CREATECONSUMER",
        // With COUNT, Redis sorts only in part, and takes any of the members that are at the same coordinates.
        ("GEOSEARCH", Reply::Array(a), Reply::Array(b)) => {
            let is_tie = |pair: (&Reply, &Reply)| match pair {
                (Reply::Array(a), Reply::Array(b)) => a[1..] == b[1..],
                _ => false,
            };
            ["COUNT", "WITHCOORD"].iter().all(|word| command.iter().any(|it| it == word))
                && a.len() == b.len()
                && a.iter().zip(b).all(is_tie)
        }
        // No score is a negative zero here.
        (name, ..) if name.contains('Z') => {
            format!("{theirs:?}").replace("\"-0\"", "\"0\"") == format!("{ours:?}")
        }
        _ => false,
    }
}

fn without_consumer_counts(reply: &Reply) -> Vec<String> {
    let text: String = format!("{reply:?}");
    let parts = text.split("b\"consumers\"), Int(");
    parts.map(|part| part.trim_start_matches(|it: char| it.is_ascii_digit()).to_owned()).collect()
}

/// Two connections that have got the same commands.
struct Pair {
    connections: [Connection; 2],
    grammar: Grammar,
    count: usize,
    /// Examples by command.
    differences: BTreeMap<String, String>,
}

impl Pair {
    fn exchange(&mut self, commands: &[Vec<String>]) -> [Vec<Reply>; 2] {
        self.connections.iter_mut().for_each(|connection| connection.send(commands));
        self.connections
            .each_mut()
            .map(|it| commands.iter().map(|_| it.next_reply().unwrap()).collect())
    }

    /// Notes a difference. Returns false if the data may differ from now on.
    fn is_same(&mut self, command: &[String], theirs: Reply, ours: Reply) -> bool {
        let (theirs, ours) = (comparable(command, theirs), comparable(command, ours));
        if theirs != ours && !is_known(command, &theirs, &ours) {
            let example = format!("{command:?}\n  Redis: {theirs:?}\n  ours:  {ours:?}");
            self.differences.insert(command[0].clone(), example);
        }
        theirs == ours || command[0].ends_with("TTL") || command[0].ends_with("TIME")
    }

    /// A command, a pipeline or a transaction. Returns false if they were answered differently.
    fn round(&mut self) -> bool {
        let form = self.grammar.below(10);
        let count = if form < 7 { 1 } else { 1 + self.grammar.below(6) };
        let inner: Vec<Vec<String>> = (0..count).map(|_| self.grammar.command()).collect();
        let only = |word: &str| vec![word.to_owned()];
        let all = if form < 8 {
            inner.clone()
        } else {
            [&[only("MULTI")], &inner[..], &[only("EXEC")]].concat()
        };
        self.count += count;
        let [theirs, ours] = self.exchange(&all);
        all.iter().zip(theirs).zip(ours).all(|((command, theirs), ours)| {
            match (command[0].as_str(), theirs, ours) {
                ("EXEC", Reply::Array(theirs), Reply::Array(ours))
                    if theirs.len() == ours.len() =>
                {
                    inner
                        .iter()
                        .zip(theirs)
                        .zip(ours)
                        .all(|((command, theirs), ours)| self.is_same(command, theirs, ours))
                }
                (_, theirs, ours) => self.is_same(command, theirs, ours),
            }
        })
    }

    fn clear(&mut self) {
        for connection in &mut self.connections {
            let keys = words(&connection.call(&["KEYS", &format!("{}*", self.grammar.prefix)]));
            connection.call(&[vec!["DEL".to_owned()], keys].concat());
        }
    }
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_are_answered_as_by_redis() {
    let cluster = patient_cluster();
    let redis = Redis::start(&cluster.path("redis.log"));
    let count = scaled(24_000, 200_000);
    compare(&cluster, &redis, Grammar::new, count);
}

#[test]
#[ignore = "needs .ci/servers"]
fn newer_commands_are_answered_as_by_a_current_redis() {
    let cluster = patient_cluster();
    let redis = Redis::start_current("redis-server", &cluster.path("redis.log"));
    compare(&cluster, &redis, Grammar::newer, scaled(3_000, 50_000));
}

fn compare(cluster: &Cluster, redis: &Redis, grammar: fn(u64) -> Grammar, count: usize) {
    let work = |seed: u64| {
        let connections = [redis.connect(), cluster.redis(seed as usize % 3)];
        let mut pair =
            Pair { connections, grammar: grammar(seed), count: 0, differences: BTreeMap::new() };
        pair.exchange(&[vec!["HELLO".to_owned(), (2 + seed % 2).to_string()]]);
        while pair.count * (WORKER_COUNT as usize) < count {
            if !pair.round() || pair.grammar.below(1_500) == 0 {
                pair.clear();
            }
        }
        pair.differences
    };
    let differences: BTreeMap<String, String> = thread::scope(|scope| {
        let workers: Vec<_> =
            (0..WORKER_COUNT).map(|seed| scope.spawn(move || work(seed))).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    assert!(
        differences.is_empty(),
        "{}",
        differences.into_values().collect::<Vec<String>>().join("\n")
    );
}
