//! The items of one key, read page by page.

use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kv_client::blocking::Snapshot;
use kv_client::values::{End, ErrorKind, Kind, Span, Ttl};
use kv_client::{Bytes, ClientError, KeyInfo};

use super::record::{Item, quoted};
use crate::failure::Failure;

/// The largest string that comes with the listing. The client holds one of them for each shard, so
/// larger ones are read one by one.
pub(super) const STRING_BYTES_MAX: u32 = 16 * 1024;
/// The most elements that are read at a time.
const PAGE_ELEMENTS: u64 = 1_024;

/// A key at the moment of a snapshot.
pub(super) struct Value<'a> {
    pub(super) snapshot: &'a Snapshot,
    pub(super) info: &'a KeyInfo,
}

impl Value<'_> {
    pub(super) fn visit(
        &self,
        mut visit: impl FnMut(Item) -> io::Result<()>,
    ) -> Result<(), Failure> {
        let (mut done, mut last, mut count): (u64, Option<Bytes>, u64) = (0, None, PAGE_ELEMENTS);
        loop {
            let items = match self.page(done, last.clone(), count) {
                Err(Failure::Client(error))
                    if count > 1 && error.kind() == Some(ErrorKind::TooLarge) =>
                {
                    count = count.div_ceil(8);
                    continue;
                }
                result => result?,
            };
            let is_last = (items.len() as u64) < count || self.info.kind == Kind::String;
            if let Some(Item::Member(name) | Item::Field { name, .. } | Item::Cell { name, .. }) =
                items.last()
            {
                last = Some(name.clone());
            }
            items.into_iter().try_for_each(&mut visit)?;
            if is_last {
                return Ok(());
            }
            (done, count) = (done + count, PAGE_ELEMENTS.min(2 * count));
        }
    }

    /// Up to `count` items behind the first `done` ones, of which the `last` one had this name.
    fn page(&self, done: u64, last: Option<Bytes>, count: u64) -> Result<Vec<Item>, Failure> {
        let (snapshot, key) = (self.snapshot, self.info.key.clone());
        let (first, end) = (done.cast_signed(), (done + count - 1).cast_signed());
        let from: Vec<u8> =
            last.as_ref().map(|name| [&name[..], &[0]].concat()).unwrap_or_default();
        Ok(match (self.info.kind, &self.info.string) {
            (_, Some(string)) => vec![Item::String(string.clone())],
            (Kind::String, _) => {
                let values: Vec<Bytes> = match snapshot.string(key.clone()).get() {
                    Err(error) if error.kind() == Some(ErrorKind::Conflict) => {
                        snapshot.siblings(key)?.values
                    }
                    value => value?.into_iter().collect(),
                };
                values.into_iter().map(Item::String).collect()
            }
            (Kind::List, _) => {
                let elements = (first..).zip(snapshot.list(key).range(first, end)?);
                elements.map(|(index, value)| Item::Element { index, value }).collect()
            }
            (Kind::Set, _) => {
                snapshot.set(key).page(last, count)?.into_iter().map(Item::Member).collect()
            }
            (Kind::SortedSet, _) => {
                let members =
                    snapshot.sorted_set(key).range(Span::Ranks(first, end), End::Front)?;
                members.into_iter().map(|(member, score)| Item::Scored { member, score }).collect()
            }
            (Kind::Hash, _) => {
                let field = |(name, value)| {
                    Ok(Item::Field { expires: self.expiry_of(&name)?, name, value })
                };
                let fields = snapshot.hash(key).page(from, count)?.fields;
                fields.into_iter().map(field).collect::<Result<Vec<Item>, ClientError>>()?
            }
            (Kind::Stream, _) => {
                let cells = snapshot.stream(key).cells(from, count)?.fields;
                cells.into_iter().map(|(name, value)| Item::Cell { name, value }).collect()
            }
            (kind, _) => {
                return Err(Failure::Usage(format!(
                    "key {}: a {kind} cannot be exported",
                    quoted(&key)
                )));
            }
        })
    }

    fn expiry_of(&self, field: &Bytes) -> Result<Option<SystemTime>, ClientError> {
        if self.info.has_expiring_fields
            && let Ttl::Left(left) = self.snapshot.hash(self.info.key.clone()).ttl(field.clone())?
        {
            let now = Duration::from_millis(self.snapshot.timestamp().millis());
            return Ok(Some(UNIX_EPOCH + now + left));
        }
        Ok(None)
    }
}
