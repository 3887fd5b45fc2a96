//! The thread that reads the source's commands as a replica does, and notes the keys that they name.

use std::collections::BTreeMap;
use std::io;
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use std::{mem, thread};

use kv_client::Bytes;
use kv_gate::Reply;
use kv_types::op::KEY_BYTES_MAX;

use super::backlog::Backlog;
use super::source::{Break, Source, Unexpected, encoded, items, number, string};
use super::target::Name;
use super::url::Url;
use crate::temporary;

/// A place in the source's commands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// The id of the source's history.
    pub(super) history: String,
    pub(super) offset: u64,
    /// The database that is selected there.
    pub(super) database: u64,
}

/// The effects of the commands up to a position.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) position: Position,
    pub(super) keys: Backlog,
    pub(super) has_functions: bool,
    /// True if whole databases were emptied or swapped.
    pub(super) has_all: bool,
    /// The number of commands but removals, which are also what an expiry sends.
    pub(super) write_count: u64,
    /// The arrival of the first change.
    pub(super) since: Option<Instant>,
    /// The reason for which no further command is read.
    pub(super) error: Option<Break>,
}

#[derive(Default)]
struct Shared {
    changes: Mutex<Changes>,
    stored: AtomicU64,
}

impl Shared {
    fn changes(&self) -> MutexGuard<'_, Changes> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The handle of the thread, which ends when it is dropped.
pub(super) struct Follower {
    shared: Arc<Shared>,
    stream: TcpStream,
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}

impl Follower {
    /// Reads the commands on `replica` from a position on.
    pub(super) fn start(mut replica: Source, url: &Url, position: Position) -> io::Result<Self> {
        let mut keys = Keys { helper: Source::connect(url)?, places: BTreeMap::new() };
        let stream: TcpStream = replica.stream.get_ref().socket.try_clone()?;
        let shared: Arc<Shared> = Arc::default();
        (replica.offset, shared.changes().position) = (position.offset, position);
        let own: Arc<Shared> = Arc::clone(&shared);
        // The source disconnects a silent replica.
        replica.stream.get_mut().heartbeat = Some(Box::new(move || {
            let offset: String = own.stored.load(Ordering::Relaxed).to_string();
            encoded([vec![&b"REPLCONF"[..], b"ACK", offset.as_bytes()]])
        }));
        let (own, only_database) = (Arc::clone(&shared), url.database);
        thread::spawn(move || {
            let Err(error) = follow(&mut replica, &mut keys, only_database, &own);
            own.changes().error = Some(error);
        });
        Ok(Self { shared, stream })
    }

    /// The changes since the last call.
    pub(super) fn take(&self) -> Changes {
        let mut changes = self.shared.changes();
        let position: Position = changes.position.clone();
        mem::replace(&mut changes, Changes { position, ..Changes::default() })
    }

    /// Has the source told that all up to an offset is stored.
    pub(super) fn acknowledge(&self, offset: u64) {
        self.shared.stored.store(offset, Ordering::Relaxed);
    }
}

fn follow(
    replica: &mut Source,
    keys: &mut Keys,
    only_database: Option<u64>,
    shared: &Shared,
) -> Result<!, Break> {
    let is_migrated = |database: u64| only_database.is_none_or(|only| only == database);
    loop {
        // A word that is cut is too long for a key either way.
        let words: Vec<Bytes> =
            items(replica.reply(KEY_BYTES_MAX as u64 + 1, 0)?).into_iter().map(string).collect();
        let word = |at: usize| words.get(at).cloned().unwrap_or_default();
        let name: String = String::from_utf8_lossy(&word(0)).to_ascii_lowercase();
        let named: Vec<Bytes> = keys.of(&name, &words)?;
        let mut changes = shared.changes();
        let database: u64 = changes.position.database;
        let other_database: Option<Name> = match &*name {
            "move" => Some((number(&word(2)), word(1))),
            "copy" => (3..words.len())
                .rfind(|at| word(*at).eq_ignore_ascii_case(b"db"))
                .map(|at| (number(&word(at + 1)), word(2))),
            _ => None,
        };
        changes.has_all |= match &*name {
            "flushall" => true,
            "flushdb" => is_migrated(database),
            "swapdb" => is_migrated(number(&word(1))) || is_migrated(number(&word(2))),
            _ => false,
        };
        changes.has_functions |= name == "function" && only_database.is_none();
        let mut changed: Vec<Name> =
            named.into_iter().map(|key| (database, key)).chain(other_database).collect();
        changed.retain(|(database, _)| is_migrated(*database));
        changes.write_count +=
            u64::from(!changed.is_empty() && !matches!(&*name, "del" | "unlink" | "hdel"));
        for key in changed {
            changes.since.get_or_insert_with(Instant::now);
            changes.keys.insert(key).map_err(temporary::failure)?;
        }
        changes.position.database = if name == "select" { number(&word(1)) } else { database };
        changes.position.offset = replica.offset;
    }
}

/// The source's own knowledge of the keys of its commands.
struct Keys {
    helper: Source,
    /// The first key, the last one and the step; none if the source has to be asked each time.
    places: BTreeMap<String, Option<[i64; 3]>>,
}

impl Keys {
    fn of(&mut self, name: &str, words: &[Bytes]) -> io::Result<Vec<Bytes>> {
        if matches!(
            name,
            "" | "ping" | "select" | "multi" | "exec" | "publish" | "spublish" | "replconf"
        ) {
            return Ok(Vec::new());
        }
        if !self.places.contains_key(name) {
            let info: Vec<Reply> = items(self.helper.ask(&["COMMAND", "INFO", name])?)
                .into_iter()
                .flat_map(items)
                .collect();
            let places = match &info[..] {
                [
                    _,
                    _,
                    Reply::Array(flags),
                    Reply::Int(first @ 1..),
                    Reply::Int(last),
                    Reply::Int(step @ 1..),
                    ..,
                ] => (!flags.contains(&Reply::Status("movablekeys".into())))
                    .then_some([*first, *last, *step]),
                _ => None,
            };
            self.places.insert(name.into(), places);
        }
        let Some([first, last, step]) = self.places[name] else {
            let question: Vec<Bytes> =
                ["COMMAND".into(), "GETKEYS".into()].into_iter().chain(words.to_vec()).collect();
            return match self.helper.ask(&question) {
                Err(error) if Unexpected::of(&error).and_then(Unexpected::code) == Some("ERR") => {
                    Ok(Vec::new())
                }
                keys => Ok(items(keys?).into_iter().map(string).collect()),
            };
        };
        let places = (first..=if last < 0 { words.len() as i64 + last } else { last })
            .step_by(step as usize);
        Ok(places.filter_map(|at| words.get(at as usize).cloned()).collect())
    }
}
