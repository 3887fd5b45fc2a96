//! Full and incremental backups under writes, and restores. The tenant then moves into the restored keyspace, so all
//! later operations check that its indexes, tables, feed and settings work.

use std::path::{Path, PathBuf};

use kv_router::CallError;
use kv_transfer::{Backup, Chain, Cluster, Error, Plan, Restore, Shelf, Sizes};
use kv_types::id::ClusterId;
use kv_types::keyspace::KeyspaceChange;
use kv_types::lease;

use super::connection::Connection;
use super::model::State;
use super::permissions::WILDCARD_PREFIX;
use super::step::difference;
use super::{Result, Stop, Tenant, ensure_eq};
use crate::engine::{Draw as _, Rng};

impl From<Error<CallError>> for Stop {
    fn from(error: Error<CallError>) -> Self {
        match error {
            Error::Store(error) | Error::Key(_, error) => Self::Failed(error),
            Error::NotFollowed => Self::Undecidable,
            Error::Fenced | Error::Flaw(_) | Error::Output(_) | Error::Refused(..) => {
                Self::Violation(format!("a backup or restore has failed: {error:?}"))
            }
        }
    }
}

impl Tenant {
    pub(super) async fn back_up(&mut self, rng: &mut Rng) -> Result {
        // Small sizes make few keys cross all page and batch boundaries.
        let sizes = Sizes {
            page_keys: rng.between(2, 12) as u32,
            string_bytes: rng.below(40) as u32,
            page_elements: rng.between(1, 4),
            round_records: 1 + rng.index(12),
            write_elements: 1 + rng.index(4),
            ..Sizes::USUAL
        };
        let cluster: Cluster<Connection> = Cluster { store: self.admin.clone(), sizes };
        let (mut backup, _) = Backup::begin(&cluster, ClusterId(1)).await?;
        let result: Result<(PathBuf, State)> = self.save(rng, &mut backup).await;
        backup.end().await;
        let (path, saved) = result?;
        // The other backups become the bases of incremental ones.
        if rng.chance(600_000) { self.restore(rng, &cluster, &path, saved).await } else { Ok(()) }
    }

    /// Returns the file, and the keys that it must contain: all but the leased ones.
    async fn save(
        &mut self,
        rng: &mut Rng,
        backup: &mut Backup<'_, Connection>,
    ) -> Result<(PathBuf, State)> {
        let newest = Shelf::of(&self.backups, Path::new("."))
            .and_then(Shelf::newest)
            .map_err(Error::from)?;
        let mut attempt = backup.attempt(&self.backups, newest.as_deref()).await?;
        // Other tenants drop their keyspaces so often that a backup of the whole cluster would seldom succeed.
        attempt
            .header
            .keyspaces
            .retain(|space| space.name == self.name || space.name == lease::KEYSPACE);
        // Nobody has written since the last step, and whether leased keys have expired makes no difference.
        let mut saved: State = self.state.advanced(attempt.header.at);
        saved.keys.retain(|_, entry| entry.lease.is_none());
        let mut file: Vec<u8> = Vec::new();
        self.write_during(rng, attempt.save(&mut file, |_| {})).await??;
        let path = PathBuf::from(format!("{}.kvb", self.backups.len()));
        self.backups.insert(path.clone(), file.into());
        Ok((path, saved))
    }

    async fn restore(
        &mut self,
        rng: &mut Rng,
        cluster: &Cluster<Connection>,
        path: &Path,
        saved: State,
    ) -> Result {
        self.catch_up().await?;
        let (chain, new_name) =
            (Chain::open(&self.backups, path).map_err(Error::from)?, self.new_name());
        let plan: Plan = Plan::of::<CallError>(&chain.header, Some(&self.name), Some(&new_name))?;
        let restore = Restore::check(cluster, (chain, &plan), false, || {}).await?;
        let counts: (u64, u64) = (restore.key_count, restore.table_count());
        ensure_eq(
            "the numbers of keys and tables to restore",
            counts,
            (saved.keys.len() as u64, 2),
        )?;
        restore.write(&self.backups, path, |_| {}).await?;
        for index in &restore.indexes {
            index.create(&cluster.store, |_| {}).await?;
        }

        // The leases and grants belong to the old keyspace.
        for lease in &mut self.leases {
            lease.safe_until = Default::default();
            self.lease_service.revoke(lease.id).await?;
        }
        let old_name: String = std::mem::replace(&mut self.name, new_name);
        self.change(KeyspaceChange::Purge(old_name)).await?;
        self.user.grants.retain(|prefix, _| *prefix == WILDCARD_PREFIX);
        self.wait_for_permissions().await?;
        (self.keyspace, self.follower, self.state) =
            (self.id_of(&self.name).await?, None, State::default());

        self.state = self.observe_now().await?;
        let mut expected = State { leases: Default::default(), ..saved.advanced(self.state.at) };
        // Restored keys get new versions.
        for (key, entry) in &mut expected.keys {
            entry.version =
                self.state.keys.get(key).map_or(entry.version, |restored| restored.version);
        }
        ensure_eq(
            &format!("what differs in the restored keyspace {}", self.name),
            difference(&self.state, &expected),
            None,
        )?;
        self.check_definitions().await?;
        self.start_watch(rng).await
    }
}
