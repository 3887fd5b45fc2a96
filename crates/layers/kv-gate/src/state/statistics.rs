//! The work of a gate in numbers, and the clients that watch its commands.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use kv_types::time::Instant;

use super::State;
use super::slow_log::public_words;
use crate::api::ClientId;
use crate::args::Args;
use crate::resp::Reply;

/// The counts since the start, or the last `CONFIG RESETSTAT`.
#[derive(Debug, Default)]
pub(crate) struct Statistics {
    pub(crate) connection_count: u64,
    pub(crate) command_count: u64,
    /// The calls, their microseconds and the failed ones, by command.
    pub(crate) commands: BTreeMap<&'static str, [u64; 3]>,
    /// The reads that have found nothing, and the others.
    pub(crate) lookups: [u64; 2],
    /// The bytes that have come, and those that have left.
    pub(crate) bytes: [u64; 2],
    /// The present second, its commands, and those of the second before it.
    second: (u64, u64, u64),
}

fn second_of(now: Instant) -> u64 {
    now.saturating_since(Instant::ZERO).as_secs()
}

impl Statistics {
    pub(crate) fn note(&mut self, now: Instant, name: &'static str, time: Duration, reply: &Reply) {
        if self.second.0 != second_of(now) {
            self.second = (second_of(now), 0, self.rate(now));
        }
        (self.command_count, self.second.1) = (self.command_count + 1, self.second.1 + 1);
        let [calls, micros, failed] = self.commands.entry(name).or_default();
        (*calls, *micros) = (*calls + 1, *micros + time.as_micros() as u64);
        *failed += u64::from(matches!(reply, Reply::Error(_)));
    }

    /// Notes the reply to a read of keys.
    pub(crate) fn note_lookup(&mut self, name: &str, reply: &Reply) {
        let is_hit: bool = match reply {
            Reply::Array(values) if name == "mget" => {
                return values.iter().for_each(|it| self.note_lookup("get", it));
            }
            Reply::Error(_) => return,
            Reply::Null | Reply::NullArray | Reply::Int(0 | -2) => false,
            Reply::Array(items) | Reply::Set(items) => !items.is_empty(),
            Reply::Map(pairs) | Reply::Pairs(pairs) => !pairs.is_empty(),
            _ => true,
        };
        self.lookups[usize::from(is_hit)] += 1;
    }

    /// The commands of the last whole second.
    pub(crate) fn rate(&self, now: Instant) -> u64 {
        match second_of(now) - self.second.0 {
            0 => self.second.2,
            1 => self.second.1,
            _ => 0,
        }
    }
}

/// The clients that have sent `MONITOR`.
pub(crate) type Monitors = BTreeSet<ClientId>;

impl State {
    /// Shows a command of a client, or of its script, to the monitors.
    pub(crate) fn show(&mut self, id: ClientId, database: i64, args: &Args, is_of_script: bool) {
        let Some(client) = self.clients.get(&id).filter(|_| !self.monitors.is_empty()) else {
            return;
        };
        let (time, source) = (self.unix_time, if is_of_script { "lua" } else { &client.address });
        let mut line: String =
            format!("{}.{:06} [{database} {source}]", time.as_secs(), time.subsec_micros());
        for word in public_words(args) {
            let _ = write!(line, " \"{}\"", word.escape_ascii().to_string().replace("\\'", "'"));
        }
        let line = Reply::Status(line.into());
        // The right may have gone since the monitor began.
        let monitors = self.monitors.iter().filter(|it| self.access.is_admin(self.login_of(**it)));
        monitors
            .copied()
            .collect::<Vec<ClientId>>()
            .into_iter()
            .for_each(|monitor| self.push(monitor, &line));
    }
}
