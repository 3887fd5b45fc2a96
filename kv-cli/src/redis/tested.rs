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

/// Values are unique, so the second attempt normally finds another value.
const WATCH_ATTEMPTS_MAX: u32 = 20;

/// One client of the server.
pub(crate) struct Tested {
    /// The servers in the order of preference.
    urls: Vec<Url>,
    /// The place of the one that was tried last.
    current: usize,
    connection: Option<Source>,
}

impl Tested {
    /// A client that gives a command up after `time_limit`. Its `number` chooses one of the URL's servers. Nothing is
    /// sent yet.
    pub(crate) fn new(
        url: &str,
        tls: &SourceTls,
        time_limit: Duration,
        number: usize,
    ) -> Result<Self, Failure> {
        let start =
            url.rfind('@').map_or_else(|| url.find("://").map_or(0, |at| at + 3), |at| at + 1);
        let end = url[start..].find('/').map_or(url.len(), |length| start + length);
        let mut urls: Vec<Url> = Vec::new();
        for address in url[start..end].split(',') {
            let single = [&url[..start], address, &url[end..]].concat();
            urls.push(Url { silence_max: time_limit, ..Url::parse(&single, tls, None)? });
        }
        let first = number % urls.len();
        urls.rotate_left(first);
        Ok(Self { urls, current: 0, connection: None })
    }

    /// Clients that each use only one of the servers.
    pub(crate) fn one_for_each_server(self) -> Vec<Self> {
        self.urls
            .into_iter()
            .map(|url| Self { urls: vec![url], current: 0, connection: None })
            .collect()
    }

    /// Connects to the first server that answers. Starting with its own each time keeps the clients spread out.
    fn connect(&mut self) -> io::Result<Source> {
        let mut result: io::Result<Source> = Err(invalid("has no address"));
        for (place, url) in self.urls.iter().enumerate() {
            self.current = place;
            result = Source::log_in(url);
            if let Ok(source) = &mut result {
                let has_database: bool = source.select(url.database.unwrap_or(0))?;
                return if has_database { result } else { Err(invalid("has no such database")) };
            }
        }
        result
    }

    /// Runs commands on a connection. After any error the connection is closed, so that no late reply is mistaken for
    /// another one, and the outcome is unknown, since servers differ in which errors mean that nothing happened.
    fn run<T>(
        &mut self,
        commands: impl FnOnce(&mut Source) -> io::Result<T>,
    ) -> Result<T, Unsuccessful> {
        let connection = self.connection.take().map_or_else(|| self.connect(), Ok);
        let failed = |may_have_applied: bool, error: io::Error| {
            let is_answer: bool = error.kind() == io::ErrorKind::InvalidData;
            let colon: &str = if is_answer { "" } else { ":" };
            let what: String =
                format!("the server at {}{colon} {error}", self.urls[self.current].address);
            let failure = match is_answer {
                true => Failure::Mistyped {
                    what,
                    next: Some("Check the URL and the user's permissions.".into()),
                },
                false => Failure::Dropped { what, code: ExitCode::Unreachable },
            };
            Unsuccessful { may_have_applied, failure: failure.into() }
        };
        let mut source: Source = connection.map_err(|it| failed(false, it))?;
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

    fn cas(&mut self, key: &str, expected: &str, value: &str) -> Result<bool, Unsuccessful> {
        self.run(|source| {
            for _ in 0..WATCH_ATTEMPTS_MAX {
                source.ask(&["WATCH", key])?;
                source.send([vec![&b"GET"[..], key.as_bytes()]])?;
                if string(source.reply(VALUE_BYTES_MAX, 0)?) != expected {
                    return source.ask(&["UNWATCH"]).map(|_| false);
                }
                source.ask(&["MULTI"])?;
                source.ask(&["SET", key, value])?;
                if !items(source.ask(&["EXEC"])?).is_empty() {
                    return Ok(true);
                }
            }
            Err(invalid("kept aborting a transaction whose key had not changed"))
        })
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
