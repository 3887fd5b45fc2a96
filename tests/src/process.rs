//! Processes that end with the test.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::wait;

/// A process whose standard error goes to a file. Killed when dropped; if the test is failing, the
/// end of the file is shown.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
}

/// Lines of a process's log that are shown when the test fails.
const LINES_SHOWN: usize = 40;

impl Process {
    /// Starts `command`, whose standard error is added to `log`.
    ///
    /// # Panics
    /// If it cannot be started.
    pub fn start(mut command: Command, log: &Path) -> Self {
        let file = File::options().create(true).append(true).open(log).expect("the log opens");
        match command.stderr(file).stdin(Stdio::null()).spawn() {
            Ok(child) => Self { child, log: log.to_owned() },
            Err(error) => cannot_start(&command, &error),
        }
    }

    /// The same, with the standard output in the log as well.
    pub fn start_with_output(mut command: Command, log: &Path) -> Self {
        command.stdout(File::options().create(true).append(true).open(log).expect("the log opens"));
        Self::start(command, log)
    }

    /// The child, for its pipes.
    pub fn child(&mut self) -> &mut Child {
        &mut self.child
    }

    /// Kills it with SIGKILL: it gets no chance to do anything more. Waits for its end.
    ///
    /// # Panics
    /// If it cannot be killed.
    pub fn kill(&mut self) {
        self.child.kill().expect("the process can be killed");
        self.child.wait().expect("the process can be waited for");
    }

    /// Sends it a signal by name and waits for its end.
    ///
    /// # Panics
    /// If it does not end.
    pub fn signal(&mut self, name: &str) -> ExitStatus {
        self.send_signal(name);
        self.wait()
    }

    /// Sends it a signal by name, such as `TERM`.
    pub fn send_signal(&self, name: &str) {
        let signal = match name {
            "HUP" => Signal::HUP,
            "INT" => Signal::INT,
            "QUIT" => Signal::QUIT,
            "KILL" => Signal::KILL,
            "TERM" => Signal::TERM,
            "STOP" => Signal::STOP,
            "CONT" => Signal::CONT,
            "TSTP" => Signal::TSTP,
            "USR1" => Signal::USR1,
            "USR2" => Signal::USR2,
            other => panic!("unknown signal {other}"),
        };
        kill_process(Pid::from_child(&self.child), signal).expect("the signal is sent");
    }

    /// Stops it with SIGSTOP until it gets SIGCONT. Its connections stay open, but nothing answers on them.
    pub fn pause(&self) {
        self.send_signal("STOP");
        let is_stopped = |thread: std::fs::DirEntry| {
            let status = std::fs::read_to_string(thread.path().join("status"));
            status.is_ok_and(|status| status.contains("State:\tT"))
        };
        wait::until("all threads of a process to stop", || {
            let threads = std::fs::read_dir(format!("/proc/{}/task", self.child.id())).ok()?;
            threads.flatten().all(is_stopped).then_some(())
        });
    }

    /// Waits for its end.
    ///
    /// # Panics
    /// If it does not end.
    pub fn wait(&mut self) -> ExitStatus {
        wait::until("the end of a process", || {
            self.child.try_wait().expect("the process can be waited for")
        })
    }

    /// A memory figure of `/proc/PID/status` in KiB, such as `RssAnon`, or the peak `VmHWM`.
    pub fn memory_kib(&self, field: &str) -> u64 {
        let path = format!("/proc/{}/status", self.child.id());
        let status = std::fs::read_to_string(path).expect("the process is running");
        let value = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        let number = value.and_then(|value| value.split_whitespace().next()?.parse().ok());
        number.expect("the kernel reports this field")
    }

    /// What it has written to standard error.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }
}

#[track_caller]
pub(crate) fn cannot_start(command: &Command, error: &std::io::Error) -> ! {
    let program = command.get_program();
    panic!(
        "cannot start {program:?}: {error}; CONTRIBUTING.md says how to install the tools of the tests"
    )
}

/// Makes `wrapper`, such as `strace`, run `command` with its arguments, environment and working directory.
pub fn wrapped(mut wrapper: Command, command: &Command) -> Command {
    wrapper.arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => wrapper.env(name, value),
            None => wrapper.env_remove(name),
        };
    }
    if let Some(directory) = command.get_current_dir() {
        wrapper.current_dir(directory);
    }
    wrapper
}

/// Makes a shell run `setup`, such as `ulimit -n 64`, and then replace itself with `command`.
pub fn after(setup: &str, command: &Command) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{setup} && exec \"$@\""), "sh"]);
    wrapped(shell, command)
}

/// Runs `mount` with `arguments`, and then `command`, in a mount namespace of their own. Needs root.
pub fn with_mount(arguments: &str, command: &Command) -> Command {
    let mut unshare = Command::new("unshare");
    unshare.arg("--mount");
    wrapped(unshare, &after(&format!("mount {arguments}"), command))
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<_> = log.lines().collect();
            let shown = &lines[lines.len().saturating_sub(LINES_SHOWN)..];
            eprintln!("--- end of {}:\n{}", self.log.display(), shown.join("\n"));
        }
    }
}
