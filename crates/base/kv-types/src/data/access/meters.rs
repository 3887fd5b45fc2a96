//! Per-user rate limits. A node has one set of meters for requests to its shards, and one for its frontends.
//!
//! A meter is the time up to which its user has spent the allowance. A request is taken while that is less than a
//! second ahead, and may then overdraw: so a second's allowance can come at once, and no request is too large for ever.

use alloc::collections::BTreeMap;
use alloc::format;
use core::time::Duration;

use super::{AccessChange, User, UserId};
use crate::codec;
use crate::keyspace::KeyspaceChange;
use crate::time::Instant;
use crate::wire::{ClientRequest, Refusal, TxnRequest};

const BURST: Duration = Duration::from_secs(1);
/// The sessions that a user who is no administrator opens per second. A shard keeps 4,096 and forgets the oldest, so
/// others keep theirs for longer than a call lasts.
const SESSIONS_PER_SECOND: u64 = 200;

#[derive(Clone, Copy, Debug, Default)]
struct Meter {
    rate: Option<u64>,
    spent_until: Instant,
}

impl Meter {
    fn add(&mut self, count: usize) {
        let nanos = |rate: u64| (count as u64).saturating_mul(1_000_000_000) / rate.max(1);
        self.spent_until = self.spent_until + Duration::from_nanos(self.rate.map_or(0, nanos));
    }

    /// Fails if the user must wait.
    fn check(
        &mut self,
        now: Instant,
        user: &User,
        rate: Option<u64>,
        unit: &str,
    ) -> Result<(), Refusal> {
        // A debt is forgiven with its limit.
        self.spent_until = if rate == self.rate { self.spent_until.max(now) } else { now };
        self.rate = rate;
        match self.spent_until.saturating_since(now).checked_sub(BURST).zip(rate) {
            Some((wait, rate)) => Err(Refusal::limited(
                &format!("user '{}' may use {rate} {unit} per second", user.name),
                wait,
            )),
            None => Ok(()),
        }
    }
}

/// The meters of requests, bytes and sessions of each user that has been here.
#[derive(Debug, Default)]
pub struct Meters(BTreeMap<UserId, [Meter; 3]>);

impl Meters {
    /// Counts a request to a shard.
    ///
    /// # Errors
    /// If the user is over a limit. *Nothing was counted.*
    pub fn take(
        &mut self,
        now: Instant,
        (id, user): (UserId, &User),
        request: &ClientRequest,
        is_admin: impl Fn() -> bool,
    ) -> Result<(), Refusal> {
        if matches!(request, ClientRequest::OpenSession { .. }) && !is_admin() {
            let [.., sessions] = self.0.entry(id).or_default();
            sessions.check(now, user, Some(SESSIONS_PER_SECOND), "sessions")?;
            sessions.add(1);
        } else if user.is_rate_limited() && is_work(request, is_admin) {
            self.allowance(now, (id, user))?;
            self.charge(id, request_count(request).max(1), codec::encoded_bytes(request));
        }
        Ok(())
    }

    /// The number of requests that a user may make right now, at least one.
    ///
    /// # Errors
    /// If the user is over a limit.
    pub fn allowance(
        &mut self,
        now: Instant,
        (id, user): (UserId, &User),
    ) -> Result<usize, Refusal> {
        let [requests, bytes, _] = self.0.entry(id).or_default();
        requests.check(now, user, user.limits.requests, "requests")?;
        bytes.check(now, user, user.limits.bytes, "bytes")?;
        let left: Duration = (now + BURST).saturating_since(requests.spent_until);
        let count = |rate: u64| (rate.saturating_mul(left.as_millis() as u64) / 1_000) as usize;
        Ok(requests.rate.map_or(usize::MAX, count).max(1))
    }

    /// Counts requests and bytes that have been let through.
    pub fn charge(&mut self, id: UserId, request_count: usize, byte_count: usize) {
        if let Some([requests, bytes, _]) = self.0.get_mut(&id) {
            requests.add(request_count);
            bytes.add(byte_count);
        }
    }
}

impl User {
    /// Returns whether the user's requests or bytes per second are limited.
    pub fn is_rate_limited(&self) -> bool {
        self.limits.requests.or(self.limits.bytes).is_some()
    }
}

/// The number of requests that a batch stands for, so that batching does not change a user's limit.
#[expect(clippy::wildcard_enum_match_arm, reason = "no other request is a batch")]
fn request_count(request: &ClientRequest) -> usize {
    match request {
        ClientRequest::ReadMany { keys, .. } => keys.len(),
        ClientRequest::SelectMany { shards, .. } => shards.len(),
        _ => 1,
    }
}

/// Returns whether a request counts. Those that find a node, give something up or lift a limit always pass.
#[expect(clippy::wildcard_enum_match_arm, reason = "a further request counts")]
fn is_work(request: &ClientRequest, is_admin: impl Fn() -> bool) -> bool {
    let ends = |step: &TxnRequest| matches!(step, TxnRequest::Beat | TxnRequest::Rollback);
    match request {
        ClientRequest::TxnWith(with) => !ends(&with.step),

        ClientRequest::ChangeKeyspace { change, .. } => match change {
            KeyspaceChange::Release(_) => false,
            KeyspaceChange::Access { change, .. }
                if matches!(**change, AccessChange::RemoveToken(..)) =>
            {
                false
            }
            _ => !is_admin(),
        },
        _ => !matches!(
            request,
            ClientRequest::Map
                | ClientRequest::OpenSession { .. }
                | ClientRequest::Outcome { .. }
                | ClientRequest::Access
        ),
    }
}
