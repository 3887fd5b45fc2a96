//! The tenant's keyspace: its settings and tables, and what must survive a drop.

use kv_router::{Call, CallError};
use kv_sql::{Engine, Error};
use kv_task::{Store as _, answer, catalog};
use kv_types::access::Right;
use kv_types::id::KeyspaceId;
use kv_types::keyspace::{KeyspaceChange, Setting};
use kv_types::lease::LeaseId;
use kv_types::op::{Key, Value, WriteOp};
use kv_types::values::{ErrorKind, Head};

use super::indexes::COLUMN_LISTS;
use super::model::Definitions;
use super::tables::{Index, Table};
use super::{PAUSE, Result, Stop, Tenant, ensure_eq, error_kind, is_denial, pick};
use crate::engine::{Draw as _, Rng};

/// Both outlast a run, so that a dropped keyspace can always be recovered.
const RETENTIONS_MS: [u64; 2] = [1_000_000, 3_600_000];
/// How often the size is polled. Shards report it every second, and expired keys count until they are removed.
const SIZE_POLL_COUNT: u32 = 24;

type SettingKind = fn(Option<u64>) -> Setting;

impl Tenant {
    /// Changes the catalog as `kv keyspace` does, and waits until all shards follow.
    pub(super) async fn change(&self, change: KeyspaceChange) -> Result {
        let is_followed: bool = kv_sql::keyspaces::change(&self.admin, change).await?;
        if is_followed { Ok(()) } else { Err(Stop::Undecidable) }
    }

    pub(super) async fn id_of(&self, name: &str) -> Result<KeyspaceId, CallError> {
        Ok(catalog::keyspaces(&self.admin).await?.catalog.named(name)?.id)
    }

    async fn table_names(&self, keyspace: KeyspaceId) -> Result<Vec<String>> {
        let tables = Engine::default().session(self.admin.clone(), keyspace).tables().await?;
        Ok(tables.into_iter().map(|table| table.name).collect())
    }

    pub(super) async fn create_keyspace(&mut self, rng: &mut Rng) -> Result {
        self.name = self.new_name();
        self.definitions.retention_ms = Some(pick(rng, &RETENTIONS_MS));
        self.definitions.default_ttl_ms = pick(rng, &[None, None, Some(2_000), Some(700_000)]);
        let Definitions { retention_ms, default_ttl_ms, .. } = self.definitions;
        let settings =
            vec![Setting::RetentionMs(retention_ms), Setting::DefaultTtlMs(default_ttl_ms)];
        self.change(KeyspaceChange::Create(self.name.clone(), settings)).await?;
        self.keyspace = self.id_of(&self.name).await?;
        for table in Table::ALL {
            self.engine
                .session(self.admin.clone(), self.keyspace)
                .query(&table.definition(), &[])
                .await?;
        }
        Ok(())
    }

    /// Waits until all shards follow the schema, and compares the settings, feed, indexes and tables with the model.
    pub(super) async fn check_definitions(&self) -> Result {
        let schema = catalog::schema(&self.admin).await?.schema;
        while catalog::schema(&self.admin).await?.followed < schema.version {
            self.admin.sleep(PAUSE).await;
        }
        let catalog = catalog::keyspaces(&self.admin).await?.catalog;
        let keyspace = catalog.named(&self.name).map_err(CallError::from)?;
        let mut found = Definitions {
            retention_ms: keyspace.setting(Setting::RetentionMs),
            default_ttl_ms: keyspace.setting(Setting::DefaultTtlMs),
            bytes_max: keyspace.setting(Setting::BytesMax),
            feed: schema.feed(self.keyspace),
            ..Definitions::default()
        };
        for stored in schema.indexes().filter(|index| index.shape.prefix.keyspace == self.keyspace)
        {
            let is_unique: bool = stored.is_unique;
            let mut all = Table::ALL
                .into_iter()
                .flat_map(|table| COLUMN_LISTS.map(|columns| Index { table, columns, is_unique }));
            let index = all.find(|index| {
                index.name() == stored.name && index.shape(self.keyspace) == *stored.shape
            });
            if !index.is_some_and(|index| stored.is_finished && found.indexes.insert(index)) {
                return Err(Stop::Violation(format!(
                    "{stored:?} is unfinished, misshapen or left over"
                )));
            }
        }
        ensure_eq(&format!("the definitions of {}", self.name), &found, &self.definitions)?;
        let tables: String = self.table_names(self.keyspace).await?.join(" ");
        ensure_eq(&format!("the tables of {}", self.name), tables.as_str(), "h j keys")
    }

    /// Changes one setting, which must affect neither the other settings nor existing keys.
    pub(super) async fn alter_keyspace(&mut self, rng: &mut Rng) -> Result {
        let (mut new, actor): (Definitions, _) =
            (self.definitions.clone(), self.draw_actor(rng, Right::Admin));
        let (kind, field, options): (SettingKind, &mut Option<u64>, &[Option<u64>]) =
            match rng.below(5) {
                0 => (Setting::RetentionMs, &mut new.retention_ms, &RETENTIONS_MS.map(Some)),
                1 => (Setting::BytesMax, &mut new.bytes_max, &[None, Some(1 << 30)]),
                _ => (
                    Setting::DefaultTtlMs,
                    &mut new.default_ttl_ms,
                    &[None, None, Some(900), Some(3_000), Some(700_000)],
                ),
            };
        *field = pick(rng, options);
        let change = KeyspaceChange::Alter(self.name.clone(), vec![kind(*field)]);
        let result = catalog::change(&actor.connection, change).await.map_err(Stop::from);
        if actor.check("alter the keyspace", (Right::Admin, ""), result)?.is_some() {
            self.definitions = new;
        }
        self.check_definitions().await
    }

    /// In a full keyspace, rejected writes must leave no trace, and deletes and the ends of leases must succeed.
    pub(super) async fn fill_keyspace(&mut self, rng: &mut Rng) -> Result {
        // A late duplicate of a rejected write would take effect once the limit is lifted.
        if self.has_duplicates {
            return Ok(());
        }
        for (bytes_max, write_count) in [(Some(1), 6), (None, 0)] {
            self.change(KeyspaceChange::Alter(
                self.name.clone(),
                vec![Setting::BytesMax(bytes_max)],
            ))
            .await?;
            self.definitions.bytes_max = bytes_max;
            for _ in 0..write_count {
                self.write(rng).await?;
            }
        }
        Ok(())
    }

    /// The reported size must become exact, whichever writes were rejected or retried as transactions.
    pub(super) async fn check_size(&self) -> Result {
        let (mut reported, mut listed): (u64, u64) = (0, 0);
        for _ in 0..SIZE_POLL_COUNT {
            listed = 0;
            for row in self.list(self.keyspace, catalog::timestamp(&self.admin).await?).await? {
                listed += row.key.bytes.len() as u64
                    + Head::from_value(&row.found.value).map_err(CallError::from)?.bytes;
            }
            reported = catalog::keyspaces(&self.admin)
                .await?
                .usage
                .get(&self.keyspace)
                .copied()
                .unwrap_or(0);
            if reported == listed {
                break;
            }
            self.admin.sleep(10 * PAUSE).await;
        }
        ensure_eq(&format!("the size of {}", self.name), reported, listed)
    }

    /// `DROP TABLE` keeps keys and indexes, and returns only when no session uses the table.
    pub(super) async fn recreate_table(&mut self, rng: &mut Rng) -> Result {
        let (table, actor) = (pick(rng, &Table::ALL), self.draw_actor(rng, Right::Admin));
        let (name, mut reader) =
            (table.name(), self.engine.session(self.admin.clone(), self.keyspace));
        let mut owner = Engine::default().session(actor.connection.clone(), self.keyspace);
        // This fills the reader's cache.
        reader.tables().await?;
        let result =
            owner.query(&format!("DROP TABLE {name}"), &[]).await.map(drop).map_err(Stop::from);
        if actor.check("drop a table", (Right::Admin, ""), result)?.is_some() {
            match reader.query(&format!("SELECT * FROM {name}"), &[]).await {
                Err(Error::Mistake(_)) => {}
                Err(error) => return Err(error.into()),
                Ok(_) => {
                    return Err(Stop::Violation(format!("the dropped table {name} is in use")));
                }
            }
            owner.query(&table.definition(), &[]).await?;
        }
        self.check_definitions().await?;
        self.check_unchanged("DROP TABLE and CREATE TABLE", &[]).await
    }

    /// An undrop restores keys, settings, tables, indexes, the feed and grants, but not the keys of ended leases.
    pub(super) async fn drop_and_undrop(&mut self, rng: &mut Rng) -> Result {
        let name: String = self.name.clone();
        self.change(KeyspaceChange::Drop(name.clone())).await?;
        let key: Key = self.key(&self.draw_key(rng));
        let mut probes: Vec<Call> = vec![Call::Get { key: key.clone() }];
        // With faults, a delayed attempt of the write could arrive after the undrop.
        probes.extend(
            (!self.has_faults)
                .then(|| Call::Write(WriteOp::Put { key, value: Value::string("{}") })),
        );
        for probe in probes {
            let error = error_kind(self.admin.call(probe).await.map_err(Stop::from))?;
            ensure_eq("a request in a dropped keyspace", error, Some(ErrorKind::NoKeyspace))?;
        }
        let ended: Vec<LeaseId> = self.end_leases(rng).await?;
        if rng.chance(600_000) {
            self.name = self.new_name();
        }
        let reuses_name: bool = self.name != name && rng.chance(500_000);
        if reuses_name {
            self.check_reused_name(&name).await?;
        }
        self.change(KeyspaceChange::Undrop { name: name.clone(), new_name: self.name.clone() })
            .await?;
        self.lease_service.finish_undrop(self.keyspace).await?;
        if reuses_name {
            self.change(KeyspaceChange::Purge(name)).await?;
        }
        // The watch may have been rejected meanwhile, but its cursor stays valid.
        self.resume_watch(rng).await?;
        self.check_unchanged("a drop and an undrop", &ended).await?;
        self.wait_for_permissions().await?;
        self.check_definitions().await
    }

    /// Revokes some leases. The short one must end now, because an end during the undrop would not be atomic.
    async fn end_leases(&mut self, rng: &mut Rng) -> Result<Vec<LeaseId>> {
        let mut revoked: Vec<LeaseId> = Vec::new();
        for lease in self.leases.iter_mut().filter(|_| rng.chance(600_000)) {
            lease.safe_until = Default::default();
            self.lease_service.revoke(lease.id).await?;
            revoked.push(lease.id);
        }
        let key = Key { keyspace: self.lease_service.system, bytes: self.leases[0].id.key() };
        while answer::found(self.admin.call(Call::Get { key: key.clone() }).await?).is_some() {
            self.admin.sleep(PAUSE).await;
        }
        Ok(revoked)
    }

    /// A new keyspace inherits neither tables nor grants from a dropped one of the same name.
    async fn check_reused_name(&mut self, name: &str) -> Result {
        self.change(KeyspaceChange::Create(name.into(), Vec::new())).await?;
        let keyspace: KeyspaceId = self.id_of(name).await?;
        // Tables are documented to be inherited if a shard is down.
        if !self.has_faults {
            ensure_eq(
                "the tables under a reused name",
                self.table_names(keyspace).await?,
                vec!["keys".into()],
            )?;
        }
        match self
            .user()
            .connection
            .call(Call::Get { key: Key { keyspace, bytes: "h/1".into() } })
            .await
        {
            Ok(_) => Err(Stop::Violation(format!("the new keyspace {name} has inherited a grant"))),
            Err(error) if is_denial(&error) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
