//! Writing a change file. Feeds name the keys that have changed, and their values are read from one snapshot.
//!
//! Where a feed cannot tell, because it is new, was off or has passed its retention, the file has the whole keyspace.
//! So the run of change files never breaks, and a standby can always follow.

use std::collections::BTreeSet;
use std::io::Write;
use std::mem;

use bytes::Bytes;
use kv_router::Call;
use kv_task::{Handle, StoreError as _, answer};
use kv_types::feed::Position;
use kv_types::id::{KeyspaceId, ShardId, Timestamp};
use kv_types::op::{Key, KeyRange, Row};
use kv_types::values::{ErrorKind, Head};
use kv_types::{lease, planted, revision};

use super::changed::Partition;
use super::{ChangeFile, patches};
use crate::Error;
use crate::cluster::Cluster;
use crate::file::{Entry, Header, Tally, Writer};
use crate::leased::Omitted;
use crate::mutants::Mutant;
use crate::value::{AHEAD_KEYS, Value};

/// The number of rounds' worth of key bytes within which a small key is saved only once.
const DEDUPLICATED_ROUNDS: usize = 8;

/// What a change file may assume about the state that it is applied to.
#[derive(Clone, Copy)]
pub(crate) enum Basis<'a> {
    /// Nothing, so it has all keys.
    Unknown,
    /// It is a snapshot from this moment on.
    Since(&'a Header),
    /// It is the snapshot of exactly this moment, without these keys. Only then can the file have patches.
    Exactly(&'a Header, &'a Omitted),
}

/// Writes a change file. Returns whether it has any change, and the keys that it has left out.
pub(crate) async fn capture<S: Handle>(
    cluster: &Cluster<S>,
    (file, header): (&ChangeFile, &Header),
    basis: Basis<'_>,
    out: impl Write,
) -> Result<(bool, Omitted), Error<S::Error>> {
    let writer = Writer::of_changes(out, header, file.version(), cluster.sizes.block_bytes);
    let mut capture = Capture {
        cluster,
        at: header.at,
        basis,
        writer: writer.map_err(Error::Output)?,
        shard_count: answer::map(cluster.store.call(Call::Map).await?).map.shard_count(),
        omitted: Omitted::at(cluster, [header.system(), header.etcd()], header.at).await?,
        large: BTreeSet::new(),
    };
    for space in header.keyspaces.iter().filter(|space| !space.id.is_eventual()) {
        // A keyspace that was undropped has keys that no feed mentions, and it may have a new name.
        if let Basis::Since(previous) | Basis::Exactly(previous, _) = basis
            && name_in(previous, space.id) == Some(&space.name)
        {
            match capture.copy_changed(space.id, previous.at).await {
                Err(Error::Store(error))
                    if matches!(
                        error.kind(),
                        Some(ErrorKind::NoFeed | ErrorKind::CursorTooOld)
                    ) =>
                {
                    planted!(Mutant::FeedGapIgnored, continue);
                }
                Err(error) => return Err(error),
                Ok(()) => continue,
            }
        }
        capture.copy_all(space.id).await?;
    }
    let has_changes = capture.writer.has_entries;
    capture.push(Entry::End(Tally::default()))?;
    Ok((has_changes, capture.omitted))
}

fn name_in(header: &Header, keyspace: KeyspaceId) -> Option<&str> {
    header.keyspaces.iter().find(|it| it.id == keyspace).map(|it| it.name.as_str())
}

struct Capture<'a, S, W> {
    cluster: &'a Cluster<S>,
    at: Timestamp,
    basis: Basis<'a>,
    writer: Writer<W>,
    shard_count: u32,
    omitted: Omitted,
    /// The large keys of the current partition that are in the file already. None may be patched twice.
    large: BTreeSet<Bytes>,
}

impl<'a, S: Handle, W: Write> Capture<'a, S, W> {
    fn push(&mut self, entry: Entry) -> Result<(), Error<S::Error>> {
        self.writer.push(entry).map_err(Error::Output)
    }

    async fn copy_all(&mut self, keyspace: KeyspaceId) -> Result<(), Error<S::Error>> {
        let Self { cluster, at, .. } = *self;
        let mut clears = true;
        planted!(Mutant::ForkWithoutClear, clears = !matches!(self.basis, Basis::Unknown));
        if clears {
            self.push(Entry::Clear(keyspace))?;
        }
        let mut rest = Some(KeyRange::from(..).within(keyspace));
        while let Some(rows) = cluster.list(&mut rest, at, cluster.sizes.page_keys).await? {
            let mut values: Vec<(Timestamp, Value<'a, S>)> = Vec::new();
            for Row { key, found } in rows {
                if !self.omitted.contains(&key, found.version) {
                    let head = Head::from_value(&found.value).map_err(S::Error::from)?;
                    values.push((found.version, Value { cluster, at, key, head }));
                }
            }
            self.write_whole(values).await?;
        }
        Ok(())
    }

    /// The order of commits does not matter here, so each shard's feed is read by itself.
    async fn copy_changed(
        &mut self,
        keyspace: KeyspaceId,
        after: Timestamp,
    ) -> Result<(), Error<S::Error>> {
        let Self { cluster, at, .. } = *self;
        for shard in (1..=self.shard_count).map(ShardId) {
            let partition = Partition { cluster, keyspace, shard, at };
            let mut changed: BTreeSet<Bytes> = BTreeSet::new();
            let mut bytes = 0;
            let mut from = Position::behind(after);
            self.large.clear();
            while from.mark() < at {
                let (keys, next) = partition.changed_keys(from).await?;
                from = next;
                for key in keys {
                    let size = key.len() + 2 * size_of::<Bytes>();
                    bytes += if changed.insert(key) { size } else { 0 };
                }
                if from.mark() >= at || bytes >= DEDUPLICATED_ROUNDS * cluster.sizes.round_bytes {
                    self.copy(&partition, mem::take(&mut changed).into_iter().collect()).await?;
                    bytes = 0;
                }
            }
        }
        Ok(())
    }

    async fn copy(
        &mut self,
        partition: &Partition<'a, S>,
        mut keys: Vec<Bytes>,
    ) -> Result<(), Error<S::Error>> {
        let Partition { cluster, keyspace, shard, at } = *partition;
        let key_of = |bytes: &Bytes| Key { keyspace, bytes: bytes.clone() };
        // Not even the deletion of local state belongs into the file: a standby has leases of its own.
        keys.retain(|key| !self.omitted.is_local_state(&key_of(key)) && !self.large.contains(key));
        let mut rest = keys.iter();
        while rest.len() > 0 {
            let mut values: Vec<(Timestamp, Value<'a, S>)> = Vec::new();
            for (state, bytes) in
                partition.states(rest.as_slice()).await?.into_iter().zip(&mut rest)
            {
                let key = key_of(bytes);
                // A key that a lease has taken over must vanish from the backup.
                let kept = state.filter(|(version, _)| !self.omitted.contains(&key, *version));
                let Some((version, head)) = kept else {
                    self.push(Entry::Key(key, None))?;
                    continue;
                };
                let value = Value { cluster, at, key, head };
                if !self.try_patch(shard, &value).await? {
                    values.push((version, value));
                }
            }
            self.write_whole(values).await?;
        }
        Ok(())
    }

    /// Returns false if the value must be saved whole.
    async fn try_patch(
        &mut self,
        shard: ShardId,
        value: &Value<'a, S>,
    ) -> Result<bool, Error<S::Error>> {
        if value.head.bytes <= self.cluster.sizes.string_bytes.into() {
            return Ok(false);
        }
        self.large.insert(value.key.bytes.clone());
        let Basis::Exactly(previous, omitted) = self.basis else { return Ok(false) };
        // A restore reads or rewrites the values of these keyspaces.
        let is_interpreted = matches!(
            name_in(previous, value.key.keyspace),
            Some(lease::KEYSPACE | revision::KEYSPACE)
        );
        if is_interpreted || omitted.may_contain(&value.key) {
            return Ok(false);
        }
        patches::write(&mut self.writer, shard, value, previous.at).await
    }

    async fn write_whole(
        &mut self,
        all: Vec<(Timestamp, Value<'a, S>)>,
    ) -> Result<(), Error<S::Error>> {
        let (versions, values): (Vec<Timestamp>, Vec<Value<'a, S>>) = all.into_iter().unzip();
        let mut versions = versions.into_iter();
        for values in values.chunks(AHEAD_KEYS) {
            for (value, ahead) in values.iter().zip(Value::read_ahead(values).await?) {
                self.push(Entry::Key(value.key.clone(), versions.next()))?;
                value.visit_with(ahead, |record| self.writer.push_record(record)).await?;
            }
        }
        Ok(())
    }
}
