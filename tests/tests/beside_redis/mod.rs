//! Random commands on a real node and on a real `redis-server`, which must answer alike.
//!
//! Each type gets 100,000 commands at the full scale, and a tenth of them otherwise. The differences are
//! those of `docs/guide/values.md`; each has its place in [`Pair::compare`] or in [`TYPES`].

mod ours;

use std::thread;

use kv_client::blocking::Client;
use kv_tests::cluster::Cluster;
use kv_tests::redis::{Connection, Redis};
use kv_tests::scaled;
use kv_types::rng::Rng;

/// Commands on keys of any type.
const COMMON: &str = "TYPE k,DEL k,PERSIST k,PEXPIRETIME k,PEXPIREAT k t w";
/// Commands that Redis has from version 7.4 on.
const FIELD_EXPIRY: &str = "HPEXPIREAT k t w FIELDS 1 e,HPERSIST k FIELDS 1 e";

/// For each type a command that makes a key of another one, and its commands. Small letters are drawn by
/// [`Pair::draw`], and `+` repeats all behind the `|`. Fractions are quarters, whose sums are exact in any
/// precision. Spans of names go to a key whose scores are equal.
const TYPES: [(&str, &str); 6] = [
    (
        "SADD o e",
        "GET k,SET k v o?,SET k v o? KEEPTTL,SET k v o? PXAT t,GETSET k v,GETDEL k,GETEX k PXAT t,\
      STRLEN k,APPEND k v,GETRANGE k i i,SETRANGE k n v,GETBIT k n,SETBIT k n b,BITCOUNT k i i,\
      BITPOS k b i,BITPOS k b i i,BITOP AND k k k,BITOP OR k k k k,BITOP XOR k k k,BITOP NOT k k",
    ),
    (
        "RPUSH o e",
        "INCRBY k i,INCRBY k i,INCRBY k g,SET k v,GET k,INCRBYFLOAT x f,SET x v,GET x,INCRBY x i",
    ),
    (
        "SET o v",
        "LPUSH k | e +,RPUSH k | e +,RPUSH k | e +,LPOP k n,RPOP k n,LLEN k,LRANGE k i i,LINDEX k i,\
      LSET k i e,LTRIM k n -3,LINSERT k BEFORE e e,LINSERT k AFTER e e,LREM k i e,LPOS k e,LMOVE k k d d",
    ),
    (
        "HSET o e v",
        "SADD k | e +,SADD k | e +,SADD k | e +,SREM k | e +,SCARD k,SISMEMBER k e,SMEMBERS k,SPOP k n,\
      SRANDMEMBER k i,SMOVE k k e,SUNION k k,SINTER k k k,SDIFF k k,SUNIONSTORE k k k,SINTERSTORE x k k,\
      SDIFFSTORE x k k k,SMEMBERS x",
    ),
    (
        "SADD o e",
        "ZADD k w | s e +,ZADD k | s e +,ZINCRBY k s e,ZREM k | e +,ZCARD k,ZSCORE k e,ZRANK k e,\
      ZREVRANK k e,ZCOUNT k r r,ZRANGE k i i WITHSCORES,ZREVRANGE k i i WITHSCORES,ZPOPMIN k n,ZPOPMAX k n,\
      ZRANGEBYSCORE k r r WITHSCORES LIMIT n n,ZREVRANGEBYSCORE k r r WITHSCORES LIMIT n n,\
      ZREMRANGEBYRANK k n n,ZREMRANGEBYSCORE k f f,ZADD x | 0 e +,ZRANGEBYLEX x l l,ZLEXCOUNT x l l,\
      ZREMRANGEBYLEX x l l",
    ),
    (
        "ZADD o 1 e",
        "HSET k | e v +,HSET k | e e +,HSETNX k e v,HGET k e,HMGET k | e +,HDEL k | e +,HLEN k,HGETALL k,\
      HINCRBY k e i,HINCRBY k e g,HINCRBYFLOAT x e f,HSET x e v,HGET x e",
    ),
];

/// Clients for each type, each with keys of its own.
const CLIENTS: u64 = 4;

/// A client of both stores.
struct Pair {
    ours: Client,
    theirs: Connection,
    rng: Rng,
    prefix: String,
}

impl Pair {
    fn pick(&mut self, choices: &str) -> String {
        let choices: Vec<&str> = choices.split(',').collect();
        choices[self.rng.below(choices.len() as u64) as usize].to_owned()
    }

    /// A number that is mostly small.
    fn number(&mut self) -> i64 {
        let bound = if self.rng.below(6) == 0 { 400 } else { 8 };
        self.rng.below(bound).cast_signed()
    }

    fn draw(&mut self, letter: &str) -> String {
        let is_rare = self.rng.below(25) == 0;
        match letter {
            "k" if is_rare => self.draw("o"),
            "k" => format!("{}{}", self.prefix, self.rng.below(3)),
            "o" | "x" => format!("{}{letter}", self.prefix),
            // Long elements make deep trees, and those with a common beginning long keys in branches.
            "e" if is_rare => self.pick(",\0,\0\0,ä"),
            "e" => match self.number() * self.rng.below(4).cast_signed() {
                number if number % 5 == 1 => format!("{number:_>300}"),
                number if number % 5 == 2 => format!("{number:_<1100}"),
                number => number.to_string(),
            },
            "v" if self.rng.below(3) == 0 => self.pick(",a,ÿ text, 1,01,+1,-0,1.5,1e2,nan"),
            "v" | "i" => (self.number() - self.number()).to_string(),
            "n" => self.number().to_string(),
            "g" => self.pick("9223372036854775807,-9223372036854775808"),
            "s" if is_rare => self.pick("inf,-inf"),
            "f" | "s" => ((self.number() - self.number()) as f64 / 4.0).to_string(),
            "r" => self.pick(",(") + &self.draw("s"),
            "l" => self.pick("[,(") + &self.draw("e"),
            "t" if is_rare => "1000".to_owned(),
            "t" => (9_000_000_000_000 + self.number()).to_string(),
            "b" => self.pick("0,1"),
            "d" => self.pick("LEFT,RIGHT"),
            "w" => self.pick("?,NX,XX,GT,LT"),
            "o?" => self.pick("?,NX,XX"),
            word => word.to_owned(),
        }
    }

    fn command(&mut self, forms: &str) -> Vec<String> {
        let form = self.pick(forms);
        let (once, repeated) = form.trim_end_matches('+').split_once('|').unwrap_or((&form, ""));
        let letters = format!("{once}{}", repeated.repeat(1 + self.number() as usize));
        letters
            .split_whitespace()
            .map(|letter| self.draw(letter))
            .filter(|word| word != "?")
            .collect()
    }

    fn compare(&mut self, words: &[&str]) {
        let mut ours = ours::run(&self.ours, words);
        let mut theirs = match words {
            // Each store has its own random choice, so Redis is made to follow.
            [name @ ("SPOP" | "SRANDMEMBER"), key, count] if ours != ["WRONGTYPE"] => {
                assert_eq!(
                    ours.len(),
                    self.theirs.ask(&["SRANDMEMBER", key, count]).len(),
                    "{words:?}"
                );
                let check = if *name == "SPOP" { "SREM" } else { "SISMEMBER" };
                return ours
                    .iter()
                    .for_each(|it| assert_eq!(self.theirs.ask(&[check, key, it]), ["1"]));
            }
            // Redis takes an end before the beginning of a string for its first byte.
            ["GETRANGE" | "BITCOUNT", key, _, last] | ["BITPOS", key, _, _, last]
                if self.is_before(key, last) =>
            {
                let nothing = [("GETRANGE", ""), ("BITCOUNT", "0"), ("BITPOS", "-1")];
                return assert!(nothing.contains(&(words[0], &ours[0])), "{words:?}: {ours:?}");
            }
            _ => self.theirs.ask(words),
        };
        match (words[0], theirs.first().map(String::as_str)) {
            // Redis has no order for these.
            ("SMEMBERS" | "SUNION" | "SINTER" | "SDIFF", _) => theirs.sort(),
            ("HGETALL", _) => theirs.as_chunks_mut::<2>().0.sort(),
            // The library has one answer where Redis has two.
            ("LINSERT", Some("0" | "-1")) => theirs = vec!["nil".into()],
            ("PEXPIRETIME", Some("-2")) => theirs = vec!["-1".into()],
            ("HPEXPIREAT" | "HPERSIST", Some("-2" | "-1")) => theirs = vec!["0".into()],
            ("HPEXPIREAT", Some("2")) => theirs = vec!["1".into()],
            // A move of nothing does not look at its target.
            ("SMOVE", Some("WRONGTYPE"))
                if self.theirs.ask(&["SISMEMBER", words[1], words[3]]) == ["0"] =>
            {
                theirs = vec!["0".into()]
            }
            ("ZRANGEBYLEX", _) => ours = ours.into_iter().step_by(2).collect(),
            _ => {}
        }
        assert_eq!(ours, theirs, "{words:?}");
    }

    fn is_before(&mut self, key: &str, index: &str) -> bool {
        let len = self.theirs.ask(&["STRLEN", key])[0].parse::<i64>();
        len.is_ok_and(|len| len > 0 && index.parse::<i64>().unwrap() < -len)
    }
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_get_the_answers_of_redis() {
    let cluster = Cluster::start(1);
    compare_types(&cluster, &Redis::start(&cluster.path("redis.log")), &TYPES, false);
}

#[test]
#[ignore = "needs .ci/servers"]
fn expiring_fields_get_the_answers_of_a_current_redis() {
    let cluster = Cluster::start(1);
    let redis = Redis::start_current("redis-server", &cluster.path("redis.log"));
    let [.., hashes] = TYPES;
    compare_types(&cluster, &redis, &[hashes], true);
}

fn compare_types(cluster: &Cluster, redis: &Redis, types: &[(&str, &str)], has_field_expiry: bool) {
    let count = scaled(10_000, 100_000);
    let client = cluster.client();
    thread::scope(|scope| {
        for (seed, (other, forms)) in (0..CLIENTS * types.len() as u64).zip(types.iter().cycle()) {
            let (rng, prefix) = (Rng::fork(seed, "commands"), format!("{seed}/"));
            let mut pair = Pair { ours: client.clone(), theirs: redis.connect(), rng, prefix };
            scope.spawn(move || {
                for _ in 0..count / CLIENTS {
                    let command = match pair.rng.below(100) {
                        0 => pair.command(other),
                        1..5 => pair.command(COMMON),
                        5..20 if has_field_expiry => pair.command(FIELD_EXPIRY),
                        _ => pair.command(forms),
                    };
                    pair.compare(&command.iter().map(String::as_str).collect::<Vec<&str>>());
                }
            });
        }
    });
}
