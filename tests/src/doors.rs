//! A cluster with ports for Redis and HTTP, a `redis-server`, and a connection to either.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kv_gate::Reply;

use crate::cluster::Cluster;
use crate::process::Process;
use crate::{ports, wait};

/// A raised cluster whose nodes all have both ports.
#[derive(Debug)]
pub struct Doors {
    /// The cluster.
    pub cluster: Cluster,
    /// The ports for Redis.
    pub redis: Vec<u16>,
    /// The ports for HTTP.
    pub http: Vec<u16>,
    /// The admin ports.
    pub admin: Vec<u16>,
}

impl Doors {
    /// Starts so many nodes.
    ///
    /// # Panics
    /// If anything goes wrong.
    pub fn start(count: u16) -> Self {
        let mut doors = Self::prepare(count);
        (0..usize::from(count)).for_each(|at| doors.restart(at));
        doors.cluster.wait_until_ready();
        let output = doors.cluster.kv(&["cluster", "upgrade"], "");
        assert!(output.status.success(), "{output:?}");
        doors
    }

    /// So many nodes, none of which runs yet.
    pub fn prepare(count: u16) -> Self {
        let [redis, http, admin] = [count; 3].map(ports::free);
        Self { cluster: Cluster::prepare(count), redis, http, admin }
    }

    /// Starts the node at place `at`.
    pub fn restart(&mut self, at: usize) {
        self.cluster.start_with(at, self.command(at));
    }

    /// What starts it.
    pub fn command(&self, at: usize) -> Command {
        let mut command = self.cluster.command(at);
        command.args([
            "--redis",
            &format!("127.0.0.1:{}", self.redis[at]),
            "--http-host",
            "kv.example",
        ]);
        command.args(["--http", &format!("127.0.0.1:{}", self.http[at])]);
        command.args(["--admin", &format!("127.0.0.1:{}", self.admin[at])]);
        command
    }

    /// A connection to the port for Redis of the node at place `at`.
    pub fn connect(&self, at: usize) -> Connection {
        Connection::to(self.redis[at])
    }

    /// The resident memory of the node at place `at`, in KiB.
    ///
    /// # Panics
    /// If it is not running.
    pub fn resident_kib(&mut self, at: usize) -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.cluster.node(at).child().id()));
        let kib = |status: String| {
            status.split("RssAnon:").nth(1)?.split_whitespace().next()?.parse().ok()
        };
        status.ok().and_then(kib).expect("the node runs")
    }
}

/// A `redis-server` without a disk.
#[derive(Debug)]
pub struct Redis {
    process: Process,
    program: PathBuf,
    /// Its port.
    pub port: u16,
}

impl Redis {
    /// None if the program is not installed. It loads `dump.rdb` if that is beside its log.
    ///
    /// # Panics
    /// In that case in continuous integration.
    pub fn start(log: &Path) -> Option<Self> {
        Self::start_with(log, &[])
    }

    /// Like [`Redis::start`], with more command-line options.
    ///
    /// # Panics
    /// As [`Redis::start`].
    pub fn start_with(log: &Path, options: &[&str]) -> Option<Self> {
        Self::start_program("redis-server".into(), log, options)
    }

    /// Starts a current `redis-server` or `valkey-server`, which `.ci/servers` installs.
    pub fn start_current(name: &str, log: &Path) -> Option<Self> {
        Self::start_program(
            crate::workspace_root().join(format!("target/servers/{name}/bin/{name}")),
            log,
            &[],
        )
    }

    fn start_program(program: PathBuf, log: &Path, options: &[&str]) -> Option<Self> {
        if Command::new(&program).arg("--version").output().is_err() {
            assert!(std::env::var_os("CI").is_none(), "{} is not installed", program.display());
            eprintln!("skipped: {} is not installed", program.display());
            return None;
        }
        let port: u16 = ports::free(1)[0];
        Some(Self { process: Self::spawn(&program, port, log, options), program, port })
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
