//! Compaction only records a revision below which reads fail. Disk space follows the keyspace's retention.

use kv_router::{Answer, Call};
use kv_task::{Store, answer, catalog};
use kv_types::access::Right;
use kv_types::id::Timestamp;
use kv_types::op::{Expect, Found, Key, Value, WriteOp, WriteResult};
use kv_types::revision;

use crate::messages::{CompactionRequest, HeaderResponse};
use crate::session::{Etcd, Session};
use crate::span::Span;
use crate::status::{Result, Status};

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
