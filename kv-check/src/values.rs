//! The sequential model of one key with a typed value: a string, list, set, sorted set or hash.
//!
//! Commands have the names and arguments that Redis gives them, and a reply is a list of words: none
//! for `OK` and nil, and [`WRONG_TYPE`] or [`ERROR`] alone for a command that fails. Scores are
//! integers. The model sorts the members of sets and the fields of hashes, but a history may have them in any order.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

/// An argument, or a part of a reply.
pub type Word = Arc<str>;

/// The reply to a command for another type.
pub const WRONG_TYPE: &str = "WRONGTYPE";
/// The reply to any other command that changes nothing because it does not fit the value.
pub const ERROR: &str = "ERR";

/// The commands of each type with their arguments: `w` is a word, `n` an integer, and `+` repeats them.
/// A `?` marks the commands that only read.
const FORMS: [(&str, &str); 6] = [
    ("", "del: type:? set:w"),
    ("string", "get:? incrby:n append:w"),
    (
        "list",
        "lpush:w+ rpush:w+ lpop:n rpop:n ltrim:nn lset:nw lrem:nw linsert:www lrange:nn? llen:?",
    ),
    ("set", "sadd:w+ srem:w+ smembers:? scard:? sismember:w?"),
    (
        "zset",
        "zadd:nw+ zincrby:nw zrem:w+ zpopmin:n zscore:w? zrank:w? zrange:nn? zrangebyscore:nn? zcard:?",
    ),
    ("hash", "hset:ww+ hdel:w+ hincrby:wn hget:w? hgetall:? hlen:?"),
];

/// A command whose arguments have the right form.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Command {
    name: &'static str,
    kind: &'static str,
    is_read: bool,
    args: Vec<Word>,
}

/// The type, name and arguments of a command.
fn form_of(name: &str) -> Option<(&'static str, &'static str, &'static str)> {
    FORMS.iter().find_map(|(kind, forms)| {
        let mut forms = forms.split(' ').filter_map(|form| form.split_once(':'));
        forms.find(|(known, _)| *known == name).map(|(name, form)| (*kind, name, form))
    })
}

/// Returns true for the name of a command on a collection, which no other model has.
pub(crate) fn is_of_collections(name: &str) -> bool {
    form_of(name).is_some_and(|(kind, ..)| !matches!(kind, "" | "string"))
}

impl Command {
    /// The command with this name and these arguments behind its key.
    ///
    /// # Errors
    /// What was expected instead.
    pub fn new(name: &str, args: Vec<Word>) -> Result<Self, String> {
        let (kind, name, form) = form_of(name)
            .ok_or_else(|| format!("a command such as :rpush, :zadd or :hset; found :{name}"))?;
        let letters = form.trim_end_matches(['+', '?']);
        let repeats =
            form.ends_with('+') && !args.is_empty() && args.len().is_multiple_of(letters.len());
        let fits = |(arg, letter): (&Word, char)| letter == 'w' || arg.parse::<i64>().is_ok();
        if (args.len() == letters.len() || repeats)
            && args.iter().zip(letters.chars().cycle()).all(fits)
        {
            return Ok(Self { name, kind, is_read: form.ends_with('?'), args });
        }
        let words: Vec<&str> =
            letters.chars().map(|it| if it == 'w' { "WORD" } else { "INTEGER" }).collect();
        Err(format!("the arguments [{}] of :{name}", words.join(" ")))
    }

    /// The name.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The arguments.
    pub fn args(&self) -> &[Word] {
        &self.args
    }

    pub(crate) fn is_read(&self) -> bool {
        self.is_read
    }

    /// Returns whether `told` says the same as the model's `reply`, perhaps in the way of Redis or its client
    /// libraries.
    pub(crate) fn is_same_reply(&self, told: &[Word], reply: &[Word]) -> bool {
        if told == reply {
            return true;
        }
        let is_same_set = |size: usize| {
            let mut items: Vec<&[Word]> = told.chunks(size).collect();
            items.sort_unstable();
            items.into_iter().eq(reply.chunks(size))
        };
        let is_word =
            |spelling: &str| matches!(told, [word] if word.eq_ignore_ascii_case(spelling));
        // Only these replies can be strings that happen to read like an error.
        let returns_one_value =
            matches!(self.name, "get" | "hget" | "lpop" | "rpop" | "lrange" | "smembers");
        match (self.name, told, reply) {
            (_, [told], [code]) if &**code == WRONG_TYPE => told.starts_with("WRONGTYPE "),
            (_, [told], [code]) if &**code == ERROR && !returns_one_value => {
                told.starts_with("ERR ")
            }
            ("set" | "ltrim" | "lset", _, []) => is_word("OK") || is_word("true"),
            ("sismember", _, [number]) => is_word(if &**number == "1" { "true" } else { "false" }),
            ("smembers", ..) => is_same_set(1),
            ("hgetall", ..) => is_same_set(2),
            // Without `WITHSCORES`.
            ("zrange" | "zrangebyscore", ..) => told.iter().eq(reply.iter().step_by(2)),
            _ => false,
        }
    }

    fn number(&self, at: usize) -> i64 {
        self.args[at].parse().expect("the form was checked")
    }

    /// The places from the index in one argument to that in another, among `len`.
    fn places(&self, (first, last): (usize, usize), len: usize) -> Range<usize> {
        let place = |at: usize| self.number(at) + if self.number(at) < 0 { len as i64 } else { 0 };
        let (first, last) = (place(first).max(0), place(last).min(len as i64 - 1));
        if first > last { 0..0 } else { first as usize..last as usize + 1 }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name)?;
        self.args.iter().try_for_each(|arg| write!(out, " {arg}"))
    }
}

/// The content of a key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub enum Value {
    /// The key does not exist.
    #[default]
    Absent,
    /// A string.
    String(Word),
    /// A list that is not empty.
    List(Vec<Word>),
    /// A set that is not empty.
    Set(BTreeSet<Word>),
    /// Members with their scores, at least one.
    SortedSet(BTreeMap<Word, i64>),
    /// Fields with their values, at least one.
    Hash(BTreeMap<Word, Word>),
}

/// A reply; none if the command fails.
type Reply = Option<Vec<Word>>;

fn word(it: impl ToString) -> Word {
    it.to_string().into()
}

fn one(it: impl ToString) -> Reply {
    Some(vec![word(it)])
}

impl Value {
    /// Carries out a command, and returns its reply.
    pub fn run(&mut self, command: &Command) -> Vec<Word> {
        if *self == Self::Absent {
            *self = match command.kind {
                "list" => Self::List(Vec::new()),
                "set" => Self::Set(BTreeSet::new()),
                "zset" => Self::SortedSet(BTreeMap::new()),
                "hash" => Self::Hash(BTreeMap::new()),
                _ => Self::Absent,
            };
        }
        let reply = match (command.kind, &mut *self) {
            ("", _) | ("string", Self::Absent | Self::String(_)) => self.on_key(command),
            ("list", Self::List(list)) => on_list(list, command),
            ("set", Self::Set(set)) => on_set(set, command),
            ("zset", Self::SortedSet(scores)) => on_sorted_set(scores, command),
            ("hash", Self::Hash(fields)) => on_hash(fields, command),
            _ => one(WRONG_TYPE),
        };
        if self.describe().1 == 0 {
            *self = Self::Absent;
        }
        reply.unwrap_or_else(|| vec![ERROR.into()])
    }

    /// The type, and the number of elements.
    pub(crate) fn describe(&self) -> (&'static str, usize) {
        match self {
            Self::Absent => ("none", 0),
            Self::String(_) => ("string", 1),
            Self::List(list) => ("list", list.len()),
            Self::Set(set) => ("set", set.len()),
            Self::SortedSet(scores) => ("zset", scores.len()),
            Self::Hash(fields) => ("hash", fields.len()),
        }
    }

    fn on_key(&mut self, command: &Command) -> Reply {
        let old = if let Self::String(old) = self { Some(old.clone()) } else { None };
        let (new, reply) = match command.name {
            "del" => return one(u8::from(std::mem::take(self) != Self::Absent)),
            "type" => return one(self.describe().0),
            "get" => return Some(old.into_iter().collect()),
            "set" => (command.args[0].clone(), Some(Vec::new())),
            "incrby" => sum(old.as_ref(), command.number(0)).map(|sum| (word(sum), one(sum)))?,
            "append" => {
                let new = format!("{}{}", old.unwrap_or_default(), command.args[0]);
                (word(&new), one(new.len()))
            }
            other => unreachable!("{other} is for a collection"),
        };
        *self = Self::String(new);
        reply
    }
}

fn sum(old: Option<&Word>, step: i64) -> Option<i64> {
    let old = old.map_or("0", |old| old);
    old.parse::<i64>().ok().filter(|number| number.to_string() == old)?.checked_add(step)
}

fn on_list(list: &mut Vec<Word>, command: &Command) -> Reply {
    let (args, len) = (&command.args, list.len());
    let count = || Some(usize::try_from(command.number(0)).ok()?.min(len));
    match command.name {
        "lpush" => drop(list.splice(..0, args.iter().rev().cloned())),
        "rpush" => list.extend_from_slice(args),
        "lpop" => return Some(list.drain(..count()?).collect()),
        "rpop" => return Some(list.drain(len - count()?..).rev().collect()),
        "lrange" => return Some(list[command.places((0, 1), len)].to_vec()),
        "ltrim" => *list = list[command.places((0, 1), len)].to_vec(),
        "lset" => list[command.places((0, 0), len).next()?] = args[1].clone(),
        "linsert" => {
            let side =
                ["before", "after"].iter().position(|side| args[0].eq_ignore_ascii_case(side))?;
            let Some(at) = list.iter().position(|it| *it == args[1]) else {
                return one(-i8::from(len > 0));
            };
            list.insert(at + side, args[2].clone());
        }
        "lrem" => {
            let (count, is_it) = (command.number(0), |it: &Word| *it == args[1]);
            while (count == 0 || ((len - list.len()) as u64) < count.unsigned_abs())
                && let Some(at) = if count < 0 {
                    list.iter().rposition(is_it)
                } else {
                    list.iter().position(is_it)
                }
            {
                list.remove(at);
            }
            return one(len - list.len());
        }
        "llen" => {}
        other => unreachable!("{other} is not for a list"),
    }
    if matches!(command.name, "ltrim" | "lset") { Some(Vec::new()) } else { one(list.len()) }
}

fn on_set(set: &mut BTreeSet<Word>, Command { name, args, .. }: &Command) -> Reply {
    match *name {
        "sadd" => one(args.iter().filter(|member| set.insert(Word::clone(member))).count()),
        "srem" => one(args.iter().filter(|member| set.remove(*member)).count()),
        "smembers" => Some(set.iter().cloned().collect()),
        "scard" => one(set.len()),
        "sismember" => one(u8::from(set.contains(&args[0]))),
        other => unreachable!("{other} is not for a set"),
    }
}

fn on_sorted_set(scores: &mut BTreeMap<Word, i64>, command: &Command) -> Reply {
    let (args, len) = (&command.args, scores.len());
    let mut order: Vec<(i64, Word)> =
        scores.iter().map(|(member, score)| (*score, member.clone())).collect();
    order.sort();
    match command.name {
        "zadd" => {
            scores.extend(
                (0..args.len()).step_by(2).map(|at| (args[at + 1].clone(), command.number(at))),
            );
            return one(scores.len() - len);
        }
        "zincrby" => {
            let score = scores.entry(args[1].clone()).or_default();
            *score = score.checked_add(command.number(0))?;
            return one(*score);
        }
        "zrem" => return one(args.iter().filter_map(|member| scores.remove(member)).count()),
        "zcard" => return one(len),
        "zscore" => return Some(scores.get(&args[0]).into_iter().map(word).collect()),
        "zrank" => {
            return Some(
                order.iter().position(|it| it.1 == args[0]).into_iter().map(word).collect(),
            );
        }
        "zrange" => order = order[command.places((0, 1), len)].to_vec(),
        "zrangebyscore" => {
            order.retain(|it| (command.number(0)..=command.number(1)).contains(&it.0))
        }
        "zpopmin" => {
            order.truncate(usize::try_from(command.number(0)).ok()?);
            order.iter().for_each(|(_, member)| _ = scores.remove(member));
        }
        other => unreachable!("{other} is not for a sorted set"),
    }
    Some(order.into_iter().flat_map(|(score, member)| [member, word(score)]).collect())
}

fn on_hash(fields: &mut BTreeMap<Word, Word>, command: &Command) -> Reply {
    let (args, len) = (&command.args, fields.len());
    match command.name {
        "hset" => {
            fields.extend(args.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())));
            one(fields.len() - len)
        }
        "hdel" => one(args.iter().filter_map(|field| fields.remove(field)).count()),
        "hincrby" => {
            let sum = sum(fields.get(&args[0]), command.number(1))?;
            fields.insert(args[0].clone(), word(sum));
            one(sum)
        }
        "hget" => Some(fields.get(&args[0]).into_iter().cloned().collect()),
        "hgetall" => Some(fields.clone().into_iter().flat_map(<[Word; 2]>::from).collect()),
        "hlen" => one(len),
        other => unreachable!("{other} is not for a hash"),
    }
}
