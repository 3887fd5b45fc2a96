//! What would go wrong when all replicas are corrupt in the same place: a key is lost that one of them could read, a
//! lost key reads as absent or with an older value, or two replicas go on with different losses.

use kv_types::id::NodeId;
use kv_types::wire::repair::{Candidacy, RangeCopy, RowRange};
use kv_types::wire::snapshot::{ChunkContent, SnapshotRow};

use super::repair::{KEY_COUNT, Logs, Replica, SHARDS, append, numbered, raise_level};
use super::*;
use crate::mutants::{Mutant, finds};

/// Replicas that have applied the same entries, but flushed and compacted at different times.
pub(super) fn replicas(rng: &mut Rng, logs: &mut Logs, mutants: Mutants) -> [Replica; 3] {
    let mut replicas = [mutants; 3].map(Replica::new);
    raise_level(logs);
    for _ in 0..3 + rng.below(8) {
        append(logs, rng, 40);
        for replica in &mut replicas {
            replica.follow(logs, 0);
            if rng.below(3) > 0 {
                replica.engine.flush().unwrap();
                replica.work(u64::MAX);
            }
        }
    }
    for replica in &mut replicas {
        replica.engine.flush().unwrap();
        replica.work(u64::MAX);
    }
    replicas
}

fn copy_from(source: &mut Replica, range: &RowRange) -> Option<RangeCopy> {
    let request =
        StorageRequest::CopyRange { to: NodeId(1), range: range.clone(), unapplied: Vec::new() };
    let StorageReply::RangeCopied { copy, .. } = source.engine.execute(&request)? else { panic!() };
    Some(*copy)
}

/// The versions that a replica offers of its first shard.
fn copied_rows(source: &mut Replica) -> Vec<SnapshotRow> {
    let range = RowRange { shard: SHARDS[0], from: Bytes::new(), last: None };
    let RangeCopy { applied, chunk, .. } = copy_from(source, &range).unwrap();
    let content = chunk.open(&RangeCopy::id(range.shard, applied), 0);
    let Ok(ChunkContent::Rows { rows, .. }) = content else { panic!("{content:?}") };
    rows
}

/// Lets each replica ask the others for its corrupt ranges, as its node does.
fn exchange(replicas: &mut [Replica; 3]) {
    for at in (0..3).cycle().take(90) {
        replicas[at].engine.look_at_space();
        replicas[at].work(u64::MAX);
        for range in replicas[at].corruption.ranges.clone() {
            let others = (0..3).filter(|other| *other != at);
            let copies: Vec<_> =
                others.filter_map(|other| copy_from(&mut replicas[other], &range.rows)).collect();
            let is_from_all = copies.len() == 2;
            replicas[at].engine.execute(&StorageRequest::RepairRange { copies, is_from_all });
            replicas[at].work(u64::MAX);
        }
    }
}

/// Lets a replica give up its corrupt blocks as if no copy were of use to it.
pub(super) fn give_up_alone(replica: &mut Replica) {
    let mut empty = Replica::new(Mutants::NONE);
    for _ in 0..30 {
        replica.engine.look_at_space();
        replica.work(u64::MAX);
        for range in replica.corruption.ranges.clone() {
            let copies = copy_from(&mut empty, &range.rows).into_iter().collect();
            replica.engine.execute(&StorageRequest::RepairRange { copies, is_from_all: true });
        }
    }
}

fn has_yielded(replica: &mut Replica, own_id: u64, candidacy: Candidacy) -> bool {
    let request = StorageRequest::Yield { candidacy, own_id: NodeId(own_id) };
    replica.engine.execute(&request).is_some()
}

fn overlap_check(mutants: Mutants) {
    let (mut lost_count, mut rescued_count) = (0, 0);
    for seed in 0..kv_features::scaled(150, 5_000) {
        let (mut rng, mut logs) = (Rng::fork(seed, "overlap"), Logs::new());
        let mut replicas = replicas(&mut rng, &mut logs, mutants);
        let mut intact = Replica::new(Mutants::NONE);
        intact.follow(&logs, 0);
        for replica in &mut replicas {
            (0..2 + rng.below(10)).for_each(|_| replica.rot(&mut rng));
            replica.scrub();
        }
        let keys = || SHARDS.into_iter().flat_map(|it| (0..KEY_COUNT).map(move |key| (it, key)));
        let reader_counts: Vec<usize> = keys()
            .map(|(shard, key)| {
                let reads = replicas.iter_mut().map(|it| it.get(shard, key, u64::MAX));
                reads.filter(|read| matches!(read, Ok(Answer::Found(Some(_))))).count()
            })
            .collect();

        let is_one_hasty = seed % 2 == 1;
        if is_one_hasty {
            give_up_alone(&mut replicas[2]);
            let real = copied_rows(&mut intact);
            let made_up = copied_rows(&mut replicas[2]).into_iter().find(|it| !real.contains(it));
            assert_eq!(made_up, None, "seed {seed}");
        }
        exchange(&mut replicas);
        for replica in &mut replicas[..3 - usize::from(is_one_hasty)] {
            assert_eq!(replica.corruption.ranges, [], "seed {seed}");
            replica.reopen();
            for ((shard, key), reader_count) in keys().zip(&reader_counts) {
                let last = intact.engine.applied(shard).index.0;
                for at in (last - 3..=last).rev() {
                    let found = replica.get(shard, key, at);
                    if matches!(found, Err(ReadError::Lost(_))) {
                        assert!(at < last || *reader_count == 0, "seed {seed}: {key} had a copy");
                        assert!(replica.engine.is_frozen(shard), "seed {seed}");
                        lost_count += 1;
                    } else {
                        assert_eq!(found, intact.get(shard, key, at), "seed {seed}: {key} at {at}");
                    }
                }
                rescued_count += usize::from(replica.engine.is_frozen(shard) && *reader_count == 1);
            }
        }
    }
    assert!(lost_count > 0 && rescued_count > 0, "{lost_count} lost, {rescued_count} rescued");
}

#[test]
fn a_key_that_any_replica_can_read_survives() {
    finds(Mutant::HoleOmitsIntactKeys, overlap_check);
}

#[test]
fn a_hole_shows_no_older_version() {
    finds(Mutant::HoleShowsOldVersions, overlap_check);
}

#[test]
fn a_copy_has_no_tombstone_that_stands_for_a_lost_version() {
    finds(Mutant::LossSpreadsToCopies, overlap_check);
}

#[test]
fn a_replica_that_gives_up_rows_freezes() {
    finds(Mutant::LossWithoutFreezing, overlap_check);
}

/// A replica is ahead of the others, has flushed since, and finds its corruption after a restart.
fn restart_check(mutants: Mutants) {
    let (mut rng, mut logs) = (Rng::fork(0, "restart"), Logs::new());
    raise_level(&mut logs);
    append(&mut logs, &mut rng, 200);
    let mut replicas = [mutants; 3].map(Replica::new);
    for replica in &mut replicas {
        replica.follow(&logs, 0);
        replica.engine.flush().unwrap();
    }
    let ahead = &mut replicas[0];
    ahead.rot(&mut rng);
    for log in logs.values_mut() {
        let put = WriteOp::Put { key: key(0, b"a"), value: Value::string("new") };
        log.push(write_entry(log.len() as u64 + 1, put));
    }
    ahead.follow(&logs, 0);
    ahead.engine.flush().unwrap();
    ahead.reopen();
    ahead.scrub();
    assert_ne!(ahead.corruption.ranges, []);
    exchange(&mut replicas);
    assert!(!replicas[0].corruption.is_unrepaired);
}

#[test]
fn an_old_table_is_repaired_from_an_older_replica_after_a_restart() {
    finds(Mutant::TableAgesForgotten, restart_check);
}

/// The newer version of a key is given up, and then the table of the older one is repaired from an intact replica.
fn below_loss_check(mutants: Mutants, (target, padding_count): (u64, u64)) {
    let (shard, mut logs) = (SHARDS[0], Logs::new());
    raise_level(&mut logs);
    let [mut victim, mut intact] = [mutants; 2].map(Replica::new);
    for (value, padding_count) in [("older value", padding_count), ("newer value", target + 1)] {
        let log = logs.get_mut(&shard).unwrap();
        for number in 0..=padding_count {
            let value = Value::string(if number == target { value } else { "padding" });
            log.push(write_entry(
                log.len() as u64 + 1,
                WriteOp::Put { key: numbered(number), value },
            ));
        }
        [&mut victim, &mut intact].into_iter().for_each(|it| it.follow(&logs, 0));
        victim.engine.flush().unwrap();
        if padding_count > 100 {
            victim.engine.execute(&StorageRequest::Compact);
            victim.work(u64::MAX);
        }
    }
    let rot = |replica: &mut Replica, value: &str| {
        for path in replica.tables() {
            let mut bytes = Vec::new();
            crate::vfs::read_all(&*replica.disk.open(&path).unwrap(), &mut bytes).unwrap();
            if let Some(at) = bytes.windows(value.len()).position(|it| it == value.as_bytes()) {
                replica.disk.rot(&path, at as u64, 0).unwrap();
            }
        }
        replica.scrub();
    };
    rot(&mut victim, "newer value");
    give_up_alone(&mut victim);
    rot(&mut victim, "older value");
    for range in victim.corruption.ranges.clone() {
        (0..8).for_each(|_| victim.engine.look_at_space());
        let copies = copy_from(&mut intact, &range.rows).into_iter().collect();
        victim.engine.execute(&StorageRequest::RepairRange { copies, is_from_all: true });
    }
    victim.work(u64::MAX);
    assert_matches!(victim.get(shard, target, u64::MAX), Err(ReadError::Lost(_)));
    let rows = victim.engine.rows(shard).unwrap();
    assert!(
        rows.iter().all(|(key, ..)| *key != numbered(target)),
        "a snapshot has what reads find"
    );
}

#[test]
fn a_repair_of_an_older_table_uncovers_no_version_that_was_given_up() {
    // With little padding, the tombstone gets into the block of the older version.
    below_loss_check(Mutants::NONE, (0, 1));
    finds(Mutant::RepairBelowLoss, |mutants| below_loss_check(mutants, (1, 2_000)));
}

#[test]
fn the_metadata_have_no_ages_until_the_upgrade_is_finalized() {
    let (mut replica, mut logs) = (Replica::new(Mutants::NONE), Logs::new());
    append(&mut logs, &mut Rng::fork(0, "ages"), 10);
    replica.follow(&logs, 0);
    assert_eq!(replica.engine.state.encode(&[], &[])[0], 6, "release 0.5.0 reads no other version");
    let payload = Command::Level(FormatLevel::NEWEST).encode().into();
    let index = logs[&SHARDS[0]].len() as u64 + 1;
    replica.engine.apply(SHARDS[0], &[Entry { id: LogId::new(1, index), payload }]);
    assert_eq!(replica.engine.state.encode(&[], &[])[0], 7);
}

#[test]
fn only_a_stuck_replica_yields_and_only_to_one_that_is_ahead() {
    let (shard, mut rng, mut logs) = (SHARDS[0], Rng::fork(0, "yield"), Logs::new());
    let mut replicas = replicas(&mut rng, &mut logs, Mutants::NONE);
    let applied = replicas[0].engine.applied(shard).index;
    let candidacy = |node, applied| Candidacy { shard, node: NodeId(node), applied, nonce: 0 };
    assert!(!has_yielded(&mut replicas[1], 2, candidacy(1, applied.next())));
    assert!(!replicas[1].engine.is_frozen(shard), "it is intact");

    for replica in &mut replicas {
        (0..60).for_each(|_| replica.rot(&mut rng));
        replica.scrub();
    }
    exchange(&mut replicas);
    let [first, second, _] = &mut replicas;
    assert!(
        first.corruption.frozen.contains(&(shard, applied)) && first.corruption.lost.is_empty()
    );
    assert!(has_yielded(second, 2, candidacy(1, applied)));
    assert!(has_yielded(second, 2, candidacy(3, applied.next())));
    assert!(!has_yielded(second, 2, candidacy(3, applied)));

    append(&mut logs, &mut rng, 20);
    first.engine.execute(&StorageRequest::Thaw { shard, applied });
    second.reopen();
    for replica in [&mut *first, &mut *second] {
        replica.work(u64::MAX);
        replica.follow(&logs, 0);
    }
    assert_eq!(first.engine.applied(shard).index.0, logs[&shard].len() as u64);
    assert_eq!(second.engine.applied(shard).index, applied);
    assert!(first.corruption.lost.iter().any(|range| range.rows.shard == shard));

    let mut new_member = Replica::new(Mutants::NONE);
    assert!(!has_yielded(&mut new_member, 0, candidacy(1, applied)), "it is not durable yet");
    new_member.work(u64::MAX);
    assert!(has_yielded(&mut new_member, 0, candidacy(1, applied)));
    new_member.reopen();
    new_member.follow(&logs, 0);
    assert_eq!(new_member.engine.applied(shard).index, LogIndex(0));
}
