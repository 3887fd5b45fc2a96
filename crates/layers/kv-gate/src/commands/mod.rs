//! The commands. Another one is a function in the file of its family, and a line in [`table`].

mod bits;
mod caches;
mod connection;
mod contents;
mod counts;
pub(crate) mod databases;
mod field_expiry;
mod functions;
mod geo;
mod geohash;
mod hashes;
mod info;
mod introspection;
mod keys;
mod lcs;
mod lists;
mod multi;
mod pubsub;
mod scans;
pub(crate) mod scripts;
mod sentinel;
mod server;
mod sets;
mod sort;
mod sorted;
mod sorted_algebra;
mod sorted_ranges;
mod streams;
mod strings;
pub(crate) mod table;
pub(crate) mod users;

use std::pin::Pin;

use bytes::Bytes;

use crate::args::{Args, integer};
use crate::context::Cx;
use crate::error::Result;
use crate::resp::Reply;
pub use functions::Library;
pub(crate) use table::check;
pub use table::manual;

pub(crate) type Running<'a> = Pin<Box<dyn Future<Output = Result> + Send + 'a>>;
pub(crate) type Handler = for<'a> fn(&'a mut Cx, Args) -> Running<'a>;

/// A property of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flag {
    /// It may change keys.
    Write,
    /// It only reads keys.
    Read,
    /// It may wait.
    Blocking,
    /// It runs a script.
    Script,
    /// Scripts must not call it.
    NoScript,
    /// It changes the connection or the stored scripts, so a `MULTI` with it never shares its transaction.
    Unshared,
    /// It runs at once, also between `MULTI` and `EXEC`.
    Immediate,
    /// It needs no login. Every other command does, in a cluster that is closed.
    NoAuth,
    /// A client of version 2 may send it while it has subscriptions.
    Subscribed,
    /// It, or one of its subcommands, goes into the [audit log](crate::audit).
    Audited,
}

/// The places of the keys among the words of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keys {
    None,
    /// The first one, the last one, negative from the end, and the step.
    At(usize, isize, usize),
    /// As many as the word at this place says, behind it.
    Counted(usize),
    /// A target, a count, and the sources.
    Stored,
    /// The first word, and the one behind the last `STORE` or `STOREDIST`.
    Sorted,
    /// The first half of all words behind `STREAMS`.
    Streams,
}

/// A command.
pub(crate) struct Command {
    pub(crate) name: &'static str,
    /// The number of words with the name; if negative, the least.
    arity: i64,
    flags: &'static [Flag],
    keys: Keys,
    pub(crate) run: Handler,
    /// The difference from Redis; empty if there is none.
    difference: &'static str,
}

impl Command {
    pub(crate) fn has(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    pub(crate) fn only_reads_keys(&self) -> bool {
        self.flags == [Flag::Read] && self.keys != Keys::None
    }

    /// Returns whether the command does the same within a transaction, and is about keys.
    pub(crate) fn may_share(&self) -> bool {
        self.keys != Keys::None && !self.has(Flag::Blocking) && !self.has(Flag::Immediate)
    }

    /// The reply to a request that asks for the subcommands.
    pub(crate) fn help(&self, args: &Args) -> Option<Reply> {
        let [_, word] = &args.words[..] else { return None };
        let asked = word.eq_ignore_ascii_case(b"help").then_some(&table::SUBCOMMANDS)?;
        let (_, names) = asked.iter().find(|(name, _)| *name == self.name)?;
        let head = format!(
            "{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            self.name.to_uppercase()
        );
        let names = names.split(' ').chain(["HELP"]).map(Reply::status);
        Some(Reply::array([Reply::Status(head.into())].into_iter().chain(names)))
    }

    /// The keys that a request names.
    pub(crate) fn keys(&self, args: &Args) -> Vec<Bytes> {
        let words: &[Bytes] = &args.words;
        let counted = |at: usize| {
            let count = usize::try_from(integer(words.get(at)?)?).ok()?;
            words.get(at + 1..)?.get(..count)
        };
        match self.keys {
            Keys::None => Vec::new(),
            Keys::At(first, last, step) => {
                let base: usize = if last < 0 { words.len() } else { 0 };
                let last: usize = base.saturating_add_signed(last);
                words.get(first..=last).unwrap_or_default().iter().step_by(step).cloned().collect()
            }
            Keys::Counted(at) => counted(at).unwrap_or_default().to_vec(),
            Keys::Stored => [&words[1..2], counted(2).unwrap_or_default()].concat(),
            Keys::Sorted => {
                let target = words[2..].windows(2).rfind(|pair| {
                    [&b"store"[..], b"storedist"].iter().any(|it| pair[0].eq_ignore_ascii_case(it))
                });
                [&words[1..2], target.map_or(&[], |pair| &pair[1..])].concat()
            }
            Keys::Streams => {
                let mut parts = words.splitn(2, |word| word.eq_ignore_ascii_case(b"streams"));
                let rest: &[Bytes] = parts.nth(1).unwrap_or_default();
                rest[..rest.len() / 2].to_vec()
            }
        }
    }
}
