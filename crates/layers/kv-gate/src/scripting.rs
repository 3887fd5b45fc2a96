//! One run of a script: the thread of each slice, the script's commands, and its limits.
//!
//! A script needs a [permit](crate::state::ScriptPermit), of which a gate has a limited number. It takes the permit
//! before its first lock, so no lock waits for a permit.
//!
//! Switching threads costs more than a command, so a script starts on the gate's thread. Lua cannot pause a slice
//! that turns out too slow for that, and a second run may call other commands. So the whole attempt is rolled back
//! with [`Error::Rerun`], and the command runs again with its scripts on workers.
//!
//! A script's own error keeps its earlier writes, as in Redis. Every error that we cause rolls back.

use std::mem;
use std::time::Duration;

use kv_task::Store as _;
use kv_types::access::UserId;
use kv_types::time::Instant;

use crate::api::{Job, Output, Stopwatch};
use crate::args::{Args, shown};
use crate::commands::{Flag, table};
use crate::context::{Attempt, Cx};
use crate::error::{Error, LIMITS, NOTHING_CHANGED, Result, command_error, ensure};
use crate::lua::{Abort, Entry, Interpreter, Program, Script, Step};
use crate::resp::{Reply, size_of_words};
use crate::state::{Owner, Pooled, State};

/// The time that the Lua code of a script may take, and that all of it may take with its commands.
pub(crate) const COMPUTE_TIME_MAX: Duration = Duration::from_secs(5);
const TIME_MAX: Duration = Duration::from_secs(30);
/// An attempt that holds less than this is not failed because other clients have used up the memory.
const SMALL_BYTES: usize = 1024 * 1024;

/// What a command's context keeps about its scripts.
#[derive(Default)]
pub(crate) struct Scripting {
    /// True if the command must not be rerun: it has been already, or it may have published a message.
    pub(crate) is_last_run: bool,
    /// True while a script runs, which sees the replies of its commands before the commit.
    pub(crate) is_running: bool,
    /// The Unix time at which the running script began. As in Redis, `TIME` stands still within it.
    pub(crate) began_at: Duration,
    /// The part of the client's memory that the scripts of this attempt hold outside of Lua.
    held_bytes: usize,
}

/// The attempt that a context is part of.
pub(crate) fn owner(cx: &Cx) -> Owner {
    cx.transaction().map_or(Owner::Reader(cx.client), Owner::Txn)
}

fn may_rerun(cx: &Cx) -> bool {
    !cx.scripting.is_last_run && cx.lasting_effect.is_none()
}

fn rolled_back(reason: impl std::fmt::Display) -> Error {
    Error::Fatal(format!("ERR {reason}{NOTHING_CHANGED}"))
}

/// Runs a program to its end. Its commands may write only if `may_write`.
pub(crate) async fn run(cx: &mut Cx, program: &Program, entry: Entry, may_write: bool) -> Result {
    cx.take_script_permit().await?;
    let (user, idle, seed, stopwatch) = cx.shared.with(|state| {
        let user: UserId = state.login_of(cx.client).user;
        (
            user,
            state.scripts.idle.take(user, owner(cx)),
            state.rng.next_u64(),
            state.config.stopwatch,
        )
    });
    let mut pooled: Pooled = match idle {
        Some(pooled) => pooled,
        None => Pooled::new(Interpreter::new(stopwatch).map_err(rolled_back)?, user),
    };
    let name: String = if let Entry::Call { function: Some(function), .. } = &entry {
        pooled.reserve(owner(cx), &program.digest);
        shown(function)
    } else {
        program.digest.clone()
    };
    // Loading is a single slice, so it gains little from the gate's thread.
    let is_slow: bool = !matches!(entry, Entry::Call { .. })
        || !may_rerun(cx)
        || cx.shared.with(|state| state.scripts.slow.contains(&name));
    let script: Script = pooled.interpreter.start(program, entry, seed, is_slow);
    // A script cannot wait, and its `SELECT` and its version of the protocol end with it.
    let outer = (cx.database, cx.is_resp3, mem::replace(&mut cx.attempt, Attempt::Last));
    cx.scripting.is_running = true;
    cx.scripting.began_at = cx.shared.with(|state| state.unix_time);
    let result: Result = follow(cx, script, may_write).await;
    cx.scripting.is_running = false;
    (cx.database, cx.is_resp3, cx.attempt) = outer;
    cx.shared.with(|State { scripts, .. }| {
        match result {
            // An interpreter that was stopped or has failed is not used again: its job may still run.
            Err(Error::Fatal(_)) => return pooled.interpreter.stop(),
            Err(Error::Rerun) => scripts.slow.note_too_slow(&name),
            Err(_) => {}
            Ok(_) => scripts.slow.note_finished(&name, is_slow),
        }
        scripts.idle.put_back(pooled);
    });
    result
}

/// Runs the slices and commands of a script.
async fn follow(cx: &mut Cx, mut script: Script, may_write: bool) -> Result {
    let stopwatch: Stopwatch = cx.shared.with(|state| state.config.stopwatch);
    let stopped = || rolled_back(Abort::Time);
    let (mut compute_left, ends_at) = (COMPUTE_TIME_MAX, cx.shared.now() + TIME_MAX);
    loop {
        let began: Instant = cx.shared.now();
        let deadline: Instant =
            Some(ends_at.min(began + compute_left)).filter(|at| began < *at).ok_or_else(stopped)?;
        let (step, taken): (Step, Duration);
        if may_rerun(cx) && script.may_be_brief() {
            let watched: Duration = stopwatch();
            step = script.run_briefly().ok_or(Error::Rerun)?;
            taken = stopwatch().saturating_sub(watched);
            cx.pace(taken.as_micros().clamp(1, 1_000_000) as u32).await;
        } else {
            // A job cannot be taken back from the driver. So it has a copy of the permit, and counts against the
            // limit even if the script is given up.
            let permit = cx.permit.clone();
            let slice = move || {
                let (watched, step): (Duration, Step) = (stopwatch(), script.run(compute_left));
                (step, stopwatch().saturating_sub(watched), script, drop(permit))
            };
            (step, taken, script, ()) = compute(cx, deadline, slice).await.ok_or_else(stopped)?;
        }
        // Only the time in Lua is deducted: a slow store is no fault of the script.
        compute_left = compute_left.saturating_sub(taken);
        match step {
            Step::Call(called) => {
                cx.is_resp3 = called.is_resp3;
                let reply: Reply = match call(cx, Args::new(called.words.clone()), may_write).await
                {
                    // Redis has no such limit, so the script is not written to stop halfway here.
                    Err(Error::Value(error)) if LIMITS.contains(&error.kind) => {
                        return Err(rolled_back(error));
                    }
                    result => result.or_else(Error::within_transaction)?,
                };
                script.answer(called, reply);
            }
            // The reply may be an error of the script, which is a result here, and so is committed.
            Step::Done(reply) => return hold(cx, reply.size()).map(|()| reply),
            // A replay resets the library's variables, which may be why it differed. A rerun starts from reset ones.
            Step::Aborted(Abort::Diverged) if may_rerun(cx) => return Err(Error::Rerun),
            Step::Aborted(abort) => return Err(rolled_back(abort)),
        }
    }
}

/// Has the driver run `work`; none if that has not ended by the deadline.
async fn compute<T: Send + 'static>(
    cx: &Cx,
    deadline: Instant,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, receiver) = std::sync::mpsc::sync_channel::<T>(1);
    // The receiver has gone if the time is over.
    let work = Box::new(move || _ = sender.send(work()));
    cx.shared.with(|state| {
        state.outputs.push_back(Output::Compute(Job { task: state.runner.current(), work }))
    });
    cx.shared.until_at(Some(deadline), move |_| receiver.try_recv().ok()).await
}

/// Runs a command for a script, within the script's transaction or snapshot.
async fn call(cx: &mut Cx, args: Args, may_write: bool) -> Result {
    let command = table::check(&args).map_err(|_| match table::find(&args.words[0]) {
        Some(_) => command_error("Wrong number of args calling Redis command from script"),
        None => command_error("Unknown Redis command called from script"),
    })?;
    ensure(!command.has(Flag::NoScript), "This Redis command is not allowed from script")?;
    let is_allowed = may_write || !command.has(Flag::Write);
    ensure(is_allowed, "Write commands are not allowed from read-only scripts.")?;
    cx.shared.with(|state| state.show(cx.client, cx.database.number, &args, true));
    let publishes: bool = command.name.ends_with("publish");
    if publishes {
        // A script's other commands are counted by the nodes.
        cx.shared.with(|state| state.charge_requests(cx.client, [&args]));
        // A read-only script's message leaves at once, and a rerun would send it twice.
        cx.scripting.is_last_run |= cx.transaction().is_none();
    }
    let writes: bool = command.has(Flag::Write);
    if writes || publishes && cx.transaction().is_some() {
        hold(cx, size_of_words(&args.words[1..]))?;
    }
    let before: usize = cx.with_client(|client| client.fetched_bytes)?;
    let lock_bytes: usize = cx.lock_bytes;
    let result: Result = cx.start(command, args).await;
    // What a read has fetched moves into Lua and counts there. A write such as `COPY` may keep it until the commit.
    let after: usize = cx.with_client(|client| mem::replace(&mut client.fetched_bytes, before))?;
    hold(cx, cx.lock_bytes - lock_bytes + if writes { after.saturating_sub(before) } else { 0 })?;
    result
}

/// Counts memory that outlives the script: locks, buffered writes, deferred messages and the result. Permits do not
/// bound it, because one transaction can have many scripts and commit without a permit. So it counts as the client's.
fn hold(cx: &mut Cx, bytes: usize) -> Result<()> {
    // The margin lets the script fail with an error before any connection is closed for lack of memory.
    let fits = |state: &mut State| {
        state.account(cx.client);
        state.client_bytes + bytes <= state.config.bytes_max / 8 * 7
    };
    if cx.scripting.held_bytes + bytes > SMALL_BYTES && !cx.shared.with(fits) {
        return Err(rolled_back(
            "not enough memory for the script's keys, writes, messages and result: \
             process less data per call, or raise --memory",
        ));
    }
    cx.scripting.held_bytes += bytes;
    cx.charge_memory(bytes)
}

/// Stops counting the memory of an attempt that has ended, except for its reply.
pub(crate) fn release_memory(cx: &mut Cx, reply: Option<&Reply>) {
    let held: usize = mem::take(&mut cx.scripting.held_bytes);
    if held > 0 {
        let freed: usize = held.saturating_sub(reply.map_or(0, Reply::size));
        _ = cx.with_client(|client| {
            client.fetched_bytes = client.fetched_bytes.saturating_sub(freed)
        });
        cx.shared.with(|state| state.account(cx.client));
    }
}
