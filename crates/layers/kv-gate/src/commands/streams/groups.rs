//! Making, changing and describing groups.

use bytes::{Buf as _, Bytes};
use kv_types::op::Key;
use kv_types::values::{End, EntryId, Facts, Op, StreamOp};

use super::{
    Delivery, Extent, Group, all_with, bound_of, cells, check_name, count, deliveries, edit, ends,
    entries_reply, entry_reply, facts, find_group, get, id_of, joined, seen,
};
use crate::args::{Args, shown};
use crate::context::Cx;
use crate::error::{Error, Result, command_error, ensure};
use crate::resp::Reply;

const NO_KEY: &str = "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the \
                      MKSTREAM option to create an empty stream automatically.";
/// The entries that `XINFO STREAM FULL` shows unless it is told a number.
const FULL_COUNT: i64 = 10;

fn no_group(key: &Key, name: &[u8]) -> Error {
    let [name, key] = [name, &key.bytes].map(shown);
    Error::Command(format!("NOGROUP No such consumer group '{name}' for key name '{key}'"))
}

pub(in crate::commands) async fn xgroup(cx: &mut Cx, mut args: Args) -> Result {
    let action = args.option().unwrap_or_default();
    let (key, name, word) = match (&*action, args.left()) {
        ("create" | "setid", 3..) | ("createconsumer" | "delconsumer", 3) | ("destroy", 2) => {
            (cx.next_key(&mut args)?, args.next()?, args.next().unwrap_or_default())
        }
        _ => return Err(args.wrong_subcommand()),
    };
    let (mut makes_stream, mut read): (bool, Option<u64>) = Default::default();
    while let Some(option) = args.option() {
        match (&*option, args.left()) {
            ("mkstream", _) if action == "create" => makes_stream = true,
            ("entriesread", 1..) => {
                let count = args.int_from(-1, "value for ENTRIESREAD must be positive or -1")?;
                read = count.try_into().ok();
            }
            _ => return Err(args.wrong_subcommand()),
        }
    }
    // The name becomes part of the names of cells, whose length is limited.
    check_name(&name)?;
    // Each action writes according to what it has read, such as the last id for `$`.
    cx.atomic().await?;
    let (facts, group) = find_group(cx, &key, &name).await?;
    ensure(facts.is_some() || makes_stream, NO_KEY)?;
    let facts = facts.unwrap_or_default();
    let edits = match (&*action, group) {
        ("create", group) => {
            // The id is parsed first: a wrong one is the error even if the group exists.
            let last = if word == "$" { facts.last } else { id_of(&word, 0)? };
            if group.is_some() {
                return Err(Error::Command("BUSYGROUP Consumer Group name already exists".into()));
            }
            // The facts are written back because that is what makes the stream for `MKSTREAM`.
            vec![(Facts::CELL, Some(facts.encode())), Group { name, last, read }.saved()]
        }
        ("destroy", None) => return Ok(false.into()),
        (_, None) => return Err(no_group(&key, &name)),
        ("setid", Some(_)) => {
            let last = if word == "$" { facts.last } else { bound_of(&word, End::Front)? };
            vec![Group { name, last, read }.saved()]
        }
        ("destroy", Some(group)) => return destroy(cx, &key, &group).await,
        ("delconsumer", Some(group)) => return remove_consumer(cx, &key, &group, &word).await,
        // Only `CREATECONSUMER` is left. A consumer that exists keeps the time at which it was seen.
        (_, Some(group)) => {
            let seen = seen(cx, &group, &word)?;
            let is_new = get(cx, &key, vec![seen.0.clone()]).await? == [None];
            edit(cx, &key, Vec::from_iter(is_new.then_some(seen))).await?;
            return Ok(is_new.into());
        }
    };
    edit(cx, &key, edits).await.map(|_| Reply::OK)
}

async fn destroy(cx: &mut Cx, key: &Key, group: &Group) -> Result {
    let parts =
        [b"c", b"p", b"q"].map(|prefix| StreamOp::Clear(all_with(joined(prefix, [&group.name]))));
    let ops = parts.into_iter().chain([StreamOp::Edit(vec![(Group::cell_of(&group.name), None)])]);
    Ok(cx.run_all(key, ops.map(Op::Stream).collect()).await?.into())
}

/// Removes a consumer with its pending entries, and returns their number.
async fn remove_consumer(cx: &mut Cx, key: &Key, group: &Group, consumer: &Bytes) -> Result {
    let (own, all) = (all_with(group.pending(Some(consumer))), group.pending(None));
    let pending = cells(cx, key, own.clone(), u64::MAX).await?;
    let names = pending
        .iter()
        .map(|(name, _)| EntryId::ending(name).behind(&all))
        .chain([group.consumer(consumer)]);
    let ops = [StreamOp::Edit(names.map(|name| (name, None)).collect()), StreamOp::Clear(own)];
    Ok(cx.run_all(key, ops.map(Op::Stream).into()).await?.into())
}

pub(in crate::commands) async fn xinfo(cx: &mut Cx, mut args: Args) -> Result {
    let subject = args.option().unwrap_or_default();
    if !matches!((&*subject, args.left()), ("stream", 1..) | ("groups", 1) | ("consumers", 2)) {
        return Err(args.wrong_subcommand());
    }
    let key = cx.next_key(&mut args)?;
    cx.consistent().await?;
    let facts = facts(cx, &key).await?.ok_or_else(|| command_error("no such key"))?;
    let is_full: bool = subject == "stream" && args.eat("full");
    let most: u64 = match if is_full && args.eat("count") { args.int()? } else { FULL_COUNT } {
        0 => u64::MAX,
        count => count.try_into().unwrap_or(FULL_COUNT.cast_unsigned()),
    };
    if subject == "stream" && args.left() > 0 {
        return Err(args.wrong_subcommand());
    } else if let Ok(name) = args.next() {
        let group = find_group(cx, &key, &name).await?.1.ok_or_else(|| no_group(&key, &name))?;
        return consumers(cx, &key, &group).await;
    }
    let extent = Extent::of(cx, &key, facts).await?;
    let all_groups = all_with(Group::cell_of(b""));
    let groups: Vec<(Bytes, Bytes)> = match subject == "groups" || is_full {
        true => cells(cx, &key, all_groups.clone(), u64::MAX).await?,
        false => Vec::new(),
    };
    if subject == "groups" {
        let mut described: Vec<Reply> = Vec::new();
        for (name, cell) in groups {
            described
                .push(describe(cx, &key, &extent, Group::decode(name.slice(1..), cell)).await?);
        }
        return Ok(Reply::Array(described));
    }
    let mut fields: Vec<(&'static str, Reply)> = vec![
        ("length", extent.len.into()),
        // There is no such tree here, but clients expect the fields.
        ("radix-tree-keys", Reply::Int(0)),
        ("radix-tree-nodes", Reply::Int(0)),
        ("last-generated-id", Reply::text(facts.last)),
        ("max-deleted-entry-id", Reply::text(facts.deleted)),
        ("entries-added", facts.added.into()),
        ("recorded-first-entry-id", Reply::text(extent.first)),
    ];
    if is_full {
        let mut described: Vec<Reply> = Vec::new();
        for (name, cell) in groups {
            described.push(
                describe_fully(cx, &key, &extent, Group::decode(name.slice(1..), cell), most)
                    .await?,
            );
        }
        let entries: Reply = entries_reply(cells(cx, &key, StreamOp::ENTRIES, most).await?);
        fields.extend([("entries", entries), ("groups", Reply::Array(described))]);
    } else {
        let entry = |cell: Option<(Bytes, Bytes)>| {
            cell.map(|it| entry_reply(EntryId::ending(&it.0), Some(it.1))).into()
        };
        let [first, last]: [Reply; 2] = ends(cx, &key, StreamOp::ENTRIES).await?.map(entry);
        fields.extend([
            ("groups", count(cx, &key, all_groups).await?.into()),
            ("first-entry", first),
            ("last-entry", last),
        ]);
    }
    Ok(Reply::record(fields))
}

/// The fields that tell how far a group has read.
fn progress(extent: &Extent, group: &Group) -> [(&'static str, Reply); 3] {
    let added = extent.facts.added;
    // A deleted entry ahead of the group would count towards its lag, though it is never delivered.
    let counted = group.read.filter(|_| added > 0 && !extent.has_gap_from(group.last));
    let read = counted.or_else(|| extent.added_until(group.last));
    [
        ("last-delivered-id", Reply::text(group.last)),
        ("entries-read", group.read.into()),
        ("lag", read.map(|read| added.wrapping_sub(read)).into()),
    ]
}

async fn describe(cx: &mut Cx, key: &Key, extent: &Extent, group: Group) -> Result {
    let counts: [(&'static str, Reply); 3] = [
        ("name", group.name.clone().into()),
        ("consumers", count(cx, key, all_with(group.consumers())).await?.into()),
        ("pending", count(cx, key, all_with(group.pending(None))).await?.into()),
    ];
    Ok(Reply::record(counts.into_iter().chain(progress(extent, &group))))
}

/// A group with its consumers, each with up to `most` pending entries.
async fn describe_fully(
    cx: &mut Cx,
    key: &Key,
    extent: &Extent,
    group: Group,
    most: u64,
) -> Result {
    let mut consumers: Vec<Reply> = Vec::new();
    for (cell, mut seen) in cells(cx, key, all_with(group.consumers()), u64::MAX).await? {
        let name: Bytes = cell.slice(group.consumers().len()..);
        let facts =
            [("name", name.clone().into()), ("seen-time", seen.try_get_u64().unwrap_or(0).into())];
        consumers.push(Reply::record(
            facts.into_iter().chain(pending(cx, key, &group, Some(&name), most).await?),
        ));
    }
    let facts = [("name", group.name.clone().into())].into_iter().chain(progress(extent, &group));
    let facts = facts.chain(pending(cx, key, &group, None, most).await?);
    Ok(Reply::record(facts.chain([("consumers", Reply::Array(consumers))])))
}

/// The fields with the pending entries of one consumer, or of all.
async fn pending(
    cx: &mut Cx,
    key: &Key,
    group: &Group,
    of: Option<&Bytes>,
    most: u64,
) -> Result<[(&'static str, Reply); 2]> {
    let names = all_with(group.pending(of));
    let ids: Vec<EntryId> = cells(cx, key, names.clone(), most)
        .await?
        .iter()
        .map(|it| EntryId::ending(&it.0))
        .collect();
    let found =
        ids.iter().zip(deliveries(cx, key, group, &ids).await?).filter_map(|(id, delivery)| {
            let Delivery { at_ms, count, consumer } = delivery?;
            let head = [Reply::text(id)].into_iter().chain(of.is_none().then(|| consumer.into()));
            Some(Reply::array(head.chain([at_ms.into(), count.into()])))
        });
    Ok([("pel-count", count(cx, key, names).await?.into()), ("pending", Reply::array(found))])
}

async fn consumers(cx: &mut Cx, key: &Key, group: &Group) -> Result {
    let mut described: Vec<Reply> = Vec::new();
    for (cell, mut seen) in cells(cx, key, all_with(group.consumers()), u64::MAX).await? {
        let name = cell.slice(group.consumers().len()..);
        let pending = count(cx, key, all_with(group.pending(Some(&name)))).await?;
        let idle = cx.unix_ms().saturating_sub(seen.try_get_u64().unwrap_or(0));
        described.push(Reply::record([
            ("name", name.into()),
            ("pending", pending.into()),
            ("idle", idle.into()),
        ]));
    }
    Ok(Reply::Array(described))
}
