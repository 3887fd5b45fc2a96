//! The model of a key: that of kv-check, with expiry on top.

use std::collections::BTreeMap;
use std::ops::Bound::Included;

use bytes::Bytes;
use kv_check::values::{Command, ERROR, Value, WRONG_TYPE, Word};
use kv_types::op::Key;
use kv_types::values::{
    Done, End, ErrorKind, Expiry, HashOp, KeyOp, Kind, Lifetime, ListOp, Moment, Only, Op, Output,
    SetOp, SortedOp, Span, StringOp, When,
};

/// An operation that ran, in the words of the model.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) key: Key,
    pub(super) action: Action,
    pub(super) reply: Vec<Word>,
    /// The millisecond in which it ran; zero if that did not matter.
    now: u64,
}

/// An operation on the model. Those about expiry name a field, or else mean the key.
#[derive(Clone, Debug)]
pub(super) enum Action {
    Plain(Command),
    /// A conditional set with its expiry; without one, the old expiry stays.
    Set(Word, Only, Option<u64>),
    Expire(Option<Word>, u64, When),
    Persist(Option<Word>),
    ExpiresAt,
}

/// A key in the model.
#[derive(Clone, Debug, Default)]
pub(super) struct State {
    value: Value,
    /// The expiries of fields, and under no name that of the key.
    ends: BTreeMap<Option<Word>, u64>,
}

impl State {
    /// The milliseconds in which something expires.
    pub(super) fn ends(&self) -> impl Iterator<Item = u64> {
        self.ends.values().copied()
    }

    /// Removes what has expired in this millisecond or before. Returns true if there was anything.
    pub(super) fn advance(&mut self, now: u64) -> bool {
        let due: Vec<Option<Word>> =
            self.ends.iter().filter(|(_, end)| **end <= now).map(|(it, _)| it.clone()).collect();
        for field in &due {
            self.plain(&command(if field.is_some() { "hdel" } else { "del" }, field.clone()));
        }
        !due.is_empty()
    }

    /// Carries out a step, and returns the right reply.
    pub(super) fn run(&mut self, step: &Step) -> Vec<Word> {
        self.advance(step.now);
        let exists = match (&step.action, &self.value) {
            (_, Value::Absent) => false,
            (Action::Expire(Some(field), ..) | Action::Persist(Some(field)), value) => {
                let Value::Hash(fields) = value else { return vec![WRONG_TYPE.into()] };
                fields.contains_key(field)
            }
            _ => true,
        };
        let is_done = match &step.action {
            Action::Plain(command) => return self.plain(command),
            Action::ExpiresAt if !exists => return vec![text(-2)],
            Action::ExpiresAt => return vec![self.ends.get(&None).map_or_else(|| text(-1), text)],
            Action::Persist(field) => self.ends.remove(field).is_some(),
            Action::Set(_, only, _) if exists != (*only == Only::Present) => false,
            Action::Set(value, _, end) => {
                let end = end.or_else(|| self.ends.get(&None).copied());
                self.plain(&command("set", [value.clone()]));
                self.ends.extend(end.map(|end| (None, end)));
                true
            }
            Action::Expire(field, end, when) => {
                let old = self.ends.get(field).copied().unwrap_or(u64::MAX);
                let is_allowed = match when {
                    When::Absent => old == u64::MAX,
                    When::Present => old < u64::MAX,
                    When::Greater => *end > old,
                    When::Less => *end < old,
                    _ => true,
                };
                self.ends.extend((exists && is_allowed).then(|| (field.clone(), *end)));
                exists && is_allowed
            }
        };
        self.advance(step.now);
        vec![text(u8::from(is_done))]
    }

    fn plain(&mut self, command: &Command) -> Vec<Word> {
        let reply = self.value.run(command);
        if self.value == Value::Absent || command.name() == "set" {
            self.ends.clear();
        } else if matches!(command.name(), "hset" | "hdel") {
            self.ends
                .retain(|field, _| field.as_ref().is_none_or(|it| !command.args().contains(it)));
        }
        reply
    }
}

impl Step {
    pub(super) fn new(key: Key, op: &Op, done: &Done) -> Self {
        let Moment { at, lag_ms } = done.moment.unwrap_or_default();
        let now = at.millis();
        let end = |expiry: &Expiry| match expiry {
            Expiry::After(ms) => now + ms + lag_ms.min(ms / 2),
            Expiry::At(end) => *end,
        };
        let mut reply = match &done.result {
            Ok(output) => words(output),
            Err(error) if error.kind == ErrorKind::WrongType => vec![WRONG_TYPE.into()],
            Err(_) => vec![ERROR.into()],
        };
        let action = match op {
            Op::Key(KeyOp::Expire(expiry, when)) => Action::Expire(None, end(expiry), *when),
            Op::Key(KeyOp::Persist) => Action::Persist(None),
            Op::Key(KeyOp::ExpiresAt) => Action::ExpiresAt,
            Op::Hash(HashOp::Expire(field, expiry, when)) => {
                Action::Expire(Some(name(field)), end(expiry), *when)
            }
            Op::Hash(HashOp::Persist(field)) => Action::Persist(Some(name(field))),
            Op::String(StringOp::Set(value, only, Lifetime::Keep)) => {
                Action::Set(name(value), *only, None)
            }
            Op::String(StringOp::Set(value, only, Lifetime::Until(expiry))) => {
                Action::Set(name(value), *only, Some(end(expiry)))
            }
            op => Action::Plain(plain(op, done.result.as_ref().ok(), &mut reply)),
        };
        Self { key, action, reply, now }
    }
}

/// The command for an operation without expiry. Where Redis answers otherwise, or chooses at random, it
/// is one that says the same of this `output`.
fn plain(op: &Op, output: Option<&Output>, reply: &mut Vec<Word>) -> Command {
    let (command, told) = match (op, output) {
        (Op::Key(KeyOp::Kind), Some(Output::None)) => (command("type", []), Some(text("none"))),
        (Op::String(StringOp::Set(value, ..)), Some(_)) => (command("set", [name(value)]), None),
        (Op::Set(SetOp::Pop(_)), Some(_)) if reply.is_empty() => {
            (command("scard", []), Some(text(0)))
        }
        (Op::Set(SetOp::Pop(_)), Some(_)) => {
            (command("srem", reply.clone()), Some(text(reply.len())))
        }
        (Op::List(ListOp::Insert { pivot, .. }), Some(Output::None)) => {
            (command("lrem", [text(0), name(pivot)]), Some(text(0)))
        }
        _ => return literal(op),
    };
    *reply = told.into_iter().collect();
    command
}

fn literal(op: &Op) -> Command {
    use {HashOp as H, ListOp as L, SetOp as S, SortedOp as Z, StringOp as T};
    let by = |end: &End, front, back| if *end == End::Front { front } else { back };
    match op {
        Op::Key(KeyOp::Kind) => command("type", []),
        Op::Key(KeyOp::Delete) => command("del", []),
        Op::String(T::Get) => command("get", []),
        Op::String(T::Set(value, ..)) => command("set", [name(value)]),
        Op::String(T::Add(step)) => command("incrby", [text(step)]),
        Op::String(T::Append(more)) => command("append", [name(more)]),
        Op::List(L::Push(end, values)) => {
            command(by(end, "lpush", "rpush"), values.iter().map(name))
        }
        Op::List(L::Pop(end, count)) => command(by(end, "lpop", "rpop"), [text(count)]),
        Op::List(L::Trim(first, last)) => command("ltrim", [first, last].map(text)),
        Op::List(L::Range(first, last)) => command("lrange", [first, last].map(text)),
        Op::List(L::Set(index, value)) => command("lset", [text(index), name(value)]),
        Op::List(L::Remove(count, value)) => command("lrem", [text(count), name(value)]),
        Op::List(L::Insert { side, pivot, value }) => {
            command("linsert", [text(by(side, "before", "after")), name(pivot), name(value)])
        }
        Op::List(L::Len) => command("llen", []),
        Op::Set(S::Add(members)) => command("sadd", members.iter().map(name)),
        Op::Set(S::Remove(members)) => command("srem", members.iter().map(name)),
        Op::Set(S::Contains(members)) => command("sismember", members.iter().map(name)),
        Op::Set(S::Members(..)) => command("smembers", []),
        Op::Set(S::Len | S::Pop(_)) => command("scard", []),
        Op::Sorted(Z::Add(members, _)) => {
            command("zadd", members.iter().flat_map(|(it, score)| [text(score.0), name(it)]))
        }
        Op::Sorted(Z::Increment(member, step)) => command("zincrby", [text(step.0), name(member)]),
        Op::Sorted(Z::Remove(members)) => command("zrem", members.iter().map(name)),
        Op::Sorted(Z::Pop(_, count)) => command("zpopmin", [text(count)]),
        Op::Sorted(Z::Score(member)) => command("zscore", [name(member)]),
        Op::Sorted(Z::Rank(member, _)) => command("zrank", [name(member)]),
        Op::Sorted(Z::Count(_)) => command("zcard", []),
        Op::Sorted(Z::Range { span: Span::Ranks(first, last), .. }) => {
            command("zrange", [first, last].map(text))
        }
        Op::Sorted(Z::Range { span: Span::Scores(Included(low), Included(high)), .. }) => {
            command("zrangebyscore", [low.0, high.0].map(text))
        }
        Op::Hash(H::Set(fields, _)) => {
            command("hset", fields.iter().flat_map(|(it, value)| [it, value]).map(name))
        }
        Op::Hash(H::Remove(fields)) => command("hdel", fields.iter().map(name)),
        Op::Hash(H::Add(field, step)) => command("hincrby", [name(field), text(step)]),
        Op::Hash(H::Get(fields)) => command("hget", fields.iter().map(name)),
        Op::Hash(H::Fields(..)) => command("hgetall", []),
        Op::Hash(H::Len) => command("hlen", []),
        other => unreachable!("no client asks for {other:?}"),
    }
}

fn words(output: &Output) -> Vec<Word> {
    match output {
        Output::None => Vec::new(),
        Output::Int(number) => vec![text(number)],
        Output::Float(number) => vec![text(number.0)],
        Output::Bytes(bytes) => vec![name(bytes)],
        Output::Kind(Kind::SortedSet) => vec![text("zset")],
        Output::Kind(kind) => vec![text(kind)],
        Output::Items(items) => items.iter().map(name).collect(),
        Output::Ints(numbers) => numbers.iter().take(1).map(text).collect(),
        Output::Values(values) => values.iter().flatten().map(name).collect(),
        Output::Scored(members) => {
            members.iter().flat_map(|(it, score)| [name(it), text(score.0)]).collect()
        }
        Output::Fields(fields, _) => {
            fields.iter().flat_map(|(it, value)| [it, value]).map(name).collect()
        }
    }
}

fn command(name: &str, args: impl IntoIterator<Item = Word>) -> Command {
    Command::new(name, args.into_iter().collect()).expect("the model knows the command")
}

/// An element without the spaces that fill it up.
fn name(element: &Bytes) -> Word {
    String::from_utf8_lossy(element.split(|byte| *byte == b' ').next().unwrap_or_default()).into()
}

fn text(it: impl ToString) -> Word {
    it.to_string().into()
}
