//! Adding, reading and removing entries.

use kv_types::values::{End, EntryId, ErrorKind, Facts, Keep, NewId, Op, StreamOp};

use super::{between, bound_of, count, edit, ends, entries_reply, facts, id_of, joined};
use crate::args::Args;
use crate::context::Cx;
use crate::error::{Result, command_error, ensure, syntax};
use crate::resp::Reply;
use crate::results::Contents as _;

/// The options before the id of a new entry: the trim, and true if a missing stream stays so.
fn options_of(args: &mut Args, is_add: bool) -> Result<(Option<(Keep, u64)>, bool)> {
    let (mut keep, mut limit): (Option<Keep>, Option<i64>) = (None, None);
    let (mut is_rough, mut makes_none) = (false, false);
    loop {
        let is_by_length = args.left() > 1 && args.eat("maxlen");
        if is_by_length || args.left() > 1 && args.eat("minid") {
            let both = "syntax error, MAXLEN and MINID options at the same time are not compatible";
            ensure(keep.is_none(), both)?;
            // `~` allows to keep more, so an exact trim serves it too. It matters only for `LIMIT`.
            is_rough = args.left() > 1 && !args.eat("=") && args.eat("~");
            let negative = |_| command_error("The MAXLEN argument must be >= 0.");
            keep = Some(match is_by_length {
                true => Keep::Newest(args.int()?.try_into().map_err(negative)?),
                false => Keep::From(id_of(&args.next()?, 0)?),
            });
        } else if args.left() > 1 && args.eat("limit") {
            limit = Some(args.int()?);
            ensure(limit >= Some(0), "The LIMIT argument must be >= 0.")?;
        } else if is_add && args.eat("nomkstream") {
            makes_none = true;
        } else {
            break;
        }
    }
    ensure(is_add || args.left() == 0, "syntax error")?;
    if limit.is_some() {
        let alone = "syntax error, LIMIT cannot be used without specifying a trimming strategy";
        ensure(keep.is_some(), alone)?;
        ensure(is_rough, "syntax error, LIMIT cannot be used without the special ~ option")?;
    }
    let limit = limit.filter(|limit| *limit > 0).map_or(u64::MAX, i64::cast_unsigned);
    Ok((keep.map(|keep| (keep, limit)), makes_none))
}

pub(in crate::commands) async fn xadd(cx: &mut Cx, mut args: Args) -> Result {
    let (key, (trim, makes_none)) = (cx.next_key(&mut args)?, options_of(&mut args, true)?);
    let id = match &args.next().map_err(|_| args.wrong_count())?[..] {
        b"*" => NewId::Any,
        [millis @ .., b'-', b'*'] if !millis.contains(&b'-') => {
            NewId::Within(id_of(millis, 0)?.millis())
        }
        id => NewId::Exact(id_of(id, 0)?),
    };
    let fields = args.rest();
    if fields.is_empty() || fields.len() % 2 == 1 {
        return Err(args.wrong_count());
    }
    ensure(id != NewId::Exact(EntryId(0)), "The ID specified in XADD must be greater than 0-0")?;
    // The store's `Add` always makes the stream, so only this option needs a transaction.
    if makes_none {
        cx.atomic().await?;
        if facts(cx, &key).await?.is_none() {
            return Ok(Reply::Null);
        }
    }
    let small = "The ID specified in XADD is equal or smaller than the target stream top item";
    let last = "The stream has exhausted the last possible ID, unable to add more items";
    let name = cx.run(&key, Op::Stream(StreamOp::Add(id, joined(b"", &fields), trim))).await;
    let name = name.map_err(|error| {
        error.naming(ErrorKind::Invalid, small).naming(ErrorKind::Overflow, last)
    })?;
    Ok(Reply::text(EntryId::ending(&name.bytes().unwrap_or_default())))
}

pub(in crate::commands) async fn xtrim(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    let (keep, limit) = options_of(&mut args, false)?.0.ok_or_else(syntax)?;
    cx.reply(&key, Op::Stream(StreamOp::Trim(keep, limit))).await
}

pub(in crate::commands) async fn xlen(cx: &mut Cx, mut args: Args) -> Result {
    Ok(count(cx, &cx.next_key(&mut args)?, StreamOp::ENTRIES).await?.into())
}

pub(in crate::commands) async fn xrange(cx: &mut Cx, mut args: Args, from: End) -> Result {
    let (key, mut bounds) = (cx.next_key(&mut args)?, [args.next()?, args.next()?]);
    if from == End::Back {
        bounds.reverse();
    }
    let (first, last) = (bound_of(&bounds[0], End::Front)?, bound_of(&bounds[1], End::Back)?);
    let names = between(StreamOp::ENTRY, first, last);
    let mut limit: u64 = u64::MAX;
    while args.left() > 0 {
        ensure(args.eat("count"), "syntax error")?;
        limit = args.int()?.max(0).cast_unsigned();
    }
    if limit == 0 && facts(cx, &key).await?.is_some() {
        return Ok(Reply::NullArray);
    }
    let read = Op::Stream(StreamOp::Cells(names, from, limit));
    cx.reply_whole(&key, read, |output| entries_reply(output.fields())).await
}

pub(in crate::commands) async fn xdel(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    cx.atomic().await?;
    let Some(facts) = facts(cx, &key).await? else { return Ok(Reply::Int(0)) };
    let ids: Vec<EntryId> = args.rest().iter().map(|word| id_of(word, 0)).collect::<Result<_>>()?;
    let found = ids.iter().zip(super::contents(cx, &key, &ids).await?).filter(|it| it.1.is_some());
    let Some(highest) = found.map(|(id, _)| *id).max() else { return Ok(Reply::Int(0)) };
    let facts =
        (Facts::CELL, Some(Facts { deleted: facts.deleted.max(highest), ..facts }.encode()));
    let edits = ids.iter().map(|id| (id.behind(StreamOp::ENTRY), None)).chain([facts]);
    // The cell of the facts is among those that existed, and is no entry.
    Ok((edit(cx, &key, edits.collect()).await? - 1).into())
}

pub(in crate::commands) async fn xsetid(cx: &mut Cx, mut args: Args) -> Result {
    let (key, last) = (cx.next_key(&mut args)?, id_of(&args.next()?, 0)?);
    let (mut added, mut deleted): (Option<i64>, Option<EntryId>) = (None, None);
    while let Some(option) = args.option() {
        match &*option {
            "entriesadded" => added = Some(args.int_from(0, "entries_added must be positive")?),
            "maxdeletedid" => deleted = Some(id_of(&args.next()?, 0)?).filter(|id| id.0 > 0),
            _ => return Err(syntax()),
        }
    }
    let smaller = |than: &str| format!("The ID specified in XSETID is smaller than {than}");
    ensure(deleted <= Some(last), &smaller("the provided max_deleted_entry_id"))?;
    cx.atomic().await?;
    let old = facts(cx, &key).await?.ok_or_else(|| command_error("no such key"))?;
    let [_, top] = ends(cx, &key, StreamOp::ENTRIES).await?;
    let is_behind = top.is_none_or(|(name, _)| EntryId::ending(&name) <= last);
    ensure(is_behind, &smaller("the target stream top item"))?;
    let len = count(cx, &key, StreamOp::ENTRIES).await?;
    let too_few = "The entries_added specified in XSETID is smaller than the target stream length";
    ensure(added.is_none_or(|added| added >= len), too_few)?;
    let new = Facts {
        last,
        deleted: deleted.unwrap_or(old.deleted),
        added: added.map_or(old.added, i64::cast_unsigned),
    };
    edit(cx, &key, vec![(Facts::CELL, Some(new.encode()))]).await.map(|_| Reply::OK)
}
