//! Secondary indexes: finding keys by their content. The guide has examples.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kv_index::Reader;
use kv_types::index::{Index as Stored, Shape};
use kv_types::op::Key;
use kv_types::values::ErrorKind;

pub use kv_index::{ColumnSurvey, Comparison, Hits, Survey};
pub use kv_types::index::{Build, Column, ColumnType, Lookup, Scalar, SchemaView, Source};

use crate::{Client, ClientError, Snapshot, Transaction};

/// The description of an index.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Definition {
    /// The name within its keyspace.
    pub name: String,
    /// The bytes with which its keys begin.
    pub prefix: Bytes,
    /// The type of these keys.
    pub source: Source,
    /// One to four columns.
    pub columns: Vec<Column>,
    /// True if no two keys may have the same values, unless one of these is NULL.
    pub is_unique: bool,
}

impl Definition {
    /// An index over the fields of the hashes below a prefix, without columns so far.
    pub fn hashes(name: &str, prefix: impl Into<Bytes>) -> Self {
        Self {
            name: name.to_owned(),
            prefix: prefix.into(),
            source: Source::Fields,
            columns: Vec::new(),
            is_unique: false,
        }
    }

    /// The same over paths into JSON strings.
    pub fn json(name: &str, prefix: impl Into<Bytes>) -> Self {
        Self { source: Source::Paths, ..Self::hashes(name, prefix) }
    }

    /// The same with a further column: a field, or a path such as `$.a[0].b`.
    #[must_use]
    pub fn column(mut self, place: &str, kind: ColumnType) -> Self {
        self.columns.push(Column { place: place.to_owned(), kind });
        self
    }

    /// The same as a unique index.
    #[must_use]
    pub fn unique(self) -> Self {
        Self { is_unique: true, ..self }
    }
}

/// The stage of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum State {
    /// The shards build it; lookups are refused.
    Building,
    /// It is built, and the client that creates it has not finished. Values may not be unique yet.
    Unfinished,
    /// It serves.
    Ready,
    /// It serves, and is being built anew.
    Rebuilding,
}

/// An index, for lookups. The handle outlasts a rebuild, and works with any client of its cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Index {
    /// The definition.
    pub definition: Definition,
    /// The stage when the handle was made.
    pub state: State,
    /// The size then, and the progress of a build.
    pub build: Build,
    shape: Arc<Shape>,
}

impl State {
    /// The name in the output of `kv` and of HTTP.
    pub fn name(self) -> &'static str {
        match self {
            Self::Building => "building",
            Self::Unfinished => "unfinished",
            Self::Ready => "ready",
            Self::Rebuilding => "rebuilding",
        }
    }
}

impl Index {
    #[doc(hidden)]
    pub fn shape(&self) -> &Shape {
        &self.shape
    }

    fn of(view: &SchemaView, stored: &Stored) -> Self {
        let Shape { prefix, source, columns } = Shape::clone(&stored.shape);
        let (name, is_unique) = (stored.name.clone(), stored.is_unique);
        let mut build: Build = view.build(stored.id);
        let state: State = match view
            .schema
            .all_named(prefix.keyspace, &name)
            .find(|next| next.id > stored.id)
        {
            Some(next) => {
                build =
                    Build { row_count: build.row_count, bytes: build.bytes, ..view.build(next.id) };
                State::Rebuilding
            }
            None if stored.is_finished => State::Ready,
            None if view.is_built(stored.id) => State::Unfinished,
            None => State::Building,
        };
        let definition = Definition { name, prefix: prefix.bytes, source, columns, is_unique };
        Self { definition, state, build, shape: Arc::clone(&stored.shape) }
    }
}

impl Client {
    /// Makes an index in this client's keyspace, and returns when it is ready, however long that takes. `on_progress`
    /// is called meanwhile. The same call takes up an index that is not ready.
    ///
    /// # Errors
    /// [`ClientError`]. With [`ErrorKind::Duplicate`] it names two keys, and the index is gone again.
    pub async fn create_index(
        &self,
        definition: &Definition,
        on_progress: impl FnMut(&Build),
    ) -> Result<Index, ClientError> {
        let Definition { name, prefix, source, columns, is_unique } = definition.clone();
        let shape =
            Shape { prefix: Key { keyspace: self.keyspace, bytes: prefix }, source, columns };
        kv_index::create(self, (&name, shape.into(), is_unique), on_progress).await?;
        self.index(&name).await.map_err(kv_task::StoreError::after_change)
    }

    /// Builds an index anew while it serves, and returns like [`Client::create_index`].
    ///
    /// # Errors
    /// [`ClientError`]. The old index stays.
    pub async fn rebuild_index(
        &self,
        name: &str,
        on_progress: impl FnMut(&Build),
    ) -> Result<Index, ClientError> {
        kv_index::rebuild(self, (self.keyspace, name), on_progress).await?;
        self.index(name).await.map_err(kv_task::StoreError::after_change)
    }

    /// Drops an index.
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`].
    pub async fn drop_index(&self, name: &str) -> Result<(), ClientError> {
        kv_index::drop(self, self.keyspace, name).await
    }

    /// The indexes of all keyspaces, as the cluster stores them.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn schema(&self) -> Result<SchemaView, ClientError> {
        match kv_index::schema(self).await {
            // A node of an earlier release does not know the question, and then there are none.
            Err(error) if error.is_unknown_request() => Ok(SchemaView::default()),
            view => view,
        }
    }

    /// The indexes of this client's keyspace, the oldest first.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn indexes(&self) -> Result<Vec<Index>, ClientError> {
        let view: SchemaView = self.schema().await?;
        let is_first = |it: &&Stored| {
            view.schema.named(self.keyspace, &it.name).is_ok_and(|first| first.id == it.id)
        };
        Ok(view.schema.indexes().filter(is_first).map(|it| Index::of(&view, it)).collect())
    }

    /// The index of a name. A program asks once, and keeps the handle.
    ///
    /// # Errors
    /// [`ClientError`], with [`ErrorKind::NoIndex`] if there is none. *Nothing was changed.*
    pub async fn index(&self, name: &str) -> Result<Index, ClientError> {
        let text = || format!("there is no index '{}' in this keyspace", name.escape_debug());
        let found: Option<Index> =
            self.indexes().await?.into_iter().find(|it| it.definition.name == name);
        found.ok_or_else(|| ErrorKind::NoIndex.because(text()).into())
    }

    /// A page of a lookup, as of now.
    ///
    /// # Errors
    /// [`ClientError`], also if the lookup does not fit the index. *Nothing was changed.*
    pub async fn find(&self, index: &Index, lookup: &Lookup) -> Result<Hits, ClientError> {
        self.begin_read_only_at(self.timestamp().await?).find(index, lookup).await
    }
}

impl Snapshot {
    /// A page of a lookup.
    ///
    /// # Errors
    /// [`ClientError`], also if the index was built after this moment. *Nothing was changed.*
    pub async fn find(&self, index: &Index, lookup: &Lookup) -> Result<Hits, ClientError> {
        kv_index::find(&self.client, Reader::At(self.timestamp()), &index.shape, lookup).await
    }

    /// The number of keys on all pages of a lookup.
    ///
    /// # Errors
    /// As [`Snapshot::find`].
    pub async fn count_hits(&self, index: &Index, lookup: &Lookup) -> Result<u64, ClientError> {
        kv_index::count(&self.client, Reader::At(self.timestamp()), &index.shape, lookup).await
    }

    /// Compares an index with all keys that it covers.
    ///
    /// # Errors
    /// As [`Snapshot::find`].
    pub async fn check_index(&self, index: &Index) -> Result<Comparison, ClientError> {
        kv_index::compare(&self.client, self.timestamp(), &index.shape).await
    }

    /// Counts the values that each column of an index can and cannot read.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn survey_index(&self, index: &Index) -> Result<Survey, ClientError> {
        kv_index::survey(&self.client, self.timestamp(), &index.shape, u64::MAX).await
    }
}

impl Transaction {
    /// A page of a lookup, with the transaction's own writes. No other client can write a key below the prefix of the
    /// index until the transaction ends.
    ///
    /// # Errors
    /// [`ClientError`]. Unless the lookup does not fit the index, the transaction has ended.
    pub async fn find(&mut self, index: &Index, lookup: &Lookup) -> Result<Hits, ClientError> {
        let hits =
            kv_index::find(&self.client, Reader::In(self.handle), &index.shape, lookup).await;
        self.is_aborted
            .fetch_or(hits.as_ref().is_err_and(ClientError::is_aborted), Ordering::Relaxed);
        hits
    }
}
