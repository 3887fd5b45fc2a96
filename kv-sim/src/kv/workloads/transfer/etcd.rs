//! Backups of the etcd keyspace, each restored after the loss of the keyspace and of all that the cluster knew of it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use kv_etcd::messages::{KeyValue, LeaseGrantRequest, PutRequest, RangeRequest};
use kv_etcd::{Etcd, Memory, Session, Status};
use kv_router::Call;
use kv_task::Store as _;
use kv_transfer::Backup;
use kv_types::access::UserId;
use kv_types::id::{ClusterId, KeyspaceId};
use kv_types::keyspace::KeyspaceChange;
use kv_types::op::{Key, WriteOp};
use kv_types::{lease, revision};

use super::tasks::{self, Proof, Store};
use super::{Failure, Program, Result, backups};
use crate::engine::Draw as _;

pub(super) const CHECK: &str = "etcd";
const FILE: &str = "etcd.kvb";

/// What clients know of the source.
struct Source {
    file: Bytes,
    /// Keys that the backup must have.
    saved: Vec<KeyValue>,
    /// The last revision, which is after the backup.
    seen: i64,
}

impl Program {
    pub(super) async fn restore_etcd_repeatedly(&mut self) -> Result {
        self.insist(|| self.prepare()).await?;
        while self.store.next_operation(0, &mut self.rng).await {
            self.store.cancel_crash();
            self.change(KeyspaceChange::Create(revision::KEYSPACE.into(), Vec::new())).await?;
            let Ok(source) = Box::pin(self.use_etcd()).await else { continue };
            self.lose_etcd().await?;
            let files = BTreeMap::from([(PathBuf::from(FILE), source.file.clone())]);
            let names = [[revision::KEYSPACE, revision::KEYSPACE].map(String::from)];
            for attempt in 0.. {
                self.check_time()?;
                let result = backups::restore(
                    self.tool(Some(120)),
                    (&files, Path::new(FILE)),
                    &names,
                    attempt > 0,
                );
                if self.has_succeeded(CHECK, result.await).await {
                    break;
                }
            }
            _ = Box::pin(self.check_etcd(&source)).await;
        }
        Ok(())
    }

    async fn etcd_session(&self) -> kv_etcd::Result<Session<Store>> {
        let etcd = Etcd::open(self.store.clone(), 0, Memory::new(4 << 20)).await?;
        Ok(etcd.session(self.store.clone(), UserId::ANONYMOUS, Arc::new(|_, _| Ok(()))))
    }

    async fn use_etcd(&mut self) -> kv_etcd::Result<Source> {
        let session: Session<Store> = self.etcd_session().await?;
        // A write whose outcome is unknown may arrive late, so each round has keys of its own.
        let round: u64 = self.store.now().as_nanos();
        let put = |name: &str, lease: i64| {
            session.put(PutRequest {
                key: format!("{round}/{name}").into(),
                lease,
                ..PutRequest::default()
            })
        };
        for _ in 0..self.rng.between(1, 8) {
            put(&self.rng.below(4).to_string(), 0).await?;
        }
        let [key, range_end] = ["/", "0"].map(|end| Bytes::from(format!("{round}{end}")));
        let saved =
            session.range(RangeRequest { key, range_end, ..RangeRequest::default() }).await?.kvs;
        put("leased", session.lease_grant(LeaseGrantRequest { ttl: 5, id: 0 }).await?.id).await?;
        let file: Bytes = self.save_all().await.or(Err(Status::NO_LEADER))?;
        let mut seen: i64 = 0;
        for _ in 0..self.rng.between(1, 30) {
            seen = put("unsaved", 0).await?.header.unwrap_or_default().revision;
        }
        Ok(Source { file, saved, seen })
    }

    async fn save_all(&mut self) -> Result<Bytes, Failure> {
        let (tool, mut file) = (self.tool(None), Vec::<u8>::new());
        let (mut backup, _) = Backup::begin(&tool, ClusterId(1)).await?;
        let saved =
            async { backup.attempt(&BTreeMap::new(), None).await?.save(&mut file, |_| {}).await }
                .await;
        backup.end().await;
        saved.map(|_| file.into())
    }

    /// Leaves the cluster as ignorant of earlier revisions as a new one.
    async fn lose_etcd(&self) -> Result {
        self.change(KeyspaceChange::Purge(revision::KEYSPACE.into())).await?;
        let system: KeyspaceId = self.insist(|| self.id_of(lease::KEYSPACE)).await?;
        for (keyspace, _) in self.insist(|| kv_task::etcd::markers(&self.store, system)).await? {
            let key = Key { keyspace: system, bytes: revision::compaction_key(keyspace) };
            self.insist(|| self.store.call(Call::Write(WriteOp::Delete { key: key.clone() })))
                .await?;
        }
        Ok(())
    }

    async fn check_etcd(&self, Source { saved, seen, .. }: &Source) -> kv_etcd::Result {
        let session: Session<Store> = self.etcd_session().await?;
        let all =
            RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
        let found = session.range(all.clone()).await?;
        let revision: i64 = found.header.unwrap_or_default().revision;
        self.expect(
            CHECK,
            revision > *seen,
            &format!("a restore went back from revision {seen} to {revision}"),
        );
        self.expect(
            CHECK,
            found.kvs.iter().all(|kv| kv.lease == 0),
            "a restore brought back a leased key",
        );
        let is_new: bool = found.kvs.iter().all(|kv| kv.mod_revision > *seen);
        self.expect(CHECK, is_new, "a restored key has a mod revision that the source has used");
        let is_restored = |old: &KeyValue| {
            found
                .kvs
                .iter()
                .any(|kv| *old == KeyValue { mod_revision: old.mod_revision, ..kv.clone() })
        };
        self.expect(CHECK, saved.iter().all(is_restored), "a restore lost or changed an etcd key");
        let is_readable: bool =
            session.range(RangeRequest { revision: *seen, ..all }).await.is_ok();
        let mistake = is_readable
            .then(|| format!("revision {seen} of the source is not compacted after a restore"));
        tasks::judge(&self.store, CHECK, Some(Proof::Restore), mistake);
        Ok(())
    }
}
