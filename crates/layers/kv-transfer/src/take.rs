//! Taking a backup: the hold, the moment, and the differences from the backup before.

use std::io::Write;
use std::mem;
use std::path::Path;

use kv_router::{Call, CallError};
use kv_task::catalog::{self, Hold};
use kv_task::{Handle, StoreError as _, answer};
use kv_types::access::Access;
use kv_types::id::{ClusterId, KeyspaceId, Timestamp};
use kv_types::index::{Index, SchemaView, Shape};
use kv_types::keyspace::{DEFAULT_NAME, RESTORE_NAME};
use kv_types::lease;
use kv_types::op::{Key, KeyRange, Row};
use kv_types::values::{ErrorKind, Head};
use kv_types::wire::Refusal;

use crate::Error;
use crate::chain::Chain;
use crate::cluster::Cluster;
use crate::file::{Entry, Files, Flaw, Header, SchemaItem, Space, Tally, Writer};
use crate::gaps::Gap;
use crate::leased::Omitted;
use crate::value::{AHEAD_KEYS, Value};

/// The number of moments that are tried. One is lost if a keyspace is dropped, or if a replica that was
/// filled anew lacks old versions of a busy key.
const ATTEMPTS_MAX: u32 = 3;

/// A backup that is under way.
pub struct Backup<'a, S> {
    cluster: &'a Cluster<S>,
    id: ClusterId,
    hold: Option<Hold<S>>,
    attempt_count: u32,
    /// The moment to save; none for the present.
    at: Option<Timestamp>,
}

impl<'a, S: Handle> Backup<'a, S> {
    /// Holds the present. Beside the backup it returns the reason if nothing is held.
    pub async fn begin(
        cluster: &'a Cluster<S>,
        id: ClusterId,
    ) -> Result<(Self, Option<S::Error>), S::Error> {
        Self::begin_at(cluster, id, None).await
    }

    /// The same for the keys as of a past timestamp. Keyspaces, indexes and users have no history, and are saved as
    /// they are now.
    pub async fn begin_at(
        cluster: &'a Cluster<S>,
        id: ClusterId,
        at: Option<Timestamp>,
    ) -> Result<(Self, Option<S::Error>), S::Error> {
        let (hold, unheld) = match Hold::begin_at(&cluster.store, at).await {
            Ok(hold) => (Some(hold), None),
            Err(error) => match error.call_error() {
                // Anybody else would save only a part of the keyspaces and users.
                Some(CallError::Refused(refusal)) if refusal.is_denial() => return Err(error),
                // Without a hold the backup is as good, if it ends at all. It is needed most before an upgrade.
                _ => (None, Some(error)),
            },
        };
        Ok((Self { hold, ..Self::without_hold(cluster, id, at) }, unheld))
    }

    /// A backup that must finish within the retention period, and that a schedule does not notice.
    pub fn without_hold(cluster: &'a Cluster<S>, id: ClusterId, at: Option<Timestamp>) -> Self {
        Self { cluster, id, hold: None, attempt_count: 0, at }
    }

    /// Chooses a moment, and builds on the `newest` backup if its chain has room.
    pub async fn attempt(
        &mut self,
        files: &dyn Files,
        newest: Option<&Path>,
    ) -> Result<Attempt<'a, S>, Error<S::Error>> {
        self.attempt_count += 1;
        let cluster: &Cluster<S> = self.cluster;
        let mut header: Header = describe(cluster, self.id).await?;
        let at: Timestamp = self.at.unwrap_or(header.at);
        let fits =
            |chain: &Chain| chain.length() < cluster.sizes.chain_files && chain.header.at < at;
        let chain: Option<Chain> =
            newest.map(|path| Chain::open(files, path)).transpose()?.filter(fits);
        let base: Option<Timestamp> = chain.as_ref().map(|chain| chain.header.at);
        (header.at, header.base) = (at, base);
        let time = catalog::time(&cluster.store).await?;
        let lag_ms = self.at.map_or_else(|| time.known_lag_ms(), |past| time.lag_at(past));
        header.schema.extend((lag_ms > 0).then_some(SchemaItem::Lag(lag_ms)));
        Ok(Attempt { header, cluster, base: chain })
    }

    /// Returns whether an attempt has only lost its moment, and another one is allowed.
    pub fn may_begin_again(&self, error: &S::Error) -> bool {
        let is_too_old =
            matches!(error.call_error(), Some(CallError::Refused(Refusal::SnapshotTooOld { .. })));
        ((is_too_old && self.at.is_none()) || error.kind() == Some(ErrorKind::NoKeyspace))
            && self.attempt_count < ATTEMPTS_MAX
    }

    /// Releases the hold.
    pub async fn end(self) {
        if let Some(hold) = self.hold {
            hold.release().await;
        }
    }
}

/// The header of a full backup of the present.
pub(crate) async fn describe<S: Handle>(
    cluster: &Cluster<S>,
    id: ClusterId,
) -> Result<Header, S::Error> {
    // A unique index must be finished before the moment and after it, or the keys may break it.
    let mut schema: Vec<SchemaItem> = schema_items(cluster).await?;
    let (at, keyspaces) = moment(&cluster.store).await?;
    let later: Vec<SchemaItem> = schema_items(cluster).await?;
    let is_saved =
        |id: &KeyspaceId| keyspaces.iter().any(|it| it.id == *id && it.name != lease::KEYSPACE);
    schema.retain(|item| {
        later.contains(item) && !matches!(item, SchemaItem::Feed(id, _) if !is_saved(id))
    });
    let view = answer::access(cluster.store.call(Call::Access).await?);
    if view.access.version > 0 {
        schema.push(SchemaItem::Access(Access::clone(&view.access).into()));
        schema.extend(view.access.extras().cloned().map(SchemaItem::AccessExtras));
    }
    let mut header = Header { cluster: id, at, base: None, keyspaces, schema };
    let revision: Option<i64> =
        crate::etcd::counted_revision(&cluster.store, header.etcd()).await?;
    header.schema.extend(revision.map(SchemaItem::etcd_revision));
    Ok(header)
}

/// A timestamp with the keyspaces of that moment.
async fn moment<S: Handle>(store: &S) -> Result<(Timestamp, Vec<Space>), S::Error> {
    loop {
        let (before, at) = (spaces(store).await?, catalog::timestamp(store).await?);
        if spaces(store).await? == before {
            return Ok((at, before));
        }
    }
}

async fn spaces<S: Handle>(store: &S) -> Result<Vec<Space>, S::Error> {
    let default =
        Space { id: KeyspaceId::DEFAULT, name: DEFAULT_NAME.into(), settings: Vec::new() };
    let named = catalog::keyspaces(store).await?.catalog.keyspaces.into_iter();
    let named = named.filter(|it| it.name != RESTORE_NAME).map(|it| Space {
        id: it.id,
        settings: it.settings(),
        name: it.name,
    });
    Ok([default].into_iter().chain(named).collect())
}

/// The indexes of all keyspaces that serve, and the feeds. That of the leases comes back with their first use.
async fn schema_items<S: Handle>(cluster: &Cluster<S>) -> Result<Vec<SchemaItem>, S::Error> {
    let view: SchemaView = cluster.schema().await?;
    let finished = |index: &&Index| index.is_finished;
    let item = |it: &Index| SchemaItem::Index {
        name: it.name.clone(),
        shape: Shape::clone(&it.shape),
        is_unique: it.is_unique,
    };
    let feeds = view.schema.feeds().map(|(_, keyspace, feed)| SchemaItem::Feed(keyspace, feed));
    Ok(view.schema.indexes().filter(finished).map(item).chain(feeds).collect())
}

/// A moment whose keys are yet to be saved.
pub struct Attempt<'a, S> {
    /// The description of the backup.
    pub header: Header,
    cluster: &'a Cluster<S>,
    base: Option<Chain>,
}

impl<S: Handle> Attempt<'_, S> {
    /// Leaves these eventual keyspaces out of the backup.
    pub fn exclude(&mut self, keyspaces: &[KeyspaceId]) {
        let excluded = self.header.keyspaces.extract_if(.., |space| keyspaces.contains(&space.id));
        self.header.schema.extend(excluded.map(|space| SchemaItem::Gap(Gap::Excluded(space.name))));
    }

    /// Records something else that the backup lacks.
    pub fn add_gap(&mut self, gap: Gap) {
        self.header.schema.push(SchemaItem::Gap(gap));
    }

    /// Writes the file. Returns the numbers of all keys, of those that were saved, and of those that are gone.
    pub async fn save(
        self,
        out: impl Write,
        on_listed: impl Fn(u64),
    ) -> Result<[u64; 3], Error<S::Error>> {
        let Self { header, cluster, base } = self;
        let writer = Writer::new(out, &header, cluster.sizes.block_bytes).map_err(Error::Output)?;
        let (mut saver, at) = (Saver::new(writer, base)?, header.at);
        let omitted: Omitted = Omitted::at(cluster, [header.system(), header.etcd()], at).await?;
        for space in &header.keyspaces {
            let mut rest: Option<KeyRange> = Some(KeyRange::from(..).within(space.id));
            while let Some(rows) = cluster.list(&mut rest, at, cluster.sizes.page_keys).await? {
                kv_types::mark!(BackupListed);
                on_listed(rows.len() as u64);
                for Row { key, found } in
                    rows.into_iter().filter(|row| !omitted.contains(&row.key, row.found.version))
                {
                    let head = Head::from_value(&found.value).map_err(S::Error::from)?;
                    saver.add(Value { cluster, at, key, head }, found.version).await?;
                }
                // The values keep their page of the listing in memory.
                saver.flush().await?;
            }
        }
        saver.finish().await
    }
}

/// The writer of the differences between a base and the keys that it is given in order.
struct Saver<'a, S, W> {
    writer: Writer<W>,
    base: Option<Chain>,
    /// The first key of the base that has not been compared.
    ahead: Option<(Key, Timestamp)>,
    /// The keys that are yet to be written, and the values of those that have a version.
    keys: Vec<(Key, Option<Timestamp>)>,
    values: Vec<Value<'a, S>>,
    tally: Tally,
    saved_count: u64,
    deleted_count: u64,
}

impl<'a, S: Handle, W: Write> Saver<'a, S, W> {
    fn new(writer: Writer<W>, mut base: Option<Chain>) -> Result<Self, Flaw> {
        let ahead = base.as_mut().map_or(Ok(None), Chain::next_key)?;
        let (keys, values, tally) = Default::default();
        Ok(Self { writer, base, ahead, keys, values, tally, saved_count: 0, deleted_count: 0 })
    }

    /// Records the base's keys below `key`, or all, as gone. Returns the version of `key` in the base.
    async fn catch_up(&mut self, key: Option<&Key>) -> Result<Option<Timestamp>, Error<S::Error>> {
        while let Some((old, version)) =
            self.ahead.take_if(|old| key.is_none_or(|key| old.0 <= *key))
        {
            self.ahead = self.base.as_mut().map_or(Ok(None), Chain::next_key)?;
            if key == Some(&old) {
                return Ok(Some(version));
            }
            self.deleted_count += 1;
            self.push(old, None).await?;
        }
        Ok(None)
    }

    async fn add(
        &mut self,
        value: Value<'a, S>,
        version: Timestamp,
    ) -> Result<(), Error<S::Error>> {
        let key: Key = value.key.clone();
        self.tally.add(&key, version);
        // An eventual value can change below its newest version, when a late write arrives.
        if self.catch_up(Some(&key)).await? == Some(version) && !key.keyspace.is_eventual() {
            return Ok(());
        }
        self.saved_count += 1;
        self.values.push(value);
        self.push(key, Some(version)).await
    }

    async fn push(&mut self, key: Key, version: Option<Timestamp>) -> Result<(), Error<S::Error>> {
        self.keys.push((key, version));
        if self.keys.len() >= AHEAD_KEYS { self.flush().await } else { Ok(()) }
    }

    async fn flush(&mut self) -> Result<(), Error<S::Error>> {
        let values: Vec<Value<'a, S>> = mem::take(&mut self.values);
        let mut values = values.iter().zip(Value::read_ahead(&values).await?);
        for (key, version) in mem::take(&mut self.keys) {
            self.writer.push(Entry::Key(key, version)).map_err(Error::Output)?;
            if let Some((value, ahead)) = version.and_then(|_| values.next()) {
                value.visit_with(ahead, |record| self.writer.push_record(record)).await?;
            }
        }
        Ok(())
    }

    async fn finish(mut self) -> Result<[u64; 3], Error<S::Error>> {
        self.catch_up(None).await?;
        self.flush().await?;
        self.writer.push(Entry::End(self.tally)).map_err(Error::Output)?;
        Ok([self.tally.count, self.saved_count, self.deleted_count])
    }
}
