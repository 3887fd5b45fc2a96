//! The model of a session. It divides an exchange into *units*: the commands that take effect at one moment.

use kv_gate::Reply;

use super::connections::Exchange;
use super::name_of;

/// The body of all scripts and functions: it runs each argument as a command, and returns all replies.
pub(super) const SCRIPT: &str = "local\tall={};for\ti,line\tin\tipairs(ARGV)do\tlocal\twords={};\
    for\tword\tin\tline:gmatch('%S+')do\twords[#words+1]=word;end;all[i]=redis.pcall(unpack(words));end;return\tall";

/// The command that has [`SCRIPT`] run commands. `head` is its first two words.
pub(super) fn script(head: &str, keys: &[String], commands: &[String]) -> String {
    let lines: Vec<String> = commands.iter().map(|command| command.replace(' ', "\t")).collect();
    [&[format!("{head} {}", keys.len())], keys, &lines].concat().join(" ")
}

/// The end of a unit.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Outcome {
    /// It took effect, with a reply for each command.
    Done(Vec<Reply>),
    /// It had no effect, because a watched key was written.
    Refused,
    /// It had no effect, because of an outage.
    Failed,
    /// The gate could not learn the outcome.
    Unknown,
    /// The connection broke before the reply.
    Lost,
}

/// A command, a transaction or a script.
#[derive(Clone, Debug)]
pub(super) struct Unit {
    pub(super) commands: Vec<String>,
    /// True if it is a command outside of any transaction or script.
    pub(super) is_alone: bool,
    pub(super) outcome: Outcome,
    /// The times of its arrival and of its reply, or else that at which the client left.
    pub(super) begin: u64,
    pub(super) end: u64,
    /// The places among the units of the `WATCH`es that hold for it.
    pub(super) watches: Vec<usize>,
}

/// The units of an exchange, or else the reply that no session may give.
pub(super) fn units(exchange: &Exchange) -> Result<Vec<Unit>, String> {
    let (mut units, mut watches): (Vec<Unit>, Vec<usize>) = Default::default();
    let mut queued: Option<Vec<String>> = None;
    let mut has_failed_watch: bool = false;
    if exchange.replies.len() > exchange.commands.len() {
        return Err(format!("there are more replies than commands: {exchange:?}"));
    }
    for (at, (begin, command)) in exchange.commands.iter().enumerate() {
        let reply: Option<&Reply> = exchange.replies.get(at).map(|(_, reply)| reply);
        let wrong = || format!("`{command}` is answered with {reply:?}: {exchange:?}");
        let has = |code: &str| match reply {
            Some(Reply::Status(text)) => text == code,
            Some(Reply::Error(text)) => text.starts_with(code),
            _ => false,
        };
        let name: &str = name_of(command);
        let ends_watches: bool = matches!(name, "EXEC" | "DISCARD" | "UNWATCH");
        let own_watches: Vec<usize> =
            if ends_watches { std::mem::take(&mut watches) } else { Vec::new() };
        let follows_failed_watch: bool = ends_watches && std::mem::take(&mut has_failed_watch);
        // The commands that run, or else the fixed reply.
        let work: Result<Vec<String>, &str> = match (name, queued.take()) {
            ("DISCARD" | "UNWATCH", _) => Err("OK"),
            ("MULTI", _) => {
                queued = Some(Vec::new());
                Err("OK")
            }
            ("EXEC", Some(all)) if all.iter().any(|command| command == "NONSENSE") => {
                Err("EXECABORT")
            }
            ("EXEC", Some(all)) => Ok(all),
            (_, Some(all)) => {
                queued = Some([all, vec![command.clone()]].concat());
                Err(if name == "NONSENSE" { "ERR" } else { "QUEUED" })
            }
            _ if name.starts_with("EVAL") || name.starts_with("FCALL") => {
                let lines = command.split(' ').skip(2).filter(|word| word.contains('\t'));
                Ok(lines.map(|line| line.replace('\t', " ")).collect())
            }
            _ => Ok(vec![command.clone()]),
        };
        let commands: Vec<String> = match work {
            Ok(commands) => commands,
            Err(code) if reply.is_none() || has(code) => continue,
            Err(_) => return Err(wrong()),
        };
        let is_alone: bool = commands.first() == Some(command);
        let outcome: Outcome = match reply {
            None if exchange.is_broken => Outcome::Lost,
            None => Outcome::Failed,
            _ if has("UNKNOWN") => Outcome::Unknown,
            _ if has("CLUSTERDOWN") || has("TRYAGAIN") || has("OOM") => Outcome::Failed,
            Some(reply) if is_alone => Outcome::Done(vec![reply.clone()]),
            Some(Reply::Array(replies)) if replies.len() == commands.len() => {
                Outcome::Done(replies.clone())
            }
            // A key that could not be watched counts as changed, because a pipelining client goes on regardless.
            Some(Reply::NullArray) if follows_failed_watch => Outcome::Failed,
            Some(Reply::NullArray) if !own_watches.is_empty() => Outcome::Refused,
            Some(_) => return Err(wrong()),
        };
        has_failed_watch |= name == "WATCH" && outcome == Outcome::Failed;
        watches.extend((name == "WATCH" && outcome != Outcome::Failed).then_some(units.len()));
        let end: Option<u64> = exchange.replies.get(at).map(|(end, _)| *end).or(exchange.left_at);
        let end: u64 = end.expect("a client stays for its replies, or leaves");
        units.push(Unit { commands, is_alone, outcome, begin: *begin, end, watches: own_watches });
    }
    Ok(units)
}
