//! The value of `--at`: a version, a time or an age.

use std::str::FromStr;
use std::time::{Duration, SystemTime};

use kv_client::Timestamp;
use kv_transfer::moment;

use crate::failure::Failure;
use crate::output::warn;
use crate::session::Session;

/// The difference between cluster time and the local clock from which the user is told.
const SKEW_MS_MAX: u64 = 5_000;
/// The same for its lead over the clocks of the nodes.
const AHEAD_MS_MAX: i64 = 500;
/// How far a backup may be dated after the local clock, before an age is no longer taken from that clock.
const LEAD_MS_MAX: u64 = 60_000;

/// A moment in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum At {
    Version(Timestamp),
    /// Milliseconds since 1970.
    Time(u64),
    Age(Duration),
}

impl FromStr for At {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if matches!(text.len(), 10 | 13) && text.parse::<u64>().is_ok() {
            return Err(
                "this looks like a Unix time, not a version; write a time such as 2030-01-31T12:00:00Z",
            );
        }
        let version = text.parse().ok().map(|number| Self::Version(Timestamp(number)));
        version
            .or_else(|| moment::read(text).map(moment::millis).map(Self::Time))
            .or_else(|| humantime::parse_duration(text).ok().map(Self::Age))
            .ok_or("expected a version such as 467142148096000000, a time such as 2030-01-31T12:00:00Z, \
             or an age such as 5m")
    }
}

impl At {
    /// The last timestamp of its millisecond, so that a time which `kv` has printed includes what it was printed for.
    fn as_of(self, now_ms: u64) -> Timestamp {
        let millis: u64 = match self {
            Self::Version(version) => return version,
            Self::Time(millis) => millis,
            Self::Age(age) => now_ms.saturating_sub(age.as_millis().try_into().unwrap_or(u64::MAX)),
        };
        Timestamp(Timestamp::at_millis(millis.min(Timestamp::MAX.millis() - 1) + 1).0 - 1)
    }

    /// The timestamp in backups that end at `newest`. Their cluster may be gone.
    pub(crate) fn in_backup(
        self,
        session: &Session,
        newest: Timestamp,
    ) -> Result<Timestamp, Failure> {
        let now_ms: u64 = moment::millis(SystemTime::now());
        if newest.millis() <= now_ms + LEAD_MS_MAX {
            return self.check(now_ms);
        }
        // Such dates do not tell how long ago a backup was taken, and an age could select one that is days older.
        let lead: String = format!(
            "the newest backup is dated {}, which is in the future: its cluster's time was ahead, or this \
             machine's clock is behind",
            shown(newest)
        );
        if matches!(self, Self::Age(age) if !age.is_zero()) {
            let next: &str = "Give --at a version, or a time by the dates of the backups.";
            return Err(Failure::Mistyped { what: lead, next: Some(next.into()) });
        }
        warn(session, &format!("--at refers to the dates of the backups; {lead}"));
        self.check(newest.millis())
    }

    /// The timestamp in the running cluster, whose time may have lagged behind the wall clocks then.
    pub(crate) fn in_cluster(self, session: &Session) -> Result<Timestamp, Failure> {
        if let Self::Version(version) = self {
            return Ok(version);
        }
        let now: Timestamp =
            session.client.wait(kv_task::catalog::timestamp(session.client.store()))?;
        let time = crate::time::fetch(session)?;
        let wall_now_ms = now.millis() + time.known_lag_ms();
        if wall_now_ms.abs_diff(moment::millis(SystemTime::now())) > SKEW_MS_MAX {
            warn(
                session,
                &format!(
                    "--at refers to the cluster's time, which differs from this machine's clock and is now {}",
                    shown(Timestamp::at_millis(wall_now_ms))
                ),
            );
        }
        let wall_ms = self.check(wall_now_ms)?.millis();
        let ahead_ms = -time.lag_ms();
        if matches!(self, Self::Time(_)) && ahead_ms > AHEAD_MS_MAX {
            let text = format!(
                "cluster time is {ahead_ms} ms ahead of the clocks, as after a failover or a restore, so --at may \
                 select an earlier moment than you mean; check the result, or give a version"
            );
            warn(session, &text);
        } else if wall_ms <= time.ahead_until_ms {
            let text = format!(
                "cluster time was ahead of the clocks at some time before {}, so --at may select an earlier moment \
                 than you mean; check the result, or give a version",
                shown(Timestamp::at_millis(time.ahead_until_ms))
            );
            warn(session, &text);
        }
        Ok(Self::Time(time.of_wall_time(wall_ms)).as_of(0).min(now))
    }

    /// A time in the future is usually one in the wrong zone, and would include the mistake that is to be undone.
    fn check(self, now_ms: u64) -> Result<Timestamp, Failure> {
        if matches!(self, Self::Time(millis) if millis > now_ms + SKEW_MS_MAX) {
            return Err(Failure::Usage(format!(
                "--at is in the future: it is now {}",
                shown(Timestamp::at_millis(now_ms))
            )));
        }
        Ok(self.as_of(now_ms))
    }
}

/// The time of a timestamp.
pub(crate) fn shown(at: Timestamp) -> String {
    moment::shown(moment::of_millis(at.millis()))
}

/// The wall time of a timestamp of the running cluster, as far as it can tell.
pub(crate) fn shown_in_cluster(session: &Session, at: Timestamp) -> String {
    let lag_ms = crate::time::fetch(session).map_or(0, |time| time.lag_at(at));
    moment::shown(moment::of_millis(at.millis() + lag_ms))
}
