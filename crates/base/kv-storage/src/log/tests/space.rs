//! A full disk.

use std::assert_matches;

use super::crash::{Script, run_step};
use super::*;
use crate::vfs::{SimError, SpaceRule};

fn release_all(groups: &Groups) -> Floors {
    groups.keys().map(|shard| (*shard, last_of(groups, *shard))).collect()
}

/// Appends until the disk is full. Returns the index of the append that was refused.
fn fill_up(log: &mut Log, mut index: u64) -> u64 {
    loop {
        match log.append(&[one(1, 1, index, &[3; 100])]) {
            Ok(_) => index += 1,
            Err(LogError::NoSpace { .. }) => return index,
            Err(error) => panic!("{error:?}"),
        }
    }
}

#[test]
fn full_disk_refuses_ordinary_appends_and_keeps_the_reserve() {
    let disk = SimDisk::new();
    disk.set_capacity(Some(5 * SMALL));
    let (mut log, _) = open(&disk, SMALL).unwrap();
    let refused = fill_up(&mut log, 1);
    assert!(log.has_reserve());
    assert_eq!(log.usage().segment_count, 4, "the fifth is the reserve");
    let before = all_files(&disk);
    let error = log.append(&[one(1, 1, refused, &[3; 100])]).unwrap_err();
    assert!(error.is_retryable(), "{error:?}");
    assert!(before == all_files(&disk), "nothing was written");
    // What makes room is written all the same, until the reserve is full too.
    let mut index = refused;
    while log.append_from_reserve(&[one(1, 1, index, &[4; 100])]).is_ok() {
        index += 1;
    }
    assert!(index > refused + 10, "the reserve took {}", index - refused);
    assert!(!log.has_reserve());
    let groups = {
        let copy = recycling::disk_with_all(&all_files(&disk));
        open(&copy, SMALL).unwrap().1
    };
    assert_eq!(last_of(&groups, ShardId(1)).index.0 + 1, index, "exactly what was answered");
    // The release finds room for its trim, makes more, and the log goes on.
    assert!(log.release(&release_all(&groups)).unwrap() > 0);
    assert!(log.has_reserve());
    log.append(&[one(1, 1, index, &[5; 100])]).unwrap();
    assert!(fill_up(&mut log, index + 1) > index + 20);
}

#[test]
fn log_goes_on_when_somebody_else_makes_room() {
    let disk = SimDisk::new();
    let other = disk.create("other").unwrap();
    other.preallocate(10 * SMALL).unwrap();
    disk.set_capacity(Some(12 * SMALL));
    let (mut log, _) = open(&disk, SMALL).unwrap();
    let refused = fill_up(&mut log, 1);
    for _ in 0..3 {
        assert_eq!(fill_up(&mut log, refused), refused);
    }
    other.set_len(0).unwrap();
    assert!(fill_up(&mut log, refused) > refused + 100);
}

#[test]
fn refused_append_leaves_no_trace_in_memory() {
    let disk = SimDisk::new();
    disk.set_capacity(Some(2 * SMALL));
    let (mut log, _) = open(&disk, SMALL).unwrap();
    let refused = fill_up(&mut log, 1);
    assert!(log.append(&[one(7, 1, 1, &[3; 2000])]).is_err());
    disk.set_capacity(None);
    log.append(&[one(7, 1, 1, b"first"), one(1, 1, refused, b"next")]).unwrap();
    let (_, groups) = {
        drop(log);
        open(&disk, SMALL).unwrap()
    };
    assert_eq!(last_of(&groups, ShardId(1)).index.0, refused);
    assert_eq!(groups[&ShardId(7)].entries, entries(1, 1..2, b"first"));
}

#[test]
#[should_panic(expected = "leave no gap")]
fn refused_append_does_not_count_for_the_next_one() {
    let disk = SimDisk::new();
    disk.set_capacity(Some(2 * SMALL));
    let (mut log, _) = open(&disk, SMALL).unwrap();
    let refused = append_of(1, vec![group_write(7, entries(1, 1..4, &[3; 1000]))]);
    assert_matches!(log.append(&[refused]), Err(LogError::NoSpace { .. }));
    log.append(&[one(7, 1, 4, b"behind what was refused")]).unwrap();
}

#[test]
fn log_opens_on_a_full_disk() {
    let disk = SimDisk::new();
    disk.set_capacity(Some(2 * SMALL));
    let (mut log, _) = open(&disk, SMALL).unwrap();
    log.append(&[one(1, 1, 1, b"x")]).unwrap();
    drop(log);
    for name in disk.list("").unwrap().iter().filter(|name| name.starts_with("spare")) {
        disk.remove(name).unwrap();
    }
    disk.sync_dir("").unwrap();
    disk.set_capacity(Some(SMALL));
    let (mut log, groups) = open(&disk, SMALL).unwrap();
    assert_eq!(groups[&ShardId(1)].entries.len(), 1);
    assert!(!log.has_reserve());
    let append = [one(1, 1, 2, b"y")];
    assert_matches!(log.append(&append), Err(LogError::NoSpace { .. }));
    assert_matches!(log.write_idle_batch(), Ok(true));
    log.append_from_reserve(&append).unwrap();
    disk.set_capacity(Some(2 * SMALL));
    log.append(&[one(1, 1, 3, b"z")]).unwrap();
    assert!(log.has_reserve());
}

#[test]
fn first_opening_on_a_full_disk_says_so_and_leaves_nothing() {
    let disk = SimDisk::new();
    disk.set_capacity(Some(SMALL - 1));
    let error = open(&disk, SMALL).unwrap_err();
    assert!(matches!(error, RecoveryError::NoSpace { needed: SMALL }), "{error:?}");
    assert!(disk.list("").unwrap().is_empty());
    disk.set_capacity(None);
    // Lock, two lists, free space, create; then somebody else has claimed the space after all.
    disk.fail_once(5, SimError::NoSpace);
    let error = open(&disk, SMALL).unwrap_err();
    assert!(matches!(error, RecoveryError::NoSpace { .. }), "{error:?}");
    assert!(disk.list("").unwrap().is_empty());
    open(&disk, SMALL).unwrap();
}

/// Whatever call finds the disk full, once, a sync included: nothing that was answered is lost, and
/// everything can be done again.
#[test]
fn no_space_at_every_call_is_survived_without_a_restart() {
    let (mut refused, mut at_syncs) = (0, 0);
    for script_seed in 0..scaled(4, 40) {
        let script = Script::draw(script_seed, 40);
        for succeed in 0..400 {
            let disk = SimDisk::new();
            let Ok((mut log, _)) = open(&disk, SMALL) else { panic!("nothing fails yet") };
            disk.set_faults(Default::default(), Rng::fork(succeed, "space"));
            disk.fail_once(succeed, SimError::NoSpace);
            for step in &script.steps {
                if let Err(error) = run_step(&mut log, step) {
                    assert!(error.is_retryable(), "call {succeed}: {error:?}");
                    refused += 1;
                    run_step(&mut log, step).unwrap();
                }
            }
            at_syncs += disk.counters().sync_errors;
            drop(log);
            disk.crash(&mut Rng::fork(succeed, "crash"));
            let (_, groups) = open(&disk, SMALL).unwrap();
            let expected = script.states.last();
            assert_eq!(Some(&groups), expected, "script {script_seed}, call {succeed}");
        }
    }
    assert!(refused > 20 && at_syncs > 20, "refused {refused}, at syncs {at_syncs}");
}

/// Lives on a full disk. Returns the number of answered appends, and of refused ones.
fn live_on_full_disk(rule: SpaceRule, room: u64, seed: u64) -> (u64, u64) {
    let disk = SimDisk::new();
    disk.set_space_rule(rule);
    disk.set_faults(Default::default(), Rng::fork(seed, "space"));
    let (mut log, _) = open(&disk, SMALL).unwrap();
    let (mut index, mut refused) = (1, 0);
    while index < 20 {
        log.append(&[one(1, 1, index, &[3; 100])]).unwrap();
        index += 1;
    }
    disk.set_capacity(Some(disk.used_space() + room));
    let mut floor = 0;
    while refused < 20 {
        let append = [one(1, 1, index, &[3; 100])];
        match log.append(&append).or_else(|_| log.append_from_reserve(&append)) {
            Ok(_) => index += 1,
            Err(error) => {
                assert!(error.is_retryable(), "{rule:?}: {error:?}");
                refused += 1;
                floor = index - 1;
                let floors = [(ShardId(1), LogId::new(1, floor))].into();
                match log.release(&floors) {
                    Ok(_) => {}
                    Err(error) => assert!(error.is_retryable(), "{rule:?}: {error:?}"),
                }
            }
        }
    }
    disk.set_capacity(None);
    log.append(&[one(1, 1, index, b"there is room")]).unwrap();
    assert!(log.has_reserve());
    drop(log);
    disk.crash(&mut Rng::fork(seed, "crash"));
    let (_, groups) = open(&disk, SMALL).unwrap();
    let group = &groups[&ShardId(1)];
    assert!(group.floor.index.0 <= floor, "{rule:?}: only what was asked for is given up");
    assert_eq!(last_of(&groups, ShardId(1)).index.0, index, "{rule:?}, room {room}, seed {seed}");
    (index, refused)
}

/// On file systems that do not keep claimed space, or check it only at the sync, writes that make
/// room find some in the spares, and everything goes on without a restart.
#[test]
fn full_disk_that_keeps_no_claims_needs_no_restart() {
    for rule in [SpaceRule::Kept, SpaceRule::Copied, SpaceRule::Late] {
        let (mut answered, mut refused) = (0, 0);
        for seed in 0..scaled(20, 200) {
            for room in [0, 90, 200, 1000, SMALL, 3 * SMALL] {
                let life = live_on_full_disk(rule, room, seed);
                (answered, refused) = (answered + life.0 - 20, refused + life.1);
            }
        }
        println!("{rule:?}: {answered} answered, {refused} refused");
        assert!(answered > 100 && refused > 100, "{rule:?}: {answered}, {refused}");
    }
}

/// A quota is a full disk, too.
#[test]
fn end_of_a_quota_is_no_broken_disk() {
    let error = || io::Error::from_raw_os_error(rustix::io::Errno::DQUOT.raw_os_error());
    assert!(LogError::of_space(error(), 7).is_retryable());
}
