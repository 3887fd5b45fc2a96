//! Plans a transaction: its branches and its writes. Nothing is written until all checks have passed.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;

use super::leases::Lease;
use super::rows::Rows;
use crate::etcd::{
    self, Actor, Applied, Compare, DELETED_KEY_BYTES_MAX, DELETED_KEYS_MAX, Detail, Failure, Keys,
    Metadata, Put, Step,
};
use crate::id::Timestamp;
use crate::machine::view::ReadView;
use crate::op::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::revision::{HEADER_BYTES, Header};

/// The most bytes that a transaction reads. The node's other shards wait meanwhile.
const READ_BYTES_MAX: u64 = 512 << 20;
/// The most bytes of values that it writes. They are all in memory at once.
const WRITTEN_BYTES_MAX: usize = 32 << 20;
/// What a key counts beside its bytes.
const KEY_OVERHEAD: u64 = 128;

/// Why a request has stopped.
pub(super) enum Stop<E> {
    Failed(Failure),
    Unreadable(E),
}

impl<E> From<E> for Stop<E> {
    fn from(error: E) -> Self {
        Self::Unreadable(error)
    }
}

pub(super) fn require<E>(holds: bool, failure: Failure) -> Result<(), Stop<E>> {
    if holds { Ok(()) } else { Err(Stop::Failed(failure)) }
}

/// What a request is going to do.
#[derive(Default)]
pub(super) struct Plan {
    pub(super) result: Applied,
    /// The keys and their stored strings, in the order of the operations.
    pub(super) writes: Vec<(Bytes, Option<Bytes>)>,
    /// The bytes by which the keyspace grows.
    pub(super) growth: i64,
}

pub(super) struct Planner<'a, 'b, V> {
    rows: &'a mut Rows<'b, V>,
    plan: &'a mut Plan,
    actor: &'a Actor,
    at: Timestamp,
    put: BTreeSet<Bytes>,
    deleted: BTreeSet<Bytes>,
    /// The leases of the puts, with those keys counted.
    leases: BTreeMap<i64, Lease>,
    read_bytes: u64,
    written_bytes: usize,
    deleted_key_bytes: usize,
    previous_bytes: u64,
}

fn stored_size(key: &[u8], metadata: &Metadata) -> i64 {
    (key.len() + HEADER_BYTES) as i64 + metadata.size.cast_signed()
}

impl<'a, 'b, V: ReadView> Planner<'a, 'b, V> {
    pub(super) fn new(
        rows: &'a mut Rows<'b, V>,
        plan: &'a mut Plan,
        actor: &'a Actor,
        at: Timestamp,
    ) -> Self {
        Self {
            rows,
            plan,
            actor,
            at,
            put: BTreeSet::new(),
            deleted: BTreeSet::new(),
            leases: BTreeMap::new(),
            read_bytes: 0,
            written_bytes: 0,
            deleted_key_bytes: 0,
            previous_bytes: 0,
        }
    }

    pub(super) fn run(
        mut self,
        steps: &[Step],
        previous_bytes_max: u64,
    ) -> Result<(), Stop<V::Error>> {
        let mut branches: Vec<Range<usize>> = vec![Range { start: 0, end: steps.len() }];
        let mut revisions: Vec<i64> = Vec::new();
        while let Some(branch) = branches.last_mut() {
            let Some(index) = branch.next() else {
                branches.pop();
                continue;
            };
            match &steps[index] {
                Step::If { compares, success, failure } => {
                    let middle: usize = branch.start.saturating_add(*success as usize);
                    let end: usize = middle.saturating_add(*failure as usize);
                    require(end <= branch.end, Failure::Invalid)?;
                    branch.start = end;
                    let holds: bool = self.all_hold(compares)?;
                    self.plan.result.branches.push(holds);
                    branches.push(if holds { index + 1..middle } else { middle..end });
                }
                Step::Put(put) => self.put(put)?,
                Step::Delete { keys, returns_previous } => self.delete(keys, *returns_previous)?,
                Step::Read(revision) => revisions.push(*revision),
            }
        }
        // etcd reports the errors of puts first.
        for revision in revisions {
            require(revision <= self.rows.state.revision_at(self.at), Failure::Future)?;
            require(revision >= self.rows.state.compacted, Failure::Compacted)?;
        }
        require(self.previous_bytes <= previous_bytes_max, Failure::PreviousTooLarge)
    }

    fn all_hold(&mut self, compares: &[Compare]) -> Result<bool, Stop<V::Error>> {
        for compare in compares {
            let (detail, mut holds): (Detail, Option<bool>) = (compare.detail(), None);
            self.rows.visit_heads(&compare.keys, 16, |rows, key, head| {
                self.read_bytes += KEY_OVERHEAD + key.len() as u64;
                if head.exists() {
                    let entry = rows.entry(key, head, detail)?;
                    self.read_bytes += entry.value.len() as u64;
                    holds = Some(compare.holds_for(&entry));
                }
                Ok(holds != Some(false) && self.read_bytes <= READ_BYTES_MAX)
            })?;
            require(self.read_bytes <= READ_BYTES_MAX, Failure::TooMuchWork)?;
            if !holds.unwrap_or_else(|| compare.holds_without_keys()) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn put(&mut self, Put { key, value, lease, imported }: &Put) -> Result<(), Stop<V::Error>> {
        require(etcd::is_key(key) && key.len() <= KEY_BYTES_MAX, Failure::Invalid)?;
        require(
            !self.deleted.contains(key) && self.put.insert(key.clone()),
            Failure::DuplicateKey,
        )?;
        let previous: Option<Metadata> = self.rows.head(key)?.filter(Metadata::exists);
        let kept = || previous.ok_or(Stop::Failed(Failure::NoKey));
        let value: Bytes = match value {
            Some(value) => value.clone(),
            None => self.rows.entry(key.clone(), kept()?, Detail::Values)?.value,
        };
        let lease: i64 = match *lease {
            Some(0) => 0,
            Some(id) => self.attach(id, key, previous)?,
            None => kept()?.lease,
        };
        self.written_bytes += key.len() + value.len();
        let fits: bool = HEADER_BYTES + value.len() <= VALUE_BYTES_MAX;
        require(fits && self.written_bytes <= WRITTEN_BYTES_MAX, Failure::TooMuchWork)?;

        let revision: i64 = self.rows.state.next_revision(self.at);
        let shown = previous.map(|previous| self.rows.shown_metadata(previous));
        let mut header = Header::next(shown.as_ref().map(Metadata::header), lease);
        if let Some((create_revision, write_count)) = *imported {
            require(create_revision < revision, Failure::Future)?;
            header = Header { create_revision, write_count, lease };
        }
        require(header.is_plausible(), Failure::Invalid)?;
        if header.create_revision == 0 {
            header.create_revision = revision;
        }
        self.plan.growth += (key.len() + HEADER_BYTES + value.len()) as i64;
        self.plan.growth -= previous.map_or(0, |it| stored_size(key, &it));
        self.plan.writes.push((key.clone(), Some(header.encode(&value))));
        Ok(())
    }

    /// Checks that a lease can take a key. Its revocation must be able to delete them all.
    fn attach(
        &mut self,
        id: i64,
        key: &[u8],
        previous: Option<Metadata>,
    ) -> Result<i64, Stop<V::Error>> {
        let mut lease: Lease = match self.leases.get(&id) {
            Some(lease) => *lease,
            None => self.rows.usable_lease(id, self.actor)?.map_err(Stop::Failed)?,
        };
        if previous.is_none_or(|previous| previous.lease != id) {
            lease.key_count += 1;
            lease.key_bytes += key.len() as u64;
            require(lease.key_count <= DELETED_KEYS_MAX as u64, Failure::LeaseFull)?;
            require(lease.key_bytes <= DELETED_KEY_BYTES_MAX as u64, Failure::LeaseFull)?;
        }
        self.leases.insert(id, lease);
        Ok(id)
    }

    fn delete(&mut self, keys: &Keys, returns_previous: bool) -> Result<(), Stop<V::Error>> {
        let overwrites_put: bool =
            !keys.is_empty() && self.put.range::<Bytes, _>(keys.clone()).next().is_some();
        require(!overwrites_put, Failure::DuplicateKey)?;
        let before: usize = self.deleted.len();
        let stop = self.rows.visit_heads(keys, 16, |_, key, head| {
            self.read_bytes += KEY_OVERHEAD + key.len() as u64;
            if head.exists() && self.deleted.insert(key.clone()) {
                // The writer reads each row that it deletes.
                self.read_bytes += head.size;
                self.deleted_key_bytes += key.len();
                if returns_previous {
                    self.previous_bytes += KEY_OVERHEAD + key.len() as u64 + head.size;
                }
                self.plan.growth -= stored_size(&key, &head);
                self.plan.writes.push((key, None));
            }
            Ok(self.read_bytes <= READ_BYTES_MAX
                && self.deleted.len() <= DELETED_KEYS_MAX
                && self.deleted_key_bytes <= DELETED_KEY_BYTES_MAX)
        })?;
        self.plan.result.deleted_counts.push((self.deleted.len() - before) as u64);
        require(stop.is_none(), Failure::TooMuchWork)
    }
}
