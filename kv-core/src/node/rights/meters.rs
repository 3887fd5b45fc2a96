//! The use that each user makes of this node.
//!
//! A meter is the time up to which its user has spent the allowance. A request is taken while that is less than a
//! second ahead, and may then overdraw: so a second's allowance can come at once, and no request is too large for ever.

use alloc::collections::BTreeMap;
use alloc::format;
use core::time::Duration;

use crate::access::{User, UserId};
use crate::codec;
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

    /// Returns the time until the user may go on, if that is not now.
    fn wait(&mut self, now: Instant, rate: Option<u64>) -> Option<Duration> {
        // A debt is forgiven with its limit.
        self.spent_until = if rate == self.rate { self.spent_until.max(now) } else { now };
        self.rate = rate;
        self.spent_until.saturating_since(now).checked_sub(BURST)
    }
}

/// The meters of requests, bytes and sessions of each user that has been here.
#[derive(Debug, Default)]
pub(super) struct Meters(BTreeMap<UserId, [Meter; 3]>);

impl Meters {
    /// Counts a request, or refuses it.
    pub(super) fn take(
        &mut self,
        now: Instant,
        (id, user): (UserId, &User),
        request: &ClientRequest,
        is_admin: impl FnOnce() -> bool,
    ) -> Result<(), Refusal> {
        let opens: bool = matches!(request, ClientRequest::OpenSession { .. }) && !is_admin();
        let is_limited: bool =
            user.limits.requests.or(user.limits.bytes).is_some() && is_work(request);
        if !opens && !is_limited {
            return Ok(());
        }
        let [requests, bytes, sessions] = self.0.entry(id).or_default();
        let check = |meter: &mut Meter, rate: Option<u64>, what: &str| match (
            meter.wait(now, rate),
            rate,
        ) {
            (Some(wait), Some(rate)) => Err(Refusal::limited(
                &format!("user '{}' may use {rate} {what} per second", user.name),
                wait,
            )),
            _ => Ok(()),
        };
        if opens {
            return check(sessions, Some(SESSIONS_PER_SECOND), "sessions")
                .map(|()| sessions.add(1));
        }
        check(requests, user.limits.requests, "requests")?;
        check(bytes, user.limits.bytes, "bytes")?;
        requests.add(1);
        bytes.add(codec::encoded_bytes(request));
        Ok(())
    }

    /// Counts the bytes of a reply.
    pub(super) fn charge(&mut self, id: UserId, count: usize) {
        self.0.get_mut(&id).into_iter().for_each(|[_, bytes, _]| bytes.add(count));
    }
}

/// Returns whether a request counts. Those that find a node, end a transaction or lift a limit always pass.
#[expect(clippy::wildcard_enum_match_arm, reason = "a further request counts")]
fn is_work(request: &ClientRequest) -> bool {
    let ends = |step: &TxnRequest| matches!(step, TxnRequest::Beat | TxnRequest::Rollback);
    match request {
        ClientRequest::Txn { step, .. } => !ends(step),
        ClientRequest::TxnUntil { step, .. } | ClientRequest::TxnChecked { step, .. } => {
            !ends(step)
        }
        _ => !matches!(
            request,
            ClientRequest::Map
                | ClientRequest::OpenSession { .. }
                | ClientRequest::Outcome { .. }
                | ClientRequest::Access
                | ClientRequest::ChangeKeyspace { .. }
        ),
    }
}
