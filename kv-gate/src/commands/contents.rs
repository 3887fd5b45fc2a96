//! Commands that give a whole value another key, which may lie on another shard.

use bytes::Bytes;
use kv_types::op::Key;
use kv_types::values::{
    End, Expiry, HashOp, KeyOp, Kind, Lifetime, ListOp, Only, Op, SetOp, SortedOp, StreamOp,
    StringOp, When,
};

use super::databases::database;
use super::sets::members;
use super::sorted::everything;
use crate::args::Args;
use crate::context::Cx;
use crate::error::{Result, command_error, ensure, syntax};
use crate::resp::Reply;
use crate::results::Contents as _;
use crate::results::Description;

const SAME: &str = "source and destination objects are the same";

/// The operations that replace any value by that of a key.
async fn contents(cx: &mut Cx, key: &Key, kind: Kind) -> Result<Vec<Op>> {
    let mut ends: Vec<Op> = Vec::new();
    let fill = match kind {
        Kind::String => {
            let string = cx.run(key, Op::String(StringOp::Get)).await?.bytes().unwrap_or_default();
            Op::String(StringOp::Set(string, Only::Always, Lifetime::Default))
        }
        Kind::List => {
            let items = cx.run(key, Op::List(ListOp::Range(0, -1))).await?.items();
            Op::List(ListOp::Push(End::Back, items))
        }
        Kind::Set => Op::Set(SetOp::Add(members(cx, key).await?)),
        Kind::SortedSet => {
            Op::Sorted(SortedOp::Add(cx.run(key, everything()).await?.scored(), When::Always))
        }
        Kind::Hash => {
            let fields =
                cx.run(key, Op::Hash(HashOp::Fields(Bytes::new(), u64::MAX))).await?.fields();
            let has_ends = Description::of(cx.run(key, Description::OP).await?).has_expiring_fields;
            for (name, _) in fields.iter().filter(|_| has_ends) {
                let left: i64 = cx.int(key, Op::Hash(HashOp::Ttl(name.clone()))).await?;
                let end = u64::try_from(left).ok().map(Expiry::After);
                ends.extend(
                    end.map(|end| Op::Hash(HashOp::Expire(name.clone(), end, When::Always))),
                );
            }
            Op::Hash(HashOp::Set(fields, Only::Always))
        }
        Kind::Stream => {
            let all = StreamOp::Cells(Bytes::new()..StreamOp::END, End::Front, u64::MAX);
            let cells = cx.run(key, Op::Stream(all)).await?.fields();
            let edits = cells.into_iter().map(|(name, cell)| (name, Some(cell)));
            Op::Stream(StreamOp::Edit(edits.collect()))
        }
        _ => return Err(command_error(format_args!("a {kind} cannot be copied"))),
    };
    if let Ok(end) = cx.int(key, Op::Key(KeyOp::ExpiresAt)).await?.try_into() {
        ends.push(Op::Key(KeyOp::Expire(Expiry::At(end), When::Always)));
    }
    Ok([Op::Key(KeyOp::Delete), fill].into_iter().chain(ends).collect())
}

/// Copies a value. Returns whether it did; none if the source does not exist.
async fn transfer(cx: &mut Cx, keys: [&Key; 2], replaces: bool) -> Result<Option<bool>> {
    let [source, target] = keys;
    cx.begin(vec![source.clone(), target.clone()]).await?;
    let Some(kind) = cx.kind(source).await? else { return Ok(None) };
    if source == target || (!replaces && cx.kind(target).await?.is_some()) {
        return Ok(Some(false));
    }
    let ops = contents(cx, source, kind).await?;
    cx.run_all(target, ops).await.map(|_| Some(true))
}

async fn transfer_and_remove(cx: &mut Cx, keys: [&Key; 2], replaces: bool) -> Result<Option<bool>> {
    let is_copied = transfer(cx, keys, replaces).await?;
    if is_copied == Some(true) {
        cx.run(keys[0], Op::Key(KeyOp::Delete)).await?;
    }
    Ok(is_copied)
}

pub(super) async fn rename(cx: &mut Cx, mut args: Args, keeps_target: bool) -> Result {
    let (source, target) = (cx.next_key(&mut args)?, cx.next_key(&mut args)?);
    let is_moved = transfer_and_remove(cx, [&source, &target], !keeps_target).await?;
    let is_moved = is_moved.ok_or_else(|| command_error("no such key"))?;
    Ok(if keeps_target { is_moved.into() } else { Reply::OK })
}

pub(super) async fn copy(cx: &mut Cx, mut args: Args) -> Result {
    let (source, mut target, mut replaces) =
        (cx.next_key(&mut args)?, cx.next_key(&mut args)?, false);
    while let Some(option) = args.option() {
        match &*option {
            "replace" => replaces = true,
            "db" => target.keyspace = database(cx, &mut args).await?.keyspace,
            _ => return Err(syntax()),
        }
    }
    ensure(source != target, SAME)?;
    Ok(transfer(cx, [&source, &target], replaces).await?.unwrap_or(false).into())
}

pub(super) async fn move_key(cx: &mut Cx, mut args: Args) -> Result {
    let source = cx.next_key(&mut args)?;
    let target = Key { keyspace: database(cx, &mut args).await?.keyspace, ..source.clone() };
    ensure(source != target, SAME)?;
    Ok(transfer_and_remove(cx, [&source, &target], false).await?.unwrap_or(false).into())
}
