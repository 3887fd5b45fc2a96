//! Sorted sets: spans by rank, score or name.

use std::ops::Bound;

use bytes::Bytes;
use kv_router::TxnHandle;
use kv_types::op::Key;
use kv_types::values::{End, Number, Op, SortedOp, Span};

use super::sorted::{replace, reply_of};
use crate::args::{Args, float, integer};
use crate::context::Cx;
use crate::error::{Error, NOT_AN_INTEGER, Result, command_error, ensure, syntax};
use crate::pages::is_too_large;
use crate::resp::Reply;
use crate::results::Contents as _;

/// The property by which a span names members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Rank,
    Score,
    Name,
}

/// The members that a step of a large removal takes.
const STEP_MEMBERS: i64 = 8_192;
const EMPTY: Span = Span::Ranks(1, 0);

fn span_of(order: Order, [low, high]: [Bytes; 2]) -> Result<Span> {
    let rank = |word: Bytes| integer(&word).ok_or_else(|| command_error(NOT_AN_INTEGER));
    let score = |word: Bytes| {
        let bound = match word.strip_prefix(b"(") {
            Some(number) => float(number).map(Bound::Excluded),
            None => float(&word).map(Bound::Included),
        };
        bound
            .map(|bound| bound.map(Number))
            .ok_or_else(|| command_error("min or max is not a float"))
    };
    let name = |word: Bytes| match &word[..] {
        b"-" | b"+" => Ok(Bound::Unbounded),
        [b'(', ..] => Ok(Bound::Excluded(word.slice(1..))),
        [b'[', ..] => Ok(Bound::Included(word.slice(1..))),
        _ => Err(command_error("min or max not valid string range item")),
    };
    Ok(match order {
        Order::Rank => Span::Ranks(rank(low)?, rank(high)?),
        Order::Score => Span::Scores(score(low)?, score(high)?),
        Order::Name if low == "+" || high == "-" => {
            name(low).and_then(|_| name(high)).map(|_| EMPTY)?
        }
        Order::Name => Span::Names(name(low)?, name(high)?),
    })
}

pub(super) async fn count(cx: &mut Cx, mut args: Args, order: Order) -> Result {
    let key = cx.next_key(&mut args)?;
    cx.reply(&key, Op::Sorted(SortedOp::Count(span_of(order, [args.next()?, args.next()?])?))).await
}

pub(super) async fn remove(cx: &mut Cx, mut args: Args, order: Order) -> Result {
    let (key, span) = (cx.next_key(&mut args)?, span_of(order, [args.next()?, args.next()?])?);
    match cx.reply(&key, Op::Sorted(SortedOp::RemoveRange(span.clone()))).await {
        Err(error) if is_too_large(&error) && cx.is_alone() => {
            Box::pin(remove_in_steps(cx, &key, span)).await
        }
        result => result,
    }
}

/// Removes more members than one operation can, each step in a transaction of its own.
async fn remove_in_steps(cx: &mut Cx, key: &Key, mut span: Span) -> Result {
    let total: i64 = cx.int(key, Op::Sorted(SortedOp::Count(span.clone()))).await?;
    if let Span::Ranks(first, _) = span {
        let len: i64 = cx.int(key, Op::Sorted(SortedOp::Count(Span::ALL))).await?;
        span = Span::Ranks(if first < 0 { (first + len).max(0) } else { first }, -1);
    }
    let (mut removed, mut size): (i64, i64) = (0, STEP_MEMBERS);
    while removed < total {
        let (mut own, limit) = (cx.detached(), size.min(total - removed).cast_unsigned());
        let txn: TxnHandle = own.open().await?;
        let step = async {
            let read = SortedOp::Range { span: span.clone(), from: End::Front, skip: 0, limit };
            let names =
                own.run(key, Op::Sorted(read)).await?.scored().into_iter().map(|(name, _)| name);
            own.reply(key, Op::Sorted(SortedOp::Remove(names.collect()))).await
        };
        let result: Result = step.await;
        match own.end_transaction(txn, result).await {
            Ok(Reply::Int(count @ 1..)) => removed += count,
            Ok(_) => break,
            Err(error) if is_too_large(&error) && size > 1 => size /= 2,
            Err(_) => {
                let text = format!(
                    "UNKNOWN the command has stopped after {removed} or more of {total} members"
                );
                return Err(Error::Fatal(text));
            }
        }
    }
    Ok(removed.into())
}

/// The read that the words behind a key ask for, and true if it is to show scores. Older commands have a
/// `fixed` order and direction.
fn read_of(args: &mut Args, fixed: Option<(Order, End)>, may_show: bool) -> Result<(Op, bool)> {
    let mut bounds = [args.next()?, args.next()?];
    let (mut order, mut from) = fixed.unzip();
    let (mut skip, mut limit, mut has_scores): (i64, i64, bool) = (0, -1, false);
    while let Some(option) = args.option() {
        match &*option {
            "withscores" if may_show => has_scores = true,
            "limit" if args.left() >= 2 => (skip, limit) = (args.int()?, args.int()?),
            "rev" if from.is_none() => from = Some(End::Back),
            "byscore" if order.is_none() => order = Some(Order::Score),
            "bylex" if order.is_none() => order = Some(Order::Name),
            _ => return Err(syntax()),
        }
    }
    let (order, from) = (order.unwrap_or(Order::Rank), from.unwrap_or(End::Front));
    let no_limit =
        "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
    ensure(limit == -1 || order != Order::Rank, no_limit)?;
    let no_scores = "syntax error, WITHSCORES not supported in combination with BYLEX";
    ensure(!has_scores || order != Order::Name, no_scores)?;
    if order == Order::Rank {
        skip = 0;
    } else if from == End::Back {
        bounds.reverse();
    }
    // A negative number skips, or takes, all.
    let [skip, limit] = [skip, limit].map(i64::cast_unsigned);
    let span: Span = span_of(order, bounds)?;
    Ok((Op::Sorted(SortedOp::Range { span, from, skip, limit }), has_scores))
}

pub(super) async fn range(cx: &mut Cx, mut args: Args, fixed: Option<(Order, End)>) -> Result {
    let (key, (read, has_scores)) = (cx.next_key(&mut args)?, read_of(&mut args, fixed, true)?);
    cx.reply_whole(&key, read, |output| reply_of(output.scored(), has_scores)).await
}

pub(super) async fn store(cx: &mut Cx, mut args: Args) -> Result {
    let (target, source) = (cx.next_key(&mut args)?, cx.next_key(&mut args)?);
    let (read, _) = read_of(&mut args, None, false)?;
    cx.atomic().await?;
    let members = cx.run(&source, read).await?.scored();
    replace(cx, &target, members).await
}
