//! The state of a node's own disk: its room and its speed.
//!
//! A disk counts as *stalled* if a write to the log takes half a second. Its node then cannot even vote in time, so it
//! avoids leadership without asking anyone. Any lesser slowness is only part of the node's response time.
//!
//! [`handover`](crate::node::members::handover) has the consequences.

use alloc::collections::BTreeMap;
use core::time::Duration;

use kv_types::id::AppendId;
use kv_types::time::Instant;

/// The longest acceptable write to the log, whatever the other disks need.
const WRITE_MAX: Duration = Duration::from_millis(500);
/// The time for which a disk counts as stalled after a write that took too long.
const SLOW_MEMORY: Duration = Duration::from_secs(10);
/// The time for which a disk must have had room before the node gets leaderships again. A disk that
/// fills up again and again must not get them back each time.
const ROOM_MEMORY: Duration = Duration::from_secs(300);

/// A node's own disk.
#[derive(Debug)]
pub(crate) struct Disk {
    /// True if the disk has less room than it should.
    pub(crate) is_full: bool,
    /// True if the remaining room is kept for writes that make room.
    pub(crate) is_scarce: bool,
    /// The last report of a full disk, or of its end; none since the process started.
    lacked_room_at: Option<Instant>,
    /// The writes to the log that are not durable yet, with the times at which they began.
    writes: BTreeMap<AppendId, Instant>,
    /// The durations of the last two writes.
    recent: [Duration; 2],
    /// The time until which the disk counts as slow.
    slow_until: Instant,
    /// True if more than one stall has led to that time.
    has_stalled_again: bool,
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
            recent: [Duration::ZERO; 2],
            slow_until: Instant::ZERO,
            has_stalled_again: false,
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
        self.writes.insert(id, now);
    }

    /// The time at which the oldest append that is not durable was handed out.
    pub(crate) fn unsynced_since(&self) -> Option<Instant> {
        self.writes.first_key_value().map(|(_, begun_at)| *begun_at)
    }

    /// Notes that an append is durable.
    pub(crate) fn on_durable(&mut self, now: Instant, id: AppendId) {
        let Some(begun_at) = self.writes.remove(&id) else { return };
        let taken: Duration = now.saturating_since(begun_at);
        self.recent = [taken, self.recent[0]];
        if taken >= WRITE_MAX {
            // Writes that overlap have waited for the same stall.
            let is_separate: bool = begun_at + SLOW_MEMORY >= self.slow_until;
            self.has_stalled_again =
                now < self.slow_until && (is_separate || self.has_stalled_again);
            self.slow_until = now + SLOW_MEMORY;
        }
    }

    /// The time that a write takes at present. A single slow write that has ended does not count.
    pub(crate) fn sync_time(&self, now: Instant) -> Duration {
        let unfinished: Duration = now.saturating_since(self.unsynced_since().unwrap_or(now));
        self.recent[0].min(self.recent[1]).max(unfinished)
    }

    /// Returns whether the oldest unfinished write takes too long, or a write took too long a
    /// moment ago.
    pub(crate) fn is_slow(&self, now: Instant) -> bool {
        self.keeps_stalling(now) || now < self.slow_until
    }

    /// Like [`Disk::is_slow`], except after a single stall that has ended. Any overloaded machine has those, and
    /// handing leaderships over would only take the load to the next one.
    pub(crate) fn keeps_stalling(&self, now: Instant) -> bool {
        self.unsynced_since().is_some_and(|begun_at| now >= begun_at + WRITE_MAX)
            || (self.has_stalled_again && now < self.slow_until)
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

    #[test]
    fn one_slow_write_does_not_raise_the_sync_time_but_can_stall_the_disk() {
        let mut disk = Disk::new();
        let mut write = |second: u64, taken: u64| {
            let end: Instant = after(second * 1_000 + taken);
            disk.on_begun(after(second * 1_000), AppendId(second));
            disk.on_durable(end, AppendId(second));
            (disk.sync_time(end).as_millis(), disk.is_slow(end))
        };
        write(1, 2);
        assert_eq!(write(2, 300), (2, false));
        assert_eq!(write(3, 200), (200, false));
        assert_eq!(write(4, 600), (200, true));
        assert_eq!(write(5, 2), (2, true));
        assert_eq!(write(15, 2), (2, false));
    }

    #[test]
    fn only_separate_stalls_close_together_are_a_pattern() {
        let mut disk = Disk::new();
        let mut stall = |begun_ms: u64| {
            disk.on_begun(after(begun_ms), AppendId(begun_ms));
            disk.on_durable(after(begun_ms + 600), AppendId(begun_ms));
            disk.keeps_stalling(after(begun_ms + 600))
        };
        assert_eq!(
            [0, 50, 3_000, 3_050, 20_000].map(&mut stall),
            [false, false, true, true, false]
        );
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
