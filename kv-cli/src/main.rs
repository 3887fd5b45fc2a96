//! `kv`: the command line of the key-value store.
//!
//! With a command, `kv` runs that and exits; without one it reads commands from a prompt. Every answer goes to standard
//! output and every error to standard error, so that output can be piped. The exit code gives the result of the command
//! ([`exit::ExitCode`]): above all, whether anything was changed.

mod access;
mod args;
mod at;
mod batch;
mod bench;
mod commands;
mod etcd;
mod eventual;
mod exit;
mod failure;
mod feeds;
mod format;
mod indexes;
mod input;
mod insight;
mod job;
mod keys;
mod keyspaces;
mod leases;
mod locks;
mod losses;
mod manual;
mod many;
mod members;
mod moves;
mod nodes;
mod output;
mod paste;
mod preflight;
mod probe;
mod profile;
mod progress;
mod prompt;
mod redis;
mod repl;
mod retention;
mod scan;
mod script;
mod session;
mod shards;
mod sql;
mod status;
mod temporary;
mod terminal_mode;
mod time;
mod transfer;
mod txn;
mod upgrade;
mod usage;
mod values;
mod verify;
mod words;
mod zones;

use kv_text::notation;
use kv_transfer::moment;

use crate::args::Args;
use crate::format::Format;
use crate::session::Session;

fn main() -> std::process::ExitCode {
    if let Some(code) = job::run_subprocess() {
        return code.into();
    }
    let args = match Args::from_command_line() {
        Ok(args) => args,
        Err(error) => {
            return usage::report(error, Format::asked_for(std::env::args_os()), None).into();
        }
    };
    if members::skips_shrink(&args) {
        return exit::ExitCode::Done.into();
    }
    let session = losses::check_scope(&args).and_then(|()| Session::open(&args));
    if let (Ok(session), Some(name)) = (&session, args.unused_keyspace()) {
        output::warn(session, &format!("this command ignores --keyspace {name}"));
    }
    let code = match session {
        Err(failure) => {
            failure.report("", args.output, None);
            failure.exit_code()
        }
        Ok(mut session) => match args.keyspace().map(|name| session.enter(name)) {
            Some(code) if code.is_failure() => code,
            _ => session.with_guard(args.fencing.guard, |session| match args.command {
                Some(command) => commands::execute(session, command),
                None => repl::run(session, args.stop_on_error),
            }),
        },
    };
    code.into()
}
