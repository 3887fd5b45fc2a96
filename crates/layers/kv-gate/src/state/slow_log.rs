//! The last commands that took long.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use kv_types::access::UserId;

use super::Client;
use crate::args::{Args, shown};
use crate::resp::Reply;

/// The most entries, whatever the setting is, and the most words of one.
const ENTRIES_MAX: i64 = 1_024;
const WORDS_MAX: usize = 32;

/// The slow log, the newest entry first.
#[derive(Debug)]
pub(crate) struct SlowLog {
    pub(crate) entries: VecDeque<(UserId, Reply)>,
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
    pub(crate) fn configure(&mut self, name: &str, value: i64) {
        match name {
            "slowlog-log-slower-than" => self.micros_min = value,
            "slowlog-max-len" => self.len_max = value.clamp(0, ENTRIES_MAX) as usize,
            _ => {}
        }
    }

    /// Notes a command that has ended at the time `unix`, if it was slow.
    pub(crate) fn note(&mut self, client: &Client, args: &Args, taken: Duration, unix: Duration) {
        let micros = taken.as_micros() as i64;
        if !(0..=micros).contains(&self.micros_min) {
            return;
        }
        self.entries.push_front((
            client.login.user,
            Reply::Array(vec![
                self.next_number.into(),
                unix.as_secs().into(),
                micros.into(),
                Reply::array(
                    public_words(args).iter().take(WORDS_MAX).map(|word| Reply::text(shown(word))),
                ),
                Reply::text(&client.address),
                client.session.name.clone().unwrap_or_default().into(),
            ]),
        ));
        self.next_number += 1;
        self.entries.truncate(self.len_max);
    }
}

/// The words of a request, without those that may be a password.
pub(super) fn public_words(args: &Args) -> &[Bytes] {
    let is_secret = |word: &Bytes| {
        [&b"requirepass"[..], b"masterauth"].iter().any(|it| word.eq_ignore_ascii_case(it))
    };
    match &*args.name() {
        "auth" | "hello" | "acl" | "migrate" => &args.words[..1],
        "config" if args.words.iter().any(is_secret) => &args.words[..1],
        _ => &args.words,
    }
}
