//! Answers to [`Inspection`]s.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use super::view::{ReadView, StoredPage, joined, with_rows};
use super::{Machine, Query};
use crate::codec;
use crate::id::{KeyspaceId, Timestamp};
use crate::keyspace::Catalog;
use crate::op::{Key, PageLimit};
use crate::read::{Answer, Inspection};
use crate::values::{
    Datum, Done, ErrorKind, HashOp, Head, Kind, ListOp, Op, Output, Patch, SetOp, Slot, SortedOp,
    StreamOp, Trial, ValueError, WORK_MAX,
};

/// The reads and the bytes after which a read of many keys stops, so that it does not hold up its shard.
const READS_MAX: usize = 1_024;
const BYTES_MAX: usize = 1024 * 1024;

impl Machine {
    pub(super) fn inspect<V: ReadView>(
        &self,
        view: &V,
        inspection: &Inspection,
        mut at: Timestamp,
    ) -> Result<Answer, V::Error> {
        let result: Result<Output, ValueError> = match inspection {
            Inspection::KeyCount(keyspace) => {
                Ok(self.key_count(view, *keyspace, at)?.map_or(Output::None, Output::from))
            }
            Inspection::Retention(keyspace) => {
                let ms: u64 = self.ledger.retention_ms(*keyspace).unwrap_or(0);
                Ok(Output::Ints([self.retained_bytes(*keyspace), ms].map(u64::cast_signed).into()))
            }
            Inspection::KeyAt(_, rank) => {
                let rows: u32 = u32::try_from(*rank).map_or(u32::MAX, |it| it.saturating_add(1));
                let limit: PageLimit = PageLimit { rows, ..PageLimit::MAX }.clamped();
                let StoredPage { mut rows, .. } = view.page(&inspection.keys(), at, limit)?;
                rows.retain(|(.., datum)| datum.lives_at(at));
                let place: Option<u64> = rank.checked_rem(rows.len() as u64);
                Ok(place.map(|place| rows.swap_remove(place as usize).0.bytes).into())
            }
            Inspection::StringCount(range) => {
                let StoredPage { rows, next } = view.page(range, at, PageLimit::MAX)?;
                let strings =
                    rows.iter().filter(|(.., it)| it.kind() == Kind::String && it.lives_at(at));
                let count: Bytes = Bytes::copy_from_slice(&(strings.count() as u64).to_be_bytes());
                Ok(Output::Values([Some(count), next.map(|key| key.bytes)].into()))
            }
            Inspection::ReplicaTime(range) => {
                (at, _) = self.mark(range);
                Ok(Output::None)
            }
            Inspection::ReplicaPage(range, _) if at > self.mark(range).0 => {
                Err(ErrorKind::Invalid.because("this replica has not reached the timestamp"))
            }
            Inspection::ReplicaPage(range, limit) => {
                let scan = Query::Scan { range: range.clone().closed(), limit: limit.clamped() };
                return super::answer(view, &scan, at);
            }
            Inspection::ReplicaCatalog => {
                let catalog = Catalog::clone(&self.ledger.catalog).without_retired();
                Ok(Output::Bytes(codec::encode(&catalog).into()))
            }
            Inspection::Etcd(read) => match self.read_etcd(view, read, at)? {
                Some(reply) => Ok(Output::Bytes(reply)),
                None => return Ok(Answer::NeedsTime { next: None }),
            },
            Inspection::Elements(keyspace, reads) => Ok(elements(view, *keyspace, reads, at)?),
            Inspection::ChangedKeys(keyspace, from) => {
                self.changed_keys(view, *keyspace, from, at)?
            }
            Inspection::Heads { keyspace, keys, string_bytes_max } => {
                heads(view, (*keyspace, keys), *string_bytes_max, at)?
            }
            Inspection::Patch { key, since } => patch(view, key, [at.min(*since), at])?,
            Inspection::RandomFields { key: key @ Key { keyspace, .. }, count, seed } => {
                let head: Option<Datum> = view.newest(key, at)?.and_then(|(_, head)| head);
                with_rows(view, at, |fetch| {
                    Slot::open((*keyspace, head), fetch, at.into(), WORK_MAX)?
                        .random_fields(*count, *seed)
                })?
            }
        };
        let done = Done { moment: Some(at.into()), result };
        Ok(Answer::Tried(Box::new(Trial { done, after: None, work: 0 })))
    }
}

/// Answers [`Inspection::Elements`]. All its reads together get the work of one operation.
fn elements<V: ReadView>(
    view: &V,
    keyspace: KeyspaceId,
    reads: &[(Bytes, Op)],
    at: Timestamp,
) -> Result<Output, V::Error> {
    let is_allowed = |op: &Op| {
        let is_listing: bool = matches!(
            op,
            Op::List(ListOp::Range(..))
                | Op::Set(SetOp::Members(..))
                | Op::Sorted(SortedOp::Range { .. })
                | Op::Hash(HashOp::Fields(..) | HashOp::Ttl(_))
                | Op::Stream(StreamOp::Cells(..))
        );
        is_listing && op.check().is_ok()
    };
    let (mut results, mut bytes, mut work_left) = (Vec::<Option<Bytes>>::new(), 0, WORK_MAX);
    for of_key in reads[..reads.len().min(READS_MAX)].chunk_by(|one, other| one.0 == other.0) {
        let key = Key { keyspace, bytes: of_key[0].0.clone() };
        let head: Option<Datum> = view.newest(&key, at)?.and_then(|(_, head)| head);
        let read: Result<(), ValueError> = with_rows(view, at, |fetch| {
            let mut slot = Slot::open((keyspace, head), fetch, at.into(), work_left)?;
            for (_, op) in of_key.iter().take_while(|(_, op)| is_allowed(op)) {
                let encoded: Vec<u8> = codec::encode(&slot.run(op)?);
                bytes += encoded.len();
                results.push(Some(encoded.into()));
                if bytes >= BYTES_MAX {
                    break;
                }
            }
            work_left = slot.work_left();
            Ok(())
        })?;
        if read.is_err() || bytes >= BYTES_MAX || !of_key.iter().all(|(_, op)| is_allowed(op)) {
            break;
        }
    }
    Ok(Output::Values(results))
}

/// The version and row of a key, unless it is missing or has expired.
fn living<V: ReadView>(
    view: &V,
    key: &Key,
    at: Timestamp,
) -> Result<Option<(Timestamp, Datum)>, V::Error> {
    let (version, datum) = view.newest(key, at)?.unwrap_or_default();
    Ok(datum.filter(|datum| datum.lives_at(at)).map(|datum| (version, datum)))
}

/// Answers [`Inspection::Heads`].
fn heads<V: ReadView>(
    view: &V,
    (keyspace, keys): (KeyspaceId, &[Bytes]),
    string_bytes_max: u32,
    at: Timestamp,
) -> Result<Result<Output, ValueError>, V::Error> {
    let mut heads: Vec<Option<(Timestamp, Head)>> = Vec::new();
    let mut bytes = 0;
    for key in keys.iter().take(READS_MAX) {
        let key = Key { keyspace, bytes: key.clone() };
        let Some((version, mut datum)) = living(view, &key, at)? else {
            heads.push(None);
            continue;
        };
        if datum.joined_size() <= string_bytes_max as usize {
            datum = joined(view, &key, datum, at)?;
        }
        bytes += datum.size();
        match Head::of(datum, string_bytes_max) {
            Ok(head) => heads.push(Some((version, head))),
            Err(error) => return Ok(Err(error)),
        }
        if bytes >= BYTES_MAX {
            break;
        }
    }
    Ok(Ok(Output::Bytes(codec::encode(&heads).into())))
}

/// Answers [`Inspection::Patch`].
fn patch<V: ReadView>(
    view: &V,
    key: &Key,
    [since, at]: [Timestamp; 2],
) -> Result<Result<Output, ValueError>, V::Error> {
    let (Some((_, old)), Some((_, new))) = (living(view, key, since)?, living(view, key, at)?)
    else {
        return Ok(Ok(Output::None));
    };
    let mut failure: Option<V::Error> = None;
    let patch = Patch::between(key.keyspace, [(since, old), (at, new)], &mut |row, at| {
        let (version, datum) =
            view.newest(row, at).map_err(|error| failure = Some(error)).ok()??;
        Some((version, datum?.into_string().ok()?))
    });
    let encode = |patch: Patch| Output::Bytes(codec::encode(&patch).into());
    failure.map_or(Ok(()), Err)?;
    Ok(patch.map(|patch| patch.map_or(Output::None, encode)))
}
