//! What a later run of a restore must know of the earlier ones, beside their [`Progress`](super::Progress).
//!
//! It is one key in `kv.system`, next to that of the progress, whose format cannot grow.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_router::Call;
use kv_sql::keyspaces;
use kv_task::{Handle, StoreError as _, answer, catalog};
use kv_types::codec;
use kv_types::feed::Feed;
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::index::Shape;
use kv_types::keyspace::{KeyspaceChange, Setting};
use kv_types::op::{Key, Row, Value, WriteOp};
use kv_types::values::ErrorKind;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::load::{Fence, Load};
use crate::record::Item;

/// The keys of `kv.system` that define SQL tables begin with this.
const TABLES_PREFIX: &str = "table/";

/// The journal of one restore.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Journal {
    /// The source's id for each keyspace of the target, so that another keyspace of the same name inherits no grants.
    /// The progress forgets these ids when a reload begins.
    pub(super) origins: BTreeMap<String, KeyspaceId>,
    /// The definitions of the SQL tables that the target had before the first run. A reload keeps them.
    pub(super) operator_tables: BTreeMap<Bytes, Bytes>,
    /// The restore point whose settings, indexes, feeds and tables a run has begun to create.
    pub(super) configured_at: Timestamp,
    /// The steps that remove them again, the oldest first. They would distort the keys of any other point.
    pub(super) undo_log: Vec<Undo>,
}

/// A step that takes back a change of the target's schema. It does nothing if the change was never made.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Undo {
    /// Gives a keyspace its earlier settings.
    Settings(String, Vec<Setting>),
    /// Gives a keyspace its earlier feed.
    Feed(KeyspaceId, Option<Feed>),
    /// Drops an index, unless the operator has replaced it with another one.
    Index { name: String, shape: Shape, is_unique: bool },
    /// Deletes the key of `kv.system` that defines a table.
    Table(Bytes),
}

/// The key of the journal that belongs to a key with progress.
fn key_beside(progress: &Key) -> Key {
    Key { bytes: [&progress.bytes[..], b" journal"].concat().into(), ..*progress }
}

impl Journal {
    /// Stores the journal of a first run, in place of any that an earlier restore has failed to delete.
    pub(super) async fn begin<S: Handle>(store: &S, progress: &Key) -> Result<(), S::Error> {
        let at: Timestamp = catalog::timestamp(store).await?;
        let rows: Vec<Row> =
            keyspaces::scan(store, progress.keyspace, TABLES_PREFIX.into(), at).await?;
        let mut journal = Self::default();
        for Row { key, found } in rows {
            let Value::String(definition) = found.value;
            journal.operator_tables.insert(key.bytes, definition);
        }
        let value = Value::string(codec::encode(&journal));
        store.call(Call::Write(WriteOp::Put { key: key_beside(progress), value })).await.map(drop)
    }

    /// Returns an empty journal if there is none, as after a run of 0.5.0.
    pub(super) async fn read<S: Handle>(store: &S, fence: &Fence) -> Result<Self, S::Error> {
        let get = Call::Get { key: key_beside(&fence.key) };
        let Some(found) = answer::found(store.call(get).await?) else { return Ok(Self::default()) };
        let Value::String(value) = found.value;
        let unreadable =
            |_| ErrorKind::Invalid.because("the journal of an earlier restore cannot be read");
        Ok(codec::decode(&value).map_err(unreadable)?)
    }

    /// Fails if another run has taken over.
    pub(super) async fn write<S: Handle>(
        &self,
        store: &S,
        fence: &Fence,
    ) -> Result<(), Error<S::Error>> {
        let mut load = Load::default();
        load.begin(key_beside(&fence.key), None);
        load.push(Item::String(codec::encode(self).into()));
        load.store(store, Some(fence)).await
    }

    /// Deletes the journal of a restore that has ended.
    pub(super) async fn delete<S: Handle>(store: &S, progress: &Key) -> Result<(), S::Error> {
        store.call(Call::Write(WriteOp::Delete { key: key_beside(progress) })).await.map(drop)
    }
}

impl Undo {
    /// Carries out the step, which can be repeated. `system` is the id of `kv.system`.
    pub(super) async fn run<S: Handle>(
        self,
        store: &S,
        system: KeyspaceId,
    ) -> Result<(), Error<S::Error>> {
        let is_followed: Result<bool, S::Error> = match self {
            Self::Settings(name, settings) => {
                catalog::change(store, KeyspaceChange::Alter(name, settings)).await
            }
            Self::Feed(keyspace, feed) => kv_watch::set_feed(store, keyspace, feed).await,
            Self::Index { name, shape, is_unique } => {
                let keyspace: KeyspaceId = shape.prefix.keyspace;
                let schema = kv_index::schema(store).await?.schema;
                let found = schema.named(keyspace, &name);
                if !found.is_ok_and(|index| *index.shape == shape && index.is_unique == is_unique) {
                    return Ok(());
                }
                kv_index::drop(store, keyspace, &name).await.map(|()| true)
            }
            Self::Table(bytes) => {
                let delete = WriteOp::Delete { key: Key { keyspace: system, bytes } };
                store.call(Call::Write(delete)).await.map(|_| true)
            }
        };
        match is_followed {
            Ok(true) => Ok(()),
            Ok(false) => Err(Error::NotFollowed),
            Err(error) => match error.kind() {
                Some(ErrorKind::NoIndex | ErrorKind::NoKeyspace) => Ok(()),
                _ => Err(Error::Store(error)),
            },
        }
    }
}
