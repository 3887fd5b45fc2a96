//! The commands `lock`, `locks` and `elect`.

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use kv_client::leases::{Lease, Lock, LockSummary, Place};
use kv_client::values::ErrorKind;
use kv_client::{Bytes, Timestamp};
use kv_task::{Store as _, race};
use nix::sys::signal::Signal;
use serde_json::{Value as Json, json};

use crate::args::{ElectArgs, LockArgs};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::job::{self, GRACE, Job, POLL_INTERVAL, Signals, Watchdog};
use crate::session::Session;
use crate::values::shown_ms;
use crate::{notation, output};

/// The pause after a transient error.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Campaigns in an election, or prints its leaders.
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
            Some(place @ Place { value, token, lease, .. }) => (
                format!("{}\ttoken {token}\tlease {lease}", notation::shown(value)),
                describe(place),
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
                Err(error) if error.is_retryable() => std::thread::sleep(RETRY_PAUSE),
                next => break next?,
            }
        };
    }
}

/// Lists the locks of the keyspace.
pub(crate) fn list(session: &Session, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    let locks: Vec<LockSummary> = session.client.wait(session.client.store().locks())?;
    for LockSummary { holder, waiting, .. } in &locks {
        let Place { name, token, lease, .. } = holder;
        let text: String = format!(
            "{}\ttoken {token}\tlease {lease}\t{} waiting",
            notation::shown(&name.bytes),
            waiting.len()
        );
        let waiting: Vec<Json> = waiting.iter().map(describe).collect();
        let name: Json = output::bytes(&name.bytes);
        let answer: Json = json!({ "name": name, "holder": describe(holder), "waiting": waiting });
        session.style.print(&text, &answer, out)?;
    }
    if locks.is_empty() {
        session.remark("no locks");
    }
    Ok(ExitCode::Done)
}

fn describe(Place { value, token, lease, .. }: &Place) -> Json {
    json!({ "value": output::bytes(value), "token": token.to_string(), "lease": lease.to_string() })
}

/// Waits for a lock, and holds it while the command runs. Exits the process with the command's exit code.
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
    if args.name == "list" && args.command.is_empty() {
        session.remark("kv: acquiring the lock named 'list'; to list locks, run 'kv locks'");
    }
    if std::env::var("KV_GUARD")
        .is_ok_and(|guard| guard.rsplit_once(':').is_some_and(|(name, _)| args.name == name))
        && args.wait.is_none()
    {
        session.remark(
            "kv: an enclosing command holds a lock of this name, and locks are not reentrant",
        );
    }
    let client = &session.client;
    let lease: Lease = client.wait(client.store().lease(Duration::from_millis(args.ttl)))?;
    let mut holder = Holder { session, args, lease, signals: Signals::catch()? };
    let code: Result<i32, Failure> = client.wait(async {
        match holder.acquire_through_outages(value).await {
            Ok(lock) if args.command.is_empty() => holder.hold_until_signal(&lock?, out).await,
            Ok(lock) => holder.run(&lock?).await,
            Err(signal) => Ok(128 + signal as i32),
        }
    });
    let id = holder.lease.id();
    if client
        .wait(holder.lease.revoke())
        .is_err_and(|error| error.kind() != Some(ErrorKind::NoLease))
        && code.is_ok()
    {
        session.remark(&format!(
            "kv: could not release the lock; it is free after its TTL, or after 'kv lease revoke {id}'"
        ));
    }
    std::process::exit(code?)
}

fn not_acquired(why: &str, code: ExitCode) -> Failure {
    Failure::Dropped { what: format!("could not acquire the lock: {why}"), code }
}

fn lock_lost(lock: &Lock) -> Failure {
    Failure::Usage("the lock was lost".into()).after(
        format!("running part of the command with token {}", lock.token()),
        "Another client may now hold the lock, with a higher fencing token.",
    )
}

struct Holder<'a> {
    session: &'a Session,
    args: &'a LockArgs,
    lease: Lease,
    signals: Signals,
}

/// When to signal the job so that it is gone before the lease can expire.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Deadlines {
    terminate: Instant,
    kill: Instant,
}

impl Holder<'_> {
    async fn sleep(&self, time: Duration) {
        self.session.client.store().sleep(time).await;
    }

    async fn next_signal(&self) -> Signal {
        loop {
            match self.signals.take() {
                Some(signal) => return signal,
                None => self.sleep(POLL_INTERVAL).await,
            }
        }
    }

    fn deadlines(&self) -> Deadlines {
        let ttl = Duration::from_millis(self.args.ttl);
        // The margin covers scheduling delays and clock drift.
        let kill: Instant = self.lease.valid_until() - ttl / 20;
        Deadlines { terminate: kill - GRACE.min(ttl / 10), kill }
    }

    /// Waits for the lock or a signal. A standby must still be there after an outage, so without `--wait` it queues
    /// again with a new lease.
    async fn acquire_through_outages(
        &mut self,
        value: Bytes,
    ) -> Result<Result<Lock, Failure>, Signal> {
        loop {
            let lock: Result<Lock, Failure> =
                self.unless_interrupted(self.acquire(value.clone())).await?;
            if lock.is_ok()
                || self.args.wait.is_some()
                || Instant::now() < self.deadlines().terminate
            {
                return Ok(lock);
            }
            self.session.remark("kv: lost contact with the cluster; still waiting for the lock");
            match self.unless_interrupted(self.replace_lease()).await? {
                Ok(lease) => self.lease = lease,
                Err(failure) => return Ok(Err(failure)),
            }
        }
    }

    async fn replace_lease(&self) -> Result<Lease, Failure> {
        loop {
            match self.session.client.store().lease(Duration::from_millis(self.args.ttl)).await {
                Err(error) if error.is_retryable() || error.is_outcome_unknown() => {
                    self.sleep(RETRY_PAUSE).await
                }
                lease => return Ok(lease?),
            }
        }
    }

    async fn unless_interrupted<T>(&self, work: impl Future<Output = T>) -> Result<T, Signal> {
        race(async { Err(self.next_signal().await) }, async { Ok(work.await) }).await
    }

    async fn acquire(&self, value: Bytes) -> Result<Lock, Failure> {
        let wait: Duration = self.args.wait.map_or(Duration::MAX, Duration::from_millis);
        let campaign = async {
            let why: String =
                match self.lease.try_campaign(self.args.name.clone().into_vec(), value, wait).await
                {
                    Ok(Some(lock)) => return Ok(lock),
                    Ok(None) if wait.is_zero() => "another client holds it".into(),
                    Ok(None) => format!(
                        "another client still held it after {}",
                        shown_ms(wait.as_millis() as u64)
                    ),
                    Err(error) if error.kind() == Some(ErrorKind::NoLease) => error.to_string(),
                    Err(error) => return Err(error.into()),
                };
            Err(not_acquired(&why, ExitCode::Aborted))
        };
        let outage = async {
            self.sleep(wait.saturating_add(self.session.time_limit)).await;
            Err(not_acquired("the cluster did not respond in time", ExitCode::Unreachable))
        };
        let lock: Lock = race(campaign, outage).await?;
        // A job that started while a renewal is overdue would be stopped at once.
        while Instant::now() >= self.deadlines().terminate {
            if Instant::now() >= self.lease.valid_until() {
                return Err(not_acquired(
                    "its lease could not be renewed in time",
                    ExitCode::Aborted,
                ));
            }
            self.sleep(POLL_INTERVAL).await;
        }
        Ok(lock)
    }

    async fn hold_until_signal(&self, lock: &Lock, out: &mut dyn Write) -> Result<i32, Failure> {
        let token: String = lock.token().to_string();
        self.session.style.print(&token, &json!({ "token": token }), out)?;
        out.flush()?;
        while_held(lock, self.next_signal()).await.map(|_| 0).ok_or_else(|| lock_lost(lock))
    }

    /// Runs the command, and returns only when all of its processes are gone.
    async fn run(&self, lock: &Lock) -> Result<i32, Failure> {
        let deadlines: Deadlines = self.deadlines();
        let (mut job, mut watchdog) = self.start(lock, deadlines).map_err(|error| {
            Failure::Usage(format!("{} cannot be started: {error}", self.args.command[0].display()))
        })?;
        let outcome = while_held(lock, self.supervise(&mut job, &mut watchdog, deadlines)).await;
        // This blocks, but the lease is renewed on the client's own thread.
        job.terminate(self.deadlines().kill);
        watchdog.disarm();
        match outcome.unwrap_or(Ok(None)) {
            Ok(Some(status)) => {
                Ok(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)))
            }
            Ok(None) => Err(lock_lost(lock)),
            Err(error) => Err(Failure::Usage(format!("cannot supervise the command: {error}"))
                .after(
                    "running part of the command",
                    "Check its results before you run it again.",
                )),
        }
    }

    fn start(&self, lock: &Lock, deadlines: Deadlines) -> io::Result<(Job, Watchdog)> {
        let mut guard: OsString = self.args.name.clone();
        guard.push(format!(":{}", lock.token()));
        if self.args.kill_descendants {
            job::track_descendants(format!("KV_JOB_{}_{}", std::process::id(), lock.token()));
        }
        let mut launcher: Command = job::launcher(self.session, &self.args.command)?;
        launcher.env("KV_LOCK_TOKEN", lock.token().to_string()).env("KV_GUARD", guard);
        launcher.env("KV_LOCK_KEYSPACE", self.session.keyspace_name());
        let mut watchdog = Watchdog::start()?;
        Ok((Job::start(&mut launcher, &mut watchdog, Some(deadlines.kill))?, watchdog))
    }

    /// Forwards signals and renewals until the command exits. Returns none if the lease is about to expire.
    async fn supervise(
        &self,
        job: &mut Job,
        watchdog: &mut Watchdog,
        mut armed: Deadlines,
    ) -> io::Result<Option<ExitStatus>> {
        let mut exited_at: Option<Instant> = None;
        loop {
            let status: Option<ExitStatus> = job.try_wait()?;
            // An exit this late may be the watchdog's doing.
            if Instant::now() >= armed.terminate {
                return Ok(None);
            } else if let Some(status) = status {
                // Processes such as the `tee` of a log file end by themselves, shortly after the command.
                if status.signal().is_some() || !job.has_leftovers() {
                    return Ok(Some(status));
                } else if exited_at.get_or_insert_with(Instant::now).elapsed() >= GRACE {
                    self.session.remark("kv: stopping the processes that the command left running");
                    return Ok(Some(status));
                }
            }
            if self.deadlines() != armed {
                armed = self.deadlines();
                watchdog.arm(job, Some(armed.kill))?;
            }
            match self.signals.take() {
                Some(signal) => job.forward(signal),
                None => self.sleep(POLL_INTERVAL).await,
            }
        }
    }
}

/// The result of `work`, or none if the lock is lost first.
async fn while_held<T>(lock: &Lock, work: impl Future<Output = T>) -> Option<T> {
    let lost = async {
        lock.lost().await;
        None
    };
    race(async { Some(work.await) }, lost).await
}
