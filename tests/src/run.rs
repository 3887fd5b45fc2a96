//! Running a command to its end, and checking its exit code.

use std::ffi::OsStr;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::thread;

use serde_json::Value as Json;

use crate::process::cannot_start;

/// A command with its standard input.
#[derive(Debug)]
#[must_use = "the command has not run yet"]
pub struct Run {
    command: Command,
    input: Vec<u8>,
}

/// The output of a command as text. Use [`Run::output`] for bytes.
#[derive(Clone, Debug)]
pub struct Printed {
    /// Its standard output.
    pub stdout: String,
    /// Its standard error.
    pub stderr: String,
}

impl Run {
    /// A command with an empty standard input.
    pub fn new(command: Command) -> Self {
        Self { command, input: Vec::new() }
    }

    /// Adds the whitespace-separated arguments of `line`.
    pub fn line(self, line: &str) -> Self {
        self.args(line.split_whitespace())
    }

    /// Adds one argument as it is.
    pub fn arg(self, arg: impl AsRef<OsStr>) -> Self {
        self.args([arg])
    }

    /// Adds arguments as they are.
    pub fn args(mut self, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        self.command.args(args);
        self
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.command.env(name, value);
        self
    }

    /// Sets the working directory.
    pub fn current_dir(mut self, directory: impl AsRef<Path>) -> Self {
        self.command.current_dir(directory);
        self
    }

    /// Sets the standard input.
    pub fn input(mut self, input: impl AsRef<[u8]>) -> Self {
        self.input = input.as_ref().to_vec();
        self
    }

    /// The command, for a test that starts it in the background.
    pub fn into_command(self) -> Command {
        assert!(self.input.is_empty(), "the input would be lost");
        self.command
    }

    /// Runs the command, whatever its exit code.
    #[track_caller]
    pub fn output(mut self) -> Output {
        self.command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = match self.command.spawn() {
            Ok(child) => child,
            Err(error) => cannot_start(&self.command, &error),
        };
        let mut stdin = child.stdin.take().expect("it is piped");
        thread::scope(|scope| {
            // A command may fill its output pipe before it has read all input, or exit without reading it.
            scope.spawn(move || _ = stdin.write_all(&self.input));
            child.wait_with_output().expect("the command can be waited for")
        })
    }

    /// Runs the command, which must exit with `code`.
    #[track_caller]
    pub fn exits(self, code: i32) -> Printed {
        let args = format!("{:?}", self.command.get_args().collect::<Vec<_>>());
        let output = self.output();
        let printed = Printed::from(&output);
        assert_eq!(output.status.code(), Some(code), "{args}:\n{}", printed.all());
        printed
    }

    /// Runs the command, which must exit with 0.
    #[track_caller]
    pub fn succeeds(self) -> Printed {
        self.exits(0)
    }
}

impl Printed {
    /// The standard output, followed by the standard error.
    pub fn all(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }

    /// Asserts that either stream contains `part`.
    #[track_caller]
    pub fn says(self, part: &str) -> Self {
        assert!(self.all().contains(part), "{part:?} is not in:\n{}", self.all());
        self
    }

    /// Asserts the whole standard output.
    #[track_caller]
    pub fn prints(self, stdout: &str) -> Self {
        assert_eq!(self.stdout, stdout, "{}", self.stderr);
        self
    }

    /// Each line of the standard output as JSON.
    pub fn json_lines(&self) -> Vec<Json> {
        self.stdout.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
    }

    /// The standard output as JSON.
    #[track_caller]
    pub fn json(&self) -> Json {
        match serde_json::from_str(&self.stdout) {
            Ok(json) => json,
            Err(error) => panic!("{error} in:\n{}", self.stdout),
        }
    }
}

impl From<&Output> for Printed {
    fn from(output: &Output) -> Self {
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        Self { stdout, stderr }
    }
}
