//! The way from each command to the module that carries it out.

use std::io::Write;

use kv_types::plan::Change;

use crate::args::{BackupArgs, BackupCommand, ClusterCommand, Command, RestoreArgs};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::session::Session;
use crate::transfer::backup;
use crate::{
    access, batch, bench, eventual, insight, keys, keyspaces, manual, many, members, profile, scan,
    status, transfer, txn, upgrade,
};

/// Runs a command, prints its answer or error, and returns the exit code.
pub(crate) fn execute(session: &Session, command: Command) -> ExitCode {
    let verb = match &command {
        Command::Put(_) => "put",
        Command::Get(_) => "get",
        Command::Scan(_) => "scan",
        Command::Delete(args) if args.keys.len() > 1 => "batch",
        Command::Delete(_) => "delete",
        Command::Cas(_) => "cas",
        Command::Value(_)
        | Command::Siblings(_)
        | Command::Keys(_)
        | Command::Count(_)
        | Command::Space(_)
        | Command::Export(_)
        | Command::Import(_)
        | Command::Migrate(_)
        | Command::Bench(_)
        | Command::Verify(_)
        | Command::Top { .. }
        | Command::WhySlow { .. }
        | Command::Doctor
        | Command::Backup(_)
        | Command::Restore(_)
        | Command::Undelete(_)
        | Command::Completions { .. }
        | Command::ManPages { .. } => "the command",
        Command::Keyspace(_) => "keyspace",
        Command::Index(_) => "index",
        Command::Feed(_)
        | Command::Watch(_)
        | Command::Lease(_)
        | Command::Lock(_)
        | Command::Locks
        | Command::Elect(_) => "the command",
        Command::User(_)
        | Command::Role(_)
        | Command::Login { .. }
        | Command::Logout
        | Command::Whoami => "user",
        Command::Sql(_) => "sql",
        Command::Txn(_) => "txn",
        Command::Batch(_) => "batch",
        Command::Outcome { .. } => "outcome",
        Command::Cluster { .. } => "cluster",
    };
    match command {
        // It may test another server, and expects outages in any case.
        Command::Verify(_) => session.answer_unwatched(verb, |out| run(session, command, out)),
        _ => session.answer(verb, |out| run(session, command, out)),
    }
}

fn run(session: &Session, command: Command, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    match command {
        // They would fail halfway, at their first change that is not a transaction.
        Command::Restore(_) | Command::Migrate(_) if session.client.store().is_guarded() => {
            Err(Failure::Usage(
                "restore and migrate also change keyspaces, which a fencing token cannot guard; \
             omit --guard"
                    .to_owned(),
            ))
        }
        Command::Undelete(args) => many::undelete(session, args, out),
        Command::Put(args) => keys::put(session, args, out),
        Command::Get(args) => keys::get(session, args, out),
        Command::Scan(args) => scan::print(session, &args, out),
        Command::Keys(args) => many::keys(session, args, out),
        Command::Count(selection) => many::count(session, &selection.into(), out),
        Command::Space(args) => many::space(session, args, out),
        Command::Delete(args) => many::delete(session, args, out),
        Command::Export(args) => transfer::export(session, &args, out),
        Command::Import(args) => {
            // An import cannot tell how much a failed step has stored, so an empty transaction checks the token first.
            if session.client.store().is_guarded() {
                session.client.transact(|_| Ok(()))?;
            }
            transfer::import(session, &args, out)
        }
        Command::Migrate(args) if crate::etcd::is_url(&args.source) => {
            crate::etcd::migrate(session, &args, out)
        }
        Command::Migrate(args) if args.lease_owner.is_some() || args.pre_copy => Err(
            Failure::Usage("--lease-owner and --pre-copy apply only to an etcd:// source".into()),
        ),
        Command::Migrate(args) => crate::redis::migrate(session, &args, out),
        Command::Bench(args) => bench::run(session, &args, out),
        Command::Verify(args) => crate::verify::run(session, &args, out),
        Command::Restore(RestoreArgs { path: Some(path), .. })
        | Command::Backup(BackupArgs {
            command: Some(BackupCommand::Verify { path, .. }), ..
        }) if session.is_prompt && path.as_os_str() == "-" => Err(Failure::Usage(
            "standard input is already used for commands; specify a file".to_owned(),
        )),
        Command::Backup(args) => match args.command {
            Some(BackupCommand::Verify { path, allow_incomplete }) => {
                backup::verify(session, &path, &allow_incomplete, out)
            }
            None => backup::take(session, &args, out),
        },
        Command::Restore(args) if args.abandon => backup::abandon(session, out),
        Command::Restore(args) if args.once => backup::restore_once(session, &args, out),
        Command::Restore(args) => backup::restore(session, &args, out),
        Command::Top { count } => insight::top(session, count, out),
        Command::WhySlow { limit } => insight::why_slow(session, limit, out),
        Command::User(command) => access::user(session, command, out),
        Command::Role(command) => access::role(session, command, out),
        Command::Whoami => access::whoami(session, out),
        Command::Login { .. } if session.is_prompt => Err(Failure::Usage(
            "cannot change the login within a session; run 'kv login' as a separate command"
                .to_owned(),
        )),
        Command::Login { .. } => profile::log_in(session, out),
        Command::Logout => profile::log_out(session, out),
        Command::Doctor => insight::doctor(session, out),
        Command::Completions { shell } => manual::completions(shell, out),
        Command::ManPages { directory } => manual::pages(&directory),
        Command::Siblings(command) => eventual::siblings(session, command, out),
        Command::Cas(args) => keys::cas(session, args, out),
        Command::Value(command) => {
            keys::typed(session, command.job().map_err(Failure::Usage)?, out)
        }
        Command::Index(command) => crate::indexes::run(session, command, out),
        Command::Feed(command) => crate::feeds::feed(session, command, out),
        Command::Watch(args) => crate::feeds::watch(session, &args, out),
        Command::Lease(command) => crate::leases::lease(session, command, out),
        Command::Lock(args) => crate::locks::hold(session, &args, Default::default(), out),
        Command::Locks => crate::locks::list(session, out),
        Command::Elect(args) => crate::locks::elect(session, args, out),
        Command::Sql(args) => crate::sql::run(session, args, out),
        Command::Keyspace(command) => keyspaces::run(&session.client, session.style, &command, out),
        Command::Txn(args) if session.is_prompt && args.file.as_os_str() == "-" => {
            Err(Failure::Usage(
                "standard input is already used for commands; use 'begin' to start a transaction"
                    .to_owned(),
            ))
        }
        Command::Txn(args) => txn::run_file(session, &args, out),
        Command::Batch(args) if session.is_prompt && args.file.as_os_str() == "-" => {
            Err(Failure::Usage(
                "standard input is already used for commands; specify a file".to_owned(),
            ))
        }
        Command::Batch(args) => batch::run(session, &args, out),
        Command::Outcome { id } => txn::print_outcome(session, &id, out),
        Command::Cluster { command } => cluster(session, command, out),
    }
}

fn cluster(
    session: &Session,
    command: ClusterCommand,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    match command {
        ClusterCommand::Status => status::print(session, out),
        ClusterCommand::Plan { change } => members::plan(session, change.into(), out),
        ClusterCommand::AddNode { address, no_wait } => {
            members::add(session, &address, no_wait, out)
        }
        ClusterCommand::RemoveNode { id, how } => {
            members::leave(session, Change::Remove { id }, how, out)
        }
        ClusterCommand::ShrinkTo { addresses, .. } => members::shrink(session, &addresses, out),
        ClusterCommand::ReplaceNode { old, new, how } => {
            members::leave(session, Change::Replace { old, new }, how, out)
        }
        ClusterCommand::Upgrade { check } => upgrade::run(session, check, out),
        ClusterCommand::Time { step: false, .. } => crate::time::show(session, out),
        ClusterCommand::Time { step: true, yes } => crate::time::step(session, yes, out),
        ClusterCommand::SetReplicas { count, no_wait } => {
            members::set_replicas(session, count, no_wait, out)
        }
        ClusterCommand::Compact { node } => crate::retention::compact(session, node, out),
        ClusterCommand::AcceptLoss { yes } => crate::losses::accept(session, yes, out),
        ClusterCommand::SetZone { id, zone, no_wait } => {
            crate::zones::set(session, id, &zone, no_wait, out)
        }
        ClusterCommand::PreferZone { zone, .. } => crate::zones::prefer(session, zone, out),
        ClusterCommand::TransferLeader { shard, node } => {
            members::transfer(session, shard, node, out)
        }
    }
}
