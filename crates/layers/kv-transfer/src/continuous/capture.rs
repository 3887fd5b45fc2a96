//! Writing a change file. Feeds name the keys that have changed, and their values are read from one snapshot.
//!
//! Where a feed cannot tell, because it is new, was off or has passed its retention, the file has the whole keyspace.
//! So the run of change files never breaks, and a standby can always follow.

use std::collections::BTreeMap;
use std::io::Write;

use bytes::Bytes;
use kv_router::Call;
use kv_task::answer::Description;
use kv_task::{Handle, StoreError as _, answer, catalog, join_all, mismatch};
use kv_types::feed::{Change, Feed, Position, Question};
use kv_types::id::{KeyspaceId, ShardId, Timestamp};
use kv_types::keyspace::SYSTEM_NAMES;
use kv_types::op::{self, Found, Key, KeyRange, Row};
use kv_types::planted;
use kv_types::values::{ErrorKind, Head, KeyOp, Kind, Op, Output};

use crate::cluster::Cluster;
use crate::file::{Entry, Header, Tally, Writer};
use crate::leased::Omitted;
use crate::record::{Item, Record};
use crate::value::{AHEAD_KEYS, Value};
use crate::{Error, moment};

/// The most keys that are read at a time. Each may be a string of the maximum size, so fewer follow large ones.
const READS_MAX: usize = 64;
/// The number of rounds' worth of key bytes within which a key is saved only once.
const DEDUPLICATED_ROUNDS: usize = 8;

/// Gives each strict keyspace a feed, without values unless it has one already.
pub(crate) async fn enable_feeds<S: Handle>(store: &S) -> Result<(), S::Error> {
    let (schema, catalog) =
        (catalog::schema(store).await?.schema, catalog::keyspaces(store).await?.catalog);
    let mut keys_only: Feed = Feed::default();
    keys_only.has_values = false;
    // The internal keyspaces accept only one kind of feed.
    let named = catalog.keyspaces.iter().map(|it| {
        (it.id, if SYSTEM_NAMES.contains(&it.name.as_str()) { Feed::OF_LEASES } else { keys_only })
    });
    for (keyspace, feed) in Vec::from_iter(named.chain([(KeyspaceId::DEFAULT, keys_only)])) {
        if !keyspace.is_eventual() && schema.feed(keyspace).is_none() {
            kv_watch::set_feed(store, keyspace, Some(feed)).await?;
        }
    }
    Ok(())
}

/// Writes the changes between two moments, and returns whether there were any. With `is_complete` the file has all
/// keys, so that it is right on top of any state.
pub(crate) async fn capture<S: Handle>(
    cluster: &Cluster<S>,
    [previous, header]: [&Header; 2],
    is_complete: bool,
    out: impl Write,
) -> Result<bool, Error<S::Error>> {
    let shard_count: u32 = answer::map(cluster.store.call(Call::Map).await?).map.shard_count();
    let omitted: Omitted = Omitted::at(cluster, header.system(), header.at).await?;
    let snapshot = Snapshot { cluster, at: header.at, omitted };
    let mut writer =
        Writer::of_changes(out, header, cluster.sizes.block_bytes).map_err(Error::Output)?;
    for keyspace in
        Vec::from_iter(header.keyspaces.iter().map(|it| it.id).filter(|id| !id.is_eventual()))
    {
        // A keyspace that was undropped has keys that no feed mentions, and it may have a new name.
        if !is_complete && name_in(previous, keyspace) == name_in(header, keyspace) {
            match snapshot.copy_changed(&mut writer, (keyspace, shard_count), previous.at).await {
                Err(Error::Store(error))
                    if matches!(
                        error.kind(),
                        Some(ErrorKind::NoFeed | ErrorKind::CursorTooOld)
                    ) =>
                {
                    planted!(FeedGapIgnored, continue);
                }
                Err(error) => return Err(error),
                Ok(()) => continue,
            }
        }
        snapshot.copy_all(&mut writer, keyspace).await?;
    }
    let has_changes: bool = writer.has_entries;
    writer.push(Entry::End(Tally::default())).map_err(Error::Output)?;
    Ok(has_changes)
}

fn name_in(header: &Header, keyspace: KeyspaceId) -> Option<&str> {
    header.keyspaces.iter().find(|it| it.id == keyspace).map(|it| it.name.as_str())
}

/// The state of a changed key.
enum Content {
    Gone,
    Small(Timestamp, Vec<Record>),
    /// Too large to keep in memory beside others.
    Large(Timestamp, Head),
}

struct Snapshot<'a, S> {
    cluster: &'a Cluster<S>,
    at: Timestamp,
    omitted: Omitted,
}

impl<S: Handle> Snapshot<'_, S> {
    async fn copy_all(
        &self,
        writer: &mut Writer<impl Write>,
        keyspace: KeyspaceId,
    ) -> Result<(), Error<S::Error>> {
        writer.push(Entry::Clear(keyspace)).map_err(Error::Output)?;
        let mut rest: Option<KeyRange> = Some(KeyRange::from(..).within(keyspace));
        while let Some(rows) =
            self.cluster.list(&mut rest, self.at, self.cluster.sizes.page_keys).await?
        {
            let (mut versions, mut values): (Vec<Timestamp>, Vec<Value<'_, S>>) =
                Default::default();
            for Row { key, found } in
                rows.into_iter().filter(|row| !self.omitted.contains(&row.key, row.found.version))
            {
                let head: Head = Head::from_value(&found.value).map_err(S::Error::from)?;
                versions.push(found.version);
                values.push(Value { cluster: self.cluster, at: self.at, key, head });
            }
            for (values, versions) in values.chunks(AHEAD_KEYS).zip(versions.chunks(AHEAD_KEYS)) {
                for ((value, version), ahead) in
                    values.iter().zip(versions).zip(Value::read_ahead(values).await?)
                {
                    writer
                        .push(Entry::Key(value.key.clone(), Some(*version)))
                        .map_err(Error::Output)?;
                    value.visit_with(ahead, |record| writer.push_record(record)).await?;
                }
            }
        }
        Ok(())
    }

    /// The order of commits does not matter here, so each shard's feed is read by itself.
    async fn copy_changed(
        &self,
        writer: &mut Writer<impl Write>,
        (keyspace, shard_count): (KeyspaceId, u32),
        after: Timestamp,
    ) -> Result<(), Error<S::Error>> {
        let (mut changed, mut bytes): (BTreeMap<Bytes, (Timestamp, Change)>, usize) =
            Default::default();
        for shard in (1..=shard_count).map(ShardId) {
            let mut from: Position = Position::behind(after);
            while from.mark() < self.at {
                let range: KeyRange = KeyRange::from(..).within(keyspace);
                let question = Question { range, from, until: Some(self.at), wants_values: false };
                let page = answer::changes(
                    self.cluster.store.call(Call::Changes(shard, question.into())).await?,
                );
                from = page.next;
                for (version, change) in page.changes.into_iter().filter(|(it, _)| *it <= self.at) {
                    let size: usize = change.key.len() + size_of::<Change>();
                    bytes +=
                        changed.insert(change.key.clone(), (version, change)).map_or(size, |_| 0);
                }
                if from.mark() >= self.at
                    || bytes >= DEDUPLICATED_ROUNDS * self.cluster.sizes.round_bytes
                {
                    self.copy(
                        writer,
                        keyspace,
                        std::mem::take(&mut changed).into_values().collect(),
                    )
                    .await?;
                    bytes = 0;
                }
            }
        }
        Ok(())
    }

    async fn copy(
        &self,
        writer: &mut Writer<impl Write>,
        keyspace: KeyspaceId,
        mut changes: Vec<(Timestamp, Change)>,
    ) -> Result<(), Error<S::Error>> {
        let key_of = |change: &Change| Key { keyspace, bytes: change.key.clone() };
        // Not even their deletion belongs into the file: a standby has leases of its own.
        changes.retain(|(_, change)| !self.omitted.is_local_state(&key_of(change)));
        let (mut rest, mut count): (&[(Timestamp, Change)], usize) = (&changes, READS_MAX / 8);
        while let Some(part @ [_, ..]) = rest.split_off(..count.min(rest.len())) {
            let reads: Vec<_> = part
                .iter()
                .map(|(version, change)| self.read(key_of(change), *version, change))
                .collect();
            let mut bytes: usize = 1;
            for ((_, change), content) in part.iter().zip(join_all(reads).await) {
                if let Ok(Content::Small(_, records)) = &content {
                    bytes += records.iter().map(Record::size).sum::<usize>();
                }
                self.write(writer, key_of(change), content?).await?;
            }
            count = (part.len() * self.cluster.sizes.round_bytes / bytes).clamp(1, READS_MAX);
        }
        Ok(())
    }

    /// Reads a key. If `change` is its last one, which is usual, that saves asking for its type and TTL.
    async fn read(
        &self,
        key: Key,
        changed_at: Timestamp,
        change: &Change,
    ) -> Result<Content, Error<S::Error>> {
        let Self { cluster, at, .. } = *self;
        // A later change would name the key again.
        let Some(mut kind) = change.kind else { return Ok(Content::Gone) };
        if kind == Kind::String {
            match cluster.store.call(Call::GetAt { key: key.clone(), at }).await.map(answer::found)
            {
                Ok(None) => return Ok(Content::Gone),
                Ok(Some(Found { version, value: op::Value::String(string) }))
                    if version == changed_at =>
                {
                    let record = Record {
                        key: key.bytes,
                        item: Item::String(string),
                        expires: change.expires.map(moment::of_millis),
                    };
                    return Ok(Content::Small(version, vec![record]));
                }
                Err(error) if error.kind() != Some(ErrorKind::WrongType) => {
                    return Err(error.into());
                }
                Ok(_) | Err(_) => {}
            }
        }
        let ask = |op: KeyOp| cluster.run(&key, Op::Key(op), Some(at));
        let Some(Description { version, bytes, has_expiring_fields, .. }) =
            answer::description(&ask(KeyOp::Describe).await?)
        else {
            return Ok(Content::Gone);
        };
        let mut expires: Option<u64> = None;
        if version != changed_at || change.expires.is_some() {
            let Output::Kind(found) = ask(KeyOp::Kind).await? else { mismatch() };
            let Output::Int(end) = ask(KeyOp::ExpiresAt).await? else { mismatch() };
            (kind, expires) = (found, end.try_into().ok());
        }
        let head = Head { kind, expires, has_expiring_fields, bytes, string: None };
        if head.bytes > cluster.sizes.string_bytes.into() {
            return Ok(Content::Large(version, head));
        }
        let mut records: Vec<Record> = Vec::new();
        let keep = |record: Record| {
            records.push(record);
            Ok(())
        };
        Value { cluster, at, key, head }.visit(keep).await?;
        Ok(Content::Small(version, records))
    }

    async fn write(
        &self,
        writer: &mut Writer<impl Write>,
        key: Key,
        content: Content,
    ) -> Result<(), Error<S::Error>> {
        let version: Option<Timestamp> = match content {
            Content::Gone => None,
            // A key that a lease has taken over must vanish from the backup.
            Content::Small(version, _) | Content::Large(version, _) => {
                Some(version).filter(|it| !self.omitted.contains(&key, *it))
            }
        };
        writer.push(Entry::Key(key.clone(), version)).map_err(Error::Output)?;
        match (content, version) {
            (Content::Gone, _) | (_, None) => Ok(()),
            (Content::Small(_, records), _) => {
                records.into_iter().try_for_each(|it| writer.push_record(it)).map_err(Error::Output)
            }
            (Content::Large(_, head), _) => {
                Value { cluster: self.cluster, at: self.at, key, head }
                    .visit(|it| writer.push_record(it))
                    .await
            }
        }
    }
}
