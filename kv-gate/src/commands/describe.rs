//! The table of commands, for programs and for people.

use std::fmt::Write as _;

use super::{Command, Flag, Keys, all, check, find, table};
use crate::args::Args;
use crate::context::Cx;
use crate::error::{Result, command_error, ensure};
use crate::resp::Reply;

/// The commands of Redis 7.0 that do not exist here, with the reasons.
const MISSING: [(&str, &str); 5] = [
    ("GEO*, PFADD, PFCOUNT, PFMERGE, LCS, SSUBSCRIBE, SUNSUBSCRIBE, SPUBLISH, SWAPDB", "not built"),
    ("ACL", "there are no users"),
    (
        "DUMP, RESTORE, MIGRATE, SAVE, BGSAVE, BGREWRITEAOF, LASTSAVE",
        "use `kv export` and `kv backup`",
    ),
    ("REPLICAOF, FAILOVER, SYNC, READONLY, READWRITE, ASKING, SHUTDOWN", "use `kv cluster`"),
    ("MONITOR, LATENCY, MODULE, LOLWUT", "use `kv top` and `kv why-slow`; there are no modules"),
];

/// The tables of all commands for the guide, in Markdown.
pub fn manual() -> String {
    let quoted = |name: &str| format!("`{}`", name.to_ascii_uppercase());
    let mut same = String::from("| family | as in Redis 7.0 |\n|---|---|\n");
    let mut rest = String::from("\n| command | difference |\n|---|---|\n");
    for (family, commands) in table::FAMILIES {
        let names: Vec<String> = commands
            .iter()
            .filter(|it| it.difference.is_empty())
            .map(|it| quoted(it.name))
            .collect();
        let _ = writeln!(same, "| {family} | {} |", names.join(", "));
        for command in commands.iter().filter(|it| !it.difference.is_empty()) {
            let _ = writeln!(rest, "| {} | {} |", quoted(command.name), command.difference);
        }
    }
    rest += "\n| missing | reason |\n|---|---|\n";
    for (names, reason) in MISSING {
        let _ = writeln!(
            rest,
            "| {} | {reason} |",
            names.split(", ").map(quoted).collect::<Vec<_>>().join(", ")
        );
    }
    same + &rest
}

fn info(command: &Command) -> Reply {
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
    let facts = [
        command.name.into(),
        command.arity.into(),
        Reply::Set(flags),
        first.into(),
        last.into(),
        step.into(),
    ];
    // Categories, tips, specifications of keys, and subcommands.
    Reply::array(facts.into_iter().chain([const { Reply::Set(Vec::new()) }; 4]))
}

pub(super) async fn command(_: &mut Cx, mut args: Args) -> Result {
    Ok(match (args.option().as_deref(), args.left()) {
        (None, _) | (Some("info"), 0) => Reply::array(all().map(info)),
        (Some("info"), _) => Reply::array(args.rest().iter().map(|name| find(name).map(info))),
        (Some("count"), 0) => all().count().into(),
        (Some("list"), 0) => Reply::array(all().map(|command| command.name)),
        (Some("docs"), _) => Reply::Map(Vec::new()),
        (Some("getkeys"), 1..) => {
            let asked = Args::new(args.rest());
            let keys =
                check(&asked).map_err(|_| command_error("Invalid command specified"))?.keys(&asked);
            ensure(!keys.is_empty(), "The command has no key arguments")?;
            Reply::array(keys)
        }
        _ => return Err(args.wrong_subcommand()),
    })
}
