//! The sequential model of a keyspace: the whole effect of each write on values, TTLs, versions, leases and the feed.
//!
//! The matches on operations have no wildcard, so a new operation does not compile until it is modelled or excused.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_types::access::Right;
use kv_types::feed::{Feed, Operation};
use kv_types::id::Timestamp;
use kv_types::lease::LeaseId;
use kv_types::values::{
    ErrorKind, Expiry, HashOp, KeyOp, Kind, Lifetime, Number, Only, Op, Output, StringOp, When,
};

use super::feeds::Event;
use super::permissions::Actor;
use super::tables::Index;

pub(super) type Outcome<T = ()> = Result<T, ErrorKind>;
/// The value and the expiry of each field.
pub(super) type Fields = BTreeMap<Bytes, (Bytes, Option<u64>)>;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Content {
    String(Bytes),
    Hash(Fields),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Entry {
    pub(super) content: Content,
    pub(super) expires: Option<u64>,
    pub(super) version: Timestamp,
    pub(super) lease: Option<LeaseId>,
    /// True if it stays attached to its lease through updates.
    pub(super) is_sticky: bool,
    /// True if garbage collection may give it a new version, by removing expired fields.
    pub(super) has_expiring_fields: bool,
    /// True if it was created or replaced without a TTL, until the commit gives it the default one.
    takes_default_ttl: bool,
}

impl Entry {
    pub(super) fn new(content: Content) -> Self {
        let (expires, version, lease) = Default::default();
        Self {
            content,
            expires,
            version,
            lease,
            is_sticky: false,
            has_expiring_fields: false,
            takes_default_ttl: false,
        }
    }

    pub(super) fn kind_and_string(&self) -> (Kind, Option<Bytes>) {
        match &self.content {
            Content::String(string) => (Kind::String, Some(string.clone())),
            Content::Hash(_) => (Kind::Hash, None),
        }
    }

    fn field_expiries(&self) -> Vec<Option<u64>> {
        let Content::Hash(fields) = &self.content else { return Vec::new() };
        fields.values().map(|(_, expires)| *expires).collect()
    }

    /// When the key vanishes: a hash does so with its last field.
    fn end(&self) -> Option<u64> {
        let of_fields: Option<Vec<u64>> = self.field_expiries().into_iter().collect();
        of_fields.and_then(|all| all.into_iter().max()).into_iter().chain(self.expires).min()
    }

    fn living_at(mut self, at: Timestamp) -> Option<Self> {
        let lasts = |expires: Option<u64>| expires.is_none_or(|end| at.millis() < end);
        if let Content::Hash(fields) = &mut self.content {
            fields.retain(|_, (_, expires)| lasts(*expires));
            fields.first_key_value()?;
        }
        lasts(self.expires).then_some(self)
    }
}

/// A keyspace and its tenant's leases at a timestamp.
#[derive(Clone, Debug, Default)]
pub(super) struct State {
    pub(super) at: Timestamp,
    pub(super) keys: BTreeMap<Bytes, Entry>,
    pub(super) leases: BTreeSet<LeaseId>,
}

impl State {
    /// The state at a later time, if nobody writes.
    pub(super) fn advanced(&self, at: Timestamp) -> Self {
        let living = |(key, entry): (Bytes, Entry)| Some((key, entry.living_at(at)?));
        let keys = self.keys.clone().into_iter().filter_map(living).collect();
        Self { at, keys, leases: self.leases.clone() }
    }

    /// The times up to `until` at which a key or field expires.
    pub(super) fn expiries(&self, until: Timestamp) -> Vec<Timestamp> {
        let of_entry = |entry: &Entry| entry.field_expiries().into_iter().chain([entry.expires]);
        let all = self.keys.values().flat_map(of_entry).flatten().map(Timestamp::at_millis);
        all.filter(|at| *at <= until).collect()
    }
}

/// The settings and schema of a keyspace.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Definitions {
    pub(super) retention_ms: Option<u64>,
    pub(super) default_ttl_ms: Option<u64>,
    pub(super) bytes_max: Option<u64>,
    pub(super) feed: Option<Feed>,
    pub(super) indexes: BTreeSet<Index>,
}

/// The facts about an executed operation that the model needs but cannot predict.
pub(super) struct Context<'a> {
    pub(super) definitions: &'a Definitions,
    pub(super) actor: &'a Actor,
    /// A timestamp from before the operation.
    pub(super) began: Timestamp,
    /// The state that was read afterwards. Only versions and relative TTLs are taken from it, within their bounds.
    pub(super) observed: &'a State,
    /// True if cluster time may lag, which stretches new TTLs by up to a half.
    pub(super) may_lag: bool,
}

/// An operation in progress.
#[derive(Clone)]
pub(super) struct Draft<'a> {
    pub(super) context: &'a Context<'a>,
    pub(super) state: State,
    committed: State,
    /// The uncommitted changes, as the feed names them.
    changes: BTreeMap<Bytes, Vec<Operation>>,
    pub(super) events: Vec<Event>,
    pub(super) must_be_denied: bool,
    pub(super) may_be_denied: bool,
    /// Errors that the operation may get whatever the data is.
    pub(super) excuses: Vec<ErrorKind>,
    /// True if the library must retry when its transaction is aborted.
    pub(super) retries_aborts: bool,
    /// True if there are other legal effects, mostly because a new TTL may have run out during the operation.
    pub(super) is_ambiguous: bool,
    /// True if the events contain an expiry that could not be read.
    pub(super) has_guessed: bool,
}

impl<'a> Draft<'a> {
    pub(super) fn new(context: &'a Context<'a>, state: State) -> Self {
        Self {
            context,
            committed: state.clone(),
            state,
            changes: BTreeMap::new(),
            events: Vec::new(),
            must_be_denied: false,
            may_be_denied: false,
            excuses: Vec::new(),
            retries_aborts: false,
            is_ambiguous: false,
            has_guessed: false,
        }
    }

    pub(super) fn needs(&mut self, right: Right, prefix: &[u8]) {
        self.must_be_denied |= !self.context.actor.has(right, prefix);
        self.may_need(right, prefix);
    }

    /// Notes a permission that is needed depending on the query plan, or on how far a transaction gets.
    pub(super) fn may_need(&mut self, right: Right, prefix: &[u8]) {
        self.may_be_denied |= !self.context.actor.has(right, prefix);
    }

    /// Notes that a full keyspace may reject the operation. Deletes must not call this.
    pub(super) fn may_add_data(&mut self) {
        if self.context.definitions.bytes_max == Some(1) {
            self.excuses.push(ErrorKind::KeyspaceFull);
        }
    }

    pub(super) fn roll_back(&mut self) {
        self.state = self.committed.clone();
        self.changes.clear();
    }

    /// Checks permissions and unique indexes, and completes the changed keys. Changes nothing if it fails.
    pub(super) fn commit(&mut self, version: Option<Timestamp>) -> Outcome {
        let Context { definitions, observed, began, .. } = *self.context;
        for index in definitions.indexes.iter().filter(|index| index.is_unique) {
            let (old, new) =
                (index.unique_values(&self.committed), index.unique_values(&self.state));
            // A uniqueness error reveals other keys.
            if new.iter().any(|value| !old.contains(value)) {
                self.needs(Right::Read, index.table.prefix().as_bytes());
            }
            if index.has_duplicates(&self.state) {
                return Err(ErrorKind::Duplicate);
            }
        }
        for key in Vec::from_iter(self.changes.keys().cloned()) {
            self.needs(Right::Write, &key);
            let Some(mut entry) = self.state.keys.remove(&key) else { continue };
            let ttl: Option<u64> = definitions.default_ttl_ms.filter(|_| entry.takes_default_ttl);
            if let Some(ttl) = ttl {
                entry.expires = Some(self.expiry_after(&key, None, version.unwrap_or(began), ttl));
            }
            let read: Option<Timestamp> = observed.keys.get(&key).map(|entry| entry.version);
            entry.version = version.or(read).unwrap_or(began).max(began);
            entry.takes_default_ttl = false;
            self.state.keys.insert(key, entry);
        }
        self.publish(version);
        Ok(())
    }

    fn publish(&mut self, version: Option<Timestamp>) {
        let has_values: bool = self.context.definitions.feed.is_some_and(|feed| feed.has_values);
        for (key, operations) in std::mem::take(&mut self.changes) {
            let entry: Option<&Entry> = self.state.keys.get(&key);
            let (kind, value) = entry.map(Entry::kind_and_string).unzip();
            let (value, expires) =
                (value.flatten().filter(|_| has_values), entry.and_then(Entry::end));
            self.events.push(Event { key, version, operations, kind, value, expires });
        }
        self.committed = self.state.clone();
    }

    /// Ends a lease with its keys, and returns whether it existed.
    pub(super) fn end_lease(&mut self, id: LeaseId) -> bool {
        self.leased_keys(id).iter().for_each(|key| self.store(key, None, &[]));
        let existed: bool = self.state.leases.remove(&id);
        self.publish(None);
        existed
    }

    pub(super) fn leased_keys(&self, id: LeaseId) -> Vec<Bytes> {
        let keys = self.state.keys.iter().filter(|(_, entry)| entry.lease == Some(id));
        keys.map(|(key, _)| key.clone()).collect()
    }

    /// Attaches a key that this operation has written, unless it has expired at once.
    pub(super) fn attach(&mut self, key: &Bytes, id: LeaseId, is_sticky: bool) {
        let Some(entry) = self.state.keys.get_mut(key) else { return };
        (entry.lease, entry.is_sticky) = (Some(id), is_sticky);
        entry.takes_default_ttl &= !is_sticky;
    }

    /// A plain put or delete, which replaces the earlier changes of its transaction.
    pub(super) fn overwrite(&mut self, key: &Bytes, value: Option<Bytes>) {
        self.changes.remove(key);
        match value {
            Some(value) => self.replace(key, value, Lifetime::Default, Operation::Set),
            None if self.committed.keys.contains_key(key) => self.store(key, None, &[]),
            None => _ = self.state.keys.remove(key),
        }
    }

    /// Any change detaches a key from its lease unless it is sticky, and a change that leaves nothing is a delete.
    fn store(&mut self, key: &Bytes, entry: Option<Entry>, operations: &[Operation]) {
        let names: &mut Vec<Operation> = self.changes.entry(key.clone()).or_default();
        if let Some(entry) = entry.and_then(|entry| entry.living_at(self.state.at)) {
            names.extend(operations);
            let lease: Option<LeaseId> = entry.lease.filter(|_| entry.is_sticky);
            self.state.keys.insert(key.clone(), Entry { lease, ..entry });
        } else {
            names.extend(operations.iter().filter(|name| **name != Operation::Expire));
            names.push(Operation::Delete);
            self.state.keys.remove(key);
        }
    }

    fn resolve(&mut self, key: &Bytes, field: Option<&Bytes>, expiry: Expiry) -> u64 {
        let Context { began, observed, .. } = *self.context;
        match expiry {
            Expiry::After(ttl) => self.expiry_after(key, field, began, ttl),
            Expiry::At(end) => {
                self.is_ambiguous |= began.millis() < end && end <= observed.at.millis();
                end
            }
        }
    }

    /// The observed expiry if a TTL that began after `from` can have it, and else the earliest possible one.
    fn expiry_after(
        &mut self,
        key: &Bytes,
        field: Option<&Bytes>,
        from: Timestamp,
        ttl: u64,
    ) -> u64 {
        let Context { observed, may_lag, .. } = *self.context;
        let earliest: u64 = from.millis() + ttl;
        let latest: u64 = observed.at.millis() + ttl + if may_lag { ttl / 2 } else { 0 };
        let read: Option<u64> =
            observed.keys.get(key).and_then(|entry| match (&entry.content, field) {
                (Content::Hash(fields), Some(name)) => fields.get(name)?.1,
                _ => entry.expires,
            });
        self.is_ambiguous |= earliest <= observed.at.millis();
        self.has_guessed |= read.is_none();
        read.filter(|end| (earliest..=latest).contains(end)).unwrap_or(earliest)
    }

    pub(super) fn run(&mut self, key: &Bytes, op: &Op) -> Outcome<Output> {
        let old: Option<Entry> = self.state.keys.get(key).cloned();
        match op {
            Op::Key(op) => Ok(self.on_key(key, old, op)),
            Op::String(op) => self.on_string(key, op),
            Op::Hash(op) => self.on_hash(key, old, op),
            Op::List(_) | Op::Set(_) | Op::Sorted(_) | Op::Stream(_) => {
                unreachable!(
                    "tables and indexes ignore these types, and `mixed-values` models them"
                )
            }
        }
    }

    /// Runs an operation of a transaction. One that depends on the TTL of a new value starts the default TTL first.
    pub(super) fn run_step(&mut self, key: &Bytes, op: &Op, is_last: bool) -> Outcome<Output> {
        let Context { definitions, began, observed, may_lag, .. } = *self.context;
        let observes_ttl: bool = matches!(op, Op::Key(KeyOp::Expire(_, when)) if *when != When::Always)
            || is_last && matches!(op, Op::Key(KeyOp::ExpiresAt | KeyOp::Persist));
        let is_new: bool = self.state.keys.get(key).is_some_and(|entry| entry.takes_default_ttl);
        if let Some(ttl) = definitions.default_ttl_ms.filter(|_| observes_ttl && is_new) {
            let latest: u64 = observed.at.millis() + ttl + if may_lag { ttl / 2 } else { 0 };
            if let Op::Key(KeyOp::Expire(Expiry::At(end), _)) = op {
                self.is_ambiguous |= (began.millis() + ttl..=latest).contains(end);
            }
            let end: u64 = self.expiry_after(key, None, began, ttl);
            let entry: &mut Entry = self.state.keys.get_mut(key).expect("it is new");
            (entry.expires, entry.takes_default_ttl) = (Some(end), false);
        }
        self.run(key, op)
    }

    fn on_key(&mut self, key: &Bytes, old: Option<Entry>, op: &KeyOp) -> Output {
        let expires: Option<u64> = old.as_ref().and_then(|entry| entry.expires);
        match op {
            KeyOp::Claim => Output::None,
            KeyOp::Kind => {
                old.map_or(Output::None, |entry| Output::Kind(entry.kind_and_string().0))
            }
            KeyOp::ExpiresAt => {
                Output::Int(old.map_or(-2, |_| expires.map_or(-1, u64::cast_signed)))
            }
            KeyOp::Delete => old.inspect(|_| self.store(key, None, &[])).is_some().into(),
            KeyOp::Expire(expiry, when) => {
                let end: u64 = self.resolve(key, None, *expiry);
                let is_set: bool = old.is_some() && allows_expiry(*when, expires, end);
                if is_set {
                    self.set_expiry(key, Some(end));
                }
                is_set.into()
            }
            KeyOp::Persist => {
                self.set_expiry(key, None);
                expires.is_some().into()
            }
            KeyOp::Ttl | KeyOp::Describe => unreachable!("`expiry` and leases use these reads"),
            KeyOp::Attach { .. }
            | KeyOp::DescribeAttachment
            | KeyOp::DefaultTtl
            | KeyOp::ApplyDefaultTtl(_) => {
                unreachable!("leases and the coordinator add these by themselves")
            }
        }
    }

    /// Setting the expiry that a key already has is no change.
    fn set_expiry(&mut self, key: &Bytes, expires: Option<u64>) {
        let Some(entry) = self.state.keys.get_mut(key) else { return };
        entry.takes_default_ttl = false;
        if entry.expires != expires {
            let name = if expires.is_some() { Operation::Expire } else { Operation::Persist };
            let entry = Entry { expires, ..entry.clone() };
            self.store(key, Some(entry), &[name]);
        }
    }

    pub(super) fn string(&self, key: &Bytes) -> Outcome<Option<Bytes>> {
        let string = |entry: &Entry| entry.kind_and_string().1.ok_or(ErrorKind::WrongType);
        self.state.keys.get(key).map(string).transpose()
    }

    fn on_string(&mut self, key: &Bytes, op: &StringOp) -> Outcome<Output> {
        let (exists, old) = (self.state.keys.contains_key(key), self.string(key));
        Ok(match op {
            StringOp::Get => old?.into(),
            StringOp::Set(value, only, lifetime) | StringOp::Swap(value, only, lifetime) => {
                let is_set: bool = allows_value(*only, exists);
                let output =
                    if matches!(op, StringOp::Set(..)) { is_set.into() } else { old?.into() };
                if is_set {
                    self.replace(key, value.clone(), *lifetime, Operation::Set);
                }
                output
            }
            StringOp::Take => old?.inspect(|_| self.store(key, None, &[])).into(),
            StringOp::Renew(expiry) => {
                let (old, end) = (old?, self.resolve(key, None, *expiry));
                self.set_expiry(key, Some(end));
                old.into()
            }
            StringOp::Append(suffix) => {
                let new: Bytes = [old?.unwrap_or_default(), suffix.clone()].concat().into();
                self.replace(key, new.clone(), Lifetime::Keep, Operation::Append);
                (new.len() as u64).into()
            }
            StringOp::SetRange(..)
            | StringOp::Add(_)
            | StringOp::AddFloat(_)
            | StringOp::SetBit(..)
            | StringOp::Len
            | StringOp::Range(..)
            | StringOp::Bit(_)
            | StringOp::CountBits(..)
            | StringOp::FindBit(..) => unreachable!("other features see them as `Append` or `Get`"),
        })
    }

    fn replace(&mut self, key: &Bytes, value: Bytes, lifetime: Lifetime, name: Operation) {
        let (mut entry, mut names) = (Entry::new(Content::String(value)), vec![name]);
        match (lifetime, self.state.keys.get(key)) {
            (Lifetime::Default, _) | (Lifetime::Keep, None) => entry.takes_default_ttl = true,
            (Lifetime::Keep, Some(old)) => {
                (entry.expires, entry.takes_default_ttl) = (old.expires, old.takes_default_ttl);
                (entry.lease, entry.is_sticky) = (old.lease, old.is_sticky);
            }
            (Lifetime::Until(expiry), _) => {
                entry.expires = Some(self.resolve(key, None, expiry));
                names.push(Operation::Expire);
            }
        }
        self.store(key, Some(entry), &names);
    }

    fn on_hash(&mut self, key: &Bytes, old: Option<Entry>, op: &HashOp) -> Outcome<Output> {
        let new = || Entry { takes_default_ttl: true, ..Entry::new(Content::Hash(Fields::new())) };
        let mut entry: Entry = old.unwrap_or_else(new);
        let Content::Hash(fields) = &mut entry.content else { return Err(ErrorKind::WrongType) };
        let old_count: u64 = fields.len() as u64;
        let (output, change): (Output, Option<Operation>) = match op {
            HashOp::Len => (old_count.into(), None),
            HashOp::Get(names) => {
                let value = |name: &Bytes| Some(fields.get(name)?.0.clone());
                (Output::Values(names.iter().map(value).collect()), None)
            }
            HashOp::Set(pairs, only) => {
                let mut change: Option<Operation> = None;
                for (name, value) in pairs {
                    if allows_value(*only, fields.contains_key(name)) {
                        fields.insert(name.clone(), (value.clone(), None));
                        change = Some(Operation::HashSet);
                    }
                }
                ((fields.len() as u64 - old_count).into(), change)
            }
            HashOp::Remove(names) => {
                fields.retain(|name, _| !names.contains(name));
                let count: u64 = old_count - fields.len() as u64;
                (count.into(), (count > 0).then_some(Operation::HashRemove))
            }
            HashOp::Add(name, step) => {
                let sum: i64 = add(fields, name, *step).ok_or(ErrorKind::NotAnInteger)?;
                (Output::Int(sum), Some(Operation::HashAdd))
            }
            HashOp::AddFloat(name, Number(step)) => {
                let sum: f64 = add(fields, name, *step).ok_or(ErrorKind::NotANumber)?;
                (Output::Float(Number(sum)), Some(Operation::HashAddFloat))
            }
            HashOp::Expire(name, expiry, when) => {
                let end: u64 = self.resolve(key, Some(name), *expiry);
                let field = fields.get_mut(name).filter(|field| allows_expiry(*when, field.1, end));
                let is_set: bool = field.map(|field| field.1 = Some(end)).is_some();
                (is_set.into(), is_set.then_some(Operation::HashExpire))
            }
            HashOp::Persist(name) => {
                let had_ttl: bool = fields.get_mut(name).and_then(|field| field.1.take()).is_some();
                (had_ttl.into(), had_ttl.then_some(Operation::HashPersist))
            }
            HashOp::Fields(..) | HashOp::Ttl(_) => unreachable!("every step ends with these reads"),
        };
        if let Some(name) = change {
            self.store(key, Some(entry), &[name]);
        }
        Ok(output)
    }
}

/// Adds to a field, which keeps its TTL.
fn add<T>(fields: &mut Fields, name: &Bytes, step: T) -> Option<T>
where
    T: std::str::FromStr + std::ops::Add<Output = T> + ToString,
{
    let (value, _) = fields.entry(name.clone()).or_insert_with(|| ("0".into(), None));
    let sum: T = str::from_utf8(value).ok()?.parse::<T>().ok()? + step;
    *value = sum.to_string().into();
    Some(sum)
}

fn allows_value(only: Only, exists: bool) -> bool {
    match only {
        Only::Always => true,
        Only::Absent => !exists,
        Only::Present => exists,
    }
}

fn allows_expiry(when: When, old: Option<u64>, new: u64) -> bool {
    match when {
        When::Always => true,
        When::Absent => old.is_none(),
        When::Present => old.is_some(),
        When::Greater => new > old.unwrap_or(u64::MAX),
        When::Less => new < old.unwrap_or(u64::MAX),
        _ => unreachable!("the enum is non-exhaustive, but no other condition is generated"),
    }
}
