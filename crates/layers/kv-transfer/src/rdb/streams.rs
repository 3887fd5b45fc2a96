//! Streams: listpacks of entries, whose ids count from that of their listpack, and then the groups.

use std::collections::BTreeMap;
use std::io::Read;

use bytes::{Buf as _, Bytes};
use kv_types::op::VALUE_BYTES_MAX;
use kv_types::values::{EntryId, Facts, StreamOp};

use super::packed::{Form, Listpack, Packed};
use super::reader::{Reader, Reading};
use super::writer::Out;
use super::{Flaw, Stop};
use crate::groups::{self, Delivery, Edit, Group, NAME_BYTES_MAX, joined};
use crate::record::Item;

/// The flags of an entry: it is deleted; it has the fields of its listpack, and names only their values.
const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;
/// The types from which on a stream has counters, times of activity, producers, and entries without a consumer.
const COUNTERS: u8 = 19;
const ACTIVITY: u8 = 21;
const PRODUCERS: u8 = 26;
const RELEASES: u8 = 27;
/// The most pending entries of a group. Their consumers are told only behind all of them.
const PENDING_MAX: usize = 1_000_000;
/// The entries and bytes at which a listpack ends, as in Redis.
const NODE_ENTRIES: usize = 100;
const NODE_BYTES: usize = 4_096;

impl<R: Read, E> Reader<'_, R, E> {
    pub(super) fn stream(&mut self, kind: u8) -> Reading<E> {
        for _ in 0..self.input.length()? {
            let base = self
                .input
                .string()?
                .ok()
                .and_then(|id| Some(u128::from_be_bytes(id[..].try_into().ok()?)));
            let base = EntryId(base.ok_or_else(|| self.input.flaw("a listpack ID is corrupt"))?);
            if let Some(packed) = self.open(Form::Listpack)? {
                self.entries(base, packed).ok_or_else(|| self.damaged(Form::Listpack))??;
            }
        }
        let mut facts =
            Facts { added: self.input.length()?, last: self.id()?, deleted: EntryId(0) };
        if kind >= COUNTERS {
            (_, facts.deleted, facts.added) = (self.id()?, self.id()?, self.input.length()?);
        }
        self.cell((Facts::CELL, Some(facts.encode())))?;
        (0..self.input.length()?).try_for_each(|_| self.group(kind))?;
        if kind >= PRODUCERS {
            _ = (self.input.length()?, self.input.length()?);
            for _ in 0..self.input.length()? {
                _ = self.input.string()?;
                (0..self.input.length()?)
                    .try_for_each(|_| self.input.string().and_then(|_| self.id()).map(drop))?;
            }
            _ = (self.input.length()?, self.input.length()?);
        }
        Ok(())
    }

    fn id(&mut self) -> Result<EntryId, Flaw> {
        Ok(EntryId::new(self.input.length()?, self.input.length()?))
    }

    fn cell(&mut self, (name, content): Edit) -> Reading<E> {
        self.item(Item::Cell { name, value: content.unwrap_or_default() })
    }

    /// Tells the entries of a listpack; none if it is damaged.
    fn entries(&mut self, base: EntryId, mut packed: Packed) -> Option<Reading<E>> {
        let [_, _, field_count] = [packed.parsed::<usize>()?, packed.parsed()?, packed.parsed()?];
        let fields: Vec<Bytes> = (0..field_count)
            .map(|_| packed.next().filter(|_| field_count <= 1 << 20))
            .collect::<Option<_>>()?;
        packed.next()?;
        while !packed.is_empty() {
            let [flags, millis, count] =
                [packed.parsed::<i64>()?, packed.parsed()?, packed.parsed()?];
            let id = EntryId::new(
                base.millis().wrapping_add_signed(millis),
                (base.0 as u64).wrapping_add_signed(count),
            );
            let has_same: bool = flags & SAME_FIELDS != 0;
            let (mut content, mut bytes): (Vec<u8>, u64) = Default::default();
            for at in 0..if has_same { field_count } else { packed.parsed()? } {
                let pair: [Bytes; 2] = [
                    if has_same { fields.get(at)?.clone() } else { packed.next()? },
                    packed.next()?,
                ];
                bytes += (8 + pair[0].len() + pair[1].len()) as u64;
                if bytes <= VALUE_BYTES_MAX as u64 {
                    content.extend_from_slice(&joined(b"", &pair));
                }
            }
            packed.next()?;
            if flags & DELETED == 0 {
                let kept =
                    if content.len() as u64 == bytes { Ok(content.into()) } else { Err(bytes) };
                let content = self.fitting(kept, "an entry", VALUE_BYTES_MAX);
                if let error @ Err(_) =
                    content.and_then(|it| self.cell((id.behind(StreamOp::ENTRY), Some(it))))
                {
                    return Some(error);
                }
            }
        }
        Some(Ok(()))
    }

    fn name(&mut self) -> Result<Bytes, Stop<E>> {
        let name = self.input.string()?;
        self.fitting(name, "the name of a group or consumer", NAME_BYTES_MAX)
    }

    fn group(&mut self, kind: u8) -> Reading<E> {
        let (name, last) = (self.name()?, self.id()?);
        let read: Option<u64> = (kind >= COUNTERS).then(|| self.input.length()).transpose()?;
        let group = Group { name, last, read: read.filter(|count| *count != u64::MAX) };
        self.cell(group.saved())?;
        let mut pending: BTreeMap<EntryId, (u64, u64)> = BTreeMap::new();
        for _ in 0..self.input.length()? {
            let id = EntryId(u128::from_be_bytes(self.input.array()?));
            let delivery: (u64, u64) =
                (self.input.time()?.max(0).cast_unsigned(), self.input.length()?);
            match pending.len() < PENDING_MAX {
                true => _ = pending.insert(id, delivery),
                false => {
                    self.unfit(format!("a group has more than {PENDING_MAX} pending entries"))?
                }
            }
        }
        let mut assign = |reader: &mut Self, consumer: &Bytes| {
            let id = EntryId(u128::from_be_bytes(reader.input.array()?));
            let Some((at_ms, count)) = pending.remove(&id) else { return Ok(()) };
            let delivery = Delivery { at_ms, count, consumer: consumer.clone() };
            group
                .delivery(id, None, Some(&delivery))
                .into_iter()
                .try_for_each(|edit| reader.cell(edit))
        };
        for _ in 0..self.input.length()? {
            let (consumer, seen) = (self.name()?, self.input.time()?);
            (kind >= ACTIVITY).then(|| self.input.time()).transpose()?;
            self.cell(group.seen_at(&consumer, seen.max(0).cast_unsigned()))?;
            (0..self.input.length()?).try_for_each(|_| assign(self, &consumer))?;
        }
        // Every pending entry has a consumer here, so those that Redis has released go to one without a name.
        let released: u64 = if kind >= RELEASES { self.input.length()? } else { 0 };
        if released > 0 {
            self.cell(group.seen_at(b"", 0))?;
        }
        (0..released).try_for_each(|_| assign(self, &Bytes::new()))
    }
}

/// Writes the stream with these cells, with its counters or without.
pub(super) fn write(cells: &BTreeMap<Bytes, Bytes>, has_counters: bool, out: &mut Out) {
    let below = |prefix: Bytes| {
        cells.range(prefix.clone()..).take_while(move |(name, _)| name.starts_with(&prefix))
    };
    let entries: Vec<(EntryId, &Bytes)> = below(StreamOp::ENTRIES.start)
        .map(|(name, content)| (EntryId::ending(name), content))
        .collect();
    let (mut nodes, mut node_count, mut rest) = (Out::default(), 0, &entries[..]);
    while let [(base, _), ..] = rest {
        nodes.string(&base.0.to_be_bytes());
        nodes.string(&node(*base, &mut rest));
        node_count += 1;
    }
    out.length(node_count);
    out.0.extend(nodes.0);
    let id = |out: &mut Out, id: EntryId| {
        [id.millis(), id.0 as u64].into_iter().for_each(|half| out.length(half))
    };
    let facts: Facts = Facts::decode(cells.get(&Facts::CELL).map_or(&[], |cell| cell));
    out.length(entries.len() as u64);
    id(out, facts.last);
    if has_counters {
        id(out, entries.first().map_or(EntryId(0), |(first, _)| *first));
        id(out, facts.deleted);
        out.length(facts.added);
    }
    out.length(below(Group::cell_of(b"")).count() as u64);
    for (name, cell) in below(Group::cell_of(b"")) {
        let group: Group = Group::decode(name.slice(1..), cell.clone());
        out.string(&group.name);
        id(out, group.last);
        if has_counters {
            out.length(group.read.unwrap_or(u64::MAX));
        }
        out.length(below(group.pending(None)).count() as u64);
        for (name, cell) in below(group.pending(None)) {
            let Delivery { at_ms, count, .. } = Delivery::decode(cell.clone());
            out.0.extend(
                EntryId::ending(name).0.to_be_bytes().into_iter().chain(at_ms.to_le_bytes()),
            );
            out.length(count);
        }
        out.length(below(group.consumers()).count() as u64);
        for (name, seen) in below(group.consumers()) {
            let consumer: Bytes = name.slice(group.consumers().len()..);
            out.string(&consumer);
            out.0.extend(seen.clone().try_get_u64().unwrap_or(0).to_le_bytes());
            let own = || below(group.pending(Some(&consumer)));
            out.length(own().count() as u64);
            out.0.extend(own().flat_map(|(name, _)| EntryId::ending(name).0.to_be_bytes()));
        }
    }
}

/// Takes the entries of one listpack off `rest`. It has the fields of the first one.
fn node(base: EntryId, rest: &mut &[(EntryId, &Bytes)]) -> Vec<u8> {
    let (mut head, mut body, mut count): (Listpack, Listpack, usize) = Default::default();
    let fields: Vec<Bytes> = groups::words(rest[0].1.clone()).step_by(2).collect();
    while count < NODE_ENTRIES
        && body.entries.len() < NODE_BYTES
        && let Some((id, content)) = rest.split_off_first()
    {
        let words: Vec<Bytes> = groups::words((*content).clone()).collect();
        let has_same: bool = words.iter().step_by(2).eq(&fields);
        let distances =
            [id.millis().wrapping_sub(base.millis()), (id.0 as u64).wrapping_sub(base.0 as u64)];
        body.number(if has_same { SAME_FIELDS } else { 0 });
        distances.into_iter().for_each(|distance| body.number(distance.cast_signed()));
        let pair_count = words.len() as i64 / 2;
        if has_same {
            words.iter().skip(1).step_by(2).for_each(|value| body.string(value));
        } else {
            body.number(pair_count);
            words.iter().for_each(|word| body.string(word));
        }
        // The number of the parts before this one, by which Redis walks backwards.
        body.number(if has_same { pair_count + 3 } else { 2 * pair_count + 4 });
        count += 1;
    }
    [count, 0, fields.len()].into_iter().for_each(|number| head.number(number as i64));
    fields.iter().for_each(|field| head.string(field));
    head.number(0);
    head.finish(&body)
}
