//! Signals all processes of a job.
//!
//! Programs such as `timeout` move to a process group of their own. On Linux, `/proc` reveals those groups as long as
//! the parent process lives. A process that starts a new session is a daemon, and is left alone, unless it is
//! the command itself. With [`track_descendants`], a variable in their environment identifies all processes of the job.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::Instant;
use std::{fs, thread};

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, getpgrp, getsid};

use super::{GRACE, POLL_INTERVAL};

/// The name of the variable that the job's processes inherit, if all of them are to be stopped. A process runs only one
/// such job.
pub(super) static MARKER: OnceLock<String> = OnceLock::new();

/// Makes every process that inherits this environment variable part of the job, whatever its parent and session.
pub(crate) fn track_descendants(marker: String) {
    _ = MARKER.set(marker);
}

/// A job's process group, and the groups that its processes have created.
#[derive(Default)]
pub(super) struct ProcessGroups {
    ids: BTreeSet<Pid>,
    /// The command's process, which may yet create a group or session with this id.
    command: Option<Pid>,
    /// Many programs skip their cleanup at a second SIGTERM.
    has_sent_term: bool,
}

impl ProcessGroups {
    pub(super) fn new(group: Pid, command: Pid) -> Self {
        Self { ids: [group, command].into(), command: Some(command), has_sent_term: false }
    }

    /// Forgets groups without processes, because their ids can be reused.
    pub(super) fn forget_empty(&mut self) {
        self.ids.retain(|group| {
            killpg(*group, None) != Err(Errno::ESRCH)
                || (Some(*group) == self.command && kill(*group, None) != Err(Errno::ESRCH))
        });
    }

    /// Adds newly created groups, and returns whether any process is still running.
    pub(super) fn refresh(&mut self) -> bool {
        self.forget_empty();
        if self.ids.is_empty() && MARKER.get().is_none() {
            return false;
        }
        let Some(processes) = session_processes(self.command) else { return !self.ids.is_empty() };
        let marked = processes.iter().filter(|process| has_marker(process.id));
        self.ids.extend(marked.map(|process| process.group).filter(|group| *group != getpgrp()));
        loop {
            let members = processes.iter().filter(|process| self.ids.contains(&process.group));
            let members: BTreeSet<Pid> = members.map(|process| process.id).collect();
            let known: usize = self.ids.len();
            let children = processes.iter().filter(|process| members.contains(&process.parent));
            self.ids.extend(children.map(|child| child.group).filter(|group| *group != getpgrp()));
            if self.ids.len() == known {
                return !members.is_empty();
            }
        }
    }

    pub(super) fn signal(&mut self, signal: Signal) {
        self.refresh();
        self.has_sent_term |= signal == Signal::SIGTERM;
        for group in &self.ids {
            // A stopped process handles the signal only once it is continued.
            _ = (killpg(*group, signal), killpg(*group, Signal::SIGCONT));
        }
    }

    /// Sends SIGTERM, then SIGKILL after the grace period or at `deadline`, and returns when no process is left.
    pub(super) fn terminate(mut self, deadline: Option<Instant>, mut reap: impl FnMut()) {
        let kill_at: Instant = deadline.into_iter().fold(Instant::now() + GRACE, Instant::min);
        if !self.has_sent_term && Instant::now() < kill_at {
            self.signal(Signal::SIGTERM);
        }
        while Instant::now() < kill_at && self.refresh() {
            thread::sleep(POLL_INTERVAL);
            reap();
        }
        // Even if no process was found: reading `/proc` can miss one that is forking.
        self.signal(Signal::SIGKILL);
        while self.refresh() {
            thread::sleep(POLL_INTERVAL);
            reap();
            self.signal(Signal::SIGKILL);
        }
    }
}

struct Process {
    id: Pid,
    parent: Pid,
    group: Pid,
}

fn has_marker(id: Pid) -> bool {
    let Some(marker) = MARKER.get() else { return false };
    let environment: Vec<u8> = fs::read(format!("/proc/{id}/environ")).unwrap_or_default();
    environment
        .split(|byte| *byte == 0)
        .any(|entry| entry.strip_suffix(b"=1") == Some(marker.as_bytes()))
}

/// The processes of this session and one other, or all if descendants are tracked; none without `/proc`.
/// Zombies do not count, since many containers never reap them.
fn session_processes(other: Option<Pid>) -> Option<Vec<Process>> {
    fs::metadata("/proc/self/stat").ok()?;
    let own_session: Pid = getsid(None).ok()?;
    let pid = |text: &str| text.parse().ok().map(Pid::from_raw);
    let read = |entry: fs::DirEntry| {
        let id: Pid = pid(entry.file_name().to_str()?).filter(|id| {
            MARKER.get().is_some()
                || getsid(Some(*id))
                    .is_ok_and(|session| session == own_session || Some(session) == other)
        })?;
        let stat: Vec<u8> = fs::read(entry.path().join("stat")).ok()?;
        // The name comes first, in parentheses, and can contain any byte.
        let mut fields =
            str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?.split_whitespace();
        fields.next().filter(|state| *state != "Z")?;
        let (parent, group): (Pid, Pid) = (pid(fields.next()?)?, pid(fields.next()?)?);
        // A group outside the PID namespace shows as 0, which `killpg` would take for the caller's.
        (group.as_raw() > 1).then_some(Process { id, parent, group })
    };
    Some(fs::read_dir("/proc").ok()?.flatten().filter_map(read).collect())
}
