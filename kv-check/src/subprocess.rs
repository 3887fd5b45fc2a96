//! A custom model in another program, which answers each line of JSON on its standard input with one line.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use kv_check::custom::{Error, Model, Operation, Transition, canonical_json};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

const LINE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The command may have to compile the model first.
const START_TIME_FACTOR: u32 = 6;

pub(crate) struct Subprocess {
    /// Only held, so that the program ends with the check.
    _child: Killed,
    requests: Sender<String>,
    replies: Receiver<String>,
    timeout: Duration,
    greeting: Greeting,
}

struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

/// The first line of the program. A misspelled field must not pass for a missing one.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Greeting {
    initial: Box<RawValue>,
    #[serde(default)]
    read_only: Vec<String>,
}

#[derive(Serialize)]
struct Request<'a> {
    state: &'a RawValue,
    op: &'a str,
    input: Box<RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    output: Option<Box<RawValue>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Reply {
    state: Box<RawValue>,
    output: Option<Box<RawValue>>,
}

impl Subprocess {
    pub(crate) fn start(command: &str, timeout: Duration) -> Result<Self, Error> {
        let mut shell = Command::new("sh");
        shell.args(["-c", command]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = Killed(shell.spawn()?);
        let (mut input, output) =
            child.0.stdin.take().zip(child.0.stdout.take()).expect("both are pipes");
        let (requests, next_request) = mpsc::channel::<String>();
        let (reply, replies) = mpsc::channel::<String>();
        // Both reading and writing can block forever, so neither may happen on the thread that keeps the time.
        thread::spawn(move || -> Option<()> {
            let mut output = BufReader::new(output);
            loop {
                let mut line: Vec<u8> = Vec::new();
                output
                    .by_ref()
                    .take(LINE_BYTES_MAX)
                    .read_until(b'\n', &mut line)
                    .ok()
                    .filter(|count| *count > 0)?;
                reply.send(String::from_utf8_lossy(&line).into_owned()).ok()?;
                input.write_all(next_request.recv().ok()?.as_bytes()).ok()?;
            }
        });
        let line = receive(&replies, timeout.saturating_mul(START_TIME_FACTOR))?;
        let greeting = parse(&line, r#"a first line like {"initial": STATE}"#)?;
        Ok(Self { _child: child, requests, replies, timeout, greeting })
    }
}

fn receive(replies: &Receiver<String>, timeout: Duration) -> Result<String, Error> {
    replies.recv_timeout(timeout).map_err(|error| match error {
        RecvTimeoutError::Disconnected => "the program has exited, or closed its output".into(),
        RecvTimeoutError::Timeout => {
            format!("no answer within {timeout:?}; flush the output after each line, or raise --model-timeout").into()
        }
    })
}

fn parse<'a, T: Deserialize<'a>>(line: &'a str, expected: &str) -> Result<T, Error> {
    serde_json::from_str(line).map_err(|error| {
        let start: String = line.trim().chars().take(80).collect();
        format!("expected {expected}, but got '{start}' ({error}); print other messages to standard error").into()
    })
}

impl Model for Subprocess {
    /// Canonical JSON.
    type State = String;

    fn initial(&self) -> Result<String, Error> {
        canonical_json(&self.greeting.initial)
    }

    fn step(
        &self,
        state: &String,
        operation: &Operation,
    ) -> Result<Vec<Transition<String>>, Error> {
        let request = Request {
            state: serde_json::from_str(state)?,
            op: operation.name(),
            input: operation.input()?,
            output: operation.output()?,
        };
        // If the thread has ended, receiving reports that.
        _ = self.requests.send(serde_json::to_string(&request)? + "\n");
        let line = receive(&self.replies, self.timeout)?;
        let expected = r#"{"state": STATE, "output": OUTPUT}, or a list of those"#;
        let replies: Vec<Reply> = if line.trim_start().starts_with('[') {
            parse(&line, expected)?
        } else {
            vec![parse(&line, expected)?]
        };
        replies
            .into_iter()
            .map(|reply| Transition::new(canonical_json(&reply.state)?, reply.output))
            .collect()
    }

    fn is_read_only(&self, operation: &Operation) -> bool {
        self.greeting.read_only.iter().any(|name| name == operation.name())
    }

    fn state_bytes(&self, state: &String) -> usize {
        size_of::<String>() + state.len()
    }
}
