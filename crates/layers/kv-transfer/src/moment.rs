//! Moments as people and files write them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::{DateTime, FixedOffset};

/// A date and time with its zone, as RFC 3339 or a database writes it. One before 1970 is as good as 1970.
pub fn read(text: &str) -> Option<SystemTime> {
    let time: DateTime<FixedOffset> = text.parse().ok()?;
    Some(SystemTime::from(time).max(UNIX_EPOCH))
}

/// A moment in UTC, to the millisecond.
pub fn shown(time: SystemTime) -> String {
    humantime::format_rfc3339_millis(time).to_string()
}

/// The moment so many milliseconds after the beginning of 1970.
pub fn of_millis(millis: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(millis)
}

/// The milliseconds since 1970, rounded up so that nothing expires early.
pub fn millis(time: SystemTime) -> u64 {
    let since: Duration = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_may_have_any_zone_and_needs_one() {
        for text in
            ["2030-01-31T12:00:00Z", "2030-01-31 17:30:00+05:30", "2030-01-31T07:00:00.0-0500"]
        {
            assert_eq!(
                read(text).map(shown).as_deref(),
                Some("2030-01-31T12:00:00.000Z"),
                "{text}"
            );
        }
        assert_eq!(read("1900-01-01T00:00:00Z"), Some(UNIX_EPOCH));
        assert_eq!(read("2030-01-31 12:00:00"), None);
    }
}
