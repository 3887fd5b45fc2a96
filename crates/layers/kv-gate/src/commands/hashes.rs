//! Hashes.

use bytes::Bytes;
use kv_types::read::Inspection;
use kv_types::ring;
use kv_types::values::{ELEMENTS_MAX, ErrorKind, HashOp, Number, Only, Op, Output};

use super::strings::sum_of;
use crate::args::Args;
use crate::context::Cx;
use crate::error::{Result, ensure, ensure_fits};
use crate::pages::{FEW_ELEMENTS, is_too_large};
use crate::resp::Reply;
use crate::results::Contents as _;

const ALL: Op = Op::Hash(HashOp::Fields(Bytes::new(), u64::MAX));

pub(super) async fn hset(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    cx.reply(&key, Op::Hash(HashOp::Set(args.pairs()?, Only::Always))).await
}

pub(super) async fn hmset(cx: &mut Cx, args: Args) -> Result {
    hset(cx, args).await.map(|_| Reply::OK)
}

pub(super) async fn hsetnx(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    cx.reply(&key, Op::Hash(HashOp::Set(args.pairs()?, Only::Absent))).await
}

/// Tells something of one field.
pub(super) async fn field(cx: &mut Cx, mut args: Args, tell: fn(Option<Bytes>) -> Reply) -> Result {
    let key = cx.next_key(&mut args)?;
    Ok(tell(cx.run(&key, Op::Hash(HashOp::Get(args.rest()))).await?.values().pop().flatten()))
}

pub(super) async fn hexists(cx: &mut Cx, mut args: Args) -> Result {
    // Unlike a get, this does not bring the value along.
    let (key, ttl) = (cx.next_key(&mut args)?, Op::Hash(HashOp::Ttl(args.next()?)));
    Ok((cx.int(&key, ttl).await? != -2).into())
}

pub(super) async fn hmget(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    cx.reply(&key, Op::Hash(HashOp::Get(args.rest()))).await
}

pub(super) async fn hdel(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    cx.reply(&key, Op::Hash(HashOp::Remove(args.rest()))).await
}

pub(super) async fn hlen(cx: &mut Cx, mut args: Args) -> Result {
    cx.reply(&cx.next_key(&mut args)?, Op::Hash(HashOp::Len)).await
}

pub(super) async fn hgetall(cx: &mut Cx, mut args: Args) -> Result {
    cx.reply_whole(&cx.next_key(&mut args)?, ALL, Reply::from).await
}

/// All names, or all values.
pub(super) async fn column(
    cx: &mut Cx,
    mut args: Args,
    choose: fn((Bytes, Bytes)) -> Bytes,
) -> Result {
    let shape = |output: Output| Reply::array(output.fields().into_iter().map(choose));
    cx.reply_whole(&cx.next_key(&mut args)?, ALL, shape).await
}

pub(super) async fn hincrby(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    let sum = cx.reply(&key, Op::Hash(HashOp::Add(args.next()?, args.int()?))).await;
    sum.map_err(|error| error.naming(ErrorKind::NotAnInteger, "hash value is not an integer"))
}

pub(super) async fn hincrbyfloat(cx: &mut Cx, mut args: Args) -> Result {
    let (key, field, step) = (cx.next_key(&mut args)?, args.next()?, args.float()?);
    ensure(step.is_finite(), "value is NaN or Infinity")?;
    let sum = cx.run(&key, Op::Hash(HashOp::AddFloat(field, Number(step)))).await;
    sum_of(sum.map_err(|error| error.naming(ErrorKind::NotANumber, "hash value is not a float")))
}

/// The count of random elements. A negative one is not bounded by the size of the collection.
pub(super) fn draw_count(args: &mut Args) -> Result<Option<i64>> {
    let count: Option<i64> = args.optional_int()?;
    ensure_fits(
        count.is_none_or(|count| count >= -(ELEMENTS_MAX as i64)),
        "value is out of range",
    )?;
    Ok(count)
}

/// The words of a command for random elements: their count, and true if each has its value or score.
pub(super) fn draw_of(args: &mut Args, with: &str) -> Result<(Option<i64>, bool)> {
    let (count, has_values) = (draw_count(args)?, args.eat(with));
    args.end()?;
    Ok((count, has_values))
}

/// The draw that takes each of the elements that were drawn already, in the same form of reply.
pub(super) fn all_of((count, has_values): (Option<i64>, bool)) -> (Option<i64>, bool) {
    (count.map(i64::saturating_abs), has_values)
}

/// The reply with so many distinct elements; if negative, with so many that may repeat.
pub(super) fn draw(
    cx: &Cx,
    mut all: Vec<(Bytes, Reply)>,
    (count, has_values): (Option<i64>, bool),
) -> Result {
    let drawn: Vec<(Bytes, Reply)> = match count.unwrap_or(1) {
        _ if all.is_empty() => all,
        count @ 0.. => (0..all.len().min(count as usize))
            .map(|_| all.swap_remove(cx.random_below(all.len())))
            .collect(),
        count => (count..0).map(|_| all[cx.random_below(all.len())].clone()).collect(),
    };
    let size = |reply: &Reply| {
        if let (Reply::Bulk(value), true) = (reply, has_values) { value.len() } else { 0 }
    };
    cx.charge_memory(drawn.iter().map(|(name, value)| name.len() + size(value)).sum())?;
    let mut drawn = drawn.into_iter().map(|(name, value)| (Reply::from(name), value));
    Ok(match count {
        None => drawn.next().map(|(name, _)| name).into(),
        Some(_) if has_values => Reply::Pairs(drawn.collect()),
        Some(_) => Reply::array(drawn.map(|(name, _)| name)),
    })
}

pub(super) async fn hrandfield(cx: &mut Cx, mut args: Args) -> Result {
    let (key, wanted) = (cx.next_key(&mut args)?, draw_of(&mut args, "withvalues")?);
    let draw_from = |cx: &Cx, fields: Vec<(Bytes, Bytes)>, wanted: (Option<i64>, bool)| {
        draw(cx, fields.into_iter().map(|(name, value)| (name, value.into())).collect(), wanted)
    };
    match cx.run(&key, Op::Hash(HashOp::Fields(Bytes::new(), FEW_ELEMENTS))).await {
        Ok(Output::Fields(fields, None)) => return draw_from(cx, fields, wanted),
        Err(error) if !is_too_large(&error) => return Err(error),
        _ => cx.consistent().await?,
    }
    let (count, seed) = (wanted.0.unwrap_or(1), cx.random_below(usize::MAX) as u64);
    let shard = ring::shard_of(&key, cx.shard_count().await?);
    match cx.inspect(shard, Inspection::RandomFields { key: key.clone(), count, seed }).await? {
        Output::Fields(drawn, _) => draw_from(cx, drawn, all_of(wanted)),
        _ => {
            let fields: Vec<(Bytes, Bytes)> = cx.run(&key, ALL).await?.fields();
            draw_from(cx, fields, wanted)
        }
    }
}
