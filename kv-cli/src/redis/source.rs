//! A connection to the Redis that is copied. It sends only commands that read.

use std::collections::BTreeSet;
use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use kv_client::Bytes;
use kv_gate::Reply;
use kv_transfer::rdb::{self, Event, Stop};
use percent_encoding::percent_decode_str;

use super::target::Name;
use crate::failure::Failure;

const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);
/// The silence after which a connection counts as lost. Redis says something to a replica every 10 s.
const SILENCE_MAX: Duration = Duration::from_secs(70);
/// The longest line, and the deepest nesting, of a reply.
const LINE_BYTES_MAX: u64 = 64 * 1024;
const DEPTH_MAX: usize = 16;
/// The keys that are asked for at a time. Redis holds all their payloads until they are read.
const ASKED_MAX: usize = 128;

/// The place of a server, and the login there. It is not `Debug`, so no message can have the password.
#[derive(Clone)]
pub(super) struct Url {
    /// Host and port.
    pub(super) address: String,
    /// The words behind `AUTH`.
    login: Vec<Vec<u8>>,
}

impl Url {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        let wrong = |what: &str| {
            Failure::Usage(format!("the source {what}; it is redis://[USER:PASSWORD@]HOST[:PORT]"))
        };
        let rest: &str = match text.split_once("://") {
            Some(("redis" | "valkey", rest)) => rest,
            Some(("rediss" | "valkeys", _)) => {
                return Err(wrong("cannot have TLS, but a tunnel to it can"));
            }
            _ => return Err(wrong("is no such URL")),
        };
        let (login, place) = rest.rsplit_once('@').unwrap_or(("", rest));
        let place: &str =
            place.strip_suffix("/0").or_else(|| place.strip_suffix('/')).unwrap_or(place);
        let (host, port) =
            place.rsplit_once(':').filter(|_| !place.ends_with(']')).unwrap_or((place, "6379"));
        if host.is_empty() || host.contains(['/', '?', ' ']) || port.parse::<u16>().is_err() {
            return Err(wrong(
                "needs a host and a port that is a number, and names no database, because all are copied",
            ));
        }
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        let [user, mut password]: [Vec<u8>; 2] =
            [user, password].map(|it| percent_decode_str(it).collect());
        if password.is_empty() {
            password = std::env::var_os("REDISCLI_AUTH").unwrap_or_default().into_encoded_bytes();
        }
        let login = [user, password].into_iter().filter(|word| !word.is_empty()).collect();
        Ok(Self { address: format!("{host}:{port}"), login })
    }
}

/// A failure of a migration's step.
pub(super) enum Break {
    /// The source cannot be reached or is busy, which may pass.
    Source(io::Error),
    Final(Box<Failure>),
}

impl From<io::Error> for Break {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData => Failure::Usage(format!("the source {error}")).into(),
            _ => Self::Source(error),
        }
    }
}

impl From<Failure> for Break {
    fn from(failure: Failure) -> Self {
        Self::Final(failure.into())
    }
}

impl From<Stop<Failure>> for Break {
    fn from(stop: Stop<Failure>) -> Self {
        match stop {
            Stop::Visitor(failure) => failure.into(),
            Stop::Flaw(flaw) if flaw.is_of_source => io::Error::other(flaw.to_string()).into(),
            Stop::Flaw(flaw) => invalid(format!("has sent what cannot be read: {flaw}")).into(),
        }
    }
}

pub(super) fn invalid(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

/// The error for a line that was not expected. Some errors of Redis pass by themselves.
pub(super) fn unexpected(line: &str) -> io::Error {
    let what = format!(
        "says: {}",
        line.strip_prefix('-').unwrap_or(line).chars().take(200).collect::<String>().escape_debug()
    );
    let may_pass: bool = ["-LOADING", "-BUSY", "-NOMASTERLINK", "-MASTERDOWN"]
        .iter()
        .any(|code| line.starts_with(code));
    if may_pass { io::Error::other(what) } else { invalid(what) }
}

/// A connection.
pub(super) struct Source {
    pub(super) stream: BufReader<TcpStream>,
    /// The number of bytes of lines and replies that were read.
    pub(super) offset: u64,
    /// False before Redis 7, where an expiry has to be computed from the time that is left.
    pub(super) has_exact_expiries: bool,
}

impl Source {
    pub(super) fn connect(url: &Url) -> io::Result<Self> {
        let mut attempts = url
            .address
            .to_socket_addrs()?
            .map(|it| TcpStream::connect_timeout(&it, CONNECT_TIME_MAX));
        let first = attempts.next().unwrap_or_else(|| Err(io::ErrorKind::NotFound.into()));
        let stream: TcpStream =
            first.or_else(|error| attempts.find_map(Result::ok).ok_or(error))?;
        stream.set_nodelay(true).and_then(|()| stream.set_read_timeout(Some(SILENCE_MAX)))?;
        let mut source = Self {
            stream: BufReader::with_capacity(64 * 1024, stream),
            offset: 0,
            has_exact_expiries: false,
        };
        if !url.login.is_empty() {
            source.send([[&b"AUTH"[..]]
                .into_iter()
                .chain(url.login.iter().map(Vec::as_slice))
                .collect()])?;
            // A server may repeat the words of a command that it does not know.
            source
                .line()?
                .starts_with('+')
                .then_some(())
                .ok_or_else(|| invalid("has refused the login"))?;
        }
        source.has_exact_expiries = items(source.ask(&["COMMAND", "INFO", "PEXPIRETIME"])?)
            .iter()
            .any(|it| *it != Reply::Null);
        Ok(source)
    }

    pub(super) fn send<'a>(
        &mut self,
        commands: impl IntoIterator<Item = Vec<&'a [u8]>>,
    ) -> io::Result<()> {
        self.stream.get_mut().write_all(&encoded(commands))
    }

    /// The next line that is not empty. Redis sends empty ones while it makes its file.
    pub(super) fn line(&mut self) -> io::Result<String> {
        let mut line: Vec<u8> = Vec::new();
        while line.trim_ascii().is_empty() {
            line.clear();
            self.offset +=
                self.stream.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? as u64;
            if !line.ends_with(b"\n") {
                return Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    "has closed the connection",
                ));
            }
        }
        Ok(String::from_utf8_lossy(line.trim_ascii_end()).into())
    }

    /// The next reply, with at most so many bytes of each string. An error of Redis is one of this call.
    pub(super) fn reply(&mut self, bytes_max: u64, depth: usize) -> io::Result<Reply> {
        let line: String = self.line()?;
        Ok(match (line.as_bytes()[0], line.get(1..).and_then(|it| it.parse::<i64>().ok())) {
            (b'+', _) => Reply::Status(line[1..].to_owned().into()),
            (b':', Some(number)) => Reply::Int(number),
            (b'$' | b'*', Some(..0)) => Reply::Null,
            (b'$', Some(length)) => {
                let (mut bytes, length) = (Vec::<u8>::new(), length.cast_unsigned());
                self.stream.by_ref().take(length.min(bytes_max)).read_to_end(&mut bytes)?;
                let rest: u64 = length - bytes.len() as u64 + 2;
                if io::copy(&mut self.stream.by_ref().take(rest), &mut io::sink())? < rest {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                self.offset += length + 2;
                Reply::Bulk(bytes.into())
            }
            (b'*', Some(count)) if depth < DEPTH_MAX => Reply::Array(
                (0..count).map(|_| self.reply(bytes_max, depth + 1)).collect::<io::Result<_>>()?,
            ),
            _ => return Err(unexpected(&line)),
        })
    }

    pub(super) fn ask(&mut self, words: &[impl AsRef<[u8]>]) -> io::Result<Reply> {
        self.send([words.iter().map(AsRef::as_ref).collect()])?;
        self.reply(u64::MAX, 0)
    }

    /// The fields of a section of `INFO`.
    pub(super) fn info(&mut self, section: &str) -> io::Result<Vec<(String, String)>> {
        let text: String = String::from_utf8_lossy(&string(self.ask(&["INFO", section])?)).into();
        Ok(text
            .lines()
            .filter_map(|line| line.split_once(':'))
            .map(|(name, value)| (name.into(), value.into()))
            .collect())
    }

    /// The databases that have keys.
    pub(super) fn databases(&mut self) -> io::Result<BTreeSet<u64>> {
        Ok(self
            .info("keyspace")?
            .iter()
            .filter_map(|(name, _)| name.strip_prefix("db")?.parse().ok())
            .collect())
    }

    pub(super) fn select(&mut self, database: u64) -> io::Result<()> {
        self.ask(&["SELECT", &database.to_string()]).map(drop)
    }

    /// The sources of all libraries.
    pub(super) fn libraries(&mut self) -> io::Result<BTreeSet<Bytes>> {
        // Functions came with the same release as exact expiries.
        let all = self
            .has_exact_expiries
            .then(|| self.ask(&["FUNCTION", "LIST", "WITHCODE"]))
            .transpose()?;
        let code = |library: Reply| {
            items(library).into_iter().skip_while(|it| *it != "library_code".into()).nth(1)
        };
        Ok(all.into_iter().flat_map(items).filter_map(code).map(string).collect())
    }

    /// Tells the present values of keys as the events of a file. One that does not exist has no items.
    pub(super) fn read(
        &mut self,
        names: &[Name],
        mut visit: impl FnMut(Event) -> Result<(), Failure>,
    ) -> Result<(), Break> {
        for part in
            names.chunk_by(|one, other| one.0 == other.0).flat_map(|part| part.chunks(ASKED_MAX))
        {
            self.select(part[0].0)?;
            let is_exact: bool = self.has_exact_expiries;
            self.send(part.iter().flat_map(|(_, key)| {
                let expiry: &[u8] = if is_exact { b"PEXPIRETIME" } else { b"PTTL" };
                let time = (!is_exact).then(|| vec![&b"TIME"[..]]);
                time.into_iter().chain([vec![expiry, key], vec![b"DUMP", key]])
            }))?;
            for (database, name) in part.iter().cloned() {
                let base: u64 = if is_exact { 0 } else { millis_of(self.reply(u64::MAX, 0)?) };
                let Reply::Int(end) = self.reply(0, 0)? else {
                    return Err(invalid("tells no expiry").into());
                };
                let expires = u64::try_from(end)
                    .ok()
                    .map(|end| (base + end).min(kv_types::values::EXPIRY_MAX));
                visit(Event::Key { database, name, expires })?;
                let line: String = self.line()?;
                if let Ok(length) =
                    line.strip_prefix('$').ok_or_else(|| unexpected(&line))?.parse::<u64>()
                {
                    rdb::read_payload(self.stream.by_ref().take(length), &mut visit)?;
                    self.stream.read_exact(&mut [0; 2])?;
                }
            }
        }
        Ok(())
    }
}

pub(super) fn encoded<'a>(commands: impl IntoIterator<Item = Vec<&'a [u8]>>) -> Vec<u8> {
    let mut bytes: Vec<u8> = Vec::new();
    for words in commands {
        bytes.extend(format!("*{}\r\n", words.len()).into_bytes());
        for word in words {
            [format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"]
                .iter()
                .for_each(|it| bytes.extend_from_slice(it));
        }
    }
    bytes
}

pub(super) fn items(reply: Reply) -> Vec<Reply> {
    if let Reply::Array(items) = reply { items } else { Vec::new() }
}

pub(super) fn string(reply: Reply) -> Bytes {
    if let Reply::Bulk(bytes) = reply { bytes } else { Bytes::new() }
}

pub(super) fn number(word: &[u8]) -> u64 {
    String::from_utf8_lossy(word).parse().unwrap_or(0)
}

/// The milliseconds in the reply to `TIME`.
fn millis_of(time: Reply) -> u64 {
    items(time)
        .into_iter()
        .map(string)
        .fold(0, |sum: u64, part| sum.wrapping_mul(1_000_000) + number(&part))
        / 1_000
}
