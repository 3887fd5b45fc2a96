//! The list of all indexes and feeds, and its changes.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::shape::{Shape, invalid};
use crate::codec;
use crate::feed::Feed;
use crate::id::KeyspaceId;
use crate::keyspace::is_plain_name;
use crate::op::Key;
use crate::values::{ErrorKind, ValueError};

/// The most indexes of a cluster. One that is being rebuilt counts once.
pub const INDEXES_MAX: usize = 64;
/// The most bytes of a schema: every flush stores it once for each shard.
const SCHEMA_BYTES_MAX: usize = 32 * 1024;
/// The highest id, so that the rows stay in their range of keyspaces.
const ID_MAX: u32 = (1 << 28) - 1;
/// A bit of a check mark that leaders of protocol 12 demand under a unique index with a boolean or lenient column.
const CHECKED_V2: u64 = 1 << 63;

/// An index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    /// The number of its rows' keyspace. No id is given twice.
    pub id: u32,
    /// The name within its keyspace. During a rebuild two indexes have it.
    pub name: String,
    /// The keys and columns.
    pub shape: Arc<Shape>,
    /// True if no two keys may have the same values.
    pub is_unique: bool,
    /// The version of the schema from which on writers must check that.
    pub enforced_at: Option<u64>,
    /// True once it was built on all shards, and searched for duplicates if it is unique.
    pub is_finished: bool,
}

impl Index {
    /// The refusal of a write that would give two keys the same values. It names no other key: the writer may have no
    /// business with that.
    pub fn duplicate(&self) -> ValueError {
        let name: &str = &self.name;
        ErrorKind::Duplicate
            .because(format!("another key has this value in the unique index '{name}'"))
    }
}

/// An item of the schema. They are a list of variants, so that further kinds change no format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Item {
    Index(Index),
    /// A feed with its id and its keyspace.
    Feed(u32, KeyspaceId, Feed),
    /// A [backup feed](crate::feed) with its id and its keyspace.
    BackupFeed(u32, KeyspaceId),
}

/// All that apply derives from keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schema {
    /// The number of changes so far.
    pub version: u64,
    last_id: u32,
    /// In the order of their ids.
    items: Vec<Item>,
}

/// A change of the schema.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SchemaChange {
    /// Begins an index.
    Create {
        /// Its name.
        name: String,
        /// Its keys and columns.
        shape: Arc<Shape>,
        /// True if it is to be unique.
        is_unique: bool,
    },
    /// Begins a second index like the one with this id, unless one is under way.
    Rebuild(u32),
    /// Makes writers check a unique index. All shards must have built it.
    Enforce(u32),
    /// Marks an index as finished, and drops the one that it replaces.
    Finish(u32),
    /// Drops one index, and leaves others of its name.
    Abandon(u32),
    /// Drops the indexes of a name in a keyspace.
    Drop(KeyspaceId, String),
    /// Turns the feed of a keyspace on, changes its settings, or turns it off.
    Feed(KeyspaceId, Option<Feed>),
    /// Turns on the [backup feed](crate::feed) of a keyspace, unless it has any feed.
    #[doc(hidden)]
    BackupFeed(KeyspaceId),
}

impl SchemaChange {
    /// Checks all that depends on no schema.
    ///
    /// # Errors
    /// If the name or the shape is not allowed.
    pub fn check(&self) -> Result<(), ValueError> {
        if let Self::Feed(keyspace, Some(feed)) = self {
            return feed.check(*keyspace);
        } else if let Self::BackupFeed(keyspace) = self {
            return Feed::OF_BACKUPS.check(*keyspace);
        }
        let (Self::Create { name, .. } | Self::Drop(_, name)) = self else { return Ok(()) };
        if !is_plain_name(name) || name.starts_with('.') {
            let text = "an index name must be 1 to 64 letters a to z, digits, '-', '_' or '.', and \
                        does not begin with '.'";
            return Err(invalid(text));
        }
        if let Self::Create { shape, .. } = self { shape.check() } else { Ok(()) }
    }
}

impl Schema {
    /// All indexes, the oldest first.
    pub fn indexes(&self) -> impl Iterator<Item = &Index> + Clone {
        self.items
            .iter()
            .filter_map(|item| if let Item::Index(index) = item { Some(index) } else { None })
    }

    /// All feeds that can be watched, each with its own keyspace id and that of its keys.
    pub fn feeds(&self) -> impl Iterator<Item = (KeyspaceId, KeyspaceId, Feed)> {
        self.items.iter().filter_map(|item| match item {
            Item::Feed(id, keyspace, feed) => Some((KeyspaceId::of_feed(*id), *keyspace, *feed)),
            Item::Index(_) | Item::BackupFeed(..) => None,
        })
    }

    /// All backup feeds, each with the keyspace of its rows and that of its keys.
    pub(crate) fn backup_feeds(&self) -> impl Iterator<Item = (KeyspaceId, KeyspaceId)> {
        self.items.iter().filter_map(|item| match item {
            Item::BackupFeed(id, keyspace) => Some((KeyspaceId::of_feed(*id), *keyspace)),
            Item::Index(_) | Item::Feed(..) => None,
        })
    }

    /// Returns whether a keyspace has a feed, or a backup feed.
    #[doc(hidden)]
    pub fn records_changes(&self, keyspace: KeyspaceId) -> bool {
        self.feed(keyspace).is_some() || self.backup_feeds().any(|(_, of)| of == keyspace)
    }

    /// The feed of a keyspace.
    pub fn feed(&self, keyspace: KeyspaceId) -> Option<Feed> {
        self.feeds().find(|(_, of, _)| *of == keyspace).map(|(.., feed)| feed)
    }

    /// The index of a name, and behind it the one that is being built to replace it.
    pub fn all_named<'a>(
        &'a self,
        keyspace: KeyspaceId,
        name: &str,
    ) -> impl Iterator<Item = &'a Index> {
        self.indexes().filter(move |it| it.shape.prefix.keyspace == keyspace && it.name == name)
    }

    /// The index of a name.
    ///
    /// # Errors
    /// If there is none.
    pub fn named(&self, keyspace: KeyspaceId, name: &str) -> Result<&Index, ValueError> {
        let text = || format!("there is no index '{}' in this keyspace", name.escape_debug());
        self.all_named(keyspace, name).next().ok_or_else(|| ErrorKind::NoIndex.because(text()))
    }

    /// The index with an id.
    ///
    /// # Errors
    /// If it was dropped.
    pub fn get(&self, id: u32) -> Result<&Index, ValueError> {
        let index: Option<&Index> = self.indexes().find(|index| index.id == id);
        index.ok_or_else(|| ErrorKind::NoIndex.because("the index was dropped meanwhile"))
    }

    /// The unique indexes that writers must check.
    pub fn enforced(&self) -> impl Iterator<Item = &Index> {
        self.indexes().filter(|index| index.enforced_at.is_some())
    }

    /// The value with which a commit states that it has checked the unique indexes of this schema.
    pub fn check_mark(&self) -> u64 {
        if self.enforced().next().is_some() { self.version | CHECKED_V2 } else { self.version }
    }

    /// A unique index over a key that is newer than the schema of a writer with this check mark.
    pub fn unchecked(&self, key: &Key, mark: u64) -> Option<&Index> {
        let version: u64 = mark & !CHECKED_V2;
        self.indexes().find(|index| index.enforced_at > Some(version) && index.shape.covers(key))
    }

    /// The next version, without the indexes and feeds of some keyspaces; none if they have none.
    #[doc(hidden)]
    pub fn without(&self, is_gone: impl Fn(KeyspaceId) -> bool) -> Option<Self> {
        let stays = |item: &&Item| match item {
            Item::Index(index) => !is_gone(index.shape.prefix.keyspace),
            Item::Feed(_, keyspace, _) | Item::BackupFeed(_, keyspace) => !is_gone(*keyspace),
        };
        let items = self.items.iter().filter(stays);
        (items.clone().count() < self.items.len()).then(|| Self {
            version: self.version + 1,
            last_id: self.last_id,
            items: items.cloned().collect(),
        })
    }

    fn remove(&mut self, is_it: impl Fn(&Index) -> bool) {
        self.items.retain(|item| !matches!(item, Item::Index(index) if is_it(index)));
    }

    /// A feed keeps its id, and so its rows, until it is turned off. The number of keyspaces bounds that of feeds.
    fn set_feed(&mut self, keyspace: KeyspaceId, feed: Option<Feed>) -> Result<(), ValueError> {
        let is_it = |item: &Item| matches!(item, Item::Feed(_, of, _) if *of == keyspace);
        planted!(
            BackupFeedStaysHidden,
            if feed.is_some() && self.records_changes(keyspace) {
                return Ok(());
            }
        );
        match (self.items.iter_mut().find(|item| is_it(item)), feed) {
            (Some(Item::Feed(.., old)), Some(feed)) => *old = feed,
            (_, Some(feed)) => {
                let id = self.next_feed_id()?;
                self.items.push(Item::Feed(id, keyspace, feed));
            }
            // The backup feed stays, or the next change file would have to copy the whole keyspace.
            (Some(_), None) => self.items.retain(|item| !is_it(item)),
            (None, None) => self
                .items
                .retain(|item| !matches!(item, Item::BackupFeed(_, of) if *of == keyspace)),
        }
        Ok(())
    }

    fn next_feed_id(&mut self) -> Result<u32, ValueError> {
        if self.last_id >= ID_MAX {
            return Err(
                ErrorKind::TooMany.because("the cluster has used up its ids for indexes and feeds")
            );
        }
        self.last_id += 1;
        Ok(self.last_id)
    }

    fn add(
        &mut self,
        name: String,
        shape: Arc<Shape>,
        is_unique: bool,
        count_max: usize,
    ) -> Result<(), ValueError> {
        let id: u32 = self.last_id + 1;
        let index = Index { id, name, shape, is_unique, enforced_at: None, is_finished: false };
        let bytes: usize = codec::encoded_bytes(self) + codec::encoded_bytes(&index);
        if self.indexes().count() >= count_max || bytes > SCHEMA_BYTES_MAX || id > ID_MAX {
            let text = format!(
                "a cluster has at most {INDEXES_MAX} indexes, whose definitions have 32 KiB; drop one"
            );
            return Err(ErrorKind::TooMany.because(text));
        }
        self.last_id = id;
        self.items.push(Item::Index(index));
        Ok(())
    }

    fn edit(&mut self, id: u32, edit: impl FnOnce(&mut Index)) {
        let is_it = |item: &&mut Item| matches!(item, Item::Index(index) if index.id == id);
        if let Some(Item::Index(index)) = self.items.iter_mut().find(is_it) {
            edit(index);
        }
    }

    /// Carries out a change, or changes nothing.
    pub(crate) fn change(&mut self, change: SchemaChange) -> Result<(), ValueError> {
        change.check()?;
        let version: u64 = self.version + 1;
        match change {
            SchemaChange::Create { name, shape, is_unique } => {
                if self.named(shape.prefix.keyspace, &name).is_ok() {
                    let text =
                        format!("index '{name}' exists already; drop it, or choose another name");
                    return Err(ErrorKind::IndexExists.because(text));
                }
                self.add(name, shape, is_unique, INDEXES_MAX)?;
            }
            SchemaChange::Rebuild(id) => {
                let Index { name, shape, is_unique, .. } = self.get(id)?.clone();
                if self.all_named(shape.prefix.keyspace, &name).all(|index| index.is_finished) {
                    self.add(name, shape, is_unique, 2 * INDEXES_MAX)?;
                }
            }
            SchemaChange::Enforce(id) => {
                let enforced_at = self.get(id)?.is_unique.then_some(version);
                self.edit(id, |index| index.enforced_at = index.enforced_at.or(enforced_at));
            }
            SchemaChange::Finish(id) => {
                let Index { name, shape, .. } = self.get(id)?.clone();
                self.remove(|index| index.id < id && index.name == name && index.shape == shape);
                self.edit(id, |index| index.is_finished = true);
            }
            SchemaChange::Abandon(id) => self.remove(|index| index.id == id),
            SchemaChange::Feed(keyspace, feed) => self.set_feed(keyspace, feed)?,
            SchemaChange::BackupFeed(keyspace) if self.records_changes(keyspace) => {}
            SchemaChange::BackupFeed(keyspace) => {
                let id = self.next_feed_id()?;
                self.items.push(Item::BackupFeed(id, keyspace));
            }
            SchemaChange::Drop(keyspace, name) => {
                self.named(keyspace, &name)?;
                self.remove(|index| index.shape.prefix.keyspace == keyspace && index.name == name);
            }
        }
        self.version = version;
        Ok(())
    }
}

/// The build progress and size of an index, on one shard or summed over all shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Build {
    /// The number of shards that have finished building the index.
    pub built_count: u32,
    /// The number of keys processed so far.
    pub keys_done: u64,
    /// The total number of keys to process. It grows at first, while the shards count their keys.
    pub key_count: u64,
    /// The estimated time remaining in milliseconds, or `None` if there is no estimate yet.
    pub left_ms: Option<u64>,
    /// The number of index entries, including those of expired keys that have not been garbage collected.
    pub row_count: u64,
    /// The size of the entries in bytes, excluding old versions and replicas.
    pub bytes: u64,
}

impl Build {
    /// Returns the number of keys still to process.
    pub fn keys_left(&self) -> u64 {
        self.key_count.saturating_sub(self.keys_done)
    }

    /// Adds the figures of another shard. Shards build in parallel, so the slowest determines the time remaining.
    #[doc(hidden)]
    pub fn add(&mut self, other: &Self) {
        self.built_count = self.built_count.saturating_add(other.built_count);
        self.keys_done = self.keys_done.saturating_add(other.keys_done);
        self.key_count = self.key_count.saturating_add(other.key_count);
        self.left_ms = self.left_ms.max(other.left_ms);
        self.row_count = self.row_count.saturating_add(other.row_count);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

/// The index definitions and their build progress, as reported by the meta leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaView {
    /// The definitions of all indexes.
    pub schema: Arc<Schema>,
    /// The latest version that all shards are known to have applied.
    pub followed: u64,
    /// The number of shards.
    pub shard_count: u32,
    /// The progress of each index by ID, about a second old at most.
    pub builds: BTreeMap<u32, Build>,
}

impl SchemaView {
    /// Returns the progress and size of an index, summed over all shards.
    pub fn build(&self, id: u32) -> Build {
        self.builds.get(&id).copied().unwrap_or_default()
    }

    /// Returns whether all shards are known to have built an index.
    pub fn is_built(&self, id: u32) -> bool {
        self.build(id).built_count >= self.shard_count
    }
}
