//! Times that cross from one cluster to another, whose cluster time may differ.
//!
//! A cluster that lags behind the wall clocks dates its expiry times in the past. Copied as they are, they would have
//! passed elsewhere. And a cluster that takes over another's data must not reuse its versions as fencing tokens.

use kv_router::{Call, CallError};
use kv_task::{Store, StoreError as _, catalog};
use kv_types::id::Timestamp;
use kv_types::planted;
use kv_types::wire::AdminRequest;

use crate::moment;
use crate::mutants::Mutant;
use crate::record::{Item, Record};

/// A moment of a cluster, and how far its time was behind the wall clocks then.
#[derive(Clone, Copy, Debug, Default)]
pub struct SourceTime {
    /// The moment.
    pub at: Timestamp,
    /// The lag.
    pub lag_ms: u64,
}

impl SourceTime {
    /// A recent timestamp of a running cluster, with its lag.
    pub async fn of<S: Store>(store: &S, at: Timestamp) -> Result<Self, S::Error> {
        Ok(Self { at, lag_ms: catalog::time(store).await?.known_lag_ms() })
    }

    /// The wall time at which the source would reach an expiry time. It gains a third of the way by catching up.
    pub fn wall_ms(self, end_ms: u64) -> u64 {
        match end_ms.saturating_sub(self.at.millis()) {
            0 => end_ms,
            left_ms => end_ms + self.lag_ms.saturating_sub(left_ms / 3),
        }
    }

    /// An item with its expiry in wall time.
    pub fn convert_item(self, item: &mut Item) {
        if let Item::Field { expires: Some(end), .. } = item {
            *end = moment::of_millis(self.wall_ms(moment::millis(*end)));
        }
    }

    /// A record with its expiries in wall time.
    pub fn convert(self, mut record: Record) -> Record {
        if self.lag_ms > 0 {
            record.expires =
                record.expires.map(|end| moment::of_millis(self.wall_ms(moment::millis(end))));
            self.convert_item(&mut record.item);
        }
        record
    }
}

/// The members' time if cluster time lags behind it. Restored keys that are due by then would not expire by themselves.
pub(crate) async fn time_ahead_of_cluster<S: Store>(store: &S) -> Result<Option<u64>, S::Error> {
    let time = catalog::time(store).await?;
    Ok((time.known_lag_ms() > 0).then_some(time.cluster_ms + time.known_lag_ms()))
}

/// Makes all later versions of a cluster higher than any that the source of a backup can have issued. Returns false,
/// and changes nothing, if the cluster's format version or the user's permissions do not allow that.
///
/// # Errors
/// Also if `past`, the backup's timestamp, is far ahead of the clocks and this is not forced. The call can be repeated.
pub async fn advance_time<S: Store>(
    store: &S,
    past: Timestamp,
    force: bool,
) -> Result<bool, S::Error> {
    planted!(Mutant::RestoreDoesNotAdvance, return Ok(true));

    match store.call(Call::Admin(AdminRequest::AdvanceTime { past, force })).await {
        Ok(_) => Ok(true),
        Err(error) => match error.call_error() {
            Some(CallError::Refused(refusal)) if refusal.is_denial() => Ok(false),
            _ => Err(error),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiry_keeps_the_time_that_it_has_left() {
        let source = SourceTime { at: Timestamp::at_millis(1_000_000), lag_ms: 3_600_000 };
        let now_ms = 1_000_000 + 3_600_000;
        // A TTL of 30 minutes is stored as 45, because cluster time runs at 1.5 times real speed.
        assert_eq!(source.wall_ms(1_000_000 + 2_700_000), now_ms + 1_800_000);
        assert_eq!(source.wall_ms(90_000_000), 90_000_000, "it has caught up by then");
        assert_eq!(source.wall_ms(999_000), 999_000, "it has expired");
    }
}
