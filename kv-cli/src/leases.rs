//! The commands `lease`, `lock` and `elect`, and writes with a lease or a guard.

use std::io::Write;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use kv_client::leases::{Lease, LeaseId, LeaseInfo, Leases, Lock, Place};
use kv_client::values::ErrorKind;
use kv_client::{Bytes, ClientError, Timestamp, Transaction};
use kv_task::{Store as _, race};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value as Json, json};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::args::{ElectArgs, Guard, LeaseCommand, LockArgs};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::session::Session;
use crate::values::shown_ms;
use crate::{notation, output};

/// The time between two looks at the command and at signals.
const LOOK: Duration = Duration::from_millis(5);
/// The time that a command has to end once its lock is lost.
const GRACE: Duration = Duration::from_secs(2);

/// Carries out a command about a lease.
pub(crate) fn lease(
    session: &Session,
    command: LeaseCommand,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let (client, style) = (&session.client, session.style);
    let leases: Leases = client.wait(client.store().leases())?;
    match command {
        LeaseCommand::Grant { ttl } => {
            let id: String =
                client.wait(client.store().grant_lease(Duration::from_millis(ttl)))?.to_string();
            style.print(&id, &json!({ "lease": id, "ttl_ms": ttl }), out)
        }
        LeaseCommand::Renew { id, keep } => {
            let since = client.store().now();
            let lifetime: Duration = client.wait(leases.renew(id))?;
            let ms = lifetime.as_millis() as u64;
            style.print(
                &format!("renewed for {}", shown_ms(ms)),
                &json!({ "lease": id.to_string(), "ttl_ms": ms }),
                out,
            )?;
            if keep {
                out.flush()?;
                client.wait(leases.keep(id, lifetime, since));
                session.remark(&format!("kv: lease {id} is lost"));
            }
            Ok(ExitCode::of(!keep))
        }
        LeaseCommand::Show { id } => {
            let LeaseInfo { lifetime, left, keys, .. } = client.wait(leases.inspect(id))?;
            let [ttl_ms, left_ms] = [lifetime, left].map(|time| time.as_millis() as u64);
            let mut text: String = format!("{} of {} left", shown_ms(left_ms), shown_ms(ttl_ms));
            keys.iter().for_each(|key| text += &format!("\n{}", notation::shown(&key.bytes)));
            let keys: Vec<Json> = keys.iter().map(|key| output::bytes(&key.bytes)).collect();
            let lease: String = id.to_string();
            let answer: Json =
                json!({ "lease": lease, "ttl_ms": ttl_ms, "left_ms": left_ms, "keys": keys });
            style.print(&text, &answer, out)
        }
        LeaseCommand::Revoke { id } => {
            let existed: bool = client.wait(leases.revoke(id))?;
            let text: &str = if existed { "revoked" } else { "ended before" };
            style.print(text, &json!({ "lease": id.to_string(), "existed": existed }), out)?;
            Ok(ExitCode::of(existed))
        }
    }
}

/// Sets or removes keys under a guard, or for a lease. Returns the version.
pub(crate) fn write(
    session: &Session,
    writes: &[(Bytes, Option<Bytes>)],
    guard: Option<&Guard>,
    lease: Option<LeaseId>,
) -> Result<Timestamp, ClientError> {
    let attempt = async |txn: &mut Transaction| {
        if let Some(Guard { name, token }) = guard {
            txn.guard(name.clone(), *token).await?;
        }
        for (key, value) in writes.iter().cloned() {
            if let Some(lease) = lease {
                txn.attach(lease, key.clone()).await?;
            }
            match value {
                Some(value) => txn.put(key, value).await?,
                None => txn.delete(key).await?,
            }
        }
        Ok(())
    };
    Ok(session
        .client
        .wait(session.client.store().transact_with_version(attempt))?
        .1
        .unwrap_or_default())
}

/// Stands in an election, or prints its leaders.
pub(crate) fn elect(
    session: &Session,
    args: ElectArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let ElectArgs { lock, value, follow } = args;
    if let Some(value) = value {
        return hold(session, &lock, value.into_vec().into(), out);
    } else if !lock.command.is_empty() {
        return Err(Failure::Usage("a candidate needs a value: add --as VALUE".into()));
    }
    let (client, name): (_, Bytes) = (&session.client, lock.name.into_vec().into());
    let mut leader: Option<Place> =
        client.wait(client.store().line(name.clone()))?.into_iter().next();
    loop {
        let (text, answer): (String, Json) = match &leader {
            None => ("no leader".into(), json!({ "value": null })),
            Some(Place { value, token, lease, .. }) => (
                format!("{}\ttoken {token}\tlease {lease}", notation::shown(value)),
                json!({ "value": output::bytes(value), "token": token.to_string(), "lease": lease.to_string() }),
            ),
        };
        session.style.print(&text, &answer, out)?;
        out.flush()?;
        if !follow {
            return Ok(ExitCode::of(leader.is_some()));
        }
        let known: Option<Timestamp> = leader.map(|place| place.token);
        leader = loop {
            match client.wait(client.store().next_holder(name.clone(), known)) {
                Err(error) if error.is_retryable() => std::thread::sleep(GRACE / 10),
                next => break next?,
            }
        };
    }
}

/// Waits for a lock, and holds it while the command runs. Ends the process, whose exit code is that of the command.
pub(crate) fn hold(
    session: &Session,
    args: &LockArgs,
    value: Bytes,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    if session.is_prompt {
        return Err(Failure::Usage(
            "a lock is held only while its process runs; run this as a separate kv command".into(),
        ));
    }
    let client = &session.client;
    let lease: Lease = client.wait(client.store().lease(Duration::from_millis(args.ttl)))?;
    let signal = Arc::<AtomicUsize>::default();
    for number in [SIGINT, SIGTERM, SIGHUP] {
        signal_hook::flag::register_usize(number, Arc::clone(&signal), number as usize)?;
    }
    let holder = Holder { session, args, signal };
    let code: Result<i32, Failure> = client.wait(async {
        let waited = race(
            async { lease.campaign(args.name.clone().into_vec(), value).await.map(Ok) },
            async { Ok(Err(holder.impatience().await)) },
        );
        match waited.await {
            Ok(Ok(lock)) => holder.work(&lock, out).await,
            Ok(Err(end)) => end,
            Err(error) if error.kind() == Some(ErrorKind::NoLease) => {
                Err(not_held(error.to_string()))
            }
            Err(error) => Err(error.into()),
        }
    });
    // Without an answer the lease ends by itself.
    _ = client.wait(lease.revoke());
    std::process::exit(code?)
}

fn not_held(why: String) -> Failure {
    Failure::Dropped { what: format!("could not acquire the lock: {why}"), code: ExitCode::Aborted }
}

struct Holder<'a> {
    session: &'a Session,
    args: &'a LockArgs,
    /// The number of a signal that has come, or zero.
    signal: Arc<AtomicUsize>,
}

impl Holder<'_> {
    /// Waits a moment, and returns the signal that has come.
    async fn look(&self) -> Option<i32> {
        self.session.client.store().sleep(LOOK).await;
        Some(self.signal.swap(0, Ordering::Relaxed) as i32).filter(|number| *number > 0)
    }

    /// Returns when the wait for the lock is given up.
    async fn impatience(&self) -> Result<i32, Failure> {
        let began: Instant = Instant::now();
        loop {
            if let Some(number) = self.look().await {
                return Ok(128 + number);
            } else if let Some(ms) =
                self.args.wait.filter(|ms| began.elapsed() >= Duration::from_millis(*ms))
            {
                return Err(not_held(format!(
                    "another client still held it after {}",
                    shown_ms(ms)
                )));
            }
        }
    }

    async fn work(&self, lock: &Lock, out: &mut dyn Write) -> Result<i32, Failure> {
        let token: String = lock.token().to_string();
        let mut child: Option<Child> = None;
        if let [program, words @ ..] = &self.args.command[..] {
            let mut guard = self.args.name.clone();
            guard.push(format!(":{token}"));
            let started = Command::new(program)
                .args(words)
                .env("KV_LOCK_TOKEN", &token)
                .env("KV_GUARD", guard)
                .spawn();
            let unstarted =
                |error| Failure::Usage(format!("{} cannot be started: {error}", program.display()));
            child = Some(started.map_err(unstarted)?);
        } else {
            self.session.style.print(&token, &json!({ "token": token }), out)?;
            out.flush()?;
        }
        let lost = async {
            lock.lost().await;
            Ok(None)
        };
        if let Some(code) = race(async { self.end_of(&mut child).await.map(Some) }, lost).await? {
            return Ok(code);
        }
        self.signal.store(SIGTERM as usize, Ordering::Relaxed);
        race(async { _ = self.end_of(&mut child).await }, self.session.client.store().sleep(GRACE))
            .await;
        child.iter_mut().for_each(|child| _ = (child.kill(), child.wait()));
        Err(Failure::Partly {
            cause: Failure::Usage("the lock was lost".into()).into(),
            done: format!("running part of the command with token {token}"),
            next: "Another client may now hold the lock, with a higher fencing token.",
        })
    }

    /// The exit code of the command, which is passed all signals. Without one, a signal is the end.
    async fn end_of(&self, child: &mut Option<Child>) -> Result<i32, Failure> {
        loop {
            let signal: Option<Signal> = self.look().await.and_then(Signal::from_named_raw);
            let Some(child) = child else { if signal.is_some() { return Ok(0) } else { continue } };
            if let Some(status) = child.try_wait()? {
                return Ok(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)));
            }
            signal.map(|signal| kill_process(Pid::from_child(child), signal));
        }
    }
}
