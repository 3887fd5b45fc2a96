//! A process that ends the job if `kv` dies, or is suspended until its lease is about to expire.
//!
//! It reads lines of the form `[GROUP PID [DEADLINE]]` from a pipe, each of which replaces the last. The kernel closes
//! the pipe however `kv` dies. Deadlines are milliseconds of the monotonic clock, so a delay cannot extend them.

use std::io::{self, Write as _};
use std::process::{Child, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::SigSet;
use nix::unistd::Pid;
use rustix::time::{ClockId, clock_gettime};

use super::group::{MARKER, ProcessGroups};
use super::{Job, WATCHDOG, subprocess};

/// The handle of a watchdog, which supervises one job at a time. Dropping it ends that job.
pub(crate) struct Watchdog(Child);

impl Watchdog {
    pub(crate) fn start() -> io::Result<Self> {
        subprocess(WATCHDOG)?
            .args(MARKER.get())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map(Self)
    }

    pub(super) fn id(&self) -> Pid {
        Pid::from_raw(self.0.id().cast_signed())
    }

    /// Has the job terminated if `kv` dies, and killed at `deadline` in any case.
    pub(crate) fn arm(&mut self, job: &Job, deadline: Option<Instant>) -> io::Result<()> {
        let millis = |at: Instant| {
            (monotonic_time() + at.saturating_duration_since(Instant::now())).as_millis()
        };
        self.send(&format!(
            "{} {} {}\n",
            job.group,
            job.leader,
            deadline.map(|at| millis(at).to_string()).unwrap_or_default()
        ))
    }

    /// Stops supervising the job.
    pub(crate) fn disarm(&mut self) {
        // A watchdog that has exited supervises nothing either.
        _ = self.send("\n");
    }

    fn send(&mut self, line: &str) -> io::Result<()> {
        self.0.stdin.as_mut().map_or(Ok(()), |pipe| pipe.write_all(line.as_bytes()))
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // This closes the pipe first.
        _ = self.0.wait();
    }
}

fn monotonic_time() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap_or_default()
}

/// The main function of the watchdog process.
pub(super) fn run() {
    // A service manager signals all processes of a service, and the watchdog must be the last to go.
    _ = SigSet::all().thread_block();
    let (sender, lines) = mpsc::channel::<String>();
    thread::spawn(move || {
        io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    let (mut job, mut deadline): (Option<(Pid, Pid)>, Option<Duration>) = (None, None);
    let time_until = |deadline: Duration| deadline.saturating_sub(monotonic_time());
    while let Ok(line) = lines.recv_timeout(deadline.map_or(Duration::MAX, time_until)) {
        let mut fields = line.split_whitespace();
        let mut id = || fields.next()?.parse().ok().filter(|id| *id > 1).map(Pid::from_raw);
        job = id().zip(id());
        deadline = fields.next().and_then(|ms| ms.parse().ok()).map(Duration::from_millis);
    }
    if let Some((group, command)) = job {
        let deadline: Option<Instant> = deadline.map(|at| Instant::now() + time_until(at));
        ProcessGroups::new(group, command).terminate(deadline, || {});
    }
}
