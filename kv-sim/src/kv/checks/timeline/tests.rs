//! Tests of the timeline, and the events from which tests of availability make theirs.

use kv_types::id::Term;

use super::*;
use crate::kv::clients::keys::final_key;
use crate::kv::tests::scenario;

const SECOND: u64 = 1_000_000_000;

pub(in crate::kv) fn fault(kind: FaultKind, edge: FaultEdge) -> FaultEvent {
    FaultEvent { kind, edge, detail: String::new() }
}

/// A client begins to write to a shard.
fn call(timeline: &mut Timeline, at: u64, process: u64, shard: u32) {
    let key = final_key(shard, timeline.shard_count);
    timeline.on_operation(at, process, [&key], None::<Result<(), &str>>);
}

/// A shard acknowledges a write at once.
pub(in super::super) fn reply(timeline: &mut Timeline, at: u64, shard: u32) {
    call(timeline, at, 0, shard);
    let key = final_key(shard, timeline.shard_count);
    timeline.on_operation(at, 0, [&key], Some(Ok::<_, &str>(())));
}

/// Two shards, elections of at most two seconds.
fn timeline() -> Timeline {
    Timeline::new(&scenario("cluster.shards = 2"))
}

fn heal(timeline: &mut Timeline, begin: u64, end: u64, kind: FaultKind) {
    timeline.on_fault(begin, &fault(kind, FaultEdge::Begins), 1);
    timeline.on_fault(end, &fault(kind, FaultEdge::Ends), 0);
}

#[test]
fn the_first_write_of_each_shard_after_a_heal_is_measured() {
    let mut timeline = timeline();
    reply(&mut timeline, SECOND, 1);
    heal(&mut timeline, 2 * SECOND, 5 * SECOND, FaultKind::Partition);
    for (at, shard) in [(6, 1), (7, 1), (8, 2), (9, 2)] {
        reply(&mut timeline, at * SECOND, shard);
    }
    timeline.finish();
    let measures = timeline.measures();
    assert_eq!(measures.first_writes_ms, [1_000.0, 3_000.0]);
    assert_eq!(measures.first_write_bound_ms, Some(4_000.0));
}

#[test]
fn a_write_whose_start_is_unknown_measures_nothing() {
    let mut timeline = timeline();
    heal(&mut timeline, SECOND, 2 * SECOND, FaultKind::Partition);
    timeline.on_operation(9 * SECOND, 0, [&final_key(1, 2)], Some(Ok::<_, &str>(())));
    assert_eq!(timeline.measures().first_writes_ms, [0.0; 0]);
}

#[test]
fn a_heal_is_the_end_of_a_cut_when_nothing_else_lasts() {
    let mut timeline = timeline();
    heal(&mut timeline, SECOND, 2 * SECOND, FaultKind::Pause);
    timeline.on_fault(3 * SECOND, &fault(FaultKind::Pause, FaultEdge::Begins), 1);
    timeline.on_fault(4 * SECOND, &fault(FaultKind::Partition, FaultEdge::Begins), 2);
    timeline.on_fault(5 * SECOND, &fault(FaultKind::Partition, FaultEdge::Ends), 1);
    timeline.on_fault(6 * SECOND, &fault(FaultKind::Pause, FaultEdge::Ends), 0);
    reply(&mut timeline, 7 * SECOND, 1);
    assert_eq!(timeline.measures().first_writes_ms, [0.0; 0]);
    heal(&mut timeline, 8 * SECOND, 9 * SECOND, FaultKind::Bridge);
    timeline.on_fault(10 * SECOND, &fault(FaultKind::Crash, FaultEdge::Begins), 1);
    reply(&mut timeline, 11 * SECOND, 1);
    assert_eq!(timeline.measures().first_writes_ms, [0.0; 0], "another fault came between");
}

#[test]
fn a_shard_that_is_asked_and_takes_no_write_counts_with_the_time_it_did_not() {
    let mut timeline = timeline();
    call(&mut timeline, SECOND, 7, 1);
    heal(&mut timeline, 2 * SECOND, 50 * SECOND, FaultKind::Swizzle);
    timeline.finish();
    assert_eq!(timeline.measures().first_writes_ms, [10_000.0], "nobody asked shard 2");
}

#[test]
fn faults_that_overlap_are_told_apart_and_not_judged() {
    let mut timeline = timeline();
    let strikes = [
        (1, FaultEdge::Begins, "n1"),
        (3, FaultEdge::Begins, "n2"),
        (4, FaultEdge::Ends, "n1"),
        (6, FaultEdge::Ends, "n2"),
        (8, FaultEdge::Begins, "n1"),
        (9, FaultEdge::Ends, "n1"),
    ];
    for (at, edge, detail) in strikes {
        let kind = FaultKind::OneWayPartition;
        timeline.on_fault(at, &FaultEvent { kind, edge, detail: detail.into() }, 1);
    }
    let times = |it: &Episode| (it.begin, it.end);
    assert_eq!(timeline.episodes.iter().map(times).collect::<Vec<_>>(), [(1, 4), (3, 6), (8, 9)]);
    let judged = timeline.lone_episodes(FaultKind::OneWayPartition).map(times);
    assert_eq!(judged.collect::<Vec<_>>(), [(8, 9)]);
}

#[test]
fn leaders_after_the_first_one_are_changes() {
    let mut timeline = timeline();
    let elected = |shard| Event::RoleChanged { shard, term: Term(1), role: Role::Leader };
    for at in 1..=3 {
        timeline.on_event(at, ProcessId::Server(0), &elected(ShardId(2)));
    }
    timeline.on_event(4, ProcessId::Server(0), &elected(ShardId::META));
    let follows = Event::RoleChanged { shard: ShardId(1), term: Term(1), role: Role::Follower };
    timeline.on_event(5, ProcessId::Server(0), &follows);
    let changes = timeline.measures().leader_changes;
    let expected = [("s0", 0), ("s1", 0), ("s2", 2)].map(|(shard, count)| (shard.into(), count));
    assert_eq!(changes, BTreeMap::from(expected));
}
