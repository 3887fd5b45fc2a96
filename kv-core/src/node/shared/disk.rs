//! The state of a node's own disk: its room and its speed.
//!
//! A disk counts as slow in two cases. A write to the log took half a second. Or writes take many
//! times as long as on the disks of the others, again and again. A leader notices the latter when
//! the others commit an entry that is still on its way to the leader's own disk. If all disks are
//! slow, none of them counts as slow in this sense.
//!
//! [`handover`](crate::node::members::handover) has the consequences.

use alloc::collections::BTreeMap;
use core::time::Duration;

use crate::id::AppendId;
use crate::time::Instant;

/// The longest acceptable write to the log, whatever the other disks need.
const WRITE_MAX: Duration = Duration::from_millis(500);
/// Shorter writes never count as slow in comparison with others.
const LAG_MIN: Duration = Duration::from_millis(50);
/// A write that takes so many times as long as those of the others lags behind them.
const LAG_FACTOR: u32 = 8;
/// The time for which all writes must lag before the disk counts as slow.
const LAG_PATIENCE: Duration = Duration::from_secs(1);
/// The time for which a disk counts as slow after a write that took too long.
const SLOW_MEMORY: Duration = Duration::from_secs(10);
/// The time for which a disk must have had room before the node gets leaderships again. A disk that
/// fills up again and again must not get them back each time.
const ROOM_MEMORY: Duration = Duration::from_secs(300);

/// A write to the log that is not durable yet.
#[derive(Clone, Copy, Debug)]
struct Write {
    begun_at: Instant,
    /// The time at which other nodes were known to hold a part of it durably.
    overtaken_at: Option<Instant>,
}

/// A node's own disk.
#[derive(Debug)]
pub(crate) struct Disk {
    /// True if the disk has less room than it should.
    pub(crate) is_full: bool,
    /// True if the remaining room is kept for writes that make room.
    pub(crate) is_scarce: bool,
    /// The last report of a full disk, or of its end; none since the process started.
    lacked_room_at: Option<Instant>,
    writes: BTreeMap<AppendId, Write>,
    /// The longest acceptable write at present.
    write_max: Duration,
    /// The time since which all writes lag behind those of others.
    lags_since: Option<Instant>,
    /// The time until which the disk counts as slow.
    slow_until: Instant,
    /// The first and the last time at which the node found its disk slow, without a long pause in
    /// between.
    found_slow: Option<(Instant, Instant)>,
}

impl Disk {
    pub(crate) fn new() -> Self {
        Self {
            is_full: false,
            is_scarce: false,
            lacked_room_at: None,
            writes: BTreeMap::new(),
            write_max: WRITE_MAX,
            lags_since: None,
            slow_until: Instant::ZERO,
            found_slow: None,
        }
    }

    pub(crate) fn set_full(&mut self, now: Instant, is_full: bool) {
        self.is_full = is_full;
        self.lacked_room_at = Some(now);
    }

    /// Returns whether the disk has too little room for a leader.
    pub(crate) fn lacks_room(&self) -> bool {
        self.is_full && !planted!(FullDiskLeads)
    }

    /// Returns whether the disk may soon have too little room, because it had too little not long
    /// ago.
    pub(crate) fn may_lack_room(&self, now: Instant) -> bool {
        let is_recent = self.lacked_room_at.is_some_and(|at| now < at + ROOM_MEMORY);
        self.lacks_room() || (is_recent && !planted!(FullDiskLeads))
    }

    /// Notes that an append was handed out.
    pub(crate) fn on_begun(&mut self, now: Instant, id: AppendId) {
        if now >= self.slow_until {
            self.write_max = WRITE_MAX;
        }
        self.writes.insert(id, Write { begun_at: now, overtaken_at: None });
    }

    /// Notes that other nodes hold a part of an append durably that is not durable here.
    pub(crate) fn on_overtaken(&mut self, now: Instant, id: AppendId) {
        if let Some(write) = self.writes.get_mut(&id) {
            write.overtaken_at.get_or_insert(now);
        }
    }

    /// The time at which the oldest append that is not durable was handed out.
    pub(crate) fn unsynced_since(&self) -> Option<Instant> {
        self.writes.first_key_value().map(|(_, write)| write.begun_at)
    }

    /// Notes that an append is durable.
    pub(crate) fn on_durable(&mut self, now: Instant, id: AppendId) {
        let Some(Write { begun_at, overtaken_at }) = self.writes.remove(&id) else { return };
        let taken = now.saturating_since(begun_at);
        let lags = overtaken_at.is_some_and(|at| {
            taken >= LAG_MIN && taken >= at.saturating_since(begun_at) * LAG_FACTOR
        });
        if lags {
            let since = *self.lags_since.get_or_insert(begun_at);
            if now >= since + LAG_PATIENCE {
                // A follower cannot compare its disk with others, so the leader's finding stays as
                // a limit.
                self.write_max = self.write_max.min(taken / 2);
            }
        } else if overtaken_at.is_some() || taken < LAG_MIN {
            self.lags_since = None;
        }
        if taken >= self.write_max {
            self.slow_until = now + SLOW_MEMORY;
        }
    }

    /// Returns whether the oldest unfinished write takes too long, or a write took too long a
    /// moment ago.
    pub(crate) fn is_slow(&self, now: Instant) -> bool {
        let is_late = |write: &Write| now >= write.begun_at + self.write_max;
        self.writes.values().next().is_some_and(is_late) || now < self.slow_until
    }

    /// Notes that the node finds its disk slow. Returns whether it has found so again and again for
    /// at least that time.
    pub(crate) fn was_slow_for(&mut self, now: Instant, at_least: Duration) -> bool {
        let before = self.found_slow.filter(|(_, last)| now < *last + at_least);
        let first = before.map_or(now, |(first, _)| first);
        self.found_slow = Some((first, now));
        now >= first + at_least
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant::from_nanos(1_000_000_000);

    fn after(ms: u64) -> Instant {
        START + Duration::from_millis(ms)
    }

    /// Writes one after the other for two seconds, where each write takes `taken` ms here and
    /// `others` ms on the disks of the others. Returns whether the disk is slow then.
    fn is_slow_after(taken: u64, others: u64) -> bool {
        let mut disk = Disk::new();
        for (id, begun) in (1..).zip((0..2_000).step_by(taken as usize)) {
            disk.on_begun(after(begun), AppendId(id));
            disk.on_overtaken(after(begun + others), AppendId(id));
            disk.on_durable(after(begun + taken), AppendId(id));
        }
        disk.is_slow(after(2_000))
    }

    #[test]
    fn a_disk_is_slow_by_itself_or_in_comparison() {
        assert!(is_slow_after(600, 600));
        assert!(is_slow_after(100, 5));
        assert!(!is_slow_after(100, 50), "all are slow");
        assert!(!is_slow_after(40, 1), "nobody minds");
    }

    #[test]
    fn one_write_that_lags_is_an_accident() {
        let mut disk = Disk::new();
        for (id, taken) in (1..).zip([300, 2, 300, 2, 300, 2, 300, 2]) {
            let begun = id * 400;
            disk.on_begun(after(begun), AppendId(id));
            disk.on_overtaken(after(begun + 1), AppendId(id));
            disk.on_durable(after(begun + taken), AppendId(id));
            assert!(!disk.is_slow(after(begun + taken)));
        }
    }

    #[test]
    fn a_disk_that_was_slow_in_comparison_stays_so_while_its_writes_take_as_long() {
        let mut disk = Disk::new();
        let mut write = |id: u64, taken: u64, is_compared: bool| {
            let begun = id * 1_000;
            disk.on_begun(after(begun), AppendId(id));
            if is_compared {
                disk.on_overtaken(after(begun + 1), AppendId(id));
            }
            disk.on_durable(after(begun + taken), AppendId(id));
            disk.is_slow(after(begun + 900))
        };
        assert!(!write(1, 100, true));
        assert!(write(2, 100, true));
        assert!((3..30).all(|id| write(id, 100, false)));
        assert!((30..39).all(|id| write(id, 2, false)), "remembered");
        assert!((40..50).all(|id| !write(id, 100, false)), "and forgotten");
    }

    #[test]
    fn room_must_have_been_there_for_a_while() {
        let mut disk = Disk::new();
        assert!(!disk.may_lack_room(START));
        disk.set_full(START, true);
        assert!(disk.may_lack_room(after(900_000)));
        disk.set_full(after(900_000), false);
        assert!(disk.may_lack_room(after(901_000)));
        assert!(!disk.may_lack_room(after(1_200_000)));
    }
}
