//! Runs a user's command, for `kv lock` and `kv watch`, so that none of its processes outlives `kv`.
//!
//! The command gets its own process [`group`], and borrows the [`terminal`] as a shell's job does. `kv` cannot react to
//! SIGKILL or SIGSTOP, so a [`watchdog`] process ends the group in those cases.
//!
//! The command starts through a *launcher*: a copy of `kv` that stops itself, and executes the command once it is
//! continued. That way the command cannot run before the watchdog knows its group, or before it has the terminal.

mod group;
mod signals;
mod terminal;
mod watchdog;

use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _, parent_id};
use std::path::PathBuf;
use std::process::{ChildStdin, Command, ExitStatus};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill, killpg, raise};
use nix::unistd::{Pid, getpgrp};
use rustix::process::{WaitOptions, waitpid};

use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::session::Session;
pub(crate) use group::track_descendants;
use group::{MARKER, ProcessGroups};
pub(crate) use signals::Signals;
use terminal::Terminal;
pub(crate) use watchdog::Watchdog;

/// The longest time between SIGTERM and SIGKILL.
pub(crate) const GRACE: Duration = Duration::from_secs(2);
/// The interval at which processes and signals are polled.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(5);

const LAUNCHER: &str = "--job-launcher";
const WATCHDOG: &str = "--job-watchdog";

/// Runs the launcher or the watchdog, if this process was started as one.
pub(crate) fn run_subprocess() -> Option<ExitCode> {
    match &Vec::from_iter(std::env::args_os().skip(1))[..] {
        [role, marker @ ..] if role == WATCHDOG => {
            marker.iter().for_each(|name| track_descendants(name.to_string_lossy().into_owned()));
            watchdog::run();
            Some(ExitCode::Done)
        }
        [role, format, program, arguments @ ..] if role == LAUNCHER => {
            let parent: u32 = parent_id();
            // The kernel also continues a stopped process whose parent has died.
            if raise(Signal::SIGSTOP).is_ok() && parent_id() == parent {
                let error: io::Error = Command::new(program).args(arguments).exec();
                let format: Format = if format == "json" { Format::Json } else { Format::Text };
                Failure::Usage(format!("{} cannot be started: {error}", program.display()))
                    .report("", format, None);
            }
            Some(ExitCode::Usage)
        }
        _ => None,
    }
}

/// Another copy of this program, in a new process group.
fn subprocess(role: &str) -> io::Result<Command> {
    // The link keeps working after an upgrade has replaced the file, and `pkill kv` does not match its name.
    let link = PathBuf::from("/proc/self/exe");
    let mut command = Command::new(if link.exists() { link } else { std::env::current_exe()? });
    command.arg(role).process_group(0);
    Ok(command)
}

/// The launcher of a user's command.
pub(crate) fn launcher(session: &Session, command: &[OsString]) -> io::Result<Command> {
    if session.client.store().is_guarded() {
        return Err(io::Error::other(
            "--guard cannot fence another program; pass it to each command that writes",
        ));
    }
    let mut launcher: Command = subprocess(LAUNCHER)?;
    launcher.arg(if session.style.format == Format::Json { "json" } else { "text" });
    launcher.args(command);
    launcher.envs(MARKER.get().map(|name| (name, "1")));
    Ok(launcher)
}

/// A user's command.
pub(crate) struct Job {
    /// The command's own process.
    leader: Pid,
    group: Pid,
    /// An idle process that creates the group. If the command did, it could not call `setsid`, and the program of
    /// that name would fork and exit at once.
    placeholder: Option<Watchdog>,
    groups: ProcessGroups,
    terminal: Terminal,
    /// Set once the leader has exited and was reaped.
    status: Option<ExitStatus>,
    /// The command's standard input, if that is a pipe.
    pub(crate) stdin: Option<ChildStdin>,
}

impl Job {
    /// Starts a [`launcher`]. The watchdog kills the job at `deadline`, unless that is extended.
    pub(crate) fn start(
        launcher: &mut Command,
        watchdog: &mut Watchdog,
        deadline: Option<Instant>,
    ) -> io::Result<Self> {
        let placeholder = Watchdog::start()?;
        let group: Pid = placeholder.id();
        let mut child = launcher.process_group(group.as_raw()).spawn()?;
        let leader = Pid::from_raw(child.id().cast_signed());
        let mut job = Self {
            leader,
            group,
            placeholder: Some(placeholder),
            groups: ProcessGroups::new(group, leader),
            terminal: Terminal::open(group),
            status: None,
            stdin: child.stdin.take(),
        };
        if let Err(error) =
            watchdog.arm(&job, deadline).and_then(|()| job.next_stop(WaitOptions::empty()))
        {
            _ = (child.kill(), child.wait());
            return Err(error);
        }
        if job.stdin.is_none() && terminal::is_interactive() {
            job.terminal.lend();
        }
        _ = kill(leader, Signal::SIGCONT);
        Ok(job)
    }

    /// Collects a state change of the leader. Returns the signal if it has stopped, and records an exit.
    fn next_stop(&mut self, options: WaitOptions) -> io::Result<Option<Signal>> {
        if self.status.is_some() {
            return Ok(None);
        }
        let leader = rustix::process::Pid::from_raw(self.leader.as_raw());
        let change =
            rustix::io::retry_on_intr(|| waitpid(leader, options | WaitOptions::UNTRACED))?;
        let Some((_, status)) = change else { return Ok(None) };
        self.status = (!status.stopped()).then(|| ExitStatus::from_raw(status.as_raw()));
        Ok(status.stopping_signal().and_then(|number| Signal::try_from(number).ok()))
    }

    fn advance(&mut self, options: WaitOptions) -> io::Result<Option<ExitStatus>> {
        self.groups.forget_empty();
        if let Some(signal) = self.next_stop(options)? {
            self.terminal.on_job_stopped(signal);
        }
        Ok(self.status)
    }

    /// The exit status of the command, if it has exited. Processes that it started may still run.
    pub(crate) fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        self.advance(WaitOptions::NOHANG)
    }

    /// After the command has exited, returns whether processes that it started are still running.
    pub(crate) fn has_leftovers(&mut self) -> bool {
        self.end_placeholder();
        self.groups.refresh()
    }

    fn end_placeholder(&mut self) {
        if let Some(placeholder) = self.placeholder.take() {
            // It may have been stopped with its group.
            _ = kill(placeholder.id(), Signal::SIGKILL);
        }
    }

    /// Waits for the command to exit.
    pub(crate) fn wait(&mut self) -> io::Result<ExitStatus> {
        loop {
            if let Some(status) = self.advance(WaitOptions::empty())? {
                return Ok(status);
            }
        }
    }

    /// Passes on a signal that `kv` has received.
    pub(crate) fn forward(&mut self, signal: Signal) {
        match signal {
            // Their meaning is up to the application, and they would kill its unsuspecting children.
            Signal::SIGHUP | Signal::SIGUSR1 | Signal::SIGUSR2 => {
                // The leader may die of it, which hides the groups of its children.
                self.groups.refresh();
                if self.status.is_none() {
                    _ = kill(self.leader, signal);
                }
            }
            _ => self.groups.signal(signal),
        }
        self.terminal.expects_interrupt &= signal != Signal::SIGINT;
    }

    /// Ends all remaining processes, with SIGKILL at `deadline` at the latest, and waits until they are gone.
    pub(crate) fn terminate(&mut self, deadline: Instant) {
        self.end_placeholder();
        let groups: ProcessGroups = std::mem::take(&mut self.groups);
        groups.terminate(Some(deadline), || _ = self.next_stop(WaitOptions::NOHANG));
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.end_placeholder();
        // Ctrl-C reached only the job, but must also interrupt a script that runs `kv`.
        let signal: Option<i32> = self.status.and_then(|status| status.signal());
        if self.terminal.reclaim()
            && self.terminal.expects_interrupt
            && signal == Some(Signal::SIGINT as i32)
        {
            _ = killpg(getpgrp(), Signal::SIGINT);
        }
    }
}
