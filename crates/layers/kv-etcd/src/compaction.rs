//! Compaction only records a revision below which reads fail. Disk space follows the keyspace's retention.

use bytes::Bytes;
use kv_router::{Answer, Call};
use kv_task::{Store, answer, catalog};
use kv_types::access::Right;
use kv_types::id::Timestamp;
use kv_types::op::{Expect, Found, Key, Value, WriteOp, WriteResult};
use kv_types::{planted, revision};

use crate::messages::{CompactionRequest, HeaderResponse};
use crate::mutants::Mutant;
use crate::session::{Etcd, Session};
use crate::span::Span;
use crate::status::{Result, Status};

/// How exactly the end of the history is determined.
const PRECISION_MS: u64 = 50;
/// That end moves on with every write. Without a margin, a client that resumes from it would always be too late.
const MARGIN_MS: u64 = 1_000;

impl<S: Store + 'static> Etcd<S> {
    fn compaction_key(&self) -> Key {
        self.system_key(revision::compaction_key(self.keyspace))
    }

    /// The oldest revision that may be read, and the version of its record.
    ///
    /// It starts at the first use of the keyspace. A client with a revision from before a migration or a restore must
    /// list the keys again, rather than see an empty past.
    pub(crate) async fn compacted(&self) -> Result<(i64, Timestamp)> {
        loop {
            let found =
                answer::found(self.store.call(Call::Get { key: self.compaction_key() }).await?);
            if let Some(Found { version, value: Value::String(text) }) = found {
                return Ok((
                    String::from_utf8_lossy(&text)
                        .parse()
                        .unwrap_or_else(|_| revision::of(version)),
                    version,
                ));
            }
            self.set_compacted(
                Expect::Absent,
                revision::of(catalog::timestamp(&self.store).await?),
            )
            .await?;
        }
    }

    /// The oldest revision after `position` from which a watch can be served. Clients resume from it without listing
    /// their keys again, so a later one would make them skip events that still exist.
    ///
    /// Events end with the feed's retention, and their previous values with the keyspace's. Shards do not tell where
    /// either ends, so this bisects.
    pub(crate) async fn oldest_watchable(
        &self,
        position: Timestamp,
        needs_versions: bool,
    ) -> Result<i64> {
        let first: i64 = self.compacted().await?.0.max(revision::of(position) + 1);
        let mut gone: Timestamp = revision::timestamp(first - 1);
        if self.has_history(gone, needs_versions).await? {
            return Ok(first);
        }
        let now: Timestamp = catalog::timestamp(&self.store).await?;
        planted!(Mutant::EtcdCompactedAtPresent, return Ok(revision::of(now)));
        let mut kept: Timestamp = now;
        while kept.millis() > gone.millis() + PRECISION_MS {
            let middle = Timestamp::at_millis(gone.millis().midpoint(kept.millis()));
            match self.has_history(middle, needs_versions).await? {
                true => kept = middle,
                false => gone = middle,
            }
        }
        Ok(revision::of(Timestamp::at_millis(kept.millis() + MARGIN_MS).min(now)) + 1)
    }

    /// Returns whether all events after a timestamp still exist.
    pub(crate) async fn has_history(&self, after: Timestamp, needs_versions: bool) -> Result<bool> {
        let probe = async {
            self.first_change(&Span::single(&Bytes::new()), after, after).await?;
            if needs_versions {
                self.store.call(Call::GetAt { key: self.key(b""), at: after }).await?;
            }
            Ok(true)
        };
        probe
            .await
            .or_else(|status| if status == Status::COMPACTED { Ok(false) } else { Err(status) })
    }

    async fn set_compacted(&self, expect: Expect, revision: i64) -> Result<bool> {
        let write = WriteOp::Cas {
            key: self.compaction_key(),
            expect,
            value: Value::string(revision.to_string()),
        };
        Ok(matches!(
            self.store.call(Call::Write(write)).await?,
            Answer::Written(WriteResult::Cas { applied: true, .. })
        ))
    }
}

impl<S: Store + 'static> Session<S> {
    /// `KV.Compact`. It affects all readers, so it needs write permission on all etcd keys.
    pub async fn compact(&self, request: CompactionRequest) -> Result<HeaderResponse> {
        self.authorize(Right::Write, &Span::ALL)?;
        let now: Timestamp = catalog::timestamp(&self.store).await?;
        if request.revision > revision::of(now) {
            return Err(Status::FUTURE);
        }
        loop {
            let (compacted, version) = self.etcd.compacted().await?;
            if request.revision <= compacted {
                return Err(Status::COMPACTED);
            } else if self.etcd.set_compacted(Expect::Version(version), request.revision).await? {
                return Ok(HeaderResponse { header: self.etcd.header(now) });
            }
        }
    }
}
