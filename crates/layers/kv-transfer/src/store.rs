//! The writes that store a round of records. Each of them may be repeated.

use std::collections::BTreeMap;
use std::mem;
use std::ops::Range;
use std::time::SystemTime;

use bytes::Bytes;
use kv_router::{Call, TxnOp};
use kv_task::{Handle, catalog};
use kv_types::id::KeyspaceId;
use kv_types::op::{Key, Value};
use kv_types::planted;
use kv_types::txn::TxnWrite;
use kv_types::values::{
    End, Expiry, HashOp, KeyOp, Lifetime, ListOp, Number, Only, Op, Output, SetOp, SortedOp,
    StreamOp, StringOp, When,
};

use crate::atomic::Existing;
use crate::clocks::SourceTime;
use crate::cluster::{Cluster, Sizes, side_by_side};
use crate::mutants::Mutant;
use crate::record::{Item, Record};
use crate::{Error, load, moment};

/// The number of typed keys that are written at a time.
const WRITERS_MAX: usize = 32;
/// The same for the plain strings of an eventual keyspace, which takes no batches.
const PUTS_MAX: usize = 128;

/// How an import treats TTLs.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct ImportOptions {
    /// Records that have expired at this time are skipped. Writing one would delete the key or field that is there.
    pub now_ms: u64,
    /// True if a key without an expiry gets none, even if its keyspace has a default TTL.
    pub skips_default_ttl: bool,
}

impl ImportOptions {
    /// The defaults for an import that begins now. An eventual keyspace must stay writable without the meta group.
    pub async fn now<S: Handle>(store: &S, keyspace: KeyspaceId) -> Result<Self, S::Error> {
        let now_ms = if keyspace.is_eventual() {
            kv_types::oracle::millis(store.unix_time())
        } else {
            // The cluster's time decides, so that a fast clock on this machine cannot drop live keys.
            // If it lags, a record may have expired by the members' clocks already.
            let now = SourceTime::of(store, catalog::timestamp(store).await?).await?;
            now.at.millis() + now.lag_ms
        };
        Ok(Self { now_ms, skips_default_ttl: false })
    }

    /// The options for one key. Records that add to a collection with a TTL leave that TTL alone.
    async fn for_key<S: Handle>(
        self,
        cluster: &Cluster<S>,
        key: &Key,
        records: &[Record],
    ) -> Result<Self, S::Error> {
        if records.iter().any(|record| record.expires.is_some()) {
            return Ok(Self { skips_default_ttl: false, ..self });
        }
        if !self.skips_default_ttl || records.first().is_some_and(replaces) {
            return Ok(self);
        }
        let ttl: Output = cluster.peek(key, KeyOp::Ttl).await?;
        Ok(Self { skips_default_ttl: !matches!(ttl, Output::Int(0..)), ..self })
    }
}

/// Stores the records with these `numbers`, and returns the number of all records.
///
/// `note` is told each number from which an interrupted import can go on. NB: it must go on with the same sizes.
/// A shorter round could meet a key to which the rest of the interrupted one has given another type.
pub async fn import<S: Handle, E: From<Error<S::Error>>>(
    target: (&Cluster<S>, KeyspaceId),
    records: impl Iterator<Item = Result<Record, E>>,
    numbers: Range<u64>,
    note: impl FnMut(u64),
) -> Result<u64, E> {
    let options = ImportOptions::now(&target.0.store, target.1).await.map_err(Error::Store)?;
    import_with(target, records, (numbers, options), note).await
}

/// [`import`] with options.
pub async fn import_with<S: Handle, E: From<Error<S::Error>>>(
    (cluster, keyspace): (&Cluster<S>, KeyspaceId),
    records: impl Iterator<Item = Result<Record, E>>,
    (numbers, options): (Range<u64>, ImportOptions),
    mut note: impl FnMut(u64),
) -> Result<u64, E> {
    // The bookmark of an earlier run must go before a list is begun anew.
    note(numbers.start);
    let mut round = Round::new(options);
    let mut count: u64 = 0;
    for record in records {
        let (record, is_wanted) = (record?, numbers.contains(&count));
        count += 1;
        if is_wanted {
            round.push(record);
            if round.is_full(cluster.sizes) || count == numbers.end {
                planted!(Mutant::BookmarkBeforeRound, note(count));
                round.store(cluster, keyspace).await?;
                note(count);
            }
        }
    }
    Ok(count)
}

/// Keys with their plain strings, and all other keys with their records.
type Writes = (Vec<(Key, Bytes)>, Vec<(Key, Vec<Record>)>);

/// Records that are stored together.
#[derive(Default)]
pub(crate) struct Round {
    keys: BTreeMap<Bytes, Vec<Record>>,
    /// The keys whose records must not merge with what is there.
    deleted: Vec<Bytes>,
    count: usize,
    bytes: usize,
    options: ImportOptions,
}

impl Round {
    pub(crate) fn new(options: ImportOptions) -> Self {
        Self { options, ..Self::default() }
    }

    pub(crate) fn push(&mut self, record: Record) {
        (self.count, self.bytes) = (self.count + 1, self.bytes + record.size());
        // It still counts, so that a resumed import has the same rounds.
        if self.options.now_ms == 0 || !record.has_expired(self.options.now_ms) {
            self.keys.entry(record.key.clone()).or_default().push(record);
        }
    }

    pub(crate) fn delete_first(&mut self, key: Bytes) {
        self.deleted.push(key);
    }

    pub(crate) fn is_full(&self, sizes: Sizes) -> bool {
        self.count >= sizes.round_records || self.bytes >= sizes.round_bytes
    }

    /// Stores the records: those of one key in their order, and different keys side by side. Returns their number,
    /// and leaves the round empty.
    pub(crate) async fn store<S: Handle>(
        &mut self,
        cluster: &Cluster<S>,
        keyspace: KeyspaceId,
    ) -> Result<u64, Error<S::Error>> {
        let count = self.count as u64;
        let options = self.options;
        let delete = |bytes| async move {
            cluster.update(&Key { keyspace, bytes }, vec![Op::Key(KeyOp::Delete)]).await
        };
        side_by_side(mem::take(&mut self.deleted), PUTS_MAX, delete).await?;
        let (plain, typed) = mem::replace(self, Self::new(options)).into_writes(keyspace);
        put_all(cluster, keyspace, plain).await?;
        side_by_side(typed, WRITERS_MAX, |(key, records)| write(cluster, key, records, options))
            .await?;
        Ok(count)
    }

    /// Stores the records in one transaction.
    pub(crate) async fn commit<S: Handle>(
        self,
        (cluster, keyspace): (&Cluster<S>, KeyspaceId),
        existing: Existing,
    ) -> Result<(), S::Error> {
        let options = self.options;
        let (plain, typed) = self.into_writes(keyspace);
        if typed.is_empty() {
            return put_all(cluster, keyspace, plain).await;
        }
        let put = |(key, value)| TxnOp::Put { key, value: Value::String(value) };
        let mut ops: Vec<TxnOp> = plain.into_iter().map(put).collect();
        for (key, records) in typed {
            let (delete, options) = match existing {
                Existing::Replace => (Some(Op::Key(KeyOp::Delete)), options),
                _ => (None, options.for_key(cluster, &key, &records).await?),
            };
            let updates =
                records.chunk_by(go_together).flat_map(|part| updates_with(part, options));
            ops.push(TxnOp::Run { key, ops: delete.into_iter().chain(updates).collect() });
        }
        load::patiently(&cluster.store, || load::commit(&cluster.store, None, &ops)).await.map(drop)
    }

    fn into_writes(self, keyspace: KeyspaceId) -> Writes {
        let mut plain: Vec<(Key, Bytes)> = Vec::new();
        let mut typed: Vec<(Key, Vec<Record>)> = Vec::new();
        for (bytes, records) in self.keys {
            let (key, records) = (Key { keyspace, bytes }, lasting(records, keyspace));
            match &records[..] {
                [Record { item: Item::String(value), expires: None, .. }]
                    if !self.options.skips_default_ttl =>
                {
                    plain.push((key, value.clone()))
                }
                _ => typed.push((key, records)),
            }
        }
        (plain, typed)
    }
}

/// The records of a key that no later one replaces. In a repeated round the others would meet the type of that one.
fn lasting(mut records: Vec<Record>, keyspace: KeyspaceId) -> Vec<Record> {
    let Some(last @ 1..) = records.iter().rposition(replaces) else { return records };
    planted!(Mutant::ReplacedRecordsWritten, return records);
    let rest: Vec<Record> = records.split_off(last);
    // Several strings of one key may be siblings.
    records.retain(|record| {
        keyspace.is_eventual() && replaces(record) && !planted!(Mutant::LastSiblingOnly)
    });
    records.extend(rest);
    records
}

fn replaces(record: &Record) -> bool {
    matches!(record.item, Item::String(_) | Item::Element { index: 0, .. })
}

fn go_together(one: &Record, next: &Record) -> bool {
    !replaces(next) && one.item.kind() == next.item.kind() && one.expires == next.expires
}

async fn put_all<S: Handle>(
    cluster: &Cluster<S>,
    keyspace: KeyspaceId,
    strings: Vec<(Key, Bytes)>,
) -> Result<(), S::Error> {
    if keyspace.is_eventual() {
        let put = |(key, value)| async move { cluster.update(&key, vec![set(value, None)]).await };
        return side_by_side(strings, PUTS_MAX, put).await;
    }
    if strings.is_empty() {
        return Ok(());
    }
    let put = |(key, value)| TxnWrite { key, value: Some(Value::String(value)) };
    let writes: Vec<TxnWrite> = strings.into_iter().map(put).collect();
    cluster.store.call(Call::WriteBatch { age: cluster.store.age(), writes }).await.map(drop)
}

async fn write<S: Handle>(
    cluster: &Cluster<S>,
    key: Key,
    records: Vec<Record>,
    options: ImportOptions,
) -> Result<(), Error<S::Error>> {
    let options = options.for_key(cluster, &key, &records).await;
    let options = options.map_err(|error| Error::Key(key.bytes.clone(), error))?;
    for run in records.chunk_by(go_together) {
        for part in run.chunks(cluster.sizes.write_elements) {
            let result = cluster.update(&key, updates_with(part, options)).await;
            result.map_err(|error| Error::Key(key.bytes.clone(), error))?;
        }
    }
    Ok(())
}

fn expiry(end: SystemTime) -> Expiry {
    Expiry::At(moment::millis(end))
}

fn set(value: Bytes, expires: Option<SystemTime>) -> Op {
    let lifetime: Lifetime = expires.map(expiry).map_or(Lifetime::Default, Lifetime::Until);
    Op::String(StringOp::Set(value, Only::Always, lifetime))
}

/// The operations that keep a new value from getting the default TTL. The last operation of a step has a result, for
/// which `Persist` would first have the default applied, and change feeds would report its removal.
pub const KEEP_PERSISTENT: [Op; 2] = [Op::Key(KeyOp::Persist), Op::Key(KeyOp::Kind)];

fn updates_with(part: &[Record], options: ImportOptions) -> Vec<Op> {
    let mut updates = updates(part);
    if options.skips_default_ttl && part[0].expires.is_none() {
        updates.extend(KEEP_PERSISTENT);
    }
    updates
}

/// The updates for records that go together, of which there is at least one.
pub(crate) fn updates(part: &[Record]) -> Vec<Op> {
    let Record { item, expires, .. } = &part[0];
    let (mut values, mut scored): (Vec<Bytes>, Vec<(Bytes, Number)>) = Default::default();
    let mut fields: Vec<(Bytes, Bytes)> = Vec::new();
    let mut ends: BTreeMap<Bytes, Option<Op>> = BTreeMap::new();
    for record in part {
        match record.item.clone() {
            Item::String(value) | Item::Element { value, .. } | Item::Member(value) => {
                values.push(value)
            }
            Item::Scored { member, score } => scored.push((member, Number(score))),
            Item::Cell { name, value } => fields.push((name, value)),
            Item::Field { name, value, expires } => {
                let expire = |end| HashOp::Expire(name.clone(), expiry(end), When::Always);
                ends.insert(name.clone(), expires.map(expire).map(Op::Hash));
                fields.push((name, value));
            }
        }
    }
    let push = |values: Vec<Bytes>| Op::List(ListOp::Push(End::Back, values));
    let mut updates: Vec<Op> = match item {
        Item::String(value) => return vec![set(value.clone(), *expires)],
        Item::Element { index: 0, .. } => vec![Op::Key(KeyOp::Delete), push(values)],
        Item::Element { .. } if planted!(Mutant::ListNotTrimmed) => vec![push(values)],
        // The trim takes back what an interrupted import has pushed behind its bookmark.
        Item::Element { index, .. } => vec![Op::List(ListOp::Trim(0, index - 1)), push(values)],
        Item::Member(_) => vec![Op::Set(SetOp::Add(values))],
        Item::Scored { .. } => vec![Op::Sorted(SortedOp::Add(scored, When::Always))],
        Item::Cell { .. } => {
            let cells = fields.into_iter().map(|(name, content)| (name, Some(content)));
            vec![Op::Stream(StreamOp::Edit(cells.collect()))]
        }
        Item::Field { .. } => vec![Op::Hash(HashOp::Set(fields, Only::Always))],
    };
    updates.extend(ends.into_values().flatten());
    updates.extend(expires.map(|end| Op::Key(KeyOp::Expire(expiry(end), When::Always))));
    updates
}
