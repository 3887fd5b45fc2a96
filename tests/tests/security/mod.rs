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

use kv_client::access::{
    AccessChange, Credentials, Options, Right, Tls, TlsFiles, hash_password, new_token,
};
use kv_client::blocking::Client;
use kv_tests::cluster::{Builder, Cluster};
use kv_tests::http::send;
use kv_tests::redis::Connection;
use kv_tests::run::{Printed, Run};
use kv_tests::{build, wait, workspace_root};
use serde_json::Value;

const PASSWORD: &str = "planted-pässword";
/// Lets the tests speak to all ports without TLS of their own.
const PLAIN_CLIENTS: &[&str] = &["--allow-plain-clients"];

/// A right, a keyspace and a prefix.
type Grant = (Right, &'static str, &'static str);

/// Nodes with TLS and all frontends.
fn with_tls(node_count: usize, options: &[&str]) -> Builder {
    Cluster::builder(node_count).frontends().tls().options(options)
}

/// Such a cluster, running and [closed](Secured::close).
fn secured(node_count: usize, options: &[&str]) -> Cluster {
    let mut cluster = with_tls(node_count, options).start();
    cluster.close();
    cluster
}

/// The users and certificates of a cluster.
trait Secured {
    /// Connects with the certificate in `certs/node`, makes the user `root`, and takes all rights from `anonymous`.
    fn close(&mut self);
    /// Runs `kv-node tls`.
    fn issue(&self, line: &str);
    fn with_certificate(&self, directory: &str) -> Options;
    fn client_as(&self, credentials: Credentials) -> Client;
    fn root(&self) -> Client;
    /// Makes a change, which is on all nodes afterwards.
    fn change(&self, change: AccessChange);
    /// Makes a user with a role of its own. Returns its token.
    fn add_user(&self, name: &str, grant: Option<Grant>) -> String;
    /// A connection to the first port for Redis, logged in unless the token is empty.
    fn redis_as(&self, token: &str) -> Connection;
    /// A shell script in which `kv` knows the password of `root`.
    fn script(&self, script: &str) -> Run;
    /// Runs such a script as `root`, and returns its output.
    fn as_root(&self, script: &str) -> String;
    /// Waits for a text in the log of the first node.
    fn logged(&mut self, text: &str);
    /// Waits for a line in the audit of any node, by its event and a part of its text.
    fn audited(&self, event: &str, part: &str) -> Value;
}

impl Secured for Cluster {
    fn close(&mut self) {
        self.connect_with(self.with_certificate("certs/node"));
        self.wait_until_ready();
        let hash = hash_password(PASSWORD).unwrap();
        self.change(AccessChange::AddUser("root".into(), vec!["admin".into()], Some(hash)));
        if self.client().access().unwrap().access.is_open() {
            self.change(AccessChange::SetRight("anonymous".into(), None, "*".into(), "".into()));
        }
    }

    fn issue(&self, line: &str) {
        self.shell(&format!("kv-node tls {line}")).succeeds();
    }

    fn with_certificate(&self, directory: &str) -> Options {
        tls_options(TlsFiles::in_directory(&self.path(directory)))
    }

    fn client_as(&self, credentials: Credentials) -> Client {
        let mut options = tls_options(TlsFiles::of_authority(self.path("certs/ca.crt")));
        options.credentials = Some(credentials);
        self.client_with(options)
    }

    fn root(&self) -> Client {
        self.client_as(Credentials::password("root", PASSWORD))
    }

    #[track_caller]
    fn change(&self, change: AccessChange) {
        let client = self.client();
        client.change_access(change).unwrap();
        wait::until("all members have the change", || {
            client.access().ok().filter(|it| it.behind.is_empty())
        });
    }

    fn add_user(&self, name: &str, grant: Option<Grant>) -> String {
        let role = format!("of-{name}");
        self.change(AccessChange::AddRole(role.clone()));
        if let Some((right, keyspace, prefix)) = grant {
            self.change(AccessChange::SetRight(
                role.clone(),
                Some(right),
                keyspace.into(),
                prefix.into(),
            ));
        }
        self.change(AccessChange::AddUser(name.into(), vec![role], None));
        let (token, digest) = new_token().unwrap();
        self.change(AccessChange::AddToken(name.into(), "test".into(), digest));
        token
    }

    fn redis_as(&self, token: &str) -> Connection {
        let mut connection = self.redis(0);
        assert!(token.is_empty() || connection.ask(&["AUTH", token]) == ["OK"]);
        connection
    }

    fn script(&self, script: &str) -> Run {
        self.shell(script).env("KV_PASSWORD", PASSWORD)
    }

    #[track_caller]
    fn as_root(&self, script: &str) -> String {
        self.script(script).env("KV_USER", "root").succeeds().all()
    }

    fn logged(&mut self, text: &str) {
        wait::until(&format!("'{text}' in the log"), || {
            self.node(0).log().contains(text).then_some(())
        });
    }

    #[track_caller]
    fn audited(&self, event: &str, part: &str) -> Value {
        wait::until(&format!("{event} with {part} in the audit"), || {
            let files = (0..self.size()).map(|at| self.data_dir(at).join("audit.log"));
            let all: String = files.filter_map(|path| fs::read_to_string(path).ok()).collect();
            let lines = all.lines().filter(|it| it.contains(part));
            lines.filter_map(|it| it.parse::<Value>().ok()).find(|line| line["event"] == event)
        })
    }
}

fn tls_options(files: TlsFiles) -> Options {
    let mut options = Options::default();
    options.tls = Some(Tls::new(files).unwrap());
    options
}

/// The credentials of `root` for HTTP's basic authentication.
fn basic_credentials() -> String {
    Run::new(build::shell(&format!("printf root:{PASSWORD} | base64 -w0"))).succeeds().stdout
}

/// Waits until the server closes a connection, and returns the words of what it has sent until then.
fn last_words(mut connection: Connection) -> String {
    let replies = std::iter::from_fn(|| connection.next_reply());
    replies.flat_map(|reply| kv_tests::redis::words(&reply)).collect::<Vec<String>>().join(" ")
}

/// Runs a program that must fail, and returns all that it has printed.
#[track_caller]
fn failure(run: Run) -> Printed {
    let output = run.output();
    assert!(!output.status.success(), "{output:?}");
    Printed::from(&output)
}

/// Runs a program that must fail, and name a cause.
#[track_caller]
fn fails(run: Run, cause: &str) {
    failure(run).says(cause);
}

/// The same for a `kv` command that retries until its timeout. On a busy machine, a short one can pass before the
/// first handshake.
#[track_caller]
fn times_out(cluster: &Cluster, line: &str, cause: &str) {
    wait::until(&format!("'{cause}' from kv {line}"), || {
        failure(cluster.kv(line).line("--timeout 1")).all().contains(cause).then_some(())
    });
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
