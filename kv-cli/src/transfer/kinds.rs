//! The check that each record of an import finds its key with a type that it can add to.
//!
//! Strings and lists replace their keys, so only the keys of other collections are remembered.

use std::collections::BTreeMap;
use std::thread;

use kv_client::blocking::Client;
use kv_client::values::Kind;
use kv_client::{Bytes, ClientError};

use super::record::{Record, quoted};

/// The number of keys that are asked for at a time.
const READERS_MAX: usize = 32;

/// The keys that records add to, each with its type so far.
#[derive(Default)]
pub(super) struct Kinds(BTreeMap<Bytes, Option<Kind>>);

fn adds(record: &Record) -> bool {
    !matches!(record.item.kind(), Kind::String | Kind::List)
}

impl Kinds {
    /// Notes a record of the first pass.
    pub(super) fn note(&mut self, record: &Record) {
        if adds(record) && !self.0.contains_key(&record.key) {
            self.0.insert(Bytes::copy_from_slice(&record.key), None);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Learns the types that the keys have in the store.
    pub(super) fn fetch(&mut self, client: &Client) -> Result<(), ClientError> {
        let mut all: Vec<(&Bytes, &mut Option<Kind>)> = self.0.iter_mut().collect();
        let share: usize = all.len().div_ceil(READERS_MAX).max(1);
        let read = |share: &mut [(&Bytes, &mut Option<Kind>)]| {
            share
                .iter_mut()
                .try_for_each(|(key, kind)| client.key((*key).clone()).kind().map(|it| **kind = it))
        };
        thread::scope(|scope| {
            let readers: Vec<_> =
                all.chunks_mut(share).map(|it| scope.spawn(move || read(it))).collect();
            readers.into_iter().try_for_each(|reader| reader.join().expect("a read does not panic"))
        })
    }

    /// Follows a record of a further pass, or returns its mistake.
    pub(super) fn follow(&mut self, record: &Record, is_eventual: bool) -> Result<(), String> {
        let (key, kind) = (&record.key, record.item.kind());
        if is_eventual && matches!(kind, Kind::List | Kind::Stream) {
            return Err(format!(
                "key {} is a {kind}, which an eventual keyspace cannot hold",
                quoted(key)
            ));
        }
        match self.0.get_mut(key).and_then(|known| known.replace(kind)) {
            Some(before) if before != kind && adds(record) => Err(format!(
                "key {} is a {before} by then, and takes no element of a {kind}",
                quoted(key)
            )),
            Some(_) | None => Ok(()),
        }
    }
}
