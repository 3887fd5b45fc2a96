//! The signals that `kv` catches in order to pass them on to its job.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use nix::sys::signal::Signal::{self, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};

/// The caught signals, each with a flag that is set while it is pending.
pub(crate) struct Signals(Vec<(Signal, Arc<AtomicBool>)>);

impl Signals {
    /// Installs the handlers. An ignored signal gets none, so it stays ignored in the job too, as `nohup` requires.
    pub(crate) fn catch() -> io::Result<Self> {
        let register = |signal: Signal| {
            let flag = Arc::<AtomicBool>::default();
            signal_hook::flag::register(signal as i32, Arc::clone(&flag)).map(|_| (signal, flag))
        };
        // While this one is ignored, the kernel discards the job's exit status.
        register(Signal::SIGCHLD)?;
        let signals = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2].into_iter();
        signals
            .filter(|signal| !is_ignored(*signal))
            .map(register)
            .collect::<io::Result<_>>()
            .map(Self)
    }

    /// Takes a pending signal.
    pub(crate) fn take(&self) -> Option<Signal> {
        self.0
            .iter()
            .find(|(_, flag)| flag.swap(false, Ordering::Relaxed))
            .map(|(signal, _)| *signal)
    }
}

/// `sigaction` would tell, but calling it needs unsafe code.
fn is_ignored(signal: Signal) -> bool {
    let number = signal as i32;
    let status: String = fs::read_to_string("/proc/self/status").unwrap_or_default();
    match status.lines().find_map(|line| line.strip_prefix("SigIgn:")) {
        Some(mask) => {
            u128::from_str_radix(mask.trim(), 16).is_ok_and(|mask| mask & (1 << (number - 1)) != 0)
        }
        // POSIX forbids a shell script to trap a signal that was ignored when it started.
        None => Command::new("/bin/sh")
            .args(["-c", &format!("trap 'exit 1' {number}; kill -{number} $$; exit 0")])
            .status()
            .is_ok_and(|status| status.success()),
    }
}
