//! The cluster as the databases of a Redis.

use std::collections::BTreeMap;
use std::mem;
use std::sync::LazyLock;
use std::time::Instant;

use kv_client::{Bytes, ClientError, Key};
use kv_gate::{DATABASE_COUNT, Library, SYSTEM};
use kv_task::{catalog, join_all};
use kv_transfer::rdb::Event;
use kv_transfer::record::{Item, check_sizes, quoted};
use kv_transfer::{Fence, Load, Value, moment, patiently};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::keyspace::{Catalog, KeyspaceChange, Setting};
use kv_types::op::{KeyRange, Row};
use kv_types::values::{EXPIRY_MAX, ErrorKind, HashOp, Head, KeyOp, Op, Output};

use super::compare::Digest;
use super::journal::{Entry, Journal};
use crate::failure::Failure;
use crate::output::warn;
use crate::session::Session;

/// The keys that are listed at a time, and the most of them, and their bytes, that are read at a time.
const PAGE_KEYS: u32 = 4_096;
const READ_KEYS: usize = 256;
const READ_BYTES: u64 = 8 * 1024 * 1024;

/// A key of a database.
pub(super) type Name = (u64, Bytes);

pub(super) fn shown((database, key): &Name) -> String {
    format!("key {} of database {database}", quoted(key))
}

/// The reason for which the store can hold no key of this name.
pub(super) fn unfit_name(database: u64, key: &[u8]) -> Option<String> {
    let place = (database >= DATABASE_COUNT.cast_unsigned())
        .then(|| format!("there are only {DATABASE_COUNT} databases"));
    place.or_else(|| check_sizes(key.len(), 0).err())
}

pub(super) fn library(source: Bytes) -> Result<Library, String> {
    static BEGINNING: LazyLock<Instant> = LazyLock::new(Instant::now);
    Library::of(source, || BEGINNING.elapsed())
}

/// The cluster, with the values that are on their way there.
pub(super) struct Target<'a> {
    pub(super) session: &'a Session,
    catalog: Catalog,
    pub(super) load: Load,
    pub(super) fence: Option<Fence>,
    pub(super) journal: Option<Journal<'a>>,
    /// Hides the other databases from a migration of one.
    pub(super) only_database: Option<u64>,
    /// True while the items of a key are left out.
    skips: bool,
    /// True if a key without a TTL gets the default of its keyspace. A migration must leave it as it is on the source.
    pub(super) applies_default_ttl: bool,
    /// The database and key whose items are arriving. Only a migration's hash fields are digested.
    current: (u64, Read<Digest>),
    /// The fingerprints that the journal does not have yet.
    fingerprints: Vec<u64>,
    has_warned_of_expiry: bool,
}

impl<'a> Target<'a> {
    pub(super) fn open(session: &'a Session) -> Result<Self, Failure> {
        if session.client.is_eventual() {
            let what = "Redis data requires a strict keyspace".into();
            return Err(Failure::Mistyped {
                what,
                next: Some("Choose one with --keyspace.".into()),
            });
        }
        let catalog: Catalog = session.client.keyspaces()?.catalog;
        Ok(Self {
            session,
            catalog,
            load: Load::default(),
            fence: None,
            journal: None,
            only_database: None,
            skips: false,
            applies_default_ttl: false,
            current: (0, Read::default()),
            fingerprints: Vec::new(),
            has_warned_of_expiry: false,
        })
    }

    /// The keyspace with a name, which is made if it is missing.
    fn made(&mut self, name: &str) -> Result<KeyspaceId, Failure> {
        let client = &self.session.client;
        if self.catalog.named(name).is_err() {
            let create = || {
                kv_client::sql::keyspaces::change(
                    client.store(),
                    KeyspaceChange::Create(name.into(), Vec::new()),
                )
            };
            match client.wait(patiently(client.store(), create)) {
                Err(error) if error.kind() != Some(ErrorKind::KeyspaceExists) => {
                    return Err(error.into());
                }
                _ => self.catalog = client.keyspaces()?.catalog,
            }
        }
        Ok(self.catalog.named(name).map_err(ClientError::from)?.id)
    }

    /// The databases that have a keyspace. The session's own one is the first.
    pub(super) fn databases(&self) -> BTreeMap<u64, KeyspaceId> {
        let named =
            |number: u64| Some((number, self.catalog.named(&format!("db{number}")).ok()?.id));
        let others = (1..DATABASE_COUNT.cast_unsigned()).filter_map(named);
        others
            .chain([(0, self.session.client.keyspace_id())])
            .filter(|(number, _)| self.only_database.is_none_or(|only| only == *number))
            .collect()
    }

    pub(super) fn journal(&self) -> &Journal<'a> {
        self.journal.as_ref().expect("a migration opens its journal before it writes")
    }

    /// Returns those of the keys that exist, each with the timestamp of its last change.
    pub(super) fn versions(&self, names: &[Name]) -> Result<Vec<(Name, Timestamp)>, Failure> {
        let (cluster, databases) = (&self.session.cluster(), &self.databases());
        let describe = |(database, bytes): Name| async move {
            let keyspace =
                databases.get(&database).filter(|_| unfit_name(database, &bytes).is_none());
            let Some(&keyspace) = keyspace else { return Ok(Output::None) };
            let key = Key { keyspace, bytes };
            patiently(&cluster.store, || cluster.run(&key, Op::Key(KeyOp::Describe), None)).await
        };
        let mut versions: Vec<(Name, Timestamp)> = Vec::new();
        for batch in names.chunks(READ_KEYS) {
            let outputs =
                self.session.client.wait(join_all(batch.iter().cloned().map(describe).collect()));
            for (name, output) in batch.iter().zip(outputs) {
                if let Output::Ints(numbers) = output?
                    && let [1, version, ..] = numbers[..]
                {
                    versions.push((name.clone(), Timestamp(version.cast_unsigned())));
                }
            }
        }
        Ok(versions)
    }

    pub(super) fn key(&mut self, (database, bytes): Name) -> Result<Key, Failure> {
        let keyspace = if database == 0 {
            self.session.client.keyspace_id()
        } else {
            self.made(&format!("db{database}"))?
        };
        Ok(Key { keyspace, bytes })
    }

    /// A key of the system keyspace, without creating that keyspace.
    pub(super) fn existing_system_key(&self, name: &str) -> Option<Key> {
        Some(Key { keyspace: self.catalog.named(SYSTEM).ok()?.id, bytes: name.to_owned().into() })
    }

    pub(super) fn system_key(&mut self, name: &str) -> Result<Key, Failure> {
        Ok(Key { keyspace: self.made(SYSTEM)?, bytes: name.to_owned().into() })
    }

    /// The readers have already shortened such an expiry, so no comparison would show it.
    fn warn_if_shortened(&mut self, expires: Option<u64>) {
        if expires == Some(EXPIRY_MAX) && !mem::replace(&mut self.has_warned_of_expiry, true) {
            let key: String = shown(&(self.current.0, self.current.1.key.clone()));
            let what = "expiries beyond the year 3084 are shortened to that limit";
            warn(self.session, &format!("{what}; the first is in {key}"));
        }
    }

    fn collect_fingerprints(&mut self) {
        let (database, read) = &self.current;
        if read.value.has_expiring_fields() {
            self.fingerprints.extend(read.fingerprints(*database));
        }
    }

    /// Takes the next event of a file or a payload.
    pub(super) fn take(&mut self, event: Event) -> Result<(), Failure> {
        match event {
            Event::Key { database, name, expires } => {
                self.collect_fingerprints();
                self.current =
                    (database, Read { key: name.clone(), expires, value: Digest::default() });
                self.warn_if_shortened(expires);
                self.skips = unfit_name(database, &name).is_some();
                if self.load.is_full() {
                    self.store()?;
                }
                if !self.skips {
                    let key: Key = self.key((database, name))?;
                    let keyspace = self.catalog.get(key.keyspace);
                    let has_default =
                        keyspace.is_some_and(|it| it.setting(Setting::DefaultTtlMs).is_some());
                    self.load.begin(key, expires);
                    if has_default && !self.applies_default_ttl {
                        self.load.skip_default_ttl();
                    }
                }
            }
            Event::Item(item) if !self.skips => {
                if let Item::Field { expires, .. } = &item {
                    self.warn_if_shortened(expires.map(moment::millis));
                    if self.journal.is_some() {
                        self.current.1.value.add(item.clone());
                    }
                }
                return if self.load.push(item) { self.store() } else { Ok(()) };
            }
            Event::Unfit(_) if !self.skips => self.load.discard(),
            Event::Item(_) | Event::Unfit(_) | Event::Library(_) | Event::Selected(_) => {}
        }
        Ok(())
    }

    pub(super) fn store(&mut self) -> Result<(), Failure> {
        self.collect_fingerprints();
        if let Some(journal) = &self.journal {
            journal.add(self.fingerprints.drain(..).map(Entry::Fingerprint))?;
        }
        let client = &self.session.client;
        let markers: Option<&Key> = self.journal.as_ref().map(|journal| &journal.markers);
        let commit_count: usize =
            client.wait(self.load.store_marked(client.store(), self.fence.as_ref(), markers))?;
        if commit_count > 0
            && let Some(journal) = &self.journal
        {
            journal.record_commits()?;
        }
        Ok(())
    }

    /// The fields of one of the hashes of functions.
    pub(super) fn system_hash(
        &self,
        name: &'static str,
    ) -> Result<BTreeMap<Bytes, Bytes>, Failure> {
        let Ok(system) = self.catalog.named(SYSTEM) else { return Ok(BTreeMap::new()) };
        let (key, cluster) =
            (Key { keyspace: system.id, bytes: name.into() }, self.session.cluster());
        let read = || cluster.run(&key, Op::Hash(HashOp::Fields(Bytes::new(), u64::MAX)), None);
        let found: Output = self.session.client.wait(patiently(&cluster.store, read))?;
        Ok(if let Output::Fields(fields, _) = found {
            fields.into_iter().collect()
        } else {
            BTreeMap::new()
        })
    }

    /// Stores libraries in place of those with their names, and deletes the `obsolete` ones.
    pub(super) fn set_libraries(
        &mut self,
        libraries: &[Library],
        obsolete: &[Bytes],
    ) -> Result<(), Failure> {
        if libraries.is_empty() && obsolete.is_empty() {
            return Ok(());
        }
        let stays = |name: &[u8]| {
            libraries.iter().map(|library| &library.name).chain(obsolete).all(|other| other != name)
        };
        let (mut sources, mut functions) =
            (self.system_hash(Library::SOURCES)?, self.system_hash(Library::FUNCTIONS)?);
        sources.retain(|name, _| stays(name));
        functions.retain(|_, function| stays(Library::owner(function)));
        sources.extend(libraries.iter().map(|it| (it.name.clone(), it.source.clone())));
        functions.extend(libraries.iter().flat_map(|it| it.functions.clone()));
        for (name, fields) in [(Library::SOURCES, sources), (Library::FUNCTIONS, functions)] {
            let key: Key = self.system_key(name)?;
            self.load.begin(key, None);
            fields.into_iter().for_each(|(name, value)| {
                _ = self.load.push(Item::Field { name, value, expires: None })
            });
        }
        self.store()
    }
}

/// A key of the cluster, with what was made of its items.
#[derive(Default)]
pub(super) struct Read<T> {
    pub(super) key: Bytes,
    pub(super) expires: Option<u64>,
    pub(super) value: T,
}

/// Takes the first keys off the `rest` of a listing, as of a timestamp or of now; none at its end.
pub(super) fn list(
    session: &Session,
    rest: &mut Option<KeyRange>,
    at: Option<Timestamp>,
) -> Result<Option<(Timestamp, Vec<Row>)>, Failure> {
    let cluster = session.cluster();
    let page = || async {
        let at: Timestamp =
            if let Some(at) = at { at } else { catalog::timestamp(&cluster.store).await? };
        let mut rest: Option<KeyRange> = rest.clone();
        Ok((cluster.list(&mut rest, at, PAGE_KEYS).await?.map(|rows| (at, rows)), rest))
    };
    let (page, later) = session.client.wait(patiently(&cluster.store, page))?;
    *rest = later;
    Ok(page)
}

/// Reads the values of listed keys, some at a time.
pub(super) fn read_all<T: Default>(
    session: &Session,
    (at, rows): (Timestamp, Vec<Row>),
    add: fn(&mut T, Item),
    mut visit: impl FnMut(Vec<Read<T>>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (cluster, mut rows) = (&session.cluster(), rows.into_iter().peekable());
    while rows.peek().is_some() {
        let (mut reads, mut bytes) = (Vec::new(), 0_u64);
        while let Some(Row { key, found }) =
            rows.next_if(|_| reads.len() < READ_KEYS && bytes < READ_BYTES)
        {
            let head: Head = Head::from_value(&found.value).map_err(ClientError::from)?;
            bytes += head.bytes;
            reads.push(async move {
                let mut read =
                    Read { key: key.bytes.clone(), expires: head.expires, value: T::default() };
                let visit = |record: kv_transfer::record::Record| {
                    (add(&mut read.value, record.item), Ok(())).1
                };
                Value { cluster, at, key, head }.visit(visit).await.map(|()| read)
            });
        }
        visit(session.client.wait(join_all(reads)).into_iter().collect::<Result<_, _>>()?)?;
    }
    Ok(())
}
