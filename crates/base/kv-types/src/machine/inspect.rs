//! Answers to [`Inspection`]s.

use alloc::boxed::Box;

use bytes::Bytes;

use super::Machine;
use super::view::{ReadView, StoredPage, with_rows};
use crate::id::Timestamp;
use crate::op::{Key, PageLimit};
use crate::read::{Answer, Inspection};
use crate::values::{Datum, Done, Kind, Output, Slot, Trial, ValueError, WORK_MAX};

impl Machine {
    pub(super) fn inspect<V: ReadView>(
        &self,
        view: &V,
        inspection: &Inspection,
        at: Timestamp,
    ) -> Result<Answer, V::Error> {
        let result: Result<Output, ValueError> = match inspection {
            Inspection::KeyCount(keyspace) => {
                Ok(self.key_count(view, *keyspace, at)?.map_or(Output::None, Output::from))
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
