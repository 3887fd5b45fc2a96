//! `COMMAND`, which describes the command table to clients.

use bytes::Bytes;
use kv_types::meeting::matches;

use super::table::{FAMILIES, SUBCOMMANDS, all, check, find};
use super::{Command, Flag, Keys};
use crate::args::Args;
use crate::context::Cx;
use crate::error::{Result, command_error, ensure, syntax};
use crate::resp::Reply;

fn info(command: &Command, name: &str) -> Reply {
    let words = [
        (Flag::Write, "write"),
        (Flag::Read, "readonly"),
        (Flag::Blocking, "blocking"),
        (Flag::NoScript, "noscript"),
    ];
    let mut flags: Vec<Reply> =
        words.into_iter().filter(|it| command.has(it.0)).map(|it| Reply::status(it.1)).collect();
    let (first, last, step) = match command.keys {
        Keys::None => (0, 0, 0),
        Keys::At(first, last, step) => (first, last as i64, step),
        Keys::Counted(_) | Keys::Stored | Keys::Sorted | Keys::Streams => {
            flags.push(Reply::status("movablekeys"));
            if matches!(command.keys, Keys::Stored | Keys::Sorted) { (1, 1, 1) } else { (0, 0, 0) }
        }
    };
    let facts = [Reply::text(name), command.arity.into(), Reply::Set(flags)];
    let keys: [Reply; 3] = [first.into(), last.into(), step.into()];
    // Categories, tips, specifications of keys, and subcommands.
    Reply::array(facts.into_iter().chain(keys).chain([const { Reply::Set(Vec::new()) }; 4]))
}

/// The name of a command, followed by those of its subcommands, such as `config|get`.
fn names(command: &Command) -> Vec<String> {
    let own = SUBCOMMANDS.iter().filter(|(name, _)| *name == command.name);
    let subcommands = own.flat_map(|(_, words)| words.split(' ').chain(["help"]));
    let full = subcommands.map(|word| format!("{}|{}", command.name, word.to_ascii_lowercase()));
    [command.name.to_owned()].into_iter().chain(full).collect()
}

/// Describes a command or subcommand. A subcommand has the arity and flags of its command.
fn info_by_name(name: &[u8]) -> Option<Reply> {
    let command: &Command = find(name.split(|byte| *byte == b'|').next()?)?;
    let known: String =
        names(command).into_iter().find(|known| name.eq_ignore_ascii_case(known.as_bytes()))?;
    Some(info(command, &known))
}

fn is_in_category(command: &Command, family: &str, category: &str) -> bool {
    match category {
        "read" => command.has(Flag::Read),
        "write" => command.has(Flag::Write),
        "blocking" => command.has(Flag::Blocking),
        "string" | "bitmap" => {
            family == "string" && command.name.contains("bit") == (category == "bitmap")
        }
        "list" | "set" | "sortedset" if command.name.starts_with("sort") => true,
        _ => family == category,
    }
}

fn list(mut args: Args) -> Result {
    let (mut pattern, mut category): (Vec<u8>, Option<String>) = (b"*".into(), None);
    if args.eat("filterby") {
        match (args.option().as_deref(), args.left()) {
            (Some("pattern"), 1) => pattern = args.next()?.to_ascii_lowercase(),
            (Some("aclcat"), 1) => category = args.option(),
            (Some("module"), 1) => return Ok(Reply::Array(Vec::new())),
            _ => return Err(syntax()),
        }
    }
    args.end()?;
    let mut listed: Vec<String> = Vec::new();
    for (_, family, commands) in FAMILIES {
        let is_wanted = |command: &&Command| {
            category.as_ref().is_none_or(|name| is_in_category(command, family, name))
        };
        listed.extend(commands.iter().filter(is_wanted).flat_map(names));
    }
    Ok(Reply::array(
        listed.iter().filter(|name| matches(&pattern, name.as_bytes())).map(Reply::text),
    ))
}

/// How a request uses its first key or one of the others, in the flags of Redis' key specifications.
fn key_flags(command: &Command, args: &Args, is_first: bool) -> &'static str {
    let has = |from: usize, options: &[&str]| {
        let is_option = |word: &Bytes| {
            options.iter().any(|option| word.eq_ignore_ascii_case(option.as_bytes()))
        };
        args.words.iter().skip(from).any(is_option)
    };
    let is_action = |action: &str| args.words[1].eq_ignore_ascii_case(action.as_bytes());
    let by_place =
        |first: &'static str, others: &'static str| if is_first { first } else { others };
    match command.name {
        "set" if has(3, &["get"]) => "RW access update",
        "set" if has(3, &["ifeq", "ifne"]) => "RW update",
        "bitfield" if !has(2, &["set", "incrby"]) => "RO access",
        "delex" if args.words.len() > 2 => "RW delete",
        "xgroup" if is_action("destroy") || is_action("delconsumer") => "RW delete",
        "xgroup" if !is_action("setid") => "RW insert",
        "set" | "mset" | "setex" | "psetex" | "restore" => "OW update",
        "setnx" | "msetnx" => "OW insert",
        "del" | "unlink" | "delex" | "delifeq" => "RM delete",
        "exists" | "hexists" | "hlen" | "hstrlen" | "llen" | "memory" | "object" | "scard"
        | "sismember" | "strlen" | "touch" | "type" | "watch" | "xlen" | "zcard" => "RO",
        "copy" | "sort" | "georadius" | "georadiusbymember" => by_place("RO access", "OW update"),
        "rename" => by_place("RW access delete", "OW update"),
        "renamenx" => by_place("RW access delete", "OW insert"),
        "lmove" | "blmove" | "rpoplpush" | "brpoplpush" | "smove" => {
            by_place("RW access delete", "RW insert")
        }
        "pfcount" => "RW access",
        "pfmerge" => by_place("RW access insert", "RO access"),
        "append" | "hsetnx" | "linsert" | "lpush" | "lpushx" | "rpush" | "rpushx" | "pfadd"
        | "sadd" => "RW insert",
        "hdel" | "lrem" | "ltrim" | "srem" | "xautoclaim" | "xdel" | "xtrim" => "RW delete",
        "bitfield" | "decr" | "decrby" | "getex" | "getset" | "hgetex" | "move" | "setbit" => {
            "RW access update"
        }
        name if command.has(Flag::Read) || name == "xreadgroup" => "RO access",
        name if command.has(Flag::Script) || name.contains("incr") => "RW access update",
        name if name.ends_with("store") || name == "bitop" => by_place("OW update", "RO access"),
        name if name.contains("pop") || name.ends_with("getdel") => "RW access delete",
        name if name.starts_with("zrem") => "RW delete",
        _ => "RW update",
    }
}

fn keys(request: &Args, has_flags: bool) -> Result {
    let command: &Command =
        check(request).map_err(|_| command_error("Invalid command specified"))?;
    let keys: Vec<Bytes> = command.keys(request);
    ensure(!keys.is_empty() || command.has(Flag::Script), "The command has no key arguments")?;
    if !has_flags {
        return Ok(Reply::array(keys));
    }
    Ok(Reply::array(keys.into_iter().enumerate().map(|(at, key)| {
        let flags = key_flags(command, request, at == 0).split(' ').map(Reply::status);
        Reply::Array(vec![key.into(), Reply::Set(flags.collect())])
    })))
}

pub(super) async fn command(_: &mut Cx, mut args: Args) -> Result {
    Ok(match (args.option().as_deref(), args.left()) {
        (None, _) | (Some("info"), 0) => {
            Reply::array(all().map(|command| info(command, command.name)))
        }
        (Some("info"), _) => Reply::array(args.rest().iter().map(|name| info_by_name(name))),
        (Some("count"), 0) => all().count().into(),
        (Some("list"), _) => list(args)?,
        (Some("docs"), _) => Reply::Map(Vec::new()),
        (Some("getkeys"), 1..) => keys(&Args::new(args.rest()), false)?,
        (Some("getkeysandflags"), 1..) => keys(&Args::new(args.rest()), true)?,
        _ => return Err(args.wrong_subcommand()),
    })
}
