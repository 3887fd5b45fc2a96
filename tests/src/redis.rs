//! A real `redis-server`, and a connection to it or to the Redis API of a node.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kv_gate::Reply;

use crate::process::Process;
use crate::{ports, server, wait};

/// A `redis-server` without a disk.
#[derive(Debug)]
pub struct Redis {
    process: Process,
    program: PathBuf,
    /// Its port.
    pub port: u16,
}

impl Redis {
    /// Starts the system's `redis-server`. It loads `dump.rdb` if that is beside its log.
    pub fn start(log: &Path) -> Self {
        Self::start_with(log, &[])
    }

    /// Like [`Redis::start`], with more command-line options.
    pub fn start_with(log: &Path, options: &[&str]) -> Self {
        Self::start_program("redis-server".into(), log, options)
    }

    /// Starts a current `redis-server` or `valkey-server`, which `.ci/servers` installs.
    pub fn start_current(name: &str, log: &Path) -> Self {
        Self::start_program(server(name, name), log, &[])
    }

    fn start_program(program: PathBuf, log: &Path, options: &[&str]) -> Self {
        let port = ports::free(1)[0];
        Self { process: Self::spawn(&program, port, log, options), program, port }
    }

    /// Kills the server, and starts one with the default options on the same port.
    pub fn restart(&mut self, log: &Path) {
        self.process.kill();
        self.process = Self::spawn(&self.program, self.port, log, &[]);
    }

    fn spawn(program: &Path, port: u16, log: &Path, options: &[&str]) -> Process {
        let mut command = Command::new(program);
        command
            .args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", ""])
            .args(["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0", "--dir"])
            .arg(log.parent().expect("a file has a folder"))
            .args(options)
            .env("LC_ALL", "C");
        Process::start(command, log)
    }

    /// A new connection.
    pub fn connect(&self) -> Connection {
        Connection::to(self.port)
    }
}

/// As much of a client of Redis as tests need. Every method panics if the connection fails.
#[derive(Debug)]
pub struct Connection {
    /// The socket.
    pub stream: TcpStream,
    received: Vec<u8>,
}

#[expect(clippy::missing_panics_doc, reason = "the type says it for all")]
impl Connection {
    /// Connects to a port of this machine, as soon as it is open.
    pub fn to(port: u16) -> Self {
        let stream =
            wait::until("the port is open", || TcpStream::connect(("127.0.0.1", port)).ok());
        stream
            .set_nodelay(true)
            .and_then(|()| stream.set_read_timeout(Some(Duration::from_secs(90))))
            .expect("options");
        Self { stream, received: Vec::new() }
    }

    /// Sends commands together.
    pub fn send<W: AsRef<[u8]>>(&mut self, commands: &[impl AsRef<[W]>]) {
        let mut bytes = Vec::new();
        for words in commands {
            let words =
                words.as_ref().iter().map(|word| Reply::Bulk(word.as_ref().to_vec().into()));
            Reply::Array(words.collect()).encode(false, &mut bytes);
        }
        self.stream.write_all(&bytes).expect("the server takes a request");
    }

    /// The next reply; none at the end of the connection.
    pub fn next_reply(&mut self) -> Option<Reply> {
        loop {
            if let Some((reply, rest)) = Reply::decode(&self.received) {
                self.received.drain(..self.received.len() - rest.len());
                return Some(reply);
            }
            let mut chunk = vec![0; self.received.len().max(4_096)];
            match self.stream.read(&mut chunk) {
                Ok(0) => return None,
                Ok(count) => self.received.extend(&chunk[..count]),
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return None,
                Err(error) => panic!("no reply: {error}"),
            }
        }
    }

    /// The reply to a command.
    pub fn call<W: AsRef<[u8]>>(&mut self, words: &[W]) -> Reply {
        self.send(&[words]);
        self.next_reply().expect("the connection stays")
    }

    /// The [`words`] of the reply to a command.
    pub fn ask(&mut self, command: &[&str]) -> Vec<String> {
        words(&self.call(command))
    }

    /// The same as one line, for a command whose words have no spaces.
    pub fn say(&mut self, line: &str) -> String {
        self.ask(&line.split(' ').collect::<Vec<&str>>()).join(" ")
    }
}

/// The words of a reply; of an error, its code.
pub fn words(reply: &Reply) -> Vec<String> {
    vec![match reply {
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) | Reply::Several(items) => {
            return items.iter().flat_map(words).collect();
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            return pairs
                .iter()
                .flat_map(|(name, value)| [words(name), words(value)])
                .flatten()
                .collect();
        }
        Reply::NullArray => return Vec::new(),
        Reply::Null => "nil".into(),
        Reply::Bulk(bytes) => text(bytes),
        Reply::Status(text) => text.to_string(),
        Reply::Verbatim(text) => text.clone(),
        Reply::Error(text) => text.split(' ').take(1).collect(),
        Reply::Int(number) => number.to_string(),
        Reply::Double(number) => number.to_string(),
        Reply::Bool(truth) => truth.to_string(),
    }]
}

/// Bytes as text, without a loss.
pub fn text(bytes: &[u8]) -> String {
    str::from_utf8(bytes).map_or_else(|_| format!("{bytes:?}"), str::to_owned)
}
