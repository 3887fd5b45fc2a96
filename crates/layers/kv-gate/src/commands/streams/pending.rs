//! Entries that a group has delivered, and that are not acknowledged.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_types::op::Key;
use kv_types::values::{End, EntryId};

use super::{
    Delivery, Edit, Group, LAST_ID, all_with, behind, between, bound_of, cells, contents, count,
    deliveries, edit, ends, entry_reply, find_group, id_of, open_group, seen,
};
use crate::args::{Args, shown};
use crate::context::Cx;
use crate::error::{Result, command_error, ensure, syntax};
use crate::resp::Reply;

/// The pending entries that are read at a time.
const PAGE_ENTRIES: u64 = 1_000;
/// The entries that `XAUTOCLAIM` looks at for each one that it is to claim.
const LOOKS_PER_CLAIM: u64 = 10;

pub(in crate::commands) async fn xack(cx: &mut Cx, mut args: Args) -> Result {
    let (key, name) = (cx.next_key(&mut args)?, args.next()?);
    cx.atomic().await?;
    let (_, Some(group)) = find_group(cx, &key, &name).await? else { return Ok(Reply::Int(0)) };
    // An id that is named twice is acknowledged, and counted, once.
    let ids: BTreeSet<EntryId> =
        args.rest().iter().map(|word| id_of(word, 0)).collect::<Result<_>>()?;
    let ids: Vec<EntryId> = ids.into_iter().collect();
    let found = ids.iter().zip(deliveries(cx, &key, &group, &ids).await?);
    let edits: Vec<Vec<Edit>> =
        found.filter_map(|(id, old)| Some(group.delivery(*id, Some(&old?), None))).collect();
    edit(cx, &key, edits.concat()).await.map(|_| edits.len().into())
}

async fn summary(cx: &mut Cx, key: &Key, group: &Group) -> Result {
    let all = all_with(group.pending(None));
    let [first, last] = ends(cx, key, all.clone())
        .await?
        .map(|cell| cell.map(|it| Reply::text(EntryId::ending(&it.0))));
    let mut consumers: Vec<Reply> = Vec::new();
    for (cell, _) in cells(cx, key, all_with(group.consumers()), u64::MAX).await? {
        let name = cell.slice(group.consumers().len()..);
        if let own @ 1.. = count(cx, key, all_with(group.pending(Some(&name)))).await? {
            consumers.push(Reply::Array(vec![name.into(), Reply::text(own)]));
        }
    }
    let consumers = if first.is_some() { Reply::Array(consumers) } else { Reply::NullArray };
    Ok(Reply::Array(vec![count(cx, key, all).await?.into(), first.into(), last.into(), consumers]))
}

pub(in crate::commands) async fn xpending(cx: &mut Cx, mut args: Args) -> Result {
    let (key, name) = (cx.next_key(&mut args)?, args.next()?);
    cx.consistent().await?;
    if args.left() == 0 {
        let (_, group) = open_group(cx, &key, &name, "").await?;
        return summary(cx, &key, &group).await;
    }
    let idle_min: i64 = if args.eat("idle") { args.int()? } else { 0 };
    let (first, last, wanted, consumer) =
        (args.next()?, args.next()?, args.int()?.max(0) as usize, args.next().ok());
    args.end()?;
    let (first, last) = (bound_of(&first, End::Front)?, bound_of(&last, End::Back)?);
    let (_, group) = open_group(cx, &key, &name, "").await?;
    let (prefix, now_ms) = (group.pending(consumer.as_ref()), cx.unix_ms());
    let (mut names, mut found) = (between(&prefix, first, last), Vec::<Reply>::new());
    // `IDLE` may drop any number of entries, so with it the count is no limit for the read.
    let size: u64 = if idle_min > 0 { PAGE_ENTRIES } else { PAGE_ENTRIES.min(wanted as u64) };
    while found.len() < wanted {
        let page = cells(cx, &key, names.clone(), size).await?;
        let ids: Vec<EntryId> = page.iter().map(|(name, _)| EntryId::ending(name)).collect();
        for (id, delivery) in ids.iter().zip(deliveries(cx, &key, &group, &ids).await?) {
            let Some(Delivery { at_ms, count, consumer }) = delivery else { continue };
            let idle = now_ms.saturating_sub(at_ms).cast_signed();
            found.extend((idle >= idle_min).then(|| {
                Reply::Array(vec![Reply::text(id), consumer.into(), idle.into(), count.into()])
            }));
        }
        let Some(last) = ids.last().filter(|_| ids.len() as u64 == size) else { break };
        names.start = behind(&prefix, *last).start;
    }
    found.truncate(wanted);
    Ok(Reply::Array(found))
}

/// The way in which entries go to another consumer.
struct Claim {
    consumer: Bytes,
    /// The latest delivery that is old enough.
    due_ms: u64,
    at_ms: u64,
    count: Option<u64>,
    is_forced: bool,
    wants_ids: bool,
}

/// The results of claims.
#[derive(Default)]
struct Claimed {
    entries: Vec<Reply>,
    /// Pending entries whose content is gone.
    deleted: Vec<Reply>,
    edits: Vec<Edit>,
}

impl Claim {
    fn new(cx: &Cx, args: &mut Args, command: &str) -> Result<Self> {
        let (consumer, at_ms) = (args.next()?, cx.unix_ms());
        let invalid = format!("Invalid min-idle-time argument for {command}");
        let due_ms = match args.int_from(i64::MIN, &invalid)? {
            idle @ 1.. => at_ms.saturating_sub(idle.cast_unsigned()),
            // Without a least idle time all entries are due, also those of a gate whose clock is ahead.
            _ => u64::MAX,
        };
        Ok(Self { consumer, due_ms, at_ms, count: None, is_forced: false, wants_ids: false })
    }

    /// Claims entries until `wanted` ones are claimed or gone. Returns the number that it has looked at.
    async fn run(
        &self,
        cx: &mut Cx,
        (key, group): (&Key, &Group),
        ids: &[EntryId],
        wanted: usize,
    ) -> Result<(Claimed, usize)> {
        let (mut done, mut looks): (Claimed, usize) = Default::default();
        let mut fetched = Vec::new().into_iter().zip(Vec::new());
        for id in ids {
            if done.entries.len() + done.deleted.len() == wanted {
                break;
            }
            // Contents may be large, so no more are fetched at a time than are wanted.
            if fetched.len() == 0 {
                let part: &[EntryId] = &ids[looks..][..wanted.min(ids.len() - looks)];
                let deliveries: Vec<Option<Delivery>> = deliveries(cx, key, group, part).await?;
                fetched = deliveries.into_iter().zip(contents(cx, key, part).await?);
            }
            let Some((old, content)) = fetched.next() else { break };
            looks += 1;
            // Nobody can work on a deleted entry, so it stops being pending, however young it is.
            if content.is_none() && old.is_some() {
                done.edits.extend(group.delivery(*id, old.as_ref(), None));
                done.deleted.push(Reply::text(id));
            } else if content.is_some()
                && old.as_ref().map_or(self.is_forced, |old| old.at_ms <= self.due_ms)
            {
                let earlier: u64 = old.as_ref().map_or(1, |old| old.count);
                let count =
                    self.count.unwrap_or_else(|| earlier.saturating_add((!self.wants_ids).into()));
                let new = Delivery { at_ms: self.at_ms, count, consumer: self.consumer.clone() };
                done.edits.extend(group.delivery(*id, old.as_ref(), Some(&new)));
                let entry =
                    if self.wants_ids { Reply::text(id) } else { entry_reply(*id, content) };
                done.entries.push(entry);
            }
        }
        if !done.entries.is_empty() {
            done.edits.push(seen(cx, group, &self.consumer)?);
        }
        Ok((done, looks))
    }
}

pub(in crate::commands) async fn xclaim(cx: &mut Cx, mut args: Args) -> Result {
    let (key, name) = (cx.next_key(&mut args)?, args.next()?);
    cx.atomic().await?;
    let (_, mut group) = open_group(cx, &key, &name, "").await?;
    let (mut claim, mut ids) = (Claim::new(cx, &mut args, "XCLAIM")?, Vec::<EntryId>::new());
    let (now_ms, mut named) = (claim.at_ms.cast_signed(), BTreeSet::<EntryId>::new());
    // The ids have no count: the first word that is none begins the options.
    while let Some(id) = args.peek().and_then(|word| id_of(word, 0).ok()) {
        args.next()?;
        ids.extend(named.insert(id).then_some(id));
    }
    let past = |time: i64| if (0..now_ms).contains(&time) { time } else { now_ms }.cast_unsigned();
    while let Ok(option) = args.next() {
        match (&option.to_ascii_lowercase()[..], args.left()) {
            (b"force", _) => claim.is_forced = true,
            (b"justid", _) => claim.wants_ids = true,
            (b"idle", 1..) => claim.at_ms = past(now_ms.saturating_sub(args.int()?)),
            (b"time", 1..) => claim.at_ms = past(args.int()?),
            (b"retrycount", 1..) => claim.count = args.int()?.try_into().ok(),
            (b"lastid", 1..) => group.last = group.last.max(id_of(&args.next()?, 0)?),
            _ => {
                let option: String = shown(&option);
                return Err(command_error(format_args!("Unrecognized XCLAIM option '{option}'")));
            }
        }
    }
    let (mut done, _) = claim.run(cx, (&key, &group), &ids, usize::MAX).await?;
    done.edits.push(group.saved());
    edit(cx, &key, done.edits).await.map(|_| Reply::Array(done.entries))
}

pub(in crate::commands) async fn xautoclaim(cx: &mut Cx, mut args: Args) -> Result {
    let (key, name) = (cx.next_key(&mut args)?, args.next()?);
    let (mut claim, first) =
        (Claim::new(cx, &mut args, "XAUTOCLAIM")?, bound_of(&args.next()?, End::Front)?);
    let mut wanted: u64 = 100;
    while let Some(option) = args.option() {
        match &*option {
            "justid" => claim.wants_ids = true,
            "count" => wanted = args.int_from(1, "COUNT must be > 0")?.cast_unsigned(),
            _ => return Err(syntax()),
        }
    }
    ensure(wanted <= i64::MAX as u64 / 16, "COUNT must be > 0")?;
    cx.atomic().await?;
    let (_, group) = open_group(cx, &key, &name, "").await?;
    // The work of one transaction is bounded. One entry more is read, as the cursor for the next call.
    let looks_max = LOOKS_PER_CLAIM * wanted.min(PAGE_ENTRIES);
    let page =
        cells(cx, &key, between(&group.pending(None), first, LAST_ID), looks_max + 1).await?;
    let ids: Vec<EntryId> = page.iter().map(|(name, _)| EntryId::ending(name)).collect();
    let (done, looks) = claim
        .run(cx, (&key, &group), &ids[..ids.len().min(looks_max as usize)], wanted as usize)
        .await?;
    edit(cx, &key, done.edits).await?;
    let next = Reply::text(ids.get(looks).copied().unwrap_or_default());
    Ok(Reply::Array(vec![next, Reply::Array(done.entries), Reply::Array(done.deleted)]))
}
