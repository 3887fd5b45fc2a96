//! A connection to a Redis server. A migration sends only commands that read.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{self, BufRead as _, BufReader, Read};
use std::time::SystemTime;

use kv_client::Bytes;
use kv_gate::Reply;
use kv_transfer::rdb::{self, Event, Stop};

use super::target::Name;
use super::transport::Transport;
use super::url::Url;
use crate::failure::Failure;

/// The longest line, and the deepest nesting, of a reply.
const LINE_BYTES_MAX: u64 = 64 * 1024;
const DEPTH_MAX: usize = 16;
/// The keys that are asked for at a time. Redis holds all their payloads until they are read.
const ASKED_MAX: usize = 128;
/// The number of names at which a page of a scan ends: enough to keep all writers of a load busy.
const PAGE_KEYS: usize = 16_000;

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
            Stop::Flaw(flaw) => invalid(format!("sent invalid data: {flaw}")).into(),
        }
    }
}

pub(super) fn invalid(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

/// A line of the server that was not expected, usually an error reply.
#[derive(Debug)]
pub(super) struct Unexpected(String);

impl Unexpected {
    /// Finds it in an error that [`unexpected`] has created.
    pub(super) fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// The error code of an error reply, such as `NOPERM`.
    pub(super) fn code(&self) -> Option<&str> {
        self.0.strip_prefix('-')?.split(' ').next()
    }
}

impl fmt::Display for Unexpected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "says: {}", self.0.strip_prefix('-').unwrap_or(&self.0).escape_debug())
    }
}

impl std::error::Error for Unexpected {}

/// The error for a line that was not expected. Some errors of Redis are temporary.
pub(super) fn unexpected(line: &str) -> io::Error {
    let line = Unexpected(line.chars().take(200).collect());
    let is_temporary =
        matches!(line.code(), Some("LOADING" | "BUSY" | "NOMASTERLINK" | "MASTERDOWN"));
    let kind = if is_temporary { io::ErrorKind::Other } else { io::ErrorKind::InvalidData };
    io::Error::new(kind, line)
}

/// Returns whether the server does not know a command, or does not allow it.
pub(super) fn is_rejection(error: &io::Error) -> bool {
    matches!(Unexpected::of(error).and_then(Unexpected::code), Some("ERR" | "NOPERM"))
}

/// A server that breaks off at the first command usually expects another kind of TLS.
fn with_advice(error: io::Error, url: &Url) -> io::Error {
    match (error.kind(), &url.tls) {
        (io::ErrorKind::InvalidData | io::ErrorKind::Other, _) => error,
        (_, None) => io::Error::other(format!("{error}; use rediss:// if it requires TLS")),
        (_, Some(_)) => io::Error::other(format!("{error}; it may require --source-cert")),
    }
}

/// A connection.
pub(super) struct Source {
    pub(super) stream: BufReader<Transport>,
    selected: u64,
    only_database: Option<u64>,
    /// The number of bytes of lines and replies that were read.
    pub(super) offset: u64,
    /// False before Redis 7, where an expiry has to be computed from the time that is left.
    pub(super) has_exact_expiries: bool,
}

impl Source {
    pub(super) fn connect(url: &Url) -> io::Result<Self> {
        let mut source: Self = Self::log_in(url)?;
        let info: Reply =
            source.ask(&["COMMAND", "INFO", "PEXPIRETIME"]).map_err(|it| with_advice(it, url))?;
        source.has_exact_expiries = items(info).iter().any(|it| *it != Reply::Null);
        Ok(source)
    }

    /// Connects without asking what the server can do.
    pub(super) fn log_in(url: &Url) -> io::Result<Self> {
        let mut source = Self {
            stream: BufReader::with_capacity(64 * 1024, Transport::connect(url)?),
            selected: 0,
            only_database: url.database,
            offset: 0,
            has_exact_expiries: false,
        };
        if !url.login.is_empty() {
            let auth: Vec<&[u8]> =
                [&b"AUTH"[..]].into_iter().chain(url.login.iter().map(Vec::as_slice)).collect();
            let line: String = source
                .send([auth])
                .and_then(|()| source.line())
                .map_err(|it| with_advice(it, url))?;
            // A server may repeat the words of a command that it does not know.
            line.starts_with('+')
                .then_some(())
                .ok_or_else(|| invalid("rejected the credentials"))?;
        }
        Ok(source)
    }

    pub(super) fn send<'a>(
        &mut self,
        commands: impl IntoIterator<Item = Vec<&'a [u8]>>,
    ) -> io::Result<()> {
        self.stream.get_mut().send(&encoded(commands))
    }

    /// The next line that is not empty. Redis sends empty ones while it makes its file.
    pub(super) fn line(&mut self) -> io::Result<String> {
        let mut line: Vec<u8> = Vec::new();
        while line.trim_ascii().is_empty() {
            line.clear();
            self.offset +=
                self.stream.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? as u64;
            if !line.ends_with(b"\n") {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "closed the connection"));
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
    pub(super) fn info(&mut self, section: &str) -> io::Result<BTreeMap<String, String>> {
        let text: String = String::from_utf8_lossy(&string(self.ask(&["INFO", section])?)).into();
        Ok(text
            .lines()
            .filter_map(|line| line.split_once(':'))
            .map(|(name, value)| (name.into(), value.into()))
            .collect())
    }

    /// An ID that changes whenever the server may have lost data; empty if it reports none.
    pub(super) fn server_id(&mut self) -> io::Result<String> {
        let mut replication = self.info("replication")?;
        // A replica loses its data with its primary. A primary's replication ID also changes for harmless reasons.
        let id: Option<String> = if replication.contains_key("master_host") {
            replication.remove("master_replid")
        } else {
            self.info("server")?.remove("run_id")
        };
        Ok(id.unwrap_or_default())
    }

    /// Fails for a replica that is cut off from its primary, because it still serves its stale data.
    pub(super) fn check_link(&mut self) -> io::Result<()> {
        if self
            .info("replication")?
            .get("master_link_status")
            .is_some_and(|status| status == "down")
        {
            return Err(io::Error::other(
                "is a replica that is disconnected from its primary, and may lack writes; \
                 reconnect it, or promote it with 'REPLICAOF NO ONE'",
            ));
        }
        Ok(())
    }

    /// The number of changes since the last save. Zero where it would include irrelevant ones: those of other
    /// databases, or the expiries that a replica receives as deletions.
    pub(super) fn change_count(&mut self) -> io::Result<u64> {
        if self.only_database.is_some() || self.info("replication")?.contains_key("master_host") {
            return Ok(0);
        }
        let fields = self.info("persistence")?;
        Ok(fields.get("rdb_changes_since_last_save").map_or(0, |count| number(count.as_bytes())))
    }

    /// The server's time in milliseconds since 1970, or this machine's if `TIME` is not allowed.
    pub(super) fn now(&mut self) -> io::Result<u64> {
        match self.ask(&["TIME"]) {
            Err(error) if is_rejection(&error) => Ok(crate::moment::millis(SystemTime::now())),
            reply => reply.map(millis_of),
        }
    }

    /// The number of keys in each database that is migrated.
    pub(super) fn databases(&mut self) -> io::Result<BTreeMap<u64, u64>> {
        let mut sizes: BTreeMap<u64, u64> = BTreeMap::new();
        for (name, fields) in self.info("keyspace")? {
            if let Some(Ok(database)) = name.strip_prefix("db").map(str::parse::<u64>) {
                let keys = fields.split(',').find_map(|field| field.strip_prefix("keys="));
                sizes.insert(database, number(keys.unwrap_or_default().as_bytes()));
            }
        }
        // The main database is always scanned, so that a server with a reduced `INFO` is not taken for empty.
        sizes.entry(self.only_database.unwrap_or(0)).or_default();
        sizes.retain(|database, _| self.only_database.is_none_or(|only| only == *database));
        Ok(sizes)
    }

    /// Returns false if the server has no such database. Servers that have only one may not allow `SELECT`.
    pub(super) fn select(&mut self, database: u64) -> io::Result<bool> {
        if database != self.selected {
            match self.ask(&["SELECT", &database.to_string()]) {
                Ok(_) => self.selected = database,
                // Redis has no error code for this.
                Err(error)
                    if Unexpected::of(&error)
                        .is_some_and(|line| line.0.contains("out of range")) =>
                {
                    return Ok(false);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Returns those of the keys that do not exist.
    pub(super) fn missing(&mut self, database: u64, keys: Vec<Bytes>) -> io::Result<Vec<Name>> {
        let has_database: bool = !keys.is_empty() && self.select(database)?;
        if has_database {
            self.send(keys.iter().map(|key| vec![&b"EXISTS"[..], key]))?;
        }
        let mut missing: Vec<Name> = Vec::new();
        for key in keys {
            if !has_database || self.reply(0, 0)? == Reply::Int(0) {
                missing.push((database, key));
            }
        }
        Ok(missing)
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
            if !self.select(part[0].0)? {
                for (database, name) in part.iter().cloned() {
                    visit(Event::Key { database, name, expires: None })?;
                }
                continue;
            }
            let is_exact: bool = self.has_exact_expiries;
            self.send(part.iter().flat_map(|(_, key)| {
                let expiry: &[u8] = if is_exact { b"PEXPIRETIME" } else { b"PTTL" };
                let time = (!is_exact).then(|| vec![&b"TIME"[..]]);
                time.into_iter().chain([vec![expiry, key], vec![b"DUMP", key]])
            }))?;
            for (database, name) in part.iter().cloned() {
                let base: u64 = if is_exact { 0 } else { millis_of(self.reply(u64::MAX, 0)?) };
                let Reply::Int(end) = self.reply(0, 0)? else {
                    return Err(invalid("did not report an expiry time").into());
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

/// An iteration over the names of all keys of some databases.
pub(super) struct Scan {
    databases: Vec<u64>,
    cursor: Bytes,
}

impl Scan {
    pub(super) fn new(databases: impl IntoIterator<Item = u64>) -> Self {
        Self { databases: databases.into_iter().collect(), cursor: "0".into() }
    }

    /// Returns sorted, distinct names. `SCAN` may repeat a name on a later page.
    pub(super) fn next_page(&mut self, source: &mut Source) -> io::Result<Option<Vec<Name>>> {
        let mut names: BTreeSet<Name> = BTreeSet::new();
        while names.len() < PAGE_KEYS
            && let Some(&database) = self.databases.last()
        {
            if source.select(database)? {
                let reply: Reply = source.ask(&[&b"SCAN"[..], &self.cursor, b"COUNT", b"1000"])?;
                let mut parts = items(reply).into_iter();
                self.cursor = parts.next().map(string).unwrap_or_default();
                names.extend(parts.flat_map(items).map(|key| (database, string(key))));
            }
            if self.cursor == "0" {
                self.databases.pop();
            }
        }
        Ok((!names.is_empty()).then(|| names.into_iter().collect()))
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
