//! Issuers against wrong clocks, outages and changes of leaders. Time passes by hand.

use alloc::vec::Vec;

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(86_400);
const YEAR: Duration = Duration::from_secs(31_536_000);
/// The true time at which every history begins.
const BEGIN: Duration = Duration::from_secs(1_800_000_000);

fn clocks(now: Duration, wall: Duration) -> Clocks {
    Clocks { now: Instant::ZERO + now, wall }
}

/// An issuer in a new cluster, whose clock shows so many milliseconds.
fn issuer(clock: u64) -> Issuer {
    let wall = Duration::from_millis(clock);
    let clocks = clocks(SECOND, wall);
    let bound = clocks.first_raise(SECOND).apply(Timestamp(0));
    Issuer::new(Term(1), (Timestamp(0), bound), (Instant::ZERO, Instant::ZERO + SECOND), clocks)
}

#[test]
fn timestamps_grow_whatever_the_clock_does() {
    let mut issuer = issuer(10_000);
    let mut last = Timestamp(0);
    for (step, clock) in [10_000, 10_000, 12_999, 500, 0, 11_000, 10_001].into_iter().enumerate() {
        let now = SECOND + Duration::from_millis(100 * step as u64);
        let first = issuer.issue(clocks(now, Duration::from_millis(clock)), 3).expect("room");
        assert!(first > last, "{first} after {last} at {clock}");
        assert!(first.millis() >= last.millis(), "the clock part does not go back either");
        last = first.after(2);
    }
}

#[test]
fn timestamps_of_a_busy_millisecond_have_distinct_revisions() {
    let (mut issuer, now) = (issuer(10_000), clocks(SECOND, Duration::from_secs(10)));
    while let Some(first) = issuer.issue(now, 1_000) {
        assert_eq!(revision::timestamp(revision::of(first.after(999))), first.after(999));
    }
    assert!(issuer.is_low(now), "a request that waits for the bound must get it raised");
}

#[test]
fn nothing_is_issued_above_the_bound() {
    let mut issuer = issuer(10_000);
    let at = |ms| clocks(SECOND + Duration::from_millis(ms), Duration::from_millis(10_000 + ms));
    let mut issued = 0;
    while let Some(first) = issuer.issue(at(2_999), COUNT_MAX) {
        assert!(first.after(u64::from(COUNT_MAX) - 1) <= Timestamp::at_millis(13_000));
        issued += 1;
    }
    assert_eq!(issued, 4, "a millisecond has as many as four of the largest requests");
    assert_eq!(issuer.issue(at(3_001), 1), None);
    assert_eq!(issuer.issue(at(4_000), 1), None);
}

/// Timestamps of long ago would do for the order, but the next ones would leap.
#[test]
fn what_does_not_fit_below_the_bound_waits_for_a_raise() {
    let mut issuer = issuer(10_000);
    assert!(issuer.issue(clocks(SECOND, 10 * SECOND), 1).is_some());
    let at_bound = clocks(4 * SECOND, 13 * SECOND);
    assert_eq!(issuer.issue(at_bound, 2), None);
    assert!(issuer.is_low(at_bound), "a raise comes");
}

#[test]
fn a_new_leader_starts_above_all_that_an_old_one_may_issue() {
    let mut old = issuer(10_000);
    let bound = old.bound;
    // Its clock is far behind.
    let late = clocks(2 * SECOND, Duration::ZERO);
    let above = late.first_raise(SECOND).apply(bound);
    let mut new = Issuer::new(Term(2), (bound, above), (Instant::ZERO + SECOND, late.now), late);
    let first = new.issue(late, 1).expect("there is room above the old bound");
    while let Some(stale) = old.issue(clocks(2 * SECOND, Duration::from_millis(11_000)), COUNT_MAX)
    {
        assert!(stale.after(u64::from(COUNT_MAX) - 1) < first);
    }
}

#[test]
fn a_clock_that_is_set_during_the_first_raise_neither_stops_timestamps_nor_leaves_them_behind() {
    let bound: Timestamp = clocks(SECOND, BEGIN).first_raise(SECOND).apply(Timestamp(0));
    for (wall, shown) in [(BEGIN - HOUR, BEGIN), (BEGIN + HOUR, BEGIN + AHEAD)] {
        let set: Clocks = clocks(SECOND, wall);
        let mut issuer = Issuer::new(
            Term(1),
            (Timestamp(0), bound),
            (Instant::ZERO, Instant::ZERO + SECOND),
            set,
        );
        assert_eq!(issuer.issue(set, 1), Some(Timestamp::at_millis(millis(shown))));
    }
}

/// A leader is elected when the last raise is `idle` old, and the clock part a day behind. Its wall clock shows `wall`
/// for its first raise, and is right from then on. Returns the share of 1,000 requests that must wait for a raise, if
/// one comes whenever a raise can be through.
fn share_that_waits(idle: Duration, wall: Duration, latency: Duration) -> f64 {
    let before: Timestamp = Timestamp::at_millis(millis(BEGIN - DAY));
    let right = |now: Duration| clocks(now, BEGIN + now);
    let mut bound: Timestamp = clocks(idle, wall).first_raise(idle).apply(before);
    let (mut raised_at, mut now): (Duration, Duration) = (idle, idle + latency);
    let times: (Instant, Instant) = (Instant::ZERO, Instant::ZERO + raised_at);
    let mut issuer = Issuer::new(Term(2), (before, bound), times, right(now));
    let mut count: u32 = 0;
    for _ in 0..1_000 {
        if issuer.issue(right(now), 1).is_none() {
            bound = issuer.raise(right(now), now - raised_at).apply(bound);
            issuer.on_raised(bound);
            (raised_at, count) = (now, count + 1);
        }
        now += latency;
    }
    f64::from(count) / 1_000.0
}

#[test]
fn a_clock_that_is_corrected_during_an_election_does_not_stop_timestamps() {
    let share: f64 = share_that_waits(HOUR, BEGIN - YEAR, LATENCY);
    assert!(share < 0.1, "{share}");
}

#[test]
fn raises_catch_up_with_the_clock_part_however_quick_they_are() {
    for micros in (100..4_000).step_by(100) {
        let share: f64 = share_that_waits(Duration::ZERO, BEGIN, Duration::from_micros(micros));
        assert!(share < 0.1, "{share} at {micros} µs");
    }
}

#[test]
fn every_raise_makes_room() {
    let mut bound = Raise { unix_ms: 0, advance_max_ms: 0 }.apply(Timestamp(0));
    for _ in 0..10 {
        let after = Raise { unix_ms: 0, advance_max_ms: 0 }.apply(bound);
        assert!(after > bound);
        bound = after;
    }
}

/// A meta group that issues timestamps every 20 ms, and the true time.
struct World {
    /// True time since [`BEGIN`].
    now: Duration,
    bound: Timestamp,
    /// The time of the last raise.
    raised_at: Duration,
    term: Term,
    issued: Vec<(Duration, Timestamp)>,
}

/// From the proposal of a raise until it is applied.
const LATENCY: Duration = Duration::from_millis(20);

impl World {
    fn new() -> Self {
        let (now, raised_at) = (Duration::ZERO, Duration::ZERO);
        Self { now, bound: Timestamp(0), raised_at, term: Term(0), issued: Vec::new() }
    }

    /// All processes begin anew after `time`, and forget when the bound was raised.
    fn restart_all(&mut self, time: Duration) {
        self.now += time;
        self.raised_at = self.now;
    }

    /// A new leader issues for some time. Its clock shows the true time and `ahead`, less `behind`.
    fn lead(&mut self, time: Duration, ahead: Duration, behind: Duration) {
        self.now += SECOND;
        self.term = self.term.next();
        let end = self.now + time;
        let clocks = |now: Duration| clocks(now, BEGIN + now + ahead - behind);
        let (before, since) = (self.bound, Instant::ZERO + self.raised_at);
        self.apply(clocks(self.now).first_raise(self.now - self.raised_at));
        let bounds = (before, self.bound);
        let mut issuer = Issuer::new(
            self.term,
            bounds,
            (since, Instant::ZERO + self.raised_at),
            clocks(self.now),
        );
        while self.now < end {
            let first = issuer.issue(clocks(self.now), 5);
            self.issued.extend(first.map(|first| (self.now, first)));
            let is_due = self.now >= self.raised_at + Duration::from_millis(250);
            if first.is_none() || is_due && issuer.is_low(clocks(self.now)) {
                let raise = issuer.raise(clocks(self.now), self.now - self.raised_at);
                self.apply(raise);
                issuer.on_raised(self.bound);
            } else {
                self.now += LATENCY;
            }
        }
    }

    fn apply(&mut self, raise: Raise) {
        self.bound = raise.apply(self.bound);
        self.raised_at = self.now;
        self.now += LATENCY;
    }

    /// The lead of the clock part over the true time, in seconds.
    fn ahead(&self) -> f64 {
        let (at, last) = self.issued.last().expect("something was issued");
        last.millis() as f64 / 1e3 - (BEGIN + *at).as_secs_f64()
    }

    /// Checks that from `begin` on the clock part never stood still and never leapt; it may move by
    /// `AHEAD` where leaders change.
    #[track_caller]
    fn check_speed(&self, begin: usize) {
        for pair in self.issued[begin..].windows(2) {
            let [(before, one), (after, other)] = pair else { unreachable!() };
            assert!(other > one, "{other} after {one}");
            let (passed, moved) = (*after - *before, other.millis() - one.millis());
            let changes = if passed >= SECOND { millis(AHEAD) } else { 0 };
            let passed = millis(passed);
            assert!(moved + 1 >= passed / 2, "it moved {moved} ms in {passed} ms at {before:?}");
            assert!(moved <= 2 * passed + 1 + changes, "it leapt {moved} ms at {before:?}");
        }
    }
}

const RIGHT: (Duration, Duration) = (Duration::ZERO, Duration::ZERO);

#[test]
fn after_an_outage_of_all_the_clock_part_moves_on_and_catches_up() {
    for outage in [600 * SECOND, 30 * DAY] {
        let mut world = World::new();
        world.lead(10 * SECOND, RIGHT.0, RIGHT.1);
        let begin = world.issued.len();
        world.restart_all(outage);
        world.lead(60 * SECOND, RIGHT.0, RIGHT.1);
        world.check_speed(begin);
        let (_, first) = world.issued[begin];
        assert!(first.millis() - world.issued[begin - 1].1.millis() < 6_000, "it goes on");
        let behind = -world.ahead();
        let expected = outage.as_secs_f64() - 30.0;
        assert!((behind - expected).abs() < 5.0, "{behind} s behind, not {expected}");
    }
    let mut world = World::new();
    world.lead(10 * SECOND, RIGHT.0, RIGHT.1);
    world.restart_all(600 * SECOND);
    world.lead(1_250 * SECOND, RIGHT.0, RIGHT.1);
    assert!(world.ahead().abs() < 0.1, "{} s ahead", world.ahead());
}

/// A quiet time that the new leader has seen is made up for at once.
#[test]
fn after_a_quiet_time_the_clock_part_is_where_it_should_be() {
    let mut world = World::new();
    world.lead(10 * SECOND, RIGHT.0, RIGHT.1);
    world.now += 8 * HOUR;
    let begin = world.issued.len();
    world.lead(10 * SECOND, RIGHT.0, RIGHT.1);
    world.check_speed(begin);
    assert!(world.issued[begin].1.millis() >= millis(BEGIN + 8 * HOUR));
    assert!(world.ahead().abs() < 0.1, "{} s ahead", world.ahead());
}

#[test]
fn first_leader_with_a_wrong_clock_is_corrected_slowly() {
    for (ahead, behind) in [(YEAR, Duration::ZERO), (Duration::ZERO, YEAR)] {
        let mut world = World::new();
        world.lead(10 * SECOND, ahead, behind);
        let before = world.ahead();
        assert!((before.abs() - YEAR.as_secs_f64()).abs() < 1.0, "taken as it is");
        world.lead(600 * SECOND, RIGHT.0, RIGHT.1);
        world.check_speed(0);
        let corrected = before.abs() - world.ahead().abs();
        assert!((290.0..=310.0).contains(&corrected), "by {corrected} s in ten minutes");
    }
}

#[test]
fn leader_with_a_wrong_clock_carries_nobody_away() {
    let mut world = World::new();
    world.lead(10 * SECOND, RIGHT.0, RIGHT.1);
    world.lead(100 * SECOND, YEAR, Duration::ZERO);
    assert!((49.0..55.0).contains(&world.ahead()), "{} s ahead", world.ahead());
    world.lead(120 * SECOND, RIGHT.0, RIGHT.1);
    assert!(world.ahead().abs() < 0.1, "{} s ahead", world.ahead());
    world.check_speed(0);
}

/// However often leaders change, and whatever their clocks show.
#[test]
fn changes_of_leaders_do_not_push_the_clock_part() {
    for (ahead, speed_max) in [(Duration::ZERO, 1.1), (YEAR, 2.0)] {
        let mut world = World::new();
        world.lead(10 * SECOND, RIGHT.0, RIGHT.1);
        let (begin, first) = *world.issued.last().expect("something was issued");
        for _ in 0..100 {
            world.lead(SECOND / 5, ahead, Duration::ZERO);
        }
        world.check_speed(0);
        let (end, last) = *world.issued.last().expect("something was issued");
        let moved = (last.millis() - first.millis()) as f64 / 1e3;
        let passed = (end - begin).as_secs_f64();
        assert!(moved <= passed * speed_max + 3.1, "{moved} s in {passed} s");
    }
}

/// A leader whose clock is ahead raises the bound and is gone, and the next one starts at that bound.
#[test]
fn two_changes_at_once_add_no_more_than_one() {
    for led_ms in (0..6_000).step_by(100) {
        for pause in [0, 1, 2, 5, 60].map(|seconds| seconds * SECOND) {
            let mut world = World::new();
            world.lead(SECOND + Duration::from_millis(led_ms), RIGHT.0, RIGHT.1);
            let (at, last) = *world.issued.last().expect("something was issued");
            world.now += pause;
            let ahead = clocks(world.now, BEGIN + world.now + HOUR);
            world.apply(ahead.first_raise(world.now - world.raised_at));
            let (moved, passed) = (world.bound.millis() - last.millis(), millis(world.now - at));
            assert!(moved <= 2 * passed + millis(AHEAD), "{moved} ms in {passed} ms");
        }
    }
}

/// Beyond it timestamps would run out; they are issued all the same.
#[test]
fn clock_at_the_end_of_time_stops_nothing() {
    let mut world = World::new();
    world.lead(5 * SECOND, 10_000 * YEAR, Duration::ZERO);
    world.lead(5 * SECOND, RIGHT.0, RIGHT.1);
    assert!(world.issued.len() > 400, "{}", world.issued.len());
    assert!(world.issued.is_sorted_by(|(_, one), (_, other)| one < other));
}
