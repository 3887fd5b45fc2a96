//! Reads that may be older than the newest write, and the session of a client.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Call, Freshness};
use kv_task::answer;
use kv_types::id::Timestamp;
use kv_types::op::{Found, Key};

use crate::client::Client;
use crate::driver::{self, Request};
use crate::error::ClientError;

/// The consistency level of a read; see [`Client::get_with`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// The read sees every write that was acknowledged to any client before it began. The shard's leader serves it.
    #[default]
    Linearizable,
    /// The read sees at least this client's own writes and everything that it has read before. Any replica can serve
    /// it.
    Sequential,
    /// Bounded staleness: the read sees every write that was acknowledged more than `max_age` ago. Any replica can
    /// serve it.
    Stale {
        /// Maximum age by the clock of the answering node, rounded down to whole milliseconds.
        max_age: Duration,
    },
}

/// The text names no [`Consistency`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected linearizable, sequential or stale:AGE with an age in ms, s or min, like stale:5s"
)]
/// The error of parsing a [`Consistency`].
pub struct UnknownConsistency;

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Linearizable => f.write_str("linearizable"),
            Self::Sequential => f.write_str("sequential"),
            Self::Stale { max_age } => write!(f, "stale:{}ms", max_age.as_millis()),
        }
    }
}

impl FromStr for Consistency {
    type Err = UnknownConsistency;

    fn from_str(text: &str) -> Result<Self, UnknownConsistency> {
        match text {
            "linearizable" => Ok(Self::Linearizable),
            "sequential" => Ok(Self::Sequential),
            _ => {
                let age = text.strip_prefix("stale:").and_then(age).ok_or(UnknownConsistency)?;
                Ok(Self::Stale { max_age: age })
            }
        }
    }
}

/// Parses an age with its unit.
fn age(text: &str) -> Option<Duration> {
    let digits = text.find(|char: char| !char.is_ascii_digit())?;
    let (number, unit) = text.split_at(digits);
    let millis_each = match unit {
        "ms" => 1,
        "s" => 1_000,
        "min" => 60_000,
        _ => return None,
    };
    let millis = number.parse::<u64>().ok()?.checked_mul(millis_each)?;
    Some(Duration::from_millis(millis))
}

/// The call that reads a key at this level.
fn get_call(key: impl Into<Bytes>, consistency: Consistency) -> Call {
    let key = Key::new(key);
    match consistency {
        Consistency::Linearizable => Call::Get { key },
        Consistency::Sequential => Call::GetReplica { key, level: Freshness::Sequential },
        Consistency::Stale { max_age } => {
            Call::GetReplica { key, level: Freshness::Stale { max_age } }
        }
    }
}

/// # Reading from replicas
impl Client {
    /// Like [`Client::get`], with a weaker consistency level that lets a follower serve the read.
    ///
    /// All clones of a client share one session, which is the scope of [`Consistency::Sequential`].
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// use kv_client::Consistency;
    ///
    /// # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
    /// let max_age = Duration::from_secs(5);
    /// let page = client.get_with("front-page", Consistency::Stale { max_age }).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`Client::get`].
    pub async fn get_with(
        &self,
        key: impl Into<Bytes>,
        consistency: Consistency,
    ) -> Result<Option<Found>, ClientError> {
        self.call(get_call(key, consistency)).await.map(driver::found_at_any)
    }

    /// Returns a token for everything that this client has written or read so far.
    /// Pass it to [`Client::join_session`] in another process to read your writes there.
    ///
    /// # Errors
    /// Fails if the client needs a timestamp from the cluster, as after reading an absent key, and cannot get one.
    pub async fn session_token(&self) -> Result<Timestamp, ClientError> {
        match self.ask(|reply| Request::Token { reply }).await? {
            Some(token) => Ok(token),
            None => self.call(Call::Timestamp).await.map(answer::timestamp),
        }
    }

    /// Makes later sequential reads of this client and its clones see everything that a [token](Client::session_token)
    /// covers.
    ///
    /// If the cluster never issued the token, those reads fail with
    /// [`FutureTimestamp`](crate::Refusal::FutureTimestamp).
    ///
    /// # Errors
    /// Only [`ClientError::Closed`].
    pub async fn join_session(&self, token: Timestamp) -> Result<(), ClientError> {
        self.ask(|reply| Request::Join { token, reply }).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_read_as_they_are_printed() {
        let stale = |millis| Consistency::Stale { max_age: Duration::from_millis(millis) };
        let known = [
            ("linearizable", Consistency::Linearizable),
            ("sequential", Consistency::Sequential),
            ("stale:0s", stale(0)),
            ("stale:5s", stale(5_000)),
            ("stale:250ms", stale(250)),
            ("stale:2min", stale(120_000)),
        ];
        for (text, level) in known {
            assert_eq!(text.parse(), Ok(level), "{text}");
            assert_eq!(level.to_string().parse(), Ok(level), "{text}");
        }
        let wrong =
            ["", "stale", "stale:", "stale:5", "stale:s", "stale:-1s", "stale:1h", "Stale:1s"];
        let far = format!("stale:{}min", u64::MAX);
        for text in wrong.into_iter().chain([far.as_str()]) {
            assert_eq!(text.parse::<Consistency>(), Err(UnknownConsistency), "{text}");
        }
    }
}
