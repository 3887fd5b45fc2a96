//! `MULTI`, `EXEC` and `WATCH`.
//!
//! `EXEC` runs the queued commands as one transaction, or on one snapshot if they only read. `WATCH` notes
//! the versions of keys and the lengths of expiring hashes, which the transaction compares under its locks.

use std::collections::BTreeSet;
use std::mem;

use bytes::Bytes;
use kv_router::CallError;
use kv_types::op::Key;
use kv_types::planted;
use kv_types::txn::AbortReason;
use kv_types::values::{HashOp, Op, Output};

use super::{Command, Flag, check};
use crate::args::Args;
use crate::context::{Attempt, Cx};
use crate::error::{Error, Result, command_error, ensure};
use crate::mutants::Mutant;
use crate::mutants::Mutant as GateMutant;
use crate::resp::Reply;
use crate::results::Description;
use crate::state::{Multi, Owner, Watched};
use crate::topics::By;

const LENGTH: Op = Op::Hash(HashOp::Len);

pub(super) async fn multi(cx: &mut Cx, _: Args) -> Result {
    cx.with_client(|client| {
        ensure(!client.session.multi.is_open(), "MULTI calls can not be nested")?;
        client.session.multi.queued = Some(Vec::new());
        Ok(Reply::OK)
    })?
}

/// Ends the preparation of a connection, which the command `name` needs.
fn take(cx: &Cx, name: &str) -> Result<Multi> {
    let multi =
        cx.with_client(|it| it.session.multi.is_open().then(|| mem::take(&mut it.session.multi)))?;
    multi.ok_or_else(|| command_error(format_args!("{name} without MULTI")))
}

pub(super) async fn discard(cx: &mut Cx, _: Args) -> Result {
    take(cx, "DISCARD").map(|_| Reply::OK)
}

pub(super) async fn watch(cx: &mut Cx, mut args: Args) -> Result {
    let is_open: bool = cx.with_client(|client| client.session.multi.is_open())?;
    ensure(!is_open, "WATCH inside MULTI is not allowed")?;
    let keys = cx.keys(&args.rest());
    let found: Result<Vec<Watched>> = observe(cx, &keys).await;
    // As in Redis, a denied `WATCH` has no effect.
    if let Err(Error::Call(error)) = &found
        && !matches!(&**error, CallError::Refused(refusal) if refusal.is_denial())
    {
        cx.with_client(|client| {
            let Multi { missed, bytes, .. } = &mut client.session.multi;
            *bytes += keys.iter().map(|key| key.bytes.len() + size_of::<Key>()).sum::<usize>();
            missed.extend(keys.iter().cloned());
        })?;
    }
    for (key, state) in keys.into_iter().zip(found?) {
        cx.with_client(|client| {
            let Multi { watched, missed, bytes, .. } = &mut client.session.multi;
            missed.remove(&key);
            *bytes += key.bytes.len() + size_of::<(Key, Watched)>();
            // A second `WATCH` of a key must not hide a change since the first one.
            watched.entry(key).or_insert(state);
        })?;
    }
    Ok(Reply::OK)
}

async fn observe(cx: &mut Cx, keys: &[Key]) -> Result<Vec<Watched>> {
    let reads = keys.iter().map(|key| (key.clone(), Description::OP)).collect();
    let mut states: Vec<Watched> = Vec::with_capacity(keys.len());
    for output in cx.read_each(reads).await? {
        states.push(Watched { description: Description::of(output?), field_count: None });
    }
    // The versions were read first, so `EXEC` notices any write between the two reads.
    let is_expiring = |(_, state): &(&Key, &mut Watched)| state.description.has_expiring_fields;
    let hashes: Vec<(&Key, &mut Watched)> =
        keys.iter().zip(&mut states).filter(is_expiring).collect();
    let reads = hashes.iter().map(|(key, _)| (Key::clone(key), LENGTH)).collect();
    for ((_, state), output) in hashes.into_iter().zip(cx.read_each(reads).await?) {
        // A key that has another type by now counts as changed: no hash that exists is empty.
        state.field_count = Some(if let Ok(Output::Int(count)) = output { count } else { 0 });
    }
    Ok(states)
}

/// Returns whether a key has been written since its `WATCH`, or it or one of its fields has expired.
async fn has_changed(cx: &mut Cx, key: &Key, watched: &Watched) -> Result<bool> {
    let then: Description = watched.description;
    let now = Description::of(cx.run(key, Description::OP).await?);
    // The store forgets the version of a removal in time, which is no change of the key.
    let is_forgotten = !now.exists && now.version == 0;
    if now.exists != then.exists || (now.version != then.version && !is_forgotten) {
        return Ok(true);
    }
    planted!(GateMutant::WatchIgnoresLength, return Ok(false));
    let Some(field_count) = watched.field_count else { return Ok(false) };
    // This read also aborts the transaction if another field expires before the commit.
    Ok(cx.int(key, LENGTH).await? != field_count)
}

pub(super) async fn unwatch(cx: &mut Cx, _: Args) -> Result {
    // Behind `MULTI` this command is queued, so there are no requests here to lose.
    cx.with_client(|client| client.session.multi = Multi::default()).map(|()| Reply::OK)
}

pub(super) async fn exec(cx: &mut Cx, _: Args) -> Result {
    // A further attempt finds the preparation in the context.
    let multi = match cx.multi.take() {
        Some(multi) => multi,
        None => take(cx, "EXEC")?.into(),
    };
    if multi.is_spoiled {
        let text = "EXECABORT Transaction discarded because of previous errors.";
        return Err(Error::Command(text.into()));
    }
    let is_unshared = |args: &Args| check(args).is_ok_and(|command| command.has(Flag::Unshared));
    let result: Result = if !multi.missed.is_empty() {
        Ok(Reply::NullArray)
    } else if multi.queued.iter().flatten().any(is_unshared) {
        Box::pin(run_unshared(cx, &multi)).await
    } else {
        run(cx, &multi).await
    };
    cx.multi = Some(multi);
    result
}

/// Runs and commits a transaction that may change the connection's subscriptions or protocol version, and restores
/// them if it fails. Subscriptions begin while the keys are locked, so no message about a later change is missed.
async fn run_unshared(cx: &mut Cx, multi: &Multi) -> Result {
    if !cx.is_alone() {
        // This aborts the shared transaction, whose members then run one by one.
        return Err(CallError::Aborted(AbortReason::GivenUp).into());
    }
    let was_resp3: bool = cx.is_resp3;
    let topics: [BTreeSet<Bytes>; 2] = cx.with_client(|client| {
        client.held.get_or_insert_default();
        client.session.topics.clone()
    })?;
    let mut result: Result = run(cx, multi).await;
    if let Some(txn) = cx.transaction().filter(|_| result.is_ok()) {
        result = cx.end_transaction(txn, result).await;
        cx.shared.with(|state| state.scripts.idle.release(Owner::Txn(txn), result.is_ok()));
        cx.enter(None);
    }
    if result.is_err() {
        cx.is_resp3 = was_resp3;
        cx.shared.with(|state| {
            state.leave_topics(cx.client);
            let Some(client) = state.clients.get_mut(&cx.client) else { return };
            (client.session.is_resp3, client.session.topics) = (was_resp3, topics.clone());
            // A RESP2 client had no subscriptions before, and would mistake a message for a reply.
            client.held.take_if(|_| !was_resp3);
            for (by, names) in [By::Name, By::Pattern].into_iter().zip(topics) {
                // Other clients may have used up the limit. Disconnecting is better than silently missing messages.
                if !names.is_empty()
                    && state.join_topics(&cx.shared, cx.client, by, &Vec::from_iter(names)).is_err()
                {
                    return state.reset_client(cx.client);
                }
            }
        });
    }
    result
}

async fn run(cx: &mut Cx, Multi { queued, watched, bytes, .. }: &Multi) -> Result {
    let found = queued.iter().flatten().map(|args| Ok((check(args)?, args)));
    let queued: Vec<(&Command, &Args)> = found.collect::<Result<_>>()?;
    // The requests have left the session, where they were counted until now.
    cx.charge_memory(*bytes)?;
    // The permit comes before the first lock, so that no lock is held while a permit is waited for.
    if queued.iter().any(|(command, _)| {
        command.has(Flag::Script) || matches!(command.name, "script" | "function")
    }) {
        cx.take_script_permit().await?;
    }
    if queued.iter().all(|(command, _)| command.has(Flag::Read)) {
        cx.consistent().await?;
    } else {
        // Watched keys are locked too, so they cannot change between the comparison and the commit.
        let named = queued.iter().flat_map(|(command, args)| cx.keys(&command.keys(args)));
        cx.begin(named.chain(watched.keys().cloned()).collect()).await?;
    }
    for (key, then) in watched.iter().filter(|_| !planted!(Mutant::WatchIgnored)) {
        if has_changed(cx, key, then).await? {
            return Ok(Reply::NullArray);
        }
    }
    // A blocking command must not wait here: it would hold the locks that a push needs.
    cx.attempt = Attempt::Last;
    let mut replies: Vec<Reply> = Vec::with_capacity(queued.len());
    for (command, args) in queued {
        cx.deletions.reply_index = replies.len();
        // As in Redis, the error of one command is its reply, and the others still take effect.
        replies.push(cx.start(command, args.clone()).await.or_else(Error::within_transaction)?);
    }
    Ok(Reply::Array(replies))
}
