//! The last commands that took long.

use std::collections::VecDeque;

use kv_core::time::Instant;

use crate::args::{Args, shown};
use crate::context::Cx;
use crate::error::Result;
use crate::gate::ClientId;
use crate::resp::Reply;
use crate::state::State;

/// The most entries, whatever the setting is, and the most words of one.
const ENTRIES_MAX: i64 = 1_024;
const WORDS_MAX: usize = 32;

/// The slow log, the newest entry first.
#[derive(Debug)]
pub(crate) struct SlowLog {
    entries: VecDeque<Reply>,
    next_number: u64,
    /// The least microseconds of an entry; negative: there is none.
    micros_min: i64,
    len_max: usize,
}

impl Default for SlowLog {
    fn default() -> Self {
        Self { entries: VecDeque::new(), next_number: 0, micros_min: 10_000, len_max: 128 }
    }
}

impl SlowLog {
    /// Takes a setting, if it is one of the log's.
    pub(super) fn configure(&mut self, name: &str, value: i64) {
        match name {
            "slowlog-log-slower-than" => self.micros_min = value,
            "slowlog-max-len" => self.len_max = value.clamp(0, ENTRIES_MAX) as usize,
            _ => {}
        }
    }
}

impl State {
    /// Notes a command that has ended, if it was slow.
    pub(crate) fn note_time(&mut self, id: ClientId, args: &Args, began_at: Instant) {
        let (log, micros) =
            (&mut self.slow_log, self.runner.now.saturating_since(began_at).as_micros() as i64);
        let Some(client) = self.clients.get(&id).filter(|_| (0..=micros).contains(&log.micros_min))
        else {
            return;
        };
        // These may carry a password.
        let count = if matches!(&*args.name(), "auth" | "hello") { 1 } else { WORDS_MAX };
        log.entries.push_front(Reply::Array(vec![
            log.next_number.into(),
            self.unix_time.as_secs().into(),
            micros.into(),
            Reply::array(args.words.iter().take(count).map(|word| Reply::text(shown(word)))),
            Reply::text(&client.address),
            client.session.name.clone().unwrap_or_default().into(),
        ]));
        log.next_number += 1;
        log.entries.truncate(log.len_max);
    }
}

pub(super) async fn slowlog(cx: &mut Cx, mut args: Args) -> Result {
    cx.shared.with(|State { slow_log: log, .. }| {
        match (args.option().unwrap_or_default().as_str(), args.left()) {
            ("len", 0) => Ok(log.entries.len().into()),
            ("reset", 0) => {
                log.entries.clear();
                Ok(Reply::OK)
            }
            ("get", left @ (0 | 1)) => {
                let count = if left == 0 {
                    10
                } else {
                    args.int_from(-1, "count should be greater than or equal to -1")?
                };
                Ok(Reply::array(
                    log.entries.iter().take(usize::try_from(count).unwrap_or(usize::MAX)).cloned(),
                ))
            }
            _ => Err(args.wrong_subcommand()),
        }
    })
}
