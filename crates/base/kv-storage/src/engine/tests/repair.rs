//! What would go wrong: rows that were rebuilt from another replica read differently than the lost ones, at any
//! timestamp; or a corrupt block costs more than the requests that need it.

use kv_types::id::NodeId;
use kv_types::level::FormatLevel;
use kv_types::wire::repair::{Corruption, RowRange};

use super::*;
use crate::mutants::{Mutant, finds};

pub(super) const SHARDS: [ShardId; 2] = [ShardId(1), ShardId(2)];
pub(super) const KEY_COUNT: u64 = 40;

/// A replica of both shards.
pub(super) struct Replica {
    pub(super) disk: SimDisk,
    pub(super) engine: Engine,
    options: TreeOptions,
    pub(super) corruption: Corruption,
    /// The steps after each request. With few, a merge stays unfinished during the repair.
    pace: u64,
}

pub(super) type Logs = BTreeMap<ShardId, Vec<Entry>>;

impl Replica {
    pub(super) fn new(mutants: Mutants) -> Self {
        Self::with_tables_of(1 << 10, mutants)
    }

    pub(super) fn with_tables_of(table_bytes: u64, mutants: Mutants) -> Self {
        // The store flushes only when the test says so.
        let options = TreeOptions {
            memtable_bytes: 1 << 20,
            block_bytes: 100,
            table_bytes,
            cache_bytes: 0,
            level0_compact: 3,
            mutants,
            ..TreeOptions::new(7)
        };
        let disk = SimDisk::new();
        let engine = Engine::open(Arc::new(disk.clone()), options).unwrap();
        Self { disk, engine, options, corruption: Corruption::default(), pace: u64::MAX }
    }

    pub(super) fn reopen(&mut self) {
        self.engine = Engine::open(Arc::new(self.disk.clone()), self.options).unwrap();
        self.corruption = Corruption::default();
    }

    /// Applies the entries that it lacks, up to `lag` before the end.
    pub(super) fn follow(&mut self, logs: &Logs, lag: usize) {
        for (shard, log) in logs {
            let applied = self.engine.applied(*shard).index.0 as usize;
            let entries = log.get(applied..log.len().saturating_sub(lag)).unwrap_or_default();
            assert_matches!(self.engine.apply(*shard, entries), StorageReply::Applied { .. });
        }
    }

    pub(super) fn work(&mut self, step_count: u64) {
        for _ in 0..step_count {
            if !self.engine.is_work_due() {
                return;
            }
            for reply in self.engine.work().unwrap() {
                if let StorageReply::Corruption(report) = reply {
                    self.corruption = *report;
                }
            }
        }
    }

    pub(super) fn tables(&self) -> Vec<String> {
        let mut names = self.disk.list(TREE_FOLDER).unwrap();
        names.retain(|name| name.ends_with(".kvt"));
        names.into_iter().map(|name| format!("{TREE_FOLDER}/{name}")).collect()
    }

    pub(super) fn rot(&mut self, rng: &mut Rng) {
        let tables = self.tables();
        let path = &tables[rng.below(tables.len() as u64) as usize];
        let size = self.disk.open(path).unwrap().size().unwrap();
        // The output of a compaction under way may have no durable bytes.
        let _ = self.disk.rot(path, rng.below(size.max(1)), 3);
    }

    pub(super) fn scrub(&mut self) {
        for _ in 0..2 {
            while self.engine.scrub(1 << 20).bytes_read > 0 {}
        }
        self.work(self.pace);
    }

    fn fetch(&mut self, range: RowRange, source: &mut Self) {
        let request = StorageRequest::CopyRange { to: NodeId(1), range, unapplied: Vec::new() };
        if let Some(StorageReply::RangeCopied { copy, .. }) = source.engine.execute(&request) {
            self.engine
                .execute(&StorageRequest::RepairRange { copies: vec![*copy], is_from_all: false });
        }
        self.work(self.pace);
    }

    fn fetch_all(&mut self, source: &mut Self) {
        for range in self.corruption.ranges.clone() {
            self.fetch(range.rows, source);
        }
    }

    pub(super) fn get(
        &mut self,
        shard: ShardId,
        number: u64,
        at: u64,
    ) -> Result<Answer, ReadError> {
        let (query, timestamp) = (Query::Get { key: numbered(number) }, Timestamp(at));
        let read =
            Read { handle: RequestHandle(1), shard, at_least: LogIndex(0), timestamp, query };
        match self.engine.read(&read) {
            StorageReply::Read { result, .. } => result,
            other => panic!("not the reply to a read: {other:?}"),
        }
    }

    /// Compares all keys at all recent timestamps with a replica that has applied as much. Returns the failed reads.
    #[track_caller]
    fn compare(&mut self, intact: &mut Self) -> usize {
        let mut failed_count = 0;
        for shard in SHARDS {
            let last = intact.engine.applied(shard).index.0;
            for (number, at) in (0..KEY_COUNT).flat_map(|it| (0..12).map(move |back| (it, back))) {
                let at = last.saturating_sub(at);
                match self.get(shard, number, at) {
                    Err(ReadError::Corrupt(_)) => failed_count += 1,
                    result => assert_eq!(result, intact.get(shard, number, at), "{number} at {at}"),
                }
            }
        }
        failed_count
    }
}

pub(super) fn numbered(number: u64) -> Key {
    key(0, format!("key-{number:02}").as_bytes())
}

pub(super) fn append(logs: &mut Logs, rng: &mut Rng, count: u64) {
    for _ in 0..count {
        let log = logs.entry(SHARDS[rng.below(2) as usize]).or_default();
        let index = log.len() as u64 + 1;
        // The versions of a hot key span several blocks.
        let key = numbered(if rng.below(4) == 0 { 7 } else { rng.below(KEY_COUNT) });
        log.push(match rng.below(10) {
            0 => {
                let watermark = Timestamp(index.saturating_sub(1 + rng.below(8)));
                let payload = Command::RaiseWatermark { watermark }.encode().into();
                Entry { id: LogId::new(1, index), payload }
            }
            1..5 => write_entry(index, WriteOp::Delete { key }),
            _ => {
                write_entry(index, WriteOp::Put { key, value: Value::string(format!("v{index}")) })
            }
        });
    }
}

/// A replica with several runs, perhaps in the middle of a merge; one that lags; and one without any garbage.
fn replicas(rng: &mut Rng, logs: &mut Logs, mutants: Mutants) -> [Replica; 3] {
    let [mut victim, mut lagging, mut compacted] = [mutants; 3].map(Replica::new);
    for _ in 0..3 + rng.below(12) {
        append(logs, rng, 40);
        victim.follow(logs, 0);
        victim.engine.flush().unwrap();
        victim.work(rng.below(6));
    }
    let count = rng.below(20);
    append(logs, rng, count);
    victim.follow(logs, 0);
    lagging.follow(logs, rng.below(40) as usize);
    compacted.follow(logs, 0);
    compacted.engine.flush().unwrap();
    [victim, lagging, compacted]
}

fn repair_check(mutants: Mutants) {
    check_seeds(mutants, 0..kv_features::scaled(300, 10_000));
}

fn check_seeds(mutants: Mutants, seeds: std::ops::Range<u64>) {
    let mut failed_count = 0;
    for seed in seeds {
        let (mut rng, mut logs) = (Rng::fork(seed, "repair"), Logs::new());
        let [mut victim, mut lagging, mut compacted] = replicas(&mut rng, &mut logs, mutants);
        let mut intact = Replica::new(Mutants::NONE);
        intact.follow(&logs, 0);
        (0..=rng.below(4)).for_each(|_| victim.rot(&mut rng));
        if seed % 3 == 0 {
            victim.engine.flush().unwrap();
            if seed % 2 == 0 {
                victim.disk.remove(&victim.tables()[0]).unwrap();
            }
            victim.reopen();
        }
        failed_count += victim.compare(&mut intact);
        victim.pace = [1, 2, u64::MAX][rng.below(3) as usize];
        victim.scrub();
        victim.fetch_all([&mut lagging, &mut compacted][rng.below(2) as usize]);
        victim.compare(&mut intact);
        victim.pace = u64::MAX;
        victim.scrub();
        // Blocks over older corrupt ones take another round.
        for _ in 0..8 {
            victim.fetch_all(&mut compacted);
        }
        assert_eq!(victim.corruption.ranges, [], "seed {seed}");
        assert_eq!(victim.compare(&mut intact), 0, "seed {seed}");

        let verification = crate::lsm::verify(&victim.disk, TREE_FOLDER, 7).unwrap();
        assert_eq!(verification.damage, [], "seed {seed}: the tables are rewritten");
        victim.reopen();
        append(&mut logs, &mut rng, 30);
        victim.follow(&logs, 0);
        intact.follow(&logs, 0);
        assert_eq!(victim.compare(&mut intact), 0, "seed {seed}");
        for shard in SHARDS {
            assert_eq!(victim.engine.rows(shard), intact.engine.rows(shard), "seed {seed}");
            assert_eq!(victim.engine.state_hash(shard), intact.engine.state_hash(shard));
        }
    }
    assert!(failed_count > 0, "the corruption hits rows");
}

#[test]
fn repaired_rows_read_like_the_lost_ones() {
    finds(Mutant::RepairWithoutTombstones, repair_check);
}

#[test]
fn a_merge_under_way_keeps_the_repaired_rows() {
    // This seed repairs two tables over the same key, and a merge has passed it in the older one.
    finds(Mutant::MergeSkipsRepairedRows, |mutants| check_seeds(mutants, 9_589..9_590));
}

#[test]
fn a_copy_that_is_older_than_the_table_is_not_used() {
    finds(Mutant::RepairFromOlderCopy, repair_check);
}

/// Replicas with all keys of both shards in one table, and the offset of a key's block in it.
fn with_one_table<const N: usize>(logs: &mut Logs) -> [Replica; N] {
    let put = |number| {
        let value = Value::string(format!("value-{number:02}"));
        write_entry(number + 1, WriteOp::Put { key: numbered(number), value })
    };
    logs.extend(SHARDS.map(|shard| (shard, (0..KEY_COUNT).map(put).collect())));
    [Mutants::NONE; N].map(|mutants| {
        let mut replica = Replica::new(mutants);
        replica.follow(logs, 0);
        replica.engine.flush().unwrap();
        replica
    })
}

/// Flips a bit in the value of a key of the first shard.
fn rot_key(replica: &Replica, number: u64) {
    let (path, mut bytes) = (&replica.tables()[0], Vec::new());
    crate::vfs::read_all(&*replica.disk.open(path).unwrap(), &mut bytes).unwrap();
    let value = format!("value-{number:02}");
    let at = bytes.windows(value.len()).position(|it| it == value.as_bytes()).unwrap();
    replica.disk.rot(path, at as u64, 0).unwrap();
}

#[test]
fn replicas_that_are_corrupt_in_different_places_repair_each_other() {
    let [mut first, mut second, mut intact] = with_one_table(&mut Logs::new());
    rot_key(&first, 5);
    rot_key(&second, 25);
    let Err(error @ ReadError::Corrupt(_)) = first.get(SHARDS[0], 5, 40) else { panic!() };
    assert!(error.to_string().contains("the keys of s1 from 'key-0"), "{error}");
    assert!(first.get(SHARDS[0], 25, 40).is_ok() && first.get(SHARDS[1], 5, 40).is_ok());
    first.scrub();
    second.scrub();
    first.fetch_all(&mut second);
    second.fetch_all(&mut first);
    assert_eq!((first.compare(&mut intact), second.compare(&mut intact)), (0, 0));
}

#[test]
fn an_entry_that_needs_a_corrupt_block_stalls_only_its_shard_right_before_it() {
    let mut logs = Logs::new();
    let [mut victim, mut behind, mut intact] = with_one_table(&mut logs);
    rot_key(&victim, 5);
    for log in logs.values_mut() {
        let cas = |number| {
            let expect = Expect::Value(Value::string(format!("value-{number:02}")));
            WriteOp::Cas { key: numbered(number), expect, value: Value::string("new") }
        };
        log.extend([write_entry(41, cas(30)), write_entry(42, cas(5)), write_entry(43, cas(31))]);
    }
    assert_matches!(
        victim.engine.apply(SHARDS[0], &logs[&SHARDS[0]][40..]),
        StorageReply::Interrupted(_)
    );
    victim.reopen();
    victim.engine.expect_corruption_until(SHARDS.map(|shard| (shard, LogIndex(43))).into());
    victim.follow(&logs, 1);
    // The node has sent this one before it heard of the stall.
    victim.engine.apply(SHARDS[0], &logs[&SHARDS[0]][42..]);
    victim.work(u64::MAX);
    assert_eq!(victim.corruption.stalled, [SHARDS[0]]);
    assert_eq!(SHARDS.map(|shard| victim.engine.applied(shard).index.0), [41, 42]);
    behind.follow(&logs, 2);
    assert_eq!(victim.get(SHARDS[0], 5, 99).ok(), None);
    assert_eq!(victim.get(SHARDS[0], 30, 99), behind.get(SHARDS[0], 30, 99));

    intact.follow(&logs, 0);
    victim.fetch_all(&mut intact);
    assert_eq!(victim.corruption.stalled, [SHARDS[0]], "a copy from the future is of no use");
    victim.fetch_all(&mut behind);
    assert_eq!(victim.corruption.stalled, []);
    victim.follow(&logs, 0);
    assert_eq!(victim.compare(&mut intact), 0);
}

/// Lets the only replica give up its corrupt blocks, as its node does.
fn abandon(replica: &mut Replica) {
    for _ in 0..12 {
        replica.engine.look_at_space();
        replica.work(u64::MAX);
        for range in replica.corruption.ranges.clone() {
            replica
                .engine
                .execute(&StorageRequest::AbandonRange { range: range.rows, blocks_write: false });
        }
    }
}

pub(super) fn raise_level(logs: &mut Logs) {
    let payload: Bytes = Command::Level(FormatLevel::NEWEST).encode().into();
    let first = Entry { id: LogId::new(1, 1), payload };
    logs.extend(SHARDS.map(|shard| (shard, vec![first.clone()])));
}

/// Without a copy: each read is right or fails, only keys near the corrupt block fail, and applies go on.
fn loss_check(mutants: Mutants) {
    let mut lost_count = 0;
    for seed in 0..kv_features::scaled(150, 5_000) {
        let (mut rng, mut logs) = (Rng::fork(seed, "loss"), Logs::new());
        raise_level(&mut logs);
        let [mut victim, ..] = replicas(&mut rng, &mut logs, mutants);
        let mut intact = Replica::new(Mutants::NONE);
        victim.rot(&mut rng);
        victim.scrub();
        let ranges = victim.corruption.ranges.clone();
        // The bit may be in the output of a compaction under way. The node would reopen its store when it meets that.
        if ranges.is_empty() {
            continue;
        }
        for round in 0..4 {
            append(&mut logs, &mut rng, 30);
            victim.follow(&logs, 0);
            abandon(&mut victim);
            victim.follow(&logs, 0);
            intact.follow(&logs, 0);
            assert_eq!(victim.corruption.stalled, [], "seed {seed}");
            for (shard, number) in SHARDS.into_iter().flat_map(|it| [it; 40].into_iter().zip(0..)) {
                let last = intact.engine.applied(shard).index.0;
                assert_eq!(victim.engine.applied(shard).index.0, last, "seed {seed}");
                for at in last - 3..=last {
                    let expected = intact.get(shard, number, at);
                    let found = victim.get(shard, number, at);
                    let is_near = ranges.iter().any(|it| it.rows.contains(&numbered(number)));
                    let fails = matches!(found, Err(ReadError::Lost(_) | ReadError::Corrupt(_)));
                    lost_count += usize::from(matches!(found, Err(ReadError::Lost(_))));
                    assert!(found == expected || (fails && is_near), "seed {seed}: {found:?}");
                }
            }
            victim.engine.flush().unwrap();
            if round == 2 {
                victim.reopen();
                victim.scrub();
            }
        }
        victim.work(u64::MAX);
        abandon(&mut victim);
        assert!(victim.engine.stats().unwrap().level_tables[0] < 3, "seed {seed}: it compacts");
    }
    assert!(lost_count > 0, "the corruption costs keys");
}

#[test]
fn without_a_copy_no_older_version_comes_back() {
    finds(Mutant::LossUncoversOldVersions, loss_check);
}

#[test]
fn without_a_copy_a_lost_key_does_not_read_as_absent() {
    finds(Mutant::LostKeyReadsAsAbsent, loss_check);
}

/// A table that begins with a delete is repaired from a replica that has forgotten the key, and then from one that has
/// both of its versions. If the key is put again, the delete begins the second block.
fn second_repair_check(mutants: Mutants, is_put_again: bool) {
    let (shard, mut logs) = (SHARDS[0], Logs::new());
    let [mut victim, mut forgetful, mut slow] = [mutants; 3].map(Replica::new);
    let log = logs.entry(shard).or_default();
    for number in 0..500 {
        log.push(write_entry(
            number + 1,
            WriteOp::Put { key: numbered(number), value: Value::string("old") },
        ));
    }
    victim.follow(&logs, 0);
    victim.engine.flush().unwrap();
    victim.engine.execute(&StorageRequest::Compact);
    victim.work(u64::MAX);
    let old_tables = victim.tables();
    let log = logs.entry(shard).or_default();
    log.push(write_entry(501, WriteOp::Delete { key: numbered(1) }));
    let (key, value) =
        (numbered(if is_put_again { 1 } else { 2 }), Value::string("new".repeat(100)));
    log.push(write_entry(502, WriteOp::Put { key: numbered(3), value: value.clone() }));
    log.push(write_entry(503, WriteOp::Put { key, value }));
    victim.follow(&logs, 0);
    victim.engine.flush().unwrap();
    let payload = Command::RaiseWatermark { watermark: Timestamp(502) }.encode().into();
    logs.entry(shard).or_default().push(Entry { id: LogId::new(1, 504), payload });
    [&mut victim, &mut forgetful, &mut slow].into_iter().for_each(|it| it.follow(&logs, 0));
    forgetful.engine.flush().unwrap();
    forgetful.engine.execute(&StorageRequest::Compact);
    forgetful.work(u64::MAX);

    for source in [&mut forgetful, &mut slow] {
        let newer = victim.tables().into_iter().find(|it| !old_tables.contains(it)).unwrap();
        victim.disk.rot(&newer, if is_put_again { 400 } else { 0 }, 0).unwrap();
        victim.scrub();
        for _ in 0..5 {
            victim.fetch_all(source);
            victim.engine.flush().unwrap();
            victim.engine.look_at_space();
            victim.work(u64::MAX);
        }
        assert!(!victim.corruption.is_unrepaired);
        let found = victim.get(shard, 1, 502);
        assert!(found == Ok(Answer::Found(None)) || (is_put_again && found.is_err()), "{found:?}");
    }
}

#[test]
fn a_second_repair_of_a_table_brings_back_no_deleted_key() {
    for is_put_again in [false, true] {
        finds(Mutant::RepairBehindTombstone, |mutants| second_repair_check(mutants, is_put_again));
    }
}
