//! The one place where keys are written, with all that follows from a change of a key.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::{Buf as _, Bytes};
use serde::{Deserialize, Serialize};

use super::counts::end_of;
use super::derived::{Change, Progress, Span};
use super::etcd;
use super::ledger::Ledger;
use super::lost::lost_key;
use super::view::{ReadView, VersionedWrite, WriteBatch, with_rows};
use crate::codec;
use crate::feed::Operation;
use crate::id::{KeyspaceId, Timestamp};
use crate::index::row_of;
use crate::keyspace::Setting;
use crate::level::FormatLevel;
use crate::op::{Found, Key, KeyRange, PageLimit, Value, WriteOp, WriteResult};
use crate::revision::{self, Header};
use crate::txn::TxnWrite;
use crate::values::{
    Datum, Done, ErrorKind, Kind, Lifetime, Moment, Output, Saved, Script, Slot, Subtree,
    ValueError, WORK_MAX, node_key,
};

/// An allowance for what a row takes in a store beside its key and value.
pub(super) const ROW_BYTES: u64 = 24;

/// The step to which the time of a sweep is rounded up. The keys of one step are swept in their order,
/// which is the fastest one for a store.
pub(super) const DUE_STEP_MS: u64 = 1_000;

/// The rows that are fetched at a time: those of the smallest step, and the one at which it stops.
pub(super) const PAGE: PageLimit = PageLimit { rows: 101, bytes: 256 * 1024 };

/// The source of a write, which decides whether it may be refused.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// A request for one key.
    Request,
    /// A committed transaction. Its leader has checked the limits; only a purged keyspace takes nothing.
    Transaction,
    /// The sweep.
    Sweep,
}

/// A row of [`KeyspaceId::GARBAGE`]: nodes that no key leads to.
#[derive(Serialize, Deserialize)]
pub(super) struct Garbage {
    pub(super) keyspace: KeyspaceId,
    pub(super) generation: u64,
    pub(super) subtrees: Vec<Subtree>,
}

/// The rows of one entry in the making. The view does not show them, so each key is written once.
pub(super) struct Writer<'a, V> {
    pub(super) view: &'a V,
    pub(super) ledger: &'a mut Ledger,
    pub(super) commit_ts: Timestamp,
    pub(super) batch: WriteBatch,
    pub(super) level: FormatLevel,
    pub(super) etcd: etcd::Pending,
    source: Source,
    work_left: u64,
}

impl<'a, V: ReadView> Writer<'a, V> {
    pub(super) fn new(
        view: &'a V,
        (ledger, level): (&'a mut Ledger, FormatLevel),
        commit_ts: Timestamp,
        source: Source,
    ) -> Self {
        let work_left = match source {
            Source::Request => WORK_MAX,
            // A coordinator keeps its transaction below the limit, and a sweep since the trial adds
            // little. This only stops a faulty client from taking all memory of every replica.
            Source::Transaction => 4 * WORK_MAX,
            Source::Sweep => u64::MAX,
        };
        let (batch, etcd) = Default::default();
        Self { view, ledger, commit_ts, batch, level, etcd, source, work_left }
    }

    /// Lets the following writes pass, because their limits were checked for all of them together.
    pub(super) fn lift_limits(&mut self) {
        self.source = Source::Transaction;
        self.work_left = u64::MAX;
    }

    /// Carries out a request.
    pub(super) fn execute(&mut self, op: WriteOp, moment: Moment) -> Result<WriteResult, V::Error> {
        let version = self.commit_ts;
        let done = |result| WriteResult::Done(Box::new(Done { moment: Some(moment), result }));
        if !matches!(op, WriteOp::Etcd { .. })
            && self.needs_lost_value(op.key(), matches!(op, WriteOp::Put { .. }))?
        {
            return Ok(done(Err(lost_key())));
        }
        let result = match op {
            WriteOp::Put { key, value: Value::String(value) } => {
                self.write(key, moment, |slot, _| {
                    slot.replace(value, Lifetime::Default).map(|()| WriteResult::Put { version })
                })
            }
            WriteOp::Delete { key } => self
                .write(key, moment, |slot, _| Ok(WriteResult::Delete { existed: slot.delete() })),
            WriteOp::Cas { key, expect, value: Value::String(value) } => {
                self.write(key, moment, |slot, old| {
                    let found =
                        slot.string()?.map(|it| Found { version: old, value: Value::String(it) });
                    if !expect.is_met(found.as_ref()) {
                        return Ok(WriteResult::Cas {
                            applied: false,
                            version: found.map(|_| old),
                        });
                    }
                    slot.replace(value, Lifetime::Default)?;
                    Ok(WriteResult::Cas { applied: true, version: Some(version) })
                })
            }
            WriteOp::Update { key, op } => {
                self.write(key, moment, |slot, _| slot.run(&op).map(|output| done(Ok(output))))
            }
            WriteOp::Revise { key, expect, value } => self.write(key, moment, |slot, old| {
                let header: Option<Header> = slot.string()?.map(|it| Header::decode(old, it).0);
                let is_met: bool =
                    expect.is_none_or(|it| it == header.map_or(0, |_| revision::of(old)));
                match value {
                    Some(Value::String(value)) if is_met => {
                        slot.replace(Header::next(header, 0).encode(&value), Lifetime::Default)?;
                    }
                    None if is_met && header.is_some() => _ = slot.delete(),
                    Some(_) | None => {}
                }
                Ok(done(Ok(Output::Ints([is_met, header.is_some()].map(i64::from).into()))))
            }),
            WriteOp::Etcd { key, write } => Ok(Ok(done(self.run_etcd(key.keyspace, *write)?))),
        }?;
        Ok(result.unwrap_or_else(|error| done(Err(error))))
    }

    /// Carries out a write of a transaction to `key`. A script has run on the same value before, so it
    /// fails only if its client is faulty; the key then stays as it is.
    pub(super) fn commit(&mut self, key: Key, write: TxnWrite) -> Result<(), V::Error> {
        let script: Option<Script> = (key != write.key).then(|| write.script().unwrap_or_default());
        // The key stays lost, so no read shows that it lacks this write.
        if self.needs_lost_value(&key, script.is_none() && write.value.is_some())? {
            return Ok(());
        }
        let first = script.as_ref().and_then(|script| script.steps.first());
        let first = first.filter(|_| !planted!(ScriptAtCommitTime));
        let moment: Moment = first.map_or_else(|| self.commit_ts.into(), |(moment, _)| *moment);
        self.write(key, moment, |slot, _| slot.commit(write.value, script.as_ref())).map(drop)
    }

    /// Lets `change` work on a key, whose version it gets, and stores the result unless it fails.
    pub(super) fn write<T>(
        &mut self,
        key: Key,
        moment: Moment,
        change: impl FnOnce(&mut Slot<'_>, Timestamp) -> Result<T, ValueError>,
    ) -> Result<Result<T, ValueError>, V::Error> {
        // A retired keyspace may come back, and must then have all of a transaction or nothing.
        let is_stored =
            self.source == Source::Transaction && self.ledger.catalog.get(key.keyspace).is_some();
        if self.source != Source::Sweep
            && !is_stored
            && let Err(error) = self.ledger.catalog.check_kept(key.keyspace)
        {
            return Ok(Err(error));
        }
        planted!(
            SealDropsCommits,
            if is_stored && self.ledger.catalog.get(key.keyspace).is_some_and(|it| it.is_sealed()) {
                return Ok(Err(ValueError::broken()));
            }
        );
        // The newest version is read even if its value does not matter: versions of a key must grow.
        let (version, old) = self.view.newest(&key, Timestamp::MAX)?.unwrap_or_default();
        // The tombstone that stands for a lost version has a made-up one.
        let is_in_order: bool = version < self.commit_ts || self.ledger.lost.covers(&key);
        assert!(is_in_order, "a commit timestamp exceeds the key's newest version");
        let may_lack_nodes: Option<Key> =
            (!self.ledger.lost.ranges.is_empty()).then(|| key.clone());
        let before = old.as_ref().map(Before::of);
        let indexed: Option<Option<Datum>> =
            self.ledger.derived.over(&key).next().map(|_| old.clone());
        self.check_indexed_value(&key, indexed.as_ref().and_then(Option::as_ref))?;
        let has_feed: bool = self.ledger.derived.feeds.contains_key(&key.keyspace);
        let result = with_rows(self.view, Timestamp::MAX, |fetch| {
            let mut slot = Slot::open((key.keyspace, old), fetch, moment, self.work_left)?;
            slot.chunks_strings = self.level.chunks_strings();
            if has_feed {
                slot.keep_journal();
            }
            let has_expired: bool = before.is_some() && !slot.exists();
            let result = change(&mut slot, version);
            self.work_left = slot.work_left();
            if result.is_ok() && slot.is_changed() {
                let used: Option<u64> =
                    indexed.as_ref().and_then(|_| self.ledger.usage.get(&key.keyspace).copied());
                self.account(&key, &mut slot, Moment { at: self.commit_ts, ..moment })?;
                slot.settle_attachment(self.commit_ts, self.source == Source::Sweep);
                let operations: Option<Vec<Operation>> = slot.take_journal();
                let saved = slot.save(&mut self.ledger.last_generation)?;
                if let Some(old) = indexed {
                    let changes = self.ledger.derived.changes(&key, old.as_ref(), &saved, fetch);
                    if self.source == Source::Request
                        && let Err(error) = self.ledger.derived.check_unique(&changes, moment.at)
                    {
                        planted!(RejectedWriteCounts, return Err(error));
                        self.ledger
                            .usage
                            .entry(key.keyspace)
                            .and_modify(|it| *it = used.unwrap_or(0));
                        return Err(error);
                    }
                    changes.into_iter().for_each(|change| self.move_rows(&key, change));
                }
                if let Some(operations) = operations {
                    self.record(&key, (operations, before.map(|_| version)), &saved, fetch);
                }
                self.ledger.expired.0 += u64::from(has_expired);
                self.store(key, before, saved);
            }
            result
        })?;
        if let (Err(ValueError { kind: ErrorKind::Broken, .. }), Some(key)) =
            (&result, may_lack_nodes)
        {
            self.lose_collection(key);
            return Ok(Err(lost_key()));
        }
        Ok(result)
    }

    /// Applies the settings of a named keyspace.
    fn account(&mut self, key: &Key, slot: &mut Slot<'_>, now: Moment) -> Result<(), ValueError> {
        let Some(keyspace) = self.ledger.catalog.get(key.keyspace) else { return Ok(()) };
        let [old, new] = slot.sizes_with(key);
        let used = self.ledger.usage.entry(key.keyspace).or_default();
        let bytes = (*used + new).saturating_sub(old);
        if new > old && self.source == Source::Request {
            keyspace.check_room(bytes)?;
        }
        *used = bytes;
        keyspace.setting(Setting::DefaultTtlMs).into_iter().for_each(|ms| slot.default_to(ms, now));
        Ok(())
    }

    fn store(&mut self, key: Key, before: Option<Before>, saved: Saved) {
        let Saved { head, generation, nodes, garbage, mut freed } = saved;
        let keyspace = key.keyspace;
        let ends: [u64; 2] = [before.map_or(0, |it| it.end), head.as_ref().map_or(0, end_of)];
        self.ledger.counts.note(&key, self.commit_ts, ends);
        self.move_due(&key, before.and_then(|before| before.due), head.as_ref().and_then(Due::of));
        for (node, content) in nodes {
            self.put(node_key(keyspace, generation, node), content);
        }
        if !garbage.is_empty() {
            let bytes: u64 = garbage.iter().map(|subtree| subtree.bytes).sum();
            let row = codec::encode(&Garbage { keyspace, generation, subtrees: garbage });
            self.put(numbered(KeyspaceId::GARBAGE, self.ledger.garbage.end), Some(row.into()));
            self.ledger.garbage.end += 1;
            self.ledger.debt += bytes / 512;
        }
        let counts_all: bool = self.level >= FormatLevel::COUNTS_REPLACED_STRINGS;
        if let Some(before) =
            before.filter(|before| counts_all || before.is_record || head.is_none())
        {
            freed += before.bytes + key.bytes.len() as u64 + ROW_BYTES;
        }
        if freed > 0 && self.level.has_ledger() {
            self.ledger.free(keyspace, freed, self.commit_ts);
        }
        self.batch.writes.push(VersionedWrite { key, version: self.commit_ts, value: head });
    }

    /// Writes the rows of an index that differ.
    pub(super) fn move_rows(&mut self, key: &Key, Change { id, old, new }: Change) {
        let Some(Progress { build, .. }) = self.ledger.derived.progress.get_mut(&id) else {
            return;
        };
        let size = |states: &[(Bytes, Span)]| -> u64 {
            states
                .iter()
                .map(|(values, _)| (values.len() + key.bytes.len()) as u64 + ROW_BYTES)
                .sum()
        };
        build.row_count = (build.row_count + new.len() as u64).saturating_sub(old.len() as u64);
        build.bytes = (build.bytes + size(&new)).saturating_sub(size(&old));
        let row = |values: &Bytes| Key {
            keyspace: KeyspaceId::of_index(id),
            bytes: row_of(values, &key.bytes),
        };
        for (values, _) in
            old.iter().filter(|(values, _)| new.iter().all(|(kept, _)| kept != values))
        {
            if !planted!(IndexKeepsOldRow) || new.is_empty() {
                self.put(row(values), None);
            }
        }
        for (values, span) in new.iter().filter(|state| !old.contains(state)) {
            self.put(row(values), Some(span.encode()));
        }
    }

    /// Keeps the key's row in [`KeyspaceId::DUE`] at the time when the sweep must look at it.
    fn move_due(&mut self, key: &Key, old: Option<Due>, new: Option<Due>) {
        self.ledger.due_count = self.ledger.due_count.saturating_sub(old.is_some().into());
        if let Some(old) = old.filter(|old| new.is_none_or(|new| new.ms != old.ms)) {
            self.put(due_key(old.ms, key), None);
        }
        let Some(new) = new else { return };
        let row = due_key(new.ms, key);
        if self.ledger.due_count == 0 || row.bytes < self.ledger.due_from {
            self.ledger.due_from = row.bytes.clone();
        }
        self.ledger.due_count += 1;
        self.ledger.debt += u64::from(self.source != Source::Sweep);
        if old != Some(new) {
            self.put(row, Some(codec::encode(&new.string_bytes).into()));
        }
    }

    /// Removes a string of so many bytes that was due at `ms`. Its row is not read, which would be
    /// most of the work of a sweep.
    pub(super) fn remove_string(&mut self, key: Key, ms: u64, bytes: u64) {
        if let Some(used) = self.ledger.usage.get_mut(&key.keyspace) {
            *used = used.saturating_sub(bytes + key.bytes.len() as u64);
            planted!(SweptKeyStillCounts, *used += key.bytes.len() as u64);
        }
        self.ledger.expired.0 += 1;
        let due = Some(Due { ms, string_bytes: Some(bytes) });
        // The exact end is unknown, so no count from before `ms` can tell whether the key existed.
        let complete_from: &mut Timestamp = &mut self.ledger.counts.complete_from;
        *complete_from = Timestamp::at_millis(ms).max(*complete_from);
        self.store(key, Some(Before { due, end: ms, bytes, is_record: true }), Saved::default());
    }

    /// Writes a row that no client names.
    pub(super) fn put(&mut self, key: Key, content: Option<Bytes>) {
        let value = content.map(Datum::String);
        self.batch.writes.push(VersionedWrite { key, version: self.commit_ts, value });
    }

    /// Shows the rows of a range to `visit` until it returns false, and returns that key.
    pub(super) fn visit(
        &mut self,
        mut range: KeyRange,
        mut visit: impl FnMut(&mut Self, &Key, Datum) -> Result<bool, V::Error>,
    ) -> Result<Option<Bytes>, V::Error> {
        loop {
            let page = self.view.page(&range, Timestamp::MAX, PAGE)?;
            for (key, _, content) in page.rows {
                if !visit(self, &key, content)? {
                    return Ok(Some(key.bytes));
                }
            }
            let Some(next) = page.next else { return Ok(None) };
            range.start = next;
        }
    }
}

/// A row of [`KeyspaceId::DUE`].
#[derive(Clone, Copy, PartialEq, Eq)]
struct Due {
    ms: u64,
    /// The content of the row: the size of the value, if that is a string without chunks.
    string_bytes: Option<u64>,
}

impl Due {
    fn of(datum: &Datum) -> Option<Self> {
        let is_one_row: bool = datum.kind() == Kind::String && !datum.is_chunked();
        let string_bytes: Option<u64> = is_one_row.then(|| datum.size() as u64);
        Some(Self { ms: datum.due()?.next_multiple_of(DUE_STEP_MS), string_bytes })
    }
}

/// The row of a key before a write.
#[derive(Clone, Copy)]
struct Before {
    due: Option<Due>,
    end: u64,
    bytes: u64,
    is_record: bool,
}

impl Before {
    fn of(datum: &Datum) -> Self {
        Self {
            due: Due::of(datum),
            end: end_of(datum),
            bytes: datum.size() as u64,
            is_record: matches!(datum, Datum::Record(_)),
        }
    }
}

/// The key of a row that has only a number.
pub(super) fn numbered(keyspace: KeyspaceId, number: u64) -> Key {
    Key { keyspace, bytes: Bytes::copy_from_slice(&number.to_be_bytes()) }
}

/// The time and the key in a row of [`KeyspaceId::DUE`].
pub(super) fn of_due_key(row: &Key) -> Option<(u64, Key)> {
    let mut bytes: Bytes = row.bytes.clone();
    let (due_ms, id): (u64, u32) = (bytes.try_get_u64().ok()?, bytes.try_get_u32().ok()?);
    Some((due_ms, Key { keyspace: KeyspaceId(id), bytes }))
}

fn due_key(due_ms: u64, key: &Key) -> Key {
    let bytes = [&due_ms.to_be_bytes()[..], &key.keyspace.0.to_be_bytes(), &key.bytes].concat();
    Key { keyspace: KeyspaceId::DUE, bytes: bytes.into() }
}
