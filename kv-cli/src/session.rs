//! The client and the form of its answers, which all commands share.

use std::io::{self, IsTerminal as _, Write};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use anyhow::Context as _;
use kv_client::blocking::{Client, Snapshot};
use kv_transfer::{Cluster, Sizes};
use kv_types::keyspace::DEFAULT_NAME;

use crate::args::{Args, Guard};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::output::{Style, say};
use crate::profile::Profile;

/// Half of the time after which a person is told that nobody answers: the command has the first
/// half alone, and in the second one any node is asked for anything.
const PATIENCE: Duration = Duration::from_millis(500);

/// A client, and the form of its answers.
pub(crate) struct Session {
    /// The client.
    pub(crate) client: Client,
    /// The user's endpoints.
    pub(crate) endpoints: Vec<String>,
    /// The way to the cluster.
    pub(crate) profile: Profile,
    /// The form of the answers.
    pub(crate) style: Style,
    /// True if commands come from the prompt or a script. Then standard input is not free for
    /// anything else.
    pub(crate) is_prompt: bool,
    /// The line of the script that is being run.
    pub(crate) line: Option<usize>,
    /// The beginning of the prompt, with the keyspace.
    pub(crate) name: String,
    /// Time limit of a command.
    pub(crate) time_limit: Duration,
    /// The current keyspace; none until one is chosen.
    keyspace: Option<String>,
}

impl Session {
    /// Gives a rollback one round trip to leave. It is sent in the background, and if the process exited first, the
    /// transaction's locks would block other clients until they expire.
    pub(crate) fn flush_rollback(&self) {
        _ = self.client.with_deadline(Duration::from_millis(500)).levels();
    }

    /// Goes on in another keyspace, or reports why not.
    pub(crate) fn enter(&mut self, name: &str) -> ExitCode {
        let mut entered: Option<Client> = None;
        let code = self.answer("keyspace", |_| {
            entered = Some(self.client.keyspace(name)?);
            Ok(ExitCode::Done)
        });
        if let Some(client) = entered {
            self.client = client;
            self.keyspace = Some(name.into());
            self.name = if name == DEFAULT_NAME { "kv".to_owned() } else { format!("kv {name}") };
        }
        code
    }

    /// The name of the current keyspace.
    pub(crate) fn keyspace_name(&self) -> &str {
        self.keyspace.as_deref().unwrap_or(DEFAULT_NAME)
    }

    /// Runs `work` with all of its writes fenced by `guard`, if there is one.
    pub(crate) fn with_guard(
        &mut self,
        guard: Option<Guard>,
        work: impl FnOnce(&mut Self) -> ExitCode,
    ) -> ExitCode {
        let Some(guard) = guard else {
            let of_lock =
                std::env::var("KV_LOCK_KEYSPACE").ok().filter(|_| self.keyspace.is_none());
            if let Some(keyspace) = of_lock.filter(|keyspace| keyspace != DEFAULT_NAME) {
                self.remark(&format!(
                    "kv: using keyspace '{DEFAULT_NAME}', but the enclosing lock and commands with --guard use \
                     '{keyspace}'; pass --keyspace to choose"
                ));
            }
            return work(self);
        };
        let unguarded: (Client, Option<String>) = (self.client.clone(), self.keyspace.clone());
        let code: ExitCode = match self.guarded_client(guard) {
            Ok(client) => {
                self.client = client;
                work(self)
            }
            Err(failure) => self.answer("the command", |_| Err(failure)),
        };
        (self.client, self.keyspace) = unguarded;
        if code != ExitCode::Done {
            self.flush_rollback();
        }
        code
    }

    fn guarded_client(&mut self, Guard { name, token }: Guard) -> Result<Client, Failure> {
        if self.client.store().is_guarded() {
            return Err(Failure::Usage("this session already has a --guard".into()));
        }
        let is_inherited: bool = std::env::var("KV_GUARD") == Ok(format!("{name}:{token}"));
        let inherited: Option<String> =
            std::env::var("KV_LOCK_KEYSPACE").ok().filter(|_| is_inherited);
        let Some(keyspace) = inherited.filter(|keyspace| keyspace != self.keyspace_name()) else {
            return Ok(self.client.with_guard(self.client.qualified(name), token));
        };
        // Only guarded commands follow the lock. Existing jobs rely on their other commands staying where they are.
        let of_lock: Client = self.client.keyspace(&keyspace)?;
        if self.keyspace.is_some() {
            return Ok(self.client.with_guard(of_lock.qualified(name), token));
        }
        self.remark(&format!(
            "kv: using the lock's keyspace '{keyspace}'; commands without --guard need --keyspace to do so"
        ));
        let guarded: Client = of_lock.with_guard(of_lock.qualified(name), token);
        self.keyspace = Some(keyspace);
        Ok(guarded)
    }

    /// The state at a version, or else the present one.
    pub(crate) fn snapshot(&self, at: Option<crate::at::At>) -> Result<Snapshot, Failure> {
        Ok(match at {
            Some(at) => self.client.begin_read_only_at(at.in_cluster(self)?),
            None => self.client.begin_read_only()?,
        })
    }

    /// The cluster for backups, restores, exports and imports.
    pub(crate) fn cluster(&self) -> Cluster<kv_client::Client> {
        Cluster { store: self.client.store().paced(), sizes: Sizes::USUAL }
    }

    /// Tells a person something beside the answer. Programs get only errors on standard error.
    pub(crate) fn remark(&self, message: &str) {
        if self.style.format == Format::Text {
            say(message);
        }
    }

    /// A client like this session's, but with connections and a view of the leaders of its own.
    pub(crate) fn another_client(&self) -> Result<Client, Failure> {
        let client: Client = connect(&self.profile)?.with_deadline(self.time_limit);
        Ok(self
            .keyspace
            .as_ref()
            .map_or_else(|| Ok(client.clone()), |name| client.keyspace(name))?)
    }

    /// Starts a client. Nothing is sent yet.
    pub(crate) fn open(args: &Args) -> Result<Self, Failure> {
        let profile: Profile = Profile::of(args)?;
        let mut client: Client = connect(&profile)?;
        // Other programs set the variable, so by the rules of W3C a wrong one is ignored.
        if let Some(parent) = std::env::var("TRACEPARENT").ok().and_then(|text| text.parse().ok()) {
            client = client.with_trace_parent(parent);
        }
        if let Some(count) = args.quorum {
            client = client.with_quorum(count);
        }
        let is_prompt = args.command.is_none();
        let is_terminal = io::stdout().is_terminal();
        let time_limit = Duration::from_secs(args.timeout);
        Ok(Self {
            client: client.with_deadline(time_limit),
            endpoints: profile.endpoints.clone(),
            profile,
            style: Style { format: args.output, is_terminal, has_versions: is_prompt },
            is_prompt,
            line: None,
            name: "kv".to_owned(),
            time_limit,
            // Only its name, so that the command can warn.
            keyspace: args.ignored_keyspace().map(str::to_owned),
        })
    }

    /// Prints the answer of `command`, or its error, and returns the exit code. `verb` names the
    /// command.
    pub(crate) fn answer(
        &self,
        verb: &str,
        command: impl FnOnce(&mut dyn Write) -> Result<ExitCode, Failure>,
    ) -> ExitCode {
        let _running = self.watch();
        self.answer_unwatched(verb, command)
    }

    /// The same without a notice if the cluster is silent.
    pub(crate) fn answer_unwatched(
        &self,
        verb: &str,
        command: impl FnOnce(&mut dyn Write) -> Result<ExitCode, Failure>,
    ) -> ExitCode {
        let mut out = io::stdout().lock();
        let result = command(&mut out).and_then(|code| match out.flush() {
            // A closed pipe must not hide a failure that the command has already reported.
            Err(error) if !code.is_failure() => Err(error.into()),
            _ => Ok(code),
        });
        result.unwrap_or_else(|failure| {
            failure.report(verb, self.style.format, self.line);
            failure.exit_code()
        })
    }

    /// Tells a person if the cluster is silent, as long as the result is kept.
    fn watch(&self) -> Option<Sender<()>> {
        if self.style.format == Format::Json || !io::stderr().is_terminal() {
            return None;
        }
        let (running, ended) = mpsc::channel();
        let (client, time_limit) = (self.client.clone(), self.time_limit);
        let places = self.endpoints.join(", ");
        thread::spawn(move || {
            if let Some(left) = time_left(&client, time_limit, &ended) {
                say(&format!("no response from {places} yet; retrying for up to {left} s"));
            }
        });
        Some(running)
    }
}

fn connect(profile: &Profile) -> Result<Client, Failure> {
    let client = Client::connect_with(profile.endpoints.clone(), profile.options()?);
    client.context("cannot start the client").map_err(|error| Failure::Dropped {
        what: format!("{error:#}"),
        code: ExitCode::Unreachable,
    })
}

/// The seconds that a command has left when the cluster was silent for a while; none if a node
/// answers, or the command has `ended`.
fn time_left(client: &Client, time_limit: Duration, ended: &Receiver<()>) -> Option<u64> {
    let is_over = |time| ended.recv_timeout(time) != Err(RecvTimeoutError::Timeout);
    let is_fine = is_over(PATIENCE)
        || client.with_deadline(PATIENCE).map().is_ok()
        || is_over(Duration::ZERO);
    let left = time_limit.saturating_sub(2 * PATIENCE).as_secs();
    (!is_fine && left > 0).then_some(left)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn cluster_that_is_silent_is_told_until_the_command_ends() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let client = Client::connect(vec![address]).unwrap();
        let (running, ended) = mpsc::channel();
        assert_eq!(time_left(&client, Duration::from_secs(10), &ended), Some(9));
        assert_eq!(time_left(&client, Duration::from_secs(1), &ended), None);
        drop(running);
        assert_eq!(time_left(&client, Duration::from_secs(10), &ended), None);
    }
}
