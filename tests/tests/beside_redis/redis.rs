//! A `redis-server` of the test's own, and as much of a client as the test needs.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use kv_tests::process::Process;
use kv_tests::{ports, wait};

pub(crate) struct Redis {
    _process: Process,
    port: u16,
}

pub(crate) struct Connection(BufReader<TcpStream>);

impl Redis {
    /// None if the program is not installed, which only continuous integration must not allow.
    pub(crate) fn start(log: &Path) -> Option<Self> {
        if Command::new("redis-server").arg("--version").output().is_err() {
            assert!(std::env::var_os("CI").is_none(), "redis-server is not installed");
            eprintln!("skipped: redis-server is not installed");
            return None;
        }
        let (mut command, port) = (Command::new("redis-server"), ports::free(1)[0]);
        command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", ""]);
        Some(Self { _process: Process::start(command, log), port })
    }

    pub(crate) fn connect(&self) -> Connection {
        Connection(BufReader::new(wait::until("Redis listens", || {
            TcpStream::connect(("127.0.0.1", self.port)).ok()
        })))
    }
}

impl Connection {
    /// The words of the reply; of an error, its code.
    pub(crate) fn ask(&mut self, words: &[&str]) -> Vec<String> {
        let parts: String =
            words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        self.0.get_mut().write_all(format!("*{}\r\n{parts}", words.len()).as_bytes()).unwrap();
        self.reply()
    }

    fn reply(&mut self) -> Vec<String> {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        match line.trim_end().split_at(1) {
            ("*", count) => (0..count.parse::<i64>().unwrap()).flat_map(|_| self.reply()).collect(),
            ("$", "-1") => vec!["nil".to_owned()],
            ("$", len) => {
                let mut bytes: Vec<u8> = vec![0; len.parse::<usize>().unwrap() + 2];
                self.0.read_exact(&mut bytes).unwrap();
                vec![text(&bytes[..bytes.len() - 2])]
            }
            (_, text) => text.split(' ').take(1).map(str::to_owned).collect(),
        }
    }
}

/// Bytes as text, without a loss.
pub(crate) fn text(bytes: &[u8]) -> String {
    str::from_utf8(bytes).map_or_else(|_| format!("{bytes:?}"), str::to_owned)
}
