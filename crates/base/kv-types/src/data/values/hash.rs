//! Hashes: one tree from names to fields, and one with expiry and name as its keys.
//!
//! A field that has expired stays in both until it is swept or set again. The second tree counts
//! these fields, so the length of a hash needs no look at them.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::iter;

use bytes::{Buf as _, Bytes};

use super::op::{
    ELEMENTS_MAX, End, HashOp, NAME_BYTES_MAX, OP_BYTES_MAX, Only, check_bytes, check_count,
};
use super::output::{Output, ValueError};
use super::record::{put_number, take_number};
use super::rows::Rows;
use super::set::Draws;
use super::string::{add, add_float, check_size};
use super::time::{Moment, earlier};
use super::tree::{Entry, Tree};

/// The work after which a purge leaves the other fields to the next one.
const PURGE_WORK_MAX: u64 = 1024 * 1024;

/// The stored expiries on which the results so far depend.
#[derive(Clone, Debug, Default)]
pub(super) struct Watch {
    /// The earliest one.
    pub(super) until: Option<u64>,
    /// Fields whose expiries the operations have set themselves. No other client has seen these.
    own: BTreeSet<Bytes>,
}

impl Watch {
    /// The stored field, unless it has expired.
    fn living(&mut self, moment: Moment, name: &[u8], stored: Bytes) -> Option<Field> {
        let field = Field::decode(stored);
        if field.expires.is_some_and(|end| moment.has_reached(end)) {
            return None;
        }
        self.note(name, field.expires);
        Some(field)
    }

    /// Notes the expiry of a field, and returns whether it is a stored one.
    fn note(&mut self, name: &[u8], expires: Option<u64>) -> bool {
        let is_stored = !self.own.contains(name);
        self.until = earlier(self.until, expires.filter(|_| is_stored));
        is_stored
    }
}

/// A field. It is stored as its expiry, or zero, and its value.
pub(super) struct Field {
    pub(super) expires: Option<u64>,
    pub(super) value: Bytes,
}

impl Field {
    pub(super) fn decode(mut value: Bytes) -> Self {
        Self { expires: take_number(&mut value).filter(|expires| *expires > 0), value }
    }
}

/// A hash while an operation runs on it.
pub(super) struct Hash<'a, 'r> {
    pub(super) rows: &'a mut Rows<'r>,
    pub(super) fields: &'a mut Tree,
    pub(super) expiries: &'a mut Tree,
    pub(super) moment: Moment,
    pub(super) watch: &'a mut Watch,
}

impl Hash<'_, '_> {
    pub(super) fn run(mut self, op: &HashOp) -> Result<Output, ValueError> {
        Ok(match op {
            HashOp::Len => self.len()?.into(),
            HashOp::Set(fields, only) => self.set_all(fields, *only)?.into(),
            HashOp::Get(names) => {
                let values = names.iter().map(|name| Ok(self.get(name)?.map(|field| field.value)));
                let values: Vec<Option<Bytes>> = values.collect::<Result<_, ValueError>>()?;
                check_bytes(
                    "the result",
                    values.iter().flatten().map(Bytes::len).sum(),
                    OP_BYTES_MAX,
                )?;
                Output::Values(values)
            }
            HashOp::Remove(names) => {
                let len = self.fields.len();
                for name in names {
                    if self.get(name)?.is_some() {
                        self.remove(name)?;
                    }
                }
                (len - self.fields.len()).into()
            }
            HashOp::Fields(from, count) => self.page(from, *count)?,
            HashOp::Add(name, step) => self.edit(name, |old| add(old, *step))?,
            HashOp::AddFloat(name, step) => self.edit(name, |old| add_float(old, *step))?,
            HashOp::Expire(name, expiry, when) => {
                let end = self.moment.resolve(*expiry)?;
                self.end_at(name, Some(end), |old| when.allows_expiry(old, end))?.into()
            }
            HashOp::Persist(name) => self.end_at(name, None, |old| old.is_some())?.into(),
            HashOp::Ttl(name) => {
                Output::Int(self.get(name)?.map_or(-2, |field| self.moment.left(field.expires)))
            }
        })
    }

    fn expired_count(&mut self) -> Result<u64, ValueError> {
        Ok(self.expiries.seek(self.rows, &(self.moment.at.millis() + 1).to_be_bytes())?.0)
    }

    pub(super) fn is_empty(&mut self) -> Result<bool, ValueError> {
        let len = self.fields.len();
        if len > self.expiries.len() || len == 0 {
            return Ok(len == 0);
        }
        // The hash ends with its last field.
        let (end, name) = split(self.expiries.at(self.rows, len - 1)?.key);
        let end = end.filter(|end| !self.moment.has_reached(*end));
        self.watch.note(&name, end);
        Ok(end.is_none())
    }

    fn len(&mut self) -> Result<u64, ValueError> {
        let expired = self.expired_count()?;
        self.expiries.walk(self.rows, expired..self.expiries.len(), End::Front, &mut |entry| {
            let (expires, name) = split(entry.key.clone());
            !self.watch.note(&name, expires)
        })?;
        Ok(self.fields.len() - expired)
    }

    fn get(&mut self, name: &[u8]) -> Result<Option<Field>, ValueError> {
        Ok(self
            .fields
            .seek(self.rows, name)?
            .1
            .and_then(|stored| self.watch.living(self.moment, name, stored)))
    }

    /// Passes over fields that have expired, so that the sweep changes no page.
    fn page(&mut self, from: &[u8], count: u64) -> Result<Output, ValueError> {
        let ranks = self.fields.seek(self.rows, from)?.0..self.fields.len();
        let (mut fields, mut next, mut bytes): (Vec<(Bytes, Bytes)>, Option<Bytes>, usize) =
            Default::default();
        self.fields.walk(self.rows, ranks, End::Front, &mut |entry| {
            let Some(field) = self.watch.living(self.moment, &entry.key, entry.value.clone())
            else {
                return true;
            };
            if fields.len() as u64 == count.max(1) {
                next = Some(entry.key.clone());
                return false;
            }
            bytes += entry.key.len() + field.value.len();
            fields.push((entry.key.clone(), field.value));
            bytes <= OP_BYTES_MAX && fields.len() <= ELEMENTS_MAX
        })?;
        check_count(fields.len() as u64)?;
        check_bytes("the result", bytes, OP_BYTES_MAX).map(|()| Output::Fields(fields, next))
    }

    /// Up to `count` distinct fields, or so many that may repeat if it is negative. Expired ones are drawn again.
    pub(super) fn random_fields(
        mut self,
        count: i64,
        mut draws: Draws,
    ) -> Result<Output, ValueError> {
        let (len, stored): (u64, u64) = (self.len()?, self.fields.len());
        let wanted: u64 =
            if count < 0 && len > 0 { count.unsigned_abs() } else { count.unsigned_abs().min(len) };
        check_count(wanted)?;
        let mut ranks: Box<dyn Iterator<Item = u64>> = match count {
            0.. => Box::new(draws.distinct(stored)),
            _ => Box::new(iter::repeat_with(|| draws.below(stored))),
        };
        let (mut fields, mut bytes): (Vec<(Bytes, Bytes)>, usize) = Default::default();
        while (fields.len() as u64) < wanted
            && let Some(rank) = ranks.next()
        {
            let Entry { key, value } = self.fields.at(self.rows, rank)?;
            if let Some(field) = self.watch.living(self.moment, &key, value) {
                bytes += key.len() + field.value.len();
                check_bytes("the result", bytes, OP_BYTES_MAX)?;
                fields.push((key, field.value));
            }
        }
        Ok(Output::Fields(fields, None))
    }

    fn set_all(&mut self, fields: &[(Bytes, Bytes)], only: Only) -> Result<u64, ValueError> {
        let mut added: u64 = 0;
        for (name, value) in fields {
            let exists = self.get(name)?.is_some();
            if only.allows(exists) {
                self.set(name, &Field { expires: None, value: value.clone() })?;
                added += u64::from(!exists);
            }
        }
        Ok(added)
    }

    /// Changes the value of a field, which keeps its expiry.
    fn edit(
        &mut self,
        name: &Bytes,
        change: impl FnOnce(Option<&[u8]>) -> Result<(Output, Bytes), ValueError>,
    ) -> Result<Output, ValueError> {
        let old = self.get(name)?;
        let (output, value) = change(old.as_ref().map(|old| &old.value[..]))?;
        self.set(name, &Field { expires: old.and_then(|old| old.expires), value })?;
        Ok(output)
    }

    /// Changes the expiry of a field if the old one `allows` it, and returns whether it did.
    fn end_at(
        &mut self,
        name: &Bytes,
        expires: Option<u64>,
        allows: impl FnOnce(Option<u64>) -> bool,
    ) -> Result<bool, ValueError> {
        let Some(old) = self.get(name)?.filter(|old| allows(old.expires)) else { return Ok(false) };
        self.watch.own.insert(name.clone());
        match expires.is_some_and(|end| self.moment.has_reached(end)) {
            true => self.remove(name)?,
            false => self.set(name, &Field { expires, ..old })?,
        }
        Ok(true)
    }

    fn set(&mut self, name: &Bytes, field: &Field) -> Result<(), ValueError> {
        check_bytes("the name of a field", name.len(), NAME_BYTES_MAX)?;
        check_size(field.value.len())?;
        let (_, old) = self.fields.seek(self.rows, name)?;
        self.move_expiry(name, old, field.expires)?;
        let mut stored: Vec<u8> = Vec::with_capacity(field.value.len() + 1);
        put_number(&mut stored, field.expires.unwrap_or(0));
        stored.extend_from_slice(&field.value);
        self.fields.put(self.rows, name.clone(), stored.into())
    }

    fn remove(&mut self, name: &[u8]) -> Result<(), ValueError> {
        let old = self.fields.take(self.rows, name)?;
        self.move_expiry(name, old, None)
    }

    fn move_expiry(
        &mut self,
        name: &[u8],
        stored: Option<Bytes>,
        new: Option<u64>,
    ) -> Result<(), ValueError> {
        let old = stored.and_then(|stored| Field::decode(stored).expires);
        if old == new {
            return Ok(());
        }
        let key = |expires: u64| Bytes::from([&expires.to_be_bytes(), name].concat());
        if let Some(old) = old {
            self.expiries.take(self.rows, &key(old))?;
        }
        new.map_or(Ok(()), |new| self.expiries.put(self.rows, key(new), Bytes::new()))
    }

    /// Removes up to so many fields that have expired.
    pub(super) fn purge(mut self, count_max: u64) -> Result<(), ValueError> {
        let work_left = self.rows.work_left;
        for _ in 0..self.expired_count()?.min(count_max) {
            let (_, name) = split(self.expiries.at(self.rows, 0)?.key);
            self.remove(&name)?;
            if work_left - self.rows.work_left > PURGE_WORK_MAX {
                break;
            }
        }
        Ok(())
    }

    /// The earliest expiry of a field, and the latest one if all fields have one.
    pub(super) fn expiry_span(self) -> Result<(Option<u64>, Option<u64>), ValueError> {
        let count = self.expiries.len();
        if count == 0 {
            return Ok((None, None));
        }
        let mut at = |rank: u64| self.expiries.at(self.rows, rank).map(|entry| split(entry.key).0);
        Ok((at(0)?, if count == self.fields.len() { at(count - 1)? } else { None }))
    }
}

/// The expiry and the name in a key of the second tree.
fn split(mut key: Bytes) -> (Option<u64>, Bytes) {
    (key.try_get_u64().ok(), key)
}
