//! TLS, users and roles on real nodes, as `docs/operating/security.md` describes them.

mod accounting;
mod certificates;
mod feeds;
mod frames;
mod logins;
mod matrix;
mod operations;
mod restores;
mod secrets;
mod sharing;
mod tenants;
mod tokens;
mod trust;

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use kv_client::access::{
    AccessChange, Credentials, Options, Right, Tls, TlsFiles, hash_password, new_token,
};
use kv_client::blocking::Client;
use kv_tests::doors::{Connection, Doors};
use kv_tests::http::send;
use kv_tests::{build, wait, workspace_root};
use serde_json::Value;

const PASSWORD: &str = "planted-pässword";
/// Lets the tests speak to all ports without TLS of their own.
const PLAIN_CLIENTS: &[&str] = &["--allow-plain-clients", "--auto-upgrade"];

/// A right, a keyspace and a prefix.
type Grant = (Right, &'static str, &'static str);

/// A closed cluster. Its own client has the certificate of a node, which is in `certs/node`.
struct Rig {
    doors: Doors,
}

impl Rig {
    /// With certificates, and without running nodes.
    fn prepare(count: u16) -> Self {
        let mut rig = Self { doors: Doors::prepare(count) };
        rig.doors.cluster.keep_in_memory();
        rig.issue(&["init", "node"]);
        rig
    }

    fn start(count: u16, options: &[&str]) -> Self {
        let mut rig = Self::prepare(count);
        (0..usize::from(count))
            .for_each(|at| rig.doors.cluster.start_with(at, rig.command(at, options)));
        rig.close();
        rig
    }

    fn command(&self, at: usize, options: &[&str]) -> Command {
        let mut command = self.doors.command(at);
        command.arg("--tls").arg(self.path("certs/node")).args(options);
        command
    }

    /// Waits for the nodes, makes the user `root`, and takes all rights from `anonymous`.
    fn close(&mut self) {
        self.doors.cluster.connect_with(self.with_certificate("certs/node"));
        self.doors.cluster.wait_until_ready();
        let client: Client = self.doors.cluster.client();
        wait::until("the newest level", || client.levels().ok().filter(|it| it.level == it.newest));
        self.change(AccessChange::AddUser(
            "root".into(),
            vec!["admin".into()],
            Some(hash_password(PASSWORD).unwrap()),
        ));
        if client.access().unwrap().access.is_open() {
            self.change(AccessChange::SetRight("anonymous".into(), None, "*".into(), "".into()));
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.doors.cluster.path(name)
    }

    /// Runs `kv-node tls`.
    fn issue(&self, words: &[&str]) {
        succeeded(build::kv_node().arg("tls").args(words).current_dir(self.path("")));
    }

    fn with_certificate(&self, directory: &str) -> Options {
        with_tls(TlsFiles::in_directory(&self.path(directory)))
    }

    fn client(&self, credentials: Credentials) -> Client {
        let mut options: Options = with_tls(TlsFiles::of_authority(self.path("certs/ca.crt")));
        options.credentials = Some(credentials);
        self.doors.cluster.client_with(options)
    }

    fn root(&self) -> Client {
        self.client(Credentials::password("root", PASSWORD))
    }

    /// Makes a change, which is on all nodes afterwards.
    #[track_caller]
    fn change(&self, change: AccessChange) {
        let client: Client = self.doors.cluster.client();
        client.change_access(change).unwrap();
        wait::until("all members have the change", || {
            client.access().ok().filter(|it| it.behind.is_empty())
        });
    }

    /// Makes a user with a role of its own. Returns its token.
    fn add_user(&self, name: &str, grant: Option<Grant>) -> String {
        self.change(AccessChange::AddRole(format!("of-{name}")));
        if let Some((right, keyspace, prefix)) = grant {
            self.change(AccessChange::SetRight(
                format!("of-{name}"),
                Some(right),
                keyspace.into(),
                prefix.into(),
            ));
        }
        self.change(AccessChange::AddUser(name.into(), vec![format!("of-{name}")], None));
        let (token, digest) = new_token().unwrap();
        self.change(AccessChange::AddToken(name.into(), "test".into(), digest));
        token
    }

    /// A connection to the first port for Redis, logged in unless the token is empty.
    fn redis(&self, token: &str) -> Connection {
        let mut connection: Connection = self.doors.connect(0);
        assert!(token.is_empty() || connection.ask(&["AUTH", token]) == ["OK"]);
        connection
    }

    /// `kv` with TLS, in the directory of the cluster.
    fn kv(&self, words: &[&str]) -> Command {
        let mut command = build::kv();
        command
            .args(words)
            .env("KV_ENDPOINTS", self.doors.cluster.endpoints())
            .env("KV_TLS_CA", "certs/ca.crt");
        command.current_dir(self.path(""));
        command
    }

    /// A shell script in the directory of the cluster, where `kv` knows the endpoints and the CA.
    fn script(&self, script: &str) -> Command {
        let mut command: Command = shell(&self.path(""), script);
        command
            .env("KV_ENDPOINTS", self.doors.cluster.endpoints())
            .env("KV_TLS_CA", "certs/ca.crt");
        command.env("KV_PASSWORD", PASSWORD);
        command
    }

    /// Runs such a script as `root`, and returns its output.
    #[track_caller]
    fn as_root(&self, script: &str) -> String {
        succeeded(self.script(script).env("KV_USER", "root"))
    }

    /// Waits for a text in the log of the first node.
    fn logged(&mut self, text: &str) {
        wait::until(&format!("'{text}' in the log"), || {
            self.doors.cluster.node(0).log().contains(text).then_some(())
        });
    }

    /// Waits for a line in the audit of any node, by its event and a part of its text.
    #[track_caller]
    fn audited(&self, event: &str, part: &str) -> Value {
        wait::until(&format!("{event} with {part} in the audit"), || {
            let files = (0..self.doors.cluster.size())
                .map(|at| self.doors.cluster.data_dir(at).join("audit.log"));
            let all: String = files.filter_map(|path| fs::read_to_string(path).ok()).collect();
            let mut lines = all
                .lines()
                .filter(|it| it.contains(part))
                .filter_map(|it| it.parse::<Value>().ok());
            lines.find(|line| line["event"] == event)
        })
    }
}

fn with_tls(files: TlsFiles) -> Options {
    let mut options = Options::default();
    options.tls = Some(Tls::new(files).unwrap());
    options
}

/// Waits until the server closes a connection, and returns the words of what it has sent until then.
fn last_words(mut connection: Connection) -> String {
    let replies = std::iter::from_fn(|| connection.next_reply());
    replies.flat_map(|reply| kv_tests::doors::words(&reply)).collect::<Vec<String>>().join(" ")
}

/// All that a program has printed.
fn said(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

#[track_caller]
fn succeeded(command: &mut Command) -> String {
    let output: Output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", said(&output));
    said(&output)
}

/// Runs a program that must fail, and name a cause.
#[track_caller]
fn fails(command: &mut Command, cause: &str) {
    let output: Output = command.output().unwrap();
    assert!(
        !output.status.success() && said(&output).contains(cause),
        "{command:?}: {}",
        said(&output)
    );
}

fn shell(directory: &Path, script: &str) -> Command {
    let mut command = Command::new("bash");
    let path: String =
        format!("{}:{}", build::directory().display(), std::env::var("PATH").unwrap());
    command
        .args(["-ec", script])
        .current_dir(directory)
        .env("PATH", path)
        .env("XDG_CONFIG_HOME", directory);
    command
}

/// Sends a request such as `PUT /path body`, with a token unless that is empty.
fn send_http(port: u16, token: &str, request: &str, headers: &str) -> TcpStream {
    let mut parts = request.splitn(3, ' ');
    let [method, path, body] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let login: String =
        if token.is_empty() { String::new() } else { format!("Authorization: Bearer {token}\r\n") };
    let (line, headers): (String, String) = (format!("{method} {path}"), login + headers);
    let attempt = || send(("127.0.0.1", port), &line, &headers, body.as_bytes()).ok();
    wait::until("the port is open", attempt)
}

/// The status and the whole response to such a request.
fn http(port: u16, token: &str, request: &str, headers: &str) -> (u16, String) {
    let stream: TcpStream = send_http(port, token, request, headers);
    let (mut answer, mut lines) = (String::new(), BufReader::new(stream));
    // A watch has no end.
    while lines.read_line(&mut answer).unwrap() > 0 && !answer.ends_with("text/event-stream\r\n") {}
    (
        answer[9..12].parse().unwrap(),
        answer.split("\r\n").filter(|it| !it.starts_with("Date:")).collect(),
    )
}

fn manual() -> String {
    fs::read_to_string(workspace_root().join("docs/operating/security.md")).unwrap()
}
