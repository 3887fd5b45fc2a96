//! A Redis-compatible server under `kv verify`.

use std::io;
use std::time::Duration;

use kv_client::Bytes;
use kv_gate::Reply;

use super::source::{Source, invalid, items, string};
use super::url::Url;
use crate::args::SourceTls;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::verify::{Step, Target, Unsuccessful};

/// Our values are short, so a longer one is wrong whatever its rest is.
const VALUE_BYTES_MAX: u64 = 1_024;

/// One client of the server.
pub(crate) struct Tested {
    url: Url,
    connection: Option<Source>,
}

impl Tested {
    /// A client that gives a command up after `time_limit`. Nothing is sent yet.
    pub(crate) fn new(url: &str, tls: &SourceTls, time_limit: Duration) -> Result<Self, Failure> {
        let url = Url { silence_max: time_limit, ..Url::parse(url, tls, None)? };
        Ok(Self { url, connection: None })
    }

    /// Runs commands on a connection. After any error the connection is closed, so that no late reply is mistaken for
    /// another one, and the outcome is unknown, since servers differ in which errors mean that nothing happened.
    fn run<T>(
        &mut self,
        commands: impl FnOnce(&mut Source) -> io::Result<T>,
    ) -> Result<T, Unsuccessful> {
        let failed = |may_have_applied: bool, error: io::Error| {
            let is_answer: bool = error.kind() == io::ErrorKind::InvalidData;
            let colon: &str = if is_answer { "" } else { ":" };
            let what: String = format!("the server at {}{colon} {error}", self.url.address);
            let failure = match is_answer {
                true => Failure::Mistyped {
                    what,
                    next: Some("Check the URL and the user's permissions.".into()),
                },
                false => Failure::Dropped { what, code: ExitCode::Unreachable },
            };
            Unsuccessful { may_have_applied, failure: failure.into() }
        };
        let connect = || {
            let mut source: Source = Source::log_in(&self.url)?;
            let has_database: bool = source.select(self.url.database.unwrap_or(0))?;
            has_database.then_some(source).ok_or_else(|| invalid("has no such database"))
        };
        let mut source: Source =
            self.connection.take().map_or_else(connect, Ok).map_err(|it| failed(false, it))?;
        let result: T = commands(&mut source).map_err(|error| failed(true, error))?;
        self.connection = Some(source);
        Ok(result)
    }
}

impl Target for Tested {
    fn get(&mut self, key: &str) -> Result<Option<Bytes>, Unsuccessful> {
        self.run(|source| {
            source.send([vec![&b"GET"[..], key.as_bytes()]])?;
            let reply: Reply = source.reply(VALUE_BYTES_MAX, 0)?;
            Ok((reply != Reply::Null).then(|| string(reply)))
        })
    }

    fn put(&mut self, key: &str, value: &str) -> Result<(), Unsuccessful> {
        self.run(|source| source.ask(&["SET", key, value]).map(drop))
    }

    fn transact(&mut self, steps: &[Step]) -> Result<Vec<Vec<Bytes>>, Unsuccessful> {
        let words = |step: &Step| match step {
            Step::Append(key, value) => vec!["RPUSH".into(), key.clone(), value.to_string()],
            Step::Read(key) => vec!["LRANGE".into(), key.clone(), "0".into(), "-1".into()],
        };
        let commands: Vec<Vec<String>> =
            steps.iter().map(words).chain([vec!["EXEC".into()]]).collect();
        self.run(|source| {
            // If a pipelined MULTI were rejected, the commands behind it would run one by one.
            source.ask(&["MULTI"])?;
            source
                .send(commands.iter().map(|words| words.iter().map(String::as_bytes).collect()))?;
            steps.iter().try_for_each(|_| source.reply(0, 0).map(drop))?;
            let replies: Vec<Reply> = items(source.reply(VALUE_BYTES_MAX, 0)?);
            if replies.len() != steps.len() {
                return Err(invalid("did not run the transaction"));
            }
            Ok(replies
                .into_iter()
                .map(|reply| items(reply).into_iter().map(string).collect())
                .collect())
        })
    }

    fn delete(&mut self, keys: &[String]) -> Result<(), Unsuccessful> {
        let words: Vec<&str> = ["DEL"].into_iter().chain(keys.iter().map(String::as_str)).collect();
        self.run(|source| source.ask(&words).map(drop))
    }
}
