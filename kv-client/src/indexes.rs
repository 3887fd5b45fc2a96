//! Secondary indexes: find keys by their content, or enforce uniqueness.
//!
//! An index covers the hashes or JSON strings under a key prefix, and is updated in the same commit as the data.
//! A value that does not fit its column's type is indexed as NULL.
//!
//! # Creating an index
//!
//! ```no_run
//! # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
//! use kv_client::indexes::{ColumnType, Definition};
//!
//! let by_total = Definition::json("by-total", "order/")
//!     .column("$.state", ColumnType::Text)
//!     .column("$.total", ColumnType::Integer);
//! client.create_index(&by_total, |_progress| {}).await?;
//! client.put("order/1", r#"{"state": "open", "total": 250}"#).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Querying an index
//!
//! A [`Lookup`] gives exact values for the leading columns, and optionally a range or prefix for the next one.
//! Results come in pages; read them from one snapshot if they must be consistent.
//!
//! ```no_run
//! # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
//! use kv_client::indexes::Lookup;
//!
//! let index = client.index("by-total").await?;
//! let snapshot = client.begin_read_only().await?;
//! let mut lookup = Lookup::equal("open").range(100..).limit(50);
//! loop {
//!     let page = snapshot.find(&index, &lookup).await?;
//!     println!("{:?}", page.keys);
//!     let Some(cursor) = page.cursor else { break };
//!     lookup = lookup.after(Some(cursor));
//! }
//! # Ok(())
//! # }
//! ```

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

/// The definition of an index, for [`Client::create_index`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Definition {
    /// The name of the index, unique within its keyspace.
    pub name: String,
    /// The prefix of the keys to index.
    pub prefix: Bytes,
    /// Whether the index covers hashes or JSON strings.
    pub source: Source,
    /// The indexed columns, from one to four.
    pub columns: Vec<Column>,
    /// Whether two keys are forbidden to have the same values. Keys with a NULL value are exempt.
    pub is_unique: bool,
}

impl Definition {
    /// Defines an index on the hashes under `prefix`. Add at least one [column](Self::column).
    pub fn hashes(name: &str, prefix: impl Into<Bytes>) -> Self {
        Self {
            name: name.to_owned(),
            prefix: prefix.into(),
            source: Source::Fields,
            columns: Vec::new(),
            is_unique: false,
        }
    }

    /// Defines an index on the JSON strings under `prefix`. Add at least one [column](Self::column).
    pub fn json(name: &str, prefix: impl Into<Bytes>) -> Self {
        Self { source: Source::Paths, ..Self::hashes(name, prefix) }
    }

    /// Adds a column. `place` is the name of a hash field, or a JSON path such as `$.a[0].b`.
    #[must_use]
    pub fn column(mut self, place: &str, kind: ColumnType) -> Self {
        self.columns.push(Column { place: place.to_owned(), kind });
        self
    }

    /// Makes the index unique: a write that would create a duplicate fails with [`ErrorKind::Duplicate`].
    #[must_use]
    pub fn unique(self) -> Self {
        Self { is_unique: true, ..self }
    }
}

/// The lifecycle state of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum State {
    /// The index is being built, and lookups are rejected.
    Building,
    /// The index is built, but [`Client::create_index`] has not completed. Uniqueness is not enforced yet.
    Unfinished,
    /// The index is ready for lookups.
    Ready,
    /// The index serves lookups while its replacement is being built.
    Rebuilding,
}

/// A handle to an index. It stays valid across rebuilds, and works with any client of the same cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Index {
    /// The definition of the index.
    pub definition: Definition,
    /// The state of the index when this handle was fetched.
    pub state: State,
    /// The size and build progress of the index when this handle was fetched.
    pub build: Build,
    shape: Arc<Shape>,
}

impl State {
    /// Returns the name of the state as the `kv` command and the HTTP API show it.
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

/// # Secondary indexes
impl Client {
    /// Creates an index in this client's keyspace and waits until it is ready, however long that takes.
    ///
    /// `on_progress` is called during the build. If you are interrupted, repeat the call to finish the index.
    ///
    /// # Errors
    /// If a unique index finds duplicates, it is dropped, and an [`ErrorKind::Duplicate`] error names two of the keys.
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

    /// Rebuilds an index while it keeps serving lookups, and waits until the replacement is ready.
    ///
    /// # Errors
    /// If the rebuild fails, the old index remains in place.
    pub async fn rebuild_index(
        &self,
        name: &str,
        on_progress: impl FnMut(&Build),
    ) -> Result<Index, ClientError> {
        kv_index::rebuild(self, (self.keyspace, name), on_progress).await?;
        self.index(name).await.map_err(kv_task::StoreError::after_change)
    }

    /// Drops an index. The indexed keys are not affected.
    ///
    /// # Errors
    /// If [`ClientError::is_outcome_unknown`] is true, the change may have been applied.
    pub async fn drop_index(&self, name: &str) -> Result<(), ClientError> {
        kv_index::drop(self, self.keyspace, name).await
    }

    /// Returns the stored definitions of the indexes in all keyspaces.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable or denies access.
    pub async fn schema(&self) -> Result<SchemaView, ClientError> {
        kv_index::schema(self).await
    }

    /// Lists the indexes in this client's keyspace, oldest first.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable or denies access.
    pub async fn indexes(&self) -> Result<Vec<Index>, ClientError> {
        let view: SchemaView = self.schema().await?;
        let is_first = |it: &&Stored| {
            view.schema.named(self.keyspace, &it.name).is_ok_and(|first| first.id == it.id)
        };
        Ok(view.schema.indexes().filter(is_first).map(|it| Index::of(&view, it)).collect())
    }

    /// Returns a handle to an existing index. Fetch it once and reuse it.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::NoIndex`] if the keyspace has no index with this name.
    pub async fn index(&self, name: &str) -> Result<Index, ClientError> {
        let text = || format!("there is no index '{}' in this keyspace", name.escape_debug());
        let found: Option<Index> =
            self.indexes().await?.into_iter().find(|it| it.definition.name == name);
        found.ok_or_else(|| ErrorKind::NoIndex.because(text()).into())
    }

    /// Returns one page of the keys that currently match `lookup`. For consistent pages, use [`Snapshot::find`].
    ///
    /// # Errors
    /// Fails if the index is not built, or if the lookup does not match its columns.
    pub async fn find(&self, index: &Index, lookup: &Lookup) -> Result<Hits, ClientError> {
        self.begin_read_only_at(self.timestamp().await?).find(index, lookup).await
    }
}

impl Snapshot {
    /// Returns one page of the keys that match `lookup` in this snapshot.
    ///
    /// # Errors
    /// Fails if the index was built after the snapshot, or if the lookup does not match its columns.
    pub async fn find(&self, index: &Index, lookup: &Lookup) -> Result<Hits, ClientError> {
        kv_index::find(&self.client, Reader::At(self.timestamp()), &index.shape, lookup).await
    }

    /// Counts all keys that match `lookup`, across all pages. This reads every matching index entry.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Snapshot::find`].
    pub async fn count_hits(&self, index: &Index, lookup: &Lookup) -> Result<u64, ClientError> {
        kv_index::count(&self.client, Reader::At(self.timestamp()), &index.shape, lookup).await
    }

    /// Verifies an index by comparing it with all the keys that it covers.
    ///
    /// # Errors
    /// Fails if the index was built after the snapshot. Mismatches are reported in the result, not as errors.
    pub async fn check_index(&self, index: &Index) -> Result<Comparison, ClientError> {
        kv_index::compare(&self.client, self.timestamp(), &index.shape).await
    }

    /// Counts, for each column of an index, the stored values that do and do not fit its type.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable or denies access.
    pub async fn survey_index(&self, index: &Index) -> Result<Survey, ClientError> {
        kv_index::survey(&self.client, self.timestamp(), &index.shape, u64::MAX).await
    }
}

impl Transaction {
    /// Returns one page of the keys that match `lookup`, including this transaction's own writes.
    ///
    /// This blocks other writers to the index's entire prefix until the transaction ends.
    ///
    /// # Errors
    /// If the lookup does not match the index's columns, the transaction stays open. Any other error ends it.
    pub async fn find(&mut self, index: &Index, lookup: &Lookup) -> Result<Hits, ClientError> {
        let hits =
            kv_index::find(&self.client, Reader::In(self.handle), &index.shape, lookup).await;
        self.is_aborted
            .fetch_or(hits.as_ref().is_err_and(ClientError::is_aborted), Ordering::Relaxed);
        hits
    }
}
