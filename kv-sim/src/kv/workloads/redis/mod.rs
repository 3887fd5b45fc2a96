//! Clients of Redis: kinds `redis` and `redis-crowds` ([`appends`]), `redis-queue` ([`queue`]), `redis-commands`
//! ([`commands`]), `redis-topics` ([`topics`]), `redis-caches` ([`caches`]) and `redis-sharing` ([`sharing`]).
//! `redis-failover` ([`failover`]) uses Sentinel discovery, and `redis-transcripts` replays [`transcripts`].
//! `redis-expiry` ([`expiry`]) deletes and copies values while they expire, and `redis-settings` tests the
//! [`settings`] of keyspaces.
//!
//! Each client process is a [`Gate`](kv_gate::Gate), as `kv-node` runs one, with a [`Program`] that writes requests to
//! it in RESP and reads its replies. In the last six kinds the gate crashes and pauses with a node, and most
//! [`connections`] are imperfect.

mod appends;
mod caches;
mod commands;
mod connections;
mod expiry;
mod failover;
mod frontend;
mod latencies;
mod port;
mod queue;
mod record;
mod settings;
mod sharing;
mod topics;
mod transcripts;
mod units;

use kv_gate::Reply;

pub(super) use appends::Appends;
pub(super) use caches::Caches;
pub(super) use commands::Commands;
pub(super) use expiry::Expiry;
pub(super) use failover::Failover;
pub(super) use frontend::{Program, spawn};
pub(super) use port::Port;
pub(super) use queue::Queue;
pub(super) use settings::Settings;
pub(super) use sharing::Sharing;
pub(super) use topics::Topics;
pub(super) use transcripts::Transcripts;

const MILLISECOND: u64 = 1_000_000;

/// The bytes of a request with these words.
fn request(words: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    let mut bytes: Vec<u8> = Vec::new();
    let words = words.into_iter().map(|word| Reply::Bulk(word.as_ref().to_vec().into()));
    Reply::Array(words.collect()).encode(false, &mut bytes);
    bytes
}

/// The bytes of a command of a [plan](connections::Plan).
fn encoded(command: &str) -> Vec<u8> {
    request(command.split(' ').map(|word| word.replace('\t', " ")))
}

fn name_of(command: &str) -> &str {
    command.split_once(' ').map_or(command, |(name, _)| name)
}

/// The end of a command that has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Miss {
    /// It had no effect.
    Failed(String),
    /// It may have one.
    Unknown,
}

/// The reply, unless it is an error. An error that an outage does not explain ends the run.
fn checked(reply: &Reply) -> Result<&Reply, Miss> {
    const OUTAGES: [&str; 5] = ["CLUSTERDOWN", "TRYAGAIN", "EXECABORT", "LOADING", "OOM no space"];
    match reply {
        Reply::Error(text) if text.starts_with("UNKNOWN") => Err(Miss::Unknown),
        Reply::Error(text) if OUTAGES.iter().any(|code| text.starts_with(code)) => {
            Err(Miss::Failed(text.clone()))
        }
        Reply::Error(text) => panic!("a right command is answered with {text}"),
        _ => Ok(reply),
    }
}

/// The strings and numbers in a reply, in their order.
pub(super) fn words(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::Bulk(bytes) => vec![String::from_utf8_lossy(bytes).into_owned()],
        Reply::Int(number) => vec![number.to_string()],
        Reply::Array(items) | Reply::Push(items) => items.iter().flat_map(words).collect(),
        Reply::Map(pairs) => {
            pairs.iter().flat_map(|(name, value)| [words(name), words(value)]).flatten().collect()
        }
        Reply::Verbatim(text) => vec![text.clone()],
        _ => Vec::new(),
    }
}
