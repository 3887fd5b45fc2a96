//! Sets.

use bytes::Bytes;
use kv_types::op::Key;
use kv_types::values::{Algebra, Compound, Op, SetOp};

use super::hashes::draw_count;
use crate::args::Args;
use crate::context::Cx;
use crate::error::{Result, ensure};
use crate::pages::{FEW_ELEMENTS, PAGE_ELEMENTS};
use crate::resp::Reply;
use crate::results::Contents as _;

fn set_of(members: Vec<Bytes>) -> Reply {
    Reply::Set(members.into_iter().map(Reply::from).collect())
}

/// Runs an operation on all members that a command names.
pub(super) async fn members_op(cx: &mut Cx, mut args: Args, op: fn(Vec<Bytes>) -> SetOp) -> Result {
    let key = cx.next_key(&mut args)?;
    cx.reply(&key, Op::Set(op(args.rest()))).await
}

pub(super) async fn sismember(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    Ok((cx.run(&key, Op::Set(SetOp::Contains(args.rest()))).await?.ints() == [1]).into())
}

pub(super) async fn scard(cx: &mut Cx, mut args: Args) -> Result {
    cx.reply(&cx.next_key(&mut args)?, Op::Set(SetOp::Len)).await
}

pub(super) async fn members(cx: &mut Cx, key: &Key) -> Result<Vec<Bytes>> {
    Ok(cx.run(key, Op::Set(SetOp::Members(None, u64::MAX))).await?.items())
}

pub(super) async fn smembers(cx: &mut Cx, mut args: Args) -> Result {
    let all = Op::Set(SetOp::Members(None, u64::MAX));
    cx.reply_whole(&cx.next_key(&mut args)?, all, |output| set_of(output.items())).await
}

pub(super) async fn spop(cx: &mut Cx, mut args: Args) -> Result {
    ensure(args.left() <= 2, "syntax error")?;
    let (key, count) = (cx.next_key(&mut args)?, args.count()?);
    let mut members = cx.run(&key, Op::Set(SetOp::Pop(count.unwrap_or(1)))).await?.items();
    Ok(if count.is_some() { set_of(members) } else { members.pop().into() })
}

pub(super) async fn srandmember(cx: &mut Cx, mut args: Args) -> Result {
    ensure(args.left() <= 2, "syntax error")?;
    let (key, count) = (cx.next_key(&mut args)?, draw_count(&mut args)?);
    let mut members = cx.run(&key, Op::Set(SetOp::Random(count.unwrap_or(1)))).await?.items();
    Ok(if count.is_some() { Reply::array(members) } else { members.pop().into() })
}

pub(super) async fn smove(cx: &mut Cx, mut args: Args) -> Result {
    let (source, target, member) = (cx.next_key(&mut args)?, cx.next_key(&mut args)?, args.next()?);
    cx.atomic().await?;
    if cx.int(&source, Op::Set(SetOp::Len)).await? == 0 {
        return Ok(false.into());
    }
    cx.run(&target, Op::Set(SetOp::Len)).await?;
    Ok(cx.compound(Compound::move_member(source, member, target)).await?.into())
}

pub(super) async fn combine(cx: &mut Cx, mut args: Args, algebra: Algebra) -> Result {
    Ok(set_of(cx.compound(Compound::sets(algebra, cx.keys(&args.rest()), None)).await?.items()))
}

pub(super) async fn store(cx: &mut Cx, mut args: Args, algebra: Algebra) -> Result {
    let target = cx.next_key(&mut args)?;
    Ok(cx.compound(Compound::sets(algebra, cx.keys(&args.rest()), Some(target))).await?.into())
}

/// The rest of a command that counts: the most that it counts to.
pub(super) fn limit_of(args: &mut Args) -> Result<usize> {
    let mut limit: i64 = 0;
    while args.left() > 0 {
        ensure(args.eat("limit"), "syntax error")?;
        limit = args.int_from(0, "LIMIT can't be negative")?;
    }
    Ok(if limit == 0 { usize::MAX } else { limit as usize })
}

pub(super) async fn sintercard(cx: &mut Cx, mut args: Args) -> Result {
    let count = args.int_from(1, "numkeys should be greater than 0")? as usize;
    ensure(count <= args.left(), "Number of keys can't be greater than number of args")?;
    let (keys, limit) = (cx.keys(&args.take(count)?), limit_of(&mut args)?);
    cx.consistent().await?;
    let mut sets: Vec<(i64, Key)> = Vec::new();
    for key in keys {
        sets.push((cx.int(&key, Op::Set(SetOp::Len)).await?, key));
    }
    sets.sort();
    // The smallest set is read page by page, so the count can stop at the limit, and no set is too large.
    let size: usize = limit.clamp(FEW_ELEMENTS as usize, PAGE_ELEMENTS as usize);
    let (mut after, mut found): (Option<Bytes>, usize) = (None, 0);
    while found < limit {
        let read = Op::Set(SetOp::Members(after, size as u64));
        let mut page: Vec<Bytes> = cx.run(&sets[0].1, read).await?.items();
        after = page.last().filter(|_| page.len() == size).cloned();
        for (_, key) in &sets[1..] {
            let contains = Op::Set(SetOp::Contains(page.clone()));
            let mut answers = cx.run(key, contains).await?.ints().into_iter();
            page.retain(|_| answers.next() == Some(1));
        }
        found += page.len();
        if after.is_none() {
            break;
        }
    }
    Ok(found.min(limit).into())
}
