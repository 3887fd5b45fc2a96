//! Fair locks with fencing tokens. An election is a lock whose holder shows a value.
//!
//! A lock is a line of keys, each owned by a lease and never rewritten. The version of a key is its *token*, and the
//! lowest one holds the lock. A later key has a higher version, so whoever is first stays first until its key is gone,
//! and the tokens of holders grow. Each waiter watches only the key before its own.
//!
//! A holder may be paused beyond its lease without noticing. So a write that must not come late is *guarded*: its
//! transaction locks the holder's key, which cannot be removed before the commit.

use bytes::Bytes;
use kv_router::{TxnHandle, TxnOp};
use kv_task::{Store, StoreError as _, catalog};
use kv_types::id::Timestamp;
use kv_types::lease::{self, LeaseId};
use kv_types::op::{Key, Row, Value};
use kv_types::planted;
use kv_types::values::{ErrorKind, ValueError};

use crate::PAUSE;
use crate::cursor::Cursor;
use crate::lease::Leases;
use crate::mutants::Mutant;
use crate::watch::{Event, Subject, Watch};

/// The longest name of a lock, and the longest value of a place. Each waiter reads the whole line.
const NAME_BYTES_MAX: usize = 512;
const VALUE_BYTES_MAX: usize = 4_096;

/// An entry in a lock's wait queue. The first entry holds the lock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Place {
    /// The name of the lock. Keyspaces and permissions apply to it as to a key.
    pub name: Key,
    /// The lease that owns the entry. The entry is removed when the lease ends.
    pub lease: LeaseId,
    /// The fencing token: higher than those of all earlier holders.
    pub token: Timestamp,
    /// The value published with the entry.
    pub value: Bytes,
}

impl Place {
    pub(crate) fn from_row(Row { key, found }: Row) -> Option<Self> {
        let (name, length) = lease::lock_of(&key.bytes)?;
        let lease: LeaseId = str::from_utf8(&key.bytes[length..]).ok()?.parse().ok()?;
        let Value::String(value) = found.value;
        Some(Self { name, lease, token: found.version, value })
    }
}

fn key_of(name: &Key, lease: LeaseId) -> Bytes {
    [&lease::line(name)[..], lease.to_string().as_bytes()].concat().into()
}

fn check(name: &Key, value: &[u8]) -> Result<(), ValueError> {
    let fits: bool = name.bytes.len() <= NAME_BYTES_MAX && value.len() <= VALUE_BYTES_MAX;
    fits.then_some(()).ok_or_else(|| {
        ErrorKind::TooLarge.because("a lock name can be at most 512 bytes, and its value 4 KiB")
    })
}

fn not_holder(name: &Key, token: Timestamp) -> ValueError {
    ErrorKind::NotHolder.because(format!(
        "fencing token {token} does not hold the lock '{}'",
        name.bytes.escape_ascii()
    ))
}

impl<S: Store + 'static> Leases<S> {
    /// Returns the wait queue of a lock at a timestamp, starting with the holder.
    pub async fn line(&self, name: &Key, at: Timestamp) -> Result<Vec<Place>, S::Error> {
        check(name, b"")?;
        let rows: Vec<Row> = self.scan(lease::line(name), at).await?;
        let mut line: Vec<Place> = rows.into_iter().filter_map(Place::from_row).collect();
        line.sort_by_key(|place| place.token);
        Ok(line)
    }

    /// Joins the end of a lock's wait queue. A lease that is already queued keeps its position, so this is safe to
    /// retry.
    pub async fn enter(&self, name: &Key, lease: LeaseId, value: Bytes) -> Result<Place, S::Error> {
        check(name, &value)?;
        let (key, new): (&Key, &Bytes) = (&self.own(key_of(name, lease)), &value);
        let attempt = |txn: TxnHandle| async move {
            let old = self.read(txn, TxnOp::GetForUpdate { key: key.clone() }).await?;
            if old.is_none() {
                self.attach(txn, lease, key).await?;
                self.step(txn, TxnOp::Put { key: key.clone(), value: Value::String(new.clone()) })
                    .await?;
            }
            Ok(old)
        };
        let (token, Value::String(value)) = match self.transact(attempt).await? {
            (Some(old), _) => (old.version, old.value),
            (None, version) => (version.expect("it has written"), Value::String(value)),
        };
        Ok(Place { name: name.clone(), lease, token, value })
    }

    /// Waits until `place` holds the lock. You can call it again after a retryable error.
    pub async fn wait_for_turn(&self, place: &Place) -> Result<(), S::Error> {
        let mut at: Timestamp = catalog::timestamp(&self.store).await?;
        loop {
            let line: Vec<Place> = self.line(&place.name, at).await?;
            match line.iter().position(|other| other.token == place.token) {
                None => return Err(not_holder(&place.name, place.token).into()),
                Some(0) => return Ok(()),
                Some(rank) => {
                    at = self
                        .next_change(Subject::Key(key_of(&place.name, line[rank - 1].lease)), at)
                        .await?
                }
            }
            planted!(Mutant::WaiterJumpsLine, return Ok(()));
        }
    }

    /// Waits until the holder's fencing token differs from `known`, and returns the holder.
    pub async fn next_holder(
        &self,
        name: &Key,
        known: Option<Timestamp>,
    ) -> Result<Option<Place>, S::Error> {
        let mut at: Timestamp = catalog::timestamp(&self.store).await?;
        loop {
            let holder: Option<Place> = self.line(name, at).await?.into_iter().next();
            let subject: Subject = match &holder {
                _ if holder.as_ref().map(|place| place.token) != known => return Ok(holder),
                Some(place) => Subject::Key(key_of(name, place.lease)),
                None => Subject::Prefix(lease::line(name)),
            };
            at = self.next_change(subject, at).await?;
        }
    }

    /// A timestamp at which something may have changed since `version`.
    async fn next_change(
        &self,
        subject: Subject,
        version: Timestamp,
    ) -> Result<Timestamp, S::Error> {
        let cursor = Cursor::new(self.system, version);
        let mut watch =
            Watch::after(self.store.clone(), cursor, subject, self.shard_count).without_values();
        loop {
            match watch.next().await {
                Ok(Event::Commit(commit, _)) => return Ok(commit.version),
                Ok(Event::Progress(_) | Event::Snapshot(_)) => {}
                // The shard may have had its feed only for a moment, or the caller was paused for long.
                Err(error)
                    if matches!(
                        error.kind(),
                        Some(ErrorKind::NoFeed | ErrorKind::CursorTooOld)
                    ) =>
                {
                    self.store.sleep(PAUSE).await;
                    return catalog::timestamp(&self.store).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Releases the lock or leaves its wait queue. Returns `false` if the entry was already gone.
    pub async fn leave(
        &self,
        name: &Key,
        lease: LeaseId,
        token: Timestamp,
    ) -> Result<bool, S::Error> {
        check(name, b"")?;
        let key: &Key = &self.own(key_of(name, lease));
        let attempt = |txn: TxnHandle| async move {
            // The lease may have a newer place by now.
            let found = self.read(txn, TxnOp::GetForUpdate { key: key.clone() }).await?;
            let is_there: bool = found.is_some_and(|found| found.version == token);
            if is_there {
                self.step(txn, TxnOp::Delete { key: key.clone() }).await?;
            }
            Ok(is_there)
        };
        Ok(self.transact(attempt).await?.0)
    }

    /// Allows `txn` to commit only while the fencing token `token` holds the lock. After an error, do not commit `txn`.
    pub async fn guard(
        &self,
        txn: TxnHandle,
        name: &Key,
        token: Timestamp,
    ) -> Result<(), S::Error> {
        let line: Vec<Place> = self.line(name, catalog::timestamp(&self.store).await?).await?;
        let holder: &Place =
            line.first().filter(|it| it.token == token).ok_or_else(|| not_holder(name, token))?;
        kv_types::mark!(LockGuarded);
        planted!(Mutant::GuardTakesNoLock, return Ok(()));
        let found =
            self.read(txn, TxnOp::Get { key: self.own(key_of(name, holder.lease)) }).await?;
        Ok(found
            .filter(|found| found.version == token)
            .map(drop)
            .ok_or_else(|| not_holder(name, token))?)
    }
}
