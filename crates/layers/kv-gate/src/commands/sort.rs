//! `SORT`: the elements of a collection in another order, and values that they lead to.

use bytes::Bytes;
use kv_types::op::Key;
use kv_types::values::{End, ErrorKind, HashOp, KeyOp, Kind, ListOp, Op, Output, StringOp};

use super::sets::members;
use super::sorted::everything;
use crate::args::{Args, float};
use crate::context::Cx;
use crate::error::{Result, command_error, syntax};
use crate::pages::in_parts;
use crate::resp::Reply;
use crate::results::Contents as _;

#[derive(Default)]
struct Options {
    by: Option<Bytes>,
    gets: Vec<Bytes>,
    limit: Option<(i64, i64)>,
    is_descending: bool,
    is_by_bytes: bool,
    target: Option<Key>,
}

fn options_of(cx: &Cx, args: &mut Args, may_store: bool) -> Result<Options> {
    let mut options = Options::default();
    while let Some(option) = args.option() {
        match &*option {
            "asc" | "desc" => options.is_descending = option == "desc",
            "alpha" => options.is_by_bytes = true,
            "limit" if args.left() >= 2 => options.limit = Some((args.int()?, args.int()?)),
            "by" => options.by = Some(args.next()?),
            "get" => options.gets.push(args.next()?),
            "store" if may_store => options.target = Some(cx.next_key(args)?),
            _ => return Err(syntax()),
        }
    }
    Ok(options)
}

/// The string or field that a pattern such as `user:*->name` names for each element.
async fn look_up(cx: &mut Cx, pattern: &Bytes, elements: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else {
        let own = |element: &Bytes| (pattern == "#").then(|| element.clone());
        return Ok(elements.iter().map(own).collect());
    };
    let arrow =
        (star..pattern.len().saturating_sub(2)).find(|at| pattern[*at..].starts_with(b"->"));
    let op = arrow.map_or(Op::String(StringOp::Get), |at| {
        Op::Hash(HashOp::Get(vec![pattern.slice(at + 2..)]))
    });
    let [before, after] = [&pattern[..star], &pattern[star + 1..arrow.unwrap_or(pattern.len())]];
    cx.charge_memory(elements.len() * pattern.len())?;
    let reads =
        elements.iter().map(|it| (cx.key(&[before, it, after].concat().into()), op.clone()));
    let values = cx.read_each(reads.collect()).await?.into_iter().map(|value| match value {
        Ok(Output::Values(mut values)) => Ok(values.pop().flatten()),
        Err(error) if error.is(ErrorKind::WrongType) => Ok(None),
        value => value.map(Output::bytes),
    });
    values.collect()
}

async fn ordered(cx: &mut Cx, elements: Vec<Bytes>, options: &Options) -> Result<Vec<Bytes>> {
    let weights = look_up(cx, &options.by.clone().unwrap_or_else(|| "#".into()), &elements).await?;
    let mut weighed: Vec<(f64, Option<Bytes>, Bytes)> = Vec::with_capacity(elements.len());
    for (element, weight) in elements.into_iter().zip(weights) {
        if options.is_by_bytes {
            weighed.push((0.0, weight, element));
            continue;
        }
        // As in C, a number ends at a zero byte.
        let weight = weight.as_deref().and_then(|it| it.split(|byte| *byte == 0).next());
        let score =
            weight.filter(|it| !it.is_empty()).map_or(Some(0.0), |it| float(it.trim_ascii_start()));
        let score = score
            .ok_or_else(|| command_error("One or more scores can't be converted into double"))?;
        // The sum turns -0 into 0, which `total_cmp` would tell apart.
        weighed.push((score + 0.0, None, element));
    }
    weighed.sort_by(|one, other| {
        one.0.total_cmp(&other.0).then_with(|| (&one.1, &one.2).cmp(&(&other.1, &other.2)))
    });
    Ok(weighed.into_iter().map(|(.., element)| element).collect())
}

pub(super) async fn sort(cx: &mut Cx, mut args: Args, may_store: bool) -> Result {
    let (key, options) = (cx.next_key(&mut args)?, options_of(cx, &mut args, may_store)?);
    match &options.target {
        Some(target) => cx.begin(vec![key.clone(), target.clone()]).await?,
        None => cx.consistent().await?,
    }
    let mut elements: Vec<Bytes> = match cx.kind(&key).await? {
        Some(Kind::Set) => members(cx, &key).await?,
        Some(Kind::SortedSet) => {
            cx.run(&key, everything()).await?.scored().into_iter().map(|it| it.0).collect()
        }
        _ => cx.run(&key, Op::List(ListOp::Range(0, -1))).await?.items(),
    };
    // A pattern without a star gives all elements one weight, which is Redis' way to skip the sorting.
    if options.by.as_ref().is_none_or(|pattern| pattern.contains(&b'*')) {
        elements = ordered(cx, elements, &options).await?;
    }
    if options.is_descending {
        elements.reverse();
    }
    let (skip, count) = options.limit.unwrap_or((0, -1));
    elements.drain(..elements.len().min(skip.max(0) as usize));
    elements.truncate(usize::try_from(count).unwrap_or(usize::MAX));
    let mut columns: Vec<Vec<Option<Bytes>>> = Vec::new();
    for pattern in options.gets.iter().chain(options.gets.is_empty().then_some(&"#".into())) {
        cx.charge_memory(elements.iter().map(|it| it.len() + size_of::<Reply>()).sum())?;
        columns.push(look_up(cx, pattern, &elements).await?);
    }
    let values =
        (0..elements.len()).flat_map(|at| columns.iter().map(move |column| column[at].clone()));
    let Some(target) = &options.target else { return Ok(Reply::array(values)) };
    let values: Vec<Bytes> = values.map(Option::unwrap_or_default).collect();
    let count: usize = values.len();
    let pushes = in_parts(values, |it| it, |part| Op::List(ListOp::Push(End::Back, part)));
    cx.run_all(target, [Op::Key(KeyOp::Delete)].into_iter().chain(pushes).collect())
        .await
        .map(|_| count.into())
}
