//! Meetings of clients that talk to different nodes: lines for blocking reads, and publications.
//!
//! A *gate* is a process that serves many clients, such as the Redis port of a node. Gates meet at
//! leaders, in memory: nothing here is in a log, and after a change of leader each gate says again what
//! it wants. A request that has no answer yet is held for about half a second, then answered by
//! [`Reply::Later`], and repeated. A gate that stops repeating is forgotten.
//!
//! # Lines
//!
//! Clients that wait for something to arrive under a key stand in a line at the leader of its shard, in
//! the order of the timestamps at which they began to wait. Each gate names only its first client. The
//! first of all gets a *turn* when it comes first, and after each write that may add to the key. It then
//! tries an ordinary operation, and keeps its place until it has got something. So a push wakes one
//! client, and a line can delay a client but never lose or double an element. A new leader gives no turn
//! until all gates have had the time to return.
//!
//! # Publications
//!
//! The leader of the meta group knows the topics of each gate, and keeps the messages for a gate until the
//! gate has taken them. So all listeners see one order. Messages are lost when that leader changes, and
//! when a gate falls too far behind.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::Timestamp;
use crate::op::Key;

/// The most bytes of the topics of one gate, and of one message.
pub const BYTES_MAX: usize = 4 * 1024 * 1024;

/// The beginning of the channels that no pattern fits. Redis calls them shard channels.
pub const UNMATCHED: &[u8] = b"\xff\0shard\0";

/// An allowance for what a topic or message takes beside its bytes.
const ITEM_BYTES: usize = 64;

/// A request of a gate: the random number of its life, and a number that grows from request to request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Serial {
    /// The gate.
    pub gate: u64,
    /// The request.
    pub number: u64,
}

/// The name of a line.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Line {
    /// The key.
    pub key: Key,
    /// Clients that want different things of one key, such as two groups of a stream, have different lanes.
    pub lane: Bytes,
}

/// The channels and patterns that are listened to, each with the number of its listeners.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topics {
    /// Names of channels.
    pub channels: BTreeMap<Bytes, u64>,
    /// Patterns of such names, see [`matches()`].
    pub patterns: BTreeMap<Bytes, u64>,
}

/// A publication.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// Its identity, by which a receiver knows a copy.
    pub serial: Serial,
    /// The channel.
    pub channel: Bytes,
    /// The content.
    pub payload: Bytes,
}

/// A request of a gate. Each may be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Asks whether a newcomer may try at once: [`Reply::Done`] if so, [`Reply::Taken`] if not.
    Pass(Line),
    /// Sets the place of the gate in a line. Answered by [`Reply::Turn`]; a gate that is new in the line
    /// gets an answer at once, so that it knows of its place.
    Wait {
        /// The line.
        line: Line,
        /// The gate.
        serial: Serial,
        /// The time since which its first client waits; none leaves the line.
        since: Option<Timestamp>,
        /// The last turn of that client; zero if it has had none.
        turn: u64,
    },
    /// Answered by [`Reply::Receivers`].
    Publish(Message),
    /// Answered by [`Reply::Messages`]: at once if it brings topics.
    Listen {
        /// The gate.
        serial: Serial,
        /// All topics of the gate, if they have changed.
        topics: Option<Topics>,
        /// The end of the last messages that the gate has got.
        taken: u64,
    },
    /// Answered by [`Reply::Topics`].
    Topics,
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// There is nothing to wait for.
    Done,
    /// Nothing has happened yet.
    Later,
    /// Clients stand in the line.
    Taken,
    /// The first client of the gate is to try now.
    Turn(u64),
    /// The number of listeners that a message is on its way to.
    Receivers(u64),
    /// Messages in their order, and their end.
    Messages(Vec<Message>, u64),
    /// The leader does not know the topics of the gate.
    Stranger,
    /// The topics of all gates.
    Topics(Topics),
}

impl Request {
    /// The key whose leader answers; none for the leader of the meta group.
    pub fn key(&self) -> Option<&Key> {
        match self {
            Self::Pass(line) | Self::Wait { line, .. } => Some(&line.key),
            Self::Publish(_) | Self::Listen { .. } | Self::Topics => None,
        }
    }
}

impl Message {
    /// The memory that the message takes, about.
    pub fn size(&self) -> usize {
        self.channel.len() + self.payload.len() + ITEM_BYTES
    }
}

impl Topics {
    /// The memory that a topic with this name takes, about.
    pub fn size_of(name: &[u8]) -> usize {
        name.len() + ITEM_BYTES
    }

    /// The memory that all topics take, about.
    pub fn size(&self) -> usize {
        self.channels.keys().chain(self.patterns.keys()).map(|name| Self::size_of(name)).sum()
    }

    /// The number of listeners that get a message of a channel.
    pub fn receivers(&self, channel: &[u8]) -> u64 {
        let fits = |pattern: &[u8]| !channel.starts_with(UNMATCHED) && matches(pattern, channel);
        let by_pattern = self.patterns.iter().filter(|(pattern, _)| fits(pattern));
        let counts = by_pattern.map(|(_, count)| count).chain(self.channels.get(channel));
        counts.fold(0, |sum, count| sum.saturating_add(*count))
    }
}

/// The most steps of one comparison with a pattern. Beyond them the text counts as no match.
const MATCH_STEPS_MAX: usize = 1 << 20;

/// Returns whether a text fits a pattern of Redis: `*`, `?`, `[a-z]`, `[^a]`, and `\` before a plain byte.
pub fn matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    // Only the last star ever needs to take more, so there is no recursion.
    let mut star: Option<(&[u8], &[u8])> = None;
    let mut steps: usize = 0;
    while steps < MATCH_STEPS_MAX {
        steps += 1;
        if let [b'*', rest @ ..] = pattern {
            (pattern, star) = (rest, Some((rest, text)));
            continue;
        }
        let [byte, later @ ..] = text else { return pattern.is_empty() };
        let (fits, rest) = first_fits(pattern, *byte);
        steps += pattern.len() - rest.len();
        (pattern, text) = match star {
            _ if fits => (rest, later),
            Some((behind, [_, later @ ..])) => *star.insert((behind, later)),
            Some(_) | None => return false,
        };
    }
    false
}

/// Returns whether a byte fits the first element of a pattern, and the rest of the pattern.
fn first_fits(pattern: &[u8], byte: u8) -> (bool, &[u8]) {
    let (is_negated, mut class) = match pattern {
        [] => return (false, pattern),
        [b'[', b'^', class @ ..] => (true, class),
        [b'[', class @ ..] => (false, class),
        [b'?', rest @ ..] => return (true, rest),
        [b'\\', plain, rest @ ..] | [plain, rest @ ..] => return (*plain == byte, rest),
    };
    let mut fits = false;
    loop {
        let (one, other);
        (one, other, class) = match class {
            [b'\\', plain, rest @ ..] => (*plain, *plain, rest),
            [b']', rest @ ..] | rest @ [] => return (fits != is_negated, rest),
            [from, b'-', to, rest @ ..] => (*from, *to, rest),
            [plain, rest @ ..] => (*plain, *plain, rest),
        };
        fits |= (one.min(other)..=one.max(other)).contains(&byte);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_those_of_redis() {
        let fits = |pattern: &str, text: &str| matches(pattern.as_bytes(), text.as_bytes());
        assert!(
            fits("h?llo", "hello") && fits("h*o", "ho") && fits("*", "") && fits("a*b*c", "abxbc")
        );
        assert!(
            fits("h[a-e]y", "hey") && fits("[^a]", "b") && fits(r"\*", "*") && fits(r"[\]]", "]")
        );
        assert!(!fits("h?", "h") && !fits("[^a]", "a") && !fits(r"\*", "a") && !fits("a*b", "abc"));
        assert!(!fits(&("a*".repeat(1_000) + "b"), &"a".repeat(10_000)));
    }
}
