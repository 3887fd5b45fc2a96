//! The comparison of a Redis with the cluster: every key, item and expiry, and the functions.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::io;

use indicatif::ProgressBar;
use kv_client::Bytes;
use kv_gate::Library;
use kv_transfer::groups::Delivery;
use kv_transfer::moment;
use kv_transfer::rdb::Event;
use kv_transfer::record::Item;
use kv_types::op::{Key, KeyRange};

use super::source::{Break, Scan, Source};
use super::target::{self, Name, Read, Target, shown};
use crate::failure::Failure;

/// The most keys that are looked at again, and named.
const SUSPECTS_MAX: usize = 10_000;
/// The number of sums of the hashes of names. Only the keys of sums that differ may be missing here.
const BUCKET_COUNT: usize = 1 << 20;
/// The deviation of an expiry that a Redis before 7 cannot tell exactly.
const SLACK_MS: u64 = 1_000;

/// The hashes of a value's items.
#[derive(Default)]
pub(super) struct Digest {
    sum: u64,
    /// The expiry and the hash of each field that has a TTL.
    expiring: Vec<(u64, u64)>,
}

pub(super) fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Digest {
    /// The sum over the items that are live at `now`, which depends on no order; zero if there are none.
    /// Both sides are judged by one clock, because they drop expired data at different times.
    fn at(&self, now: u64, key_expires: Option<u64>) -> u64 {
        if key_expires.is_some_and(|end| end <= now) {
            return 0;
        }
        let live = self.expiring.iter().filter(|(end, _)| *end > now);
        live.fold(self.sum, |sum, (_, hash)| sum.wrapping_add(*hash))
    }

    pub(super) fn has_expiring_fields(&self) -> bool {
        !self.expiring.is_empty()
    }

    pub(super) fn add(&mut self, item: Item) {
        let kind: u8 = item.kind() as u8;
        self.sum = self.sum.wrapping_add(match item {
            Item::String(value) | Item::Member(value) => hash_of((kind, value)),
            Item::Element { index, value } => hash_of((kind, index, value)),
            Item::Scored { member, score } => hash_of((kind, member, score.to_bits())),
            Item::Field { name, value, expires: None } => hash_of((kind, name, value)),
            Item::Field { name, value, expires: Some(end) } => {
                return self
                    .expiring
                    .push((moment::millis(end), hash_of((kind, name, value, end))));
            }
            // Reads change the times of consumers and deliveries, and Redis tells no replica of that.
            Item::Cell { name, .. } if name.starts_with(b"c") => hash_of((kind, name)),
            Item::Cell { name, value } if name.starts_with(b"p") => {
                hash_of((kind, name, Delivery::decode(value).consumer))
            }
            Item::Cell { name, value } => hash_of((kind, name, value)),
        });
    }
}

impl Read<Digest> {
    /// Fingerprints of the name, of all permanent items together, and of each expiring field. The expiry of a field
    /// leaves a subset of them, whereas a write of new data adds one.
    pub(super) fn fingerprints(&self, database: u64) -> impl Iterator<Item = u64> {
        let name: u64 = hash_of((database, &self.key));
        let parts = self.value.expiring.iter().map(|(_, hash)| *hash).chain([self.value.sum]);
        parts.map(move |part| hash_of((name, self.expires, part))).chain([name])
    }
}

/// A comparison under way.
#[derive(Default)]
pub(super) struct Comparison {
    pub(super) key_count: u64,
    /// The keys that have differed, each with the way in which it has.
    pub(super) suspects: Vec<(Name, &'static str)>,
    /// The number of further ones.
    pub(super) more_count: u64,
    pub(super) has_other_functions: bool,
    pub(super) skips_unfit: bool,
    /// The unfit keys that were ignored.
    pub(super) skipped: BTreeSet<Name>,
}

impl Comparison {
    /// Looks at all keys of both sides.
    pub(super) fn run(
        &mut self,
        source: &mut Source,
        target: &Target<'_>,
        bar: &ProgressBar,
    ) -> Result<(), Break> {
        let ours = target.databases();
        let theirs = source.databases()?;
        for database in theirs.keys().chain(ours.keys()).copied().collect::<BTreeSet<u64>>() {
            let mut sums: Vec<u64> = vec![0; BUCKET_COUNT];
            let mut rest = ours.get(&database).map(|keyspace| KeyRange::from(..).within(*keyspace));
            while let Some(page) = target::list(target.session, &mut rest, None)? {
                let mut all: Vec<Read<Digest>> = Vec::new();
                target::read_all(target.session, page, Digest::add, |reads| {
                    (all.extend(reads), Ok(())).1
                })?;
                all.iter().for_each(|read| count(&mut sums, &read.key, u64::wrapping_add));
                self.key_count += all.len() as u64;
                bar.inc(all.len() as u64);
                self.look(source, database, all)?;
            }
            if !theirs.contains_key(&database) {
                continue;
            }
            scan(source, database, |key| count(&mut sums, &key, u64::wrapping_sub))?;
            let mut doubtful: Vec<Name> = Vec::new();
            if sums.iter().any(|sum| *sum != 0) {
                scan(source, database, |key| match sums[hash_of(&key) as usize % BUCKET_COUNT] {
                    0 => {}
                    _ if doubtful.len() < SUSPECTS_MAX => doubtful.push((database, key)),
                    _ => self.more_count += 1,
                })?;
            }
            self.look_up(source, target, doubtful)?;
        }
        Ok(())
    }

    /// Looks once more at the keys that have differed, which may have been on their way, and at the functions.
    pub(super) fn look_again(
        &mut self,
        source: &mut Source,
        target: &Target<'_>,
    ) -> Result<(), Break> {
        if target.only_database.is_none() {
            let mut theirs: BTreeSet<Bytes> = source.libraries()?;
            theirs.retain(|source| !self.skips_unfit || target::library(source.clone()).is_ok());
            self.has_other_functions =
                theirs != target.system_hash(Library::SOURCES)?.into_values().collect();
        }
        let suspects: BTreeSet<Name> = self.suspects.drain(..).map(|(name, _)| name).collect();
        self.look_up(source, target, suspects.into_iter().collect())
    }

    /// Compares the named keys.
    pub(super) fn look_up(
        &mut self,
        source: &mut Source,
        target: &Target<'_>,
        names: Vec<Name>,
    ) -> Result<(), Break> {
        for (database, key) in names {
            let read = read_digest(target, database, &key)?;
            self.look(source, database, vec![read])?;
        }
        Ok(())
    }

    /// Compares keys of the cluster with those of the source.
    fn look(
        &mut self,
        source: &mut Source,
        database: u64,
        ours: Vec<Read<Digest>>,
    ) -> Result<(), Break> {
        let names: Vec<Name> = ours.iter().map(|read| (database, read.key.clone())).collect();
        let mut theirs: Vec<(Option<u64>, Digest, bool)> = Vec::with_capacity(names.len());
        source.read(&names, |event| {
            match (event, theirs.last_mut()) {
                (Event::Key { expires, name, database }, _) => {
                    theirs.push((
                        expires,
                        Digest::default(),
                        target::unfit_name(database, &name).is_some(),
                    ));
                }
                (Event::Item(item), Some((_, digest, _))) => digest.add(item),
                (_, last) => last.into_iter().for_each(|(.., is_unfit)| *is_unfit = true),
            }
            Ok(())
        })?;
        let slack: u64 = if source.has_exact_expiries { 0 } else { SLACK_MS };
        let now: u64 = source.now()? + slack;
        for ((name, own), (expires, digest, is_unfit)) in names.into_iter().zip(ours).zip(theirs) {
            let is_timely: bool = own
                .expires
                .zip(expires)
                .map_or(own.expires == expires, |(own, other)| own.abs_diff(other) <= slack);
            let way: &'static str = match (own.value.at(now, own.expires), digest.at(now, expires))
            {
                _ if is_unfit && self.skips_unfit => {
                    self.skipped.insert(name);
                    continue;
                }
                _ if is_unfit => "does not fit into the store",
                (own, other) if own == other && (is_timely || own == 0) => continue,
                (own, other) if own == other => "has another expiry",
                (0, _) => "is missing here",
                (_, 0) => "is only here",
                _ => "has another value",
            };
            match self.suspects.len() < SUSPECTS_MAX {
                true => self.suspects.push((name, way)),
                false => self.more_count += 1,
            }
        }
        Ok(())
    }

    /// A line for each difference that is known by name.
    pub(super) fn lines(&self) -> Vec<String> {
        let keys = self.suspects.iter().map(|(name, way)| format!("{} {way}", shown(name)));
        keys.chain(self.has_other_functions.then(|| "the functions differ".into())).collect()
    }

    pub(super) fn difference_count(&self) -> u64 {
        self.suspects.len() as u64 + self.more_count + u64::from(self.has_other_functions)
    }
}

/// Reads one key of the cluster. A missing one has an empty digest.
pub(super) fn read_digest(
    target: &Target<'_>,
    database: u64,
    key: &Bytes,
) -> Result<Read<Digest>, Failure> {
    let mut read = Read { key: key.clone(), expires: None, value: Digest::default() };
    let fits: bool = key.len() < kv_types::op::KEY_BYTES_MAX;
    let range = KeyRange {
        start: Key::new(key.clone()),
        end: fits.then(|| Key::new([&key[..], &[0]].concat())),
    };
    let mut rest = target
        .databases()
        .get(&database)
        .filter(|_| key.len() <= kv_types::op::KEY_BYTES_MAX)
        .map(|id| range.within(*id));
    if let Some((at, mut rows)) = target::list(target.session, &mut rest, None)? {
        rows.retain(|row| row.key.bytes == *key);
        target::read_all(target.session, (at, rows), Digest::add, |mut reads| {
            (read = reads.remove(0), Ok(())).1
        })?;
    }
    Ok(read)
}

fn count(sums: &mut [u64], key: &Bytes, join: fn(u64, u64) -> u64) {
    let hash: u64 = hash_of(key);
    sums[hash as usize % BUCKET_COUNT] = join(sums[hash as usize % BUCKET_COUNT], hash);
}

/// Visits the names of all keys of a database.
fn scan(source: &mut Source, database: u64, mut visit: impl FnMut(Bytes)) -> io::Result<()> {
    let mut scan = Scan::new([database]);
    while let Some(names) = scan.next_page(source)? {
        names.into_iter().for_each(|(_, key)| visit(key));
    }
    Ok(())
}
