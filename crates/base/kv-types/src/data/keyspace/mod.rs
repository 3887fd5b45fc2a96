//! Named keyspaces, and the ranges of their ids.
//!
//! The meta group keeps the [`Catalog`]. Each shard has a copy in its own state, which gets there
//! through its log, because apply may read nothing else.
//!
//! A *retired* keyspace was dropped, and is kept so that it can be brought back. It stays in the catalog under a name
//! that no other can have: its own, a space, and the version of the catalog at the drop.
//!
//! | ids | use |
//! |---|---|
//! | 0 | the default keyspace; the catalog has a hidden entry for it once it has had a retention period |
//! | 1 to 2^30 - 1 | named keyspaces; no id is given twice, and eventual ones have 2^29 added |
//! | 2^30 + id | never stored as a row: marks the write of a transaction as a script |
//! | 2^31 + id | the nodes of that keyspace's collections |
//! | from 2^31 + 2^30 on | rows that the machine keeps for itself |
//! | 0xd000_0000 + id | among these, the rows of an [index](crate::index) |
//! | 0xe000_0000 + id | and those of a [feed](crate::feed) |

mod seal;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use serde::{Deserialize, Serialize};

use crate::access::AccessChange;
use crate::cluster::{ClusterMap, MEMBERS_MAX};
use crate::eventual::ring::Ring;
use crate::id::{KeyspaceId, NodeId, ShardId, Timestamp};
use crate::index::SchemaChange;
use crate::op::Key;
use crate::values::{ErrorKind, ValueError};

/// The most named keyspaces of a cluster.
pub const KEYSPACES_MAX: usize = 256;
/// The name of keyspace 0.
pub const DEFAULT_NAME: &str = "default";
/// The keyspace that exists while `default` is being restored. It holds the seal of `default`.
pub const RESTORE_NAME: &str = "kv.restore";
/// The keyspaces in which the store keeps things of its own. They cannot be dropped.
pub const SYSTEM_NAMES: [&str; 3] = [crate::lease::KEYSPACE, "redis.system", "http.system"];
/// The default TTL of `http.system`: the time for which a receipt is kept.
#[doc(hidden)]
pub const RECEIPT_MS: u64 = 24 * 60 * 60 * 1_000;
/// The time after its last renewal at which a hold ends.
pub const HOLD_MS: u64 = 120_000;
/// The most holds at a time.
const HOLDS_MAX: usize = 16;
/// The longest name.
const NAME_BYTES_MAX: usize = 64;
/// The shortest retention, which a read needs from its timestamp to the store.
const RETENTION_MS_MIN: u64 = 1_000;
/// The longest retention and lifetime: a hundred years.
const DURATION_MS_MAX: u64 = 36_525 * 86_400_000;

const EVENTUAL: u32 = 1 << 29;
const SCRIPTS: u32 = 1 << 30;
const NODES: u32 = 1 << 31;
const INDEXES: u32 = 0xd000_0000;
const FEEDS: u32 = 0xe000_0000;

impl KeyspaceId {
    /// The default keyspace.
    pub const DEFAULT: Self = Self(0);
    /// Internal: one row for each key that has a TTL or an expiring field, ordered by expiry time.
    pub const DUE: Self = Self(NODES | SCRIPTS);
    /// Internal: the queue of subtrees awaiting garbage collection.
    pub const GARBAGE: Self = Self(Self::DUE.0 + 1);
    /// Internal: results that are too large for the session table.
    pub const RESULTS: Self = Self(Self::DUE.0 + 2);
    /// Internal: the history and leases of the etcd API.
    pub const ETCD_HISTORY: Self = Self(Self::DUE.0 + 3);
    /// Internal: one row for each etcd key that has a lease.
    pub const ETCD_ATTACHED: Self = Self(Self::DUE.0 + 4);

    /// Returns whether clients may store keys in this keyspace.
    pub const fn is_of_clients(self) -> bool {
        self.0 < SCRIPTS
    }

    /// The first id that is not [of clients](Self::is_of_clients).
    pub(crate) const CLIENTS_END: u32 = SCRIPTS;

    /// Returns whether this is an [eventual](crate::eventual) keyspace.
    pub const fn is_eventual(self) -> bool {
        self.0 >= EVENTUAL && self.is_of_clients()
    }

    /// Returns the internal keyspace that stores the tree nodes of this keyspace's collections.
    #[must_use]
    pub const fn of_nodes(self) -> Self {
        Self(self.0 | NODES)
    }

    /// Undoes [`Self::of_nodes`].
    pub(crate) const fn owner(self) -> Self {
        if self.0 < Self::DUE.0 { Self(self.0 & !NODES) } else { self }
    }

    /// Returns the internal keyspace that stores the entries of an index.
    pub const fn of_index(id: u32) -> Self {
        Self(INDEXES + id)
    }

    /// Returns whether this is the keyspace of an index's rows.
    pub(crate) const fn is_of_index(self) -> bool {
        self.0 >> 28 == INDEXES >> 28
    }

    /// The keyspace with the rows of a feed.
    pub(crate) const fn of_feed(id: u32) -> Self {
        Self(FEEDS + id)
    }

    /// Returns whether this keyspace stores the rows of a change feed.
    pub const fn is_of_feed(self) -> bool {
        self.0 >> 28 == FEEDS >> 28
    }

    /// The mark of a script for a key of this keyspace.
    pub(crate) const fn of_scripts(self) -> Self {
        Self(self.0 | SCRIPTS)
    }

    /// The keyspace whose scripts have this mark, if it is one.
    #[doc(hidden)]
    pub fn scripted(self) -> Option<Self> {
        (SCRIPTS..NODES).contains(&self.0).then_some(Self(self.0 & !SCRIPTS))
    }
}

/// A keyspace setting. Pass `Some` to set a value, or `None` to restore the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Setting {
    /// How long old versions stay readable, in milliseconds. Defaults to the retention period of the nodes.
    RetentionMs(Option<u64>),
    /// The TTL of values written without one, in milliseconds. By default, values do not expire.
    DefaultTtlMs(Option<u64>),
    /// The quota on keys and values, in bytes. A full keyspace rejects writes that add data. Unlimited by default.
    BytesMax(Option<u64>),
    /// The replication factor (N). A keyspace created with this setting is permanently eventually consistent.
    Replicas(Option<u64>),
    /// The write quorum (W) of an eventual keyspace: how many nodes must store a write. Defaults to 1.
    Write(Option<u64>),
    /// The read quorum (R) of an eventual keyspace: how many nodes a read consults. Defaults to 1.
    Read(Option<u64>),
    /// Keeps concurrent writes to an eventual keyspace as siblings. This can be chosen only at creation.
    Siblings,
    /// Only the client with this ID may write, while it restores the keyspace; see [`seal`].
    #[doc(hidden)]
    Sealed(Option<u64>),
}

impl Setting {
    fn number(self) -> Option<u64> {
        match self {
            Self::RetentionMs(number) | Self::DefaultTtlMs(number) | Self::BytesMax(number) => {
                number
            }
            Self::Replicas(number)
            | Self::Write(number)
            | Self::Read(number)
            | Self::Sealed(number) => number,
            Self::Siblings => Some(1),
        }
    }

    fn is_seal(self) -> bool {
        matches!(self, Self::Sealed(_))
    }

    fn is_like(self, other: Self) -> bool {
        mem::discriminant(&self) == mem::discriminant(&other)
    }

    fn check(self) -> Result<(), ValueError> {
        let (allowed, text) = match self {
            Self::RetentionMs(_) => {
                (RETENTION_MS_MIN..=DURATION_MS_MAX, "the retention must be from 1 s to 100 years")
            }
            Self::DefaultTtlMs(_) => {
                (1..=DURATION_MS_MAX, "the default TTL must be from 1 ms to 100 years")
            }
            Self::Sealed(_) => return Ok(()),
            Self::BytesMax(_) => (1..=u64::MAX, "the size limit must be at least 1 byte"),
            Self::Replicas(_) | Self::Write(_) | Self::Read(_) | Self::Siblings => {
                (1..=MEMBERS_MAX as u64, "the number of nodes must be from 1 to 256")
            }
        };
        let is_allowed = self.number().is_none_or(|number| allowed.contains(&number));
        if is_allowed { Ok(()) } else { Err(ErrorKind::OutOfRange.because(text)) }
    }
}

/// A named keyspace: a namespace for keys, with its own settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keyspace {
    /// The ID that its keys carry.
    pub id: KeyspaceId,
    /// The name of the keyspace.
    pub name: String,
    /// Whether the keyspace has reached its size limit, summed over all shards.
    pub is_full: bool,
    /// At most one of each kind. They are a list, so that further kinds change no format.
    settings: Vec<Setting>,
}

impl Keyspace {
    /// For a dropped keyspace, returns its former name and the catalog version at which it was dropped.
    pub fn retired(&self) -> Option<(&str, u64)> {
        let (name, version) = self.name.split_once(' ')?;
        Some((name, version.parse().ok()?))
    }

    /// Returns whether this is a system keyspace, which holds the store's own data.
    #[doc(hidden)]
    pub fn is_system(&self) -> bool {
        SYSTEM_NAMES.contains(&self.name.as_str())
    }

    /// Returns the value of a setting, as in `setting(Setting::BytesMax)`, or `None` if it is not set.
    pub fn setting(&self, kind: fn(Option<u64>) -> Setting) -> Option<u64> {
        self.settings.iter().find(|setting| setting.is_like(kind(None)))?.number()
    }

    /// Returns the settings that have a value.
    pub fn settings(&self) -> Vec<Setting> {
        let is_set = |setting: &Setting| setting.number().is_some() && !setting.is_seal();
        self.settings.iter().copied().filter(is_set).collect()
    }

    /// Returns whether a restore has closed it to all other writers.
    pub fn is_sealed(&self) -> bool {
        self.setting(Setting::Sealed).is_some()
    }

    /// Returns N, W or R of an eventual keyspace, as in `count(Setting::Write)`.
    pub fn count(&self, kind: fn(Option<u64>) -> Setting) -> u32 {
        self.setting(kind).map_or(1, |count| count as u32)
    }

    /// Returns whether the keyspace keeps siblings.
    pub fn has_siblings(&self) -> bool {
        self.settings.contains(&Setting::Siblings)
    }

    /// Refuses settings that do not fit the kind of the keyspace, or each other.
    fn check(&self) -> Result<(), ValueError> {
        let has = |kind: fn(Option<u64>) -> Setting| self.setting(kind).is_some();
        let text = match self.id.is_eventual() {
            kind if kind != has(Setting::Replicas) => {
                "a keyspace cannot change between strict and eventual consistency"
            }
            false if has(Setting::Write) || has(Setting::Read) || self.has_siblings() => {
                "W, R and siblings are for eventual keyspaces"
            }
            true if has(Setting::RetentionMs) || has(Setting::BytesMax) => {
                "an eventual keyspace has no retention and no size limit"
            }
            true if self.count(Setting::Write).max(self.count(Setting::Read))
                > self.count(Setting::Replicas) =>
            {
                "W and R must be at most the number of replicas"
            }
            true | false => return Ok(()),
        };
        Err(ErrorKind::Invalid.because(text))
    }

    fn set(&mut self, settings: Vec<Setting>) {
        for setting in settings {
            self.settings.retain(|old| !old.is_like(setting));
            // A lifted seal leaves no trace, so that the keyspace equals one that never had it.
            self.settings.extend((setting != Setting::Sealed(None)).then_some(setting));
            self.is_full &= !matches!(setting, Setting::BytesMax(_));
        }
    }

    /// Checks whether the keyspace may grow to `bytes` on one shard.
    #[doc(hidden)]
    pub fn check_room(&self, bytes: u64) -> Result<(), ValueError> {
        let Some(max) = self.setting(Setting::BytesMax).filter(|max| self.is_full || bytes > *max)
        else {
            return Ok(());
        };
        Err(ErrorKind::KeyspaceFull.because(format!(
            "keyspace '{}' has no room within its limit of {max} bytes; remove something, or raise \
             the limit with 'kv keyspace alter'",
            self.name
        )))
    }
}

/// A reader's claim to old versions of all keyspaces, beyond their retentions. It brings back nothing
/// that was given up before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// A number that the reader has drawn.
    pub id: u64,
    /// The oldest timestamp that stays readable.
    pub from: Timestamp,
    /// A timestamp of the last renewal.
    pub renewed: Timestamp,
}

impl Hold {
    /// Returns whether it has not run out by that time.
    pub fn lasts_at(&self, now: Timestamp) -> bool {
        now.millis() < self.renewed.millis() + HOLD_MS
    }
}

/// A change of the catalog, mostly of the keyspace with a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyspaceChange {
    /// Makes it.
    Create(String, Vec<Setting>),
    /// Replaces some settings.
    Alter(String, Vec<Setting>),
    /// Removes it with all its keys. The leader makes [`Self::Retire`] of it.
    Drop(String),
    /// Begins or renews a hold.
    Hold(Hold),
    /// Ends the hold with this id, if there is one.
    Release(u64),
    /// Takes its name away and refuses all work in it, but keeps its keys.
    Retire(String),
    /// Brings back the last one that was retired.
    Undrop {
        /// The name that it had.
        name: String,
        /// Its name from now on.
        new_name: String,
    },
    /// Removes it at once; without one, all that were retired under the name.
    Purge(String),
    /// Changes the indexes or feeds. Its result is the version of the schema, and the catalog stays as it is.
    Schema(SchemaChange),
    /// Changes users or roles. Its result is their version.
    Access {
        /// The change.
        change: Box<AccessChange>,
        /// For the first change: true if the cluster was formed open. The leader sets it.
        was_open: bool,
    },
    /// Purges it and creates it again in one step. Only its grants carry over.
    #[doc(hidden)]
    Replace(String, Vec<Setting>),
}

/// Returns whether a name needs no escapes in commands and URLs.
pub(crate) fn is_plain_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    name.bytes().all(is_plain) && (1..=NAME_BYTES_MAX).contains(&name.len())
}

/// Refuses a name that is allowed, but that no new keyspace should get.
///
/// # Errors
/// If clients of HTTP would take it for a step in a path.
pub fn check_new_name(name: &str) -> Result<(), ValueError> {
    let text = "'.' and '..' are not valid keyspace names, because a URL cannot contain them";
    if matches!(name, "." | "..") { Err(ErrorKind::Invalid.because(text)) } else { Ok(()) }
}

impl KeyspaceChange {
    /// Refuses to remove a keyspace of the system, or to let its keys expire. This is no rule of apply: old logs may
    /// hold such a change.
    #[doc(hidden)]
    pub fn check_allowed(&self) -> Result<(), ValueError> {
        if let Self::Create(name, settings) | Self::Alter(name, settings) = self {
            // The receipts in `http.system` are meant to expire.
            let is_permanent = SYSTEM_NAMES.contains(&name.as_str()) && name != "http.system";
            let has_ttl = settings.iter().any(|it| matches!(it, Setting::DefaultTtlMs(Some(_))));
            if is_permanent && has_ttl {
                return Err(ErrorKind::Invalid.because(format!(
                    "keyspace '{name}' is a system keyspace and cannot have a default TTL: tables, leases and other \
                     state of the store would expire"
                )));
            }
        }
        let (Self::Drop(name) | Self::Retire(name) | Self::Purge(name) | Self::Replace(name, _)) =
            self
        else {
            return Ok(());
        };
        if !SYSTEM_NAMES.contains(&name.as_str()) {
            return Ok(());
        }
        Err(ErrorKind::Invalid
            .because(format!("keyspace '{name}' is a system keyspace and cannot be changed")))
    }

    /// Checks all that depends on no catalog.
    ///
    /// # Errors
    /// If the name or a setting is not allowed.
    pub fn check(&self) -> Result<(), ValueError> {
        let (name, settings): (&str, &[Setting]) = match self {
            Self::Create(name, settings)
            | Self::Alter(name, settings)
            | Self::Replace(name, settings) => (name, settings),
            Self::Drop(name)
            | Self::Retire(name)
            | Self::Purge(name)
            | Self::Undrop { new_name: name, .. } => (name, &[]),
            Self::Hold(_) | Self::Release(_) | Self::Access { .. } => return Ok(()),
            Self::Schema(change) => return change.check(),
        };
        if !is_plain_name(name) {
            let text = "a keyspace name must be 1 to 64 letters a to z, digits, '-', '_' or '.'";
            return Err(ErrorKind::Invalid.because(text));
        }
        let sets_retention: bool = matches!(self, Self::Alter(..))
            && settings.iter().all(|it| matches!(it, Setting::RetentionMs(_)));
        if name == DEFAULT_NAME && !sets_retention {
            let text =
                "the default keyspace always exists, and its only setting is the retention period";
            return Err(ErrorKind::Invalid.because(text));
        }
        settings.iter().try_for_each(|setting| setting.check())
    }
}

/// All named keyspaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// The number of changes so far.
    pub version: u64,
    /// The highest id so far. A lower one that is missing was dropped.
    last_id: u32,
    /// The keyspaces, in the order of their ids.
    pub keyspaces: Vec<Keyspace>,
    /// The holds, some of which may have run out.
    pub holds: Vec<Hold>,
    /// The hosts of the eventual keyspaces.
    pub ring: Ring,
}

impl Catalog {
    /// The named keyspace with an id.
    pub fn get(&self, id: KeyspaceId) -> Option<&Keyspace> {
        if id == KeyspaceId::DEFAULT { None } else { self.entry(id) }
    }

    /// The retention period of any keyspace in milliseconds, if it has one of its own.
    pub(crate) fn retention_ms(&self, id: KeyspaceId) -> Option<u64> {
        self.entry(id)?.setting(Setting::RetentionMs)
    }

    fn entry(&self, id: KeyspaceId) -> Option<&Keyspace> {
        let at = self.keyspaces.binary_search_by_key(&id, |keyspace| keyspace.id).ok()?;
        self.keyspaces.get(at)
    }

    /// The keyspace with a name.
    ///
    /// # Errors
    /// If there is none.
    pub fn named(&self, name: &str) -> Result<&Keyspace, ValueError> {
        self.keyspaces.iter().find(|keyspace| keyspace.name == name).ok_or_else(|| {
            let name = name.escape_debug();
            ErrorKind::NoKeyspace.because(format!("there is no keyspace '{name}'"))
        })
    }

    /// Returns whether a keyspace exists or has existed.
    #[doc(hidden)]
    pub fn knows(&self, id: KeyspaceId) -> bool {
        id.0 & !EVENTUAL <= self.last_id
    }

    /// The catalog as clients know it.
    #[must_use]
    pub fn without_retired(mut self) -> Self {
        self.keyspaces.retain(|it| it.retired().is_none() && it.id != KeyspaceId::DEFAULT);
        self
    }

    /// Removes keyspaces for good. Returns whether there was any.
    #[doc(hidden)]
    pub fn purge(&mut self, is_it: impl Fn(&Keyspace) -> bool) -> bool {
        let gone: Vec<Keyspace> = self.keyspaces.extract_if(.., |it| is_it(it)).collect();
        self.ring.epoch += u64::from(gone.iter().any(|it| it.id.is_eventual()));
        !gone.is_empty()
    }

    /// The retired keyspaces, each with its former name and the version at its drop.
    fn retired(&self) -> impl Iterator<Item = (&Keyspace, (&str, u64))> {
        self.keyspaces.iter().filter_map(|it| Some((it, it.retired()?)))
    }

    fn check_free(&self, name: &str) -> Result<(), ValueError> {
        let taken =
            |_| Err(ErrorKind::KeyspaceExists.because(format!("keyspace '{name}' exists already")));
        self.named(name).map_or(Ok(()), taken)
    }

    /// Refuses a keyspace that was dropped.
    #[doc(hidden)]
    pub fn check_kept(&self, id: KeyspaceId) -> Result<(), ValueError> {
        let is_open = |keyspace: &Keyspace| !keyspace.name.contains(' ');
        let is_kept =
            id == KeyspaceId::DEFAULT || !self.knows(id) || self.get(id).is_some_and(is_open);
        if is_kept {
            Ok(())
        } else {
            Err(ErrorKind::NoKeyspace.because("the keyspace was dropped"))
        }
    }

    /// The eventual keyspaces.
    pub fn eventual(&self) -> impl Iterator<Item = &Keyspace> {
        self.keyspaces.iter().filter(|keyspace| keyspace.id.is_eventual())
    }

    /// The homes of a shard of an eventual keyspace; none if that was dropped.
    pub fn homes(&self, id: KeyspaceId, shard: ShardId) -> Vec<NodeId> {
        let mut nodes = self.ring.preference(shard);
        nodes.truncate(
            self.get(id).map_or(0, |keyspace| keyspace.count(Setting::Replicas) as usize),
        );
        nodes
    }

    /// The homes of a key.
    pub fn homes_of(&self, key: &Key) -> Vec<NodeId> {
        self.homes(key.keyspace, crate::ring::shard_of(key, self.ring.shard_count))
    }

    /// The data that may be lost if a member is removed while it is away, in words; none if there are none.
    pub fn loss_without(&self, node: NodeId) -> Option<String> {
        let loss = |it: &Keyspace| match it.count(Setting::Replicas) {
            1 => format!("all its keys of {}", it.name),
            _ => format!("its last writes to {}", it.name),
        };
        let losses: Vec<String> = self.eventual().map(loss).collect();
        let is_host = self.ring.hosts().any(|host| host == node);
        (is_host && !losses.is_empty())
            .then(|| format!("may have the only copy of {}", losses.join(", ")))
    }

    /// Lets the ring follow the members, once there has been an eventual keyspace.
    pub(crate) fn follow_members(this: &mut Arc<Self>, map: &ClusterMap) {
        if this.ring.epoch == 0 || map.active().eq(this.ring.active.iter().copied()) {
            return;
        }
        let Self { ring, version, .. } = Arc::make_mut(this);
        if ring.active.is_empty() {
            (ring.shard_count, ring.first_newcomer) = (map.shard_count(), map.next_node);
        }
        ring.leaving = ring.hosts().filter(|node| !map.is_active(*node)).collect();
        ring.active = map.active().collect();
        (ring.epoch, *version) = (ring.epoch + 1, *version + 1);
    }

    /// Takes a leaving member out of the ring.
    pub(crate) fn let_go(this: &mut Arc<Self>, node: NodeId) {
        if this.ring.leaving.contains(&node) {
            let Self { ring, version, .. } = Arc::make_mut(this);
            ring.leaving.retain(|other| *other != node);
            (ring.epoch, *version) = (ring.epoch + 1, *version + 1);
        }
    }

    /// Adds or replaces a keyspace, if its settings fit.
    fn put(&mut self, keyspace: Keyspace) -> Result<(), ValueError> {
        keyspace.check()?;
        self.ring.epoch += u64::from(keyspace.id.is_eventual());
        match self.keyspaces.binary_search_by_key(&keyspace.id, |other| other.id) {
            Ok(at) => self.keyspaces[at] = keyspace,
            Err(at) => self.keyspaces.insert(at, keyspace),
        }
        Ok(())
    }

    /// The ids of the keyspaces of the system, which are made if they are missing.
    pub(crate) fn make_system(&mut self) -> Result<Vec<KeyspaceId>, ValueError> {
        let mut id = |name: &str| {
            if self.named(name).is_err() {
                let ttl =
                    (name == "http.system").then_some(Setting::DefaultTtlMs(Some(RECEIPT_MS)));
                self.change(KeyspaceChange::Create(name.into(), Vec::from_iter(ttl)))?;
            }
            Ok(self.named(name)?.id)
        };
        SYSTEM_NAMES.into_iter().map(&mut id).collect()
    }

    /// Carries out a change, or changes nothing.
    pub(crate) fn change(&mut self, change: KeyspaceChange) -> Result<(), ValueError> {
        change.check()?;
        match change {
            KeyspaceChange::Create(name, settings) => {
                self.check_free(&name)?;
                let is_eventual =
                    settings.iter().any(|it| matches!(it, Setting::Replicas(Some(_))));
                let id = KeyspaceId(self.last_id + 1 + if is_eventual { EVENTUAL } else { 0 });
                let is_crowded: bool =
                    self.keyspaces.iter().filter(|it| it.id != KeyspaceId::DEFAULT).count()
                        >= KEYSPACES_MAX;
                let oldest =
                    self.retired().min_by_key(|it| it.1.1).map(|it| it.0.id).filter(|_| is_crowded);
                if (is_crowded && oldest.is_none()) || self.last_id + 1 >= EVENTUAL {
                    let text = format!("a cluster has at most {KEYSPACES_MAX} keyspaces; drop one");
                    return Err(ErrorKind::TooMany.because(text));
                }
                let mut keyspace = Keyspace { id, name, is_full: false, settings: Vec::new() };
                keyspace.set(settings);
                self.put(keyspace)?;
                self.last_id += 1;
                self.purge(|it| Some(it.id) == oldest);
            }
            KeyspaceChange::Alter(name, settings) if name == DEFAULT_NAME => {
                let id = KeyspaceId::DEFAULT;
                let mut keyspace = Keyspace { id, name, is_full: false, settings: Vec::new() };
                keyspace.settings.extend(self.entry(id).into_iter().flat_map(Keyspace::settings));
                keyspace.set(settings);
                self.put(keyspace)?;
            }
            KeyspaceChange::Alter(name, settings) => {
                let mut keyspace = self.named(&name)?.clone();
                if settings.contains(&Setting::Siblings) && !keyspace.has_siblings() {
                    return Err(ErrorKind::Invalid.because("only a new keyspace can get siblings"));
                }
                keyspace.set(settings);
                self.put(keyspace)?;
            }
            KeyspaceChange::Drop(name) => {
                let id = self.named(&name)?.id;
                self.purge(|it| it.id == id);
            }
            KeyspaceChange::Retire(name) => {
                let keyspace: Keyspace = self.named(&name)?.clone();
                self.put(Keyspace { name: format!("{name} {}", self.version), ..keyspace })?;
            }
            KeyspaceChange::Undrop { name, new_name } => {
                let mut last = self.retired().filter(|it| it.1.0 == name).max_by_key(|it| it.1.1);
                planted!(UndropTakesOldest, last = self.retired().find(|it| it.1.0 == name));
                let gone = format!(
                    "no keyspace '{}' was dropped within its retention",
                    name.escape_debug()
                );
                let keyspace: Keyspace =
                    last.ok_or_else(|| ErrorKind::NoKeyspace.because(gone))?.0.clone();
                self.check_free(&new_name)?;
                self.put(Keyspace { name: new_name, ..keyspace })?;
            }
            KeyspaceChange::Purge(name) => {
                if !self.purge(|it| it.name == name)
                    && !self.purge(|it| it.retired().is_some_and(|it| it.0 == name))
                {
                    self.named(&name)?;
                }
            }
            KeyspaceChange::Replace(name, settings) => {
                // On a copy, because the settings may still be rejected.
                let mut next: Self = self.clone();
                next.change(KeyspaceChange::Drop(name.clone()))?;
                next.change(KeyspaceChange::Create(name, settings))?;
                *self = next;
            }
            KeyspaceChange::Hold(hold) => {
                self.holds.retain(|old| old.id != hold.id && old.lasts_at(hold.renewed));
                if self.holds.len() >= HOLDS_MAX {
                    let text =
                        format!("at most {HOLDS_MAX} readers can hold old versions at a time");
                    return Err(ErrorKind::TooMany.because(text));
                }
                self.holds.push(hold);
            }
            KeyspaceChange::Release(id) => self.holds.retain(|hold| hold.id != id),
            KeyspaceChange::Schema(_) | KeyspaceChange::Access { .. } => return Ok(()),
        }
        self.version += 1;
        Ok(())
    }
}

/// Bytes of the keys and values in named keyspaces, without old versions and copies.
pub type Usage = alloc::collections::BTreeMap<KeyspaceId, u64>;

/// All named keyspaces and their sizes, as reported by the meta leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keyspaces {
    /// The keyspaces and their settings.
    pub catalog: Catalog,
    /// The latest version that all shards are known to have applied.
    pub followed: u64,
    /// The sizes of the keyspaces, about a second old at most.
    pub usage: Usage,
}
