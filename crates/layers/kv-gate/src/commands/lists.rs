//! Lists, and the pops from the first of several keys, which sorted sets have too.

use kv_types::op::Key;
use kv_types::values::{End, ErrorKind, Kind, ListOp, Op, Output, SortedOp};

use crate::args::Args;
use crate::blocking::{self, timeout_of};
use crate::context::{Attempt, Cx};
use crate::error::{Result, Wait, command_error, ensure, syntax};
use crate::mutants::Mutant;
use crate::pages::FEW_ELEMENTS;
use crate::resp::Reply;
use crate::results::Contents as _;

/// The elements that a search reads at a time.
const PAGE_ELEMENTS: i64 = 1_024;

pub(super) async fn push(cx: &mut Cx, mut args: Args, end: End) -> Result {
    let key = cx.next_key(&mut args)?;
    cx.reply(&key, Op::List(ListOp::Push(end, args.rest()))).await
}

async fn len(cx: &mut Cx, key: &Key) -> Result<i64> {
    cx.int(key, Op::List(ListOp::Len)).await
}

pub(super) async fn pushx(cx: &mut Cx, args: Args, end: End) -> Result {
    cx.atomic().await?;
    match len(cx, &cx.key(&args.words[1])).await? {
        0 => Ok(Reply::Int(0)),
        _ => push(cx, args, end).await,
    }
}

pub(super) async fn pop(cx: &mut Cx, mut args: Args, end: End) -> Result {
    if args.left() > 2 {
        return Err(args.wrong_count());
    }
    let (key, count) = (cx.next_key(&mut args)?, args.count()?);
    if count == Some(0) {
        let exists = len(cx, &key).await? > 0;
        return Ok(if exists { Reply::Array(Vec::new()) } else { Reply::NullArray });
    }
    let mut items = cx.run(&key, Op::List(ListOp::Pop(end, count.unwrap_or(1)))).await?.items();
    Ok(match count {
        None => items.pop().into(),
        Some(_) if items.is_empty() => Reply::NullArray,
        Some(_) => Reply::array(items),
    })
}

pub(super) async fn llen(cx: &mut Cx, mut args: Args) -> Result {
    Ok(len(cx, &cx.next_key(&mut args)?).await?.into())
}

pub(super) async fn lrange(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    cx.reply_whole(&key, Op::List(ListOp::Range(args.int()?, args.int()?)), Reply::from).await
}

pub(super) async fn lindex(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    cx.reply(&key, Op::List(ListOp::Get(args.int()?))).await
}

pub(super) async fn lset(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    let set = Op::List(ListOp::Set(args.int()?, args.next()?));
    let mut result: Result<Output> = cx.run(&key, set.clone()).await;
    // The words of this error need a second look, which must see the same list.
    if cx.is_alone() && result.as_ref().is_err_and(|error| error.is(ErrorKind::OutOfRange)) {
        cx.atomic().await?;
        result = cx.run(&key, set).await;
    }
    match result {
        Err(error) if error.is(ErrorKind::OutOfRange) => {
            let exists = len(cx, &key).await? != 0;
            Err(command_error(if exists { "index out of range" } else { "no such key" }))
        }
        result => result.map(|_| Reply::OK),
    }
}

pub(super) async fn ltrim(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    cx.run(&key, Op::List(ListOp::Trim(args.int()?, args.int()?))).await.map(|_| Reply::OK)
}

/// The end that the next word names, as one of the words for the front and the back.
fn end_of(args: &mut Args, [front, back]: [&str; 2]) -> Result<End> {
    let front = args.eat(front).then_some(End::Front);
    front.or_else(|| args.eat(back).then_some(End::Back)).ok_or_else(syntax)
}

pub(super) async fn linsert(cx: &mut Cx, mut args: Args) -> Result {
    let (key, side) = (cx.next_key(&mut args)?, end_of(&mut args, ["before", "after"])?);
    cx.atomic().await?;
    let insert = ListOp::Insert { side, pivot: args.next()?, value: args.next()? };
    match cx.run(&key, Op::List(insert)).await? {
        Output::None => Ok(Reply::Int(-len(cx, &key).await?.signum())),
        length => Ok(length.into()),
    }
}

pub(super) async fn lrem(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    cx.reply(&key, Op::List(ListOp::Remove(args.int()?, args.next()?))).await
}

pub(super) async fn lpos(cx: &mut Cx, mut args: Args) -> Result {
    let (key, wanted) = (cx.next_key(&mut args)?, args.next()?);
    let (mut rank, mut count, mut looks): (i64, Option<i64>, i64) = (1, None, 0);
    while let Some(option) = args.option() {
        match &*option {
            "rank" => {
                rank = args.int()?;
                let text = "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
                            negative to start from the end of the list";
                ensure(rank != 0, text)?;
            }
            "count" => count = Some(args.int_from(0, "COUNT can't be negative")?),
            "maxlen" => looks = args.int_from(0, "MAXLEN can't be negative")?,
            _ => return Err(syntax()),
        }
    }
    cx.consistent().await?;
    let (length, skipped) = (len(cx, &key).await?, rank.unsigned_abs() as usize - 1);
    let looks = if looks == 0 { length } else { looks.min(length) };
    let enough = skipped
        .saturating_add(count.map_or(1, |it| if it == 0 { usize::MAX } else { it as usize }));
    let (mut found, mut passed): (Vec<i64>, i64) = (Vec::new(), 0);
    while passed < looks && found.len() < enough {
        // Pages grow, so that an early match costs little.
        let more = passed.clamp(FEW_ELEMENTS as i64, PAGE_ELEMENTS).min(looks - passed);
        let first = if rank > 0 { passed } else { length - passed - more };
        let page = cx.run(&key, Op::List(ListOp::Range(first, first + more - 1))).await?.items();
        let places = (first..).zip(page).filter(|(_, element)| *element == wanted);
        let mut places: Vec<i64> = places.map(|(at, _)| at).collect();
        if rank < 0 {
            places.reverse();
        }
        found.extend(places);
        passed += more;
    }
    let mut found = found.into_iter().take(enough).skip(skipped);
    Ok(if count.is_some() { Reply::array(found) } else { found.next().into() })
}

/// The result of a look at a key for which a client may wait. One that has got another type meanwhile
/// counts as empty.
fn unless_changed(cx: &Cx, result: Result<Output>) -> Result<Output> {
    match result {
        Err(error) if error.is(ErrorKind::WrongType) && matches!(cx.attempt, Attempt::Woken(_)) => {
            Ok(Output::None)
        }
        result => result,
    }
}

/// Moves an element between the `ends`, or those that the command names. A further word is a timeout.
pub(super) async fn lmove(cx: &mut Cx, mut args: Args, ends: Option<[End; 2]>) -> Result {
    let (source, target) = (cx.next_key(&mut args)?, cx.next_key(&mut args)?);
    let mut end = || end_of(&mut args, ["left", "right"]);
    let [from, to] = if let Some(ends) = ends { ends } else { [end()?, end()?] };
    let timeout = args.next().ok().map(|word| timeout_of(&word)).transpose()?;
    let wait = timeout.map(|it| Wait {
        nothing: Reply::Null,
        ..Wait::new(vec![source.clone()], lane(Kind::List), it)
    });
    if let Some(wait) = &wait
        && blocking::candidates(cx, wait).await.is_empty()
    {
        return Err(wait.clone().into());
    }
    if !kv_types::planted!(Mutant::MoveApart) {
        cx.atomic().await?;
    }
    let outermost =
        cx.run(&source, Op::List(ListOp::Get(if from == End::Front { 0 } else { -1 }))).await;
    let Some(element) = unless_changed(cx, outermost)?.bytes() else {
        return wait.map_or(Ok(Reply::Null), |wait| Err(wait.into()));
    };
    // The push comes first, because it can fail.
    cx.run(&target, Op::List(ListOp::Push(to, vec![element.clone()]))).await?;
    cx.run(&source, Op::List(ListOp::Pop(from, 1))).await.map(|_| element.into())
}

fn lane(kind: Kind) -> &'static str {
    super::keys::type_name(kind)
}

/// Pops from the first of the keys that has something; none if none has.
async fn pop_first(cx: &mut Cx, keys: Vec<Key>, op: Op) -> Result<Option<(Reply, Vec<Reply>)>> {
    if keys.len() > 1 {
        cx.atomic().await?;
    }
    for key in keys {
        let popped = cx.run(&key, op.clone()).await;
        let popped: Vec<Reply> = match unless_changed(cx, popped)? {
            Output::Scored(members) => members
                .into_iter()
                .map(|(it, score)| Reply::array([it.into(), Reply::Double(score.0)]))
                .collect(),
            other => other.items().into_iter().map(Reply::from).collect(),
        };
        if !popped.is_empty() {
            return Ok(Some((key.bytes.into(), popped)));
        }
    }
    Ok(None)
}

fn pop_op(kind: Kind, end: End, count: u64) -> Op {
    if kind == Kind::List {
        Op::List(ListOp::Pop(end, count))
    } else {
        Op::Sorted(SortedOp::Pop(end, count))
    }
}

pub(super) async fn bpop(cx: &mut Cx, mut args: Args, kind: Kind, end: End) -> Result {
    let keys = cx.keys(&args.take(args.left() - 1)?);
    let wait = Wait::new(keys, lane(kind), timeout_of(&args.next()?)?);
    let keys = blocking::candidates(cx, &wait).await;
    let (key, mut popped) = pop_first(cx, keys, pop_op(kind, end, 1)).await?.ok_or(wait)?;
    if let Some(Reply::Array(pair)) = popped.first_mut() {
        popped = std::mem::take(pair);
    }
    Ok(Reply::array([key].into_iter().chain(popped)))
}

pub(super) async fn mpop(cx: &mut Cx, mut args: Args, kind: Kind, may_wait: bool) -> Result {
    let timeout = may_wait.then(|| args.next()).transpose()?;
    let key_count = args.int_from(1, "numkeys should be greater than 0")?;
    let keys = cx.keys(&args.take(key_count as usize)?);
    let end =
        end_of(&mut args, if kind == Kind::List { ["left", "right"] } else { ["min", "max"] })?;
    let count =
        if args.eat("count") { args.int_from(1, "count should be greater than 0")? } else { 1 };
    args.end()?;
    let wait = timeout
        .map(|word| timeout_of(&word).map(|it| Wait::new(keys.clone(), lane(kind), it)))
        .transpose()?;
    let keys = if let Some(wait) = &wait { blocking::candidates(cx, wait).await } else { keys };
    match pop_first(cx, keys, pop_op(kind, end, count.cast_unsigned())).await? {
        Some((key, popped)) => Ok(Reply::Array(vec![key, Reply::Array(popped)])),
        None => wait.map_or(Ok(Reply::NullArray), |wait| Err(wait.into())),
    }
}
