//! The cells in which a stream keeps its groups, beside [those of its entries](kv_types::values::StreamOp).
//!
//! | name of the cell | content |
//! |---|---|
//! | `g`, group | the last id that it has got, and the number of entries that it has read |
//! | `c`, group, consumer | the time at which the consumer was last seen |
//! | `p`, group, id | an entry that is not acknowledged: time and number of its deliveries, and consumer |
//! | `q`, group, consumer, id | nothing: the same entries by consumer |
//!
//! A name that further parts follow has its length before it, and so has each word of an entry. Numbers are big endian.

use bytes::{Buf as _, Bytes};
use kv_types::values::EntryId;

/// The longest name of a group or consumer.
pub const NAME_BYTES_MAX: usize = 4_096;

/// A cell with its new content; none removes it.
pub type Edit = (Bytes, Option<Bytes>);

/// Words in a row, each behind its length.
pub fn joined<'a>(prefix: &[u8], words: impl IntoIterator<Item = &'a Bytes>) -> Bytes {
    let mut bytes = prefix.to_vec();
    for word in words {
        bytes.extend_from_slice(&(word.len() as u32).to_be_bytes());
        bytes.extend_from_slice(word);
    }
    bytes.into()
}

/// The words of such a row.
pub fn words(mut rest: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        let length = rest.try_get_u32().ok()? as usize;
        (length <= rest.len()).then(|| rest.split_to(length))
    })
}

/// A group of consumers.
#[derive(Clone, Debug)]
pub struct Group {
    /// Its name.
    pub name: Bytes,
    /// The last entry that it has got.
    pub last: EntryId,
    /// The number of entries up to `last`, removed ones included, if it is known.
    pub read: Option<u64>,
}

impl Group {
    /// The name of the cell of the group with this name.
    pub fn cell_of(name: &[u8]) -> Bytes {
        [b"g", name].concat().into()
    }

    /// The group with this name and cell.
    pub fn decode(name: Bytes, mut cell: Bytes) -> Self {
        let last = EntryId(cell.try_get_u128().unwrap_or(0));
        Self { name, last, read: cell.try_get_u64().ok() }
    }

    /// The edit that stores the group.
    pub fn saved(&self) -> Edit {
        let read = self.read.map(u64::to_be_bytes);
        let cell = [&self.last.0.to_be_bytes(), read.as_slice().as_flattened()].concat();
        (Self::cell_of(&self.name), Some(cell.into()))
    }

    /// The prefix of the cells of the group's consumers.
    pub fn consumers(&self) -> Bytes {
        joined(b"c", [&self.name])
    }

    /// The name of the cell of a consumer.
    pub fn consumer(&self, name: &[u8]) -> Bytes {
        [&self.consumers()[..], name].concat().into()
    }

    /// The edit that makes a consumer, or notes that it is alive.
    pub fn seen_at(&self, consumer: &[u8], now_ms: u64) -> Edit {
        (self.consumer(consumer), Some(now_ms.to_be_bytes().to_vec().into()))
    }

    /// The prefix of the pending entries of one consumer, or of all.
    pub fn pending(&self, consumer: Option<&Bytes>) -> Bytes {
        let prefix = if consumer.is_some() { b"q" } else { b"p" };
        joined(prefix, [&self.name].into_iter().chain(consumer))
    }

    /// The edits that replace the `old` state of a pending entry by the `new` one.
    pub fn delivery(
        &self,
        id: EntryId,
        old: Option<&Delivery>,
        new: Option<&Delivery>,
    ) -> Vec<Edit> {
        let own = |it: &Delivery| id.behind(&self.pending(Some(&it.consumer)));
        let (gone, made) =
            (old.map(|it| (own(it), None)), new.map(|it| (own(it), Some(Bytes::new()))));
        let common = (id.behind(&self.pending(None)), new.map(Delivery::encode));
        // The removal comes first, because both name the same cell if the consumer stays.
        gone.into_iter().chain(made).chain([common]).collect()
    }
}

/// The state of a pending entry.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The time of the last delivery.
    pub at_ms: u64,
    /// The number of deliveries.
    pub count: u64,
    /// The consumer that has it.
    pub consumer: Bytes,
}

impl Delivery {
    /// The state in a cell.
    pub fn decode(mut cell: Bytes) -> Self {
        let mut number = || cell.try_get_u64().unwrap_or(0);
        Self { at_ms: number(), count: number(), consumer: cell }
    }

    fn encode(&self) -> Bytes {
        [&self.at_ms.to_be_bytes(), &self.count.to_be_bytes(), &self.consumer[..]].concat().into()
    }
}
