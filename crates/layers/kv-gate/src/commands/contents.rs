//! Commands that give a whole value another key, which may lie on another shard or in another server.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_router::Call;
use kv_task::{answer, join_all};
use kv_transfer::rdb::{self, Dump, Event, Stop, Version};
use kv_transfer::record::Item;
use kv_transfer::{KEEP_PERSISTENT, moment, operations};
use kv_types::id::KeyspaceId;
use kv_types::op::Key;
use kv_types::planted;
use kv_types::txn::{OPERATIONS_MAX, WRITE_BYTES_MAX};
use kv_types::values::{End, Expiry, HashOp, KeyOp, Kind, ListOp, Op, StreamOp, StringOp, When};

use super::databases::{Listing, database};
use super::field_expiry::{NO_FIELD, expiry_time};
use super::keys::{PX, PXAT};
use super::sets::members;
use super::sorted::everything;
use crate::args::{Args, integer};
use crate::context::Cx;
use crate::error::{Error, Result, command_error, ensure, ensure_fits, syntax};
use crate::mutants::Mutant;
use crate::resp::Reply;
use crate::results::{Contents as _, Description};

const SAME: &str = "source and destination objects are the same";
const TOO_LARGE: &str = "the value exceeds the transaction limit of 16 MiB";
const STICKY: &str = "a key with a sticky lease cannot be moved; copy it, or replace it first";
/// The keys that are described at a time.
const READS_MAX: usize = 64;
const BAD_PAYLOAD: &str = "DUMP payload version or checksum are wrong";

/// The items of a value.
async fn items(cx: &mut Cx, key: &Key, kind: Kind) -> Result<Vec<Item>> {
    let description = Description::of(cx.run(key, Description::OP).await?);
    // The store counts 8 bytes for each element beside its own, and those of a sorted set twice.
    ensure_fits(description.bytes <= 4 * WRITE_BYTES_MAX as i64, TOO_LARGE)?;
    Ok(match kind {
        Kind::String => {
            Vec::from_iter(cx.run(key, Op::String(StringOp::Get)).await?.bytes().map(Item::String))
        }
        Kind::List => {
            let values: Vec<Bytes> = cx.run(key, Op::List(ListOp::Range(0, -1))).await?.items();
            (0..).zip(values).map(|(index, value)| Item::Element { index, value }).collect()
        }
        Kind::Set => members(cx, key).await?.into_iter().map(Item::Member).collect(),
        Kind::SortedSet => {
            let all = cx.run(key, everything()).await?.scored().into_iter();
            all.map(|(member, score)| Item::Scored { member, score: score.0 }).collect()
        }
        Kind::Hash => {
            let mut items: Vec<Item> = Vec::new();
            for (name, value) in
                cx.run(key, Op::Hash(HashOp::Fields(Bytes::new(), u64::MAX))).await?.fields()
            {
                let mut time: Option<u64> = None;
                if description.has_expiring_fields {
                    let (end, _) = expiry_time(cx, key, &name).await?;
                    let mut has_expired: bool = end == NO_FIELD;
                    planted!(Mutant::CopyKeepsExpiredField, has_expired = false);
                    if has_expired {
                        continue;
                    }
                    time = end.try_into().ok();
                }
                items.push(Item::Field { name, value, expires: time.map(moment::of_millis) });
            }
            items
        }
        Kind::Stream => {
            let all = StreamOp::Cells(Bytes::new()..StreamOp::END, End::Front, u64::MAX);
            let cells = cx.run(key, Op::Stream(all)).await?.fields().into_iter();
            cells.map(|(name, value)| Item::Cell { name, value }).collect()
        }
        _ => return Err(command_error(format_args!("a {kind} cannot be copied"))),
    })
}

/// The operations that replace any value by these items.
fn replacement(items: Vec<Item>, end: Option<Expiry>) -> Vec<Op> {
    let end: Option<Op> = end.map(|end| Op::Key(KeyOp::Expire(end, When::Always)));
    [Op::Key(KeyOp::Delete)].into_iter().chain(operations(items, None)).chain(end).collect()
}

/// The operations that replace any value in the keyspace `target` by that of a key, with its TTL or without any.
async fn contents(cx: &mut Cx, key: &Key, kind: Kind, target: KeyspaceId) -> Result<Vec<Op>> {
    let end: Option<u64> = cx.int(key, Op::Key(KeyOp::ExpiresAt)).await?.try_into().ok();
    let mut ops = replacement(items(cx, key, kind).await?, end.map(Expiry::At));
    planted!(Mutant::CopyTakesDefaultTtl, return Ok(ops));
    if end.is_none() && target != KeyspaceId::DEFAULT {
        ops.extend(KEEP_PERSISTENT);
    }
    Ok(ops)
}

/// Rejects locked keys with a sticky lease. The lease knows them by name, and their moved values would outlive it.
async fn check_movable(cx: &Cx, keys: &[&Key]) -> Result<()> {
    for part in keys.chunks(READS_MAX) {
        // A draft does not show the mark, so the leader is asked. No other client can change it meanwhile.
        let describe = |key: &&Key| {
            let op = Op::Key(KeyOp::DescribeAttachment).into();
            cx.alone(Call::Run { key: Key::clone(key), op, at: None })
        };
        for reply in join_all(part.iter().map(describe).collect()).await {
            let key = answer::description(&answer::done(reply?).result?);
            ensure(!key.is_some_and(|key| key.is_sticky), STICKY)?;
        }
    }
    Ok(())
}

/// Copies a value. Returns whether it did; none if the source does not exist.
async fn transfer(
    cx: &mut Cx,
    keys: [&Key; 2],
    replaces: bool,
    is_move: bool,
) -> Result<Option<bool>> {
    let [source, target] = keys;
    let is_only_command: bool = cx.is_alone();
    cx.begin(vec![source.clone(), target.clone()]).await?;
    let Some(kind) = cx.kind(source).await? else { return Ok(None) };
    if source == target || (!replaces && cx.kind(target).await?.is_some()) {
        return Ok(Some(false));
    }
    if is_move {
        check_movable(cx, &[source]).await?;
    }
    // A field keeps its expiry time, so it is gone from the copy whenever it is gone from the source. Only the end of
    // the whole key matters, which reading its type has noted. But a later command of the same transaction could see
    // such a field in the copy, or make it permanent.
    let ignores_expiry: bool = is_only_command && kind == Kind::Hash;
    if ignores_expiry {
        cx.ignore_expiry(true).await?;
    }
    let ops = contents(cx, source, kind, target.keyspace).await?;
    if ignores_expiry {
        cx.ignore_expiry(false).await?;
    }
    cx.run_all(target, ops).await.map(|_| Some(true))
}

async fn transfer_and_remove(cx: &mut Cx, keys: [&Key; 2], replaces: bool) -> Result<Option<bool>> {
    let is_copied = transfer(cx, keys, replaces, true).await?;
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
    Ok(transfer(cx, [&source, &target], replaces, false).await?.unwrap_or(false).into())
}

pub(super) async fn move_key(cx: &mut Cx, mut args: Args) -> Result {
    let source = cx.next_key(&mut args)?;
    let target = Key { keyspace: database(cx, &mut args).await?.keyspace, ..source.clone() };
    ensure(source != target, SAME)?;
    Ok(transfer_and_remove(cx, [&source, &target], false).await?.unwrap_or(false).into())
}

pub(super) async fn swapdb(cx: &mut Cx, mut args: Args) -> Result {
    for (word, which) in args.words[1..].iter().zip(["first", "second"]) {
        ensure(integer(word).is_some(), &format!("invalid {which} DB index"))?;
    }
    let both = [database(cx, &mut args).await?, database(cx, &mut args).await?];
    super::databases::prepare_flush(cx, &both)?;
    let [one, other] = both.map(|database| database.keyspace);
    cx.begin(Vec::new()).await?;
    let mut listed: Vec<(Key, Kind)> = Vec::new();
    for mut listing in [one, other].into_iter().filter(|_| one != other).map(Listing::all) {
        while let Some(page) = listing.page(cx, 1_000).await? {
            listed.extend(page);
            ensure_fits(listed.len() <= OPERATIONS_MAX / 10, "SWAPDB moves at most 10,000 keys")?;
        }
    }
    let twin =
        |key: &Key| Key { keyspace: if key.keyspace == one { other } else { one }, ..key.clone() };
    cx.begin(listed.iter().flat_map(|(key, _)| [key.clone(), twin(key)]).collect()).await?;
    check_movable(cx, &Vec::from_iter(listed.iter().map(|(key, _)| key))).await?;
    let mut updates: BTreeMap<Key, Vec<Op>> = BTreeMap::new();
    for (key, kind) in listed {
        updates.insert(twin(&key), contents(cx, &key, kind, twin(&key).keyspace).await?);
        updates.entry(key).or_insert_with(|| vec![Op::Key(KeyOp::Delete)]);
    }
    for (key, ops) in updates {
        // Other keys are changed already, so no failure may be the reply of this command alone.
        cx.run_all(&key, ops).await.map_err(Error::into_fatal)?;
    }
    Ok(Reply::OK)
}

pub(super) async fn dump(cx: &mut Cx, mut args: Args) -> Result {
    let key: Key = cx.next_key(&mut args)?;
    cx.consistent().await?;
    let Some(kind) = cx.kind(&key).await? else { return Ok(Reply::Null) };
    let items: Vec<Item> = items(cx, &key, kind).await?;
    Ok(Dump::of(&items, Version::Redis7)
        .or_else(|| Dump::of(&items, Version::Redis74))
        .map(Dump::into_payload)
        .into())
}

pub(super) async fn restore(cx: &mut Cx, mut args: Args) -> Result {
    let (key, mut time, _, payload) =
        (cx.next_key(&mut args)?, args.clone(), args.next()?, args.next()?);
    let (mut replaces, mut unit) = (false, PX);
    while let Some(option) = args.option() {
        match &*option {
            "replace" => replaces = true,
            "absttl" => unit = PXAT,
            "idletime" => ensure(args.int()? >= 0, "Invalid IDLETIME value, must be >= 0")?,
            "freq" => ensure(
                (0..256).contains(&args.int()?),
                "Invalid FREQ value, must be >= 0 and <= 255",
            )?,
            _ => return Err(syntax()),
        }
    }
    cx.atomic().await?;
    if !replaces && cx.kind(&key).await?.is_some() {
        return Err(Error::Command("BUSYKEY Target key name already exists.".into()));
    }
    let time: i64 = time.int()?;
    ensure(time >= 0, "Invalid TTL value, must be >= 0")?;
    let end: Option<Expiry> = (time > 0).then(|| unit.expiry(time, cx, &args)).transpose()?;
    let (mut items, mut bytes): (Vec<Item>, usize) = Default::default();
    let take = |event: Event| match event {
        Event::Item(item) => {
            bytes += item.size() + 8;
            items.push(item);
            ensure_fits(bytes <= WRITE_BYTES_MAX, TOO_LARGE)
        }
        Event::Unfit(why) => Err(command_error(why)),
        Event::Key { .. } | Event::Library(_) | Event::Selected(_) => Ok(()),
    };
    rdb::read_payload(&payload[..], take).map_err(|stop| match stop {
        Stop::Flaw(_) => command_error(BAD_PAYLOAD),
        Stop::Visitor(error) => error,
    })?;
    ensure(!items.is_empty(), "Bad data format")?;
    cx.run_all(&key, replacement(items, end)).await.map(|_| Reply::OK)
}
