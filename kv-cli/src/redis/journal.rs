//! The record of what a migration has written, so that it deletes nothing else.
//!
//! A key was written by the migration if its version is the commit timestamp of one of the migration's transactions.
//! That takes one entry per transaction instead of one per key, and also detects keys that an application overwrote.
//!
//! A transaction cannot store its own timestamp, so each one writes a *marker* key, which gets it as its version. The
//! versions are moved into a set before the markers are reused. A crash at any point therefore loses none.
//!
//! Libraries have no version of their own, and the cluster changes a hash's version when it removes expired fields.
//! Both are recognized by fingerprints of their content instead. If another build of `kv` computes different ones, it
//! only keeps more.

use kv_client::{Bytes, Key};
use kv_transfer::{Load, patiently};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::op::{KeyRange, Row};
use kv_types::values::{Op, Output, SetOp};

use super::compare::hash_of;
use super::target;
use crate::failure::Failure;
use crate::session::Session;

/// The most entries in one operation, whose work is limited.
const BATCH_ENTRIES: usize = 1_024;

pub(super) enum Entry<'a> {
    Commit(Timestamp),
    /// A part of a copied hash that has expiring fields.
    Fingerprint(u64),
    /// The code of a function library that was copied.
    Library(&'a [u8]),
    /// The ID of a server process that keys were copied from.
    Server(&'a str),
    /// The address of the source. This is the only entry once the migration has finished.
    Finished(&'a str),
}

impl Entry<'_> {
    fn encode(self) -> Bytes {
        Bytes::from(match self {
            Self::Commit(version) => format!("commit {version}").into_bytes(),
            Self::Fingerprint(hash) => format!("part {hash:x}").into_bytes(),
            Self::Library(code) => format!("library {:x}", hash_of(code)).into_bytes(),
            Self::Server(id) => format!("server {id}").into_bytes(),
            Self::Finished(address) => format!("finished {address}").into_bytes(),
        })
    }
}

pub(super) struct Journal<'a> {
    session: &'a Session,
    set: Key,
    /// The prefix of the marker keys.
    pub(super) markers: Key,
}

impl<'a> Journal<'a> {
    /// The hash tag puts the journal on the shard of the migration's note, which every transaction reads anyway.
    pub(super) fn new(session: &'a Session, keyspace: KeyspaceId, note: &str) -> Self {
        let key = |suffix: &str| Key { keyspace, bytes: format!("{{{note}}}.{suffix}").into() };
        Self { session, set: key("journal"), markers: key("marker.") }
    }

    fn run(&self, op: SetOp) -> Result<Output, Failure> {
        let cluster = self.session.cluster();
        let run = || cluster.run(&self.set, Op::Set(op.clone()), None);
        Ok(self.session.client.wait(patiently(&cluster.store, run))?)
    }

    pub(super) fn add<'e>(
        &self,
        entries: impl IntoIterator<Item = Entry<'e>>,
    ) -> Result<(), Failure> {
        let members: Vec<Bytes> = entries.into_iter().map(Entry::encode).collect();
        members
            .chunks(BATCH_ENTRIES)
            .try_for_each(|batch| self.run(SetOp::Add(batch.to_vec())).map(drop))
    }

    pub(super) fn contains_each<'e>(
        &self,
        entries: impl IntoIterator<Item = Entry<'e>>,
    ) -> Result<Vec<bool>, Failure> {
        let members: Vec<Bytes> = entries.into_iter().map(Entry::encode).collect();
        let mut all: Vec<bool> = Vec::new();
        for batch in members.chunks(BATCH_ENTRIES) {
            let Output::Ints(found) = self.run(SetOp::Contains(batch.to_vec()))? else {
                unreachable!("a membership test returns a number for each member")
            };
            all.extend(found.into_iter().map(|flag| flag == 1));
        }
        Ok(all)
    }

    pub(super) fn contains(&self, entry: Entry<'_>) -> Result<bool, Failure> {
        Ok(self.contains_each([entry])? == [true])
    }

    fn marker_rows(&self) -> Result<Vec<Row>, Failure> {
        let end = Key::new([&self.markers.bytes[..], &[u8::MAX]].concat());
        let range = KeyRange { start: Key::new(self.markers.bytes.clone()), end: Some(end) };
        let (mut rest, mut all) = (Some(range.within(self.set.keyspace)), Vec::<Row>::new());
        while let Some((_, rows)) = target::list(self.session, &mut rest, None)? {
            all.extend(rows);
        }
        Ok(all)
    }

    /// Records the transactions that last wrote the markers. Returns false if there are no markers.
    pub(super) fn record_commits(&self) -> Result<bool, Failure> {
        let markers: Vec<Row> = self.marker_rows()?;
        self.add(markers.iter().map(|row| Entry::Commit(row.found.version)))?;
        Ok(!markers.is_empty())
    }

    pub(super) fn clear(&self) -> Result<(), Failure> {
        let (mut deletions, client) = (Load::default(), &self.session.client);
        for key in self.marker_rows()?.into_iter().map(|row| row.key).chain([self.set.clone()]) {
            deletions.begin(key, None);
        }
        Ok(client.wait(deletions.store(client.store(), None))?)
    }
}
