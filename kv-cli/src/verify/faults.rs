//! Runs the user's fault command again and again.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use super::recorder::Recorder;
use crate::session::Session;

/// How long a command may outlast the test. It must get the chance to repair what it has broken.
const OVERTIME_MAX: Duration = Duration::from_secs(300);

pub(super) struct Faults<'a> {
    command: Option<&'a str>,
    interval: Duration,
    recorders: &'a [Recorder],
    running: Option<Child>,
    next_at: Instant,
    overtime: Duration,
    pub(super) round_count: u64,
    /// Why the faults were not what the user has asked for.
    pub(super) problem: Option<String>,
}

impl<'a> Faults<'a> {
    /// The first round starts within the first third of the test, so that even a short one has a fault.
    pub(super) fn new(
        command: Option<&'a str>,
        interval: Duration,
        length: Duration,
        recorders: &'a [Recorder],
    ) -> Self {
        let next_at: Instant = Instant::now() + interval.min(length / 3);
        let (running, round_count, problem) = Default::default();
        Self {
            command,
            interval,
            recorders,
            running,
            next_at,
            overtime: OVERTIME_MAX,
            round_count,
            problem,
        }
    }

    /// The first signal lets a running round finish its repair, and the second one does not.
    pub(super) fn interrupt(&mut self, session: &Session, is_repeated: bool) {
        if is_repeated {
            self.overtime = Duration::ZERO;
        } else if self.running.is_some() {
            session.remark("waiting for the fault command to end; interrupt again to kill it");
        }
    }

    /// Starts a round before `end`, or notices that one has ended. Returns true while one runs.
    pub(super) fn poll(&mut self, end: Instant) -> bool {
        if let Err(error) = self.step(end) {
            self.problem =
                Some(format!("the fault command failed in round {}: {error}", self.round_count));
        }
        self.running.is_some()
    }

    fn step(&mut self, end: Instant) -> io::Result<()> {
        let (Some(command), None) = (self.command, &self.problem) else { return Ok(()) };
        let now = Instant::now();
        let Some(mut child) = self.running.take() else {
            if (self.next_at..end).contains(&now) {
                self.round_count += 1;
                let mut shell = Command::new("sh");
                shell.args(["-c", command]).env("KV_VERIFY_ROUND", self.round_count.to_string());
                // Ctrl-C goes to the terminal's process group, and would end the command before its repair.
                shell.process_group(0);
                // Standard output is for the report.
                self.running = Some(shell.stdin(Stdio::null()).stdout(io::stderr()).spawn()?);
                self.recorders.iter().for_each(|recorder| recorder.mark_fault("start"));
            }
            return Ok(());
        };
        let status: Option<ExitStatus> = child.try_wait()?;
        if status.is_none() && now < end + self.overtime {
            self.running = Some(child);
            return Ok(());
        }
        self.recorders.iter().for_each(|recorder| recorder.mark_fault("stop"));
        self.next_at = now.checked_add(self.interval).unwrap_or(end);
        match status {
            Some(status) if status.success() => Ok(()),
            Some(status) => Err(io::Error::other(status.to_string())),
            None => {
                child.kill().and_then(|()| child.wait())?;
                Err(io::Error::other("it was killed; check what it has left broken"))
            }
        }
    }
}
