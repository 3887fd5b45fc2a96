//! Leases, and the keys that they own; [`kv_types::lease`] has the layout.
//!
//! A lease lasts for its lifetime from the version of its key, so a renewal is one write, which fails once the key is
//! gone. Attaching writes a key and a row of the lease in one transaction, so both have one version; any later write of
//! the key takes it from the lease. The end of a lease is one transaction, which removes the lease and all keys that
//! still have the versions of their rows. Attaching and ending both lock the lease, so no key slips in between.
//!
//! A key can also be *marked* with the timestamp of its attachment, which then counts in place of its version. A sticky
//! mark lasts through updates. A plain one lasts only while expired fields are removed, which changes the version of a
//! hash without any write. Replacing a key removes its mark, so a lease never deletes a value that is not its own.

use std::time::Duration;

use bytes::Bytes;
use kv_router::{Answer, Call, CallError, TxnHandle, TxnOp};
use kv_task::answer::Description;
use kv_task::{Attempts, Store, StoreError, answer, catalog, join_all, mismatch, transact};
use kv_types::access::UserId;
use kv_types::cluster_time::ClusterTime;
use kv_types::feed::Feed;
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::keyspace::KeyspaceChange;
use kv_types::lease::{self, LeaseId};
use kv_types::op::{Found, Key, KeyRange, Row, Value, WriteOp};
use kv_types::planted;
use kv_types::time::Instant;
use kv_types::values::{ErrorKind, KeyOp, Lifetime, Only, Op, Output, StringOp, ValueError};

use crate::dropped::Tombstone;
use crate::mutants::Mutant;
use crate::watch::shard_count;
use crate::{PAUSE, schema, set_feed};

/// The maximum number of keys attached to a lease. Revoking it takes three operations per key, in one transaction.
pub const LEASE_KEYS_MAX: usize = 2_048;
/// The longest key of a lease, so that this transaction stays below its limit of bytes.
pub const LEASED_KEY_BYTES_MAX: usize = 1_024;
/// The lifetimes of a lease. A shorter one would end during an election.
const LIFETIMES: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_hours(365 * 24);
/// The time for which an aborted transaction is run again.
const ATTEMPTS_TIME: Duration = Duration::from_secs(10);
/// The reads of versions that are under way at a time.
const READS_MAX: usize = 64;

/// The low-level API for leases and locks. Errors come from the store, and say whether anything was changed.
#[derive(Clone, Debug)]
pub struct Leases<S> {
    /// The store, which acts with the caller's permissions.
    pub store: S,
    /// The id of `kv.system`.
    pub system: KeyspaceId,
    /// The number of shards.
    pub shard_count: u32,
}

/// The state of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseInfo {
    /// The TTL, which restarts at each renewal.
    pub lifetime: Duration,
    /// The remaining TTL. An outage of the whole cluster does not count.
    pub left: Duration,
    /// The keys attached to the lease, excluding its entries in lock queues.
    pub keys: Vec<Key>,
}

/// The state of the key that a row of a lease names.
#[derive(PartialEq, Eq)]
pub(crate) enum Attachment {
    /// The lease still owns the key.
    Owned(Key),
    /// The key was written or deleted since.
    Detached,
    /// The key cannot be read because its keyspace is dropped.
    Dropped(KeyspaceId),
}

type Attached = (Row, Attachment);

/// The result of ending a lease.
#[derive(PartialEq, Eq)]
pub(crate) enum Ending {
    Ended,
    /// It had already ended.
    Missing,
    /// It continues, because it has a newer version than expected.
    Renewed {
        version: Timestamp,
        ttl: Duration,
    },
}

pub(crate) fn ended(id: LeaseId) -> ValueError {
    ErrorKind::NoLease.because(format!(
        "lease {id} has expired or was revoked, along with its keys and locks; create a new lease"
    ))
}

fn full() -> ValueError {
    ErrorKind::TooMany.because(format!(
        "a lease can hold at most {LEASE_KEYS_MAX} keys and locks; create another lease"
    ))
}

pub(crate) fn check_key(key: &Key) -> Result<(), ValueError> {
    match key.bytes.len() {
        ..=LEASED_KEY_BYTES_MAX => Ok(()),
        _ => Err(ErrorKind::TooLarge.because("a key attached to a lease can be at most 1 KiB")),
    }
}

/// Parses a stored number. Anything else counts as zero, so a lease that a user has overwritten ends at once.
fn number_in(value: &[u8]) -> u64 {
    str::from_utf8(value).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// The TTL in the value of a lease.
pub(crate) fn ttl_of(value: &[u8]) -> Duration {
    Duration::from_millis(number_in(value)).min(*LIFETIMES.end())
}

/// The remaining TTL, in cluster time, of a lease that was last renewed at `version`.
pub fn time_left(version: Timestamp, ttl: Duration, now: Timestamp) -> Duration {
    ttl.saturating_sub(Duration::from_millis(now.millis().saturating_sub(version.millis())))
}

/// The same without the time that cluster time has skipped or caught up. A step may be wrong, and the holder had no
/// chance to renew during an outage.
pub(crate) fn running_time_left(
    version: Timestamp,
    ttl: Duration,
    now: Timestamp,
    time: &ClusterTime,
) -> Duration {
    ttl.saturating_sub(time.elapsed(version, now))
}

/// The lease that is stored at exactly this key of `kv.system`.
pub(crate) fn lease_of(key: &[u8]) -> Option<LeaseId> {
    LeaseId::of(key).map(|(id, _)| id).filter(|id| id.key() == key)
}

impl<S: Store + 'static> Leases<S> {
    /// Opens the API. The first use in a cluster creates `kv.system` and its change feed, which starts lease expiry.
    pub async fn open(store: S) -> Result<Self, S::Error> {
        let find = async || {
            Ok::<_, S::Error>(catalog::keyspaces(&store).await?.catalog.named(lease::KEYSPACE)?.id)
        };
        let view = schema(&store).await?;
        let system: KeyspaceId = match find().await {
            Err(error) if error.kind() == Some(ErrorKind::NoKeyspace) => {
                // Another client may be making it too, so only the catalog afterwards counts.
                store
                    .call(Call::ChangeKeyspace(KeyspaceChange::Create(
                        lease::KEYSPACE.into(),
                        Vec::new(),
                    )))
                    .await?;
                find().await?
            }
            found => found?,
        };
        if view.schema.feed(system).is_none() {
            set_feed(&store, system, Some(Feed::OF_LEASES)).await?;
        }
        Ok(Self { shard_count: shard_count(&store).await?, store, system })
    }

    pub(crate) fn own(&self, bytes: Bytes) -> Key {
        Key { keyspace: self.system, bytes }
    }

    /// Creates a lease with the TTL `lifetime`, owned by the caller. `number` must be random.
    pub async fn grant(&self, number: u64, lifetime: Duration) -> Result<LeaseId, S::Error> {
        if !LIFETIMES.contains(&lifetime) {
            return Err(ErrorKind::OutOfRange
                .because("the TTL of a lease must be from 1 s to 365 days")
                .into());
        }
        let view = answer::access(self.store.call(Call::Access).await?);
        let user: Option<UserId> =
            view.caller.as_ref().and_then(|name| Some(view.access.named(name)?.0));
        let id = LeaseId { user: user.unwrap_or_default(), number };
        let put = WriteOp::Put {
            key: self.own(id.key()),
            value: Value::string(lifetime.as_millis().to_string()),
        };
        answer::put(self.store.call(Call::Write(put)).await?);
        Ok(id)
    }

    /// Restarts the TTL of a lease, and returns the TTL.
    pub async fn renew(&self, id: LeaseId) -> Result<Duration, S::Error> {
        let key: Key = self.own(id.key());
        let found = answer::found(self.store.call(Call::Get { key: key.clone() }).await?);
        let Value::String(value) = found.ok_or_else(|| ended(id))?.value;
        let only: Only =
            if planted!(Mutant::RenewalAfterEnd) { Only::Always } else { Only::Present };
        let op = Op::String(StringOp::Set(value.clone(), only, Lifetime::Default));
        match self.output(Call::Run { key, op: op.into(), at: None }).await? {
            Output::Int(0) => Err(ended(id).into()),
            _ => Ok(ttl_of(&value)),
        }
    }

    /// Keeps renewing a lease that was granted or last renewed at `since`. Returns when the lease is lost: it has
    /// ended, or no renewal was acknowledged within its TTL.
    pub async fn keep(&self, id: LeaseId, lifetime: Duration, since: Instant) {
        self.keep_with(id, lifetime, since, |_| {}).await;
    }

    /// Like [`Leases::keep`], and reports the time at which each successful renewal was sent.
    pub async fn keep_with(
        &self,
        id: LeaseId,
        lifetime: Duration,
        mut since: Instant,
        on_renewal: impl Fn(Instant),
    ) {
        loop {
            let renewal = async {
                self.store.sleep((since + lifetime / 3).saturating_since(self.store.now())).await;
                loop {
                    let sent_at: Instant = self.store.now();
                    match self.renew(id).await {
                        Ok(_) => return Some(sent_at),
                        Err(error) if error.kind() == Some(ErrorKind::NoLease) => return None,
                        Err(_) => self.store.sleep(PAUSE).await,
                    }
                }
            };
            let end = async {
                self.store.sleep((since + lifetime).saturating_since(self.store.now())).await;
                None
            };
            let Some(renewed_at) = kv_task::race(end, renewal).await else { return };
            since = renewed_at;
            on_renewal(since);
        }
    }

    /// Returns the TTL and the attached keys of a lease.
    pub async fn inspect(&self, id: LeaseId) -> Result<LeaseInfo, S::Error> {
        let at: Timestamp = catalog::timestamp(&self.store).await?;
        let found =
            answer::found(self.store.call(Call::GetAt { key: self.own(id.key()), at }).await?);
        let Found { version, value: Value::String(value) } = found.ok_or_else(|| ended(id))?;
        let keys: Vec<Key> = self.owned_keys(id, at).await?;
        let time: ClusterTime = catalog::time(&self.store).await?;
        Ok(LeaseInfo {
            lifetime: ttl_of(&value),
            left: running_time_left(version, ttl_of(&value), at, &time),
            keys: keys.into_iter().filter(|key| key.keyspace != self.system).collect(),
        })
    }

    /// The keys that end with a lease, including its entries in lock queues.
    pub async fn owned_keys(&self, id: LeaseId, at: Timestamp) -> Result<Vec<Key>, S::Error> {
        let owned = |(_, state): Attached| match state {
            Attachment::Owned(key) => Some(key),
            Attachment::Detached | Attachment::Dropped(_) => None,
        };
        Ok(self.attached(id.rows(), at).await?.into_iter().filter_map(owned).collect())
    }

    /// Attaches a key to a lease when `txn` commits. The transaction must write the key.
    pub async fn attach(&self, txn: TxnHandle, id: LeaseId, key: &Key) -> Result<(), S::Error> {
        check_key(key)?;
        if self.read(txn, TxnOp::Get { key: self.own(id.key()) }).await?.is_none()
            && !planted!(Mutant::AttachedAfterEnd)
        {
            return Err(ended(id).into());
        }
        let (count, row): (Key, Key) = (self.own(id.rows()), self.own(id.row(key)));
        if self.add(txn, &count, 1).await? > LEASE_KEYS_MAX as i64 {
            // The count is only a bound. Its lock keeps other transactions from adding rows meanwhile.
            let rows: Vec<Attached> =
                self.attached(id.rows(), catalog::timestamp(&self.store).await?).await?;
            let mut dropped: i64 = 0;
            for (Row { key: stale, .. }, _) in
                rows.iter().filter(|(old, state)| *state == Attachment::Detached || old.key == row)
            {
                dropped += 1;
                self.step(txn, TxnOp::Delete { key: stale.clone() }).await?;
            }
            // Rows of this transaction are in no snapshot, so the count keeps what it has added.
            let stored = answer::found(self.store.call(Call::Get { key: count.clone() }).await?);
            let stored: i64 =
                stored.map_or(0, |Found { value: Value::String(it), .. }| number_in(&it) as i64);
            if self.add(txn, &count, rows.len() as i64 - dropped - stored).await?
                > LEASE_KEYS_MAX as i64
            {
                return Err(full().into());
            }
        }
        self.step(txn, TxnOp::Put { key: row, value: Value::string("") }).await.map(drop)
    }

    /// Completes [`Leases::attach`], after the last write of the key in `txn`. The key is then attached even if those
    /// writes change nothing. A plain put needs this only if it is to be sticky.
    pub async fn mark(
        &self,
        txn: TxnHandle,
        id: LeaseId,
        key: &Key,
        is_sticky: bool,
    ) -> Result<(), S::Error> {
        if self.describe_locked(txn, key).await?.is_some() {
            let ops = vec![Op::Key(KeyOp::Attach { is_sticky })];
            self.output(Call::Txn { txn, op: TxnOp::Run { key: key.clone(), ops } }).await?;
            let row =
                TxnOp::Put { key: self.own(id.row(key)), value: Value::string(lease::MARKED) };
            self.step(txn, row).await?;
        }
        Ok(())
    }

    /// Locks a key against all others, and describes it if it exists.
    async fn describe_locked(
        &self,
        txn: TxnHandle,
        key: &Key,
    ) -> Result<Option<Description>, S::Error> {
        let ops = vec![Op::Key(KeyOp::Claim), Op::Key(KeyOp::DescribeAttachment)];
        let op = TxnOp::Run { key: key.clone(), ops };
        Ok(answer::description(&self.output(Call::Txn { txn, op }).await?))
    }

    /// Writes a key that is deleted when the lease ends, and returns its version. A sticky key is detached only by
    /// replacing or deleting it, and any other by every write.
    pub async fn put(
        &self,
        id: LeaseId,
        key: Key,
        value: Bytes,
        is_sticky: bool,
    ) -> Result<Timestamp, S::Error> {
        let (key, value): (&Key, &Bytes) = (&key, &value);
        let attempt = |txn: TxnHandle| async move {
            self.attach(txn, id, key).await?;
            self.step(txn, TxnOp::Put { key: key.clone(), value: Value::String(value.clone()) })
                .await?;
            if is_sticky {
                self.mark(txn, id, key, true).await?;
            }
            Ok(())
        };
        Ok(self.transact(attempt).await?.1.unwrap_or_default())
    }

    /// Revokes a lease and deletes its keys. Returns `false` if it had already ended.
    pub async fn revoke(&self, id: LeaseId) -> Result<bool, S::Error> {
        Ok(self.end(id, None).await? == Ending::Ended)
    }

    /// Ends a lease with its keys, unless it was renewed after the `expected` version.
    pub(crate) async fn end(
        &self,
        id: LeaseId,
        expected: Option<Timestamp>,
    ) -> Result<Ending, S::Error> {
        let attempt = |txn: TxnHandle| async move {
            let found = self.read(txn, TxnOp::GetForUpdate { key: self.own(id.key()) }).await?;
            let Some(Found { version, value: Value::String(value) }) = found else {
                return Ok(Ending::Missing);
            };
            let mut is_renewed: bool = expected.is_some_and(|expected| expected != version);
            planted!(Mutant::ReaperIgnoresRenewal, is_renewed = false);
            if is_renewed {
                return Ok(Ending::Renewed { version, ttl: ttl_of(&value) });
            }
            for (row, state) in
                self.attached(id.rows(), catalog::timestamp(&self.store).await?).await?
            {
                if let Attachment::Dropped(keyspace) = state {
                    let key: Key = self.own(Tombstone { lease: id, keyspace }.key());
                    self.step(txn, TxnOp::Put { key, value: Value::string("") }).await?;
                } else {
                    self.delete_attached(txn, row, state).await?;
                }
            }
            self.step(txn, TxnOp::Delete { key: self.own(id.rows()) }).await?;
            self.step(txn, TxnOp::Delete { key: self.own(id.key()) }).await.map(|_| Ending::Ended)
        };
        Ok(self.transact(attempt).await?.0)
    }

    /// Deletes a row of a lease, and its key if the lease still owns that once it is locked.
    pub(crate) async fn delete_attached(
        &self,
        txn: TxnHandle,
        row: Row,
        state: Attachment,
    ) -> Result<(), S::Error> {
        if let Attachment::Owned(key) = state {
            let mut is_still_owned: bool = is_owned(&row, self.describe_locked(txn, &key).await?);
            planted!(Mutant::LeaseEndSkipsRecheck, is_still_owned = true);
            if is_still_owned {
                self.step(txn, TxnOp::Delete { key }).await?;
            }
        }
        self.step(txn, TxnOp::Delete { key: row.key }).await.map(drop)
    }

    /// The rows of a lease under a prefix, at a timestamp.
    pub(crate) async fn attached(
        &self,
        prefix: Bytes,
        at: Timestamp,
    ) -> Result<Vec<Attached>, S::Error> {
        let rows: Vec<Row> = self.scan(prefix, at).await?;
        let mut attached: Vec<Attached> = Vec::new();
        for part in rows.chunks(READS_MAX) {
            let look = |row: Row| async move {
                // The count names no key.
                let Some(key) = lease::named_by(&row.key.bytes) else { return Ok(None) };
                let describe = Call::Run {
                    key: key.clone(),
                    op: Op::Key(KeyOp::DescribeAttachment).into(),
                    at: Some(at),
                };
                let state: Attachment = match self.output(describe).await {
                    Ok(facts) if is_owned(&row, answer::description(&facts)) => {
                        Attachment::Owned(key)
                    }
                    Ok(_) => Attachment::Detached,
                    // It stays lost, and must not keep the other keys alive.
                    Err(error) if is_lost(&error) => Attachment::Detached,
                    Err(error) => match error.kind() {
                        Some(ErrorKind::NoKeyspace) => {
                            planted!(Mutant::DroppedKeyOutlivesLease, return Ok(None));
                            Attachment::Dropped(key.keyspace)
                        }
                        // A row that names an invalid key must not keep the lease alive.
                        Some(_) => Attachment::Detached,
                        None => return Err(error),
                    },
                };
                Ok::<Option<Attached>, S::Error>(Some((row, state)))
            };
            for found in join_all(part.iter().cloned().map(look).collect()).await {
                attached.extend(found?);
            }
        }
        Ok(attached)
    }

    /// The keys of `kv.system` below a prefix with a tag.
    pub(crate) async fn scan(&self, prefix: Bytes, at: Timestamp) -> Result<Vec<Row>, S::Error> {
        let (mut rows, mut rest) =
            (Vec::<Row>::new(), Some(KeyRange::prefix(prefix).within(self.system)));
        while let Some(range) = rest {
            let page = answer::page(self.store.call(Call::ScanTagged(range.clone(), at)).await?);
            rows.extend(page.rows);
            rest = page.next.map(|start| KeyRange { start, ..range });
        }
        Ok(rows)
    }

    /// Runs a transaction until it is not aborted. Returns its result, and the version of its writes.
    pub(crate) async fn transact<T, F: Future<Output = Result<T, S::Error>>>(
        &self,
        attempt: impl Fn(TxnHandle) -> F,
    ) -> Result<(T, Option<Timestamp>), S::Error> {
        // A lease must not expire because the transactions of applications come first.
        let attempts = Attempts::new(&self.store, ATTEMPTS_TIME).with_priority();
        transact(&self.store, attempts, |txn| attempt(txn.handle())).await
    }

    pub(crate) async fn step(&self, txn: TxnHandle, op: TxnOp) -> Result<Answer, S::Error> {
        self.store.call(Call::Txn { txn, op }).await
    }

    pub(crate) async fn read(&self, txn: TxnHandle, op: TxnOp) -> Result<Option<Found>, S::Error> {
        self.step(txn, op).await.map(answer::found)
    }

    async fn add(&self, txn: TxnHandle, key: &Key, count: i64) -> Result<i64, S::Error> {
        let op = TxnOp::Run { key: key.clone(), ops: vec![Op::String(StringOp::Add(count))] };
        let Output::Int(sum) = self.output(Call::Txn { txn, op }).await? else { mismatch() };
        Ok(sum)
    }

    pub(crate) async fn output(&self, call: Call) -> Result<Output, S::Error> {
        Ok(answer::done(self.store.call(call).await?).result?)
    }
}

fn is_lost(error: &impl StoreError) -> bool {
    matches!(error.call_error(), Some(CallError::Refused(refusal)) if refusal.is_of_lost_key())
}

/// Returns whether the lease of a row owns the key with this description.
fn is_owned(row: &Row, key: Option<Description>) -> bool {
    planted!(Mutant::ReaperIgnoresVersion, return key.is_some());
    key.is_some_and(|key| key.is_owned_by(row.found.version))
}
