//! What would go wrong when the only intact copy is on a replica that has stalled earlier: an outdated row counts as
//! current, an unchanged value is lost, or the shard never goes on.

use kv_types::id::NodeId;
use kv_types::read::Run;
use kv_types::values::{Expiry, HashOp, KeyOp, Lifetime, Only, When};

use super::overlap::replicas;
use super::repair::{KEY_COUNT, Logs, Replica, SHARDS, append, numbered, raise_level};
use super::*;
use crate::mutants::{Mutant, finds};

fn unapplied(logs: &Logs, shard: ShardId, replica: &Replica) -> Vec<Entry> {
    logs[&shard][replica.engine.applied(shard).index.0 as usize..].to_vec()
}

/// Lets a replica ask the only other one for its corrupt ranges, as its node does.
fn repair(ahead: &mut Replica, behind: &mut Replica, logs: &Logs) {
    for _ in 0..30 {
        for replica in [&mut *ahead, &mut *behind] {
            replica.engine.look_at_space();
            replica.work(u64::MAX);
        }
        for range in ahead.corruption.ranges.clone().into_iter().map(|it| it.rows) {
            let unapplied = unapplied(logs, range.shard, behind);
            let request = StorageRequest::CopyRange { to: NodeId(1), range, unapplied };
            if let Some(StorageReply::RangeCopied { copy, .. }) = behind.engine.execute(&request) {
                let copies = vec![*copy];
                ahead.engine.execute(&StorageRequest::RepairRange { copies, is_from_all: true });
            }
        }
    }
}

fn compact(replica: &mut Replica) {
    replica.engine.flush().unwrap();
    replica.engine.execute(&StorageRequest::Compact);
    replica.work(u64::MAX);
}

/// One replica is stalled by its own corruption, and has the only intact copy of a newer table of another.
fn backlog_check(mutants: Mutants) {
    let (mut rescued_count, mut lost_count) = (0, 0);
    for seed in 0..kv_features::scaled(100, 3_000) {
        let (mut rng, mut logs) = (Rng::fork(seed, "backlog"), Logs::new());
        let [mut ahead, mut behind, mut intact] = replicas(&mut rng, &mut logs, mutants);
        (0..3).for_each(|_| behind.rot(&mut rng));
        behind.scrub();
        append(&mut logs, &mut rng, 30);
        [&mut ahead, &mut behind, &mut intact].into_iter().for_each(|it| it.follow(&logs, 0));
        behind.work(u64::MAX);
        compact(&mut ahead);
        (0..3).for_each(|_| ahead.rot(&mut rng));
        ahead.scrub();
        repair(&mut ahead, &mut behind, &logs);
        assert_eq!(ahead.corruption.ranges, [], "seed {seed}");
        for (shard, key) in
            SHARDS.into_iter().flat_map(|it| (0..KEY_COUNT).map(move |key| (it, key)))
        {
            let writes = |entry: &Entry| {
                Command::decode(&entry.payload)
                    .unwrap()
                    .written_keys()
                    .unwrap()
                    .contains(&numbered(key))
            };
            let has_copy = matches!(behind.get(shard, key, u64::MAX), Ok(Answer::Found(Some(_))))
                && !unapplied(&logs, shard, &behind).iter().any(writes);
            rescued_count += usize::from(has_copy && behind.corruption.stalled.contains(&shard));
            match ahead.get(shard, key, u64::MAX) {
                Err(ReadError::Lost(_)) if !has_copy => lost_count += 1,
                found => assert_eq!(found, intact.get(shard, key, u64::MAX), "seed {seed}: {key}"),
            }
        }
    }
    assert!(lost_count > 0 && rescued_count > 0, "{lost_count} lost, {rescued_count} rescued");
}

#[test]
fn a_stalled_replica_supplies_the_keys_that_have_not_changed_since() {
    finds(Mutant::BacklogIgnored, backlog_check);
}

/// The time between two entries. Sweeps round expiries up to a multiple of this.
const ENTRY_MS: u64 = 1_000;

/// Builds the log of one shard.
struct Writes(Logs);

impl Writes {
    fn new() -> Self {
        let mut logs = Logs::new();
        raise_level(&mut logs);
        Self(logs)
    }

    fn push(&mut self, command: impl FnOnce(u64, Timestamp) -> Command) {
        let log = self.0.get_mut(&SHARDS[0]).unwrap();
        let index = log.len() as u64 + 1;
        let payload = command(index, Timestamp::at_millis(index * ENTRY_MS)).encode().into();
        log.push(Entry { id: LogId::new(1, index), payload });
    }

    fn update(&mut self, name: &str, op: Op) {
        let session = SessionId { opened_ts: Timestamp(1), nonce: 7 };
        self.push(|index, at| Command::Update {
            request: RequestId { session, sequence: index, acked_below: index },
            op: WriteOp::Update { key: key(0, name.as_bytes()), op: op.into() },
            moment: at.into(),
        });
    }

    fn set(&mut self, name: &str, value: &str, lifetime: Lifetime) {
        let value = Bytes::from(value.repeat(20));
        self.update(name, Op::String(StringOp::Set(value, Only::Always, lifetime)));
    }

    /// Gives a hash enough fields for several rows of their own.
    fn fill(&mut self, name: &str, value: &str) {
        let field =
            |number| (format!("f{number:02}").into(), format!("<{name}>{value}").repeat(5).into());
        self.update(name, Op::Hash(HashOp::Set((0..60).map(field).collect(), Only::Always)));
    }

    fn sweep(&mut self) {
        self.push(|_, commit_ts| Command::Sweep { commit_ts });
    }

    /// Adds any write to a hash or a string, or a sweep.
    fn draw(&mut self, rng: &mut Rng) {
        let (name, value) = (name(rng.below(NAME_COUNT)), rng.below(1_000).to_string());
        let field = Bytes::from(format!("f{:02}", rng.below(60)));
        let expiry = Expiry::After((1 + rng.below(30)) * ENTRY_MS);
        match rng.below(14) {
            0..3 => self.fill(&name, &value),
            3..5 => {
                self.update(&name, Op::Hash(HashOp::Set(vec![(field, value.into())], Only::Always)))
            }
            5 => self.update(&name, Op::Hash(HashOp::Remove(vec![field]))),
            6..8 => self.update(&name, Op::Hash(HashOp::Expire(field, expiry, When::Always))),
            8 => self.update(&name, Op::Key(KeyOp::Expire(expiry, When::Always))),
            9 => self.set(&name, &value, Lifetime::Until(expiry)),
            10 => self.push(|_, at| Command::RaiseWatermark { watermark: Timestamp(at.0 - 1) }),
            _ => self.sweep(),
        }
    }

    /// Returns a replica that has compacted all entries, one that has stalled before `later`, and an intact one.
    fn stall_before(&mut self, later: impl FnOnce(&mut Self), mutants: Mutants) -> [Replica; 3] {
        let [mut ahead, mut behind, mut intact] =
            [mutants; 3].map(|it| Replica::with_tables_of(32 << 10, it));
        ["!", "!!"].into_iter().for_each(|name| self.set(name, "<stalls>", Lifetime::Default));
        behind.follow(&self.0, 0);
        compact(&mut behind);
        rot_all(&mut behind, "<stalls>");
        self.update("!", Op::Key(KeyOp::Persist));
        later(self);
        [&mut ahead, &mut behind, &mut intact].into_iter().for_each(|it| it.follow(&self.0, 0));
        behind.work(u64::MAX);
        assert_eq!(behind.corruption.stalled, [SHARDS[0]]);
        compact(&mut ahead);
        [ahead, behind, intact]
    }
}

const NAME_COUNT: u64 = 12;

fn name(number: u64) -> String {
    format!("name-{number}")
}

/// Corrupts each block that has some text.
#[track_caller]
fn rot_all(replica: &mut Replica, text: &str) {
    let mut count = 0;
    for path in replica.tables() {
        let mut bytes = Vec::new();
        crate::vfs::read_all(&*replica.disk.open(&path).unwrap(), &mut bytes).unwrap();
        for (at, _) in
            bytes.windows(text.len()).enumerate().filter(|(_, it)| *it == text.as_bytes())
        {
            replica.disk.rot(&path, at as u64, 0).unwrap();
            count += 1;
        }
    }
    assert!(count > 0, "no table has {text}");
    replica.scrub();
}

/// All of a hash or a string, as of the last entry of the log.
fn value(replica: &mut Replica, name: &str, logs: &Logs) -> Result<Vec<Answer>, ReadError> {
    let (shard, timestamp) =
        (SHARDS[0], Timestamp::at_millis(logs[&SHARDS[0]].len() as u64 * ENTRY_MS));
    let ops = [
        Op::Hash(HashOp::Fields(Bytes::new(), 100)),
        Op::Hash(HashOp::Len),
        Op::String(StringOp::Get),
    ];
    let answer = |op| {
        let (key, moment) = (key(0, name.as_bytes()), Some(timestamp.into()));
        let query =
            Query::Run(Run { key, earlier: Default::default(), ops: vec![op], moment }.into());
        let read =
            Read { handle: RequestHandle(1), shard, at_least: LogIndex(0), timestamp, query };
        let StorageReply::Read { result, .. } = replica.engine.read(&read) else { panic!() };
        // The lifetime of the answer and its work depend on how far the sweeps have got.
        let mut answer = match result? {
            Answer::Until(answer, _) => *answer,
            answer => answer,
        };
        if let Answer::Tried(trial) = &mut answer {
            trial.work = 0;
        }
        Ok(answer)
    };
    ops.into_iter().map(answer).collect()
}

/// Fails if the replica has a wrong value.
#[track_caller]
fn is_lost(replica: &mut Replica, intact: &mut Replica, name: &str, logs: &Logs) -> bool {
    let found = value(replica, name, logs);
    let is_lost = matches!(found, Err(ReadError::Lost(_)));
    assert!(is_lost || found == value(intact, name, logs), "{name} is {found:?}");
    is_lost
}

fn thaw(replica: &mut Replica) {
    let applied = replica.engine.applied(SHARDS[0]).index;
    replica.engine.execute(&StorageRequest::Thaw { shard: SHARDS[0], applied });
    replica.work(u64::MAX);
}

fn collections_check(mutants: Mutants) {
    let (mut lost_count, mut kept_count) = (0, 0);
    for seed in 0..kv_features::scaled(150, 5_000) {
        println!("seed {seed}");
        let (mut rng, mut writes) = (Rng::fork(seed, "collections"), Writes::new());
        (0..NAME_COUNT).for_each(|number| writes.fill(&name(number), "first"));
        (0..30).for_each(|_| writes.draw(&mut rng));
        let later = |writes: &mut Writes| (0..15).for_each(|_| writes.draw(&mut rng));
        let [mut ahead, mut behind, mut intact] = writes.stall_before(later, mutants);
        (0..10).for_each(|_| ahead.rot(&mut rng));
        ahead.scrub();
        let is_behind_worse = seed % 2 == 1;
        if is_behind_worse {
            (0..20).for_each(|_| behind.rot(&mut rng));
            behind.scrub();
        }
        repair(&mut ahead, &mut behind, &writes.0);
        // Then it may be unable to tell which keys have expired.
        if is_behind_worse && !ahead.corruption.ranges.is_empty() {
            continue;
        }
        assert_eq!(ahead.corruption.ranges, []);
        thaw(&mut ahead);
        // Later writes and sweeps must cope with what is left.
        for _ in 0..4 {
            for number in 0..NAME_COUNT {
                let is_lost = is_lost(&mut ahead, &mut intact, &name(number), &writes.0);
                *(if is_lost { &mut lost_count } else { &mut kept_count }) += 1;
            }
            (0..15).for_each(|_| writes.draw(&mut rng));
            [&mut ahead, &mut intact].into_iter().for_each(|it| it.follow(&writes.0, 0));
        }
        // Then each value is whole or absent.
        let lost = ahead
            .engine
            .machine(SHARDS[0])
            .unwrap()
            .lost()
            .iter()
            .map(|it| it.rows.clone())
            .collect();
        writes.push(|_, _| Command::AcceptLosses(lost));
        writes.sweep();
        [&mut ahead, &mut intact].into_iter().for_each(|it| it.follow(&writes.0, 0));
        let absent = value(&mut intact, "never written", &writes.0);
        for name in (0..NAME_COUNT).map(name) {
            let found = value(&mut ahead, &name, &writes.0);
            assert!(
                found == absent || found == value(&mut intact, &name, &writes.0),
                "{name} is {found:?}"
            );
        }
    }
    assert!(lost_count > 0 && kept_count > lost_count, "{lost_count} lost, {kept_count} kept");
}

#[test]
fn the_elements_of_a_key_that_the_stalled_replica_cannot_read_are_found_by_the_other() {
    finds(Mutant::BacklogIgnoresElements, |mutants| {
        let mut writes = Writes::new();
        ["hash", "other"].into_iter().for_each(|name| writes.fill(name, "<value>"));
        // They keep the two keys in different blocks.
        (0..9).for_each(|number| writes.set(&format!("i{number}"), "padding", Lifetime::Default));
        let later = |writes: &mut Writes| writes.fill("hash", "<value> 2");
        let [mut ahead, mut behind, mut intact] = writes.stall_before(later, mutants);
        rot_all(&mut behind, "hash\0");
        rot_all(&mut ahead, "<value>");
        repair(&mut ahead, &mut behind, &writes.0);
        thaw(&mut ahead);
        let lost = ["hash", "other"].map(|name| is_lost(&mut ahead, &mut intact, name, &writes.0));
        assert_eq!(lost, [true, false]);
    });
}

#[test]
fn the_elements_that_a_later_write_may_have_changed_are_not_used() {
    finds(Mutant::BacklogIgnoresElements, collections_check);
}

/// A replica that was repaired from a stalled one, and has lost all of its own blocks with values.
fn repaired(mutants: Mutants) -> (Writes, [Replica; 2]) {
    let mut writes = Writes::new();
    for name in ["hash", "changed hash", "swept hash"] {
        writes.fill(name, "<value>");
    }
    writes.update(
        "swept hash",
        Op::Hash(HashOp::Expire("f30".into(), Expiry::After(10 * ENTRY_MS), When::Always)),
    );
    writes.set("lasting", "<value>", Lifetime::Until(Expiry::After(1_000 * ENTRY_MS)));
    for name in ["expired", "renewed"] {
        writes.set(name, "<value>", Lifetime::Until(Expiry::After(8 * ENTRY_MS)));
    }
    for name in ["renewed", "changed", "rewritten"] {
        writes.set(name, "<value>", Lifetime::Default);
    }
    let later = |writes: &mut Writes| {
        writes.fill("changed hash", "<value> 2");
        ["changed", "rewritten"]
            .into_iter()
            .for_each(|it| writes.set(it, "<value> 2", Lifetime::Default));
        writes.sweep();
    };
    let [mut ahead, mut behind, mut intact] = writes.stall_before(later, mutants);
    writes.set("rewritten", "in a newer table", Lifetime::Default);
    [&mut ahead, &mut intact].into_iter().for_each(|it| it.follow(&writes.0, 0));
    ahead.engine.flush().unwrap();
    rot_all(&mut ahead, "<value>");
    repair(&mut ahead, &mut behind, &writes.0);
    assert_eq!(ahead.corruption.ranges, []);
    thaw(&mut ahead);
    (writes, [ahead, intact])
}

#[test]
fn only_the_values_that_have_changed_or_expired_are_lost() {
    finds(Mutant::BacklogIgnoresSweeps, |mutants| {
        let (writes, [mut replica, mut intact]) = repaired(mutants);
        for name in ["hash", "lasting", "renewed", "rewritten"] {
            assert!(!is_lost(&mut replica, &mut intact, name, &writes.0), "{name}");
            let key = key(0, name.as_bytes());
            assert!(
                replica.corruption.lost.iter().all(|range| !range.rows.contains(&key)),
                "{name}"
            );
        }
        for name in ["changed hash", "swept hash", "expired", "changed"] {
            assert!(is_lost(&mut replica, &mut intact, name, &writes.0), "{name}");
        }
    });
}

#[test]
fn an_accepted_loss_makes_keys_and_incomplete_collections_absent() {
    let (mut writes, [mut replica, _]) = repaired(Mutants::NONE);
    let seen: Vec<_> = replica.corruption.lost.iter().map(|range| range.rows.clone()).collect();
    let mut accept = |seen: &[_], writes: &mut Writes| {
        writes.push(|_, _| Command::AcceptLosses(seen.to_vec()));
        replica.follow(&writes.0, 0);
        replica.engine.flush().unwrap();
        replica.reopen();
        ["changed", "changed hash"].map(|name| value(&mut replica, name, &writes.0).is_ok())
    };
    assert_eq!(accept(&[], &mut writes), [false, false]);
    assert_eq!(accept(&seen, &mut writes), [true, false]);
    assert_ne!(replica.engine.machine(SHARDS[0]).unwrap().unsettled_losses(), []);
    writes.sweep();
    replica.follow(&writes.0, 0);
    assert_eq!(replica.engine.machine(SHARDS[0]).unwrap().unsettled_losses(), []);
    let absent = value(&mut replica, "never written", &writes.0);
    for (name, is_absent) in
        [("changed", true), ("changed hash", true), ("swept hash", true), ("hash", false)]
    {
        let found = value(&mut replica, name, &writes.0);
        assert_eq!((found.is_ok(), found == absent), (true, is_absent), "{name}");
    }

    writes.update(
        "changed",
        Op::String(StringOp::Set("new".into(), Only::Absent, Lifetime::Default)),
    );
    replica.follow(&writes.0, 0);
    assert_eq!(
        read(&mut replica.engine, SHARDS[0], &key(0, b"changed")).unwrap().value,
        Value::string("new")
    );
}
