//! Sorted sets: single members, and pops.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_types::op::Key;
use kv_types::values::{End, ErrorKind, KeyOp, Number, Op, Output, SortedOp, Span, When};

use super::hashes::{all_of, draw, draw_of};
use crate::args::Args;
use crate::context::Cx;
use crate::error::{Result, command_error, ensure};
use crate::pages::{ELEMENTS_PER_REQUEST, FEW_ELEMENTS, in_parts};
use crate::resp::Reply;
use crate::results::Contents as _;

const NOT_A_NUMBER: &str = "resulting score is not a number (NaN)";

pub(super) type Members = Vec<(Bytes, Number)>;

/// The read of all members.
pub(super) fn everything() -> Op {
    by_rank(0, u64::MAX)
}

/// The read of up to `limit` members from a rank on.
pub(super) fn by_rank(skip: u64, limit: u64) -> Op {
    Op::Sorted(SortedOp::Range { span: Span::ALL, from: End::Front, skip, limit })
}

/// The reply with members, and with their scores if `has_scores`.
pub(super) fn reply_of(members: Members, has_scores: bool) -> Reply {
    if has_scores {
        Output::Scored(members).into()
    } else {
        Reply::array(members.into_iter().map(|it| it.0))
    }
}

/// Replaces any value by these members, and returns their number.
pub(super) async fn replace(cx: &mut Cx, key: &Key, members: Members) -> Result {
    let count = members.len();
    let adds = in_parts(members, |it| &it.0, |part| Op::Sorted(SortedOp::Add(part, When::Always)));
    cx.run_all(key, [Op::Key(KeyOp::Delete)].into_iter().chain(adds).collect()).await?;
    Ok(count.into())
}

async fn score(cx: &mut Cx, key: &Key, member: &Bytes) -> Result<Option<f64>> {
    Ok(cx.run(key, Op::Sorted(SortedOp::Score(member.clone()))).await?.float())
}

async fn increment(cx: &mut Cx, key: &Key, (member, step): (Bytes, Number)) -> Result {
    let sum = cx.reply(key, Op::Sorted(SortedOp::Increment(member, step))).await;
    sum.map_err(|error| error.naming(ErrorKind::NotANumber, NOT_A_NUMBER))
}

pub(super) async fn zadd(cx: &mut Cx, mut args: Args) -> Result {
    let (key, mut flags) = (cx.next_key(&mut args)?, [false; 6]);
    let names = ["nx", "xx", "gt", "lt", "ch", "incr"];
    while let Some(at) = names.iter().position(|flag| args.eat(flag)) {
        flags[at] = true;
    }
    let [only_new, only_old, only_up, only_down, counts_changes, increments] = flags;
    ensure(args.left() > 0 && args.left().is_multiple_of(2), "syntax error")?;
    ensure(!(only_new && only_old), "XX and NX options at the same time are not compatible")?;
    let conflict = "GT, LT, and/or NX options at the same time are not compatible";
    let when = match (only_new, only_up, only_down) {
        (false, false, false) if only_old => When::Present,
        (false, false, false) => When::Always,
        (true, false, false) => When::Absent,
        (false, true, false) => When::Greater,
        (false, false, true) => When::Less,
        _ => return Err(command_error(conflict)),
    };
    let one_pair = "INCR option supports a single increment-element pair";
    ensure(!increments || args.left() == 2, one_pair)?;
    // All scores are parsed before the first write, so that a wrong one changes nothing.
    let mut members = Members::with_capacity(args.left() / 2);
    while args.left() > 0 {
        let score = Number(args.float()?);
        members.push((args.next()?, score));
    }
    if increments {
        let (member, Number(step)) = members.remove(0);
        // An increment of the store has no condition, so the old score is read under a lock.
        if when != When::Always {
            cx.atomic().await?;
            let is_refused = score(cx, &key, &member).await?.map_or(only_old, |old| {
                only_new || (only_up && old + step <= old) || (only_down && old + step >= old)
            });
            if is_refused {
                return Ok(Reply::Null);
            }
        }
        return increment(cx, &key, (member, Number(step))).await;
    }
    // XX with GT or LT has no `When` of its own, so absent members are dropped first. The transaction keeps
    // the others from vanishing before the write.
    if only_old && when != When::Present {
        cx.atomic().await?;
        for member in std::mem::take(&mut members) {
            members.extend(score(cx, &key, &member.0).await?.map(|_| member));
        }
    }
    let counts = cx.run(&key, Op::Sorted(SortedOp::Add(members, when))).await?.ints();
    // The store counts new members and changed ones apart, and `CH` asks for both.
    Ok(counts.iter().take(if counts_changes { 2 } else { 1 }).sum::<i64>().into())
}

pub(super) async fn zincrby(cx: &mut Cx, mut args: Args) -> Result {
    let (key, step) = (cx.next_key(&mut args)?, Number(args.float()?));
    increment(cx, &key, (args.next()?, step)).await
}

pub(super) async fn zrem(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    cx.reply(&key, Op::Sorted(SortedOp::Remove(args.rest()))).await
}

pub(super) async fn zscore(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    cx.reply(&key, Op::Sorted(SortedOp::Score(args.next()?))).await
}

pub(super) async fn zmscore(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    let reads =
        args.rest().into_iter().map(|member| (key.clone(), Op::Sorted(SortedOp::Score(member))));
    let scores: Result<Vec<Output>> = cx.read_each(reads.collect()).await?.into_iter().collect();
    scores.map(Reply::array)
}

pub(super) async fn zcard(cx: &mut Cx, mut args: Args) -> Result {
    cx.reply(&cx.next_key(&mut args)?, Op::Sorted(SortedOp::Count(Span::ALL))).await
}

pub(super) async fn zrank(cx: &mut Cx, mut args: Args, from: End) -> Result {
    if args.left() > 3 {
        return Err(args.wrong_count());
    }
    let (key, member, has_score) = (cx.next_key(&mut args)?, args.next()?, args.eat("withscore"));
    args.end()?;
    let rank = Op::Sorted(SortedOp::Rank(member.clone(), from));
    if !has_score {
        return cx.reply(&key, rank).await;
    }
    cx.consistent().await?;
    let Some(score) = score(cx, &key, &member).await? else { return Ok(Reply::NullArray) };
    Ok(Reply::Array(vec![cx.reply(&key, rank).await?, Reply::Double(score)]))
}

pub(super) async fn zrandmember(cx: &mut Cx, mut args: Args) -> Result {
    let (key, mut wanted) = (cx.next_key(&mut args)?, draw_of(&mut args, "withscores")?);
    let mut members: Members = cx.run(&key, by_rank(0, FEW_ELEMENTS + 1)).await?.scored();
    if members.len() as u64 > FEW_ELEMENTS {
        cx.consistent().await?;
        let len: u64 = cx.int(&key, Op::Sorted(SortedOp::Count(Span::ALL))).await?.cast_unsigned();
        let count: i64 = wanted.0.unwrap_or(1);
        if count.unsigned_abs() < len / ELEMENTS_PER_REQUEST {
            let (mut reads, mut drawn): (Vec<(Key, Op)>, BTreeSet<u64>) = Default::default();
            while (reads.len() as u64) < count.unsigned_abs() {
                let rank: u64 = cx.random_below(len as usize) as u64;
                reads.extend(
                    (drawn.insert(rank) || count < 0).then(|| (key.clone(), by_rank(rank, 1))),
                );
            }
            (members, wanted) = (Vec::new(), all_of(wanted));
            for output in cx.read_each(reads).await? {
                members.extend(output?.scored());
            }
        } else {
            members = cx.run(&key, everything()).await?.scored();
        }
    }
    let all = members.into_iter().map(|(member, score)| (member, Reply::Double(score.0)));
    draw(cx, all.collect(), wanted)
}

pub(super) async fn zpop(cx: &mut Cx, mut args: Args, end: End) -> Result {
    ensure(args.left() <= 2, "syntax error")?;
    let (key, count) = (cx.next_key(&mut args)?, args.count()?);
    let members = cx.run(&key, Op::Sorted(SortedOp::Pop(end, count.unwrap_or(1)))).await?.scored();
    Ok(match count {
        Some(_) => reply_of(members, true),
        None => Reply::array(
            members.into_iter().flat_map(|(it, score)| [it.into(), Reply::Double(score.0)]),
        ),
    })
}
