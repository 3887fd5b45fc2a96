//! Job control. Only the foreground process group can read the terminal, so `kv` lends that role to its job.

use std::fs::File;
use std::io::{self, IsTerminal as _};

use nix::sys::signal::{SigSet, SigmaskHow, Signal, killpg};
use nix::unistd::{Pid, getpgrp, tcgetpgrp, tcsetpgrp};

/// Returns whether a job should get the terminal at once. In a pipeline, a pager may need it, so the job gets it
/// only when it tries to use it.
pub(super) fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

/// The controlling terminal, if there is one, as shared with a job.
pub(super) struct Terminal {
    device: Option<File>,
    job: Pid,
    is_lent: bool,
    /// False once `kv` has sent SIGINT itself, which must not be mistaken for Ctrl-C.
    pub(super) expects_interrupt: bool,
}

impl Terminal {
    pub(super) fn open(job: Pid) -> Self {
        Self { device: File::open("/dev/tty").ok(), job, is_lent: false, expects_interrupt: true }
    }

    /// Moves the job to the foreground if `kv` is there, and returns whether it did.
    pub(super) fn lend(&mut self) -> bool {
        let Some(device) = &self.device else { return false };
        self.is_lent = tcgetpgrp(device) == Ok(getpgrp()) && tcsetpgrp(device, self.job).is_ok();
        self.is_lent
    }

    /// Moves `kv` back to the foreground, and returns whether the job had the terminal.
    pub(super) fn reclaim(&mut self) -> bool {
        let was_lent: bool = std::mem::take(&mut self.is_lent);
        // A background process is stopped for this unless it blocks SIGTTOU.
        if let Some(device) = self.device.as_ref().filter(|_| was_lent)
            && let Ok(mask) = SigSet::from(Signal::SIGTTOU).thread_swap_mask(SigmaskHow::SIG_BLOCK)
        {
            _ = (tcsetpgrp(device, getpgrp()), mask.thread_set_mask());
        }
        was_lent
    }

    /// Gives a stopped job the terminal that it needs, or else stops `kv` too, so that the shell's `fg` resumes both.
    pub(super) fn on_job_stopped(&mut self, signal: Signal) {
        let needs_terminal: bool = matches!(signal, Signal::SIGTTIN | Signal::SIGTTOU);
        if !needs_terminal && !self.reclaim() {
            // Not the terminal's doing, so whoever stopped the job will continue it.
            return;
        }
        if !needs_terminal || !self.lend() {
            _ = killpg(getpgrp(), if needs_terminal { signal } else { Signal::SIGTSTP });
            self.lend();
        }
        _ = killpg(self.job, Signal::SIGCONT);
    }
}
