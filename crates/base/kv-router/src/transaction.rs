//! State of a transaction in its coordinator.
//!
//! The coordinator is a part of the client. It remembers the keys that the transaction has read, so
//! that a second read needs no request, and its writes, which no node sees before the commit. The
//! leaders of the shards manage the locks; the coordinator knows only the grant of each leader.
//!
//! Leaders keep nothing of typed updates either. An update runs on a [draft](crate::drafts), or its step brings the
//! earlier updates of its key along. So steps can be repeated freely, and the commit brings all updates.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;
use kv_types::codec;
use kv_types::id::{KeyspaceId, RequestId, ShardId, Timestamp};
use kv_types::index::{Column, Index, Select, Shape, Source};
use kv_types::locks::Target;
use kv_types::op::{Found, KEY_BYTES_MAX, Key, KeyRange, Page, PageLimit, VALUE_BYTES_MAX, Value};
use kv_types::read::Run;
use kv_types::ring;
use kv_types::tables::SortedMap;
use kv_types::time::Instant;
use kv_types::txn::{
    AbortReason, Age, Grant, LockMode, OPERATIONS_MAX, OutcomeId, Part, RANGES_PER_SHARD_MAX,
    TxnId, TxnWrite, VERSION_BUFFERED, WRITE_BYTES_MAX,
};
use kv_types::values::{
    Done, ErrorKind, HashOp, Held, KeyOp, Kind, Lack, Lifetime, Moment, Only, Op, Output, Script,
    StringOp, Trial, ValueError, WORK_MAX,
};
use kv_types::wire::{Refusal, TxnRequest};

use super::drafts::Drafts;
use super::scan::{AHEAD_BYTES_MAX, Merge, key_of_row, overlay, overlay_index};
use super::{Answer, CallError, CallId, TxnHandle, TxnOp, TxnOptions};

/// The most updates of a key, and their bytes, that a step brings along. Beyond them the key is drafted.
const EARLIER_MAX: usize = 8;
const EARLIER_BYTES_MAX: usize = 16 * 1024;
/// An allowance for the number of steps in an encoded script.
const SCRIPT_BYTES: usize = 5;

/// A request of a transaction to one shard. It can be sent without the transaction, which may have
/// ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Step {
    /// The transaction to which the step belongs.
    pub(super) handle: TxnHandle,
    /// The name under which nodes know the transaction.
    pub(super) txn: TxnId,
    /// The age of the transaction.
    pub(super) age: Age,
    /// The time at which its first attempt began.
    pub(super) began_at: Instant,
    /// As in [`TxnOptions`].
    pub(super) defers_confirmation: bool,
    /// The shard that does the step.
    pub(super) shard: ShardId,
    /// The grant that came with the first lock on the shard.
    pub(super) grant: Option<Grant>,
    /// The request.
    pub(super) request: TxnRequest,
    /// The limit of the transaction when the step was made.
    pub(super) until: Option<u64>,
    /// The check mark of the schema that the transaction had checked then.
    pub(super) checked: u64,
}

/// The values that a transaction brings into unique indexes.
#[derive(Debug, Default)]
pub(super) struct Claims {
    /// The values whose holders have not been looked up yet.
    pub(super) values: Vec<(Index, Vec<Bytes>)>,
    /// Their claims that are not locked yet.
    pub(super) unlocked: SortedMap<ShardId, Vec<Key>>,
    /// The error if two of the transaction's own keys have one value.
    pub(super) duplicate: Option<ValueError>,
}

/// The phase of a transaction.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The transaction reads and writes.
    Open,
    /// The participants prepare. Nothing is decided.
    Preparing {
        /// The participants that have not answered.
        missing: BTreeSet<ShardId>,
        /// The highest least commit timestamp of the other participants.
        min_commit: Timestamp,
        /// The shard that decides.
        anchor: ShardId,
        /// The part of the transaction on the anchor.
        part: Part,
        /// All other shards of the transaction.
        participants: Vec<ShardId>,
    },
    /// The transaction writes nothing, and its shards are asked to confirm its reads.
    Confirming,
    /// The anchor was asked to commit, and is the only one that knows the outcome.
    Committing,
    /// The transaction was aborted between two calls of its user. The next call gets the reason.
    Aborted(AbortReason),
}

/// State of a shard to which the transaction has sent a request.
#[derive(Debug, Default)]
pub(super) struct Touched {
    /// The grant that came with the first lock on the shard.
    pub(super) grant: Option<Grant>,
    /// True if the shard has prepared.
    pub(super) is_prepared: bool,
}

impl Touched {
    /// Returns whether the shard is known to hold locks for the transaction.
    pub(super) fn holds_locks(&self) -> bool {
        self.grant.is_some() || self.is_prepared
    }
}

/// A key that was locked and read.
#[derive(Debug)]
struct Seen {
    /// The mode of the lock.
    mode: LockMode,
    /// The value and version that the key had; none if it did not exist.
    found: Option<Found>,
}

/// The typed updates of a key.
#[derive(Debug)]
struct Updated {
    script: Script,
    /// The type of the key afterwards, if it is a collection.
    kind: Option<Kind>,
    bytes: usize,
    work: u64,
}

/// A scan that the user has called and that is not answered yet.
#[derive(Debug)]
pub(super) struct TxnScan {
    /// The range of the call.
    pub(super) range: KeyRange,
    /// Limits of the page.
    pub(super) limit: PageLimit,
    /// The page in the making.
    pub(super) merge: Merge,
    /// The page without the transaction's own writes, once it is complete. The call still waits for
    /// shards that have not answered, because they lock their parts.
    pub(super) page: Option<Page>,
    /// If an index is read: the question, and the values of the transaction's own keys there.
    pub(super) select: Option<(Box<Select>, BTreeMap<Key, Bytes>)>,
}

/// A transaction as its coordinator knows it.
///
/// - `scan` is set from the beginning of a scan to its answer.
///
/// - `id` is set before the first request and then stays.
/// - `request` is set at the commit and then stays; its sequence is unfinished until the
///   transaction has ended.
/// - While a call waits for its answer, the transaction does not count as idle.
#[derive(Debug)]
pub(super) struct Transaction {
    /// The age of the transaction.
    pub(super) age: Age,
    /// The time at which its first attempt began.
    pub(super) began_at: Instant,
    /// As in [`TxnOptions`].
    pub(super) defers_confirmation: bool,
    /// The result of the waiting call, if the transaction ends without its writes once its reads are confirmed.
    pub(super) withheld: Option<Result<Answer, CallError>>,
    /// True if it is an attempt of a batch.
    pub(super) is_batch: bool,
    /// The name under which nodes know it.
    pub(super) id: Option<TxnId>,
    /// The phase.
    pub(super) phase: Phase,
    /// Identity of the decision.
    pub(super) request: Option<RequestId>,
    /// The id under which the outcome can be asked for; set with `request`.
    pub(super) outcome: Option<OutcomeId>,
    /// The shards that may know of it.
    pub(super) shards: SortedMap<ShardId, Touched>,
    /// The user's call that waits for an answer.
    pub(super) call: Option<CallId>,
    /// The job that wakes the router for it.
    pub(super) watch: CallId,
    /// The jobs of its unanswered requests, without rollbacks, which outlive it.
    pub(super) steps: BTreeSet<CallId>,
    /// The time at which the transaction is given up unless its user makes a call.
    pub(super) idle_until: Instant,
    /// The time of the next beat to its shards.
    pub(super) beat_at: Instant,
    /// The scan that is under way.
    pub(super) scan: Option<TxnScan>,
    /// Rows that the shards have told and locked beyond the last page, with the range that they
    /// begin.
    ahead: Option<(KeyRange, Merge)>,
    seen: BTreeMap<Key, Seen>,
    /// The scanned ranges of each shard. No range lies within another one.
    ranges: SortedMap<ShardId, BTreeSet<KeyRange>>,
    /// The written keys as gets and scans see them.
    writes: BTreeMap<Key, Option<Value>>,
    /// Those of them whose last write is a typed update.
    updated: BTreeMap<Key, Updated>,
    /// Those that are chunked strings, whose bytes are missing from `writes` until something needs them.
    pub(super) chunked: BTreeSet<Key>,
    /// The keys that are locked for typed operations.
    tried: BTreeSet<Key>,
    pub(super) drafts: Drafts,
    /// The default TTLs in milliseconds that it has asked for.
    pub(super) default_ttls: BTreeMap<KeyspaceId, Option<u64>>,
    /// The lag of the cluster's clock, as the last leader has told it.
    pub(super) lag_ms: u64,
    /// The first millisecond in which a value that the transaction has seen is gone.
    pub(super) until: Option<u64>,
    /// Set during [`TxnOp::IgnoreExpiry`]: the earliest expiry that was kept out of `until`.
    pub(super) ignored_expiry: Option<u64>,
    /// True if all operations on a key run at the moment of its first update.
    pub(super) is_time_stopped: bool,
    /// The check mark of the schema whose unique indexes it checks, or has checked.
    pub(super) checked: u64,
    pub(super) claims: Option<Box<Claims>>,
    /// Fields of updated hashes, as the updates leave them.
    pub(super) fields: BTreeMap<Key, BTreeMap<Bytes, Option<Bytes>>>,
    /// True while the steps that are out serve an index, and answer no call.
    pub(super) asks_for_itself: bool,
    /// In a write that is run again: the answer to its step.
    pub(super) first_answer: Option<Answer>,
    /// The sum of the work in `updated`.
    work: u64,
    /// The first key that was written.
    first_written: Option<Key>,
    /// The first key that was read.
    first_read: Option<Key>,
    operation_count: usize,
    write_bytes: usize,
}

impl Transaction {
    /// Creates a transaction that has done nothing.
    pub(super) fn new(
        options: TxnOptions,
        now: Instant,
        watch: CallId,
        idle_until: Instant,
    ) -> Self {
        Self {
            age: options.age,
            began_at: now - options.elapsed,
            defers_confirmation: options.defers_confirmation,
            withheld: None,
            is_batch: false,
            id: None,
            phase: Phase::Open,
            request: None,
            outcome: None,
            shards: SortedMap::new(),
            call: None,
            watch,
            steps: BTreeSet::new(),
            idle_until,
            beat_at: idle_until,
            scan: None,
            ahead: None,
            seen: BTreeMap::new(),
            ranges: SortedMap::new(),
            writes: BTreeMap::new(),
            updated: BTreeMap::new(),
            chunked: BTreeSet::new(),
            tried: BTreeSet::new(),
            drafts: Drafts::default(),
            default_ttls: BTreeMap::new(),
            lag_ms: 0,
            until: None,
            ignored_expiry: None,
            is_time_stopped: false,
            checked: 0,
            claims: None,
            fields: BTreeMap::new(),
            asks_for_itself: false,
            first_answer: None,
            work: 0,
            first_written: None,
            first_read: None,
            operation_count: 0,
            write_bytes: 0,
        }
    }

    /// Counts an operation, if the transaction may have it.
    pub(super) fn admit(&mut self, op: &TxnOp) -> Result<(), CallError> {
        let (key, value) = match op {
            TxnOp::Get { key } | TxnOp::GetForUpdate { key } | TxnOp::Delete { key } => (key, None),
            TxnOp::Put { key, value } => (key, Some(value)),
            TxnOp::Remove { key } => {
                self.drafts.trim();
                (key, None)
            }
            TxnOp::Run { key, ops } => {
                ops.iter().try_for_each(Op::check)?;
                check_total(
                    "bytes",
                    self.size_of(key) + codec::encoded_bytes(ops),
                    WRITE_BYTES_MAX,
                )?;
                let counted = ops.iter().filter(|op| **op != Op::Key(KeyOp::Claim));
                self.operation_count += counted.count().saturating_sub(1);
                self.drafts.trim();
                (key, None)
            }
            TxnOp::Scan { range, .. } => {
                let end = range.end.as_ref().unwrap_or(&range.start);
                check_size("key", end.bytes.len(), KEY_BYTES_MAX)?;
                (&range.start, None)
            }
            TxnOp::Select(select) => {
                select.check()?;
                (&select.shape.prefix, None)
            }
            TxnOp::Lock { keys, .. } | TxnOp::Prefetch { keys } => {
                let keys: BTreeSet<&Key> = keys.iter().collect();
                check_total(
                    "bytes",
                    keys.iter().map(|key| key.bytes.len()).sum(),
                    WRITE_BYTES_MAX,
                )?;
                return check_total("operations", keys.len(), OPERATIONS_MAX);
            }
            // Its writes are counted one by one.
            TxnOp::WriteAll(_) => return Ok(()),
            TxnOp::IgnoreExpiry(_) | TxnOp::Commit | TxnOp::Rollback | TxnOp::Discard => {
                return Ok(());
            }
        };
        check_size("key", key.bytes.len(), KEY_BYTES_MAX)?;
        check_size("value", value.map_or(0, Value::size), VALUE_BYTES_MAX)?;
        self.operation_count += 1;
        check_total("operations", self.operation_count, OPERATIONS_MAX)
    }

    /// Counts an operation, and remembers it if it is a write.
    pub(super) fn add(&mut self, op: &TxnOp) -> Result<(), CallError> {
        self.admit(op)?;
        match op {
            TxnOp::Put { key, value } => self.write(key.clone(), Some(value.clone())),
            TxnOp::Delete { key } | TxnOp::Remove { key } => self.write(key.clone(), None),
            TxnOp::WriteAll(writes) => {
                writes.iter().try_for_each(|write| self.add_write(write.clone()))
            }
            TxnOp::Get { .. }
            | TxnOp::GetForUpdate { .. }
            | TxnOp::Run { .. }
            | TxnOp::Scan { .. }
            | TxnOp::Select(_)
            | TxnOp::Lock { .. }
            | TxnOp::Prefetch { .. }
            | TxnOp::IgnoreExpiry(_)
            | TxnOp::Commit
            | TxnOp::Discard
            | TxnOp::Rollback => Ok(()),
        }
    }

    /// The same for a write of a batch. A script needs no trial if it is one `Set` that always succeeds.
    pub(super) fn add_write(&mut self, write: TxnWrite) -> Result<(), CallError> {
        let Some(script) = write.script() else {
            return self.add(&match write.value {
                Some(value) => TxnOp::Put { key: write.key, value },
                None => TxnOp::Delete { key: write.key },
            });
        };
        let [(_, Op::String(StringOp::Set(value, Only::Always, _)))] = &script.steps[..] else {
            return Err(ErrorKind::Invalid.because("a batch can only set and delete keys").into());
        };
        let (key, value) = (write.target(), Value::String(value.clone()));
        let bytes: usize = write.value.as_ref().map_or(0, Value::size);
        self.admit(&TxnOp::Put { key: key.clone(), value: value.clone() })?;
        self.replace(key.clone(), Some(value), bytes)?;
        self.updated.insert(key, Updated { script, kind: None, bytes, work: 0 });
        Ok(())
    }

    /// Remembers a write until the commit.
    pub(super) fn write(&mut self, key: Key, value: Option<Value>) -> Result<(), CallError> {
        let size = value.as_ref().map_or(0, Value::size);
        self.drafts.keys.remove(&key);
        self.replace(key, value, size)
    }

    /// Remembers a write that adds `size` bytes to the commit, instead of any earlier one of the key.
    fn replace(&mut self, key: Key, value: Option<Value>, size: usize) -> Result<(), CallError> {
        let bytes = self.write_bytes + key.bytes.len() + size - self.size_of(&key);
        check_total("bytes", bytes, WRITE_BYTES_MAX)?;
        self.write_bytes = bytes;
        self.work -= self.updated.remove(&key).map_or(0, |updated| updated.work);
        self.fields.remove(&key);
        self.chunked.remove(&key);
        self.first_written.get_or_insert_with(|| key.clone());
        self.writes.insert(key, value);
        Ok(())
    }

    /// The bytes that the write of a key adds to the commit.
    fn size_of(&self, key: &Key) -> usize {
        let plain = || self.writes.get(key).map(|value| value.as_ref().map_or(0, Value::size));
        let size = self.updated.get(key).map(|updated| updated.bytes).or_else(plain);
        size.map_or(0, |size| key.bytes.len() + size)
    }

    /// The typed updates of a key.
    pub(super) fn script(&self, key: &Key) -> Option<&Script> {
        self.updated.get(key).map(|updated| &updated.script)
    }

    /// Returns whether the value of a key may be one that the transaction has created.
    pub(super) fn may_have_created(&self, key: &Key) -> bool {
        match self.script(key) {
            Some(script) => script.steps.iter().any(|(_, op)| op.may_create()),
            None => self.writes.get(key).is_some_and(Option::is_some),
        }
    }

    /// Operations behind the put or delete of their key, if that is its last write.
    pub(super) fn behind_plain_write(&self, key: &Key, mut ops: Vec<Op>) -> Vec<Op> {
        if let Some(value) = self.writes.get(key).filter(|_| !self.updated.contains_key(key)) {
            let set =
                |Value::String(it)| Op::String(StringOp::Set(it, Only::Always, Lifetime::Default));
            ops.insert(0, value.clone().map_or(Op::Key(KeyOp::Delete), set));
        }
        ops
    }

    /// The moment of all operations on a key, if time is stopped and the key is updated.
    fn stopped_moment(&self, key: &Key) -> Option<Moment> {
        self.script(key)?.steps.first().filter(|_| self.is_time_stopped).map(|(moment, _)| *moment)
    }

    /// The request that tries operations behind all that the transaction has done to their key.
    pub(super) fn run_of(&self, key: Key, ops: Vec<Op>) -> Run {
        let earlier: Script = self.script(&key).cloned().unwrap_or_default();
        Run {
            earlier,
            moment: self.stopped_moment(&key),
            ops: self.behind_plain_write(&key, ops),
            key,
        }
    }

    /// Returns whether operations on a key run on its draft.
    pub(super) fn is_drafted(&self, key: &Key) -> bool {
        let is_long =
            |it: &Updated| it.script.steps.len() >= EARLIER_MAX || it.bytes >= EARLIER_BYTES_MAX;
        !self.drafts.undrafted.contains(key)
            && (self.drafts.wall.is_some() || self.updated.get(key).is_some_and(is_long))
    }

    /// Tries operations on the draft of their key; none if that or a moment is missing.
    pub(super) fn try_draft(&mut self, key: &Key, ops: &[Op]) -> Option<Result<Trial, Lack>> {
        let mut moment: Moment = self.stopped_moment(key).or_else(|| self.drafts.moment())?;
        let none = Script::default();
        let earlier: &Script = self.updated.get(key).map_or(&none, |updated| &updated.script);
        // Steps at the leader have moments of their own, and time must not go back behind them.
        moment.at = earlier.steps.last().map_or(moment.at, |(last, _)| last.at.max(moment.at));
        let seeded: Moment = self.drafts.seeded(moment);
        let is_blind: bool = overwrites(earlier, ops);
        Some(self.drafts.keys.get_mut(key)?.try_out(earlier, ops, seeded).map(
            |(mut trial, until)| {
                // The session needs the real timestamp.
                trial.done.moment = Some(moment);
                until.into_iter().filter(|_| !is_blind).for_each(|until| self.see_expiry(until));
                trial
            },
        ))
    }

    /// Returns whether all that the transaction has done was to read drafts.
    pub(super) fn has_only_read_drafts(&self) -> bool {
        let has_asked: bool =
            !(self.drafts.undrafted.is_empty() && self.seen.is_empty() && self.ranges.is_empty());
        self.drafts.wall.is_some() && !has_asked && !self.has_writes()
    }

    /// Takes all writes back. The keys of typed updates count as read.
    pub(super) fn forget_writes(&mut self) {
        (self.writes, self.updated, self.fields, self.chunked) = Default::default();
        (self.work, self.write_bytes, self.first_written) = Default::default();
        self.drafts.clear();
    }

    /// Notes that a value which the transaction has read expires in this millisecond.
    pub(super) fn see_expiry(&mut self, end: u64) {
        let earliest: &mut u64 = match &mut self.ignored_expiry {
            Some(ignored) => ignored,
            None => self.until.get_or_insert(end),
        };
        *earliest = end.min(*earliest);
    }

    /// Carries out [`TxnOp::IgnoreExpiry`], and returns its answer.
    pub(super) fn ignore_expiry(&mut self, ignores: bool) -> u64 {
        // A later scan must not use rows whose expiry was ignored.
        self.ahead = None;
        mem::replace(&mut self.ignored_expiry, ignores.then_some(u64::MAX)).unwrap_or(u64::MAX)
    }

    /// Deletes a key whose draft shows a stored value that the transaction has not written, and returns its end.
    pub(super) fn remove_stored(&mut self, key: &Key) -> Option<Result<u64, CallError>> {
        if self.writes.contains_key(key) {
            return None;
        }
        let end: u64 = self.drafts.keys.get(key)?.stored_end()?;
        // A typed delete would be replayed at an earlier moment, and feeds would report it for a key that has expired.
        // The draft stays, which saves a request if the key is written again.
        Some(self.replace(key.clone(), None, 0).map(|()| end))
    }

    /// Returns whether a value that the transaction has seen is gone at this moment.
    pub(super) fn has_seen_expired(&self, moment: Option<Moment>) -> bool {
        self.until.zip(moment).is_some_and(|(until, moment)| until <= moment.at.millis())
    }

    /// Remembers operations that were tried, and returns their result.
    pub(super) fn keep(&mut self, key: Key, ops: Vec<Op>, trial: Trial) -> Result<Done, CallError> {
        let Trial { done, after, work } = trial;
        // The commit would be aborted, and the caller must not act on a result that contradicts an earlier one.
        let mut has_expired: bool = self.has_seen_expired(done.moment);
        planted!(ExpiryShownMidway, has_expired = false);
        if has_expired {
            return Err(CallError::Aborted(AbortReason::GivenUp));
        }
        self.first_read.get_or_insert_with(|| key.clone());
        self.tried.insert(key.clone());
        let (Some(after), Some(moment)) = (after, done.moment) else { return Ok(done) };
        self.lag_ms = moment.lag_ms;
        let is_chunked: bool = after == Held::Collection(Kind::String);
        let (value, kind) = match after {
            Held::Nothing | Held::Collection(Kind::String) => (None, None),
            Held::String(string) => (Some(Value::String(string)), None),
            Held::Collection(kind) => (None, Some(kind)),
        };
        let updates = ops.into_iter().filter(|op| op.is_update() && done.result.is_ok());
        let steps: Vec<(Moment, Op)> = updates.map(|op| (moment, op)).collect();
        let (mut script, bytes): (Script, usize) = match self.updated.get_mut(&key) {
            // Without a new update, the key has reached an expiry of the transaction's own, which gets must see too.
            Some(updated) => (mem::take(&mut updated.script), updated.bytes),
            None if steps.is_empty() => return Ok(done),
            None => (Script::default(), SCRIPT_BYTES),
        };
        let bytes: usize = bytes + steps.iter().map(codec::encoded_bytes).sum::<usize>();
        script.steps.extend(steps);
        self.replace(key.clone(), value, bytes)?;
        self.chunked.extend(is_chunked.then(|| key.clone()));
        self.work = self.work.saturating_add(work);
        self.updated.insert(key, Updated { script, kind, bytes, work });
        if self.work > WORK_MAX {
            let text = "the transaction's updates read or write too much data; split it up";
            return Err(ErrorKind::TooMuchWork.because(text).into());
        }
        Ok(done)
    }

    /// Takes the bytes of a chunked string, as its updates leave it.
    pub(super) fn fill_in(&mut self, key: Key, string: Option<Bytes>) {
        self.chunked.remove(&key);
        self.writes.insert(key, string.map(Value::String));
    }

    /// Refuses a get of a key that the transaction has left as a collection.
    pub(super) fn check_string(&self, key: &Key) -> Result<(), ValueError> {
        let kind = self.updated.get(key).and_then(|updated| updated.kind);
        kind.map_or(Ok(()), |kind| Err(ValueError::wrong_type(kind, Kind::String)))
    }

    /// The result of a read that needs no request: a write of the transaction itself, or a key that
    /// it has read under a lock that is strong enough.
    pub(super) fn known(&self, key: &Key, mode: LockMode) -> Option<Option<Found>> {
        if let Some(value) = self.writes.get(key) {
            let found = |value: &Value| Found { version: VERSION_BUFFERED, value: value.clone() };
            return Some(value.as_ref().map(found));
        }
        let seen = self.seen.get(key)?;
        let is_enough = mode == LockMode::Shared || seen.mode == LockMode::Exclusive;
        is_enough.then(|| seen.found.clone())
    }

    /// Remembers the content of a key that was locked and read.
    pub(super) fn see(&mut self, key: Key, mode: LockMode, found: Option<Found>) {
        self.first_read.get_or_insert_with(|| key.clone());
        self.seen.insert(key, Seen { mode, found });
    }

    /// Checks that the transaction may scan one more range of a shard.
    pub(super) fn admit_range(&self, shard: ShardId) -> Result<(), CallError> {
        let count = self.ranges.get(&shard).map_or(0, BTreeSet::len);
        check_total("scanned ranges of one shard", count + 1, RANGES_PER_SHARD_MAX)
    }

    /// Remembers a range that a shard has locked for a scan.
    pub(super) fn see_range(&mut self, shard: ShardId, range: KeyRange) {
        let ranges = self.ranges.entry(shard).or_default();
        let target = Target::Range(range.clone());
        if !ranges.iter().any(|known| target.is_within(known)) {
            ranges.retain(|known| !Target::Range(known.clone()).is_within(&range));
            ranges.insert(range);
        }
    }

    /// Applies the transaction's own writes to a page from the shards. Rows that no longer fit are
    /// kept for the next page; they are locked, so they cannot change.
    pub(super) fn with_own_writes(&mut self, scan: TxnScan, page: Page) -> Page {
        let TxnScan { range, limit, mut merge, select, .. } = scan;
        if let Some((select, own)) = select {
            planted!(LookupIgnoresOwnWrites, return page);
            let Some(paging) = select.paging().filter(|_| select.program.is_none()) else {
                return page;
            };
            return overlay_index(page, paging, &own, |row| self.has_written(row));
        }
        let told = if self.writes.is_empty() { Vec::new() } else { page.rows.clone() };
        let page = overlay(page, &range, limit, &self.writes);
        self.ahead = page.next.clone().map(|next| {
            merge.put_back(told.into_iter().filter(|row| row.key >= next));
            merge.trim(AHEAD_BYTES_MAX);
            (KeyRange { start: next, end: range.end }, merge)
        });
        page
    }

    /// Takes the rows that are known of a range, if it begins where the last page ended.
    pub(super) fn take_ahead(&mut self, range: &KeyRange) -> Option<Merge> {
        self.ahead.take_if(|(rest, _)| rest == range).map(|(_, merge)| merge)
    }

    /// Drops all reads and writes. The transaction is over, and only the reason is kept for the
    /// user.
    pub(super) fn forget_content(&mut self) {
        self.scan = None;
        self.ahead = None;
        self.seen.clear();
        self.ranges.clear();
        self.writes.clear();
        self.updated.clear();
        self.chunked.clear();
        self.tried.clear();
        self.drafts.clear();
        self.fields.clear();
    }

    /// Returns whether the transaction writes the key for which a row of an index stands.
    pub(super) fn has_written(&self, row: &Key) -> bool {
        self.writes.contains_key(&key_of_row(row))
    }

    /// The keys under an index over fields that the transaction leaves as hashes.
    fn own_hashes<'a>(&'a self, shape: &'a Shape) -> impl Iterator<Item = &'a Key> {
        let is_indexed = |(key, updated): &(&Key, &Updated)| {
            shape.source == Source::Fields && shape.covers(key) && updated.kind == Some(Kind::Hash)
        };
        self.updated.iter().filter(is_indexed).map(|(key, _)| key)
    }

    /// A field of each such hash that [`Transaction::own_values`] needs and does not know.
    pub(super) fn unknown_fields<'a>(
        &'a self,
        shape: &'a Shape,
    ) -> impl Iterator<Item = (&'a Key, Bytes)> {
        self.own_hashes(shape).filter_map(|key| {
            let is_unknown =
                |name: &&[u8]| self.fields.get(key).is_none_or(|known| !known.contains_key(*name));
            let mut names = shape.columns.iter().map(|column| column.place.as_bytes());
            Some((key, Bytes::copy_from_slice(names.find(is_unknown)?)))
        })
    }

    /// Reads the indexed fields of a hash from its draft. If the draft lacks rows, the key is left to its leader.
    pub(super) fn read_drafted_fields(&mut self, key: &Key, shape: &Shape) {
        let names: Vec<Bytes> =
            shape.columns.iter().map(|column| column.place.clone().into()).collect();
        let trial: Option<Trial> =
            self.try_draft(key, &[Op::Hash(HashOp::Get(names.clone()))]).and_then(Result::ok);
        match trial.map(|trial| trial.done.result) {
            Some(Ok(Output::Values(values))) if values.len() == names.len() => {
                self.fields.entry(key.clone()).or_default().extend(names.into_iter().zip(values));
            }
            _ => _ = self.drafts.undrafted.insert(key.clone()),
        }
    }

    /// The values of the keys that the transaction leaves under an index.
    pub(super) fn own_values(&self, shape: &Shape) -> BTreeMap<Key, Bytes> {
        let strings = self
            .writes
            .iter()
            .filter(|(key, _)| shape.source == Source::Paths && shape.covers(key));
        let strings = strings.filter_map(|(key, value)| {
            let Value::String(document) = value.as_ref()?;
            Some((key.clone(), shape.values_of_string(document)))
        });
        let hashes = self.own_hashes(shape).map(|key| {
            let field =
                |column: &Column| self.fields.get(key)?.get(column.place.as_bytes())?.clone();
            (key.clone(), shape.values_of_fields(shape.columns.iter().map(field)))
        });
        strings.chain(hashes).collect()
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.drafts.bytes + self.write_bytes + self.work as usize
    }

    /// Returns whether the transaction writes anything.
    pub(super) fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// The shard that decides: that of the first written key, else that of the first read key, else
    /// the lowest one that was scanned. None if nothing was done.
    pub(super) fn anchor(&self, shard_count: u32) -> Option<ShardId> {
        if self.is_batch && self.has_writes() {
            // A batch locks its anchor last. With the highest shard there, two shards are always locked in ascending
            // order, as by `TxnOp::Lock`.
            return self.writes.keys().map(|key| ring::shard_of(key, shard_count)).max();
        }
        let key = self.first_written.as_ref().or(self.first_read.as_ref());
        let shard = key.map(|key| ring::shard_of(key, shard_count));
        shard.or_else(|| self.ranges.keys().next().copied())
    }

    /// The part of the transaction on each shard.
    pub(super) fn parts(&self, shard_count: u32) -> SortedMap<ShardId, Part> {
        let mut parts = SortedMap::<_, Part>::new();
        // The grant shows that the lock of an updated key is still held.
        let is_only_read =
            |key: &&Key| !self.updated.contains_key(key) && !self.seen.contains_key(key);
        for key in self.seen.keys().chain(self.tried.iter().filter(is_only_read)) {
            let part = parts.entry(ring::shard_of(key, shard_count)).or_default();
            part.reads.push(key.clone());
        }
        for (key, value) in &self.writes {
            let part = parts.entry(ring::shard_of(key, shard_count)).or_default();
            part.writes.push(match self.updated.get(key) {
                Some(updated) => TxnWrite::of_script(key, &updated.script),
                None => TxnWrite { key: key.clone(), value: value.clone() },
            });
        }
        for (shard, ranges) in &self.ranges {
            parts.entry(*shard).or_default().ranges.extend(ranges.iter().cloned());
        }
        parts
    }

    /// Returns whether any shard is known to hold locks for the transaction.
    pub(super) fn holds_locks(&self) -> bool {
        self.shards.values().any(Touched::holds_locks)
    }
}

/// Checks that one transaction may have all of these operations: their number, and the sizes of
/// keys, values and writes.
///
/// # Errors
/// [`CallError::TxnTooLarge`] or [`CallError::Refused`], as a router would answer.
pub fn check_operations<'a>(ops: impl IntoIterator<Item = &'a TxnOp>) -> Result<(), CallError> {
    let mut txn =
        Transaction::new(TxnOptions::new(Age(0)), Instant::ZERO, CallId(0), Instant::ZERO);
    ops.into_iter().try_for_each(|op| txn.add(op))
}

/// A limit on one key or value, which nodes have too.
fn check_size(what: &str, bytes: usize, bytes_max: usize) -> Result<(), CallError> {
    if bytes <= bytes_max {
        return Ok(());
    }
    let (bytes, bytes_max) = (bytes as u64, bytes_max as u64);
    Err(CallError::Refused(Refusal::TooLarge { what: what.to_string(), bytes, bytes_max }))
}

/// A limit on the whole of a transaction.
fn check_total(what: &str, size: usize, size_max: usize) -> Result<(), CallError> {
    if size <= size_max {
        return Ok(());
    }
    let (size, size_max) = (size as u64, size_max as u64);
    Err(CallError::TxnTooLarge { what: what.to_string(), size, size_max })
}

/// Returns whether a transaction's operations on a key begin by replacing it, whatever it holds. No result then depends
/// on whether the stored value expires before the commit.
pub(super) fn overwrites(earlier: &Script, ops: &[Op]) -> bool {
    let first: Option<&Op> = earlier.steps.first().map(|(_, op)| op).or_else(|| ops.first());
    matches!(first, Some(Op::String(StringOp::Set(_, Only::Always, lifetime))) if *lifetime != Lifetime::Keep)
}
