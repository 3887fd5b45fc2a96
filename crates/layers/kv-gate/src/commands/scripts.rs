//! `EVAL` and `SCRIPT`. Each script is one transaction, which [`scripting`](crate::scripting) runs.

use bytes::Bytes;
use kv_types::op::Key;
use kv_types::planted;
use kv_types::values::{self, HashOp, KeyOp, Only, Op};

use super::databases::keyspace;
use super::{Command, Flag, check};
use crate::api::ClientId;
use crate::args::{Args, shown};
use crate::changes::SYSTEM;
use crate::context::Cx;
use crate::error::{Error, Result, ensure};
use crate::lua::{Entry, Program, digest_of};
use crate::mutants::Mutant;
use crate::resp::Reply;
use crate::results::Contents as _;
use crate::scripting::run;
use crate::state::State;

/// Returns whether a request runs a script or function that is known to be too slow for the gate's thread.
pub(crate) fn is_slow(state: &State, command: &Command, args: &Args) -> bool {
    if !command.has(Flag::Script) || state.scripts.slow.is_empty() {
        return false;
    }
    state.scripts.slow.contains(&match command.name {
        "eval" | "eval_ro" => digest_of(&args.words[1]),
        "evalsha" | "evalsha_ro" => shown(&args.words[1]).to_ascii_lowercase(),
        _ => shown(&args.words[1]),
    })
}

/// Returns whether a client's requests, or those that it has queued for `EXEC`, include such a script.
pub(crate) fn has_slow(state: &State, id: ClientId, requests: &[(&Command, Args)]) -> bool {
    let queued = state.clients.get(&id).and_then(|client| client.session.multi.queued.as_ref());
    let queued = queued.into_iter().flatten().filter_map(|args| Some((check(args).ok()?, args)));
    let mut all = requests.iter().map(|(command, args)| (*command, args)).chain(queued);
    !state.scripts.slow.is_empty() && all.any(|(command, args)| is_slow(state, command, args))
}

/// Runs a script or function on the keys and arguments that are left.
pub(super) async fn run_on(
    cx: &mut Cx,
    program: &Program,
    function: Option<Bytes>,
    mut args: Args,
    may_write: bool,
) -> Result {
    let count = args.int()?;
    ensure(count <= args.left() as i64, "Number of keys can't be greater than number of args")?;
    ensure(count >= 0, "Number of keys can't be negative")?;
    let keys = args.take(count as usize)?;
    cx.take_script_permit().await?;
    // A script that only reads needs no lock at all.
    if may_write {
        cx.begin(cx.keys(&keys)).await?
    } else {
        cx.consistent().await?
    }
    let entry = Entry::Call { function, keys, args: args.rest() };
    planted!(
        Mutant::SlowScriptNotUndone,
        match Box::pin(run(cx, program, entry.clone(), may_write)).await {
            Err(Error::Rerun) => {}
            result => return result,
        }
    );
    run(cx, program, entry, may_write).await
}

/// The key of a hash in the keyspace of scripts.
pub(super) async fn system_key(cx: &Cx, name: &'static str, may_be_old: bool) -> Result<Key> {
    Ok(Key { keyspace: keyspace(cx, SYSTEM, may_be_old).await?, bytes: name.into() })
}

/// Runs an operation on such a hash outside of any transaction, which would lock it against all other scripts.
/// The exception is a `MULTI` that has changed the hash, and must see its own change.
async fn run_on_system(cx: &mut Cx, key: &Key, op: Op) -> Result<values::Output> {
    if cx.claimed.contains(key) { cx.run(key, op).await } else { cx.detached().run(key, op).await }
}

/// A field of such a hash.
pub(super) async fn stored(cx: &mut Cx, name: &'static str, field: Bytes) -> Result<Option<Bytes>> {
    let key = system_key(cx, name, true).await?;
    Ok(run_on_system(cx, &key, Op::Hash(HashOp::Get(vec![field]))).await?.values().pop().flatten())
}

/// The script with a digest: from the memory of this gate, or else from the store.
async fn find(cx: &mut Cx, digest: &[u8]) -> Result<Option<Program>> {
    let digest = shown(digest).to_ascii_lowercase();
    match cx.shared.with(|state| state.scripts.known(&digest)) {
        Some(program) => Ok(Some(program)),
        None => Ok(stored(cx, "scripts", digest.into()).await?.map(Program::new)),
    }
}

pub(super) async fn eval(cx: &mut Cx, mut args: Args, is_digest: bool, may_write: bool) -> Result {
    let word = args.next()?;
    let program = if is_digest { find(cx, &word).await? } else { Some(Program::new(word)) };
    let program = program
        .ok_or_else(|| Error::Command("NOSCRIPT No matching script. Please use EVAL.".into()))?;
    let may_write = may_write
        && !program.header("flags")?.is_some_and(|it| it.split(',').any(|it| it == "no-writes"));
    cx.shared.with(|state| state.scripts.remember(&program));
    run_on(cx, &program, None, args, may_write).await
}

pub(super) async fn script(cx: &mut Cx, mut args: Args) -> Result {
    match (args.option().unwrap_or_default().as_str(), args.left()) {
        ("load", 1) => {
            let program = Program::new(args.next()?);
            program.header("flags")?;
            if let error @ Reply::Error(_) = run(cx, &program, Entry::Compile, false).await? {
                return Ok(error);
            }
            // The script goes into the store, so that `EVALSHA` finds it on every node.
            let key: Key = system_key(cx, "scripts", false).await?;
            let field = (program.digest.clone().into(), program.source.clone());
            run_on_system(cx, &key, Op::Hash(HashOp::Set(vec![field], Only::Absent))).await?;
            cx.shared.with(|state| state.scripts.remember(&program));
            Ok(Reply::text(program.digest))
        }
        ("exists", 1..) => {
            let mut answers: Vec<bool> = Vec::new();
            for digest in args.rest() {
                answers.push(find(cx, &digest).await?.is_some());
            }
            Ok(Reply::array(answers))
        }
        ("flush", 0 | 1) => {
            cx.run(&system_key(cx, "scripts", false).await?, Op::Key(KeyOp::Delete)).await?;
            cx.shared.with(|state| state.scripts.forget_all());
            Ok(Reply::OK)
        }
        ("kill", 0) => Err(Error::Command("NOTBUSY No scripts in execution right now.".into())),
        _ => Err(args.wrong_subcommand()),
    }
}
