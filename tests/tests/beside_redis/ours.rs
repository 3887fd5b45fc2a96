//! Commands of Redis as calls of the client library.

use std::ops::Bound;
use std::time::UNIX_EPOCH;

use kv_client::blocking::Client;
use kv_client::values::{Algebra, BitLogic, End, ErrorKind, Kind, Lifetime, Only, Span, When};
use kv_client::{Bytes, ClientError};
use kv_types::values::Expiry;

type Reply = Result<Vec<String>, ClientError>;

/// A result as the words of a reply of Redis.
trait Words {
    fn words(self) -> Vec<String>;
}

macro_rules! one_word {
    ($($type:ty: $word:expr;)*) => {$(
        impl Words for $type {
            fn words(self) -> Vec<String> {
                vec![($word as fn(Self) -> String)(self)]
            }
        }
    )*};
}

one_word! {
    (): |()| "OK".to_owned();
    bool: |it| u8::from(it).to_string();
    u64: |it| it.to_string();
    i64: |it| it.to_string();
    f64: |it| it.to_string();
    Bytes: |it| kv_tests::redis::text(&it);
}

impl<T: Words> Words for Option<T> {
    fn words(self) -> Vec<String> {
        self.map_or_else(|| vec!["nil".to_owned()], T::words)
    }
}

impl<T: Words> Words for Vec<T> {
    fn words(self) -> Vec<String> {
        self.into_iter().flat_map(T::words).collect()
    }
}

impl<T: Words> Words for (Bytes, T) {
    fn words(self) -> Vec<String> {
        [self.0.words(), self.1.words()].concat()
    }
}

/// A command: its name, its key and its arguments.
struct Command<'a>(&'a Client, &'a [&'a str]);

pub(crate) fn run(client: &Client, words: &[&str]) -> Vec<String> {
    Command(client, words).on_key().unwrap_or_else(|error| match error.kind() {
        Some(ErrorKind::WrongType) => vec!["WRONGTYPE".to_owned()],
        Some(_) => vec!["ERR".to_owned()],
        None => panic!("{words:?}: {error}"),
    })
}

impl Command<'_> {
    fn b(&self, at: usize) -> Bytes {
        self.1[at].to_owned().into()
    }

    fn n<T: std::str::FromStr>(&self, at: usize) -> T {
        self.1[at].parse().ok().unwrap()
    }

    fn from(&self, at: usize) -> Vec<Bytes> {
        (at..self.1.len()).map(|at| self.b(at)).collect()
    }

    fn flag<T: Copy>(&self, flags: &[(&str, T)]) -> Option<T> {
        flags.iter().find(|(flag, _)| self.1.contains(flag)).map(|(_, it)| *it)
    }

    fn when(&self) -> When {
        self.flag(&[
            ("NX", When::Absent),
            ("XX", When::Present),
            ("GT", When::Greater),
            ("LT", When::Less),
        ])
        .unwrap_or_default()
    }

    fn on_key(&self) -> Reply {
        let key = self.0.key(self.b(1));
        Ok(match self.1[0] {
            "TYPE" => vec![match key.kind()? {
                Some(Kind::SortedSet) => "zset".to_owned(),
                kind => kind.map_or_else(|| "none".to_owned(), |kind| kind.to_string()),
            }],
            "DEL" => self.0.delete(self.b(1))?.words(),
            "PERSIST" => key.persist()?.words(),
            "PEXPIREAT" => key.expire_when(Expiry::At(self.n(2)), self.when())?.words(),
            "PEXPIRETIME" => key
                .expires_at()?
                .map_or(-1, |at| at.duration_since(UNIX_EPOCH).unwrap().as_millis() as i64)
                .words(),
            "INCRBY" => self.0.counter(self.b(1)).add(self.n(2))?.words(),
            "INCRBYFLOAT" => self.0.counter(self.b(1)).add_float(self.n(2))?.words(),
            _ => self.on_string()?,
        })
    }

    fn on_string(&self) -> Reply {
        let string = self.0.string(self.b(1));
        Ok(match self.1[0] {
            "GET" => string.get()?.words(),
            "SET" => {
                let only = self.flag(&[("NX", Only::Absent), ("XX", Only::Present)]);
                let lifetime = match self.1 {
                    [.., "KEEPTTL"] => Lifetime::Keep,
                    [.., "PXAT", at] => Lifetime::Until(Expiry::At(at.parse().unwrap())),
                    _ => Lifetime::Default,
                };
                string
                    .set_with(self.b(2), only.unwrap_or_default(), lifetime)?
                    .then_some(())
                    .words()
            }
            "GETSET" => string.swap(self.b(2))?.words(),
            "GETDEL" => string.take()?.words(),
            "GETEX" => string.renew(Expiry::At(self.n(3)))?.words(),
            "STRLEN" => string.len()?.words(),
            "APPEND" => string.append(self.b(2))?.words(),
            "GETRANGE" => string.range(self.n(2), self.n(3))?.words(),
            "SETRANGE" => string.set_range(self.n(2), self.b(3))?.words(),
            "GETBIT" => string.bit(self.n(2))?.words(),
            "SETBIT" => string.set_bit(self.n(2), self.1[3] == "1")?.words(),
            "BITCOUNT" => string.count_bits(self.n(2), self.n(3))?.words(),
            "BITPOS" => string
                .find_bit(self.1[2] == "1", self.n(3), (self.1.len() > 4).then(|| self.n(4)))?
                .map_or(-1, u64::cast_signed)
                .words(),
            "BITOP" => {
                let logic = self.flag(&[
                    ("AND", BitLogic::And),
                    ("OR", BitLogic::Or),
                    ("XOR", BitLogic::Xor),
                ]);
                self.0
                    .string(self.b(2))
                    .store(logic.unwrap_or(BitLogic::Not), self.from(3))?
                    .words()
            }
            _ => self.on_list()?,
        })
    }

    fn on_list(&self) -> Reply {
        let list = self.0.list(self.b(1));
        let end = |at: usize| if self.1[at].starts_with('L') { End::Front } else { End::Back };
        Ok(match self.1[0] {
            "LPUSH" => list.push_front(self.from(2))?.words(),
            "RPUSH" => list.push_back(self.from(2))?.words(),
            "LPOP" | "RPOP" => list.pop(end(0), self.n(2))?.words(),
            "LLEN" => list.len()?.words(),
            "LRANGE" => list.range(self.n(2), self.n(3))?.words(),
            "LINDEX" => list.get(self.n(2))?.words(),
            "LSET" => list.set(self.n(2), self.b(3))?.words(),
            "LTRIM" => list.trim(self.n(2), self.n(3))?.words(),
            "LINSERT" if self.1[2] == "BEFORE" => list.insert_before(self.b(3), self.b(4))?.words(),
            "LINSERT" => list.insert_after(self.b(3), self.b(4))?.words(),
            "LREM" => list.remove(self.b(3), self.n(2))?.words(),
            "LPOS" => list.find(self.b(2))?.words(),
            "LMOVE" => list.move_to(end(3), self.b(2), end(4))?.words(),
            _ => self.on_set()?,
        })
    }

    fn on_set(&self) -> Reply {
        let set = self.0.set(self.b(1));
        Ok(match self.1[0] {
            "SADD" => set.add(self.from(2))?.words(),
            "SREM" => set.remove(self.from(2))?.words(),
            "SCARD" => set.len()?.words(),
            "SISMEMBER" => set.contains(self.b(2))?.words(),
            "SMEMBERS" => set.members()?.words(),
            "SPOP" => set.pop(self.n(2))?.words(),
            "SRANDMEMBER" => set.random(self.n(2))?.words(),
            "SMOVE" => set.move_to(self.b(2), self.b(3))?.words(),
            "SUNION" => set.union(self.from(2))?.words(),
            "SINTER" => set.intersection(self.from(2))?.words(),
            "SDIFF" => set.difference(self.from(2))?.words(),
            "SUNIONSTORE" => set.store(Algebra::Union, self.from(2))?.words(),
            "SINTERSTORE" => set.store(Algebra::Intersection, self.from(2))?.words(),
            "SDIFFSTORE" => set.store(Algebra::Difference, self.from(2))?.words(),
            _ => self.on_sorted_set()?,
        })
    }

    fn bound(&self, at: usize) -> Bound<String> {
        match self.1[at].strip_prefix('(') {
            Some(bound) => Bound::Excluded(bound.to_owned()),
            None => Bound::Included(self.1[at].trim_start_matches('[').to_owned()),
        }
    }

    fn on_sorted_set(&self) -> Reply {
        let (set, name) = (self.0.sorted_set(self.b(1)), self.1[0]);
        let end = if name.contains("REV") || name.contains("MAX") { End::Back } else { End::Front };
        let score = |at: usize| self.bound(at).map(|it| it.parse::<f64>().unwrap());
        let span = || match name {
            "ZREVRANGEBYSCORE" => Span::scores((score(3), score(2))),
            "ZCOUNT" | "ZRANGEBYSCORE" | "ZREMRANGEBYSCORE" => Span::scores((score(2), score(3))),
            _ if name.contains("LEX") => Span::names((self.bound(2), self.bound(3))),
            _ => Span::Ranks(self.n(2), self.n(3)),
        };
        Ok(match name {
            "ZADD" => {
                let places = (2 + self.1.len() % 2..self.1.len()).step_by(2);
                set.add_when(places.map(|at| (self.b(at + 1), self.n(at))), self.when())?.words()
            }
            "ZINCRBY" => set.increment(self.b(3), self.n(2))?.words(),
            "ZREM" => set.remove(self.from(2))?.words(),
            "ZCARD" => set.len()?.words(),
            "ZSCORE" => set.score(self.b(2))?.words(),
            "ZRANK" | "ZREVRANK" => set.rank(self.b(2), end)?.words(),
            "ZCOUNT" | "ZLEXCOUNT" => set.count(span())?.words(),
            "ZRANGE" | "ZREVRANGE" | "ZRANGEBYLEX" => set.range(span(), end)?.words(),
            "ZRANGEBYSCORE" | "ZREVRANGEBYSCORE" => {
                set.page(span(), end, self.n(6), self.n(7))?.words()
            }
            "ZPOPMIN" | "ZPOPMAX" => set.pop(end, self.n(2))?.words(),
            _ if name.starts_with("ZREMRANGE") => set.remove_range(span())?.words(),
            _ => self.on_hash()?,
        })
    }

    fn on_hash(&self) -> Reply {
        let (hash, last) = (self.0.hash(self.b(1)), self.b(self.1.len() - 1));
        let fields = (2..self.1.len()).step_by(2).map(|at| (self.b(at), self.b(at + 1)));
        Ok(match self.1[0] {
            "HSET" => hash.set_many(fields, Only::Always)?.words(),
            "HSETNX" => hash.set_many(fields, Only::Absent)?.words(),
            "HGET" => hash.get(last)?.words(),
            "HMGET" => hash.get_many(self.from(2))?.words(),
            "HDEL" => hash.remove(self.from(2))?.words(),
            "HLEN" => hash.len()?.words(),
            "HGETALL" => hash.fields()?.words(),
            "HINCRBY" => hash.add(self.b(2), self.n(3))?.words(),
            "HINCRBYFLOAT" => hash.add_float(self.b(2), self.n(3))?.words(),
            "HPEXPIREAT" => hash.expire_when(last, Expiry::At(self.n(2)), self.when())?.words(),
            "HPERSIST" => hash.persist(last)?.words(),
            other => unreachable!("{other} is not drawn"),
        })
    }
}
